//! Little-endian field access and padding. Accessors panic out of bounds: check the length first.

use bytes::{BufMut, BytesMut};

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes were sliced"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes were sliced"))
}

pub(crate) fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

/// `size` rounded up to a multiple of `unit`, a power of two.
pub(crate) const fn round_up(size: usize, unit: usize) -> usize {
    assert!(unit.is_power_of_two(), "the unit is a power of two");
    (size + unit - 1) & !(unit - 1)
}

pub(crate) fn all_zero(bytes: &[u8]) -> bool {
    // Compare 16 bytes at a time, because recovery scans whole files of zeros.
    let (head, words) = bytes.as_rchunks();
    head.iter().all(|byte| *byte == 0) && words.iter().all(|word| u128::from_le_bytes(*word) == 0)
}

/// Zeros up to the next multiple of `unit`, counted from the buffer's start.
pub(crate) fn pad(buffer: &mut BytesMut, unit: usize) {
    let size = round_up(buffer.len(), unit);
    assert!(size <= buffer.capacity(), "padding must not reallocate the run's buffer");
    buffer.put_bytes(0, size - buffer.len());
}
