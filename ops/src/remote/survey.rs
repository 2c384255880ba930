//! Merges the nodes' status replies into the `status` document and a health verdict.
//!
//! Does no I/O, and works with any subset of replies, since status matters most in an outage.

mod capacity;
mod catalog;
mod gossip;
mod settings;
mod stalls;

use std::collections::{BTreeMap, HashMap};

use ringwood_core::frame::client::{GroupStatus, ReplicaStatus, Status};
use ringwood_core::frame::code::{ReplicaState, Stage, TimeoutReason};
use ringwood_net::client::admin::{MemberState, Operation};
use ringwood_net::node::backend::split_storage_text;
use serde::Serialize;

use crate::cli::exit::Exit;
use crate::cli::output::Wide;
pub(crate) use capacity::Capacity;
pub(crate) use settings::Retention;
pub(crate) use stalls::Stalls;

/// One node's status, or the error from requesting it.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) status: Result<Status, String>,
}

/// The document of `status -o json`. Fields are only ever added.
#[derive(Debug, Serialize)]
pub(crate) struct Survey {
    schema: &'static str,
    /// Whether `reasons` is empty.
    pub(crate) healthy: bool,
    /// One sentence per problem.
    pub(crate) reasons: Vec<String>,
    pub(crate) cluster: Cluster,
    pub(crate) nodes: Vec<Node>,
    pub(crate) logs: Vec<Log>,
    #[serde(skip)]
    pub(crate) operation: Option<Operation>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Cluster {
    /// 128 bits in hexadecimal.
    pub(crate) id: String,
    pub(crate) name: String,
}

/// Fields that the node itself reports are null while it is unreachable.
#[derive(Debug, Serialize)]
pub(crate) struct Node {
    pub(crate) id: Wide,
    pub(crate) name: String,
    pub(crate) address: String,
    incarnation: Option<Wide>,
    pub(crate) version: Option<String>,
    pub(crate) reachable: bool,
    /// Its state in the catalog.
    pub(crate) state: Option<MemberState>,
    pub(crate) shards: Option<u16>,
    /// Peers to which it has no working link.
    #[serde(skip)]
    disconnected: Vec<String>,
    /// Why it is not reachable.
    pub(crate) error: Option<String>,
    pub(crate) timeout_us: Option<u64>,
    pub(crate) timeout_reason: Option<&'static str>,
    /// Round trips to the peers it is connected to.
    pub(crate) rtt_us: BTreeMap<String, u64>,
    /// Write method and latency, as measured at startup.
    pub(crate) storage: Option<String>,
    /// `io_uring` or `epoll`.
    io_backend: Option<&'static str>,
    /// Why it uses epoll.
    pub(crate) io_backend_reason: Option<String>,
    pub(crate) scrub: Option<Scrub>,
    /// Append latency by stage; stages without samples are omitted.
    pub(crate) stages: BTreeMap<&'static str, StageSpan>,
    pub(crate) alarms: Vec<String>,
    pub(crate) gossip: gossip::NodeGossip,
}

/// Latency of one stage of the sampled appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct StageSpan {
    /// Since the node's start.
    count: u64,
    sum_ns: u64,
    /// Over the last 10 to 20 s, accurate to 12.5 %.
    pub(crate) p50_ns: u64,
    pub(crate) p99_ns: u64,
}

/// A node's scrub progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Scrub {
    /// Bytes read in the current or latest pass.
    pub(crate) done_bytes: u64,
    /// Size of that pass when it started.
    pub(crate) total_bytes: u64,
    /// Passes completed since the node started.
    pub(crate) passes: u64,
    /// Damaged ranges found since the node started.
    pub(crate) damage_found: u64,
    pub(crate) damage_healed: u64,
}

