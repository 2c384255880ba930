//! Elects a leader for a new group, or for one that has permanently lost its quorum.

use super::timer::Timer;
use super::unsure::FORGOTTEN_TERM_COUNT;
use super::{After, ConfigurationEntry, Message, Outbox, Output, Raft};
use crate::id::{Nanos, NodeId, Term};
use crate::log::{Entry, HardState, PossibleLoss};

impl Raft {
    /// Lets `first` campaign in a new group without waiting for a timeout. The others grant its
    /// pre-vote unasked, because its request may have arrived before their replicas existed.
    pub(crate) fn nominate(&mut self, first: NodeId, out: &mut Outbox) {
        if self.hard.term > Term(0) || !self.may_campaign() {
            return;
        }
        if first == self.config.me {
            self.timers.set(Timer::Election, self.now);
        } else {
            let message =
                Message::VoteReply { pre: true, granted: true, term: Term(1), voter_term: Term(0) };
            out.list.push(Output::Send { to: first, message, after: After::Now });
        }
    }

    /// Declares the local log complete, in a term that the old members cannot have reached. This can
    /// lose committed blocks. Call [`Raft::force_configuration`] next.
    pub(crate) fn force_term(&mut self, now: Nanos, out: &mut Outbox) {
        self.pass(now);
        if self.recovery.take().is_some() {
            self.timers.stop(Timer::Report);
            out.list.push(Output::PossibleLoss(PossibleLoss::default()));
        }
        let removed_in = self.removed_at.map_or(Term(0), |block| block.term);
        let term = Term(self.hard.term.max(removed_in).0 + FORGOTTEN_TERM_COUNT);
        self.become_follower(HardState { term, vote: Some(self.config.me) }, None, out);
    }

    /// Appends a configuration block without a leader, and campaigns in that configuration.
    pub(crate) fn force_configuration(&mut self, entry: Entry, configuration: ConfigurationEntry) {
        self.push(entry);
        self.history.push(configuration, &self.tail);
        self.timers.set(Timer::Election, self.now);
    }
}
