//! Packs: files that hold small segment writes of many logs, so that together they cost one write and one sync.
//!
//! A segment's writes stay in packs until they add up to a large one, and are then merged into its file.
//! Readers see the file with its packed writes laid over it. A merge is synced before a later pack
//! records it, and packs are deleted oldest first, so a restart never finds outdated data.

mod index;
pub(crate) mod queue;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};

use bytes::Bytes;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SEGMENT_WRITE_COUNT_MAX;
use ringwood_core::pack::format;
use ringwood_core::shard::SegmentWriteId;
use ringwood_core::topology::CATALOG;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::segments::relative_path;
use super::{Directory, DiskError, SegmentWrite, log_name, sync_directory, sync_file, write_all};
use crate::ring::{AlignedBuffer, File, IoError};
use format::{ENTRY_COUNT_MAX, PACKED_SIZE_MAX, Segment};
use index::io_error;
pub use index::{PackIndex, Packed};

/// The directory of a shard's packs.
pub const PACKS_DIRECTORY: &str = "packs";

/// Beyond these totals, or this much waste, the oldest writes are merged however small they are.
const SIZE_MAX: u64 = 1 << 30;
const COUNT_MAX: usize = 2048;
const WASTE_SIZE_MAX: u64 = 64 << 20;

/// Segments that one batch merges for that reason. Each is open meanwhile.
const EVICTED_COUNT_MAX: usize = 128;

const _: () = assert!(SEGMENT_WRITE_COUNT_MAX + EVICTED_COUNT_MAX <= ENTRY_COUNT_MAX);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}

fn pack_name(number: u64) -> String {
    format!("pack-{number:012}")
}

/// Whether a segment's packed writes are enough to merge. The limit lies between 64 and 124 KiB and
/// differs by log, so that logs that grow alike are not all merged at once.
fn is_enough((group, _): Segment, size: u64) -> bool {
    size >= PACKED_SIZE_MAX as u64 + u64::from(group.0 % 16) * 4096
}

/// A write to a segment.
#[derive(Debug)]
pub(crate) struct PackWrite {
    pub(crate) write: SegmentWriteId,
    pub(crate) segment: Segment,
    pub(crate) position: u64,
    pub(crate) buffer: Bytes,
}

/// One shard's packs, shared by its threads.
#[derive(Debug)]
pub struct Packs {
    /// Never held during I/O, because the event loop uses it.
    index: Mutex<PackIndex>,
    /// The next pack's number. Held by the thread that writes.
    next: Mutex<u64>,
    /// Keeps packs from being deleted under a reader.
    deletion: RwLock<()>,
}

impl Packs {
    /// Reads the packs of a directory, and syncs the newest, which a killed process may not have done.
    ///
    /// # Errors
    /// `Io`.
    pub fn open(directory: &Directory) -> Result<Self, DiskError> {
        let index = PackIndex::load(&directory.path).map_err(read_error(directory))?;
        let last = index.numbers().next_back();
        if let Some(last) = last {
            let packs = directory.child(PACKS_DIRECTORY)?;
            if let Ok(fd) = packs.open_at(&pack_name(last), OFlags::RDONLY | OFlags::NONBLOCK) {
                sync_file(&fd.into(), &packs.path)?;
            }
            sync_directory(&packs.fd, &packs.path)?;
        }
        Ok(Self {
            index: Mutex::new(index),
            next: Mutex::new(last.map_or(0, |last| last + 1)),
            deletion: RwLock::new(()),
        })
    }

    /// Whether reads and writes of a segment must go through the packs.
    pub(crate) fn holds(&self, segment: Segment) -> bool {
        !lock(&self.index).pieces(segment).is_empty()
    }

    /// Forgets a group's segments below a number. Returns whether that may free a pack.
    pub(super) fn forget(&self, group: GroupId, below: u32) -> bool {
        lock(&self.index).forget(group, below)
    }

