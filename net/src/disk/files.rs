//! One shard's open files, and the worker threads that create, rebuild and delete segments.

mod detached;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::limits::{JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE, SECTOR_SIZE, SEGMENT_OPEN_MAX};
use ringwood_core::log::recovery::DiskFault;
use ringwood_core::shard::{SegmentWriteId, Shortage, Source};
use ringwood_core::shared::{self, SharedFiles, TABLE_COUNT};
use ringwood_core::topology::Topology;

use crate::disk::check::Checker;
use crate::disk::overlay::packs::queue::PackQueue;
use crate::disk::overlay::shared::workers::SharedWorkers;
use crate::disk::sharer::{Done, Sharer};
use crate::disk::{self, Calibration, Directory, DiskError, Packs, SegmentWrite, StoredTogether};
use crate::ring::{Family, File, IoError, Waker, WriteMode};
use crate::threading::Worker;

/// A marker file that shows the journal was created.
const JOURNAL_MARKER: &str = "journal.made";
const JOURNAL_MARKER_TEXT: &[u8] =
    b"This directory's journal has been created. If its files are missing, data was lost: \
         replace this node instead of restarting it.\n";
const JOURNAL_MARKER_SIZE_MAX: usize = 4096;

/// Delay before retrying a deletion after a resource shortage.
const REMOVAL_RETRY_DELAY: Nanos = Nanos::from_millis(500);

/// Descriptors needed to create a segment: the file and its directory.
const CREATE_DESCRIPTOR_COUNT: usize = 2;

/// One shard's open files.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) directory: Arc<Directory>,
    writer: Worker<Vec<SegmentWrite>, StoredTogether>,
    /// Segment writes for the next batch.
    next_batch: Vec<SegmentWrite>,
    is_storing: bool,
    pub(crate) sharer: Sharer,
    pub(crate) shared: SharedWorkers,
    pub(crate) checker: Checker,
    pub(crate) packer: PackQueue,
    rebuilder: Worker<RebuildRequest, RebuildDone>,
    remover: Worker<Removal, Removed>,
    /// Queued deletions: for each group, the first segment to keep.
    to_remove: BTreeMap<GroupId, u32>,
    is_removing: bool,
    /// Groups whose directories go too, after their segments.
    deleted: BTreeSet<GroupId>,
    /// When to retry after a failed deletion.
    removal_at: Option<Nanos>,
    /// For each group, the number below which segments are deleted or queued for deletion.
    removed_below: BTreeMap<GroupId, u32>,
    journal: Vec<File>,
    pins: File,
    persist: File,
    segments: BTreeMap<(GroupId, u32), Segment>,
    /// Segments being created.
    creating: BTreeSet<(GroupId, u32)>,
    /// Limit on cached open segments. Recovery keeps none, so that packs, maps and other shards find descriptors.
    open_max: usize,
    use_count: u64,
    mode: WriteMode,
    /// The first inconclusive open error during recovery.
    open_error: Option<DiskError>,
}

/// A request to delete a group's segments below a number.
type Removal = (GroupId, u32);

/// A deletion and its result.
type Removed = (Removal, Result<(), DiskError>);

/// One step of a segment rebuild.
#[derive(Debug)]
pub(crate) struct RebuildRequest {
    pub(crate) group: GroupId,
    pub(crate) number: u32,
    pub(crate) step: RebuildStep,
}

/// What the step does.
#[derive(Debug)]
pub(crate) enum RebuildStep {
    Write {
        write: SegmentWriteId,
        position: u64,
        buffer: Bytes,
    },
    Replace {
        write: SegmentWriteId,
        keeps_old: bool,
    },
    /// Delete the temporary file.
    Discard,
}

/// The result of a rebuild step.
#[derive(Debug)]
pub(crate) struct RebuildDone {
    /// The write to complete; `None` for a discard.
    pub(crate) write: Option<SegmentWriteId>,
    /// The segment whose file was replaced.
    replaced: Option<(GroupId, u32)>,
    pub(crate) result: Result<(), DiskError>,
}

/// A segment's open file.
#[derive(Debug)]
struct Segment {
    file: File,
    /// `use_count` at the last use.
    used: u64,
    is_linked: bool,
    /// The file was deleted or replaced, so closing it before its rebuild would lose its blocks.
    is_detached: bool,
}

/// Why a shard's files could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A worker thread could not be started.
    #[error(transparent)]
    Thread(std::io::Error),
}

