//! Linearizable reads by ReadIndex (thesis 6.4): a round of heartbeats confirms that this node still leads.
//!
//! All reads of a turn share one round. A process never reuses a round number, and a restarted node
//! can only lead a higher term, so each reply identifies its round. The caller's read id would not
//! do: a retried read could be confirmed by a reply to its earlier attempt.

use std::collections::VecDeque;

use super::{Outbox, Output, Raft, RoleState};
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos};
use crate::limits::READ_PENDING_MAX;

/// Reads that share a round.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Batch {
    round: u64,
    /// The commit index when the round began. It covers every write acknowledged before then.
    index: Index,
    ids: Vec<u64>,
}

/// The pending reads of one leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reads {
    /// The ids of reads that wait for the next round.
    waiting: Vec<u64>,
    /// Rounds that no quorum has acknowledged yet, oldest first. Rounds increase; indexes never decrease.
    batches: VecDeque<Batch>,
    /// The total number of reads in `waiting` and `batches`.
    count: usize,
}

impl Reads {
    /// Queues a read for the next round. Returns false if too many are pending.
    fn maybe_wait(&mut self, id: u64) -> bool {
        if self.count == READ_PENDING_MAX {
            return false;
        }
        self.count += 1;
        self.waiting.push(id);
        true
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Moves all waiting reads into `round`. The heartbeats must be sent *after* this: a reply to
    /// an earlier one could predate a newer leader's first commit.
    pub(super) fn begin(&mut self, round: u64, index: Index) {
        assert!(self.is_waiting(), "a round has a read");
        if let Some(last) = self.batches.back() {
            let is_fresh = round > last.round || bugs::is_on(Bug::ReadRoundReused);
            assert!(is_fresh, "a round's number is used once");
            assert!(index >= last.index, "the commit index never goes down");
        }
        let ids = std::mem::take(&mut self.waiting);
        self.batches.push_back(Batch { round, index, ids });
    }

    /// Removes the oldest batch, if a quorum's acknowledgement of `round` confirms it.
    pub(super) fn take_ready(&mut self, round: u64) -> Option<(Index, Vec<u64>)> {
        if self.batches.front()?.round > round {
            return None;
        }
        let batch = self.batches.pop_front()?;
        self.count -= batch.ids.len();
        Some((batch.index, batch.ids))
    }

    /// Removes all pending reads, when the leader steps down.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = u64> + use<> {
        let Self { waiting, batches, .. } = std::mem::take(self);
        batches.into_iter().flat_map(|batch| batch.ids).chain(waiting)
    }

    pub(super) fn assert_valid(&self) {
        let batched: usize = self.batches.iter().map(|batch| batch.ids.len()).sum();
        assert!(batched + self.waiting.len() == self.count, "every pending read is counted once");
        assert!(self.count <= READ_PENDING_MAX, "pending reads are bounded");
    }
}

impl Raft {
    /// Starts a linearizable read, which joins the next ReadIndex round. It produces exactly one
    /// [`Output::ReadReady`] or [`Output::ReadFailed`].
    pub fn read(&mut self, now: Nanos, id: u64, out: &mut Outbox) {
        self.pass(now);
        let taken = match &mut self.role {
            RoleState::Leader(leader) => leader.reads.maybe_wait(id),
            _ => false,
        };
        if !taken {
            out.list.push(Output::ReadFailed { id });
        }
    }

    /// Starts one round for all waiting reads, once a block of this term has committed. Until then
    /// the commit index may be behind writes that an earlier leader acknowledged (thesis 6.4).
    pub(super) fn maybe_begin_round(&mut self, out: &mut Outbox) {
        let knows_commit = self.has_committed_own_term() || bugs::is_on(Bug::ReadBeforeOwnCommit);
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        if !knows_commit || !leader.reads.is_waiting() {
            return;
        }
        if self.round == 0 || !bugs::is_on(Bug::ReadRoundReused) {
            self.round += 1;
        }
        leader.reads.begin(self.round, self.commit);
        out.list.push(Output::BeatNow);
        self.serve_reads(out); // A sole voter is its own quorum.
    }

    pub(super) fn serve_reads(&mut self, out: &mut Outbox) {
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let members = self.history.latest().configuration.membership(self.config.me);
        let round = leader.reached_round(members, self.round);
        while let Some((index, ids)) = leader.reads.take_ready(round) {
            assert!(index <= self.commit, "the commit index never goes down");
            out.list.extend(ids.into_iter().map(|id| Output::ReadReady { id, index }));
        }
    }

    pub(super) fn fail_reads(&mut self, out: &mut Outbox) {
        if let RoleState::Leader(leader) = &mut self.role {
            let index = self.commit;
            let end = |id| match bugs::is_on(Bug::ReadSurvivesStepDown) {
                true => Output::ReadReady { id, index },
                false => Output::ReadFailed { id },
            };
            out.list.extend(leader.reads.take_all().map(end));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_round_confirms_earlier_ones() {
        let mut reads = Reads::default();
        assert!(reads.maybe_wait(7) && reads.maybe_wait(7));
        reads.begin(1, Index(4));
        assert!(reads.maybe_wait(9));
        reads.begin(2, Index(6));
        assert_eq!(reads.take_ready(0), None);
        assert_eq!(reads.take_ready(2), Some((Index(4), vec![7, 7])));
        assert_eq!(reads.take_ready(2), Some((Index(6), vec![9])));
        assert_eq!(reads.take_ready(2), None);
        reads.assert_valid();
    }

    #[test]
    fn too_many_reads_are_refused_until_some_end() {
        let mut reads = Reads::default();
        assert!((0..READ_PENDING_MAX as u64).all(|id| reads.maybe_wait(id)));
        assert!(!reads.maybe_wait(0));
        assert_eq!(reads.take_all().count(), READ_PENDING_MAX);
        assert!(reads.maybe_wait(0));
        reads.assert_valid();
    }
}
