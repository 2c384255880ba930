//! Leader election: requesting and granting votes (thesis 3.4, 3.6.1, 4.2.3, 9.6; paper 5.2, 5.4.1).

use std::collections::{BTreeMap, btree_map};

use super::timer::Timer;
use super::{After, Loss, Message, Outbox, Output, Raft, RoleState, Timeouts, quorum};
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos, NodeId, Term};
use crate::log::HardState;

/// Limit on the doublings of the pause after a lost election.
const ATTEMPT_COUNT_MAX: u32 = 16;

/// Limit on the doublings of the wait for votes.
const CANDIDACY_COUNT_MAX: u32 = 16;

/// The longest wait for votes, before jitter, unless the election timeout is longer.
const VOTE_TIMEOUT_MAX: Nanos = Nanos::from_millis(3_000);

/// The replies in one election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Votes {
    pub(super) list: BTreeMap<NodeId, bool>,
    /// When the write of this node's own vote began; 0 in a pre-vote.
    pub(super) begun_at: Nanos,
    /// How long that write took; 0 until it is durable.
    pub(super) own_sync_time: Nanos,
}

/// The fields shared by vote and pre-vote requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoteRequest {
    pub(super) term: Term,
    pub(super) last_index: Index,
    pub(super) last_term: Term,
    pub(super) transfer: bool,
}

/// A vote reply without the voter's term.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoteReply {
    pub(super) pre: bool,
    pub(super) granted: bool,
    /// The term in the request.
    pub(super) term: Term,
}

impl Raft {
    /// The peer refused a reconnection, so its process is gone. If it was the leader, the remaining
    /// voters campaign at once, staggered by rank to avoid a split vote. Ranks rotate by group,
    /// which spreads the dead node's groups.
    pub fn on_peer_refused(&mut self, now: Nanos, peer: NodeId, out: &mut Outbox) {
        self.on_peer_failed(now, peer, Loss::Gone(peer), out);
    }

    /// Like [`Raft::on_peer_refused`], for a peer that has not answered a heartbeat sent to check on it.
    pub(crate) fn on_peer_silent(&mut self, now: Nanos, peer: NodeId, out: &mut Outbox) {
        let silence = now.since(self.heard_at.unwrap_or(now));
        self.on_peer_failed(now, peer, Loss::Silent(peer, silence), out);
    }

    fn on_peer_failed(&mut self, now: Nanos, peer: NodeId, loss: Loss, out: &mut Outbox) {
        self.pass(now);
        if self.leader != Some(peer) || self.is_leader() {
            return;
        }
        (self.leader, self.loss) = (None, Some(loss));
        self.heard_at = None; // Stop refusing votes on the old leader's behalf.
        if !self.may_campaign() {
            return;
        }
        let remaining = || self.electorate().filter(|voter| *voter != peer);
        let (count, me) = (remaining().count(), self.config.me);
        let position = remaining().position(|voter| voter == me).expect("this node is a voter");
        let rotation = self.config.group.0 as usize % count;
        let rank = (position + count - rotation) % count;
        if rank == 0 {
            self.become_pre_candidate(out);
        } else {
            let delay = Nanos(self.timeouts.rank_step().0 * rank as u64);
            self.timers.set(Timer::Election, self.now.after(delay));
        }
    }

    /// Delays an election that is due by a random time below `spread`.
    pub(crate) fn postpone_election(&mut self, now: Nanos, spread: Nanos) {
        if self.timers.is_due(Timer::Election, now) {
            self.timers.set(Timer::Election, now.after(self.random.below(spread)));
        }
    }

    /// Shortens the current wait of a leaderless replica to what it would be with the election timeout `election`.
    pub(crate) fn expedite_election(&mut self, now: Nanos, election: Nanos) {
        self.pass(now);
        let usual = self.timeouts;
        if self.leader.is_none() && election < usual.election {
            self.timeouts =
                Timeouts { election, spread: Timeouts::spread_of(election, usual.rtt), ..usual };
            self.shorten_leaderless_wait();
            self.timeouts = usual;
        }
    }

