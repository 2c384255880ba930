//! One log's replica: the state that several components read.

use super::floor::JournalFloor;
use super::gaps::Gaps;
use super::lease::Lease;
use super::segment_map::SegmentMap;
use crate::id::{GroupId, Index, Lsn, NodeId, Offset, Term};
use crate::log::producers::Producers;
use crate::log::trims::Trims;
use crate::log::{Doubt, Entry, Place, Tail};
use crate::raft::{Progress, ProposeRefusal, Raft};
use crate::topology::Log;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) name: String,
    /// The log's entry in the topology.
    pub(crate) log: Arc<Log>,
    /// The topology asks for members that are not committed yet. Cached, since every turn checks it.
    pub(super) is_unsettled: bool,
    /// The last epoch that this node has reported as settled.
    pub(super) reported_epoch: u64,
    /// The replica is deleted as soon as its I/O has finished.
    pub(super) is_retired: bool,
    pub(crate) raft: Raft,
    pub(crate) lease: Lease,
    /// The first commit index that a leader announced. The replica is ready once it has reached it.
    pub(crate) first_commit_heard: Option<Index>,
    pub(crate) producers: Producers,
    /// The synced segments.
    pub(crate) segments: SegmentMap,
    /// Set while the replica is stopped because it differs from its peers.
    pub(crate) stopped: Option<Stopped>,
    /// Where the log begins.
    pub(crate) trims: Trims,
    pub(crate) removal: Option<Removal>,
    /// The last block in synced segments, according to the latest checkpoint, and its checksum.
    pub(crate) segmented: Index,
    pub(crate) segmented_sum: u32,
    pub(crate) floor: JournalFloor,
    /// AppendEntries to send once this turn's flush is sealed.
    pub(crate) replicates: Vec<Replicate>,
    pub(crate) gaps: Option<Gaps>,
    /// Loss flags beyond Raft's own, for blocks that the journal no longer holds.
    pub(crate) lost: Doubt,
    /// The loss flags have changed and are not written yet.
    pub(crate) are_loss_flags_due: bool,
    /// Raft must be flushed at the end of the turn.
    pub(crate) is_dirty: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Replicate {
    pub(crate) to: NodeId,
    pub(crate) term: Term,
    pub(crate) prev_index: Index,
    pub(crate) prev_term: Term,
    /// First and last index to send; an empty probe has `last < first`.
    pub(crate) first: Index,
    pub(crate) last: Index,
}

impl Group {
    pub(crate) fn new(
        id: GroupId,
        log: Arc<Log>,
        raft: Raft,
        producers: Producers,
        trims: Trims,
        segments: SegmentMap,
    ) -> Self {
        let base = raft.tail().base();
        let floor = JournalFloor::recovered(raft.tail());
        Self {
            id,
            name: log.name.clone(),
            is_unsettled: log.settled.epoch < log.epoch,
            log,
            reported_epoch: 0,
            is_retired: false,
            raft,
            producers,
            // A crash may have come between a checkpoint and the deletion that it allowed.
            removal: Some(segments.first_number())
                .filter(|below| *below > 0)
                .map(|below| Removal::new(below, Lsn(0))),
            segments,
            trims,
            segmented: base.index,
            segmented_sum: base.sum,
            floor,
            stopped: None,
            lease: Lease::default(),
            first_commit_heard: None,
            replicates: Vec::new(),
            gaps: None,
            lost: Doubt::default(),
            are_loss_flags_due: false,
            is_dirty: false,
        }
    }

    pub(crate) fn set_log(&mut self, log: Arc<Log>) {
        self.is_unsettled = log.settled.epoch < log.epoch;
        self.log = log;
    }

    pub(crate) fn tail(&self) -> &Tail {
        self.raft.tail()
    }

