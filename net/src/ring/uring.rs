//! The io_uring engine: the submission and completion queues, and `io_uring_enter`. The memory that
//! entries point to is owned by `flight`.

#![allow(unsafe_code)] // The kernel dereferences the pointers in submitted entries.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use io_uring::squeue::Entry;
use io_uring::types::{Napi, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, Submitter, cqueue, opcode};
use ringwood_core::log::arena::Region;

use super::backend::RawCompletion;
use super::buffer::Pool;
use super::polled::KernelThread;
use super::probe::{Lever, Probe, RingError, RingSetup, Use, create};

/// The buffer ring's group number: there is one per ring.
pub(super) const BUFFER_GROUP: u16 = 0;

/// One io_uring and the submissions that did not fit it yet.
pub(super) struct Engine {
    /// Remembers the registered ring. It borrows `uring`, so it comes first.
    submitter: Submitter<'static>,
    uring: Rc<IoUring>,
    /// Why SQPOLL is not used, if it was requested.
    sqpoll_refusal: Option<RingError>,
    has_files: bool,
    /// Entries that wait for room in the queue, in order. Usually empty.
    backlog: VecDeque<Entry>,
    probe: Probe,
    /// If false, each entry is submitted as soon as it is pushed.
    is_batching: bool,
}

impl Engine {
    pub(super) fn new(setup: &RingSetup, sqpoll: Option<KernelThread>) -> Result<Self, RingError> {
        let ((uring, mut probe), sqpoll_refusal) = match create(setup, sqpoll) {
            Err(error) if sqpoll.is_some() => (create(setup, None)?, Some(error)),
            created => (created?, None),
        };
        for lever in &Lever::ALL[Lever::SETUP_COUNT..] {
            let lacks = |other| !probe.uses(other);
            let state = if setup.without.contains(lever) {
                Use::Unused("switched off".into())
            } else if *lever == Lever::MultishotReceive && lacks(Lever::SharedReceiveBuffers) {
                Use::Unused("it needs SharedReceiveBuffers".into())
            } else {
                Use::Used
            };
            probe.note(*lever, state);
        }
        let uring = Rc::new(uring);
        // SAFETY: the allocation does not move, is never borrowed mutably, and outlives the field.
        let submitter = unsafe { &*Rc::as_ptr(&uring) }.submitter();
        let engine = Self {
            submitter,
            uring,
            sqpoll_refusal,
            has_files: false,
            backlog: VecDeque::new(),
            is_batching: probe.uses(Lever::BatchedSubmission),
            probe,
        };
        // A seccomp filter may allow the setup call and deny this one.
        engine.call(0, None, EnterFlags::empty())?;
        Ok(engine)
    }

    pub(super) fn probe(&self) -> &Probe {
        &self.probe
    }

    /// Marks `lever` as unused from now on, and returns the reason as text.
    pub(super) fn disable(&mut self, lever: Lever, why: &io::Error) -> String {
        let why = match why.raw_os_error() {
            Some(libc::ENOMEM) => "the locked memory limit is reached (ulimit -l)".to_owned(),
            _ => why.to_string(),
        };
        self.probe.disable(lever, why.clone());
        why
    }

    /// Creates an empty table for `count` registered buffers. Fails if the kernel lacks
    /// `WritevFixed`.
    pub(super) fn expect_regions(&self, count: u16) -> io::Result<()> {
        if !self.supports(opcode::WritevFixed::CODE) {
            return Err(io::Error::other("not supported by this kernel"));
        }
        self.submitter.register_buffers_sparse(u32::from(count))
    }

    pub(super) fn supports(&self, code: u8) -> bool {
        let mut known = io_uring::Probe::new();
        self.submitter.register_probe(&mut known).is_ok() && known.is_supported(code)
    }

    pub(super) fn sqpoll_refusal(&self) -> Option<String> {
        self.sqpoll_refusal.as_ref().map(|error| match error {
            RingError::Other { errno, .. } => io::Error::from_raw_os_error(*errno).to_string(),
            RingError::Forbidden { .. } => "denied by a security module".into(),
            error => error.to_string(),
        })
    }

