//! Properties of file systems: which are refused, which get a warning, and which can be synced as a
//! whole.

use std::os::fd::OwnedFd;
use std::path::Path;

use ringwood_core::limits::{JOURNAL_FILE_SIZE, SECTOR_SIZE};
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, StatxFlags};
use rustix::io::Errno;

use super::{DiskError, open_directory};
use crate::ring::File;

// Values of `f_type`, see statfs(2).
const EXT4: i64 = 0xef53;
const XFS: i64 = 0x5846_5342;
const BTRFS: i64 = 0x9123_683e;
const ZFS: i64 = 0x2fc1_2fc1;
const BCACHEFS: i64 = 0xca45_1a4e;
const OVERLAYFS: i64 = 0x794c_7630;

/// A risk of running a node on a file system that is not refused.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StorageWarning {
    /// What can go wrong.
    pub cause: String,
    /// What the operator can do.
    pub fix: &'static str,
}

/// The risk of keeping a node's data in `path`, if one is known.
#[must_use]
pub fn storage_warning(path: &Path) -> Option<StorageWarning> {
    let fd = open_directory(path).ok()?;
    let space = rustix::fs::fstatvfs(&fd).ok()?;
    let copy_on_write = |name| {
        (
            format!(
                "{name}, which is copy-on-write: the journal's space is not reserved, so a full \
                 disk stops the node"
            ),
            "use ext4 or xfs, or never let this file system fill up",
        )
    };
    let (what, fix) = match kind_of(&fd, path).ok()? {
        BTRFS => copy_on_write("btrfs"),
        ZFS => copy_on_write("zfs"),
        BCACHEFS => copy_on_write("bcachefs"),
        // The upper layer's file system is not visible from inside a container.
        OVERLAYFS => (
            "overlayfs, whose writable layer may be in memory or be deleted with its container: \
             acknowledged records can be lost"
                .to_owned(),
            "mount a volume on ext4 or xfs there",
        ),
        // `reserve` may have failed.
        _ if space.f_bavail.saturating_mul(space.f_frsize) < JOURNAL_FILE_SIZE => (
            "a nearly full file system: if the directory was copied, the journal's space may not be \
             reserved, and a full disk then stops the node"
                .to_owned(),
            "free space, then restart the node",
        ),
        _ => return None,
    };
    let cause = format!("{} is on {what}", path.display());
    Some(StorageWarning { cause, fix })
}

/// Gives a file blocks of its own, so that overwriting it needs no free space. After `cp -a` it may
/// share them with the copy (xfs) or be sparse. Failures are ignored: a node must start on a full disk.
pub(super) fn reserve(file: &File) {
    let Ok(size) = super::size(file) else { return };
    let allocate = |mode| rustix::fs::fallocate(file, mode | FallocateFlags::KEEP_SIZE, 0, size);
    if allocate(FallocateFlags::UNSHARE_RANGE) == Err(Errno::OPNOTSUPP) {
        let _ = allocate(FallocateFlags::empty());
    }
}

/// Allocates space beyond a file's end, if there is any.
pub(super) fn reserve_growth(file: &File, growth: u64) {
    if let Ok(size) = super::size(file) {
        let _ = rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, size, growth);
    }
}

/// Rejects in-memory file systems, which may accept O_DIRECT but are not durable.
pub(super) fn refuse_volatile(fd: &OwnedFd, path: &Path) -> Result<(), DiskError> {
    const TMPFS: i64 = 0x0102_1994;
    const RAMFS: i64 = 0x8584_58f6;
    let kind = match kind_of(fd, path)? {
        TMPFS => "tmpfs",
        RAMFS => "ramfs",
        _ => return Ok(()),
    };
    Err(DiskError::Volatile { path: path.to_owned(), kind })
}

/// Whether `syncfs` makes all data and directory entries durable. Some file systems, such as FUSE,
/// ignore it.
pub(super) fn syncs_as_a_whole(fd: &OwnedFd, path: &Path) -> Result<bool, DiskError> {
    Ok(matches!(kind_of(fd, path)?, EXT4 | XFS))
}

fn kind_of(fd: &OwnedFd, path: &Path) -> Result<i64, DiskError> {
    let at = rustix::fs::fstatfs(fd).map_err(DiskError::io("querying the file system of", path))?;
    #[allow(clippy::unnecessary_cast)] // Its type differs between machines.
    Ok(at.f_type as i64)
}

/// Whether direct I/O works here in units of a sector.
pub(super) fn check_direct(fd: &OwnedFd, path: &Path) -> Result<(), DiskError> {
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    match rustix::fs::openat(fd, "lock", flags, Mode::empty()) {
        Ok(_) => {}
        Err(Errno::INVAL) => {
            return Err(DiskError::NotDirect { path: path.to_owned() });
        }
        Err(errno) => return Err(DiskError::io("opening", path)(errno)),
    }
    let asked = rustix::fs::statx(fd, "lock", AtFlags::empty(), StatxFlags::DIOALIGN);
    let at = asked.map_err(DiskError::io("reading metadata of", path))?;
    if at.stx_mask & StatxFlags::DIOALIGN.bits() == 0 {
        // Older kernels and file systems do not report alignment. Calibration will test it.
        return Ok(());
    }
    let size = at.stx_dio_offset_align.max(at.stx_dio_mem_align);
    if at.stx_dio_offset_align == 0 {
        return Err(DiskError::NotDirect { path: path.to_owned() });
    }
    if !(SECTOR_SIZE as u64).is_multiple_of(u64::from(size)) {
        return Err(DiskError::Coarse { path: path.to_owned(), size });
    }
    Ok(())
}

/// The available and total bytes of a directory's file system, unless it does not report them.
pub(crate) fn disk_space(dir: &Path) -> Option<(u64, u64)> {
    let it = rustix::fs::statvfs(dir).ok().filter(|it| it.f_blocks > 0)?;
    Some((it.f_bavail * it.f_frsize, it.f_blocks * it.f_frsize))
}
