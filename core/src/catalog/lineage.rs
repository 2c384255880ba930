//! Decides which history of a cluster continues. Each recovery starts one, and two must not serve side by side.
//!
//! A recovery claims that its author, the node on which it began, has left the earlier history for good. So before a node
//! gives way, it asks the author and the catalog's voters for their history. Those that answer with the node's own are
//! its *witnesses*. The first row that applies decides.
//!
//! | the other node's history | this node |
//! | --- | --- |
//! | has not started, and this node's has | continues |
//! | has an author that is a witness or was removed, or began on a [recorded copy](super::outsiders) | refuses it as an outsider |
//! | is a rival, and the two sides differ in their working catalog replicas | pauses if its side has fewer |
//! | has fewer recoveries | continues |
//! | has as many, but another last one | pauses, unless its own recovery started first |
//! | has more, and lacks this node, its recovery or a change that it has applied | pauses |
//! | has more, and continues this node's | sets its state aside, and joins |
//!
//! A recovered node also asks whether the others [refuse](super::outsiders) its own history.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Catalog, FollowError, is_valid_name};
use crate::id::NodeId;
use crate::topology::{CATALOG, Node};

/// The start time of a recovery that has not started.
pub(super) const NOT_STARTED: u64 = u64::MAX;

/// When a recovery first started (the maximum until then), and on which node. Release 0.1.4 does not record it.
type Start = Option<(u64, NodeId)>;

/// One recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Fork {
    era: u64,
    /// The revision from which it started.
    pub(super) from: u64,
    by: Start,
}

/// What nodes tell each other about a recovered state. Release 0.1.5 omits the lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    era: u64,
    recovered_by: Start,
    /// Oldest first.
    #[serde(default)]
    forks: Vec<Fork>,
    #[serde(default)]
    members: Vec<NodeId>,
    /// The names of the recoveries' authors. Release 0.1.6 omits this and the next.
    #[serde(default)]
    authors: BTreeMap<NodeId, String>,
    /// The number of the catalog's voters, or 0 unless the sender knows that they have a quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    working_voters: Option<usize>,
}

/// What a node does about another node's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The node continues, and may [install](super::Follower::install) the other's state.
    Accept,
    /// The node continues, and takes nothing from the other.
    Refuse(Outsider),
    /// The node stops, and keeps its data.
    Pause(FollowError),
}

/// A history that a node refuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outsider {
    pub(super) fork: Fork,
    pub(super) author_name: String,
    /// Until a recovery has started, `fork` does not tell it from a later one by the same author.
    pub(super) is_started: bool,
    pub cause: Cause,
}

/// Why a history is an outsider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its author also runs in this node's history.
    Copy,
    /// This node's history has removed its author.
    Removed,
    /// It is a rival recovery with fewer working catalog replicas.
    Outnumbered,
}

/// Where another history leaves this node's.
struct Split {
    /// The first recovery that only the other history has, and its author.
    theirs: Fork,
    author: NodeId,
    /// The recovery that this node's history has instead, if the two are rivals.
    ours: Option<Fork>,
}

impl Fork {
    pub(super) fn author(&self) -> Option<NodeId> {
        self.by.map(|(_, node)| node)
    }
}

impl Lineage {
    /// Oldest first. Release 0.1.5 tells only the latest, and not the revision from which it started.
    pub(super) fn recoveries(&self) -> Vec<Fork> {
        if self.forks.is_empty() {
            return vec![Fork { era: self.era, from: u64::MAX, by: self.recovered_by }];
        }
        self.forks.clone()
    }

    fn is_started(&self) -> bool {
        self.recovered_by.is_none_or(|(time, _)| time != NOT_STARTED)
    }
}

impl Catalog {
    /// `None` unless the cluster was recovered.
    #[must_use]
    pub fn lineage(&self) -> Option<Lineage> {
        self.recovered_by.map(|_| self.any_lineage())
    }

    /// The same from a running node, which knows whether the catalog has a quorum.
    #[must_use]
    pub fn current_lineage(&self, has_quorum: bool) -> Option<Lineage> {
        let mut lineage = self.lineage()?;
        // The author of a recovery is the only voter at first, and so needs no other node.
        if has_quorum || self.is_detached {
            lineage.working_voters = Some(self.catalog_voters().len());
        }
        Some(lineage)
    }

