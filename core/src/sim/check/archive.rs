//! Keeps the blocks of tiered and restored logs, and checks what such a log commits.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::archive::Archived;
use crate::id::Index;
use crate::log::block::{Block, BlockKind};
use crate::log::state::log_state::Change;

pub(crate) fn checked(bytes: &Bytes) -> Block<'_> {
    Block::check(bytes).expect("a node writes valid blocks")
}

/// Asserts that the blocks from `start` on still have the bytes of the size limit. 0 is no limit.
pub(crate) fn check_expiry(blocks: &[Bytes], start: u64, limit: u64) {
    let is_kept = |it: &&Bytes| checked(it).header().next_offset().0 > start;
    let size: usize = blocks.iter().filter(is_kept).map(Bytes::len).sum();
    assert!((1..=size as u64).contains(&limit), "archived records expire within the size limit");
}

/// Consecutive blocks of records.
#[derive(Clone, Debug)]
pub(crate) struct Backup(Vec<Bytes>);

impl Backup {
    pub(crate) fn new(blocks: Vec<Bytes>) -> Self {
        Self(blocks)
    }

    pub(crate) fn first(&self) -> u64 {
        checked(&self.0[0]).header().first_offset.0
    }

    /// The log's start: the last record of the first block.
    pub(crate) fn start(&self) -> u64 {
        checked(&self.0[0]).header().next_offset().0 - 1
    }

    pub(crate) fn end(&self) -> u64 {
        checked(&self.0[self.0.len() - 1]).header().next_offset().0
    }

    /// Up to three blocks, from the one with this offset on.
    pub(crate) fn from(&self, offset: u64) -> Bytes {
        let is_before = |it: &&Bytes| checked(it).header().next_offset().0 <= offset;
        let blocks = self.0.iter().skip_while(is_before).take(3);
        blocks.flatten().copied().collect()
    }

    /// Asserts that a block of the restored log has the backup's records, and trims none after its start.
    fn check(&self, block: &Block<'_>, trim: Option<u64>) {
        assert!(trim.is_none_or(|it| it <= self.start()), "a restore trims records of its backup");
        let records = block.appends().filter(|_| block.header().kind == BlockKind::Records);
        // Lower offsets are only filled.
        for append in records.filter(|it| it.first_offset.0 >= self.first()) {
            let mut all = self.0.iter().flat_map(|it| checked(it).appends());
            assert!(
                all.any(|it| (it.first_offset, it.payload) == (append.first_offset, append.payload)),
                "a restored log differs from its backup"
            );
        }
    }
}

/// One log's blocks.
#[derive(Debug, Default)]
pub(crate) struct KeptBlocks {
    /// By index and checksum.
    uncommitted: BTreeMap<(Index, u32), Bytes>,
    /// The committed blocks of records.
    pub(crate) records: Vec<Bytes>,
    backup: Option<Backup>,
}

impl KeptBlocks {
    pub(crate) fn new(backup: Option<Backup>) -> Self {
        Self { backup, ..Self::default() }
    }

    pub(crate) fn on_written(&mut self, block: &Block<'_>) {
        let key = (block.header().index, block.header().sum);
        self.uncommitted.entry(key).or_insert_with(|| Bytes::copy_from_slice(block.bytes()));
    }

    /// Returns the state of the log's objects, if the block changes that.
    pub(crate) fn on_commit(
        &mut self,
        index: Index,
        sum: u32,
        trim: Option<u64>,
    ) -> Option<Archived> {
        let bytes = self.uncommitted.remove(&(index, sum));
        self.uncommitted = self.uncommitted.split_off(&(index.next(), 0));
        let bytes = bytes.expect("a committed block was written");
        let block = checked(&bytes);
        self.backup.iter().for_each(|it| it.check(&block, trim));
        if block.header().kind == BlockKind::Records {
            self.records.push(bytes.clone());
        }
        match Change::of(&block)? {
            Change::Archived(it) => Some(*it.expect("no archive is abandoned")),
            _ => None,
        }
    }
}
