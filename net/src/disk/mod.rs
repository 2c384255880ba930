//! A node's data directory: its lock, journal files and segments.
//!
//! [`Directory`] calls block, so they run at startup or on worker threads. The append path uses
//! [`Ring`](crate::ring::Ring). File formats are in `ringwood_core::log`.
//!
//! ```text
//!   <directory>/lock                         held by the one process that may write here
//!               journal-0 .. journal-N       full size, every byte written once, then overwritten
//!               journal.persist          two sectors: how far the journal was durable
//!               pins                     two sectors: starts of this node, and of the others
//!               log-<group>/segment-<8 digits>
//!               log-<group>/segment-<8 digits>.map       which of its blocks are in shared files
//!               log-<group>/segment-<8 digits>.journal   a journal file that an earlier release has linked
//!               shared/<12 digits>.journal   a former journal file with blocks of many logs
//!               shared/<12 digits>.table     whose blocks those are
//!               packs/pack-<12 digits>       small segment writes of many logs
//!               set-aside/                   what recoveries and incomplete repairs have replaced, and unmerged packs
//! ```
//!
//! Opening a missing journal or segment is an error, so a wiped or swapped disk is never taken for
//! a new one. New files and their directory entries are synced before the call returns.

mod batch;
mod calibration;
pub(crate) mod check;
mod error;
mod evidence;
pub(super) mod file_read;
mod file_system;
pub(super) mod files;
mod lock;
pub(super) mod overlay;
pub(crate) mod owner;
pub(super) mod read_retry;
mod reclaim;
mod replace;
mod segments;
pub(crate) mod set_aside;
pub(super) mod sharer;
mod split_read;

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::persist::PERSIST_FILE_SIZE;
use ringwood_core::log::pins::{PINS_FILE_SIZE, PINS_FILE_SIZE_MAX};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, RenameFlags};
use rustix::io::Errno;

use crate::ring::{AlignedBuffer, Family, File, IoBackend, IoError};
use file_system::{check_direct, refuse_volatile, reserve, reserve_growth};
use lock::{lock, lock_file};
use owner::Owner;

pub use batch::{SegmentStored, SegmentWrite, StoredTogether};
pub use calibration::Calibration;
pub use error::DiskError;
pub(crate) use file_system::disk_space;
pub use file_system::{StorageWarning, storage_warning};
pub use overlay::link::{LINK_SUFFIX, spare_name};
pub use overlay::packs::{PACKS_DIRECTORY, PackIndex, Packed, Packs};
pub use overlay::shared::{SHARED_DIRECTORY, SharedReader, SharedWriter, shared_path};
pub use segments::{log_name, segment_name};
pub use set_aside::node::SetAsidePlace;
pub use set_aside::{SET_ASIDE_DIRECTORY, mark_set_aside, set_aside_segments};

/// How files are opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// Direct I/O: no extra copy, and no stale cached pages after a failed sync. Required in
    /// production.
    #[default]
    Direct,
    /// Uses the page cache, on any file system. The on-disk state is unknown after a failed sync.
    BufferedForDevelopmentOnly,
}

impl Access {
    fn flags(self) -> OFlags {
        match self {
            Self::Direct => OFlags::DIRECT,
            Self::BufferedForDevelopmentOnly => OFlags::empty(),
        }
    }
}

/// File system space, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free for this process.
    pub free_size: u64,
    /// Total capacity.
    pub total_size: u64,
}

/// A locked directory. The lock lasts until it and every `child` are dropped.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    fd: OwnedFd,
    lock: Arc<lock::Lock>,
    access: Access,
    owner: Owner,
}

/// Zeroes written at a time when a journal file is filled.
const FILL_SIZE: usize = 1 << 20;

/// Name of the file of peer identities; see `ringwood_core::log::pins`.
pub const PINS_FILE: &str = "pins";

/// Name of the durable-LSN marker; see `ringwood_core::log::persist`.
pub const PERSIST_FILE: &str = "journal.persist";

const PRIVATE: Mode = Mode::from_raw_mode(0o600);
const PRIVATE_DIRECTORY: Mode = Mode::from_raw_mode(0o700);

