//! Blocking file calls on worker threads. They are the calls that io_uring would make, with the same
//! flags, so durability is the same.

use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam::channel::{Receiver, Sender, unbounded};
use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::{last, result_of};
use crate::ring::File;
use crate::ring::backend::RawCompletion;
use crate::ring::op::{Read, Write};

/// Maximum number of writer threads, and also of reader threads. A shard has fewer writes in flight
/// than this, so a write need not wait for a thread.
const THREAD_COUNT_MAX: usize = 16;

/// Workers only make system calls, and `serve` locks their stacks in memory.
const STACK_SIZE: usize = 64 << 10;

/// A system call's arguments.
pub(super) enum FileCall {
    Write { fd: RawFd, pieces: *const [libc::iovec], position: u64, flags: i32 },
    Sync(RawFd),
    Read { fd: RawFd, start: *mut u8, size: u32, position: u64 },
}

// SAFETY: the ring's thread does not touch the memory until the worker has reported the result.
unsafe impl Send for FileCall {}

impl FileCall {
    pub(super) fn write(write: &mut Write) -> Self {
        if write.syncing {
            return Self::sync(&write.file);
        }
        Self::Write {
            fd: write.file.raw(),
            position: write.next_position(),
            flags: write.mode.flags(),
            pieces: write.data.fill_window(write.mode.size_max()),
        }
    }

    pub(super) fn sync(file: &File) -> Self {
        Self::Sync(file.raw())
    }

    pub(super) fn read(read: &Read) -> Self {
        let (start, size, position) = read.remaining();
        Self::Read { fd: read.file.raw(), start, size, position }
    }

    /// # Safety
    /// The descriptor and the memory must be valid.
    unsafe fn perform(self) -> i32 {
        // SAFETY: the caller's guarantee covers these calls.
        result_of(unsafe {
            match self {
                Self::Write { fd, pieces, position, flags } => {
                    let count = i32::try_from(pieces.len()).expect("at most IOV_MAX");
                    libc::pwritev2(fd, pieces.cast(), count, position.cast_signed(), flags)
                }
                Self::Sync(fd) => libc::fdatasync(fd) as isize,
                Self::Read { fd, start, size, position } => {
                    libc::pread(fd, start.cast(), size as usize, position.cast_signed())
                }
            }
        })
    }
}

/// Separate threads for writes and reads, so that slow reads cannot delay the journal.
pub(super) struct Workers {
    writers: Threads,
    readers: Threads,
    completed: Receiver<RawCompletion>,
    eventfd: Arc<OwnedFd>,
}

impl Workers {
    pub(super) fn new() -> io::Result<Self> {
        let (results, completed) = unbounded();
        let eventfd = Arc::new(eventfd(0, EventfdFlags::CLOEXEC)?);
        Ok(Self {
            writers: Threads::new(&results, &eventfd)?,
            readers: Threads::new(&results, &eventfd)?,
            completed,
            eventfd,
        })
    }

    /// The eventfd that workers write after each call. It is never read, so it needs edge
    /// triggering.
    pub(super) fn eventfd(&self) -> &OwnedFd {
        &self.eventfd
    }

    /// # Safety
    /// The call's descriptor and memory must stay valid until `completed` has returned its result.
    pub(super) unsafe fn start(&mut self, user_data: u64, call: FileCall) {
        let threads = match call {
            FileCall::Read { .. } => &mut self.readers,
            FileCall::Write { .. } | FileCall::Sync(_) => &mut self.writers,
        };
        let pending = threads.worker.pending.fetch_add(1, Ordering::Relaxed) + 1;
        if pending > threads.count && threads.count < THREAD_COUNT_MAX {
            // If spawning fails, the call waits for an existing thread.
            let _ = threads.spawn();
        }
        let queued = threads.queue.send((user_data, call));
        queued.expect("`worker` keeps the queue open");
    }

    pub(super) fn completed(&self) -> impl Iterator<Item = RawCompletion> {
        self.completed.try_iter()
    }
}

/// A queue whose threads start on demand, and exit when it is dropped.
struct Threads {
    queue: Sender<(u64, FileCall)>,
    worker: Worker,
    count: usize,
}

#[derive(Clone)]
struct Worker {
    calls: Receiver<(u64, FileCall)>,
    /// Calls that are queued or running.
    pending: Arc<AtomicUsize>,
    results: Sender<RawCompletion>,
    eventfd: Arc<OwnedFd>,
    /// The affinity from before the shard's thread was pinned.
    cpus: Option<CpuSet>,
}

impl Threads {
    fn new(results: &Sender<RawCompletion>, eventfd: &Arc<OwnedFd>) -> io::Result<Self> {
        let (queue, calls) = unbounded();
        let worker = Worker {
            calls,
            pending: Arc::default(),
            results: results.clone(),
            eventfd: Arc::clone(eventfd),
            cpus: sched_getaffinity(None).ok(),
        };
        let mut threads = Self { queue, worker, count: 0 };
        threads.spawn()?;
        Ok(threads)
    }

    fn spawn(&mut self) -> io::Result<()> {
        let worker = self.worker.clone();
        let builder = std::thread::Builder::new().name("ringwood-io".into());
        builder.stack_size(STACK_SIZE).spawn(move || worker.run())?;
        self.count += 1;
        Ok(())
    }
}

impl Worker {
    fn run(self) {
        if let Some(cpus) = &self.cpus {
            let _ = sched_setaffinity(None, cpus);
        }
        for (user_data, call) in &self.calls {
            // SAFETY: the caller of `Workers::start` keeps the descriptor and the memory valid.
            let result = unsafe { call.perform() };
            self.pending.fetch_sub(1, Ordering::Relaxed);
            // Fails only if the ring has given up on this call and leaked its memory.
            let _ = self.results.send(last(user_data, result));
            let _ = rustix::io::write(&self.eventfd, &1u64.to_ne_bytes());
        }
    }
}
