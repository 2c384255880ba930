//! Run Ringwood, a replicated log, inside your program, or connect to a running cluster.
//!
//! | to | use |
//! | --- | --- |
//! | append and read records | [`client::Client`], [`client::Outcome`], [`client::Tail`] |
//! | create a node's data directory, once | [`init`] with a [`Layout`] |
//! | add a node to a running cluster | [`join`], then [`client::admin`] |
//! | create and delete logs | [`client::admin`] |
//! | elect one of your processes | [`client::lease`] |
//! | use TLS and grants | [`security`] |
//! | run one node | [`Node::builder`] |
//! | learn which nodes are alive | [`Node::watch_members`] |
//! | run a whole cluster in one process, for tests | [`Cluster`] |
//!
//! Nodes run on their own threads and need Linux 6.1 or later. The client needs tokio.
//!
//! ```
//! use ringwood_net::client::Client;
//! use ringwood_net::{Cluster, ClusterOptions};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! // A temporary directory may not support direct I/O. Do not use `buffered_io` in production.
//! let options = ClusterOptions { node_count: 1, buffered_io: true, ..Default::default() };
//! let cluster = Cluster::start(dir.path(), options)?;
//!
//! let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
//! let outcome = client.append("log-0", "hello").await;
//! let offset = outcome.offset().ok_or(outcome.to_string())?;
//! assert_eq!(client.tail("log-0", offset).next().await?.bytes, "hello");
//!
//! client.close().await;
//! cluster.stop()?;
//! # Ok(())
//! # }
//! ```
//!
//! # Internals
//!
//! `ringwood-core` holds the protocol logic. This crate performs the I/O that it requests. A module imports
//! only from rows below its own.
//!
//! | module | contents |
//! | --- | --- |
//! | [`node`] | settings, startup and shutdown |
//! | `control` | the node's copy of the catalog, and requests about it |
//! | `shards` | starts and stops the shard threads |
//! | `event_loop` | one shard's loop: completions in, effects out |
//! | [`gossip`], [`failure`] | the UDP socket and thread for membership; a node's errors |
//! | [`config`] | the identity file and the stored catalog |
//! | [`client`], `transport`, [`disk`] | the client; connections to clients and peers; the data directory |
//! | [`security`] | TLS and grants |
//! | `notices`, `threading` | messages for the operator; worker threads and locks |
//! | [`ring`], [`clock`] | io_uring or epoll, time and randomness; the only `unsafe` code |

pub mod client;
pub mod clock;
pub mod config;
mod control;
pub mod disk;
mod event_loop;
pub mod failure;
pub mod gossip;
pub mod node;
mod notices;
pub mod ring;
pub mod security;
mod shards;
#[cfg(test)]
mod skip;
#[doc(hidden)]
pub mod text;
mod threading;
mod transport;

pub use config::{JoinError, Layout, VoterAddress, init, init_sharded, join};
pub use control::leadership::{Leadership, LeadershipWatch};
pub use failure::{NodeFailure, StartError};
pub use node::cluster::{self, Cluster, ClusterOptions};
pub use node::memory::MemoryLock;
pub use node::unpin::unpin;
pub use node::{Node, NodeBuilder};
