//! Helpers for the threads of a node and a client.

mod task;
mod worker;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) use task::TaskThread;
pub(crate) use worker::Worker;

/// Locks a mutex and ignores poisoning: no panic under these locks leaves inconsistent state.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Aborts the process when its thread panics: the node's state can no longer be trusted.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

/// Runs a future to its end, and blocks meanwhile. The caller's thread may belong to another runtime.
pub(crate) fn block_on_new_thread<T: Send>(
    future: impl Future<Output = T> + Send,
) -> std::io::Result<T> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let output = runtime.block_on(future);
        // A lookup of a lost node's name may still block.
        runtime.shutdown_background();
        Ok(output)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, run)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
