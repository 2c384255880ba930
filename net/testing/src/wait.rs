//! Waiting for a condition.

use std::time::{Duration, Instant};

/// Longer than any wait takes on a busy machine, so only a hang reaches it.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Calls `poll` until it succeeds. After a timeout, the test fails with `what` and the last error.
#[track_caller]
pub fn wait_for_ok<T>(what: &str, mut poll: impl FnMut() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        let polled = Instant::now();
        match poll() {
            Ok(found) => return found,
            Err(last) => {
                assert!(started.elapsed() < HANG_TIMEOUT, "timed out: {what}\n{last:.5000}")
            }
        }
        // Long waits and costly polls get longer pauses, which leaves the CPU to the nodes.
        let pause = (started.elapsed() / 10).max(2 * polled.elapsed());
        std::thread::sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Calls `poll` until it returns a value. `what` names the wait in a failure.
#[track_caller]
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    wait_for_ok(what, || poll().ok_or_else(String::new))
}

/// Like `wait_for`, for a condition.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}
