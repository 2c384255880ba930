//! Performs the disk operations that [`ringwood_core::pack`] decides on.

mod index;
pub(crate) mod queue;
mod spares;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use ringwood_core::id::GroupId;
pub(crate) use ringwood_core::pack::PackWrite;
use ringwood_core::pack::{Batch, Merge, NewPack, Segment, Step};
use ringwood_core::shard::SegmentWriteId;
use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::disk::segments::relative_path;
use crate::disk::{
    Directory, DiskError, SegmentWrite, log_name, sync_directory, sync_file, write_all,
};
use crate::ring::{AlignedBuffer, File, IoError};
pub use index::{PackIndex, Packed};
pub(in crate::disk) use index::{ignore_loss, io_error};
use index::{is_pack_whole, open_pack, read_pack};
use spares::Spares;

/// The directory of a shard's packs.
pub const PACKS_DIRECTORY: &str = "packs";

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}

fn pack_name(number: u64) -> String {
    format!("pack-{number:012}")
}

fn pack_path(number: u64) -> String {
    format!("{PACKS_DIRECTORY}/{}", pack_name(number))
}

/// Whether the bytes at a position of a segment are in a pack.
#[derive(Debug)]
pub(super) enum InPacks {
    /// The next `size` bytes are, followed by zeros if fewer are stored. `file` is `None` if it is lost.
    Here {
        file: Option<OwnedFd>,
        stored: Range<u64>,
        size: u64,
    },
    /// Only from this later position on.
    From(u64),
    Nowhere,
}

/// One shard's packs, shared by its threads.
#[derive(Debug)]
pub struct Packs {
    /// Workers never hold it during I/O, because the event loop uses it.
    index: Mutex<PackIndex>,
    /// Held by the thread that runs a batch.
    writer: Mutex<Memory>,
}

/// Reused by all batches. Otherwise the kernel must clear new pages for each.
#[derive(Debug, Default)]
struct Memory {
    /// At most a batch of the largest packed writes: 16 MiB.
    pack: Vec<u8>,
    /// At most one segment write, with the packed writes before it.
    merged: Option<AlignedBuffer>,
    spares: Spares,
}

impl Packs {
    /// Reads the packs of a directory, and syncs the newest, which a killed process may not have done.
    ///
    /// # Errors
    /// `Io`.
    pub fn open(directory: &Directory) -> Result<Self, DiskError> {
        let index = PackIndex::load(&directory.path).map_err(read_error(directory))?;
        if let Some(last) = index.pieces.newest() {
            let packs = directory.child(PACKS_DIRECTORY)?;
            if let Ok(fd) = packs.open_at(&pack_name(last), OFlags::RDONLY | OFlags::NONBLOCK) {
                sync_file(&fd.into(), &packs.path)?;
            }
            sync_directory(&packs.fd, &packs.path)?;
        }
        Spares::remove_all(directory);
        Ok(Self { index: Mutex::new(index), writer: Mutex::default() })
    }

    /// Opens the pack that holds a position of a segment. A pack is deleted only after it has left the index,
    /// so one that is opened under the lock can be read whatever happens later.
    pub(super) fn open_at(&self, segment: Segment, position: u64) -> Result<InPacks, IoError> {
        let index = lock(&self.index);
        Ok(match index.pieces.locate(segment, position) {
            None => InPacks::Nowhere,
            Some(found) if found.range.start > position => InPacks::From(found.range.start),
            Some(found) => {
                let file = open_pack(&index.path, found.pack).map_err(|error| io_error(&error))?;
                InPacks::Here {
                    file: file.map(OwnedFd::from),
                    stored: found.stored,
                    size: found.range.end - position,
                }
            }
        })
    }

    /// Forgets a group's segments below a number. Returns whether that may free a pack.
    pub(in crate::disk) fn forget(&self, group: GroupId, below: u32) -> bool {
        lock(&self.index).pieces.forget(group, below)
    }

    /// Reads a segment's file with `read`, and lays its packed writes over the result. It is for recovery,
    /// and must not run during a batch.
    pub(in crate::disk) fn read(
        &self,
        segment: Segment,
        (position, size): (u64, usize),
        read: impl FnOnce() -> Result<Bytes, IoError>,
    ) -> Result<Bytes, IoError> {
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
        let memory = &mut lock(&self.writer);
        let batch = Batch::store(&lock(&self.index).pieces, writes);
        self.run(directory, memory, batch, |_| true)
    }

    /// Moves a segment's packed writes into its file. Call it before the file is replaced.
    ///
    /// # Errors
    /// `Io`.
    pub fn unpack(&self, directory: &Directory, segment: Segment) -> Result<(), DiskError> {
        let memory = &mut lock(&self.writer);
        let batch = Batch::unpack(&lock(&self.index).pieces, segment);
        self.run(directory, memory, batch, DiskError::is_inconclusive)
    }