/// Fields that no reachable node reports are null.
#[derive(Debug, Serialize)]
pub(crate) struct Log {
    pub(crate) name: String,
    pub(crate) group: u32,
    pub(crate) shard: u16,
    /// The limits in force, which are the leader's.
    pub(crate) retention: Option<Retention>,
    /// The highest reported term.
    pub(crate) term: Option<Wide>,
    /// The leader of that term, as reported by itself, or by its followers if it is unreachable.
    pub(crate) leader: Option<String>,
    pub(crate) commit: Option<Wide>,
    pub(crate) end_offset: Option<Wide>,
    /// Offset of the oldest record kept, from the replica with the highest commit index.
    pub(crate) first_offset: Option<Wide>,
    pub(crate) replicas: Vec<Replica>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Replica {
    pub(crate) node: String,
    pub(crate) role: &'static str,
    pub(crate) state: &'static str,
    /// The last durable index.
    pub(crate) durable: Option<Wide>,
    /// As reported by the leader.
    pub(crate) lag_bytes: Option<Wide>,
    /// The limits that apply while this replica leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Retention>,
}

impl Survey {
    /// `logs` holds group ids and names in display order.
    pub(crate) fn new(cluster: Cluster, logs: &[(u32, String)], answers: &[Answer]) -> Self {
        let mut views = View::by_group(answers);
        let index = Index::new(answers);
        let logs = logs
            .iter()
            .map(|(group, name)| {
                log(
                    *group,
                    name,
                    &views.remove(group).unwrap_or_default(),
                    &index,
                )
            })
            .collect();
        let nodes = answers.iter().map(|answer| node(answer, &index)).collect();
        let mut survey = Self {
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

    pub(crate) fn reachable_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.reachable).count()
    }

    /// Logs that have a leader.
    pub(crate) fn led_count(&self) -> usize {
        self.logs.iter().filter(|log| log.leader.is_some()).count()
    }

    /// The exit code of `status`.
    pub(crate) fn exit(&self) -> Exit {
        if self.reachable_count() == 0 {
            Exit::Unreachable
        } else if self.healthy {
            Exit::Ok
        } else if self.led_count() == 0 && !self.logs.is_empty() {
            Exit::NoLeader
        } else {
            Exit::Unhealthy
        }
    }

    fn problems(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        // A joining node holds no data yet.
        for node in self
            .nodes
            .iter()
            .filter(|node| node.state != Some(MemberState::Joining))
        {
            if let Some(error) = &node.error {
                reasons.push(format!("{} is unreachable: {error}", node.name));
            }
            reasons.extend(
                node.alarms
                    .iter()
                    .map(|alarm| format!("{}: {alarm}", node.name)),
            );
        }
        let leaderless: Vec<_> = self
            .logs
            .iter()
            .filter(|log| log.leader.is_none())
            .collect();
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
            if replica.role == "voter" && !matches!(replica.state, "leader" | "follower") {
                *counts
                    .entry(&replica.node)
                    .or_default()
                    .entry(replica.state)
                    .or_default() += 1;
            }
        }
        let mut reasons = Vec::new();
        for node in self.nodes.iter().filter(|node| node.reachable) {
            for (state, count) in counts.remove(&node.name).unwrap_or_default() {
                let logs = if count == 1 { "log" } else { "logs" };
                reasons.push(format!(
                    "{} is in state {state} for {count} {logs}",
                    node.name
                ));
            }
        }
        reasons
    }
}

