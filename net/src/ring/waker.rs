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
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam::queue::SegQueue;
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;

use super::bell::Bell;

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
const NOTIFIED: u8 = 2;

/// Wakes its ring from any thread. Wake-ups that arrive before the ring checks are coalesced.
#[derive(Clone, Debug)]
pub struct Waker {
    wake_state: Arc<WakeState>,
}

impl Waker {
    /// Wakes the ring. Memory writes before this call are visible to the ring's thread when it gets
    /// `Outcome::Woken`. Harmless if the ring has been dropped.
    pub fn wake(&self) {
        if self.wake_state.state.swap(NOTIFIED, Ordering::AcqRel) == ASLEEP {
            // This cannot fail: the counter is never read, but overflows only after 2^64 - 2 wake-ups.
            let written = rustix::io::write(&self.wake_state.eventfd, &1u64.to_ne_bytes());
            debug_assert_eq!(written, Ok(8));
        }
    }

    /// Wakes a worker thread or a task. Call it on the ring's thread: a polled ring sends the wake-up with its
    /// next submissions.
    pub(crate) fn ring_bell(&self, bell: &Arc<Bell>) {
        if bell.mark() {
            match self.wake_state.bells.get() {
                Some(bells) => bells.push(Arc::clone(bell)),
                None => bell.ring_now(),
            }
        }
    }
}

/// The state shared by a ring and its wakers.
#[derive(Debug)]
pub(super) struct WakeState {
    state: AtomicU8,
    eventfd: OwnedFd,
    /// The workers to wake, if the ring does that.
    bells: OnceLock<SegQueue<Arc<Bell>>>,
}

impl WakeState {
    pub(super) fn new() -> Result<Arc<Self>, Errno> {
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC)?;
        Ok(Arc::new(Self { state: AtomicU8::new(AWAKE), eventfd, bells: OnceLock::new() }))
    }

    /// Leaves the wake-ups of workers to the ring.
    pub(super) fn queue_bells(&self) {
        self.bells.get_or_init(SegQueue::new);
    }

    pub(super) fn next_bell(&self) -> Option<Arc<Bell>> {
        self.bells.get()?.pop()
    }

    pub(super) fn waker(self: &Arc<Self>) -> Waker {
        Waker { wake_state: Arc::clone(self) }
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
    pub(super) fn prepare_sleep(&self) -> bool {
        self.state.compare_exchange(AWAKE, ASLEEP, Ordering::AcqRel, Ordering::Acquire).is_ok()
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
    fn wake_ups_are_coalesced_and_prevent_sleep() {
        let wake_state = WakeState::new().unwrap();
        let waker = wake_state.waker();
        assert!(!wake_state.take());
        waker.wake();
        waker.clone().wake();
        assert!(wake_state.is_notified() && !wake_state.prepare_sleep());
        assert!(wake_state.take() && !wake_state.take());
        assert!(wake_state.prepare_sleep());
        waker.wake();
        assert!(wake_state.take() && !wake_state.is_notified());
    }
}
