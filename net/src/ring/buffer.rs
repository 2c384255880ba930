//! Buffers that the kernel writes into: the pool of provided receive buffers, and aligned memory
//! for direct reads.
//!
//! Received bytes are used in place, until their single copy into a write batch.

#![allow(unsafe_code)] // Memory shared with the kernel needs raw pointers.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::fmt;
use std::ops::Deref;
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::{Bytes, BytesMut};
use io_uring::types::BufRingEntry;
use memmap2::{MmapMut, MmapRaw};
use ringwood_core::limits::SECTOR_SIZE;

/// Maximum number of buffers in a pool: the kernel's limit for a buffer ring.
pub const BUFFER_COUNT_MAX: u16 = 1 << 15;

/// Zeroed memory for direct I/O. Its address and size are multiples of `SECTOR_SIZE`.
pub struct AlignedBuffer {
    memory: NonNull<u8>,
    /// A multiple of `SECTOR_SIZE`, not zero.
    size: usize,
}

// SAFETY: the buffer is the only owner of its memory, which is not bound to any thread.
unsafe impl Send for AlignedBuffer {}
// SAFETY: a shared reference only reads.
unsafe impl Sync for AlignedBuffer {}

impl AlignedBuffer {
    /// Allocates `size` bytes, rounded up to whole sectors.
    ///
    /// # Panics
    /// If `size` is zero or the machine has no memory left.
    #[must_use]
    pub fn zeroed(size: usize) -> Self {
        assert!(size > 0, "an aligned buffer is not empty");
        let size = size.next_multiple_of(SECTOR_SIZE);
        let layout = Self::layout(size);
        // SAFETY: the layout's size is not zero.
        let memory = unsafe { alloc_zeroed(layout) };
        let memory = NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout));
        Self { memory, size }
    }

    fn layout(size: usize) -> Layout {
        Layout::from_size_align(size, SECTOR_SIZE).expect("a buffer fits the address space")
    }

    /// Size in bytes, a multiple of `SECTOR_SIZE`.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// The whole buffer, for reading.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: the memory is ours, initialised (zeroed) and `size` bytes long.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr(), self.size) }
    }

    /// The whole buffer, for writing.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: as in `as_slice`, and `&mut self` excludes any other access.
        unsafe { std::slice::from_raw_parts_mut(self.memory.as_ptr(), self.size) }
    }

    /// Converts the first `size` bytes into `Bytes` without copying.
    ///
    /// # Panics
    /// If `size` exceeds the buffer's size.
    #[must_use]
    pub fn into_bytes(self, size: usize) -> Bytes {
        assert!(size <= self.size, "more bytes than the buffer has");
        Bytes::from_owner(self).slice(..size)
    }
}

impl AsRef<[u8]> for AlignedBuffer {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl Drop for AlignedBuffer {
    fn drop(&mut self) {
        // SAFETY: allocated in `zeroed` with the same layout, and freed only here.
        unsafe { dealloc(self.memory.as_ptr(), Self::layout(self.size)) };
    }
}

impl fmt::Debug for AlignedBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuffer({} bytes)", self.size)
    }
}

/// Whole, aligned sectors for one read. They are the spare capacity of an empty buffer, and not zeroed.
pub(super) struct ReadMemory {
    buffer: BytesMut,
    start: *mut u8,
    size: usize,
}

impl ReadMemory {
    /// Without a buffer, it aligns an ordinary allocation, which the allocator reuses. For each large aligned one,
    /// glibc maps new pages.
    pub(super) fn new(size: usize, buffer: Option<BytesMut>) -> Self {
        let size = size.next_multiple_of(SECTOR_SIZE);
        let mut buffer = buffer.unwrap_or_else(|| BytesMut::with_capacity(size + SECTOR_SIZE));
        buffer = buffer.split_off(buffer.as_ptr().addr().wrapping_neg() % SECTOR_SIZE);
        assert!(buffer.is_empty() && size <= buffer.capacity());
        let start = buffer.spare_capacity_mut().as_mut_ptr().cast();
        Self { buffer, start, size }
    }

