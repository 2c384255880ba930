//! Raft consensus for one group: leader election, log replication and commitment.
//!
//! This module does no I/O and reads no clock. Its host, the shard, passes in messages and the
//! time, and performs the actions that Raft adds to an [`Outbox`].
//!
//! A *block* is a Raft log entry. Raft sees only its header: index, term, size and journal position. The
//! *tail* holds the headers in memory, and its *base* is the last compacted block. A *turn* is one iteration
//! of the shard's event loop. A replica is *unsure* if its disk may have lost acknowledged state.
//!
//! "Thesis" citations refer to Diego Ongaro's dissertation, *Consensus: Bridging Theory and Practice*, and
//! "paper" citations to the extended version of *In Search of an Understandable Consensus Algorithm*.
//!
//! ```text
//!               election timeout            pre-vote won            election won
//!   follower ─────────────────────▶ pre-candidate ──────────▶ candidate ───────────▶ leader
//!      ▲  ▲                             │  │                     │  │                   │
//!      │  └──── a leader of this term ──┴──│─────────────────────┘  │     no quorum     │
//!      └──── higher term, or election lost ┴────────────────────────┴── or higher term ─┘
//! ```
//!
//! **Durability** (thesis 3.8). The term and vote must be durable before a vote or acknowledgement in that
//! term is sent, and blocks before they are acknowledged. All are written to the journal's *open write
//! batch*, which is identified by its LSN. A message that must wait for a batch carries [`After::Stored`].

mod bootstrap;
mod candidate;
mod change;
mod configuration;
mod conflict;
#[cfg(feature = "sim")]
pub mod essence;
mod follower;
pub mod invariants;
mod leader;
mod links;
mod loss;
mod membership;
mod message;
mod progress;
pub mod quorum;
mod read;
mod scope;
mod senders;
mod snapshot;
mod timer;
mod transfer;
mod unsure;

pub use change::{ChangeRefusal, StoredReplica};
pub use configuration::{Configuration, ConfigurationEntry, InvalidConfiguration};
pub(crate) use links::Links;
pub use loss::Loss;
pub(crate) use membership::Membership;
pub use message::{
    Accepted, After, AppendRequest, Beat, BeatAck, BlockId, Bounds, Config, Faults, Message,
    Outbox, Output, ProposeRefusal, TransferRefusal,
};
pub use progress::{Progress, State as ProgressState};
pub use scope::ConfigurationReport;
pub use timer::Timeouts;
pub use unsure::{FORGOTTEN_TERM_COUNT, Report};

use candidate::{VoteReply, VoteRequest, Votes};
use configuration::History;
use follower::Appending;
use leader::{AppendReply, Leader};
use snapshot::Installing;
use timer::{Random, Timer, Timers};
use unsure::Recovery;

use crate::bugs::{self, Bug};
use crate::id::{GroupId, Index, Lsn, Nanos, NodeId, Term};
use crate::log::{Entry, HardState, Place, Tail};

/// A node's role in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a pre-vote, to learn whether it could win an election (thesis 9.6).
    PreCandidate,
    /// Requests votes (thesis 3.4).
    Candidate,
    /// Accepts proposals and replicates them (thesis 3.5).
    Leader,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum RoleState {
    Follower { appending: Option<Appending> },
    PreCandidate(Votes),
    Candidate(Votes),
    Leader(Box<Leader>),
}

/// The parts of [`Config`] that never change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Settings {
    group: GroupId,
    me: NodeId,
    bounds: Bounds,
}

