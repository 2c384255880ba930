//! The follower's side of log replication: AppendEntries and heartbeats (thesis 3.5; paper 5.3).

use super::timer::Timer;
use super::{
    Accepted, After, AppendRequest, Beat, BeatAck, ConfigurationEntry, Message, Outbox, Output,
    Raft, RoleState, conflict, message,
};
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos, NodeId, Term};
use crate::log::{Entry, HardState};

/// An accepted AppendEntries request whose blocks the caller has yet to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Appending {
    leader: NodeId,
    /// The number of new blocks.
    count: usize,
    prev_index: Index,
    commit: Index,
}

impl Raft {
    /// The first step of AppendEntries: checks the term and log consistency, and truncates on a conflict.
    ///
    /// Returns `None` if the request is rejected or has no new blocks; any reply is in `out`. Otherwise the
    /// caller copies the blocks after the first `skip`, and calls [`Raft::appended`] before any other method.
    /// If it can copy none, it may omit that call, and the blocks count as lost in transit.
    ///
    /// A truncation is not journaled separately: the first new block implies it. A crash before
    /// that block is durable restores the old suffix, as if the request had not arrived.
    pub fn append_entries(
        &mut self,
        now: Nanos,
        from: NodeId,
        request: &AppendRequest<'_>,
        out: &mut Outbox,
    ) -> Option<Accepted> {
        self.pass(now);
        if !self.admits_any(from, out) || !self.is_well_formed(request.is_plausible()) {
            return None;
        }
        if self.possible_loss().vote {
            return None; // This node may have forgotten a vote in a later term.
        }
        if request.term < self.hard.term {
            // Reply with the current term, so that a deposed leader steps down. Send no index: the sender may
            // lead this term by now, and would mistake the reply for a current rejection.
            let hint = conflict::Hint { index: Index(0), term: Term(0) };
            self.refuse_append(from, Index(0), hint, out);
            return None;
        }
        if !self.maybe_follow(from, request.term, out) {
            return None;
        }
        if !self.matches_at(request.prev_index, request.prev_term) {
            self.on_conflict(from, request, out);
            return None;
        }
        let accepted = self.maybe_accept(from, request, out);
        self.maybe_recover_log(out);
        accepted
    }

    /// Like [`Raft::append_entries`], for committed blocks fetched from another replica at the
    /// leader's direction. They must follow a block known to match the leader's log. They do not
    /// reset the election timer, because they do not show that the leader is alive.
    pub fn append_decided(
        &mut self,
        now: Nanos,
        request: &AppendRequest<'_>,
        out: &mut Outbox,
    ) -> Option<Accepted> {
        self.pass(now);
        if !self.is_well_formed(request.is_plausible()) {
            return None;
        }
        let leader = self.leader?;
        let is_known = request.prev_index <= self.known_index();
        let fits = is_known && self.matches_at(request.prev_index, request.prev_term);
        let follows = matches!(self.role, RoleState::Follower { .. });
        if !follows || request.term != self.hard.term || self.possible_loss().is_any() || !fits {
            return None;
        }
        self.maybe_accept(leader, request, out)
    }

    /// The second step of AppendEntries: appends the headers of the copied blocks, in order. There
    /// may be fewer than were accepted; the leader resends the rest.
    pub fn appended(&mut self, now: Nanos, entries: &[Entry], out: &mut Outbox) {
        self.appended_with(now, entries, &[], out);
    }

    /// Like [`Raft::appended`], with the configurations that the copied blocks hold.
    pub fn appended_with(
        &mut self,
        now: Nanos,
        entries: &[Entry],
        configurations: &[ConfigurationEntry],
        out: &mut Outbox,
    ) {
        self.pass(now);
        let RoleState::Follower { appending } = &mut self.role else {
            panic!("only a follower copies blocks");
        };
        let appending = appending.take().expect("append_entries() accepted blocks");
        assert!(entries.len() <= appending.count, "more blocks than were accepted");
        for entry in entries {
            assert!(entry.place.lsn <= out.lsn, "no block is in a future write batch");
            self.push(*entry);
        }
        for entry in configurations {
            self.history.push(entry.clone(), &self.tail);
        }
        self.verified = self.verified.max(self.tail.last_index());
        self.ack_append(appending.leader, self.tail.last_index(), appending.prev_index, out);
        self.maybe_commit_verified(appending.commit, out);
        self.maybe_recover_log(out);
    }

