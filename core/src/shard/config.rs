//! A shard's fixed configuration, and the tags that mark its files.

use std::collections::BTreeMap;

use crate::frame::sum::crc32c;
use crate::id::{ClusterId, GroupId, Incarnation, NodeId, ShardId};
use crate::topology::{LogName, Retention, Voter};

/// The configuration of a shard, fixed at startup.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its name.
    pub cluster_name: String,
    /// This node; one of `voters`.
    pub me: NodeId,
    /// Identifies this data directory.
    pub incarnation: Incarnation,
    /// Which of the node's shards this is.
    pub shard: ShardId,
    /// All voters, of every log.
    pub voters: Vec<Voter>,
    /// The logs, by ascending group.
    pub logs: Vec<LogName>,
    /// Random and non-zero for each start, so that peers can detect a copied directory.
    pub start: u64,
    /// The logs that have a retention limit.
    pub retention: BTreeMap<GroupId, Retention>,
    /// Seeds election jitter; differs per node.
    pub seed: u64,
    /// The build, for `status`.
    pub version: String,
    /// The sync method, for `status`.
    pub storage: String,
}

/// The tag in a directory's files. It includes the incarnation, so that a client's record cannot
/// pass for a journal flush.
#[must_use]
pub fn directory_tag(cluster: ClusterId, node: NodeId, incarnation: Incarnation) -> u32 {
    let mut bytes = incarnation.0.to_le_bytes().to_vec();
    bytes.extend_from_slice(&node.0.to_le_bytes());
    bytes.extend_from_slice(&cluster.0.to_le_bytes());
    crc32c(&bytes)
}

/// Marks one shard's files, so that a shard refuses another shard's journal. Shard 0 uses the
/// [`directory_tag`] itself.
#[must_use]
pub fn shard_tag(directory_tag: u32, shard: ShardId) -> u32 {
    directory_tag ^ u32::from(shard.0)
}

pub(super) fn node_tag(config: &Config) -> u32 {
    shard_tag(
        directory_tag(config.cluster, config.me, config.incarnation),
        config.shard,
    )
}

/// The wire version that every node and client speaks.
pub const WIRE_VERSION: u8 = 1;
