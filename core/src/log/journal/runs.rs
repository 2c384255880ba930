//! Opens, fills and seals write batches. A sealed batch is immutable.

use bytes::BufMut;

use super::flush::{FLUSH_HEADER_SIZE, FlushHeader};
use super::votes::{votes_size, write_votes};
use super::{BlockOrigin, Journal, OpenRun, VOTE_ROOM};
use crate::frame::sum::Sum;
use crate::id::{GroupId, Lsn};
use crate::limits::SECTOR_SIZE;
use crate::log::block::fields::{pad, round_up};
use crate::log::block::item::HARD_STATE_SIZE;

impl Journal {
    /// Whether an item of `size` bytes, and `votes` more hard states, fit into the open batch.
    pub(super) fn fits(&self, size: usize, votes: usize) -> bool {
        let Some(run) = &self.open else { return false };
        let items = self.window.written() + size + votes * HARD_STATE_SIZE;
        round_up(items, SECTOR_SIZE) + votes_size(self.votes.len() + votes) <= run.limit
    }

    /// Ensures that an open batch has space for an item of `size` bytes.
    pub(super) fn make_room(&mut self, size: usize) -> Option<()> {
        loop {
            self.open_run()?;
            if self.fits(size, VOTE_ROOM) {
                return Some(());
            }
            let empty = self.open.as_ref().is_some_and(|run| run.item_count == 0);
            assert!(!empty, "no item is larger than a run");
            self.seal_run();
        }
    }

    /// Like `make_room`, but also keeps new and relocated blocks in separate write batches.
    pub(super) fn make_block_room(&mut self, size: usize, origin: BlockOrigin) -> Option<()> {
        let blocks = self.open.as_ref().and_then(|run| run.blocks);
        if blocks.is_some_and(|blocks| blocks != origin) {
            self.seal_run();
        }
        self.make_room(size)
    }

    pub(super) fn begin_run(&mut self, lsn: Lsn) -> bool {
        assert!(self.open.is_none() && self.block.is_none(), "one run at a time");
        assert!(self.votes.is_empty(), "votes belong to a run");
        let left = usize::try_from(self.ring.left_in_file(lsn)).unwrap_or(usize::MAX);
        let limit = left.min(self.ring.run_size);
        if !self.window.make_room(limit, self.in_flight.durable(), &mut self.cache) {
            return false;
        }
        let last = self.head.0.checked_sub(1).map(|last| self.ring.file_of(Lsn(last)));
        let enters = last != Some(self.ring.file_of(lsn));
        if enters {
            // Recovery must be able to start at any file.
            self.rewrite_from = Some(GroupId(0));
        }
        let buffer = self.window.current();
        buffer.put_bytes(0, FLUSH_HEADER_SIZE);
        self.last.write(buffer);
        let mut items_sum = Sum::new();
        items_sum.update(&buffer[FLUSH_HEADER_SIZE..]);
        self.summary.begin(lsn);
        self.open = Some(OpenRun { lsn, limit, items_sum, item_count: 0, blocks: None });
        true
    }

    /// Seals the open batch and returns whether anything was sealed. Call this every turn: when
    /// idle, it also seals an empty batch to record released files.
    pub fn seal(&mut self) -> bool {
        assert!(self.block.is_none(), "the open block is finished first");
        if self.open.as_ref().is_some_and(|run| run.item_count > 0) {
            self.seal_run();
            return true;
        }
        if !self.reuse.is_due() {
            return false;
        }
        if self.open.is_none() {
            let run = self.reuse.place(self.head);
            let in_end = || {
                let left = self.ring.left_in_file(self.head);
                (left < self.ring.file_size).then_some(self.head)
            };
            match run.or_else(in_end) {
                Some(place) if self.begin_run(place) => {}
                _ => return false,
            }
        }
        self.seal_run();
        true
    }

    pub(super) fn seal_run(&mut self) {
        let run = self.open.take().expect("a run is open");
        let files_kept = self.reuse.claim(run.lsn);
        let buffer = self.window.current();
        let items_size = buffer.len() - FLUSH_HEADER_SIZE;
        pad(buffer, SECTOR_SIZE);
        let size = buffer.len() + votes_size(self.votes.len());
        assert!(size <= run.limit, "each item was checked to fit");
        let mut header = FlushHeader {
            sum: 0,
            generation: self.generation,
            lsn: run.lsn,
            sequence: self.sequence + 1,
            size: size as u32,
            items_size: items_size as u32,
            items_sum: run.items_sum.value(),
            previous_sum: self.last_sum,
            durable_through: self.in_flight.durable(),
            node_tag: self.node_tag,
            // Plus the leading summary.
            item_count: run.item_count + 1,
            files_kept,
            opens: !self.opening_sealed,
            complete: self.rewrite_from.is_none(),
            copies: run.blocks == Some(BlockOrigin::Copy),
        };
        header.stamp();
        buffer[..FLUSH_HEADER_SIZE].copy_from_slice(&header.write());
        write_votes(buffer, &header, &self.votes);
        self.votes.clear();
        std::mem::swap(&mut self.last, &mut self.summary);
        let bytes = self.window.seal(run.lsn);
        assert_eq!(bytes.len(), size, "the run's size matches its header");
        self.opening_sealed = true;
        self.head = header.end();
        self.last_sum = header.sum;
        self.sequence = header.sequence;
        if header.complete {
            self.reuse.complete(run.lsn);
        }
        self.sealed.push_back((run.lsn, bytes));
    }
}
