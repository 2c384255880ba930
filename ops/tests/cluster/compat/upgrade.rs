//! Rolling upgrades under load.

use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use ringwood_core::topology::Level;
use ringwood_testing::{
    Fleet, Nodes, Served, command, current, eventually, exits, feed, json, next_line,
    skip_journal_fill, start, stderr, succeed, tempdir, unused_address,
};

use super::{assert_log, lines, release, released};

/// Feeds one `append` process until `stop` is disconnected; returns the acknowledged record count.
fn produce(nodes: &Nodes, client: &str, log: &str, stop: &Receiver<()>) -> usize {
    let mut append = nodes.client(client, &format!("append {log} --timeout 60s -o json"));
    let append = append.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut append = append.spawn().unwrap();
    let mut count = 0;
    while stop.recv_timeout(Duration::from_millis(25)) == Err(RecvTimeoutError::Timeout) {
        let stdin = append.stdin.as_mut().unwrap();
        stdin.write_all(lines(count..count + 10, 500).as_bytes()).expect("append keeps running");
        count += 10;
    }
    let output = append.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(json(&output)["count"], count.to_string());
    count
}

/// Waits until both producers have added records.
fn await_progress(nodes: &Nodes, client: &str) {
    for log in 0..2 {
        let mut first = None;
        eventually("more records are committed", || {
            let status = json(&feed(&mut nodes.client(client, "status -o json"), b""));
            let end = status["logs"][log]["end_offset"].as_str();
            let end = end.and_then(|end| end.parse::<u64>().ok());
            end.is_some_and(|end| end > *first.get_or_insert(end) + 50)
        });
    }
}

/// Restarts the nodes with these binaries and runs `cluster upgrade`, while a client of each version
/// appends. Calls `step` after each stop and each start, and after the upgrade.
fn roll(
    nodes: &Nodes,
    served: &mut Vec<Served>,
    (old, level): (&str, Level),
    restarts: &[(usize, &str)],
    mut step: impl FnMut(),
) {
    let assert_upgrade_waits = || {
        if level < Level::LATEST {
            let refused = feed(&mut nodes.client(current(), "cluster upgrade --yes"), b"");
            // A node of the old release finds nothing to change, and the command warns of that.
            let warns = stderr(&refused).contains("level stays below");
            assert!(refused.status.code() == Some(5) || warns, "{refused:?}");
        }
    };
    std::thread::scope(|scope| {
        let producers = [(old, "a"), (current(), "b")].map(|(client, log)| {
            let (running, stop) = channel();
            let producer = scope.spawn(move || produce(nodes, client, log, &stop));
            (log, running, producer)
        });
        let mut step = || {
            await_progress(nodes, old);
            step();
        };
        await_progress(nodes, old);
        for &(position, binary) in restarts {
            assert_upgrade_waits();
            served.remove(position).end();
            // While the second node is down, each quorum has one node of each version.
            step();
            if position == 2 {
                assert_upgrade_waits();
            }
            served.insert(position, nodes.serve(binary, position, "--spin never"));
            nodes.await_health(current());
            step();
        }
        nodes.run(current(), "cluster upgrade --timeout 60s --yes", "");
        step();
        for (log, running, producer) in producers {
            drop(running);
            let count = producer.join().expect("every record was acknowledged");
            assert_log(nodes, current(), log, 0, &lines(0..count, 500));
        }
    });
}

fn stop_and_verify(nodes: &Nodes, served: Vec<Served>) {
    for (node, dir) in served.into_iter().zip(&nodes.dirs) {
        node.end();
        succeed(command(current(), "verify").arg(dir), "");
    }
}

#[test]
fn a_0_1_0_cluster_upgrades_one_node_at_a_time_under_load() {
    let Some(old) = &released() else { return };
    let home = tempdir();
    let nodes = &Nodes::init(old, home.path(), 3, "--logs a,b");
    let mut served = nodes.serve_all(old, "");
    let restarts = [(0, current()), (1, current()), (2, current())];
    roll(nodes, &mut served, (old, Level::V0), &restarts, || {});
    stop_and_verify(nodes, served);
}