/// The Raft state of one replica of a group.
// The fields keep their order: those that replication uses come first, and share few cache lines.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[repr(C)]
pub struct Raft {
    role: RoleState,
    /// The latest time seen. Monotonic.
    now: Nanos,
    /// The paper's `currentTerm` and `votedFor`. May not be durable yet.
    hard: HardState,
    /// The write batch that holds `hard`, until it is durable.
    hard_pending: Option<Lsn>,
    /// The log's headers. Invariants: base <= commit <= last, and last term <= `hard.term`.
    tail: Tail,
    /// The journal is known to be durable below this LSN.
    durable: Lsn,
    /// A snapshot whose checkpoint is not yet durable.
    installing: Option<Installing>,
    /// The commit index. Monotonic.
    commit: Index,
    /// The highest index known to match the current leader's log. The leader's commit index is
    /// trusted only up to here. May be below `commit`; see [`Raft::known_index`].
    verified: Index,
    /// The current leader, if known. May be this node.
    leader: Option<NodeId>,
    /// Present while the replica may have lost acknowledged state; see `unsure.rs`. It then never campaigns.
    recovery: Option<Box<Recovery>>,
    config: Settings,
    faults: Faults,
    timeouts: Timeouts,
    /// When the leader was last heard. `None` unless this node follows a known leader.
    heard_at: Option<Nanos>,
    /// Why the previous leader was lost. Cleared when a leader is heard.
    loss: Option<Loss>,
    /// Election jitter, as a fraction of 2^32.
    jitter: u32,
    /// Election timeouts since a leader was last heard. Sets the backoff after a lost election.
    attempt_count: u32,
    /// Candidacies since a leader was last heard, including the current one.
    candidacy_count: u32,
    /// No election starts before this time, by which the candidate that has this vote can have announced its win.
    candidate_due: Nanos,
    random: Random,
    timers: Timers,
    history: History,
    /// See [`StoredReplica::removed_at`].
    removed_at: Option<BlockId>,
    /// The highest index that was ever durable. Used only by an injected bug.
    #[cfg(feature = "bugs")]
    durable_once: Index,
    /// See [`Raft::disable_pre_vote`].
    #[cfg(feature = "sim")]
    skips_pre_vote: bool,
    /// The latest ReadIndex round. Never reset; see `read.rs`.
    round: u64,
}

impl Raft {
    /// Like [`Raft::open`], for a log without a configuration block.
    #[cfg(feature = "sim")]
    #[must_use]
    pub fn new(now: Nanos, config: Config, hard: HardState, tail: Tail, commit: Index) -> Self {
        config.assert_valid();
        let founders = Configuration::new(&config.voters, &[], &[]).expect("checked above");
        let history = History::new(ConfigurationEntry::founding(founders));
        Self::start(now, &config, history, hard, tail, commit)
    }

    fn start(
        now: Nanos,
        config: &Config,
        history: History,
        hard: HardState,
        tail: Tail,
        commit: Index,
    ) -> Self {
        assert!(hard.term >= tail.last_term(), "a term is journaled before its blocks");
        assert!(
            (tail.base().index..=tail.last_index()).contains(&commit),
            "the commit index is within the log"
        );
        // A relocated block may be stored after its successors.
        let indexes = tail.base().index.0 + 1..=tail.last_index().0;
        let places = indexes.filter_map(|index| tail.entry(Index(index)));
        let last_place = places.map(|entry| entry.place.lsn).max();
        let random = Random::new(config.seed ^ config.me.0 ^ (u64::from(config.group.0) << 32));
        let mut raft = Self {
            timeouts: Timeouts::DEFAULT,
            now,
            random,
            timers: Timers::default(),
            hard,
            hard_pending: None,
            durable: last_place.map_or(Lsn(0), |lsn| Lsn(lsn.0 + 1)),
            #[cfg(feature = "bugs")]
            durable_once: Index(0),
            installing: None,
            commit,
            tail,
            verified: Index(0),
            leader: None,
            heard_at: None,
            loss: None,
            #[cfg(feature = "sim")]
            skips_pre_vote: false,
            jitter: 0,
            attempt_count: 0,
            candidacy_count: 0,
            candidate_due: Nanos(0),
            round: 0,
            faults: Faults::default(),
            recovery: None,
            role: RoleState::Follower { appending: None },
            config: Settings { group: config.group, me: config.me, bounds: config.bounds },
            history,
            removed_at: None,
        };
        raft.wait_for_leader();
        if raft.membership().is_quorum_with_me(|_| false) {
            raft.timers.set(Timer::Election, now); // A sole voter need not wait.
        }
        raft
    }

