//! Repeats requests that fail or stall.
//!
//! `object_store` gives each request a fixed time, which a slow link exceeds in every attempt. It also
//! does not repeat a conditional write that has stalled. Its own retries are therefore off.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Duration;

use object_store::Error;
use tokio::time::{Instant, sleep, timeout};

use super::error::{generic, is_invalid_request, is_transient};
use crate::cli::panics;

/// Bytes per second of one request on the slowest link that is supported.
const RATE_MIN: u64 = 16 << 10;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(in crate::backup) struct Retry {
    /// How long a request may keep failing.
    timeout: Duration,
    /// The longest wait for the answer to a small request.
    answer_timeout: Duration,
    /// The time for a first attempt. It grows on a slow link.
    first_limit: Mutex<Duration>,
}

impl Retry {
    pub(in crate::backup) fn new(timeout: Duration, answer_timeout: Duration) -> Self {
        let first_limit = Mutex::new((timeout / 3).max(answer_timeout / 30).max(PAUSE_MIN));
        Self { timeout, answer_timeout, first_limit }
    }

    /// A stall looks like a slow link, so each attempt that runs out of time doubles that of the next.
    pub(in crate::backup) async fn run<T, F>(
        &self,
        size: u64,
        request: impl Fn() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let first_limit = || self.first_limit.lock().expect("a panic aborts the process");
        let limit_max = self.answer_timeout.saturating_add(Duration::from_secs(size / RATE_MIN));
        let mut limit = limit_max.min(*first_limit());
        let (mut pause, mut failed_at) = (PAUSE_MIN, None);
        loop {
            let started = Instant::now();
            match timeout(limit, report_invalid(request())).await {
                Ok(Ok(result)) => {
                    let mut first_limit = first_limit();
                    *first_limit = first_limit.max(2 * started.elapsed());
                    return Ok(result);
                }
                Ok(Err(error)) => {
                    let since = *failed_at.get_or_insert_with(Instant::now);
                    if !is_transient(&error) || since.elapsed() >= self.timeout {
                        return Err(error);
                    }
                }
                Err(_) if limit < limit_max => limit = limit_max.min(limit.saturating_mul(2)),
                Err(_) => {
                    let limit = humantime::format_duration(limit);
                    return Err(generic(format!("no answer within {limit}")));
                }
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

/// Gives one permanent error for an invalid URL or header. `object_store` reports some of those, and panics at others.
/// It also builds them from servers' answers, which cannot be checked beforehand.
async fn report_invalid<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let cause = "the address or the credentials do not make a valid HTTP request";
    let mut request = std::pin::pin!(request);
    let guarded = std::future::poll_fn(|cx| {
        let poll = AssertUnwindSafe(|| request.as_mut().poll(cx));
        panics::expected(|| catch_unwind(poll)).unwrap_or_else(|_| Err(generic(cause)).into())
    });
    guarded.await.map_err(|error| if is_invalid_request(&error) { generic(cause) } else { error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_request_may_take_longer_than_the_timeout_but_none_takes_for_ever() {
        let retry = Retry::new(Duration::from_millis(100), Duration::from_millis(100));
        let slow = || async {
            sleep(Duration::from_millis(300)).await;
            Ok(())
        };
        retry.run(8 << 20, slow).await.unwrap();
        let stalled = retry.run(0, std::future::pending::<Result<(), Error>>).await;
        assert!(stalled.unwrap_err().to_string().contains("no answer"));
    }
}
