//! Consumer groups.

mod consumer;
mod edit;
mod failover;
mod monitors;
mod restore;

use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic,
};
use kafka_protocol::messages::{
    DescribeGroupsRequest, LeaveGroupRequest, ListGroupsRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use kafka_protocol::protocol::Encodable;
use ringwood_testing::kafka::member::{LEADER_EPOCH, Member, SUBSCRIPTION, coordinates, result};
use ringwood_testing::kafka::{Raw, text};
use ringwood_testing::{Fleet, Nodes, current, eventually, tempdir, unused_address};

use super::Brokers;

const NO_DELAY: &str = "--kafka-initial-rebalance-delay 0";

/// One node with the topics `t` and `u`.
fn start(serve_args: &str) -> Brokers {
    let brokers = Brokers::start(1, serve_args);
    brokers.fleet.run("log create t-0,u-0");
    brokers
}

/// Waits until one of the running nodes coordinates the groups and is `wanted`.
#[track_caller]
fn await_coordinator(brokers: &Brokers, wanted: impl Fn(&str) -> bool) -> String {
    let mut found = None;
    eventually("a wanted node coordinates", || {
        let mut names = brokers.fleet.running.keys();
        found = names.find(|name| wanted(name) && coordinates(&mut brokers.connect(name), "g"));
        found.is_some()
    });
    found.unwrap().clone()
}

fn listed(raw: &mut Raw, states: &[&str], types: &[&str]) -> Vec<String> {
    let request = ListGroupsRequest::default()
        .with_states_filter(states.iter().map(|it| text(it)).collect())
        .with_types_filter(types.iter().map(|it| text(it)).collect());
    let groups = raw.call(5, &request).groups.into_iter();
    (groups.map(|it| format!("{} {} {}", it.group_id.0, it.group_state, it.group_type))).collect()
}

#[test]
fn an_expired_member_can_neither_rejoin_nor_commit() {
    let brokers = start(NO_DELAY);
    let [mut old, mut new] = [(); 2].map(|()| Member::new(brokers.connect("n1"), "g", None));
    old.session_ms = 1000;
    old.join().unwrap();
    eventually("the session ends", || {
        listed(&mut new.raw, &["empty"], &[]).len() == 1
    });
    new.join_and_sync("");
    assert_eq!(new.commit(9, "t", 500), Ok(()));
    assert_eq!(old.commit(9, "t", 11), Err(Code::UnknownMemberId));
    assert_eq!(old.join(), Err(Code::UnknownMemberId));
    assert_eq!(
        (new.heartbeat(), new.offsets()),
        (Ok(()), vec!["t=500".into()])
    );
}

#[test]
fn members_that_start_together_need_one_rebalance() {
    let brokers = start("");
    let mut members = ["a", "b"].map(|it| Member::new(brokers.connect("n1"), "g", Some(it)));
    members.iter_mut().for_each(Member::send_join);
    for member in &mut members {
        assert_eq!(member.receive_join().unwrap().generation_id, 1);
    }
}

#[test]
fn every_version_commits_and_fetches_offsets() {
    let brokers = start(NO_DELAY);
    let mut tool = Member::new(brokers.connect("n1"), "g", None);
    let (group, topic) = (&b"\0\x01g"[..], &b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0"[..]);
    let (no_member, no_time, no_metadata) = (b"\xff\xff\xff\xff\0\0", &[0xff; 8], b"\0\0");
    let old_commits = [
        [group, topic, &0_i64.to_be_bytes(), no_metadata].concat(),
        [
            group,
            no_member,
            topic,
            &1_i64.to_be_bytes(),
            no_time,
            no_metadata,
        ]
        .concat(),
    ];
    let selection = OffsetFetchRequestTopic::default()
        .with_name(text("t"))
        .with_partition_indexes(vec![0]);
    let fetch = OffsetFetchRequest::default()
        .with_group_id(text("g"))
        .with_topics(Some(vec![selection]));
    for version in 0..=9 {
        if let Some(body) = old_commits.get(version as usize) {
            tool.raw.send_body::<OffsetCommitRequest>(version, body);
            let response = tool.raw.receive::<OffsetCommitRequest>(2).unwrap();
            result(response.topics[0].partitions[0].error_code).unwrap();
        } else {
            tool.commit(version, "t", version.into()).unwrap();
        }
        let (mut body, fetch_version) = (Vec::new(), version.clamp(1, 7));
        fetch.encode(&mut body, fetch_version).unwrap();
        tool.raw
            .send_body::<OffsetFetchRequest>(version.min(7), &body);
        let response = tool
            .raw
            .receive::<OffsetFetchRequest>(fetch_version)
            .unwrap();
        let fetched = &response.topics[0].partitions[0];
        assert_eq!(fetched.committed_offset, i64::from(version));
        assert_eq!(fetched.committed_leader_epoch == LEADER_EPOCH, version >= 6);
    }

    let groups = ["g", "none"].map(|name| {
        OffsetFetchRequestGroup::default()
            .with_group_id(text(name))
            .with_topics(None)
    });
    for version in [8, 9] {
        let request = OffsetFetchRequest::default().with_groups(groups.to_vec());
        let groups = tool.raw.call(version, &request).groups;
        assert_eq!(groups[0].topics[0].partitions[0].committed_offset, 9);
        assert!(groups[1].error_code == 0 && groups[1].topics.is_empty());
    }
    (tool.group, tool.generation) = ("none", 1);
    assert_eq!(tool.commit(8, "t", 0), Err(Code::IllegalGeneration));
    assert_eq!(tool.commit(9, "t", 0), Err(Code::GroupIdNotFound));
}

#[test]
fn tools_list_describe_and_empty_a_group_and_delete_its_offsets() {
    let brokers = start(NO_DELAY);
    let mut member = Member::new(brokers.connect("n1"), "g", Some("a"));
    let mut tool = Member::new(brokers.connect("n1"), "g", None);
    assert_eq!(tool.delete_offset("t"), Err(Code::GroupIdNotFound));
    member.join_and_sync("mine");
    member
        .commit(9, "t", 1)
        .and(member.commit(9, "u", 2))
        .unwrap();
    assert_eq!(
        listed(&mut tool.raw, &["STABLE"], &["Classic"]),
        ["g Stable classic"]
    );
    assert!(listed(&mut tool.raw, &[], &["Consumer"]).is_empty());

    let request = DescribeGroupsRequest::default()
        .with_groups(vec![text("g"), text("none")])
        .with_include_authorized_operations(true);
    for (version, missing) in [(5, Ok(())), (6, Err(Code::GroupIdNotFound))] {
        let groups = tool.raw.call(version, &request).groups;
        let described = &groups[0].members[0];
        assert!(described.member_metadata == SUBSCRIPTION && described.member_assignment == "mine");
        assert_eq!(groups[0].authorized_operations, 0b1101_0100_1000);
        assert_eq!(result(groups[1].error_code), missing);
    }

    assert_eq!(tool.delete_offset("t"), Err(Code::GroupSubscribedToTopic));
    assert_eq!(tool.delete_offset("v"), Err(Code::UnknownTopicOrPartition));
    assert_eq!(
        (tool.delete_offset("u"), tool.offsets()),
        (Ok(()), vec!["t=1".into()])
    );
    let leaving = ["b", "a"].map(|instance| {
        MemberIdentity::default()
            .with_group_instance_id(Some(text(instance)))
            .with_reason(Some(text("removed by a tool")))
    });
    let request = LeaveGroupRequest::default()
        .with_group_id(text("g"))
        .with_members(leaving.into());
    let left = tool.raw.call(5, &request).members;
    let left = Vec::from_iter(left.iter().map(|it| result(it.error_code)));
    assert_eq!(left, [Err(Code::UnknownMemberId), Ok(())]);
    assert_eq!(
        (tool.delete_offset("t"), tool.offsets()),
        (Ok(()), Vec::new())
    );
}

#[test]
fn offsets_expire_once_a_group_has_no_members() {
    let mut brokers = start(&format!("{NO_DELAY} --kafka-offset-retention 1s"));
    let mut member = Member::new(brokers.connect("n1"), "active", None);
    member.join_and_sync("");
    member.commit(9, "t", 1).unwrap();
    let mut tool = Member::new(brokers.connect("n1"), "idle", None);
    tool.commit(9, "t", 1).unwrap();
    eventually("the offsets expire", || tool.offsets().is_empty());
    brokers.restart_all();
    member.raw = Member::new(brokers.connect("n1"), "g", None).raw;
    assert_eq!(listed(&mut member.raw, &[], &[]), ["active Stable classic"]);
    assert_eq!(member.offsets(), ["t=1"]);
}

#[test]
fn a_large_group_continues_when_its_coordinator_is_drained_or_removed() {
    let mut brokers = Brokers::start(4, NO_DELAY);
    brokers.fleet.change("log alter a --replicas 3");
    let first = await_coordinator(&brokers, |_| true);
    let [mut old, mut new] = [(); 2].map(|()| {
        let mut member = Member::new(brokers.connect(&first), "g", Some("a"));
        // Its JSON exceeds a record.
        member.subscription = vec![200; 400_000].into();
        member
    });
    old.join_and_sync("kept");
    let restarted = new.join().unwrap();
    assert!(restarted.generation_id == 1 && restarted.skip_assignment);

    let mut assert_whole = |brokers: &Brokers, name: &str| {
        (old.raw, new.raw) = (brokers.connect(name), brokers.connect(name));
        assert_eq!(old.heartbeat(), Err(Code::FencedInstanceId));
        assert_eq!(new.sync(&restarted, "ignored"), "kept");
    };
    brokers.fleet.change(&format!("member remove {first}"));
    let second = await_coordinator(&brokers, |name| name != first);
    assert_whole(&brokers, &second);
    brokers.fleet.kill(&first);

    // A drained node coordinates only while no other node has a listener.
    let others: Vec<String> = brokers
        .fleet
        .running
        .keys()
        .filter(|it| **it != second)
        .cloned()
        .collect();
    brokers.fleet.change(&format!("node drain {second}"));
    assert_whole(
        &brokers,
        &await_coordinator(&brokers, |name| name != second),
    );
    for name in &others {
        brokers.fleet.running.remove(name).unwrap().end();
        brokers.fleet.serve(name, "");
    }
    await_coordinator(&brokers, |name| name == second);
    assert_whole(&brokers, &second);
}

#[test]
fn one_user_cannot_take_all_the_memory_for_groups() {
    let (mut fleet, broker) = (Fleet::init(1, "--logs t-0"), unused_address());
    fleet.run("cert init");
    fleet.run(&format!(
        "cert issue --node n1 --host {}",
        fleet.addresses["n1"]
    ));
    let delay = "--kafka-initial-rebalance-delay 100s";
    fleet.serve(
        "n1",
        &format!("--tls-cert certs/n1.crt --kafka {broker} {delay}"),
    );
    fleet.tls = Some("admin".into());
    fleet.await_health();
    for user in ["alice", "bob"] {
        fleet.run(&format!("cert issue --user {user}"));
        fleet.run(&format!(
            "user grant {user} read --topics t --groups {user}"
        ));
    }
    let subscription = Bytes::from(vec![0; 1 << 20]);
    let connect = |user| {
        let raw = Raw::connect_as(&broker, &fleet.dir("certs"), user);
        let mut member = Member::new(raw, user, None);
        member.subscription = subscription.clone();
        member
    };
    // Each joins, and then waits for the first rebalance.
    let mut waiting = Vec::new();
    let refusal = loop {
        let mut member = connect("alice");
        member.send_join();
        match member.receive_join() {
            Err(Code::MemberIdRequired) if waiting.len() < 96 => member.send_join(),
            result => break result,
        }
        waiting.push(member);
    };
    assert!(refusal == Err(Code::GroupMaxSizeReached) && waiting.len() > 64);
    let mut other = connect("bob");
    assert_eq!(other.commit(9, "t", 1), Ok(()));
    other.send_join();
    assert_eq!(other.receive_join(), Err(Code::MemberIdRequired));
}

#[test]
fn this_release_and_the_previous_one_take_over_each_others_groups() {
    let Some(released) = crate::compat::release("0.1.1") else {
        return;
    };
    let (home, broker) = (tempdir(), unused_address());
    let nodes = Nodes::init(&released, home.path(), 1, "--logs t-0,u-0");
    let serve = |binary| {
        let served = nodes.serve(binary, 0, &format!("--spin never --kafka {broker}"));
        nodes.await_health(binary);
        (served, Member::new(Raw::connect(&broker), "g", Some("a")))
    };
    let (served, mut old) = serve(&released);
    old.join_version = 7;
    old.join_and_sync("kept");
    old.commit(8, "t", 1).and(old.commit(8, "u", 2)).unwrap();
    served.end();

    let (served, mut new) = serve(current());
    assert_eq!(new.offsets(), ["t=1", "u=2"]);
    assert_eq!(new.join_and_sync("ignored"), "kept");
    new.commit(9, "t", 3).and(new.delete_offset("u")).unwrap();
    served.end();

    let (_served, tool) = serve(&released);
    (old.raw, new.raw) = (Raw::connect(&broker), tool.raw);
    assert_eq!(
        (new.heartbeat(), new.offsets()),
        (Ok(()), vec!["t=3".into()])
    );
    assert_eq!(old.heartbeat(), Err(Code::FencedInstanceId));
}
