//! Locks that give one process exclusive use of a directory and its files.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;

use super::{DiskError, Owner, PRIVATE};

/// How long to wait for a killed process's writes. Disks can stall for seconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// A directory's lock.
#[derive(Debug)]
pub(super) struct Lock(OwnedFd);

impl Drop for Lock {
    /// Closing is not enough, because a child process has a copy of the descriptor until its `exec`.
    fn drop(&mut self) {
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

/// Locks the directory and writes this process's id to the lock file.
pub(super) fn lock(fd: &OwnedFd, path: &Path, owner: Owner) -> Result<Lock, DiskError> {
    let lock_path = path.join("lock");
    let failed = |doing| DiskError::io(doing, &lock_path);
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let lock = rustix::fs::openat(fd, "lock", flags, PRIVATE)
        .map_err(DiskError::io("opening", &lock_path))?;
    owner.assign(&lock).map_err(failed("setting the owner of"))?;
    match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            let holder = read_holder(&lock);
            return Err(DiskError::Locked { path: path.to_owned(), holder });
        }
        Err(errno) => return Err(failed("locking")(errno)),
    }
    let lock = Lock(lock);
    // The id is only for error messages; `flock` provides the exclusion.
    rustix::fs::ftruncate(&lock.0, 0).map_err(failed("writing"))?;
    let number = format!("{}\n", std::process::id());
    match rustix::io::pwrite(&lock.0, number.as_bytes(), 0) {
        // A node must start on a full disk.
        Ok(_) | Err(Errno::NOSPC | Errno::DQUOT) => Ok(lock),
        Err(errno) => Err(failed("writing")(errno)),
    }
}

fn read_holder(lock: &OwnedFd) -> Option<u32> {
    let mut text = [0; 16];
    let size = rustix::io::pread(lock, &mut text[..], 0).ok()?;
    std::str::from_utf8(&text[..size]).ok()?.trim().parse().ok()
}

/// Locks a file, waiting for an earlier process's writes to finish.
///
/// A killed process's direct writes can land after its directory lock is released, changing data
/// that recovery has read or rewritten. Each write keeps its open file, and so that file's lock,
/// until it completes.
pub(super) fn lock_file(fd: &OwnedFd, path: &Path) -> Result<(), DiskError> {
    let begun = Instant::now();
    loop {
        match rustix::fs::flock(fd, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(()),
            Err(Errno::WOULDBLOCK) if begun.elapsed() < LOCK_TIMEOUT => {
                thread::sleep(Duration::from_millis(2));
            }
            Err(Errno::WOULDBLOCK) => {
                let (path, holder) = (path.to_owned(), None);
                return Err(DiskError::Locked { path, holder });
            }
            Err(errno) => return Err(DiskError::io("locking", path)(errno)),
        }
    }
}

#[test]
fn a_childs_copy_of_the_descriptor_does_not_keep_the_lock() {
    let dir = tempfile::tempdir().unwrap();
    let fd = std::fs::File::open(&dir).unwrap().into();
    let take = || lock(&fd, dir.path(), Owner::of(&fd));
    let _copy = take().unwrap().0.try_clone().unwrap();
    assert!(take().is_ok());
}
