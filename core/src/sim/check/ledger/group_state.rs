//! The state of one group on one disk, item by item.

use super::{HardState, Index, Item, Lsn, Raft, Term};

#[derive(Clone, Debug, Default)]
pub(super) struct GroupState {
    pub(super) hard: HardState,
    /// All votes cast. They outlive disk faults, because a candidate may count one late.
    pub(super) votes: Vec<HardState>,
    /// The term of a replica that recovery did not find after corruption. A later restart may still find it.
    pub(super) unseen_term: Term,
    /// The checksum of every block, from index 1.
    pub(super) sums: Vec<u32>,
    /// Segments below this number were released.
    pub(super) first_segment: u32,
    /// The stored unsure flag: a restart would know that data may be missing.
    pub(super) is_unsure: bool,
    /// The latest tombstone's LSN, and the block that it names.
    pub(super) tombstone: (Lsn, (Term, Index)),
    /// The checksums of the last deleted replica, whose acknowledgements may still be in flight.
    pub(super) deleted: Vec<u32>,
}

impl GroupState {
    /// Applies a journal item, or returns the invariant that it violates.
    pub(super) fn apply(&mut self, item: Item) -> Result<(), &'static str> {
        if let Item::Checkpoint { first_segment, .. } = item {
            self.first_segment = self.first_segment.max(first_segment);
        }
        match item {
            Item::Tombstone { lsn, is_repeated, removed_at, next_segment, .. } => {
                if !is_repeated || lsn > self.tombstone.0 {
                    if !self.sums.is_empty() {
                        self.deleted = std::mem::take(&mut self.sums);
                    }
                    (self.tombstone, self.first_segment) = ((lsn, removed_at), next_segment);
                }
            }
            Item::Block { index, sum, .. } => {
                let at = usize::try_from(index.0 - 1).expect("small logs");
                if at > self.sums.len() {
                    return Err("a stored block follows a gap");
                }
                self.sums.truncate(at);
                self.sums.push(sum);
            }
            Item::Hard { hard, is_unsure, .. } => {
                if hard.term < self.hard.term {
                    return Err("a durable term decreases");
                }
                let is_kept = hard.term > self.hard.term
                    || self.hard.vote.is_none()
                    || hard.vote == self.hard.vote;
                if !is_kept {
                    return Err("a durable vote is changed or withdrawn");
                }
                (self.hard, self.is_unsure) = (hard, is_unsure);
                self.remember(hard);
            }
            Item::Checkpoint { index, sum, restores: true, .. } => {
                // The snapshot replaces the earlier blocks, which are committed and no longer checked.
                let last = usize::try_from(index.0).expect("small logs");
                assert!(last > 0, "a snapshot has no last block");
                self.sums = vec![0; last];
                self.sums[last - 1] = sum;
            }
            Item::Checkpoint { index, sum, is_bare, .. } => {
                let through = usize::try_from(index.0).expect("small logs");
                if is_bare && through > self.sums.len() {
                    // The missing blocks are abandoned. `track_rebuild` accepts the later ones unchecked.
                    self.sums = vec![0; through];
                    self.sums[through - 1] = sum;
                }
                if through > self.sums.len() {
                    return Err("a checkpoint covers blocks that were never stored");
                }
            }
        }
        Ok(())
    }

    pub(super) fn remember(&mut self, hard: HardState) {
        // Every journal file repeats the vote.
        if hard.vote.is_some() && self.votes.last() != Some(&hard) {
            self.votes.push(hard);
        }
    }

    /// The state of a recovered replica. `was` is the disk's earlier state.
    pub(super) fn of(raft: &Raft, was: &Self) -> Self {
        let tail = raft.tail();
        let base = tail.base().index.0 as usize;
        let mut sums = was.sums[..base.min(was.sums.len())].to_vec();
        sums.resize(base, 0);
        // Below the tail, only the base's checksum is known.
        if let Some(last) = sums.last_mut().filter(|sum| **sum == 0) {
            *last = tail.base().sum;
        }
        let durable = tail.entries().filter(|(index, _)| *index <= raft.durable());
        sums.extend(durable.map(|(_, entry)| entry.sum));
        Self {
            hard: raft.hard_state(),
            votes: was.votes.clone(),
            unseen_term: was.unseen_term,
            sums,
            first_segment: was.first_segment,
            tombstone: was.tombstone,
            deleted: was.deleted.clone(),
            is_unsure: raft.possible_loss().is_any(),
        }
    }

    /// The state after corruption has lost the whole replica.
    pub(super) fn without_replica(&self) -> Self {
        Self {
            hard: HardState::default(),
            unseen_term: self.unseen_term.max(self.hard.term),
            sums: Vec::new(),
            ..self.clone()
        }
    }

    /// Whether the recovered replica matches this state.
    pub(super) fn is_found(&self, raft: Option<&Raft>) -> bool {
        let Some(raft) = raft else {
            return self.sums.is_empty();
        };
        let tail = raft.tail();
        let last = tail.last_index().0 as usize;
        last == self.sums.len()
            && (last == 0 || tail.last_sum() == self.sums[last - 1])
            && (raft.hard_state() == self.hard
                || self.hard.term == Term(0) && raft.term() <= self.unseen_term)
    }
}
