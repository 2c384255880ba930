//! A shard's write-ahead log: the blocks, votes and checkpoints of all its groups.
//!
//! Items are added to the open batch, which is sealed at the end of a turn. The caller takes writes
//! from [`Journal::next_store`] and reports their completion to [`Journal::stored`].
//!
//! ```text
//!  lsn ─────────────────────────────────────────────────────────────────────────▶
//!  | durable batches  | in flight: at most JOURNAL_WRITES_MAX | sealed, waiting | open |
//!                     ▲ durable()                                               ▲ open_lsn()
//! ```
//!
//! Writes complete in any order. `durable` is the end of the completed prefix, because recovery
//! stops at the first gap.

pub mod arena;
pub mod checkpoint;
mod file_reuse;
pub mod flush;
mod in_flight;
pub mod ring;
mod runs;
mod space;
pub(super) mod summary;
mod tombstone;
pub(super) mod votes;
mod window;
mod writes;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use self::arena::{Arenas, Region};
use self::checkpoint::Checkpoint;
use self::file_reuse::FileReuse;
use self::flush::FLUSH_HEADER_SIZE;
use self::in_flight::InFlight;
use self::ring::{Ring, SpaceClass};
use self::summary::{SUMMARY_SIZE_MAX, Summary};
use self::votes::{VoteCopy, votes_size};
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::frame::sum::Sum;
use crate::id::{GroupId, Index, Lsn};
use crate::limits::{ARENA_COUNT_MAX, ARENA_SIZE, BLOCK_SIZE_MAX, RUN_SIZE_MAX};
use crate::log::block::builder::{BlockBuilder, BlockStart, block_size};
use crate::log::block::item::{HARD_STATE_SIZE, VoterState, write_hard_state};
use crate::log::block::scattered::ScatteredBlock;
use crate::log::block::{
    AppendHeader, BLOCK_HEADER_SIZE, Block, BlockError, BlockHeader, BlockKind, append_size,
};
use crate::log::cache::Cache;
use crate::log::recovery::lost_ranges::{self, LostRange};
pub use crate::log::recovery::recovered::JournalRecovered;
use crate::log::recovery::recovered::{EncodedCheckpoint, GroupState};
use crate::log::{Entry, HardState, Place, PossibleLoss};
pub use space::Pressure;
pub(crate) use tombstone::Tombstone;
pub(crate) use window::Window;

/// Hard states guaranteed to fit after [`Journal::open_lsn`]. A Raft step writes one, rarely two.
const VOTE_ROOM: usize = 8;

/// Names one write, from [`Journal::next_store`] to [`Journal::stored`]. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub u64);

/// A durable write of consecutive write batches within one file.
#[derive(Clone, Debug)]
pub struct Store {
    /// Pass this to [`Journal::stored`] once the bytes are durable.
    pub write: WriteId,
    /// Which file of the ring.
    pub slot: u32,
    /// Byte position in it; a multiple of the sector.
    pub position: u64,
    /// The bytes; each piece is whole sectors in aligned memory.
    pub runs: InlineVec<Bytes>,
    /// This is the generation's first write: sync every journal file before it. Recovery may have
    /// read bytes from the drive's cache, and they count as durable once this write completes.
    pub opens_generation: bool,
}

#[derive(Debug)]
struct OpenRun {
    lsn: Lsn,
    /// Maximum size, in whole sectors.
    limit: usize,
    items_sum: Sum,
    /// Excludes the leading summary.
    item_count: u16,
    /// `None` until the write batch has a block.
    blocks: Option<BlockOrigin>,
}

/// Whether a write batch's blocks are new or relocated. A batch never mixes the two: the flag is in
/// the flush header so that a block's bytes are the same everywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlockOrigin {
    First,
    Copy,
}

/// The journal of one shard.
#[derive(Debug)]
pub struct Journal {
    ring: Ring,
    node_tag: u32,
    generation: u64,
    pub(crate) window: Window,
    pub(crate) cache: Cache,
    groups: BTreeMap<GroupId, GroupState>,
    /// Total size of the groups' checkpoints.
    checkpoints_size: usize,