    /// Returns the packs with a damaged header, and whether each could be emptied and deleted.
    pub(in crate::disk) fn check(&self, directory: &Directory) -> io::Result<Vec<(String, bool)>> {
        let (path, mut damaged) = (directory.path.join(PACKS_DIRECTORY), Vec::new());
        let exists = |number| lock(&self.index).pieces.numbers().any(|it| it == number);
        let numbers = Vec::from_iter(lock(&self.index).pieces.numbers());
        for number in numbers {
            // The writer's lock keeps the pack from being deleted during the read.
            let writer = lock(&self.writer);
            if exists(number) && !is_pack_whole(&path, number)? {
                drop(writer);
                let evict = || {
                    let memory = &mut lock(&self.writer);
                    let batch = Batch::evict(&lock(&self.index).pieces);
                    self.run(directory, memory, batch, |_| true).is_ok()
                };
                while exists(number) && evict() {}
                damaged.push((pack_path(number), !exists(number)));
            }
        }
        Ok(damaged)
    }

    /// `is_fatal` tells whether an error of the merge ends the batch.
    fn run(
        &self,
        directory: &Directory,
        memory: &mut Memory,
        mut batch: Batch,
        is_fatal: fn(&DiskError) -> bool,
    ) -> Result<(), DiskError> {
        loop {
            let step = batch.next_step(&lock(&self.index).pieces);
            match step {
                None => return Ok(()),
                Some(Step::Merge(merges)) => {
                    match self.merge(directory, &merges, &mut memory.merged) {
                        Err(error) if is_fatal(&error) => return Err(error),
                        _ => {}
                    }
                }
                Some(Step::Write(pack)) => self.write(directory, &pack, memory)?,
                Some(Step::Delete(number)) => self.delete(directory, number, &mut memory.spares)?,
            }
        }
    }

    fn write(
        &self,
        directory: &Directory,
        pack: &NewPack,
        memory: &mut Memory,
    ) -> Result<(), DiskError> {
        let bytes = &mut memory.pack;
        let entries = pack.encode(bytes);
        let (packs, name) = (directory.child(PACKS_DIRECTORY)?, pack_name(pack.number));
        let path = packs.path.join(&name);
        // The page cache keeps the data for the merge.
        let (spare, file) = memory.spares.take(&packs)?;
        let written = write_all(&file, bytes, 0, &path)
            .and_then(|()| {
                rustix::fs::ftruncate(&file, bytes.len() as u64)
                    .map_err(DiskError::io("truncating", &path))
            })
            .and_then(|()| sync_file(&file, &path))
            .and_then(|()| spares::rename(&packs, &spare, &name))
            .and_then(|()| sync_directory(&packs.fd, &packs.path));
        if written.is_err() {
            let removed = packs
                .unlink(&spare)
                .and_then(|()| packs.unlink(&name))
                .and_then(|()| sync_directory(&packs.fd, &packs.path));
            let fatal = DiskError::io("removing", &path)(Errno::IO);
            return removed.map_err(|_| fatal).and(written);
        }
        lock(&self.index).pieces.add(pack.number, bytes.len() as u64, &entries);
        Ok(())
    }

    fn delete(
        &self,
        directory: &Directory,
        number: u64,
        spares: &mut Spares,
    ) -> Result<(), DiskError> {
        let packs = directory.child(PACKS_DIRECTORY)?;
        if lock(&self.index).unmerged.contains(&number) {
            directory.set_aside_pack(&pack_path(number))?;
            lock(&self.index).unmerged.remove(&number);
        }
        let pack_count = lock(&self.index).pieces.pack_count();
        spares.put(&packs, &pack_name(number), pack_count - 1)?;
        sync_directory(&packs.fd, &packs.path)?;
        lock(&self.index).pieces.remove(number);
        Ok(())
    }

    fn merge(
        &self,
        directory: &Directory,
        merges: &[Merge],
        memory: &mut Option<AlignedBuffer>,
    ) -> Result<(), DiskError> {
        let (path, mut batch) = (directory.path.join(PACKS_DIRECTORY), Vec::new());
        for merge in merges {
            let file = open_for_merge(directory, merge.segment, merge.may_create())?;
            // The node forgets a segment before it deletes the file, so this file is lost.
            let is_lost = file.is_none() && lock(&self.index).pieces.holds(merge.segment);
            let runs = merge.runs(|number, at, target| {
                if is_lost || file.is_some() && !read_pack(&path, number, at, target)? {
                    lock(&self.index).unmerged.insert(number);
                }
                Ok(())
            });
            let Some(file) = file else {
                continue;
            };
            for (position, bytes) in runs.map_err(read_error(directory))? {
                memory.take_if(|it| it.size() < bytes.len());
                let buffer = memory.get_or_insert_with(|| AlignedBuffer::zeroed(bytes.len()));
                let buffer = &mut buffer.as_mut_slice()[..bytes.len()];
                buffer.copy_from_slice(&bytes);
                let (group, number) = merge.segment;
                write_all(&file, buffer, position, &directory.segment_path(group, number))?;
                // The batch only syncs the file.
                batch.push(SegmentWrite {
                    write: SegmentWriteId(0),
                    group,
                    number,
                    position,
                    buffer: Bytes::new(),
                    file: Some(file.clone()),
                });
            }
        }
        let stored = directory.store_together(batch);
        stored.synced?;
        let mut writes = stored.writes.into_iter();
        writes.try_for_each(|write| write.result.map(drop))
    }
}

/// `None` if the segment's file is missing. The file is not locked, since the event loop may have it open.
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

fn read_error(directory: &Directory) -> impl Fn(io::Error) -> DiskError {
    |error| DiskError::Io {
        doing: "reading",
        path: directory.path.join(PACKS_DIRECTORY),
        error: io_error(&error),
    }
}
