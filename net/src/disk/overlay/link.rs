//! Replaces the journal files that have become shared files, and reads the linked segments of earlier releases.
//!
//! A journal file with a second name must never be overwritten. Its replacement is allocated before
//! the link is made, so that a full disk cannot stop the journal.

use bytes::Bytes;
use ringwood_core::id::GroupId;
use ringwood_core::limits::{JOURNAL_FILE_SIZE, SECTOR_SIZE};
use ringwood_core::log::segment::link::ExtentMap;
use ringwood_core::shared::{Name, ReadDisk};
use rustix::fs::{AtFlags, FallocateFlags, OFlags};
use rustix::io::Errno;

use crate::disk::file_system::reserve;
use crate::disk::segments::relative_path;
use crate::disk::split_read::read_around_errors;
use crate::disk::{
    Directory, DiskError, journal_name, make_blocking, read_plain, shared_path, sync_directory,
    sync_file, write_all,
};
use crate::ring::{AlignedBuffer, File, IoError};

/// Added to a segment's name for the journal file that holds its blocks.
pub const LINK_SUFFIX: &str = ".journal";

/// The name of the file that will replace a linked journal file.
#[must_use]
pub fn spare_name(slot: u32) -> String {
    format!("{}.next", journal_name(slot))
}

impl Directory {
    /// Attaches a segment's journal file, if it has one. That file is not locked: the journal may
    /// still hold its lock.
    pub(in crate::disk) fn attach_link(
        &self,
        name: &str,
        segment: File,
    ) -> Result<File, DiskError> {
        let name = format!("{name}{LINK_SUFFIX}");
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | self.access.flags();
        let opened = self.open_at(&name, flags).and_then(make_blocking);
        match opened.map_err(DiskError::io("opening", &self.path.join(name))) {
            Ok(fd) => Ok(segment.with_link(fd.into())),
            Err(error) if error.is_inconclusive() => Err(error),
            // If the segment needs the file, readers find it corrupt.
            Err(_) => Ok(segment),
        }
    }

    /// Deletes a segment that no checkpoint names, with its journal file.
    pub(in crate::disk) fn unlink_segment(
        &self,
        group: GroupId,
        number: u32,
    ) -> Result<(), DiskError> {
        self.unlink(&relative_path(group, number, LINK_SUFFIX))?;
        self.unlink(&relative_path(group, number, ""))
    }

    /// Returns whether a journal file must be replaced before its slot is reused. Allocates its
    /// replacement if so and if there is space, and otherwise deletes it.
    pub(in crate::disk) fn review_journal(&self, slot: u32) -> bool {
        let stat = rustix::fs::statat(&self.fd, journal_name(slot), AtFlags::empty());
        let is_linked = stat.map_or_else(|errno| errno != Errno::NOENT, |it| it.st_nlink > 1);
        let _ = match is_linked {
            true => self.allocate_spare(slot),
            false => self.unlink(&spare_name(slot)),
        };
        is_linked
    }

    /// Restores the size of a journal file that was truncated under its other name. A file is shared only once it is
    /// complete, so recovery takes the zeros for damage, which peers repair.
    pub(in crate::disk) fn extend_if_shared(&self, name: &str, size: u64) -> Result<(), DiskError> {
        let stat = rustix::fs::statat(&self.fd, name, AtFlags::empty());
        let Some(short) = stat.ok().filter(|it| (it.st_size as u64) < size) else {
            return Ok(());
        };
        let is_it = |file| {
            let stat =
                rustix::fs::statat(&self.fd, shared_path(Name::Shared(file)), AtFlags::empty());
            stat.is_ok_and(|it| (it.st_dev, it.st_ino) == (short.st_dev, short.st_ino))
        };
        if self.shared().shared_files()?.into_iter().any(is_it) {
            rustix::fs::ftruncate(self.open_file(name, OFlags::RDWR)?, size)
                .map_err(DiskError::io("extending", &self.path.join(name)))?;
        }
        Ok(())
    }

    /// The file reads as zeros. It is not filled while files are linked: that would write every byte twice.
    pub(in crate::disk) fn allocate_spare(&self, slot: u32) -> Result<(), DiskError> {
        let name = spare_name(slot);
        let path = self.path.join(&name);
        let stat = rustix::fs::statat(&self.fd, &name, AtFlags::empty());
        // A copy of the directory may have made it sparse.
        let sizes = stat.map(|stat| (stat.st_size as u64, 512 * stat.st_blocks as u64));
        if sizes.is_ok_and(|(size, allocated)| size == JOURNAL_FILE_SIZE && allocated >= size) {
            // The copy may also share its blocks.
            return self.open_file(&name, OFlags::RDWR).map(|it| reserve(&it));
        }
        let file = self.open_file(&name, OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC)?;
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, JOURNAL_FILE_SIZE)
            .map_err(DiskError::io("preallocating", &path))?;
        sync_file(&file, &path)
    }

    /// Writes zeros to a slot's replacement at `position`, and returns where to continue. A durable write
    /// to blocks that were only allocated must also commit the file's metadata.
    pub(in crate::disk) fn fill_spare(
        &self,
        slot: u32,
        position: u64,
        size: u64,
    ) -> Result<u64, DiskError> {
        let name = spare_name(slot);
        let path = self.path.join(&name);
        let file = self.open_file(&name, OFlags::RDWR)?;
        let zeros = AlignedBuffer::zeroed(size as usize);
        write_all(&file, zeros.as_slice(), position, &path)?;
        // The journal's next sync would otherwise wait for these bytes.
        sync_file(&file, &path)?;
        Ok(position + size)
    }

    /// Durably puts a new file in a slot whose contents the journal no longer needs.
    pub(in crate::disk) fn replace_journal(&self, slot: u32) -> Result<File, DiskError> {
        self.allocate_spare(slot)?;
        let (spare, name) = (spare_name(slot), journal_name(slot));
        let path = self.path.join(&name);
        let file = self.open_file(&spare, OFlags::RDWR)?;
        // A killed process may have allocated it without a sync.
        sync_file(&file, &path)?;
        rustix::fs::renameat(&self.fd, spare, &self.fd, name)
            .map_err(DiskError::io("replacing", &path))?;
        sync_directory(&self.fd, &self.path)?;
        Ok(file)
    }
}

/// A blocking read. If the file is a linked segment, its blocks come from its journal file.
pub(in crate::disk) fn read_through_link(
    file: &File,
    position: u64,
    size: usize,
) -> Result<Bytes, IoError> {
    // Startup reads the header of every segment, and needs no map for that.
    let is_header = position + size as u64 <= SECTOR_SIZE as u64;
    let Some(link) = file.link().filter(|_| !is_header) else {
        return read_plain(file, position, size);
    };
    if link.map.get().is_none() {
        let mut failure = Ok(());
        let map = ExtentMap::find(|position, size| {
            let bytes = read_around_errors(file, position, size);
            bytes.inspect_err(|error| failure = Err(*error)).unwrap_or_default()
        });
        failure?;
        link.map.get_or_init(|| map);
    }
    let Some(Some(map)) = link.map.get() else {
        return read_plain(file, position, size);
    };
    let mut buffer = AlignedBuffer::zeroed(size);
    let mut size = size;
    if !map.covers(position, size) {
        let own = read_plain(file, position, size)?;
        size = own.len();
        buffer.as_mut_slice()[..size].copy_from_slice(&own);
    }
    let bytes = &mut buffer.as_mut_slice()[..size];
    map.fill(position, bytes, |at, size| read_plain(&link.file, at, size))?;
    Ok(buffer.into_bytes(size))
}
