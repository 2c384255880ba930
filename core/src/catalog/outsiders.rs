//! Both sides of a refusal: what a member remembers and reports, and when an outsider pauses itself.
//!
//! A member that has once answered beside its recovered copy has shown that the copy is one. The catalog records that
//! finding, and the member then reports that its own directory has the record. From then on, a recovery from an earlier
//! revision cannot have begun on the member's own directory, so it is refused also while the member is down.
//!
//! A recovered node asks whether a cluster with a quorum objects to its history, and then pauses.
//!
//! Clients prefer a recovered node to all others, so a node that could serve alone asks before it listens.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::lineage::{Cause, Fork, Lineage, Outsider};
use super::{Action, Catalog, Refusal, is_valid_name};
use crate::id::{Nanos, NodeId};

/// A caller counts as running for this long after its last contact. It calls at least once a second.
const CONTACT_TTL: Nanos = Nanos::from_millis(5_000);
/// A refused outsider pauses at once, so its warning must outlast its contact.
const WARNING_MINUTES: u64 = 10;
const WARNING_TTL: Nanos = Nanos::from_millis(WARNING_MINUTES * 60_000);
/// Beyond this count, the outsider that has been silent for longest is forgotten.
const OUTSIDER_COUNT_MAX: usize = 16;

/// What another node holds against a recovered node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Objection {
    /// The recovery's author also runs in a history with a quorum.
    Copy,
    /// A history with a quorum has removed the recovery's author.
    RemovedAuthor,
    /// With TLS, the other node has denied the call because the caller was removed. That node may lack a quorum.
    RemovedCaller,
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Copy => "a running cluster refuses this node's recovery, which began on a copy of a member that still runs",
            Self::RemovedAuthor => "a running cluster refuses this node's recovery, which began on a node that it has removed",
            Self::RemovedCaller => "most of the other nodes report that the cluster has removed this node",
        })
    }
}

impl Catalog {
    /// Whether the node `me` must ask for objections before it listens, because it could serve without any other node.
    #[must_use]
    pub fn asks_before_start(&self, me: NodeId) -> bool {
        self.lineage().is_some() && self.catalog_voters() == [me]
    }

    /// The nodes that can object to this history. The asking node is among them, because its copy may have its address.
    #[must_use]
    pub fn possible_objectors(&self) -> BTreeSet<NodeId> {
        self.topology.nodes.keys().chain(self.former_nodes.keys()).copied().collect()
    }

    /// The objection for which the node `me` must pause, if any.
    #[must_use]
    pub fn decisive_objection(
        &self,
        me: NodeId,
        objections: &BTreeMap<NodeId, Objection>,
    ) -> Option<Objection> {
        // A node that knows of its own removal already serves no client.
        if self.lineage().is_none() || !self.topology.nodes.contains_key(&me) {
            return None;
        }
        let from_quorum = objections.values().find(|it| **it != Objection::RemovedCaller);
        if let Some(objection) = from_quorum {
            return Some(*objection);
        }
        // One leftover machine must not stop a real recovery.
        let mut others = self.possible_objectors();
        others.remove(&me);
        let denial_count = others.iter().filter(|it| objections.contains_key(it)).count();
        if 2 * denial_count > others.len() {
            return Some(Objection::RemovedCaller);
        }
        None
    }

    /// Whether a caller that has applied this revision is no longer a member. With a later one, it may have joined since.
    #[must_use]
    pub fn has_removed(&self, caller: NodeId, revision: u64) -> bool {
        self.known_name(caller).is_none() && revision <= self.topology.revision
    }

    pub(super) fn record_copy(&mut self, node: NodeId) -> Result<(), Refusal> {
        if !self.records_copies() {
            return Err(Refusal::outdated());
        }
        let member = self.members.get_mut(&node).ok_or_else(Refusal::outdated)?;
        self.topology.revision += 1;
        member.copy_found = self.topology.revision;
        Ok(())
    }

    /// Whether this report is the first to show that the member's directory is newer than its recorded copies.
    pub(super) fn outdates_copies(&self, node: NodeId, applied: u64) -> bool {
        let Some(member) = self.members.get(&node) else {
            return false;
        };
        member.applied < member.copy_found && member.copy_found <= applied
    }

    /// Whether the catalog proves that a directory of the member with this revision is a copy.
    pub(super) fn is_recorded_copy(&self, node: NodeId, revision: u64) -> bool {
        let Some(member) = self.members.get(&node) else {
            return false;
        };
        revision < member.copy_found.min(member.applied)
    }
}

#[derive(Debug)]
struct Sighting {
    outsider: Outsider,
    /// The address that has reported the outsider's history.
    source: String,
    at: Nanos,
}

#[derive(Debug)]
struct Contact {
    source: String,
    at: Nanos,
}

/// The outsiders that one process has met.
#[derive(Debug, Default)]
pub struct Outsiders {
    sightings: BTreeMap<Fork, Sighting>,
    /// The last call of each removed node, by its name.
    removed: BTreeMap<String, Contact>,
}

