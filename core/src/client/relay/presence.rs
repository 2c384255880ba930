//! What a listener knows about the producer at the other end of one connection.
//!
//! The arrival of a request proves nothing. The kernel of a producer that has closed its socket still delivers the
//! requests in it, after an outage or over a slow link, and the end of the stream comes last. The only proof is a TCP
//! acknowledgement of the listener's own bytes, because a closed socket answers with a reset.
//!
//! | acknowledged bytes                   | they show that                     | so no later record is stored for |
//! | ------------------------------------ | ---------------------------------- | -------------------------------- |
//! | any, written at time `t`             | the producer was connected at `t`  | [`Margins::retry`] after `t`     |
//! | a reply that left no request waiting | all further requests are after `t` | [`Margins::timeout`] after `t`   |

use std::collections::VecDeque;

use super::Reach;
use crate::bugs::{self, Bug};
use crate::id::{Nanos, Term};

/// Replies within this time count as one write.
const WRITE_TIME_MAX: Nanos = Nanos::from_millis(10);
/// Older writes are forgotten, which only delays a proof.
const WRITE_COUNT_MAX: usize = 128;

/// The listener's own node as the leader of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnLeadership {
    /// When the node last lost an earlier leadership of the log; 0 if it never has.
    pub lost_at: Nanos,
    /// The term in which it leads.
    pub term: Term,
}

/// What a listener does with a batch that is ready to be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Submit it.
    Submit(Reach),
    /// First find out whether the producer's socket is still open, and then ask again.
    Probe,
}

/// The least times that a producer needs to store a record ahead of a request on this connection.
#[derive(Clone, Copy, Debug)]
pub struct Margins {
    /// From when it sends the request.
    pub timeout: Nanos,
    /// From when it closes the connection.
    pub retry: Nanos,
}

#[derive(Clone, Copy, Debug)]
struct Proof {
    /// The producer was connected at this time.
    heard_at: Nanos,
    /// Every request that has no reply yet was sent after this time.
    sent_after: Nanos,
}

/// Replies that the producer's socket is not known to have acknowledged.
#[derive(Clone, Copy, Debug)]
struct Write {
    began_at: Nanos,
    size: usize,
    /// What an acknowledgement of all its bytes shows.
    proof: Proof,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Presence {
    proof: Proof,
    /// From the oldest to the newest.
    writes: VecDeque<Write>,
}

impl Presence {
    /// The state of a connection that is accepted now.
    #[must_use]
    pub fn new(now: Nanos) -> Self {
        Self { proof: Proof { heard_at: now, sent_after: now }, writes: VecDeque::new() }
    }

    /// When the producer was last known to be connected.
    #[must_use]
    pub fn heard_at(&self) -> Nanos {
        self.proof.heard_at
    }

    /// Whether the producer may have stored a later record by `now`.
    #[must_use]
    pub fn is_in_doubt(&self, now: Nanos, margins: Margins) -> bool {
        now.since(self.proof.sent_after) > margins.timeout
            && now.since(self.proof.heard_at) > margins.retry
    }

    /// Whether [`on_unacknowledged`](Self::on_unacknowledged) could bring a newer proof.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// A reply of this size is written. `is_last` says that no byte of a further request has arrived.
    pub fn on_reply(&mut self, now: Nanos, size: usize, is_last: bool) {
        let newest = self.writes.back().map_or(self.proof, |write| write.proof);
        assert!(now >= newest.heard_at, "time goes backwards");
        assert!(size > 0, "a reply has a header");
        let sent_after = if is_last { now } else { newest.sent_after };
        let proof = Proof { heard_at: now, sent_after };
        if let Some(write) = self.writes.back_mut()
            && now.since(write.began_at) < WRITE_TIME_MAX
        {
            write.size += size;
            write.proof = proof;
            return;
        }
        if self.writes.len() == WRITE_COUNT_MAX {
            self.writes.pop_front();
        }
        self.writes.push_back(Write { began_at: now, size, proof });
    }

    /// The producer's socket has acknowledged all replies except for their last `size` bytes.
    pub fn on_unacknowledged(&mut self, size: usize) {
        let mut written_size: usize = self.writes.iter().map(|write| write.size).sum();
        while let Some(&oldest) = self.writes.front()
            && written_size - oldest.size >= size
        {
            assert!(oldest.proof.heard_at >= self.proof.heard_at, "a proof replaces an older one");
            written_size -= oldest.size;
            self.proof = oldest.proof;
            self.writes.pop_front();
        }
    }

    /// The producer's socket has acknowledged a probe, and so all replies before it.
    pub fn on_probed(&mut self, now: Nanos) {
        self.on_unacknowledged(0);
        assert!(now >= self.proof.heard_at, "time goes backwards");
        self.proof.heard_at = now;
    }

