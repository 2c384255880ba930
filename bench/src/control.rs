//! `Control`: lets another task or thread follow a run, and end it early.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use crate::tally::Tally;

/// Its clones control the same runs.
#[derive(Clone, Debug, Default)]
pub struct Control {
    is_stopped: watch::Sender<bool>,
    counts: Arc<[AtomicU64; 2]>,
}

impl Control {
    /// Ends the current run, and every later one at once.
    pub fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Whether `stop` was called.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        *self.is_stopped.borrow()
    }

    /// Waits until `stop` is called.
    pub async fn stopped(&self) {
        let _ = self.is_stopped.subscribe().wait_for(|it| *it).await;
    }

    /// The acknowledged and the failed appends of the current run.
    #[must_use]
    pub fn counts(&self) -> [u64; 2] {
        self.counts.each_ref().map(|it| it.load(Ordering::Relaxed))
    }

    pub(crate) fn publish(&self, tally: &Tally) {
        self.counts[0].store(tally.acked_count, Ordering::Relaxed);
        self.counts[1].store(tally.error_count(), Ordering::Relaxed);
    }
}
