//! Decides which journal files become [shared files](crate::shared), so that their blocks are written once.
//!
//! While the open file consists mostly of large blocks, their logs wait and copy nothing. Once the file is complete
//! and committed, a [round](super::round) gives each of those logs a span of it. If the file falls short, or the
//! journal is idle or short of space, the blocks are copied after all. The decision takes a scan of all logs, so it
//! is reviewed only a few times per file.

use super::round::Round;
use super::writer::Stage;
use super::{RepairStatus, Storage};
use crate::id::{Index, Lsn, Nanos};
use crate::log::ring::Strain;
use crate::shard::common::Slot;
use crate::shard::replicas::ReplicasState;

/// That makes the average append at least 1 KiB. Other logs' blocks lie between a log's blocks, so each one
/// costs a read of its own. The appends of one file are also applied to the producer tables in one turn, which must
/// stay short. A thousand busy logs have appends of about twice that, and their producers are slowed
/// whenever a file must be copied.
const APPENDS_PER_FILE_MAX: u64 = 65_536;
/// The least span: 16 KiB. That bounds the spans of a table and of a map.
pub(super) const SPAN_PART: u64 = 4_096;

/// Reviews of an open file.
const REVIEW_COUNT: u64 = 8;
/// The time between reviews of a complete file, per this many logs.
const REVIEW_INTERVAL: Nanos = Nanos::from_millis(4);
const REVIEW_GROUP_COUNT: u64 = 256;

/// A journal that is not written for this long leaves the disk time for a copy.
const IDLE_AFTER: Nanos = Nanos::from_millis(2_000);

#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// The percentage of a file that must be in spans; `None` disables sharing.
    pub(super) share: Option<u64>,
    /// The next file to decide on. Blocks in earlier files are copied.
    pub(super) file: u64,
    has_waiting_logs: bool,
    /// The next review is at this time, or when the journal reaches this LSN.
    pub(super) review_at: Option<Nanos>,
    review_lsn: Lsn,
    /// The journal's end at the last review, and when a review first saw it there.
    progress: (Lsn, Nanos),
    pub(super) round: Option<Round>,
}

/// What the logs with large blocks have in a file.
#[derive(Debug, Default)]
struct Contents {
    size: u64,
    log_count: u64,
    has_uncommitted: bool,
    /// One of the logs is still writing earlier blocks.
    has_busy_log: bool,
}

/// The slot that the journal enters next, if too much of the open file is no longer waiting for it to be
/// shared.
pub(crate) fn slot_after_copied_file(replicas: &ReplicasState) -> Option<u32> {
    let (ring, durable) = (replicas.journal.ring(), replicas.journal.durable());
    let waiting = replicas.sizes.unsegmented + replicas.sizes.uncommitted;
    let is_copied = ring.locate(durable).1 > waiting + ring.file_size / 3;
    is_copied.then(|| ring.slot_of(ring.file_of(durable) + 1))
}

