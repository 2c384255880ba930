//! The runtime of a command.

use std::process::ExitCode;

use futures_util::future::LocalBoxFuture;

use crate::cli::exit::{Exit, Failure};

/// Runs a command to its end. It is boxed, so that this crate compiles the scheduler's loop.
pub fn run(command: LocalBoxFuture<'_, Result<ExitCode, Failure>>) -> Result<ExitCode, Failure> {
    // One thread is enough to wait for sockets, signals and children. Nodes have their own threads.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::Internal, format!("cannot start: {error}")))?;
    let ended = runtime.block_on(command);
    // A blocked read of stdin must not delay the exit.
    runtime.shutdown_background();
    ended
}
