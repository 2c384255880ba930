//! Groups with `group.protocol=consumer`. The scenarios of `oracle` compare them with Kafka's.

use std::io::{BufReader, Write};
use std::process::Stdio;

use kafka_protocol::messages::{ShareGroupHeartbeatRequest, StreamsGroupHeartbeatRequest};
use ringwood_testing::http::{get_json, scrape};
use ringwood_testing::kafka::member::join;
use ringwood_testing::{Served, next_line};
use serde_json::json;

use super::*;
use crate::kafka::python::has_clients;

/// The clients check that no partition has two owners or is lost, and that each record is read.
fn migrate(strategy: &str, node_count: usize) {
    if !has_clients() {
        return;
    }
    let mut brokers = Brokers::start(node_count, NO_DELAY);
    brokers.fleet.run("topic create rolled --partitions 6");
    let mut python = brokers.python("migration");
    let python = python.arg(strategy).stdin(Stdio::piped());
    let mut clients = Served(python.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(clients.0.stdout.take().unwrap());
    for (stage, summary) in [
        ("classic0", "classic, members 1"),
        ("classic1", "classic, members 2"),
        ("consumer0", "consumer, members 2 (1 classic)"),
        ("consumer1", "consumer, members 2"),
        ("back0", "consumer, members 2 (1 classic)"),
        ("back1", "classic, members 2"),
    ] {
        assert_eq!(next_line(&mut lines), stage);
        eventually(summary, || {
            let shown = brokers.fleet.run("consumer describe rolling");
            shown.ends_with(&format!("state Stable, protocol {summary}\n"))
                && shown.matches("127.0.0.1\n").count() == 6
        });
        if stage == "consumer0" && node_count > 1 {
            let victim = await_coordinator(&brokers, |_| true);
            brokers.fleet.kill(&victim);
            brokers.serve(&victim);
        }
        writeln!(clients.0.stdin.as_mut().unwrap()).unwrap();
    }
    assert!(clients.0.wait().unwrap().success());
}

#[test]
fn cooperative_consumers_migrate_and_return_while_the_coordinator_fails() {
    migrate("cooperative-sticky", 3);
}

#[test]
fn eager_consumers_migrate_and_return() {
    migrate("range", 1);
}

#[test]
fn tools_and_metrics_show_a_member_until_its_session_ends() {
    let http = unused_address();
    let mut brokers = start(&format!("--http {http} --http-records local"));
    let raw = &mut Member::new(brokers.connect("n1"), "g", None).raw;
    let joined = raw.call(1, &join("m"));
    assert_eq!(joined.assignment.unwrap().topic_partitions[0].partitions, [0]);
    let group = brokers.fleet.json("consumer describe g");
    let client = &group["clients"][0];
    assert_eq!(
        json!([
            group["state"],
            group["protocol"],
            group["partitions"][0]["member"],
            client["host"]
        ]),
        json!(["Stable", "consumer", "m", "127.0.0.1"])
    );
    assert!(brokers.fleet.run("consumer list").contains("Stable  consumer"));
    brokers.fleet.fails(5, "consumer delete g --yes", "member");

    let raw = &mut Member::new(brokers.connect("n1"), "g", None).raw;
    assert_eq!(raw.call(1, &join("n")).error_code, 0);
    let fenced = raw.call(1, &join("m").with_member_epoch(9));
    assert_eq!(result(fenced.error_code), Err(Code::FencedMemberEpoch));
    raw.call(1, &ShareGroupHeartbeatRequest::default());
    raw.call(0, &StreamsGroupHeartbeatRequest::default());
    for api in ["ShareGroupHeartbeat", "StreamsGroupHeartbeat"] {
        let series = format!("kafka_requests_total{{api=\"{api}\"}}");
        eventually(api, || scrape(&http).get(&series) == Some(&1.0));
    }
    let metrics = scrape(&http);
    let count = |it| metrics[&format!("kafka_group_heartbeats_total{{result=\"{it}\"}}")];
    assert_eq!(["ok", "fenced", "refused"].map(count), [2.0, 1.0, 2.0]);
    eventually("a group is rebalancing", || {
        scrape(&http).get("consumer_groups_rebalancing") == Some(&1.0)
    });
    let page = get_json(&http, "/api/group?name=g");
    assert_eq!(page["state"], "Reconciling");
    assert_eq!(page["partitions"]["rows"][0]["host"], "127.0.0.1");

    brokers.serve_args = "--kafka-session-timeout 1s".into();
    brokers.restart_all();
    brokers.fleet.await_health();
    await_coordinator(&brokers, |_| true);
    for member in ["m", "n"] {
        assert_eq!(brokers.connect("n1").call(1, &join(member)).error_code, 0);
    }
    eventually("the sessions end", || {
        brokers.fleet.json("consumer describe g")["state"] == "Empty"
    });
}

#[test]
fn refusals_of_other_group_protocols_are_logged() {
    let mut fleet = Fleet::init(1, "--logs t-0 --shards 1");
    let broker = unused_address();
    let log = fleet.dir("server.log");
    ringwood_testing::skip_journal_fill(&fleet.dir("n1"));
    let mut serve = fleet.command(&format!("serve n1 --spin never --kafka {broker}"));
    let serve = serve.stdout(Stdio::null()).stderr(std::fs::File::create(&log).unwrap());
    fleet.running.insert("n1".into(), Served(serve.spawn().unwrap()));
    fleet.await_health();
    let mut raw = Raw::connect(&broker);
    let share = raw.call(1, &ShareGroupHeartbeatRequest::default());
    let streams = raw.call(0, &StreamsGroupHeartbeatRequest::default());
    for code in [share.error_code, streams.error_code] {
        assert_eq!(result(code), Err(Code::UnsupportedVersion));
    }
    for cause in ["no share groups", "no streams groups"] {
        eventually(cause, || std::fs::read_to_string(&log).unwrap().contains(cause));
    }
}
