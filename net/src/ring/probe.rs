//! Feature detection: creates an io_uring with the best flags that the kernel accepts, and records
//! which optimisations are unused and why. If that fails, the error names a fix.

use std::fmt;
use std::io;
use std::str::FromStr;

use io_uring::{IoUring, opcode};

use super::IoBackend;
use super::polled::KernelThread;

/// An optional io_uring optimisation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lever {
    /// Completions do not interrupt the thread. Linux 5.19; `DeferTaskrun` makes it needless.
    CoopTaskrun,
    /// One thread submits: the kernel skips locking. Linux 6.0.
    SingleIssuer,
    /// Completion work is deferred until the thread waits, and then runs in one batch. Linux 6.1.
    DeferTaskrun,
    /// All sockets share a ring of provided buffers, and take one only when data arrives. Linux
    /// 5.19. Without it, each pending receive holds its own buffer.
    SharedReceiveBuffers,
    /// A receive is submitted once and stays armed until the stream ends. Linux 6.0; it needs
    /// `SharedReceiveBuffers`.
    MultishotReceive,
    /// All operations of a turn are submitted with one system call, instead of one each.
    BatchedSubmission,
    /// Write buffers are registered once, so the kernel need not pin their pages for each write.
    /// Linux 6.15. They count against the locked memory limit.
    RegisteredBuffers,
}

impl Lever {
    /// All levers. The setup flags come first, newest first, which is the order in which setup
    /// drops them.
    pub const ALL: [Self; 7] = [
        Self::DeferTaskrun,
        Self::SingleIssuer,
        Self::CoopTaskrun,
        Self::SharedReceiveBuffers,
        Self::MultishotReceive,
        Self::BatchedSubmission,
        Self::RegisteredBuffers,
    ];
    /// How many of `ALL` are setup flags.
    pub(super) const SETUP_COUNT: usize = 3;
}

impl FromStr for Lever {
    type Err = String;

    /// Reads a lever's name, as `Debug` writes it.
    fn from_str(text: &str) -> Result<Self, String> {
        let names = Self::ALL.map(|lever| format!("{lever:?}"));
        let at = names.iter().position(|name| name == text);
        at.map(|at| Self::ALL[at])
            .ok_or_else(|| format!("'{text}' is not one of {}", names.join(", ")))
    }
}

/// Whether a lever is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Use {
    /// The lever is in use.
    Used,
    /// The lever is not in use, for this reason.
    Unused(String),
}

/// The outcome of probing; `Display` prints a line per lever.
#[derive(Clone, Debug)]
pub struct Probe {
    backend: IoBackend,
    fallback_cause: Option<RingError>,
    levers: Vec<(Lever, Use)>,
    /// Entries of the submission queue.
    pub submission_count: u32,
    /// Entries of the completion queue.
    pub completion_count: u32,
}

impl Probe {
    /// The epoll engine shares receive buffers and keeps receives armed, like io_uring.
    pub(super) fn of_epoll(fallback_cause: Option<RingError>) -> Self {
        let levers = Lever::ALL.map(|lever| match lever {
            Lever::SharedReceiveBuffers | Lever::MultishotReceive => (lever, Use::Used),
            _ => (lever, Use::Unused("it needs io_uring".into())),
        });
        Self {
            backend: IoBackend::Epoll,
            fallback_cause,
            levers: levers.into(),
            submission_count: 0,
            completion_count: 0,
        }
    }

    /// The backend in use; never `Auto`.
    #[must_use]
    pub fn backend(&self) -> IoBackend {
        self.backend
    }

    /// Why `Auto` fell back to epoll, if it did.
    #[must_use]
    pub fn fallback_cause(&self) -> Option<&RingError> {
        self.fallback_cause.as_ref()
    }

    /// Whether `lever` is used.
    #[must_use]
    pub fn uses(&self, lever: Lever) -> bool {
        self.levers.iter().any(|(at, state)| *at == lever && *state == Use::Used)
    }

    /// Every lever and its state.
    pub fn levers(&self) -> impl Iterator<Item = (Lever, &Use)> {
        self.levers.iter().map(|(lever, state)| (*lever, state))
    }

    pub(super) fn note(&mut self, lever: Lever, state: Use) {
        assert!(!self.levers.iter().any(|(at, _)| *at == lever), "{lever:?} noted twice");
        self.levers.push((lever, state));
    }

    /// Records that a lever is not used after all.
    pub(super) fn disable(&mut self, lever: Lever, why: String) {
        self.levers.retain(|(at, _)| *at != lever);
        self.note(lever, Use::Unused(why));
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.backend == IoBackend::Epoll {
            return writeln!(f, "epoll, with worker threads for files");
        }
        writeln!(
            f,
            "io_uring: {} submissions, {} completions",
            self.submission_count, self.completion_count
        )?;
        for (lever, state) in &self.levers {
            match state {
                Use::Used => writeln!(f, "  {lever:?}: used")?,
                Use::Unused(why) => writeln!(f, "  {lever:?}: not used: {why}")?,
            }
        }
        Ok(())
    }
}

