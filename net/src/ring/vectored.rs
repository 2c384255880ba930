//! `Vectored`: the owned buffers of a send or write, and the iovec list that describes them.
//!
//! The list is on the heap, and does not change between a submission and its completion.

#![allow(unsafe_code)] // To zero-initialise a `msghdr`.

use bytes::Bytes;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::arena::Region;

/// Maximum size of one send or write, in bytes. It fits well within a completion's `i32` result.
pub const VECTORED_SIZE_MAX: u64 = 1 << 30;

/// Maximum number of iovecs per submission (IOV_MAX). Longer lists take several submissions.
const WINDOW_COUNT_MAX: usize = 1024;

/// ```text
///   buffers   [ done ][ done ][ do|ne .. ][ todo ][ todo ][ todo ]
///                               ^ next, skip
///   window                       [ piece ][ piece ][ piece ]        at most WINDOW_COUNT_MAX
/// ```
pub(super) struct Vectored {
    buffers: Vec<Bytes>,
    /// Index of the first buffer that is not fully transferred.
    next: usize,
    /// Bytes of that buffer that are already transferred.
    skip: usize,
    done: u64,
    size: u64,
    window: Vec<libc::iovec>,
    header: libc::msghdr,
}

impl Vectored {
    pub(super) fn new() -> Box<Self> {
        // SAFETY: all zeroes is a valid msghdr: null pointers and zero lengths.
        let header = unsafe { std::mem::zeroed() };
        Box::new(Self {
            buffers: Vec::new(),
            next: 0,
            skip: 0,
            done: 0,
            size: 0,
            window: Vec::new(),
            header,
        })
    }

    /// Takes over `buffers`; empty ones are left out.
    ///
    /// # Panics
    /// If there is nothing in them, or more than `VECTORED_SIZE_MAX`.
    pub(super) fn load(&mut self, buffers: impl IntoIterator<Item = Bytes>) {
        assert!(self.buffers.is_empty(), "loaded twice");
        self.buffers.extend(buffers.into_iter().filter(|buffer| !buffer.is_empty()));
        self.size = self.buffers.iter().map(|buffer| buffer.len() as u64).sum();
        assert!(self.size > 0, "nothing to send or write");
        assert!(self.size <= VECTORED_SIZE_MAX, "too much for one operation");
    }

