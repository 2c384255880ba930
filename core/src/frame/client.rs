//! Bodies of the frames between a client and a node.
//!
//! The client chooses a `request` id per connection, and the reply repeats it. `leader` is a hint, zero if
//! unknown. See `message` for the layout and `code` for the enum codes.

use rkyv::{Archive, Deserialize, Serialize};

/// Appends records. The payload holds them, and the frame header has their size and checksum.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Append {
    /// Request.
    pub request: u64,
    /// Producer, chosen at random by the client.
    pub producer: u64,
    /// The producer's sequence for the first record.
    pub sequence: u64,
    /// No earlier attempt of this append is stored below this offset.
    pub offset_min: u64,
    /// The log's group.
    pub group: u32,
    /// Records in the payload, at least 1.
    pub record_count: u32,
    /// The producer's epoch.
    pub epoch: u32,
}

/// Answer to an append.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct AppendReply {
    /// Request answered.
    pub request: u64,
    /// Committed: offset of the first record. Sequence gap: the sequence expected. Fenced: the
    /// newest epoch. Forgotten: the offset after the last committed record. Otherwise 0.
    pub offset: u64,
    /// The group's term at the replying node. A leader gives its own term, even if a retried append is stored
    /// in a block of an earlier one.
    pub term: u64,
    /// Leader, a hint.
    pub leader: u64,
    /// Overloaded: microseconds to wait before the next try.
    pub retry_after_us: u32,
    /// How it ended: an `Outcome`.
    pub outcome: u8,
    /// A `NotCommittedReason`; 0 for other outcomes.
    pub reason: u8,
    /// A `Durability`; 0 unless committed.
    pub durability: u8,
}

/// Asks for blocks from an offset on.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Fetch {
    /// Request.
    pub request: u64,
    /// Offset of the first record wanted.
    pub from: u64,
    /// The log's group.
    pub group: u32,
    /// Maximum bytes of blocks. The first block is returned even if it is larger.
    pub size_max: u32,
    /// Microseconds to wait at the log's end for more; 0 answers at once.
    pub wait_us: u32,
    /// The consistency level: a `ReadMode`.
    pub mode: u8,
}

/// Answer to a fetch; the payload holds blocks verbatim. The first may begin below `Fetch::from`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct FetchReply {
    /// Request answered.
    pub request: u64,
    /// Offset after the last committed record.
    pub end_offset: u64,
    /// Offset of the oldest record kept.
    pub first_offset: u64,
    /// The group's term.
    pub term: u64,
    /// Leader, a hint.
    pub leader: u64,
    /// Busy: microseconds to wait before the next try.
    pub retry_after_us: u32,
    /// How it ended: a `FetchOutcome`.
    pub outcome: u8,
}

/// Requests the status of a node and its groups.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct StatusRequest {
    /// Request.
    pub request: u64,
}

/// Asks a node to verify all its stored data now. The reply is a `Status`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct ScrubRequest {
    /// Request.
    pub request: u64,
}

/// Asks a node to resume a log without records that only unsure replicas may hold. The reply is a `Status`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct AcceptLoss {
    /// Request.
    pub request: u64,
    /// The log's group.
    pub group: u32,
}

/// A node's status.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Status {
    /// Request answered.
    pub request: u64,
    /// Node.
    pub node: u64,
    /// The incarnation of its data directory.
    pub incarnation: u64,
    /// Its election timeout, nanoseconds.
    pub timeout_ns: u64,
    /// Bytes read by the current or last scrub.
    pub scrub_done: u64,
    /// Total bytes to read when that scrub began.
    pub scrub_total: u64,
    /// Scrubs completed since the node started.
    pub scrub_passes: u64,
    /// Corrupt segments and journal ranges found since the node started.
    pub damage_found: u64,
    /// How many of those were repaired.
    pub damage_healed: u64,
    /// Its software version, UTF-8.
    pub version: Vec<u8>,
    /// The other nodes, as it sees them.
    pub peers: Vec<PeerStatus>,
    /// Problems that need an operator, one UTF-8 message each.
    pub alarms: Vec<Vec<u8>>,
    /// A description of its disk write mode, UTF-8.
    pub storage: Vec<u8>,
    /// Its groups.
    pub groups: Vec<GroupStatus>,
    /// Replicas of the groups it leads, in the order of group and node.
    pub progress: Vec<ReplicaStatus>,
    /// Append latency by stage.
    pub stages: Vec<StageStatus>,
    /// What set the timeout: a `TimeoutReason`.
    pub timeout_reason: u8,
}

