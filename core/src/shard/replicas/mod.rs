//! The journal and the Raft state of every log. Depends on no other component.
//!
//! Everything that safety depends on happens here, synchronously: persisting hard state, holding
//! messages until it is durable, truncation, the leader's no-op and committing producer state.
//! Raft's other outputs become [`RaftEvent`]s.

mod beats;
mod consensus;
mod deletion;
mod floor;
mod fullness;
mod gaps;
mod group;
mod groups;
mod held;
mod intake;
mod lease;
mod loss;
mod members;
mod propose;
mod quiescence;
mod segment_map;
mod unacknowledged;
mod window_index;
mod wire;

pub(super) use consensus::Replicate;
pub(super) use fullness::Fullness;
pub(super) use gaps::{GapStage, Gaps};
pub(super) use group::extent::Extent;
pub(super) use group::{Group, Stopped};
pub(super) use groups::{Sizes, Sleep, Tuning};
pub(super) use intake::is_busy;
pub(super) use members::configuration_of;
pub(super) use quiescence::Quiescence;
pub(super) use segment_map::{Point, SegmentFile, SegmentMap};
pub(super) use wire::decode_message;

use std::collections::{BTreeMap, VecDeque};

use super::common::{Context, Slot};
use crate::id::{GroupId, Index, Lsn, Nanos, NodeId, Term};
use crate::log::journal::Journal;
use crate::raft::{Loss, Outbox};
use crate::topology::Settled;
use deletion::Deletion;
use groups::Groups;
use held::Held;

/// After this long without a write, background reads no longer yield to the journal.
const JOURNAL_IDLE_AFTER: Nanos = Nanos::from_millis(10);

/// A change in a group that another component acts on.
#[derive(Clone, Copy, Debug)]
pub(super) enum RaftEvent {
    /// A follower needs blocks that are no longer in memory.
    CatchUp {
        to: NodeId,
        next: Index,
    },
    /// This node was elected, and knows why the previous leader was lost.
    TookOver(Loss),
    SteppedDown {
        leader: Option<NodeId>,
    },
    Truncated,
    MembersChanged,
    /// This node leads, and has committed the voters that the topology asks for.
    Settled(Settled),
    /// `term` is this replica's term at the time of the commit.
    Committed {
        index: Index,
        term: Term,
    },
    HeartbeatDue,
    ReadReady {
        id: u64,
        index: Index,
    },
    ReadFailed {
        id: u64,
    },
    /// The replica stopped because it differs from its peers.
    Diverged,
}

#[derive(Debug)]
pub(super) struct ReplicasState {
    pub(super) journal: Journal,
    pub(super) groups: Groups,
    pub(super) quiescence: Quiescence,
    /// Totals of all groups, recomputed at the end of each turn.
    pub(super) sizes: Sizes,
    /// This node and those of its peers that have run out of space.
    pub(super) full_nodes: BTreeMap<NodeId, Fullness>,
    pub(super) intake: intake::Intake,
    /// The oldest required LSN may have advanced.
    pub(super) is_reclaim_due: bool,
    /// Changes of leadership that the caller has not taken: the term, and whether this node leads.
    pub(super) leadership: BTreeMap<GroupId, (Term, bool)>,
    /// Tombstones that are not durable yet, oldest first.
    deletions: VecDeque<Deletion>,
    /// When any group's term last changed.
    pub(super) term_changed_at: Nanos,
    /// The AppendEntries to send once this turn's flush is sealed.
    pub(super) replicates: Vec<Replicate>,
    outbox: Outbox,
    held: Held,
    /// The group whose block is being built. Its Raft is not called until the block is closed.
    open_block: Option<Slot>,
    /// When the journal was last seen writing.
    written_at: Nanos,
    /// A peer has shown that the journal lost acknowledged writes.
    has_lost: bool,
    /// The flush by which all groups have recorded that loss.
    loss_recorded_at: Option<Lsn>,
    events: VecDeque<(Slot, RaftEvent)>,
}

impl ReplicasState {
    pub(super) fn new(now: Nanos, journal: Journal, quiescence: Quiescence) -> Self {
        Self {
            journal,
            groups: Groups::default(),
            quiescence,
            sizes: Sizes::default(),
            full_nodes: BTreeMap::new(),
            intake: intake::Intake::default(),
            is_reclaim_due: true,
            leadership: BTreeMap::new(),
            term_changed_at: Nanos(0),
            replicates: Vec::new(),
            outbox: Outbox::default(),
            held: Held::default(),
            deletions: VecDeque::new(),
            open_block: None,
            written_at: now,
            has_lost: false,
            loss_recorded_at: None,
            events: VecDeque::new(),
        }
    }

    pub(super) fn add_group(&mut self, group: Group) -> Slot {
        let slot = self.groups.insert(group);
        self.quiescence.add_group(slot);
        slot
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn next_event(&mut self) -> Option<(Slot, RaftEvent)> {
        self.events.pop_front()
    }

    /// The slot of a group, unless this node has no replica of it or the replica has diverged.
    pub(super) fn active_slot(&self, group: GroupId) -> Option<Slot> {
        let slot = self.groups.find(group)?;
        (!self.groups[slot].is_stopped()).then_some(slot)
    }

    /// Tells a group's Raft when its peers were last heard. Does not wake the group.
    pub(super) fn apply_liveness_to(&mut self, slot: Slot) {
        let raft = self.groups.without_waking(slot).raft_mut();
        self.quiescence.apply_to(slot, raft);
    }

    pub(super) fn open_slot(&self) -> Option<Slot> {
        self.open_block
    }

    pub(super) fn note_write(&mut self, now: Nanos) {
        self.written_at = now;
    }

    /// When the journal becomes idle, unless it is written before.
    pub(super) fn journal_idle_at(&self) -> Nanos {
        self.written_at.after(JOURNAL_IDLE_AFTER)
    }

    /// Whether a read would delay no append.
    pub(super) fn is_journal_idle(&self, now: Nanos) -> bool {
        !self.journal.is_writing() && now >= self.journal_idle_at()
    }

    /// When the group's Raft has work, assuming that no peer falls silent.
    pub(super) fn raft_deadline(&self, slot: Slot) -> Nanos {
        let group = &self.groups[slot];
        if group.is_stopped() {
            Nanos(u64::MAX)
        } else if self.quiescence.is_kept(slot, group.raft()) {
            group.raft().busy_deadline()
        } else {
            group.raft().deadline()
        }
    }

    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self) {
        let durable = self.journal.durable();
        assert!(
            self.held.list.iter().all(|it| it.lsn >= durable),
            "a durable message is still held"
        );
        let builder = self.open_block.map(|slot| &self.groups[slot]);
        assert!(builder.is_none_or(|group| group.raft().is_leader()), "a follower builds a block");
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Replicas<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut ReplicasState,
}
