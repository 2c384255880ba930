//! A node with a wrong wall clock is reported, and deletes nothing early.

use std::path::PathBuf;
use std::process::Command;

use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, record};
use ringwood_testing::{
    Fleet, eventually, feed, skip_journal_fill, start, stderr, succeed, unused_address,
};

pub(crate) const TIERED: &str = "--tier --local-retain-for 0s";

pub(crate) fn lead(fleet: &Fleet, logs: &[&str]) {
    for log in logs {
        eventually("n3 leads", || fleet.succeeds(&format!("leader transfer {log} n3 --yes")));
    }
}

pub(crate) fn await_expiry(fleet: &Fleet) {
    fleet.feed("append brief", "record\n");
    fleet.await_records("brief", "");
}

/// A library that sets a process's clock back by as many days as the file `days-behind` has bytes, and forward by as
/// many years as `years-ahead` has.
pub(crate) fn build_clock(fleet: &Fleet) -> PathBuf {
    let library = fleet.dir("clocks.so");
    let flags = ["-std=gnu23", "-shared", "-fPIC", "-xc", "-", "-o"];
    succeed(Command::new("cc").args(flags).arg(&library), include_str!("clocks.c"));
    library
}

/// Starts a node with that clock.
pub(crate) fn start_with_own_clock(fleet: &mut Fleet, name: &str, args: &str) {
    let library = build_clock(fleet);
    skip_journal_fill(&fleet.dir(name));
    let mut serve = fleet.command(&format!("serve {name} --spin never --no-balance {args}"));
    fleet.running.insert(name.into(), start(serve.env("LD_PRELOAD", library)));
}

/// The same, and waits until the cluster is healthy.
pub(crate) fn serve_with_own_clock(fleet: &mut Fleet, name: &str, args: &str) {
    start_with_own_clock(fleet, name, args);
    fleet.await_health();
}

#[test]
fn a_leader_whose_clock_is_outside_the_certificates_validity_keeps_serving() {
    let mut fleet = crate::security::secure_fleet(3, "--logs first", "--no-balance");
    fleet.kill("n3");
    serve_with_own_clock(&mut fleet, "n3", "--tls-cert certs/n3.crt");
    lead(&fleet, &["first"]);
    std::fs::write(fleet.dir("days-behind"), [0; 60]).unwrap();
    eventually("status names the cause", || {
        String::from_utf8_lossy(&feed(&mut fleet.command("status"), b"").stdout)
            .contains("60 days behind")
    });
    fleet.feed("append first", "1\n");
    assert_eq!(fleet.run("read first"), "1\n");
    // Kafka's epochs follow the dates of catalog entries.
    let at_n3 = format!("--endpoints {}", fleet.addresses["n3"]);
    fleet.change(&format!("cluster set --heal-after 7h {at_n3}"));
    let day_ago = ringwood_net::clock::date().0 - 86_400;
    fleet.await_overview("the entry has the peers' date", |it| {
        it.operations.iter().map(|it| it.started_at).min() > Some(day_ago)
    });

    // Once n2's report has expired, n1 has only the clock of n3 to compare with.
    fleet.kill("n2");
    eventually("n1 raises the alarm too", || {
        let mut status = fleet.command("status");
        String::from_utf8_lossy(&feed(&mut status, b"").stdout).contains("60 days ahead")
    });
    crate::security::serve(&mut fleet, "n2", "--tls-cert certs/n2.crt --no-balance");
    fleet.kill("n1");
    fleet.feed("append first", "2\n");
    assert_eq!(fleet.run("read first"), "1\n2\n");
}

#[test]
fn a_node_that_was_outvoted_by_wrong_clocks_admits_its_peers_once_those_are_corrected() {
    let mut fleet = crate::security::secure_fleet(3, "--logs first", "");
    let restart_two = |fleet: &mut Fleet| {
        for name in ["n2", "n3"] {
            fleet.kill(name);
        }
        std::fs::write(fleet.dir("years-ahead"), []).unwrap();
        for name in ["n2", "n3"] {
            start_with_own_clock(fleet, name, &format!("--tls-cert certs/{name}.crt"));
        }
        fleet.await_health();
    };
    restart_two(&mut fleet);
    std::fs::write(fleet.dir("years-ahead"), [0; 20]).unwrap();
    let at_n1 = format!("log list --timeout 2s --endpoints {}", fleet.addresses["n1"]);
    eventually("n1 takes every certificate for expired", || !fleet.succeeds(&at_n1));

    restart_two(&mut fleet);
    fleet.feed(&format!("append first --endpoints {}", fleet.addresses["n1"]), "1\n");
}

