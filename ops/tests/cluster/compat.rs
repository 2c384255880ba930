//! Compatibility with the released binary, which `.ci/build-released` builds from git history.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::io::{BufReader, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use ringwood_net::ring::{Ring, RingOptions};
use serde_json::Value;

use crate::nodes::{CURRENT, Nodes, command, eventually, succeed};
use crate::{Served, feed, json, next_line, stderr, tempdir};

/// The released binary. If `RINGWOOD_RELEASED` names it, as in CI, the tests skip only where
/// io_uring is denied.
pub(crate) fn released() -> Option<String> {
    if let Err(error) = Ring::new(&RingOptions::default()) {
        let reason = format!("skipped: the released binary needs io_uring: {error}\n");
        std::io::stderr()
            .write_all(reason.as_bytes())
            .expect("standard error");
        return None;
    }
    let built = concat!(env!("CARGO_TARGET_TMPDIR"), "/../released/ringwood");
    let named = std::env::var("RINGWOOD_RELEASED").ok();
    let found = named.or_else(|| Path::new(built).exists().then(|| built.to_owned()));
    if found.is_none() {
        // Bypasses the harness, which hides the output of passing tests.
        let reason = b"skipped: no released binary; run .ci/build-released\n";
        std::io::stderr().write_all(reason).expect("standard error");
    }
    found
}

/// Numbered lines with `size` bytes of padding.
fn lines(numbers: Range<usize>, size: usize) -> String {
    let padding = "x".repeat(size);
    numbers
        .map(|number| format!("{number} {padding}\n"))
        .collect()
}

#[track_caller]
fn assert_log(nodes: &Nodes, client: &str, log: &str, from: usize, expected: &str) {
    let read = nodes.run(client, &format!("read {log} --from {from}"), "");
    assert_eq!(read.lines().count(), expected.lines().count(), "log {log}");
    assert!(read == expected, "log {log} has other records");
}

/// Uses a single node, so that no peer can replace what the new binary fails to read.
fn open_released_directory(end: fn(Served)) {
    let Some(old) = &released() else { return };
    let home = tempdir();
    let nodes = Nodes::init(old, home.path(), 1, "--logs trimmed,segment,journal,empty");
    let dir = &nodes.dirs[0];
    // Name, first offset, end offset, record size.
    let logs = [
        ("trimmed", 1_150, 1_250, 60_000),
        ("segment", 0, 5_000, 1_000),
        ("journal", 7, 100, 10),
        ("empty", 0, 0, 10),
    ];
    let served = nodes.serve_all(old, "");
    for (log, first, end, size) in logs {
        nodes.run(
            old,
            &format!("append {log} --timeout 60s"),
            &lines(0..end, size),
        );
        nodes.run(old, &format!("log trim {log} --before {first}"), "");
    }
    eventually("one segment is deleted and others are written", || {
        let has = |name| dir.join(name).exists();
        !has("log-1/segment-00000000") && has("log-1/segment-00000001") && has("log-2")
    });
    served.into_iter().for_each(end);

    succeed(command(CURRENT, "verify").arg(dir), "");
    let served = nodes.serve_all(CURRENT, "");
    for (position, (log, first, end, size)) in logs.into_iter().enumerate() {
        nodes.run(
            CURRENT,
            &format!("append {log}"),
            &lines(end..end + 50, size),
        );
        assert_log(&nodes, CURRENT, log, first, &lines(first..end + 50, size));
        // A recovered trim shows only once the new term has committed, which the append proves.
        let status = json(&feed(&mut nodes.client(CURRENT, "status -o json"), b""));
        assert_eq!(status["logs"][position]["first_offset"], first.to_string());
    }
    // The directory keeps its format, even with a log whose last segment is deleted.
    nodes.run(CURRENT, "log trim segment --before 5049", "");
    nodes.run(CURRENT, "log trim trimmed --before 1300", "");
    eventually("the last segment is deleted", || {
        !dir.join("log-1/segment-00000001").exists()
    });
    served.into_iter().for_each(end);
    succeed(command(CURRENT, "verify").arg(dir), "");
    let _served = nodes.serve_all(old, "");
    assert_log(&nodes, old, "segment", 5_049, &lines(5_049..5_050, 1_000));
    nodes.run(old, "append trimmed", "next\n");
    assert_log(&nodes, old, "trimmed", 1_300, "next\n");
}

#[test]
fn a_cleanly_stopped_released_directory_opens_whole() {
    open_released_directory(Served::end);
}

#[test]
fn a_killed_released_directory_opens_whole() {
    open_released_directory(drop);
}

/// Runs the client verbs of one binary against three nodes of another.
fn use_cluster(client: &str, server: &str, init_args: &str) {
    let home = tempdir();
    let nodes = Nodes::init(server, home.path(), 3, &format!("--logs a,b {init_args}"));
    let mut served = nodes.serve_all(server, "");
    nodes.await_health(client);
    for (log, size) in [("a", 10), ("b", 5_000)] {
        let mut tail = nodes.client(client, &format!("tail {log} --from 0"));
        let mut tail = Served(tail.stdout(Stdio::piped()).spawn().expect("it starts"));
        let mut followed = BufReader::new(tail.0.stdout.take().expect("a pipe"));
        let records = lines(0..500, size);
        nodes.run(client, &format!("append {log}"), &records);
        records
            .lines()
            .for_each(|line| assert_eq!(next_line(&mut followed), line));
        assert_log(&nodes, client, log, 0, &records);
        nodes.run(client, &format!("log trim {log} --before 100"), "");
        assert_log(&nodes, server, log, 100, &lines(100..500, size));
    }
    nodes.run(client, "scrub --wait", "");
    for refused in [
        "append unknown",
        "read a --from 0",
        "log trim b --before 501",
    ] {
        let output = feed(&mut nodes.client(client, refused), b"record\n");
        assert_eq!(
            output.status.code(),
            Some(5),
            "{refused}: {}",
            stderr(&output)
        );
    }

    nodes.await_health(client);
    let status = |binary| json(&feed(&mut nodes.client(binary, "status -o json"), b""));
    let old = status(if client == CURRENT { server } else { client });
    assert_keeps_fields(&old, &status(CURRENT));
    let leader = ["n1", "n2", "n3"]
        .iter()
        .position(|name| old["logs"][1]["leader"] == *name);
    drop(served.remove(leader.unwrap_or(0)));
    nodes.run(client, "append b", &lines(500..600, 5_000));
    assert_log(&nodes, client, "b", 100, &lines(100..600, 5_000));
}

