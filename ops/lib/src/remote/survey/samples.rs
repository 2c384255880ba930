//! Sample clusters for tests.

use super::{Answer, Cluster, Survey};
use ringwood_core::frame::client::{GroupStatus, PeerStatus, ReplicaStatus, StageStatus, Status};
use ringwood_core::frame::code::{ReplicaState, Stage, TimeoutReason};

pub(super) fn own(state: ReplicaState, term: u64, leader: u64, commit: u64) -> GroupStatus {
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

pub(super) fn answer(id: u64, group: Option<GroupStatus>) -> Answer {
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
pub fn led() -> Vec<Answer> {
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
        PeerStatus { node: 2, rtt_ns: 41_300, connected: 1 },
        PeerStatus { node: 3, rtt_ns: 0, connected: 0 },
    ];
    answers
}

/// 1,000 nodes, of which node-777 is down, and 10,000 logs with three replicas each.
pub fn large() -> Survey {
    let mut answers =
        Vec::from_iter((1..=1_000).map(|id| answer(id, Some(GroupStatus::default()))));
    for group in 1..=10_000 {
        let nodes = [0, 1, 2].map(|it| u64::from(group + it) % 1_000 + 1);
        let state = |node| {
            if node == nodes[0] { ReplicaState::Leader } else { ReplicaState::Follower }
        };
        for node in nodes {
            let status = answers[node as usize - 1].status.as_mut().unwrap();
            status.groups.push(GroupStatus { group, ..own(state(node), 3, nodes[0], 9) });
        }
        let leader = answers[nodes[0] as usize - 1].status.as_mut().unwrap();
        leader.progress.extend(nodes.map(|node| ReplicaStatus {
            node,
            durable: 9,
            lag_bytes: 0,
            group,
            state: if node == 777 { ReplicaState::Absent } else { state(node) }.code(),
        }));
    }
    answers[776].status = Err("timed out".into());
    let logs = Vec::from_iter((1..=10_000).map(|it| (it, format!("log-{it}"))));
    let cluster = Cluster { id: "00".into(), name: "large".into() };
    Survey::new(cluster, &logs, &answers)
}

pub fn survey(answers: &[Answer]) -> Survey {
    let cluster = Cluster { id: "00".into(), name: "test".into() };
    Survey::new(cluster, &[(1, "log-0".into())], answers)
}
