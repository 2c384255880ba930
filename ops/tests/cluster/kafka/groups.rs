//! Consumer groups.

mod consumer;
mod edit;
mod failover;
mod losses;
mod monitors;
mod outdated;
mod restore;

use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::{DescribeGroupsRequest, LeaveGroupRequest, OffsetFetchRequest};
use ringwood_testing::kafka::member::{Member, coordinates, listed, result};
use ringwood_testing::kafka::{Raw, text};
use ringwood_testing::{Fleet, current, eventually, unused_address, wait_for};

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
pub(super) fn await_coordinator(brokers: &Brokers, wanted: impl Fn(&str) -> bool) -> String {
    let mut found = None;
    eventually("a wanted node coordinates", || {
        let mut names = brokers.fleet.running.keys();
        found = names.find(|name| wanted(name) && coordinates(&mut brokers.connect(name), "g"));
        found.is_some()
    });
    found.unwrap().clone()
}

#[test]
fn members_that_close_during_a_rebalance_do_not_hold_up_the_next() {
    let brokers = start(NO_DELAY);
    let [mut slow, mut old, mut new] =
        [(); 3].map(|()| Member::new(brokers.connect("n1"), "g", None));
    let (mut raw, request) = (brokers.connect("n1"), DescribeGroupsRequest::default());
    let request = request.with_groups(vec![text("g")]);
    let mut await_count = |count| {
        eventually("the group has its members", || {
            raw.call(5, &request).groups[0].members.len() == count
        })
    };
    // This version needs no second request.
    (old.join_version, new.join_version) = (3, 3);
    slow.join_and_sync("all");
    old.send_join();
    await_count(2);
    slow.join_and_sync("half");
    old.receive_join().unwrap();
    new.send_join();
    await_count(3);

    old.send_join();
    let leave = LeaveGroupRequest::default().with_group_id(text("g"));
    old.raw.send(1, &leave.with_member_id(old.id.clone()));
    drop((old, new));
    await_count(1);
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

    // Returns the coordinator. The role can move again at any time.
    let mut assert_whole = |brokers: &Brokers, is_wanted: &dyn Fn(&str) -> bool| {
        wait_for("one coordinator answers both members", || {
            let name = await_coordinator(brokers, is_wanted);
            (old.raw, new.raw) = (brokers.connect(&name), brokers.connect(&name));
            let answers = (old.heartbeat(), new.try_sync(&restarted, "ignored"));
            let errors = [answers.0.err(), answers.1.as_ref().err().copied()];
            if [Code::NotCoordinator, Code::CoordinatorLoadInProgress]
                .iter()
                .any(|it| errors.contains(&Some(*it)))
            {
                return None;
            }
            assert_eq!(answers, (Err(Code::FencedInstanceId), Ok("kept".into())));
            Some(name)
        })
    };
    brokers.fleet.change(&format!("member remove {first}"));
    let second = assert_whole(&brokers, &|name| name != first);
    brokers.fleet.kill(&first);

    // A drained node coordinates only while no other node has a listener.
    let others: Vec<String> =
        brokers.fleet.running.keys().filter(|it| **it != second).cloned().collect();
    brokers.fleet.change(&format!("node drain {second}"));
    assert_whole(&brokers, &|name| name != second);
    for name in &others {
        brokers.fleet.running.remove(name).unwrap().end();
        brokers.fleet.serve(name, "");
    }
    assert_whole(&brokers, &|name| name == second);
}

#[test]
fn one_user_cannot_take_all_the_memory_for_groups() {
    let (mut fleet, broker) = (Fleet::init(1, "--logs t-0"), unused_address());
    fleet.run("cert init");
    fleet.run(&format!("cert issue --node n1 --host {}", fleet.addresses["n1"]));
    let delay = "--kafka-initial-rebalance-delay 100s";
    fleet.serve("n1", &format!("--tls-cert certs/n1.crt --kafka {broker} {delay}"));
    fleet.tls = Some("admin".into());
    fleet.await_health();
    for user in ["alice", "bob"] {
        fleet.run(&format!("cert issue --user {user}"));
        fleet.run(&format!("user grant {user} read --topics t --groups {user}"));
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
