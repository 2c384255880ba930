//! Polled mode: a kernel thread takes submissions from the queue (SQPOLL), and the ring's thread
//! polls for completions, so that neither needs a system call. Each part that the kernel refuses is
//! left out, and the [`PollReport`] says why.

mod files;
mod report;
mod zero_copy;

use std::io;
use std::time::Duration;

use io_uring::opcode;
use ringwood_core::id::Nanos;

pub(super) use self::files::FileUpdate;
use self::files::{FileTable, SLOT_COUNT};
pub use self::report::PollReport;
pub(super) use self::zero_copy::ZeroCopy;
use super::backend::Engine;
use super::op::Operation;
use super::{IoBackend, POLL_COUNT, Ring, RingError, RingOptions, SpinMode, Token, nanos};
use crate::clock;

/// How long the ring's thread polls after the last load. It outlasts most disk writes, and wastes
/// little on the occasional requests that even an idle node gets.
const LINGER: Nanos = Nanos::from_millis(10);

/// How long the kernel thread polls after its last work, rounded up to scheduler ticks. It is short
/// because each heartbeat restarts it. A completion wakes that thread without a system call.
const KERNEL_LINGER_MS: u32 = 2;

/// With SQPOLL, any value above zero enables NAPI polling. Without, it limits the polling before a
/// sleep.
const NAPI_POLL_US: u32 = 50;

const SQPOLL: &str = "sqpoll";
const REGISTERED_RING: &str = "registered_ring";
const REGISTERED_FILES: &str = "registered_files";
const NAPI: &str = "napi";
const ZERO_COPY: &str = "zero_copy";
const FUTEX_WAKE: &str = "futex_wake";
const PARTS: [&str; 6] = [SQPOLL, REGISTERED_RING, REGISTERED_FILES, NAPI, ZERO_COPY, FUTEX_WAKE];

/// The settings of the kernel's submission thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct KernelThread {
    pub(super) linger_ms: u32,
    pub(super) cpu: Option<u32>,
}

/// A ring's state in polled mode. By default every part is off.
#[derive(Debug, Default)]
pub(super) struct Polled {
    report: Option<PollReport>,
    /// How long to poll after load.
    linger: Nanos,
    /// There was load since the last wait.
    is_loaded: bool,
    /// Completions are polled until this time.
    until: Nanos,
    files: FileTable,
    is_zero_copy: bool,
    /// The parts that the kernel has refused after setup.
    refused: Vec<&'static str>,
    notices: Vec<String>,
}

impl Polled {
    /// Queues a notice, the first time that the kernel refuses an operation of `part`.
    fn note_refusal(&mut self, part: &'static str, result: i32, instead: &str) {
        if !self.refused.contains(&part) {
            self.refused.push(part);
            let error = io::Error::from_raw_os_error(result.saturating_neg());
            let why = match error.kind() {
                io::ErrorKind::OutOfMemory => {
                    "the locked memory limit is reached (ulimit -l)".into()
                }
                _ => error.to_string(),
            };
            let notice = format!("polled mode: the kernel refused {part}, so {instead}: {why}");
            self.notices.push(notice);
        }
    }
}

