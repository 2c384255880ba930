//! Checks availability on every connectivity graph of a small cluster.
//!
//! A graph replaces the full mesh while there is a leader. [`Case::fate`] predicts from the links alone
//! whether the cluster can make progress, and [`Case::play`] simulates it with real shards.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::id::Nanos;
use crate::raft::quorum;
use crate::sim::clients::caller::{Answer, Operation};
use crate::sim::scenario::backend::{Backend, Observation};
use crate::sim::scenario::cluster::{Cluster, Plan};
use crate::sim::world::network::Party;

/// A cluster that can make progress must do so within this many election timeouts.
pub const TIMEOUT_COUNT_MAX: u64 = 10;

/// One-way latency, as on a local network.
const LATENCY: Nanos = Nanos::from_micros(100);

/// Enough time for a commit or a leadership transfer in a healthy cluster.
const COMMIT_SPAN: Nanos = Nanos::from_millis(100);

/// Pause before a client retries a refused append.
const RETRY_PAUSE: Nanos = Nanos::from_millis(3);

/// A directed graph of the working links between nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Graph {
    node_count: usize,
    /// Pairs of sender and receiver, in order.
    links: Vec<(Party, Party)>,
}

impl Graph {
    /// All graphs whose links go both ways.
    #[must_use]
    pub fn undirected(node_count: usize) -> Vec<Self> {
        let pairs = pairs(node_count).filter(|(from, to)| from < to);
        let pairs: Vec<_> = pairs.collect();
        let graph = |chosen: u32| {
            let links = pairs.iter().enumerate();
            let links = links.filter(|(at, _)| chosen >> at & 1 == 1);
            let mut links: Vec<_> = links.flat_map(|(_, (a, b))| [(*a, *b), (*b, *a)]).collect();
            links.sort_unstable();
            Self { node_count, links }
        };
        (0..1 << pairs.len()).map(graph).collect()
    }

    /// All graphs whose links go one way or both.
    #[must_use]
    pub fn directed(node_count: usize) -> Vec<Self> {
        let pairs: Vec<_> = pairs(node_count).collect();
        let graph = |chosen: u32| {
            let links = pairs.iter().enumerate();
            let links = links.filter(|(at, _)| chosen >> at & 1 == 1);
            let links = links.map(|(_, pair)| *pair).collect();
            Self { node_count, links }
        };
        (0..1 << pairs.len()).map(graph).collect()
    }

    /// The number of nodes, including isolated ones.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.node_count
    }

    fn has(&self, from: Party, to: Party) -> bool {
        self.links.contains(&(from, to))
    }

    /// Whether a node and the peers with which it has two-way links form a majority.
    fn reaches_majority(&self, node: Party) -> bool {
        let is_peer = |peer: &Party| self.has(node, *peer) && self.has(*peer, node);
        let peer_count = (0..self.node_count).filter(is_peer).count();
        peer_count + 1 >= quorum::size(self.node_count)
    }

    /// The canonical form, which is equal for isomorphic graphs.
    fn shape(&self) -> Self {
        let relabelled = permutations(self.node_count).into_iter().map(|numbers| {
            let links = self.links.iter().map(|(a, b)| (numbers[*a], numbers[*b]));
            let mut links: Vec<_> = links.collect();
            links.sort_unstable();
            links
        });
        Self {
            node_count: self.node_count,
            links: relabelled.min().expect("there is a permutation"),
        }
    }

    /// Formats the links: `1-2` is two-way, and `1>3` one-way.
    fn text(&self) -> String {
        let mut text = String::new();
        for (from, to) in &self.links {
            let is_both = self.has(*to, *from);
            if is_both && from > to {
                continue;
            }
            let (sign, gap) =
                (if is_both { '-' } else { '>' }, if text.is_empty() { "" } else { " " });
            write!(text, "{gap}{}{sign}{}", from + 1, to + 1)
                .expect("writing to a string cannot fail");
        }
        if text.is_empty() { "none".to_owned() } else { text }
    }
}

fn pairs(node_count: usize) -> impl Iterator<Item = (Party, Party)> {
    let from = 0..node_count;
    from.flat_map(move |from| (0..node_count).map(move |to| (from, to)))
        .filter(|(from, to)| from != to)
}