    /// Reads a segment's file with `read`, and lays its packed writes over the result.
    pub(super) fn read(
        &self,
        segment: Segment,
        (position, size): (u64, usize),
        read: impl FnOnce() -> Result<Bytes, IoError>,
    ) -> Result<Bytes, IoError> {
        let _kept = self.deletion.read();
        // Taken first: a merge may drop the pieces after the file was read.
        let packed = lock(&self.index).packed(segment);
        let Some(packed) = packed else {
            return read();
        };
        let mut bytes = read()?.to_vec();
        let filled = packed.fill(position, size, &mut bytes);
        filled.map_err(|error| io_error(&error))?;
        Ok(bytes.into())
    }

    /// Makes writes to different segments durable. If it fails, they must all be repeated.
    pub(crate) fn store(
        &self,
        directory: &Directory,
        writes: &[PackWrite],
    ) -> Result<(), DiskError> {
        let mut next = lock(&self.next);
        let index = lock(&self.index);
        let is_small = |write: &&PackWrite| {
            let first = index.pieces(write.segment).first();
            let start = first.map_or(write.position, |piece| piece.position);
            let end = write.position + write.buffer.len() as u64;
            // The catalog is rarely trimmed, and one of its writes would keep all later packs.
            write.segment.0 != CATALOG
                && write.position > 0
                && write.buffer.len() < PACKED_SIZE_MAX
                && !is_enough(write.segment, end.saturating_sub(start))
        };
        let (small, large): (Vec<_>, Vec<_>) = writes.iter().partition(is_small);
        let is_crowded = index.size > SIZE_MAX.min(2 * index.live_size + WASTE_SIZE_MAX)
            || index.numbers().len() > COUNT_MAX;
        let mut evicted = is_crowded.then(|| index.oldest(EVICTED_COUNT_MAX));
        drop(index);
        let evicted = evicted.get_or_insert_default();
        evicted.retain(|segment| large.iter().all(|write| write.segment != *segment));
        let mut merged = self.merge(directory, evicted, &large)?;
        merged.retain(|segment| self.holds(*segment));
        self.write_pack(directory, &mut next, &merged, &small)?;
        self.delete_obsolete(directory)
    }

    /// Moves a segment's packed writes into its file. Call it before the file is replaced.
    ///
    /// # Errors
    /// `Io`.
    pub fn unpack(&self, directory: &Directory, segment: Segment) -> Result<(), DiskError> {
        let mut next = lock(&self.next);
        if !self.holds(segment) {
            return Ok(());
        }
        match self.merge(directory, &[segment], &[]) {
            Err(error) if error.is_inconclusive() => Err(error),
            // The file is corrupt, and may not take a write. Its replacement has the data.
            _ => self.write_pack(directory, &mut next, &[segment], &[]),
        }
    }

    /// Durably writes the pieces of `evicted`, and `writes` with the pieces before them, to their
    /// segment files. Returns all these segments.
    fn merge(
        &self,
        directory: &Directory,
        evicted: &[Segment],
        writes: &[&PackWrite],
    ) -> Result<Vec<Segment>, DiskError> {
        let evicted = evicted.iter().map(|segment| (*segment, None));
        let all = evicted.chain(writes.iter().map(|write| (write.segment, Some(*write))));
        let (mut segments, mut batch) = (Vec::new(), Vec::new());
        for (segment, write) in all {
            segments.push(segment);
            let Some(file) = open_for_merge(directory, segment, write.is_some())? else {
                continue;
            };
            let packed = lock(&self.index).packed(segment);
            let runs = runs_of(packed.as_ref(), write).map_err(read_error(directory))?;
            batch.extend(runs.into_iter().map(|(position, bytes)| {
                let mut buffer = AlignedBuffer::zeroed(bytes.len());
                buffer.as_mut_slice().copy_from_slice(&bytes);
                SegmentWrite {
                    write: SegmentWriteId(0),
                    group: segment.0,
                    number: segment.1,
                    position,
                    buffer: buffer.into_bytes(bytes.len()),
                    file: Some(file.clone()),
                }
            }));
        }
        let stored = directory.store_together(batch);
        stored.synced?;
        let mut results = stored
            .writes
            .into_iter()
            .map(|write| write.result.map(drop));
        results.try_for_each(|result| result).map(|()| segments)
    }

