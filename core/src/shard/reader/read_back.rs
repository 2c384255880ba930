//! Reads the journal in large chunks, once for all logs whose blocks have left the window.
//!
//! The logs' blocks are interleaved, so a read for each would be slow. A chunk is read whole once a few of its
//! blocks were needed, and kept until its file is released. A job validates these bytes as it would any read,
//! and repeats a failed read from the disk.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Reader;
use super::found::ReadBuffer;
use super::load::Pending;
use super::locate::{Job, ReadRequest};
use super::purpose::Purpose;
use crate::id::Lsn;
use crate::limits::SECTOR_SIZE;
use crate::log::ring::Ring;
use crate::shard::common::Slot;

/// About this many small reads cost as much as a chunk.
const SMALL_READ_COUNT: u32 = 4;

#[derive(Debug)]
enum Chunk {
    /// The small reads so far.
    Unread(u32),
    Reading(Vec<(Slot, Purpose, Job, ReadRequest)>),
    Read(Bytes),
}

/// By their first LSN. At most one file's worth is in memory.
#[derive(Debug, Default)]
pub(crate) struct ReadBack(BTreeMap<Lsn, Chunk>);

fn chunk_size(ring: &Ring) -> u64 {
    (ring.run_size as u64 / 2).next_power_of_two()
}

/// Chunks overlap by the largest read that they serve. A larger one is efficient by itself.
fn overlap(ring: &Ring) -> usize {
    (chunk_size(ring) as usize / 16).max(2 * SECTOR_SIZE)
}

fn part_of(bytes: &Bytes, ring: &Ring, wanted: &ReadRequest) -> ReadBuffer {
    let start = ((wanted.position % chunk_size(ring)) as usize).min(bytes.len());
    ReadBuffer::of(bytes.slice(start..bytes.len().min(start + wanted.size)))
}

impl ReadBack {
    pub(crate) fn release_below(&mut self, lsn: Lsn, ring: &Ring) {
        if !self.0.is_empty() {
            let end = ring.start_of(ring.file_of(lsn));
            self.0.extract_if(..end, |_, it| !matches!(it, Chunk::Reading(_))).for_each(drop);
        }
    }

    pub(super) fn has_job_of(&self, slot: Slot) -> bool {
        let mut chunks = self.0.values();
        chunks.any(|it| matches!(it, Chunk::Reading(jobs) if jobs.iter().any(|job| job.0 == slot)))
    }

    /// Drops a chunk of another file than that of `start`, if there are too many.
    fn evict(&mut self, start: Lsn, ring: &Ring) {
        let count = self.0.values().filter(|it| !matches!(it, Chunk::Unread(_))).count();
        let excess = count.saturating_sub((ring.file_size / chunk_size(ring)) as usize);
        let is_spare = |lsn: &Lsn, it: &mut Chunk| {
            matches!(it, Chunk::Read(_)) && ring.file_of(*lsn) != ring.file_of(start)
        };
        self.0.extract_if(.., is_spare).take(excess).for_each(drop);
    }
}

impl Reader<'_> {
    /// Starts a read for a segment write or a relocation. If the bytes are in memory, returns them with the job.
    pub(super) fn read_back(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        job: Job,
        wanted: ReadRequest,
    ) -> Option<(Job, ReadBuffer)> {
        let (ring, size) = (self.cx.shape.ring, chunk_size(&self.cx.shape.ring));
        let is_small = wanted.size <= overlap(&ring);
        let Some(file) = job.journal_file().filter(|_| is_small) else {
            self.push_load(slot, Pending::Job(purpose, job), &wanted);
            return None;
        };
        let position = wanted.position - wanted.position % size;
        let start = Lsn(ring.start_of(file).0 + position);
        match self.reader.read_back.0.entry(start).or_insert(Chunk::Unread(0)) {
            Chunk::Read(bytes) => return Some((job, part_of(bytes, &ring, &wanted))),
            Chunk::Reading(jobs) => jobs.push((slot, purpose, job, wanted)),
            Chunk::Unread(count @ ..SMALL_READ_COUNT) => {
                *count += 1;
                self.push_load(slot, Pending::Job(purpose, job), &wanted);
            }
            chunk @ Chunk::Unread(_) => {
                *chunk = Chunk::Reading(vec![(slot, purpose, job, wanted)]);
                self.reader.read_back.evict(start, &ring);
                let size =
                    (size as usize + overlap(&ring)).min((ring.file_size - position) as usize);
                self.push_load(
                    slot,
                    Pending::Chunk(start),
                    &ReadRequest { position, size, ..wanted },
                );
            }
        }
        None
    }

    pub(super) fn on_chunk_loaded(&mut self, start: Lsn, bytes: &Bytes) {
        let chunk = self.reader.read_back.0.insert(start, Chunk::Read(bytes.clone()));
        let Some(Chunk::Reading(jobs)) = chunk else {
            unreachable!("a chunk is kept while it is read")
        };
        for (slot, purpose, job, wanted) in jobs {
            self.on_job_loaded(slot, purpose, job, &part_of(bytes, &self.cx.shape.ring, &wanted));
        }
    }
}
