//! What a node's disk must bring back: the oracle's own account, kept run by run.
//!
//! A run counts once its write and all before it are reported complete. After a crash the shard must
//! recover exactly that, or that and some of the runs behind it, in order: nothing less, nothing
//! else. What a shard claims to have durably is judged by this, never by its own word.

mod held;

use std::collections::VecDeque;

use self::held::Held;
use super::marks::Marks;
use super::runs::{Item, Run};
use crate::id::{GroupId, Index, Lsn, NodeId, Term};
use crate::log::ring::Ring;
use crate::log::{HardState, WriteId};
use crate::raft::Raft;

#[derive(Debug)]
struct Issued {
    write: WriteId,
    run: Run,
    is_done: bool,
}

/// A run's place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) lsn: Lsn,
    pub(super) size: usize,
    has_blocks: bool,
}

/// What became of a disk that lost something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    None,
    /// Nobody has recovered it since.
    Done,
    /// Somebody has, and may be in doubt.
    Found,
    /// And is in none any more.
    Mended,
}

/// One node's account.
#[derive(Debug)]
pub(super) struct Ledger {
    groups: Vec<GroupId>,
    durable: Vec<Held>,
    /// Runs sent to the disk and not durable, in order.
    issued: VecDeque<Issued>,
    /// Where the first write of a life goes, runs of earlier ones may lie that were torn: until that
    /// write is complete, what a crash leaves of it may be just what one of them lacked.
    written_over: Vec<VecDeque<Issued>>,
    /// Durable runs that still lie in the ring, by place.
    kept: VecDeque<Extent>,
    /// All below was durable, as some durable run says, or the persist record.
    witnessed: Lsn,
    ring: Ring,
    /// Counts writes that begin or end.
    write_count: u64,
    damage: Damage,
    /// What the disk had each time before a restart found a loss, until nothing is doubted any more.
    had: Vec<Vec<Held>>,
    /// What was promised before the latest life, until that has opened: it promises nothing before, and what
    /// it found behind bytes that could not be read the next one may take for never promised.
    promised: Option<Vec<Held>>,
    /// What the last restart found, and how many of its runs were not durable; it counts once the
    /// new life's first write has begun, for that
    /// is when the journal is synced.
    found: Option<(Vec<Held>, usize)>,
}

impl Ledger {
    pub(super) fn new(groups: &[GroupId], ring: Ring) -> Self {
        Self {
            kept: VecDeque::new(),
            witnessed: Lsn(0),
            ring,
            write_count: 0,
            groups: groups.to_vec(),
            durable: vec![Held::default(); groups.len()],
            issued: VecDeque::new(),
            written_over: Vec::new(),
            damage: Damage::None,
            had: Vec::new(),
            promised: None,
            found: None,
        }
    }

    /// Writes that have begun and writes that have ended: without another, nothing here changes.
    pub(super) fn write_count(&self) -> u64 {
        self.write_count
    }

    /// A write of runs begins.
    pub(super) fn on_store(&mut self, write: WriteId, opens_life: bool, runs: Vec<Run>) {
        self.write_count += 1;
        if let Some((found, beyond)) = self.found.take() {
            assert!(
                opens_life || beyond == 0,
                "a life goes on with what it found and did not sync"
            );
            let durable = std::mem::replace(&mut self.durable, found);
            self.promised.get_or_insert(durable);
            // What was found counts now, and what lies behind it is written over.
            let is_found = |issued: &Issued| issued.run.lsn < runs[0].lsn;
            let count = self.issued.partition_point(is_found);
            let behind = self.issued.split_off(count);
            if count > 0 {
                self.written_over.clear();
            }
            for issued in std::mem::take(&mut self.issued) {
                self.note_tombstones(&issued.run);
                self.keep(&issued.run);
            }
            if !behind.is_empty() {
                self.written_over.push(behind);
            }
        }
        for run in runs {
            if let Some(last) = self.issued.back() {
                assert!(run.lsn > last.run.lsn, "runs are written in order");
            }
            self.issued.push_back(Issued {
                write,
                run,
                is_done: false,
            });
        }
    }

