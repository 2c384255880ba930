//! `Disk`: reads the device's count of written bytes.
//!
//! That count includes other processes. The per-process count would be wrong, though: with large
//! folios in the page cache, changing one byte is accounted as writing the whole folio.

use std::fs::{File, read_to_string};
use std::io;
use std::path::Path;

use rustix::fs::{fstat, major, minor, syncfs};

/// The kernel's statistics use 512-byte sectors, regardless of the device.
const SECTOR_SIZE: u64 = 512;

/// The disk that a directory is on.
pub(crate) struct Disk {
    directory: File,
}

impl Disk {
    pub(crate) fn of(directory: &Path) -> io::Result<Self> {
        let directory = File::open(directory)?;
        Ok(Self { directory })
    }

    /// Flushes the page cache, so that deferred writes do not fall into the next measurement.
    pub(crate) fn settle(&self) -> io::Result<()> {
        Ok(syncfs(&self.directory)?)
    }

    /// Bytes written since boot; `None` if the file system has no block device of its own.
    pub(crate) fn written_size(&self) -> Option<u64> {
        let device = fstat(&self.directory).ok()?.st_dev;
        let (major, minor) = (major(device), minor(device));
        let counts = read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
        // The seventh field is the number of sectors written.
        let sector_count: u64 = counts.split_whitespace().nth(6)?.parse().ok()?;
        Some(sector_count * SECTOR_SIZE)
    }
}
