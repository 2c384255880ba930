//! One log's replica: the state that several components read. It changes only through the methods
//! in `changes`.

mod archive;
mod changes;
pub(super) mod extent;
mod size;

use std::sync::Arc;

use super::floor::JournalFloor;
use super::gaps::Gaps;
use super::groups::Sizes;
use super::lease::Lease;
use super::segment_map::SegmentMap;
use super::window_index::WindowIndex;
use crate::id::{GroupId, Index, Lsn, Nanos, NodeId, Offset, ProducerId};
use crate::log::producers::Producers;
use crate::log::time_index::TimeIndexWriter;
use crate::log::trims::Trims;
use crate::log::{Entry, PossibleLoss, Tail};
use crate::raft::{ProposeRefusal, Raft};
use crate::topology::Log;

/// The fields keep their order. Those up to `producers` are what an ordinary append uses.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Group {
    id: GroupId,
    /// Raft must be flushed at the end of the turn.
    is_dirty: bool,
    /// The log has got or committed a block since the shard last counted its sizes.
    has_grown: bool,
    /// The replica is deleted as soon as its I/O has finished.
    is_retired: bool,
    /// Set while the replica is stopped because it differs from its peers.
    stopped: Option<Stopped>,
    /// The last block in synced segments, according to the latest checkpoint.
    segmented: Index,
    /// The log's entry in the topology.
    log: Arc<Log>,
    gaps: Option<Box<Gaps>>,
    /// Where the log begins.
    trims: Trims,
    floor: JournalFloor,
    pub(super) time_index: TimeIndexWriter,
    raft: Raft,
    producers: Producers,

    name: String,
    /// The topology asks for members that are not committed yet. Cached, since every turn checks it.
    is_unsettled: bool,
    /// The last epoch that this node has reported as settled.
    reported_epoch: u64,
    lease: Lease,
    /// The first commit index that a leader announced. The replica is ready once it has reached it.
    first_commit_heard: Option<Index>,
    /// The synced segments.
    segments: SegmentMap,
    removal: Option<Removal>,
    /// The checksum of the block `segmented`.
    segmented_sum: u32,
    /// Loss flags beyond Raft's own, for blocks that the journal no longer holds.
    lost: PossibleLoss,
    /// The loss flags have changed and are not written yet.
    are_loss_flags_due: bool,
    pub(crate) window_index: WindowIndex,
    /// When this replica last served the log's blocks without leading it.
    pub(crate) follower_read_at: Option<Nanos>,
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
            name: log.shown_name(),
            is_unsettled: log.settled.epoch < log.epoch,
            log,
            reported_epoch: 0,
            is_retired: false,
            raft,
            producers,
            // A crash may have come between a checkpoint and the deletion that it allowed.
            removal: Some(segments.first_number())
                .filter(|below| *below > 0)
                .map(|below| Removal { below, after: Lsn(0) }),
            segments,
            trims,
            segmented: base.index,
            segmented_sum: base.sum,
            floor,
            stopped: None,
            lease: Lease::default(),
            first_commit_heard: None,
            gaps: None,
            lost: PossibleLoss::default(),
            are_loss_flags_due: false,
            is_dirty: false,
            has_grown: false,
            window_index: WindowIndex::default(),
            follower_read_at: None,
            time_index: TimeIndexWriter::default(),
        }
    }

    pub(crate) fn id(&self) -> GroupId {
        self.id
    }

    /// The log's name in messages.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn log(&self) -> &Arc<Log> {
        &self.log
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn lease(&self) -> &Lease {
        &self.lease
    }

    pub(crate) fn first_commit_heard(&self) -> Option<Index> {
        self.first_commit_heard
    }

    pub(crate) fn producers(&self) -> &Producers {
        &self.producers
    }

    pub(crate) fn segments(&self) -> &SegmentMap {
        &self.segments
    }

    pub(crate) fn stopped(&self) -> Option<Stopped> {
        self.stopped
    }

    pub(crate) fn trims(&self) -> &Trims {
        &self.trims
    }

    pub(crate) fn segmented(&self) -> Index {
        self.segmented
    }

    pub(crate) fn journal_floor(&self) -> Lsn {
        self.floor.floor()
    }

    pub(crate) fn gaps(&self) -> Option<&Gaps> {
        self.gaps.as_deref()
    }

    pub(crate) fn lost(&self) -> PossibleLoss {
        self.lost
    }

    pub(crate) fn are_loss_flags_due(&self) -> bool {
        self.are_loss_flags_due
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub(crate) fn has_removal(&self) -> bool {
        self.removal.is_some()
    }

    pub(super) fn has_grown(&self) -> bool {
        self.has_grown
    }

    pub(crate) fn holds_lease(&self, now: Nanos) -> bool {
        self.lease.is_held(now, &self.raft)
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
        tail.entry(commit).map_or(tail.base().next_offset, Entry::next_offset)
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
        self.log.holders.iter().copied().filter(move |node| *node != me)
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

    pub(crate) fn sizes(&self) -> Sizes {
        Sizes { uncommitted: self.uncommitted_size(), unsegmented: self.unsegmented_size() }
    }

    /// Whether recovery would miss blocks above those that a checkpoint covers.
    pub(crate) fn lacks_above(&self, covered: Index) -> bool {
        let mut entries = self.tail().entries();
        let is_missing = self.floor.has_stale_blocks();
        is_missing || entries.any(|(index, entry)| index > covered && entry.place.is_lost())
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raft.can_propose() == Err(ProposeRefusal::Transferring)
    }

    /// Whether `Replicas::advance_members` must run in every turn.
    pub(crate) fn has_member_work(&self) -> bool {
        let is_unfinished = || {
            self.is_unsettled && self.log.epoch > self.reported_epoch
                || self.raft.is_changing()
                || !self.raft.voters().contains(&self.raft.me())
        };
        (self.raft.is_leader() && is_unfinished() || self.must_force()) && !self.is_stopped()
    }

    /// Whether the log has been restored or recovered since the newest append that it has of a producer.
    pub(crate) fn was_cut_after(&self, producer: ProducerId) -> bool {
        let newest = self.producers.newest_append(producer);
        let Some(((term, offset), cut)) = newest.zip(self.log.restores.last()) else {
            return false;
        };
        // The catalog learns the position of a recovery only later.
        let is_recent = self.log.is_forced && term < self.raft.term();
        is_recent || term.0 < cut.term || offset.0 < cut.offset
    }

    pub(super) fn must_force(&self) -> bool {
        let (log, epoch) = (&self.log, || self.producers.state().epoch());
        // A crash can come after the forced block, but before the loss flags are cleared.
        let is_interrupted = || epoch() == log.epoch && self.raft.possible_loss().is_any();
        self.is_unsettled
            && log.is_forced
            && log.voters == [self.raft.me()]
            && (epoch() < log.epoch || is_interrupted())
    }

    /// Whether its Raft needs neither a flush nor the news of a write.
    pub(crate) fn is_flushed(&self) -> bool {
        !self.is_dirty && !self.raft.needs_stored()
    }

    /// Whether the replica has no work before its Raft deadline.
    pub(crate) fn is_idle(&self) -> bool {
        let needs_no_op = self.raft.is_leader() && self.tail().last_term() < self.raft.term();
        self.is_flushed()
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
struct Removal {
    below: u32,
    after: Lsn,
}

/// Why a diverged replica has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// A majority has different blocks. This is permanent.
    Minority,
    /// No version has a majority yet.
    Split,
}
