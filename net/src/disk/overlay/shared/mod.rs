//! Performs the file operations of [`ringwood_core::shared`].

pub(crate) mod workers;

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use ringwood_core::id::GroupId;
use ringwood_core::limits::{JOURNAL_FILE_SIZE, SECTOR_SIZE};
use ringwood_core::pack::Segment;
use ringwood_core::shared::{Found, Name, ReadDisk, SharedFiles, TABLE_COUNT, WriteDisk};
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, SeekFrom};
use rustix::io::Errno;

use super::packs::{ignore_loss, io_error};
use crate::disk::check::open_uncached;
use crate::disk::segments::{MAP_SUFFIX, numbers, relative_path};
use crate::disk::{
    Directory, DiskError, journal_name, log_name, make_blocking, open_directory, spare_name,
    sync_directory, sync_file, write_all,
};
use crate::ring::{AlignedBuffer, File, IoError};

/// The directory of a shard's shared files and their tables.
pub const SHARED_DIRECTORY: &str = "shared";

const SHARED_SUFFIX: &str = ".journal";
const TABLE_SUFFIX: &str = ".table";

const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

/// A file's path, relative to its shard's directory.
#[must_use]
pub fn shared_path(name: Name) -> String {
    match name {
        Name::Shared(file) => format!("{SHARED_DIRECTORY}/{file:012}{SHARED_SUFFIX}"),
        Name::Table(file) => format!("{SHARED_DIRECTORY}/{file:012}{TABLE_SUFFIX}"),
        Name::Segment((group, number)) => relative_path(group, number, ""),
        Name::Map((group, number)) => relative_path(group, number, MAP_SUFFIX),
    }
}

/// Reads a shard's directory, for a node and for the offline tools. It takes no lock.
#[derive(Clone, Debug)]
pub struct SharedReader(pub PathBuf);

impl SharedReader {
    /// Reads the newest tables.
    ///
    /// # Errors
    /// If a table that may be intact cannot be read.
    pub fn open(&self) -> Result<SharedFiles, DiskError> {
        SharedFiles::open(self, TABLE_COUNT)
    }

    fn numbers<T: Ord + std::str::FromStr>(
        &self,
        directory: &str,
        (prefix, suffix): (&str, &str),
    ) -> Result<Vec<T>, DiskError> {
        let path = self.0.join(directory);
        match open_directory(&path) {
            Err(DiskError::Missing { .. }) => Ok(Vec::new()),
            opened => numbers(&opened?, &path, prefix, suffix),
        }
    }
}

fn read_error(path: &Path) -> impl Fn(io::Error) -> DiskError {
    |error| DiskError::Io { doing: "reading", path: path.to_owned(), error: io_error(&error) }
}

impl ReadDisk for SharedReader {
    type Error = DiskError;

    fn shared_files(&self) -> Result<Vec<u64>, DiskError> {
        let mut files = self.numbers(SHARED_DIRECTORY, ("", SHARED_SUFFIX))?;
        files.extend(self.numbers::<u64>(SHARED_DIRECTORY, ("", TABLE_SUFFIX))?);
        Ok(files)
    }

    fn groups(&self) -> Result<Vec<GroupId>, DiskError> {
        let numbers = self.numbers(".", ("log-", ""))?;
        Ok(numbers.into_iter().map(GroupId).collect())
    }

    fn maps(&self, group: GroupId) -> Result<Vec<u32>, DiskError> {
        self.numbers(&log_name(group), ("segment-", MAP_SUFFIX))
    }

    fn size(&self, name: Name) -> Result<Option<u64>, DiskError> {
        let path = self.0.join(shared_path(name));
        match path.metadata() {
            Ok(found) if matches!(name, Name::Shared(_)) => Ok(Some(512 * found.blocks())),
            Ok(found) => Ok(Some(found.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            // The file may exist, so it counts as corrupt.
            Err(error) => ignore_loss(error).map(|()| Some(0)).map_err(read_error(&path)),
        }
    }

    fn read(&self, name: Name, position: u64, target: &mut [u8]) -> Result<Found, DiskError> {
        let path = self.0.join(shared_path(name));
        let lost = |error| ignore_loss(error).map_err(read_error(&path));
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match rustix::fs::open(&path, flags, Mode::empty()).map_err(io::Error::from) {
            Ok(fd) => std::fs::File::from(fd),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Found::Missing),
            Err(error) => return lost(error).map(|()| Found::Damaged),
        };
        let mut found = Found::Whole;
        if file.read_exact_at(target, position).is_err() {
            let positions = (position..).step_by(SECTOR_SIZE);
            for (sector, at) in target.chunks_mut(SECTOR_SIZE).zip(positions) {
                if let Err(error) = file.read_exact_at(sector, at) {
                    lost(error)?;
                    found = Found::Damaged;
                }
            }
        }
        Ok(found)
    }

    fn has_data(&self, segment: Segment, range: Range<u64>) -> Result<bool, DiskError> {
        let path = self.0.join(shared_path(Name::Segment(segment)));
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(&path, flags, Mode::empty());
        match file.and_then(|file| rustix::fs::seek(file, SeekFrom::Data(range.start))) {
            Ok(position) => Ok(position < range.end),
            Err(Errno::NXIO) => Ok(false),
            Err(errno) => Err(DiskError::io("reading", &path)(errno)),
        }
    }

    fn uncache(&self, name: Name) {
        let _ = open_uncached(&self.0.join(shared_path(name)));
    }
}

/// Changes the files of a locked directory.
#[derive(Debug)]
pub struct SharedWriter<'a> {
    directory: &'a Directory,
    reader: SharedReader,
}

