//! Recovery of an unsure replica: one whose disk may have lost acknowledged state ([`PossibleLoss`]). It
//! asks every node in its scope for a report. With fixed voters these are the other voters;
//! otherwise see `scope.rs`.
//!
//! **Lost blocks.** The replica follows, but its vote could elect a leader without those blocks.
//!
//! - It recovers once a leader has discarded its old acknowledgements and reported a commit index
//!   of the leader's own term, and the local log matches durably through there (thesis 3.6.2).
//! - Without a leader, it votes once all have reported and the unsure are a minority. Every
//!   committed block is then on a sure voter, so the candidate's log must be as new as theirs, and
//!   its term above all reported.
//!
//! **Lost vote.** The replica may have voted in a later term, so it does not even follow. It
//! recovers once all have reported and those with lost votes are a minority: a leader's term is
//! stored on a quorum, and a candidate stores its term before it asks. The replica then votes for
//! itself in the highest reported term, without campaigning, so it cannot vote twice.
//!
//! **Two rounds.** Only the second round of reports counts. During the first, an acknowledgement
//! from before the loss can still commit a block together with a voter that has already reported.
//! Request numbers change with each start and each loss, so old replies are ignored.
//!
//! **Unsure majority.** No leader is elected until an operator accepts the loss. The newest log
//! then wins, once all have reported and none is filling a gap.

mod reports;

use std::collections::BTreeMap;

use super::scope::Scope;
use super::timer::Timer;
use super::{ConfigurationEntry, ConfigurationReport, Outbox, Output, Raft, RoleState, candidate};
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos, NodeId, Term};
use crate::log::{HardState, PossibleLoss, Tail};

/// Terms skipped after an accepted loss: more than a quorum can have forgotten.
pub const FORGOTTEN_TERM_COUNT: u64 = 1 << 20;

/// Added to the request number when the rounds restart. Even, and without a small multiple near
/// zero, so the result does not collide with the numbers of another start.
const RESTART_STRIDE: u64 = 0x9e37_79b9_7f4a_7c16;

/// A replica's term and log position, exchanged to recover a replica that may have lost data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Report {
    /// The request number, echoed in the reply.
    pub number: u64,
    /// The sender's durable term.
    pub term: Term,
    /// The last index of the sender's log.
    pub last_index: Index,
    /// The term of the sender's last block.
    pub last_term: Term,
    /// The sender's commit index.
    pub commit: Index,
    /// The state that the sender may have lost.
    pub possible_loss: PossibleLoss,
    /// Whether the sender leads.
    pub is_leader: bool,
    /// False for a request.
    pub is_reply: bool,
}

/// The recovery state of an unsure replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recovery {
    pub(super) possible_loss: PossibleLoss,
    /// The first round's request number. The second round uses the next.
    number: u64,
    /// The nodes that answered the first round, and whether each was unsure.
    pub(super) answered: BTreeMap<NodeId, bool>,
    /// The latest replies of the second round.
    pub(super) reports: BTreeMap<NodeId, Report>,
    pub(super) scope: Scope,
    /// A leader's term, and its commit index after it discarded this replica's acknowledgements.
    floor: Option<(Term, Index)>,
    /// An operator has accepted losing what only unsure replicas stored.
    is_loss_accepted: bool,
}

impl Recovery {
    /// The number of the current round. The second starts once all have answered the first.
    fn round(&self, me: NodeId) -> u64 {
        let is_over = self.scope.others(me).all(|node| self.answered.contains_key(&node));
        self.number + u64::from(is_over)
    }

    /// Discards all replies, including those in flight.
    pub(super) fn restart_rounds(&mut self) {
        self.number = self.number.wrapping_add(RESTART_STRIDE);
        self.answered.clear();
        self.reports.clear();
    }

    /// Restarts the rounds, and returns true, if the report changes which nodes must answer.
    fn update_scope(&mut self, node: NodeId, report: ConfigurationReport) -> bool {
        let has_changed = self.scope.update(node, report);
        if has_changed {
            self.restart_rounds();
        }
        has_changed
    }
}

