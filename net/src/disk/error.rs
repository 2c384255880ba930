//! Data directory errors.

use std::path::{Path, PathBuf};

use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::shard::Shortage;
use rustix::io::Errno;

use crate::ring::{Family, IoError, RingError};

/// A data directory error. Nothing was changed unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// A file or directory does not exist.
    #[error("{} does not exist; if the disk was replaced, this node must be replaced too", path.display())]
    Missing {
        /// The missing path.
        path: PathBuf,
    },
    /// Another process holds the lock.
    #[error(
        "{} is in use by another process{}; stop that process or use another directory",
        path.display(),
        holder.as_ref().map(|holder| format!(" (pid {holder})")).unwrap_or_default()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process id in the lock file.
        holder: Option<u32>,
    },
    /// The file system is held in memory.
    #[error(
        "{} is on {kind}, which loses its data at power-off; use a disk, or buffered I/O for \
         development",
        path.display()
    )]
    Volatile {
        /// The directory.
        path: PathBuf,
        /// The kind of file system.
        kind: &'static str,
    },
    /// The file system offers no direct I/O.
    #[error(
        "{} does not support direct I/O (O_DIRECT); use ext4 or xfs on a disk, or buffered \
         I/O for development",
        path.display()
    )]
    NotDirect {
        /// The directory.
        path: PathBuf,
    },
    /// Direct I/O needs a larger alignment than the journal uses.
    #[error(
        "{} requires {size}-byte alignment for direct I/O, but the journal uses {SECTOR_SIZE}",
        path.display()
    )]
    Coarse {
        /// The directory.
        path: PathBuf,
        /// Its unit in bytes.
        size: u32,
    },
    /// A file has an unexpected size.
    #[error("{} has {found} bytes, expected {expected}", path.display())]
    Size {
        /// The file.
        path: PathBuf,
        /// Its size.
        found: u64,
        /// The expected size.
        expected: u64,
    },
    /// A system call failed. A partial temporary file may remain.
    #[error("{doing} {}: {error}", path.display())]
    Io {
        /// The operation.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        error: IoError,
    },
    /// The calibration's ring could not be set up or used.
    #[error(transparent)]
    Ring(#[from] RingError),
}

impl DiskError {
    /// Whether the disk is full.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { error: IoError::DiskFull, .. })
    }

    /// The exhausted resource, if the operation can be retried later.
    #[must_use]
    pub fn shortage(&self) -> Option<Shortage> {
        match self {
            Self::Io { error, .. } => error.shortage(),
            _ => None,
        }
    }

    /// Whether the file that failed to open may still exist and be valid.
    pub(crate) fn is_inconclusive(&self) -> bool {
        let is_denied = matches!(self, Self::Io { error: IoError::Denied, .. });
        is_denied || self.shortage().is_some() || matches!(self, Self::Locked { .. })
    }

    pub(crate) fn io(doing: &'static str, path: &Path) -> impl Fn(Errno) -> Self {
        move |errno| match errno {
            Errno::NOENT => Self::Missing { path: path.to_owned() },
            errno => {
                let error = IoError::of(Family::File, errno.raw_os_error());
                Self::Io { doing, path: path.to_owned(), error }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortage_and_permission_errors_are_inconclusive() {
        let error = |errno| DiskError::io("opening", Path::new("segment"))(errno);
        let table = [
            (Errno::MFILE, Some(Shortage::Descriptors), true),
            (Errno::NFILE, Some(Shortage::Descriptors), true),
            (Errno::NOMEM, Some(Shortage::Memory), true),
            (Errno::NOSPC, Some(Shortage::Space), true),
            (Errno::ACCESS, None, true),
            (Errno::IO, None, false),
            (Errno::NOENT, None, false),
        ];
        for (errno, shortage, is_inconclusive) in table {
            let error = error(errno);
            assert_eq!(error.shortage(), shortage, "{error}");
            assert_eq!(error.is_inconclusive(), is_inconclusive, "{error}");
        }
    }
}
