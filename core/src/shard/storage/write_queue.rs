//! Queues the logs that wait for a segment write, and tells how fast the journal may grow meanwhile.
//!
//! Ten thousand logs may need a write at once, while the buffers hold a few hundred. Queued logs sleep. The log
//! with the oldest block goes first, because that block is the next to leave the write cache.

use std::collections::BTreeMap;

use super::writer::Stage;
use super::{RepairStatus, Storage};
use crate::id::{Lsn, Nanos};
use crate::limits::{GATHER_COUNT_MAX, SEGMENT_WRITE_COUNT_MAX};
use crate::shard::SegmentWriteId;
use crate::shard::common::{Pace, Slot, rate_of, scale};

/// Writes that one turn begins. Opening a file for each must not hold up the loop.
pub(super) const TURN_WRITE_COUNT_MAX: usize = 16;

/// The speed of segment writes is an average over about this much of their time.
const SPEED_WINDOW: Nanos = Nanos::from_millis(500);
/// Until the speed is measured, a full write is assumed to take this long.
const WRITE_TIME_ASSUMED: Nanos = Nanos::from_millis(20);

/// About what a producer adds to a checkpoint, times the least ratio of a write to its checkpoint.
const SIZE_PER_PRODUCER: u64 = 128 * 16;

#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// The bytes that each log has to copy, by its oldest block.
    queued: BTreeMap<(Lsn, Slot), u64>,
    /// The same for the logs whose copies have begun, until the next estimate after their end.
    begun: BTreeMap<Slot, (Lsn, u64)>,
    /// The sum of both.
    size: u64,
    /// When the queue continues, if it stopped for the pace or for the limit per turn.
    due: Option<Nanos>,
    /// Batches that are being read.
    reading_count: usize,
    writes: BTreeMap<SegmentWriteId, Slot>,
    speed: Speed,
}

/// The work that recent writes have done, and the time in which any was under way. A write's work is its
/// size, plus a constant for its sync.
#[derive(Debug, Default)]
struct Speed {
    work: u64,
    time: u64,
    has_progress: bool,
    busy_since: Option<Nanos>,
}

impl Speed {
    fn advance(&mut self, now: Nanos, is_busy: bool) {
        let since = std::mem::replace(&mut self.busy_since, is_busy.then_some(now));
        self.time += since.map_or(0, |it| now.since(it).0);
        // Hundreds of writes can end together, so the time before that is kept until they do.
        if std::mem::take(&mut self.has_progress) && self.time > SPEED_WINDOW.0 {
            self.work = scale(self.work, SPEED_WINDOW.0, self.time);
            self.time = SPEED_WINDOW.0;
        }
    }
}

impl WriteQueue {
    pub(super) fn queue(&mut self, slot: Slot, oldest: Lsn, size: u64) {
        self.size += size;
        self.size -= self.queued.insert((oldest, slot), size).unwrap_or(0);
        self.size -= self.begun.remove(&slot).map_or(0, |it| it.1);
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.due
    }

    /// Whether another write may begin.
    pub(super) fn has_room(&self) -> bool {
        self.writes.len() < SEGMENT_WRITE_COUNT_MAX
    }

    /// A batch is read, or has failed.
    pub(super) fn end(&mut self) {
        self.reading_count -= 1;
    }

    pub(super) fn note_write(&mut self, write: SegmentWriteId, slot: Slot) {
        self.writes.insert(write, slot);
    }

    pub(super) fn take_write(&mut self, write: SegmentWriteId) -> Slot {
        let slot = self.writes.remove(&write);
        slot.expect("the write is in flight")
    }

    pub(super) fn on_written(&mut self, work: u64) {
        self.speed.work += work;
        self.speed.has_progress = true;
    }

    pub(super) fn find(&self, write: SegmentWriteId) -> Option<Slot> {
        self.writes.get(&write).copied()
    }