    /// Applies the term rules (thesis 3.3) to a peer's message, then dispatches it.
    pub fn step(&mut self, now: Nanos, from: NodeId, message: Message, out: &mut Outbox) {
        self.pass(now);
        if let Message::StateReport(report) = message {
            return self.receive_report(from, report, None, out);
        }
        if !self.admits_message(from, &message, out) || !self.is_well_formed(message.is_plausible())
        {
            return;
        }
        if let Some(term) = message.reached_term()
            && term > self.hard.term
            && !(bugs::is_on(Bug::PreVoteTermIgnored)
                && matches!(message, Message::VoteReply { pre: true, .. }))
        {
            // Step down on a higher term. Vote requests have their own rule, in `candidate.rs`.
            self.become_follower(HardState { term, vote: None }, None, out);
        }
        match message {
            Message::VoteRequest { pre: true, term, last_index, last_term, .. } => {
                let request = VoteRequest { term, last_index, last_term, transfer: false };
                self.on_pre_vote_request(from, request, out);
            }
            Message::VoteRequest { pre: false, transfer, term, last_index, last_term } => {
                let request = VoteRequest { term, last_index, last_term, transfer };
                self.on_vote_request(from, request, out);
            }
            Message::VoteReply { pre, granted, term, .. } => {
                self.on_vote_reply(from, VoteReply { pre, granted, term }, out);
            }
            Message::AppendAck { term, matched, index, conflict_term, prev_index } => {
                let reply = AppendReply { matched, index, conflict_term, prev_index };
                // A reply from an older term may refer to blocks that have since been truncated.
                if term == self.hard.term || bugs::is_on(Bug::StaleReplyCounted) {
                    self.on_append_ack(from, reply, out);
                }
            }
            Message::TimeoutNow { term } => {
                if term == self.hard.term {
                    self.on_timeout_now(from, out);
                }
            }
            Message::StateReport(_) => unreachable!("reports are handled above"),
        }
    }

    /// Fires due timers. Call it after all pending input, so that a node that was paused does not
    /// time out on peers whose messages are waiting.
    pub fn tick(&mut self, now: Nanos, out: &mut Outbox) {
        self.pass(now);
        if self.timers.is_due(Timer::Report, self.now) {
            self.on_report_timeout(out);
        }
        if matches!(self.role, RoleState::Leader(_)) {
            self.tick_leader(out);
        } else if self.timers.is_due(Timer::Election, self.now) {
            self.on_election_timeout(out);
        }
    }

    /// When [`Raft::tick`] must next be called. `u64::MAX` if no timer is running.
    #[must_use]
    pub fn deadline(&self) -> Nanos {
        let silence = match &self.role {
            RoleState::Leader(leader) => self.quorum_deadline(leader),
            _ => self.timers.deadline(Timer::Election),
        };
        silence.map_or(self.busy_deadline(), |due| due.min(self.busy_deadline()))
    }

    /// Like [`Raft::deadline`], when the quorum or the leader is known to be alive.
    #[must_use]
    pub fn busy_deadline(&self) -> Nanos {
        let deadline = match &self.role {
            RoleState::Leader(leader) => {
                let resend = leader.resend_deadline(&self.timeouts);
                resend.into_iter().chain(self.timers.next()).min()
            }
            _ => self.timers.deadline(Timer::Report),
        };
        deadline.unwrap_or(Nanos(u64::MAX))
    }

    /// Whether [`Raft::stored`] may have an effect beyond [`Raft::passed_over`]. For ordinary blocks it
    /// has none unless a commit waits for this disk: a follower's acknowledgement is already queued.
    pub(crate) fn needs_stored(&self) -> bool {
        let durable = self.durable();
        let waits = || match &self.role {
            RoleState::Leader(leader) => leader.would_commit(self) > self.commit,
            _ => self.recovery.is_some(),
        };
        self.hard_pending.is_some()
            || self.installing.is_some()
            || durable < self.last() && (durable < self.commit || waits())
    }

    /// Like [`Raft::stored`], but only records the LSN. For a group with no write in flight.
    pub fn passed_over(&mut self, durable: Lsn) {
        self.durable = self.durable.max(durable);
    }

    /// Reports that the journal is durable below `durable`. Call it before sending the messages
    /// that waited for this, so that Raft is up to date when their replies arrive.
    pub fn stored(&mut self, now: Nanos, durable: Lsn, out: &mut Outbox) {
        self.pass(now);
        self.durable = self.durable.max(durable);
        #[cfg(feature = "bugs")]
        {
            self.durable_once = self.durable_once.max(self.durable());
        }
        let stored = self.hard_pending.take_if(|lsn| *lsn < self.durable);
        self.installing.take_if(|installing| installing.lsn < self.durable);
        match self.role {
            RoleState::Candidate(_) => self.maybe_count_own_vote(out),
            RoleState::Leader(_) => self.maybe_commit(out),
            RoleState::Follower { .. } => {
                if stored.is_some() {
                    self.on_vote_stored();
                }
                self.maybe_recover_log(out);
            }
            RoleState::PreCandidate(_) => {}
        }
    }

