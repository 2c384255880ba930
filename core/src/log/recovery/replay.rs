//! Rebuilds each group's state from the items of accepted flushes, in order.
//!
//! - A block truncates the log at its index and is appended, as in Raft (thesis 3.5).
//! - A checkpoint drops the blocks up to its index, or all blocks if it `restores`.
//! - A block above a hole is kept. The missing blocks may be from a reclaimed file and covered by a
//!   later checkpoint or relocated copies.
//! - A tombstone drops all blocks and the checkpoint.
//! - A relocated copy replaces its original and truncates nothing.
//!
//! # Losses
//! Inconsistent items are an error unless a gap in the journal explains them. A gap flags every
//! group with [`PossibleLoss`], unless a later item rules the loss out:
//! - a block proves where its log ended, through its predecessor's checksum;
//! - a hard state proves the term and vote;
//! - a `lost_ranges` item shows that an earlier recovery handled the same loss.
//!
//! If the gap is one flush whose summary survives, only the blocks listed there are missing.

use std::collections::BTreeMap;

use super::lost_ranges::{LOST_RANGE_COUNT_MAX, LostRange};
use super::partial_log::{Hole, Pieces, Prefix};
use super::recovered::{EncodedCheckpoint, GroupState};
use super::salvage::{Salvage, Salvaged};
use crate::bugs::{self, Bug};
use crate::id::{GroupId, Index, Lsn};
use crate::log::block::item::VoterState;
use crate::log::journal::Tombstone;
use crate::log::journal::checkpoint::Checkpoint;
use crate::log::journal::flush::{FlushHeader, Item};
use crate::log::journal::summary::Summary;
use crate::log::state::producers::Producers;
use crate::log::state::tail::Tail;
use crate::log::state::trims::Trims;
use crate::log::{HardState, Place, PossibleLoss};

/// A group as recovery found it.
#[derive(Clone, Debug)]
pub struct GroupRecovered {
    /// Its latest term and vote.
    pub hard: HardState,
    /// State that it may have lost.
    pub possible_loss: PossibleLoss,
    /// Its latest checkpoint.
    pub checkpoint: Option<Checkpoint>,
    /// Its blocks above the checkpoint, up to the first hole.
    pub tail: Tail,
    /// The highest commit index recorded in those blocks.
    pub commit: Index,
    /// Its producers as of the end of the tail.
    pub producers: Producers,
    /// Where it begins, and the trims in the tail that are not committed.
    pub trims: Trims,
    /// All blocks that are there, if some are missing.
    pub pieces: Option<Pieces>,
}

/// The items contradict each other: the group, and the block or 0.
pub(crate) type Contradiction = (GroupId, Index);

/// The result of a replay.
#[derive(Debug)]
pub(crate) struct Replayed {
    pub(crate) groups: BTreeMap<GroupId, GroupRecovered>,
    /// The same groups' state for the journal writer.
    pub(crate) states: BTreeMap<GroupId, GroupState>,
    /// Flags for the groups not found in the journal.
    pub(crate) possible_loss: PossibleLoss,
}

/// A lost range, and whether it may have held unknown blocks or votes.
#[derive(Clone, Copy, Debug)]
struct Loss {
    lost_range: LostRange,
    blocks: bool,
    votes: bool,
    /// An earlier recovery handled it.
    is_handled: bool,
    /// A later generation's opening state is lost, including its loss flags, so its blocks cannot
    /// rule this loss out.
    is_unprovable: bool,
}

/// How many losses precede a group's latest new block and latest hard state.
#[derive(Clone, Copy, Debug, Default)]
struct Proven {
    blocks: usize,
    votes: usize,
}

