//! The leader: replication, commitment (thesis 3.5, 3.6.2; paper 5.3, 5.4.2) and check-quorum (thesis 6.2).

use super::links::{Links, Unlimited};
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

/// The most messages sent to one peer per flush: enough to fill its window with full frames. Any
/// small remainder of the window waits for the next turn.
const FLUSH_MESSAGE_COUNT_MAX: usize = PEER_WINDOW_SIZE as usize / FRAME_PAYLOAD_SIZE_MAX + 1;

/// The leader's volatile state, reset at each election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// The other members in ascending order.
    pub(super) peers: InlineVec<(NodeId, Progress)>,
    pub(super) reads: Reads,
    pub(super) handover: Option<Handover>,
    /// Bytes of blocks above the commit index.
    uncommitted_size: u64,
}

/// A follower's reply to AppendEntries in the current term.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendReply {
    pub(super) matched: bool,
    pub(super) index: Index,
    pub(super) conflict_term: Term,
    pub(super) prev_index: Index,
}

impl Leader {
    pub(super) fn progress(&self, peer: NodeId) -> Option<&Progress> {
        self.peers.iter().find(|(node, _)| *node == peer).map(|(_, progress)| progress)
    }

    pub(super) fn progress_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|(node, _)| *node == peer).map(|(_, progress)| progress)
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

    /// The latest ReadIndex round that a quorum has acknowledged.
    pub(super) fn reached_round(&self, members: Membership<'_>, own: u64) -> u64 {
        if bugs::is_on(Bug::ReadQuorumTooSmall) {
            return own;
        }
        self.reached(members, own, Progress::round)
    }

    pub(super) fn resend_deadline(&self, timeouts: &Timeouts) -> Option<Nanos> {
        let deadlines = self.progresses();
        let deadlines = deadlines.filter_map(|progress| progress.deadline(timeouts));
        deadlines.min()
    }

    pub(super) fn assert_valid(&self, last: Index) {
        for progress in self.progresses() {
            progress.assert_valid();
            assert!(progress.matched() <= last, "a match index is within the leader's log");
            assert!(
                progress.next() <= last.next(),
                "a next index is at most one past the leader's log"
            );
        }
        self.reads.assert_valid();
    }
}

impl Raft {
    pub(super) fn become_leader(&mut self, out: &mut Outbox) {
        assert!(matches!(self.role, RoleState::Candidate(_)), "only a candidate becomes leader");
        assert!(self.hard.vote == Some(self.config.me), "a leader voted for itself");
        // Blocks of this term are sent without waiting for the disk, so the term must survive a crash.
        assert!(self.hard_pending.is_none(), "a leader's vote is durable");
        let next = self.tail.last_index().next();
        let peers =
            self.membership().others().map(|peer| (peer, Progress::new(self.now, next))).collect();
        let mut uncommitted_size = 0;
        for index in self.commit.0 + 1..next.0 {
            uncommitted_size += self.tail.entry(Index(index)).map_or(0, |entry| entry.size.into());
        }
        let reads = Reads::default();
        let leader = Leader { peers, reads, handover: None, uncommitted_size };
        self.role = RoleState::Leader(Box::new(leader));
        self.leader = Some(self.config.me);
        self.heard_at = None;
        self.attempt_count = 0;
        self.candidacy_count = 0;
        self.timers.stop(Timer::Election);
        out.list.push(Output::BecameLeader { term: self.hard.term });
        out.list.push(Output::BeatNow);
    }

    /// Appends a block that the caller has added to the open write batch, and returns its index.
    /// The next [`Raft::flush`] replicates it.
    pub fn propose(&mut self, entry: Entry) -> Index {
        assert!(entry.term == self.hard.term, "a leader proposes blocks of its own term");
        assert!(entry.size as usize <= BLOCK_SIZE_MAX, "a block fits a frame");
        let RoleState::Leader(leader) = &mut self.role else { panic!("only a leader proposes") };
        assert!(leader.handover.is_none(), "nothing is proposed during a transfer");
        leader.uncommitted_size += u64::from(entry.size);
        self.push(entry);
        self.tail.last_index()
    }