impl Ring {
    /// Creates a ring in polled mode, with the kernel's thread pinned to `cpu`, if given.
    ///
    /// `options.spin` selects when this thread polls: always, never, or while it has load.
    ///
    /// # Errors
    /// As [`Ring::with_backend`]. A refused part is no error.
    pub fn polled(
        options: &RingOptions,
        backend: IoBackend,
        cpu: Option<usize>,
    ) -> Result<Self, RingError> {
        let (linger, until, linger_ms) = match options.spin {
            SpinMode::Never => (Nanos(0), Nanos(0), KERNEL_LINGER_MS),
            SpinMode::Adaptive(_) => (LINGER, Nanos(0), KERNEL_LINGER_MS),
            SpinMode::Always => (LINGER, Nanos(u64::MAX), i32::MAX.unsigned_abs()),
        };
        let cpu = cpu.map(|cpu| u32::try_from(cpu).unwrap_or(u32::MAX));
        let mut ring = Self::open(options, backend, Some(KernelThread { linger_ms, cpu }))?;
        let mut report = PollReport::default();
        let Engine::Uring(engine) = &mut ring.engine else {
            for part in PARTS {
                report.note(part, Err("it needs io_uring".into()));
            }
            ring.polled.report = Some(report);
            return Ok(ring);
        };
        let explain = |result: io::Result<()>| result.map_err(|error| error.to_string());
        report.note(SQPOLL, engine.sqpoll_refusal().map_or(Ok(()), Err));
        report.note(REGISTERED_RING, explain(engine.register_ring()));
        report.note(REGISTERED_FILES, explain(engine.expect_files(SLOT_COUNT)));
        let napi = engine.register_napi(NAPI_POLL_US);
        report.note(
            NAPI,
            napi.map_err(|error| match error.raw_os_error() {
                Some(libc::EINVAL) => "it needs Linux 6.9".into(),
                _ => error.to_string(),
            }),
        );
        // The report of whether a send was copied cannot be probed. It is older than this opcode.
        let recent = match engine.supports(opcode::FutexWake::CODE) {
            true => Ok(()),
            false => Err("it needs Linux 6.7".to_owned()),
        };
        report.note(ZERO_COPY, recent.clone());
        report.note(FUTEX_WAKE, recent);
        if report.uses(FUTEX_WAKE) {
            ring.wake_state.queue_bells();
        }
        ring.polled = Polled {
            linger,
            until,
            files: FileTable::new(report.uses(REGISTERED_FILES)),
            is_zero_copy: report.uses(ZERO_COPY),
            report: Some(report),
            ..Polled::default()
        };
        Ok(ring)
    }

    /// The parts of polled mode that were active after setup. `None` if the ring is not polled.
    #[must_use]
    pub fn poll_report(&self) -> Option<&PollReport> {
        self.polled.report.as_ref()
    }

    /// How long this ring polls after load; zero if it is not polled.
    pub(crate) fn linger(&self) -> Nanos {
        match self.polled.until {
            forever @ Nanos(u64::MAX) => forever,
            _ => self.polled.linger,
        }
    }

    /// Takes a message about a part that the kernel has refused since setup.
    pub(crate) fn take_notice(&mut self) -> Option<String> {
        self.polled.notices.pop()
    }

    /// Keeps a polled ring polling for a while, as each write does. Heartbeats must not count, or it
    /// would never sleep.
    pub(crate) fn note_load(&mut self) {
        self.polled.is_loaded = true;
    }

    /// Extends the polling after load, and queues the operations that replace system calls.
    pub(super) fn prepare_wait(&mut self, now: Nanos) {
        if self.polled.report.is_some() {
            if std::mem::take(&mut self.polled.is_loaded) {
                self.polled.until = self.polled.until.max(now.after(self.polled.linger));
            }
            while let Some(bell) = self.wake_state.next_bell() {
                self.launch(Token::default(), Operation::Wake { bell });
            }
            self.unregister_closed_files();
        }
    }

    pub(super) fn is_polling(&self, now: Nanos) -> bool {
        now < self.polled.until
    }

    /// Submits, and polls until something can be collected, `timeout` is over or the load has ended.
    /// It never yields, which would be a system call.
    pub(super) fn poll(&mut self, now: Nanos, timeout: Option<Duration>) -> Result<(), RingError> {
        let timeout = Nanos(timeout.map_or(u64::MAX, nanos));
        let limit = timeout.min(self.polled.until.since(now));
        self.submit()?;
        while clock::now().since(now) < limit {
            for _ in 0..POLL_COUNT {
                if self.has_events_after_task_work(0)? {
                    return Ok(());
                }
                std::hint::spin_loop();
            }
        }
        Ok(())
    }
}
