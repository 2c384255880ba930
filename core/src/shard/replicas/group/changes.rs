//! The events that change a [`Group`].

use std::sync::Arc;

use super::{Group, Removal, Stopped};
use crate::bugs::{self, Bug};
use crate::id::{Index, Lsn, Nanos, NodeId, Offset, Term};
use crate::log::block::{AppendHeader, Block};
use crate::log::checkpoint::Checkpoint;
use crate::log::footer::FooterBuilder;
use crate::log::journal::Journal;
use crate::log::pieces::Pieces;
use crate::log::producers::{ProducerTable, Producers};
use crate::log::state::log_state::Change;
use crate::log::trims::Trims;
use crate::log::{Base, Entry, Place, PossibleLoss};
use crate::raft::{BeatAck, Raft};
use crate::shard::replicas::floor::JournalFloor;
use crate::shard::replicas::{Gaps, Point, SegmentFile, SegmentMap};
use crate::topology::Log;

/// Topology and membership.
impl Group {
    pub(crate) fn on_log_changed(&mut self, log: Arc<Log>) {
        self.is_unsettled = log.settled.epoch < log.epoch;
        self.log = log;
    }

    /// The capacity for producers depends on the number of the shard's logs.
    pub(crate) fn resize_producers(&mut self, count_max: usize) {
        self.producers.extend(count_max);
    }

    /// This leader has reported that the voters of `epoch` are committed.
    pub(crate) fn on_settled(&mut self, epoch: u64) {
        self.reported_epoch = epoch;
    }

    pub(crate) fn on_retired(&mut self) {
        self.is_retired = true;
    }

    pub(crate) fn on_diverged(&mut self, stopped: Stopped) {
        self.stopped = Some(stopped);
    }

    /// A majority has the same blocks as this replica.
    pub(crate) fn on_agreed(&mut self) {
        self.stopped = None;
    }
}

/// Raft and replication.
impl Group {
    /// Other components call Raft through `Replicas`, which handles its outputs.
    pub(in crate::shard::replicas) fn raft_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }

    pub(crate) fn on_raft_called(&mut self) {
        self.is_dirty = true;
    }

    pub(crate) fn on_flushed(&mut self) {
        self.is_dirty = false;
    }

    pub(crate) fn on_peer_connected(&mut self, peer: NodeId) {
        self.raft.on_peer_connected(peer);
        self.is_dirty = true;
    }

    pub(crate) fn postpone_election(&mut self, now: Nanos, spread: Nanos) {
        self.raft.postpone_election(now, spread);
    }

    /// A heartbeat from the leader announced this commit index.
    pub(crate) fn on_leader_commit(&mut self, commit: Index) {
        self.first_commit_heard.get_or_insert(commit);
    }
}

/// Read leases.
impl Group {
    /// This follower sends `ack`, and with it promises to help elect nobody before `until`.
    pub(crate) fn on_beat_answered(&mut self, ack: &BeatAck, until: Nanos) {
        self.lease.promise(ack, until);
    }

    /// A follower has sent `ack`, which is a promise for `duration`.
    pub(crate) fn on_beat_acknowledged(&mut self, from: NodeId, ack: &BeatAck, duration: Nanos) {
        self.lease.on_ack(from, ack, duration);
    }

    pub(crate) fn extend_lease_promise(&mut self, until: Nanos) {
        self.lease.extend_promise(until);
    }

    #[cfg(feature = "sim")]
    pub(crate) fn disable_pre_vote(&mut self) {
        self.raft.disable_pre_vote();
    }

    /// Returns true, at most once per `interval`, if the leader must start a read round.
    pub(crate) fn renew_lease(&mut self, now: Nanos, interval: Nanos) -> bool {
        self.lease.renew(now, &self.raft, interval)
    }

    pub(crate) fn on_transfer_started(&mut self, term: Term) {
        self.lease.revoke(term);
    }
}

/// Blocks in the journal.
impl Group {
    /// Appends a journaled block to this leader's log, and returns its index.
    pub(crate) fn propose(&mut self, entry: Entry) -> Index {
        self.is_dirty = true;
        self.raft.propose(entry)
    }

    /// This leader has added an append to the open block, which will have `index`.
    pub(crate) fn on_append_proposed(
        &mut self,
        index: Index,
        header: &AppendHeader,
        first_offset: Offset,
    ) {
        self.producers.note(index, self.raft.term(), header, first_offset);
    }

