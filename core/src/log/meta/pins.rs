//! The pins file: this node's recent starts, and the last start seen from each other voter.
//!
//! A start is a journal generation (`generation`) and a random number. Comparing a peer's hello with its
//! pin detects a directory that was wiped (new incarnation), restored from a backup (older
//! generation) or copied (different numbers). The shard decides what to reject.
//!
//! ```text
//!  0       4     8         9      12         16         24            28          32
//!  | magic | sum | version | zero | node tag | sequence | start count | pin count | ...
//!  32                      1056
//!  | starts: generation, number | pins: node, incarnation, generation, number | ...
//!  1280                                    1408
//!  | stopped: a bit for each log           | beginnings: a lsn for each start | ...
//!  1920                                    3072              3080
//!  | stopped: the same, from log 1,024 on  | access revision | zeros to the sector's end
//! ```
//!
//! `stopped` marks the logs whose replica has diverged from the majority. Like a pin, that flag
//! rarely changes and must survive a restart. Each change is written to both sectors in turn.

mod pages;

use std::collections::BTreeSet;
use std::fmt;

use super::sector_pair::{BODY_AT, SECTOR_PAIR_SIZE, SectorKind, damaged_sectors, valid_sectors};
use crate::id::{Incarnation, Lsn, NodeId};
use crate::limits::{GROUP_COUNT_MAX, SECTOR_SIZE, START_COUNT_MAX, VOTER_COUNT_MAX};
use crate::log::block::fields::{all_zero, put_u32, put_u64, u32_at, u64_at};

pub(crate) use pages::Change;
pub use pages::{PINS_FILE_SIZE_MAX, PinsFile};

/// Bytes of one page of the file: two sectors. A cluster without a catalog needs only one page.
pub const PINS_FILE_SIZE: usize = SECTOR_PAIR_SIZE;

const SEQUENCE_AT: usize = BODY_AT;
const START_COUNT_AT: usize = SEQUENCE_AT + 8;
const PIN_COUNT_AT: usize = START_COUNT_AT + 4;
const STARTS_AT: usize = PIN_COUNT_AT + 4;
const START_SIZE: usize = 16;
const PINS_AT: usize = STARTS_AT + START_COUNT_MAX * START_SIZE;
const PIN_SIZE: usize = 32;
const STOPPED_AT: usize = PINS_AT + VOTER_COUNT_MAX * PIN_SIZE;
/// Size of the first part of the `stopped` bitmap.
const STOPPED_SIZE: usize = 128;
const BEGINNINGS_AT: usize = STOPPED_AT + STOPPED_SIZE;
const MORE_STOPPED_AT: usize = BEGINNINGS_AT + START_COUNT_MAX * 8;
const ACCESS_REVISION_AT: usize = MORE_STOPPED_AT + GROUP_COUNT_MAX / 8 - STOPPED_SIZE;
const END_AT: usize = ACCESS_REVISION_AT + 8;

const KIND: SectorKind =
    SectorKind { magic: u32::from_le_bytes(*b"RWPN"), version: 1, end_at: END_AT };

/// One start of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// The journal generation.
    pub generation: u64,
    /// A random number, never 0.
    pub number: u64,
}

/// The recorded identity of another voter's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The voter.
    pub node: NodeId,
    /// Its directory.
    pub incarnation: Incarnation,
    /// Its latest start.
    pub start: Start,
}

/// The contents of one sector.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins {
    /// Counts changes.
    pub sequence: u64,
    /// This directory's recent starts, newest first.
    pub starts: Vec<Start>,
    /// The first LSN of each of those starts.
    pub beginnings: Vec<Lsn>,
    /// Other voters, by ascending node.
    pub pins: Vec<Pin>,
    /// Positions, in the node's list of logs, of the replicas stopped after diverging.
    pub stopped: BTreeSet<usize>,
}

/// Both sectors are corrupt, or the file belongs to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinsDamaged;

impl fmt::Display for PinsDamaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("both copies in the pins file are corrupt or belong to another node")
    }
}

