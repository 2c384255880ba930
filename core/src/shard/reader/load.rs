//! Drives read jobs and tracks the disk reads in flight.

use bytes::Bytes;

use super::found::{Found, ReadBuffer};
use super::locate::{Corruption, Job, Learned, ReadRequest, Step};
use super::purpose::{Purpose, RawPurpose};
use super::{ReadEvent, Reader};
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
#[expect(clippy::large_enum_variant, reason = "the read belongs to a job")]
pub(super) enum Pending {
    Job(Purpose, Job),
    Raw(RawPurpose),
    /// For the read-ahead stream with this id.
    ReadAhead(u64),
}

impl Reader<'_> {
    /// Starts a job. Returns its result if it needs no disk read.
    #[must_use]
    pub(crate) fn read_blocks(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        mut job: Job,
    ) -> Option<ReadResult> {
        let step = job.start(&self.replicas.groups[slot], &self.replicas.journal);
        self.drive_job(slot, purpose, job, step)
    }

    /// Reads `size` bytes at byte `at` of a segment.
    pub(crate) fn read_raw(
        &mut self,
        slot: Slot,
        purpose: RawPurpose,
        number: u32,
        at: u64,
        size: usize,
    ) {
        let group = self.replicas.groups[slot].id();
        let source = Source::Segment { group, number };
        self.push_load(slot, Pending::Raw(purpose), source, at, size);
    }

    pub(crate) fn on_loaded(&mut self, load: LoadId, bytes: Bytes) {
        let pending = self.reader.in_flight.remove(&load);
        match pending.expect("a read completes once") {
            (slot, Pending::Job(purpose, mut job)) => {
                let step = self.take_loaded(slot, &mut job, &ReadBuffer::of(&bytes));
                self.resume_job(slot, purpose, job, step);
            }
            (slot, Pending::Raw(purpose)) => self.report(slot, ReadEvent::Bytes(purpose, bytes)),
            (_, Pending::ReadAhead(stream)) => self.on_ahead_loaded(stream, &bytes),
        }
    }

    pub(super) fn resume_job(&mut self, slot: Slot, purpose: Purpose, job: Job, step: Step) {
        if let Some(result) = self.drive_job(slot, purpose, job, step) {
            self.report(slot, ReadEvent::Blocks(purpose, result));
        }
    }

    /// Runs a job until it ends or must wait for the disk.
    fn drive_job(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        mut job: Job,
        mut step: Step,
    ) -> Option<ReadResult> {
        loop {
            step = match step {
                Step::Found(found) => return Some(ReadResult::Found(found)),
                Step::Absent => return Some(ReadResult::Absent),
                Step::Corrupt(corruption) => {
                    self.report(slot, ReadEvent::Corrupt(corruption));
                    return Some(ReadResult::Corrupt(corruption));
                }
                Step::Indexed => job.start(&self.replicas.groups[slot], &self.replicas.journal),
                Step::Read(wanted) => match self.take_ahead(slot, purpose, &job, &wanted) {
                    Some(read) => self.take_loaded(slot, &mut job, &read),
                    None => {
                        // A partial result is better than waiting.
                        let found = job.take_found();
                        self.learn(slot, &mut job);
                        if found.is_none() {
                            self.wait_for(slot, purpose, job, wanted);
                        }
                        return found.map(ReadResult::Found);
                    }
                },
            };
        }
    }

    fn report(&mut self, slot: Slot, event: ReadEvent) {
        self.reader.events.push_back((slot, event));
    }

    fn take_loaded(&mut self, slot: Slot, job: &mut Job, read: &ReadBuffer) -> Step {
        let step = job.loaded(&self.replicas.groups[slot], &self.replicas.journal, read);
        self.learn(slot, job);
        step
    }

    /// Caches the index entries that a job has found.
    fn learn(&mut self, slot: Slot, job: &mut Job) {
        let group = &mut self.replicas.groups[slot];
        match job.take_learned() {
            Some(Learned::Place(point)) => group.on_point_found(point),
            Some(Learned::Index { number, points }) => group.on_footer_read(number, points),
            None => {}
        }
    }

    /// Reads what a job asks for. A client's read is kept small while the journal is busy, and a
    /// paced chunk reads no more than it may send.
    pub(super) fn load_for_job(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        job: Job,
        wanted: ReadRequest,
    ) {
        let mut size = wanted.size;
        if matches!(purpose, Purpose::Fetch(_)) && !self.replicas.is_journal_idle(self.cx.now) {
            size = size.min(self.cx.shape.piece_size().max(wanted.size_min));
        }
        let is_chunk = matches!(purpose, Purpose::Peer(_) | Purpose::Query(_));
        if is_chunk && job.size_max < self.cx.shape.catch_up_size {
            let chunk_size = job.size_max.next_multiple_of(SECTOR_SIZE) + SECTOR_SIZE;
            size = size.min(chunk_size.max(wanted.size_min));
        }
        let pending = Pending::Job(purpose, job);
        self.push_load(slot, pending, wanted.source, wanted.position, size);
    }

    pub(super) fn push_load(
        &mut self,
        slot: Slot,
        pending: Pending,
        source: Source,
        position: u64,
        size: usize,
    ) {
        assert!(size > 0, "empty read");
        self.reader.last_id += 1;
        let load = LoadId(self.reader.last_id);
        self.reader.in_flight.insert(load, (slot, pending));
        self.cx.effects.push(Effect::Load {
            load,
            source,
            position,
            size,
        });
    }
}
