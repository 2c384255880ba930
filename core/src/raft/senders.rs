//! Which senders a replica listens to.
//!
//! A sender outside the local configuration was either removed, or added by a block that this
//! replica lacks. The first kind must not raise the term; the second must be able to lead.

use super::{Message, Outbox, Raft};
use crate::bugs::{self, Bug};
use crate::id::NodeId;

impl Raft {
    /// Late messages from removed members are normal.
    pub(super) fn admits_member(&self, from: NodeId) -> bool {
        self.membership().is_other(from) || bugs::is_on(Bug::RemovedNodeRaisesTerm)
    }

    /// Admits any other node. An unsure replica asks an unknown sender for a
    /// report, because all the members that it knows may be gone.
    pub(super) fn admits_any(&mut self, from: NodeId, out: &mut Outbox) -> bool {
        if from == self.config.me {
            return self.admits_member(from);
        }
        self.request_outside_report(from, out);
        true
    }

    /// Admits members, and candidates with a newer log. A removed node lacks the block that
    /// removed it.
    pub(super) fn admits_message(
        &mut self,
        from: NodeId,
        message: &Message,
        out: &mut Outbox,
    ) -> bool {
        match *message {
            Message::VoteRequest { last_term, last_index, .. }
                if (last_term, last_index) > self.log_end() =>
            {
                self.admits_any(from, out)
            }
            _ => self.admits_member(from),
        }
    }
}