impl Directory {
    /// Opens a directory, creating it durably if needed. Its parent must exist.
    ///
    /// # Errors
    /// As for `open`.
    pub fn create(path: &Path, access: Access) -> Result<Self, DiskError> {
        let parent = match path.parent() {
            Some(parent) if parent != Path::new("") => parent,
            _ => Path::new("."),
        };
        match rustix::fs::mkdir(path, PRIVATE_DIRECTORY) {
            Ok(()) => sync_directory(&open_directory(parent)?, parent)?,
            Err(Errno::EXIST) => {}
            Err(errno) => return Err(DiskError::io("creating", path)(errno)),
        }
        Self::open(path, access)
    }

    /// Locks a directory and checks that its file system is suitable.
    ///
    /// # Errors
    /// `Missing`, `Locked`, `Volatile`, `NotDirect`, `Coarse`, `Io`.
    pub fn open(path: &Path, access: Access) -> Result<Self, DiskError> {
        let fd = open_directory(path)?;
        if access == Access::Direct {
            refuse_volatile(&fd, path)?;
        }
        let owner = Owner::of(&fd);
        let lock = Arc::new(lock(&fd, path, owner)?);
        if access == Access::Direct {
            check_direct(&fd, path)?;
        }
        Ok(Self { path: path.to_owned(), fd, lock, access, owner })
    }

    /// Opens or creates a subdirectory, under the same lock.
    ///
    /// # Errors
    /// `Io`.
    pub fn child(&self, name: &str) -> Result<Self, DiskError> {
        let (child, is_new) = self.make_child(name)?;
        if is_new {
            sync_directory(&self.fd, &self.path)
                .map_err(|error| self.undo_create(name, AtFlags::REMOVEDIR, error))?;
        }
        Ok(child)
    }

    /// Another handle to this directory, under the same lock.
    pub(crate) fn duplicate(&self) -> Result<Self, DiskError> {
        Ok(Self {
            fd: open_directory(&self.path)?,
            path: self.path.clone(),
            lock: Arc::clone(&self.lock),
            ..*self
        })
    }

    /// Like `child`, without the sync. Also returns whether the directory is new.
    fn make_child(&self, name: &str) -> Result<(Self, bool), DiskError> {
        assert!(
            !name.contains('/') && name != "." && name != "..",
            "a subdirectory's name has no separator"
        );
        let path = self.path.join(name);
        let is_new = match rustix::fs::mkdirat(&self.fd, name, PRIVATE_DIRECTORY) {
            Ok(()) => true,
            Err(Errno::EXIST) => false,
            Err(errno) => return Err(DiskError::io("creating", &path)(errno)),
        };
        let child = Self {
            fd: open_directory(&path)?,
            path,
            lock: Arc::clone(&self.lock),
            access: self.access,
            owner: self.owner,
        };
        if is_new {
            // Unlike `child.fd`, this cannot have followed a symbolic link.
            self.open_at(name, OFlags::DIRECTORY)
                .and_then(|fd| self.owner.assign(fd))
                .map_err(DiskError::io("setting the owner of", &child.path))?;
        }
        Ok((child, is_new))
    }

    /// The directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// How its files are opened.
    #[must_use]
    pub fn access(&self) -> Access {
        self.access
    }

    /// The file system's current space.
    ///
    /// # Errors
    /// `Io`.
    pub fn space(&self) -> Result<Space, DiskError> {
        let at = rustix::fs::fstatvfs(&self.fd)
            .map_err(DiskError::io("querying the file system of", &self.path))?;
        Ok(Space { free_size: at.f_bavail * at.f_frsize, total_size: at.f_blocks * at.f_frsize })
    }

    /// Creates any missing journal files. Each is zero-filled, so that later writes change no
    /// metadata, and then renamed into place, so that a partial file is never used.
    ///
    /// # Errors
    /// `Size` if an existing file has another size; `Io`.
    pub fn create_journal(&self, count: u32, size: u64) -> Result<(), DiskError> {
        assert!(size > 0 && size.is_multiple_of(FILL_SIZE as u64), "whole steps of {FILL_SIZE}");
        for slot in 0..count {
            let name = journal_name(slot);
            match self.check_size(&name, size) {
                Err(DiskError::Missing { .. }) => self.create_filled(&name, size)?,
                other => other?,
            }
        }
        Ok(())
    }

