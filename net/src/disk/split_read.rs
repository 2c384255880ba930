//! Bisects a failed read, so that only the bad sectors are lost.

use bytes::{BufMut, Bytes, BytesMut};
use ringwood_core::limits::SECTOR_SIZE;

use crate::ring::{File, IoError};

/// Unreadable bytes at which a read gives up. Each bad sector can take seconds, and peers can
/// supply the rest.
const BAD_SIZE_MAX: usize = 8 * SECTOR_SIZE;

/// The progress of one read.
#[derive(Debug)]
pub(crate) struct SplitRead {
    /// The bytes so far, with zeros for bad sectors.
    done: BytesMut,
    /// Total size of the bad sectors.
    bad_size: usize,
    /// A stack of the remaining parts' sizes. All but the read's last part are whole sectors.
    left: Vec<usize>,
}

impl SplitRead {
    pub(crate) fn new(size: usize) -> Self {
        Self { done: BytesMut::new(), bad_size: 0, left: vec![size] }
    }

    /// The next part's relative offset and size.
    pub(crate) fn next(&self) -> (u64, usize) {
        let size = self.left.last().expect("a part remains");
        (self.done.len() as u64, *size)
    }

    /// Completes a part, which is short at the end of the file. Returns the result after the last.
    pub(crate) fn on_read(&mut self, bytes: Bytes) -> Option<Bytes> {
        let size = self.left.pop().expect("a part was in flight");
        if bytes.len() < size {
            self.left.clear();
        }
        // The common case needs no copy.
        if self.done.is_empty() && self.left.is_empty() {
            return Some(bytes);
        }
        self.done.extend_from_slice(&bytes);
        self.take_whole()
    }

    /// Handles a failed part. Returns the result if nothing is left to try.
    pub(crate) fn on_failed(&mut self) -> Option<Bytes> {
        let size = self.left.pop().expect("a part was in flight");
        if size > SECTOR_SIZE {
            let half = (size / 2).next_multiple_of(SECTOR_SIZE);
            self.left.extend([size - half, half]);
            return None;
        }
        self.done.put_bytes(0, size);
        self.bad_size += size;
        if self.bad_size >= BAD_SIZE_MAX {
            self.left.clear();
        }
        self.take_whole()
    }

    /// The result, once no part is left.
    fn take_whole(&mut self) -> Option<Bytes> {
        if !self.left.is_empty() {
            return None;
        }
        // Returning only zeros would make an unreadable file look endless.
        if self.done.len() == self.bad_size {
            return Some(Bytes::new());
        }
        Some(std::mem::take(&mut self.done).freeze())
    }
}

/// A blocking read that returns zeros for bad sectors. It fails only for a lack of resources.
pub(super) fn read_around_errors(
    file: &File,
    position: u64,
    size: usize,
) -> Result<Bytes, IoError> {
    let mut parts = SplitRead::new(size);
    loop {
        let (offset, size) = parts.next();
        let whole = match super::read_plain(file, position + offset, size) {
            Ok(bytes) => parts.on_read(bytes),
            Err(error) if error.shortage().is_some() => return Err(error),
            Err(_) => parts.on_failed(),
        };
        if let Some(bytes) = whole {
            return Ok(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a file of ones with `bad` sectors. Returns the bytes and the number of failed reads.
    fn read(size: usize, file_size: usize, bad: &[usize]) -> (Bytes, usize) {
        let mut parts = SplitRead::new(size);
        let mut failed_count = 0;
        loop {
            let (begin, size) = parts.next();
            let begin = begin as usize;
            assert!(begin.is_multiple_of(SECTOR_SIZE) && size > 0);
            let end = (begin + size).min(file_size).max(begin);
            let meets = |sector: &usize| {
                let at = sector * SECTOR_SIZE;
                at < end && begin < at + SECTOR_SIZE
            };
            let whole = if bad.iter().any(meets) {
                failed_count += 1;
                parts.on_failed()
            } else {
                parts.on_read(Bytes::from(vec![1; end - begin]))
            };
            if let Some(whole) = whole {
                return (whole, failed_count);
            }
        }
    }

    /// The file's bytes, with zeros in the bad sectors.
    fn expected(size: usize, bad: &[usize]) -> Vec<u8> {
        let is_bad = |at: usize| bad.contains(&(at / SECTOR_SIZE));
        (0..size).map(|at| u8::from(!is_bad(at))).collect()
    }

    #[test]
    fn a_bad_sector_does_not_affect_others() {
        let sizes = [2, 3, 5, 8].map(|count| count * SECTOR_SIZE);
        for size in sizes.into_iter().flat_map(|size| [size, size - 100]) {
            let sector_count = size.div_ceil(SECTOR_SIZE);
            for one in 0..sector_count {
                for other in one..sector_count {
                    let bad = [one, other];
                    let (found, _) = read(size, usize::MAX, &bad);
                    let has_any = sector_count > 2 || one == other;
                    let expected = expected(if has_any { size } else { 0 }, &bad);
                    assert!(found == expected, "{size} bytes, bad {bad:?}");
                }
            }
        }
    }

    #[test]
    fn a_successful_read_is_not_split_or_copied() {
        for came in [Bytes::new(), Bytes::from(vec![1; 100])] {
            let mut parts = SplitRead::new(SECTOR_SIZE);
            assert_eq!(parts.next(), (0, SECTOR_SIZE));
            let whole = parts.on_read(came.clone()).expect("the file ends");
            assert_eq!(whole.as_ptr(), came.as_ptr());
        }
    }

    #[test]
    fn the_file_may_end_anywhere() {
        for file_size in (0..=8 * SECTOR_SIZE).step_by(SECTOR_SIZE / 4) {
            let (found, _) = read(8 * SECTOR_SIZE, file_size, &[2]);
            // The length of an unreadable last sector is unknown.
            let is_within = (2 * SECTOR_SIZE + 1..3 * SECTOR_SIZE).contains(&file_size);
            let size = if is_within { 3 * SECTOR_SIZE } else { file_size };
            assert!(found == expected(size, &[2]), "{file_size}");
        }
    }

    #[test]
    fn a_read_stops_after_too_many_bad_sectors() {
        let size = 256 * SECTOR_SIZE;
        let all: Vec<usize> = (0..256).collect();
        let (found, failed_count) = read(size, usize::MAX, &all);
        assert!(found.is_empty(), "a wholly unreadable range returns nothing");
        assert!(failed_count < 30, "{failed_count}");
        // The read stops after too many bad sectors.
        let (found, _) = read(size, usize::MAX, &all[1..20]);
        assert!(found == expected(SECTOR_SIZE + BAD_SIZE_MAX, &all[1..20]));
    }
}
