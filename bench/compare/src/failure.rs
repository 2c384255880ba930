//! `Failure`: why a comparison could not be run.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use ringwood_bench::floor::FloorError;
use ringwood_net::config::ConfigError;

/// An error of a comparison. Any servers already started are stopped, and their directory is
/// removed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A system is not installed, so it is left out.
    #[error("{program} is not installed")]
    NotInstalled {
        program: &'static str,
        /// The command that installs it.
        install: &'static str,
    },
    /// Ringwood's own binary is missing.
    #[error("{} does not exist\n  fix: cargo build --release, or --ringwood PATH", .0.display())]
    NotBuilt(PathBuf),
    /// Ringwood did not start, so no comparison is possible.
    #[error("ringwood: {0}")]
    Ringwood(Box<Self>),
    /// SIGINT or SIGTERM arrived.
    #[error("interrupted")]
    Interrupted,
    /// A port that the servers need is in use.
    #[error("port {0} is in use\n  fix: set --port to the start of a free range")]
    PortInUse(u16),
    /// A server exited during start-up.
    #[error("{name} exited before it was ready; its last output was:\n{log_tail}")]
    Exited {
        name: String,
        /// The end of its log.
        log_tail: String,
    },
    /// The servers are running, but did not become ready in time.
    #[error("no answer from {name} within {timeout:?}; the last try: {error}")]
    NotReady {
        name: String,
        timeout: Duration,
        /// The error of the last attempt.
        error: String,
    },
    /// A system call failed.
    #[error("{doing}: {error}")]
    Io { doing: String, error: io::Error },
    /// A Ringwood node's directory could not be initialised.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The latency floor, which shows whether the machine is stable, could not be measured.
    #[error(transparent)]
    Floor(#[from] FloorError),
}

/// Returns a function that wraps an I/O error with the context `doing`.
pub(crate) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Failure {
    let doing = doing.into();
    move |error| Failure::Io { doing, error }
}
