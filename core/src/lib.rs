//! The deciding half of Ringwood.
//!
//! This crate knows no socket, file, clock, thread, environment or randomness: time, bytes and
//! completions come in as arguments, and what is to be done leaves as values. The modules stand in
//! the order in which a record meets them.

#[cfg(not(feature = "bugs"))]
mod bugs;
#[cfg(feature = "bugs")]
pub mod bugs;

pub mod id;
pub mod limits;

#[doc(hidden)]
pub mod catalog;
pub mod client;
pub mod frame;
#[doc(hidden)]
pub mod gossip;
#[doc(hidden)]
pub mod lease;
pub mod log;
#[doc(hidden)]
pub mod placement;
pub mod raft;
#[doc(hidden)]
pub mod router;
pub mod shard;
#[cfg(feature = "sim")]
pub mod sim;
#[doc(hidden)]
pub mod topology;

/// A list that mostly has an item or two, and then needs no memory of its own: what an append passes on
/// its way is one block, in one run.
pub type InlineVec<T> = smallvec::SmallVec<[T; 2]>;