    /// A recovered replica does not show whether an empty one was deleted before it.
    fn note_tombstones(&mut self, run: &Run) {
        for item in &run.items {
            if let Item::Tombstone {
                group,
                lsn,
                removed_at,
                next_segment,
                ..
            } = *item
                && let Some(at) = self.groups.iter().position(|known| *known == group)
            {
                let held = &mut self.durable[at];
                (held.tombstone, held.first_segment) =
                    ((lsn, removed_at), held.first_segment.max(next_segment));
            }
        }
    }

    /// A run is durable.
    fn keep(&mut self, run: &Run) {
        let Run {
            lsn,
            size,
            durable_through,
            ..
        } = *run;
        self.witnessed = self.witnessed.max(durable_through);
        let oldest = self.ring.file_of(lsn) + 1;
        let is_written_over = |extent: &Extent| {
            self.ring.file_of(extent.lsn) + u64::from(self.ring.file_count) < oldest
        };
        while self.kept.front().is_some_and(is_written_over) {
            self.kept.pop_front();
        }
        let is_block = |item: &Item| matches!(item, Item::Block { .. });
        let has_blocks = run.items.iter().any(is_block);
        self.kept.push_back(Extent {
            lsn,
            size,
            has_blocks,
        });
    }

    /// The persist record is about to say that all below was durable.
    pub(super) fn on_record(&self, through: Lsn) {
        assert!(
            through <= self.end(),
            "the persist record says more than the disk has: {through}"
        );
    }

    /// It says so, durably.
    pub(super) fn on_recorded(&mut self, through: Lsn) {
        self.witnessed = self.witnessed.max(through);
    }

    /// Durable runs of which a later one, or the persist record, says so: their loss can be seen.
    pub(super) fn witnessed(&self) -> Vec<Extent> {
        let is_below = |extent: &&Extent| extent.lsn.0 + extent.size as u64 <= self.witnessed.0;
        self.kept.iter().filter(is_below).copied().collect()
    }

    /// The first of these with blocks, from a place on.
    pub(super) fn witnessed_from(&self, place: Lsn) -> Option<Extent> {
        let mut witnessed = self.witnessed().into_iter();
        witnessed.find(|extent| extent.has_blocks && extent.lsn >= place)
    }

    /// Durable runs that still lie in the ring.
    pub(super) fn stored(&self) -> Vec<Extent> {
        self.kept.iter().copied().collect()
    }

    /// Where the durable runs end.
    pub(super) fn end(&self) -> Lsn {
        let end = |last: &Extent| Lsn(last.lsn.0 + last.size as u64);
        self.kept.back().map_or(Lsn(0), end)
    }

    /// Durable runs of which no later one says so.
    pub(super) fn unwitnessed(&self) -> Vec<Extent> {
        let is_beyond = |extent: &&Extent| extent.lsn.0 + extent.size as u64 > self.witnessed.0;
        self.kept.iter().filter(is_beyond).copied().collect()
    }

    /// Whether some later run says that all below was durable.
    pub(super) fn is_witnessed(&self, end: Lsn) -> bool {
        end <= self.witnessed
    }

    /// Where the runs of a write that is under way end.
    pub(super) fn end_of(&self, write: WriteId) -> Lsn {
        let mut issued = self.issued.iter().rev();
        let last = issued.find(|issued| issued.write == write);
        let run = &last.expect("it is under way").run;
        Lsn(run.lsn.0 + run.size as u64)
    }