    /// Handles a heartbeat. The commit index advances only as far as the log is known to match the
    /// leader's, because later blocks may differ from those that the leader committed.
    pub fn on_beat(&mut self, now: Nanos, from: NodeId, beat: &Beat, out: &mut Outbox) -> BeatAck {
        self.pass(now);
        let plausible = message::is_plausible(beat.term, beat.commit.max(beat.durable));
        let followed = self.admits_any(from, out)
            && self.is_well_formed(plausible)
            && beat.term >= self.hard.term
            && !self.possible_loss().vote
            && self.maybe_follow(from, beat.term, out);
        if !followed {
            return BeatAck { term: self.hard.term, round: 0, durable: Index(0) };
        }
        if !bugs::is_on(Bug::HeartbeatOmitsCommit) {
            self.maybe_commit_verified(beat.commit, out);
        }
        // This reply is sent at once, so it acknowledges nothing until the term is durable. A crash
        // could otherwise erase the term, and leave this node free to support another leader.
        let durable = match self.hard_pending {
            Some(_) => Index(0),
            None => self.known_index().min(self.durable()),
        };
        BeatAck { term: self.hard.term, round: beat.round, durable }
    }

    /// Follows `from` as the leader of `term`. Returns false if that term already has another leader.
    pub(super) fn maybe_follow(&mut self, from: NodeId, term: Term, out: &mut Outbox) -> bool {
        assert!(term >= self.hard.term, "requests of older terms were rejected earlier");
        if term > self.hard.term {
            self.become_follower(HardState { term, vote: None }, Some(from), out);
        }
        match &self.role {
            RoleState::Leader(_) => return self.on_safety_violation(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                self.become_follower(self.hard, Some(from), out);
            }
            RoleState::Follower { .. } => {
                if self.leader.is_some_and(|leader| leader != from) {
                    return self.on_safety_violation();
                }
            }
        }
        self.leader = Some(from);
        self.heard_at = Some(self.now);
        self.loss = None;
        self.attempt_count = 0;
        (self.candidacy_count, self.candidate_due) = (0, Nanos(0));
        self.wait_for_leader();
        true
    }

    /// Records that the leader was alive at `at`, from a heartbeat that omitted this group.
    pub fn heard_leader(&mut self, at: Nanos) {
        if self.heard_at.is_some_and(|heard_at| heard_at < at) {
            self.heard_at = Some(at);
            self.timers.set(Timer::Election, at.after(self.election_timeout()));
        }
    }

    /// Counts a violation of Raft's safety properties, caused by a faulty disk or two nodes with one
    /// identity. Returns false. The sender gets no acknowledgement, so it cannot count this replica.
    fn on_safety_violation(&mut self) -> bool {
        self.faults.disagreement_count += 1;
        false
    }

    /// Restarts the election timer with new jitter.
    pub(super) fn wait_for_leader(&mut self) {
        self.jitter = self.random.next() as u32;
        self.timers.set(Timer::Election, self.now.after(self.election_timeout()));
    }

    /// The election timeout plus the current jitter.
    pub(super) fn election_timeout(&self) -> Nanos {
        let part = (u128::from(self.timeouts.spread.0) * u128::from(self.jitter)) >> 32;
        self.timeouts.election.after(Nanos(part as u64))
    }

    /// The AppendEntries consistency check. An index below the base is committed, so it matches although its
    /// term is no longer known. Treating it as a conflict would truncate committed blocks.
    fn matches_at(&self, prev_index: Index, prev_term: Term) -> bool {
        prev_index < self.tail.base().index && !bugs::is_on(Bug::CompactedIndexConflicts)
            || self.tail.term_at(prev_index) == Some(prev_term)
    }

