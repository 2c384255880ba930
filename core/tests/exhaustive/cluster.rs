//! The model's global state, and the safety properties that span nodes. The state consists of the nodes, the
//! messages in flight, the history of leaders and commits, and the remaining budget of events.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use ringwood_core::id::{Index, NodeId, Term};
use ringwood_core::raft::Configuration;

use super::node::{Node, configuration_in};
use super::payload::is_quorum;
use super::violation::Violation;
use super::wire::{Block, NODE_COUNT, Wire, digest};

/// All permutations of three nodes. Element `i` is the new position of node `i`.
pub(crate) const ORDERS: [[usize; NODE_COUNT]; 6] =
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// The id of `node` under the permutation `order`.
pub(crate) fn name(order: &[usize; NODE_COUNT], node: NodeId) -> NodeId {
    NodeId(order[node.0 as usize - 1] as u64 + 1)
}

/// A node state that many cluster states share.
#[derive(Clone)]
pub(crate) struct Shared {
    node: Arc<Node>,
    /// The node's hash under each permutation of ids.
    digests: [u64; ORDERS.len()],
}

impl Shared {
    pub(crate) fn new(node: Node) -> Self {
        let digests = match node.disk.can_change {
            true => [digest(&node); ORDERS.len()],
            false => ORDERS.map(|order| digest(&node.renamed(|id| name(&order, id)))),
        };
        Self { node: Arc::new(node), digests }
    }

    /// The hash that identifies this node state.
    pub(crate) fn digest(&self) -> u64 {
        self.digests[0]
    }
}

impl Deref for Shared {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

/// How many more times each kind of event may happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    /// Election timeouts of followers and candidates.
    pub(crate) elections: u8,
    /// Blocks proposed by clients.
    pub(crate) proposals: u8,
    pub(crate) crashes: u8,
    pub(crate) duplicates: u8,
    pub(crate) transfers: u8,
    pub(crate) beats: u8,
    pub(crate) resends: u8,
    pub(crate) reads: u8,
    /// Appends of which the follower stores only a part, as if its journal were full.
    pub(crate) shortages: u8,
    /// Disk faults that lose a block or a vote.
    pub(crate) damages: u8,
    /// Times that a replica which lost data requests state reports from its peers.
    pub(crate) asks: u8,
    /// Membership changes.
    pub(crate) changes: u8,
    /// Times that an operator accepts data loss.
    pub(crate) accepts: u8,
    /// Times that vote messages are held back for a later step. Used only by `changes.rs`.
    pub(crate) delays: u8,
}

/// Past events that later states must not contradict.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// The leader of each term, sorted by term.
    pub(crate) leaders: Vec<(Term, NodeId)>,
    /// Every block that any node has committed, from index 1, with the term in which it was committed.
    pub(crate) committed: Vec<(Block, Term)>,
}

/// The state outside the nodes that contains node ids. Breaks ties between permutations.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OrderKey {
    wires: Vec<(NodeId, NodeId, u64)>,
    leaders: Vec<(Term, NodeId)>,
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Shared>,
    /// The messages in flight, sorted by key. A duplicated message appears twice.
    pub(crate) wires: Vec<Wire>,
    pub(crate) history: History,
    pub(crate) left: Budget,
    pub(crate) violation: Option<Violation>,
}

impl Cluster {
    /// A cluster of new, empty nodes.
    pub(crate) fn new(left: Budget, can_change: bool) -> Self {
        let ids = 1..=NODE_COUNT as u64 + u64::from(can_change);
        Self {
            nodes: ids.map(|id| Shared::new(Node::new(NodeId(id), can_change))).collect(),
            wires: Vec::new(),
            history: History::default(),
            left,
            violation: None,
        }
    }

    pub(crate) fn node(&self, id: NodeId) -> &Shared {
        &self.nodes[id.0 as usize - 1]
    }

    /// Adds a message, unless an identical one is in flight. Only `double` creates duplicates.
    pub(crate) fn send(&mut self, wire: Wire) {
        if let Err(place) = self.place(&wire) {
            self.wires.insert(place, wire);
        }
    }

    pub(crate) fn double(&mut self, wire: &Wire) {
        let (Ok(place) | Err(place)) = self.place(wire);
        self.wires.insert(place, wire.clone());
    }

    pub(crate) fn take(&mut self, wire: &Wire) {
        let place = self.place(wire).expect("the message is in flight");
        self.wires.remove(place);
    }

    fn place(&self, wire: &Wire) -> Result<usize, usize> {
        self.wires.binary_search_by(|other| other.key().cmp(&wire.key()))
    }

