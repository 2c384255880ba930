//! Parses the journal's write batches by the layout in `docs/reference/disk-format.md`. It shares
//! no code with the journal, so a bug in the writer cannot hide itself.

use crate::id::{GroupId, Index, Lsn, NodeId, Term};
use crate::log::HardState;

const FLUSH_HEADER_SIZE: usize = 64;
const BLOCK_HEADER_SIZE: usize = 64;
const APPEND_HEADER_SIZE: usize = 32;
const ALIGN: usize = 16;
const COPIES: u8 = 4;
/// Values of an item's detail byte: a trim block, and a checkpoint that installs a snapshot.
const TRIM: u8 = 3;
const RESTORES: u8 = 1;
/// The detail byte of a configuration block.
const CONFIGURATION: u8 = 2;

/// The LSN in a sector of the durable-LSN marker.
pub(crate) fn marker_lsn(sector: &[u8]) -> Lsn {
    let bytes = sector[24..32].try_into().expect("eight bytes were sliced");
    Lsn(u64::from_le_bytes(bytes))
}

/// One item of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// The replica is deleted. Later files repeat the item.
    Tombstone {
        group: GroupId,
        lsn: Lsn,
        is_repeated: bool,
        removed_at: (Term, Index),
        next_segment: u32,
    },
    Block {
        group: GroupId,
        index: Index,
        term: Term,
        sum: u32,
    },
    Hard {
        group: GroupId,
        hard: HardState,
        /// The replica is unsure: it may have lost data.
        is_unsure: bool,
    },
    /// The group's segments hold every block through `index`. With `restores`, a snapshot replaces them.
    Checkpoint {
        group: GroupId,
        index: Index,
        sum: u32,
        restores: bool,
        /// The group's segments are empty, and its log starts after `index`.
        is_bare: bool,
        /// Number of the first segment that is kept.
        first_segment: u32,
    },
}

/// One append of a block, without its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Appended {
    pub(crate) producer: u64,
    pub(crate) epoch: u32,
    pub(crate) sequence: u64,
    pub(crate) record_count: u32,
}

/// The appends of a block in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) group: GroupId,
    pub(crate) index: Index,
    pub(crate) sum: u32,
    pub(crate) appends: Vec<Appended>,
    /// The log's new first offset, if the block is a trim.
    pub(crate) trim: Option<u64>,
}

/// One batch, item by item.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) lsn: Lsn,
    pub(crate) size: usize,
    /// Everything below this LSN was durable when the batch was sealed.
    pub(crate) durable_through: Lsn,
    pub(crate) items: Vec<Item>,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

pub(crate) fn read(bytes: &[u8]) -> Batch {
    assert_eq!(&bytes[..4], b"RWFL", "a batch lacks its flush header");
    let lsn = Lsn(u64_at(bytes, 16));
    let end = FLUSH_HEADER_SIZE + u32_at(bytes, 36) as usize;
    let is_copy = bytes[63] & COPIES != 0;
    let mut items = Vec::new();
    let mut at = FLUSH_HEADER_SIZE;
    while at < end {
        let item = &bytes[at..];
        let group = GroupId(u32_at(item, 12));
        match item[4] {
            1 if is_copy => {}
            1 => items.push(Item::Block {
                group,
                index: Index(u64_at(item, 16)),
                term: Term(u64_at(item, 24)),
                sum: u32_at(item, 8),
            }),
            2 => {
                let vote = u64_at(item, 24);
                let vote = (vote != 0).then_some(NodeId(vote));
                items.push(Item::Hard {
                    group,
                    hard: HardState { term: Term(u64_at(item, 16)), vote },
                    is_unsure: item[7] != 0,
                });
            }
            3 => items.push(Item::Checkpoint {
                group,
                index: Index(u64_at(item, 16)),
                sum: u32_at(item, 48),
                restores: item[7] == RESTORES,
                is_bare: u64_at(item, 40) == 0,
                first_segment: u32_at(item, 72),
            }),
            // Items about lost ranges and the previous batch do not affect replica state.
            4 | 5 => {}
            6 => items.push(Item::Tombstone {
                group,
                lsn: Lsn(u64_at(item, 16)),
                is_repeated: u64_at(item, 16) != lsn.0,
                removed_at: (Term(u64_at(item, 32)), Index(u64_at(item, 24))),
                next_segment: u32_at(item, 40),
            }),
            kind => panic!("an item of kind {kind} was written"),
        }
        at += u32_at(item, 0) as usize;
    }
    assert_eq!(at, end, "the items do not fill their batch");
    Batch { lsn, size: u32_at(bytes, 32) as usize, durable_through: Lsn(u64_at(bytes, 48)), items }
}

