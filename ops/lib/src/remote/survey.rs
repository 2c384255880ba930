//! The `status` document and its health verdict, built from the nodes' status replies.
//!
//! Does no I/O, and works with any subset of replies, since status matters most in an outage.

mod capacity;
mod catalog;
mod certificates;
mod gossip;
mod merge;
#[cfg(any(test, feature = "samples"))]
pub mod samples;
mod settings;
mod stalls;
#[cfg(test)]
mod tests;
mod text;

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use ringwood_core::catalog::Health;
use ringwood_core::fitness;
use ringwood_core::frame::client::Status;
use ringwood_core::id::NodeId;
use ringwood_net::client::admin::{MemberState, Operation};
use ringwood_net::client::{LinkFault, ReplicaState};
use ringwood_net::ring::PollReport;
use serde::{Serialize, Serializer};

use crate::cli::output::Wide;
pub use capacity::Capacity;
pub use settings::Retention;
pub use stalls::Stalls;
pub use text::lacks_quorum;

/// One node's status, or the error from requesting it.
#[derive(Debug)]
pub struct Answer {
    pub id: u64,
    pub name: String,
    pub address: String,
    pub status: Result<Status, String>,
}

/// The document of `status -o json`. Fields are only ever added.
#[derive(Debug, Serialize)]
pub struct Survey {
    schema: &'static str,
    /// Whether `reasons` is empty.
    pub healthy: bool,
    /// One sentence per problem.
    pub reasons: Vec<String>,
    pub cluster: Cluster,
    pub nodes: Vec<Node>,
    pub logs: Vec<Log>,
    #[serde(skip)]
    pub operation: Option<Operation>,
    #[serde(skip)]
    health: Health,
}

#[derive(Debug, Serialize)]
pub struct Cluster {
    /// 128 bits in hexadecimal.
    pub id: String,
    pub name: String,
}

/// Fields that the node itself reports are null while it is unreachable.
#[derive(Debug, Serialize)]
pub struct Node {
    pub id: Wide,
    pub name: String,
    pub address: String,
    incarnation: Option<Wide>,
    pub version: Option<String>,
    pub reachable: bool,
    /// Its state in the catalog.
    pub state: Option<MemberState>,
    /// The duties that it cannot do now, each with the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unfit: BTreeMap<String, String>,
    pub shards: Option<u16>,
    /// Free space on the file system of its data directory.
    pub disk_available_bytes: Option<Wide>,
    pub(crate) disk_size_bytes: Option<Wide>,
    #[serde(skip)]
    is_receiving: bool,
    /// Why it is not reachable.
    pub error: Option<String>,
    pub timeout_us: Option<u64>,
    pub timeout_reason: Option<&'static str>,
    /// Round trips to the peers it is connected to.
    pub rtt_us: BTreeMap<String, u64>,
    /// Write method and latency, as measured at startup.
    pub storage: Option<String>,
    /// `io_uring` or `epoll`.
    io_backend: Option<&'static str>,
    /// Why it uses epoll.
    pub io_backend_reason: Option<String>,
    /// Null unless it was started with `--poll`.
    pub polled_mode: Option<PollReport>,
    pub scrub: Option<Scrub>,
    /// Append latency by stage; stages without samples are omitted.
    pub stages: BTreeMap<&'static str, StageSpan>,
    /// By cause; causes that have not occurred are omitted.
    pub backpressure: BTreeMap<&'static str, Backpressure>,
    pub alarms: Vec<String>,
    pub gossip: gossip::NodeGossip,
}

/// How a node has slowed its producers for one cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Backpressure {
    /// Delayed or refused since the node started.
    pub appends: u64,
    /// The time in which any was, summed over the shards.
    pub total_ms: u64,
    /// Its share of the last 10 to 20 s, on the worst shard.
    pub recent_percent: u64,
}

/// Latency of one stage of the sampled appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct StageSpan {
    /// Since the node's start.
    count: u64,
    sum_ns: u64,
    /// Over the last 10 to 20 s, accurate to 12.5 %.
    pub(crate) p50_ns: u64,
    pub(crate) p99_ns: u64,
}

/// A node's scrub progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Scrub {
    /// Bytes read in the current or latest pass.
    pub done_bytes: u64,
    /// Size of that pass when it started.
    pub total_bytes: u64,
    /// Passes completed since the node started.
    pub passes: u64,
    /// Damaged ranges found since the node started.
    pub damage_found: u64,
    pub damage_healed: u64,
}

