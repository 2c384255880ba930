//! The results that Kafka gives.

use super::*;

fn unconfirmed(member: &str) -> Join {
    Join { confirms_id: true, ..first(member) }
}

#[test]
fn only_an_id_that_the_coordinator_still_knows_can_join() {
    let mut rig = Rig::new();
    assert_eq!(rig.join(again("a")).unwrap_err(), Code::UnknownMemberId);
    for id in ["a", "b"] {
        assert_eq!(rig.join(unconfirmed(id)).unwrap_err(), Code::MemberIdRequired);
    }
    // The rebalance waits for the other pending id until it expires.
    let mut reply = rig.join(again("a")).unwrap();
    rig.pass(SESSION_SECONDS - 1);
    assert!(reply.try_recv().is_err());
    rig.pass(1);
    assert_eq!(answer(Ok(reply)).generation, 1);
    assert_eq!(rig.join(again("b")).unwrap_err(), Code::UnknownMemberId);

    rig.pass(SESSION_SECONDS);
    assert_eq!(rig.membership().state, State::Empty);
    assert_eq!(rig.join(again("a")).unwrap_err(), Code::UnknownMemberId);
    assert_eq!(rig.commit("a", "t", 1, &committed(1, 0)), Err(Code::UnknownMemberId));
}

#[test]
fn the_first_rebalance_waits_while_members_arrive_but_not_beyond_its_timeout() {
    for (arrivals, seconds) in [(0, 3), (1, 6), (4, 9), (40, REBALANCE_SECONDS)] {
        let mut rig = Rig::new();
        rig.initial_delay = Duration::from_secs(3);
        let mut reply = rig.join(first("a")).unwrap();
        for second in 0..seconds {
            assert!(reply.try_recv().is_err(), "{arrivals} arrivals, {second} s");
            if second < arrivals {
                rig.join(first(&format!("b{second}"))).unwrap();
            }
            rig.pass(1);
        }
        let count = answer(Ok(reply)).members.len() as u64;
        assert_eq!(count, 1 + arrivals.min(seconds));
    }
}

#[test]
fn the_members_elect_a_protocol_that_all_support() {
    let mut rig = Rig::new();
    rig.form(vec![
        offering("a", &["range", "sticky"]),
        offering("b", &["own", "sticky", "range"]),
        offering("c-1", &["own", "sticky", "range"]),
    ]);
    assert_eq!(rig.membership().protocol, "sticky");
    let refused = rig.join(offering("d", &["own"]));
    assert_eq!(refused.unwrap_err(), Code::InconsistentGroupProtocol);
    // A static member's restart causes a rebalance if it changes the result.
    rig.join(offering("c-2", &["range", "sticky"])).unwrap();
    assert_eq!(rig.heartbeat("a"), Err(Code::RebalanceInProgress));
}

#[test]
fn a_static_member_restarts_without_a_rebalance_and_fences_its_old_id() {
    let mut rig = Rig::with_members(&["a-1", "b-1"]);
    rig.write_all();
    let follower = answer(rig.join(first("b-2")));
    assert!(follower.members.is_empty() && !follower.skips_assignment);
    let leader = answer(rig.join(first("a-2")));
    assert!(leader.leader == "a-2" && leader.members.len() == 2 && leader.skips_assignment);
    let old_client = answer(rig.join(Join { can_skip_assignment: false, ..first("a-3") }));
    assert!(old_client.leader == "a-2" && old_client.members.is_empty());

    rig.fail_over();
    assert_eq!(rig.membership().generation, 1);
    assert_eq!(answer(rig.sync("a-3")).assignment, "a-1");
    assert_eq!(answer(rig.sync("b-2")).assignment, "b-1");
    let fenced = Err(Code::FencedInstanceId);
    assert_eq!(rig.heartbeat("b-1"), fenced);
    assert_eq!(rig.commit("b-1", "t", 1, &committed(1, 0)), fenced);
    assert_eq!(rig.join(again("b-1")).map(drop), fenced);
    assert_eq!(rig.leave("b-1", Some("b")), fenced);
    assert_eq!(rig.leave("", Some("c")), Err(Code::UnknownMemberId));
    assert_eq!(rig.leave("", Some("b")), Ok(()));
    assert_eq!(rig.heartbeat("a-3"), Err(Code::RebalanceInProgress));
}

