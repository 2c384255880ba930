//! Problems that only show over time: a replica that does not advance, a link that stays down.
//! In a single survey, both look like a healthy cluster under load.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use ringwood_core::id::NodeId;
use ringwood_net::client::ReplicaState;

use super::Survey;
use crate::cli::units::show_size;

/// How long a problem is watched on a local network.
const WATCH_TIME: Duration = Duration::from_secs(2);
/// A link with a longer round trip may be slow, or the queue of a slow link may have lengthened it.
const LOCAL_ROUND_TRIP_US: u64 = 5_000;
/// The bytes per second of the slowest link, and the most that a replica receives before it advances.
const RATE_MIN: u64 = 125_000;
const STEP_SIZE_MAX: u64 = 1 << 20;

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
                    let (commit, size) = (log.commit.unwrap_or_default().0, lag);
                    let key = (replica.node.clone(), log.name.clone());
                    replicas.insert(
                        key,
                        Lag {
                            durable,
                            commit,
                            size,
                        },
                    );
                }
            }
        }
        let names = survey.nodes.iter().map(|it| (NodeId(it.id.0), &it.name));
        let names: HashMap<_, _> = names.collect();
        let name = |node| Some(String::clone(names.get(&node)?));
        let links = (survey.health.bad_links()).filter_map(|(from, to)| name(from).zip(name(to)));
        Self {
            replicas,
            links: links.collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.links.is_empty()
    }

    /// How long the problems must last before they are reported.
    pub fn watch_time(&self, survey: &Survey) -> Duration {
        let waits = survey.nodes.iter().filter_map(|node| {
            let round_trip = *node.rtt_us.values().max()?;
            let lags = self.replicas.iter().filter(|it| it.0.0 == node.name);
            let size: u64 = lags.map(|it| it.1.size.unwrap_or(STEP_SIZE_MAX)).sum();
            let transfer = 1_000_000 * size.min(STEP_SIZE_MAX) / RATE_MIN;
            (size > 0 && round_trip > LOCAL_ROUND_TRIP_US).then_some(2 * round_trip + transfer)
        });
        WATCH_TIME + Duration::from_micros(waits.max().unwrap_or(0))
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
        (later.replicas).retain(|key, _| !catching_up.contains(&key.0));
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
                .filter(|((node, _), _)| node == name)
                .collect();
            if let [((_, log), _), others @ ..] = &logs[..] {
                let lag: Option<u64> = logs.iter().map(|(_, lag)| lag.size).sum();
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
    fn behind(durable: [u64; 2], round_trip_us: u64) -> Survey {
        let mut it = survey(&led());
        it.logs.extend(survey(&led()).logs);
        it.logs[1].name = "log-1".into();
        for (log, durable) in it.logs.iter_mut().zip(durable) {
            log.commit = Some(Wide(100));
            log.replicas[2].durable = Some(Wide(durable));
            log.replicas[2].lag_bytes = Some(Wide(250_000));
        }
        it.nodes[2].rtt_us = [("node-1".into(), round_trip_us)].into();
        it
    }

    #[test]
    fn a_node_that_catches_up_slowly_counts_as_advancing() {
        // One that keeps up with new records in the first log has no excuse for the second.
        for (later, stalled_count) in [([10, 10], 2), ([11, 10], 0), ([100, 10], 1)] {
            let mut stalls = Stalls::of(&behind([10, 10], 100));
            stalls.confirm(&behind(later, 100));
            assert_eq!(stalls.replicas.len(), stalled_count, "{later:?}");
        }
        for (round_trip_us, millis) in [(100, 2_000), (50_000, 6_100)] {
            let survey = behind([10, 10], round_trip_us);
            assert_eq!(Stalls::of(&survey).watch_time(&survey).as_millis(), millis);
        }
    }
}