#[derive(Debug, Default)]
struct GroupReplay {
    voter: VoterState,
    /// A leader overwrote the recorded holes and may not have reached the log's former end.
    holes_truncated: bool,
    checkpoint: Option<Checkpoint>,
    pieces: Pieces,
    proven: Proven,
    tombstone: Option<Tombstone>,
    /// A deleted replica's items could not be told from its successor's, and both were dropped.
    is_mixed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Replay {
    groups: BTreeMap<GroupId, GroupReplay>,
    losses: Vec<Loss>,
    /// The last generation whose opening state is lost, or 0. Its list of losses is ignored.
    lost_opening: u64,
    /// Data was lost, so inconsistent items are not an error.
    has_gap: bool,
    /// The first flush with an item.
    first: Option<Lsn>,
}

impl Replay {
    /// Applies the next item, found at `offset` in `flush`.
    pub(crate) fn apply(
        &mut self,
        flush: &FlushHeader,
        offset: u32,
        item: &Item<'_>,
    ) -> Result<(), Contradiction> {
        let loss_count = self.losses.len();
        let first = *self.first.get_or_insert(flush.lsn);
        let (id, index, fits) = match item {
            Item::LostRanges(_) if flush.generation == self.lost_opening => return Ok(()),
            Item::LostRanges(lost_ranges) => {
                for loss in &mut self.losses {
                    loss.is_handled |= loss.lost_range.is_listed_in(lost_ranges);
                }
                return Ok(());
            }
            // Handled before the other items.
            Item::Summary(_) => return Ok(()),
            Item::Tombstone(id, tombstone) if tombstone.is_final() => {
                self.groups.remove(id);
                return Ok(());
            }
            Item::Tombstone(id, tombstone) => {
                let group = self.groups.entry(*id).or_default();
                let is_new = group.tombstone.replace(*tombstone) != Some(*tombstone);
                if is_new && first <= tombstone.lsn {
                    (group.pieces, group.checkpoint) = (Pieces::default(), None);
                    group.holes_truncated = false;
                    // This is a repetition, so the original is lost.
                    group.is_mixed = flush.lsn != tombstone.lsn;
                    group.proven.blocks = loss_count;
                }
                return Ok(());
            }
            Item::Block(block) => {
                let header = block.header();
                let group = self.groups.entry(header.group).or_default();
                let place = Place { lsn: flush.lsn, offset };
                if !flush.copies {
                    group.note_written(header.index);
                }
                let fits = group.pieces.put(block, place, flush.copies);
                if !flush.copies {
                    group.proven.blocks = loss_count;
                }
                (header.group, header.index, fits)
            }
            Item::HardState { group: id, voter } => {
                let group = self.groups.entry(*id).or_default();
                let is_next = voter.hard.term >= group.voter.hard.term;
                if is_next {
                    group.voter = *voter;
                    group.holes_truncated &= voter.possible_loss.holes;
                    group.proven.votes = loss_count;
                } else {
                    // This generation could not read data that is readable now, and may have acted
                    // without it. Keep its loss flags.
                    group.voter.possible_loss = group.voter.possible_loss.or(voter.possible_loss);
                    group.voter.ends_in_hole |= voter.ends_in_hole;
                }
                (*id, Index(0), is_next || group.voter.possible_loss.vote)
            }
            Item::Checkpoint(checkpoint) => {
                let group = self.groups.entry(checkpoint.group).or_default();
                let is_later = checkpoint.index >= group.base_index();
                let fits = is_later && group.pieces.rebase(checkpoint);
                if is_later {
                    group.checkpoint = Some(checkpoint.clone());
                }
                (checkpoint.group, checkpoint.index, fits)
            }
        };
        let explains = |group: &GroupReplay| group.voter.possible_loss.lacks_blocks();
        if fits || self.has_gap || self.groups.get(&id).is_some_and(explains) {
            Ok(())
        } else {
            Err((id, index))
        }
    }

    /// Whether a later checkpoint of that group is known.
    pub(crate) fn is_superseded(&self, checkpoint: &Checkpoint) -> bool {
        let group = self.groups.get(&checkpoint.group);
        group.is_some_and(|group| checkpoint.index < group.base_index())
    }

