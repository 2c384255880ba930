//! Shows that the model test catches the bugs that are injected above the shard.

use ringwood_core::bugs::Bug;

use super::run;

/// Together they draw every feature that one of the bugs needs.
const SEEDS: [u64; 3] = [0, 1, 2];

/// Each bug, with the failures that it can cause. Any other failure does not count.
const BUGS: [(Bug, &[&str]); 7] = [
    (Bug::FetchSkipsBatch, &["is missing", "torn transaction"]),
    (Bug::FetchOmitsEarlierAbort, &["was read, but not committed", "torn transaction"]),
    (Bug::OffsetCommitDropped, &["after a commit of"]),
    (Bug::AbortedOffsetsCommitted, &["the last offset sent in a committed transaction"]),
    (Bug::CleanerDropsLastKept, &["is missing", "torn transaction"]),
    (Bug::ArchiveExpiresNeededObject, &["starts at"]),
    (
        Bug::RestoreCommitsOpenTransactions,
        &["was read, but not committed", "torn transaction", "tears its transaction"],
    ),
];

/// `BUGS_ONLY` selects bugs by name.
#[test]
#[ignore = "needs --features ringwood/bugs, and several minutes"]
fn each_injected_bug_is_caught_within_three_seeds() {
    if !cfg!(feature = "bugs") {
        panic!("the binary has no injected bugs; add --features ringwood/bugs");
    }
    let only = std::env::var("BUGS_ONLY").ok();
    let is_selected = |bug: &Bug| {
        let names = only.as_ref().map(|it| it.split(','));
        names.is_none_or(|mut it| it.any(|name| Bug::named(name).expect(name) == *bug))
    };
    let mut missed = Vec::new();
    for (bug, symptoms) in BUGS.into_iter().filter(|it| is_selected(&it.0)) {
        let catches = |seed: u64| match run(seed, Some(bug)) {
            Err(failure) if symptoms.iter().any(|it| failure.cause.contains(it)) => {
                println!("seed {seed} catches {bug:?}: {:.200}", failure.cause.trim());
                true
            }
            Err(failure) => panic!("{bug:?} does not explain this failure: {}", failure.report),
            Ok(()) => false,
        };
        if !SEEDS.into_iter().any(catches) {
            missed.push(bug);
        }
    }
    assert!(missed.is_empty(), "the seeds {SEEDS:?} miss {missed:?}");
}