/// Why a ring could not be created or is no longer usable. The message names a fix where one is
/// known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// EPERM: the administrator, or a container's seccomp profile, forbids io_uring.
    #[error(
        "io_uring is forbidden here ({}); fix: {}",
        forbidden_cause(*sysctl),
        forbidden_fix(*sysctl)
    )]
    Forbidden {
        /// Value of the sysctl `kernel.io_uring_disabled`, where it can be read.
        sysctl: Option<u8>,
    },
    /// ENOSYS: a kernel without io_uring, or a sandbox that hides it.
    #[error(
        "this kernel has no io_uring, or a sandbox (seccomp, gVisor) hides it; fix: run on Linux \
         6.1 or later, in a container with a seccomp profile that allows io_uring_setup, \
         io_uring_enter and io_uring_register"
    )]
    Missing,
    /// The kernel lacks a required operation or feature.
    #[error("this kernel's io_uring lacks {what}; fix: run on Linux 6.1 or later")]
    TooOld {
        /// What is lacking.
        what: &'static str,
    },
    /// ENOMEM: the queues or the buffer ring cannot be locked in memory.
    #[error(
        "io_uring could not lock memory while {call}; fix: raise RLIMIT_MEMLOCK (ulimit -l, \
         LimitMEMLOCK=), against which all processes of this user count"
    )]
    Memory {
        /// What was being done.
        call: &'static str,
    },
    /// EMFILE, ENFILE.
    #[error("no file descriptor is left for io_uring; fix: raise ulimit -n (LimitNOFILE=)")]
    Descriptors,
    /// The kernel dropped completions. The state of in-flight operations is unknown, so the ring
    /// must stop.
    #[error("the kernel ran out of memory and dropped io_uring completions; restart the node")]
    Lost,
    /// Anything else.
    #[error("the I/O backend failed: {call}: {}", io::Error::from_raw_os_error(*errno))]
    Other {
        /// What was being done.
        call: &'static str,
        /// The error number.
        errno: i32,
    },
}

fn forbidden_cause(sysctl: Option<u8>) -> String {
    match sysctl {
        Some(value @ 1..) => format!("kernel.io_uring_disabled = {value}"),
        _ => "denied by a seccomp filter or a security module".to_owned(),
    }
}

fn forbidden_fix(sysctl: Option<u8>) -> &'static str {
    match sysctl {
        Some(2) => "sysctl kernel.io_uring_disabled=0",
        Some(1) => {
            "sysctl kernel.io_uring_disabled=0, or add the user to the group of \
             kernel.io_uring_group"
        }
        _ => {
            "allow io_uring_setup, io_uring_enter and io_uring_register in the seccomp profile \
             (docker: --security-opt seccomp=...)"
        }
    }
}

impl RingError {
    pub(super) fn of(call: &'static str, error: &io::Error) -> Self {
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        match errno {
            libc::EPERM | libc::EACCES => Self::Forbidden { sysctl: read_sysctl() },
            libc::ENOSYS => Self::Missing,
            libc::ENOMEM => Self::Memory { call },
            libc::EMFILE | libc::ENFILE => Self::Descriptors,
            libc::EBADR => Self::Lost,
            errno => Self::Other { call, errno },
        }
    }
}

fn read_sysctl() -> Option<u8> {
    std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok()?.trim().parse().ok()
}

/// A ring's queue sizes and disabled optimisations.
#[derive(Clone, Debug)]
pub struct RingSetup {
    /// Entries of the submission queue; a power of two.
    pub submission_count: u32,
    /// Entries of the completion queue; a power of two, at least `submission_count`.
    pub completion_count: u32,
    /// Optimisations to disable, to measure their effect.
    pub without: Vec<Lever>,
}

/// Creates an io_uring with every setup flag that the kernel accepts, and checks for required
/// features.
pub(super) fn create(
    setup: &RingSetup,
    sqpoll: Option<KernelThread>,
) -> Result<(IoUring, Probe), RingError> {
    assert!(setup.submission_count.is_power_of_two() && setup.completion_count.is_power_of_two());
    assert!(setup.completion_count >= setup.submission_count);
    let mut probe = Probe {
        backend: IoBackend::IoUring,
        fallback_cause: None,
        levers: Vec::new(),
        submission_count: 0,
        completion_count: 0,
    };
    let mut flags = Lever::ALL[..Lever::SETUP_COUNT].to_vec();
    flags.retain(|lever| {
        let why = if setup.without.contains(lever) {
            "switched off"
        } else if sqpoll.is_some() && *lever != Lever::SingleIssuer {
            // The kernel thread runs the task work, and these flags are refused.
            "superseded by SQPOLL"
        } else {
            return true;
        };
        probe.note(*lever, Use::Unused(why.into()));
        false
    });
    let uring = loop {
        if !flags.contains(&Lever::SingleIssuer) && flags.contains(&Lever::DeferTaskrun) {
            flags.retain(|lever| *lever != Lever::DeferTaskrun);
            probe.note(Lever::DeferTaskrun, Use::Unused("it needs SingleIssuer".into()));
        }
        match build(setup, &flags, sqpoll) {
            Ok(uring) => break uring,
            // Retry without the newest flag, which is the most likely to be unsupported.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) && !flags.is_empty() => {
                probe.note(flags.remove(0), Use::Unused("not supported by this kernel".into()));
            }
            Err(error) => return Err(RingError::of("setting up the queues", &error)),
        }
    };
    for lever in &flags {
        let needless = *lever == Lever::CoopTaskrun && flags.contains(&Lever::DeferTaskrun);
        let state = match needless {
            true => Use::Unused("superseded by DeferTaskrun".into()),
            false => Use::Used,
        };
        probe.note(*lever, state);
    }
    probe.submission_count = uring.params().sq_entries();
    probe.completion_count = uring.params().cq_entries();
    check_requirements(&uring)?;
    Ok((uring, probe))
}