    /// Records that `id` leads `term`, and checks that it is the only leader and had a quorum. A
    /// node that has since voted in a later term is assumed to have voted for it.
    pub(crate) fn note_leader(&mut self, term: Term, id: NodeId) {
        let may_have_voted = |voter| {
            let is_reported = self.node(voter).promised;
            voter == id
                || is_reported.term > term
                || (is_reported.term, is_reported.vote) == (term, Some(id))
        };
        if !is_quorum(
            &configuration_in(self.node(id).log().filter(|block| block.term < term)),
            may_have_voted,
        ) {
            self.violation.get_or_insert(Violation::NoQuorum(term));
        }
        let leaders = &mut self.history.leaders;
        match leaders.binary_search_by_key(&term, |(term, _)| *term) {
            Ok(place) if leaders[place].1 != id => {
                self.violation.get_or_insert(Violation::TwoLeaders(term));
            }
            Ok(_) => {}
            Err(place) => leaders.insert(place, (term, id)),
        }
    }

    /// Adds the blocks that `id` has newly committed to the history, and checks that a quorum stores them.
    pub(crate) fn note_commits(&mut self, id: NodeId) {
        let node = self.node(id).clone();
        let known = self.history.committed.len();
        for i in known..node.raft.commit().0 as usize {
            let block = node.log().nth(i).expect("the committed block is in the log");
            self.history.committed.push((block, node.raft.term()));
            if !self.is_on_quorum(i) {
                let index = Index(i as u64 + 1);
                self.violation.get_or_insert(Violation::CommitNotDurable(index));
            }
        }
    }

    /// Whether the committed blocks through position `i` are on the disks of a quorum of their configuration.
    fn is_on_quorum(&self, i: usize) -> bool {
        let committed = &self.history.committed[..=i];
        let has =
            |log: &[Block]| log.len() > i && committed.iter().zip(log).all(|((a, _), b)| a == b);
        // Blocks that a disk lost later still count: it had them when they were committed.
        let has_all = |node: &Shared| has(&node.disk.log) || node.had.iter().any(|log| has(log));
        let mut configuration = configuration_in(committed.iter().map(|(block, _)| *block));
        if committed[i].0.record_count <= 1 && configuration.is_joint() {
            // Its leader may already have appended the final configuration.
            configuration = super::payload::founding(configuration.voters()).configuration;
        }
        is_quorum(&configuration, |id| has_all(self.node(id)))
    }

    pub(crate) fn committed_configuration(&self) -> Configuration {
        configuration_in(self.history.committed.iter().map(|(block, _)| *block))
    }

    /// Whether some member's disk still has every committed block.
    pub(crate) fn has_complete_member(&self) -> bool {
        let committed: Vec<_> = self.history.committed.iter().map(|(block, _)| *block).collect();
        self.committed_configuration()
            .members()
            .iter()
            .any(|id| self.node(*id).disk.log.starts_with(&committed))
    }

    // ---- safety properties (thesis figure 3.2; paper figure 3)

    /// Election Safety: each term has at most one leader. `note_leader` checks this against past leaders.
    pub(crate) fn has_one_leader_a_term(&self) -> bool {
        let leads = |node: &&Shared| node.raft.is_leader();
        let mut terms: Vec<_> = self.nodes.iter().filter(leads).collect();
        terms.sort_unstable_by_key(|node| node.raft.term());
        terms.windows(2).all(|pair| pair[0].raft.term() != pair[1].raft.term())
            && !matches!(self.violation, Some(Violation::TwoLeaders(_) | Violation::NoQuorum(_)))
    }

    /// Log Matching: two logs, in memory or on disk, with the same term at an index are equal up to there.
    pub(crate) fn has_matching_logs(&self) -> bool {
        let mut logs: Vec<Vec<Block>> = Vec::new();
        for node in &self.nodes {
            logs.push(node.log().collect());
            logs.push(node.disk.log.clone());
        }
        let matches = |a: &[Block], b: &[Block]| {
            let last = a.iter().zip(b).rposition(|(a, b)| a.term == b.term);
            last.is_none_or(|last| a[..=last] == b[..=last])
        };
        (1..logs.len()).all(|i| logs[..i].iter().all(|other| matches(&logs[i], other)))
    }

    /// Leader Completeness: a leader has every block that was committed in its term or an earlier one.
    pub(crate) fn has_complete_leaders(&self) -> bool {
        let leaders = self.nodes.iter().filter(|node| node.raft.is_leader());
        leaders.into_iter().all(|leader| {
            let before = |(_, term): &&(Block, Term)| *term <= leader.raft.term();
            let committed = self.history.committed.iter().filter(before);
            committed.clone().count() <= leader.log().len()
                && committed.zip(leader.log()).all(|((a, _), b)| *a == b)
        })
    }

