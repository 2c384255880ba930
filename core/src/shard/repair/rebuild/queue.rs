//! Queues corrupt segments and rebuilds them one at a time.

use std::collections::VecDeque;

use super::chain::Piece;
use super::job::{Rebuild, Waiting};
use super::task::{RebuildError, RebuildTask};
use crate::bugs::{self, Bug};
use crate::id::Nanos;
use crate::limits::REPAIR_COUNT_MAX;
use crate::shard::common::{Backoff, Slot};
use crate::shard::repair::Repair;
use crate::shard::replicas::Point;
use crate::shard::storage::LostHead;
use crate::shard::{Effect, SegmentWriteId, Shortage};

/// The retry delay for a segment that is being written.
const BUSY_PAUSE: Nanos = Nanos::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    due: VecDeque<RebuildTask>,
    pub(super) current: Option<Box<Rebuild>>,
}

impl Rebuilds {
    pub(super) fn job(&self) -> &Rebuild {
        self.current.as_ref().expect("a rebuild runs")
    }

    pub(super) fn job_mut(&mut self) -> &mut Rebuild {
        self.current.as_mut().expect("a rebuild runs")
    }

    pub(crate) fn is_running_for(&self, slot: Slot) -> bool {
        self.current.as_ref().is_some_and(|job| job.task.slot == slot)
    }

    /// Drops a group's queued rebuilds, and returns their number.
    pub(crate) fn remove_group(&mut self, slot: Slot) -> usize {
        let count = self.due.len();
        self.due.retain(|task| task.slot != slot);
        count - self.due.len()
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = &RebuildTask> {
        let current = self.current.iter().map(|job| &job.task);
        self.due.iter().chain(current)
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        match &self.current {
            Some(job) => (job.waiting == Waiting::Turn).then_some(Nanos(0)),
            None => self.due.iter().map(|task| task.backoff.until).min(),
        }
    }

    /// Whether a further segment would be dropped now, but can be queued soon.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.current.is_some() && self.due.len() >= REPAIR_COUNT_MAX
    }

    pub(crate) fn expedite(&mut self) {
        for task in &mut self.due {
            task.backoff = Backoff::default();
        }
    }

    /// Whether appends to this segment must wait: it is being rebuilt, or is next.
    pub(crate) fn is_frozen(&self, slot: Slot, number: u32) -> bool {
        let mut due = self.due.iter().filter(|task| task.is_held);
        let is_next = due.any(|task| (task.slot, task.number) == (slot, number));
        self.is_rebuilding(slot, number) || self.current.is_none() && is_next
    }

    fn is_rebuilding(&self, slot: Slot, number: u32) -> bool {
        let mut current = self.current.iter();
        current.any(|job| (job.task.slot, job.task.number) == (slot, number))
    }

    /// Whether this segment is queued or being rebuilt.
    pub(crate) fn is_known(&self, slot: Slot, number: u32) -> bool {
        let mut due = self.due.iter();
        self.is_rebuilding(slot, number)
            || due.any(|task| (task.slot, task.number) == (slot, number))
    }
}

