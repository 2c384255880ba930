//! A plain model of a partition's log, which answers reads as a shard and a cleaner would.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use fastrand::Rng;
use ringwood_core::client::{Isolation, Message, Part, StoredMessage};
use ringwood_core::log::block::batch::{Batch, TRANSACTIONAL};
use ringwood_core::log::transactions::{Marker, OpenTransaction, Ticket};

use crate::cluster::found::{Found, Offsets};
use crate::wire::Code;
use crate::wire::batch::{Limit, encode_one};

/// What a block adds to the size of its records.
const BLOCK_HEADER_SIZE: usize = 100;
/// The producer of all stored batches and all transactions.
const PRODUCER: u64 = 0;

struct Block {
    offsets: Range<u64>,
    size: usize,
    parts: Vec<Part>,
}

#[derive(Default)]
pub(super) struct Log {
    blocks: Vec<Block>,
    /// By offset; `None` for a marker.
    pub(super) values: Vec<Option<Bytes>>,
    start: u64,
    /// The records below this offset are read from the kept log, without the removed ones.
    cleaned_end: u64,
    pub(super) removed: BTreeSet<u64>,
    open: Option<OpenTransaction>,
    pub(super) aborted: Vec<Marker>,
    /// The offsets of the records that transactions have written.
    transactional: BTreeSet<u64>,
    /// Each read ends after one block, as at the end of a segment. The cleaner may then run at once.
    pub(super) has_racing_cleaner: bool,
    /// Its offsets after each change.
    pub(super) history: Vec<Offsets>,
}

impl Log {
    pub(super) fn new() -> Self {
        let mut log = Self::default();
        log.on_change();
        log
    }

    pub(super) fn offsets(&self) -> Offsets {
        *self.history.last().unwrap()
    }

    fn on_change(&mut self) {
        let end = self.values.len() as u64;
        let stable_end = self.open.map_or(end, |open| open.first_offset.max(self.start));
        self.history.push(Offsets { first: Some(self.start), stable_end, end });
    }

    fn push(&mut self, first: u64, parts: Vec<Part>) {
        let values = self.values[first as usize..].iter().flatten();
        let size = BLOCK_HEADER_SIZE * parts.len() + values.map(|it| it.len() + 8).sum::<usize>();
        self.blocks.push(Block { offsets: first..self.values.len() as u64, size, parts });
        self.on_change();
    }

    /// Appends one block of stored batches and native records, of up to `size_max` bytes each.
    pub(super) fn append(&mut self, rng: &mut Rng, size_max: usize) {
        let first = self.values.len() as u64;
        let mut parts = Vec::new();
        for _ in 0..rng.usize(1..4) {
            let offset = self.values.len() as u64;
            let messages = Vec::from_iter((offset..offset + rng.u64(1..6)).map(|at| {
                let value = Bytes::from(format!("{at:0width$}", width = rng.usize(1..=size_max)));
                self.values.push(Some(value.clone()));
                Message::new(value)
            }));
            if rng.bool() {
                let mut bytes = Vec::new();
                let mut attributes = 0;
                if self.open.is_some() {
                    attributes = TRANSACTIONAL;
                    self.transactional.extend(offset..self.values.len() as u64);
                }
                encode_one(0, messages.iter(), Limit::NONE, attributes, &mut bytes);
                // The producer id tells a stored batch from one that the listener has formed.
                bytes[43..51].copy_from_slice(&PRODUCER.to_be_bytes());
                bytes[51..57].fill(0);
                ringwood_core::log::block::batch::seal(0, &mut bytes);
                parts.push(Part::Batch {
                    offset,
                    term: 1,
                    batch: Batch::parse(bytes.into()).unwrap(),
                });
            } else {
                let stored = (offset..).zip(messages).map(|(at, it)| StoredMessage::new(at, 1, it));
                parts.push(Part::Messages(stored.collect()));
            }
        }
        self.push(first, parts);
    }

    /// Begins a transaction, or ends the open one.
    pub(super) fn transact(&mut self, is_commit: bool) {
        let offset = self.values.len() as u64;
        let Some(transaction) = self.open.take() else {
            self.open =
                Some(OpenTransaction { producer: PRODUCER, epoch: 0, first_offset: offset });
            return;
        };
        let marker = Marker {
            offset,
            transaction,
            is_commit,
            ticket: Ticket::default(),
            stable_end: offset,
            previous_abort: None,
            earlier_abort: None,
        };
        if !is_commit {
            self.aborted.push(marker);
        }
        self.values.push(None);
        let stored = StoredMessage::new(offset, 1, Message::default());
        self.push(offset, vec![Part::Marker(Box::new((marker, stored)))]);
    }