    fn on_conflict(&mut self, from: NodeId, request: &AppendRequest<'_>, out: &mut Outbox) {
        if request.prev_index <= self.known_index() {
            self.on_safety_violation();
            return;
        }
        let (prev_index, prev_term) = (request.prev_index, request.prev_term);
        let hint = conflict::hint(&self.tail, self.commit, prev_index, prev_term);
        self.refuse_append(from, prev_index, hint, out);
    }

    /// Given a match at `prev_index`, skips the blocks already present and truncates any that
    /// conflict. Returns `None` if there is nothing to copy.
    fn maybe_accept(
        &mut self,
        from: NodeId,
        request: &AppendRequest<'_>,
        out: &mut Outbox,
    ) -> Option<Accepted> {
        let blocks = request.blocks;
        let here = |index, term| self.matches_at(index, term);
        let mut skip = blocks.iter().take_while(|block| here(block.index, block.term)).count();
        if bugs::is_on(Bug::MatchingSuffixTruncated) && request.prev_index >= self.commit {
            (skip, self.verified) = (0, request.prev_index);
        }
        let cut = blocks.get(skip).map(|block| block.index);
        if let Some(from_index) = cut.filter(|index| *index <= self.tail.last_index()) {
            // Truncate only at a block whose term differs, never because a request is short: it may
            // be a delayed one, and the blocks after it may have been acknowledged (thesis 3.5).
            if from_index <= self.known_index() {
                self.on_safety_violation();
                return None;
            }
            self.truncate(from_index, out);
        }
        let matched = Index(request.prev_index.0 + skip as u64);
        self.verified = self.verified.max(matched);
        assert!(
            self.verified <= self.tail.last_index().max(self.commit),
            "the verified index is within the log"
        );
        if skip == blocks.len() {
            self.ack_append(from, matched.max(self.commit), request.prev_index, out);
            self.maybe_commit_verified(request.commit, out);
            return None;
        }
        assert!(matched >= self.tail.base().index, "new blocks follow the last");
        assert!(matched == self.tail.last_index(), "new blocks follow the last");
        let RoleState::Follower { appending } = &mut self.role else {
            panic!("only a follower accepts blocks");
        };
        *appending = Some(Appending {
            leader: from,
            count: blocks.len() - skip,
            prev_index: request.prev_index,
            commit: request.commit,
        });
        Some(Accepted { skip })
    }

    /// Adopts the leader's commit index, as far as the logs are known to match.
    fn maybe_commit_verified(&mut self, leader_commit: Index, out: &mut Outbox) {
        let index = leader_commit.min(self.verified);
        if bugs::is_on(Bug::CommitIndexRegresses) && index > Index(0) {
            self.commit = index.min(self.commit);
        }
        if index > self.commit {
            self.advance_commit(index, out);
        }
    }

    pub(super) fn ack_append(&self, to: NodeId, index: Index, prev_index: Index, out: &mut Outbox) {
        assert!(index <= self.known_index(), "only matching blocks are acknowledged");
        let term = self.hard.term;
        let message =
            Message::AppendAck { term, matched: true, index, conflict_term: Term(0), prev_index };
        out.list.push(Output::Send {
            to,
            message,
            after: if bugs::is_on(Bug::AckBeforeSync) { After::Now } else { self.after(index) },
        });
    }

    pub(super) fn refuse_append(
        &self,
        to: NodeId,
        prev_index: Index,
        hint: conflict::Hint,
        out: &mut Outbox,
    ) {
        let message = Message::AppendAck {
            term: self.hard.term,
            matched: false,
            index: hint.index,
            conflict_term: hint.term,
            prev_index,
        };
        // A rejection acknowledges no blocks, so it waits only for the term to be durable.
        let after = self.hard_pending.map_or(After::Now, After::Stored);
        out.list.push(Output::Send { to, message, after });
    }
}
