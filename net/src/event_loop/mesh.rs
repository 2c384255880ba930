//! The bounded queues between the shard threads of one node.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam::queue::{ArrayQueue, SegQueue};
use ringwood_core::id::ShardId;
use ringwood_core::limits::{SHARD_COUNT_MAX, SHARD_QUEUE_SIZE_MAX, STRANGER_COUNT_MAX};
use ringwood_core::router::Envelope;

use super::Command;
use crate::ring::Waker;
use crate::security::acceptor::Handover;

/// Envelopes in one queue: more than a busy shard forwards in one turn.
const ENVELOPE_COUNT_MAX: usize = 1024;

#[derive(Debug)]
struct Inbox {
    envelopes: ArrayQueue<Envelope>,
    /// Bytes in `envelopes`.
    size: AtomicUsize,
    handovers: ArrayQueue<Handover>,
    /// Each answers a call, a catalog change or a fetch, or is awaited by its sender.
    commands: SegQueue<Command>,
    waker: Waker,
}

/// One shard's access to the queues.
#[derive(Debug)]
pub(crate) struct Mesh {
    me: ShardId,
    inboxes: Arc<[OnceLock<Inbox>]>,
}

impl Mesh {
    pub(crate) fn new() -> Self {
        Self { me: ShardId(0), inboxes: (0..SHARD_COUNT_MAX).map(|_| OnceLock::new()).collect() }
    }

    pub(crate) fn of_shard(&self, me: ShardId) -> Self {
        Self { me, inboxes: Arc::clone(&self.inboxes) }
    }

    pub(crate) fn shard_count(&self) -> usize {
        self.inboxes.iter().map_while(OnceLock::get).count()
    }

    fn inbox(&self, shard: ShardId) -> &Inbox {
        self.inboxes[usize::from(shard.0)]
            .get()
            .expect("a shard attaches before others learn of it")
    }

    /// Creates this shard's queues.
    pub(crate) fn attach(&self, waker: Waker) {
        self.inboxes[usize::from(self.me.0)].get_or_init(|| Inbox {
            envelopes: ArrayQueue::new(ENVELOPE_COUNT_MAX),
            size: AtomicUsize::new(0),
            handovers: ArrayQueue::new(STRANGER_COUNT_MAX),
            commands: SegQueue::new(),
            waker,
        });
    }

    pub(crate) fn command(&self, to: ShardId, command: Command) {
        self.inbox(to).commands.push(command);
        self.inbox(to).waker.wake();
    }

    /// Shard 0 is last, because it forwards requests to the others.
    pub(crate) fn command_all(&self, command: impl Fn() -> Command) {
        for to in (0..self.shard_count() as u16).rev() {
            self.command(ShardId(to), command());
        }
    }

    pub(crate) fn wake_all(&self) {
        self.inboxes.iter().filter_map(OnceLock::get).for_each(|inbox| inbox.waker.wake());
    }

    pub(crate) fn next_command(&self) -> Option<Command> {
        self.inbox(self.me).commands.pop()
    }

    /// Returns the envelope if the queue is full.
    pub(crate) fn send(&self, to: ShardId, envelope: Envelope) -> Option<Envelope> {
        let (inbox, size) = (self.inbox(to), envelope.size());
        let refused = if inbox.size.fetch_add(size, Ordering::Relaxed) < SHARD_QUEUE_SIZE_MAX {
            inbox.envelopes.push(envelope).err()
        } else {
            Some(envelope)
        };
        if refused.is_some() {
            inbox.size.fetch_sub(size, Ordering::Relaxed);
        }
        inbox.waker.wake();
        refused
    }

    /// If the queue is full, the connection closes and its caller redials.
    pub(crate) fn hand_over(&self, to: ShardId, handover: Handover) {
        if self.inbox(to).handovers.push(handover).is_ok() {
            self.inbox(to).waker.wake();
        }
    }

    /// How many handovers and envelopes are queued at this moment. Later ones wake the shard again.
    pub(crate) fn queued(&self) -> (usize, usize) {
        let inbox = self.inbox(self.me);
        (inbox.handovers.len(), inbox.envelopes.len())
    }

    pub(crate) fn next_envelope(&self) -> Option<Envelope> {
        let inbox = self.inbox(self.me);
        inbox.envelopes.pop().inspect(|envelope| {
            inbox.size.fetch_sub(envelope.size(), Ordering::Relaxed);
        })
    }

    pub(crate) fn next_handover(&self) -> Option<Handover> {
        self.inbox(self.me).handovers.pop()
    }
}
