//! Decides whether the client's task polls for an append's reply, or sleeps until it arrives.

use ringwood_core::id::Nanos;

/// A reply is due for this long. A wake-up adds little to a longer wait.
const DUE_SPAN: Nanos = Nanos::from_millis(1);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Polling {
    /// See `ClientBuilder::busy_poll`.
    pub(super) is_enabled: bool,
    /// Whether to sleep even for a polled shard in this process.
    pub(super) ignores_shard: bool,
    /// The submitted batches without an outcome, and when the last was submitted.
    pub(super) batch_count: usize,
    pub(super) submitted_at: Nanos,
}

impl Polling {
    /// Whether to poll without a system call, for as long as a polled shard in this process does.
    pub(super) fn follows_shard(&self, now: Nanos, linger: Nanos) -> bool {
        !self.ignores_shard && self.is_due(now, linger)
    }

    /// Whether to yield the core, and then poll the sockets.
    pub(super) fn yields(&self, now: Nanos) -> bool {
        self.is_enabled && self.is_due(now, DUE_SPAN)
    }

    fn is_due(&self, now: Nanos, span: Nanos) -> bool {
        self.batch_count > 0 && now.since(self.submitted_at) < span
    }
}
