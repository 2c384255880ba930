//! Assembles a rebuilt segment: head, blocks, zeros up to the old size, footer.

use bytes::{BufMut, Bytes, BytesMut};

use super::chain::{LostRange, Span};
use super::new_start::NewStart;
use crate::id::{Index, NodeId, Offset, Term, UnixSeconds};
use crate::limits::{MEND_WRITE_SIZE, SECTOR_SIZE};
use crate::log::block::Block;
use crate::log::footer::FooterBuilder;
use crate::log::segment::{SegmentHeader, SegmentState, StatePlace};
use crate::log::{Base, Entry, Place};
use crate::shard::common::BlockRef;
use crate::shard::replicas::{Extent, Point, SegmentFile};
use crate::shard::transfer::Snapshot;

/// Replaces blocks that no replica has. It has the size of an item header, but is not valid as one.
pub(super) const LOST_MARKER: &[u8; 16] = b"RNGW gone blocks";

#[derive(Debug)]
pub(super) struct NewFile {
    /// The old file.
    extent: Extent,
    header: SegmentHeader,
    written_size: u64,
    pending: BytesMut,
    built: FooterBuilder,
    /// The last block added, or the one before the first.
    placed: Base,
    /// Set while trimmed blocks are being skipped.
    new_start: Option<NewStart>,
    is_ended: bool,
    fetched_count: u64,
    gaps: Vec<Gap>,
}

/// The position of a `LOST_MARKER`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    pub(super) position: u64,
    /// Where readers resume.
    pub(super) behind: Point,
}

#[derive(Debug)]
pub(super) struct Rebuilt {
    pub(super) file: SegmentFile,
    pub(super) built: FooterBuilder,
    pub(super) fetched_count: u64,
    pub(super) gaps: Vec<Gap>,
}

impl NewFile {
    pub(super) fn new(extent: Extent) -> Self {
        Self {
            extent,
            header: extent.file.header,
            written_size: 0,
            pending: BytesMut::new(),
            built: FooterBuilder::new(u64::from(extent.file.header.state.head_size)),
            placed: extent.before,
            new_start: None,
            is_ended: false,
            fetched_count: 0,
            gaps: Vec::new(),
        }
    }

    /// A file that begins with the block holding `start`, which is at or after `from`.
    pub(super) fn from_snapshot(
        extent: Extent,
        from: Snapshot,
        start: Offset,
        omits_state: bool,
    ) -> Self {
        let mut file = Self::new(extent);
        file.placed = from.before;
        file.new_start = Some(NewStart::new(from, start, extent.last, omits_state));
        file
    }

    pub(super) fn has_new_start(&self) -> bool {
        self.new_start.is_some()
    }

    /// Whether it exceeds the old size. The state at a later block can be larger.
    pub(super) fn is_too_large(&self) -> bool {
        let size = self.extent.file.size;
        let has = self.position();
        !self.is_ended && size > 0 && has > size
    }

    pub(super) fn placed(&self) -> BlockRef {
        self.placed.link()
    }

    /// Whether enough is buffered for a write.
    pub(super) fn is_due(&self) -> bool {
        self.pending.len() >= MEND_WRITE_SIZE
    }

    pub(super) fn is_begun(&self) -> bool {
        self.written_size > 0
    }

    /// Takes the buffered whole sectors, with their byte position.
    pub(super) fn cut(&mut self) -> (u64, Bytes) {
        let size = self.pending.len() & !(SECTOR_SIZE - 1);
        let position = self.written_size;
        self.written_size += size as u64;
        (position, self.pending.split_to(size).freeze())
    }

    pub(super) fn finish(self) -> Rebuilt {
        Rebuilt {
            file: SegmentFile {
                header: self.header,
                size: self.extent.file.size,
                layout: self.extent.file.layout,
            },
            built: self.built,
            fetched_count: self.fetched_count,
            gaps: self.gaps,
        }
    }

