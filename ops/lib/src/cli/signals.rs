//! Signal handling. Commands with nothing to clean up exit on the first Ctrl-C. The others shut
//! down gracefully, and exit on the second.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT};
use signal_hook::flag;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::exit::{Exit, Failure};

/// Makes Ctrl-C exit with 130 from the handler, since the thread may be blocked on a full pipe.
pub fn exit_on_interrupt() -> Result<(), Failure> {
    exit_on_interrupt_while().map(drop)
}

/// As `exit_on_interrupt`, until the returned flag is cleared.
pub fn exit_on_interrupt_while() -> Result<Arc<AtomicBool>, Failure> {
    let armed = Arc::new(AtomicBool::new(true));
    flag::register_conditional_shutdown(SIGINT, Exit::Interrupted as i32, Arc::clone(&armed))
        .map(|_| armed)
        .map_err(refused)
}

/// Makes the first Ctrl-C set the returned flag, and the second exit with 130.
pub fn flag_on_interrupt() -> Result<Arc<AtomicBool>, Failure> {
    let flag = Arc::new(AtomicBool::new(false));
    // Handlers run in registration order, so only the second Ctrl-C finds the flag set.
    flag::register_conditional_shutdown(SIGINT, Exit::Interrupted as i32, Arc::clone(&flag))
        .and_then(|_| flag::register(SIGINT, Arc::clone(&flag)))
        .map(|_| flag)
        .map_err(refused)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// Ctrl-C.
    Interrupt,
    /// SIGTERM, by a supervisor, a parent or `kill`; or SIGHUP, when the terminal closes.
    Terminate,
}

/// Receives shutdown requests.
#[derive(Debug)]
pub struct Stop {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`.
    hangup: Option<Signal>,
}

impl Stop {
    /// Delivers Ctrl-C, SIGTERM and SIGHUP to `requested`; a second Ctrl-C exits with 130. Needs a
    /// tokio runtime.
    pub fn listen() -> Result<Self, Failure> {
        flag_on_interrupt()?;
        let hangup = (!is_hangup_ignored()).then(|| signal(SignalKind::hangup()));
        Ok(Self {
            hangup: hangup.transpose().map_err(refused)?,
            interrupt: signal(SignalKind::interrupt()).map_err(refused)?,
            terminate: signal(SignalKind::terminate()).map_err(refused)?,
        })
    }

    /// Leaves SIGHUP to the caller, so that it no longer requests a shutdown.
    pub fn take_hangup(&mut self) -> Hangup {
        Hangup(self.hangup.take())
    }

    /// Waits for a shutdown request. Cancel safe.
    pub async fn requested(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => StopSignal::Terminate,
        }
    }
}

/// Receives SIGHUP, except under `nohup`.
#[derive(Debug)]
pub struct Hangup(Option<Signal>);

impl Hangup {
    /// Waits for the signal. Cancel safe.
    pub async fn received(&mut self) {
        if let Some(signal) = &mut self.0
            && signal.recv().await.is_some()
        {
            return;
        }
        std::future::pending().await
    }
}

/// Whether the process was started with SIGHUP ignored. Installing a handler would undo `nohup`, so
/// the signal is also left alone if this cannot be determined.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_none_or(|mask| mask & 1 << (SIGHUP - 1) != 0)
}

fn refused(error: io::Error) -> Failure {
    Failure::new(Exit::Internal, format!("cannot install signal handlers: {error}"))
}
