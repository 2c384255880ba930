//! CRC-32C, the checksum of frames, blocks, flushes and segments.
//!
//! All checksums are computed here. They detect corruption, but do not authenticate.

use crc_fast::{CrcAlgorithm, Digest};

/// CRC-32C (Castagnoli, reflected, as in iSCSI) of `bytes`.
#[must_use]
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    match bytes.len() {
        ..=SHORT_SIZE => crc_fast::crc32_iscsi(bytes),
        _ => resume(0, bytes),
    }
}

/// Up to this size, the library uses the processor's instruction without any set-up.
const SHORT_SIZE: usize = 256;

/// The checksum of `bytes`, after bytes whose checksum is `value`.
fn resume(mut value: u32, mut bytes: &[u8]) -> u32 {
    if bytes.len() <= 3 * SHORT_SIZE {
        while bytes.len() >= 4 {
            let (part, rest) = bytes.split_at(bytes.len().min(SHORT_SIZE));
            value = match value {
                0 => crc_fast::crc32_iscsi(part),
                _ => resume_short(value, part),
            };
            bytes = rest;
        }
    }
    match value {
        _ if bytes.is_empty() => value,
        0 => crc_fast::crc32_iscsi(bytes),
        // A `Digest` takes a few hundred bytes to set up.
        _ => {
            let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!value).into());
            digest.update(bytes);
            digest.finalize() as u32
        }
    }
}

/// The same for 4 to [`SHORT_SIZE`] bytes. A CRC continues from a value if that is added to the next four bytes.
fn resume_short(value: u32, bytes: &[u8]) -> u32 {
    let mut copy = [0; SHORT_SIZE];
    copy[..bytes.len()].copy_from_slice(bytes);
    let first = copy.first_chunk_mut().expect("it has four bytes");
    *first = (u32::from_le_bytes(*first) ^ value).to_le_bytes();
    crc_fast::crc32_iscsi(&copy[..bytes.len()])
}

/// The CRC-32C of a concatenation, from the checksums of its two parts. `size` is the second part's length.
#[must_use]
pub fn joined(first: u32, rest: u32, size: usize) -> u32 {
    let (first, rest, size) = (first.into(), rest.into(), size as u64);
    crc_fast::checksum_combine(CrcAlgorithm::Crc32Iscsi, first, rest, size) as u32
}

/// An incremental CRC-32C. It equals [`crc32c()`] of the concatenated input.
#[derive(Clone, Copy, Debug)]
pub struct Sum {
    value: u32,
}

impl Sum {
    /// The checksum of no bytes.
    #[must_use]
    pub fn new() -> Self {
        Self::resumed(0)
    }

    /// Continues from `value`, the checksum of the preceding bytes.
    #[must_use]
    pub fn resumed(value: u32) -> Self {
        Self { value }
    }

    /// Adds the next bytes.
    #[inline]
    pub fn update(&mut self, bytes: &[u8]) {
        self.value = match self.value {
            0 => crc32c(bytes),
            value => resume(value, bytes),
        };
    }

    /// The sum of all bytes so far; more may follow.
    #[must_use]
    pub fn value(&self) -> u32 {
        self.value
    }
}

impl Default for Sum {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One bit at a time, straight from the definition.
    fn slow(bytes: &[u8]) -> u32 {
        let mut sum = u32::MAX;
        for byte in bytes {
            sum ^= u32::from(*byte);
            for _ in 0..8 {
                sum = (sum >> 1) ^ (0x82F6_3B78 * (sum & 1));
            }
        }
        !sum
    }

    #[test]
    fn the_standard_check_value_matches() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
        assert_eq!(crc32c(b""), 0);
        assert_eq!(Sum::new().value(), 0);
    }

    #[test]
    fn every_size_agrees_with_the_definition() {
        let bytes: Vec<u8> = (0..1200_u32).map(|i| (i * 31 % 251) as u8).collect();
        for size in 0..bytes.len() {
            assert_eq!(crc32c(&bytes[..size]), slow(&bytes[..size]), "{size} bytes");
        }
    }

    #[test]
    fn an_incremental_checksum_equals_that_of_the_whole() {
        let bytes: Vec<u8> = (0..700_u32).map(|i| (i * 17 % 249) as u8).collect();
        for cut in 0..bytes.len() {
            let mut sum = Sum::new();
            sum.update(&bytes[..cut]);
            let mut resumed = Sum::resumed(sum.value());
            for sum in [&mut sum, &mut resumed] {
                sum.update(&bytes[cut..]);
                assert_eq!(sum.value(), crc32c(&bytes), "cut at {cut}");
            }
            let (first, rest) = bytes.split_at(cut);
            let joined = joined(crc32c(first), crc32c(rest), rest.len());
            assert_eq!(joined, crc32c(&bytes), "cut at {cut}");
        }
    }
}