    open: Option<OpenRun>,
    /// The block being built at the end of the open batch.
    block: Option<BlockBuilder>,
    /// Hard states of the open batch.
    votes: Vec<VoteCopy>,
    /// Summary of the open batch.
    summary: Summary,
    /// Summary of the last sealed batch.
    last: Summary,
    /// End of the last sealed batch.
    head: Lsn,
    last_sum: u32,
    sequence: u64,

    /// Sealed batches waiting to be written.
    sealed: VecDeque<(Lsn, Bytes)>,
    in_flight: InFlight,
    /// Whether this generation's first flush is sealed.
    opening_sealed: bool,

    /// The first group whose state is not yet in the current file; none when all are.
    rewrite_from: Option<GroupId>,
    /// Known lost ranges, to be written after the state of all groups.
    lost_ranges: Vec<LostRange>,
    reuse: FileReuse,
    /// Checkpoints that are not yet durable.
    checkpoints: VecDeque<(Lsn, GroupId, Index)>,
    priority_group: Option<GroupId>,
    /// The ring's end, and the space that relocation has taken since it moved there.
    relocated: (Lsn, u64),
}

impl Journal {
    /// Starts a new generation at the recovered end of the journal and seals its first flush.
    /// [`Journal::next_store`] returns no other write until that flush is durable.
    #[must_use]
    pub fn open(recovered: JournalRecovered) -> Self {
        Self::open_in(recovered, Arenas::new(ARENA_SIZE, ARENA_COUNT_MAX))
    }

    /// Like [`Journal::open`], with buffers of this size and number. Each must hold several write batches.
    #[must_use]
    pub fn open_in(recovered: JournalRecovered, arenas: Arenas) -> Self {
        let place = recovered.opening_place().expect("recovery refuses a ring without room");
        let (ring, (slab_size, window_count)) = (recovered.ring, arenas.bounds());
        ring.assert_sound();
        let checkpoints = recovered.groups.values();
        let checkpoints = checkpoints.filter_map(|state| state.checkpoint.as_ref());
        let mut journal = Self {
            ring,
            node_tag: recovered.node_tag,
            generation: recovered.generation + 1,
            window: Window::new(slab_size, window_count),
            cache: Cache::new(slab_size),
            checkpoints_size: checkpoints.map(|checkpoint| checkpoint.item.len()).sum(),
            groups: recovered.groups,
            open: None,
            block: None,
            votes: Vec::new(),
            summary: Summary::default(),
            last: recovered.last,
            head: recovered.head,
            last_sum: recovered.last_sum,
            sequence: recovered.sequence,
            sealed: VecDeque::new(),
            in_flight: InFlight::new(recovered.promised),
            opening_sealed: false,
            rewrite_from: (!recovered.complete).then_some(GroupId(0)),
            lost_ranges: recovered.lost_ranges,
            reuse: FileReuse::new(ring, recovered.oldest_file),
            checkpoints: VecDeque::new(),
            priority_group: None,
            relocated: (Lsn(0), 0),
        };
        // This cannot fail: all arenas are free and recovery checked the space.
        assert!(journal.begin_run(place), "a new journal has all its arenas");
        if journal.rewrite_from.is_some() {
            journal.rewrite_state();
        }
        journal.seal_run();
        assert!(
            journal.opening_sealed && journal.sealed.len() == 1,
            "one flush opens a generation"
        );
        journal
    }

    /// Returns the LSN of an open batch with space for a few hard states, opening one if needed.
    /// `None` is backpressure: only the checkpoint reserve is left, or all arenas are in use.
    ///
    /// The LSN changes on `seal`, or when `put_checkpoint`, `begin_block`, `copy_block` or
    /// `carry_block` needs a new write batch. An empty batch is not written, so waiting for its LSN
    /// lasts until an item is added.
    pub fn open_lsn(&mut self) -> Option<Lsn> {
        if !self.has_room(SpaceClass::Votes) {
            return None;
        }
        self.open_run()
    }

