//! Appends rejected with `Forgotten`. The leader accepts the next retry on the same connection, so
//! that eviction cannot starve a slow producer.
//!
//! The retry's `offset_min` states that no earlier attempt is stored below the end offset in the
//! rejection. Grants last for one leadership.

use std::collections::VecDeque;

use crate::id::{ConnectionId, Epoch, Offset, ProducerId};
use crate::limits::PRODUCER_COUNT_MAX;

/// A producer epoch on one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) connection: ConnectionId,
    pub(super) producer: ProducerId,
    pub(super) epoch: Epoch,
}

#[derive(Debug, Default)]
pub(super) struct Readmissions {
    list: VecDeque<(Sender, Offset)>,
}

impl Readmissions {
    /// Replaces any earlier grant for the producer. `end` is the offset sent in the rejection.
    pub(super) fn grant(&mut self, sender: Sender, end: Offset) {
        self.revoke(sender.producer);
        if self.list.len() == PRODUCER_COUNT_MAX {
            self.list.pop_front();
        }
        self.list.push_back((sender, end));
    }

    /// Uses up a grant, if `offset_min` shows that the sender saw the rejection.
    pub(super) fn take(&mut self, sender: Sender, offset_min: Offset) -> bool {
        let matches = |(other, end): &(Sender, Offset)| *other == sender && *end <= offset_min;
        let is_granted = self.list.iter().any(matches);
        if is_granted {
            self.revoke(sender.producer);
        }
        is_granted
    }

    /// Once an append of the producer is accepted, a delayed copy must not use the grant.
    pub(super) fn revoke(&mut self, producer: ProducerId) {
        self.list.retain(|(other, _)| other.producer != producer);
    }

    pub(super) fn clear(&mut self) {
        self.list.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_has_one_grant_across_connections() {
        let on = |connection, epoch| Sender {
            connection: ConnectionId(connection),
            producer: ProducerId(7),
            epoch: Epoch(epoch),
        };
        let mut readmissions = Readmissions::default();
        readmissions.grant(on(1, 0), Offset(100));
        readmissions.grant(on(2, 0), Offset(200));
        assert!(!readmissions.take(on(1, 0), Offset(200)), "a delayed attempt");
        assert!(readmissions.take(on(2, 0), Offset(200)));
        readmissions.grant(on(1, 0), Offset(100));
        readmissions.revoke(ProducerId(7));
        assert!(
            !readmissions.take(on(1, 0), Offset(100)),
            "an attempt was accepted on another connection"
        );
    }

    #[test]
    fn a_grant_is_used_once_on_its_connection() {
        let sender = |connection, producer, epoch| Sender {
            connection: ConnectionId(connection),
            producer: ProducerId(producer),
            epoch: Epoch(epoch),
        };
        let mut readmissions = Readmissions::default();
        readmissions.grant(sender(1, 7, 0), Offset(100));
        readmissions.grant(sender(1, 7, 0), Offset(200));
        for other in [sender(2, 7, 0), sender(1, 8, 0), sender(1, 7, 1)] {
            assert!(!readmissions.take(other, Offset(200)));
        }
        assert!(
            !readmissions.take(sender(1, 7, 0), Offset(199)),
            "the sender has not seen the rejection"
        );
        assert!(readmissions.take(sender(1, 7, 0), Offset(200)));
        assert!(!readmissions.take(sender(1, 7, 0), Offset(200)));
        for producer in 0..=PRODUCER_COUNT_MAX as u64 {
            readmissions.grant(sender(1, producer, 0), Offset(1));
        }
        assert!(!readmissions.take(sender(1, 0, 0), Offset(1)), "the oldest is dropped");
        assert!(readmissions.take(sender(1, 1, 0), Offset(1)));
        readmissions.revoke(ProducerId(3));
        assert!(!readmissions.take(sender(1, 3, 0), Offset(1)));
        readmissions.clear();
        assert!(!readmissions.take(sender(1, 2, 0), Offset(1)));
    }
}