    pub(super) fn end_transaction(&mut self) {
        if self.open.is_some() {
            self.transact(true);
        }
    }

    pub(super) fn trim(&mut self, rng: &mut Rng) {
        self.start = rng.u64(self.start..=self.start.midpoint(self.offsets().stable_end));
        self.on_change();
    }

    /// Cleans up to any stable offset, also within a batch. The last record stays.
    pub(super) fn clean(&mut self, rng: &mut Rng) {
        let end = self.offsets().stable_end.saturating_sub(1);
        self.cleaned_end = rng.u64(self.cleaned_end..=end.max(self.cleaned_end));
        for offset in 0..self.cleaned_end {
            let is_aborted =
                |it: &Marker| (it.transaction.first_offset..it.offset).contains(&offset);
            let is_marker = self.values[offset as usize].is_none();
            if is_marker || self.aborted.iter().any(is_aborted) || rng.u8(..8) == 0 {
                self.removed.insert(offset);
            }
        }
    }

    /// Lets a racing cleaner remove the marker of an aborted transaction within which this page ends.
    pub(super) fn race(&mut self, rng: &mut Rng, page: &Found) {
        let end = self.offsets().stable_end.saturating_sub(1);
        if self.has_racing_cleaner
            && let Some(marker) = page.aborted.last()
            && (page.end..end).contains(&marker.offset)
            && rng.bool()
        {
            self.cleaned_end = self.cleaned_end.max(marker.offset + 1);
            self.clean(rng);
        }
    }

    /// Whether the record at this offset belongs to an aborted transaction.
    pub(super) fn is_aborted(&self, offset: u64) -> bool {
        let covers = |it: &Marker| (it.transaction.first_offset..it.offset).contains(&offset);
        self.transactional.contains(&offset) && self.aborted.iter().any(covers)
    }

    /// The stored bytes from this offset to the readable end.
    pub(super) fn size_from(&self, from: u64, isolation: Isolation) -> usize {
        let end = self.offsets().readable_end(isolation);
        let blocks =
            self.blocks.iter().filter(|it| it.offsets.end > from && it.offsets.start < end);
        blocks.map(|block| block.size).sum()
    }

    pub(super) fn is_cleaned(&self, offset: u64) -> bool {
        offset < self.cleaned_end
    }

    pub(super) fn read(
        &self,
        from: u64,
        size: usize,
        is_strict: bool,
        isolation: Isolation,
    ) -> Result<Found, Code> {
        let offsets = self.offsets();
        if from < self.start || from > offsets.end {
            return Err(Code::OffsetOutOfRange);
        }
        let mut kept = Vec::new();
        let mut stored_size = 0;
        for offset in (from..self.cleaned_end).filter(|offset| !self.removed.contains(offset)) {
            // A kept log ignores `is_strict`, unless the size is 0.
            if stored_size >= size.max(usize::from(!is_strict)) {
                break;
            }
            let value = self.values[offset as usize].clone().unwrap();
            stored_size += value.len() + 8;
            kept.push(StoredMessage::new(offset, 1, Message::new(value)));
        }
        if !kept.is_empty() {
            return Ok(Found::new(from, offsets, vec![Part::Messages(kept)], stored_size));
        }
        let first = from.max(self.cleaned_end);
        let end = offsets.readable_end(isolation);
        let mut parts: Vec<Part> = Vec::new();
        for block in
            self.blocks.iter().filter(|it| it.offsets.end > first && it.offsets.start < end)
        {
            let is_full = stored_size + block.size > size && (is_strict || stored_size > 0);
            if is_full || self.has_racing_cleaner && stored_size > 0 {
                break;
            }
            stored_size += block.size;
            for mut part in block.parts.iter().filter(|part| part.end() > first).cloned() {
                if let Part::Messages(messages) = &mut part {
                    messages.retain(|stored| stored.offset >= first);
                    if let Some(Part::Messages(earlier)) = parts.last_mut() {
                        earlier.append(messages);
                        continue;
                    }
                }
                parts.push(part);
            }
        }
        let mut found = Found::new(from, offsets, parts, stored_size);
        if isolation == Isolation::Committed {
            let overlaps =
                |it: &&Marker| it.offset >= first && it.transaction.first_offset < found.end;
            found.aborted = self.aborted.iter().filter(overlaps).copied().collect();
        }
        Ok(found)
    }
}