    /// Applies the remains of a corrupt durable flush. If an earlier recovery salvaged a different
    /// number of items, only blocks are used: that generation rewrote the votes and checkpoints
    /// that it found and continued without the rest.
    pub(crate) fn salvage(
        &mut self,
        flush: &FlushHeader,
        salvaged: &Salvage<'_>,
        earlier: Option<LostRange>,
    ) {
        self.has_gap = true;
        let earlier = earlier.filter(|lost_range| lost_range.taken != salvaged.items.len() as u32);
        for (offset, item) in &salvaged.items {
            let place = Place { lsn: flush.lsn, offset: *offset };
            match item {
                Salvaged::Whole(item) if earlier.is_some() && !matches!(item, Item::Block(_)) => {}
                Salvaged::Whole(item) => {
                    let applied = self.apply(flush, *offset, item);
                    assert!(applied.is_ok(), "a gap explains any inconsistency");
                }
                Salvaged::Lost(block) => {
                    let group = self.groups.entry(block.group).or_default();
                    if !flush.copies {
                        group.note_written(block.index);
                    }
                    group.pieces.lose(block.index, block.sum, flush.copies);
                    if !flush.copies {
                        group.proven.blocks = self.losses.len();
                    }
                }
                Salvaged::Unverified(block) => {
                    let group = self.groups.entry(block.header().group).or_default();
                    group.pieces.put_unverified(block, place);
                }
            }
        }
        if earlier.is_some() || !salvaged.has_all_blocks || !salvaged.has_all_votes {
            let lost_range = LostRange {
                from: flush.lsn,
                to: flush.end(),
                taken: salvaged.items.len() as u32,
                has_summary: false,
            };
            // If more is readable than before, this is the recorded loss. If less, it is a new one.
            let same = earlier.filter(|earlier| earlier.taken < lost_range.taken);
            self.losses.push(Loss {
                lost_range: same.unwrap_or(lost_range),
                blocks: earlier.is_some() || !salvaged.has_all_blocks,
                votes: earlier.is_some() || !salvaged.has_all_votes,
                is_handled: false,
                is_unprovable: false,
            });
        }
    }

    /// Records a durable range with unknown contents as lost.
    pub(crate) fn lose(&mut self, from: Lsn, to: Lsn) {
        self.has_gap = true;
        self.losses.push(Loss {
            lost_range: LostRange { from, to, taken: 0, has_summary: false },
            blocks: true,
            votes: true,
            is_handled: false,
            is_unprovable: false,
        });
    }

    /// Narrows the latest loss to the blocks in `summary`, if that describes the lost flush.
    pub(crate) fn apply_summary(&mut self, summary: &Summary) {
        let count = self.losses.len();
        let is_match =
            |loss: &&mut Loss| loss.lost_range.from == summary.lsn && (loss.blocks || loss.votes);
        let Some(loss) = self.losses.last_mut().filter(is_match) else {
            return;
        };
        // A lost hard state may also have carried loss flags.
        if !summary.is_whole || loss.votes && summary.has_votes {
            return;
        }
        (loss.blocks, loss.votes, loss.lost_range.has_summary) = (false, false, true);
        for end in &summary.ends {
            let group = self.groups.entry(end.group).or_default();
            if end.first > Index(0) {
                group.note_written(end.first);
                group.proven.blocks = count;
            }
            group.pieces.end_at(end, summary.lsn);
        }
    }

    /// Records that part of a generation's opening state is lost.
    pub(crate) fn lose_opening(&mut self, generation: u64) {
        self.lost_opening = generation;
        for loss in &mut self.losses {
            loss.is_unprovable = true;
        }
    }

    /// The most recent losses, to record for the next recovery.
    pub(crate) fn lost_ranges(&self) -> Vec<LostRange> {
        let lost_ranges = self.losses.iter().rev().take(LOST_RANGE_COUNT_MAX);
        lost_ranges.map(|loss| loss.lost_range).collect()
    }

    pub(crate) fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// The lowest write batch that holds a block that no checkpoint covers.
    pub(crate) fn lowest(&self) -> Option<Lsn> {
        let groups = self.groups.values();
        groups.filter_map(|group| group.pieces.lowest()).min()
    }

    /// Blocks in write batches before `lsn` are lost.
    pub(crate) fn forget_below(&mut self, lsn: Lsn) {
        for group in self.groups.values_mut() {
            group.pieces.forget_below(lsn);
        }
    }

