//! Compacted logs, through the command line and the Rust client.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use ringwood_core::frame::client::TrimRequest;
use ringwood_net::client::{FetchError, Message, ReadMode};
use ringwood_testing::http::scrape;
use ringwood_testing::wire::Wire;
use ringwood_testing::{Fleet, eventually, runtime, start, unused_address};
use serde_json::{Value, json};

use crate::full_disk::Mounted;
use crate::security::await_log;

const EAGER: &str = "--compact --max-compaction-lag 1ms";

type Table = BTreeMap<String, String>;

/// Appends records to the log `c`, and to the table that a reader must end with.
fn write<'a>(
    fleet: &Fleet,
    table: &mut Table,
    records: impl Iterator<Item = (u32, Option<&'a str>)>,
) {
    let mut lines = String::new();
    for (key, value) in records {
        let key = key.to_string();
        let line = match value {
            Some(value) => json!({ "key": key, "text": value }),
            None => json!({ "key": key, "null": true }),
        };
        lines += &format!("{line}\n");
        match value {
            Some(value) => table.insert(key, value.into()),
            None => table.remove(&key),
        };
    }
    fleet.feed("append c --input json --timeout 60s", &lines);
}

fn read(fleet: &Fleet, args: &str) -> Vec<Value> {
    let lines = fleet.run(&format!("read c -o json --timeout 60s {args}"));
    let parse = |line| serde_json::from_str(line).unwrap();
    lines.lines().map(parse).collect()
}

fn offsets(fleet: &Fleet, args: &str) -> Vec<u64> {
    let offset = |it: &Value| it["offset"].as_str().unwrap().parse().unwrap();
    read(fleet, args).iter().map(offset).collect()
}

/// Waits until the log has one record per key. Every read on the way must end with the table.
#[track_caller]
fn await_cleaned(fleet: &Fleet, expected: &Table) {
    eventually("only live records remain", || {
        let (records, mut table) = (read(fleet, ""), Table::new());
        for it in &records {
            let key = it["key"].as_str().unwrap().to_owned();
            match it["null"] == true {
                true => table.remove(&key),
                false => table.insert(key, it["text"].as_str().unwrap().into()),
            };
        }
        assert!(table == *expected, "{} keys differ", table.len());
        records.len() == expected.len()
    });
}

/// The bytes in segment files.
fn segment_size(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |path: &Path| match path.file_name().and_then(|it| it.to_str()) {
        Some(it) if it.starts_with("segment-") => path.metadata().map_or(0, |it| it.len()),
        _ => segment_size(path),
    };
    entries.map(|it| size(&it.path())).sum()
}

