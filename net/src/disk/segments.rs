//! Lists, opens, replaces and deletes segment files. Each log has its own directory.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use ringwood_core::id::GroupId;
use rustix::fs::{AtFlags, Dir, OFlags};
use rustix::io::Errno;

use super::overlay::link::LINK_SUFFIX;
use super::{Directory, DiskError, PRIVATE, open_directory, sync_directory, write_all};
use crate::ring::{File, IoError};

/// Suffix of a segment being rebuilt.
pub(super) const REPLACEMENT: &str = ".new";

/// Suffix of the list of a segment's spans in shared files.
pub(super) const MAP_SUFFIX: &str = ".map";

/// Suffix of a map that is being replaced.
const NEW_MAP: &str = ".map.new";

/// Suffix of a corrupt segment that a release up to 0.1.5 has kept.
const LOST: &str = ".lost";

impl Directory {
    /// Deletes the segments of `group` below a number, with their maps and journal files.
    ///
    /// # Errors
    /// `Io`.
    pub fn remove_segments(&self, group: GroupId, below: u32) -> Result<(), DiskError> {
        let path = self.path.join(log_name(group));
        // Open first, so that a lack of descriptors cannot prevent the sync after unlinking.
        let log = match open_directory(&path) {
            Err(DiskError::Missing { .. }) => return Ok(()),
            opened => opened?,
        };
        let mut is_changed = false;
        for suffix in [LINK_SUFFIX, "", NEW_MAP, MAP_SUFFIX] {
            let numbers: Vec<u32> = numbers(&log, &path, "segment-", suffix)?;
            for number in numbers.into_iter().filter(|number| *number < below) {
                self.unlink(&relative_path(group, number, suffix))?;
                is_changed = true;
            }
        }
        if is_changed {
            sync_directory(&log, &path)?;
        }
        Ok(())
    }

    /// Deletes a log's directory if it is empty. An error is ignored: the directory may be in use
    /// again, or be a mount point, and an empty one does no harm.
    pub(super) fn remove_if_empty(&self, group: GroupId) {
        let _ = rustix::fs::unlinkat(&self.fd, log_name(group), AtFlags::REMOVEDIR);
    }

    /// The path of a segment, which may not exist.
    #[must_use]
    pub fn segment_path(&self, group: GroupId, number: u32) -> PathBuf {
        self.path.join(log_name(group)).join(segment_name(number))
    }

    /// Opens segment `number` of `group`. Use [`read`](super::read) on it: its blocks may be in a
    /// second file.
    ///
    /// # Errors
    /// `Missing`, `Io`.
    pub fn open_segment(&self, group: GroupId, number: u32) -> Result<File, DiskError> {
        let name = relative_path(group, number, "");
        self.attach_link(&name, self.open_file(&name, OFlags::RDWR)?)
    }

    /// Whether this open file is segment `number` of `group`, and not one that another has replaced.
    pub(crate) fn is_segment(&self, group: GroupId, number: u32, file: &File) -> bool {
        let name = relative_path(group, number, "");
        let named = rustix::fs::statat(&self.fd, &name, AtFlags::SYMLINK_NOFOLLOW);
        match (named, rustix::fs::fstat(file)) {
            (Ok(named), Ok(open)) => (named.st_dev, named.st_ino) == (open.st_dev, open.st_ino),
            _ => false,
        }
    }

    /// Writes to a segment's replacement file, without syncing. Position 0 truncates it first.
    ///
    /// # Errors
    /// `Io`.
    pub fn mend_segment(
        &self,
        group: GroupId,
        number: u32,
        position: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        let name = replacement_name(group, number);
        let path = self.path.join(&name);
        let mut flags = OFlags::WRONLY | OFlags::CREATE;
        if position == 0 {
            flags |= OFlags::TRUNC;
            // The log's directory may be missing too.
            self.child(&log_name(group))?;
        }
        let file = self.open_at(&name, flags).map_err(DiskError::io("opening", &path))?;
        write_all(&file, bytes, position, &path)
    }

    /// Syncs the replacement file and atomically renames it over the segment. With `keeps_old`, the
    /// old file is set aside.
    ///
    /// # Errors
    /// `Io`.
    pub fn replace_segment(
        &self,
        group: GroupId,
        number: u32,
        keeps_old: bool,
    ) -> Result<(), DiskError> {
        let log = self.child(&log_name(group))?;
        if keeps_old {
            self.set_aside_segment((group, number), &[])?;
        }
        let name = replacement_name(group, number);
        let path = self.path.join(&name);
        let file = rustix::fs::openat(&self.fd, &name, OFlags::WRONLY | OFlags::CLOEXEC, PRIVATE)
            .map_err(DiskError::io("opening", &path))?;
        rustix::fs::fsync(&file).map_err(DiskError::io("syncing", &path))?;
        rustix::fs::renameat(&self.fd, &name, &log.fd, segment_name(number))
            .map_err(DiskError::io("renaming", &path))?;
        // The rename has happened, so a failure here must not look retryable.
        sync_directory(&log.fd, &log.path).map_err(|_| DiskError::Io {
            doing: "syncing",
            path: log.path.clone(),
            error: IoError::Device,
        })?;
        // On failure, it is deleted later with the segment.
        let _ = log.unlink(&(segment_name(number) + LINK_SUFFIX));
        Ok(())
    }

