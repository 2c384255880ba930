//! `Bell`: wakes a worker thread through a futex, or an async task through an eventfd. A polled ring can
//! queue either wake-up instead of making a system call.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use io_uring::opcode;
use io_uring::squeue::Entry;
use io_uring::types::Fd;
use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::futex::{self, Flags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const WORKING: u32 = 0;
const WAITING: u32 = 1;
const RUNG: u32 = 2;

/// `FUTEX2_SIZE_U32 | FUTEX2_PRIVATE`.
const FUTEX2_FLAGS: u32 = 0x02 | 0x80;

static ONE: [u8; 8] = 1u64.to_ne_bytes();

/// One thread or task waits on it. `Waker::ring_bell` rings it.
#[derive(Debug, Default)]
pub(crate) struct Bell {
    state: AtomicU32,
    eventfd: Option<Arc<OwnedFd>>,
}

impl Bell {
    /// A bell for a task of the current tokio runtime, and the eventfd whose edges the task waits for.
    pub(crate) fn for_task() -> io::Result<(Self, AsyncFd<Arc<OwnedFd>>)> {
        let eventfd = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let bell = Self { state: AtomicU32::new(WORKING), eventfd: Some(Arc::clone(&eventfd)) };
        // SAFETY: the `Arc` keeps the descriptor open and unchanged for as long as the `AsyncFd` holds it.
        let registered = unsafe { AsyncFd::register_with_interest(eventfd, Interest::READABLE) };
        Ok((bell, registered?))
    }

    /// Makes the next ring write the eventfd. Returns whether the bell was rung since the last call.
    pub(crate) fn arm(&self) -> bool {
        self.state.swap(WAITING, Ordering::AcqRel) == RUNG
    }

    /// Returns once the bell has been rung since the last return, or spuriously.
    pub(crate) fn wait(&self) {
        if self.state.swap(WAITING, Ordering::AcqRel) == WORKING {
            // An error means that the bell was rung meanwhile, or that a signal arrived.
            let _ = futex::wait(&self.state, Flags::PRIVATE, WAITING, None);
        }
        self.state.swap(WORKING, Ordering::AcqRel);
    }

    /// Rings it with a system call, even if a wake-up is queued on a ring that may never submit it.
    pub(crate) fn ring_now(&self) {
        self.mark();
        // Neither fails: the address is valid, and the counter overflows after 2^64 - 2 wake-ups.
        let _ = match &self.eventfd {
            Some(eventfd) => rustix::io::write(eventfd, &ONE),
            None => futex::wake(&self.state, Flags::PRIVATE, 1),
        };
    }

    /// Marks it as rung, and returns whether the waiter needs a wake-up.
    pub(super) fn mark(&self) -> bool {
        self.state.swap(RUNG, Ordering::AcqRel) == WAITING
    }

    /// The wake-up as an io_uring operation.
    pub(super) fn entry(&self) -> Entry {
        match &self.eventfd {
            Some(eventfd) => opcode::Write::new(Fd(eventfd.as_raw_fd()), ONE.as_ptr(), 8).build(),
            None => opcode::FutexWake::new(self.state.as_ptr(), 1, u32::MAX.into(), FUTEX2_FLAGS)
                .build(),
        }
    }
}