#[tokio::test]
async fn every_reader_sees_one_log_with_the_original_offsets() {
    let fleet = Fleet::start(1, "--logs a");
    fleet.fails(2, "log create c --min-dirty-ratio 0.1", "add --compact");
    fleet.fails(2, "log create c --compact --min-dirty-ratio 2", "0 to 1");
    let lags = "--min-compaction-lag 2s --max-compaction-lag 1s";
    fleet.fails(5, &format!("log create c --compact {lags}"), "would exceed");
    let long = format!("log create {} --compact", "x".repeat(260));
    fleet.fails(5, &long, "at most 259 characters");
    fleet.run("log create c");
    let client = fleet.client().await;
    let large = "x".repeat((1 << 20) - 14);
    for (offset, key) in (0..).zip(["a", "", "b", "a", "c", "b", "d", "d"]) {
        let mut message = Message::new(offset.to_string()).with_timestamp(1000 * offset);
        message.key = (!key.is_empty()).then(|| key.into());
        match offset {
            3 => message = message.with_header("name", "value"),
            4 => message.value = Some(large.clone().into()),
            5 => message.value = None,
            _ => {}
        }
        let outcome = client.enqueue_message("c", message).await.await;
        assert_eq!(outcome.offset(), Some(offset as u64));
    }
    let mut all = read(&fleet, "");
    fleet.run(&format!("log alter c {EAGER} --yes"));
    fleet.await_read("c", "it is cleaned", |it| it.len() <= 5);
    assert_eq!(offsets(&fleet, ""), [1, 3, 4, 5, 7]);
    all.retain(|it| !["0", "2", "6"].map(Value::from).contains(&it["offset"]));
    assert!(read(&fleet, "") == all);
    assert_eq!(offsets(&fleet, "--from 2 --count 2"), [3, 4]);
    assert_eq!(offsets(&fleet, "--from 6"), [7]);
    assert_eq!(offsets(&fleet, "--since @1500ms --count 1"), [3]);
    assert_eq!(offsets(&fleet, "--since @5500ms"), [7]);

    client.refresh().await.unwrap();
    let fetch = |from| client.fetch("c", from, 1, Duration::ZERO, ReadMode::Committed);
    for (from, found) in [(0, 1), (2, 3), (6, 7), (7, 7)] {
        let it = fetch(from).await.unwrap();
        let seen = (it.first_offset, it.records[0].offset, it.end_offset);
        assert_eq!(seen, (0, found, 8));
    }
    let (mut tail, mut set, mut seen) = (client.tail("c", 0), client.fetch_set(1), Vec::new());
    set.seek("c", 0);
    while set.position("c") < Some(8) {
        for (_, read) in set.fetch(Duration::from_secs(1)).await {
            for it in read.unwrap().messages {
                assert_eq!(tail.next().await.unwrap().offset, it.offset);
                seen.push(it.offset);
            }
        }
    }
    assert_eq!(seen, [1, 3, 4, 5, 7]);

    for listing in ["log list", "status"] {
        assert_eq!(fleet.column(listing, "logs", "name"), ["a", "c"]);
    }
    assert_eq!(fleet.members("replicas"), [2]);
    assert!(fleet.run("log list").contains("compacted"));
    assert_eq!(fleet.json("log describe c")["compaction"]["max_lag_ms"], "1");

    // Kept records outlast the setting, and can be trimmed.
    fleet.run("log alter c --compact=off --yes");
    fleet.fails(5, "log trim c --before 9 --yes", "past the end");
    assert_eq!(fleet.run("log trim c --before 4 --yes"), "c begins at 4\n");
    assert_eq!(offsets(&fleet, ""), [4, 5, 7]);
    assert_eq!(fetch(3).await, Err(FetchError::Trimmed { first_offset: 4 }));
    assert_eq!(fleet.json("log describe c")["first_offset"], "4");
    fleet.run("log alter c --retain-for 1s --yes");
    eventually("all records expire", || fleet.json("log describe c")["first_offset"] == "8");
    assert!(offsets(&fleet, "").is_empty());

    fleet.run("log delete c --yes");
    fleet.run("log create c");
    client.refresh().await.unwrap();
    assert!(!client.has_kept_log("c"));
}

#[test]
fn space_returns_and_no_deleted_key_does_after_an_absence_and_a_replacement() {
    let (mut fleet, mut table) = (Fleet::start(3, "--logs a"), Table::new());
    fleet.run("log create c --compact --min-compaction-lag 1h --timeout 60s");
    let value = "v".repeat(4000);
    write(&fleet, &mut table, (0..6000).map(|it| (it % 300, Some(&*value))));
    let size = |fleet: &Fleet, node: &str| segment_size(&fleet.dir(node));
    eventually("segments are written", || size(&fleet, "n3") > 20 << 20);
    fleet.run(&format!(
        "log alter c {EAGER} --min-compaction-lag off --retain-tombstones-for 0s --yes"
    ));
    await_cleaned(&fleet, &table);
    for node in ["n1", "n2", "n3"] {
        eventually("space returns", || size(&fleet, node) < 8 << 20);
    }
    // Tombstones must outlast each read that is checked.
    let purge = |fleet: &Fleet, table: &Table| {
        fleet.run("log alter c --retain-tombstones-for 0s --yes --timeout 60s");
        fleet.await_read("c", "tombstones are gone", |it| it.len() == table.len());
        await_cleaned(fleet, table);
        fleet.run("log alter c --retain-tombstones-for 1h --yes --timeout 60s");
    };

    // This node misses the tombstones from their append to their removal.
    fleet.kill("n3");
    write(&fleet, &mut table, (0..100).map(|it| (it, None)));
    write(&fleet, &mut table, [(1000, Some("last"))].into_iter());
    purge(&fleet, &table);
    fleet.serve("n3", "");
    fleet.await_health();

    // In the end, the only copy is on a node that got it by a replacement.
    fleet.destroy("n1");
    fleet.join("n4", "");
    fleet.change("member replace n1 n4");
    fleet.change("log alter c --replicas 1");
    fleet.change("log alter a --replicas 1");
    fleet.change("member remove n2 n3");
    fleet.kill("n2");
    fleet.kill("n3");
    await_cleaned(&fleet, &table);
}

fn first_offset(fleet: &Fleet) -> Value {
    fleet.json("log describe c")["first_offset"].clone()
}

/// Waits until the cleaner has moved all but the last record to the kept log.
fn await_run(fleet: &Fleet) {
    let runtime = runtime();
    let client = runtime.block_on(fleet.client());
    let log = client.log_id("c").unwrap();
    let end = runtime.block_on(client.end_offset("c")).unwrap();
    eventually("the log is cleaned", || {
        runtime.block_on(client.stored_bounds(log)).unwrap().start >= end - 1
    });
}