fn build(setup: &RingSetup, flags: &[Lever], sqpoll: Option<KernelThread>) -> io::Result<IoUring> {
    let has = |lever| flags.contains(&lever);
    let mut builder = IoUring::builder();
    builder.dontfork().setup_cqsize(setup.completion_count);
    // An error in one submission does not hold up those behind it.
    builder.setup_submit_all();
    if has(Lever::SingleIssuer) {
        builder.setup_single_issuer();
    }
    if has(Lever::DeferTaskrun) {
        builder.setup_defer_taskrun();
    } else if has(Lever::CoopTaskrun) {
        builder.setup_coop_taskrun();
    }
    if has(Lever::DeferTaskrun) || has(Lever::CoopTaskrun) {
        // Pending task work sets a flag in shared memory, so that spinning can see it without a
        // system call.
        builder.setup_taskrun_flag();
    }
    if let Some(thread) = sqpoll {
        builder.setup_sqpoll(thread.linger_ms);
        if let Some(cpu) = thread.cpu {
            builder.setup_sqpoll_cpu(cpu);
        }
    }
    builder.build(setup.submission_count)
}

/// Checks that the kernel supports all required operations and features.
fn check_requirements(uring: &IoUring) -> Result<(), RingError> {
    let mut known = io_uring::Probe::new();
    uring
        .submitter()
        .register_probe(&mut known)
        .map_err(|error| RingError::of("probing supported operations", &error))?;
    let operations = [
        (opcode::AcceptMulti::CODE, "accept"),
        (opcode::Connect::CODE, "connect"),
        (opcode::RecvMulti::CODE, "recv"),
        (opcode::Send::CODE, "send"),
        (opcode::SendMsg::CODE, "sendmsg"),
        (opcode::Read::CODE, "read"),
        (opcode::Write::CODE, "write"),
        (opcode::Writev::CODE, "writev"),
        (opcode::Fsync::CODE, "fsync"),
        (opcode::PollAdd::CODE, "poll"),
        (opcode::AsyncCancel2::CODE, "cancel"),
        // Multishot receive has no opcode to probe. It arrived in Linux 6.0, together with
        // `SendZc`.
        (opcode::SendZc::CODE, "multishot receive (Linux 6.0)"),
    ];
    let params = uring.params();
    let features = [
        (params.is_feature_nodrop(), "completions that are never dropped (NODROP)"),
        (params.is_feature_submit_stable(), "stable submissions (SUBMIT_STABLE)"),
        (params.is_feature_fast_poll(), "polling of sockets (FAST_POLL)"),
        (params.is_feature_ext_arg(), "a timeout on waits (EXT_ARG)"),
    ];
    let operations = operations.into_iter().map(|(code, what)| (known.is_supported(code), what));
    match operations.chain(features).find(|(has, _)| !has) {
        Some((_, what)) => Err(RingError::TooOld { what }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_names_its_fix() {
        let errors = [
            RingError::Forbidden { sysctl: Some(2) },
            RingError::Forbidden { sysctl: Some(1) },
            RingError::Forbidden { sysctl: None },
            RingError::Missing,
            RingError::TooOld { what: "fsync" },
            RingError::Memory { call: "registering buffers" },
            RingError::Descriptors,
        ];
        for error in errors {
            let text = error.to_string();
            assert!(text.contains("; fix: "), "{text}");
            assert!(!text.contains('\n'), "{text}");
        }
    }

    #[test]
    fn setup_errnos_are_classified() {
        let of = |errno| RingError::of("setup", &io::Error::from_raw_os_error(errno));
        assert!(matches!(of(libc::EPERM), RingError::Forbidden { .. }));
        assert_eq!(of(libc::ENOSYS), RingError::Missing);
        assert_eq!(of(libc::ENOMEM), RingError::Memory { call: "setup" });
        assert_eq!(of(libc::EMFILE), RingError::Descriptors);
        assert_eq!(of(libc::EBADR), RingError::Lost);
        assert_eq!(of(libc::EINVAL), RingError::Other { call: "setup", errno: libc::EINVAL });
    }
}