impl Files {
    /// Opens a shard's files, creating the journal on first start. The workers use `waker` to wake
    /// the event loop.
    pub(crate) fn open(
        directory: Directory,
        calibration: &Calibration,
        waker: Waker,
    ) -> Result<Self, OpenError> {
        // Create the journal only once. Replacing a lost journal with an empty one would forget
        // votes and acknowledged records.
        match directory.read_small(JOURNAL_MARKER, JOURNAL_MARKER_SIZE_MAX) {
            Ok(_) => {}
            // The marker was lost. If the journal was too, opening it fails below.
            Err(DiskError::Missing { .. }) if directory.has_started()? => {}
            Err(DiskError::Missing { .. }) => {
                directory.create_journal(JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE)?;
                directory.replace_small(JOURNAL_MARKER, JOURNAL_MARKER_TEXT)?;
            }
            Err(error) => return Err(error.into()),
        }
        directory.sync_names()?;
        let journal = directory.open_journal(JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE)?;
        Self::start(Arc::new(directory), journal, calibration.mode, waker)
    }

    /// Opens the other files, and starts the workers.
    fn start(
        directory: Arc<Directory>,
        journal: Vec<File>,
        mode: WriteMode,
        waker: Waker,
    ) -> Result<Self, OpenError> {
        let pins = directory.open_pins()?;
        let persist = directory.open_persist()?;
        let shared = Arc::new(SharedFiles::open(&directory.shared(), TABLE_COUNT)?);
        directory.finish_replacements(&shared)?;
        directory.discard_unfinished()?;
        let packs = Arc::new(Packs::open(&directory)?);
        let writer = start_writer(Arc::clone(&directory), waker.clone());
        let checker = disk::check::start(&directory, &packs, &shared, waker.clone());
        let rebuilder = start_rebuilder(
            Arc::clone(&directory),
            Arc::clone(&packs),
            Arc::clone(&shared),
            waker.clone(),
        );
        let sharer = Sharer::start(&directory, Arc::clone(&shared), &waker);
        let workers = SharedWorkers::start(&directory, &shared, &waker);
        let packer = PackQueue::start(Arc::clone(&directory), packs, waker.clone());
        let remover = start_remover(Arc::clone(&directory), shared, waker);
        Ok(Self {
            directory,
            writer: writer.map_err(OpenError::Thread)?,
            next_batch: Vec::new(),
            is_storing: false,
            sharer: sharer.map_err(OpenError::Thread)?,
            shared: workers.map_err(OpenError::Thread)?,
            checker: checker.map_err(OpenError::Thread)?,
            packer: packer.map_err(OpenError::Thread)?,
            rebuilder: rebuilder.map_err(OpenError::Thread)?,
            remover: remover.map_err(OpenError::Thread)?,
            to_remove: BTreeMap::new(),
            is_removing: false,
            deleted: BTreeSet::new(),
            removal_at: None,
            removed_below: BTreeMap::new(),
            journal,
            pins,
            persist,
            segments: BTreeMap::new(),
            creating: BTreeSet::new(),
            open_max: 1,
            use_count: 0,
            mode,
            open_error: None,
        })
    }

    /// The shard's directory.
    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn write_mode(&self) -> WriteMode {
        self.mode
    }

    pub(crate) fn journal(&self, slot: u32) -> &File {
        &self.journal[slot as usize]
    }

    pub(crate) fn packs(&self) -> &Packs {
        &self.packer.packs
    }

    pub(crate) fn pins(&self) -> &File {
        &self.pins
    }

    pub(crate) fn persist(&self) -> &File {
        &self.persist
    }