    /// Spares each system call the lookup of the ring's descriptor.
    pub(super) fn register_ring(&mut self) -> io::Result<()> {
        self.submitter.register_ring_fd()
    }

    /// Creates an empty table for `count` registered files.
    pub(super) fn expect_files(&mut self, count: u16) -> io::Result<()> {
        self.submitter.register_files_sparse(count.into())?;
        self.has_files = true;
        Ok(())
    }

    /// Has the kernel poll the receive queues of the devices that this ring's sockets use.
    pub(super) fn register_napi(&self, poll_us: u32) -> io::Result<()> {
        let mut napi = Napi::new().set_busy_poll_timeout(poll_us);
        self.submitter.register_napi(&mut napi)
    }

    /// Registers `region` at index `number`. The kernel pins its pages until this engine is
    /// dropped.
    pub(super) fn register_region(&self, number: u16, region: Region) -> io::Result<()> {
        let region = libc::iovec {
            iov_base: std::ptr::without_provenance_mut(region.address),
            iov_len: region.size,
        };
        // SAFETY: the kernel rejects addresses that this process has not mapped, and pins the pages
        // of the others. It only reads them, for writes that use this index.
        unsafe { self.submitter.register_buffers_update(u32::from(number), &[region], None) }
    }

    /// Hands the receive buffers to the kernel.
    ///
    /// # Safety
    /// `pool` must stay allocated until this engine is dropped and no operation of it runs.
    pub(super) unsafe fn register_pool(&self, pool: &Pool) -> Result<(), RingError> {
        let address = pool.entries_address();
        // SAFETY: the entries are aligned to a page and the caller keeps them alive.
        unsafe {
            self.submitter.register_buf_ring_with_flags(address, pool.count(), BUFFER_GROUP, 0)
        }
        .map_err(|error| RingError::of("registering the receive buffers", &error))
    }

    /// Queues an entry. If the submission queue stays full, the entry waits in the backlog, in
    /// order.
    ///
    /// # Safety
    /// The entry's memory and descriptor must stay valid until its last completion has been
    /// drained. If it is never drained, they must be leaked.
    pub(super) unsafe fn push(&mut self, entry: Entry) {
        if self.backlog.is_empty() {
            // SAFETY: the caller keeps the entry's memory and descriptor valid.
            if unsafe { self.try_push(&entry) } {
                if !self.is_batching {
                    // If this fails, the entry stays queued for the next `enter`.
                    let _ = self.enter(0, None);
                }
                return;
            }
            // The queue is full: submit it to make room. If that fails, the entry goes to the
            // backlog.
            let _ = self.enter(0, None);
            // SAFETY: as above.
            if unsafe { self.try_push(&entry) } {
                return;
            }
        }
        self.backlog.push_back(entry);
    }

    /// # Safety
    /// As `push`.
    unsafe fn try_push(&self, entry: &Entry) -> bool {
        // SAFETY: the ring is bound to this thread and the borrow ends with this statement, so no
        // other `SubmissionQueue` exists. The caller keeps the entry valid.
        unsafe { self.uring.submission_shared().push(entry).is_ok() }
    }

    fn queued(&self) -> (usize, bool, bool) {
        // SAFETY: as in `try_push`: no other submission queue exists meanwhile.
        let queue = unsafe { self.uring.submission_shared() };
        (queue.len(), queue.taskrun(), queue.cq_overflow())
    }

    /// Whether an `enter` without waiting would do anything.
    pub(super) fn has_work(&self) -> bool {
        let (queued, taskrun, overflow) = self.queued();
        queued > 0 || taskrun || overflow || !self.backlog.is_empty()
    }

    /// Whether `submit_and_wait` would lead to more completions, from pending task work, the
    /// overflow list or the backlog.
    pub(super) fn has_taskrun(&self) -> bool {
        let (_, taskrun, overflow) = self.queued();
        taskrun || overflow || !self.backlog.is_empty()
    }

    /// Completions that can be drained now.
    pub(super) fn ready(&self) -> usize {
        // SAFETY: bound to this thread, and the borrow ends here: no other completion queue.
        unsafe { self.uring.completion_shared() }.len()
    }

