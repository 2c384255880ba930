//! Token buckets. They have no clock of their own.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringwood_core::catalog::access::{Direction, Quota};

use crate::budget::Owner;
use crate::lock;

/// An idle client saves up its rate for this long.
const BURST_SECONDS: f64 = 1.0;
/// Clients choose their ids. Beyond this, the new ids of a user share a bucket for each rate.
const BUCKET_COUNT_MAX: usize = 16_384;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Bucket {
    level: Mutex<Level>,
}

/// It counts bytes and not time, so a higher rate also applies to an old debt.
struct Level {
    /// Negative for a debt.
    bytes: f64,
    /// All bytes that were ever taken.
    total: u64,
    rate: f64,
    at: Instant,
}

#[derive(PartialEq, Eq, Hash)]
enum Clients {
    All,
    One(String),
    Surplus { rate: u64 },
}

#[derive(Default)]
pub(super) struct Buckets {
    all: HashMap<(Direction, Option<Owner>, Clients), Arc<Bucket>>,
    swept_at: Option<Instant>,
}

impl Level {
    /// Returns whether it is full.
    fn refill(&mut self, now: Instant) -> bool {
        let earned = self.rate * now.saturating_duration_since(self.at).as_secs_f64();
        let capacity = self.rate * BURST_SECONDS;
        (self.bytes, self.at) = (capacity.min(self.bytes + earned), self.at.max(now));
        self.bytes >= capacity
    }

    /// A debt keeps its duration under a lower rate. Clients would otherwise time out over their earlier bytes.
    fn set_rate(&mut self, rate: f64) {
        if rate < self.rate && self.bytes < 0.0 {
            self.bytes *= rate / self.rate;
        }
        self.rate = rate;
    }
}

impl Bucket {
    /// Takes any number of bytes, and returns how long it is then in debt.
    pub(super) fn take(&self, size: usize, now: Instant) -> Duration {
        let mut level = lock(&self.level);
        level.refill(now);
        level.bytes -= size as f64;
        level.total += size as u64;
        Duration::from_secs_f64((-level.bytes).max(0.0) / level.rate)
    }

    pub(super) fn total(&self) -> u64 {
        lock(&self.level).total
    }

    /// How long it takes until an earlier total is repaid.
    pub(super) fn debt_up_to(&self, total: u64, now: Instant) -> Duration {
        let mut level = lock(&self.level);
        level.refill(now);
        let later = (level.total - total) as f64;
        Duration::from_secs_f64((-level.bytes - later).max(0.0) / level.rate)
    }
}

impl Buckets {
    /// The bucket of a client, set to the quota's rate.
    pub(super) fn get(
        &mut self,
        direction: Direction,
        (user, client): (&Owner, &str),
        quota: Quota,
        now: Instant,
    ) -> Arc<Bucket> {
        if self.swept_at.is_none_or(|at| now >= at + SWEEP_INTERVAL) {
            // A full bucket equals a new one.
            self.all.retain(|_, it| Arc::strong_count(it) > 1 || !lock(&it.level).refill(now));
            self.swept_at = Some(now);
        }
        let rate = quota.bytes_per_second.max(1);
        let mut key = (direction, quota.is_per_user.then(|| user.clone()), Clients::All);
        if quota.is_per_client {
            key.2 = Clients::One(client.into());
            if self.all.len() >= BUCKET_COUNT_MAX && !self.all.contains_key(&key) {
                (key.1, key.2) = (Some(user.clone()), Clients::Surplus { rate });
            }
        }
        let (rate, bytes) = (rate as f64, f64::INFINITY);
        let bucket = self.all.entry(key).or_insert_with(|| {
            Arc::new(Bucket { level: Mutex::new(Level { bytes, total: 0, rate, at: now }) })
        });
        lock(&bucket.level).set_rate(rate);
        Arc::clone(bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn quota(bytes_per_second: u64, is_per_user: bool, is_per_client: bool) -> Quota {
        Quota { bytes_per_second, is_per_user, is_per_client }
    }

    impl Buckets {
        fn of(&mut self, user: &str, client: &str, quota: Quota, now: Instant) -> Arc<Bucket> {
            self.get(Direction::Produce, (&Owner::User(user.into()), client), quota, now)
        }
    }

    #[test]
    fn a_client_that_offers_ten_times_its_quota_gets_the_quota_after_any_rest() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (rate, mut now) = (1 << random.u32(6..34), Instant::now());
            let bucket = Buckets::default().of("a", "", quota(rate, true, false), now);
            bucket.take(1, now);
            now += SECOND * random.u32(..100_000);
            let (end, mut sent) = (now + 300 * SECOND, 0);
            // When each connection is read again, and the total after its last request.
            let mut connections = vec![(now, 0); random.usize(1..8)];
            while let Some((at, total)) = connections.iter_mut().min().filter(|it| it.0 < end) {
                assert_eq!(bucket.debt_up_to(*total, *at).as_micros(), 0, "seed {seed}");
                let size = random.u64(1..2 * rate);
                let pace = SECOND.mul_f64(size as f64 / (10 * rate) as f64);
                *at += bucket.take(size as usize, *at).max(pace);
                (*total, sent) = (bucket.total(), sent + size);
            }
            let most = 301 + 2 * connections.len() as u64;
            assert!((299..=most).contains(&(sent / rate)), "seed {seed}");
        }
    }

    #[test]
    fn a_debt_outlasts_a_sweep_and_only_a_higher_rate_changes_its_duration() {
        let (mut buckets, start) = (Buckets::default(), Instant::now());
        let mut take =
            |rate, size, now| buckets.of("a", "", quota(rate, true, false), now).take(size, now);
        assert_eq!(take(100, 500_100, start), 5000 * SECOND);
        assert_eq!(take(100, 0, start + 1000 * SECOND), 4000 * SECOND);
        assert_eq!(take(400_000, 0, start + 1000 * SECOND), SECOND);
        assert_eq!(take(50_000, 0, start + 1000 * SECOND), SECOND);
    }

    #[test]
    fn clients_share_what_their_quota_does_not_tell_apart() {
        for (by_user, by_client) in [(true, false), (false, true), (true, true)] {
            let (mut buckets, now) = (Buckets::default(), Instant::now());
            let mut of = |user, client| buckets.of(user, client, quota(1, by_user, by_client), now);
            of("a", "x").take(9, now);
            assert_eq!(of("b", "x").take(0, now).is_zero(), by_user);
            assert_eq!(of("a", "y").take(0, now).is_zero(), by_client);
        }
    }

    #[test]
    fn many_client_ids_take_bounded_memory_and_do_not_throttle_another_user() {
        let (mut buckets, now, each) = (Buckets::default(), Instant::now(), quota(9, false, true));
        for id in 0..BUCKET_COUNT_MAX + 5 {
            let debt = buckets.of("a", &id.to_string(), each, now).take(9, now);
            assert_eq!(debt.is_zero(), id <= BUCKET_COUNT_MAX);
        }
        assert!(buckets.of("b", "x", each, now).take(9, now).is_zero());
        assert_eq!(buckets.all.len(), BUCKET_COUNT_MAX + 2);
        buckets.of("a", "x", each, now + SWEEP_INTERVAL);
        assert_eq!(buckets.all.len(), 1);
    }
}
