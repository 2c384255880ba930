//! The leader: proposals, replication, commit (thesis 3.5, 3.6.2) and the quorum check (6.2).

use super::progress::Progress;
use super::read::Reads;
use super::timer::{Timeouts, Timer};
use super::transfer::Handover;
use super::{
    Beat, BeatAck, BlockId, Membership, Outbox, Output, ProposeRefusal, Raft, RoleState, conflict,
    message,
};
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos, NodeId, Term};
use crate::limits::{BLOCK_SIZE_MAX, FRAME_PAYLOAD_SIZE_MAX, PEER_WINDOW_SIZE};
use crate::log::{Entry, HardState};

/// Messages to one peer in one flush: a whole window in full frames. More means tiny leftovers of
/// the window, which wait for the next turn.
const FLUSH_MESSAGE_COUNT_MAX: usize = PEER_WINDOW_SIZE as usize / FRAME_PAYLOAD_SIZE_MAX + 1;

/// State that lasts for one leadership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// The other members in ascending order.
    pub(super) peers: InlineVec<(NodeId, Progress)>,
    pub(super) reads: Reads,
    pub(super) handover: Option<Handover>,
    /// Bytes of blocks above the commit index.
    undecided_size: u64,
}

/// A follower's answer to blocks, of this term.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendAnswer {
    pub(super) matched: bool,
    pub(super) index: Index,
    pub(super) conflict_term: Term,
    pub(super) prev_index: Index,
}

impl Leader {
    pub(super) fn progress(&self, peer: NodeId) -> Option<&Progress> {
        self.peers
            .iter()
            .find(|(node, _)| *node == peer)
            .map(|(_, progress)| progress)
    }

    pub(super) fn progress_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        self.peers
            .iter_mut()
            .find(|(node, _)| *node == peer)
            .map(|(_, progress)| progress)
    }

    pub(super) fn progresses(&self) -> impl Iterator<Item = &Progress> {
        self.peers.iter().map(|(_, progress)| progress)
    }

    /// The largest value that a quorum has reached, with `own` for the leader.
    fn reached<T: Copy + Ord>(
        &self,
        members: Membership<'_>,
        own: T,
        of: impl Fn(&Progress) -> T,
    ) -> T {
        members.reached(|node| self.progress(node).map_or(own, &of))
    }

    /// The index that a quorum has once the leader's own blocks are durable.
    pub(super) fn would_commit(&self, raft: &Raft) -> Index {
        self.reached(raft.commit_membership(), raft.last(), Progress::matched)
    }

    /// The latest round of reads that a quorum answered.
    pub(super) fn reached_round(&self, members: Membership<'_>, own: u64) -> u64 {
        if bugs::is_on(Bug::ReadQuorumTooSmall) {
            return own;
        }
        self.reached(members, own, Progress::round)
    }

    /// The earliest retransmission deadline.
    pub(super) fn resend_deadline(&self, timeouts: &Timeouts) -> Option<Nanos> {
        let deadlines = self.progresses();
        let deadlines = deadlines.filter_map(|progress| progress.deadline(timeouts));
        deadlines.min()
    }

    pub(super) fn assert_sound(&self, last: Index) {
        for progress in self.progresses() {
            progress.assert_sound();
            assert!(
                progress.matched() <= last,
                "a peer has no more than its leader"
            );
            assert!(
                progress.next() <= last.next(),
                "no more is sent than there is"
            );
        }
        self.reads.assert_sound();
    }
}

impl Raft {
    pub(super) fn become_leader(&mut self, out: &mut Outbox) {
        assert!(
            matches!(self.role, RoleState::Candidate(_)),
            "leaders are elected"
        );
        assert!(
            self.hard.vote == Some(self.config.me),
            "a leader voted for itself"
        );
        // Blocks of this term leave without waiting: a crash must not make us forget the term.
        assert!(self.hard_pending.is_none(), "a leader's vote is durable");
        let next = self.tail.last_index().next();
        let peers = self
            .membership()
            .others()
            .map(|peer| (peer, Progress::new(self.now, next)))
            .collect();
        let mut undecided_size = 0;
        for index in self.commit.0 + 1..next.0 {
            undecided_size += self
                .tail
                .entry(Index(index))
                .map_or(0, |entry| entry.size.into());
        }
        let reads = Reads::default();
        let leader = Leader {
            peers,
            reads,
            handover: None,
            undecided_size,
        };
        self.role = RoleState::Leader(Box::new(leader));
        self.leader = Some(self.config.me);
        self.heard_at = None;
        self.attempt_count = 0;
        self.candidacy_count = 0;
        self.timers.stop(Timer::Election);
        out.list.push(Output::BecameLeader {
            term: self.hard.term,
        });
        out.list.push(Output::BeatNow);
    }

