//! Compatibility with the released binaries, which `.ci/build-released` builds from git history.

mod clients;
mod data;
mod upgrade;

use std::io::Write;
use std::ops::Range;
use std::path::Path;

use ringwood_net::ring::{Ring, RingOptions};

use crate::nodes::Nodes;

/// The binary of a release. If `RINGWOOD_RELEASED` names their folder, as in CI, the tests skip only
/// where io_uring is denied.
pub(crate) fn release(version: &str) -> Option<String> {
    if let Err(error) = Ring::new(&RingOptions::default()) {
        return skip(&format!("the compatibility tests need io_uring: {error}"));
    }
    if let Ok(folder) = std::env::var("RINGWOOD_RELEASED") {
        return Some(format!("{folder}/ringwood-{version}"));
    }
    let tmp = env!("CARGO_TARGET_TMPDIR");
    let built = format!("{tmp}/../released/ringwood-{version}");
    match Path::new(&built).exists() {
        true => Some(built),
        false => skip("no released binary; run .ci/build-released"),
    }
}

/// The first release, which has no catalog.
pub(crate) fn released() -> Option<String> {
    release("0.1.0")
}

/// Bypasses the harness, which hides the output of passing tests.
fn skip<T>(reason: &str) -> Option<T> {
    let line = format!("skipped: {reason}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    None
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
    assert!(read == expected, "log {log} has other records");
}
