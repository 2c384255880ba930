//! Problems that only show over time: a replica that does not advance, a link that stays down.
//! In a single survey, both look like a healthy cluster under load.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use ringwood_net::client::ReplicaState;

use super::Survey;
use crate::cli::units::show_size;

/// The problems that were present in every survey so far.
#[derive(Debug)]
pub struct Stalls {
    /// Followers that are behind, by node, log and durable index, with their lag in bytes if known.
    replicas: BTreeMap<(String, String, u64), Option<u64>>,
    /// Pairs of running nodes of which the first has no working link to the second.
    links: BTreeSet<(String, String)>,
}

impl Stalls {
    pub fn of(survey: &Survey) -> Self {
        let reachable = survey.nodes.iter().filter(|node| node.reachable);
        let up: HashSet<&str> = reachable.map(|node| node.name.as_str()).collect();
        let is_up = |name: &str| up.contains(name);
        let mut replicas = BTreeMap::new();
        for log in &survey.logs {
            for replica in log
                .replicas
                .iter()
                .filter(|it| it.state == ReplicaState::Follower && is_up(&it.node))
            {
                let durable = replica.durable.unwrap_or_default().0;
                let lag = replica.lag_bytes.map(|it| it.0);
                // A leader knows no lag of a follower that has acknowledged nothing to it.
                let is_led = || {
                    log.replicas
                        .iter()
                        .any(|it| it.state == ReplicaState::Leader)
                };
                if lag.map_or_else(is_led, |lag| lag > 0) {
                    replicas.insert((replica.node.clone(), log.name.clone(), durable), lag);
                }
            }
        }
        let links = survey.nodes.iter().flat_map(|node| {
            let peers = node.disconnected.iter().filter(|peer| is_up(peer));
            peers.map(|peer| (node.name.clone(), peer.clone()))
        });
        Self {
            replicas,
            links: links.collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.links.is_empty()
    }

    /// Drops whatever has improved in a later survey.
    pub fn confirm(&mut self, survey: &Survey) {
        let mut later = Self::of(survey);
        later
            .replicas
            .retain(|key, _| self.replicas.contains_key(key));
        later.links.retain(|link| self.links.contains(link));
        *self = later;
    }

    /// Adds the stalls to the survey's verdict.
    pub fn report(&self, survey: &mut Survey) {
        for node in &survey.nodes {
            let name = &node.name;
            let callers = self.links.iter().filter(|(_, to)| to == name);
            let callers: Vec<&str> = callers.map(|(from, _)| from.as_str()).collect();
            if !callers.is_empty() {
                survey.reasons.push(format!(
                    "{name} is up, but has no working connection from {}",
                    callers.join(", ")
                ));
            }
            let logs: Vec<_> = self
                .replicas
                .iter()
                .filter(|((node, ..), _)| node == name)
                .collect();
            if let [((_, log, _), _), others @ ..] = &logs[..] {
                let lag: Option<u64> = logs.iter().map(|(_, lag)| **lag).sum();
                let lag = lag.map_or(String::new(), |lag| show_size(lag) + " ");
                let more = match others.len() {
                    0 => String::new(),
                    count => format!(" and {count} more"),
                };
                survey.reasons.push(format!(
                    "{name} is {lag}behind in {log}{more}, and is not advancing"
                ));
            }
        }
        survey.healthy = survey.reasons.is_empty();
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{led, survey};
    use super::*;

    #[test]
    fn lag_and_a_missing_link_are_reported_only_while_nothing_improves() {
        let mut answers = led();
        let mut stalls = Stalls::of(&survey(&answers));
        let mut unchanged = survey(&answers);
        stalls.confirm(&unchanged);
        stalls.report(&mut unchanged);
        assert!(!unchanged.healthy);
        let expected = [
            "node-3 is up, but has no working connection from node-1",
            "node-3 is 512B behind in log-0, and is not advancing",
        ];
        assert_eq!(unchanged.reasons, expected);
        answers[0].status.as_mut().unwrap().peers[1].connected = 1;
        answers[2].status.as_mut().unwrap().groups[0].durable += 1;
        stalls.confirm(&survey(&answers));
        assert!(stalls.is_empty());
    }
}
