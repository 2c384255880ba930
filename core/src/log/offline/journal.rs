//! Splits a journal file into flushes and gaps.
//!
//! Files are reused, so stale and partly overwritten flushes may follow the newest. Only recovery
//! determines which are current.

use bytes::Bytes;

use super::window::Window;
use super::{FlushPiece, ItemPiece, ItemSeen, Piece, Read, What};
use crate::id::{Index, Offset, Term};
use crate::limits::SECTOR_SIZE;
use crate::log::block::fields::all_zero;
use crate::log::block::item::{ITEM_ALIGN, ITEM_HEADER_SIZE, ItemHeader};
use crate::log::checkpoint::Checkpoint;
use crate::log::journal::flush::{FLUSH_HEADER_SIZE, Flush, FlushHeader, Item, check_item};
use crate::log::journal::ring::Ring;
use crate::log::journal::votes::has_valid_copy;
use crate::log::producers::ProducerTable;

/// Iterator over the pieces of a journal file.
pub struct JournalPieces<'r> {
    ring: Ring,
    window: Window<'r>,
    position: u64,
    /// Distinguishes real flushes from lookalikes inside records. Clients do not know the tag.
    node_tag: Option<u32>,
}

/// What starts at a sector.
enum Start {
    Flush(FlushHeader),
    Gap(What),
}

impl<'r> JournalPieces<'r> {
    /// Reads a file of `size` bytes. Without a `node_tag`, uses that of the first flush found.
    pub fn new(ring: Ring, size: u64, node_tag: Option<u32>, read: Box<Read<'r>>) -> Self {
        Self { ring, window: Window::new(size, read), position: 0, node_tag }
    }

    fn classify(&mut self, position: u64) -> Start {
        let sector = match self.window.sector(position) {
            Ok(sector) => sector,
            Err(fault) => return Start::Gap(What::Unreadable(fault)),
        };
        match FlushHeader::read(&sector) {
            Ok(header) if self.belongs(&header, position) => Start::Flush(header),
            _ if all_zero(&sector) => Start::Gap(What::Zeros),
            _ => Start::Gap(What::Unknown),
        }
    }

    /// Whether a valid header belongs to this node and position.
    fn belongs(&mut self, header: &FlushHeader, position: u64) -> bool {
        let is_placed = self.ring.locate(header.lsn).1 == position;
        is_placed && *self.node_tag.get_or_insert(header.node_tag) == header.node_tag
    }

    fn flush(&mut self, header: FlushHeader) -> Piece {
        let position = self.position;
        let bytes = self.window.bytes(position, header.size as usize);
        let (size, what) = match bytes {
            Ok(bytes) => {
                let piece = flush_piece(header, &bytes);
                (bytes.len(), What::Flush(piece))
            }
            // The flush's other sectors are classified one by one.
            Err(fault) => (SECTOR_SIZE, What::Unreadable(fault)),
        };
        self.piece(size as u64, what)
    }

    /// Extends a gap over the following sectors of the same kind.
    fn gap(&mut self, what: What) -> Piece {
        let mut end = self.position + SECTOR_SIZE as u64;
        while end < self.window.size() {
            match self.classify(end) {
                Start::Gap(next) if is_same(&next, &what) => end += SECTOR_SIZE as u64,
                _ => break,
            }
        }
        let size = end.min(self.window.size()) - self.position;
        self.piece(size, what)
    }

    fn piece(&mut self, size: u64, what: What) -> Piece {
        let position = self.position;
        self.position = self.window.end_of(position, size);
        Piece { position, size, what }
    }
}

impl Iterator for JournalPieces<'_> {
    type Item = Piece;

    fn next(&mut self) -> Option<Piece> {
        if self.position >= self.window.size() {
            return None;
        }
        Some(match self.classify(self.position) {
            Start::Flush(header) => self.flush(header),
            Start::Gap(what) => self.gap(what),
        })
    }
}

fn is_same(one: &What, other: &What) -> bool {
    matches!((one, other), (What::Zeros, What::Zeros) | (What::Unknown, What::Unknown))
}

fn flush_piece(header: FlushHeader, bytes: &Bytes) -> FlushPiece {
    let checked = Flush::check(bytes);
    let has_votes = checked.as_ref().ok().map(Flush::has_votes);
    FlushPiece {
        header,
        copy_is_sound: (has_votes == Some(true)).then(|| has_valid_copy(&header, bytes)),
        error: checked.err(),
        items: items(&header, bytes),
    }
}

/// Splits a flush into items. A corrupt item is skipped by its declared size, where possible.
fn items(header: &FlushHeader, bytes: &Bytes) -> Vec<ItemPiece> {
    let end = (FLUSH_HEADER_SIZE + header.items_size as usize).min(bytes.len());
    let mut items = Vec::new();
    let mut at = FLUSH_HEADER_SIZE.min(end);
    while at < end {
        let rest = bytes.slice(at..end);
        let claimed = ItemHeader::read(&rest).ok();
        let checked = check_item(&rest).map(|(item, size)| (seen(&item), size));
        let (item, size) = match checked {
            Ok((item, size)) => (Ok(item), size),
            Err(error) => {
                let size = claimed.map_or(rest.len(), |claimed| claimed.size as usize);
                (Err((error, claimed.map(|claimed| claimed.group))), size)
            }
        };
        assert!(size >= ITEM_HEADER_SIZE || size == rest.len(), "each piece advances the position");
        let size = size.next_multiple_of(ITEM_ALIGN).min(rest.len());
        items.push(ItemPiece { offset: at as u32, bytes: rest.slice(..size), item });
        at += size;
    }
    items
}

fn seen(item: &Item<'_>) -> ItemSeen {
    match item {
        Item::Block(block) => ItemSeen::Block(*block.header()),
        Item::HardState { group, voter } => ItemSeen::HardState {
            group: *group,
            hard: voter.hard,
            possible_loss: voter.possible_loss,
        },
        Item::Checkpoint(checkpoint) => ItemSeen::Checkpoint(checkpoint.clone()),
        Item::Tombstone(group, tombstone) => ItemSeen::Checkpoint(Checkpoint {
            group: *group,
            index: Index(0),
            term: Term(0),
            block_sum: 0,
            next_offset: Offset(0),
            segment: tombstone.next_segment,
            segment_size: 0,
            blocks_sum: 0,
            start: Offset(0),
            first_segment: tombstone.next_segment,
            restores: true,
            producers: ProducerTable::default(),
        }),
        Item::LostRanges(ranges) => {
            ItemSeen::Scars(ranges.iter().map(|range| range.from).collect())
        }
        Item::Summary(summary) => ItemSeen::Summary {
            lsn: summary.lsn,
            ends: summary.ends.iter().map(|end| (end.group, end.last)).collect(),
        },
    }
}