/// The bytes of each item of a batch.
pub(crate) fn items(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = &bytes[FLUSH_HEADER_SIZE..][..u32_at(bytes, 36) as usize];
    std::iter::from_fn(move || {
        let size = u32_at(rest.get(..4)?, 0);
        rest.split_off(..size as usize)
    })
}

/// Reads the appends of every block of a batch that has some.
pub(crate) fn contents(bytes: &[u8]) -> Vec<Content> {
    let end = FLUSH_HEADER_SIZE + u32_at(bytes, 36) as usize;
    let mut contents = Vec::new();
    let mut at = FLUSH_HEADER_SIZE;
    while at < end {
        let item = &bytes[at..];
        let size = u32_at(item, 0) as usize;
        let append_count = u32_at(item, 44);
        if item[4] == 1 && append_count > 0 && item[7] != CONFIGURATION {
            let is_trim = item[7] == TRIM;
            let payload_at = BLOCK_HEADER_SIZE + APPEND_HEADER_SIZE;
            contents.push(Content {
                group: GroupId(u32_at(item, 12)),
                index: Index(u64_at(item, 16)),
                sum: u32_at(item, 8),
                appends: if is_trim { Vec::new() } else { appends(&item[..size], append_count) },
                trim: is_trim.then(|| u64_at(item, payload_at)),
            });
        }
        at += size;
    }
    contents
}

fn appends(block: &[u8], count: u32) -> Vec<Appended> {
    let mut at = BLOCK_HEADER_SIZE;
    let one = |_| {
        let append = &block[at..];
        let size = APPEND_HEADER_SIZE + u32_at(append, 4) as usize;
        at += size.next_multiple_of(ALIGN);
        Appended {
            producer: u64_at(append, 8),
            sequence: u64_at(append, 16),
            epoch: u32_at(append, 24),
            record_count: u32_at(append, 28),
        }
    };
    (0..count).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::check::fixtures::assert_violates;

    /// A batch with one term and vote, laid out by hand.
    fn laid_out() -> Vec<u8> {
        let mut bytes = vec![0; 4096];
        bytes[..4].copy_from_slice(b"RWFL");
        (bytes[33], bytes[36]) = (0x10, 32);
        let item = &mut bytes[FLUSH_HEADER_SIZE..];
        (item[0], item[4], item[12], item[16], item[24]) = (32, 2, 1, 7, 3);
        bytes
    }

    #[test]
    fn malformed_batches_are_rejected() {
        let batch = read(&laid_out());
        let hard = HardState { term: Term(7), vote: Some(NodeId(3)) };
        let group = GroupId(1);
        assert_eq!(
            (batch.size, batch.items),
            (4096, vec![Item::Hard { group, hard, is_unsure: false }])
        );
        let cases = [
            ("a batch lacks its flush header", 0, 0),
            ("an item of kind 9 was written", FLUSH_HEADER_SIZE + 4, 9),
            ("the items do not fill their batch", FLUSH_HEADER_SIZE, 48),
        ];
        for (message, at, byte) in cases {
            let mut bytes = laid_out();
            bytes[at] = byte;
            assert_violates(message, || drop(read(&bytes)));
        }
    }
}
