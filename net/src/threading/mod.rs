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
