//! Tests of the survey, and sample clusters for the tests of its users.

use ringwood_core::frame::client::{GroupStatus, PeerStatus, ReplicaStatus, StageStatus};
use ringwood_core::frame::code::{ReplicaState, Stage, TimeoutReason};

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
        .map(|replica| replica.state.word())
        .collect()
}

#[test]
fn a_healthy_cluster_reports_lag_from_the_leader() {
    let survey = survey(&led());
    assert_eq!(survey.reasons, Vec::<String>::new());
    assert_eq!(survey.verdict(), Verdict::Healthy);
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
    assert_eq!(survey.verdict(), Verdict::Unhealthy);
    assert_eq!(
        survey.reasons,
        ["node-2 is unreachable: connection refused"]
    );
    // The leader has not noticed yet, and its view takes precedence.
    assert_eq!(states(&survey), ["leader", "follower", "follower"]);
    assert_eq!(survey.nodes[1].timeout_us, None);
}

#[test]
fn unreachable_leader_is_taken_from_its_followers() {
    let mut answers = led();
    answers[0] = answer(1, None);
    let survey = survey(&answers);
    assert_eq!(survey.logs[0].leader.as_deref(), Some("node-1"));
    assert_eq!(states(&survey), ["absent", "follower", "follower"]);
    assert_eq!(survey.verdict(), Verdict::Unhealthy);
}

#[test]
fn leader_that_stepped_down_is_not_reported() {
    let mut answers = led();
    answers[0] = answer(1, Some(own(ReplicaState::Follower, 3, 0, 9)));
    let survey = survey(&answers);
    assert_eq!(survey.logs[0].leader, None);
    assert_eq!(survey.verdict(), Verdict::Leaderless);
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
fn catch_up_state_is_taken_from_the_leader() {
    let mut answers = led();
    let leader = answers[0].status.as_mut().expect("reachable");
    leader.progress[1].state = ReplicaState::CatchUp.code();
    let survey = survey(&answers);
    assert_eq!(states(&survey), ["leader", "follower", "catch_up"]);
    assert_eq!(survey.reasons, ["node-3 is in state catch_up for 1 log"]);
}

#[test]
fn alarms_and_unreachable_clusters_have_distinct_verdicts() {
    let mut answers = led();
    answers[2].status.as_mut().expect("reachable").alarms = vec![b"disk full".to_vec()];
    let alarmed = survey(&answers);
    assert_eq!(alarmed.reasons, ["node-3: disk full"]);
    assert_eq!(alarmed.verdict(), Verdict::Unhealthy);
    let all_down = survey(&[answer(1, None), answer(2, None), answer(3, None)]);
    assert_eq!(all_down.verdict(), Verdict::Unreachable);
    assert_eq!(all_down.logs[0].term, None);
}