/// Every field of the released JSON document still exists, with the same type.
fn assert_keeps_fields(old: &Value, new: &Value) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in old {
                let kept = new
                    .get(key)
                    .unwrap_or_else(|| panic!("field {key} is gone"));
                // Its keys are the peers heard from at that moment.
                if key != "rtt_us" {
                    assert_keeps_fields(value, kept);
                }
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            old.iter()
                .zip(new)
                .for_each(|(old, new)| assert_keeps_fields(old, new));
        }
        (Value::Null, _) | (_, Value::Null) => {}
        _ => assert_eq!(
            std::mem::discriminant(old),
            std::mem::discriminant(new),
            "{old}, {new}"
        ),
    }
}

#[test]
fn the_released_client_works_against_new_nodes() {
    let Some(old) = &released() else { return };
    use_cluster(old, CURRENT, "");
    use_cluster(old, CURRENT, "--shards 2");
}

#[test]
fn the_new_client_works_against_released_nodes() {
    let Some(old) = &released() else { return };
    use_cluster(CURRENT, old, "");
}

/// Feeds one `append` process until `stop` is disconnected; returns the acknowledged record count.
fn produce(nodes: &Nodes, client: &str, log: &str, stop: &Receiver<()>) -> usize {
    let mut append = nodes.client(client, &format!("append {log} --timeout 60s -o json"));
    let append = append.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut append = append.spawn().expect("it starts");
    let mut count = 0;
    while stop.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
        let stdin = append.stdin.as_mut().expect("a pipe");
        stdin
            .write_all(lines(count..count + 10, 500).as_bytes())
            .expect("append keeps running");
        count += 10;
    }
    let output = append.wait_with_output().expect("our child");
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(json(&output)["count"], count.to_string());
    count
}

#[test]
fn a_cluster_upgrades_one_node_at_a_time_under_load() {
    let Some(old) = &released() else { return };
    let home = tempdir();
    let nodes = &Nodes::init(old, home.path(), 3, "--logs a,b");
    let mut served = nodes.serve_all(old, "");
    let await_progress = || {
        for log in 0..2 {
            let mut first = None;
            eventually("more records are committed", || {
                let status = json(&feed(&mut nodes.client(old, "status -o json"), b""));
                let end = status["logs"][log]["end_offset"].as_str();
                let end = end.and_then(|end| end.parse::<u64>().ok());
                end.is_some_and(|end| end > *first.get_or_insert(end) + 200)
            });
        }
    };
    std::thread::scope(|scope| {
        let producers = [(old.as_str(), "a"), (CURRENT, "b")].map(|(client, log)| {
            let (running, stop) = channel();
            (
                log,
                running,
                scope.spawn(move || produce(nodes, client, log, &stop)),
            )
        });
        await_progress();
        for position in 0..3 {
            served.remove(position).end();
            // While the second node is down, each quorum has one node of each version.
            await_progress();
            served.insert(position, nodes.serve(CURRENT, position, ""));
            nodes.await_health(CURRENT);
            await_progress();
        }
        for (log, running, producer) in producers {
            drop(running);
            let count = producer.join().expect("every record was acknowledged");
            assert_log(nodes, CURRENT, log, 0, &lines(0..count, 500));
        }
    });
    for (node, dir) in served.into_iter().zip(&nodes.dirs) {
        node.end();
        succeed(command(CURRENT, "verify").arg(dir), "");
    }
}

/// A hash of every file below `dir`.
fn contents(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        let mut hasher = DefaultHasher::new();
        match path.is_dir() {
            true => found.extend(contents(&path)),
            false => hasher.write(&fs::read(&path).expect("a file")),
        }
        found.insert(path, hasher.finish());
    }
    found
}

#[test]
fn the_released_binary_refuses_a_newer_directory_and_changes_nothing() {
    let Some(old) = &released() else { return };
    let home = tempdir();
    let nodes = Nodes::init(CURRENT, home.path(), 1, "--logs a,b --shards 2");
    let dir = &nodes.dirs[0];
    let served = nodes.serve_all(CURRENT, "");
    nodes.run(CURRENT, "append b", "kept\n");
    drop(served);
    let before = contents(dir);
    for verb in ["serve", "unpin --node n1"] {
        let output = feed(
            command("timeout", "60")
                .arg(old)
                .args(verb.split(' '))
                .arg(dir),
            b"",
        );
        let said = stderr(&output);
        assert_eq!(output.status.code(), Some(5), "{verb}: {said}");
        assert!(
            said.contains("format 3 is not known to this version"),
            "{verb}: {said}"
        );
    }
    assert_eq!(contents(dir), before);
}