    /// Like [`lineage`](Self::lineage), but also without a recovery, or after one of release 0.1.4.
    #[must_use]
    pub fn any_lineage(&self) -> Lineage {
        let authors = self.forks().into_iter().filter_map(|fork| {
            let author = fork.author()?;
            Some((author, self.known_name(author)?.to_owned()))
        });
        Lineage {
            authors: authors.collect(),
            working_voters: Some(0),
            era: self.era(),
            recovered_by: self.recovered_by,
            forks: self.forks(),
            members: self.members.keys().copied().collect(),
        }
    }

    pub(super) fn forks(&self) -> Vec<Fork> {
        let latest = (self.era() > 0).then_some(Fork {
            era: self.era(),
            from: self.recovered_from,
            by: self.recovered_by,
        });
        self.earlier_forks.iter().copied().chain(latest).collect()
    }

    /// The nodes that recoveries have shut out. They may return, and serve an earlier history.
    #[must_use]
    pub fn former_nodes(&self) -> &BTreeMap<NodeId, Arc<Node>> {
        &self.former_nodes
    }

    /// Whether a node with this lineage has the same history.
    #[must_use]
    pub fn shares_history(&self, peer: Option<&Lineage>) -> bool {
        let own = self.recovered_by.map(|by| (self.era(), Some(by)));
        own == peer.map(|it| (it.era, it.recovered_by))
    }

    /// The nodes to ask for their history before [`judge`](Self::judge) is called. It is empty if no answer matters.
    #[must_use]
    pub fn possible_witnesses(&self, peer: &Lineage) -> BTreeSet<NodeId> {
        let Some(split) = self.split_from(peer) else {
            return BTreeSet::new();
        };
        let mut nodes = BTreeSet::from_iter(self.catalog_voters().iter().copied());
        if self.members.contains_key(&split.author) {
            nodes.insert(split.author);
        }
        nodes
    }

