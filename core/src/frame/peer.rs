//! Bodies of the frames between nodes: heartbeats, replication, votes, repair, comparison.
//!
//! A flag is a byte that is 0 or 1. See `id` for indexes, terms and times, `message` for the layout, and
//! `raft` for how the fields are used.

use rkyv::{Archive, Deserialize, Serialize};

/// One per link and interval, for all groups that the sender leads. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Heartbeat {
    /// Nanoseconds of the sender's clock; comes back as `HeartbeatAck::echo`.
    pub sent_at: u64,
    /// The sender's election timeout, nanoseconds.
    pub timeout: u64,
    /// The sender's next heartbeat follows within this, nanoseconds.
    pub interval: u64,
    /// The age of the sender's oldest unfinished journal write, in nanoseconds; 0 if there is none.
    pub write_age: u64,
    /// The sender's longest recent journal write, including unfinished ones, in nanoseconds.
    pub write_span: u64,
    /// The sender's quiescence epoch. While it is unchanged, all that it reported about its groups still
    /// holds.
    pub epoch: u64,
    /// The sender's durable LSN; 0 if the receiver has not sent a hello since the sender started.
    pub durable_through: u64,
    /// One for each group that the sender leads and the receiver votes in, unless the receiver already knows
    /// its contents.
    pub beats: Vec<Beat>,
    /// 1: the sender has durably recorded that it may have lost state acknowledged in earlier journal
    /// generations.
    pub is_unsure: u8,
}

/// The part of a heartbeat for one group.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Beat {
    /// The leader's term.
    pub term: u64,
    /// The leader's commit index.
    pub commit: u64,
    /// The last index that is durable on the leader.
    pub durable: u64,
    /// The ReadIndex round that a reply confirms.
    pub round: u64,
    /// Group.
    pub group: u32,
}

/// Answer to a heartbeat. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct HeartbeatAck {
    /// `Heartbeat::sent_at`, unchanged.
    pub echo: u64,
    /// The sender's epoch, as in `Heartbeat`.
    pub epoch: u64,
    /// One for each beat answered.
    pub acks: Vec<BeatAck>,
    /// The blocks of the receiver's logs that the sender has only partly received; at most
    /// `FRAGMENT_COUNT_MAX`.
    pub fragments: Vec<Fragment>,
}

/// The part of a block that arrived before its connection broke.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Fragment {
    /// Index of the block.
    pub index: u64,
    /// Group.
    pub group: u32,
    /// Bytes received, including the header.
    pub size: u32,
    /// The block's checksum.
    pub sum: u32,
}

/// The part of a heartbeat reply for one group.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct BeatAck {
    /// The follower's term.
    pub term: u64,
    /// Read round of the beat answered.
    pub round: u64,
    /// Highest index known to match this leader's and durable here; 0 is unknown.
    pub durable: u64,
    /// The follower's commit index.
    pub commit: u64,
    /// Group.
    pub group: u32,
}

/// Blocks for a follower; the payload holds them. Data lane, or bulk lane while catching up.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct AppendEntries {
    /// The leader's term.
    pub term: u64,
    /// Index just before the first block.
    pub prev_index: u64,
    /// Term of the block at `prev_index`.
    pub prev_term: u64,
    /// The leader's commit index.
    pub commit: u64,
    /// Group.
    pub group: u32,
    /// Blocks in the payload; 0 is a probe.
    pub count: u32,
    /// Leading bytes of the first block that are omitted, because the receiver reported having them.
    pub skip: u32,
}

/// Answer to `AppendEntries`. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct AppendEntriesAck {
    /// The follower's term.
    pub term: u64,
    /// On a match, the last durable index. On a conflict, the highest index from which to retry.
    pub index: u64,
    /// Conflict: term of the follower's block at `index`; 0 is none.
    pub conflict_term: u64,
    /// `AppendEntries::prev_index`, unchanged, by which a stale refusal is recognised.
    pub prev_index: u64,
    /// The follower's durable LSN.
    pub durable_through: u64,
    /// Group.
    pub group: u32,
    /// 1: matched and durable. 0: conflict.
    pub matched: u8,
}

/// Asks for a vote. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct VoteRequest {
    /// Term to be elected in.
    pub term: u64,
    /// Last index of the candidate.
    pub last_index: u64,
    /// Term of the candidate's last block.
    pub last_term: u64,
    /// Group.
    pub group: u32,
    /// 1: a pre-vote, which does not bind the voter.
    pub pre: u8,
    /// 1: the election is part of a leadership transfer.
    pub transfer: u8,
}