    /// Returns the final state of all groups.
    pub(crate) fn finish(self) -> Result<Replayed, Contradiction> {
        let mut recovered = BTreeMap::new();
        let mut states = BTreeMap::new();
        for (id, group) in self.groups {
            // The gap that explains a hole may already be overwritten.
            let is_explained = self.has_gap || group.voter.possible_loss.lacks_blocks();
            let tombstone = group.tombstone;
            let group = group.finish(&self.losses);
            let group = group.map_err(|index| (id, index))?;
            if let Some(pieces) = &group.pieces
                && !is_explained
            {
                return Err((id, pieces.holes()[0].first));
            }
            states.insert(id, group.state(tombstone));
            if tombstone.is_none() || group.tail.last_index() > Index(0) || group.pieces.is_some() {
                recovered.insert(id, group);
            }
        }
        Ok(Replayed {
            groups: recovered,
            states,
            possible_loss: loss_flags(&self.losses, Proven::default()),
        })
    }
}

/// The flags for the new losses that `proven` does not rule out.
fn loss_flags(losses: &[Loss], proven: Proven) -> PossibleLoss {
    let new = || losses.iter().enumerate().filter(|(_, loss)| !loss.is_handled);
    let is_open = |at: usize, loss: &Loss| at >= proven.blocks || loss.is_unprovable;
    let has_votes = |(at, loss): (usize, &Loss)| loss.votes && at >= proven.votes;
    PossibleLoss {
        log: new().any(|(at, loss)| loss.blocks && is_open(at, loss)),
        vote: new().any(has_votes) && !bugs::is_on(Bug::LostVoteIgnored),
        holes: false,
    }
}

impl GroupReplay {
    fn base_index(&self) -> Index {
        self.checkpoint.as_ref().map_or(Index(0), |checkpoint| checkpoint.index)
    }

    /// Notes whether a new block at `index` truncates a recorded hole.
    fn note_written(&mut self, index: Index) {
        if self.voter.possible_loss.holes {
            let holes = self.pieces.holes();
            let is_below = |hole: &Hole| index <= hole.last;
            self.holes_truncated |= holes.first().is_some_and(is_below);
        }
    }

    fn finish(mut self, losses: &[Loss]) -> Result<GroupRecovered, Index> {
        self.pieces.resolve_unverified();
        let Prefix { tail, commit, producers, trims } = self.pieces.prefix()?;
        let VoterState { mut hard, possible_loss: stored, ends_in_hole } = self.voter;
        let is_whole = self.pieces.holes().is_empty();
        let new = loss_flags(losses, self.proven);
        // Holes vanished with no record of a repair. A leader may have truncated them and all later
        // blocks without yet replacing those. Copies prove nothing, since relocation looks like
        // repair.
        let is_cut = stored.holes && is_whole || ends_in_hole && !self.pieces.ends_in_hole();
        let possible_loss = PossibleLoss {
            log: stored.log || new.log || is_cut || self.is_mixed || self.holes_truncated,
            vote: stored.vote || new.vote,
            holes: !is_whole,
        };
        if hard.term < tail.last_term() && possible_loss.vote {
            // A term is journaled before its blocks, so that hard state was lost.
            hard = HardState { term: tail.last_term(), vote: None };
        }
        Ok(GroupRecovered {
            hard,
            possible_loss,
            checkpoint: self.checkpoint,
            tail,
            commit,
            producers,
            trims,
            pieces: (!is_whole).then_some(self.pieces),
        })
    }
}

impl GroupRecovered {
    fn state(&self, tombstone: Option<Tombstone>) -> GroupState {
        let checkpoint = self.checkpoint.as_ref();
        let ends_in_hole = self.pieces.as_ref().is_some_and(Pieces::ends_in_hole);
        GroupState {
            voter: VoterState {
                hard: self.hard,
                possible_loss: self.possible_loss,
                // The evidence for a trailing hole may be overwritten before it is filled.
                ends_in_hole,
            },
            checkpoint: checkpoint.map(EncodedCheckpoint::of),
            tombstone,
            checkpoint_durable: checkpoint.map_or(Index(0), |checkpoint| checkpoint.index),
        }
    }
}
