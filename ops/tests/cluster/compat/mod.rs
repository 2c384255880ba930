//! Compatibility with the released binaries, which `.ci/build-released` builds from git history.

mod clients;
mod data;
mod features;
mod upgrade;

use std::ops::Range;
use std::path::Path;

use ringwood_net::ring::{Ring, RingOptions};
use ringwood_testing::{Nodes, skip};

/// The binary of a release, from the folder that `RINGWOOD_RELEASED` names or from `target/released`.
/// Skips the test and returns `None` if it cannot run.
pub(crate) fn release(version: &str) -> Option<String> {
    if let Err(error) = Ring::new(&RingOptions::default()) {
        skip(format!("needs io_uring: {error}"));
        return None;
    }
    if let Ok(folder) = std::env::var("RINGWOOD_RELEASED") {
        return Some(format!("{folder}/ringwood-{version}"));
    }
    let tmp = env!("CARGO_TARGET_TMPDIR");
    let built = format!("{tmp}/../released/ringwood-{version}");
    if !Path::new(&built).exists() {
        skip("needs a released binary; run .ci/build-released");
        return None;
    }
    Some(built)
}

/// The first release, which has no catalog.
pub(crate) fn released() -> Option<String> {
    release("0.1.0")
}

/// Numbered lines with `size` bytes of padding.
fn lines(numbers: Range<usize>, size: usize) -> String {
    let padding = "x".repeat(size);
    numbers
        .map(|number| format!("{number} {padding}\n"))
        .collect()
}

#[track_caller]
fn assert_log(nodes: &Nodes, client: &str, log: &str, from: usize, expected: &str) {
    let read = nodes.run(client, &format!("read {log} --from {from}"), "");
    assert_eq!(read.lines().count(), expected.lines().count(), "log {log}");
    assert!(read == expected, "the records of log {log} differ");
}
