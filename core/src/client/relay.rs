//! The rules for relayed appends: the batches that a node's Kafka listener appends for a producer.
//!
//! A producer that gives up on a request closes its connection, and continues at another broker. Its old request
//! must then not be stored behind its later records. In Kafka, only the leader stores a batch, so a replaced leader
//! refuses such a request. A listener also forwards batches, so each relayed append has a [`Reach`]:
//!
//! ```text
//!             this process pauses             the connection closes,          the producer is told
//!           ──────────────────────▶           or no probe succeeds            that the batch failed
//! AnyLeader                         Unconfirmed ──────────────────▶ OwnNode ──────────────────────▶ Nowhere
//!           ◀──────────────────────
//!              a probe succeeds
//! ```
//!
//! An event can skip states to the right. The client ends an append that it would have to send beyond its reach. An
//! attempt that is already in flight runs its course, so the appends behind it are not disturbed.
//!
//! [`Presence`] gives a batch its first reach. [`ReplyOrder`] decides whether a batch may be acknowledged, and
//! [`RefusedReuse`] whether a transaction may use a sequence again.

mod presence;

use std::ops::Range;

pub use self::presence::{Admission, Margins, OwnLeadership, Presence};
use crate::bugs::{self, Bug};
use crate::id::{GroupId, Nanos, Term};

/// No producer is assumed to give up on a request sooner. A wait for the network adds the distance between the
/// nodes. A pause of this process is measured locally, so its threshold does not.
pub const PRODUCER_TIMEOUT_MIN: Nanos = Nanos::from_millis(1_000);

/// No producer that has given up on a request is assumed to store a later record sooner. It must first connect
/// again, and have its retry acknowledged. This is the clients' default pause before a retry.
pub const RETRY_TIME_MIN: Nanos = Nanos::from_millis(100);

/// The nodes to which a relayed append may still be sent, from the widest to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Its producer waits for it.
    AnyLeader,
    /// Its producer may have left unnoticed. It goes to another leader only after a probe, and waits until then.
    Unconfirmed,
    /// Its producer has left. As in Kafka, it is stored only by the leader that has read it: the listener's own
    /// node, in the same term, and before the producer could have given up. Otherwise its later records may be stored.
    OwnNode,
    /// It is not sent again.
    Nowhere,
}

/// On whose behalf an append is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relay {
    /// The number of the producer's connection.
    pub sender: u64,
    /// False for `acks=0`. Such a producer never gives up, and may close its connection at once.
    pub expects_reply: bool,
    /// When the producer was last known to be connected. A pause of this process after that time calls for a probe.
    pub heard_at: Nanos,
    /// The term in which the listener's own node led the log when the batch was admitted; 0 if it did not lead.
    pub own_term: Term,
    /// The shortest time in which its producer gives up, with the distance between the nodes.
    pub timeout: Nanos,
    /// Where the append may be sent.
    pub reach: Reach,
}

/// An event that changes the reach of a sender's appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SenderEvent {
    /// A probe has shown that the sender is still connected.
    Confirmed {
        /// The number of its connection.
        sender: u64,
        /// When the probe succeeded.
        at: Nanos,
    },
    /// The sender's connection has closed.
    Closed {
        /// The number of that connection.
        sender: u64,
    },
    /// The sender is told that its batches for one log have failed.
    Failed {
        /// The number of its connection.
        sender: u64,
        /// That log.
        group: GroupId,
    },
}

impl Relay {
    /// Applies an event to an append for `log`.
    pub fn apply(&mut self, log: GroupId, event: SenderEvent) {
        match event {
            SenderEvent::Confirmed { sender, at } if sender == self.sender => {
                self.heard_at = at;
                if self.reach == Reach::Unconfirmed {
                    self.reach = Reach::AnyLeader;
                }
            }
            SenderEvent::Closed { sender } if sender == self.sender => self.narrow(Reach::OwnNode),
            SenderEvent::Failed { sender, group } if sender == self.sender && group == log => {
                self.reach = Reach::Nowhere;
            }
            _ => {}
        }
    }