    /// Drops all buffers, but keeps the lists' capacity.
    pub(super) fn clear(&mut self) {
        self.buffers.clear();
        self.window.clear();
        (self.next, self.skip, self.done, self.size) = (0, 0, 0, 0);
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn done(&self) -> u64 {
        self.done
    }

    pub(super) fn is_done(&self) -> bool {
        self.done == self.size
    }

    /// Whether every buffer lies within `region`.
    pub(super) fn lies_in(&self, region: &Region) -> bool {
        let end = region.address + region.size;
        let is_in = |buffer: &Bytes| {
            let begin = buffer.as_ptr().addr();
            begin >= region.address && begin + buffer.len() <= end
        };
        self.buffers.iter().all(is_in)
    }

    /// Whether `position` and all buffers are aligned for direct I/O.
    pub(super) fn is_aligned(&self, position: u64) -> bool {
        let aligned = |buffer: &Bytes| {
            buffer.as_ptr().addr().is_multiple_of(SECTOR_SIZE)
                && buffer.len().is_multiple_of(SECTOR_SIZE)
        };
        is_aligned(position) && self.buffers.iter().all(aligned)
    }

    /// Records that `count` more bytes were transferred.
    pub(super) fn advance(&mut self, count: usize) {
        let mut left = count;
        while left > 0 {
            let here = self.buffers[self.next].len() - self.skip;
            if left < here {
                self.skip += left;
                break;
            }
            left -= here;
            self.next += 1;
            self.skip = 0;
        }
        self.done += count as u64;
        assert!(self.done <= self.size, "the kernel reported more bytes than were submitted");
    }

    /// The bytes in its buffers, whether or not they are transferred.
    #[cfg(test)]
    pub(super) fn buffer_size(&self) -> usize {
        self.buffers.iter().map(Bytes::len).sum()
    }

    /// Replaces the buffers by a copy of what is not transferred yet.
    pub(super) fn copy_rest(&mut self) {
        let rest = Bytes::from(self.buffers[self.next..].concat()).slice(self.skip..);
        (self.buffers, self.next, self.skip) = (vec![rest], 0, 0);
    }

    /// Builds the iovec list for the next submission, of at most `size_max` bytes.
    pub(super) fn fill_window(&mut self, size_max: usize) -> &[libc::iovec] {
        assert!(!self.is_done() && size_max > 0);
        self.window.clear();
        let (mut skip, mut left) = (self.skip, size_max);
        for buffer in self.buffers[self.next..].iter().take(WINDOW_COUNT_MAX) {
            if left == 0 {
                break;
            }
            let piece = &buffer[skip..buffer.len().min(skip.saturating_add(left))];
            skip = 0;
            left -= piece.len();
            // `iov_base` is a mutable pointer, but sends and writes only read through it.
            let iov_base = piece.as_ptr().cast_mut().cast();
            self.window.push(libc::iovec { iov_base, iov_len: piece.len() });
        }
        &self.window
    }

    /// A `msghdr` that points to the list from the last `fill_window`.
    pub(super) fn header(&mut self) -> *const libc::msghdr {
        self.header.msg_iov = self.window.as_mut_ptr();
        self.header.msg_iovlen = self.window.len() as _;
        &raw const self.header
    }
}

/// Whether direct I/O may begin at `position`.
pub(super) fn is_aligned(position: u64) -> bool {
    position.is_multiple_of(SECTOR_SIZE as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(data: &mut Vectored) -> Vec<usize> {
        data.fill_window(usize::MAX).iter().map(|piece| piece.iov_len).collect()
    }

    #[test]
    fn a_short_transfer_resumes_where_it_ended() {
        let mut data = Vectored::new();
        let parts = ["abc", "", "defgh", "i"].map(|part| Bytes::from_static(part.as_bytes()));
        data.load(parts.clone());
        assert_eq!(window(&mut data), [3, 5, 1]);
        data.advance(2);
        assert_eq!(window(&mut data), [1, 5, 1]);
        data.advance(1);
        assert_eq!(window(&mut data), [5, 1]);
        data.advance(4);
        assert_eq!(window(&mut data), [1, 1]);
        assert_eq!(
            data.fill_window(usize::MAX)[0].iov_base.cast_const().cast(),
            &raw const parts[2][4]
        );
        data.advance(2);
        assert!(data.is_done());
    }

    #[test]
    fn a_long_list_takes_several_submissions() {
        let mut data = Vectored::new();
        data.load((0..3000).map(|_| Bytes::from_static(b"xy")));
        assert_eq!(window(&mut data).len(), WINDOW_COUNT_MAX);
        data.advance(2 * WINDOW_COUNT_MAX);
        assert_eq!(window(&mut data).len(), WINDOW_COUNT_MAX);
        data.advance(2 * WINDOW_COUNT_MAX - 1);
        assert_eq!(window(&mut data), [vec![1], vec![2; 952]].concat());
    }

    #[test]
    fn no_window_is_larger_than_wanted() {
        let mut data = Vectored::new();
        data.load(["abc", "defgh", "i"].map(|part| Bytes::from_static(part.as_bytes())));
        for (skip, sizes) in [(0, vec![3, 1]), (4, vec![4]), (4, vec![1])] {
            data.advance(skip);
            let window = data.fill_window(4).iter().map(|piece| piece.iov_len);
            assert_eq!(window.collect::<Vec<_>>(), sizes);
        }
    }

    #[test]
    fn clearing_drops_the_buffers() {
        let mut data = Vectored::new();
        let part = Bytes::from(vec![1; 10]);
        data.load([part.clone()]);
        assert!(!part.is_unique());
        data.clear();
        assert!(part.is_unique());
        data.load([part]);
        assert_eq!((data.size(), data.done()), (10, 0));
    }
}
