//! A buffered file reader in which a bad sector does not affect its neighbours.

use bytes::Bytes;

use super::Read;
use crate::limits::SECTOR_SIZE;
use crate::log::recovery::DiskFault;

/// Read-ahead size.
const READ_SIZE: usize = 4 << 20;

pub(super) struct Window<'r> {
    read: Box<Read<'r>>,
    size: u64,
    start: u64,
    bytes: Bytes,
}

impl<'r> Window<'r> {
    pub(super) fn new(size: u64, read: Box<Read<'r>>) -> Self {
        Self { read, size, start: 0, bytes: Bytes::new() }
    }

    /// Bytes of the file.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// The position after a piece. An empty piece means that the file shrank, and ends the scan.
    pub(super) fn end_of(&self, position: u64, size: u64) -> u64 {
        match size {
            0 => self.size,
            _ => position + size,
        }
    }

    /// `size` bytes from a position on, or those up to the file's end.
    pub(super) fn bytes(&mut self, position: u64, size: usize) -> Result<Bytes, DiskFault> {
        let left = usize::try_from(self.size.saturating_sub(position)).unwrap_or(usize::MAX);
        let size = size.min(left);
        let kept = position >= self.start
            && position + size as u64 <= self.start + self.bytes.len() as u64;
        if !kept {
            let ahead = (self.read)(position, READ_SIZE.max(size).min(left));
            // An error in the read-ahead range must not fail this read.
            let bytes = match ahead {
                Ok(bytes) if bytes.len() >= size => bytes,
                Ok(_) | Err(_) => (self.read)(position, size)?,
            };
            (self.start, self.bytes) = (position, bytes);
        }
        let from = (position - self.start) as usize;
        // The file may have been truncated meanwhile.
        let to = (from + size).min(self.bytes.len());
        Ok(self.bytes.slice(from..to))
    }

    /// The sector at a position, or what the file has of it.
    pub(super) fn sector(&mut self, position: u64) -> Result<Bytes, DiskFault> {
        let into = (position % SECTOR_SIZE as u64) as usize;
        self.bytes(position, SECTOR_SIZE - into)
    }
}