impl std::error::Error for PinsDamaged {}

impl Pins {
    /// The sector's bytes.
    #[must_use]
    pub fn encode(&self, node_tag: u32) -> [u8; SECTOR_SIZE] {
        assert!(self.starts.len() <= START_COUNT_MAX && self.pins.len() <= VOTER_COUNT_MAX);
        let mut bytes = [0; SECTOR_SIZE];
        assert!(self.beginnings.len() == self.starts.len(), "each start has a first LSN");
        put_u64(&mut bytes, SEQUENCE_AT, self.sequence);
        put_u32(&mut bytes, START_COUNT_AT, self.starts.len() as u32);
        put_u32(&mut bytes, PIN_COUNT_AT, self.pins.len() as u32);
        for (position, start) in self.starts.iter().enumerate() {
            put_start(&mut bytes, STARTS_AT + position * START_SIZE, start);
        }
        for (position, beginning) in self.beginnings.iter().enumerate() {
            put_u64(&mut bytes, BEGINNINGS_AT + position * 8, beginning.0);
        }
        for (position, pin) in self.pins.iter().enumerate() {
            put_pin(&mut bytes, PINS_AT + position * PIN_SIZE, pin);
        }
        for position in &self.stopped {
            assert!(*position < GROUP_COUNT_MAX, "the log's position is within the bitmap");
            bytes[stopped_at(*position)] |= 1 << (position % 8);
        }
        KIND.seal(&mut bytes, node_tag);
        bytes
    }

    /// The newest valid pins, and their sector, which the next write must not overwrite. Returns
    /// empty pins if no write ever completed.
    ///
    /// # Errors
    /// [`PinsDamaged`].
    pub fn newest(file: &[u8], node_tag: u32) -> Result<(Self, usize), PinsDamaged> {
        Self::newest_by(file, |bytes| Self::check(bytes, node_tag))
    }

    fn newest_by(
        file: &[u8],
        check: impl Fn(&[u8]) -> Option<Self>,
    ) -> Result<(Self, usize), PinsDamaged> {
        let valid = valid_sectors(file, check);
        if let Some(newest) = valid.max_by_key(|(pins, _)| pins.sequence) {
            return Ok(newest);
        }
        // If the very first write was torn, no peer has seen that start.
        let sectors = file.chunks(SECTOR_SIZE).take(2);
        if sectors.filter(|bytes| !all_zero(bytes)).count() < 2 {
            Ok((Self::default(), 1))
        } else {
            Err(PinsDamaged)
        }
    }

    /// The corrupt or missing sectors. A crash can corrupt at most one.
    #[must_use]
    pub fn damaged_sectors(file: &[u8], node_tag: u32) -> Vec<usize> {
        damaged_sectors(file, |bytes| Self::check(bytes, node_tag).is_some())
    }

    fn check(bytes: &[u8], node_tag: u32) -> Option<Self> {
        let (start_count, pin_count) = match KIND.is_valid(bytes, node_tag) {
            true => (u32_at(bytes, START_COUNT_AT) as usize, u32_at(bytes, PIN_COUNT_AT) as usize),
            false => return None,
        };
        if start_count > START_COUNT_MAX || pin_count > VOTER_COUNT_MAX {
            return None;
        }
        let starts =
            (0..start_count).map(|position| start_at(bytes, STARTS_AT + position * START_SIZE));
        let pins = (0..pin_count).map(|position| pin_at(bytes, PINS_AT + position * PIN_SIZE));
        Some(Self {
            sequence: u64_at(bytes, SEQUENCE_AT),
            starts: starts.collect(),
            beginnings: (0..start_count)
                .map(|position| Lsn(u64_at(bytes, BEGINNINGS_AT + position * 8)))
                .collect(),
            pins: pins.collect(),
            stopped: (0..GROUP_COUNT_MAX)
                .filter(|position| bytes[stopped_at(*position)] >> (position % 8) & 1 == 1)
                .collect(),
        })
    }

