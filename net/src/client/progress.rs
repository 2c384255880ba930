//! The rule for waits on a network: an exchange fails when it stops making progress, however far or slow its link is.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringwood_core::id::Nanos;
use tokio::time::timeout;

use crate::clock;

/// When a connection was last accepted, or last received bytes. Clones share that time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<AtomicU64>);

impl Progress {
    pub(super) fn note(&self) {
        self.0.store(clock::now().0, Ordering::Relaxed);
    }

    pub(super) fn last_at(&self) -> Nanos {
        Nanos(self.0.load(Ordering::Relaxed))
    }

    /// Runs `work`, unless there is no progress for `silence_max`.
    pub(crate) fn watch<F: Future>(
        &self,
        silence_max: Duration,
        work: F,
    ) -> impl Future<Output = io::Result<F::Output>> {
        watch(|| self.last_at(), silence_max, work)
    }
}

/// The same for any source of the time of the last progress.
pub(super) fn watch<F: Future>(
    last_at: impl Fn() -> Nanos,
    silence_max: Duration,
    work: F,
) -> impl Future<Output = io::Result<F::Output>> {
    // An `async fn` would hold `work` twice, and a debug build copies that into each caller's frame.
    let (mut work, mut left) = (Box::pin(work), silence_max);
    async move {
        loop {
            if let Ok(output) = timeout(left, &mut work).await {
                return Ok(output);
            }
            let silence = Duration::from_nanos(clock::now().since(last_at()).0);
            left = (silence_max.checked_sub(silence)).ok_or(io::ErrorKind::TimedOut)?;
        }
    }
}
