//! Wakes a librdkafka producer that waits for a former group coordinator.
//!
//! librdkafka caches the coordinator to which it sends a transaction's offsets. Once that broker has left the
//! metadata, it looks for another only when one of its connections opens or closes, and it ignores the caller's
//! timeout. So a connection is closed if it has announced offsets, and they do not arrive.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::lock;
use crate::wire::request::Query;
use crate::wire::transaction::Request;

/// Clients send the offsets as soon as they have the reply. librdkafka asks for a coordinator only if it has
/// waited for over a second by then.
const OFFSETS_TIMEOUT: Duration = Duration::from_millis(1200);

/// The producers whose offsets are awaited, and until when; at most one for each connection.
#[derive(Default)]
pub(super) struct Stalls(Mutex<BTreeMap<i64, Instant>>);

/// A connection's entry in [`Stalls`].
pub(super) struct Announced<'a> {
    stalls: &'a Stalls,
    producer: i64,
    due_at: Instant,
}

impl Stalls {
    /// Sees every query, because the offsets may arrive on another connection. Returns the producer
    /// that announces some.
    pub(super) fn on_query(&self, query: &Query) -> Option<i64> {
        match query {
            Query::Transaction(Request::AddOffsets(sender, _)) => return Some(sender.producer.id),
            Query::Transaction(
                Request::CommitOffsets(sender, ..) | Request::End { sender, .. },
            ) => {
                lock(&self.0).remove(&sender.producer.id);
            }
            _ => {}
        }
        None
    }

    /// Call it when AddOffsetsToTxn has succeeded.
    pub(super) fn announce(&self, producer: i64) -> Announced<'_> {
        let due_at = Instant::now() + OFFSETS_TIMEOUT;
        lock(&self.0).insert(producer, due_at);
        Announced { stalls: self, producer, due_at }
    }
}

impl Announced<'_> {
    /// Waits for the offsets' deadline, and returns whether they have missed it. Cancel safe.
    pub(super) async fn has_stalled(this: &mut Option<Self>) -> bool {
        if let Some(it) = this {
            sleep_until(it.due_at).await;
        }
        this.take().is_some_and(|it| it.withdraw())
    }

    /// Returns whether it was still awaited.
    fn withdraw(&self) -> bool {
        let mut awaited = lock(&self.stalls.0);
        awaited.get(&self.producer) == Some(&self.due_at)
            && awaited.remove(&self.producer).is_some()
    }
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}
