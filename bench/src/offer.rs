//! How the load generator offers records to the system under load.

use bytes::Bytes;
use ringwood_net::client::Outcome;

/// Accepts many concurrent appends. Used by one thread.
pub trait Target {
    /// An append in flight. Each lane's appends are polled in order, so one that completes early is
    /// observed only after those before it.
    type Pending: Future<Output = Outcome> + Unpin;

    /// Submits a record on `lane`, a (producer, log) pair. Under backpressure this waits, and the
    /// wait counts as latency.
    fn offer(&self, lane: usize, record: Bytes) -> impl Future<Output = Self::Pending>;
}