    fn open_run(&mut self) -> Option<Lsn> {
        if let (Some(run), Some(_)) = (&self.open, &self.block) {
            return Some(run.lsn);
        }
        loop {
            if self.open.is_none() {
                let place = self.reuse.place(self.head)?;
                if !self.begin_run(place) {
                    return None;
                }
            }
            let rewritten = self.rewrite_from.is_none() || self.rewrite_state();
            if rewritten && self.fits(0, VOTE_ROOM) {
                return self.open.as_ref().map(|run| run.lsn);
            }
            self.seal_run();
        }
    }

    /// The open batch's LSN. Unlike [`Journal::open_lsn`] this never starts a new batch, so it can
    /// check whether the batch that a held message waits for is still open.
    #[must_use]
    pub fn run_lsn(&self) -> Option<Lsn> {
        self.open.as_ref().map(|run| run.lsn)
    }

    /// Bytes an item may still take in the open batch; 0 if none is open.
    #[must_use]
    pub fn room(&self) -> usize {
        let Some(run) = &self.open else { return 0 };
        let end = run.limit.saturating_sub(votes_size(self.votes.len() + VOTE_ROOM));
        end.saturating_sub(self.window.written() + VOTE_ROOM * HARD_STATE_SIZE)
    }

    /// The size of the open batch; 0 while it has no item.
    pub(crate) fn open_size(&self) -> usize {
        let open = self.open.as_ref().filter(|run| run.item_count > 0);
        open.map_or(0, |_| self.window.written())
    }

    // ---- blocks

    /// Begins a block, in a new write batch if the first append would not fit. Nothing else may be
    /// added until [`Journal::finish_block`]. `None` is backpressure, as for [`Journal::open_lsn`].
    ///
    /// No-ops and trims may use reserved space because they free space: uncommitted blocks hold
    /// their files until a no-op commits them. The caller allows one pending trim per group.
    ///
    /// `payload_size` is that of the first append, validated by [`AppendHeader::judge`], or 0 for a
    /// no-op.
    pub fn begin_block(&mut self, start: BlockStart, payload_size: usize) -> Option<Place> {
        assert!(self.block.is_none(), "the open block is finished first");
        let no_op = start.kind == BlockKind::NoOp;
        let size = if no_op { BLOCK_HEADER_SIZE } else { block_size(payload_size) };
        self.make_block_room(size, BlockOrigin::First)?;
        let in_reserve =
            start.kind.is_control(size) && !(no_op && bugs::is_on(Bug::NoOpNotRetried));
        let class = match in_reserve {
            true => SpaceClass::Votes,
            false => SpaceClass::Blocks,
        };
        if !self.has_room(class) && !self.takes_priority(start.group) {
            return None;
        }
        let builder = BlockBuilder::begin(self.window.current(), start);
        let offset = builder.at() as u32;
        self.block = Some(builder);
        self.open.as_ref().map(|run| Place { lsn: run.lsn, offset })
    }

    /// The block under construction.
    #[must_use]
    pub fn open_block(&self) -> Option<&BlockBuilder> {
        self.block.as_ref()
    }

    pub(crate) fn open_block_mut(&mut self) -> Option<&mut BlockBuilder> {
        self.block.as_mut()
    }

    /// Whether the block under construction may take an append of `payload_size` bytes.
    #[must_use]
    pub fn append_fits(&self, payload_size: usize) -> bool {
        let Some(block) = &self.block else {
            return false;
        };
        let size = self.window.written() - block.at() + append_size(payload_size);
        block.fits(self.window.written(), payload_size)
            && size <= block_size_max(self.ring.run_size)
            && self.fits(append_size(payload_size), VOTE_ROOM)
    }

