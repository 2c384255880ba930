//! The oracle's independent record of what a node's disk must recover.
//!
//! A write batch of the journal is durable once its write and all earlier ones have completed.
//! After a crash, the shard must recover exactly the durable batches plus some prefix of those in flight. The
//! shard's claims of durability are checked against this record.

mod group_state;

use std::collections::VecDeque;

use self::group_state::GroupState;
use super::journal::{Batch, Item};
use crate::id::{GroupId, Index, Lsn, NodeId, Term};
use crate::log::journal::Tombstone;
use crate::log::ring::Ring;
use crate::log::{HardState, WriteId};
use crate::raft::Raft;
use crate::sim::report::marks::Marks;

#[derive(Debug)]
struct Issued {
    write: WriteId,
    batch: Batch,
    is_done: bool,
}

/// The position and size of a batch in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) lsn: Lsn,
    pub(crate) size: usize,
    has_blocks: bool,
}

/// The progress of recovery from disk corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    None,
    /// The disk is corrupt, and no process has recovered from it yet.
    Done,
    /// A process has recovered from it, and its replicas may be unsure.
    Found,
    /// No replica is unsure any more.
    Rebuilt,
}

/// The expected contents of one node's disk.
#[derive(Debug)]
pub(crate) struct Ledger {
    groups: Vec<GroupId>,
    durable: Vec<GroupState>,
    /// Batches sent to the disk and not durable, in order.
    issued: VecDeque<Issued>,
    /// Torn batches of earlier journal generations, which the current generation's first write overwrites. If
    /// that write tears too, it may supply exactly the sectors that one of them lacked.
    overwritten: Vec<VecDeque<Issued>>,
    /// Durable batches not yet overwritten in the ring, in LSN order.
    kept: VecDeque<Extent>,
    /// The highest durable LSN recorded on disk, by a durable batch or the durable-LSN marker.
    confirmed: Lsn,
    ring: Ring,
    /// Counts writes that begin or end.
    write_count: u64,
    damage: Damage,
    /// The disk's contents before each restart that found a loss. Kept until no replica is unsure.
    had: Vec<Vec<GroupState>>,
    /// The durable state before the current journal generation, until its first write completes. Until then
    /// the process acknowledges nothing, so its successor may discard what it found beyond unreadable bytes.
    promised: Option<Vec<GroupState>>,
    /// The state that the last restart recovered, and how many of its batches were not durable. It becomes
    /// durable when the new generation's first write begins, which syncs the journal.
    found: Option<(Vec<GroupState>, usize)>,
}

impl Ledger {
    pub(crate) fn new(groups: &[GroupId], ring: Ring) -> Self {
        Self {
            kept: VecDeque::new(),
            confirmed: Lsn(0),
            ring,
            write_count: 0,
            groups: groups.to_vec(),
            durable: vec![GroupState::default(); groups.len()],
            issued: VecDeque::new(),
            overwritten: Vec::new(),
            damage: Damage::None,
            had: Vec::new(),
            promised: None,
            found: None,
        }
    }

    /// Counts write submissions and completions, so that callers can detect changes.
    pub(crate) fn write_count(&self) -> u64 {
        self.write_count
    }

    /// Records the submission of a journal write.
    pub(crate) fn on_store(
        &mut self,
        write: WriteId,
        starts_generation: bool,
        batches: Vec<Batch>,
    ) {
        self.write_count += 1;
        if let Some((found, beyond)) = self.found.take() {
            assert!(starts_generation || beyond == 0, "recovered writes are used without a sync");
            let durable = std::mem::replace(&mut self.durable, found);
            self.promised.get_or_insert(durable);
            // The recovered batches are now durable, and later ones will be overwritten.
            let is_found = |issued: &Issued| issued.batch.lsn < batches[0].lsn;
            let count = self.issued.partition_point(is_found);
            let behind = self.issued.split_off(count);
            if count > 0 {
                self.overwritten.clear();
            }
            for issued in std::mem::take(&mut self.issued) {
                self.note_tombstones(&issued.batch);
                self.keep(&issued.batch);
            }
            if !behind.is_empty() {
                self.overwritten.push(behind);
            }
        }
        for batch in batches {
            if let Some(last) = self.issued.back() {
                assert!(batch.lsn > last.batch.lsn, "batches are written out of order");
            }
            self.issued.push_back(Issued { write, batch, is_done: false });
        }
    }

