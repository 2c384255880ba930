//! Compatibility with the released binaries, which `.ci/build-released` builds from git history.

mod clients;
mod data;
mod features;
mod older;
mod raise;
mod rollback;
mod stored;
mod upgrade;

use std::ops::Range;
use std::path::Path;

use ringwood_net::ring::{Ring, RingOptions};
use ringwood_testing::{Nodes, skip};

/// The only release that `.ci/run` builds. `.ci/soak releases` builds two older ones.
pub(crate) const NEWEST: &str = "0.1.7";

/// The binary of a release, from the folder that `RINGWOOD_RELEASED` names or from `target/released`.
/// Skips the test and returns `None` if it cannot run.
pub(crate) fn release(version: &str) -> Option<String> {
    // Otherwise a test would pass wherever the release is already built, and fail on a new machine.
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let module = test.split_once("::").map(|it| it.0);
    assert!(
        version != NEWEST || module.is_none_or(|it| ["compat", "model"].contains(&it)),
        "move {test} to compat: no other stage of .ci/run builds the newest release"
    );
    if let Err(error) = Ring::new(&RingOptions::default()) {
        skip(format!("needs io_uring: {error}"));
        return None;
    }
    let default = concat!(env!("CARGO_TARGET_TMPDIR"), "/../released");
    let folder = std::env::var("RINGWOOD_RELEASED").unwrap_or(default.into());
    let built = format!("{folder}/ringwood-{version}");
    if !Path::new(&built).exists() {
        skip(match version {
            NEWEST => "needs the newest release; run .ci/build-released".into(),
            _ => format!("needs an older release, {version}; run .ci/build-released {version}"),
        });
        return None;
    }
    Some(built)
}

/// A trim as this binary takes it. Release 0.1.7 does not ask for confirmation.
fn trim(binary: &str, log: &str, before: usize) -> String {
    let confirmation = if binary == ringwood_testing::current() { " --yes" } else { "" };
    format!("log trim {log} --before {before}{confirmation}")
}

/// Numbered lines with `size` bytes of padding.
fn lines(numbers: Range<usize>, size: usize) -> String {
    let padding = "x".repeat(size);
    numbers.map(|number| format!("{number} {padding}\n")).collect()
}

#[track_caller]
fn assert_log(nodes: &Nodes, client: &str, log: &str, from: usize, expected: &str) {
    let read = nodes.run(client, &format!("read {log} --from {from}"), "");
    assert_eq!(read.lines().count(), expected.lines().count(), "log {log}");
    assert!(read == expected, "the records of log {log} differ");
}