    pub(super) fn start(&self) -> *mut u8 {
        self.start
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Converts the first `size` bytes into `Bytes` without copying.
    ///
    /// # Safety
    /// They must have been written.
    pub(super) unsafe fn into_bytes(mut self, size: usize) -> Bytes {
        assert!(size <= self.size, "more bytes than the buffer has");
        // SAFETY: the capacity covers `self.size` bytes, and the caller vouches for the new ones.
        unsafe { self.buffer.set_len(size) };
        self.buffer.freeze()
    }
}

/// The receive buffers of one ring.
///
/// ```text
///   entries   | id 7 | id 3 | id 0 | ....           |   a ring the kernel takes from
///               ^ head (kernel's)     ^ tail (ours)
///   memory    | buffer 0 | buffer 1 | ... | count-1 |   each in the ring, or leased
/// ```
/// A buffer is in exactly one place: in the ring (the kernel may write it), or in one `Lease`
/// (only the lease may read it). `count` entries are enough for all, so the tail never laps.
pub(super) struct Pool {
    /// The kernel requires page alignment, which a mapping has at any page size.
    entries: MmapRaw,
    memory: MmapRaw,
    count: u16,
    size: u32,
    /// Used only with epoll. io_uring keeps the head itself.
    head: Cell<u16>,
    tail: Cell<u16>,
    leased: Cell<u16>,
}

impl Pool {
    /// `count` (a power of two) buffers of `size` bytes, all in the ring.
    pub(super) fn new(count: u16, size: u32) -> Rc<Self> {
        assert!(count.is_power_of_two() && count <= BUFFER_COUNT_MAX);
        assert!(size > 0);
        let entries = usize::from(count) * size_of::<BufRingEntry>();
        let map =
            |size| MmapRaw::from(MmapMut::map_anon(size).expect("memory for receive buffers"));
        let pool = Self {
            entries: map(entries),
            memory: map(usize::from(count) * size as usize),
            count,
            size,
            head: Cell::new(0),
            tail: Cell::new(0),
            leased: Cell::new(count),
        };
        for id in 0..count {
            pool.give_back(id);
        }
        Rc::new(pool)
    }

    pub(super) fn entries_address(&self) -> u64 {
        self.entries.as_ptr() as u64
    }

    pub(super) fn count(&self) -> u16 {
        self.count
    }

    /// Address and size of the first buffer, for a receive that bypasses the buffer ring.
    pub(super) fn first(&self) -> (*mut u8, u32) {
        (self.buffer(0), self.size)
    }

    /// Size of each buffer, in bytes.
    pub(super) fn size(&self) -> u32 {
        self.size
    }

    /// Buffers in the ring, free to be received into.
    pub(super) fn free(&self) -> u16 {
        self.count - self.leased.get()
    }

    /// Does the kernel's part for the epoll engine: offers the next free buffer to `receive`, and takes
    /// it from the ring if that returns a positive count. Returns the count or negated errno, and the
    /// buffer if it was taken.
    pub(super) fn fill_next(
        &self,
        receive: impl FnOnce(*mut u8, usize) -> i32,
    ) -> (i32, Option<u16>) {
        let head = self.head.get();
        if head == self.tail.get() {
            return (-libc::ENOBUFS, None);
        }
        let entries = self.entries.as_ptr().cast::<BufRingEntry>();
        // SAFETY: the index is below `count`, and with epoll the kernel never accesses the entries.
        let id = unsafe { (*entries.add(usize::from(head & (self.count - 1)))).bid() };
        let result = receive(self.buffer(id), self.size as usize);
        self.head.set(head.wrapping_add(u16::from(result > 0)));
        (result, (result > 0).then_some(id))
    }

    /// Leases out buffer `id`, which the kernel took from the ring and filled with `size` bytes.
    pub(super) fn lease(self: &Rc<Self>, id: u16, size: u32) -> Lease {
        assert!(id < self.count, "the kernel returned an unknown buffer id");
        assert!(size <= self.size, "more bytes than the buffer holds");
        assert!(self.leased.get() < self.count, "more leases than buffers");
        self.leased.set(self.leased.get() + 1);
        Lease { pool: Rc::clone(self), id, size }
    }

    /// Leaks the pool, because the kernel may still write to it after the ring is dropped.
    pub(super) fn abandon(self: &Rc<Self>) {
        std::mem::forget(Rc::clone(self));
    }

