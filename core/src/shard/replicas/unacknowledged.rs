//! The AppendEntries that each peer has yet to acknowledge, in the order of their sending.
//!
//! A sleeping group has no timer for its retransmissions. Instead, each peer has one queue and one time limit, which is no
//! longer than the retransmission timeout of any of its groups. Only the queue's first entry can be overdue. A group whose
//! entry is overdue gets a timer of its own, and its Raft decides when to resend.

use std::collections::VecDeque;

use crate::id::{Index, Nanos, NodeId};
use crate::shard::common::Slot;

/// An AppendEntries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) at: Nanos,
    pub(super) slot: Slot,
    /// Its last block.
    pub(super) last: Index,
}

#[derive(Debug)]
struct PeerQueue {
    peer: NodeId,
    limit: Nanos,
    sent: VecDeque<Sent>,
}

#[derive(Debug, Default)]
pub(super) struct Unacknowledged {
    queues: Vec<PeerQueue>,
}

impl Unacknowledged {
    /// `limit` is called only for a peer that has no queue yet.
    #[inline]
    pub(super) fn push(&mut self, peer: NodeId, sent: Sent, limit: impl FnOnce() -> Nanos) {
        let Some(queue) = self.queues.iter_mut().find(|it| it.peer == peer) else {
            self.queues.push(PeerQueue { peer, limit: limit(), sent: VecDeque::from([sent]) });
            return;
        };
        assert!(queue.sent.back().is_none_or(|it| it.at <= sent.at), "a queue is ordered by time");
        queue.sent.push_back(sent);
    }

    /// Also forgets the peers that owe nothing, which may have left the cluster.
    pub(super) fn set_limits(&mut self, limit_of: impl Fn(NodeId) -> Nanos) {
        self.queues.retain(|it| !it.sent.is_empty());
        for queue in &mut self.queues {
            queue.limit = limit_of(queue.peer);
        }
    }

    /// Drops each queue's first entries, up to one that is still awaited.
    #[inline]
    pub(super) fn drop_answered(&mut self, is_awaited: impl Fn(NodeId, &Sent) -> bool) {
        for queue in &mut self.queues {
            while queue.sent.pop_front_if(|it| !is_awaited(queue.peer, it)).is_some() {}
        }
    }

    /// When the first entry becomes overdue.
    pub(super) fn deadline(&self) -> Option<Nanos> {
        let deadline = |queue: &PeerQueue| Some(queue.sent.front()?.at.after(queue.limit));
        self.queues.iter().filter_map(deadline).min()
    }

    /// Removes an entry that is overdue. It may have been answered behind one that was not.
    pub(super) fn take_overdue(&mut self, now: Nanos) -> Option<(NodeId, Sent)> {
        for queue in &mut self.queues {
            if let Some(sent) = queue.sent.pop_front_if(|it| it.at.after(queue.limit) <= now) {
                return Some((queue.peer, sent));
            }
        }
        None
    }

    #[cfg(feature = "sim")]
    pub(super) fn has(&self, peer: NodeId, slot: Slot) -> bool {
        let queue = self.queues.iter().find(|it| it.peer == peer);
        queue.is_some_and(|queue| queue.sent.iter().any(|it| it.slot == slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: NodeId = NodeId(1);
    const FAR: NodeId = NodeId(2);

    fn sent(at: u64) -> Sent {
        Sent { at: Nanos(at), slot: Slot::at(at as u32), last: Index(1) }
    }

    fn three_each() -> Unacknowledged {
        let mut queues = Unacknowledged::default();
        for at in [1, 2, 3] {
            queues.push(NEAR, sent(at), || Nanos(10));
            queues.push(FAR, sent(at), || Nanos(100));
        }
        queues
    }

    #[test]
    fn a_lost_message_is_overdue_after_the_limit_of_its_own_peer() {
        let mut queues = three_each();
        queues.drop_answered(|peer, it| peer == FAR || it.at == Nanos(2));
        assert_eq!(queues.deadline(), Some(Nanos(12)));
        assert_eq!(queues.take_overdue(Nanos(11)), None);
        assert_eq!(queues.take_overdue(Nanos(12)), Some((NEAR, sent(2))));
        queues.drop_answered(|peer, _| peer == FAR);
        assert_eq!(queues.deadline(), Some(Nanos(101)));
        assert_eq!(queues.take_overdue(Nanos(101)), Some((FAR, sent(1))));
        queues.drop_answered(|_, _| false);
        assert_eq!(queues.deadline(), None);
    }

    #[test]
    fn a_new_limit_applies_to_messages_that_are_in_flight() {
        let mut queues = three_each();
        queues.set_limits(|_| Nanos(5));
        assert_eq!(queues.deadline(), Some(Nanos(6)));
    }
}