fn node(answer: &Answer, index: &Index<'_>) -> Node {
    let status = answer.status.as_ref().ok();
    let rtt = |status: &Status| {
        let measured = status
            .peers
            .iter()
            .filter(|peer| peer.rtt_ns > 0 && peer.connected == 1);
        // Rounded up, so that a measured RTT is never zero.
        measured
            .map(|peer| (index.name_of(peer.node), peer.rtt_ns.div_ceil(1000)))
            .collect()
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let storage = status.map(|status| text(&status.storage));
    let storage = storage.as_deref().map(split_storage_text);
    Node {
        id: Wide(answer.id),
        name: answer.name.clone(),
        address: answer.address.clone(),
        incarnation: status.map(|status| Wide(status.incarnation)),
        version: status.map(|status| text(&status.version)),
        reachable: status.is_some(),
        shards: None,
        state: None,
        gossip: gossip::NodeGossip::default(),
        disconnected: status
            .iter()
            .flat_map(|status| &status.peers)
            .filter(|peer| peer.connected == 0)
            .map(|peer| index.name_of(peer.node))
            .collect(),
        error: answer.status.as_ref().err().cloned(),
        timeout_us: status.map(|status| status.timeout_ns / 1000),
        timeout_reason: status.map(|status| {
            TimeoutReason::from_code(status.timeout_reason).map_or("unknown", TimeoutReason::word)
        }),
        rtt_us: status.map(rtt).unwrap_or_default(),
        storage: storage.map(|(storage, _)| storage.to_owned()),
        io_backend: storage.map(|(_, reason)| reason.map_or("io_uring", |_| "epoll")),
        io_backend_reason: storage.and_then(|(_, reason)| reason.map(String::from)),
        scrub: status.map(|status| Scrub {
            done_bytes: status.scrub_done,
            total_bytes: status.scrub_total,
            passes: status.scrub_passes,
            damage_found: status.damage_found,
            damage_healed: status.damage_healed,
        }),
        stages: status.map(stages).unwrap_or_default(),
        alarms: status.map_or(Vec::new(), |s| {
            s.alarms.iter().map(|alarm| text(alarm)).collect()
        }),
    }
}

fn stages(status: &Status) -> BTreeMap<&'static str, StageSpan> {
    let known = status.stages.iter().filter_map(|stage| {
        let span = StageSpan {
            count: stage.count,
            sum_ns: stage.sum_ns,
            p50_ns: stage.p50_ns,
            p99_ns: stage.p99_ns,
        };
        Some((Stage::from_code(stage.stage)?.word(), span))
    });
    known.collect()
}

fn log(group: u32, name: &str, views: &[View<'_>], index: &Index<'_>) -> Log {
    let term = views.iter().map(|view| view.own.term).max();
    let newest = || views.iter().filter(|view| Some(view.own.term) == term);
    let leader = newest().find(|view| view.leads());
    // Trust followers only about an unreachable leader: they may name one that has stepped down.
    let named = newest()
        .map(|view| view.own.leader)
        .find(|id| *id != 0 && index.answer(*id).is_none_or(|it| it.status.is_err()));
    let ahead = views.iter().max_by_key(|view| view.own.commit);
    let reported = leader.iter().flat_map(|leader| leader.progress);
    let holders = views
        .iter()
        .map(|view| view.node)
        .chain(reported.map(|it| it.node));
    let mut positions: Vec<usize> = holders
        .filter_map(|id| index.positions.get(&id).copied())
        .collect();
    if leader.is_none() {
        // Any unreachable node may have a replica.
        positions.extend(&index.unreachable);
    }
    positions.sort_unstable();
    positions.dedup();
    let replica = |position: usize| {
        let answer = &index.answers[position];
        let own = views.iter().find(|view| view.node == answer.id);
        let reported = leader.and_then(|leader| leader.progress_of(answer.id));
        replica(answer, own, reported, leader)
    };
    Log {
        name: name.to_string(),
        group,
        shard: 0,
        retention: None,
        term: term.map(Wide),
        leader: leader
            .map(|view| view.node)
            .or(named)
            .map(|id| index.name_of(id)),
        commit: ahead.map(|view| Wide(view.own.commit)),
        end_offset: ahead.map(|view| Wide(view.own.end_offset)),
        first_offset: ahead.map(|view| Wide(view.own.first_offset)),
        replicas: positions.into_iter().map(replica).collect(),
    }
}

/// One node's view of one group.
struct View<'a> {
    node: u64,
    own: &'a GroupStatus,
    progress: &'a [ReplicaStatus],
}

