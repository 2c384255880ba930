//! Batches a log's committed blocks into large segment writes.
//!
//! After a crash the last checkpoint counts. Anything beyond its synced size, a footer too, is
//! overwritten.

use bytes::{BufMut, Bytes, BytesMut};

use super::reclaim::{evict_below, is_cache_short};
use super::writer::{Batch, Content, PendingWrite, Plan, Stage};
use super::{RepairStatus, Storage};
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::id::{Index, Lsn, Nanos};
use crate::limits::{PACK_LOG_COUNT_MIN, SECTOR_SIZE};
use crate::log::arena::Arenas;
use crate::log::footer::{FooterBuilder, SEGMENT_FOOTER_SIZE};
use crate::log::segment::{SEGMENT_HEAD_SIZE_MAX, SegmentHeader, SegmentState};
use crate::shard::Shape;
use crate::shard::common::Slot;
use crate::shard::common::scale;
use crate::shard::config::node_tag;
use crate::shard::reader::{Found, Job, Purpose, ReadResult, Want};
use crate::shard::replicas::Group;
use crate::shard::replicas::SegmentFile;
use crate::shard::{Effect, SegmentWriteId, Shortage};

/// The retry delay after a full disk or a corrupt block.
const FULL_PAUSE: Nanos = Nanos::from_millis(500);

/// Fills the space of a lost block. Neither a block nor padding starts with it.
const FILLER: u8 = 0xFF;

/// The waiting bytes at which a log is written. They differ between its replicas, so that a majority is not
/// delayed by the same write.
fn write_threshold(group: &Group, shape: &Shape) -> u64 {
    let (raft, size) = (group.raft(), shape.segment_write_size as u64);
    let rank = raft.voters().iter().filter(|it| **it < raft.me()).count();
    size + scale(size / 8, rank as u64, raft.voters().len() as u64)
}

