//! Partial partitions: every graph of one-way links between three nodes, and of two-way links
//! between five. `tests/golden/graphs.md` lists the expected results, with `1-2` for a two-way link
//! and `1>2` for a one-way link:
//!
//! - *live*: a node with all committed records reaches a majority, so appends must succeed.
//! - *outdated*: only nodes that lack a committed record reach a majority.
//! - *apart*: no node reaches a majority.
//!
//! A cluster that is not live must acknowledge nothing, and recover once all links are back.
//! A sample runs by default. `RINGWOOD_GRAPHS=all` runs every case; use `--release`.

use ringwood_core::sim::graphs::{Case, Fate, Graph, TIMEOUT_COUNT_MAX, table};

use crate::golden::golden;

/// By default, one case in this many runs. It is prime so that the sample covers every leader.
const SAMPLE_EVERY: usize = 97;

/// Leader changes allowed while the graph is fixed. Nodes with different views may disrupt each
/// other once, and a leader with a broken link hands over to a node with better ones.
const LATER_LEADER_COUNT_MAX: usize = 2;

fn play(cases: &[Case], every: usize) {
    let all = std::env::var("RINGWOOD_GRAPHS").is_ok_and(|value| value == "all");
    let every = if all { 1 } else { every };
    let (mut count, mut live_count, mut slowest) = (0, 0, 0.0_f64);
    let mut later = [0; LATER_LEADER_COUNT_MAX + 1];
    let mut failures = Vec::new();
    for case in cases.iter().step_by(every) {
        let outcome = case.play();
        let is_live = outcome.live_after.is_some();
        count += 1;
        live_count += usize::from(is_live);
        if let Some(span) = outcome.live_after {
            slowest = slowest.max(span.0 as f64 / outcome.timeout.0 as f64);
        }
        let is_right = is_live == (case.fate() == Fate::Lives)
            && outcome.healed_after.is_some()
            && outcome.later_leader_count <= LATER_LEADER_COUNT_MAX;
        if is_right {
            later[outcome.later_leader_count] += 1;
        } else {
            failures.push(format!("{case:?}: {:?}, {outcome:?}", case.fate()));
        }
    }
    println!(
        "{count} cases, {live_count} live, the slowest after {slowest:.1} timeouts, {later:?}"
    );
    assert!(slowest <= TIMEOUT_COUNT_MAX as f64 + 1.0, "{slowest}");
    assert!(live_count > 0 && live_count < count, "both kinds are met");
    assert!(failures.is_empty(), "{} fail:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn three_nodes_are_live_when_two_can_communicate() {
    let graphs = Graph::directed(3);
    assert_eq!(graphs.len(), 64);
    play(&Case::of(&graphs), 5);
}

#[test]
fn five_nodes_are_live_when_an_up_to_date_node_reaches_a_majority() {
    let graphs = Graph::undirected(5);
    assert_eq!(graphs.len(), 1024);
    play(&Case::of(&graphs), SAMPLE_EVERY);
}

#[test]
fn expected_results_match_the_golden_table() {
    let three = table(&Graph::directed(3));
    let five = table(&Graph::undirected(5));
    let text = format!("# Three nodes\n\n{three}\n# Five nodes\n\n{five}");
    golden("graphs.md", &text);
}
