//! Run Ringwood, a replicated log, inside your program, or connect to a running cluster.
//!
//! | to | use |
//! | --- | --- |
//! | append and read records | [`Client::log`], [`Log`], [`Record`] |
//! | append atomically, or on a condition | [`Log::append_batch`], [`Batch`] |
//! | keep many appends in flight | [`Log::enqueue`], [`Log::flush`] |
//! | follow a log, as a stream or in batches | [`Log::tail`], [`Log::tail_local`] |
//! | lock out an earlier leader | [`Log::fence`] |
//! | connect to a cluster | [`Client::builder`] |
//! | create a node's data directory | [`NodeBuilder::create_if_missing`] or [`init`], with a [`Layout`] |
//! | add a node to a running cluster | [`join`], then [`client::admin`] |
//! | create and delete logs | [`Log::create_if_missing`], [`client::admin`] |
//! | elect one of your processes | [`client::lease`] |
//! | use TLS and grants | [`security`] |
//! | run one node | [`Node::builder`] |
//! | supervise it | [`Node::stopped`], [`Node::begin_stop`], [`Node::metrics`] |
//! | learn which nodes are alive | [`Node::watch_members`] |
//! | run a whole cluster in one process, for tests | [`Cluster`] |
//!
//! Nodes run on their own threads and need Linux 6.1 or later. The client needs [tokio](client#runtime), and
//! its calls can be [cancelled](client#cancellation). `examples/work_queue.rs` is a complete service.
//!
//! ```
//! use ringwood_net::{Cluster, ClusterOptions, Record};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! // A temporary directory may not support direct I/O. Do not use `buffered_io` in production.
//! let options = ClusterOptions { node_count: 1, buffered_io: true, ..Default::default() };
//! let cluster = Cluster::start(dir.path(), options)?;
//!
//! let orders = cluster.connect().await?.log("orders");
//! orders.create_if_missing().await?;
//! let offset = orders.append(Record::new("paid").with_key("order-1")).await?;
//! assert_eq!(orders.tail(offset).next().await?.text(), Some("paid"));
//!
//! cluster.stop()?;
//! # Ok(())
//! # }
//! ```

// `ringwood-core` holds the protocol logic. This crate performs the I/O that it requests. A module imports
// only from rows below its own.
//
// | module | contents |
// | --- | --- |
// | `node` | settings, startup and shutdown |
// | `control` | the node's copy of the catalog, and requests about it |
// | `shards` | starts and stops the shard threads |
// | `event_loop` | one shard's loop: completions in, effects out |
// | `gossip`, `failure` | the UDP socket and thread for membership; a node's errors |
// | `config` | the identity file and the stored catalog |
// | `client`, `transport`, `disk` | the client; connections to clients and peers; the data directory |
// | `security` | TLS and grants |
// | `notices`, `pipe`, `threading` | messages for the operator; connections through memory; worker threads and locks |
// | `ring`, `clock` | io_uring or epoll, time and randomness; the only `unsafe` code |

#[doc(hidden)]
pub mod archive;
pub mod client;
#[doc(hidden)]
pub mod clock;
pub mod config;
mod control;
#[doc(hidden)]
pub mod disk;
mod event_loop;
pub mod failure;
pub mod gossip;
mod memory;
pub mod node;
mod notices;
mod pipe;
#[doc(hidden)]
pub mod ring;
pub mod security;
mod shards;
#[doc(hidden)]
pub mod text;
mod threading;
mod transport;

pub use client::log::{Log, Record};
pub use client::{Batch, Client, Start};
pub use config::{JoinError, Layout, VoterAddress, init, init_sharded, join};
pub use control::leadership::{Leadership, LeadershipWatch};
pub use failure::{NodeFailure, StartError};
pub use node::cluster::{self, Cluster, ClusterOptions};
pub use node::memory::MemoryLock;
pub use node::unpin::{unpin, unpin_unless};
pub use node::{Node, NodeBuilder};
#[doc(inline)]
pub use ring::{IoBackend, IoError};
#[doc(inline)]
pub use ringwood_core::id::{ClusterId, GroupId, NodeId};
#[doc(inline)]
pub use ringwood_core::topology::Retention;