impl<'a> View<'a> {
    fn by_group(answers: &'a [Answer]) -> BTreeMap<u32, Vec<Self>> {
        let mut views: BTreeMap<u32, Vec<Self>> = BTreeMap::new();
        for answer in answers {
            let Ok(status) = &answer.status else { continue };
            let runs = status
                .progress
                .chunk_by(|one, next| one.group == next.group);
            let progress: BTreeMap<_, _> = runs.map(|run| (run[0].group, run)).collect();
            for own in &status.groups {
                let progress = progress.get(&own.group).copied().unwrap_or_default();
                views.entry(own.group).or_default().push(Self {
                    node: answer.id,
                    own,
                    progress,
                });
            }
        }
        views
    }

    fn leads(&self) -> bool {
        self.own.state == ReplicaState::Leader.code()
    }

    fn progress_of(&self, node: u64) -> Option<&'a ReplicaStatus> {
        self.progress
            .iter()
            .find(|reported| reported.group == self.own.group && reported.node == node)
    }
}

/// Combines a replica's own report with its leader's.
fn replica(
    answer: &Answer,
    own: Option<&View<'_>>,
    reported: Option<&ReplicaStatus>,
    leader: Option<&View<'_>>,
) -> Replica {
    let is_leader = leader.is_some_and(|leader| leader.node == answer.id);
    let own_state = own.map(|view| state(view.own.state));
    let reported_state = reported.map(|reported| state(reported.state));
    let state = match (own_state, reported_state) {
        _ if is_leader => ReplicaState::Leader,
        // A stale leader does not take part in the current term.
        (Some(ReplicaState::Leader), reported) => reported.unwrap_or(ReplicaState::Absent),
        // Only the leader knows whether a follower keeps up.
        (Some(ReplicaState::Follower), Some(reported)) => reported,
        (Some(own), _) => own,
        (None, reported) => reported.unwrap_or(ReplicaState::Absent),
    };
    let lag = reported
        .map(|reported| reported.lag_bytes)
        .or(is_leader.then_some(0));
    Replica {
        node: answer.name.clone(),
        role: "voter",
        state: state.word(),
        durable: own
            .map(|view| view.own.durable)
            // Zero means that the leader has not heard from it in this term.
            .or(reported
                .map(|reported| reported.durable)
                .filter(|durable| *durable > 0))
            .map(Wide),
        lag_bytes: lag.map(Wide),
        retention: None,
    }
}

/// Treats unknown state codes as unsure.
fn state(code: u8) -> ReplicaState {
    ReplicaState::from_code(code).unwrap_or(ReplicaState::Unsure)
}

/// Finds answers by node id.
struct Index<'a> {
    answers: &'a [Answer],
    positions: HashMap<u64, usize>,
    unreachable: Vec<usize>,
}

impl<'a> Index<'a> {
    fn new(answers: &'a [Answer]) -> Self {
        let all = || answers.iter().enumerate();
        Self {
            answers,
            positions: all().map(|(at, it)| (it.id, at)).collect(),
            unreachable: all()
                .filter(|(_, it)| it.status.is_err())
                .map(|(at, _)| at)
                .collect(),
        }
    }