    /// Applies a recovered batch's tombstones. The recovered state alone does not show that an empty replica
    /// was deleted.
    fn note_tombstones(&mut self, batch: &Batch) {
        for item in &batch.items {
            if let Item::Tombstone { group, lsn, removed_at, next_segment, .. } = *item
                && let Some(at) = self.groups.iter().position(|known| *known == group)
            {
                let state = &mut self.durable[at];
                (state.tombstone, state.first_segment) =
                    ((lsn, removed_at), state.first_segment.max(next_segment));
            }
        }
    }

    /// Records a durable batch, and forgets those that the ring has overwritten.
    fn keep(&mut self, batch: &Batch) {
        let Batch { lsn, size, durable_through, .. } = *batch;
        self.confirmed = self.confirmed.max(durable_through);
        let oldest = self.ring.file_of(lsn) + 1;
        let is_overwritten = |extent: &Extent| {
            self.ring.file_of(extent.lsn) + u64::from(self.ring.file_count) < oldest
        };
        while self.kept.front().is_some_and(is_overwritten) {
            self.kept.pop_front();
        }
        let is_block = |item: &Item| matches!(item, Item::Block { .. });
        let has_blocks = batch.items.iter().any(is_block);
        self.kept.push_back(Extent { lsn, size, has_blocks });
    }

    /// Asserts that a durable-LSN marker about to be written covers only durable batches.
    pub(crate) fn on_marker_write(&self, through: Lsn) {
        assert!(through <= self.end(), "the durable-LSN marker is ahead of the journal: {through}");
    }

    /// Records that the durable-LSN marker was written.
    pub(crate) fn on_marker_stored(&mut self, through: Lsn) {
        self.confirmed = self.confirmed.max(through);
    }

    /// Batches that a later batch or the durable-LSN marker records as durable, so that recovery can detect
    /// their loss.
    pub(crate) fn confirmed(&self) -> Vec<Extent> {
        let is_below = |extent: &&Extent| extent.lsn.0 + extent.size as u64 <= self.confirmed.0;
        self.kept.iter().filter(is_below).copied().collect()
    }

    /// The first such batch at or after `place` that contains blocks.
    pub(crate) fn confirmed_from(&self, place: Lsn) -> Option<Extent> {
        let mut confirmed = self.confirmed().into_iter();
        confirmed.find(|extent| extent.has_blocks && extent.lsn >= place)
    }

    /// Durable batches not yet overwritten in the ring.
    pub(crate) fn stored(&self) -> Vec<Extent> {
        self.kept.iter().copied().collect()
    }

    /// Where the durable batches end.
    pub(crate) fn end(&self) -> Lsn {
        let end = |last: &Extent| Lsn(last.lsn.0 + last.size as u64);
        self.kept.back().map_or(Lsn(0), end)
    }

    /// Durable batches whose durability is not recorded on disk.
    pub(crate) fn unconfirmed(&self) -> Vec<Extent> {
        let is_beyond = |extent: &&Extent| extent.lsn.0 + extent.size as u64 > self.confirmed.0;
        self.kept.iter().filter(is_beyond).copied().collect()
    }

    /// Whether the disk records that everything below `end` was durable.
    pub(crate) fn is_confirmed(&self, end: Lsn) -> bool {
        end <= self.confirmed
    }

    /// The end LSN of a write in flight.
    pub(crate) fn end_of(&self, write: WriteId) -> Lsn {
        let mut issued = self.issued.iter().rev();
        let last = issued.find(|issued| issued.write == write);
        let batch = &last.expect("the write is in flight").batch;
        Lsn(batch.lsn.0 + batch.size as u64)
    }

    /// Records the completion of a journal write.
    pub(crate) fn on_stored(&mut self, write: WriteId) {
        self.write_count += 1;
        for issued in self.issued.iter_mut().filter(|issued| issued.write == write) {
            issued.is_done = true;
        }
        while self.issued.front().is_some_and(|issued| issued.is_done) {
            let issued = self.issued.pop_front().expect("checked above");
            self.overwritten.clear();
            self.promised = None;
            apply(&self.groups, &mut self.durable, &issued.batch);
            self.keep(&issued.batch);
        }
    }