    /// Compacts the tail, now that the blocks through `through` are durable in segments. The last
    /// [`Bounds::tail_keep_count`] headers are kept, although their journal space may be reused.
    pub fn released(&mut self, through: Index) {
        assert!(through <= self.commit, "only committed blocks reach a segment");
        let keep_from =
            Index(self.tail.last_index().0.saturating_sub(self.config.bounds.tail_keep_count));
        let through = through.min(keep_from);
        if through > self.tail.base().index {
            self.tail.release_through(through);
            self.history.release_through(through);
        }
    }

    pub(crate) fn set_tail_keep_count(&mut self, count: u64) {
        self.config.bounds.tail_keep_count = count;
    }

    /// Records that the block at `index` was durably relocated to `place`.
    pub fn carried(&mut self, index: Index, place: Place) {
        assert!(place.lsn < self.durable, "the relocated block is durable");
        self.tail.set_place(index, place);
    }

    /// Applies new timeouts. A follower's election timer is recomputed; without a leader it can
    /// only be shortened.
    pub fn set_timeouts(&mut self, timeouts: Timeouts) {
        timeouts.assert_valid();
        self.timeouts = timeouts;
        if let Some(heard_at) = self.heard_at {
            self.timers.set(Timer::Election, heard_at.after(self.election_timeout()));
        } else {
            self.shorten_leaderless_wait();
        }
        self.timers.expedite(Timer::Report, self.now.after(timeouts.election));
    }

