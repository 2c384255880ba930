//! A Kafka listener without I/O: it applies the rules of `client::relay` as the real one does.

use ringwood_core::client::relay::{
    Admission, Margins, OwnLeadership, Reach, RefusedReuse, Relay, SenderEvent,
};
use ringwood_core::client::{AppendError, Options, Sequencing};
use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::{Nanos, Term};

use super::kafka::{Accepted, Produce, Reply};
use super::{LONG, PRODUCER_TIMEOUT_MIN, World};
use crate::support::remote::Remote;

/// A listener gives up on a partition that has lacked a quorum for this long.
const LEADERLESS_AFTER: Nanos = Nanos::from_millis(60);

/// These producers retry without a pause, but a retry and a later record each take a few turns.
const MARGINS: Margins = Margins { timeout: PRODUCER_TIMEOUT_MIN, retry: Nanos::from_millis(4) };

pub(super) struct Listener {
    pub(super) remote: Remote,
    pub(super) leadership: Option<OwnLeadership>,
    lost_at: Nanos,
    /// When its node last reached a majority.
    pub(super) had_quorum_at: Nanos,
}

impl Listener {
    /// Each start has a new producer id.
    pub(super) fn new(node: usize, now: Nanos) -> Self {
        let producer = 1_000 + 3 * now.0 + node as u64;
        Self {
            remote: Remote::of_listener(producer, LONG, node),
            leadership: None,
            lost_at: Nanos(0),
            had_quorum_at: now,
        }
    }
}

impl World {
    pub(super) fn turn_listener(&mut self, node: usize) {
        let now = self.cluster.now;
        let replica = self.cluster.replica(node, self.group).filter(|replica| replica.is_leader);
        let listener = &mut self.listeners[node];
        let term = replica.map(|replica| Term(replica.term));
        if listener.leadership.is_some_and(|own| Some(own.term) != term) {
            listener.lost_at = now;
        }
        listener.leadership = term.map(|term| OwnLeadership { lost_at: listener.lost_at, term });
        let reachable = (0..3).filter(|peer| !self.cluster.cut.contains(&(node, *peer)));
        if reachable.count() >= 2 {
            listener.had_quorum_at = now;
        }
        listener.remote.turn(&mut self.cluster);
    }

    pub(super) fn turn_connection(&mut self, number: usize) {
        let connection = &self.connections[number];
        let is_delivered = self.cluster.now >= connection.stalled_until;
        if is_delivered && !connection.is_closed {
            self.read(number);
        }
        self.answer(number);
    }

    /// Reads one request, or the end of the stream.
    fn read(&mut self, number: usize) {
        let now = self.cluster.now;
        let connection = &mut self.connections[number];
        let Some(request) = connection.unread.pop_front() else {
            if connection.is_closed_by_producer {
                self.close(number);
            }
            return;
        };
        let leadership = self.listeners[connection.node].leadership;
        if !connection.is_closed_by_producer {
            connection.presence.on_unacknowledged(0);
        }
        let mut admission = connection.presence.admit(now, MARGINS, false, leadership);
        if admission == Admission::Probe {
            self.counts.probes += 1;
            let is_closed = connection.is_closed_by_producer;
            if !is_closed {
                connection.presence.on_probed(now);
            }
            admission = connection.presence.admit(now, MARGINS, is_closed, leadership);
        }
        let Admission::Submit(reach) = admission else { panic!("a probe decides") };
        // Kafka stores such a request too.
        if leadership.is_some_and(|own| own.lost_at <= request.sent_at)
            && connection.is_closed_by_producer
        {
            self.late_at_leader.extend(&request.values);
        }
        // The end of the stream may wait for a retransmission.
        if connection.is_closed_by_producer && self.cluster.below(2) == 0 {
            connection.stalled_until = now.after(Nanos::from_millis(self.cluster.below(50) as u64));
        }
        self.submit(number, request, reach);
    }

    fn submit(&mut self, number: usize, request: Produce, reach: Reach) {
        let now = self.cluster.now;
        let connection = &mut self.connections[number];
        let listener = &mut self.listeners[connection.node];
        let heard_at = connection.presence.heard_at();
        let own_term = listener.leadership.map_or(Term(0), |own| own.term);
        let relay = Relay {
            sender: number as u64,
            expects_reply: true,
            heard_at,
            own_term,
            timeout: PRODUCER_TIMEOUT_MIN,
            reach,
        };
        let mut options = Options { relay: Some(relay), ..Options::default() };
        options.conditions.is_batch = true;
        if let Some(epoch) = request.epoch {
            let producer = request.values[0].producer.into();
            options.conditions.operation = Operation::Sequenced;
            options.conditions.is_transactional = true;
            options.sequencing = Sequencing { producer, epoch, sequence: request.sequence };
            if let Some((refused_epoch, refused)) = connection.refused_reuse
                && refused_epoch == epoch
            {
                options.conditions.reuses = refused.reusable_offset_max(request.sequence);
            }
        }
        self.request_count += 1;
        let token = self.request_count;
        // The real listener refuses single batches too, such as to name a new leader.
        let mut result = None;
        if request.epoch.is_some() && self.cluster.below(12) == 0 {
            result = Some(Err(AppendError::Unknown(None)));
        } else {
            listener.remote.submit(now, self.group, token, request.records(), options);
        }
        connection.accepted.push_back(Accepted { request, token, result });
    }

    fn close(&mut self, number: usize) {
        let connection = &mut self.connections[number];
        connection.is_closed = true;
        let event = SenderEvent::Closed { sender: number as u64 };
        let remote = &mut self.listeners[connection.node].remote;
        remote.abandon(self.cluster.now, event, PRODUCER_TIMEOUT_MIN);
    }

    /// Answers the oldest request, if its result is known.
    fn answer(&mut self, number: usize) {
        let now = self.cluster.now;
        let connection = &mut self.connections[number];
        let listener = &mut self.listeners[connection.node];
        let Some(oldest) = connection.accepted.front_mut() else { return };
        oldest.result = oldest.result.or(listener.remote.results.remove(&oldest.token));
        let mut reply = match oldest.result {
            None if now.since(listener.had_quorum_at) > LEADERLESS_AFTER => {
                let event = SenderEvent::Failed { sender: number as u64, group: self.group };
                listener.remote.abandon(now, event, PRODUCER_TIMEOUT_MIN);
                Reply::Retry
            }
            None => return,
            Some(Ok(_)) => Reply::Stored,
            Some(Err(AppendError::OtherBytes { .. })) => {
                self.counts.changed_retries += 1;
                Reply::Stored
            }
            Some(Err(AppendError::Abandoned { .. })) => {
                self.counts.abandoned += 1;
                Reply::Retry
            }
            Some(Err(AppendError::SequenceConflict | AppendError::SequenceTooOld)) => {
                self.counts.conflicts += 1;
                Reply::Refused
            }
            Some(Err(_)) => Reply::Retry,
        };
        if let Some(epoch) = oldest.request.epoch {
            let sequences = oldest.request.sequences();
            if reply == Reply::Refused {
                let refused =
                    RefusedReuse { sequence: sequences.start, end: self.log.len() as u64 };
                connection.refused_reuse = Some((epoch, refused));
            }
            if reply == Reply::Retry {
                connection.order.on_failure(sequences);
            } else if reply == Reply::Stored && !connection.order.on_stored(sequences) {
                reply = Reply::Retry;
            }
        }
        connection.accepted.pop_front();
        connection.replies.push_back(reply);
        let is_last = connection.accepted.is_empty() && connection.unread.is_empty();
        connection.presence.on_reply(now, 1, is_last);
    }
}