    /// Copies an append into the open block and verifies its checksum. Check
    /// [`Journal::append_fits`] first, unless the block was just begun with this size.
    ///
    /// # Errors
    /// If the payload is invalid. The block is then unchanged.
    pub fn push_append<'a>(
        &mut self,
        header: &AppendHeader,
        payload: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), BlockError> {
        header.check_limits()?;
        self.push_opaque(header, payload)
    }

    /// Like [`Journal::push_append`], for a payload without records, such as a trim.
    ///
    /// # Errors
    /// If the payload is invalid. The block is then unchanged.
    pub fn push_opaque<'a>(
        &mut self,
        header: &AppendHeader,
        payload: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), BlockError> {
        assert!(self.append_fits(header.payload_size as usize), "the caller checked the limit");
        let block = self.block.as_mut().expect("a block that fits is open");
        block.push(self.window.current(), header, payload)
    }

    /// Finishes the open block. If every append was rejected, removes it and returns `None`.
    pub fn finish_block(&mut self) -> Option<Entry> {
        let builder = self.block.take().expect("a block is open");
        let at = builder.at();
        let header = builder.finish(self.window.current())?;
        Some(self.count_block(&header, at, BlockOrigin::First))
    }

    /// Adds a block received from the leader. `None` is backpressure.
    pub fn copy_block(&mut self, block: &Block<'_>) -> Option<Entry> {
        self.make_copy_room(block.header())?;
        if bugs::is_on(Bug::BitFlipBeforeChecksum)
            && self.node_tag.is_multiple_of(3)
            && block.header().index.0.is_multiple_of(16)
            && let Some(other) = block.with_flipped_bit()
            && let Ok(other) = Block::check(&other)
        {
            return Some(self.put_block(&other, BlockOrigin::First));
        }
        Some(self.put_block(block, BlockOrigin::First))
    }

    /// Like [`copy_block`](Self::copy_block), but validates the copy. An invalid block is not added.
    pub(crate) fn copy_scattered(
        &mut self,
        block: &ScatteredBlock<'_>,
    ) -> Option<Result<(Entry, Block<'_>), BlockError>> {
        self.make_copy_room(&block.header)?;
        let run = self.window.current();
        let at = run.len();
        block.bytes.chunks().for_each(|chunk| run.extend_from_slice(chunk));
        if let Err(error) = Block::check(&run[at..]) {
            run.truncate(at);
            return Some(Err(error));
        }
        let entry = self.count_block(&block.header, at, BlockOrigin::First);
        let copy = Block::checked(block.header, &self.window.current()[at..]);
        Some(Ok((entry, copy)))
    }

    fn make_copy_room(&mut self, header: &BlockHeader) -> Option<()> {
        assert!(self.block.is_none(), "the open block is finished first");
        self.make_block_room(header.size as usize, BlockOrigin::First)?;
        let class = match header.kind.is_control(header.size as usize) {
            // The caller has checked `takes_priority`, before Raft truncated anything.
            false if self.priority_group != Some(header.group) => SpaceClass::Copies,
            _ => SpaceClass::Votes,
        };
        self.has_room(class).then_some(())
    }

    /// Relocates a block so that its old file can be reclaimed. Call `Tail::set_place` only once
    /// the copy is durable. `None` is backpressure.
    pub fn carry_block(&mut self, block: &Block<'_>) -> Option<Place> {
        assert!(self.block.is_none(), "the open block is finished first");
        let before = self.position();
        self.make_block_room(block.bytes().len(), BlockOrigin::Copy)?;
        if !self.has_room(SpaceClass::Votes) {
            return None;
        }
        let place = self.put_block(block, BlockOrigin::Copy).place;
        let size = self.relocated_size() + self.position() - before;
        self.relocated = (self.reuse.end_due(), size);
        Some(place)
    }

    fn put_block(&mut self, block: &Block<'_>, origin: BlockOrigin) -> Entry {
        let run = self.window.current();
        let at = run.len();
        run.extend_from_slice(block.bytes());
        self.count_block(block.header(), at, origin)
    }

    fn count_block(&mut self, header: &BlockHeader, at: usize, origin: BlockOrigin) -> Entry {
        let run = self.open.as_mut().expect("blocks are put into an open run");
        assert!(
            run.blocks.is_none_or(|blocks| blocks == origin),
            "a run never mixes new and relocated blocks"
        );
        run.blocks = Some(origin);
        let is_copy = origin == BlockOrigin::Copy;
        self.summary.note_block(header.group, header.index, header.sum, is_copy);
        run.items_sum.update(&self.window.current()[at..at + BLOCK_HEADER_SIZE]);
        run.item_count += 1;
        Entry {
            term: header.term,
            size: header.size,
            sum: header.sum,
            place: Place { lsn: run.lsn, offset: at as u32 },
            first_offset: header.first_offset,
            record_count: header.record_count,
        }
    }

    // ---- state

    /// Adds a group's hard state to the write batch that [`Journal::open_lsn`] returned for this
    /// step.
    pub fn put_hard_state(&mut self, group: GroupId, hard: HardState) {
        assert!(self.block.is_none(), "the open block is finished first");
        assert!(self.open.is_some() && self.fits(0, 1), "the caller asked for an open run");
        assert!(self.rewrite_from.is_none(), "group state is rewritten first");
        let state = self.groups.entry(group).or_default();
        // Violating either rule could elect two leaders in one term (thesis 3.4 and 3.8).
        let last = &mut state.voter.hard;
        assert!(hard.term >= last.term, "terms never decrease");
        if hard.term == last.term {
            let kept = last.vote.is_none() || hard.vote == last.vote;
            assert!(kept, "a term has at most one vote");
        }
        *last = hard;
        let voter = state.voter;
        self.put_vote(group, &voter);
    }

    /// Sets a group's possible-loss flags. They are stored with its next hard state.
    pub fn set_possible_loss(&mut self, group: GroupId, possible_loss: PossibleLoss) {
        let voter = &mut self.groups.entry(group).or_default().voter;
        voter.possible_loss = possible_loss;
        voter.ends_in_hole &= possible_loss.holes;
    }

    /// A group's current possible-loss flags.
    #[must_use]
    pub fn possible_loss(&self, group: GroupId) -> PossibleLoss {
        self.groups
            .get(&group)
            .map_or_else(PossibleLoss::default, |state| state.voter.possible_loss)
    }

    /// Adds a checkpoint, in a new write batch if needed. `None` is backpressure, and nothing was
    /// added.
    pub fn put_checkpoint(&mut self, checkpoint: &Checkpoint) -> Option<Lsn> {
        assert!(self.block.is_none(), "the open block is finished first");
        let repeated = EncodedCheckpoint::of(checkpoint);
        let lsn = if checkpoint.restores {
            let item = checkpoint.encode();
            self.make_room(item.len())?;
            self.summary.mark_incomplete();
            self.put_item(&item)
        } else {
            self.make_room(repeated.item.len())?;
            self.put_checkpoint_again(checkpoint.group, &repeated)
        };
        let state = self.groups.entry(checkpoint.group).or_default();
        if let Some(last) = &state.checkpoint {
            assert!(checkpoint.index >= last.index, "checkpoint indexes never decrease");
            self.checkpoints_size -= last.item.len();
        }
        self.checkpoints_size += repeated.item.len();
        state.checkpoint = Some(repeated);
        self.checkpoints.push_back((lsn, checkpoint.group, checkpoint.index));
        Some(lsn)
    }

    /// Index of the group's newest durable checkpoint, or 0. The group needs only the blocks above
    /// it.
    #[must_use]
    pub fn checkpoint_durable(&self, group: GroupId) -> Index {
        self.groups.get(&group).map_or(Index(0), |state| state.checkpoint_durable)
    }

    fn put_checkpoint_again(&mut self, group: GroupId, checkpoint: &EncodedCheckpoint) -> Lsn {
        self.summary.note_known(group, checkpoint.index, checkpoint.block_sum);
        self.put_item(&checkpoint.item)
    }

    fn put_vote(&mut self, group: GroupId, voter: &VoterState) {
        let item = write_hard_state(group, voter);
        let offset = self.window.written() as u32;
        self.put_item(&item);
        self.votes.push(VoteCopy { offset, item });
        self.summary.has_votes = true;
    }

    fn put_item(&mut self, item: &[u8]) -> Lsn {
        self.window.current().extend_from_slice(item);
        let run = self.open.as_mut().expect("items are put into an open run");
        run.items_sum.update(item);
        run.item_count += 1;
        run.lsn
    }

    /// Rewrites the state of the groups from `rewrite_from` on, while it fits. Returns true when done.
    fn rewrite_state(&mut self) -> bool {
        let Some(from) = self.rewrite_from else {
            return true;
        };
        // Taken temporarily so that the loop can borrow `self`.
        let groups = std::mem::take(&mut self.groups);
        let mut rest = None;
        for (group, state) in groups.range(from..) {
            let checkpoint = state.checkpoint.as_ref();
            let size = checkpoint.map_or(0, |checkpoint| checkpoint.item.len());
            let size = size + state.tombstone.map_or(0, |_| tombstone::TOMBSTONE_SIZE);
            if !self.fits(size, 1) {
                let empty = self.open.as_ref().is_some_and(|run| run.item_count == 0);
                let opening = !self.opening_sealed;
                assert!(!empty || opening, "any group's state fits in an empty run");
                rest = Some(*group);
                break;
            }
            if let Some(tombstone) = &state.tombstone {
                self.repeat_tombstone(*group, tombstone);
            }
            if state.voter != VoterState::default() {
                self.put_vote(*group, &state.voter);
            }
            if let Some(checkpoint) = checkpoint {
                self.put_checkpoint_again(*group, checkpoint);
            }
        }
        self.groups = groups;
        if rest.is_none() && !self.lost_ranges.is_empty() {
            // Write this after the groups' loss flags, or a crash between them would hide the loss.
            let item = lost_ranges::encode(&self.lost_ranges);
            if self.fits(item.len(), 0) {
                self.put_item(&item);
                self.summary.mark_incomplete();
                self.lost_ranges.clear();
            } else {
                rest = Some(GroupId(u32::MAX));
            }
        }
        self.rewrite_from = rest;
        rest.is_none()
    }

    // ---- reading back

    /// A sealed batch, if it is in the window.
    #[must_use]
    pub fn run(&self, lsn: Lsn) -> Option<Bytes> {
        self.window.run(lsn).cloned()
    }

    /// Number of batches in the window.
    #[must_use]
    pub fn run_count(&self) -> usize {
        self.window.run_count()
    }

    /// A block's bytes, if its write batch is in the window.
    #[must_use]
    pub fn block(&self, entry: &Entry) -> Option<Bytes> {
        let start = entry.place.offset as usize;
        Some(self.window.run(entry.place.lsn)?.slice(start..start + entry.size as usize))
    }

    /// The arenas allocated so far.
    #[must_use]
    pub fn memory(&self) -> &[Region] {
        self.window.regions()
    }

    /// The journal's geometry.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// A group's latest hard state.
    #[must_use]
    pub fn hard_state(&self, group: GroupId) -> HardState {
        self.groups.get(&group).map_or_else(HardState::default, |state| state.voter.hard)
    }
}

/// The largest block that fits an empty write batch with its votes. Assumes the largest summary,
/// because a copy of the block may land in any batch.
const fn block_size_max(run_size: usize) -> usize {
    let items_size = run_size - votes_size(VOTE_ROOM);
    items_size - FLUSH_HEADER_SIZE - SUMMARY_SIZE_MAX - VOTE_ROOM * HARD_STATE_SIZE
}

// The standard geometry fits the largest block.
const _: () = assert!(BLOCK_SIZE_MAX <= block_size_max(RUN_SIZE_MAX));