    pub(super) fn shorten_leaderless_wait(&mut self) {
        let span = match self.role {
            RoleState::Candidate(_) => self.vote_timeout(),
            _ => self.election_timeout(),
        };
        self.timers.expedite(Timer::Election, self.now.after(span));
    }

    pub(super) fn on_election_timeout(&mut self, out: &mut Outbox) {
        if !self.may_campaign() {
            if matches!(self.role, RoleState::Candidate(_)) {
                // A learner campaigns only on request; see `on_timeout_now`.
                self.role = RoleState::Follower { appending: None };
            }
            (self.leader, self.heard_at) = (None, None);
            self.wait_for_leader();
            return;
        }
        if self.now < self.candidate_due {
            return self.timers.set(Timer::Election, self.candidate_due);
        }
        if self.hard_pending.is_some() && self.hard.vote.is_some() {
            // The vote is not durable, so it has not been sent. A new term would restart that wait,
            // forever if the disk is slower than the election timeout.
            self.wait_for_leader();
            return;
        }
        if let (Some(leader), Some(heard_at)) = (self.leader, self.heard_at) {
            self.loss = Some(Loss::Silent(leader, self.now.since(heard_at)));
        }
        self.attempt_count = (self.attempt_count + 1).min(ATTEMPT_COUNT_MAX);
        self.become_pre_candidate(out);
    }

    /// Makes this replica campaign without a pre-vote, for comparison in the simulator. That is safe, but
    /// lets it depose a working leader.
    #[cfg(feature = "sim")]
    pub(crate) fn disable_pre_vote(&mut self) {
        self.skips_pre_vote = true;
    }

    /// Starts a pre-vote. An isolated node thus keeps its term, and does not depose the leader when
    /// it returns (thesis 9.6).
    fn become_pre_candidate(&mut self, out: &mut Outbox) {
        assert!(!self.is_leader(), "a leader steps down first");
        assert!(self.recovery.is_none(), "an unsure replica does not campaign");
        #[cfg(feature = "sim")]
        if self.skips_pre_vote {
            return self.become_candidate(false, out);
        }
        self.leader = None;
        self.heard_at = None;
        let mut votes = Votes::default();
        votes.list.insert(self.config.me, true);
        self.role = RoleState::PreCandidate(votes);
        self.wait_for_leader();
        let term = Term(self.hard.term.0 + 1);
        self.request_votes(true, VoteRequest { transfer: false, ..self.request(term) }, out);
        self.conclude(out);
    }

    /// Starts a new term and votes for itself (thesis 3.4). That vote counts only once it is durable.
    pub(super) fn become_candidate(&mut self, transfer: bool, out: &mut Outbox) {
        assert!(!self.is_leader(), "a leader does not campaign");
        let term = Term(self.hard.term.0 + 1);
        self.persist(HardState { term, vote: Some(self.config.me) }, out);
        self.verified = Index(0);
        self.leader = None;
        self.heard_at = None;
        self.role = RoleState::Candidate(Votes { begun_at: self.now, ..Votes::default() });
        self.candidacy_count = (self.candidacy_count + 1).min(CANDIDACY_COUNT_MAX);
        self.wait_for_votes();
        out.list.push(Output::SteppedDown { term, leader: None });
        self.request_votes(false, VoteRequest { transfer, ..self.request(term) }, out);
    }

    fn wait_for_votes(&mut self) {
        self.wait_for_leader();
        self.timers.set(Timer::Election, self.now.after(self.vote_timeout()));
    }