impl Storage<'_> {
    /// If a log's waiting blocks suit a shared file: the size below which they may go on waiting.
    pub(super) fn wait_limit(&self, slot: Slot, repairs: &impl RepairStatus) -> Option<u64> {
        let (group, shape) = (&self.replicas.groups[slot], &self.cx.shape);
        let writer = &self.storage.writers[slot];
        self.storage.sharing.share?;
        let (segmented, durable) = (group.segmented(), group.raft().durable());
        let size = group.tail().size_between(segmented, durable);
        // A block without appends counts as one.
        let append_count = group.producers().pending_count() as u64;
        let append_count = append_count.max(durable.0.saturating_sub(segmented.0));
        let small_segment_size = shape.small_segment_size(group.log());
        let limit = small_segment_size.unwrap_or(u64::MAX);
        let limit = limit.min(shape.backlog_size_max());
        let suits = group.unsegmented_size() < limit
            && size * APPENDS_PER_FILE_MAX >= append_count * shape.ring.file_size
            && !writer.is_roll_due
            && writer.lost_until.is_none()
            && !group.is_retired()
            && !repairs.is_repairing_journal(slot);
        suits.then_some(limit)
    }

    /// Returns whether a log's blocks wait for the decision on their file.
    pub(super) fn waits_for_sharing(&mut self, slot: Slot, repairs: &impl RepairStatus) -> bool {
        let (group, ring) = (&self.replicas.groups[slot], self.cx.shape.ring);
        let first = group.tail().entry(group.segmented().next());
        let is_undecided =
            first.is_some_and(|it| ring.file_of(it.place.lsn) >= self.storage.sharing.file);
        let Some(limit) = self.wait_limit(slot, repairs).filter(|_| is_undecided) else {
            return false;
        };
        self.storage.writers[slot].waits_below = limit;
        let sharing = &mut self.storage.sharing;
        if !std::mem::replace(&mut sharing.has_waiting_logs, true) {
            sharing.review_at = Some(self.cx.now);
        }
        true
    }

    /// The last block that a log may copy in one batch. It stops before an undecided file, so that its whole part
    /// of that file can be a span.
    pub(super) fn batch_end(&self, slot: Slot, repairs: &impl RepairStatus) -> Index {
        let (group, ring) = (&self.replicas.groups[slot], self.cx.shape.ring);
        let committed = group.raft().commit().min(group.raft().durable());
        let undecided = ring.start_of(self.storage.sharing.file);
        if undecided >= self.replicas.journal.durable() || self.wait_limit(slot, repairs).is_none()
        {
            return committed;
        }
        let is_undecided = |index: &u64| {
            let entry = group.tail().entry(Index(*index));
            entry.is_some_and(|entry| entry.place.lsn >= undecided)
        };
        let later = (group.segmented().0 + 2..=committed.0).find(is_undecided);
        later.map_or(committed, |index| Index(index - 1))
    }

    /// Call it once per full turn, after the logs have had their turn.
    pub(crate) fn advance_sharing(&mut self, repairs: &impl RepairStatus) {
        let (sharing, journal) = (&mut self.storage.sharing, &self.replicas.journal);
        let is_due = sharing.review_at.take_if(|at| *at <= self.cx.now).is_some()
            || journal.durable() >= sharing.review_lsn
            || !self.has_journal_room();
        let sharing = &self.storage.sharing;
        if is_due && sharing.has_waiting_logs && sharing.round.is_none() {
            self.review(repairs);
        }
        self.advance_round(repairs);
    }

    fn has_journal_room(&self) -> bool {
        let journal = &self.replicas.journal;
        journal.strain() == Strain::None && journal.pressure().size_free > 0
    }

    /// Starts a round, gives the file up, or plans the next review.
    fn review(&mut self, repairs: &impl RepairStatus) {
        let (now, ring) = (self.cx.now, self.cx.shape.ring);
        let (durable, sharing) = (self.replicas.journal.durable(), &mut self.storage.sharing);
        if sharing.progress.0 != durable {
            sharing.progress = (durable, now);
        }
        let idle_at = sharing.progress.1.after(IDLE_AFTER);
        // Older files have left the journal.
        let oldest = (ring.file_of(durable) + 1).saturating_sub(ring.file_count.into());
        sharing.file = sharing.file.max(oldest);
        let file = sharing.file;
        let (start, end) = (ring.start_of(file), ring.start_of(file + 1));
        let span = durable.min(end).0.saturating_sub(start.0);
        let contents = self.contents(file, span, repairs);
        // A file starts with the state of all logs, and its end stays unused.
        let expected = (span + span / 16).saturating_sub(ring.file_size / 64);
        let share = self.storage.sharing.share;
        let is_enough =
            share.is_some_and(|it| 100 * contents.size >= it * expected.min(ring.file_size));
        let may_wait = now < idle_at && self.has_journal_room();
        // A follower learns of a commit with the next append to that log, which can be a client's window later.
        let awaits_commit =
            contents.has_uncommitted && may_wait && durable.0 < end.0 + ring.file_size / 8 * 3;
        let (at, lsn) = match durable > end {
            _ if !is_enough || self.storage.shortage.is_some() => return self.end_wait(file),
            true if awaits_commit || contents.has_busy_log => {
                let factor = contents.log_count.div_ceil(REVIEW_GROUP_COUNT);
                (now.after(Nanos(REVIEW_INTERVAL.0 * factor)), u64::MAX)
            }
            true => return self.begin_round(file, repairs),
            false if may_wait => {
                let step = ring.file_size / REVIEW_COUNT;
                (idle_at, (durable.0 + step).min(end.0 + 1))
            }
            false => return self.end_wait(file),
        };
        let sharing = &mut self.storage.sharing;
        (sharing.review_at, sharing.review_lsn) = (Some(at), Lsn(lsn));
    }

    fn contents(&self, file: u64, written_size: u64, repairs: &impl RepairStatus) -> Contents {
        let mut contents = Contents::default();
        for (slot, writer) in self.storage.writers.iter() {
            if self.wait_limit(slot, repairs).is_none() {
                continue;
            }
            let (group, ring) = (&self.replicas.groups[slot], self.cx.shape.ring);
            let (mut size, mut last) = (0, Index(0));
            for index in (group.segmented().0 + 1..=group.raft().durable().0).map(Index) {
                let entry = group.tail().entry(index);
                if let Some(entry) = entry.filter(|it| ring.file_of(it.place.lsn) == file) {
                    (size, last) = (size + u64::from(entry.size), index);
                }
            }
            if size > 0 && size >= written_size / SPAN_PART {
                contents.size += size;
                contents.log_count += 1;
                contents.has_uncommitted |= last > group.raft().commit();
                contents.has_busy_log |= !matches!(writer.stage, Stage::Idle);
            }
        }
        contents
    }

    /// The file is decided. Logs that still have blocks in it copy them, and the others wait again.
    pub(super) fn end_wait(&mut self, file: u64) {
        let sharing = &mut self.storage.sharing;
        (sharing.file, sharing.has_waiting_logs) = (file + 1, false);
        sharing.review_at = Some(self.cx.now);
        for slot in self.replicas.groups.slots() {
            if std::mem::take(&mut self.storage.writers[slot].waits_below) > 0 {
                self.replicas.groups.wake(slot);
            }
        }
    }
}
