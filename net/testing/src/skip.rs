//! Reports skipped tests.

use std::fmt::Display;
use std::io::Write;

/// Reports that the calling test cannot run on this machine. The caller then returns.
///
/// `.ci/run` sets `RINGWOOD_ALLOWED_SKIPS` to a comma-separated list of reasons. While it is set, a
/// reason that does not start with one of them fails the test.
#[track_caller]
pub fn skip(reason: impl Display) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let reason = reason.to_string();
    if let Ok(allowed) = std::env::var("RINGWOOD_ALLOWED_SKIPS") {
        let mut prefixes = allowed.split(',').filter(|prefix| !prefix.is_empty());
        assert!(
            prefixes.any(|prefix| reason.starts_with(prefix)),
            "{test} must not be skipped here: {reason}"
        );
    }
    // The harness captures `eprintln!`, and discards it when the test passes.
    let _ = std::io::stderr().write_all(format!("skipped {test}: {reason}\n").as_bytes());
}