#[test]
fn cleaned_records_outlast_a_recovery_that_finds_a_trim_without_its_manifest() {
    let (mut fleet, mut table) = (Fleet::start(1, "--logs c"), Table::new());
    write(&fleet, &mut table, (0..3).map(|it| (it, Some("old"))));
    fleet.change(&format!("log alter c {EAGER}"));
    await_run(&fleet);
    // This pauses the cleaner. The trim stands for a run that this replica's kept log has missed.
    fleet.run("lease acquire kafka/backup --holder h --ttl 1h");
    write(&fleet, &mut table, (3..5).map(|it| (it, Some("new"))));
    let mut wire = Wire::greet(&fleet.addresses["n1"]);
    wire.send(&TrimRequest { request: 1, before: 4, group: 1 });
    await_run(&fleet);
    fleet.kill("n1");
    fleet.run("recover n1 --yes");
    fleet.serve("n1", "");
    // The recovery may have lost the lease.
    fleet.succeeds("lease release kafka/backup --holder h --timeout 60s");
    assert_eq!(offsets(&fleet, ""), [0, 1, 4]);
}

#[test]
fn a_size_limit_counts_stored_bytes_and_a_restore_restarts_the_ages() {
    let (fleet, mut table) = (Fleet::start(1, "--logs a"), Table::new());
    fleet.run(&format!("log create c {EAGER} --retain-size 3MiB"));
    // The last records of each round are unlike the others, and all rounds together exceed the limit.
    let large = "x".repeat(100_000);
    for round in 0..3 {
        let keys = 1000 * round..1000 * round + 1000;
        let value = |key| Some(if key % 1000 < 984 { "small" } else { &large });
        write(&fleet, &mut table, keys.map(|key| (key, value(key))));
        await_run(&fleet);
        assert_eq!(first_offset(&fleet), "0");
    }
    let backup = fleet.dir("backup").display().to_string();
    fleet.run("log alter c --retain-for 12s --yes");
    fleet.run(&format!("backup create {backup}"));
    eventually("the first records expire", || first_offset(&fleet) != "0");

    let (mut restored, began) = (Fleet::restore(&backup, &[unused_address()], ""), Instant::now());
    restored.serve("n1", "");
    write(&restored, &mut table, [(0, Some("new")), (1, Some("new"))].into_iter());
    await_run(&restored);
    assert!(first_offset(&restored) == "0" || began.elapsed().as_secs() >= 12);
}

#[test]
fn a_run_that_does_not_fit_takes_no_space_and_starts_once_it_fits() {
    let fleet = Fleet::init(1, "--shards 1 --logs a");
    let Some(mut cluster) = Mounted::new(fleet, &["n1"], 400 << 20) else {
        return;
    };
    let Mounted { fleet, disks } = &mut cluster;
    let log = fleet.dir("n1.log");
    let http = unused_address();
    let metric = |name: &str| scrape(&http)[&format!("compaction_{name}")];
    let mut serve = fleet.command(&format!("serve n1 --spin never --http {http}"));
    let served = start(serve.stderr(File::create(&log).unwrap()));
    fleet.running.insert("n1".into(), served);
    fleet.run("log create c");
    // The first records are much larger than the last, and hardly compress.
    let (mut rng, mut table) = (fastrand::Rng::with_seed(1), Table::new());
    let mut noise = |size| String::from_iter((0..size).map(|_| rng.char('!'..='~')));
    let values = Vec::from_iter((0..140).map(|key| noise(if key < 40 { 500_000 } else { 10 })));
    write(fleet, &mut table, (0..).zip(values.iter().map(|it| Some(&**it))));
    eventually("segments are written", || segment_size(&fleet.dir("n1")) > 15 << 20);
    let filling = File::options().write(true).open(disks[0].fill()).unwrap();
    filling.set_len(filling.metadata().unwrap().len() - (24 << 20)).unwrap();
    let before = fleet.json("log describe c")["size_bytes"].clone();
    fleet.run(&format!("log alter c {EAGER} --yes"));
    await_log(fleet, "n1", "MiB of free disk space");
    assert_eq!(fleet.json("log describe c")["size_bytes"], before);
    eventually("the metrics show the failure", || {
        metric("failing_logs") == 1.0 && metric("backlog_records") == 139.0
    });
    assert!(metric("failures_total") > 0.0);
    filling.set_len(0).unwrap();
    drop(filling);
    await_run(fleet);
    eventually("they show its end", || metric("failing_logs") + metric("backlog_records") == 0.0);
    await_cleaned(fleet, &table);
}