    /// Sets the measured round-trip time to a peer. Only a leader uses it.
    pub fn set_round_trip(&mut self, peer: NodeId, round_trip: Nanos) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.set_round_trip(round_trip);
        }
    }

    /// Call it after a vote request. If the candidate has got the vote, it gets time for this round trip.
    pub(crate) fn await_candidate(&mut self, candidate: NodeId, round_trip: Nanos) {
        if self.leader.is_none() && self.hard.vote == Some(candidate) {
            self.candidate_due = self.now.after(Nanos(timer::ROUND_TRIPS_PER_WAIT * round_trip.0));
        }
    }

    /// The current role.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.role {
            RoleState::Follower { .. } => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// True when leading.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, RoleState::Leader(_))
    }

    #[cfg(feature = "sim")]
    pub(crate) fn group(&self) -> GroupId {
        self.config.group
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard.term
    }

    /// Term and vote.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard
    }

    pub(crate) fn me(&self) -> NodeId {
        self.config.me
    }

    /// The current leader, if known. May be this node.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Why the previous leader was lost, if none has been heard since.
    #[must_use]
    pub fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// The commit index.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Last index of the log.
    #[must_use]
    pub fn last(&self) -> Index {
        self.tail.last_index()
    }

    /// The index through which this node's log is durable.
    #[must_use]
    pub fn durable(&self) -> Index {
        #[cfg(feature = "bugs")]
        if bugs::is_on(Bug::DurableIndexNotTruncated) {
            let durable = self.tail.durable_index(self.durable);
            return durable.max(self.durable_once).min(self.last());
        }
        if let Some(installing) = self.installing {
            return installing.durable;
        }
        self.tail.durable_index(self.durable)
    }

    /// The block headers that are in memory.
    #[must_use]
    pub fn tail(&self) -> &Tail {
        &self.tail
    }

    /// A peer's replication progress; `None` unless this node leads and the peer is a member.
    #[must_use]
    pub fn progress(&self, peer: NodeId) -> Option<&Progress> {
        match &self.role {
            RoleState::Leader(leader) => leader.progress(peer),
            _ => None,
        }
    }

    /// The voters; during a membership change, the new ones.
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        self.configuration().voters()
    }

    /// The timeouts in force.
    #[must_use]
    pub fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    /// Counts of protocol violations by peers.
    #[must_use]
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    // ---- common to all roles

    fn pass(&mut self, now: Nanos) {
        self.now = self.now.max(now);
    }

    fn is_well_formed(&mut self, plausible: bool) -> bool {
        self.faults.malformed_count += u64::from(!plausible);
        plausible
    }

    /// The last block's term and index. The greater pair is the newer log (thesis 3.6.1).
    fn log_end(&self) -> (Term, Index) {
        (self.tail.last_term(), self.tail.last_index())
    }

    /// The index through which this log is known to match the current leader's. Committed blocks count
    /// without a check, because every later leader has them (Leader Completeness, thesis 3.6.3).
    #[must_use]
    pub fn known_index(&self) -> Index {
        self.verified.max(self.commit)
    }

    /// Becomes a follower of `leader`, if known, and persists `hard` if it differs from the current state.
    fn become_follower(&mut self, hard: HardState, leader: Option<NodeId>, out: &mut Outbox) {
        assert!(hard.term >= self.hard.term, "terms never go down");
        let raised = hard.term > self.hard.term;
        let was_leader = self.is_leader();
        if hard != self.hard {
            self.persist(hard, out);
        }
        if bugs::is_on(Bug::VoteClearedOnStepDown) && was_leader && !raised {
            self.hard.vote = None;
        }
        if raised {
            self.verified = Index(0);
        }
        self.fail_reads(out);
        if let (None, Some(lost)) = (leader, self.leader) {
            self.loss = Some(match was_leader {
                true => Loss::Resigned,
                false => Loss::Challenged(lost),
            });
        }
        self.role = RoleState::Follower { appending: None };
        self.leader = leader;
        self.heard_at = None;
        self.timers.stop(Timer::Transfer);
        self.wait_for_leader();
        if was_leader || raised {
            out.list.push(Output::SteppedDown { term: self.hard.term, leader });
        }
    }

    fn push(&mut self, entry: Entry) {
        assert!(entry.term >= self.tail.last_term(), "terms never go down in a log");
        assert!(entry.term <= self.hard.term, "no block is newer than the current term");
        // LSNs must follow log order, because a durable block implies that all earlier ones are durable.
        let last = self.tail.entry(self.tail.last_index());
        assert!(
            last.is_none_or(|last| last.place.lsn <= entry.place.lsn),
            "LSNs ascend with the log"
        );
        self.tail.push(entry);
    }

    /// Removes the blocks from `from` on, and reverts their configurations.
    fn truncate(&mut self, from: Index, out: &mut Outbox) {
        self.tail.truncate_from(from);
        self.history.truncate_from(from);
        out.list.push(Output::Truncated { from });
    }

    /// Sets the term and vote, and adds them to the open write batch.
    fn persist(&mut self, hard: HardState, out: &mut Outbox) {
        let new_term = hard.term > self.hard.term;
        assert!(new_term || hard.term == self.hard.term, "terms never go down");
        // Changing or withdrawing a vote could elect two leaders in one term (thesis 3.4).
        assert!(new_term || self.hard.vote.is_none(), "a term has at most one vote");
        assert!(new_term || hard.vote.is_some(), "a vote is never taken back");
        assert!(out.lsn >= self.durable, "the open run is not durable");
        self.hard = hard;
        self.hard_pending = Some(out.lsn);
        out.list.push(Output::Persist(hard));
    }

    /// When an acknowledgement of `index` may be sent: once that block, the current term and any
    /// snapshot are durable. Each may be in a different write batch.
    fn after(&self, index: Index) -> After {
        let place = self.tail.entry(index).map(|entry| entry.place.lsn);
        let skips_wait = bugs::is_on(Bug::DurableIndexNotTruncated) && index <= self.durable();
        let entry_pending = place.filter(|lsn| *lsn >= self.durable && !skips_wait);
        let installing = self.installing.map(|installing| installing.lsn);
        match entry_pending.max(self.hard_pending).max(installing) {
            Some(lsn) => After::Stored(lsn),
            None => After::Now,
        }
    }

    fn advance_commit(&mut self, index: Index, out: &mut Outbox) {
        assert!(index > self.commit, "the commit index never goes down");
        assert!(index <= self.tail.last_index(), "the commit index is within the log");
        self.commit = index;
        out.list.push(Output::Committed { index });
    }
}