impl Repair<'_> {
    /// Queues a segment, unless it is queued already.
    pub(crate) fn on_corrupt_segment(&mut self, slot: Slot, number: u32, byte: u64) {
        // The segment was trimmed during the read.
        if self.replicas.groups[slot].segment_extent(number).is_none() {
            return;
        }
        let is_known =
            self.repair.rebuilds.is_known(slot, number) || bugs::is_on(Bug::CorruptBlockNotFetched);
        if is_known || self.repair.rebuilds.due.len() >= REPAIR_COUNT_MAX {
            return;
        }
        self.repair.found_count += 1;
        let log = self.replicas.groups[slot].name();
        let text = format!("log {log}: segment {number} is damaged at byte {byte}");
        self.cx.notice(text);
        self.repair.rebuilds.due.push_back(RebuildTask::new(slot, number, byte));
        self.hasten_scrub();
        self.advance_rebuilds();
    }

    /// Queues a segment whose header was invalid at startup.
    pub(crate) fn on_head_lost(&mut self, slot: Slot, head: LostHead) {
        let LostHead { number, other } = head;
        self.repair.found_count += 1;
        self.repair.rebuilds.due.push_back(RebuildTask::new(slot, number, 0));
        if let Some(other) = other {
            let log = self.replicas.groups[slot].name();
            let text = format!("log {log}: segment {number} has the header of segment {other}");
            self.repair.notices.push(text);
        }
    }

    pub(crate) fn advance_rebuilds(&mut self) {
        let now = self.cx.now;
        if let Some(job) = &self.repair.rebuilds.current {
            if job.waiting == Waiting::Turn {
                self.drive_rebuild();
            }
            return;
        }
        let groups = &self.replicas.groups;
        let is_kept = |task: &RebuildTask| {
            let group = &groups[task.slot];
            group.segment_extent(task.number).is_some() && !group.is_retired()
        };
        let count = self.repair.rebuilds.due.len();
        self.repair.rebuilds.due.retain(is_kept);
        self.repair.repaired_count += (count - self.repair.rebuilds.due.len()) as u64;
        let mut due = self.repair.rebuilds.due.iter();
        let Some(at) = due.position(|task| task.backoff.until <= now) else {
            return;
        };
        let mut task = self.repair.rebuilds.due.remove(at).expect("checked above");
        let group = &self.replicas.groups[task.slot];
        let extent = group.segment_extent(task.number).expect("kept");
        let covered = self.replicas.journal.checkpoint_durable(group.id());
        let before = task.number.checked_sub(1);
        let before = before.and_then(|number| group.segments().file(number));
        // Its header needs the size of the previous segment.
        let is_second = before.is_some_and(|before| before.size == 0);
        let is_writing =
            self.storage.writer(task.slot).is_writing_segment(group, task.number, covered);
        if is_writing || is_second {
            task.is_held = is_writing;
            task.backoff.until = now.after(BUSY_PAUSE);
            self.repair.rebuilds.due.push_back(task);
            return;
        }
        let is_front_lost = group.is_front_lost() && task.number == group.segments().first_number();
        self.repair.rebuilds.current = Some(Box::new(Rebuild::new(group, task, extent, None)));
        if is_front_lost {
            self.fetch_snapshots();
        } else {
            self.drive_rebuild();
        }
    }

    /// Retries later. Meanwhile the proven blocks after the corruption are readable.
    pub(super) fn postpone_rebuild(&mut self, why: RebuildError) {
        let job = *self.repair.rebuilds.current.take().expect("a rebuild runs");
        self.discard(&job);
        let mut task = job.task;
        let group = &mut self.replicas.groups[task.slot];
        for piece in job.chain.proven() {
            if let Piece::Own(span) = piece {
                group.on_reentry_found(Point::behind(task.number, span.position, &span.base()));
            }
        }
        task.postpone(self.cx.now, why);
        self.repair.rebuilds.due.push_back(task);
    }

    /// Deletes a partial new file to free its space.
    pub(super) fn discard(&mut self, job: &Rebuild) {
        if job.file.is_begun() {
            self.cx.effects.push(Effect::SegmentDiscard {
                group: self.replicas.groups[job.task.slot].id(),
                number: job.task.number,
            });
        }
    }

    /// Returns false if the write was not the rebuild's.
    pub(crate) fn on_rebuild_stored(&mut self, write: SegmentWriteId) -> bool {
        let Some(job) = &self.repair.rebuilds.current else {
            return false;
        };
        if job.waiting == Waiting::Written(write) {
            self.drive_rebuild();
            return true;
        }
        if job.waiting != Waiting::Replaced(write) {
            return false;
        }
        let job = *self.repair.rebuilds.current.take().expect("checked above");
        let (slot, number) = (job.task.slot, job.task.number);
        if self.replicas.groups[slot].segment_extent(number).is_some() {
            self.on_rebuilt(job);
        } else {
            // The rename has revived a trimmed segment. Deletes it again, unless a deletion is
            // already waiting for its checkpoint.
            self.repair.repaired_count += 1;
            let group = &self.replicas.groups[slot];
            let (below, is_due) = (group.segments().first_number(), !group.has_removal());
            let group = group.id();
            if is_due {
                self.cx.effects.push(Effect::SegmentRemove { group, below });
            }
        }
        self.advance_rebuilds();
        true
    }

    /// The new file is in place. If it lacks blocks, the segment is queued again.
    fn on_rebuilt(&mut self, job: Rebuild) {
        let Rebuild { mut task, file, lost, .. } = job;
        let rebuilt = file.finish();
        let (number, byte) = (task.number, task.byte);
        let group = &mut self.replicas.groups[task.slot];
        let built = match rebuilt.gaps.is_empty() {
            true => rebuilt.built,
            false => rebuilt.built.with_blocks_sum(group.segments().growing().blocks_sum()),
        };
        group.on_segment_rebuilt(rebuilt.file, built);
        self.reader.on_rebuilt(task.slot);
        for gap in &rebuilt.gaps {
            group.on_reentry_found(gap.behind);
        }
        let log = self.replicas.groups[task.slot].name();
        let count = rebuilt.fetched_count;
        let mut text = format!(
            "log {log}: segment {number}, damaged at byte {byte}, was rebuilt with \
             {count} blocks from peers"
        );
        match rebuilt.gaps.first().zip(lost) {
            Some((gap, why)) => {
                text.push_str(", except for blocks that no replica has");
                task.byte = gap.position;
                task.postpone(self.cx.now, why);
                self.repair.rebuilds.due.push_back(task);
            }
            None => self.repair.repaired_count += 1,
        }
        self.cx.notice(text);
    }

    /// Returns false if the write was not the rebuild's.
    pub(crate) fn on_rebuild_refused(&mut self, write: SegmentWriteId, shortage: Shortage) -> bool {
        let is_own = |job: &Rebuild| matches!(job.waiting, Waiting::Written(own) | Waiting::Replaced(own) if own == write);
        let is_own = self.repair.rebuilds.current.as_deref().is_some_and(is_own);
        if is_own {
            self.postpone_rebuild(RebuildError::Short(shortage));
        }
        is_own
    }

    /// An alarm for each log whose snapshot is lost.
    pub(crate) fn head_alarms(&self) -> impl Iterator<Item = String> + '_ {
        self.replicas.groups.iter().filter_map(|group| {
            let header = group.segments().first()?.header;
            let (log, number) = (group.name(), header.segment);
            (!header.state.is_known()).then(|| {
                format!(
                    "log {log}: the snapshot in segment {number} is lost, so this node cannot \
                     restore a replica that needs trimmed records"
                )
            })
        })
    }

    pub(crate) fn rebuild_alarms(&self) -> impl Iterator<Item = String> + '_ {
        let tasks = self.repair.rebuilds.tasks();
        tasks.filter_map(|task| task.alarm(&self.cx.topology, &self.replicas.groups[task.slot]))
    }
}
