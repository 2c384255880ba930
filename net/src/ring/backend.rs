//! The choice between io_uring and epoll.

use std::fmt;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;

use io_uring::squeue::Flags;

use super::buffer::Pool;
use super::op::Operation;
use super::polled::KernelThread;
use super::probe::{Probe, RingError, RingSetup};
use super::{epoll, uring};

/// The kernel interface that a node uses for sockets and files. Both give the same durability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IoBackend {
    /// io_uring, or epoll where io_uring is forbidden, missing, too old or short of locked memory.
    #[default]
    Auto,
    /// io_uring only.
    IoUring,
    /// epoll for sockets, and worker threads for files.
    Epoll,
}

impl fmt::Display for IoBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        })
    }
}

impl FromStr for IoBackend {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.trim().to_ascii_lowercase().replace(['_', '-'], "");
        match name.as_str() {
            "auto" => Ok(Self::Auto),
            "iouring" | "uring" => Ok(Self::IoUring),
            "epoll" => Ok(Self::Epoll),
            _ => Err("expected auto, io_uring or epoll".into()),
        }
    }
}

/// A completion in io_uring's encoding, which the epoll engine also produces.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawCompletion {
    pub(super) user_data: u64,
    /// A count or descriptor, or a negated errno.
    pub(super) result: i32,
    /// Further completions of the operation follow.
    pub(super) more: bool,
    /// The kernel has released the buffers of a zero-copy send.
    pub(super) is_notification: bool,
    /// The shared receive buffer that was filled.
    pub(super) buffer: Option<u16>,
}

/// Performs a ring's operations.
pub(super) enum Engine {
    Uring(Box<uring::Engine>),
    Epoll(Box<epoll::Engine>),
}

impl Engine {
    /// # Safety
    /// `pool` must stay allocated until this engine is dropped and none of its operations runs.
    pub(super) unsafe fn new(
        backend: IoBackend,
        setup: &RingSetup,
        sqpoll: Option<KernelThread>,
        pool: &Rc<Pool>,
    ) -> Result<Self, RingError> {
        let epoll = |cause| Ok(Self::Epoll(Box::new(epoll::Engine::new(pool, cause)?)));
        if backend == IoBackend::Epoll {
            return epoll(None);
        }
        let uring = uring::Engine::new(setup, sqpoll).and_then(|engine| {
            // SAFETY: the caller's guarantee covers this call.
            unsafe { engine.register_pool(pool) }.map(|()| engine)
        });
        match uring {
            Ok(engine) => Ok(Self::Uring(Box::new(engine))),
            Err(
                cause @ (RingError::Forbidden { .. }
                | RingError::Missing
                | RingError::Memory { .. }
                | RingError::TooOld { .. }),
            ) if backend == IoBackend::Auto => epoll(Some(cause)),
            Err(error) => Err(error),
        }
    }

    pub(super) fn probe(&self) -> &Probe {
        match self {
            Self::Uring(engine) => engine.probe(),
            Self::Epoll(engine) => engine.probe(),
        }
    }

    /// Starts the operation's next step. With `blocks`, io_uring makes no non-blocking attempt first.
    ///
    /// # Safety
    /// The operation must not be changed or dropped until that step's last completion is drained.
    pub(super) unsafe fn push(&mut self, operation: &mut Operation, user_data: u64, blocks: bool) {
        let flags = if blocks { Flags::ASYNC } else { Flags::empty() };
        // SAFETY: entries and calls point only to what the operation owns on the heap.
        unsafe {
            match self {
                Self::Uring(engine) => {
                    engine.push(operation.entry().flags(flags).user_data(user_data))
                }
                Self::Epoll(engine) => engine.push(operation, user_data),
            }
        }
    }

    /// Whether `submit_and_wait` could achieve anything without waiting.
    pub(super) fn has_work(&self) -> bool {
        match self {
            Self::Uring(engine) => engine.has_work(),
            Self::Epoll(_) => true,
        }
    }

    /// Whether `submit_and_wait` could find new completions without waiting.
    pub(super) fn has_taskrun(&self) -> bool {
        match self {
            Self::Uring(engine) => engine.has_taskrun(),
            Self::Epoll(_) => true,
        }
    }

    /// Completions that can be drained now.
    pub(super) fn ready(&self) -> usize {
        match self {
            Self::Uring(engine) => engine.ready(),
            Self::Epoll(engine) => engine.ready(),
        }
    }

    pub(super) fn drain(&mut self, into: &mut Vec<RawCompletion>) {
        match self {
            Self::Uring(engine) => engine.drain(into),
            Self::Epoll(engine) => engine.drain(into),
        }
    }

    /// Submits, and waits up to `timeout` for `want` completions. It may return early.
    pub(super) fn submit_and_wait(
        &mut self,
        want: usize,
        timeout: Option<Duration>,
    ) -> Result<(), RingError> {
        match self {
            Self::Uring(engine) => engine.submit_and_wait(want, timeout),
            Self::Epoll(engine) if want > engine.ready() => engine.wait(timeout),
            Self::Epoll(engine) => engine.wait(Some(Duration::ZERO)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backend_names_are_parsed() {
        for backend in [IoBackend::Auto, IoBackend::IoUring, IoBackend::Epoll] {
            let name = backend.to_string();
            for text in [name.to_uppercase(), name.replace('_', "-"), name + " "] {
                assert_eq!(text.parse(), Ok(backend));
            }
        }
        assert!("poll".parse::<IoBackend>().is_err());
    }
}
