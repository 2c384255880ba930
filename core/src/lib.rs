//! Ringwood's protocol and storage logic, without I/O.
//!
//! This crate uses no sockets, files, clocks, threads, environment or system randomness. Time, bytes and I/O
//! completions are passed in as arguments, and the actions to perform are returned as values.
//!
//! **It is internal, and has no stable API.** Programs use `ringwood-net`, which re-exports the types that they need.

#![allow(missing_docs, reason = "only what `ringwood-net` re-exports has a reference")]

pub mod bugs;

pub mod id;
mod id_map;
pub mod limits;

pub mod archive;
pub mod catalog;
pub mod client;
pub mod clocks;
pub mod compaction;
pub mod fair_queue;
pub mod fitness;
pub mod frame;
pub mod gossip;
pub mod lease;
pub mod log;
pub mod pack;
pub mod placement;
pub mod raft;
pub mod router;
pub mod shard;
pub mod shared;
#[cfg(feature = "sim")]
pub mod sim;
pub mod topology;

pub use id_map::IdMap;

/// A vector that stores up to two items inline. A typical append involves one block in one write batch, so
/// its lists need no allocation.
pub type InlineVec<T> = smallvec::SmallVec<T, 2>;