impl Raft {
    /// Like [`Raft::new`], for an unsure replica. `number` must grow with every start and every
    /// loss.
    #[cfg(feature = "sim")]
    #[must_use]
    pub fn unsure(
        now: Nanos,
        config: crate::raft::Config,
        hard: HardState,
        tail: Tail,
        commit: Index,
        possible_loss: PossibleLoss,
        number: u64,
    ) -> Self {
        assert!(possible_loss.is_any(), "a replica without a loss starts with Raft::new");
        assert!(config.voters.len() > 1, "recovery needs another voter");
        let mut raft = Self::new(now, config, hard, tail, commit);
        raft.become_unsure(possible_loss, number);
        raft
    }

    pub(super) fn become_unsure(&mut self, possible_loss: PossibleLoss, number: u64) {
        self.recovery = Some(Box::new(Recovery {
            possible_loss,
            number: 2 * number,
            answered: BTreeMap::new(),
            reports: BTreeMap::new(),
            scope: Scope::new(self.history.committed(self.commit).clone()),
            floor: None,
            is_loss_accepted: false,
        }));
        self.update_own_scope();
        self.timers.set(Timer::Report, self.now);
    }

    /// Marks the replica unsure because a peer has evidence of a loss. `number` must grow with
    /// every start and every loss.
    pub fn suspect_loss(&mut self, now: Nanos, number: u64, out: &mut Outbox) {
        self.pass(now);
        if !matches!(self.role, RoleState::Follower { .. }) {
            self.become_follower(self.hard, None, out);
        }
        let possible_loss = PossibleLoss { holes: self.possible_loss().holes, ..PossibleLoss::ALL };
        self.become_unsure(possible_loss, number);
        out.list.push(Output::PossibleLoss(possible_loss));
    }

    /// The acknowledged state that this replica may have lost.
    #[must_use]
    pub fn possible_loss(&self) -> PossibleLoss {
        self.recovery.as_ref().map_or_else(PossibleLoss::default, |recovery| recovery.possible_loss)
    }

    /// Accepts losing what only unsure replicas stored. Has no effect if they are a minority.
    /// Returns whether this call changed anything.
    pub fn accept_loss(&mut self, out: &mut Outbox) -> bool {
        let Some(recovery) = &mut self.recovery else {
            return false;
        };
        let is_known = std::mem::replace(&mut recovery.is_loss_accepted, true);
        self.maybe_recover(out);
        let recovery = self.recovery.as_ref();
        !is_known && recovery.is_none_or(|recovery| recovery.is_loss_accepted)
    }

    /// Whether a majority is unsure, all have reported, and the loss is accepted.
    #[must_use]
    pub fn goes_on_with_loss(&self) -> bool {
        let recovery = self.recovery.as_ref();
        recovery.is_some_and(|recovery| recovery.is_loss_accepted && self.has_all_reports(recovery))
    }