impl Directory {
    /// Access to the shard's shared files, tables and maps.
    #[must_use]
    pub fn shared(&self) -> SharedWriter<'_> {
        SharedWriter { directory: self, reader: SharedReader(self.path.clone()) }
    }

    /// Opens a shared file for the event loop's reads; `None` if it is deleted or lost.
    pub(crate) fn open_shared(&self, file: u64) -> Result<Option<File>, IoError> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | self.access.flags();
        let opened = self.open_at(&shared_path(Name::Shared(file)), flags);
        match opened.and_then(make_blocking) {
            Ok(fd) => Ok(Some(fd.into())),
            Err(errno) => ignore_loss(errno.into()).map(|()| None).map_err(|it| io_error(&it)),
        }
    }
}

impl SharedWriter<'_> {
    /// The file is not locked, since the event loop may have it open.
    fn open(&self, name: &str, flags: OFlags) -> Result<(File, PathBuf), DiskError> {
        let path = self.directory.path.join(name);
        let opened = self.directory.open_at(name, flags | OFlags::NONBLOCK);
        let file = opened.map_err(DiskError::io("opening", &path))?.into();
        Ok((file, path))
    }
}

impl ReadDisk for SharedWriter<'_> {
    type Error = DiskError;

    fn shared_files(&self) -> Result<Vec<u64>, DiskError> {
        self.reader.shared_files()
    }

    fn groups(&self) -> Result<Vec<GroupId>, DiskError> {
        self.reader.groups()
    }

    fn maps(&self, group: GroupId) -> Result<Vec<u32>, DiskError> {
        self.reader.maps(group)
    }

    fn size(&self, name: Name) -> Result<Option<u64>, DiskError> {
        self.reader.size(name)
    }

    fn read(&self, name: Name, position: u64, target: &mut [u8]) -> Result<Found, DiskError> {
        self.reader.read(name, position, target)
    }

    fn has_data(&self, segment: Segment, range: Range<u64>) -> Result<bool, DiskError> {
        self.reader.has_data(segment, range)
    }

    fn uncache(&self, name: Name) {
        self.reader.uncache(name);
    }
}

impl WriteDisk for SharedWriter<'_> {
    fn is_transient(error: &DiskError) -> bool {
        error.is_inconclusive()
    }

    fn link(&mut self, slot: u32, file: u64) -> Result<(), DiskError> {
        let root = self.directory;
        root.allocate_spare(slot)?;
        // Without holes, a trim could not free a full disk. This one is beyond the end of the file.
        let (spare, path) = self.open(&spare_name(slot), OFlags::WRONLY)?;
        rustix::fs::fallocate(&spare, PUNCH, JOURNAL_FILE_SIZE, SECTOR_SIZE as u64)
            .map_err(DiskError::io("punching a hole in", &path))?;
        let shared = root.child(SHARED_DIRECTORY)?;
        let (journal, path) = self.open(&journal_name(slot), OFlags::RDONLY)?;
        sync_directory(&root.fd, &root.path)?;
        let (old, new) = (journal_name(slot), shared_path(Name::Shared(file)));
        rustix::fs::linkat(&root.fd, old, &root.fd, new, AtFlags::empty())
            .map_err(DiskError::io("linking", &path))?;
        // Makes the link count durable.
        sync_file(&journal, &path)?;
        sync_directory(&shared.fd, &shared.path)
    }

    fn put(&mut self, name: Name, bytes: &[u8]) -> Result<(), DiskError> {
        let path = shared_path(name);
        let (directory, file_name) = path.split_once('/').expect("it is in a subdirectory");
        let directory = self.directory.child(directory)?;
        if !matches!(name, Name::Table(file) if self.size(Name::Shared(file))?.is_none()) {
            return directory.replace_small(file_name, bytes);
        }
        // A torn table has no shared file yet, and is deleted. Nothing would find a temporary file.
        let (file, path) = self.open(&path, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        write_all(&file, bytes, 0, &path)?;
        sync_file(&file, &path)?;
        sync_directory(&directory.fd, &directory.path)
    }

    fn write(&mut self, segment: Segment, position: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let flags = OFlags::WRONLY | self.directory.access.flags();
        let (file, path) = self.open(&shared_path(Name::Segment(segment)), flags)?;
        let mut buffer = AlignedBuffer::zeroed(bytes.len());
        buffer.as_mut_slice().copy_from_slice(bytes);
        write_all(&file, buffer.as_slice(), position, &path)?;
        sync_file(&file, &path)
    }

    fn delete(&mut self, name: Name) -> Result<(), DiskError> {
        if let Name::Shared(file) = name {
            self.directory.keep_if_returned(file)?;
        }
        // Open first, so that a lack of descriptors cannot prevent the sync after unlinking.
        let shared = self.directory.child(SHARED_DIRECTORY)?;
        self.directory.unlink(&shared_path(name))?;
        sync_directory(&shared.fd, &shared.path)
    }

    fn punch(&mut self, file: u64, holes: &[Range<u64>]) -> Result<(), DiskError> {
        self.directory.keep_if_returned(file)?;
        let (file, path) = self.open(&shared_path(Name::Shared(file)), OFlags::WRONLY)?;
        let failed = || DiskError::io("freeing unused parts of", &path);
        if rustix::fs::fstat(&file).map_err(failed())?.st_nlink == 1 {
            for hole in holes {
                rustix::fs::fallocate(&file, PUNCH, hole.start, hole.end - hole.start)
                    .map_err(failed())?;
            }
        }
        Ok(())
    }
}
