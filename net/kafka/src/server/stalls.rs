//! Wakes a librdkafka producer that waits for a former group coordinator.
//!
//! librdkafka caches the coordinator to which it sends a transaction's offsets. Once that broker has left the
//! metadata, it looks for another only when one of its connections opens or closes, and it ignores the caller's
//! timeout. So a connection is closed if it has announced offsets, and they do not arrive.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::Common;
use crate::lock;
use crate::wire::request::Query;
use crate::wire::transaction::Request;

/// Clients send the offsets as soon as they have the reply.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(1);

/// The producers whose offsets are awaited; at most one for each connection.
#[derive(Default)]
pub(super) struct Stalls(Mutex<BTreeSet<i64>>);

/// A producer whose connection has had no request since AddOffsetsToTxn.
pub(super) struct Announced<'a> {
    common: &'a Common,
    producer: i64,
}

impl<'a> Announced<'a> {
    /// Sees every query. The offsets may arrive on another connection.
    pub(super) fn on_query(common: &'a Common, query: &Query) -> Option<Self> {
        match query {
            Query::Transaction(Request::AddOffsets(sender, _)) => {
                let producer = sender.producer.id;
                lock(&common.stalls.0).insert(producer);
                return Some(Self { common, producer });
            }
            Query::Transaction(Request::CommitOffsets(sender, ..)) => {
                lock(&common.stalls.0).remove(&sender.producer.id);
            }
            _ => {}
        }
        None
    }

    /// Waits for the offsets' deadline, and returns whether they have missed it.
    pub(super) async fn has_stalled(this: Option<Self>) -> bool {
        let Some(Self { common, producer }) = &this else {
            return false;
        };
        sleep(OFFSETS_TIMEOUT).await;
        let has_stalled = lock(&common.stalls.0).contains(producer);
        (common.counters.stalled_offsets).fetch_add(has_stalled.into(), Ordering::Relaxed);
        has_stalled
    }
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        lock(&self.common.stalls.0).remove(&self.producer);
    }
}
