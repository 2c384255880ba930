//! `Bell`: wakes a worker thread that waits for requests. It is a futex, so that a polled ring can
//! queue the wake-up instead of making a system call.

use std::sync::atomic::{AtomicU32, Ordering};

use io_uring::opcode;
use io_uring::squeue::Entry;
use rustix::thread::futex::{self, Flags};

const WORKING: u32 = 0;
const WAITING: u32 = 1;
const RUNG: u32 = 2;

/// `FUTEX2_SIZE_U32 | FUTEX2_PRIVATE`.
const FUTEX2_FLAGS: u32 = 0x02 | 0x80;

/// One thread waits on it. `Waker::ring_bell` rings it.
#[derive(Debug, Default)]
pub(crate) struct Bell(AtomicU32);

impl Bell {
    /// Returns once the bell has been rung since the last return, or spuriously.
    pub(crate) fn wait(&self) {
        if self.0.swap(WAITING, Ordering::AcqRel) == WORKING {
            // An error means that the bell was rung meanwhile, or that a signal arrived.
            let _ = futex::wait(&self.0, Flags::PRIVATE, WAITING, None);
        }
        self.0.swap(WORKING, Ordering::AcqRel);
    }

    /// Rings it with a system call, even if a wake-up is queued on a ring that may never submit it.
    pub(crate) fn ring_now(&self) {
        self.mark();
        // This fails only for a bad address.
        let _ = futex::wake(&self.0, Flags::PRIVATE, 1);
    }

    /// Marks it as rung, and returns whether the waiter needs a wake-up.
    pub(super) fn mark(&self) -> bool {
        self.0.swap(RUNG, Ordering::AcqRel) == WAITING
    }

    /// The wake-up as an io_uring operation.
    pub(super) fn entry(&self) -> Entry {
        opcode::FutexWake::new(self.0.as_ptr(), 1, u32::MAX.into(), FUTEX2_FLAGS).build()
    }
}
