//! Temporary directories, and waiting for a condition.

use std::time::{Duration, Instant};

use tempfile::TempDir;

/// Longer than any wait takes on a busy machine, so only a hang reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A directory on the build's disk. /tmp may be a tmpfs, which a node refuses.
///
/// Every test that runs a node calls this, so it also starts the test's time limit.
pub(crate) fn tempdir() -> TempDir {
    crate::watchdog::watch();
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Calls `poll` until it returns a value. `what` completes "timed out waiting for".
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Like `wait_for`, for a condition.
#[track_caller]
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}
