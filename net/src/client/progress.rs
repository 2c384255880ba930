//! The rule for waits on a network: an exchange fails when it stops making progress, however far or slow its link is.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::frame::client::Status;
use ringwood_core::id::{Nanos, NodeId};
use tokio::time::timeout;

use super::Client;
use crate::clock;
use crate::threading::lock;

/// A transfer that takes longer is slow. None does on a local network, so waits there keep their length.
const SLOW_AFTER: Nanos = Nanos::from_millis(100);
/// The most round trips between nodes that one request takes.
const ROUND_TRIP_COUNT: u32 = 4;
/// A longer round trip is more likely overload than distance.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(750);
/// A node that takes longer to accept a connection is more likely overloaded than far.
const DIAL_TIME_MAX: Duration = Duration::from_millis(1_500);

/// The progress of a connection, or of several. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Times>);

#[derive(Debug, Default)]
struct Times {
    /// When a connection was last accepted, or last received bytes.
    last_at: AtomicU64,
    /// When it last carried a part of a slow transfer.
    slow_at: AtomicU64,
    /// When the incomplete reply began, or 0.
    began_at: AtomicU64,
    whole: Option<Progress>,
}

impl Progress {
    /// The progress of one more connection, which also counts here.
    pub(crate) fn part(&self) -> Self {
        Self(Arc::new(Times { whole: Some(self.clone()), ..Times::default() }))
    }

    fn store(&self, now: Nanos, is_slow: bool) {
        for it in std::iter::successors(Some(self), |it| it.0.whole.as_ref()) {
            it.0.last_at.store(now.0, Relaxed);
            if is_slow {
                it.0.slow_at.store(now.0, Relaxed);
            }
        }
    }

    pub(super) fn note(&self) {
        self.store(clock::now(), false);
    }

    pub(super) fn note_upload(&self, now: Nanos) {
        self.store(now, true);
    }

    pub(super) fn note_read(&self, now: Nanos, ends_reply: bool) {
        let began_at = Some(self.0.began_at.load(Relaxed)).filter(|it| *it > 0);
        let began_at = began_at.map_or(now, Nanos);
        self.0.began_at.store(if ends_reply { 0 } else { began_at.0 }, Relaxed);
        self.store(now, now.since(began_at) >= SLOW_AFTER);
    }

    pub(super) fn last_at(&self) -> Nanos {
        Nanos(self.0.last_at.load(Relaxed))
    }

    pub(super) fn slow_at(&self) -> Nanos {
        Nanos(self.0.slow_at.load(Relaxed))
    }

    /// Runs `work`, unless there is no progress for `silence_max`.
    pub(crate) fn watch<F: Future>(
        &self,
        silence_max: Duration,
        work: F,
    ) -> impl Future<Output = io::Result<F::Output>> {
        // A debug build would copy a large future into each caller's frame.
        watch(|| self.last_at(), silence_max, Box::pin(work))
    }

    /// The same on connections that other requests use too. Their replies must not prolong the wait for a node that
    /// hangs, so only a slow transfer counts.
    pub(crate) fn watch_shared<F: Future>(
        &self,
        silence_max: Duration,
        work: F,
    ) -> impl Future<Output = io::Result<F::Output>> {
        watch(|| self.slow_at(), silence_max, Box::pin(work))
    }
}

async fn watch<F: Future + Unpin>(
    last_at: impl Fn() -> Nanos,
    silence_max: Duration,
    mut work: F,
) -> io::Result<F::Output> {
    let mut left = silence_max;
    loop {
        if let Ok(output) = timeout(left, &mut work).await {
            return Ok(output);
        }
        let silence = Duration::from_nanos(clock::now().since(last_at()).0);
        left = silence_max.checked_sub(silence).ok_or(io::ErrorKind::TimedOut)?;
    }
}

/// What a node's own questions have shown about its links to the others.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    /// How long the last connection to each node took to open, unless it failed. That is two or three round trips.
    pub(crate) dial_times: Arc<Mutex<BTreeMap<NodeId, Duration>>>,
    pub(crate) progress: Progress,
}

impl Links {
    /// What the farthest node adds to the time for a new connection and a call.
    pub(crate) fn distance(&self) -> Duration {
        let longest = lock(&self.dial_times).values().max().copied();
        2 * longest.map_or(Duration::ZERO, |it| DIAL_TIME_MAX.min(it))
    }

    /// Waits for answers for as long as suits a local network, plus the distance, and while a slow one arrives.
    pub(crate) fn wait<F: Future>(
        &self,
        wait: Duration,
        answers: F,
    ) -> impl Future<Output = io::Result<F::Output>> {
        self.progress.watch_shared(wait + self.distance(), answers)
    }
}

#[doc(hidden)]
impl Client {
    /// Takes the round trips between the nodes from their answers to a survey.
    pub(super) fn note_round_trips<'a>(&self, statuses: impl Iterator<Item = &'a Status>) {
        let peers = statuses.flat_map(|it| &it.peers);
        let longest = peers.filter(|it| it.connected == 1).map(|it| it.rtt_ns);
        self.shared().round_trip_ns.store(longest.max().unwrap_or(0), Relaxed);
    }

    /// Lengthens a wait that suits a local network by the nodes' distance, as of the last [`status`](Self::status).
    #[must_use]
    pub fn with_distance(&self, wait: Duration) -> Duration {
        let round_trip = Duration::from_nanos(self.shared().round_trip_ns.load(Relaxed));
        wait + ROUND_TRIP_COUNT * round_trip.min(ROUND_TRIP_MAX)
    }

    /// Runs `work`, unless no node sends this client anything for `wait`, [with the distance](Self::with_distance).
    pub fn unless_silent<F: Future>(
        &self,
        wait: Duration,
        work: F,
    ) -> impl Future<Output = io::Result<F::Output>> {
        self.shared().calls.progress.watch(self.with_distance(wait), work)
    }

    /// The same for a client that serves many callers, where only a slow transfer counts as progress.
    pub fn unless_stalled<F: Future + Unpin>(
        &self,
        wait: Duration,
        work: F,
    ) -> impl Future<Output = io::Result<F::Output>> {
        let progress = &self.shared().calls.progress;
        watch(|| progress.slow_at(), self.with_distance(wait), work)
    }
}

#[cfg(test)]
#[test]
fn only_a_reply_that_takes_long_is_a_slow_transfer() {
    let whole = Progress::default();
    let (first, second) = (whole.part(), whole.part());
    // The connection, the time of a read, whether it ends a reply, and the last time of a slow transfer.
    for (part, now, ends_reply, slow_at) in [
        (&first, 1_000, false, 0),
        (&first, 1_050, true, 0),
        (&first, 2_000, false, 0),
        (&second, 2_200, true, 0),
        (&first, 2_300, false, 2_300),
        (&first, 2_400, true, 2_400),
        (&first, 2_600, true, 2_400),
    ] {
        part.note_read(Nanos::from_millis(now), ends_reply);
        let expected = [now, slow_at].map(Nanos::from_millis);
        assert_eq!([whole.last_at(), whole.slow_at()], expected);
    }
    assert_eq!(second.slow_at(), Nanos(0));
}
