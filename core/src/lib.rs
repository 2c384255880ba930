//! Ringwood's protocol and storage logic, without I/O.
//!
//! This crate uses no sockets, files, clocks, threads, environment or system randomness. Time, bytes and I/O
//! completions are passed in as arguments, and the actions to perform are returned as values.
//!
//! Programs use `ringwood-net`, which re-exports the types that they need from here.

#[doc(hidden)]
pub mod bugs;

pub mod id;
mod id_map;
pub mod limits;

#[doc(hidden)]
pub mod archive;
#[doc(hidden)]
pub mod catalog;
pub mod client;
#[doc(hidden)]
pub mod clocks;
#[doc(hidden)]
pub mod compaction;
#[doc(hidden)]
pub mod fair_queue;
#[doc(hidden)]
pub mod fitness;
#[cfg_attr(not(api_check), doc(hidden))]
pub mod frame;
#[doc(hidden)]
pub mod gossip;
#[doc(hidden)]
pub mod lease;
#[cfg_attr(not(api_check), doc(hidden))]
pub mod log;
#[doc(hidden)]
pub mod pack;
#[doc(hidden)]
pub mod placement;
#[cfg_attr(not(api_check), doc(hidden))]
pub mod raft;
#[doc(hidden)]
pub mod router;
#[cfg_attr(not(api_check), doc(hidden))]
pub mod shard;
#[doc(hidden)]
pub mod shared;
#[cfg(feature = "sim")]
pub mod sim;
#[doc(hidden)]
pub mod topology;

#[doc(hidden)]
pub use id_map::IdMap;

/// A vector that stores up to two items inline. A typical append involves one block in one write batch, so
/// its lists need no allocation.
pub type InlineVec<T> = smallvec::SmallVec<[T; 2]>;