/// A link to a peer.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct PeerStatus {
    /// Peer.
    pub node: u64,
    /// Round trip, nanoseconds; 0 is unknown.
    pub rtt_ns: u64,
    /// 1: connected.
    pub connected: u8,
}

/// The latency of one stage, over the sampled appends.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct StageStatus {
    /// Appends sampled since the node started.
    pub count: u64,
    /// Their total latency in nanoseconds.
    pub sum_ns: u64,
    /// Median over the last 10 to 20 s, in nanoseconds, accurate to 1/8; 0 without samples.
    pub p50_ns: u64,
    /// 99th percentile of the same.
    pub p99_ns: u64,
    /// A `Stage`.
    pub stage: u8,
}

/// A group as one of its replicas sees it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct GroupStatus {
    /// Term.
    pub term: u64,
    /// Leader, 0 if unknown.
    pub leader: u64,
    /// Commit index.
    pub commit: u64,
    /// The last index that is durable on this replica.
    pub durable: u64,
    /// Last index here.
    pub last: u64,
    /// Offset after the last committed record.
    pub end_offset: u64,
    /// Offset of the oldest record kept.
    pub first_offset: u64,
    /// Group.
    pub group: u32,
    /// A `ReplicaState`.
    pub state: u8,
}

/// A replica as its leader sees it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct ReplicaStatus {
    /// Node that keeps the replica.
    pub node: u64,
    /// The last index known to be durable on the replica.
    pub durable: u64,
    /// Bytes of blocks that it lacks. It means nothing if `durable` is 0, unless the replica is catching up.
    pub lag_bytes: u64,
    /// Group.
    pub group: u32,
    /// A `ReplicaState`.
    pub state: u8,
}

impl Status {
    /// The code among the `stages` of a node that is receiving from a peer over a slow link.
    pub const RECEIVING: u8 = 96;
}

impl ReplicaStatus {
    /// `None` if the replica has not told this leader what it holds.
    #[must_use]
    pub fn known_lag(&self) -> Option<u64> {
        let is_copying = self.state == super::code::ReplicaState::CatchUp.code();
        (self.durable > 0 || is_copying).then_some(self.lag_bytes)
    }
}

/// Asks a group's leader to transfer leadership.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Transfer {
    /// Request.
    pub request: u64,
    /// The node that should become leader.
    pub to: u64,
    /// Group.
    pub group: u32,
}

/// Answer to a transfer.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct TransferReply {
    /// Request answered.
    pub request: u64,
    /// Leader, a hint.
    pub leader: u64,
    /// How it ended: a `TransferOutcome`.
    pub outcome: u8,
}

/// Asks a log's leader to delete the records before an offset.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct TrimRequest {
    /// Request.
    pub request: u64,
    /// Offset of the first record that is to be kept.
    pub before: u64,
    /// The log's group.
    pub group: u32,
}

/// Answer to a trim.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct TrimReply {
    /// Request answered.
    pub request: u64,
    /// Offset of the oldest record kept.
    pub first_offset: u64,
    /// Offset after the last committed record.
    pub end_offset: u64,
    /// Leader, a hint.
    pub leader: u64,
    /// How it ended: a `TrimOutcome`.
    pub outcome: u8,
}
