//! Problems that only show over time: a replica that does not advance, a link that stays down.
//! In a single survey, both look like a healthy cluster under load.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use ringwood_core::id::NodeId;
use ringwood_net::client::ReplicaState;

use super::Survey;
use crate::cli::units::show_size;

#[derive(Clone, Copy, Debug)]
struct Lag {
    durable: u64,
    /// The log's commit index at the first survey.
    commit: u64,
    size: Option<u64>,
}

/// The problems that were present in every survey so far.
#[derive(Debug)]
pub struct Stalls {
    /// Followers that are behind, by node and log.
    replicas: BTreeMap<(String, String), Lag>,
    /// Pairs of running nodes of which the first has no working link to the second.
    links: BTreeSet<(String, String)>,
}

impl Stalls {
    pub fn of(survey: &Survey) -> Self {
        // A node that receives over a slow link advances only once a whole frame has arrived.
        let watched = survey.nodes.iter().filter(|node| node.reachable && !node.is_receiving);
        let up: HashSet<&str> = watched.map(|node| node.name.as_str()).collect();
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
                let is_led = || log.replicas.iter().any(|it| it.state == ReplicaState::Leader);
                if lag.map_or_else(is_led, |lag| lag > 0) {
                    let (commit, size) = (log.commit.unwrap_or_default().0, lag);
                    let key = (replica.node.clone(), log.name.clone());
                    replicas.insert(key, Lag { durable, commit, size });
                }
            }
        }
        let names = survey.nodes.iter().map(|it| (NodeId(it.id.0), &it.name));
        let names: HashMap<_, _> = names.collect();
        let name = |node| Some(String::clone(names.get(&node)?));
        let links = survey.health.bad_links().filter_map(|(from, to)| name(from).zip(name(to)));
        Self { replicas, links: links.collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.links.is_empty()
    }

    /// Drops whatever has improved in a later survey. The logs of a node that catches up take turns on its link, so
    /// all of them count as advancing if one does, and is still behind the first survey.
    pub fn confirm(&mut self, survey: &Survey) {
        let (mut later, mut catching_up) = (Self::of(survey), BTreeSet::new());
        later.replicas.retain(|key, lag| {
            let Some(first) = self.replicas.get(key) else {
                return false;
            };
            lag.commit = first.commit;
            if (first.durable + 1..first.commit).contains(&lag.durable) {
                catching_up.insert(key.0.clone());
            }
            lag.durable == first.durable
        });
        later.replicas.retain(|key, _| !catching_up.contains(&key.0));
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
            let logs: Vec<_> = self.replicas.iter().filter(|((node, _), _)| node == name).collect();
            if let [((_, log), _), others @ ..] = &logs[..] {
                let lag: Option<u64> = logs.iter().map(|(_, lag)| lag.size).sum();
                let lag = lag.map_or(String::new(), |lag| show_size(lag) + " ");
                let more = match others.len() {
                    0 => String::new(),
                    count => format!(" and {count} more"),
                };
                survey
                    .reasons
                    .push(format!("{name} is {lag}behind in {log}{more}, and is not advancing"));
            }
        }
        survey.healthy = survey.reasons.is_empty();
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{led, survey};
    use super::*;
    use crate::cli::output::Wide;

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

    /// Node 3 has these durable indexes in two logs that have committed 100 entries.
    fn behind(durable: [u64; 2]) -> Survey {
        let mut it = survey(&led());
        it.logs.extend(survey(&led()).logs);
        it.logs[1].name = "log-1".into();
        for (log, durable) in it.logs.iter_mut().zip(durable) {
            log.commit = Some(Wide(100));
            log.replicas[2].durable = Some(Wide(durable));
            log.replicas[2].lag_bytes = Some(Wide(250_000));
        }
        it
    }

    #[test]
    fn a_node_that_catches_up_slowly_counts_as_advancing() {
        // One that keeps up with new records in the first log has no excuse for the second.
        for (later, stalled_count) in [([10, 10], 2), ([11, 10], 0), ([100, 10], 1)] {
            let mut stalls = Stalls::of(&behind([10, 10]));
            stalls.confirm(&behind(later));
            assert_eq!(stalls.replicas.len(), stalled_count, "{later:?}");
        }
        let mut answers = led();
        let stages = &mut answers[2].status.as_mut().unwrap().stages;
        stages[0].stage = ringwood_core::frame::client::Status::RECEIVING;
        assert!(Stalls::of(&survey(&answers)).replicas.is_empty());
    }
}