    /// How long a candidate waits for votes. Voters sync before they reply, which can outlast the
    /// election timeout, so the wait doubles with each candidacy and is at least twice the local
    /// sync time. Jitter is added after the cap, or rivals would keep retrying in step.
    pub(super) fn vote_timeout(&self) -> Nanos {
        let own_sync_time = match &self.role {
            RoleState::Candidate(votes) => votes.own_sync_time,
            _ => Nanos(0),
        };
        let timeout = self.election_timeout();
        let doubled = Nanos(timeout.0 << self.candidacy_count.saturating_sub(1));
        let random = timeout.since(self.timeouts.election);
        let wanted = doubled.max(Nanos(2 * own_sync_time.0).after(random));
        wanted.min(VOTE_TIMEOUT_MAX.after(random)).max(timeout)
    }

    pub(super) fn maybe_count_own_vote(&mut self, out: &mut Outbox) {
        let me = self.config.me;
        if let RoleState::Candidate(votes) = &mut self.role
            && self.hard_pending.is_none()
            && !votes.list.contains_key(&me)
        {
            votes.list.insert(me, true);
            votes.own_sync_time = self.now.since(votes.begun_at);
            // The vote requests were held until now, so restart the timer.
            self.wait_for_votes();
            self.conclude(out);
        }
    }

    /// Restarts the election timer when a granted vote is sent, to give the candidate time to win.
    pub(super) fn on_vote_stored(&mut self) {
        let is_others = self.hard.vote.is_some_and(|vote| vote != self.config.me);
        if self.leader.is_none() && is_others {
            self.wait_for_leader();
        }
    }

    pub(super) fn on_pre_vote_request(
        &mut self,
        from: NodeId,
        request: VoteRequest,
        out: &mut Outbox,
    ) {
        // A pre-vote changes no state. If it reset the timer, a node that cannot win could keep
        // delaying one that can.
        let granted = request.term > self.hard.term
            && self.is_up_to_date(&request)
            && self.may_grant(&request)
            && !self.has_live_leader(from);
        if granted && bugs::is_on(Bug::PreVoteResetsTimer) {
            self.wait_for_leader();
        }
        self.reply_vote(from, VoteReply { pre: true, granted, term: request.term }, out);
    }

    pub(super) fn on_vote_request(&mut self, from: NodeId, request: VoteRequest, out: &mut Outbox) {
        let up_to_date = self.is_up_to_date(&request) && self.may_grant(&request);
        let has_leader = !request.transfer && self.has_live_leader(from);
        if request.term > self.hard.term && !has_leader {
            // Adopt the term even if the vote is refused. Otherwise a candidate with a higher term
            // than all others could neither win nor accept their leader.
            let vote = (up_to_date || bugs::is_on(Bug::RefusedVoteStored)).then_some(from);
            self.become_follower(HardState { term: request.term, vote }, None, out);
        } else if request.term == self.hard.term
            && self.hard.vote.is_none()
            && self.leader.is_none()
            && up_to_date
        {
            let hard = HardState { term: request.term, vote: Some(from) };
            self.become_follower(hard, None, out);
        }
        // A repeated request gets the same reply.
        let granted = request.term == self.hard.term && self.hard.vote == Some(from);
        self.reply_vote(from, VoteReply { pre: false, granted, term: request.term }, out);
    }

    pub(super) fn on_vote_reply(&mut self, from: NodeId, reply: VoteReply, out: &mut Outbox) {
        let next_term = Term(self.hard.term.0 + 1);
        let votes = match &mut self.role {
            RoleState::PreCandidate(votes) if reply.pre && reply.term == next_term => votes,
            RoleState::Candidate(votes)
                if !reply.pre
                    && (reply.term == self.hard.term || bugs::is_on(Bug::StaleVoteCounted)) =>
            {
                votes
            }
            _ => return, // A stale reply. Counting it could elect two leaders.
        };
        // Only a voter's first reply counts; later ones are duplicates.
        if let btree_map::Entry::Vacant(vote) = votes.list.entry(from) {
            vote.insert(reply.granted);
            self.conclude(out);
        }
    }

