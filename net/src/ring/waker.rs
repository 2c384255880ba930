//! `Waker`: wakes a ring from another thread.
//!
//! An atomic state carries the notification. The eventfd is written only if the ring is asleep, so
//! waking a busy or spinning shard costs one atomic swap and no system call.
//!
//! ```text
//!           ring: about to sleep           ring: woken by anything
//!   AWAKE ------------------------> ASLEEP ------------------------> AWAKE
//!     |                               |
//!     | wake: swap                    | wake: swap, then write the eventfd
//!     +-----------> NOTIFIED <--------+
//!                      | ring: does not sleep, reports `Woken`, -> AWAKE
//! ```

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
const NOTIFIED: u8 = 2;

/// Wakes its ring from any thread. Wake-ups that arrive before the ring checks are coalesced.
#[derive(Clone, Debug)]
pub struct Waker {
    alarm: Arc<Alarm>,
}

impl Waker {
    /// Wakes the ring. Memory writes before this call are visible to the ring's thread when it gets
    /// `Outcome::Woken`. Harmless if the ring has been dropped.
    pub fn wake(&self) {
        if self.alarm.state.swap(NOTIFIED, Ordering::AcqRel) == ASLEEP {
            // It cannot fail: the counter, never read, holds 2^64 - 2 wake-ups.
            let written = rustix::io::write(&self.alarm.eventfd, &1u64.to_ne_bytes());
            debug_assert_eq!(written, Ok(8));
        }
    }
}

/// The state shared by a ring and its wakers.
#[derive(Debug)]
pub(super) struct Alarm {
    state: AtomicU8,
    eventfd: OwnedFd,
}

impl Alarm {
    pub(super) fn new() -> Result<Arc<Self>, Errno> {
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC)?;
        Ok(Arc::new(Self {
            state: AtomicU8::new(AWAKE),
            eventfd,
        }))
    }

    pub(super) fn waker(self: &Arc<Self>) -> Waker {
        Waker {
            alarm: Arc::clone(self),
        }
    }

    pub(super) fn eventfd(&self) -> &OwnedFd {
        &self.eventfd
    }

    /// Whether a wake-up is pending; cheap enough to poll.
    pub(super) fn is_notified(&self) -> bool {
        self.state.load(Ordering::Relaxed) == NOTIFIED
    }

    /// Marks the ring as asleep, so that wakers write the eventfd. Returns false if a wake-up is
    /// already pending; the ring must then not sleep.
    pub(super) fn fall_asleep(&self) -> bool {
        self.state
            .compare_exchange(AWAKE, ASLEEP, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    /// Marks the ring as awake, and returns whether a wake-up was pending.
    pub(super) fn take(&self) -> bool {
        // Load first, to avoid an atomic swap on turns without a wake-up.
        self.state.load(Ordering::Relaxed) != AWAKE
            && self.state.swap(AWAKE, Ordering::AcqRel) == NOTIFIED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wake_up_before_sleep_prevents_it_and_many_are_one() {
        let alarm = Alarm::new().unwrap();
        let waker = alarm.waker();
        assert!(!alarm.take());
        waker.wake();
        waker.clone().wake();
        assert!(alarm.is_notified() && !alarm.fall_asleep());
        assert!(alarm.take() && !alarm.take());
        assert!(alarm.fall_asleep());
        waker.wake();
        assert!(alarm.take() && !alarm.is_notified());
    }
}