    /// Whether its producer may have left during a pause of this process that ended at `resumed_at`.
    #[must_use]
    pub fn predates_pause(&self, resumed_at: Nanos) -> bool {
        self.expects_reply && self.heard_at.after(PRODUCER_TIMEOUT_MIN) < resumed_at
    }

    pub(super) fn on_pause(&mut self, resumed_at: Nanos) {
        if self.predates_pause(resumed_at) {
            self.narrow(Reach::Unconfirmed);
        }
    }

    /// No probe has succeeded in time.
    pub(super) fn on_probe_overdue(&mut self) {
        if self.reach == Reach::Unconfirmed {
            self.reach = Reach::OwnNode;
        }
    }

    fn narrow(&mut self, reach: Reach) {
        if self.expects_reply && !bugs::is_on(Bug::AbandonedBatchForwarded) {
            self.reach = self.reach.max(reach);
        }
    }
}

/// Notices that the process has been paused. It has then seen neither elections nor closed connections.
#[derive(Debug)]
pub(super) struct PauseWatch {
    awake_at: Nanos,
    /// When the latest pause ended.
    resumed_at: Nanos,
}

impl PauseWatch {
    /// An idle client wakes this often, so that a longer gap is a pause.
    const INTERVAL: Nanos = Nanos::from_millis(250);

    pub(super) fn new(now: Nanos) -> Self {
        Self { awake_at: now, resumed_at: Nanos(0) }
    }

    pub(super) fn deadline(&self) -> Nanos {
        self.awake_at.after(Self::INTERVAL)
    }

    pub(super) fn resumed_at(&self) -> Nanos {
        self.resumed_at
    }

    /// Returns whether a pause ends now.
    pub(super) fn on_awake(&mut self, now: Nanos) -> bool {
        let was_paused = now.since(self.deadline()) > PRODUCER_TIMEOUT_MIN;
        if was_paused {
            self.resumed_at = now;
        }
        self.awake_at = self.awake_at.max(now);
        was_paused
    }
}

/// Keeps a batch's success from vouching for the failed batch before it.
///
/// librdkafka takes a success for that of all earlier batches. But other records can fill the earlier sequences,
/// such as those of an aborted transaction. So a batch that directly follows a failure fails once too, and the
/// producer sends both again. Call it for one producer and log, in the order of the replies.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplyOrder {
    /// The sequence after the batch of the previous reply, if that was a failure.
    failed_end: Option<u64>,
}

impl ReplyOrder {
    /// The batch with these sequences gets an error after which its producer retries.
    pub fn on_failure(&mut self, sequences: Range<u64>) {
        assert!(!sequences.is_empty(), "a batch has a record");
        self.failed_end = Some(sequences.end);
    }

    /// The batch is stored. Returns whether its producer may be told so.
    #[must_use]
    pub fn on_stored(&mut self, sequences: Range<u64>) -> bool {
        let follows_failure = self.failed_end.take() == Some(sequences.start);
        if follows_failure && !bugs::is_on(Bug::AcknowledgedBehindFailure) {
            self.on_failure(sequences);
            return false;
        }
        true
    }
}

/// A transactional batch that was refused because it uses a sequence again.
///
/// Such a batch may be a late request of an earlier transaction, so the log never takes the first one. Most clients
/// answer the refusal with a new epoch. kafkajs cannot, and sends the sequence once more on the same connection. That
/// batch is no late request, so it is stored. Keep one for each connection, log, producer and epoch.
#[derive(Clone, Copy, Debug)]
pub struct RefusedReuse {
    /// The first sequence of the refused batch.
    pub sequence: u64,
    /// The log's end between the refusal and its reply.
    pub end: u64,
}

impl RefusedReuse {
    /// The highest offset of a stored batch whose sequence a new batch may use again. A batch that was stored after
    /// the refusal lies above it, so a retry of that batch is still recognised.
    #[must_use]
    pub fn reusable_offset_max(self, sequence: u64) -> Option<u64> {
        if sequence == self.sequence { self.end.checked_sub(1) } else { None }
    }
}

#[cfg(test)]
mod tests;