    /// Records a crash. Writes in flight will never complete.
    pub(crate) fn on_crash(&mut self) {
        for issued in &mut self.issued {
            // The next process reuses write ids.
            issued.write = WriteId(0);
        }
    }

    /// Checks the state that a restart recovered.
    pub(crate) fn on_recovered<'r>(
        &mut self,
        rafts: impl Iterator<Item = &'r Raft> + Clone,
        marks: &mut Marks,
    ) {
        // Groups that lost nothing, whatever became of the others.
        let mut is_whole = vec![false; self.durable.len()];
        let rows = std::iter::once(&self.issued).chain(&self.overwritten);
        let found = rows
            .enumerate()
            .find_map(|(at, row)| Some((at, self.find(row, rafts.clone(), &mut is_whole)?)));
        let Some((at, (mut state, beyond))) = found else {
            if self.damage != Damage::None {
                self.damage = Damage::Found;
                let mut state = self.on_loss(rafts.clone(), &is_whole, marks);
                self.apply_released_segments(rafts, &mut state);
                self.found = Some((state, self.issued.len()));
                return;
            }
            let found: Vec<_> = rafts
                .map(|raft| {
                    (
                        raft.hard_state(),
                        raft.tail().last_index(),
                        raft.tail().last_sum(),
                        raft.possible_loss(),
                    )
                })
                .collect();
            let ends = |state: &[GroupState]| -> Vec<_> {
                state
                    .iter()
                    .map(|state| (state.hard, state.sums.len(), state.sums.last().copied()))
                    .collect()
            };
            let mut all = self.durable.clone();
            for issued in &self.issued {
                apply(&self.groups, &mut all, &issued.batch);
            }
            panic!(
                "the recovered state matches no prefix of the writes: found {found:?}, durable {:?}, \
                 with all writes in flight {:?}",
                ends(&self.durable),
                ends(&all),
            );
        };
        if at > 0 {
            std::mem::swap(&mut self.issued, &mut self.overwritten[at - 1]);
        }
        for (raft, state) in by_group(&self.groups, rafts.clone()).zip(&mut state) {
            match raft {
                Some(raft) => state.hard = raft.hard_state(),
                None if self.damage != Damage::None => *state = state.without_replica(),
                None => {}
            }
        }
        if self.damage == Damage::Done {
            self.damage = Damage::Found;
        }
        marks.recoveries_beyond_promise += u64::from(beyond > 0);
        marks.recoveries_with_loss += u64::from(beyond < self.issued.len());
        let has_snapshot = |state: &&GroupState| state.sums.len() > 1 && state.sums[0] == 0;
        marks.restores_found += state.iter().filter(has_snapshot).count() as u64;
        self.apply_released_segments(rafts, &mut state);
        self.found = Some((state, beyond));
    }

    /// Records the votes that outlived both their replicas and disk corruption. A new replica inherits
    /// such a vote, and does not write it again.
    pub(crate) fn on_votes_found(&mut self, vote_of: impl Fn(GroupId) -> HardState) {
        let states = self.found.iter_mut().flat_map(|(states, _)| states);
        for (state, group) in states.zip(&self.groups) {
            let found = vote_of(*group);
            if state.hard.term == Term(0) && found.term <= state.unseen_term {
                state.hard = found;
            }
        }
    }

    /// Finds a prefix of `batches` that, applied to the durable state, gives the recovered state. Returns that
    /// state and the prefix's length.
    fn find<'r>(
        &self,
        batches: &VecDeque<Issued>,
        rafts: impl Iterator<Item = &'r Raft> + Clone,
        is_whole: &mut [bool],
    ) -> Option<(Vec<GroupState>, usize)> {
        let mut state = self.durable.clone();
        let mut batches = batches.iter();
        let mut beyond = 0;
        loop {
            let mut is_found = true;
            for ((raft, state), is_whole) in
                by_group(&self.groups, rafts.clone()).zip(&state).zip(&mut *is_whole)
            {
                is_found &= state.is_found(raft);
                *is_whole |= state.is_found(raft);
            }
            if is_found {
                return Some((state, beyond));
            }
            // Batches of an earlier generation may conflict with the current state, which rules them out.
            try_apply(&self.groups, &mut state, &batches.next()?.batch).ok()?;
            beyond += 1;
        }
    }

    /// Asserts that replicas recovered from a corrupt disk are unsure about whatever they lost. Returns their
    /// state.
    fn on_loss<'r>(
        &mut self,
        rafts: impl Iterator<Item = &'r Raft> + Clone,
        is_whole: &[bool],
        marks: &mut Marks,
    ) -> Vec<GroupState> {
        let promised = self.promised.as_ref().unwrap_or(&self.durable);
        let mut found = Vec::with_capacity(promised.len());
        let groups = promised.iter().zip(is_whole);
        for (raft, (was, is_whole)) in by_group(&self.groups, rafts).zip(groups) {
            let Some(raft) = raft else {
                found.push(was.without_replica());
                continue;
            };
            let mut is = GroupState::of(raft, was);
            is.remember(is.hard);
            let possible_loss = raft.possible_loss();
            let has_blocks = *is_whole || is.sums.starts_with(&was.sums);
            assert!(
                has_blocks || possible_loss.lacks_blocks(),
                "a replica lost blocks without becoming unsure"
            );
            // A write in flight may have added a vote in the same term, or a later term.
            let is_later = is.hard.term == was.hard.term && was.hard.vote.is_none();
            let has_vote = is.hard.term > was.hard.term || is_later || is.hard == was.hard;
            // Damage can bring back a block of a deleted log. Its replica is opened only to be deleted again.
            let is_deleted = was.first_segment == Tombstone::FINAL.next_segment;
            assert!(
                *is_whole || has_vote || possible_loss.vote || is_deleted,
                "a replica lost a vote without becoming unsure: {:?} was {:?}",
                is.hard,
                was.hard
            );
            marks.losses_doubted += u64::from(possible_loss.is_any());
            found.push(is);
        }
        self.had.push(self.durable.clone());
        found
    }

    /// Applies `first_segment` from in-flight checkpoints at or below the recovered base. Such checkpoints
    /// have no other visible effect.
    fn apply_released_segments<'r>(
        &self,
        rafts: impl Iterator<Item = &'r Raft> + Clone,
        state: &mut [GroupState],
    ) {
        let rows = || std::iter::once(&self.issued).chain(&self.overwritten);
        for ((wanted, raft), state) in
            self.groups.iter().zip(by_group(&self.groups, rafts)).zip(state)
        {
            let base = raft.map_or(Index(0), |raft| raft.tail().base().index);
            let items = rows().flatten().flat_map(|issued| &issued.batch.items);
            let released = items.filter_map(|item| match *item {
                Item::Checkpoint { group, index, first_segment, .. }
                    if group == *wanted && index <= base =>
                {
                    Some(first_segment)
                }
                _ => None,
            });
            state.first_segment = released.fold(state.first_segment, u32::max);
        }
    }

    /// Asserts that a durable checkpoint has released the segments being deleted. Otherwise recovery would
    /// need them.
    pub(crate) fn on_removed(&self, group: GroupId, below: u32) {
        let position = self.groups.iter().position(|known| *known == group);
        let kept = self.durable[position.expect("a group of this cluster")].first_segment;
        assert!(
            below <= kept,
            "segments are deleted before a durable checkpoint releases them: below {below}, not {kept}"
        );
    }

    /// Records that durable data was corrupted.
    pub(crate) fn damage(&mut self) {
        self.damage = Damage::Done;
    }

    /// Records that the corruption was undone.
    pub(crate) fn undo_damage(&mut self) {
        self.damage = Damage::None;
    }

    /// Whether the node has recovered from corruption since the last call.
    pub(crate) fn take_rebuilt(&mut self) -> bool {
        let is_rebuilt = self.damage == Damage::Rebuilt;
        if is_rebuilt {
            self.damage = Damage::None;
            self.had.clear();
        }
        is_rebuilt
    }

    /// Tracks recovery from corruption after a step. Refetched blocks are stored as copies, which the ledger
    /// does not model. It trusts the replica about them, because they count towards no quorum before they are
    /// durable.
    pub(crate) fn track_rebuild<'r>(&mut self, rafts: impl Iterator<Item = &'r Raft> + Clone) {
        if self.damage != Damage::Found || self.found.is_some() {
            return;
        }
        let is_open = self.issued.iter().any(|issued| !issued.is_done);
        for (raft, state) in by_group(&self.groups, rafts.clone()).zip(&mut self.durable) {
            let Some(raft) = raft else { continue };
            let durable = raft.durable();
            let has = state.sums.len() as u64 >= durable.0;
            if !has {
                *state = GroupState {
                    hard: state.hard,
                    is_unsure: state.is_unsure,
                    ..GroupState::of(raft, state)
                };
            }
        }
        // Until the cleared unsure flag is durable, a restart would be unsure again.
        let is_flag_durable = !by_group(&self.groups, rafts.clone())
            .zip(&self.durable)
            .any(|(raft, state)| raft.is_some() && state.is_unsure);
        if !is_open
            && is_flag_durable
            && rafts.into_iter().all(|raft| !raft.possible_loss().is_any())
        {
            self.damage = Damage::Rebuilt;
        }
    }

    /// Whether the block with this index and checksum is durable on this disk.
    pub(crate) fn has(&self, group: usize, index: Index, sum: u32) -> bool {
        let at = index.0.checked_sub(1).map(|at| at as usize);
        at.is_none_or(|at| self.durable[group].sums.get(at) == Some(&sum))
    }

    /// Whether a leader may count this disk for a block: it has the block, or had it before corruption or the
    /// replica's deletion.
    pub(crate) fn counts(&self, group: usize, index: Index, sum: u32) -> bool {
        let at = index.0 as usize - 1;
        let had = |had: &Vec<GroupState>| had[group].sums.get(at) == Some(&sum);
        self.has(group, index, sum)
            || self.had.iter().any(had)
            || self.durable[group].deleted.get(at) == Some(&sum)
    }

    /// Whether the replica is deleted, and had this block. One write may make both durable.
    pub(crate) fn had_before_deletion(&self, group: usize, index: Index) -> bool {
        let state = &self.durable[group];
        state.sums.is_empty() && state.deleted.len() as u64 >= index.0
    }

    /// The block that removed this node from the group, if any did.
    pub(crate) fn removed_at(&self, group: usize) -> (Term, Index) {
        self.durable[group].tombstone.1
    }

    /// The group's last durable index on this disk.
    pub(crate) fn index(&self, group: usize) -> Index {
        Index(self.durable[group].sums.len() as u64)
    }

    /// Whether this vote was ever durable on this disk. The node may since have moved to a later term, or
    /// lost the vote, in which case it must not vote again in that term.
    pub(crate) fn has_voted(&self, group: usize, term: Term, candidate: NodeId) -> bool {
        let vote = HardState { term, vote: Some(candidate) };
        self.durable[group].votes.contains(&vote)
    }

    /// The group's durable term and vote on this disk.
    pub(crate) fn hard(&self, group: usize) -> HardState {
        self.durable[group].hard
    }
}

fn apply(groups: &[GroupId], state: &mut [GroupState], batch: &Batch) {
    try_apply(groups, state, batch).unwrap_or_else(|why| panic!("{why}: {batch:?}, on {state:?}"));
}

fn try_apply(
    groups: &[GroupId],
    state: &mut [GroupState],
    batch: &Batch,
) -> Result<(), &'static str> {
    for item in &batch.items {
        let (Item::Block { group, .. }
        | Item::Tombstone { group, .. }
        | Item::Hard { group, .. }
        | Item::Checkpoint { group, .. }) = *item;
        let position = groups.iter().position(|known| *known == group);
        state[position.expect("a group of this cluster")].apply(*item)?;
    }
    Ok(())
}

/// The replica of each group, if there is one.
fn by_group<'r>(
    groups: &[GroupId],
    rafts: impl Iterator<Item = &'r Raft> + Clone,
) -> impl Iterator<Item = Option<&'r Raft>> {
    groups.iter().map(move |group| rafts.clone().find(|raft| raft.group() == *group))
}

#[cfg(test)]
mod tests;