    pub(crate) fn on_trim_proposed(&mut self, index: Index, before: Offset) {
        self.trims.note(index, before);
    }

    /// The block at `index` changes the log's replicated state.
    pub(crate) fn on_state_changed(&mut self, index: Index, change: Change) {
        self.producers.note_change(index, change);
    }

    /// This follower has copied a block of the leader to its journal.
    pub(crate) fn on_block_copied(&mut self, block: &Block<'_>) {
        self.producers.note_block(block);
        self.trims.note_block(block);
    }

    /// The flush at `lsn` holds new blocks of this log.
    pub(crate) fn on_journaled(&mut self, lsn: Lsn) {
        self.has_grown = true;
        self.floor.on_put(lsn);
    }

    pub(in crate::shard::replicas) fn on_sizes_counted(&mut self) {
        self.has_grown = false;
    }

    pub(crate) fn on_committed(&mut self, index: Index) {
        self.has_grown = true;
        self.producers.commit_through(index);
        self.trims.commit_through(index);
    }

    pub(crate) fn on_truncated(&mut self, from: Index) {
        self.producers.truncate_from(from);
        self.trims.truncate_from(from);
        self.floor.on_truncated(from);
    }

    /// A block is durable at a new place.
    pub(crate) fn on_relocated(&mut self, index: Index, sum: u32, place: Place) {
        if self.tail().entry(index).is_some() {
            self.raft.carried(index, place);
            self.floor.on_relocated(index);
        }
        if let Some(gaps) = &mut self.gaps {
            gaps.pieces.set_place(index, sum, place);
        }
    }

    /// The leader's log begins at `start`.
    pub(crate) fn on_leader_trimmed(&mut self, start: Offset) {
        self.trims.raise(start);
    }

    /// Forgets all but the newest `keep_count` producers.
    pub(crate) fn evict_producers(&mut self, keep_count: usize) {
        self.producers.keep_newest(keep_count);
    }
}

/// Segments and checkpoints. `lsn` is the flush that holds the checkpoint.
impl Group {
    /// Returns the producer table for the head of the new segment.
    pub(crate) fn on_segment_begun(&mut self) -> ProducerTable {
        self.producers.snapshot_at(self.segmented)
    }

    pub(crate) fn on_segment_written(&mut self, file: SegmentFile, footer: FooterBuilder) {
        self.segments.grow(file, footer);
    }

    pub(crate) fn on_segment_rebuilt(&mut self, file: SegmentFile, footer: FooterBuilder) {
        self.segments.replace(file, footer);
    }

    /// A read has found the position of a block.
    pub(crate) fn on_point_found(&mut self, point: Point) {
        self.segments.learn(point);
    }

    pub(crate) fn on_footer_read(&mut self, number: u32, points: Vec<Point>) {
        self.segments.put_index(number, points);
    }

    /// A rebuild has found a valid block after a corrupt range.
    pub(crate) fn on_reentry_found(&mut self, point: Point) {
        self.segments.add_reentry(point);
    }

    /// A checkpoint records that the segments from `first_segment` on hold the log through `last`.
    pub(crate) fn on_checkpoint(&mut self, last: Base, first_segment: u32, lsn: Lsn) {
        self.producers.settle_through(last.index);
        if self.segments.first_number() < first_segment {
            self.segments.release_below(first_segment);
            self.schedule_removal(first_segment, lsn);
        }
        (self.segmented, self.segmented_sum) = (last.index, last.sum);
    }

    /// Raft may drop the blocks through `through` from memory, except for the last `keep_count`.
    pub(crate) fn on_checkpoint_durable(
        &mut self,
        through: Index,
        keep_count: u64,
        journal: &Journal,
    ) {
        self.update_window_index(journal);
        self.raft.set_tail_keep_count(keep_count);
        self.raft.released(through);
    }

    /// Makes the window's index list the committed blocks that are in the window now.
    pub(crate) fn update_window_index(&mut self, journal: &Journal) {
        let lists_uncommitted =
            bugs::is_on(Bug::CacheKeepsTruncated) || bugs::is_on(Bug::CacheServesUncommitted);
        let tail = self.raft.tail();
        let commit = if lists_uncommitted { tail.last_index() } else { self.raft.commit() };
        self.window_index.add(tail, commit, journal);
        let start =
            if bugs::is_on(Bug::CacheServesTrimmed) { Offset(0) } else { self.trims.start() };
        self.window_index.drop_outdated(&journal.window, start);
    }