    /// The latest journal generation; 0 before the first start.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.starts.first().map_or(0, |start| start.generation)
    }
}

/// Offset of the byte that holds a log's `stopped` bit.
fn stopped_at(position: usize) -> usize {
    match position / 8 {
        byte if byte < STOPPED_SIZE => STOPPED_AT + byte,
        byte => MORE_STOPPED_AT + byte - STOPPED_SIZE,
    }
}

fn put_pin(bytes: &mut [u8], at: usize, pin: &Pin) {
    put_u64(bytes, at, pin.node.0);
    put_u64(bytes, at + 8, pin.incarnation.0);
    put_start(bytes, at + 16, &pin.start);
}

fn pin_at(bytes: &[u8], at: usize) -> Pin {
    Pin {
        node: NodeId(u64_at(bytes, at)),
        incarnation: Incarnation(u64_at(bytes, at + 8)),
        start: start_at(bytes, at + 16),
    }
}

fn put_start(bytes: &mut [u8], at: usize, start: &Start) {
    put_u64(bytes, at, start.generation);
    put_u64(bytes, at + 8, start.number);
}

fn start_at(bytes: &[u8], at: usize) -> Start {
    Start { generation: u64_at(bytes, at), number: u64_at(bytes, at + 8) }
}

const _: () = assert!(PINS_AT == 1056 && STOPPED_AT == 1280 && MORE_STOPPED_AT == 1920);
const _: () = assert!(GROUP_COUNT_MAX.is_multiple_of(8) && END_AT <= SECTOR_SIZE);

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: u32 = 77;

    fn pins(sequence: u64) -> Pins {
        let start = |generation| Start { generation, number: generation * 1_000 + 7 };
        let pin = |node| Pin {
            node: NodeId(node),
            incarnation: Incarnation(node + 100),
            start: start(node * 3),
        };
        Pins {
            sequence,
            starts: (1..=START_COUNT_MAX as u64).rev().map(start).collect(),
            beginnings: (1..=START_COUNT_MAX as u64).map(Lsn).collect(),
            pins: (1..=VOTER_COUNT_MAX as u64).map(pin).collect(),
            stopped: BTreeSet::from([0, 9, 1023, 1024, GROUP_COUNT_MAX - 1]),
        }
    }

    fn file(first: &[u8], second: &[u8]) -> Vec<u8> {
        [first, second].concat()
    }

    #[test]
    fn the_newer_sector_wins_and_the_older_is_a_fallback() {
        let (old, new) = (pins(8).encode(TAG), pins(9).encode(TAG));
        assert_eq!(Pins::newest(&file(&old, &new), TAG), Ok((pins(9), 1)));
        assert_eq!(Pins::newest(&file(&new, &old), TAG), Ok((pins(9), 0)));
        for at in 0..SECTOR_SIZE {
            let mut damaged = new;
            damaged[at] ^= 1 << (at % 8);
            assert_eq!(Pins::newest(&file(&damaged, &old), TAG), Ok((pins(8), 1)), "byte {at}");
            assert_eq!(Pins::newest(&file(&damaged, &damaged), TAG), Err(PinsDamaged));
        }
    }

    #[test]
    fn a_new_file_is_empty_and_a_foreign_file_is_rejected() {
        let zeros = [0; SECTOR_SIZE];
        let valid = pins(1).encode(TAG);
        assert_eq!(Pins::newest(&[], TAG), Ok((Pins::default(), 1)));
        assert_eq!(Pins::newest(&file(&zeros, &zeros), TAG), Ok((Pins::default(), 1)));
        let mut torn = valid;
        torn[512..].fill(0);
        assert_eq!(Pins::newest(&file(&torn, &zeros), TAG), Ok((Pins::default(), 1)));
        assert_eq!(Pins::newest(&file(&valid, &valid), TAG + 1), Err(PinsDamaged));
        assert_eq!(Pins::newest(&file(&valid, &zeros)[..SECTOR_SIZE + 9], TAG), Ok((pins(1), 0)));
    }
}
