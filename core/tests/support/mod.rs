//! The test harness: real shards on in-memory disks, driven turn by turn on a simulated clock.
//!
//! A [`Node`] runs one shard and performs its effects. A [`Cluster`] connects several nodes. A
//! [`Bench`] connects one node to scripted peers, for exchanges that a cluster rarely produces.

mod bench;
pub(crate) mod block;
mod catalog;
mod client;
mod cluster;
pub(crate) mod crash;
mod disk;
mod disk_speed;
mod node;
pub(crate) mod peer;
pub(crate) mod remote;
pub(crate) mod wire;

pub(crate) use bench::{Bench, RING, SHAPE};
pub(crate) use cluster::Cluster;
pub(crate) use disk::{Disk, File};
pub(crate) use disk_speed::DiskSpeed;
pub(crate) use node::{CLUSTER, Node, id, ids, node_tag};
