//! A fixture for the journal tests: one group's journal on a model disk, driven step by step.

use ringwood_core::id::{GroupId, Lsn, NodeId, Offset, Term};
use ringwood_core::log::block::{Block, BlockKind};
use ringwood_core::log::builder::BlockStart;
use ringwood_core::log::checkpoint::Checkpoint;
use ringwood_core::log::producers::ProducerTable;
use ringwood_core::log::ring::Ring;
use ringwood_core::log::{Entry, HardState, Journal, Tail};

use crate::log::disk::Disk;
use crate::support::block::build_block;
use crate::support::wire::record;

pub(crate) const RING: Ring = Ring { file_size: 512 << 10, file_count: 3, run_size: 64 << 10 };
pub(crate) const GROUP: GroupId = GroupId(1);

pub(crate) fn voted(term: u64, node: u64) -> HardState {
    HardState { term: Term(term), vote: Some(NodeId(node)) }
}

/// One group's journal on a disk.
pub(crate) struct Node {
    pub(crate) disk: Disk,
    pub(crate) journal: Journal,
    pub(crate) tail: Tail,
}

impl Node {
    pub(crate) fn new() -> Self {
        let mut node = Self::unopened(Disk::new(RING));
        node.settle();
        node
    }

    /// Recovers `disk` and opens its journal, without writing the opening flush yet.
    pub(crate) fn unopened(disk: Disk) -> Self {
        let mut recovered = disk.recover().expect("a valid journal");
        let group = recovered.groups.remove(&GROUP);
        let tail = group.map(|group| group.tail).unwrap_or_default();
        Self { disk, journal: Journal::open(recovered.journal), tail }
    }

    pub(crate) fn block(&self, record_size: usize) -> Vec<u8> {
        let start = BlockStart {
            group: GROUP,
            kind: BlockKind::Records,
            index: self.tail.last_index().next(),
            term: Term(1),
            first_offset: self.tail.next_offset(),
            previous_sum: self.tail.last_sum(),
            commit: self.tail.last_index(),
        };
        build_block(start, self.tail.next_offset().0, &record(record_size, 0xAB))
    }

    /// Recovers the disk, and makes the opening flush durable.
    pub(crate) fn restart(self) -> Self {
        let mut node = Self::unopened(self.disk);
        node.settle();
        node
    }

    /// Adds one block to the open run. Returns `None` if the journal has no room.
    pub(crate) fn add(&mut self, record_size: usize) -> Option<Entry> {
        let bytes = self.block(record_size);
        let block = Block::check(&bytes).expect("a valid block");
        let entry = self.journal.copy_block(&block)?;
        self.tail.push(entry);
        Some(entry)
    }

    /// Like `add`, and seals the run.
    pub(crate) fn put(&mut self, record_size: usize) -> Option<Entry> {
        let entry = self.add(record_size)?;
        assert!(self.journal.seal());
        Some(entry)
    }

    pub(crate) fn put_durably(&mut self, record_size: usize) -> Entry {
        let entry = self.put(record_size).expect("the journal has room");
        self.settle();
        entry
    }

    pub(crate) fn put_hard_state(&mut self, group: GroupId, hard: HardState) {
        self.journal.open_lsn().expect("the journal has room");
        self.journal.put_hard_state(group, hard);
    }

    /// Seals the open run, and makes it durable.
    pub(crate) fn flush(&mut self) {
        self.journal.seal();
        self.settle();
    }

    pub(crate) fn submit(&mut self) {
        while let Some(store) = self.journal.next_store() {
            self.disk.submit(store);
        }
    }

    /// Completes writes until every sealed run is durable.
    pub(crate) fn settle(&mut self) {
        self.submit();
        while self.disk.in_flight() > 0 {
            let write = self.disk.complete(0);
            self.journal.stored(write);
            self.submit();
        }
    }

    pub(crate) fn checkpoint(&mut self) -> Option<Lsn> {
        let known = self.checkpoint_of(GROUP, ProducerTable::default());
        self.journal.put_checkpoint(&known)
    }

    /// Builds a checkpoint for `group` at the end of this node's log.
    pub(crate) fn checkpoint_of(&self, group: GroupId, producers: ProducerTable) -> Checkpoint {
        let mut tail = self.tail.clone();
        tail.release_through(tail.last_index());
        let base = tail.base();
        Checkpoint {
            group,
            index: base.index,
            term: base.term,
            block_sum: base.sum,
            next_offset: base.next_offset,
            segment: 0,
            segment_size: 4096,
            blocks_sum: 0,
            start: Offset(0),
            first_segment: 0,
            restores: false,
            producers,
        }
    }

    /// Fills the ring until blocks are refused.
    pub(crate) fn fill(&mut self) {
        while self.put(50_000).is_some() {
            self.settle();
        }
    }
}