fn permutations(count: usize) -> Vec<Vec<usize>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let mut all = Vec::new();
    for shorter in permutations(count - 1) {
        for at in 0..count {
            let mut longer = shorter.clone();
            longer.insert(at, count - 1);
            all.push(longer);
        }
    }
    all
}

/// The expected result of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// A node that reaches a majority has every committed block, so it can be elected.
    Lives,
    /// Every node that reaches a majority lacks a committed block. Progress would require relaying messages.
    Outdated,
    /// No node reaches a majority.
    Apart,
}

/// A graph, and the cluster's state when it is applied.
#[derive(Clone, Debug)]
pub struct Case {
    /// The links that are left.
    pub graph: Graph,
    /// The leader before the graph is applied.
    pub leader: usize,
    /// A node that missed the last committed block, if any.
    pub stale: Option<usize>,
}

/// The observed result of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The longest election timeout, including jitter, when the graph was applied.
    pub timeout: Nanos,
    /// Time until a new append was acknowledged; `None` if none was in time.
    pub live_after: Option<Nanos>,
    /// Leaders elected after that, while the graph stayed unchanged.
    pub later_leader_count: usize,
    /// Time until an append was acknowledged after all links were restored.
    pub healed_after: Option<Nanos>,
}

impl Case {
    /// All cases of these graphs: each node as leader, with the next node either current or stale.
    #[must_use]
    pub fn of(graphs: &[Graph]) -> Vec<Self> {
        let cases = graphs.iter().flat_map(|graph| {
            let count = graph.node_count;
            (0..count).flat_map(move |leader| {
                [None, Some((leader + 1) % count)].map(|stale| Self {
                    graph: graph.clone(),
                    leader,
                    stale,
                })
            })
        });
        cases.collect()
    }

    /// Predicts the result. A stale node counts as current if the leader can still send to it, because the
    /// missing block is in flight.
    #[must_use]
    pub fn fate(&self) -> Fate {
        let nodes = 0..self.graph.node_count;
        let mut hubs = nodes.filter(|node| self.graph.reaches_majority(*node)).peekable();
        if hubs.peek().is_none() {
            return Fate::Apart;
        }
        let is_current = |hub: Party| self.stale != Some(hub) || self.graph.has(self.leader, hub);
        if hubs.any(is_current) { Fate::Lives } else { Fate::Outdated }
    }

    /// Simulates the case.
    ///
    /// # Panics
    /// If an invariant is violated.
    #[must_use]
    pub fn play(&self) -> Outcome {
        let mut experiment = Experiment::new(self);
        if let Some(stale) = self.stale {
            experiment.set_all_blocked(|from, to| (from == stale) != (to == stale), true);
            experiment.append_everywhere();
            assert!(experiment.wait(COMMIT_SPAN).is_some(), "a majority did not commit");
            experiment.set_all_blocked(|from, to| (from == stale) != (to == stale), false);
        }
        let timeout = experiment.cluster.timeout();
        let limit = Nanos(timeout.0 * TIMEOUT_COUNT_MAX);
        let is_cut = |from, to| !self.graph.has(from, to);
        experiment.set_all_blocked(is_cut, true);
        experiment.append_everywhere();
        let live_after = experiment.wait(limit);
        experiment.leader_count = 0;
        if live_after.is_some() {
            experiment.cluster.run_for(limit);
            experiment.append_everywhere();
            assert!(experiment.wait(limit).is_some(), "progress stopped on an unchanged graph");
        }
        let later_leader_count = experiment.leader_count;
        experiment.set_all_blocked(is_cut, false);
        experiment.append_everywhere();
        Outcome { timeout, live_after, later_leader_count, healed_after: experiment.wait(limit) }
    }
}

/// A cluster with a client at each node.
struct Experiment {
    cluster: Cluster<'static>,
    /// The current round, which is part of each record.
    round: usize,
    /// Whether any append of this round was acknowledged.
    is_acked: bool,
    leader_count: usize,
}