    fn buffer(&self, id: u16) -> *mut u8 {
        let at = usize::from(id) * self.size as usize;
        assert!(at + self.size as usize <= self.memory.len());
        // SAFETY: the offset lies within the one allocation, as just asserted.
        unsafe { self.memory.as_mut_ptr().add(at) }
    }

    fn give_back(&self, id: u16) {
        assert!(self.leased.get() > 0, "a buffer was returned without a lease");
        let tail = self.tail.get();
        let entries = self.entries.as_mut_ptr().cast::<BufRingEntry>();
        // SAFETY: the index is below `count`, the number of entries allocated. The kernel does not
        // read the entry until the tail is advanced. The tail overlays `resv` of entry 0, which the
        // three setters do not touch.
        unsafe {
            let entry = &mut *entries.add(usize::from(tail & (self.count - 1)));
            entry.set_addr(self.buffer(id) as u64);
            entry.set_len(self.size);
            entry.set_bid(id);
        }
        self.tail.set(tail.wrapping_add(1));
        self.leased.set(self.leased.get() - 1);
        // SAFETY: the tail lives in entry 0, is aligned to 2 bytes, and is only accessed as an
        // atomic. Release: a reader that sees the new tail also sees the entry.
        unsafe {
            let tail = BufRingEntry::tail(entries).cast_mut();
            AtomicU16::from_ptr(tail).store(self.tail.get(), Ordering::Release);
        }
    }
}

/// Received bytes, still in their receive buffer. Dropping the lease returns the buffer to the
/// pool. Holding many leases starves all receives of the ring, so copy any data needed beyond this
/// turn.
pub struct Lease {
    pool: Rc<Pool>,
    id: u16,
    size: u32,
}

impl AsRef<[u8]> for Lease {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the buffer is out of the ring until this lease drops, so nobody writes it; its
        // memory is initialised, at least `size` long, and kept alive by `pool`.
        unsafe { std::slice::from_raw_parts(self.pool.buffer(self.id), self.size as usize) }
    }
}

impl Deref for Lease {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_ref()
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lease(buffer {}, {} bytes)", self.id, self.size)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        #[cfg(debug_assertions)]
        // SAFETY: the buffer is still out of the ring and no reference into it is left. Poisoning
        // it lets tests detect a slice that outlived its lease.
        unsafe {
            self.pool.buffer(self.id).write_bytes(0xdb, self.size as usize);
        }
        self.pool.give_back(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aligned_buffer_is_aligned_zeroed_and_shared_without_a_copy() {
        let mut buffer = AlignedBuffer::zeroed(5000);
        assert_eq!(buffer.size(), 8192);
        assert!(buffer.as_slice().iter().all(|byte| *byte == 0));
        buffer.as_mut_slice()[4999] = 7;
        let address = buffer.as_slice().as_ptr();
        let bytes = buffer.into_bytes(5000);
        assert_eq!(address as usize % SECTOR_SIZE, 0);
        assert_eq!(bytes.as_ptr(), address);
        assert_eq!((bytes.len(), bytes[4999]), (5000, 7));
    }

    #[test]
    fn the_buffer_ring_is_page_aligned() {
        let page_size = rustix::param::page_size() as u64;
        for pool in [1, 8, 256, 512].map(|count| Pool::new(count, 64)) {
            assert_eq!(pool.entries_address() % page_size, 0);
        }
    }

    #[test]
    fn a_buffer_is_free_or_leased_and_never_both() {
        let pool = Pool::new(8, 64);
        assert_eq!(pool.free(), 8);
        let first = pool.lease(3, 10);
        let second = pool.lease(5, 64);
        assert_eq!((pool.free(), first.len(), second.len()), (6, 10, 64));
        drop(first);
        assert_eq!(pool.free(), 7);
        // The lease keeps the memory alive without the pool's other owners.
        drop(pool);
        assert_eq!(second.as_ref().len(), 64);
    }

    #[test]
    #[should_panic(expected = "an unknown buffer id")]
    fn a_buffer_of_another_pool_is_refused() {
        let _ = Pool::new(8, 64).lease(8, 1);
    }
}