    /// Moves all available completions to `into`.
    pub(super) fn drain(&self, into: &mut Vec<RawCompletion>) {
        // SAFETY: as in `ready`.
        let queue = unsafe { self.uring.completion_shared() };
        into.extend(queue.map(|entry| RawCompletion {
            user_data: entry.user_data(),
            result: entry.result(),
            more: cqueue::more(entry.flags()),
            is_notification: cqueue::notif(entry.flags()),
            buffer: cqueue::buffer_select(entry.flags()),
        }));
    }

    /// Submits all queued entries, runs pending task work, and waits up to `timeout` (`None`: no
    /// limit) for `want` completions.
    pub(super) fn submit_and_wait(
        &mut self,
        want: usize,
        timeout: Option<Duration>,
    ) -> Result<(), RingError> {
        while !self.backlog.is_empty() {
            self.refill();
            if self.backlog.is_empty() {
                break;
            }
            let queued = self.queued().0;
            self.enter(0, None)?;
            if self.queued().0 >= queued {
                // The kernel accepts no more entries until completions are drained, so do not wait.
                return Ok(());
            }
        }
        self.enter(want, timeout)
    }

    fn refill(&mut self) {
        while let Some(entry) = self.backlog.front() {
            // SAFETY: the caller of `push` keeps each backlog entry valid.
            if !unsafe { self.try_push(entry) } {
                return;
            }
            self.backlog.pop_front();
        }
    }

    /// With SQPOLL, this makes a system call only to wait, to wake the kernel's thread, or to fetch
    /// completions that overflowed.
    fn enter(&self, want: usize, timeout: Option<Duration>) -> Result<(), RingError> {
        let mut flags = EnterFlags::empty();
        if self.uring.params().is_setup_sqpoll() {
            let (queued, _, overflow) = self.queued();
            // SAFETY: as in `try_push`. The method's fence orders the last push before its load.
            if queued > 0 && unsafe { self.uring.submission_shared() }.need_wakeup() {
                flags = EnterFlags::SQ_WAKEUP;
            } else if want == 0 && !overflow {
                return Ok(());
            }
        }
        self.call(want, timeout, flags)
    }

    fn call(
        &self,
        want: usize,
        timeout: Option<Duration>,
        flags: EnterFlags,
    ) -> Result<(), RingError> {
        let want = u32::try_from(want).expect("as many completions as fit the queue");
        let submit = u32::try_from(self.queued().0).expect("a queue of u32 length");
        let submitter = &self.submitter;
        let mut flags = flags | EnterFlags::GETEVENTS;
        // Receives are always pending, so the kernel would account an idle node's sleep as iowait.
        flags.set(EnterFlags::NO_IOWAIT, self.uring.params().is_feature_no_iowait());
        let entered = match (want, timeout) {
            (0, _) | (_, None) => {
                // SAFETY: no argument is passed. GETEVENTS always: deferred work runs only then.
                unsafe { submitter.enter::<libc::sigset_t>(submit, want, flags.bits(), None) }
            }
            (_, Some(timeout)) => {
                let timeout = Timespec::from(timeout);
                let args = SubmitArgs::new().timespec(&timeout);
                let flags = (flags | EnterFlags::EXT_ARG).bits();
                // SAFETY: with EXT_ARG the kernel reads `SubmitArgs`, which is the C struct it
                // expects, and the timespec it points to; both live through the call.
                unsafe { submitter.enter(submit, want, flags, Some(&args)) }
            }
        };
        match entered.as_ref().map_err(|error| error.raw_os_error().unwrap_or(libc::EIO)) {
            // A timeout or signal is not a failure. Entries refused for lack of memory or of
            // completion queue space stay queued for the next `enter`.
            Ok(_) | Err(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY) => Ok(()),
            Err(_) => Err(RingError::of("entering", &entered.unwrap_err())),
        }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // The kernel frees a closed ring in the background, but file locks must be released now.
        if self.has_files {
            let _ = self.submitter.unregister_files();
        }
        // A registration would keep the ring alive until this thread ends. It fails if there is none.
        let _ = self.submitter.unregister_ring_fd();
    }
}
