//! Remembers the outsiders that a node has refused, and words its alarms about them.
//!
//! A member that has once answered beside its recovered copy has shown that the copy is one. The node keeps that
//! finding while it runs, so that the member can be restarted without the others pausing.

use std::collections::BTreeMap;

use super::lineage::{Cause, Fork, Lineage, Outsider};
use crate::id::Nanos;

/// An alarm lasts this long after the last contact. An outsider calls once a second.
const ALARM_TTL: Nanos = Nanos::from_millis(5_000);
/// Beyond this count, the outsider that has been silent for longest is forgotten.
const OUTSIDER_COUNT_MAX: usize = 16;

#[derive(Debug)]
struct Sighting {
    outsider: Outsider,
    /// The address that has reported the outsider's history.
    source: String,
    at: Nanos,
}

/// The outsiders that one process has met.
#[derive(Debug, Default)]
pub struct Outsiders {
    sightings: BTreeMap<Fork, Sighting>,
}

impl Outsiders {
    /// The earlier finding about this history, if it is of a kind that cannot change.
    #[must_use]
    pub fn recall(&self, peer: &Lineage) -> Option<Outsider> {
        let known = peer.recoveries().into_iter().find_map(|fork| self.sightings.get(&fork))?;
        match known.outsider.cause {
            Cause::Copy | Cause::Removed => Some(known.outsider.clone()),
            Cause::Outnumbered => None,
        }
    }

    /// Records a contact with an outsider.
    pub fn record(&mut self, now: Nanos, outsider: Outsider, source: String) {
        self.sightings.insert(outsider.fork, Sighting { outsider, source, at: now });
        if self.sightings.len() > OUTSIDER_COUNT_MAX {
            let oldest = self.sightings.iter().min_by_key(|(_, it)| it.at).map(|(fork, _)| *fork);
            self.sightings.remove(&oldest.expect("the map is not empty"));
        }
    }

    /// One line for each outsider that was in contact recently.
    #[must_use]
    pub fn alarms(&self, now: Nanos) -> Vec<String> {
        let recent = self.sightings.values().filter(|it| now.since(it.at) < ALARM_TTL);
        recent.map(Sighting::alarm).collect()
    }
}

impl Sighting {
    fn alarm(&self) -> String {
        let name = &self.outsider.author_name;
        let origin = match self.outsider.cause {
            Cause::Copy => format!("a copy of {name}, which is a member of this cluster"),
            Cause::Removed => format!("{name}, which the cluster has removed"),
            Cause::Outnumbered => format!("{name}, and has fewer working catalog replicas"),
        };
        format!("an outsider is refused: {} reports a recovery from {origin}; stop it", self.source)
    }
}
