//! Divides a client's queue among its logs, so that stalled logs cannot take all of it.
//!
//! Any log may fill the queue up to its limit. Beyond that lies a reserve of the same size, for the logs that
//! hold no more than an equal share of what is free.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Notify;

/// In its methods, `own` is what the log holds. The caller of `take` or `free` has the log's lock. All sizes are bytes.
#[derive(Debug, Default)]
pub(super) struct Room {
    pub(super) limit: usize,
    used: AtomicUsize,
    /// The logs that hold any.
    log_count: AtomicUsize,
    /// Notified when the reserve is no longer full. Until it is, a log waits only for its own records.
    pub(super) freed: Notify,
}

impl Room {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Threads that ask at the same time can each exceed the bounds by one submission.
    pub(super) fn admits(&self, own: &AtomicUsize, cost: usize) -> bool {
        let (used, own) = (self.used.load(Relaxed), own.load(Relaxed));
        used + cost <= self.limit
            || own + cost <= self.limit
                && used + own * self.log_count.load(Relaxed) < 2 * self.limit
    }

    pub(super) fn take(&self, own: &AtomicUsize, cost: usize) {
        self.used.fetch_add(cost, Relaxed);
        own.store(own.load(Relaxed) + cost, Relaxed);
        if own.load(Relaxed) == cost {
            self.log_count.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn free(&self, own: &AtomicUsize, cost: usize) {
        if own.fetch_sub(cost, Relaxed) == cost {
            self.log_count.fetch_sub(1, Relaxed);
        }
        if self.used.fetch_sub(cost, Relaxed) >= 2 * self.limit {
            self.freed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn logs_that_stall_one_after_another_leave_room_within_twice_the_limit() {
        let room = super::Room::new(8 << 20);
        let fill = |_| {
            let own = 0.into();
            let fitting = (0..).take_while(|_| room.admits(&own, 1024));
            fitting.inspect(|_| room.take(&own, 1024)).count()
        };
        let kibibytes = Vec::from_iter((0..1000).map(fill));
        assert!(kibibytes[0] == 8192 && kibibytes[1] > 2048 && kibibytes[150] > 0);
        assert_eq!(kibibytes.iter().sum::<usize>(), 2 * 8192);
    }
}