#[test]
fn the_only_peers_clock_locks_no_user_out_of_a_node_whose_clock_it_had_confirmed() {
    let mut fleet = crate::security::secure_fleet(2, "--logs first", "");
    fleet.kill("n2");
    serve_with_own_clock(&mut fleet, "n2", "--tls-cert certs/n2.crt");
    std::fs::write(fleet.dir("years-ahead"), [0; 20]).unwrap();
    let status = format!("status --timeout 2s --endpoints {}", fleet.addresses["n1"]);
    eventually("n1 admits a user, and reports the difference", || {
        let output = feed(&mut fleet.command(&status), b"");
        String::from_utf8_lossy(&output.stdout).contains("days behind")
    });
}

/// Certificates are checked against the same date.
#[test]
fn a_joining_node_whose_clock_is_behind_uses_the_date_of_the_members() {
    let mut fleet = Fleet::init(2, "--logs first");
    fleet.serve("n1", "");
    fleet.serve("n2", "");
    fleet.await_health();
    fleet.register("n3", "");
    std::fs::write(fleet.dir("days-behind"), [0; 60]).unwrap();
    start_with_own_clock(&mut fleet, "n3", "");
    let (day_ago, at_n3) = (ringwood_net::clock::date().0 - 86_400, &fleet.addresses["n3"]);
    let change = |count: u64| {
        fleet.change(&format!("cluster set --heal-after {count}h --endpoints {at_n3}"));
    };
    change(1);
    fleet.await_overview("its latest entry has the members' date", |it| {
        let latest = it.operations.iter().max_by_key(|it| it.id).unwrap();
        change(latest.id + 1);
        latest.started_at > day_ago
    });
}

