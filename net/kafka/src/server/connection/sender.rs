//! A connection as the sender of batches. It gathers the evidence for the rules of [`ringwood_core::client::relay`].
//!
//! Kafka's protocol has no ping, so a probe is the first byte of the next reply, sent early. That byte is the top of
//! the reply's size, and so 0. An open socket acknowledges it, and a closed one answers with a reset, however much
//! of its own data that socket has yet to deliver.

use std::cell::Cell;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::client::relay::{Admission, OwnLeadership, Presence, Reach, Relay, SenderEvent};
use ringwood_core::id::Nanos;
use ringwood_net::clock;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::Job;
use super::incoming::Incoming;
use crate::api::produce::Origin;
use crate::server::Broker;
use crate::wire::slices::Slices;

/// The kernel reports no acknowledgement, so the socket is examined after pauses of at least this length.
const PAUSE_MIN: Duration = Duration::from_millis(1);

pub(super) struct Sender<'a> {
    broker: &'a Broker,
    incoming: &'a Incoming<'a>,
    number: u64,
    presence: Cell<Presence>,
    /// When the latest bytes were written to the socket.
    written_at: Cell<Nanos>,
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
            presence: Cell::new(Presence::new(clock::now())),
            written_at: Cell::new(Nanos(0)),
            has_probed: Cell::new(false),
            pending_count: Cell::new(0),
        }
    }

    pub(super) fn written_at(&self) -> Nanos {
        self.written_at.get()
    }

    /// A request has arrived, or has finished a wait.
    pub(super) fn on_request(&self) {
        let now = clock::now();
        let timeout = self.broker.cluster.client().producer_timeout();
        let mut presence = self.presence.get();
        if presence.is_in_doubt(now, timeout) && self.incoming.unsent_size() == Some(0) {
            presence.on_delivered(self.written_at.get());
        }
        presence.on_request(now, timeout);
        self.presence.set(presence);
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

    /// Call it just before a reply is written. Returns `None` if the reply contradicts the probe.
    pub(super) fn on_reply(&self, mut frame: Slices) -> Option<Slices> {
        self.written_at.set(clock::now());
        if self.has_probed.take() && frame.copied.remove(0) != 0 {
            return None;
        }
        Some(frame)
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
                let mut presence = self.presence.get();
                presence.on_delivered(clock::now());
                self.presence.set(presence);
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
        let heard_at = self.sender.presence.get().heard_at();
        Relay { sender: self.sender.number, expects_reply, heard_at, reach }
    }
}

impl Prober<'_, '_, '_> {
    async fn reach(&self, leadership: Option<OwnLeadership>) -> Reach {
        let sender = self.sender;
        sender.on_request();
        loop {
            let is_closed = sender.incoming.is_closed();
            if let Admission::Submit(reach) = sender.presence.get().admit(is_closed, leadership) {
                return reach;
            }
            let (done, probed) = oneshot::channel();
            if self.queue.send(Job::Probe(done)).await.is_err() || probed.await.is_err() {
                return Reach::Nowhere;
            }
        }
    }
}