impl Outsiders {
    /// The earlier finding about this history, if it is of a kind that cannot change.
    #[must_use]
    pub fn recall(&self, peer: &Lineage) -> Option<Outsider> {
        let known = peer.recoveries().into_iter().find_map(|fork| self.sightings.get(&fork))?;
        match known.outsider.cause {
            Cause::Copy | Cause::Removed if known.outsider.is_started => {
                Some(known.outsider.clone())
            }
            Cause::Copy | Cause::Removed | Cause::Outnumbered => None,
        }
    }

    /// The entry that makes the refusal of a copy outlast this process, if the catalog lacks one.
    #[must_use]
    pub fn missing_record(&self, catalog: &Catalog) -> Option<Action> {
        let copies = self.sightings.values().filter(|it| it.outsider.cause == Cause::Copy);
        for Sighting { outsider, .. } in copies {
            if let Some(node) = outsider.fork.author()
                && let Some(member) = catalog.members.get(&node)
                // No record can outdate a later revision. Release 0.1.5 reports the highest one.
                && (member.copy_found..=catalog.topology.revision).contains(&outsider.fork.from)
            {
                return Some(Action::RecordCopy { node });
            }
        }
        None
    }

    /// Records a contact with an outsider.
    pub fn record(&mut self, now: Nanos, outsider: Outsider, source: String) {
        self.sightings.insert(outsider.fork, Sighting { outsider, source, at: now });
        if self.sightings.len() > OUTSIDER_COUNT_MAX {
            let oldest = self.sightings.iter().min_by_key(|(_, it)| it.at).map(|(fork, _)| *fork);
            self.sightings.remove(&oldest.expect("the map is not empty"));
        }
    }

    /// Answers a recovered node that asks for objections, and records a refusal. Asking never stops the node that answers.
    ///
    /// Only a node that has just read `catalog` from a quorum may answer: an old disk of the author must not stop a real
    /// recovery. `witnesses` has the [`possible_original`](Catalog::possible_original) if that answers with this history.
    pub fn object(
        &mut self,
        now: Nanos,
        catalog: &Catalog,
        peer: &Lineage,
        witnesses: &BTreeSet<NodeId>,
        source: String,
    ) -> Option<Objection> {
        assert!(!catalog.is_detached(), "a recovery that has not started has no quorum");
        // This node may have joined a history that it once refused.
        if catalog.shares_history(Some(peer)) {
            return None;
        }
        let outsider = self.recall(peer).or_else(|| catalog.check_author(peer, witnesses))?;
        let objection = match outsider.cause {
            Cause::Copy => Objection::Copy,
            Cause::Removed => Objection::RemovedAuthor,
            Cause::Outnumbered => {
                unreachable!("a rival decides by itself whether it is outnumbered")
            }
        };
        self.record(now, outsider, source);
        Some(objection)
    }

    /// Records a call from a node that the cluster has removed. The caller has chosen the name.
    pub fn record_removed(&mut self, now: Nanos, name: &str, source: String) {
        self.removed.retain(|_, it| now.since(it.at) < CONTACT_TTL);
        let has_room = self.removed.len() < OUTSIDER_COUNT_MAX || self.removed.contains_key(name);
        if has_room && is_valid_name(name) {
            self.removed.insert(name.to_owned(), Contact { source, at: now });
        }
    }

    /// One line for each other history that was in contact recently.
    #[must_use]
    pub fn alarms(&self, now: Nanos) -> Vec<String> {
        let recent = self.sightings.values().filter(|it| now.since(it.at) < CONTACT_TTL);
        recent.map(Sighting::alarm).collect()
    }

    /// One line for each refused history, and for each removed node that still runs. Neither harms the cluster.
    #[must_use]
    pub fn warnings(&self, now: Nanos, catalog: &Catalog) -> Vec<String> {
        let refused = self.sightings.values().filter(|it| now.since(it.at) < WARNING_TTL);
        let mut warnings = Vec::from_iter(refused.map(Sighting::warning));
        for (name, Contact { source, at }) in &self.removed {
            if now.since(*at) < CONTACT_TTL {
                let has_successor = catalog.topology.nodes.values().any(|it| it.name == *name);
                let earlier = if has_successor { "an earlier node named " } else { "" };
                warnings.push(format!(
                    "{earlier}{name} is no longer a member, but calls from {source}; stop it"
                ));
            }
        }
        warnings
    }
}

impl Sighting {
    fn origin(&self) -> String {
        let name = &self.outsider.author_name;
        match self.outsider.cause {
            Cause::Copy => format!("a copy of {name}, which is a member of this cluster"),
            Cause::Removed => format!("{name}, which the cluster has removed"),
            Cause::Outnumbered => {
                format!("{name}, whose catalog has fewer replicas or has not shown a quorum")
            }
        }
    }

    fn alarm(&self) -> String {
        format!(
            "an outsider is refused: {} reports a recovery from {}; stop it if it still runs",
            self.source,
            self.origin()
        )
    }

    fn warning(&self) -> String {
        format!(
            "an outsider was refused in the last {WARNING_MINUTES} minutes: {} reported a recovery from {}",
            self.source,
            self.origin()
        )
    }
}