    /// Opens the journal files 0 to `count`, in order.
    ///
    /// # Errors
    /// `Missing`, `Size`, `Io`.
    pub fn open_journal(&self, count: u32, size: u64) -> Result<Vec<File>, DiskError> {
        let open = |slot| {
            let name = journal_name(slot);
            self.extend_if_shared(&name, size)?;
            self.check_size(&name, size)?;
            self.open_file(&name, OFlags::RDWR).inspect(reserve)
        };
        (0..count).map(open).collect()
    }

    /// Opens the pins file, creating it if it is missing.
    ///
    /// # Errors
    /// `Size`, `Io`.
    pub fn open_pins(&self) -> Result<File, DiskError> {
        let size = PINS_FILE_SIZE as u64;
        match self.check_size(PINS_FILE, size) {
            Err(DiskError::Missing { .. }) => self.create_filled(PINS_FILE, size)?,
            // It has overflow pages.
            Err(DiskError::Size { found, .. })
                if (size..=PINS_FILE_SIZE_MAX as u64).contains(&found) => {}
            other => other?,
        }
        let file = self.open_pair(PINS_FILE)?;
        // A node with a full disk must be able to meet the node that replaces it.
        reserve_growth(&file, 2 * size);
        Ok(file)
    }

    /// Whether a node has ever started here. A start is recorded in the pins file before anything
    /// is sent.
    ///
    /// # Errors
    /// `Size`, `Io`.
    pub fn has_started(&self) -> Result<bool, DiskError> {
        match self.read_small(PINS_FILE, PINS_FILE_SIZE_MAX) {
            Ok(bytes) => Ok(bytes.iter().any(|byte| *byte != 0)),
            Err(DiskError::Missing { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Opens the durable-LSN marker. It is only a lower bound, so it is recreated if it is missing
    /// or has the wrong size.
    ///
    /// # Errors
    /// `Io`.
    pub fn open_persist(&self) -> Result<File, DiskError> {
        let size = PERSIST_FILE_SIZE as u64;
        match self.check_size(PERSIST_FILE, size) {
            Err(DiskError::Missing { .. }) => self.create_filled(PERSIST_FILE, size)?,
            Err(DiskError::Size { .. }) => {
                let path = self.path.join(PERSIST_FILE);
                rustix::fs::unlinkat(&self.fd, PERSIST_FILE, AtFlags::empty())
                    .map_err(DiskError::io("removing", &path))?;
                self.create_filled(PERSIST_FILE, size)?;
            }
            other => other?,
        }
        self.open_pair(PERSIST_FILE)
    }

    /// Opens and syncs a sector pair. A killed process's last write may not be durable, so without
    /// the sync a power failure while writing the other sector could lose both.
    fn open_pair(&self, name: &str) -> Result<File, DiskError> {
        let file = self.open_file(name, OFlags::RDWR)?;
        reserve(&file);
        let path = self.path.join(name);
        rustix::fs::fdatasync(&file).map_err(DiskError::io("syncing", &path))?;
        Ok(file)
    }

    /// Removes a new entry that could not be synced, which a retry would otherwise assume durable.
    fn undo_create(&self, name: &str, flags: AtFlags, error: DiskError) -> DiskError {
        match rustix::fs::unlinkat(&self.fd, name, flags) {
            Ok(()) => error,
            // The entry remains, so return an error that is not retried.
            Err(_) => DiskError::Io {
                doing: "removing",
                path: self.path.join(name),
                error: IoError::Device,
            },
        }
    }

    /// Replaces a small file atomically and durably.
    ///
    /// # Errors
    /// `Io`.
    pub fn replace_small(&self, name: &str, contents: &[u8]) -> Result<(), DiskError> {
        let path = self.path.join(name);
        let temporary = format!("{name}.new");
        let make = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC;
        let file = self.open_at(&temporary, make).map_err(DiskError::io("creating", &path))?;
        write_all(&file, contents, 0, &path)?;
        rustix::fs::fsync(&file).map_err(DiskError::io("syncing", &path))?;
        rustix::fs::renameat(&self.fd, &temporary, &self.fd, name)
            .map_err(DiskError::io("renaming", &path))?;
        sync_directory(&self.fd, &self.path)
    }

    /// A small file's contents, up to `size_max` bytes.
    ///
    /// # Errors
    /// `Missing`, `Io`; `Size` where it is larger.
    pub fn read_small(&self, name: &str, size_max: usize) -> Result<Vec<u8>, DiskError> {
        let path = self.path.join(name);
        let file = rustix::fs::openat(&self.fd, name, OFlags::CLOEXEC, Mode::empty())
            .map_err(DiskError::io("opening", &path))?;
        // One extra byte detects an oversized file.
        let mut contents = vec![0; size_max + 1];
        let mut done = 0;
        loop {
            let count = rustix::io::pread(&file, &mut contents[done..], done as u64)
                .map_err(DiskError::io("reading", &path))?;
            done += count;
            if done > size_max {
                let expected = size_max as u64;
                return Err(DiskError::Size { path, found: done as u64, expected });
            }
            if count == 0 {
                contents.truncate(done);
                return Ok(contents);
            }
        }
    }

    /// Measures the durable write modes and chooses one. Takes tens of milliseconds and 256 KiB of
    /// temporary space; on a full disk it returns a default.
    ///
    /// # Errors
    /// `Io`, `Ring`.
    pub fn calibrate(&self) -> Result<Calibration, DiskError> {
        self.calibrate_on(IoBackend::Auto)
    }

    pub(crate) fn calibrate_on(&self, backend: IoBackend) -> Result<Calibration, DiskError> {
        match self.measure(backend) {
            // A node must start on a full disk.
            Err(error) if error.is_full() => Ok(Calibration::unmeasured(&self.fd)),
            measured => measured,
        }
    }

    fn measure(&self, backend: IoBackend) -> Result<Calibration, DiskError> {
        let name = "calibration";
        // A leftover of a start that was interrupted.
        let _ = rustix::fs::unlinkat(&self.fd, name, AtFlags::empty());
        let path = self.path.join(name);
        let make = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        let file = self.open_file(name, make)?;
        // Unlink now, so that the file disappears however this call ends.
        rustix::fs::unlinkat(&self.fd, name, AtFlags::empty())
            .map_err(DiskError::io("removing", &path))?;
        fill(&file, &path, calibration::SCRATCH_SIZE)?;
        calibration::measure(&file, &path, backend)
    }

    fn check_size(&self, name: &str, expected: u64) -> Result<(), DiskError> {
        let path = self.path.join(name);
        let at = rustix::fs::statat(&self.fd, name, AtFlags::empty())
            .map_err(DiskError::io("reading metadata of", &path))?;
        let found = u64::try_from(at.st_size).unwrap_or(0);
        if found == expected { Ok(()) } else { Err(DiskError::Size { path, found, expected }) }
    }

    fn create_filled(&self, name: &str, size: u64) -> Result<(), DiskError> {
        let temporary = format!("{name}.new");
        let path = self.path.join(&temporary);
        let make = OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC;
        let file = self.open_file(&temporary, make)?;
        let filled = fill(&file, &path, size);
        if filled.is_err() {
            // Release the space, since the disk may be full.
            let _ = rustix::fs::unlinkat(&self.fd, &temporary, AtFlags::empty());
        }
        filled?;
        let only_new = RenameFlags::NOREPLACE;
        rustix::fs::renameat_with(&self.fd, &temporary, &self.fd, name, only_new)
            .map_err(DiskError::io("renaming", &path))?;
        sync_directory(&self.fd, &self.path)
    }

    /// Opens a file. One that is created belongs to the owner of the node's other files.
    fn open_at(&self, name: &str, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let fd = rustix::fs::openat(&self.fd, name, flags, PRIVATE)?;
        if flags.contains(OFlags::CREATE) {
            self.owner.assign(&fd)?;
        }
        Ok(fd)
    }

    fn open_file(&self, name: &str, flags: OFlags) -> Result<File, DiskError> {
        let path = self.path.join(name);
        let fd = self
            .open_at(name, flags | self.access.flags())
            .map_err(DiskError::io("opening", &path))?;
        lock_file(&fd, &path).map_err(|error| match flags.contains(OFlags::EXCL) {
            true => self.undo_create(name, AtFlags::empty(), error),
            false => error,
        })?;
        Ok(File::from(fd))
    }
}

/// A blocking read of `size` bytes, or fewer at the end of the file.
///
/// # Errors
/// `IoError`.
///
/// # Panics
/// If `size` is 0, or the file is direct and `position` is not sector-aligned.
pub fn read(file: &File, position: u64, size: usize) -> Result<Bytes, IoError> {
    overlay::link::read_through_link(file, position, size)
}

fn read_plain(file: &File, position: u64, size: usize) -> Result<Bytes, IoError> {
    assert!(!file.is_direct() || position.is_multiple_of(SECTOR_SIZE as u64));
    assert!(size > 0, "a read is not empty");
    // Not an `AlignedBuffer`: glibc maps new pages for each large aligned allocation, so reading the
    // journal at startup would fault in all of its 256 MiB.
    let whole = size.next_multiple_of(SECTOR_SIZE);
    let mut buffer = vec![0; whole + SECTOR_SIZE];
    let start = buffer.as_ptr().addr().wrapping_neg() % SECTOR_SIZE;
    let mut done = 0;
    while done < size {
        let space = &mut buffer[start + done..start + whole];
        match rustix::io::pread(file, space, position + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(Errno::INTR) => {}
            Err(errno) => return Err(IoError::of(Family::File, errno.raw_os_error())),
        }
        // A direct read that stops within a sector has reached the end of the file.
        if file.is_direct() && !done.is_multiple_of(SECTOR_SIZE) {
            break;
        }
    }
    Ok(Bytes::from(buffer).slice(start..start + done.min(size)))
}

/// The size of a file in bytes.
///
/// # Errors
/// `IoError`.
pub fn size(file: &File) -> Result<u64, IoError> {
    let at =
        rustix::fs::fstat(file).map_err(|errno| IoError::of(Family::File, errno.raw_os_error()))?;
    Ok(u64::try_from(at.st_size).unwrap_or(0))
}

/// Name of a journal's file in its directory.
#[must_use]
pub fn journal_name(slot: u32) -> String {
    format!("journal-{slot}")
}

fn open_directory(path: &Path) -> Result<OwnedFd, DiskError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::openat(CWD, path, flags, Mode::empty()).map_err(DiskError::io("opening", path))
}

/// Clears `O_NONBLOCK`, which keeps an open from waiting on a FIFO. With it, io_uring fails a read that
/// must wait on some file systems.
fn make_blocking(fd: OwnedFd) -> rustix::io::Result<OwnedFd> {
    let flags = rustix::fs::fcntl_getfl(&fd)?;
    rustix::fs::fcntl_setfl(&fd, flags - OFlags::NONBLOCK)?;
    Ok(fd)
}

fn sync_directory(fd: &OwnedFd, path: &Path) -> Result<(), DiskError> {
    rustix::fs::fsync(fd).map_err(DiskError::io("syncing", path))
}

fn sync_file(file: &File, path: &Path) -> Result<(), DiskError> {
    rustix::fs::fsync(file).map_err(DiskError::io("syncing", path))
}

pub(crate) fn write_all(
    file: &impl AsFd,
    bytes: &[u8],
    position: u64,
    path: &Path,
) -> Result<(), DiskError> {
    let mut done = 0;
    while done < bytes.len() {
        done += rustix::io::pwrite(file, &bytes[done..], position + done as u64)
            .map_err(DiskError::io("writing", path))?;
    }
    Ok(())
}

/// Preallocates, zero-fills and syncs a file.
fn fill(file: &File, path: &Path, size: u64) -> Result<(), DiskError> {
    let mode = rustix::fs::FallocateFlags::empty();
    match rustix::fs::fallocate(file, mode, 0, size) {
        // Without preallocation the writes allocate the blocks, possibly fragmented.
        Ok(()) | Err(Errno::OPNOTSUPP) => {}
        Err(errno) => return Err(DiskError::io("preallocating", path)(errno)),
    }
    let zeros = AlignedBuffer::zeroed(FILL_SIZE);
    let mut done = 0;
    while done < size {
        let step = usize::try_from(size - done).unwrap_or(FILL_SIZE).min(FILL_SIZE);
        let count = rustix::io::pwrite(file, &zeros.as_slice()[..step], done)
            .map_err(DiskError::io("filling", path))?;
        assert!(count.is_multiple_of(SECTOR_SIZE) || !file.is_direct(), "a torn direct write");
        done += count as u64;
    }
    sync_file(file, path)
}

#[cfg(test)]
mod tests;