    /// Whether these nodes are a majority of the catalog's voters.
    #[must_use]
    pub fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let voters = self.catalog_voters();
        2 * voters.iter().filter(|it| nodes.contains(it)).count() > voters.len()
    }

    /// Decides what the node `me` does about another node's history. The `witnesses` must have answered after that
    /// history was reported, because the author of a real recovery also ran here before it.
    #[must_use]
    pub fn judge(&self, me: NodeId, peer: &Lineage, witnesses: &BTreeSet<NodeId>) -> Verdict {
        let precedence = self.check_lineage(me, peer);
        let by_precedence = precedence.map_or_else(Verdict::Pause, |()| Verdict::Accept);
        let Some(split) = self.split_from(peer) else {
            return by_precedence;
        };
        if let Some(outsider) = self.check_author(peer, witnesses) {
            return Verdict::Refuse(outsider);
        }
        let (Some(_), Some(their_voters)) = (split.ours, peer.working_voters) else {
            return by_precedence;
        };
        let own_voters = if self.is_quorum(witnesses) { self.catalog_voters().len() } else { 0 };
        match (own_voters.cmp(&their_voters), precedence) {
            (Ordering::Less, Ok(())) => Verdict::Pause(FollowError::OtherRecovery),
            (Ordering::Greater, Err(_)) => {
                Verdict::Refuse(self.outsider(peer, &split, Cause::Outnumbered))
            }
            _ => by_precedence,
        }
    }

    /// The member whose answer can show that another history began on a copy, even before that history has started.
    #[must_use]
    pub fn possible_original(&self, peer: &Lineage) -> Option<NodeId> {
        let author = self.first_difference(peer)?.author;
        self.members.contains_key(&author).then_some(author)
    }

    /// The other history as an outsider, if it began on a copy or on a removed node. That history need not have started.
    pub(super) fn check_author(
        &self,
        peer: &Lineage,
        witnesses: &BTreeSet<NodeId>,
    ) -> Option<Outsider> {
        let split = self.first_difference(peer)?;
        // If one node has begun both recoveries, each side can have a copy of it.
        let own_author = split.ours.and_then(|it| it.author());
        let is_copy = witnesses.contains(&split.author)
            || self.is_recorded_copy(split.author, split.theirs.from);
        if is_copy && own_author != Some(split.author) {
            return Some(self.outsider(peer, &split, Cause::Copy));
        }
        // The author was a member at `from`. If this history has not come that far, the author may have joined since.
        let common_revision = split.ours.map_or(self.topology.revision, |it| it.from);
        if self.known_name(split.author).is_none() && split.theirs.from < common_revision {
            return Some(self.outsider(peer, &split, Cause::Removed));
        }
        None
    }

    fn outsider(&self, peer: &Lineage, split: &Split, cause: Cause) -> Outsider {
        let author_name = self.author_name(peer, split.author);
        Outsider { fork: split.theirs, author_name, is_started: peer.is_started(), cause }
    }

    /// Says where another history leaves this node's, for the message of a node that pauses.
    #[must_use]
    pub fn describe_split(&self, peer: &Lineage) -> String {
        let Some(split) = self.split_from(peer) else {
            return "a recovery".into();
        };
        format!("a recovery that began on {}", self.author_name(peer, split.author))
    }

    /// `None` if the other history has nothing new that is in effect, or does not record its author.
    fn split_from(&self, peer: &Lineage) -> Option<Split> {
        if self.ignores(peer) {
            return None;
        }
        self.first_difference(peer)
    }

    /// The same, also for a recovery that has not started.
    fn first_difference(&self, peer: &Lineage) -> Option<Split> {
        let own_forks = self.forks();
        peer.recoveries().into_iter().find_map(|theirs| {
            let ours = own_forks.iter().copied().find(|it| it.era == theirs.era);
            let is_rival = ours.is_some_and(|it| it.by.is_some() && it.by != theirs.by);
            if !is_rival && theirs.era <= self.era() {
                return None;
            }
            Some(Split { theirs, author: theirs.author()?, ours })
        })
    }

    /// A recovery that has not started may yet be replaced, so it affects no history that has.
    fn ignores(&self, peer: &Lineage) -> bool {
        !peer.is_started() && !self.is_detached
    }

    pub(super) fn catalog_voters(&self) -> &[NodeId] {
        self.topology.logs.get(&CATALOG).map_or(&[], |log| &log.voters)
    }

    /// The name of a member, or of a node that a recovery has shut out.
    pub(super) fn known_name(&self, node: NodeId) -> Option<&str> {
        let known = self.topology.nodes.get(&node).or(self.former_nodes.get(&node))?;
        Some(&known.name)
    }

    fn author_name(&self, peer: &Lineage, author: NodeId) -> String {
        let told = peer.authors.get(&author).map(String::as_str).filter(|it| is_valid_name(it));
        self.known_name(author).or(told).unwrap_or("an unknown node").to_owned()
    }

    /// Fails if another history takes precedence, and the node `me` cannot join it.
    pub(super) fn check_lineage(&self, me: NodeId, peer: &Lineage) -> Result<(), FollowError> {
        if self.ignores(peer) {
            return Ok(());
        }
        let era = self.era();
        if peer.era <= era {
            let starts = self.recovered_by.zip(peer.recovered_by).filter(|_| peer.era == era);
            return match starts {
                Some((own, other)) if other < own => Err(FollowError::OtherRecovery),
                _ => Ok(()),
            };
        }
        let is_rival =
            |it: &Fork| it.era == era && self.recovered_by.zip(it.by).is_some_and(|(a, b)| a != b);
        let next = peer.forks.iter().find(|it| it.era > era);
        if !peer.members.is_empty() && !peer.members.contains(&me) {
            Err(FollowError::ShutOut)
        } else if peer.forks.iter().any(is_rival) {
            Err(FollowError::OtherRecovery)
        } else if next.is_some_and(|it| it.from < self.topology.revision) {
            // Logs would vanish, and others would go back to replicas that they have left.
            Err(FollowError::RecoveredFromOlder)
        } else {
            Ok(())
        }
    }
}
