//! The nodes' status replies, merged into typed values.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_core::frame::code::ReplicaState;
use ringwood_core::id::NodeId;

use super::{Client, LinkFault};

/// The state of a cluster's nodes and logs. See [`Client::cluster_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// All nodes.
    pub nodes: Vec<NodeStatus>,
    /// All logs, by name.
    pub logs: BTreeMap<String, LogStatus>,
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

impl Client {
    /// Like [`status`](Self::status), merged by log.
    pub async fn cluster_status(&self) -> ClusterStatus {
        let reports = self.status().await;
        let statuses = reports
            .iter()
            .filter_map(|report| report.result.as_ref().ok());
        let state = |code| ReplicaState::from_code(code).unwrap_or(ReplicaState::Unsure);
        let mut logs: BTreeMap<u32, LogStatus> = BTreeMap::new();
        for status in statuses.clone() {
            for own in &status.groups {
                let log = logs.entry(own.group).or_default();
                if own.term > log.term {
                    (log.term, log.leader) = (own.term, None);
                }
                if own.term == log.term && state(own.state) == ReplicaState::Leader {
                    log.leader = Some(NodeId(status.node));
                }
                log.first_offset = log.first_offset.max(own.first_offset);
                log.end_offset = log.end_offset.max(own.end_offset);
                log.replicas.insert(NodeId(status.node), state(own.state));
            }
        }
        for status in statuses {
            for progress in &status.progress {
                let log = logs
                    .get_mut(&progress.group)
                    .filter(|log| log.leader == Some(NodeId(status.node)));
                let Some(log) = log else { continue };
                let lag = progress.known_lag();
                (log.lag_bytes).extend(lag.map(|lag| (NodeId(progress.node), lag)));
                // Only the leader knows whether a follower keeps up.
                let own = log
                    .replicas
                    .entry(NodeId(progress.node))
                    .or_insert(ReplicaState::Follower);
                if matches!(own, ReplicaState::Follower | ReplicaState::Leader) {
                    *own = state(progress.state);
                }
            }
        }
        let nodes = reports.into_iter().filter_map(|report| {
            let alarms = report.result.iter().flat_map(|status| &status.alarms);
            Some(NodeStatus {
                id: report.node?,
                alarms: alarms
                    .map(|alarm| String::from_utf8_lossy(alarm).into_owned())
                    .collect(),
                election_timeout: report
                    .result
                    .as_ref()
                    .ok()
                    .map(|it| Duration::from_nanos(it.timeout_ns)),
                fault: report.result.err(),
                name: report.name,
                address: report.address,
            })
        });
        let named = self.cluster().logs.into_iter().map(|log| {
            let mut status = logs.remove(&log.group.0).unwrap_or_default();
            if self.has_kept_log(&log.name) {
                status.first_offset = 0;
            }
            (log.name, status)
        });
        ClusterStatus {
            nodes: nodes.collect(),
            logs: named.collect(),
        }
    }
}
