//! How fast a consumer reads. While memory is short, a response is no larger than what its consumer reads in a second,
//! so slow consumers hold little memory, and not for long.

use std::time::Duration;

use tokio::time::Instant;

/// What a new consumer gets, and the slowest. It is about what a socket's buffer takes at once.
pub(super) const SIZE_MIN: usize = 64 << 10;
const READ_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Pace {
    /// When the last response was ready, and the size of its records.
    sent: Option<(Instant, usize)>,
    size: usize,
}

impl Pace {
    pub(super) fn on_response(&mut self, now: Instant, size: usize) {
        self.sent = (size > 0).then_some((now, size));
    }

    /// A consumer asks again once it has read the last response.
    pub(super) fn on_request(&mut self, now: Instant) {
        if let Some((sent_at, size)) = self.sent.take() {
            self.size = (size as f64 * READ_TIME.div_duration_f64(now - sent_at)) as usize;
        }
    }

    pub(super) fn size_max(&self) -> usize {
        self.size.max(SIZE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_gets_what_it_has_read_in_a_second() {
        let (mut pace, mut now) = (Pace::default(), Instant::now());
        assert_eq!(pace.size_max(), SIZE_MIN);
        // A response's size, the milliseconds until the next request, and the next limit.
        for (size, millis, expected) in [
            (SIZE_MIN, 125, 8 * SIZE_MIN),
            (0, 60_000, 8 * SIZE_MIN),
            (1 << 20, 4_000, 256 << 10),
            (1 << 20, 200_000, SIZE_MIN),
            (1, 0, usize::MAX),
        ] {
            pace.on_response(now, size);
            now += Duration::from_millis(millis);
            pace.on_request(now);
            assert_eq!(pace.size_max(), expected, "{size} in {millis} ms");
        }
    }
}