    /// A block in the tail or after a gap.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let behind = || self.gaps.as_ref()?.pieces.entry(index);
        self.tail().entry(index).or_else(behind)
    }

    pub(crate) fn last_known(&self) -> Index {
        let mut pieces = self.gaps.iter().flat_map(|gaps| gaps.pieces.entries());
        let behind = pieces.next_back().map(|(index, _)| index);
        self.tail().last_index().max(behind.unwrap_or_default())
    }

    /// Records the new, durable location of a block.
    pub(crate) fn set_place(&mut self, index: Index, sum: u32, place: Place) {
        if self.tail().entry(index).is_some() {
            self.raft.carried(index, place);
            self.floor.on_relocated(index);
        }
        if let Some(gaps) = &mut self.gaps {
            gaps.pieces.set_place(index, sum, place);
        }
    }

    pub(crate) fn uncommitted_size(&self) -> u64 {
        let tail = self.tail();
        tail.size_between(self.raft.commit(), tail.last_index())
    }

    /// The oldest required LSN. A durable checkpoint covers the blocks through `covered`.
    pub(crate) fn oldest_required(&mut self, covered: Index, durable: Lsn) -> Lsn {
        let needed = self.floor.from(self.raft.tail(), covered, durable);
        // A block after a gap may be the only copy left.
        let pieces = self.gaps.iter().flat_map(|gaps| gaps.pieces.entries());
        let is_kept = |(index, entry): &(Index, &Entry)| {
            let own = self.tail().entry(*index);
            *index > covered && own.is_none_or(|own| own.sum != entry.sum)
        };
        let kept = pieces.filter(is_kept).map(|(_, entry)| entry.place.lsn);
        kept.min().map_or(needed, |kept| kept.min(needed))
    }

    /// The offset after the last committed record.
    pub(crate) fn end_offset(&self) -> Offset {
        let tail = self.tail();
        let commit = self.raft.commit();
        tail.entry(commit)
            .map_or(tail.base().next_offset, Entry::next_offset)
    }

    /// A gap was filled, and the producers and trims were replayed over it.
    pub(crate) fn on_restored(&mut self, producers: Producers, trims: Trims) {
        self.set_producers(producers);
        self.trims = trims;
        let commit = self.raft.commit();
        self.producers.commit_through(commit);
        self.trims.commit_through(commit);
        self.floor = JournalFloor::recovered(self.raft.tail());
    }

    pub(super) fn truncate_from(&mut self, from: Index) {
        self.producers.truncate_from(from);
        self.trims.truncate_from(from);
        self.floor.on_truncated(from);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.is_some() || self.is_retired
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// The other nodes that may have this log's blocks. An unsure replica's own configuration could
    /// be out of date.
    pub(crate) fn sources(&self, me: NodeId) -> impl Iterator<Item = NodeId> {
        self.log
            .holders
            .iter()
            .copied()
            .filter(move |node| *node != me)
    }

    /// Installs replayed or received producers, with the capacity and format of the current ones.
    pub(crate) fn set_producers(&mut self, mut producers: Producers) {
        match self.producers.latest().is_extended() {
            true => producers.extend(self.producers.count_max()),
            false => producers.limit(self.producers.count_max()),
        }
        self.producers = producers;
    }

    /// The checksum of a block, if it is in memory.
    pub(crate) fn sum_at(&self, index: Index) -> Option<u32> {
        let base = self.tail().base_at(index)?;
        (index > Index(0)).then_some(base.sum)
    }
    /// Bytes that are committed and durable here, but not in a segment.
    pub(crate) fn unsegmented_size(&self) -> u64 {
        let committed = self.raft.commit().min(self.raft.durable());
        self.tail().size_between(self.segmented, committed)
    }

    /// Whether recovery would miss blocks above those that a checkpoint covers.
    pub(crate) fn lacks_above(&self, covered: Index) -> bool {
        let mut entries = self.tail().entries();
        let is_missing = self.floor.has_stale_blocks();
        is_missing || entries.any(|(index, entry)| index > covered && entry.place.is_lost())
    }

    pub(crate) fn abandon_gaps(&mut self) {
        self.gaps = None;
        self.lost.holes = true;
        self.floor.on_abandoned();
    }

    /// The most up-to-date eligible peer, if this node leads.
    pub(crate) fn successor(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let peers = self.raft.membership().others();
        let peers = peers.filter(|peer| self.raft.voters().contains(peer));
        let eligible = peers.filter(|peer| self.raft.is_leader() && is_eligible(*peer));
        eligible.max_by_key(|peer| self.raft.progress(*peer).map(Progress::matched))
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raft.can_propose() == Err(ProposeRefusal::Transferring)
    }

    /// Whether the replica has no work before its Raft deadline.
    pub(crate) fn is_idle(&self) -> bool {
        let needs_no_op = self.raft.is_leader() && self.tail().last_term() < self.raft.term();
        !self.is_dirty
            && self.replicates.is_empty()
            && !self.raft.needs_stored()
            && !needs_no_op
            && !self.is_retired
            && !self.has_member_work()
            && self.gaps.is_none()
            && self.removal.is_none()
            && !self.lost.is_any()
            && !self.are_loss_flags_due
    }
}

/// Segments numbered below `below` are deleted once the flush at `after` is durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Removal {
    pub(crate) below: u32,
    pub(crate) after: Lsn,
}

impl Removal {
    pub(crate) fn new(below: u32, after: Lsn) -> Self {
        Self { below, after }
    }
}

/// Why a diverged replica has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// A majority has different blocks. This is permanent.
    Minority,
    /// No version has a majority yet.
    Split,
}