    /// `leadership` is `None` if another node leads the batch's log.
    #[must_use]
    pub fn admit(
        &self,
        now: Nanos,
        margins: Margins,
        is_closed: bool,
        leadership: Option<OwnLeadership>,
    ) -> Admission {
        if bugs::is_on(Bug::AbandonedBatchForwarded) {
            return Admission::Submit(Reach::AnyLeader);
        }
        let other_has_led = leadership.is_none_or(|own| own.lost_at > self.proof.heard_at);
        let may_be_overtaken = other_has_led && self.is_in_doubt(now, margins);
        match (is_closed, may_be_overtaken) {
            (false, false) => Admission::Submit(Reach::AnyLeader),
            (false, true) => Admission::Probe,
            (true, false) => Admission::Submit(Reach::OwnNode),
            (true, true) => Admission::Submit(Reach::Nowhere),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARGINS: Margins = Margins { timeout: ms(1_000), retry: ms(100) };

    const fn ms(millis: u64) -> Nanos {
        Nanos::from_millis(millis)
    }

    fn regained_after(millis: u64) -> Option<OwnLeadership> {
        Some(OwnLeadership { lost_at: ms(millis), term: Term(1) })
    }

    /// The last millisecond at which the producer cannot have stored a later record.
    fn safe_until(presence: &Presence) -> u64 {
        (0..).find(|millis| presence.is_in_doubt(ms(millis + 1), MARGINS)).unwrap()
    }

    #[test]
    fn a_batch_in_doubt_needs_an_unbroken_leadership_or_a_connected_producer() {
        use Admission::{Probe, Submit};
        let presence = Presence::new(ms(1_000));
        for (now, is_closed, leadership, expected) in [
            (2_000, false, None, Submit(Reach::AnyLeader)),
            (2_000, true, None, Submit(Reach::OwnNode)),
            (2_000, true, regained_after(1_500), Submit(Reach::OwnNode)),
            (2_001, false, regained_after(1_000), Submit(Reach::AnyLeader)),
            (2_001, true, regained_after(1_000), Submit(Reach::OwnNode)),
            (2_001, false, None, Probe),
            (2_001, true, None, Submit(Reach::Nowhere)),
            // Balancing has returned the log to this node.
            (2_001, false, regained_after(1_001), Probe),
            (2_001, true, regained_after(1_001), Submit(Reach::Nowhere)),
        ] {
            let admission = presence.admit(ms(now), MARGINS, is_closed, leadership);
            assert_eq!(admission, expected, "{now} {is_closed} {leadership:?}");
        }
    }

    #[test]
    fn a_reply_counts_once_all_of_it_is_acknowledged() {
        let mut presence = Presence::new(ms(0));
        presence.on_reply(ms(500), 10, true);
        presence.on_reply(ms(2_000), 20, false);
        presence.on_reply(ms(2_009), 30, false);
        presence.on_reply(ms(2_010), 40, true);
        assert_eq!(safe_until(&presence), 1_000);
        // The unacknowledged bytes, and the proof that the other bytes give.
        for (size, heard_at, expected) in [
            (91, 0, 1_000),
            (90, 500, 1_500),
            (41, 500, 1_500),
            // A request was already waiting, so it may be close to its timeout.
            (40, 2_009, 2_109),
            (1, 2_009, 2_109),
            (0, 2_010, 3_010),
        ] {
            assert!(presence.has_writes());
            presence.on_unacknowledged(size);
            assert_eq!((presence.heard_at(), safe_until(&presence)), (ms(heard_at), expected));
        }
        assert!(!presence.has_writes());
    }

    #[test]
    fn a_probe_shows_a_connected_producer_but_not_the_age_of_its_request() {
        let mut presence = Presence::new(ms(0));
        presence.on_reply(ms(4_500), 10, true);
        presence.on_probed(ms(5_000));
        assert_eq!((presence.heard_at(), safe_until(&presence)), (ms(5_000), 5_500));
        presence.on_probed(ms(9_000));
        assert_eq!(safe_until(&presence), 9_100);
    }

    /// The bystander: a far producer that pipelines never has all its replies acknowledged.
    #[test]
    fn a_steady_stream_of_acknowledgements_needs_no_probe_and_little_memory() {
        let mut presence = Presence::new(ms(0));
        let far = Margins { retry: ms(500), ..MARGINS };
        for now in 0..10_000 {
            presence.on_reply(ms(now), 50, false);
            if presence.is_in_doubt(ms(now), far) {
                presence.on_unacknowledged(400 * 50);
            }
            assert_eq!(
                presence.admit(ms(now), far, false, None),
                Admission::Submit(Reach::AnyLeader)
            );
        }
        (10_000..20_000).for_each(|now| presence.on_reply(ms(now), 50, false));
        assert_eq!(presence.writes.len(), WRITE_COUNT_MAX);
    }
}