    /// Opens a segment for writing. `None` means that `store_together` must create it.
    fn segment_to_write(&mut self, group: GroupId, number: u32) -> Result<Option<File>, DiskError> {
        if let Some(file) = self.opened(group, number) {
            return Ok(Some(file));
        }
        // A new replica needs the directory.
        self.deleted.remove(&group);
        match self.open_segment(group, number) {
            Ok(file) => {
                self.cache(group, number, &file);
                Ok(Some(file))
            }
            Err(DiskError::Missing { .. }) => {
                self.creating.insert((group, number));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Like `segment_to_write`. A write at position 0 first deletes a linked segment that a crash has
    /// left without a checkpoint.
    pub(crate) fn segment_for(
        &mut self,
        group: GroupId,
        number: u32,
        position: u64,
    ) -> Result<Option<File>, DiskError> {
        let file = self.segment_to_write(group, number)?;
        if position > 0 || file.as_ref().and_then(File::link).is_none() {
            return Ok(file);
        }
        self.segments.remove(&(group, number));
        self.directory.unlink_segment(group, number)?;
        self.segment_to_write(group, number)
    }

    /// A finished request of the sharer. The journal's new files are installed.
    pub(crate) fn take_linked(&mut self, now: Nanos) -> Option<Done> {
        let done = self.sharer.take_done(now)?;
        match &done {
            Done::Replaced(slot, Ok(file)) => {
                self.journal[*slot as usize] = file.clone();
            }
            Done::Replaced(_, Err(error)) | Done::MadeFree(_, Err(error)) => {
                self.free_descriptors(error)
            }
            Done::Filled(..) => return Some(done),
            Done::Shared { .. } | Done::MadeFree(..) => {}
        }
        self.shared.on_changed();
        Some(done)
    }

    /// Queues a segment write for the next batch. `take_stored` returns the result.
    pub(crate) fn store_together(&mut self, write: SegmentWrite) {
        self.next_batch.push(write);
    }

    /// Starts the next batch, unless one is running.
    pub(crate) fn store_next(&mut self) {
        if !self.is_storing && !self.next_batch.is_empty() {
            self.is_storing = true;
            self.writer.submit(std::mem::take(&mut self.next_batch));
        }
    }

    /// The result of a finished batch.
    pub(crate) fn take_stored(&mut self) -> Option<StoredTogether> {
        let stored = self.writer.take()?;
        self.is_storing = false;
        for write in &stored.writes {
            let key = (write.group, write.number);
            let is_made = self.creating.remove(&key);
            match &write.result {
                Ok(file) if is_made => self.cache(write.group, write.number, file),
                Ok(_) => {}
                Err(error) => self.free_descriptors(error),
            }
        }
        Some(stored)
    }

    /// Submits a rebuild step. `take_rebuilt` returns the result.
    pub(crate) fn rebuild(&self, request: RebuildRequest) {
        self.rebuilder.submit(request);
    }

    /// The result of a finished rebuild step.
    pub(crate) fn take_rebuilt(&mut self) -> Option<RebuildDone> {
        let done = self.rebuilder.take()?;
        if let Err(error) = &done.result {
            self.free_descriptors(error);
        }
        if let Some(key) = done.replaced {
            self.shared.on_changed();
            let (group, number) = key;
            let is_old = |segment: &Segment| {
                let file = &segment.file;
                !self.directory.is_segment(group, number, file)
            };
            // Evict only the old file. The new one may already be cached, and reopening it could
            // block on this process's own lock.
            if self.segments.get(&key).is_some_and(is_old) {
                self.segments.remove(&key);
            }
        }
        Some(done)
    }

    /// Queues the deletion of a group's segments below a number.
    pub(crate) fn remove_segments(&mut self, group: GroupId, below: u32) {
        self.packer.forget(group, below);
        self.segments.retain(|(of, number), _| *of != group || *number >= below);
        let to_remove = self.to_remove.entry(group).or_default();
        *to_remove = below.max(*to_remove);
        self.removed_below.insert(group, *to_remove);
        self.remove_next();
    }

    /// Like `remove_segments`, for a replica that was deleted.
    pub(crate) fn remove_replica(&mut self, group: GroupId, below: u32) {
        self.deleted.insert(group);
        self.remove_segments(group, below);
        self.removed_below.remove(&group);
    }

    /// Queues the files of deleted logs that an earlier process left behind.
    pub(crate) fn remove_deleted_logs(&mut self, topology: &Topology) -> Result<(), DiskError> {
        for group in self.directory.groups()? {
            if topology.is_founded() && topology.is_deleted(group) {
                self.remove_replica(group, u32::MAX);
            }
        }
        Ok(())
    }

    /// Handles a finished deletion, and starts the next when it is due.
    pub(crate) fn on_removed(&mut self, now: Nanos) -> Result<(), DiskError> {
        if let Some(((group, below), removed)) = self.remover.take() {
            self.is_removing = false;
            self.shared.on_changed();
            match removed {
                Err(error) if error.shortage().is_some() => {
                    self.free_descriptors(&error);
                    let to_remove = self.to_remove.entry(group).or_default();
                    *to_remove = below.max(*to_remove);
                    self.removal_at = Some(now.after(REMOVAL_RETRY_DELAY));
                }
                Err(error) => return Err(error),
                // On this thread, so that it cannot race with the creation of a segment.
                Ok(()) if !self.to_remove.contains_key(&group) && self.deleted.remove(&group) => {
                    self.directory.remove_if_empty(group)
                }
                Ok(()) => {}
            }
            self.remove_next();
        }
        if self.removal_at.is_some_and(|at| at <= now) {
            self.removal_at = None;
            self.remove_next();
        }
        Ok(())
    }

    fn remove_next(&mut self) {
        if !self.is_removing
            && self.removal_at.is_none()
            && let Some(to_remove) = self.to_remove.pop_first()
        {
            self.is_removing = true;
            self.remover.submit(to_remove);
        }
    }

    /// Opens the file for a read.
    pub(crate) fn source(&mut self, source: Source) -> Result<File, DiskError> {
        match source {
            Source::Journal { slot } => Ok(self.journal(slot).clone()),
            Source::Pins => Ok(self.pins.clone()),
            Source::Persist => Ok(self.persist.clone()),
            Source::Segment { group, number } => {
                if let Some(file) = self.opened(group, number) {
                    return Ok(file);
                }
                // A segment being deleted may still exist, locked by an in-flight operation.
                let removed_below = self.removed_below.get(&group);
                let is_removed = removed_below.is_some_and(|below| number < *below);
                // A segment being created may exist too, empty and locked by the worker.
                if is_removed || self.creating.contains(&(group, number)) {
                    let path = self.directory.segment_path(group, number);
                    return Err(DiskError::Missing { path });
                }
                let file = self.open_segment(group, number)?;
                self.cache(group, number, &file);
                Ok(file)
            }
        }
    }

    fn opened(&mut self, group: GroupId, number: u32) -> Option<File> {
        self.use_count += 1;
        let segment = self.segments.get_mut(&(group, number))?;
        segment.used = self.use_count;
        Some(segment.file.clone())
    }

    /// Opens a segment, closing cached ones if descriptors run out.
    fn open_segment(&mut self, group: GroupId, number: u32) -> Result<File, DiskError> {
        loop {
            match self.directory.open_segment(group, number) {
                Err(error)
                    if error.shortage() == Some(Shortage::Descriptors) && self.close_oldest() => {}
                opened => return opened,
            }
        }
    }

    /// Frees descriptors for the retry, if `error` was a lack of them.
    pub(crate) fn free_descriptors(&mut self, error: &DiskError) {
        if error.shortage() == Some(Shortage::Descriptors) {
            for _ in 0..CREATE_DESCRIPTOR_COUNT {
                self.close_oldest();
            }
        }
    }

    /// Caches an open file.
    fn cache(&mut self, group: GroupId, number: u32, file: &File) {
        // Exceed the limit if all files are in use. In-flight operations are bounded separately.
        while self.descriptor_count() >= self.open_max && self.close_oldest() {}
        let segment = Segment {
            file: file.clone(),
            used: self.use_count,
            is_linked: file.link().is_some(),
            is_detached: false,
        };
        self.segments.insert((group, number), segment);
    }

    fn descriptor_count(&self) -> usize {
        let linked = self.segments.values().filter(|it| it.is_linked);
        self.segments.len() + linked.count()
    }

    /// Closes the least recently used idle segment, if any. An in-flight operation holds its file's
    /// lock, so reopening a busy file would block on this process's own lock.
    pub(crate) fn close_oldest(&mut self) -> bool {
        let segments = self.segments.iter();
        let idle =
            segments.filter(|(_, segment)| !segment.file.is_shared() && !segment.is_detached);
        let oldest = idle.min_by_key(|(_, segment)| segment.used);
        let oldest = oldest.map(|(key, _)| *key);
        oldest.is_some_and(|key| self.segments.remove(&key).is_some())
    }

    /// A blocking read for recovery. Check `take_open_error` afterwards.
    pub(crate) fn read(
        &mut self,
        source: Source,
        position: u64,
        size: usize,
    ) -> Result<Bytes, DiskFault> {
        let file = match self.source(source) {
            Ok(file) => file,
            Err(error) => {
                // A file that exists but fails to open must not be treated as missing and
                // recreated.
                let errno = match error {
                    DiskError::Missing { .. } => libc::ENOENT,
                    // Startup fails with this error anyway.
                    _ if error.is_inconclusive() => libc::ENOENT,
                    DiskError::Io { error, .. } => errno_of(error),
                    _ => libc::EIO,
                };
                if error.is_inconclusive() {
                    self.open_error.get_or_insert(error);
                }
                return Err(DiskFault { errno });
            }
        };
        let bytes = match source {
            Source::Segment { group, number } => {
                let own = || self.read_with_spans(&file, (group, number), (position, size));
                self.packs().read((group, number), (position, size), own)
            }
            _ => disk::read(&file, position, size),
        };
        bytes.map_err(|error| DiskFault { errno: errno_of(error) })
    }

    fn read_with_spans(
        &self,
        file: &File,
        segment: (GroupId, u32),
        (position, size): (u64, usize),
    ) -> Result<Bytes, IoError> {
        let own = disk::read(file, position, size)?;
        // Startup reads the header of every segment, and needs no map for that.
        if position + size as u64 <= SECTOR_SIZE as u64 {
            return Ok(own);
        }
        let (disk, mut bytes) = (self.directory.shared(), own.to_vec());
        let spans = self.shared.files.load(&disk, segment);
        match spans.and_then(|it| shared::fill(&disk, &it, (position, size), &mut bytes)) {
            Ok(()) => Ok(bytes.into()),
            Err(DiskError::Io { error, .. }) => Err(error),
            Err(_) => Err(IoError::Device),
        }
    }

    /// Ends recovery. Returns an error opening a file that may be intact. If there is one, discard the recovered state.
    pub(crate) fn take_open_error(&mut self) -> Option<DiskError> {
        self.open_max = SEGMENT_OPEN_MAX;
        self.open_error.take()
    }

    /// Syncs all journal files, blocking. An error names the file that failed.
    pub(crate) fn sync_journal(&self) -> Result<(), (PathBuf, IoError)> {
        for (slot, file) in (0..).zip(&self.journal) {
            rustix::fs::fdatasync(file).map_err(|errno| {
                let path = self.path().join(disk::journal_name(slot));
                (path, IoError::of(Family::File, errno.raw_os_error()))
            })?;
        }
        Ok(())
    }
}

/// Starts the worker for small writes and new segments. Creating a file takes several syncs,
/// usually 0.6 ms but sometimes 20 ms, which would stall the event loop.
fn start_writer(
    directory: Arc<Directory>,
    waker: Waker,
) -> std::io::Result<Worker<Vec<SegmentWrite>, StoredTogether>> {
    // One batch at a time.
    Worker::start("segments", 1, waker, move |writes| directory.store_together(writes))
}

/// Starts the worker for segment rebuilds, which are rare and large.
fn start_rebuilder(
    directory: Arc<Directory>,
    packs: Arc<Packs>,
    shared: Arc<SharedFiles>,
    waker: Waker,
) -> std::io::Result<Worker<RebuildRequest, RebuildDone>> {
    // One step at a time, plus a discard, which the shard does not wait for.
    Worker::start("mender", 2, waker, move |request: RebuildRequest| {
        let RebuildRequest { group, number, step } = request;
        match step {
            RebuildStep::Write { write, position, buffer } => RebuildDone {
                write: Some(write),
                replaced: None,
                result: directory.mend_segment(group, number, position, &buffer),
            },
            RebuildStep::Replace { write, keeps_old } => {
                let result =
                    directory.install_replacement((&packs, &shared), (group, number), keeps_old);
                RebuildDone {
                    write: Some(write),
                    replaced: result.is_ok().then_some((group, number)),
                    result,
                }
            }
            RebuildStep::Discard => RebuildDone {
                write: None,
                replaced: None,
                result: directory.discard_mended(group, number),
            },
        }
    })
}

/// Starts the worker for deletions. Unlinking a large file can take milliseconds.
fn start_remover(
    directory: Arc<Directory>,
    shared: Arc<SharedFiles>,
    waker: Waker,
) -> std::io::Result<Worker<Removal, Removed>> {
    Worker::start("removal", 1, waker, move |(group, below): Removal| {
        let removed = shared
            .release(&directory.shared(), group, below)
            .and_then(|()| directory.remove_segments(group, below));
        if removed.is_ok() && below == u32::MAX {
            shared.forget(group);
        }
        ((group, below), removed)
    })
}

/// The errno to report to recovery.
fn errno_of(error: IoError) -> i32 {
    match error {
        IoError::Other(errno) => errno,
        _ => libc::EIO,
    }
}

#[cfg(test)]
mod tests;