/// Fields that no reachable node reports are null.
#[derive(Debug, Serialize)]
pub struct Log {
    pub name: String,
    pub group: u32,
    pub shard: u16,
    /// The limits in force, which are the leader's.
    pub retention: Option<Retention>,
    /// The highest reported term.
    pub term: Option<Wide>,
    /// The leader of that term, as reported by itself, or by its followers if it is unreachable.
    pub leader: Option<String>,
    pub commit: Option<Wide>,
    pub end_offset: Option<Wide>,
    /// Offset of the oldest record kept, from the replica with the highest commit index.
    pub first_offset: Option<Wide>,
    /// Its untrimmed records on one replica, as stored.
    pub size_bytes: Option<Wide>,
    pub replicas: Vec<Replica>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Replica {
    pub node: String,
    pub role: Role,
    #[serde(serialize_with = "as_text")]
    pub state: ReplicaState,
    /// The last durable index.
    pub durable: Option<Wide>,
    /// As reported by the leader; null if the replica has not answered it.
    pub lag_bytes: Option<Wide>,
    /// The limits that apply while this replica leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Learner,
    Voter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Healthy,
    Unhealthy,
    /// No log has a leader.
    Leaderless,
    /// No node answered.
    Unreachable,
}

fn as_text<S: Serializer>(value: &impl fmt::Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

impl Role {
    pub fn word(self) -> &'static str {
        match self {
            Self::Learner => "learner",
            Self::Voter => "voter",
        }
    }
}

impl Replica {
    /// Whether it leads or follows.
    pub fn is_active(&self) -> bool {
        matches!(self.state, ReplicaState::Leader | ReplicaState::Follower)
    }

    /// The state of a voter, or else the role.
    pub fn label(&self) -> &'static str {
        match self.role {
            Role::Learner => self.role.word(),
            Role::Voter => self.state.word(),
        }
    }
}

impl Survey {
    /// `logs` holds group ids and names in display order.
    pub fn new(cluster: Cluster, logs: &[(u32, String)], answers: &[Answer]) -> Self {
        let (nodes, logs) = merge::merge(logs, answers);
        let mut health = Health::default();
        answers.iter().flat_map(|it| &it.status).for_each(|it| health.observe_status(it));
        let mut survey = Self {
            health,
            schema: "ringwood.status/v1",
            healthy: false,
            reasons: Vec::new(),
            cluster,
            nodes,
            logs,
            operation: None,
        };
        survey.reasons = survey.problems();
        survey.healthy = survey.reasons.is_empty();
        survey
    }

    /// Whether a node has not answered although others hear it, as when its link is saturated.
    pub fn misses_running_node(&self) -> bool {
        let is_heard = |it: &Node| self.health.gossiping.contains(&NodeId(it.id.0));
        let silent = LinkFault::Silent.to_string();
        self.nodes.iter().any(|it| it.error.as_ref() == Some(&silent) && is_heard(it))
    }

    pub fn reachable_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.reachable).count()
    }

    /// Logs that have a leader.
    pub fn led_count(&self) -> usize {
        self.logs.iter().filter(|log| log.leader.is_some()).count()
    }

    pub fn verdict(&self) -> Verdict {
        if self.reachable_count() == 0 {
            Verdict::Unreachable
        } else if self.healthy {
            Verdict::Healthy
        } else if self.led_count() == 0 && !self.logs.is_empty() {
            Verdict::Leaderless
        } else {
            Verdict::Unhealthy
        }
    }

    fn problems(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        // A joining node holds no data yet.
        for node in self.nodes.iter().filter(|node| node.state != Some(MemberState::Joining)) {
            if let Some(error) = &node.error {
                reasons.push(format!("{} is unreachable: {error}", node.name));
            } else if let Some(reason) = fitness::lasting(&node.unfit) {
                let name = &node.name;
                reasons.push(format!("{name} does not count toward a majority: {reason}"));
            }
            reasons.extend(node.alarms.iter().map(|alarm| format!("{}: {alarm}", node.name)));
        }
        let leaderless: Vec<_> = self.logs.iter().filter(|log| log.leader.is_none()).collect();
        match &leaderless[..] {
            [] => {}
            _ if leaderless.len() == self.logs.len() => reasons.push("no log has a leader".into()),
            [log] => reasons.push(format!("{} has no leader", log.name)),
            [first, ..] => {
                let others = leaderless.len() - 1;
                reasons.push(format!("{} and {others} more have no leader", first.name));
            }
        }
        reasons.extend(self.replica_problems());
        reasons
    }

    /// One reason per reachable node and abnormal replica state. Leaderless logs are reported separately.
    fn replica_problems(&self) -> Vec<String> {
        let mut counts: HashMap<&String, BTreeMap<&str, usize>> = HashMap::new();
        let led = self.logs.iter().filter(|log| log.leader.is_some());
        for replica in led.flat_map(|log| &log.replicas) {
            if replica.role == Role::Voter && !replica.is_active() {
                *counts
                    .entry(&replica.node)
                    .or_default()
                    .entry(replica.state.word())
                    .or_default() += 1;
            }
        }
        let mut reasons = Vec::new();
        for node in self.nodes.iter().filter(|node| node.reachable) {
            for (state, count) in counts.remove(&node.name).unwrap_or_default() {
                let logs = if count == 1 { "log" } else { "logs" };
                reasons.push(format!("{} is in state {state} for {count} {logs}", node.name));
            }
        }
        reasons
    }
}
