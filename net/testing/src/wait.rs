//! Waiting for a condition.

use std::time::{Duration, Instant};

/// Longer than any wait takes on a busy machine, so only a hang reaches it.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `poll` until it returns a value. `what` names the wait in a failure.
#[track_caller]
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(started.elapsed() < HANG_TIMEOUT, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Like `wait_for`, for a condition.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}
