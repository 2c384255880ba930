//! Leadership transfer (thesis 3.10). The leader stops proposing, waits for the target to catch up, and sends
//! it TimeoutNow. It aborts after one election timeout, or later if the target is far. The shard decides when to transfer, and to whom.

use super::timer::Timer;
use super::{After, Loss, Message, Outbox, Output, Raft, RoleState, TransferRefusal};
use crate::id::{Nanos, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Handover {
    pub(super) to: NodeId,
    /// Whether TimeoutNow has been sent.
    is_timeout_now_sent: bool,
}

impl Raft {
    /// Starts a leadership transfer to `to`. Proposals are refused until the target leads or an
    /// election timeout passes. Reads continue: each needs a quorum's confirmation, which fails
    /// once a successor is elected.
    pub fn transfer(
        &mut self,
        now: Nanos,
        to: NodeId,
        out: &mut Outbox,
    ) -> Result<(), TransferRefusal> {
        self.pass(now);
        let election = self.timeouts.election;
        let is_voter = self.voters().contains(&to);
        let RoleState::Leader(leader) = &mut self.role else {
            return Err(TransferRefusal::NotLeader { leader: self.leader });
        };
        if to == self.config.me {
            return Err(TransferRefusal::AlreadyLeader);
        }
        if let Some(handover) = leader.handover {
            return Err(TransferRefusal::InProgress { to: handover.to });
        }
        let progress =
            leader.progress(to).filter(|_| is_voter).ok_or(TransferRefusal::UnknownVoter)?;
        let (heard_at, wait) = (progress.heard_at(), progress.wait(election));
        if heard_at.after(wait) <= self.now {
            return Err(TransferRefusal::Silent { heard_at });
        }
        leader.handover = Some(Handover { to, is_timeout_now_sent: false });
        self.timers.set(Timer::Transfer, self.now.after(wait));
        self.maybe_hand_over(out);
        Ok(())
    }

    /// Redirects a running transfer to `to`, unless TimeoutNow has been sent. The deadline is
    /// unchanged. For a leader that must step down and accepts any successor.
    pub fn retarget(&mut self, to: NodeId, out: &mut Outbox) {
        let is_voter = self.voters().contains(&to);
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        assert!(leader.progress(to).is_some(), "only a peer can take over");
        if let Some(handover) =
            leader.handover.as_mut().filter(|handover| is_voter && !handover.is_timeout_now_sent)
        {
            handover.to = to;
            self.maybe_hand_over(out);
        }
    }

    /// Sends TimeoutNow once the target has the whole log. Before that it might lose the election.
    pub(super) fn maybe_hand_over(&mut self, out: &mut Outbox) {
        let last = self.tail.last_index();
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(Handover { to, is_timeout_now_sent: false }) = leader.handover else {
            return;
        };
        if leader.progress(to).is_some_and(|progress| progress.matched() == last) {
            leader.handover = Some(Handover { to, is_timeout_now_sent: true });
            let message = Message::TimeoutNow { term: self.hard.term };
            out.list.push(Output::Send { to, message, after: After::Now });
        }
    }

    /// Aborts a transfer that has timed out; a leader that is leaving the group then steps down.
    /// The target may still campaign later, which is as safe as any other election.
    pub(super) fn maybe_abort_handover(&mut self, out: &mut Outbox) {
        if self.timers.is_due(Timer::Transfer, self.now) {
            self.timers.stop(Timer::Transfer);
            if let RoleState::Leader(leader) = &mut self.role {
                leader.handover = None;
            }
            if self.must_hand_over() {
                self.become_follower(self.hard, None, out);
            }
        }
    }

    /// Steps down without a successor, when the shard believes that another node could lead better.
    /// The followers find out when their election timers fire.
    pub fn resign(&mut self, now: Nanos, out: &mut Outbox) {
        self.pass(now);
        assert!(self.is_leader(), "only a leader resigns");
        self.become_follower(self.hard, None, out);
    }

    pub(super) fn on_timeout_now(&mut self, from: NodeId, out: &mut Outbox) {
        let follows = self.leader.is_none_or(|leader| leader == from);
        // After an accepted loss a learner may have the newest log. It is then asked to lead until
        // the voters have that log; its own vote does not count.
        let is_called_learner = self.leader.is_none()
            && self.recovery.is_none()
            && !self.configuration().is_voter(self.config.me);
        if matches!(self.role, RoleState::Follower { .. })
            && follows
            && (self.may_campaign() || is_called_learner)
        {
            self.loss = Some(Loss::HandedOver(from));
            // Skip the pre-vote: voters that have just heard the leader would refuse it.
            self.become_candidate(true, out);
        }
    }
}
