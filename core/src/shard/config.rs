//! A shard's fixed configuration, and the tags that mark its files.

use super::Shard;
use crate::frame::sum::crc32c;
use crate::id::{ClusterId, Incarnation, Nanos, NodeId, ShardId};
use crate::topology::{LogName, Voter};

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
    /// Seeds election jitter; differs per node.
    pub seed: u64,
    /// The build, for `status`.
    pub version: String,
    /// The sync method, for `status`.
    pub storage: String,
}

/// How a shard runs. The default is what a node uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// Without short turns, every turn leaves nothing to do before the deadline.
    pub has_short_turns: bool,
    /// Whether the shard may join the messages for one connection into a batch frame. Otherwise each effect has one message.
    pub writes_batches: bool,
    /// Whether the shard hands logs to other nodes for balance.
    pub balances_leaders: bool,
    /// Whether a new cluster needs all its founders. Any of them may know an earlier directory of this node.
    pub awaits_founders: bool,
    /// Whether retention waits for [`Input::CatalogRead`](super::Input::CatalogRead).
    pub awaits_catalog: bool,
    /// The election timeout stays within these bounds, whatever is measured.
    pub election_timeouts: (Nanos, Nanos),
    /// The read lease that the shard grants and uses; 0 for none. If the previous process granted longer
    /// ones, the host must have waited for those to end.
    pub read_lease: Nanos,
    /// A journal file is shared, not copied, if logs with large blocks have this percentage of its bytes.
    pub shared_percent_min: Option<u64>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            has_short_turns: true,
            writes_batches: true,
            balances_leaders: true,
            awaits_founders: true,
            awaits_catalog: true,
            election_timeouts: Shard::ELECTION_TIMEOUTS,
            read_lease: Nanos(0),
            // The rest of a shared file stays in use. Flushes below 10 KiB have too much padding to qualify.
            shared_percent_min: Some(80),
        }
    }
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
    shard_tag(directory_tag(config.cluster, config.me, config.incarnation), config.shard)
}
