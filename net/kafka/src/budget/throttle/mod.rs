//! Enforces quotas. As in Kafka (KIP-219), a Produce request is answered at once with the time to pause, and the
//! connection's next one is held for that time. A held request stays in the socket, outside the memory budget.

mod bucket;

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Buf;
use kafka_protocol::messages::ApiKey;
use ringwood_core::catalog::access::{ANONYMOUS, Direction, Quota};
use tokio::time::sleep;

use self::bucket::{Bucket, Buckets};
use crate::budget::Owner;
use crate::server_log::ServerLog;
use crate::{Counted, lock};

/// The start of a request that is read before it is admitted. It holds any client id that a quota can name.
pub(crate) const HEAD_SIZE: usize = 320;
/// The longest pause that a consumer is told. Nothing could end it early when its quota is raised.
const FETCH_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A Fetch then gets an empty response, well before its client gives up.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(10);
/// Slows down a producer that reconnects to avoid its pauses. It was not told of this wait, and must not time out.
const FIRST_PRODUCE_WAIT_MAX: Duration = Duration::from_secs(1);
/// A waiting request looks up its quota this often.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The metrics of quotas.
#[derive(Debug, Default)]
pub struct Throttling {
    /// The Produce and the Fetch responses that have a throttle time, and its sums.
    pub requests: [AtomicU64; 2],
    pub millis: [AtomicU64; 2],
    /// The connections whose next request waits for its quota.
    pub connections: AtomicU64,
}

pub(crate) struct Throttle {
    counters: Arc<Throttling>,
    log: Arc<ServerLog>,
    buckets: Mutex<Buckets>,
    reported_at: Mutex<Option<Instant>>,
}

/// A request to which a quota applies.
pub(crate) struct Metered {
    direction: Direction,
    quota: Quota,
    bucket: Arc<Bucket>,
    /// The debt of its bucket, with this request.
    debt: Duration,
    /// Its turn did not come in time. A Fetch then gets no records.
    pub(crate) is_overdue: bool,
}

/// A bucket and its total at some moment. A request waits only for those bytes, so later ones cannot prolong the wait.
pub(crate) struct Mark(Arc<Bucket>, u64);

/// The direction and client id of a Produce or Fetch request. A longer id is cut off.
pub(crate) fn classify(mut head: &[u8]) -> Option<(Direction, Cow<'_, str>)> {
    let direction = match ApiKey::try_from(head.try_get_i16().ok()?).ok()? {
        ApiKey::Produce => Direction::Produce,
        ApiKey::Fetch => Direction::Fetch,
        _ => return None,
    };
    let (_version, _correlation) = (head.try_get_i16().ok()?, head.try_get_i32().ok()?);
    let size = usize::try_from(head.try_get_i16().ok()?).unwrap_or(0);
    Some((direction, String::from_utf8_lossy(head.get(..size).unwrap_or(head))))
}

impl Throttle {
    pub(crate) fn new(counters: Arc<Throttling>, log: Arc<ServerLog>) -> Self {
        Self { buckets: Mutex::default(), reported_at: Mutex::default(), counters, log }
    }

    /// Waits for a request's turn. A Produce is charged its `size` then. `None` if it has no quota.
    /// `produced` marks the last Produce of its connection.
    pub(crate) async fn meter(
        &self,
        direction: Direction,
        (owner, client): (&Owner, &str),
        find_quota: impl Fn() -> Option<Quota>,
        size: usize,
        produced: &mut Option<Mark>,
    ) -> Option<Metered> {
        let (start, mut waiting) = (Instant::now(), None);
        let (mut mark, unannounced_max) = match direction {
            Direction::Produce => (produced.take(), FIRST_PRODUCE_WAIT_MAX),
            Direction::Fetch => (None, FETCH_WAIT_MAX),
        };
        let mut wait_max = Duration::MAX;
        loop {
            let quota = find_quota()?;
            let now = Instant::now();
            let bucket = lock(&self.buckets).get(direction, (owner, client), quota, now);
            let total = match mark.take() {
                Some(Mark(marked, total)) if Arc::ptr_eq(&marked, &bucket) => total,
                _ => {
                    wait_max = unannounced_max;
                    bucket.total()
                }
            };
            let mut debt = bucket.debt_up_to(total, now);
            if debt.is_zero() || now - start >= wait_max {
                let is_overdue = !debt.is_zero();
                if direction == Direction::Produce {
                    bucket.take(size, now);
                    let total = bucket.total();
                    debt = bucket.debt_up_to(total, now);
                    *produced = Some(Mark(Arc::clone(&bucket), total));
                }
                return Some(Metered { direction, quota, bucket, debt, is_overdue });
            }
            mark = Some(Mark(bucket, total));
            waiting.get_or_insert_with(|| Counted::new(&self.counters.connections));
            sleep(debt.min(RECHECK_INTERVAL)).await;
        }
    }

    /// The `throttle_time_ms` of a response. Metrics and the server log note it.
    pub(crate) fn throttle_time(&self, request: &Metered, user: &Owner, client: &str) -> i32 {
        let millis = request.debt.as_micros().div_ceil(1000).min(i32::MAX as u128) as u64;
        if millis == 0 {
            return 0;
        }
        let Metered { direction, quota, .. } = *request;
        self.counters.requests[direction as usize].fetch_add(1, Ordering::Relaxed);
        self.counters.millis[direction as usize].fetch_add(millis, Ordering::Relaxed);
        let mut reported_at = lock(&self.reported_at);
        if reported_at.is_none_or(|it| it.elapsed() >= REPORT_INTERVAL) {
            *reported_at = Some(Instant::now());
            let user = match user {
                Owner::User(name) => name,
                _ => ANONYMOUS,
            };
            let (client, rate) = (format!("{client:.255}"), quota.bytes_per_second);
            self.log.inform(format_args!("user {user:?} with client id {client:?} is throttled to {direction} {rate} bytes per second"));
        }
        millis as i32
    }
}

impl Metered {
    /// A Fetch is charged only afterwards, so those in progress share the bytes of one second.
    pub(crate) fn fetch_size_max(&self) -> usize {
        let fetch_count = (Arc::strong_count(&self.bucket) - 1).max(1);
        (self.quota.bytes_per_second as usize).div_ceil(fetch_count)
    }

    pub(crate) fn charge(&mut self, size: usize) {
        // Clients accept a response without partitions only if it has a throttle time.
        let least = Duration::from_millis(self.is_overdue.into());
        self.debt = self.bucket.take(size, Instant::now()).clamp(least, FETCH_PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::request::decode_header;

    #[test]
    fn the_head_of_any_request_is_classified_as_its_header_is_decoded() {
        let (mut random, mut decoded) = (fastrand::Rng::with_seed(1), 0);
        for _ in 0..5000 {
            let mut bytes = vec![0, random.u8(..3), 0, 5, 0, 0, 0, random.u8(..)];
            bytes.extend(random.i16(-2..8).to_be_bytes());
            bytes.extend((0..8).map(|_| random.u8(..140)));
            bytes.truncate(random.usize(..30));
            let found = classify(&bytes);
            if let Ok((header, _)) = decode_header(bytes.clone().into()) {
                let direction = [Direction::Produce, Direction::Fetch].get(header.key as usize);
                assert_eq!(found, direction.map(|it| (*it, header.client.into())));
                decoded += 1;
            }
        }
        assert!(decoded > 1000);
    }
}
