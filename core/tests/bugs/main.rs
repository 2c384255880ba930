//! Mutation tests: each switch of `ringwood_core::bugs` injects a bug that a simulator must catch.
//!
//! A plain run tests one recorded seed per switch, with and without the bug. A change to the simulator
//! or the product can make a seed stale; the test then searches a bounded number of other seeds for
//! the same invariant.
//!
//! - `BUGS_UPDATE=1` replaces stale and missing lines of `seeds.txt`, accepting any invariant.
//! - `BUGS_SEARCH=first` searches for every bug from that seed on and prints a table;
//!   `BUGS_RECORD=first` also writes the results to `seeds.txt`. `BUGS_WITH=raft` selects the
//!   simulator for these two, and `BUGS_SECONDS=10` lowers their limit of 120 CPU-seconds per bug.
//! - `BUGS_ONLY=CommitOldTermByCount,VoteClearedOnStepDown` restricts any mode to some switches.

mod connections;
mod instrument;
mod raft;
mod record;
#[allow(dead_code, reason = "the tests of frames use the rest")]
#[path = "../it/frame/samples.rs"]
mod samples;
mod search;
#[allow(dead_code, unused_imports, reason = "the tests in `it` use the rest")]
#[path = "../support/mod.rs"]
mod support;

use std::collections::BTreeSet;
use std::io::{Write as _, stderr};

use instrument::Instrument;
use record::Record;
use ringwood_core::bugs::Bug;

/// Seeds tried for a stale record. The rarest bugs show in about one seed of 1,200.
const FALLBACK_SEED_COUNT: u64 = 10_000;

/// The search gives up early once the bug has broken only other invariants this often.
const MISMATCH_COUNT_MAX: usize = 100;

#[test]
fn each_bug_is_caught() {
    if search::is_wanted() {
        return search::search();
    }
    let records = record::read();
    let updates = std::env::var_os("BUGS_UPDATE").is_some();
    let results = search::in_parallel(&search::switches(), |&switch| {
        let recorded = records.iter().find(|record| record.switch == switch);
        let instrument = recorded.map_or(Instrument::of(switch), |record| Some(record.instrument));
        let instrument = instrument.expect("the client's bugs have their own test");
        let first = recorded.map_or(1, |record| record.seed);
        let invariant = recorded.filter(|_| !updates).map(|record| &*record.broken);
        let found = catch(switch, instrument, first, invariant)
            .map_err(|why| format!("{switch:?}: {why}"))?;
        if updates {
            record::write(Some(&found));
        } else if recorded != Some(&found) {
            // Bypasses the harness, which hides the output of passing tests.
            let seed = found.seed;
            let hint = "BUGS_UPDATE=1 records it";
            writeln!(stderr(), "{switch:?}: stale record, caught by seed {seed}; {hint}")
                .expect("standard error");
        }
        Ok(())
    });
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Finds the first seed from `first` on that passes without the bug and breaks `invariant` with it.
/// `None` accepts any invariant.
fn catch(
    switch: Bug,
    instrument: Instrument,
    first: u64,
    invariant: Option<&str>,
) -> Result<Record, String> {
    let seeds = first..first + FALLBACK_SEED_COUNT;
    let failures =
        seeds.filter_map(|seed| Some((seed, instrument.play(seed, Some(switch)).err()?)));
    let mut others = BTreeSet::new();
    for (seed, broken) in failures.take(MISMATCH_COUNT_MAX) {
        if invariant.is_some_and(|invariant| invariant != broken) {
            others.insert(broken);
            continue;
        }
        return match instrument.play(seed, None) {
            Ok(()) => Ok(Record { switch, instrument, seed, broken }),
            Err(broken) => Err(format!("seed {seed} fails without the bug: {broken}")),
        };
    }
    Err(match others.is_empty() {
        true => format!("not caught in {FALLBACK_SEED_COUNT} seeds from {first}"),
        false => {
            format!("breaks {others:?}, not the recorded invariant; BUGS_UPDATE=1 accepts that")
        }
    })
}

#[test]
fn a_stale_seed_falls_back_to_a_search_for_the_same_invariant() {
    let (switch, instrument) = (Bug::RefusedVoteStored, Instrument::Raft);
    let stale = (1..100).find(|seed| instrument.play(*seed, Some(switch)).is_ok());
    let stale = stale.expect("not every seed triggers the bug");
    let found = catch(switch, instrument, stale, Some("leader completeness")).expect("caught");
    assert!(found.seed > stale);
    assert_eq!(found.broken, "leader completeness");

    let error =
        catch(Bug::PreVoteResetsTimer, instrument, 1, Some("unrelated")).expect_err("no match");
    assert!(error.contains("not the recorded invariant"), "{error}");
}

#[test]
fn a_seed_passes_without_a_bug_and_fails_with_one() {
    assert_eq!(Instrument::Raft.play(1, None), Ok(()));
    let fails = |seed| Instrument::Raft.play(seed, Some(Bug::AckBeforeSync)).is_err();
    assert!((0..20).any(fails), "the early acknowledgement was not caught");
}