    /// Drops a group's failed write, which will not be retried.
    pub(super) fn forget(&mut self, slot: Slot) {
        self.writes.retain(|_, writing| *writing != slot);
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.forget(slot);
        let queued = self.queued.extract_if(.., |key, _| key.1 == slot);
        self.size -= queued.map(|it| it.1).sum::<u64>();
        self.size -= self.begun.remove(&slot).map_or(0, |it| it.1);
    }
}

impl Storage<'_> {
    /// Starts a few batches, as far as the pace and the buffers allow.
    pub(crate) fn advance_write_queue(&mut self, repairs: &impl RepairStatus) {
        let (now, mut begun_count) = (self.cx.now, 0);
        self.storage.queue.due = None;
        if self.storage.queue.writes.is_empty() {
            // A refused write that a trim or a restore has dropped never succeeds to clear the alarm.
            self.storage.shortage = None;
        }
        while self.storage.queue.reading_count < GATHER_COUNT_MAX
            && self.storage.queue.has_room()
            && let Some((&(oldest, slot), &size)) = self.storage.queue.queued.first_key_value()
            && self.has_batch_memory(slot)
        {
            let rate = self.cx.pace.write_rate(self.storage.queue.size, self.room(oldest));
            let (queue, due) = (&mut self.storage.queue, self.cx.pace.write_due());
            if begun_count == TURN_WRITE_COUNT_MAX || now < due && rate < u64::MAX {
                queue.due = Some(due);
                break;
            }
            begun_count += 1;
            queue.queued.pop_first();
            queue.size -= queue.begun.insert(slot, (oldest, size)).map_or(0, |it| it.1);
            queue.reading_count += 1;
            let group = &self.replicas.groups[slot];
            let size_max = Pace::write_size(rate)
                .max(group.producers().latest().len() as u64 * SIZE_PER_PRODUCER)
                .min(self.cx.shape.batch_size(group.log()) as u64);
            self.cx.pace.on_write(size.min(size_max), rate);
            if !self.begin_batch(slot, size_max as usize, repairs) {
                self.storage.queue.end();
            }
        }
        let queue = &mut self.storage.queue;
        let is_busy = queue.reading_count > 0 || !queue.writes.is_empty();
        queue.speed.advance(now, is_busy && self.storage.shortage.is_none());
    }

    /// How far the journal may grow until the block at `oldest` is in a segment. That is until the block would
    /// leave the cache, but always a part of the free space, so that the rate falls gradually.
    fn room(&self, oldest: Lsn) -> u64 {
        let journal = &self.replicas.journal;
        let in_cache =
            (oldest.0 + self.cx.shape.cached_size()).saturating_sub(journal.last_lsn().0);
        let free = self.replicas.shared_room();
        in_cache.clamp(free / 8, free)
    }

    /// The bytes per second at which the journal would use up its room just as the waiting writes end.
    /// `None` while they are few. A full disk has its own rules.
    pub(crate) fn intake_limit(&mut self) -> Option<u64> {
        let (queue, writers) = (&mut self.storage.queue, &self.storage.writers);
        let ended =
            queue.begun.extract_if(.., |slot, _| matches!(writers[*slot].stage, Stage::Idle));
        queue.size -= ended.map(|(_, (_, size))| size).sum::<u64>();
        let (queue, shape) = (&self.storage.queue, &self.cx.shape);
        let queued = queue.queued.keys().take(1).map(|key| key.0);
        let room = self.room(queued.chain(queue.begun.values().map(|it| it.0)).min()?);
        let count = (queue.queued.len() + queue.begun.len()) as u64;
        let work = queue.size + count * shape.segment_write_size_min();
        let speed = rate_of(
            queue.speed.work + shape.segment_write_size as u64,
            Nanos(queue.speed.time).after(WRITE_TIME_ASSUMED),
        );
        (4 * work > room && self.storage.shortage.is_none()).then(|| scale(speed, room, work))
    }
}
