//! Consumer groups. They subscribe to the topic `t`.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic,
};
use kafka_protocol::messages::{
    DescribeGroupsRequest, LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest,
};
use kafka_protocol::protocol::Encodable;
use ringwood_testing::eventually;
use ringwood_testing::kafka::member::{LEADER_EPOCH, Member, SUBSCRIPTION, listed, result};
use ringwood_testing::kafka::text;

use crate::Broker;

#[test]
fn an_expired_member_can_neither_rejoin_nor_commit() {
    let broker = Broker::shared();
    let [mut old, mut new] = [(); 2].map(|()| Member::new(broker.connect(), "expired", None));
    old.session_ms = 1000;
    old.join().unwrap();
    eventually("the session ends", || {
        listed(&mut new.raw, &["empty"], &[]).contains(&"expired Empty classic".into())
    });
    new.join_and_sync("");
    assert_eq!(new.commit(9, "t", 500), Ok(()));
    assert_eq!(old.commit(9, "t", 11), Err(Code::UnknownMemberId));
    assert_eq!(old.join(), Err(Code::UnknownMemberId));
    assert_eq!((new.heartbeat(), new.offsets()), (Ok(()), vec!["t=500".into()]));
}

#[test]
fn every_version_commits_and_fetches_offsets() {
    let broker = Broker::shared();
    let mut tool = Member::new(broker.connect(), "g", None);
    let (group, topic) = (&b"\0\x01g"[..], &b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0"[..]);
    let (no_member, no_time, no_metadata) = (b"\xff\xff\xff\xff\0\0", &[0xff; 8], b"\0\0");
    let old_commits = [
        [group, topic, &0_i64.to_be_bytes(), no_metadata].concat(),
        [group, no_member, topic, &1_i64.to_be_bytes(), no_time, no_metadata].concat(),
    ];
    let selection =
        OffsetFetchRequestTopic::default().with_name(text("t")).with_partition_indexes(vec![0]);
    let fetch =
        OffsetFetchRequest::default().with_group_id(text("g")).with_topics(Some(vec![selection]));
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
        tool.raw.send_body::<OffsetFetchRequest>(version.min(7), &body);
        let response = tool.raw.receive::<OffsetFetchRequest>(fetch_version).unwrap();
        let fetched = &response.topics[0].partitions[0];
        assert_eq!(fetched.committed_offset, i64::from(version));
        assert_eq!(fetched.committed_leader_epoch == LEADER_EPOCH, version >= 6);
    }

    let groups = ["g", "none"]
        .map(|name| OffsetFetchRequestGroup::default().with_group_id(text(name)).with_topics(None));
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
    let broker = Broker::shared();
    let mut member = Member::new(broker.connect(), "tools", Some("a"));
    let mut tool = Member::new(broker.connect(), "tools", None);
    assert_eq!(tool.delete_offset("t"), Err(Code::GroupIdNotFound));
    member.join_and_sync("mine");
    member.commit(9, "t", 1).and(member.commit(9, "u", 2)).unwrap();
    let stable = listed(&mut tool.raw, &["STABLE"], &["Classic"]);
    assert!(stable.contains(&"tools Stable classic".into()), "{stable:?}");
    assert!(stable.iter().all(|it| it.ends_with(" Stable classic")));
    assert!(listed(&mut tool.raw, &[], &["Consumer"]).is_empty());

    let request = DescribeGroupsRequest::default()
        .with_groups(vec![text("tools"), text("none")])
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
    assert_eq!((tool.delete_offset("u"), tool.offsets()), (Ok(()), vec!["t=1".into()]));
    let leaving = ["b", "a"].map(|instance| {
        MemberIdentity::default()
            .with_group_instance_id(Some(text(instance)))
            .with_reason(Some(text("removed by a tool")))
    });
    let request =
        LeaveGroupRequest::default().with_group_id(text("tools")).with_members(leaving.into());
    let left = tool.raw.call(5, &request).members;
    let left = Vec::from_iter(left.iter().map(|it| result(it.error_code)));
    assert_eq!(left, [Err(Code::UnknownMemberId), Ok(())]);
    assert_eq!((tool.delete_offset("t"), tool.offsets()), (Ok(()), Vec::new()));
}