    /// Whether a block may be proposed now. A new leader's no-op ignores the size limit, because it
    /// commits the backlog.
    pub fn can_propose(&self) -> Result<(), ProposeRefusal> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(ProposeRefusal::NotLeader { leader: self.leader });
        };
        if leader.handover.is_some() {
            return Err(ProposeRefusal::Transferring);
        }
        if leader.uncommitted_size > self.config.bounds.undecided_size_full {
            return Err(ProposeRefusal::Full);
        }
        Ok(())
    }

    /// Sends new blocks to each peer, within its window, and starts a ReadIndex round for waiting
    /// reads. Call it at the end of each turn.
    pub fn flush(&mut self, now: Nanos, out: &mut Outbox) {
        self.flush_to(now, &mut Unlimited, out);
    }

    /// Like [`Raft::flush`], within the room of each link.
    pub(crate) fn flush_to(&mut self, now: Nanos, links: &mut impl Links, out: &mut Outbox) {
        self.pass(now);
        let mut position = 0;
        while let Some(peer) = self.peer_at(position) {
            // Learners wait for this term's first commit. Otherwise a learner could hold the only
            // block of this term and refuse a candidate whose configuration needs its vote.
            if self.configuration().is_voter(peer) || self.has_committed_own_term() {
                self.send_blocks(peer, links, out);
            }
            position += 1;
        }
        self.maybe_begin_round(out);
    }

    /// Whether [`Raft::flush`] may have an effect.
    pub(crate) fn needs_flush(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else {
            return false;
        };
        let last = self.tail.last_index();
        leader.progresses().any(|it| it.next() <= last) || leader.reads.is_waiting()
    }

    /// This group's part of the heartbeat; `None` unless this node leads.
    #[must_use]
    pub fn beat(&self) -> Option<Beat> {
        self.is_leader().then(|| Beat {
            term: self.hard.term,
            commit: self.commit,
            durable: self.durable(),
            round: self.round,
        })
    }

    /// Handles a heartbeat reply. It also acknowledges blocks, in case an AppendEntries reply was lost.
    pub fn on_beat_ack(&mut self, now: Nanos, from: NodeId, ack: &BeatAck, out: &mut Outbox) {
        self.pass(now);
        let plausible = message::is_plausible(ack.term, ack.durable);
        if !self.admits_member(from) || !self.is_well_formed(plausible) {
            return;
        }
        if ack.term > self.hard.term {
            let hard = HardState { term: ack.term, vote: None };
            self.become_follower(hard, None, out);
            return;
        }
        let round = ack.round.min(self.round);
        if ack.term < self.hard.term && !bugs::is_on(Bug::StaleReplyCounted) {
            return; // A reply from an older term does not confirm this leadership.
        }
        let Some(progress) = self.hear(from) else {
            return;
        };
        progress.answered_round(round);
        self.on_match(from, ack.durable, out);
        self.maybe_probe_restarted(from, ack.durable, out);
        self.serve_reads(out);
    }

    /// Sends an empty append to a restarted peer of an idle log. The peer has forgotten how far its
    /// log matches, and accepts no commit index until it knows.
    fn maybe_probe_restarted(&mut self, to: NodeId, known: Index, out: &mut Outbox) {
        let last = BlockId { index: self.tail.last_index(), term: self.tail.last_term() };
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

    /// Reports that the chunk requested by [`Output::CatchUp`] was sent. It ends at `sent_through`
    /// and has `sent_size` bytes.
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
            // This asks for the next chunk. The shard withholds any append while a chunk is in flight.
            self.send_blocks(peer, &mut Unlimited, out);
        }
    }

    /// Reports that the chunk requested by [`Output::CatchUp`] could not be read. Raft retries after a delay.
    pub fn catch_up_failed(&mut self, peer: NodeId) {
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.catch_up_failed(now);
        }
    }

    /// Reports that a peer was told to fetch the committed blocks through `through` from another replica.
    pub fn referred(&mut self, now: Nanos, peer: NodeId, through: Index) {
        self.pass(now);
        assert!(through <= self.commit, "a referral covers only committed blocks");
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.referred(now, through);
        }
    }

    /// Reports that a peer can no longer fetch from the replica that [`Raft::referred`] sent it to.
    pub fn referral_ended(&mut self, now: Nanos, peer: NodeId) {
        self.pass(now);
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.referral_ended(now);
        }
    }

    /// Reports that an [`Output::Replicate`] was not sent from `first` on, because those blocks are
    /// no longer in memory. Raft requests a catch-up chunk instead. The shard may drop this turn's
    /// later blocks for the peer, which would reject them because of the gap.
    pub fn missed(&mut self, now: Nanos, peer: NodeId, first: Index, out: &mut Outbox) {
        self.pass(now);
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
            && progress.missed(first)
        {
            out.list.push(Output::CatchUp { to: peer, next: first });
        }
    }

    /// Reports that an [`Output::Replicate`] was withheld because it would overtake a catch-up
    /// chunk. Raft repeats it after the peer's next acknowledgement.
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
            heard_at =
                self.membership().reached(|node| other(node).map_or(never, Progress::heard_at));
        }
        (heard_at < never).then(|| heard_at.after(self.timeouts.election))
    }

    pub(super) fn tick_leader(&mut self, out: &mut Outbox) {
        let now = self.now;
        let RoleState::Leader(leader) = &self.role else { panic!("this node leads") };
        // Check-quorum: a leader that cannot reach a quorum may have been replaced. It steps down,
        // so that it neither keeps clients waiting nor refuses its vote to a successor.
        if self.quorum_deadline(leader).is_some_and(|deadline| deadline <= now) {
            self.become_follower(self.hard, None, out);
            return;
        }
        let mut position = 0;
        while let Some(peer) = self.peer_at(position) {
            self.maybe_retransmit(peer, out);
            position += 1;
        }
        self.maybe_abort_handover(out);
    }

    /// Retransmits after a timeout. If much is in flight, an empty append first checks whether it
    /// arrived.
    fn maybe_retransmit(&mut self, to: NodeId, out: &mut Outbox) {
        let (now, timeouts) = (self.now, self.timeouts);
        let RoleState::Leader(leader) = &mut self.role else { panic!("this node leads") };
        let progress = leader.progress_mut(to).expect("the node is a peer");
        if progress.maybe_retransmit(now, &timeouts)
            && let Some(last) = progress.loss_check()
        {
            self.send_empty(to, last, out);
        }
    }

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

    pub(super) fn on_append_ack(&mut self, from: NodeId, reply: AppendReply, out: &mut Outbox) {
        let (now, last) = (self.now, self.tail.last_index());
        let Some(progress) = self.hear(from) else {
            return;
        };
        if reply.matched {
            progress.on_nothing_stored(reply.index);
            self.on_match(from, reply.index, out);
            return;
        }
        if reply.prev_index == Index(0) {
            return; // Index 0 always matches, so this rejects a request from an older term.
        }
        if reply.prev_index > last {
            self.is_well_formed(false);
            return;
        }
        let hint = conflict::Hint { index: reply.index, term: reply.conflict_term };
        let next = conflict::next(&self.tail, reply.prev_index, hint);
        let RoleState::Leader(leader) = &mut self.role else { panic!("this node leads") };
        let progress = leader.progress_mut(from).expect("the sender is a peer");
        progress.on_rejected(now, reply.prev_index, next);
    }

    /// Records that a peer was following at `at`, from a heartbeat that omitted this group.
    pub fn heard_follower(&mut self, peer: NodeId, at: Nanos) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.known(at);
        }
    }

    /// Records that a peer replied in this term, and returns its progress; `None` unless this node leads.
    fn hear(&mut self, from: NodeId) -> Option<&mut Progress> {
        let RoleState::Leader(leader) = &mut self.role else {
            return None;
        };
        let progress = leader.progress_mut(from)?;
        progress.heard(self.now, &self.timeouts);
        Some(progress)
    }

    /// Handles a peer's acknowledgement that its log matches durably through `index`.
    fn on_match(&mut self, from: NodeId, index: Index, out: &mut Outbox) {
        if index > self.tail.last_index() {
            self.faults.disagreement_count += 1; // The peer claims blocks that the leader lacks.
            return;
        }
        let now = self.now;
        let RoleState::Leader(leader) = &mut self.role else { panic!("this node leads") };
        let progress = leader.progress_mut(from).expect("the sender is a peer");
        if progress.maybe_match(now, index) {
            self.maybe_commit(out);
            self.maybe_hand_over(out);
        }
    }

    /// Advances the commit index to the highest index that is durable on a quorum. The leader counts only its
    /// own durable blocks. A block from an older term commits only through a later one of this term: even if
    /// a majority has it, a future leader could still overwrite it (thesis 3.6.2; paper figure 8).
    pub(super) fn maybe_commit(&mut self, out: &mut Outbox) {
        let unstored = bugs::is_on(Bug::NoOpCountedBeforeSync)
            || bugs::is_on(Bug::SingleNodeAckBeforeSync) && self.voters().len() == 1;
        let own = if unstored { self.last() } else { self.durable() };
        let RoleState::Leader(leader) = &self.role else {
            panic!("only a leader counts acknowledgements")
        };
        let mut index = leader.reached(self.commit_membership(), own, Progress::matched);
        if bugs::is_on(Bug::NonVoterAckCounted) && !self.configuration().is_joint() {
            let mut acks: Vec<_> =
                leader.progresses().map(Progress::matched).chain([own]).collect();
            acks.sort_unstable();
            index = acks[acks.len() - super::quorum::size(self.voters().len())];
        }
        let own_term = self.tail.term_at(index) == Some(self.hard.term);
        if index <= self.commit || !own_term && !bugs::is_on(Bug::CommitOldTermByCount) {
            return;
        }
        if let RoleState::Leader(leader) = &mut self.role {
            leader.uncommitted_size -= self.tail.size_between(self.commit, index);
        }
        self.advance_commit(index, out);
    }

    /// Sends a peer as many blocks as its window and its link allow.
    fn send_blocks(&mut self, to: NodeId, links: &mut impl Links, out: &mut Outbox) {
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let progress = leader.progress_mut(to).expect("the node is a peer");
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
            let mut size = u64::from(self.tail.entry(first).expect("the entry exists").size);
            if size > room && !progress.is_idle() {
                return; // The next block is larger than what is left of the window.
            }
            let room = room.min(links.room(to));
            if room == 0 {
                return links.wait(to, size);
            }
            let mut end = first.next();
            while let Some(entry) = self.tail.entry(end)
                && size + u64::from(entry.size) <= room
            {
                size += u64::from(entry.size);
                end = end.next();
            }
            links.on_sent(to, size);
            let last = Index(end.0 - 1);
            let term = self.tail.term_at(last).expect("the entry exists");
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