#[test]
fn a_leader_whose_clock_was_behind_keeps_records_tombstones_and_objects() {
    let (mut fleet, http) = (Fleet::init(3, "--logs first"), unused_address());
    fleet.serve("n1", "--no-balance");
    fleet.serve("n2", "--no-balance");
    serve_with_own_clock(&mut fleet, "n3", &format!("--http {http}"));
    std::fs::create_dir(fleet.dir("archive")).unwrap();
    fleet.set_archive(fleet.dir("archive").display());
    fleet.change("log create brief --retain-for 1s");
    fleet.change("log create plain --retain-for 7d");
    fleet.change(&format!("log create tiered --retain-for 7d {TIERED}"));
    fleet.change("log create keyed --retain-for 7d --compact --max-compaction-lag 1ms");
    lead(&fleet, &["brief", "plain", "tiered", "keyed"]);

    let set_back = |days| std::fs::write(fleet.dir("days-behind"), vec![0; days]).unwrap();
    set_back(60);
    fleet.await_alarm("60 days behind");
    let keyed =
        [r#"{"key":"a","text":"1"}"#, r#"{"key":"a","null":true}"#, r#"{"key":"b","text":"2"}"#];
    fleet.feed("append keyed --input json", &keyed.join("\n"));
    fleet.feed("append tiered", "1\n");
    fleet.feed("append plain", "1\n");
    for args in ["status", "status -o json"] {
        let output = feed(&mut fleet.command(args), b"");
        assert!(String::from_utf8_lossy(&output.stdout).contains("60 days behind"));
    }
    eventually("the metric shows it", || scrape(&http)["clock_offset_seconds"] < -59.0 * 86_400.0);
    fleet.await_eviction("tiered");
    fleet.await_read("keyed", "it is compacted", |it| it.len() == 2);
    // The jump starts a segment, which dates the first record.
    set_back(30);
    fleet.feed("append plain", "2\n");
    await_expiry(&fleet);
    set_back(0);
    fleet.await_health();
    await_expiry(&fleet);
    let count = |log| fleet.run(&format!("read {log} -o json")).lines().count();
    assert_eq!(["plain", "tiered", "keyed"].map(count), [2, 1, 2]);
}

/// The second shard shares no log with another node, and so hears no clock itself.
#[test]
fn a_sole_replica_whose_clock_was_behind_keeps_its_records_and_stamps_the_agreed_time() {
    let (mut fleet, broker) = (Fleet::init(3, "--logs first --shards 2"), unused_address());
    fleet.serve("n1", "--no-balance");
    fleet.serve("n2", "--no-balance");
    serve_with_own_clock(&mut fleet, "n3", &format!("--kafka {broker}"));
    std::fs::create_dir(fleet.dir("archive")).unwrap();
    fleet.set_archive(fleet.dir("archive").display());
    // They are spread over the shards of all nodes.
    let logs = |kind: &str| [0, 1, 2, 3, 4, 5].map(|number| format!("{kind}{number}"));
    for (kind, limits) in [
        ("brief", "1s"),
        ("plain", "7d"),
        ("tiered", &format!("7d {TIERED}")),
        ("keyed", "7d --compact --max-compaction-lag 1ms"),
    ] {
        let names = logs(kind).join(" ");
        fleet.change(&format!("log create {names} --replicas 1 --retain-for {limits}"));
    }
    let append = |kind, args, input: &str| {
        logs(kind).iter().for_each(|log| _ = fleet.feed(&format!("append {log} {args}"), input));
    };
    let await_expiry = || {
        append("brief", "", "1\n");
        logs("brief").iter().for_each(|log| fleet.await_records(log, ""));
    };
    let set_back = |days| std::fs::write(fleet.dir("days-behind"), vec![0; days]).unwrap();
    set_back(60);
    fleet.await_alarm("60 days behind");
    await_expiry();

    let keyed =
        [r#"{"key":"a","text":"1"}"#, r#"{"key":"a","null":true}"#, r#"{"key":"b","text":"2"}"#];
    append("keyed", "--input json", &keyed.join("\n"));
    append("tiered", "", "1\n");
    append("plain", "", "1\n");
    logs("tiered").iter().for_each(|log| fleet.await_eviction(log));
    let mut raw = Raw::connect(&broker);
    raw.create("stamped", 1, 1, &[("message.timestamp.type", "LogAppendTime")]);
    let stamp = raw.produce("stamped", 0, record("x")).log_append_time_ms / 1000;
    let is_stamp_right = ringwood_net::clock::date().0.abs_diff(stamp as u64) < 3_600;

    // The jump starts a segment, which dates the first record.
    set_back(30);
    append("plain", "", "2\n");
    await_expiry();
    set_back(0);
    fleet.await_health();
    for log in logs("keyed") {
        fleet.await_read(&log, "it is compacted", |it| it.len() <= 2);
    }
    await_expiry();
    let count = |log| fleet.run(&format!("read {log} -o json")).lines().count();
    let counts = ["plain", "tiered", "keyed"].map(|kind| logs(kind).map(count));
    assert_eq!((counts, is_stamp_right), ([[2; 6], [1; 6], [2; 6]], true));
}

/// n2 cannot tell whose clock is wrong.
#[test]
fn a_sole_replica_that_starts_with_a_clock_behind_its_only_peer_keeps_its_objects() {
    let mut fleet = Fleet::init(2, "--logs first");
    fleet.serve("n1", "");
    fleet.serve("n2", "");
    fleet.await_health();
    std::fs::create_dir(fleet.dir("archive")).unwrap();
    fleet.set_archive(fleet.dir("archive").display());
    fleet.change(&format!("log create a b --replicas 1 --retain-for 7d {TIERED}"));
    fleet.change(&format!("log create c d --replicas 1 --retain-for 1s {TIERED}"));
    fleet.kill("n2");
    std::fs::write(fleet.dir("days-behind"), [0; 60]).unwrap();
    start_with_own_clock(&mut fleet, "n2", "");
    fleet.await_alarm("60 days behind");
    for log in ["a", "b"] {
        fleet.feed(&format!("append {log}"), "1\n");
        fleet.await_eviction(log);
    }
    std::fs::write(fleet.dir("days-behind"), []).unwrap();
    fleet.await_health();
    for log in ["c", "d"] {
        fleet.feed(&format!("append {log}"), "1\n");
        fleet.await_records(log, "");
    }
    assert_eq!(["a", "b"].map(|log| fleet.run(&format!("read {log}"))), ["1\n"; 2]);
}

/// Starts `count` nodes whose clocks are 60 days behind, and archives a record in as many logs with one replica.
fn fleet_with_archived_records(count: usize, founder_count: usize) -> (Fleet, Vec<String>) {
    let mut fleet = Fleet::init(founder_count, "--logs first");
    std::fs::write(fleet.dir("days-behind"), [0; 60]).unwrap();
    for number in 1..=founder_count {
        start_with_own_clock(&mut fleet, &format!("n{number}"), "");
    }
    fleet.await_health();
    for number in founder_count + 1..=count {
        fleet.register(&format!("n{number}"), "");
        serve_with_own_clock(&mut fleet, &format!("n{number}"), "");
    }
    std::fs::create_dir(fleet.dir("archive")).unwrap();
    fleet.set_archive(fleet.dir("archive").display());
    let logs = Vec::from_iter((0..count).map(|number| format!("tiered{number}")));
    fleet.change(&format!("log create {} --replicas 1 --retain-for 7d {TIERED}", logs.join(" ")));
    archive_record(&fleet, &logs);
    (fleet, logs)
}

fn archive_record(fleet: &Fleet, logs: &[String]) {
    for log in logs {
        fleet.feed(&format!("append {log}"), "1\n");
        fleet.await_eviction(log);
    }
}

/// A step of the archiver uploads and then expires, so the second upload shows that a whole step has run.
fn assert_first_record_stays(fleet: &Fleet, logs: &[String]) {
    archive_record(fleet, logs);
    archive_record(fleet, logs);
    for log in logs {
        assert_eq!(fleet.run(&format!("read {log}")), "1\n1\n1\n", "{log}");
    }
}

/// n1 is the catalog's only voter, and shares no log with n2.
#[test]
fn the_catalogs_only_voter_asks_another_member_for_the_time_before_it_expires_objects() {
    let (mut fleet, logs) = fleet_with_archived_records(2, 1);
    fleet.kill("n1");
    fleet.serve("n1", "--no-balance");
    assert_first_record_stays(&fleet, &logs);
    fleet.await_alarm("60 days ahead");
}

#[test]
fn a_node_that_starts_alone_with_a_clock_ahead_expires_nothing() {
    let (mut fleet, logs) = fleet_with_archived_records(3, 3);
    for name in ["n1", "n2", "n3"] {
        fleet.kill(name);
    }
    fleet.serve("n3", "--no-balance");
    fleet.await_alarm("outdated settings");
    start_with_own_clock(&mut fleet, "n1", "");
    start_with_own_clock(&mut fleet, "n2", "");
    fleet.await_alarm("60 days ahead");
    assert_first_record_stays(&fleet, &logs);
}

#[test]
fn the_first_of_two_nodes_expires_nothing_by_its_own_clock_while_the_other_is_down() {
    let (mut fleet, logs) = fleet_with_archived_records(2, 1);
    fleet.run(&format!("topic create t {SMALL_SEGMENTS}"));
    fleet.change("log create brief --replicas 1 --retain-for 1s");
    for log in logs.iter().map(String::as_str).chain(["t-0", "brief"]) {
        if fleet.leader_of(log) == "n2" {
            fleet.change(&format!("log move {log} --from n2 --to n1"));
        }
    }
    fill_segments(&fleet, "t-0");
    fleet.kill("n2");
    fleet.kill("n1");
    fleet.serve("n1", "--no-balance");
    // Running time still counts.
    await_expiry(&fleet);
    await_expiry(&fleet);
    assert_eq!(fleet.run("read t-0").lines().count(), LARGE_RECORD_COUNT);
    assert_eq!(fleet.run(&format!("read {}", logs[0])), "1\n");

    start_with_own_clock(&mut fleet, "n2", "");
    fleet.await_alarm("60 days ahead");
    assert_first_record_stays(&fleet, &logs);
}

/// A topic with these options starts a segment after each MiB.
const SMALL_SEGMENTS: &str =
    "-r 1 -c retention.ms=604800000 -c retention.bytes=100000000 -c segment.bytes=1048576 --wait";
const LARGE_RECORD_COUNT: usize = 40;

fn fill_segments(fleet: &Fleet, args: &str) {
    let line = "x".repeat(500_000) + "\n";
    for _ in 0..LARGE_RECORD_COUNT / 2 {
        fleet.feed(&format!("append {args}"), &line.repeat(2));
    }
}

/// Another log on the same node shows that retention has run.
fn count_after_retention(fleet: &Fleet, log: &str) -> usize {
    let node = fleet.leader_of(log);
    fleet.change("log create brief --retain-for 1s");
    eventually("that node leads", || {
        fleet.succeeds(&format!("leader transfer brief {node} --yes"))
    });
    await_expiry(fleet);
    await_expiry(fleet);
    fleet.run(&format!("read {log}")).lines().count()
}

/// Restores the large records into the stopped node n1, on a host whose clock is 60 days behind.
fn restored_fleet() -> Fleet {
    let mut fleet = Fleet::start(1, "--logs first");
    fleet.run(&format!("topic create t {SMALL_SEGMENTS}"));
    fill_segments(&fleet, "t-0");
    fleet.run("backup create copy");
    fleet.destroy("n1");

    std::fs::write(fleet.dir("days-behind"), [0; 60]).unwrap();
    let voters = format!("n1={}", fleet.addresses["n1"]);
    let mut restore =
        fleet.command(&format!("backup restore copy n1 --node n1 --cluster c --voters {voters}"));
    succeed(restore.env("LD_PRELOAD", build_clock(&fleet)), "");
    fleet
}

#[test]
fn records_that_a_host_with_a_clock_behind_has_restored_are_not_old() {
    let mut fleet = restored_fleet();
    fleet.serve("n1", "");
    fleet.await_health();
    assert_eq!(count_after_retention(&fleet, "t-0"), LARGE_RECORD_COUNT);
}

/// The second run is 60 days after the first. Nothing is appended to the restored log.
#[test]
fn restored_records_age_from_the_first_run_of_their_node() {
    let mut fleet = restored_fleet();
    serve_with_own_clock(&mut fleet, "n1", "");
    assert_eq!(count_after_retention(&fleet, "t-0"), LARGE_RECORD_COUNT);

    fleet.kill("n1");
    fleet.serve("n1", "");
    fleet.await_records("t-0", "");
}

#[test]
fn records_that_a_node_with_a_clock_behind_has_stored_before_it_heard_a_peer_are_not_old() {
    let mut fleet = Fleet::start(3, "--logs first");
    fleet.run(&format!("topic create t {SMALL_SEGMENTS}"));
    let (names, node) = (["n1", "n2", "n3"], fleet.leader_of("t-0"));
    for name in names {
        fleet.kill(name);
    }
    std::fs::write(fleet.dir("days-behind"), [0; 60]).unwrap();
    start_with_own_clock(&mut fleet, &node, "");
    fill_segments(&fleet, &format!("t-0 --endpoints {}", fleet.addresses[&node]));

    fleet.kill(&node);
    for name in names {
        fleet.serve(name, "--no-balance");
    }
    fleet.await_health();
    assert_eq!(count_after_retention(&fleet, "t-0"), LARGE_RECORD_COUNT);
}

/// Two nodes stand for three of which one is down. n2 has the right time, and this host shares the clock of n1.
#[test]
fn a_host_that_is_ahead_with_half_of_the_nodes_trims_and_prunes_nothing_young() {
    let mut fleet = Fleet::init(2, "--logs t-0");
    fleet.serve("n1", "");
    serve_with_own_clock(&mut fleet, "n2", "");
    std::fs::write(fleet.dir("days-behind"), [0; 60]).unwrap();
    eventually("n1 knows the other clock", || {
        let mut plan = fleet.command("topic trim t --before-time 1d --dry-run");
        let plan = plan.env("RINGWOOD_ENDPOINTS", &fleet.addresses["n1"]);
        stderr(&feed(plan, b"")).contains("a clock is wrong")
    });
    fleet.feed("append t-0 --timestamp 63d", "old\n");
    fleet.feed("append t-0 --timestamp 60d", "young\n");
    fleet.run("topic trim t --before-time 1d --yes");
    let records = fleet.run("read t-0");

    let mut on_right_host = fleet.command("backup create copy");
    succeed(on_right_host.env("LD_PRELOAD", fleet.dir("clocks.so")), "");
    fleet.run("backup create copy");
    fleet.run("backup prune copy --keep-for 7d --yes");
    let backup_count = fleet.run("backup list copy").lines().count();
    assert_eq!((records.as_str(), backup_count), ("young\n", 2));
}
