//! Collects the cluster's recent elections. Only a winner knows the cause, so it is asked when a
//! survey shows a new term.

use std::collections::{BTreeSet, HashMap};

use ringwood_core::id::NodeId;
use ringwood_core::shard::observe::ElectionCause;
use ringwood_net::node::observe::Observer;
use serde::Serialize;

use super::watch::unix_ms;
use crate::remote::survey::Survey;

/// The most nodes to query after one survey. The others wait for the next.
const ASKED_COUNT_MAX: usize = 32;
const ELECTION_COUNT_MAX: usize = 30;

/// Elections that one node won together.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ElectionRow {
    #[serde(skip)]
    group: u32,
    at_ms: u64,
    /// The first log, unless it was deleted, and its term.
    log: Option<String>,
    term: u64,
    count: u32,
    leader: String,
    previous: Option<String>,
    cause: ElectionCause,
    silence_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct RecentElections {
    terms: HashMap<u32, u64>,
    /// Winners that have not been asked yet.
    unasked: BTreeSet<NodeId>,
    rows: Vec<ElectionRow>,
}

impl RecentElections {
    pub(super) async fn update(&mut self, observer: &Observer, survey: &Survey) {
        let reachable = survey.nodes.iter().filter(|node| node.reachable);
        let ids: HashMap<&str, NodeId> = reachable.map(|it| (&*it.name, NodeId(it.id.0))).collect();
        let before = std::mem::take(&mut self.terms);
        for log in &survey.logs {
            if let (Some(term), Some(leader)) = (log.term, &log.leader) {
                self.terms.insert(log.group, term.0);
                if before.get(&log.group) != Some(&term.0) {
                    self.unasked.extend(ids.get(&**leader));
                }
            }
        }
        let asked = std::iter::from_fn(|| self.unasked.pop_first());
        let asked = Vec::from_iter(asked.take(ASKED_COUNT_MAX));
        if asked.is_empty() {
            return;
        }
        let answers = observer.elections(asked).await;
        let logs: HashMap<u32, &String> =
            survey.logs.iter().map(|it| (it.group, &it.name)).collect();
        let nodes: HashMap<u64, &String> =
            survey.nodes.iter().map(|it| (it.id.0, &it.name)).collect();
        let name = |id: NodeId| nodes.get(&id.0).map_or("a removed node", |it| it).to_owned();
        let now = unix_ms();
        for (leader, elections) in answers {
            for election in elections {
                let (group, term) = (election.group.0, election.term.0);
                self.rows.retain(|row| (row.group, row.term) != (group, term));
                self.rows.push(ElectionRow {
                    group,
                    at_ms: now.saturating_sub(election.age_ms),
                    log: logs.get(&group).map(|it| it.to_string()),
                    term,
                    count: election.count,
                    leader: name(leader),
                    previous: election.previous.map(name),
                    cause: election.cause,
                    silence_ms: election.silence_ms,
                });
            }
            self.rows.sort_by_key(|row| std::cmp::Reverse(row.at_ms));
            self.rows.truncate(ELECTION_COUNT_MAX);
        }
    }

    pub(super) fn newest_first(&self) -> Vec<ElectionRow> {
        self.rows.clone()
    }
}
