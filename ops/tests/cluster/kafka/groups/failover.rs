//! Which listener coordinates, and what happens when that changes.

use std::collections::BTreeMap;

use kafka_protocol::messages::{FindCoordinatorRequest, HeartbeatRequest};
use ringwood_testing::http::scrape;
use rustix::process::Signal;

use super::*;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

fn leader(brokers: &Brokers) -> String {
    let mut leader = None;
    eventually("the log of groups has a leader", || {
        let log = brokers.fleet.json("log describe __kafka_groups");
        leader = log["leader"].as_str().map(String::from);
        leader.is_some()
    });
    leader.unwrap()
}

fn other_than(name: &str) -> &'static str {
    NAMES.into_iter().find(|it| *it != name).unwrap()
}

/// Three nodes that are not started, with the topic `t`.
fn init(binary: &str) -> Brokers {
    Brokers {
        fleet: Fleet::init_with(binary, 3, "--logs t-0"),
        addresses: BTreeMap::new(),
        serve_args: NO_DELAY.into(),
    }
}

#[test]
fn the_coordinator_follows_the_leader_of_its_log_and_has_read_the_groups_before() {
    let (mut brokers, mut http) = (init(current()), BTreeMap::new());
    for name in NAMES {
        let address = http.entry(name.to_owned()).or_insert_with(unused_address);
        brokers.serve_args = format!("{NO_DELAY} --http {address}");
        brokers.serve(name);
    }
    let metric = |name: &str, series: &str| scrape(&http[name])[&format!("kafka_{series}")];
    let read = |name: &str, phase| {
        let series = format!("coordinator_read_bytes_total{{phase=\"{phase}\"}}");
        metric(name, &series)
    };
    let first = await_coordinator(&brokers, |_| true);
    assert_eq!(first, leader(&brokers));
    let mut member = Member::new(brokers.connect(&first), "g", None);
    member.subscription = vec![0; 100_000].into();
    member.join_and_sync("kept");
    member.commit(9, "t", 1).unwrap();

    let second = other_than(&first);
    let transfer = format!("leader transfer __kafka_groups {second} --yes");
    eventually("both successors are ready", || {
        NAMES.iter().all(|it| **it == first || read(it, "standby") > 400_000.0)
    });
    brokers.fleet.run(&transfer);
    await_coordinator(&brokers, |name| name == second);
    assert_eq!(member.heartbeat(), Err(Code::NotCoordinator));
    assert!(read(second, "takeover") < 100_000.0);
    let roles = [&first, second].map(|it| metric(it, "coordinator"));
    assert_eq!(roles, [0.0, 1.0]);

    // Balancing moves the other log.
    brokers.fleet.run(&format!("leader transfer t-0 {second} --yes"));
    brokers.fleet.change("leader balance");
    assert_eq!(leader(&brokers), second);

    member.raw = brokers.connect(second);
    member.commit(9, "t", 2).unwrap();
    brokers.fleet.kill(second);
    let third = await_coordinator(&brokers, |_| true);
    assert_eq!(third, leader(&brokers));
    let found = brokers.connect(&first).call(3, &FindCoordinatorRequest::default());
    let address = format!("{}:{}", found.host, found.port);
    assert_eq!(address, brokers.addresses[&third]);
    member.raw = brokers.connect(&third);
    assert_eq!((member.heartbeat(), member.offsets()), (Ok(()), vec!["t=2".into()]));
}

#[test]
fn a_replaced_coordinator_that_is_still_alive_gives_no_stale_answer() {
    let mut brokers = init(current());
    NAMES.iter().for_each(|name| brokers.serve(name));
    let old = await_coordinator(&brokers, |_| true);
    let mut member = Member::new(brokers.connect(&old), "g", None);
    member.join_and_sync("");
    member.commit(9, "t", 1).unwrap();
    let mut stale = [(); 3].map(|()| Member::new(brokers.connect(&old), "g", None).raw);

    brokers.fleet.signal(&old, Signal::STOP);
    member.raw = brokers.connect(&await_coordinator(&brokers, |name| name != old));
    member.commit(9, "t", 2).unwrap();
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(text("g"))
        .with_member_id(member.id.clone())
        .with_generation_id(member.generation);
    member.subscription = "changed".into();
    member.join_and_sync("");
    let fetch = OffsetFetchRequest::default().with_group_id(text("g"));
    stale[0].send(7, &fetch.with_topics(None));
    stale[1].send(4, &heartbeat);
    let describe = DescribeGroupsRequest::default().with_groups(vec![text("g")]);
    stale[2].send(5, &describe);
    brokers.fleet.signal(&old, Signal::CONT);

    let fetched = stale[0].receive::<OffsetFetchRequest>(7).unwrap();
    let heard = stale[1].receive::<HeartbeatRequest>(4).unwrap();
    let described = stale[2].receive::<DescribeGroupsRequest>(5).unwrap();
    let codes = [fetched.error_code, heard.error_code, described.groups[0].error_code];
    assert_eq!(codes.map(result), [Err(Code::NotCoordinator); 3]);
}
