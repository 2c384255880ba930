//! Decides from other nodes' answers whether records may leave the disks. The host asks, and keeps the time.

use std::collections::BTreeSet;

use super::{Link, Tier};
use crate::id::NodeId;

/// The nodes with which a store is compared.
const WITNESS_COUNT_MAX: usize = 6;

/// The search for a majority of a log's replicas that finds an object. It asks no more nodes than it needs.
#[derive(Debug)]
pub struct Confirmation<'a> {
    tier: &'a Tier,
    is_new: bool,
    /// The last one is next.
    unasked: Vec<NodeId>,
    found: Vec<NodeId>,
    /// Those, and the nodes whose answers are awaited.
    expected: Vec<NodeId>,
}

impl<'a> Confirmation<'a> {
    /// `me` has found the object. The `unhelpful` nodes are asked last.
    #[must_use]
    pub fn new(tier: &'a Tier, link: &Link, me: NodeId, unhelpful: &BTreeSet<NodeId>) -> Self {
        let is_new = link.end > tier.pending.start;
        let mut unasked = tier.voters.concat();
        unasked.retain(|it| *it != me);
        // The check after an upload and the check before a trim go to different nodes.
        let order = u64::MAX * u64::from(is_new);
        unasked.sort_by_key(|it| (!unhelpful.contains(it), it.0 ^ order));
        unasked.dedup();
        Self { tier, is_new, unasked, found: vec![me], expected: vec![me] }
    }

    /// Whether a [`Comparison`] must come first, because no other replica would notice a wrong store.
    #[must_use]
    pub fn needs_witness(&self) -> bool {
        self.is_new && self.tier.is_majority(&self.found[..1])
    }

    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.tier.is_majority(&self.found)
    }

    /// A further node to ask, unless the awaited answers can make a majority.
    pub fn next_node(&mut self) -> Option<NodeId> {
        let node = self.unasked.pop_if(|_| !self.tier.is_majority(&self.expected))?;
        self.expected.push(node);
        Some(node)
    }

    pub fn on_found(&mut self, node: NodeId) {
        self.found.push(node);
    }

    /// A node misses the object or cannot tell, or the answers are slow. Late ones still count.
    pub fn on_doubt(&mut self) {
        self.expected.clone_from(&self.found);
    }
}

/// Compares what this node and others find in the store.
#[derive(Debug)]
pub struct Comparison {
    unanswered_count: isize,
    /// The nodes that agree, less those that differ.
    margin: isize,
    is_witnessed: bool,
}

/// The result of a [`Comparison`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Likeness {
    /// At least half of the answers agree, or there is no other node.
    Same,
    /// Most answers differ.
    Other,
    /// No node can tell, so an earlier result stands.
    Unknown,
}

impl Comparison {
    /// Also returns the members to ask. Different nodes ask different ones.
    pub fn new(me: NodeId, members: impl Iterator<Item = NodeId>) -> (Self, Vec<NodeId>) {
        let mut nodes = Vec::from_iter(members.filter(|it| *it != me));
        nodes.sort_by_key(|it| it.0.wrapping_sub(me.0));
        nodes.truncate(WITNESS_COUNT_MAX);
        let comparison = Self {
            unanswered_count: nodes.len().cast_signed(),
            margin: 0,
            is_witnessed: nodes.is_empty(),
        };
        (comparison, nodes)
    }

    /// Whether further answers could outvote this node.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.unanswered_count > self.margin.max(0)
    }

    /// `None` if the node cannot tell.
    pub fn on_answer(&mut self, agrees: Option<bool>) {
        self.unanswered_count -= 1;
        self.is_witnessed |= agrees.is_some();
        self.margin += agrees.map_or(0, |it| if it { 1 } else { -1 });
    }

    /// The answers are slow. A caller that `needs_agreement` would only ask again, so it goes on waiting unless it has
    /// that. The host's requests end by themselves.
    pub fn on_silence(&mut self, needs_agreement: bool) {
        assert!(self.is_open(), "no answer is awaited");
        if !needs_agreement || self.likeness() == Likeness::Same {
            self.unanswered_count = 0;
        }
    }

    #[must_use]
    pub fn likeness(&self) -> Likeness {
        match (self.is_witnessed, self.margin) {
            (false, _) => Likeness::Unknown,
            (true, 0..) => Likeness::Same,
            (true, _) => Likeness::Other,
        }
    }
}