    /// A write of runs is complete.
    pub(super) fn on_stored(&mut self, write: WriteId) {
        self.write_count += 1;
        for issued in self
            .issued
            .iter_mut()
            .filter(|issued| issued.write == write)
        {
            issued.is_done = true;
        }
        while self.issued.front().is_some_and(|issued| issued.is_done) {
            let issued = self.issued.pop_front().expect("seen just now");
            self.written_over.clear();
            self.promised = None;
            apply(&self.groups, &mut self.durable, &issued.run);
            self.keep(&issued.run);
        }
    }

    /// The process is gone: writes of its that are not complete never will be.
    pub(super) fn on_crash(&mut self) {
        for issued in &mut self.issued {
            // Numbers of writes begin anew with the next process.
            issued.write = WriteId(0);
        }
    }

    /// Judges what a restart found.
    pub(super) fn on_recovered<'r>(
        &mut self,
        rafts: impl Iterator<Item = &'r Raft> + Clone,
        marks: &mut Marks,
    ) {
        // Groups that lost nothing, whatever became of the others.
        let mut is_whole = vec![false; self.durable.len()];
        let rows = std::iter::once(&self.issued).chain(&self.written_over);
        let found = rows
            .enumerate()
            .find_map(|(at, row)| Some((at, self.find(row, rafts.clone(), &mut is_whole)?)));
        let Some((at, (mut held, beyond))) = found else {
            if self.damage != Damage::None {
                self.damage = Damage::Found;
                let mut held = self.on_loss(rafts.clone(), &is_whole, marks);
                self.find_given_up(rafts, &mut held);
                self.found = Some((held, self.issued.len()));
                return;
            }
            let found: Vec<_> = rafts
                .map(|raft| {
                    (
                        raft.hard_state(),
                        raft.tail().last_index(),
                        raft.tail().last_sum(),
                        raft.doubt(),
                    )
                })
                .collect();
            let ends = |held: &[Held]| -> Vec<_> {
                held.iter()
                    .map(|held| (held.hard, held.sums.len(), held.sums.last().copied()))
                    .collect()
            };
            let mut all = self.durable.clone();
            for issued in &self.issued {
                apply(&self.groups, &mut all, &issued.run);
            }
            panic!(
                "a restart found what was never there: found {found:?}, durable {:?}, with all that \
                 was under way {:?}",
                ends(&self.durable),
                ends(&all),
            );
        };
        if at > 0 {
            std::mem::swap(&mut self.issued, &mut self.written_over[at - 1]);
        }
        for (raft, held) in by_group(&self.groups, rafts.clone()).zip(&mut held) {
            match raft {
                Some(raft) => held.hard = raft.hard_state(),
                None if self.damage != Damage::None => *held = held.without_replica(),
                None => {}
            }
        }
        if self.damage == Damage::Done {
            self.damage = Damage::Found;
        }
        marks.recoveries_beyond_promise += u64::from(beyond > 0);
        marks.recoveries_with_loss += u64::from(beyond < self.issued.len());
        let begins_anew = |held: &&Held| held.sums.len() > 1 && held.sums[0] == 0;
        marks.restores_found += held.iter().filter(begins_anew).count() as u64;
        self.find_given_up(rafts, &mut held);
        self.found = Some((held, beyond));
    }

    /// What was found, if it is what was durable and some of these runs: that, and how many of them.
    fn find<'r>(
        &self,
        runs: &VecDeque<Issued>,
        rafts: impl Iterator<Item = &'r Raft> + Clone,
        is_whole: &mut [bool],
    ) -> Option<(Vec<Held>, usize)> {
        let mut held = self.durable.clone();
        let mut runs = runs.iter();
        let mut beyond = 0;
        loop {
            let mut is_found = true;
            for ((raft, held), is_whole) in by_group(&self.groups, rafts.clone())
                .zip(&held)
                .zip(&mut *is_whole)
            {
                is_found &= held.is_found(raft);
                *is_whole |= held.is_found(raft);
            }
            if is_found {
                return Some((held, beyond));
            }
            // Runs of an earlier life may not go with what a later one has found: then it is not they.
            try_apply(&self.groups, &mut held, &runs.next()?.run).ok()?;
            beyond += 1;
        }
    }

    /// What a damaged disk brought back: whatever is missing must be doubted.
    fn on_loss<'r>(
        &mut self,
        rafts: impl Iterator<Item = &'r Raft> + Clone,
        is_whole: &[bool],
        marks: &mut Marks,
    ) -> Vec<Held> {
        let promised = self.promised.as_ref().unwrap_or(&self.durable);
        let mut found = Vec::with_capacity(promised.len());
        let groups = promised.iter().zip(is_whole);
        for (raft, (was, is_whole)) in by_group(&self.groups, rafts).zip(groups) {
            let Some(raft) = raft else {
                found.push(was.without_replica());
                continue;
            };
            let mut is = Held::of(raft, was);
            is.remember(is.hard);
            let doubt = raft.doubt();
            let has_blocks = *is_whole || is.sums.starts_with(&was.sums);
            assert!(
                has_blocks || doubt.lacks_blocks(),
                "lost blocks are not missed"
            );
            // What was on its way may have come there: a vote in the same term, or a later term.
            let is_later = is.hard.term == was.hard.term && was.hard.vote.is_none();
            let has_vote = is.hard.term > was.hard.term || is_later || is.hard == was.hard;
            assert!(
                *is_whole || has_vote || doubt.vote,
                "a lost vote is not missed: {:?} was {:?}",
                is.hard,
                was.hard
            );
            marks.losses_doubted += u64::from(doubt.is_any());
            found.push(is);
        }
        self.had.push(self.durable.clone());
        found
    }

    /// Of checkpoints that were on their way, those count that the log was found to begin at: they change
    /// nothing else.
    fn find_given_up<'r>(&self, rafts: impl Iterator<Item = &'r Raft> + Clone, held: &mut [Held]) {
        let rows = || std::iter::once(&self.issued).chain(&self.written_over);
        for ((wanted, raft), held) in self
            .groups
            .iter()
            .zip(by_group(&self.groups, rafts))
            .zip(held)
        {
            let base = raft.map_or(Index(0), |raft| raft.tail().base().index);
            let items = rows().flatten().flat_map(|issued| &issued.run.items);
            let given_up = items.filter_map(|item| match *item {
                Item::Checkpoint {
                    group,
                    index,
                    first_segment,
                    ..
                } if group == *wanted && index <= base => Some(first_segment),
                _ => None,
            });
            held.first_segment = given_up.fold(held.first_segment, u32::max);
        }
    }

    /// The node deletes a log's segments below a number: a durable checkpoint has given them up, or a crash
    /// would look for them.
    pub(super) fn on_removed(&self, group: GroupId, below: u32) {
        let position = self.groups.iter().position(|known| *known == group);
        let kept = self.durable[position.expect("a group of this cluster")].first_segment;
        assert!(
            below <= kept,
            "segments are deleted that nobody gave up: below {below}, and {kept} is the first that is kept"
        );
    }

    /// Promised bytes of this disk are not what they were.
    pub(super) fn damage(&mut self) {
        self.damage = Damage::Done;
    }

    /// They are, after all.
    pub(super) fn spare(&mut self) {
        self.damage = Damage::None;
    }

    /// Whether whoever reads this disk has recovered from its damage since this was last asked.
    pub(super) fn take_mended(&mut self) -> bool {
        let is_mended = self.damage == Damage::Mended;
        if is_mended {
            self.damage = Damage::None;
            self.had.clear();
        }
        is_mended
    }

    /// After a step of whoever reads it. Blocks that were brought back stand in copies, of which
    /// this account knows nothing: they are believed, for nobody counts them before.
    pub(super) fn mend<'r>(&mut self, rafts: impl Iterator<Item = &'r Raft> + Clone) {
        if self.damage != Damage::Found || self.found.is_some() {
            return;
        }
        let is_open = self.issued.iter().any(|issued| !issued.is_done);
        for (raft, held) in by_group(&self.groups, rafts.clone()).zip(&mut self.durable) {
            let Some(raft) = raft else { continue };
            let durable = raft.durable();
            let has = held.sums.len() as u64 >= durable.0;
            if !has {
                *held = Held {
                    hard: held.hard,
                    is_doubted: held.is_doubted,
                    ..Held::of(raft, held)
                };
            }
        }
        // A process that ends before that is written finds its doubts again.
        let is_said = !by_group(&self.groups, rafts.clone())
            .zip(&self.durable)
            .any(|(raft, held)| raft.is_some() && held.is_doubted);
        if !is_open && is_said && rafts.into_iter().all(|raft| !raft.doubt().is_any()) {
            self.damage = Damage::Mended;
        }
    }

    /// Whether this disk has the block with this index and sum, whatever happens.
    pub(super) fn has(&self, group: usize, index: Index, sum: u32) -> bool {
        let at = index.0.checked_sub(1).map(|at| at as usize);
        at.is_none_or(|at| self.durable[group].sums.get(at) == Some(&sum))
    }

    /// Whether a leader may count this disk: it has the block, or had it when it said so, and its node
    /// doubts its log since.
    pub(super) fn counts(&self, group: usize, index: Index, sum: u32) -> bool {
        let at = index.0 as usize - 1;
        let had = |had: &Vec<Held>| had[group].sums.get(at) == Some(&sum);
        self.has(group, index, sum)
            || self.had.iter().any(had)
            || self.durable[group].deleted.get(at) == Some(&sum)
    }

    /// Whether the replica is deleted, and had this block. One write may make both durable.
    pub(super) fn had_before_deletion(&self, group: usize, index: Index) -> bool {
        let held = &self.durable[group];
        held.sums.is_empty() && held.deleted.len() as u64 >= index.0
    }

    /// The block that removed this node from the group, if any did.
    pub(super) fn removed_at(&self, group: usize) -> (Term, Index) {
        self.durable[group].tombstone.1
    }

    /// Index through which this disk has the group, whatever happens.
    pub(super) fn index(&self, group: usize) -> Index {
        Index(self.durable[group].sums.len() as u64)
    }

    /// Whether this disk ever had a vote for somebody. Its node may have gone on since; or the disk has lost
    /// it, and its node must know better than to vote again.
    pub(super) fn has_voted(&self, group: usize, term: Term, candidate: NodeId) -> bool {
        let vote = HardState {
            term,
            vote: Some(candidate),
        };
        self.durable[group].votes.contains(&vote)
    }

    /// Term and vote that this disk has, whatever happens.
    pub(super) fn hard(&self, group: usize) -> HardState {
        self.durable[group].hard
    }
}

fn apply(groups: &[GroupId], held: &mut [Held], run: &Run) {
    try_apply(groups, held, run).unwrap_or_else(|why| panic!("{why}: {run:?}, on {held:?}"));
}

fn try_apply(groups: &[GroupId], held: &mut [Held], run: &Run) -> Result<(), &'static str> {
    for item in &run.items {
        let (Item::Block { group, .. }
        | Item::Tombstone { group, .. }
        | Item::Hard { group, .. }
        | Item::Checkpoint { group, .. }) = *item;
        let position = groups.iter().position(|known| *known == group);
        held[position.expect("a group of this cluster")].apply(*item)?;
    }
    Ok(())
}

/// The replica of each group, if there is one.
fn by_group<'r>(
    groups: &[GroupId],
    rafts: impl Iterator<Item = &'r Raft> + Clone,
) -> impl Iterator<Item = Option<&'r Raft>> {
    groups
        .iter()
        .map(move |group| rafts.clone().find(|raft| raft.group() == *group))
}

#[cfg(test)]
mod tests;