#[test]
fn a_static_member_that_restarts_during_a_rebalance_keeps_its_new_id_across_a_failover() {
    let mut rig = Rig::with_members(&["a", "b-1"]);
    rig.write_all();
    let leader = rig.join(again("a"));
    assert_eq!(answer(rig.join(first("b-2"))).generation, 2);
    assert_eq!(answer(leader).members.len(), 2);
    rig.fail_over();
    let follower = rig.sync("b-2");
    answer(rig.sync("a"));
    assert_eq!(answer(follower).assignment, "b-2");
}

#[test]
fn a_rebalance_drops_late_members_but_keeps_static_ones_until_their_session_ends() {
    let mut rig = Rig::with_members(&["a-1", "b"]);
    let reply = rig.join(first("c"));
    for _ in 0..REBALANCE_SECONDS {
        assert_eq!(rig.heartbeat("a-1"), Err(Code::RebalanceInProgress));
        assert_eq!(rig.heartbeat("b"), Err(Code::RebalanceInProgress));
        rig.pass(1);
    }
    assert_eq!(answer(reply).leader, "c");
    assert_eq!(rig.members(), ["a-1", "c"]);
    answer(rig.sync("c"));
    rig.pass(1);
    assert_eq!(rig.heartbeat("c"), Ok(()));
    rig.pass(SESSION_SECONDS - 1);
    assert_eq!(rig.members(), ["c"]);
}

#[test]
fn a_leader_that_never_assigns_is_dropped() {
    let mut rig = Rig::with_members(&["a", "b"]);
    rig.join(again("a")).unwrap();
    answer(rig.join(again("b")));
    let mut follower = rig.sync("b").unwrap();
    for _ in 0..REBALANCE_SECONDS {
        assert_eq!(rig.heartbeat("a"), Ok(()));
        rig.pass(1);
    }
    assert_eq!(follower.try_recv(), Ok(Err(Code::RebalanceInProgress)));
    assert_eq!(rig.members(), ["b"]);
}

#[test]
fn offsets_can_be_deleted_unless_a_member_may_use_them() {
    let delete = |rig: &mut Rig| {
        let partitions = ["t", "other"].map(|topic| Partition::new(topic, 0));
        rig.groups.delete_offsets("g", &partitions, rig.now)
    };
    let subscribed = Err(Code::GroupSubscribedToTopic);
    assert_eq!(delete(&mut Rig::new()), Err(Code::GroupIdNotFound));

    let mut rig = Rig::with_members(&["a"]);
    for topic in ["t", "other"] {
        rig.commit("a", topic, 1, &committed(5, 0)).unwrap();
    }
    rig.write_all();
    assert_eq!(delete(&mut rig), Ok(vec![subscribed, Ok(())]));
    rig.fail_over();
    assert_eq!([rig.offset("t"), rig.offset("other")], [Some(5), None]);
    answer(rig.join(with_metadata(again("a"), &"garbage".into())));
    assert_eq!(delete(&mut rig), Ok(vec![subscribed, subscribed]));

    rig.leave("a", None).unwrap();
    answer(rig.join(Join { protocol_type: "connect".into(), ..first("b") }));
    assert_eq!(delete(&mut rig), Err(Code::NonEmptyGroup));
}

#[test]
fn a_session_counts_from_the_last_request_unless_the_coordinator_stalls() {
    for (check_ms, result) in [(100, Ok(())), (5000, Err(Code::NonEmptyGroup))] {
        let mut rig = Rig::with_members(&["a"]);
        rig.heartbeat("a").unwrap();
        rig.groups.expire_members(rig.now + Duration::from_millis(check_ms));
        let end = rig.now + Duration::from_secs(SESSION_SECONDS);
        assert_eq!(rig.groups.delete("g", end), result);
    }
}