/// Answer to a vote request. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct VoteReply {
    /// The term asked for.
    pub term: u64,
    /// The voter's own term.
    pub voter_term: u64,
    /// The voter's durable LSN.
    pub durable_through: u64,
    /// Group.
    pub group: u32,
    /// `VoteRequest::pre`, unchanged.
    pub pre: u8,
    /// 1: granted.
    pub granted: u8,
}

/// Tells the target of a leadership transfer to start an election at once. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: u64,
    /// Group.
    pub group: u32,
}

/// Asks any replica for blocks that the sender's disk has lost. Bulk lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct BlockRequest {
    /// The sender's number for this request; comes back in the answer.
    pub number: u64,
    /// Index of the first block wanted; 0 only asks where the log begins.
    pub first: u64,
    /// Index of the last.
    pub last: u64,
    /// Group.
    pub group: u32,
    /// The last block's checksum. Checksums are chained, so it identifies all the blocks.
    pub sum: u32,
    /// Bytes of the first block that the sender has; 0 if none.
    pub fragment_size: u32,
    /// That partial block's checksum; 0 if there is none.
    pub fragment_sum: u32,
}

/// Answer to a block request. The payload holds a prefix of the requested blocks, or the first segment's head
/// if they were trimmed. Bulk lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct BlockReply {
    /// `BlockRequest::number`, unchanged.
    pub number: u64,
    /// `BlockRequest::first`, unchanged.
    pub first: u64,
    /// Group.
    pub group: u32,
    /// Blocks in the payload; 0 unless found.
    pub count: u32,
    /// Leading bytes of the first block that are omitted: `BlockRequest::fragment_size` minus up to 15, or 0
    /// if the fragment was of another block.
    pub skip: u32,
    /// How it ended: a `BlockOutcome`.
    pub outcome: u8,
}

/// Raft's InstallSnapshot: the leader's log starts after the follower's end, so the follower continues from
/// that start. The payload is the head of the leader's first segment, as stored. Bulk lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Restore {
    /// The leader's term.
    pub term: u64,
    /// Offset of the oldest record kept.
    pub start: u64,
    /// Group.
    pub group: u32,
}

/// A voter's Raft state. A replica that may have lost state sends it as a request, and the other voters reply
/// with theirs. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct StateReport {
    /// The requester's id for its requests. It changes at every start.
    pub number: u64,
    /// The sender's term.
    pub term: u64,
    /// Last index of its log.
    pub last_index: u64,
    /// Term of the block there.
    pub last_term: u64,
    /// Its commit index.
    pub commit: u64,
    /// Group.
    pub group: u32,
    /// What it may have lost: 1 blocks, 2 its term or vote, 3 both.
    pub possible_loss: u8,
    /// 1: it leads.
    pub is_leader: u8,
    /// 1: a reply. 0: a request.
    pub is_reply: u8,
}

/// Reports and requests block checksums, so that replicas can compare their logs. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct BlockSums {
    /// At most one for each log.
    pub sums: Vec<BlockSum>,
}

/// A block's checksum. Checksums are chained, so it covers the log up to that block.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct BlockSum {
    /// The block's index. If `is_told` is set, the block is committed at the sender.
    pub index: u64,
    /// Group.
    pub group: u32,
    /// The block's checksum; 0 unless `is_told` is set.
    pub sum: u32,
    /// 1: `sum` is present.
    pub is_told: u8,
    /// 1: the receiver should reply with its own checksum.
    pub is_asked: u8,
}

/// Tells a lagging follower to catch up from another replica, which has the leader's blocks through `last`,
/// all committed. Bulk lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Referral {
    /// The leader's term.
    pub term: u64,
    /// The first block that the follower was not sent.
    pub first: u64,
    /// The last block to fetch from `source`.
    pub last: u64,
    /// The node to fetch from.
    pub source: u64,
    /// Group.
    pub group: u32,
    /// The last block's checksum. Checksums are chained, so it identifies all the blocks.
    pub sum: u32,
}

/// A follower's catch-up from another replica has stalled, so the leader must send the rest. A follower that
/// finishes only acknowledges the last block. Control lane.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct ReferralEnd {
    /// The leader's term.
    pub term: u64,
    /// `Referral::source`, unchanged.
    pub source: u64,
    /// Group.
    pub group: u32,
}