    /// Durably records that some segments were merged, and then stores `writes`.
    fn write_pack(
        &self,
        directory: &Directory,
        next: &mut u64,
        merged: &[Segment],
        writes: &[&PackWrite],
    ) -> Result<(), DiskError> {
        let merged = merged.iter().map(|segment| (*segment, 0, &[][..]));
        let writes = writes
            .iter()
            .map(|it| (it.segment, it.position, &it.buffer[..]));
        let entries: Vec<_> = merged.chain(writes).collect();
        if entries.is_empty() {
            return Ok(());
        }
        let (bytes, entries) = format::encode(&entries);
        let (packs, name) = (directory.child(PACKS_DIRECTORY)?, pack_name(*next));
        let path = packs.path.join(&name);
        // The page cache keeps the data for the merge.
        let fd = packs.open_at(&name, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC);
        let file = File::from(fd.map_err(DiskError::io("creating", &path))?);
        let written = write_all(&file, &bytes, 0, &path)
            .and_then(|()| sync_file(&file, &path))
            .and_then(|()| sync_directory(&packs.fd, &packs.path));
        if written.is_err() {
            // Its header may be valid, and the writes may be repeated elsewhere.
            let removed =
                (packs.unlink(&name)).and_then(|()| sync_directory(&packs.fd, &packs.path));
            let fatal = DiskError::io("removing", &path)(Errno::IO);
            return removed.map_err(|_| fatal).and(written);
        }
        lock(&self.index).add(*next, bytes.len() as u64, &entries);
        *next += 1;
        Ok(())
    }

    /// Each deletion is synced, because a later pack may be all that marks an earlier one as merged.
    fn delete_obsolete(&self, directory: &Directory) -> Result<(), DiskError> {
        loop {
            let Some(number) = lock(&self.index).obsolete() else {
                return Ok(());
            };
            let packs = directory.child(PACKS_DIRECTORY)?;
            // Waits for the readers that started while the pack was needed.
            drop(
                self.deletion
                    .write()
                    .unwrap_or_else(PoisonError::into_inner),
            );
            packs.unlink(&pack_name(number))?;
            sync_directory(&packs.fd, &packs.path)?;
            lock(&self.index).remove(number);
        }
    }
}

/// `None` if the segment is deleted. The file is not locked, since the event loop may have it open.
fn open_for_merge(
    directory: &Directory,
    (group, number): Segment,
    may_create: bool,
) -> Result<Option<File>, DiskError> {
    let name = relative_path(group, number, "");
    let open = |flags| {
        let fd = directory.open_at(&name, flags | OFlags::WRONLY | directory.access.flags());
        fd.map_err(DiskError::io("opening", &directory.path.join(&name)))
    };
    match open(OFlags::NONBLOCK) {
        Err(DiskError::Missing { .. }) if !may_create => Ok(None),
        Err(DiskError::Missing { .. }) => {
            directory.make_child(&log_name(group))?;
            Ok(Some(open(OFlags::CREATE)?.into()))
        }
        opened => Ok(Some(opened?.into())),
    }
}

/// The contiguous ranges of a segment's pieces, followed by a write that supersedes the later ones.
fn runs_of(packed: Option<&Packed>, write: Option<&PackWrite>) -> io::Result<Vec<(u64, Vec<u8>)>> {
    let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
    if let Some(packed) = packed {
        let end = write.map_or(u64::MAX, |write| write.position);
        let count = packed.pieces.partition_point(|piece| piece.position < end);
        for run in packed.pieces[..count].chunk_by(|a, b| a.end() >= b.position) {
            let (position, mut bytes) = (run[0].position, Vec::new());
            let size = run[run.len() - 1].end().min(end) - position;
            packed.fill(position, size as usize, &mut bytes)?;
            runs.push((position, bytes));
        }
    }
    match (runs.last_mut(), write) {
        (Some((at, bytes)), Some(write)) if *at + bytes.len() as u64 == write.position => {
            bytes.extend_from_slice(&write.buffer);
        }
        (_, write) => runs.extend(write.map(|it| (it.position, it.buffer.to_vec()))),
    }
    Ok(runs)
}

fn read_error(directory: &Directory) -> impl Fn(io::Error) -> DiskError {
    |error| DiskError::Io {
        doing: "reading",
        path: directory.path.join(PACKS_DIRECTORY),
        error: io_error(&error),
    }
}
