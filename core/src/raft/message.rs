//! The inputs and outputs of Raft. They carry no payloads; the shard converts them to and from frames.

use crate::id::{GroupId, Index, Lsn, Nanos, NodeId, Term};
use crate::limits::{BLOCK_SIZE_MAX, TAIL_KEEP_COUNT, UNDECIDED_SIZE_MAX};
use crate::log::{HardState, PossibleLoss};

use super::unsure::Report;

/// The settings that a replica starts with.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The group's id. It rotates the order of candidates after a failure, to spread leaders over nodes.
    pub group: GroupId,
    /// This node.
    pub me: NodeId,
    /// All voters in ascending order, this node among them.
    pub voters: Vec<NodeId>,
    /// Seeds the election jitter.
    pub seed: u64,
    /// Limits on the log.
    pub bounds: Bounds,
}

/// Limits on a group's in-memory headers and uncommitted data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Headers to keep in the tail after their blocks reach segments. They serve slightly lagging
    /// followers, and let a new leader find where a follower's log diverges.
    pub tail_keep_count: u64,
    /// Proposals are refused while more bytes than this are uncommitted, so one block can exceed it.
    pub undecided_size_full: u64,
}

impl Bounds {
    /// The production limits.
    pub const STANDARD: Self = Self {
        tail_keep_count: TAIL_KEEP_COUNT,
        undecided_size_full: UNDECIDED_SIZE_MAX - BLOCK_SIZE_MAX as u64,
    };
}

#[cfg(feature = "sim")]
impl Config {
    pub(super) fn assert_valid(&self) {
        assert!(self.voters.len() <= crate::limits::VOTER_COUNT_MAX, "too many voters");
        assert!(self.voters.contains(&self.me), "this node is a voter");
        assert!(self.voters.is_sorted(), "the voters are sorted");
        assert!(self.voters.windows(2).all(|pair| pair[0] != pair[1]), "the voters are distinct");
    }
}

/// When a message may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// At once.
    Now,
    /// Once the write batch at this LSN is durable, that is, once the journal's durable LSN is above it.
    Stored(Lsn),
}

/// Raft's control messages. Blocks are sent as [`Output::Replicate`] and received as [`AppendRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// RequestVote (thesis 3.4), or a pre-vote request (thesis 9.6).
    VoteRequest {
        /// Whether this is a pre-vote, which changes no state on the voter.
        pre: bool,
        /// The leader requested this election (thesis 3.10), so voters ignore their recent contact with it.
        transfer: bool,
        /// The election's term. For a pre-vote, the sender's term plus one.
        term: Term,
        /// Last index of the sender's log.
        last_index: Index,
        /// The term of the sender's last block.
        last_term: Term,
    },
    /// The reply to a vote or pre-vote request.
    VoteReply {
        /// Whether the request was a pre-vote.
        pre: bool,
        /// Whether the vote is granted.
        granted: bool,
        /// The term in the request.
        term: Term,
        /// The voter's own term.
        voter_term: Term,
    },
    /// The reply to AppendEntries.
    AppendAck {
        /// The follower's term.
        term: Term,
        /// Whether the follower's log matches durably through `index`. If not, it rejected `prev_index`.
        matched: bool,
        /// The last matching index or, in a rejection, the last index that may match.
        index: Index,
        /// In a rejection, the term of the follower's block at `index`.
        conflict_term: Term,
        /// The request's `prev_index`, which lets the leader detect stale rejections. 0 if the
        /// request was rejected for its old term.
        prev_index: Index,
    },
    /// Tells the target of a leadership transfer to start an election at once (thesis 3.10).
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
    /// A request or reply in the recovery of a replica that may have lost acknowledged state.
    StateReport(Report),
}

/// A block's identity in an [`AppendRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockId {
    /// The block's log index.
    pub index: Index,
    /// The term in which the block was proposed.
    pub term: Term,
}

/// AppendEntries (thesis 3.5) without its payload.
#[derive(Clone, Copy, Debug)]
pub struct AppendRequest<'a> {
    /// The leader's term.
    pub term: Term,
    /// Index before the first block.
    pub prev_index: Index,
    /// The term of the block at `prev_index`.
    pub prev_term: Term,
    /// The leader's commit index.
    pub commit: Index,
    /// The blocks, with consecutive indexes from `prev_index + 1`.
    pub blocks: &'a [BlockId],
}

/// Which blocks of an accepted request the caller must copy into the open write batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The number of blocks at the start of the request that the log already has.
    pub skip: usize,
}

/// One group's part of its leader's heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Beat {
    /// The leader's term.
    pub term: Term,
    /// The leader's commit index.
    pub commit: Index,
    /// The index through which the leader's own log is durable.
    pub durable: Index,
    /// The leader's latest ReadIndex round (thesis 6.4).
    pub round: u64,
}

/// The reply to a [`Beat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BeatAck {
    /// The follower's term.
    pub term: Term,
    /// The heartbeat's ReadIndex round; 0 if the follower did not accept the heartbeat.
    pub round: u64,
    /// The index through which the follower's log is durable and known to match the leader's; 0 if unknown.
    pub durable: Index,
}