impl Storage<'_> {
    pub(crate) fn advance_segments(&mut self, slot: Slot, repairs: &impl RepairStatus) {
        let group = &self.replicas.groups[slot];
        if let Some(base) = self.storage.writers[slot].discardable(group) {
            self.discard_segments(slot, base);
        } else if group.has_trimmed_segment() {
            self.drop_trimmed_segments(slot);
        }
        match &self.storage.writers[slot].stage {
            Stage::Idle => self.maybe_queue(slot, repairs),
            Stage::Queued
            | Stage::Batching(_)
            | Stage::Sharing(_)
            | Stage::Checkpointing { .. } => {}
            Stage::Sealing { footer: write, .. } | Stage::Writing { write, .. } => {
                if write.retry_at.is_some_and(|at| at <= self.cx.now) {
                    self.write_segment(slot);
                }
            }
            Stage::Stored(_) => self.put_checkpoint(slot),
        }
    }

    /// Queues a write if enough is waiting or the journal needs the space. Small amounts are
    /// relocated instead.
    fn maybe_queue(&mut self, slot: Slot, repairs: &impl RepairStatus) {
        let (shape, durable) = (&self.cx.shape, self.replicas.journal.durable());
        let below = evict_below(self.replicas, shape);
        // A packed write is cheaper than a relocation, which reads each block from the disk.
        let prefers_pack = self.replicas.groups.len() >= PACK_LOG_COUNT_MIN
            && is_cache_short(self.replicas, shape);
        let group = &mut self.replicas.groups[slot];
        let (writer, relocation) = (&mut self.storage.writers[slot], &mut self.storage.relocation);
        relocation.release(std::mem::take(&mut writer.relocated_size));
        writer.waits_below = 0;
        let waiting = group.unsegmented_size();
        let last = group.segments().last();
        if last.is_some_and(|last| repairs.is_frozen(slot, last.header.segment)) {
            return;
        }
        if waiting == 0 || writer.lost_until.is_some_and(|until| self.cx.now < until) {
            return;
        }
        let is_enough = waiting >= shape.segment_write_size as u64
            && waiting >= write_threshold(group, shape)
            || writer.is_roll_due;
        // The first block may have been relocated, so it need not be the oldest.
        // The last result is a lower bound, and cheaper to read.
        let must_evict = group.journal_floor() < below
            && group.oldest_required(group.segmented(), durable) < below;
        if !is_enough && !must_evict || self.waits_for_sharing(slot, repairs) {
            return;
        }
        let may_relocate = !is_enough && repairs.unrecoverable(slot).next().is_none();
        let relocation = &mut self.storage.relocation;
        if may_relocate && !prefers_pack && relocation.try_reserve(&self.cx.shape, waiting) {
            self.storage.writers[slot].relocated_size = waiting;
        } else {
            self.storage.writers[slot].stage = Stage::Queued;
            let end = self.batch_end(slot, repairs);
            let group = &mut self.replicas.groups[slot];
            let oldest = group.oldest_required(group.segmented(), durable);
            let size = group.tail().size_between(group.segmented(), end);
            self.storage.queue.queue(slot, oldest, size);
        }
    }

    pub(super) fn has_batch_memory(&mut self, slot: Slot) -> bool {
        let waiting = self.replicas.groups[slot].unsegmented_size();
        let size = waiting.min(self.cx.shape.segment_write_size as u64) as usize;
        let room = size + SEGMENT_HEAD_SIZE_MAX;
        let memory = &mut self.storage.segment_memory;
        memory.make_room(room.next_multiple_of(SECTOR_SIZE))
    }

    /// Starts a queued write, unless it is no longer wanted. Returns whether it reads blocks.
    pub(super) fn begin_batch(
        &mut self,
        slot: Slot,
        size_max: usize,
        repairs: &impl RepairStatus,
    ) -> bool {
        let group = &mut self.replicas.groups[slot];
        if !matches!(self.storage.writers[slot].stage, Stage::Queued) {
            return false;
        }
        let last = group.segments().last();
        let is_frozen = last.is_some_and(|last| repairs.is_frozen(slot, last.header.segment));
        let through = group.segmented();
        if is_frozen || self.waits_for_sharing(slot, repairs) {
            self.storage.writers[slot].stage = Stage::Idle;
            return false;
        }
        self.storage.writers[slot].stage =
            Stage::Batching(Batch { size_max, through, ..Batch::default() });
        self.extend_batch(slot, repairs);
        true
    }

    /// Whether so much waits for segments that the leader refuses appends.
    pub(crate) fn is_backed_up(&self, slot: Slot) -> bool {
        self.replicas.groups[slot].unsegmented_size() >= self.cx.shape.backlog_size_max()
    }

    /// Whether to write filler for a block that no peer has, because it blocks the journal or the
    /// log. The segment is then corrupt from the start, and is rebuilt if the block turns up.
    fn may_write_filler(&mut self, slot: Slot, index: Index, repairs: &impl RepairStatus) -> bool {
        let covered = self.replicas.groups[slot].segmented();
        let oldest =
            self.replicas.groups[slot].oldest_required(covered, self.replicas.journal.durable());
        let is_wanted = self.must_evict(oldest) || self.is_backed_up(slot);
        repairs.is_unrecoverable(slot, index) && is_wanted
    }

    fn must_evict(&self, lsn: Lsn) -> bool {
        lsn < evict_below(self.replicas, &self.cx.shape)
    }

    /// Adds blocks until the batch ends, or waits for a disk read.
    fn extend_batch(&mut self, slot: Slot, repairs: &impl RepairStatus) {
        let last = self.batch_end(slot, repairs);
        loop {
            let Stage::Batching(batch) = &self.storage.writers[slot].stage else {
                panic!("no batch is open")
            };
            let (next, size_max) = (Want::Index(batch.through.next()), batch.size_max - batch.size);
            let job = Job::new(&self.cx.shape, next, last, size_max);
            let result = self.reader().read_blocks(slot, Purpose::Batch, job);
            if !result.is_some_and(|it| self.add_to_batch(slot, it, last, repairs)) {
                return;
            }
        }
    }

    /// Whether the block after `last` would have to be read from another journal file. All logs finish with
    /// one file first, so that it is read once.
    fn needs_next_file(&self, slot: Slot, last: Index) -> bool {
        let (group, ring) = (&self.replicas.groups[slot], &self.cx.shape.ring);
        let lsn = |index| group.entry(index).map(|it| it.place.lsn);
        lsn(last).zip(lsn(last.next())).is_some_and(|(lsn, next)| {
            ring.file_of(lsn) < ring.file_of(next) && self.replicas.journal.run(next).is_none()
        })
    }

    pub(crate) fn on_batch_read(
        &mut self,
        slot: Slot,
        result: ReadResult,
        repairs: &impl RepairStatus,
    ) {
        if self.add_to_batch(slot, result, self.batch_end(slot, repairs), repairs) {
            self.extend_batch(slot, repairs);
        }
    }

    /// Returns whether the batch needs further blocks, up to `end`.
    fn add_to_batch(
        &mut self,
        slot: Slot,
        result: ReadResult,
        end: Index,
        repairs: &impl RepairStatus,
    ) -> bool {
        let lost = match result {
            ReadResult::Corrupt(corruption) => Some(corruption.index),
            _ => None,
        };
        let lost = lost.filter(|index| self.may_write_filler(slot, *index, repairs));
        let group = &mut self.replicas.groups[slot];
        let size_of = |index| group.raft().tail().entry(index).map(|entry| entry.size);
        let filler = lost.and_then(|index| Some((index, size_of(index)?)));
        let Stage::Batching(batch) = &mut self.storage.writers[slot].stage else {
            panic!("no batch is open")
        };
        let (last, slices) = match (result, filler) {
            (ReadResult::Found(Found { last, slices, .. }), _) => (last, slices),
            (_, Some((index, size))) => {
                batch.lost.get_or_insert(index);
                (index, InlineVec::from_iter([Bytes::from(vec![FILLER; size as usize])]))
            }
            // A committed block is corrupt. Its journal file is kept, and the write retried.
            _ => {
                self.storage.writers[slot].stage = Stage::Idle;
                self.storage.writers[slot].lost_until = Some(self.cx.now.after(FULL_PAUSE));
                self.storage.queue.end();
                return false;
            }
        };
        batch.size += slices.iter().map(Bytes::len).sum::<usize>();
        batch.slices.extend(slices);
        batch.through = last;
        let is_small = batch.size < batch.size_max / 2;
        self.storage.writers[slot].lost_until = None;
        let continues = is_small && last < end && !self.needs_next_file(slot, last);
        if !continues {
            self.storage.queue.end();
            self.place_batch(slot);
        }
        continues
    }

    /// Appends the batch to the active segment, or seals that and starts a new one.
    fn place_batch(&mut self, slot: Slot) {
        let stage = std::mem::replace(&mut self.storage.writers[slot].stage, Stage::Idle);
        let Stage::Batching(batch) = stage else { panic!("no batch is open") };
        let last = self.replicas.groups[slot].segments().last().copied();
        if last.is_some() && !self.fits_active_segment(slot, batch.size as u64) {
            self.seal_segment(slot, Content::Batch(batch));
        } else {
            self.plan_segment(slot, batch, last);
        }
    }

    pub(super) fn fits_active_segment(&self, slot: Slot, size: u64) -> bool {
        let (group, shape) = (&self.replicas.groups[slot], &self.cx.shape);
        let size_max = shape.segment_size(group.log(), group.segments().size());
        let last = group.segments().last();
        last.is_some_and(|last| last.size + size <= size_max)
            && !self.storage.writers[slot].is_roll_due
    }

    pub(super) fn seal_segment(&mut self, slot: Slot, next: Content) {
        if !self.storage.segment_memory.make_room(SEGMENT_FOOTER_SIZE) {
            // Earlier writes hold the buffers. The batch is collected again later.
            return;
        }
        let group = &self.replicas.groups[slot];
        let map = group.segments();
        let file = *map.last().expect("a segment exists");
        let last = group.tail().base_at(group.segmented());
        let last = last.expect("the tail starts here or earlier");
        let growing = map.growing();
        let footer = growing.footer(file.header, last, file.size, self.cx.date);
        self.storage.segment_memory.current().put_slice(&footer.encode());
        let buffer = self.storage.segment_memory.cut();
        let footer = self.new_write(slot, file.header.segment, file.size, buffer);
        let next = Some(next);
        self.storage.writers[slot].stage = Stage::Sealing { footer, next };
        self.write_segment(slot);
    }

    /// Writes a batch at the end of `grows`, or into a new segment.
    fn plan_segment(&mut self, slot: Slot, batch: Batch, grows: Option<SegmentFile>) {
        let size = batch.size + SEGMENT_HEAD_SIZE_MAX;
        if !self.storage.segment_memory.make_room(size.next_multiple_of(SECTOR_SIZE)) {
            // Earlier writes hold the buffers. The batch is collected again later.
            return;
        }
        let (mut file, mut growing, head) = self.next_part(slot, grows);
        let (at, through) = (file.size, batch.through);
        let first_at = at + head.len() as u64;
        let corrupt_at = self.index_blocks(slot, &mut growing, first_at, through, batch.lost);
        let size = (head.len() + batch.size).next_multiple_of(SECTOR_SIZE);
        file.size += size as u64;
        // A head with thousands of producers does not fit in the shared buffers.
        let mut oversized = (head.len() > SEGMENT_HEAD_SIZE_MAX).then(|| Arenas::new(size, 1));
        let memory = oversized.as_mut().unwrap_or(&mut self.storage.segment_memory);
        assert!(memory.make_room(size), "checked above");
        let buffer = memory.current();
        buffer.put_slice(&head);
        batch.slices.iter().for_each(|it| buffer.put_slice(it));
        buffer.resize(size, 0);
        let buffer = memory.cut();
        let plan = Plan { file, growing, through, corrupt_at, span: None };
        self.start_write(slot, at, buffer, plan);
    }

    /// The segment that the next blocks go to, and its index. Without `grows` it is a new one, and both copies of
    /// its head come too.
    pub(super) fn next_part(
        &mut self,
        slot: Slot,
        grows: Option<SegmentFile>,
    ) -> (SegmentFile, FooterBuilder, Vec<u8>) {
        if let Some(file) = grows {
            let growing = self.replicas.groups[slot].segments().growing();
            return (file, growing.clone(), Vec::new());
        }
        let (header, state) = self.segment_head(slot);
        let file = SegmentFile { header, size: 0, layout: 0 };
        let head = [&header.encode()[..], &state].concat().repeat(2);
        (file, FooterBuilder::new(head.len() as u64), head)
    }

    /// Indexes the waiting blocks up to `through`, which are stored from `position` on. Returns the
    /// position of the block `lost`.
    pub(super) fn index_blocks(
        &self,
        slot: Slot,
        growing: &mut FooterBuilder,
        mut position: u64,
        through: Index,
        lost: Option<Index>,
    ) -> Option<u64> {
        let group = &self.replicas.groups[slot];
        let term = group.tail().term_at(group.segmented());
        let (mut term, mut lost_at) = (term.expect("the previous term is known"), None);
        for index in (group.segmented().0 + 1..=through.0).map(Index) {
            let entry = group.tail().entry(index);
            let entry = entry.expect("the blocks are in the tail");
            growing.push(entry, index, position, term);
            if lost == Some(index) {
                lost_at = Some(position);
            }
            (term, position) = (entry.term, position + u64::from(entry.size));
        }
        lost_at
    }

    pub(super) fn start_write(&mut self, slot: Slot, position: u64, buffer: BytesMut, plan: Plan) {
        let write = self.new_write(slot, plan.file.header.segment, position, buffer);
        let id = write.id;
        self.storage.writers[slot].stage = Stage::Writing { write, plan };
        self.write_segment(slot);
        if bugs::is_on(Bug::CheckpointBeforeSegmentSync) {
            self.on_segment_stored(id);
        }
    }

    /// The header and encoded state of the group's next segment.
    pub(crate) fn segment_head(&mut self, slot: Slot) -> (SegmentHeader, BytesMut) {
        let config = &self.cx.config;
        let group = &mut self.replicas.groups[slot];
        let before = group.segmented();
        let producers = group.on_segment_begun();
        let state = SegmentState::new(&group.log().founders, producers);
        let base = group.tail().base_at(before);
        let base = base.expect("the tail starts here or earlier");
        let (place, bytes) = state.encode(before, base.term);
        let map = group.segments();
        let header = SegmentHeader {
            cluster: config.cluster,
            node_tag: node_tag(config),
            group: group.id(),
            segment: map.next_number(),
            first_index: before.next(),
            first_offset: base.next_offset,
            previous_term: base.term,
            previous_sum: base.sum,
            previous_size: map.last().map_or(0, |last| last.size),
            made_at: self.cx.segment_date(),
            state: place,
        };
        (header, bytes)
    }

    /// Turns the filled buffer into a write.
    fn new_write(&mut self, slot: Slot, number: u32, place: u64, buffer: BytesMut) -> PendingWrite {
        let id = self.storage.next_write_id();
        self.storage.queue.note_write(id, slot);
        PendingWrite { id, number, position: place, buffer: buffer.freeze(), retry_at: None }
    }

    fn write_segment(&mut self, slot: Slot) {
        let group = &mut self.replicas.groups[slot];
        let write = self.storage.writers[slot].stage.write_mut();
        let write = write.expect("only a planned write is written");
        write.retry_at = None;
        self.cx.effects.push(Effect::SegmentWrite {
            write: write.id,
            group: group.id(),
            number: write.number,
            position: write.position,
            buffer: write.buffer.clone(),
        });
    }

    pub(crate) fn on_segment_stored(&mut self, write: SegmentWriteId) {
        if self.end_round(write, true) {
            return;
        }
        self.storage.shortage = None;
        let slot = self.storage.queue.take_write(write);
        self.replicas.groups.wake(slot);
        let stage = &mut self.storage.writers[slot].stage;
        match std::mem::replace(stage, Stage::Idle) {
            Stage::Sealing { footer, next } => {
                drop(footer); // The next write may need its buffer.
                match next {
                    Some(Content::Batch(batch)) => self.plan_segment(slot, batch, None),
                    Some(Content::Span(file)) => self.plan_span(slot, file, false),
                    None => {}
                }
            }
            Stage::Writing { plan, write } => {
                *stage = match plan.span {
                    Some(_) => Stage::Sharing(plan),
                    None => Stage::Stored(plan),
                };
                let work = write.buffer.len() as u64 + self.cx.shape.segment_write_size_min();
                self.storage.queue.on_written(work);
            }
            _ => unreachable!("the stage has a write"),
        }
    }

    /// The journal still has the blocks, so the write is retried, and a span is replaced by a copy.
    pub(crate) fn on_segment_refused(&mut self, write: SegmentWriteId, shortage: Shortage) {
        if self.end_round(write, false) {
            return;
        }
        let slot = self.storage.queue.find(write);
        let slot = slot.expect("the write is in flight");
        self.replicas.groups.wake(slot);
        self.storage.shortage = Some(shortage);
        let stage = &mut self.storage.writers[slot].stage;
        match stage {
            // A batch holds the journal's buffers, which votes and deletions need on a full disk.
            Stage::Sealing { next, .. } => *next = None,
            Stage::Writing { plan, .. } if plan.span.is_some() => {
                *stage = Stage::Idle;
                self.storage.queue.take_write(write);
                return;
            }
            _ => {}
        }
        let write = stage.write_mut();
        write.expect("the stage has a write").retry_at = Some(self.cx.now.after(FULL_PAUSE));
    }

    /// Asks for the waiting blocks to start a new segment, or withdraws that request.
    pub(crate) fn set_roll_due(&mut self, slot: Slot, is_due: bool) {
        if std::mem::replace(&mut self.storage.writers[slot].is_roll_due, is_due) != is_due {
            self.replicas.groups.wake(slot);
        }
    }
}