    /// Deletes a segment's replacement file, if any.
    ///
    /// # Errors
    /// `Io`.
    pub fn discard_mended(&self, group: GroupId, number: u32) -> Result<(), DiskError> {
        self.unlink(&replacement_name(group, number))
    }

    /// Deletes a file if it exists.
    pub(super) fn unlink(&self, name: &str) -> Result<(), DiskError> {
        match rustix::fs::unlinkat(&self.fd, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(errno) => Err(DiskError::io("removing", &self.path.join(name))(errno)),
        }
    }

    /// Deletes the replacement files left by an earlier process, and sets its `.lost` files aside.
    ///
    /// # Errors
    /// `Io`.
    pub fn discard_unfinished(&self) -> Result<(), DiskError> {
        for group in self.groups()? {
            let path = self.path.join(log_name(group));
            let log = open_directory(&path)?;
            for number in numbers(&log, &path, "segment-", REPLACEMENT)? {
                self.discard_mended(group, number)?;
            }
            for number in numbers(&log, &path, "segment-", LOST)? {
                // A node must start on a full disk. The file then stays where it is.
                let _ = self.set_aside_lost((group, number));
            }
        }
        Ok(())
    }

    /// The groups that have a directory here, in order.
    ///
    /// # Errors
    /// `Io`.
    pub fn groups(&self) -> Result<Vec<GroupId>, DiskError> {
        Ok(numbers(&self.fd, &self.path, "log-", "")?.into_iter().map(GroupId).collect())
    }

    /// The segments of `group`, in order; none where it has no directory.
    ///
    /// # Errors
    /// `Io`.
    pub fn segments(&self, group: GroupId) -> Result<Vec<u32>, DiskError> {
        self.segments_with(group, "")
    }

    /// Like `segments`, for the files that have `suffix` after a segment's name.
    pub(super) fn segments_with(
        &self,
        group: GroupId,
        suffix: &str,
    ) -> Result<Vec<u32>, DiskError> {
        let path = self.path.join(log_name(group));
        match open_directory(&path) {
            Ok(fd) => numbers(&fd, &path, "segment-", suffix),
            Err(DiskError::Missing { .. }) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

/// Name of a log's directory.
#[must_use]
pub fn log_name(group: GroupId) -> String {
    format!("log-{group}")
}

/// Name of a segment's file in its log's directory.
#[must_use]
pub fn segment_name(number: u32) -> String {
    format!("segment-{number:08}")
}

/// Name of a segment's replacement file, which recovery ignores.
fn replacement_name(group: GroupId, number: u32) -> String {
    relative_path(group, number, REPLACEMENT)
}

/// A segment's path relative to the data directory, plus `suffix`.
pub(super) fn relative_path(group: GroupId, number: u32, suffix: &str) -> String {
    format!("{}/{}{suffix}", log_name(group), segment_name(number))
}

/// The sorted numbers in the entries named `{prefix}{number}{suffix}`.
pub(super) fn numbers<T: Ord + std::str::FromStr>(
    fd: &OwnedFd,
    path: &Path,
    prefix: &str,
    suffix: &str,
) -> Result<Vec<T>, DiskError> {
    let entries = Dir::read_from(fd).map_err(DiskError::io("listing", path))?;
    let mut numbers = Vec::new();
    for entry in entries {
        let entry = entry.map_err(DiskError::io("listing", path))?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes()).to_str();
        let number = |name: &str| {
            let number = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
            number.parse::<T>().ok()
        };
        let number = name.and_then(number);
        numbers.extend(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Access;

    const GROUP: GroupId = GroupId(1);

    #[test]
    fn replaced_files_outlive_their_segment() {
        let dir = tempfile::tempdir().expect("a directory");
        let access = Access::BufferedForDevelopmentOnly;
        let directory = Directory::open(dir.path(), access).expect("it is there");
        let segment = directory.segment_path(GROUP, 3);
        for (byte, keeps_old) in [(1, false), (2, true), (3, true), (4, false)] {
            let written = directory.mend_segment(GROUP, 3, 0, &[byte; 4096]);
            let replaced = written.and_then(|()| directory.replace_segment(GROUP, 3, keeps_old));
            replaced.expect("there is room");
            assert_eq!(std::fs::read(&segment).expect("it is there")[0], byte);
        }
        std::fs::write(segment.with_extension("lost"), [9]).expect("there is room");
        directory.discard_unfinished().expect("it is there");
        directory.remove_segments(GROUP, 4).expect("it is there");
        directory.remove_if_empty(GROUP);
        assert!(directory.groups().expect("it is there").is_empty());
        let entries = crate::disk::set_aside_segments(dir.path(), (GROUP, 3)).unwrap().into_iter();
        let first_byte =
            |entry: PathBuf| std::fs::read(entry.join(relative_path(GROUP, 3, ""))).unwrap()[0];
        assert_eq!(Vec::from_iter(entries.map(first_byte)), [1, 2, 9]);
    }
}