    fn answer(&self, id: u64) -> Option<&'a Answer> {
        self.positions.get(&id).map(|at| &self.answers[*at])
    }

    fn name_of(&self, id: u64) -> String {
        self.answer(id)
            .map_or_else(|| id.to_string(), |it| it.name.clone())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use ringwood_core::frame::client::{PeerStatus, StageStatus};

    use super::*;

    fn own(state: ReplicaState, term: u64, leader: u64, commit: u64) -> GroupStatus {
        GroupStatus {
            group: 1,
            state: state.code(),
            term,
            leader,
            commit,
            durable: commit,
            last: commit,
            end_offset: commit * 10,
            first_offset: commit * 2,
        }
    }

    fn answer(id: u64, group: Option<GroupStatus>) -> Answer {
        let status = group.map(|group| Status {
            node: id,
            incarnation: u64::MAX,
            timeout_ns: 150_000_000,
            timeout_reason: TimeoutReason::Rtt.code(),
            version: b"0.1.0".to_vec(),
            stages: vec![StageStatus {
                count: 7,
                sum_ns: 2_100_000,
                p50_ns: 290_000,
                p99_ns: 600_000,
                stage: Stage::Quorum.code(),
            }],
            groups: vec![group],
            ..Status::default()
        });
        Answer {
            id,
            name: format!("node-{id}"),
            address: format!("127.0.0.1:740{id}"),
            status: status.ok_or_else(|| "connection refused".to_string()),
        }
    }

    /// Node 1 leads in term 3, the others follow.
    pub(crate) fn led() -> Vec<Answer> {
        let mut answers = vec![
            answer(1, Some(own(ReplicaState::Leader, 3, 1, 9))),
            answer(2, Some(own(ReplicaState::Follower, 3, 1, 9))),
            answer(3, Some(own(ReplicaState::Follower, 3, 1, 8))),
        ];
        let reported = |node, lag_bytes| ReplicaStatus {
            node,
            durable: 8,
            lag_bytes,
            group: 1,
            state: ReplicaState::Follower.code(),
        };
        let leader = answers[0].status.as_mut().expect("reachable");
        leader.progress = vec![reported(2, 0), reported(3, 512)];
        leader.peers = vec![
            PeerStatus {
                node: 2,
                rtt_ns: 41_300,
                connected: 1,
            },
            PeerStatus {
                node: 3,
                rtt_ns: 0,
                connected: 0,
            },
        ];
        answers
    }

    /// 1,000 nodes, of which node-777 is down, and 10,000 logs with three replicas each.
    pub(crate) fn large() -> Survey {
        let mut answers =
            Vec::from_iter((1..=1_000).map(|id| answer(id, Some(GroupStatus::default()))));
        for group in 1..=10_000 {
            let nodes = [0, 1, 2].map(|it| u64::from(group + it) % 1_000 + 1);
            let state = |node| {
                if node == nodes[0] {
                    ReplicaState::Leader
                } else {
                    ReplicaState::Follower
                }
            };
            for node in nodes {
                let status = answers[node as usize - 1].status.as_mut().unwrap();
                status.groups.push(GroupStatus {
                    group,
                    ..own(state(node), 3, nodes[0], 9)
                });
            }
            let leader = answers[nodes[0] as usize - 1].status.as_mut().unwrap();
            leader.progress.extend(nodes.map(|node| {
                ReplicaStatus {
                    node,
                    durable: 9,
                    lag_bytes: 0,
                    group,
                    state: if node == 777 {
                        ReplicaState::Absent
                    } else {
                        state(node)
                    }
                    .code(),
                }
            }));
        }
        answers[776].status = Err("timed out".into());
        let logs = Vec::from_iter((1..=10_000).map(|it| (it, format!("log-{it}"))));
        let cluster = Cluster {
            id: "00".into(),
            name: "large".into(),
        };
        Survey::new(cluster, &logs, &answers)
    }

    pub(crate) fn survey(answers: &[Answer]) -> Survey {
        let cluster = Cluster {
            id: "00".into(),
            name: "test".into(),
        };
        Survey::new(cluster, &[(1, "log-0".into())], answers)
    }

    fn states(survey: &Survey) -> Vec<&str> {
        survey.logs[0]
            .replicas
            .iter()
            .map(|replica| replica.state)
            .collect()
    }

    #[test]
    fn a_healthy_cluster_reports_lag_from_the_leader() {
        let survey = survey(&led());
        assert_eq!(survey.reasons, Vec::<String>::new());
        assert_eq!(survey.exit(), Exit::Ok);
        let log = &survey.logs[0];
        assert_eq!(log.leader.as_deref(), Some("node-1"));
        assert_eq!((log.term, log.commit), (Some(Wide(3)), Some(Wide(9))));
        assert_eq!(log.replicas[2].durable, Some(Wide(8)));
        assert_eq!(log.replicas[2].lag_bytes, Some(Wide(512)));
        assert_eq!(
            survey.nodes[0].rtt_us,
            BTreeMap::from([("node-2".to_string(), 42)])
        );
    }

    #[test]
    fn the_document_keeps_its_schema() {
        let json = serde_json::to_value(survey(&led())).expect("plain data");
        assert_eq!(json["schema"], "ringwood.status/v1");
        assert_eq!(json["nodes"][0]["incarnation"], u64::MAX.to_string());
        assert_eq!(json["nodes"][0]["timeout_us"], 150_000);
        assert_eq!(json["nodes"][0]["timeout_reason"], "rtt");
        assert_eq!(json["logs"][0]["end_offset"], "90");
        assert_eq!(json["logs"][0]["first_offset"], "18");
        let stages = serde_json::json!(
            {"quorum": {"count": 7, "sum_ns": 2_100_000, "p50_ns": 290_000, "p99_ns": 600_000}}
        );
        assert_eq!(json["nodes"][0]["stages"], stages);
        let replica = serde_json::json!(
            {"node": "node-3", "role": "voter", "state": "follower",
             "durable": "8", "lag_bytes": "512"}
        );
        assert_eq!(json["logs"][0]["replicas"][2], replica);
    }

    #[test]
    fn a_dead_follower_is_absent_and_makes_the_cluster_unhealthy() {
        let mut answers = led();
        answers[1] = answer(2, None);
        let survey = survey(&answers);
        assert_eq!(survey.exit(), Exit::Unhealthy);
        assert_eq!(
            survey.reasons,
            ["node-2 is unreachable: connection refused"]
        );
        // The leader has not noticed yet, and its view takes precedence.
        assert_eq!(states(&survey), ["leader", "follower", "follower"]);
        assert_eq!(survey.nodes[1].timeout_us, None);
    }

    #[test]
    fn a_leader_that_cannot_be_asked_is_known_by_its_followers() {
        let mut answers = led();
        answers[0] = answer(1, None);
        let survey = survey(&answers);
        assert_eq!(survey.logs[0].leader.as_deref(), Some("node-1"));
        assert_eq!(states(&survey), ["absent", "follower", "follower"]);
        assert_eq!(survey.exit(), Exit::Unhealthy);
    }

    #[test]
    fn a_leader_that_denies_it_is_no_leader() {
        let mut answers = led();
        answers[0] = answer(1, Some(own(ReplicaState::Follower, 3, 0, 9)));
        let survey = survey(&answers);
        assert_eq!(survey.logs[0].leader, None);
        assert_eq!(survey.exit(), Exit::NoLeader);
        assert_eq!(survey.reasons, ["no log has a leader"]);
    }

    #[test]
    fn a_stale_leader_is_ignored() {
        let mut answers = led();
        answers[1] = answer(2, Some(own(ReplicaState::Leader, 4, 2, 10)));
        let survey = survey(&answers);
        assert_eq!(survey.logs[0].leader.as_deref(), Some("node-2"));
        assert_eq!(survey.logs[0].term, Some(Wide(4)));
        assert_eq!(states(&survey), ["absent", "leader", "follower"]);
        assert_eq!(survey.reasons, ["node-1 is in state absent for 1 log"]);
    }

    #[test]
    fn a_follower_that_is_caught_up_says_so_by_its_leader() {
        let mut answers = led();
        let leader = answers[0].status.as_mut().expect("reachable");
        leader.progress[1].state = ReplicaState::CatchUp.code();
        let survey = survey(&answers);
        assert_eq!(states(&survey), ["leader", "follower", "catch_up"]);
        assert_eq!(survey.reasons, ["node-3 is in state catch_up for 1 log"]);
    }

    #[test]
    fn an_alarm_is_unhealthy_and_nobody_reachable_is_unreachable() {
        let mut answers = led();
        answers[2].status.as_mut().expect("reachable").alarms = vec![b"disk full".to_vec()];
        let alarmed = survey(&answers);
        assert_eq!(alarmed.reasons, ["node-3: disk full"]);
        assert_eq!(alarmed.exit(), Exit::Unhealthy);
        let dark = survey(&[answer(1, None), answer(2, None), answer(3, None)]);
        assert_eq!(dark.exit(), Exit::Unreachable);
        assert_eq!(dark.logs[0].term, None);
    }
}
