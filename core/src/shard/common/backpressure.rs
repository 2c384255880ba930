//! How long a shard has slowed its producers, and why.

use crate::frame::client::StageStatus;
use crate::id::Nanos;

/// Time counts as recent for one to two such periods.
const PERIOD: Nanos = Nanos::from_millis(10_000);

/// Why producers are slowed. Each value is its code in `Status::stages`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The leader's own segment writes are behind.
    OwnSegments = 64,
    /// Those of a follower that the majority needs are behind.
    FollowerSegments = 65,
    /// The leader's journal is full, or too much waits for its disk.
    JournalFull = 66,
    /// Too many bytes wait for a majority.
    Uncommitted = 67,
}

impl Cause {
    /// In the order of their codes.
    pub const ALL: [Self; 4] =
        [Self::OwnSegments, Self::FollowerSegments, Self::JournalFull, Self::Uncommitted];

    /// Its name in metrics and JSON.
    #[must_use]
    pub fn word(self) -> &'static str {
        ["own_segments", "follower_segments", "journal_full", "uncommitted"][self.position()]
    }

    fn position(self) -> usize {
        self as usize - Self::OwnSegments as usize
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Total {
    append_count: u64,
    time: u64,
    /// The last period with a delay, the time in that period, and the time in the one before.
    recent: (u64, u64, u64),
}

impl Total {
    fn recent_at(&self, now: Nanos) -> (u64, u64, u64) {
        let period = now.0 / PERIOD.0;
        match period.saturating_sub(self.recent.0) {
            0 => self.recent,
            1 => (period, 0, self.recent.1),
            _ => (period, 0, 0),
        }
    }
}

/// Totals by cause, since the shard started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backpressure {
    totals: [Total; Cause::ALL.len()],
    /// Delays that overlap count once.
    counted_until: Nanos,
}

impl Backpressure {
    /// An append was delayed or refused for this time.
    pub(crate) fn add(&mut self, cause: Cause, from: Nanos, to: Nanos) {
        let span = to.since(from.max(self.counted_until)).0;
        self.counted_until = self.counted_until.max(to);
        let total = &mut self.totals[cause.position()];
        total.append_count += 1;
        total.time += span;
        total.recent = total.recent_at(to);
        total.recent.1 += span;
    }

    /// The appends that were delayed or refused, and the time in which any was.
    #[must_use]
    pub fn of(&self, cause: Cause) -> (u64, Nanos) {
        let total = &self.totals[cause.position()];
        (total.append_count, Nanos(total.time))
    }

    /// Released clients skip stages that they do not know.
    pub(crate) fn summary(&self, now: Nanos) -> impl Iterator<Item = StageStatus> {
        let seen = self.totals.iter().zip(Cause::ALL).filter(|it| it.0.append_count > 0);
        seen.map(move |(total, cause)| {
            let (_, current, previous) = total.recent_at(now);
            let span = Nanos(PERIOD.0 + now.0 % PERIOD.0);
            StageStatus {
                count: total.append_count,
                sum_ns: total.time,
                p50_ns: super::rate_of((current + previous).min(span.0), span),
                p99_ns: 0,
                stage: cause as u8,
            }
        })
    }
}