#[test]
fn a_0_1_1_cluster_keeps_its_lease_and_changes_through_a_rollback_and_an_upgrade() {
    let Some(old) = &release("0.1.1") else { return };
    let home = tempdir();
    let nodes = &Nodes::init(old, home.path(), 3, "--logs a,b");
    let mut served = nodes.serve_all(old, "--spin never");
    let holders = [(old.as_str(), "old"), (current(), "new")].map(|(client, name)| {
        let mut elect = nodes.client(client, &format!("elect {name} --ttl 15s -- sh -c"));
        let elect = elect.arg("echo up; read line").stdin(Stdio::piped());
        let mut elect = Served(elect.stdout(Stdio::piped()).spawn().unwrap());
        next_line(&mut BufReader::new(elect.0.stdout.take().unwrap()));
        elect
    });
    let leases = nodes.run(old, "lease list", "");
    for args in ["log describe a", "log delete a --dry-run"] {
        let text = nodes.run(current(), args, "");
        assert!(text.contains(": unknown\n"), "the size in {text}");
    }
    let mut created = Vec::new();
    let restarts = [(0, current()), (0, old), (0, current()), (1, current()), (2, current())];
    roll(nodes, &mut served, (old, Level::V1), &restarts, || {
        for client in [old, current()] {
            let log = format!("log-{}", created.len());
            nodes.run(client, &format!("log create {log} --replicas 2 --timeout 60s"), "");
            created.push(log);
        }
    });
    for log in created {
        assert_log(nodes, old, &log, 0, "");
    }
    assert_eq!(nodes.run(old, "lease list", ""), leases);
    for mut holder in holders {
        writeln!(holder.0.stdin.as_ref().unwrap()).unwrap();
        assert_eq!(holder.0.wait().unwrap().code(), Some(0));
    }

    let (address, member) = (unused_address(), &nodes.addresses[0]);
    let mut join = command(old, &format!("init --node n4 --address {address} --join {member}"));
    exits(join.arg(home.path().join("n4")), "", 5, "0.1.7");

    // A node of 0.1.1 under a member's name is refused for its version.
    served.pop().unwrap().end();
    let (dir, log) = (home.path().join("old"), home.path().join("old.log"));
    let [n1, n2, n3] = &nodes.addresses[..] else { unreachable!() };
    let args = format!("init --cluster c --node n3 --logs a,b --voters n1={n1},n2={n2},n3={n3}");
    succeed(command(old, &args).arg(&dir), "");
    skip_journal_fill(&dir);
    let stale =
        start(command(old, "serve --spin never").arg(dir).stderr(File::create(&log).unwrap()));
    eventually("the old node is refused", || {
        fs::read_to_string(&log).unwrap().contains("speaks wire version 7")
    });
    drop(stale);
    served.push(nodes.serve(current(), 2, "--spin never"));
    nodes.await_health(current());
    stop_and_verify(nodes, served);
}

#[test]
fn a_node_can_go_back_to_0_1_2_after_a_refused_upgrade() {
    let Some(old) = release("0.1.2") else { return };
    let mut fleet = Fleet::start_with(&old, 3, "--shards 1");
    fleet.await_health();
    fleet.fails(6, "cluster upgrade --yes", "level stays below 6");
    fleet.kill("n1");
    fleet.serve("n1", "");
    fleet.await_health();
    let cause = "is down, or runs an older release";
    fleet.fails(5, "cluster upgrade --dry-run", cause);
    fleet.fails(5, "cluster upgrade --yes", cause);
    fleet.kill("n1");
    fleet.binary = old;
    fleet.serve("n1", "");
    fleet.await_health();
}

#[test]
fn a_0_1_3_cluster_rolls_back_and_upgrades_under_load() {
    roll_back_and_upgrade("0.1.3", Level::V3);
}

#[test]
fn a_0_1_4_cluster_rolls_back_and_upgrades_under_load() {
    roll_back_and_upgrade("0.1.4", Level::V4);
}

#[test]
fn a_0_1_5_cluster_rolls_back_and_upgrades_under_load() {
    roll_back_and_upgrade("0.1.5", Level::V5);
}

#[test]
fn a_0_1_6_cluster_rolls_back_and_upgrades_under_load() {
    roll_back_and_upgrade("0.1.6", Level::V5);
}

#[test]
fn a_0_1_7_cluster_rolls_back_and_upgrades_under_load() {
    roll_back_and_upgrade("0.1.7", Level::V6);
}

fn roll_back_and_upgrade(version: &str, level: Level) {
    let Some(old) = &release(version) else { return };
    let home = tempdir();
    let nodes = &Nodes::init(old, home.path(), 3, "--logs a,b --shards 2");
    let mut served = nodes.serve_all(old, "--spin never");
    let new = current();
    let restarts = [(0, new), (0, old), (0, new), (1, new), (2, new)];
    roll(nodes, &mut served, (old, level), &restarts, || {});
    stop_and_verify(nodes, served);
}