impl Experiment {
    /// Starts a fully connected cluster with the case's leader.
    fn new(case: &Case) -> Self {
        let count = case.graph.node_count;
        let plan = Plan { node_count: count, client_count: count, latency: LATENCY, seed: 1 };
        let mut cluster = Cluster::new(&plan, None);
        (0..count).for_each(|node| cluster.add_client(Some(node)));
        if case.leader != 0 {
            let submit = cluster.submit(0, Operation::Transfer(case.leader));
            submit.expect("real nodes support transfers");
            cluster.run_for(COMMIT_SPAN);
        }
        let observations = cluster.take_observations();
        let leads = |it: &Observation| matches!(it, Observation::Leads { node, .. } if *node == case.leader);
        assert!(observations.iter().any(leads), "the leadership transfer failed");
        Self { cluster, round: 0, is_acked: false, leader_count: 0 }
    }

    fn set_all_blocked(&mut self, is_cut: impl Fn(Party, Party) -> bool, is_blocked: bool) {
        for (from, to) in pairs(self.cluster.node_count()) {
            if is_cut(from, to) {
                self.cluster.set_blocked(from, to, is_blocked);
            }
        }
    }

    fn append(&mut self, client: usize) {
        let record = Operation::Append(format!("{}-{client}", self.round));
        let submit = self.cluster.submit(client, record);
        submit.expect("real nodes support appends");
    }

    /// Starts a round, in which each node's client appends a record.
    fn append_everywhere(&mut self) {
        self.round += 1;
        self.is_acked = false;
        (0..self.cluster.node_count()).for_each(|client| self.append(client));
    }

    /// Retries until an append of this round is acknowledged. Returns the elapsed time, or `None` after
    /// `limit`.
    fn wait(&mut self, limit: Nanos) -> Option<Nanos> {
        let begin = self.cluster.now();
        while !self.is_acked {
            if self.cluster.now() >= begin.after(limit) {
                return None;
            }
            self.cluster.run_for(RETRY_PAUSE);
            for observation in self.cluster.take_observations() {
                self.on_observation(observation);
            }
        }
        Some(self.cluster.now().since(begin))
    }

    fn on_observation(&mut self, observation: Observation) {
        match observation {
            Observation::Leads { .. } => self.leader_count += 1,
            Observation::StepsDown { .. } => {}
            Observation::Completed { client, operation: Operation::Append(text), answer } => {
                // Ignore replies from earlier rounds.
                if text != format!("{}-{client}", self.round) {
                    return;
                }
                match answer {
                    Answer::Committed { .. } => self.is_acked = true,
                    _ => self.append(client),
                }
            }
            Observation::Completed { .. }
            | Observation::LeaseGranted { .. }
            | Observation::LeaseExpired { .. } => {}
        }
    }
}

/// One row of the table: the expected results for a set of isomorphic graphs.
#[derive(Clone, Debug, Default)]
struct Row {
    graph_count: usize,
    /// By whether there is a stale node, then by fate.
    counts: BTreeMap<(bool, Fate), usize>,
}

/// A Markdown table of the expected result for each graph.
#[must_use]
pub fn table(graphs: &[Graph]) -> String {
    let mut rows: BTreeMap<(usize, Graph), Row> = BTreeMap::new();
    for graph in graphs {
        let shape = graph.shape();
        let row = rows.entry((shape.links.len(), shape)).or_default();
        row.graph_count += 1;
        for case in Case::of(std::slice::from_ref(graph)) {
            *row.counts.entry((case.stale.is_some(), case.fate())).or_default() += 1;
        }
    }
    let mut text =
        "| links | graphs | all logs equal | one node behind |\n| --- | --- | --- | --- |\n"
            .to_owned();
    for ((_, shape), row) in rows {
        let graph_count = row.graph_count;
        let (equal, behind) = (row.text(false), row.text(true));
        let line = format!("| {} | {graph_count} | {equal} | {behind} |", shape.text());
        writeln!(text, "{line}").expect("writing to a string cannot fail");
    }
    text
}

impl Row {
    fn text(&self, is_stale: bool) -> String {
        let count = |fate| self.counts.get(&(is_stale, fate)).copied().unwrap_or(0);
        let fates = [(Fate::Lives, "live"), (Fate::Outdated, "outdated"), (Fate::Apart, "apart")];
        let met: Vec<_> = fates.into_iter().filter(|(fate, _)| count(*fate) > 0).collect();
        match met.as_slice() {
            [(_, word)] => word.to_string(),
            _ => {
                let parts = met.iter().map(|(fate, word)| format!("{} {word}", count(*fate)));
                parts.collect::<Vec<_>>().join(", ")
            }
        }
    }
}