/// An action or event for the shard, which must handle them in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Add this term and vote to the open write batch. Messages that depend on it carry [`After::Stored`].
    Persist(HardState),
    /// The flags for what this replica may have lost have changed. Store them with the next hard
    /// state. After a crash before that, the replica merely repeats its recovery.
    PossibleLoss(PossibleLoss),
    /// Send a message on the control lane.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: Message,
        /// When the message may be sent.
        after: After,
    },
    /// Send AppendEntries with blocks `first..=last` on the data lane. Send it at once, so that
    /// followers write in parallel with the leader (thesis 10.2.1). If a block is no longer in
    /// memory, call [`super::Raft::missed`]. If `last` is `first - 1`, the message is empty and
    /// only checks that the logs match.
    Replicate {
        /// The recipient.
        to: NodeId,
        /// The leader's term.
        term: Term,
        /// Index before the first block.
        prev_index: Index,
        /// The term of the block at `prev_index`.
        prev_term: Term,
        /// First block.
        first: Index,
        /// Last block.
        last: Index,
        /// The leader's commit index.
        commit: Index,
    },
    /// The peer needs blocks that are no longer in memory. Read one chunk of them from the journal
    /// or segments, send it, and call [`super::Raft::caught_up`] or
    /// [`super::Raft::catch_up_failed`]. Replaces any earlier `CatchUp` for this peer.
    CatchUp {
        /// The peer.
        to: NodeId,
        /// First block of the chunk.
        next: Index,
    },
    /// This node won the election. Propose a no-op block in the new term (thesis 6.4).
    BecameLeader {
        /// The term.
        term: Term,
    },
    /// This node stopped leading, or its term rose. The outcome of its pending appends is unknown.
    SteppedDown {
        /// The current term.
        term: Term,
        /// That term's leader, if known.
        leader: Option<NodeId>,
    },
    /// The log was truncated. Discard any state that refers to the removed blocks.
    Truncated {
        /// The first removed index.
        from: Index,
    },
    /// The commit index advanced. It may be ahead of what is durable on this node.
    Committed {
        /// The commit index.
        index: Index,
    },
    /// Send a heartbeat to all peers in this turn.
    BeatNow,
    /// A linearizable read may be served once the blocks through `index` are readable.
    ReadReady {
        /// The id passed to [`super::Raft::read`].
        id: u64,
        /// The read index: the commit index that the read must reflect.
        index: Index,
    },
    /// A read failed, because this node does not lead or too many reads are pending.
    ReadFailed {
        /// The id passed to [`super::Raft::read`].
        id: u64,
    },
}

/// Collects outputs.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// The LSN of the journal's open write batch. The shard sets it before each call.
    pub lsn: Lsn,
    /// The outputs, in order.
    pub list: Vec<Output>,
}

/// Why a block cannot be proposed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeRefusal {
    /// This node is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress. It ends within one election timeout.
    Transferring,
    /// Too many bytes are uncommitted; see [`Bounds::undecided_size_full`].
    Full,
}

/// Why a leadership transfer was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferRefusal {
    /// This node is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter of this group.
    UnknownVoter,
    /// The target leads already.
    AlreadyLeader,
    /// Another transfer is in progress.
    InProgress {
        /// That transfer's target.
        to: NodeId,
    },
    /// The target has not replied within the last election timeout.
    Silent {
        /// When the target last replied.
        heard_at: Nanos,
    },
}

/// Counts of protocol violations by peers. Such messages are ignored, and never cause a panic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Faults {
    /// Messages with impossible values: gaps between indexes, decreasing terms, or huge numbers.
    pub malformed_count: u64,
    /// Messages that contradict Raft's safety properties, such as two leaders in one term or a leader that
    /// lacks a committed block. They indicate a faulty disk, or two nodes with one identity.
    pub disagreement_count: u64,
}

/// The highest index or term accepted from a peer. No real group gets near it, and it prevents overflow.
const NUMBER_MAX: u64 = 1 << 62;

pub(super) fn is_plausible(term: Term, index: Index) -> bool {
    term.0 <= NUMBER_MAX && index.0 <= NUMBER_MAX
}

impl Message {
    /// The sender's current term. `None` for vote requests, whose term is not adopted automatically: nobody
    /// may ever reach a pre-vote's term, and a voter with a live leader ignores a request's term.
    pub(super) fn reached_term(&self) -> Option<Term> {
        match *self {
            Self::VoteRequest { .. } => None,
            Self::VoteReply { voter_term, .. } => Some(voter_term),
            Self::AppendAck { term, .. } | Self::TimeoutNow { term } => Some(term),
            Self::StateReport(report) => Some(report.term),
        }
    }

    pub(super) fn is_plausible(&self) -> bool {
        match *self {
            Self::VoteRequest { term, last_index, last_term, .. } => {
                is_plausible(term, last_index) && last_term <= term
            }
            Self::VoteReply { term, voter_term, .. } => {
                is_plausible(term.max(voter_term), Index(0))
            }
            Self::AppendAck { term, index, conflict_term, prev_index, .. } => {
                is_plausible(term.max(conflict_term), index.max(prev_index))
            }
            Self::TimeoutNow { term } => is_plausible(term, Index(0)),
            Self::StateReport(report) => {
                is_plausible(report.term, report.last_index.max(report.commit))
                    && report.last_term <= report.term
            }
        }
    }
}

impl AppendRequest<'_> {
    /// Whether the indexes are consecutive, and the terms neither decrease nor exceed the leader's.
    pub(super) fn is_plausible(&self) -> bool {
        if !is_plausible(self.term, self.prev_index.max(self.commit)) {
            return false;
        }
        let (mut index, mut term) = (self.prev_index, self.prev_term);
        for block in self.blocks {
            if block.index != index.next() || block.term < term {
                return false;
            }
            (index, term) = (block.index, block.term);
        }
        term <= self.term && (self.prev_index > Index(0) || self.prev_term == Term(0))
    }
}