    fn conclude(&mut self, out: &mut Outbox) {
        let me = self.config.me;
        let (RoleState::PreCandidate(votes) | RoleState::Candidate(votes)) = &self.role else {
            panic!("an election is running");
        };
        let own = votes.list.get(&me);
        match self.membership().outcome(|node| votes.list.get(&node).copied()) {
            quorum::Outcome::Won if own.is_none() => {}
            quorum::Outcome::Won if matches!(self.role, RoleState::Candidate(_)) => {
                self.become_leader(out);
            }
            quorum::Outcome::Won => self.become_candidate(false, out),
            quorum::Outcome::Lost => self.on_election_lost(out),
            quorum::Outcome::Open => {}
        }
    }

    /// Backs off exponentially, with jitter, after a lost election.
    fn on_election_lost(&mut self, out: &mut Outbox) {
        self.become_follower(self.hard, None, out);
        if bugs::is_on(Bug::VoteClearedOnDefeat) {
            self.hard.vote = None;
        }
        let doubled = self.timeouts.rank_step().0 << self.attempt_count;
        let pause = Nanos(doubled.min(self.timeouts.election.0));
        let rivals = Nanos(pause.0 * self.electorate().count() as u64);
        let spread = self.random.below(rivals.min(self.timeouts.spread));
        self.timers.set(Timer::Election, self.now.after(pause).after(spread));
    }

    /// Whether to refuse votes because this node leads, or heard its leader recently
    /// (thesis 4.2.3). A request from the leader itself shows that it has stepped down.
    fn has_live_leader(&self, from: NodeId) -> bool {
        if self.is_leader() {
            return true;
        }
        let fresh = |heard_at: Nanos| heard_at.after(self.timeouts.patience) > self.now;
        self.leader.is_some_and(|leader| leader != from) && self.heard_at.is_some_and(fresh)
    }

    /// The election restriction (thesis 3.6.1): whether the candidate's log is at least as up to date as this
    /// one. Term and index are compared as a pair; otherwise two nodes could each refuse the other.
    fn is_up_to_date(&self, request: &VoteRequest) -> bool {
        let removed_at = self.removed_at.map(|block| (block.term, block.index));
        let ours = self.log_end().max(removed_at.unwrap_or_default());
        if bugs::is_on(Bug::TermAndIndexComparedApart) {
            return request.last_term >= ours.0 && request.last_index >= ours.1;
        }
        bugs::is_on(Bug::VoteWithoutLogCheck) || (request.last_term, request.last_index) >= ours
    }

    fn request(&self, term: Term) -> VoteRequest {
        let (last_index, last_term) = (self.tail.last_index(), self.tail.last_term());
        VoteRequest { term, last_index, last_term, transfer: false }
    }

    fn request_votes(&self, pre: bool, request: VoteRequest, out: &mut Outbox) {
        let VoteRequest { term, last_index, last_term, transfer } = request;
        // Requests wait until the candidate's own vote is durable.
        let after = match self.hard_pending {
            Some(lsn) if !pre => After::Stored(lsn),
            _ => After::Now,
        };
        let message = Message::VoteRequest { pre, transfer, term, last_index, last_term };
        for to in self.electorate().filter(|voter| *voter != self.config.me) {
            out.list.push(Output::Send { to, message, after });
        }
    }

    fn reply_vote(&self, to: NodeId, reply: VoteReply, out: &mut Outbox) {
        let VoteReply { pre, granted, term } = reply;
        assert!(pre || !granted || self.hard.vote == Some(to), "a term has at most one vote");
        let message = Message::VoteReply { pre, granted, term, voter_term: self.hard.term };
        let waits = self.hard_pending.filter(|_| !bugs::is_on(Bug::VoteSentBeforeSync));
        let after = waits.map_or(After::Now, After::Stored);
        out.list.push(Output::Send { to, message, after });
    }

    /// The nodes of both voter sets, in ascending order.
    fn electorate(&self) -> impl Iterator<Item = NodeId> + '_ {
        let members = self.configuration().members().iter().copied();
        members.filter(|node| self.configuration().is_voter(*node))
    }
}