    /// The replicas known to be unsure, including this one. Empty if this one is sure.
    pub fn unsure_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let me = self.recovery.as_ref().map(|_| self.config.me);
        let others = self.recovery.iter().flat_map(|recovery| {
            recovery.scope.others(self.config.me).filter(|node| match recovery.reports.get(node) {
                Some(report) => report.possible_loss.is_any(),
                None => recovery.answered.get(node) == Some(&true),
            })
        });
        others.chain(me)
    }

    /// Replaces the log with `tail` after a gap was filled; `is_whole` if no gap remains. Returns
    /// false, changing nothing, if the log has moved on or `tail` has a later term than this
    /// replica.
    pub fn restored(
        &mut self,
        mut tail: Tail,
        configurations: &[ConfigurationEntry],
        commit: Index,
        is_whole: bool,
        out: &mut Outbox,
    ) -> bool {
        let base = self.tail.base();
        if tail.base_at(base.index) == Some(base) {
            // Part of `tail` may have been compacted in the meantime.
            tail.release_through(base.index);
        }
        let is_shorter = tail.last_index() < self.tail.last_index();
        let continues = tail.base() == self.tail.base()
            && self.tail.entries().all(|(index, entry)| {
                tail.entry(index).is_some_and(|other| other.sum == entry.sum)
            });
        let is_old = tail.last_term() <= self.hard.term;
        if !matches!(self.role, RoleState::Follower { .. }) || is_shorter || !continues || !is_old {
            return false;
        }
        for entry in configurations {
            if entry.block.index > self.tail.last_index() {
                self.history.push(entry.clone(), &tail);
            }
        }
        self.tail = tail;
        assert!(self.durable() == self.tail.last_index(), "the fetched blocks are durable");
        if commit > self.commit {
            self.advance_commit(commit, out);
        }
        if is_whole {
            self.settle(out, |possible_loss| possible_loss.holes = false);
        }
        true
    }

    /// Truncates from `from`, because blocks fetched for a gap conflict there. Returns false,
    /// changing nothing, if the log has moved on or a leader is known.
    pub fn overrule(&mut self, from: Index, out: &mut Outbox) -> bool {
        let is_idle = matches!(self.role, RoleState::Follower { appending: None });
        if !self.possible_loss().holes
            || !is_idle
            || self.leader.is_some()
            || from <= self.known_index()
        {
            return false;
        }
        self.truncate(from, out);
        true
    }

    /// Abandons a gap whose last block was never committed, or whose loss is accepted. The log
    /// stays unsure if a quorum may have had the gap's first block. Returns false, changing
    /// nothing, until all have reported.
    pub fn gave_up(&mut self, out: &mut Outbox) -> bool {
        let Some(recovery) = &self.recovery else {
            return true;
        };
        let first = self.tail.last_index().next();
        let has_it =
            |report: &Report| report.last_index >= first || report.possible_loss.lacks_blocks();
        let is_lost = self.is_reported_quorum(recovery, has_it);
        let has_all = self.has_all_reports(recovery);
        if has_all {
            self.settle(out, |possible_loss| {
                possible_loss.holes = false;
                possible_loss.log |= is_lost;
            });
        }
        has_all
    }

    /// Abandons a gap because the blocks after it were discarded. The log's end is then unsure.
    pub fn let_go(&mut self, out: &mut Outbox) {
        if self.possible_loss().holes {
            self.settle(out, |possible_loss| {
                (possible_loss.log, possible_loss.holes) = (true, false)
            });
        }
    }

    fn maybe_recover(&mut self, out: &mut Outbox) {
        if self.update_own_scope() {
            self.request_reports(out);
        }
        // An unneeded acceptance must not carry over to a later loss.
        let are_sure = |recovery: &Recovery| {
            self.has_all_reports(recovery) && self.are_minority(recovery, PossibleLoss::is_any)
        };
        let is_over = self.recovery.as_deref().is_some_and(are_sure);
        if let Some(recovery) = &mut self.recovery {
            recovery.is_loss_accepted &= !is_over;
        }
        self.maybe_recover_vote(out);
        self.maybe_recover_log(out);
        self.maybe_recover_as_newest(out);
    }

    /// Discards the acknowledgements of a follower that has lost blocks.
    fn forget_match(&mut self, from: NodeId, report: &Report) {
        let is_here = self.tail.term_at(report.last_index) == Some(report.last_term);
        // Start below the last block: a probe needs a block to send.
        let (now, last) = (self.now, Index(self.tail.last_index().0.saturating_sub(1)));
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(from)
            && !(is_here && report.last_index >= progress.matched())
        {
            progress.forget(now, report.last_index.min(last));
        }
    }

    fn maybe_recover_vote(&mut self, out: &mut Outbox) {
        let Some(recovery) = &self.recovery else {
            return;
        };
        // A majority that lost blocks may have lost a configuration, and the scope may be wrong.
        let lacks_blocks = |node| match recovery.reports.get(&node) {
            Some(report) => report.possible_loss.lacks_blocks(),
            None => node == self.config.me && self.reported_possible_loss().lacks_blocks(),
        };
        let knows_scope = !recovery.scope.has_majority(lacks_blocks);
        let is_minority =
            knows_scope && self.are_minority(recovery, |possible_loss| possible_loss.vote);
        let may_recover = is_minority || recovery.is_loss_accepted;
        if !recovery.possible_loss.vote || !self.has_all_reports(recovery) || !may_recover {
            return;
        }
        let reports = recovery.reports.values();
        let highest = reports.map(|report| report.term).max();
        let mut term = highest.unwrap_or_default().max(self.hard.term);
        if !is_minority {
            term.0 += FORGOTTEN_TERM_COUNT;
        }
        let me = Some(self.config.me);
        self.settle(out, |possible_loss| possible_loss.vote = false);
        if term > self.hard.term || self.hard.vote.is_none() {
            self.become_follower(HardState { term, vote: me }, None, out);
        }
    }

    /// Ends log recovery once the log matches durably through the commit index that the leader reported.
    pub(super) fn maybe_recover_log(&mut self, out: &mut Outbox) {
        let Some(recovery) = &self.recovery else {
            return;
        };
        let Some((term, commit)) = recovery.floor else {
            return;
        };
        let is_verified = term == self.hard.term
            && self.tail.term_at(commit) == Some(term)
            && self.verified.min(self.durable()) >= commit;
        if recovery.possible_loss.lacks_blocks() && !recovery.possible_loss.vote && is_verified {
            self.settle(out, |possible_loss| {
                (possible_loss.log, possible_loss.holes) = (false, false)
            });
        }
    }

    /// Ends log recovery without a leader if the reports show that this log is complete.
    fn maybe_recover_as_newest(&mut self, out: &mut Outbox) {
        let Some(recovery) = &self.recovery else {
            return;
        };
        let possible_loss = recovery.possible_loss;
        // Without a loss this matters when every quorum needs this replica, as a small voter set
        // does during a change: it would refuse all older logs and never campaign itself.
        if possible_loss.log
            && !possible_loss.vote
            && !possible_loss.holes
            && self.is_complete(recovery, self.log_end())
        {
            self.settle(out, |possible_loss| possible_loss.log = false);
        }
    }

    /// Whether the loss is accepted, and no log can still grow by filling a gap.
    fn may_continue_with_loss(&self, recovery: &Recovery) -> bool {
        let mut reports = recovery.reports.values();
        let has_no_gap =
            !recovery.possible_loss.holes && reports.all(|report| !report.possible_loss.holes);
        recovery.is_loss_accepted && has_no_gap
    }

    fn settle(&mut self, out: &mut Outbox, change: impl FnOnce(&mut PossibleLoss)) {
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        change(&mut recovery.possible_loss);
        let possible_loss = recovery.possible_loss;
        if !possible_loss.is_any() {
            self.recovery = None;
            self.timers.stop(Timer::Report);
        }
        out.list.push(Output::PossibleLoss(possible_loss));
    }

    /// Whether recovery allows this vote. The usual election rules apply as well.
    pub(super) fn may_grant(&self, request: &candidate::VoteRequest) -> bool {
        let Some(recovery) = &self.recovery else {
            return true;
        };
        if recovery.possible_loss.vote {
            return false;
        }
        if bugs::is_on(Bug::UnsureReplicaVotes) {
            return true;
        }
        recovery.reports.values().all(|report| request.term > report.term)
            && self.is_complete(recovery, (request.last_term, request.last_index))
    }

    /// Whether the reports show that a log ending at `end` has every committed block, apart from
    /// an accepted loss.
    fn is_complete(&self, recovery: &Recovery, end: (Term, Index)) -> bool {
        let is_minority = self.are_minority(recovery, PossibleLoss::is_any);
        if !is_minority && !self.may_continue_with_loss(recovery) {
            return false;
        }
        self.has_all_reports(recovery)
            && recovery.reports.iter().all(|(node, report)| {
                let is_sure_voter =
                    !report.possible_loss.lacks_blocks() && recovery.scope.is_voter(*node);
                end >= (report.last_term, report.last_index) || is_minority && !is_sure_voter
            })
    }

    /// Whether this replica and the others whose [`PossibleLoss`] satisfies `is_such` are a minority.
    fn are_minority(&self, recovery: &Recovery, is_such: impl Fn(PossibleLoss) -> bool) -> bool {
        !self.is_reported_quorum(recovery, |report| is_such(report.possible_loss))
    }

    /// Whether this replica and those with a selected report are a majority.
    fn is_reported_quorum(&self, recovery: &Recovery, selects: impl Fn(&Report) -> bool) -> bool {
        recovery.scope.has_majority(|node| {
            node == self.config.me || recovery.reports.get(&node).is_some_and(&selects)
        })
    }

    fn has_all_reports(&self, recovery: &Recovery) -> bool {
        recovery.scope.others(self.config.me).all(|node| recovery.reports.contains_key(&node))
    }
}
