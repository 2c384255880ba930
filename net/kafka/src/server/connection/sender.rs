//! A connection as the sender of batches. It gathers the evidence for the rules of [`ringwood_core::client::relay`].
//!
//! Kafka's protocol has no ping, so a probe is the first byte of the next reply, sent early. That byte is the top of
//! the reply's size, and so 0. An open socket acknowledges it, and a closed one answers with a reset, however much
//! of its own data that socket has yet to deliver.

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::client::relay::{
    Admission, Margins, OwnLeadership, Presence, RETRY_TIME_MIN, Reach, Relay, SenderEvent,
};
use ringwood_core::id::{Nanos, Term};
use ringwood_net::clock;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::Job;
use super::incoming::Incoming;
use crate::api::produce::Origin;
use crate::server::Broker;

/// The kernel reports no acknowledgement, so the socket is examined after pauses of at least this length.
const PAUSE_MIN: Duration = Duration::from_millis(1);

pub(super) struct Sender<'a> {
    broker: &'a Broker,
    incoming: &'a Incoming<'a>,
    number: u64,
    presence: RefCell<Presence>,
    /// The shortest round trip to the producer.
    round_trip: Cell<Duration>,
    /// When the latest reply was written, unless that was a reply to a fetch.
    answered_at: Cell<Option<Nanos>>,
    /// The requests that have begun to arrive, and whose turn has not ended.
    open_count: Cell<usize>,
    /// The first byte of the next reply has been sent.
    has_probed: Cell<bool>,
    /// The Produce requests whose result is not known yet.
    pending_count: Cell<usize>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(broker: &'a Broker, incoming: &'a Incoming<'a>) -> Self {
        Self {
            broker,
            incoming,
            number: broker.sender_count.fetch_add(1, Ordering::Relaxed),
            presence: RefCell::new(Presence::new(clock::now())),
            round_trip: Cell::new(Duration::ZERO),
            answered_at: Cell::new(None),
            open_count: Cell::new(0),
            has_probed: Cell::new(false),
            pending_count: Cell::new(0),
        }
    }

    /// When the latest reply was written. `None` after a fetch, whose reply a consumer can do without.
    pub(super) fn answered_at(&self) -> Option<Nanos> {
        self.answered_at.get()
    }

    /// The first bytes of a request have arrived.
    pub(super) fn on_request(&self) {
        self.open_count.update(|count| count + 1);
    }

    /// A request's turn ends without a reply.
    pub(super) fn on_unanswered(&self) {
        self.open_count.update(|count| count - 1);
    }

    fn margins(&self) -> Margins {
        let client = self.broker.cluster.client();
        let retry = client.with_distance(Duration::from_nanos(RETRY_TIME_MIN.0));
        // An acknowledgement is a round trip younger than the bytes that it is for.
        let retry = Nanos((retry + self.round_trip.get()).as_nanos() as u64);
        Margins { timeout: client.producer_timeout(), retry }
    }

    /// The kernel is asked only when the present proof is too old.
    fn admit(&self, leadership: Option<OwnLeadership>) -> Admission {
        let now = clock::now();
        let mut presence = self.presence.borrow_mut();
        if presence.has_writes()
            && presence.is_in_doubt(now, self.margins())
            && let Some(unsent_size) = self.incoming.unsent_size()
            && let Some(progress) = self.incoming.progress()
        {
            // The records of TLS are larger than the replies, which only delays a proof.
            presence.on_unacknowledged(unsent_size);
            self.round_trip.set(progress.round_trip_min);
        }
        presence.admit(now, self.margins(), self.incoming.is_closed(), leadership)
    }

    pub(super) fn on_produce_started(&self) {
        self.pending_count.update(|count| count + 1);
    }

    pub(super) fn on_produce_finished(&self) {
        self.pending_count.update(|count| count - 1);
    }

    /// The producer can get no further reply, or has closed its side of the connection.
    pub(super) fn on_closed(&self) {
        if self.pending_count.get() > 0 {
            self.broker
                .cluster
                .client()
                .on_sender_event(SenderEvent::Closed { sender: self.number });
        }
    }

    /// Call it just before a reply is written. Returns whether a probe has sent its first byte, which must be 0.
    pub(super) fn on_reply(&self) -> bool {
        self.open_count.update(|count| count - 1);
        self.has_probed.take()
    }

    /// A reply has been handed to the kernel, from `began_at` on. `was_last` is the result of
    /// [`is_idle`](Self::is_idle) at that time.
    pub(super) fn on_written(&self, began_at: Nanos, size: usize, was_last: bool, is_fetch: bool) {
        self.presence.borrow_mut().on_reply(began_at, size, was_last);
        self.answered_at.set(if is_fetch { None } else { Some(clock::now()) });
    }

    /// Whether every request that has begun to arrive has had its turn.
    pub(super) fn is_idle(&self) -> bool {
        self.open_count.get() == 0
    }

    /// Call it now and then while the next reply waits for a batch with this relay.
    pub(super) async fn check(&self, writer: &mut (impl AsyncWrite + Unpin), relay: Option<Relay>) {
        let client = self.broker.cluster.client();
        if relay.is_some_and(|relay| relay.predates_pause(client.resumed_at()))
            && self.probe(writer).await.is_ok_and(|is_connected| is_connected)
        {
            client
                .on_sender_event(SenderEvent::Confirmed { sender: self.number, at: clock::now() });
        }
        if self.incoming.is_closed() {
            self.on_closed();
        }
    }

    /// Returns whether the producer is connected. All earlier replies must have been written. Cancel safe.
    pub(super) async fn probe(&self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<bool> {
        if !self.has_probed.get() {
            writer.write_all(&[0]).await?;
            self.has_probed.set(true);
            self.broker.counters.producer_probes.fetch_add(1, Ordering::Relaxed);
        }
        writer.flush().await?;
        let started_at = Instant::now();
        while !self.incoming.is_closed() {
            if self.incoming.unsent_size() == Some(0) {
                self.presence.borrow_mut().on_probed(clock::now());
                return Ok(true);
            }
            sleep(PAUSE_MIN.max(started_at.elapsed() / 8)).await;
        }
        Ok(false)
    }
}

/// A sender, and the queue in which its probes wait behind the earlier replies.
pub(super) struct Prober<'a, 'connection, 'job> {
    pub(super) sender: &'a Sender<'connection>,
    pub(super) queue: &'a mpsc::Sender<Job<'job>>,
}

impl Origin for Prober<'_, '_, '_> {
    async fn relay(&self, expects_reply: bool, leadership: Option<OwnLeadership>) -> Relay {
        let reach = if expects_reply { self.reach(leadership).await } else { Reach::AnyLeader };
        let heard_at = self.sender.presence.borrow().heard_at();
        let own_term = leadership.map_or(Term(0), |own| own.term);
        let timeout = self.sender.broker.cluster.client().producer_timeout();
        Relay { sender: self.sender.number, expects_reply, heard_at, own_term, timeout, reach }
    }
}

impl Prober<'_, '_, '_> {
    async fn reach(&self, leadership: Option<OwnLeadership>) -> Reach {
        loop {
            if let Admission::Submit(reach) = self.sender.admit(leadership) {
                return reach;
            }
            let (done, probed) = oneshot::channel();
            if self.queue.send(Job::Probe(done)).await.is_err() || probed.await.is_err() {
                return Reach::Nowhere;
            }
        }
    }
}
