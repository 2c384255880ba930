//! Enforces quotas. While its bucket is in debt, a Produce or Fetch request stays in the socket, where it
//! holds none of the memory budget. Responses tell the client how long to pause.

mod bucket;

use std::borrow::Cow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use kafka_protocol::messages::ApiKey;
use ringwood_core::catalog::access::{ANONYMOUS, Direction, Quota};
use tokio::time::sleep;

use self::bucket::{Bucket, Buckets};
use crate::access::User;
use crate::memory::Owner;
use crate::wire::request::decode_header;
use crate::{Broker, Counted, lock};

/// The start of a request that is read before it is admitted. It holds any client id that a quota can name.
pub(crate) const HEAD_SIZE: usize = 320;
/// The longest pause that a client is told. Nothing could end it early when its quota is raised.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A Fetch then gets an empty response, well before its client gives up.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(10);
/// A shorter timeout in a Produce request counts as this.
const PRODUCE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// A request that is read this soon after an overdue one has waited behind it.
const BACKLOG_TIME: Duration = Duration::from_secs(1);
/// A waiting request looks up its quota this often.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Throttle {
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
    /// Its turn did not come in time, so it must not be executed.
    pub(crate) is_overdue: bool,
}

/// The direction and client id of a Produce or Fetch request. A longer id is cut off.
pub(crate) fn classify(mut head: &[u8]) -> Option<(Direction, Cow<'_, str>)> {
    let direction = match ApiKey::try_from(head.try_get_i16().ok()?).ok()? {
        ApiKey::Produce => Direction::Produce,
        ApiKey::Fetch => Direction::Fetch,
        _ => return None,
    };
    let (_version, _correlation) = (head.try_get_i16().ok()?, head.try_get_i32().ok()?);
    let size = usize::try_from(head.try_get_i16().ok()?).unwrap_or(0);
    Some((
        direction,
        String::from_utf8_lossy(head.get(..size).unwrap_or(head)),
    ))
}

/// How long a Produce request may wait. After that, its producer sends it again, and the old copies would use up
/// its quota and its connections. `None` with `acks=0`, which is never sent again, or if `head` does not say.
fn produce_timeout(head: &[u8]) -> Option<Duration> {
    let (_, mut r) = decode_header(Bytes::copy_from_slice(head)).ok()?;
    let (_id, acks, millis) = (r.nullable_string()?, r.i16()?, r.i32()?);
    (acks != 0).then(|| Duration::from_millis(millis.max(0) as u64).max(PRODUCE_TIMEOUT_MIN))
}

impl Broker {
    /// Waits for a request's turn. A Produce is charged its `size` then. `None` if it has no quota.
    /// `overdue_at` is when a request of its connection last waited in vain.
    pub(crate) async fn meter(
        &self,
        direction: Direction,
        user: &User,
        client: &str,
        head: &[u8],
        size: usize,
        overdue_at: &mut Option<Instant>,
    ) -> Option<Metered> {
        let lookup = || (self.security.policy()).quota(direction, &user.principal, client);
        let (mut quota, start) = (lookup()?, Instant::now());
        let is_backlog = overdue_at.is_some_and(|it| start < it + BACKLOG_TIME);
        let (size, wait_max) = match direction {
            Direction::Produce => match produce_timeout(head) {
                Some(_) if is_backlog => (size, Duration::ZERO),
                timeout => (size, timeout.unwrap_or(Duration::MAX)),
            },
            Direction::Fetch => (0, FETCH_WAIT_MAX),
        };
        loop {
            let bucket = lock(&self.throttle.buckets).get(
                direction,
                (&user.owner, client),
                quota,
                Instant::now(),
            );
            let interrupted = async {
                let _waiting = Counted::new(&self.counters.throttled_connections);
                while lookup() == Some(quota) && start.elapsed() < wait_max {
                    sleep(RECHECK_INTERVAL).await;
                }
            };
            let debt = tokio::select! {
                biased;
                debt = pass(&bucket, size) => Some(debt),
                () = interrupted => None,
            };
            if debt.is_some() || start.elapsed() >= wait_max {
                let (debt, is_overdue) = (debt.unwrap_or(PAUSE_MAX), debt.is_none());
                if is_overdue && !is_backlog && direction == Direction::Produce {
                    *overdue_at = Some(Instant::now());
                }
                return Some(Metered {
                    direction,
                    quota,
                    bucket,
                    debt,
                    is_overdue,
                });
            }
            quota = lookup()?;
        }
    }

    /// The `throttle_time_ms` of a response. Metrics and the server log note it.
    pub(crate) fn throttle_time(&self, request: &Metered, user: &Owner, client: &str) -> i32 {
        let millis = request.debt.min(PAUSE_MAX).as_micros().div_ceil(1000) as u64;
        if millis == 0 {
            return 0;
        }
        let Metered {
            direction, quota, ..
        } = *request;
        self.counters.throttled[direction as usize].fetch_add(1, Ordering::Relaxed);
        self.counters.throttle_millis[direction as usize].fetch_add(millis, Ordering::Relaxed);
        let mut reported_at = lock(&self.throttle.reported_at);
        if reported_at.is_none_or(|it| it.elapsed() >= REPORT_INTERVAL) {
            *reported_at = Some(Instant::now());
            let user = match user {
                Owner::User(name) => name,
                _ => ANONYMOUS,
            };
            let (client, rate) = (format!("{client:.255}"), quota.bytes_per_second);
            self.inform(format_args!("user {user:?} with client id {client:?} is throttled to {direction} {rate} bytes per second"));
        }
        millis as i32
    }
}

/// Waits until earlier requests have passed and the debt is repaid. Returns the new debt.
async fn pass(bucket: &Bucket, size: usize) -> Duration {
    let _turn = bucket.turn.lock().await;
    loop {
        match bucket.take(0, Instant::now()) {
            Duration::ZERO => return bucket.take(size, Instant::now()),
            debt => sleep(debt).await,
        }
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
        self.debt = self.bucket.take(size, Instant::now()).max(least);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
