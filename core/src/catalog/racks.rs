//! What the loss of a rack does to a log.

use std::collections::BTreeMap;

use super::{Catalog, Health};
use crate::id::{GroupId, NodeId};

/// The most of a log's replicas that one rack should have: the others are then a majority.
pub(super) fn rack_limit(voter_count: usize) -> usize {
    (voter_count.saturating_sub(1) / 2).max(1)
}

/// The racks of a cluster's members.
#[derive(Clone, Debug, Default)]
pub struct Racks {
    of: BTreeMap<NodeId, String>,
    sizes: BTreeMap<String, usize>,
    /// The nodes without a rack. Each fails by itself.
    loose_count: usize,
}

impl Racks {
    /// Takes the nodes that may hold replicas. An empty name is no rack.
    pub fn new<'a>(nodes: impl IntoIterator<Item = (NodeId, &'a str)>) -> Self {
        let mut racks = Self::default();
        for (id, rack) in nodes {
            if rack.is_empty() {
                racks.loose_count += 1;
            } else {
                racks.of.insert(id, rack.to_owned());
                *racks.sizes.entry(rack.to_owned()).or_default() += 1;
            }
        }
        racks
    }

    /// False without racks, or if all nodes are in the same.
    pub(super) fn are_used(&self) -> bool {
        !self.sizes.is_empty() && self.sizes.len() + self.loose_count > 1
    }

    /// The racks whose loss would leave these voters without a majority.
    #[must_use]
    pub fn fatal_to(&self, voters: &[NodeId]) -> Vec<&str> {
        let mut counts = self.counts(voters);
        counts.retain(|_, count| self.are_used() && 2 * *count >= voters.len());
        counts.into_keys().collect()
    }

    /// Whether some placement of this many replicas survives the loss of any rack.
    #[must_use]
    pub fn can_spread(&self, count: usize) -> bool {
        let places = self.sizes.values().map(|it| rack_limit(count).min(*it));
        count >= 3 && places.sum::<usize>() + self.loose_count >= count
    }

    fn counts(&self, nodes: &[NodeId]) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        for rack in nodes.iter().filter_map(|it| self.of.get(it)) {
            *counts.entry(rack.as_str()).or_default() += 1;
        }
        counts
    }

    /// How many more racks may fail, whichever they are.
    pub(super) fn tolerance(&self, health: &Health, group: GroupId, voters: &[NodeId]) -> usize {
        let mut live = voters.to_vec();
        live.retain(|it| health.is_trusted(group, *it));
        self.tolerance_of(&live, voters.len())
    }

    /// The same for a log with this many voters, of which `live` work.
    pub(super) fn tolerance_of(&self, live: &[NodeId], voter_count: usize) -> usize {
        let mut sizes = Vec::from_iter(self.counts(live).into_values());
        sizes.extend(live.iter().filter(|it| !self.of.contains_key(it)).map(|_| 1));
        sizes.sort_unstable();
        let left = sizes.iter().rev().scan(live.len(), |left, size| {
            *left -= size;
            Some(*left)
        });
        left.take_while(|left| 2 * left > voter_count).count()
    }
}

impl Catalog {
    /// The racks of the members, and of the nodes that are about to become members.
    pub(super) fn racks_with(&self, adding: &[NodeId]) -> Racks {
        let members = self.members.iter();
        let members = members.filter(|(id, it)| !it.is_joining || adding.contains(id));
        Racks::new(members.map(|(id, it)| (*id, it.rack.as_str())))
    }

    /// The logs that the loss of one rack would stop, each with such a rack. Those with most replicas are first.
    #[must_use]
    pub fn rack_risks(&self) -> Vec<(String, String)> {
        let (racks, mut risks) = (self.racks_with(&[]), Vec::new());
        let logs = self.topology.logs.iter();
        for (group, log) in logs.filter(|(_, log)| racks.are_used() && !log.is_kept()) {
            let voters = self.origin_of(*group);
            if let Some(rack) = racks.fatal_to(voters).first() {
                risks.push((voters.len(), log.name.clone(), (*rack).to_owned()));
            }
        }
        risks.sort_by_key(|it| std::cmp::Reverse(it.0));
        risks.into_iter().map(|it| (it.1, it.2)).collect()
    }
}