    /// Takes a block that was put into the open run, and gives it its index. What is proposed
    /// leaves at [`Raft::flush`].
    pub fn propose(&mut self, entry: Entry) -> Index {
        assert!(
            entry.term == self.hard.term,
            "a leader makes blocks of its own term"
        );
        assert!(
            entry.size as usize <= BLOCK_SIZE_MAX,
            "a block fits a frame"
        );
        let RoleState::Leader(leader) = &mut self.role else {
            panic!("only a leader proposes")
        };
        assert!(
            leader.handover.is_none(),
            "nothing is proposed during a transfer"
        );
        leader.undecided_size += u64::from(entry.size);
        self.push(entry);
        self.tail.last_index()
    }

    /// Whether a block may be proposed now. A new leader's no-op ignores the size limit, because it
    /// commits the backlog.
    pub fn can_propose(&self) -> Result<(), ProposeRefusal> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(ProposeRefusal::NotLeader {
                leader: self.leader,
            });
        };
        if leader.handover.is_some() {
            return Err(ProposeRefusal::Transferring);
        }
        if leader.undecided_size > self.config.bounds.undecided_size_full {
            return Err(ProposeRefusal::Full);
        }
        Ok(())
    }

    /// End of a turn: sends each peer what is new, within its window, and begins a round for the
    /// turn's reads.
    pub fn flush(&mut self, now: Nanos, out: &mut Outbox) {
        self.pass(now);
        let mut position = 0;
        while let Some(peer) = self.peer_at(position) {
            // Learners wait for this term's first commit. Otherwise a learner could hold the only
            // block of this term and refuse a candidate whose configuration needs its vote.
            if self.is_fixed || self.configuration().is_voter(peer) || self.has_committed_own_term()
            {
                self.send_blocks(peer, out);
            }
            position += 1;
        }
        self.maybe_begin_round(out);
    }

    /// This group's part of the heartbeat; none when not leading.
    #[must_use]
    pub fn beat(&self) -> Option<Beat> {
        self.is_leader().then(|| Beat {
            term: self.hard.term,
            commit: self.commit,
            durable: self.durable(),
            round: self.round,
        })
    }

    /// A heartbeat's answer. It may also tell that blocks arrived whose answer was lost.
    pub fn on_beat_ack(&mut self, now: Nanos, from: NodeId, ack: &BeatAck, out: &mut Outbox) {
        self.pass(now);
        let plausible = message::is_plausible(ack.term, ack.durable);
        if !self.admits_member(from) || !self.is_well_formed(plausible) {
            return;
        }
        if ack.term > self.hard.term {
            let hard = HardState {
                term: ack.term,
                vote: None,
            };
            self.become_follower(hard, None, out);
            return;
        }
        let round = ack.round.min(self.round);
        if ack.term < self.hard.term && !bugs::is_on(Bug::StaleReplyCounted) {
            return; // It has not heard of this leadership; what it confirms is an older one.
        }
        let Some(progress) = self.hear(from) else {
            return;
        };
        progress.answered_round(round);
        self.on_match(from, ack.durable, out);
        self.maybe_remind(from, ack.durable, out);
        self.serve_reads(out);
    }

    /// Sends an empty append to a restarted peer of an idle log. The peer has forgotten how far its
    /// log matches, and accepts no commit index until it knows.
    fn maybe_remind(&mut self, to: NodeId, known: Index, out: &mut Outbox) {
        let last = BlockId {
            index: self.tail.last_index(),
            term: self.tail.last_term(),
        };
        let Some(progress) = self.progress(to) else {
            return;
        };
        let has_all = progress.is_idle() && progress.matched() == last.index;
        if has_all && known < last.index && !bugs::is_on(Bug::RestartedFollowerNotProbed) {
            self.send_empty(to, last, out);
        }
    }

    /// The peer reconnected. Blocks in flight, and a chunk being read for it, count as lost.
    pub fn on_peer_connected(&mut self, peer: NodeId) {
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.reconnected(now);
        }
    }

    /// The shard sent a peer the chunk it was asked for, through `sent_through`, `sent_size` bytes.
    pub fn caught_up(
        &mut self,
        now: Nanos,
        peer: NodeId,
        sent_through: BlockId,
        sent_size: u64,
        out: &mut Outbox,
    ) {
        self.pass(now);
        let (now, last) = (self.now, self.tail.last_index());
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            if sent_through.index <= last {
                progress.caught_up(now, sent_through, sent_size);
            } else {
                // Read in an earlier term and truncated since.
                progress.catch_up_failed(now);
            }
            self.send_blocks(peer, out);
        }
    }

    /// The shard could not read the chunk it was asked for; it will be asked again after a pause.
    pub fn catch_up_failed(&mut self, peer: NodeId) {
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.catch_up_failed(now);
        }
    }

    /// The shard referred a peer to another replica for the committed blocks through `through`.
    pub fn referred(&mut self, now: Nanos, peer: NodeId, through: Index) {
        self.pass(now);
        assert!(through <= self.commit, "only what is decided is given so");
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.referred(now, through);
        }
    }

    /// The replica that a peer was referred to has stopped serving it.
    pub fn referral_ended(&mut self, now: Nanos, peer: NodeId) {
        self.pass(now);
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.referral_ended(now);
        }
    }

    /// An [`Output::Replicate`] could not be sent from `first` on, for the blocks are no longer in
    /// memory: they are to be read, as a chunk. What else this turn has for the peer need not be
    /// sent: it would meet a gap.
    pub fn missed(&mut self, now: Nanos, peer: NodeId, first: Index, out: &mut Outbox) {
        self.pass(now);
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
            && progress.missed(first)
        {
            out.list.push(Output::CatchUp {
                to: peer,
                next: first,
            });
        }
    }

    /// An [`Output::Replicate`] was withheld because it would overtake a chunk. It is repeated
    /// after the peer's next acknowledgement.
    pub fn put_off(&mut self, peer: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.put_off();
        }
    }

    /// Lets a loop visit a leader's peers without borrowing or copying the list.
    fn peer_at(&self, position: usize) -> Option<NodeId> {
        match &self.role {
            RoleState::Leader(leader) => leader.peers.get(position).map(|(peer, _)| *peer),
            _ => None,
        }
    }

    /// One election timeout after a quorum was last heard; `None` if the leader alone is a quorum.
    pub(super) fn quorum_deadline(&self, leader: &Leader) -> Option<Nanos> {
        let never = Nanos(u64::MAX);
        let mut heard_at = leader.reached(self.membership(), never, Progress::heard_at);
        if bugs::is_on(Bug::DepartingLeaderCountsItself) && !self.voters().contains(&self.config.me)
        {
            let other = |node| leader.progress(node).filter(|_| node != self.voters()[0]);
            heard_at = self
                .membership()
                .reached(|node| other(node).map_or(never, Progress::heard_at));
        }
        (heard_at < never).then(|| heard_at.after(self.timeouts.election))
    }

    pub(super) fn tick_leader(&mut self, out: &mut Outbox) {
        let now = self.now;
        let RoleState::Leader(leader) = &self.role else {
            panic!("only for leaders")
        };
        // A leader that hears no quorum may have been replaced without knowing. It must not keep
        // clients waiting, nor shield itself from the vote that would replace it.
        if self
            .quorum_deadline(leader)
            .is_some_and(|deadline| deadline <= now)
        {
            self.become_follower(self.hard, None, out);
            return;
        }
        let mut position = 0;
        while let Some(peer) = self.peer_at(position) {
            self.maybe_stall(peer, out);
            position += 1;
        }
        self.maybe_abort_handover(out);
    }

    /// Retransmits after a timeout. If much is in flight, an empty append first checks whether it
    /// arrived.
    fn maybe_stall(&mut self, to: NodeId, out: &mut Outbox) {
        let (now, timeouts) = (self.now, self.timeouts);
        let RoleState::Leader(leader) = &mut self.role else {
            panic!("only for leaders")
        };
        let progress = leader.progress_mut(to).expect("asked for peers");
        if progress.maybe_stall(now, &timeouts)
            && let Some(last) = progress.question()
        {
            self.send_empty(to, last, out);
        }
    }

    /// Sends an empty append that follows `previous`.
    fn send_empty(&self, to: NodeId, previous: BlockId, out: &mut Outbox) {
        out.list.push(Output::Replicate {
            to,
            term: self.hard.term,
            prev_index: previous.index,
            prev_term: previous.term,
            first: previous.index.next(),
            last: previous.index,
            commit: self.commit,
        });
    }

    pub(super) fn on_append_ack(&mut self, from: NodeId, answer: AppendAnswer, out: &mut Outbox) {
        let (now, last) = (self.now, self.tail.last_index());
        let Some(progress) = self.hear(from) else {
            return;
        };
        if answer.matched {
            progress.took_nothing(answer.index);
            self.on_match(from, answer.index, out);
            return;
        }
        if answer.prev_index == Index(0) {
            return; // The beginning always matches: this refused a message of an older term.
        }
        if answer.prev_index > last {
            self.is_well_formed(false);
            return;
        }
        let hint = conflict::Hint {
            index: answer.index,
            term: answer.conflict_term,
        };
        let next = conflict::next(&self.tail, answer.prev_index, hint);
        let RoleState::Leader(leader) = &mut self.role else {
            panic!("heard as leader")
        };
        let progress = leader.progress_mut(from).expect("heard as peer");
        progress.maybe_refuse(now, answer.prev_index, next);
    }

    /// Records that a peer was following at `at`, from a heartbeat that omitted this group.
    pub fn heard_follower(&mut self, peer: NodeId, at: Nanos) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.known(at);
        }
    }

    /// Notes that a peer answered in this term; none when not leading.
    fn hear(&mut self, from: NodeId) -> Option<&mut Progress> {
        let RoleState::Leader(leader) = &mut self.role else {
            return None;
        };
        let progress = leader.progress_mut(from)?;
        progress.heard(self.now, &self.timeouts);
        Some(progress)
    }

    /// A peer has everything through `index` durably.
    fn on_match(&mut self, from: NodeId, index: Index, out: &mut Outbox) {
        if index > self.tail.last_index() {
            self.faults.disagreement_count += 1; // It matches what this leader does not have.
            return;
        }
        let now = self.now;
        let RoleState::Leader(leader) = &mut self.role else {
            panic!("heard as leader")
        };
        let progress = leader.progress_mut(from).expect("heard as peer");
        if progress.maybe_match(now, index) {
            self.maybe_commit(out);
            self.maybe_hand_over(out);
        }
    }

    /// Moves the commit index to what a quorum has durably, the leader counting only what its own
    /// disk has stored. Blocks of older terms are committed by one of this term above them, never
    /// by counting: a majority may have them and still lose them to a leader without (3.6.2,
    /// figure 3.7).
    pub(super) fn maybe_commit(&mut self, out: &mut Outbox) {
        let unstored = bugs::is_on(Bug::NoOpCountedBeforeSync)
            || bugs::is_on(Bug::SingleNodeAckBeforeSync) && self.voters().len() == 1;
        let own = if unstored {
            self.last()
        } else {
            self.durable()
        };
        let RoleState::Leader(leader) = &self.role else {
            panic!("only a leader counts")
        };
        let mut index = leader.reached(self.commit_membership(), own, Progress::matched);
        if bugs::is_on(Bug::NonVoterAckCounted) && !self.configuration().is_joint() {
            let mut acks: Vec<_> = leader
                .progresses()
                .map(Progress::matched)
                .chain([own])
                .collect();
            acks.sort_unstable();
            index = acks[acks.len() - super::quorum::size(self.voters().len())];
        }
        let own_term = self.tail.term_at(index) == Some(self.hard.term);
        if index <= self.commit || !own_term && !bugs::is_on(Bug::CommitOldTermByCount) {
            return;
        }
        if let RoleState::Leader(leader) = &mut self.role {
            leader.undecided_size -= self.tail.size_between(self.commit, index);
        }
        self.advance_commit(index, out);
    }

    /// Sends a peer all that fits its window.
    fn send_blocks(&mut self, to: NodeId, out: &mut Outbox) {
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let progress = leader.progress_mut(to).expect("asked for peers");
        for _ in 0..FLUSH_MESSAGE_COUNT_MAX {
            let (first, last) = (progress.next(), self.tail.last_index());
            let Some(room) = progress.room().filter(|_| first <= last) else {
                return;
            };
            let prev_index = Index(first.0 - 1);
            let Some(prev_term) = self.tail.term_at(prev_index) else {
                if bugs::is_on(Bug::NoCatchUp) {
                    return;
                }
                if !progress.holds_back() {
                    progress.become_catch_up();
                    out.list.push(Output::CatchUp { to, next: first });
                }
                return;
            };
            let (mut end, mut size) = (first, 0);
            while let Some(entry) = self.tail.entry(end) {
                let first_alone = end == first && progress.is_idle();
                if size + u64::from(entry.size) > room && !first_alone {
                    break;
                }
                size += u64::from(entry.size);
                end = end.next();
            }
            if end == first {
                return; // The next block is larger than what is left of the window.
            }
            let last = Index(end.0 - 1);
            let term = self.tail.term_at(last).expect("its entry was seen");
            progress.sent(self.now, BlockId { index: last, term }, size);
            out.list.push(Output::Replicate {
                to,
                term: self.hard.term,
                prev_index,
                prev_term,
                first,
                last,
                commit: self.commit,
            });
        }
    }
}
