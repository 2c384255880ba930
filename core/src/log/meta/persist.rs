//! The persist record: a durable-LSN marker, stored in a sector pair outside the journal.
//!
//! Each flush records which earlier flushes were durable. This marker does the same for the last
//! ones, so that recovery can distinguish a torn, unacknowledged write from lost data. It is
//! written off the append path, when the journal is idle and at shutdown.
//!
//! ```text
//!  0       4     8         9      12         16     24                32
//!  | magic | sum | version | zero | node tag | generation | durable through | summary | zeros to the sector's end
//! ```
//!
//! The marker is a lower bound, so a corrupt or missing one only gives recovery less evidence.

use bytes::BytesMut;

use super::sector_pair::{BODY_AT, SECTOR_PAIR_SIZE, SectorKind, damaged_sectors, valid_sectors};
use crate::id::Lsn;
use crate::limits::SECTOR_SIZE;
use crate::log::block::fields::{all_zero, put_u64, u64_at};
use crate::log::block::item::ItemHeader;
use crate::log::journal::summary::{SUMMARY_SIZE_MAX, Summary};

/// Bytes of the file: two sectors.
pub const PERSIST_FILE_SIZE: usize = SECTOR_PAIR_SIZE;

const LIFE_AT: usize = BODY_AT;
const DURABLE_THROUGH_AT: usize = LIFE_AT + 8;
const SUMMARY_AT: usize = DURABLE_THROUGH_AT + 8;
const _: () = assert!(SUMMARY_AT + SUMMARY_SIZE_MAX <= SECTOR_SIZE);

const KIND: SectorKind =
    SectorKind { magic: u32::from_le_bytes(*b"RWPR"), version: 1, end_at: SECTOR_SIZE };

/// The contents of one sector.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistRecord {
    /// A flush boundary below which the journal was durable.
    pub durable_through: Lsn,
    /// The journal generation that wrote this record.
    pub generation: u64,
    /// Summary of the last durable flush.
    pub(in crate::log) last: Summary,
}

impl PersistRecord {
    /// The sector's bytes.
    #[must_use]
    pub fn encode(&self, node_tag: u32) -> [u8; SECTOR_SIZE] {
        let mut bytes = [0; SECTOR_SIZE];
        put_u64(&mut bytes, LIFE_AT, self.generation);
        put_u64(&mut bytes, DURABLE_THROUGH_AT, self.durable_through.0);
        let mut summary = BytesMut::new();
        self.last.write(&mut summary);
        bytes[SUMMARY_AT..SUMMARY_AT + summary.len()].copy_from_slice(&summary);
        KIND.seal(&mut bytes, node_tag);
        bytes
    }

    /// This node's newest valid record, and its sector, which the next write must not overwrite.
    #[must_use]
    pub fn newest(file: &[u8], node_tag: u32) -> Option<(Self, usize)> {
        let valid = valid_sectors(file, |bytes| Self::check(bytes, node_tag));
        valid.max_by_key(|(record, at)| (record.durable_through, record.generation, *at))
    }

    /// The corrupt or missing sectors. A crash can corrupt at most one.
    #[must_use]
    pub fn damaged_sectors(file: &[u8], node_tag: u32) -> Vec<usize> {
        damaged_sectors(file, |bytes| Self::check(bytes, node_tag).is_some())
    }

    /// Decodes a sector, if it is valid.
    #[must_use]
    pub fn check(bytes: &[u8], node_tag: u32) -> Option<Self> {
        if !KIND.is_valid(bytes, node_tag) {
            return None;
        }
        let summary = &bytes[SUMMARY_AT..];
        let record = Self {
            durable_through: Lsn(u64_at(bytes, DURABLE_THROUGH_AT)),
            generation: u64_at(bytes, LIFE_AT),
            last: Summary::check(summary).ok()?,
        };
        let end = ItemHeader::read(summary).ok()?.size as usize;
        let through = record.durable_through.0;
        let is_in_range = through < 1 << 62 && through.is_multiple_of(SECTOR_SIZE as u64);
        (is_in_range && all_zero(&summary[end..])).then_some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: u32 = 77;

    fn record(sectors: u64) -> PersistRecord {
        PersistRecord {
            durable_through: Lsn(sectors * SECTOR_SIZE as u64),
            generation: 3,
            last: Summary::default(),
        }
    }

    #[test]
    fn the_newer_record_counts_and_no_flipped_bit_passes() {
        let (old, new) = (record(7).encode(TAG), record(9).encode(TAG));
        for (file, at) in [([old, new].concat(), 1), ([new, old].concat(), 0)] {
            assert_eq!(PersistRecord::newest(&file, TAG), Some((record(9), at)));
            for bit in 0..SECTOR_SIZE * 8 {
                let mut flipped = file.clone();
                flipped[at * SECTOR_SIZE + bit / 8] ^= 1 << (bit % 8);
                let found = PersistRecord::newest(&flipped, TAG);
                assert_eq!(found, Some((record(7), 1 - at)), "bit {bit}");
            }
            assert_eq!(PersistRecord::newest(&file, TAG + 1), None);
        }
        assert_eq!(PersistRecord::newest(&[0; PERSIST_FILE_SIZE], TAG), None);
        assert_eq!(PersistRecord::newest(&new[..100], TAG), None);
        assert_eq!(PersistRecord::newest(&new, TAG), Some((record(9), 0)));
    }

    #[test]
    fn out_of_range_values_are_rejected() {
        for through in [1, SECTOR_SIZE as u64 + 512, u64::MAX] {
            let record = PersistRecord {
                durable_through: Lsn(through),
                generation: 1,
                last: Summary::default(),
            };
            assert_eq!(PersistRecord::check(&record.encode(TAG), TAG), None);
        }
    }
}
