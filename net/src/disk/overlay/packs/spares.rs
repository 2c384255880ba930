//! Keeps the files of a few deleted packs for new ones. The page cache has their pages, so overwriting them
//! neither allocates nor clears memory.

use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;

use super::PACKS_DIRECTORY;
use crate::disk::{Directory, DiskError};
use crate::ring::File;

/// Packs become obsolete several at a time.
const COUNT_MAX: usize = 8;

/// The files `spare-0` up to this count exist.
#[derive(Debug, Default)]
pub(super) struct Spares(usize);

fn spare_name(number: usize) -> String {
    format!("spare-{number}")
}

pub(super) fn rename(packs: &Directory, from: &str, to: &str) -> Result<(), DiskError> {
    rustix::fs::renameat(&packs.fd, from, &packs.fd, to)
        .map_err(DiskError::io("renaming", &packs.path.join(from)))
}

impl Spares {
    /// Deletes those of an earlier process. An error costs only space.
    pub(super) fn remove_all(shard: &Directory) {
        for number in 0..COUNT_MAX {
            let _ = shard.unlink(&format!("{PACKS_DIRECTORY}/{}", spare_name(number)));
        }
    }

    /// Takes a pack's name away. The fewer packs remain, the fewer spares do.
    pub(super) fn put(
        &mut self,
        packs: &Directory,
        name: &str,
        pack_count: usize,
    ) -> Result<(), DiskError> {
        let count_max = COUNT_MAX.min(pack_count / 2);
        while self.0 > count_max {
            self.0 -= 1;
            packs.unlink(&spare_name(self.0))?;
        }
        if self.0 < count_max && rename(packs, name, &spare_name(self.0)).is_ok() {
            self.0 += 1;
        }
        packs.unlink(name)
    }

    /// A file to write a pack to, and its name. It is a new one if a read or another name still has the spare.
    pub(super) fn take(&mut self, packs: &Directory) -> Result<(String, File), DiskError> {
        self.0 = self.0.saturating_sub(1);
        let name = spare_name(self.0);
        let reused = packs.open_at(&name, OFlags::WRONLY | OFlags::NONBLOCK);
        let reused = reused.and_then(|fd| {
            rustix::fs::flock(&fd, FlockOperation::NonBlockingLockExclusive)?;
            rustix::fs::flock(&fd, FlockOperation::Unlock)?;
            let is_alone = rustix::fs::fstat(&fd)?.st_nlink == 1;
            is_alone.then_some(fd).ok_or(Errno::BUSY)
        });
        let fd = match reused {
            Ok(fd) => fd,
            Err(_) => {
                packs.unlink(&name)?;
                packs
                    .open_at(&name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
                    .map_err(DiskError::io("creating", &packs.path.join(&name)))?
            }
        };
        Ok((name, fd.into()))
    }
}
