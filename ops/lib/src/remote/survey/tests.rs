use ringwood_core::frame::code::ReplicaState;

use super::samples::{answer, led, own, survey};
use super::*;

fn states(survey: &Survey) -> Vec<&str> {
    survey.logs[0].replicas.iter().map(|replica| replica.state.word()).collect()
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
    assert_eq!(survey.nodes[0].rtt_us, BTreeMap::from([("node-2".to_string(), 42)]));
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
    assert_eq!(survey.reasons, ["node-2 is unreachable: connection refused"]);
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
