//! Gives a [`Guard`] to the writes of 0.1.1 clients, which send none.
//!
//! A client sends a request only after its connection's handshake, so the node's stamp from that time
//! is safe to use, however long the request was delayed. If that stamp is too old, the node asks the
//! client to try again. A client that is still waiting does, and its second copy gets the stamp from
//! the time of that reply.

use std::collections::VecDeque;

use super::call::CallError;
use super::request::{Guard, Stamp};
use crate::bugs::{self, Bug};
use crate::id::Nanos;

/// How long a stamp may be used. It is about as long as such a client waits for an answer.
const STAMP_LIFETIME: Nanos = Nanos::from_millis(10_000);
/// Entries in each list. Forgetting one only causes another retry.
const ENTRY_COUNT_MAX: usize = 4096;

/// One copy of a write without a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The request's id.
    pub id: u64,
    /// Identifies the connection on this node.
    pub connection: (u16, u64),
    /// A time before the node answered the connection's `Hello`.
    pub greeted_at: Nanos,
}

/// A node's recent stamps.
#[derive(Debug, Default)]
pub struct Stamps {
    /// When each count of decisions was reached.
    history: VecDeque<Stamp>,
    /// The writes whose clients were asked to try again.
    retries: VecDeque<(Origin, Stamp)>,
}

fn push<T>(list: &mut VecDeque<T>, entry: T) {
    if list.len() == ENTRY_COUNT_MAX {
        list.pop_front();
    }
    list.push_back(entry);
}

impl Stamps {
    /// Call this after the catalog has changed.
    pub fn record(&mut self, stamp: Stamp) {
        if self.history.back().is_none_or(|last| last.seen != stamp.seen) {
            push(&mut self.history, stamp);
        }
    }

    /// The guard of a write that arrives at `now`.
    #[must_use]
    pub fn guard(&self, now: Nanos, origin: Origin) -> Guard {
        let sent_after = match bugs::is_on(Bug::RequestStampedOnArrival) {
            true => now,
            false => origin.greeted_at,
        };
        let retry = self.retries.iter().rev().find(|(it, _)| *it == origin);
        let stamp = retry.map(|(_, stamp)| *stamp).unwrap_or_else(|| {
            let before = self.history.iter().rev().find(|it| it.now < sent_after);
            let seen = before.map_or(0, |it| it.seen);
            Stamp { seen, now: sent_after }
        });
        Guard { seen: stamp.seen, deadline: stamp.now.after(STAMP_LIFETIME) }
    }

    /// Turns a failure into one that the client understands, and prepares for its retry.
    pub fn on_failure(&mut self, stamp: Stamp, origin: Origin, error: CallError) -> CallError {
        let error = match error {
            CallError::Stale(_) => CallError::Unavailable("the request must be sent again".into()),
            error => error,
        };
        if matches!(error, CallError::Unavailable(_)) {
            push(&mut self.retries, (origin, stamp));
        }
        error
    }
}
