//! Model checking of the production Raft code, on three or four nodes within bounds.
//!
//! ```text
//! cargo test --workspace --test exhaustive                          a sample
//! cargo test --workspace --release --test exhaustive -- --ignored   twenty million states
//! RINGWOOD_CASE=transfer cargo test --workspace --release --test exhaustive -- --ignored further
//! RINGWOOD_BUG=ReadQuorumTooSmall cargo test --workspace --release --test exhaustive -- --ignored further
//! ```
//! The last command injects a bug (`core/src/bugs.rs`), and must fail.
//!
//! Searches are breadth-first. One that ends within its step limit has seen every state within its bounds;
//! otherwise it has seen those nearest the start. States that differ only in node ids are merged, so ids can
//! change between the steps of a counterexample. `RINGWOOD_NAMES=kept` turns that off.

mod cases;
mod changes;
mod cluster;
mod disk;
mod mark;
mod node;
#[path = "../it/raft/payload.rs"]
mod payload;
mod search;
mod starts;
mod symmetry;
mod table;
#[path = "../it/raft/text.rs"]
mod text;
mod turn;
mod violation;
mod wire;

use std::collections::BTreeSet;
use std::env;
use std::io::{Write as _, stderr};
use std::time::Instant;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use cases::{CASES, Case};
use mark::{MARKS, Mark};
use search::Search;

/// The totals of all searches.
#[derive(Default)]
struct Sum {
    state_count: usize,
    reached: BTreeSet<&'static str>,
    met: BTreeSet<Mark>,
}

#[test]
fn no_state_within_bounds_breaks_a_rule() {
    search_all(50_000, 200_000);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn no_state_further_out_breaks_a_rule() {
    let Some(sum) = search_all(14_000_000, 20_000_000) else {
        return;
    };
    for goal in goals() {
        assert!(sum.reached.contains(goal), "never: {goal}");
    }
    for mark in MARKS {
        assert!(sum.met.contains(&mark), "never: {mark:?}");
    }
}

/// Runs each search for `step_count` steps, and returns the totals unless only some are selected.
/// `states_min` detects a model that has shrunk by accident.
fn search_all(step_count: usize, states_min: usize) -> Option<Sum> {
    let only = env::var("RINGWOOD_CASE").ok();
    let is_selected = |case: &&Case| only.as_deref().is_none_or(|name| case.name.starts_with(name));
    let mut sum = Sum::default();
    let begun = Instant::now();
    for case in CASES.iter().filter(is_selected) {
        search(case, step_count, &mut sum);
    }
    print_line(&format!(
        "{} distinct states in {:.0} s",
        sum.state_count,
        begun.elapsed().as_secs_f64()
    ));
    assert!(sum.state_count > 0, "no search has that name");
    if only.is_some() {
        return None;
    }
    assert!(sum.state_count >= states_min, "the model has shrunk");
    Some(sum)
}

/// The `sometimes` properties, each of which at least one search must reach.
fn goals() -> impl Iterator<Item = &'static str> {
    let properties = Search::new(CASES[0].bounds).properties().into_iter();
    properties
        .filter(|property| matches!(property.expectation, Expectation::Sometimes))
        .map(|property| property.name)
}

fn search(case: &Case, step_count: usize, sum: &mut Sum) {
    let mut search = Search::new(case.bounds);
    search.merges_names = env::var("RINGWOOD_NAMES").is_err();
    search.starts = vec![case.start.state(&search, case.bounds.budget)];
    let begun = Instant::now();
    let checker = search
        .checker()
        .threads(2)
        .target_state_count(step_count)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let (state_count, taken_count) = (checker.unique_state_count(), checker.state_count());
    let discoveries = checker.discoveries();
    for property in checker.model().properties() {
        let Some(path) = discoveries.get(property.name) else {
            continue;
        };
        if matches!(property.expectation, Expectation::Always) {
            let steps = path.clone().into_vec();
            let length = steps.len() - 1;
            for (state, action) in steps {
                let action = action.map_or("the end".into(), |action| format!("{action:?}"));
                print_line(&format!("{state:?}{action}"));
            }
            panic!("{}: broken after {length} steps: {}", case.name, property.name);
        }
        sum.reached.insert(property.name);
    }
    let is_whole = taken_count < step_count;
    print_line(&format!(
        "{}: {state_count} states{}, depth {}, {taken_count} steps, {} states of a node, {:.0} s",
        case.name,
        if is_whole { ", exhausted" } else { "" },
        checker.max_depth() - 1,
        checker.model().table.node_count(),
        begun.elapsed().as_secs_f64(),
    ));
    assert!(!is_whole || state_count >= case.states_min, "{}: the model has shrunk", case.name);
    let met = |mark: &Mark| checker.model().table.met(*mark) > 0;
    sum.met.extend(MARKS.into_iter().filter(met));
    sum.state_count += state_count;
}

/// Prints directly to stderr, because the test harness hides the output of passing tests.
fn print_line(line: &str) {
    writeln!(stderr(), "{line}").expect("standard error");
}