    /// Adds both copies of the head, with the state from a valid old copy. If there is none, only
    /// the state before block 1 can be recreated.
    pub(super) fn put_head(&mut self, read: &[u8], voters: &[NodeId]) {
        let header = &mut self.header;
        let is_known = header.state.is_known();
        let valid = SegmentState::sound_copy(header, read).filter(|_| is_known);
        let copy = valid.unwrap_or_else(|| {
            let is_first = header.first_index == Index(1);
            let (place, state) = match is_first {
                true => SegmentState { voters: voters.to_vec(), ..SegmentState::default() }
                    .encode(Index(0), Term(0)),
                false => (StatePlace::NONE, BytesMut::new()),
            };
            header.state = place;
            [&header.encode()[..], &state].concat()
        });
        self.put_copies(&copy);
    }

    fn put_copies(&mut self, copy: &[u8]) {
        self.built = FooterBuilder::new(u64::from(self.header.state.head_size));
        self.pending.put_slice(copy);
        self.pending.put_slice(copy);
    }

    /// Returns true for a block before the new start. Adds the head at the first block to keep.
    fn skip_trimmed(&mut self, block: &Block<'_>) -> bool {
        let new_start = self.new_start.as_mut();
        if new_start.is_some_and(|new_start| new_start.pass(block)) {
            return true;
        }
        if let Some(new_start) = self.new_start.take() {
            let (header, state) = new_start.head(&self.placed, block.header(), &self.header);
            self.header = header;
            self.put_copies(&[&header.encode()[..], &state].concat());
        }
        false
    }

    pub(super) fn put_fetched(&mut self, block: &Block<'_>) {
        self.fetched_count += 1;
        self.put(block);
    }

    pub(super) fn put(&mut self, block: &Block<'_>) {
        let header = block.header();
        let before = Span::of(0, header).before;
        assert_eq!(before, self.placed(), "broken checksum chain");
        if self.skip_trimmed(block) {
            self.placed = Base::of(header);
            return;
        }
        let entry = Entry {
            term: header.term,
            size: header.size,
            sum: header.sum,
            place: Place::default(),
            first_offset: header.first_offset,
            record_count: header.record_count,
        };
        let position = self.position();
        match self.placed.term {
            Term(0) => self.built.pass(&entry),
            term => self.built.push(&entry, header.index, position, term),
        }
        self.placed = Base::of(header);
        self.pending.put_slice(block.bytes());
    }

    pub(super) fn put_lost_marker(&mut self, lost: &LostRange) {
        assert_eq!(lost.before, self.placed(), "the blocks follow the last one written");
        let position = self.position();
        self.pending.put_slice(LOST_MARKER);
        self.placed = lost.last;
        self.gaps.push(Gap {
            position,
            behind: Point::behind(self.header.segment, self.position(), &lost.last),
        });
    }

    fn position(&self) -> u64 {
        self.written_size + self.pending.len() as u64
    }

    /// After the last block, adds the next part of the padding and footer. Returns whether there is
    /// anything to write.
    pub(super) fn end(&mut self, date: UnixSeconds) -> bool {
        assert_eq!(self.placed(), self.extent.end(), "whole");
        let has = self.position();
        // The size is unknown if the next segment's header is lost too.
        if self.extent.file.size == 0 {
            self.extent.file.size = has.next_multiple_of(SECTOR_SIZE as u64);
        }
        let size = self.extent.file.size;
        if !self.is_ended {
            assert!(has <= size, "the blocks exceed the old size");
            let zeros = usize::try_from(size - has).expect("a segment's size");
            let zeros = zeros.min(MEND_WRITE_SIZE);
            self.pending.put_bytes(0, zeros);
            if has + zeros as u64 == size {
                self.put_footer(date);
            }
        }
        !self.pending.is_empty()
    }

    fn put_footer(&mut self, date: UnixSeconds) {
        self.is_ended = true;
        if !self.extent.is_sealed {
            return;
        }
        let size = self.extent.file.size;
        let footer = self.built.footer(self.header, self.placed, size, date);
        self.pending.put_slice(&footer.encode());
    }
}
