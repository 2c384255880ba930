//! The recovered state from which a journal is opened.

use std::collections::BTreeMap;

use super::lost_ranges::LostRange;
use crate::id::{GroupId, Index, Lsn};
use crate::log::PossibleLoss;
use crate::log::block::item::VoterState;
use crate::log::journal::Tombstone;
use crate::log::journal::checkpoint::Checkpoint;
use crate::log::journal::ring::Ring;
use crate::log::journal::summary::Summary;

/// The group state that is rewritten at the start of each file.
///
/// It holds the latest values, durable or not. This is safe: they are valid when added (a
/// checkpoint follows the segment sync), they only advance, and a repetition cannot become durable
/// before the original.
#[derive(Clone, Debug, Default)]
pub(in crate::log) struct GroupState {
    /// Loss flags are repeated with every hard state until cleared.
    pub(in crate::log) voter: VoterState,
    pub(in crate::log) checkpoint: Option<EncodedCheckpoint>,
    /// Index of the latest durable checkpoint, which limits what may be released.
    pub(in crate::log) checkpoint_durable: Index,
    pub(in crate::log) tombstone: Option<Tombstone>,
}

/// A group's latest checkpoint, encoded for rewriting.
#[derive(Clone, Debug)]
pub(in crate::log) struct EncodedCheckpoint {
    pub(in crate::log) index: Index,
    /// Checksum of the block at `index`.
    pub(in crate::log) block_sum: u32,
    pub(in crate::log) item: Vec<u8>,
}

impl EncodedCheckpoint {
    /// Clears `restores`, which would discard the blocks written since the original.
    pub(in crate::log) fn of(checkpoint: &Checkpoint) -> Self {
        let item = match checkpoint.restores {
            true => Checkpoint { restores: false, ..checkpoint.clone() }.encode(),
            false => checkpoint.encode(),
        };
        Self { index: checkpoint.index, block_sum: checkpoint.block_sum, item }
    }
}

/// The recovered end of the journal, and the state needed to continue it.
#[derive(Clone, Debug)]
pub struct JournalRecovered {
    pub(in crate::log) ring: Ring,
    pub(in crate::log) node_tag: u32,
    /// End of the last accepted flush, or 0.
    pub(in crate::log) head: Lsn,
    pub(in crate::log) last_sum: u32,
    pub(in crate::log) sequence: u64,
    /// The highest generation in any flush, accepted or not.
    pub(in crate::log) generation: u64,
    /// Highest `durable_through` of an accepted flush.
    pub(in crate::log) promised: Lsn,
    /// The first needed file, according to the last accepted flush.
    pub(in crate::log) oldest_file: u64,
    /// Whether the current file holds the state of all groups.
    pub(in crate::log) complete: bool,
    pub(in crate::log) groups: BTreeMap<GroupId, GroupState>,
    /// Losses to record after the state of all groups.
    pub(in crate::log) lost_ranges: Vec<LostRange>,
    /// Summary of the flush that ends at `head`.
    pub(in crate::log) last: Summary,
}

impl JournalRecovered {
    /// A journal that was never written.
    #[must_use]
    pub fn fresh(ring: Ring, node_tag: u32) -> Self {
        ring.assert_sound();
        Self {
            ring,
            node_tag,
            head: Lsn(0),
            last_sum: 0,
            sequence: 0,
            generation: 0,
            promised: Lsn(0),
            oldest_file: 0,
            complete: false,
            groups: BTreeMap::new(),
            lost_ranges: Vec::new(),
            last: Summary::default(),
        }
    }

    /// Sets a group's possible-loss flags. The next generation stores them first, because the
    /// evidence of the loss may be overwritten later.
    pub fn possible_loss(&mut self, group: GroupId, possible_loss: PossibleLoss) {
        self.groups.entry(group).or_default().voter.possible_loss = possible_loss;
        self.complete = false;
    }

    /// Whether the journal has any state for the group.
    pub(crate) fn has_group(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// The number of the first segment that the group's replica writes. Earlier segments belong to a
    /// deleted replica.
    #[must_use]
    pub fn first_segment(&self, group: GroupId) -> u32 {
        let tombstone = self.groups.get(&group).and_then(|state| state.tombstone);
        tombstone.map_or(0, |it| it.next_segment)
    }

    /// End of the last accepted flush. Writing resumes here or in the next file.
    #[must_use]
    pub fn head(&self) -> Lsn {
        self.head
    }

    /// The LSN known to be durable before the crash. Data from here to `head` is valid, and counts
    /// as durable once the new generation is open.
    #[must_use]
    pub fn promised(&self) -> Lsn {
        self.promised
    }

    /// The previous generation.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Ensures that the next generation is higher than `generation`.
    pub fn raise_generation(&mut self, generation: u64) {
        self.generation = self.generation.max(generation);
    }

    /// Position of the next generation's first flush; `None` if no sector is free.
    pub(in crate::log) fn opening_place(&self) -> Option<Lsn> {
        let ring = &self.ring;
        run_place(ring, self.head, self.oldest_file)
            .or_else(|| (ring.left_in_file(self.head) < ring.file_size).then_some(self.head))
    }
}

/// Where the next write batch goes when the last ended at `head` and files before `oldest_file` are
/// free.
pub(in crate::log) fn run_place(ring: &Ring, head: Lsn, oldest_file: u64) -> Option<Lsn> {
    let at_start = ring.left_in_file(head) == ring.file_size;
    if !at_start && ring.takes_run(head) {
        return Some(head);
    }
    let file = ring.file_of(head) + u64::from(!at_start);
    let free = file < oldest_file + u64::from(ring.file_count);
    free.then(|| ring.start_of(file))
}
