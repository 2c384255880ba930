//! The nodes' status replies, merged into typed values.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_core::catalog::Health;
use ringwood_core::frame::client::{GroupStatus, ReplicaStatus, Status};
use ringwood_core::frame::code::ReplicaState;
use ringwood_core::id::{GroupId, NodeId};

use super::{Client, LinkFault};

/// The state of a cluster's nodes and logs. See [`Client::cluster_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// All nodes.
    pub nodes: Vec<NodeStatus>,
    /// All logs, by name.
    pub logs: BTreeMap<String, LogStatus>,
    /// The same in the form by which plans judge nodes and quorums.
    #[doc(hidden)]
    pub health: Health,
}

/// The state of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// `HOST:PORT`.
    pub address: String,
    /// Why it did not answer.
    pub fault: Option<LinkFault>,
    /// Its election timeout, if it answered.
    pub election_timeout: Option<Duration>,
    /// Problems that need an operator.
    pub alarms: Vec<String>,
}

/// The state of a log, from the replicas that answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStatus {
    /// Tells it from an earlier or later log of the same name.
    #[doc(hidden)]
    pub id: GroupId,
    /// The node that says it leads in `term`.
    pub leader: Option<NodeId>,
    /// The highest term.
    pub term: u64,
    /// The offset of the oldest record kept; 0 for a compacted log. See [`Client::start_offset`].
    pub first_offset: u64,
    /// The offset after the last committed record.
    pub end_offset: u64,
    /// The state of each replica.
    pub replicas: BTreeMap<NodeId, ReplicaState>,
    /// The bytes that each replica lacks, according to the leader. A replica is missing if it has not
    /// answered since the election.
    pub lag_bytes: BTreeMap<NodeId, u64>,
}

/// What the nodes that answered say about one log.
#[derive(Debug, Default)]
pub struct LogReports<'a> {
    /// The highest term.
    pub term: u64,
    /// The node that says it leads in `term`.
    pub leader: Option<NodeId>,
    /// The replicas that answered, and then the others that the leader lists.
    pub replicas: Vec<ReplicaReports<'a>>,
}

/// What a replica and its leader say about it.
#[derive(Debug)]
pub struct ReplicaReports<'a> {
    /// Its node.
    pub node: NodeId,
    /// Its own report.
    pub own: Option<&'a GroupStatus>,
    /// The leader's report.
    pub progress: Option<&'a ReplicaStatus>,
}

impl<'a> LogReports<'a> {
    /// Sorts the nodes' replies by log, and finds each log's leader.
    pub fn by_group(statuses: impl Iterator<Item = &'a Status> + Clone) -> BTreeMap<u32, Self> {
        let mut logs: BTreeMap<u32, Self> = BTreeMap::new();
        for status in statuses.clone() {
            let node = NodeId(status.node);
            for own in &status.groups {
                let log = logs.entry(own.group).or_default();
                if own.term > log.term {
                    (log.term, log.leader) = (own.term, None);
                }
                if own.term == log.term && own.state == ReplicaState::Leader.code() {
                    log.leader = Some(node);
                }
                log.replica(node).own = Some(own);
            }
        }
        for status in statuses {
            for progress in &status.progress {
                if let Some(log) = logs.get_mut(&progress.group)
                    && log.leader == Some(NodeId(status.node))
                {
                    log.replica(NodeId(progress.node)).progress = Some(progress);
                }
            }
        }
        logs
    }

    fn replica(&mut self, node: NodeId) -> &mut ReplicaReports<'a> {
        match self.replicas.iter().position(|it| it.node == node) {
            Some(at) => &mut self.replicas[at],
            None => self.replicas.push_mut(ReplicaReports { node, own: None, progress: None }),
        }
    }

    /// The reports of the replicas about themselves.
    pub fn own(&self) -> impl Iterator<Item = &'a GroupStatus> {
        self.replicas.iter().filter_map(|it| it.own)
    }

    fn status(&self, id: GroupId) -> LogStatus {
        let replicas = || self.replicas.iter();
        let lags = replicas().filter_map(|it| Some((it.node, it.progress?.known_lag()?)));
        LogStatus {
            id,
            leader: self.leader,
            term: self.term,
            first_offset: self.own().map(|it| it.first_offset).max().unwrap_or(0),
            end_offset: self.own().map(|it| it.end_offset).max().unwrap_or(0),
            replicas: replicas().map(|it| (it.node, it.state())).collect(),
            lag_bytes: lags.collect(),
        }
    }
}

impl ReplicaReports<'_> {
    /// Its state. An unknown code counts as unsure.
    #[must_use]
    pub fn state(&self) -> ReplicaState {
        let state = |code| ReplicaState::from_code(code).unwrap_or(ReplicaState::Unsure);
        match (self.own.map(|it| state(it.state)), self.progress) {
            // Only the leader knows whether a follower keeps up.
            (None | Some(ReplicaState::Follower | ReplicaState::Leader), Some(it)) => {
                state(it.state)
            }
            (own, _) => own.unwrap_or(ReplicaState::Absent),
        }
    }
}

impl Client {
    /// Like [`status`](Self::status), merged by log.
    pub async fn cluster_status(&self) -> ClusterStatus {
        let reports = self.status().await;
        let statuses = reports.iter().filter_map(|report| report.result.as_deref().ok());
        let mut health = Health::default();
        statuses.clone().for_each(|it| health.observe_status(it));
        let failed = reports.iter().filter(|it| it.result.is_err());
        health.down.extend(failed.filter_map(|it| it.node));
        let mut logs = LogReports::by_group(statuses);
        let nodes = reports.iter().filter_map(|report| {
            let alarms = report.result.iter().flat_map(|status| &status.alarms);
            Some(NodeStatus {
                id: report.node?,
                alarms: alarms.map(|alarm| String::from_utf8_lossy(alarm).into_owned()).collect(),
                election_timeout: report
                    .result
                    .as_ref()
                    .ok()
                    .map(|it| Duration::from_nanos(it.timeout_ns)),
                fault: report.result.as_ref().err().cloned(),
                name: report.name.clone(),
                address: report.address.clone(),
            })
        });
        let named = self.cluster().logs.into_iter().map(|log| {
            let mut status = logs.remove(&log.group.0).unwrap_or_default().status(log.group);
            if self.has_kept_log(&log.name) {
                status.first_offset = 0;
            }
            (log.name, status)
        });
        ClusterStatus { nodes: nodes.collect(), logs: named.collect(), health }
    }
}