    /// A checkpoint drops all segments, and the blocks through `last`, because they are trimmed.
    pub(crate) fn on_segments_discarded(&mut self, last: Base, next_segment: u32, lsn: Lsn) {
        self.producers.settle_through(last.index);
        self.restart_segments(last, next_segment, lsn);
    }

    /// A snapshot's checkpoint replaces the log. Tell Raft next, then call `on_raft_reset`.
    pub(crate) fn on_snapshot(&mut self, checkpoint: Checkpoint, lsn: Lsn) {
        let base = checkpoint.base();
        self.gaps = None;
        self.trims = Trims::new(checkpoint.start);
        self.producers = Producers::new(checkpoint.producers, base.index);
        self.restart_segments(base, checkpoint.first_segment, lsn);
    }

    /// Raft has installed the snapshot.
    pub(crate) fn on_raft_reset(&mut self, lsn: Lsn) {
        self.floor.reset(self.raft.tail(), lsn);
    }

    fn restart_segments(&mut self, last: Base, next_segment: u32, lsn: Lsn) {
        self.segments = SegmentMap::recovered(&[], 0, 0, next_segment);
        (self.segmented, self.segmented_sum) = (last.index, last.sum);
        self.schedule_removal(next_segment, lsn);
    }

    /// Deletes the segments numbered below `below` once the flush at `after` is durable.
    pub(crate) fn schedule_removal(&mut self, below: u32, after: Lsn) {
        self.removal = Some(Removal { below, after });
    }

    pub(crate) fn cancel_removal(&mut self) {
        self.removal = None;
    }

    /// The number below which segments must be deleted, if a removal is due.
    pub(crate) fn take_removal(&mut self, durable: Lsn) -> Option<u32> {
        let is_due =
            |it: &mut Removal| it.after < durable || bugs::is_on(Bug::DeleteBeforeCheckpoint);
        self.removal.take_if(is_due).map(|it| it.below)
    }
}

/// Gaps and lost blocks.
impl Group {
    /// Recovery found these pieces of the log.
    pub(crate) fn on_gaps_found(&mut self, now: Nanos, pieces: Pieces) {
        // The evidence of a gap at the end may be overwritten before the gap is filled.
        self.lost.log = pieces.ends_in_hole();
        self.gaps = Gaps::new(now, pieces).map(Box::new);
    }

    /// For `repair`, which records the progress of its fetches there.
    pub(crate) fn gaps_mut(&mut self) -> Option<&mut Gaps> {
        self.gaps.as_deref_mut()
    }

    /// Ends the repair of the gaps, unless `resume_gaps` follows.
    pub(crate) fn take_gaps(&mut self) -> Option<Gaps> {
        self.gaps.take().map(|it| *it)
    }

    pub(crate) fn resume_gaps(&mut self, gaps: Gaps) {
        self.gaps = Some(Box::new(gaps));
    }

    /// Drops the blocks after the gaps, and records that they are lost.
    pub(crate) fn abandon_gaps(&mut self) {
        self.gaps = None;
        self.lost.holes = true;
        self.floor.on_abandoned();
    }

    /// A gap was filled, and the producers and trims were replayed over it.
    pub(crate) fn on_gap_filled(&mut self, mut producers: Producers, trims: Trims) {
        // The replayed producers keep the capacity of the current ones.
        producers.extend(self.producers.count_max());
        (self.producers, self.trims) = (producers, trims);
        self.on_committed(self.raft.commit());
        self.floor = JournalFloor::recovered(self.raft.tail());
    }

    /// An uncommitted block is corrupt, and no peer has it.
    pub(crate) fn on_block_lost(&mut self, index: Index) {
        self.lost.holes = true;
        // No later block would show that it existed.
        self.lost.log |= index == self.last_known();
    }

    /// Copies, replacements or a checkpoint cover all lost blocks.
    pub(crate) fn on_losses_covered(&mut self) {
        self.lost = PossibleLoss::default();
        self.are_loss_flags_due = true;
    }

    pub(crate) fn on_loss_flags_changed(&mut self) {
        self.are_loss_flags_due = true;
    }

    /// The hard state includes the loss flags.
    pub(crate) fn on_hard_state_written(&mut self) {
        self.are_loss_flags_due = false;
    }
}
