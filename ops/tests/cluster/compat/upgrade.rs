//! Rolling upgrades under load.

use std::io::Write;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use ringwood_testing::{Nodes, Served, command, current, eventually, feed, json, succeed, tempdir};

use super::{NEWEST, assert_log, lines, release};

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

/// Restarts the nodes with these binaries, while a client of each version
/// appends.
fn roll(nodes: &Nodes, served: &mut Vec<Served>, old: &str, restarts: &[(usize, &str)]) {
    std::thread::scope(|scope| {
        let producers = [(old, "a"), (current(), "b")].map(|(client, log)| {
            let (running, stop) = channel();
            let producer = scope.spawn(move || produce(nodes, client, log, &stop));
            (log, running, producer)
        });
        await_progress(nodes, old);
        for &(position, binary) in restarts {
            served.remove(position).end();
            // While the second node is down, each quorum has one node of each version.
            await_progress(nodes, old);
            served.insert(position, nodes.serve(binary, position, "--spin never"));
            nodes.await_health(current());
            await_progress(nodes, old);
        }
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
fn a_cluster_of_the_last_release_rolls_back_and_upgrades_under_load() {
    let Some(old) = &release(NEWEST) else { return };
    let home = tempdir();
    let nodes = &Nodes::init(old, home.path(), 3, "--logs a,b --shards 2");
    let mut served = nodes.serve_all(old, "--spin never");
    let new = current();
    let restarts = [(0, new), (0, old), (0, new), (1, new), (2, new)];
    roll(nodes, &mut served, old, &restarts);
    stop_and_verify(nodes, served);
}
