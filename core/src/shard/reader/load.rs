//! Drives read jobs and tracks the disk reads in flight.

use super::found::{Found, ReadBuffer};
use super::locate::{Corruption, Job, Learned, ReadRequest, Step};
use super::purpose::{Purpose, RawPurpose};
use super::{ReadEvent, Reader};
use crate::id::{Lsn, Offset};
use crate::limits::SECTOR_SIZE;
use crate::shard::common::Slot;
use crate::shard::{Effect, LoadId, Source};

/// How a job ended.
#[derive(Debug)]
pub(crate) enum ReadResult {
    Found(Found),
    /// The blocks are not in the log, or no longer.
    Absent,
    Corrupt(Corruption),
}

impl ReadResult {
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Found(found) => found.size(),
            Self::Absent | Self::Corrupt(_) => 0,
        }
    }
}

/// A disk read in flight.
#[derive(Debug)]
pub(super) enum Pending {
    Job(Purpose, Job),
    Raw(RawPurpose),
    /// The chunk of the journal that starts here.
    Chunk(Lsn),
    /// For the cache's fill at this offset.
    Fill(Offset, Job),
}

impl Reader<'_> {
    /// Starts a job, which bypasses the cache's index. Returns its result if it needs no disk read.
    #[must_use]
    pub(crate) fn read_blocks(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        mut job: Job,
    ) -> Option<ReadResult> {
        let step = job.start(&self.replicas.groups[slot], &self.replicas.journal);
        self.resume_job(slot, purpose, job, step)
    }

    /// Reads `size` bytes at byte `position` of a segment.
    pub(crate) fn read_raw(
        &mut self,
        slot: Slot,
        purpose: RawPurpose,
        number: u32,
        position: u64,
        size: usize,
    ) {
        let group = self.replicas.groups[slot].id();
        let wanted = ReadRequest {
            source: Source::Segment { group, number },
            position,
            size,
            size_min: size,
        };
        self.push_load(slot, Pending::Raw(purpose), &wanted);
    }

    pub(crate) fn on_loaded(&mut self, load: LoadId, read: &ReadBuffer) {
        let pending = self.reader.in_flight.remove(&load);
        match pending.expect("a read completes once") {
            (slot, Pending::Job(purpose, job)) => self.on_job_loaded(slot, purpose, job, read),
            (_, Pending::Chunk(start)) => self.on_chunk_loaded(start, &read.contiguous()),
            (slot, Pending::Raw(purpose)) => {
                self.report(slot, ReadEvent::Bytes(purpose, read.contiguous()))
            }
            (slot, Pending::Fill(from, mut job)) => {
                self.cx.counters.read_disk_bytes += read.disk_size as u64;
                self.cx.counters.read_disk_requests += read.request_count as u64;
                self.reader.fills.advanced_at = self.cx.now;
                let step = self.take_loaded(slot, &mut job, read);
                self.resume_fill(slot, from, job, step);
            }
        }
    }

    /// A joint read has taken the place of a fill's read.
    pub(crate) fn on_load_skipped(&mut self, load: LoadId) {
        let Some((slot, Pending::Fill(from, _))) = self.reader.in_flight.remove(&load) else {
            unreachable!("only a fill's read is skipped")
        };
        let fill = self.reader.fills.all.get_mut(&(slot, from));
        fill.expect("a fill outlives its job").reading = None;
        self.start_fill(slot, from);
    }

    pub(super) fn on_job_loaded(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        mut job: Job,
        read: &ReadBuffer,
    ) {
        let step = self.take_loaded(slot, &mut job, read);
        if let Some(result) = self.resume_job(slot, purpose, job, step) {
            self.report(slot, ReadEvent::Blocks(purpose, result));
        }
    }

    /// Returns the job's result, or starts its next read.
    fn resume_job(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        mut job: Job,
        step: Step,
    ) -> Option<ReadResult> {
        let mut wanted = match self.drive(slot, &mut job, step) {
            Ok(result) => return Some(result),
            Err(wanted) => wanted,
        };
        if matches!(purpose, Purpose::Batch | Purpose::Relocation) {
            let (mut job, read) = self.read_back(slot, purpose, job, wanted)?;
            let step = self.take_loaded(slot, &mut job, &read);
            return self.resume_job(slot, purpose, job, step);
        }
        // A paced chunk reads no more than it may send.
        let is_chunk = matches!(purpose, Purpose::Peer(_) | Purpose::Query(_));
        if is_chunk && job.size_max < self.cx.shape.catch_up_size {
            wanted.shrink_to(job.size_max.next_multiple_of(SECTOR_SIZE) + SECTOR_SIZE);
        }
        self.push_load(slot, Pending::Job(purpose, job), &wanted);
        None
    }

    /// Runs a job until it ends, or needs the read that is returned.
    pub(super) fn drive(
        &mut self,
        slot: Slot,
        job: &mut Job,
        step: Step,
    ) -> Result<ReadResult, ReadRequest> {
        match step {
            Step::Found(found) => Ok(ReadResult::Found(found)),
            Step::Absent => Ok(ReadResult::Absent),
            Step::Corrupt(corruption) => {
                self.report(slot, ReadEvent::Corrupt(corruption));
                Ok(ReadResult::Corrupt(corruption))
            }
            Step::Indexed => {
                let step = job.start(&self.replicas.groups[slot], &self.replicas.journal);
                self.drive(slot, job, step)
            }
            Step::Read(wanted) => Err(wanted),
        }
    }

    pub(super) fn report(&mut self, slot: Slot, event: ReadEvent) {
        self.reader.events.push_back((slot, event));
    }

    /// Passes a read to its job, and caches the index entries that the job finds in it.
    fn take_loaded(&mut self, slot: Slot, job: &mut Job, read: &ReadBuffer) -> Step {
        let step = job.loaded(&self.replicas.groups[slot], &self.replicas.journal, read);
        let group = &mut self.replicas.groups[slot];
        match job.take_learned() {
            Some(Learned::Place(point)) => group.on_point_found(point),
            Some(Learned::Index { number, points }) => group.on_footer_read(number, points),
            None => {}
        }
        step
    }

    pub(super) fn push_load(&mut self, slot: Slot, pending: Pending, wanted: &ReadRequest) {
        assert!(wanted.size > 0, "empty read");
        if let Source::Journal { .. } = wanted.source {
            self.cx.counters.journal_read_bytes += wanted.size as u64;
        }
        self.reader.last_id += 1;
        let load = LoadId(self.reader.last_id);
        self.reader.in_flight.insert(load, (slot, pending));
        self.cx.effects.push(Effect::Load {
            load,
            source: wanted.source,
            position: wanted.position,
            size: wanted.size,
        });
    }
}