    /// State Machine Safety: all nodes commit the same sequence of blocks.
    pub(crate) fn has_one_history(&self) -> bool {
        self.nodes.iter().all(|node| {
            let count = node.raft.commit().0 as usize;
            count <= self.history.committed.len()
                && self
                    .history
                    .committed
                    .iter()
                    .take(count)
                    .zip(node.log())
                    .all(|((a, _), b)| *a == b)
        })
    }

    /// Every committed block is on a quorum of disks, even after crashes.
    pub(crate) fn has_durable_history(&self) -> bool {
        let last = self.history.committed.len().checked_sub(1);
        last.is_none_or(|last| self.is_on_quorum(last))
            && !matches!(self.violation, Some(Violation::CommitNotDurable(_)))
    }

    /// Each node's disk holds the last vote that it sent, or a later term.
    pub(crate) fn remembers_votes(&self) -> bool {
        let kept = |node: &Shared| {
            let (disk, promised) = (node.disk.hard, node.promised);
            // Two exceptions: the node knows that it lost its vote, or it has recovered by voting
            // for itself in that term, which prevents a second vote.
            let is_barred = disk.term == promised.term && disk.vote == Some(node.me);
            disk.term > promised.term
                || disk == promised
                || promised.vote.is_none()
                || node.disk.possible_loss.vote
                || is_barred
        };
        let is_reported =
            matches!(self.violation, Some(Violation::TwoVotes | Violation::VoteNotDurable));
        self.nodes.iter().all(kept) && !is_reported
    }

    // ---- symmetry

    /// The permutation that gives the canonical form of this state: the one with the smallest node hashes.
    pub(crate) fn canonical_order(&self) -> usize {
        let all = 0..ORDERS.len();
        all.min_by(|a, b| {
            self.digests(*a).cmp(&self.digests(*b)).then_with(|| {
                // Break ties by the messages in flight and the past leaders.
                if a == b {
                    return Ordering::Equal;
                }
                self.order_key(*a).cmp(&self.order_key(*b))
            })
        })
        .expect("there is a permutation")
    }

    fn digests(&self, order: usize) -> [u64; NODE_COUNT] {
        let mut digests = [0; NODE_COUNT];
        for (i, node) in self.nodes.iter().enumerate() {
            digests[ORDERS[order][i]] = node.digests[order];
        }
        digests
    }

    fn order_key(&self, order: usize) -> OrderKey {
        let name = |id| name(&ORDERS[order], id);
        let wires = self.wires.iter();
        let mut keys: Vec<_> =
            wires.map(|wire| (name(wire.from), name(wire.to), wire.digest)).collect();
        keys.sort_unstable();
        let leaders = self.history.leaders.iter();
        OrderKey { wires: keys, leaders: leaders.map(|(term, id)| (*term, name(*id))).collect() }
    }

    /// This state with its node ids permuted by `ORDERS[order]`. `rename` permutes the ids inside one node.
    pub(crate) fn reordered(
        &self,
        order: usize,
        rename: impl Fn(&Shared, usize, u64) -> Shared,
    ) -> Self {
        let name = |id| name(&ORDERS[order], id);
        let mut nodes = self.nodes.clone();
        for (i, node) in self.nodes.iter().enumerate() {
            nodes[ORDERS[order][i]] = rename(node, order, node.digests[order]);
        }
        let mut wires = self.wires.clone();
        for wire in &mut wires {
            (wire.from, wire.to) = (name(wire.from), name(wire.to));
        }
        wires.sort_unstable_by_key(Wire::key);
        let mut history = self.history.clone();
        for (_, leader) in &mut history.leaders {
            *leader = name(*leader);
        }
        Self { nodes, wires, history, left: self.left, violation: self.violation.clone() }
    }
}

impl Hash for Cluster {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for node in &self.nodes {
            node.digest().hash(state);
        }
        for wire in &self.wires {
            wire.key().hash(state);
        }
        self.wires.len().hash(state);
        self.history.hash(state);
        self.left.hash(state);
        self.violation.hash(state);
    }
}

impl PartialEq for Cluster {
    fn eq(&self, other: &Self) -> bool {
        let nodes = || self.nodes.iter().zip(&other.nodes);
        nodes().all(|(a, b)| *a.node == *b.node)
            && self.wires == other.wires
            && self.history == other.history
            && self.left == other.left
            && self.violation == other.violation
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            writeln!(f, "  {} {:?}", node.me, **node)?;
        }
        for wire in &self.wires {
            writeln!(f, "    {wire:?}")?;
        }
        writeln!(f, "  {:?}", self.history)?;
        match &self.violation {
            Some(violation) => writeln!(f, "  BROKEN: {violation}"),
            None => Ok(()),
        }
    }
}
