//! Data directories that one version writes and another opens.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use ringwood_core::frame::sum::crc32c;
use ringwood_net::client::Client;
use ringwood_testing::{
    HANG_TIMEOUT, Nodes, Served, command, current, eventually, exits, feed, json, skip,
    skip_journal_fill, start, succeed, tempdir, unused_address,
};
use serde_json::Value;

use super::{assert_log, lines, release, released, trim};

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
        nodes.run(old, &format!("append {log} --timeout 60s"), &lines(0..end, size));
        nodes.run(old, &trim(old, log, first), "");
    }
    eventually("one segment is deleted and others are written", || {
        let has = |name| dir.join(name).exists();
        !has("log-1/segment-00000000") && has("log-1/segment-00000001") && has("log-2")
    });
    served.into_iter().for_each(end);

    succeed(command(current(), "verify").arg(dir), "");
    let served = nodes.serve_all(current(), "");
    for (position, (log, first, end, size)) in logs.into_iter().enumerate() {
        nodes.run(current(), &format!("append {log}"), &lines(end..end + 50, size));
        assert_log(&nodes, current(), log, first, &lines(first..end + 50, size));
        // A recovered trim shows only once the new term has committed, which the append proves.
        let status = json(&feed(&mut nodes.client(current(), "status -o json"), b""));
        assert_eq!(status["logs"][position]["first_offset"], first.to_string());
    }
    // The old release must still open the directory, even after a log's last segment is deleted.
    nodes.run(current(), "log trim segment --before 5049 --yes", "");
    nodes.run(current(), "log trim trimmed --before 1300 --yes", "");
    eventually("the last segment is deleted", || !dir.join("log-1/segment-00000001").exists());
    served.into_iter().for_each(end);
    succeed(command(current(), "verify").arg(dir), "");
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

/// The binaries that open a directory of 0.1.1 in turn, and whether each runs `cluster upgrade`.
fn successors(old: &str) -> [(&str, bool); 4] {
    [(current(), false), (old, false), (current(), true), (current(), false)]
}

#[test]
fn leases_users_and_kafka_offsets_of_0_1_1_are_kept() {
    let Some(old) = &release("0.1.1") else { return };
    if command("kcat", "-V").output().is_err() {
        return skip("needs kcat");
    }
    let (home, broker) = (tempdir(), unused_address());
    let nodes = Nodes::init(old, home.path(), 1, "--logs app-0,deleted");
    let at_home = |binary: &str, args: &str| {
        let mut command = nodes.client(binary, args);
        command.current_dir(&home).env("RINGWOOD_TLS_CERT", "certs/admin.crt");
        command
    };
    let run = |binary: &str, args: &str| succeed(&mut at_home(binary, args), "");
    let code = |args: &str| feed(&mut at_home(current(), args), b"").status.code();
    let serve = |binary: &str| {
        let args = format!("serve n1 --spin never --tls-cert certs/n1.crt --kafka {broker}");
        let served = start(&mut at_home(binary, &args));
        eventually("the node is healthy", || code("status") == Some(0));
        served
    };
    let consume = |count: usize| {
        let args = format!(
            "120 kcat -q -m 60 -b {broker} -X ssl.ca.location=certs/ca.crt \
             -X security.protocol=sasl_ssl -X sasl.mechanism=SCRAM-SHA-256 -X sasl.username=bob \
             -X sasl.password=correct-horse -X auto.offset.reset=earliest -c {count} -G billing app"
        );
        run("timeout", &args)
    };
    run(old, "cert init");
    run(old, "cert issue --user bob");
    run(old, &format!("cert issue --node n1 --host {}", nodes.addresses[0]));
    skip_journal_fill(&nodes.dirs[0]);
    let mut served = serve(old);
    for args in [
        "user grant bob read --topics app --groups billing --leases held",
        "log create created --retain-for 7d --wait",
        "log delete deleted --yes",
        "lease acquire held --holder a --ttl 1h",
        "lease acquire released --holder b --ttl 1h",
        "lease release released --holder b",
    ] {
        run(old, args);
    }
    succeed(&mut at_home(old, "user password bob"), "correct-horse\n");
    succeed(&mut at_home(old, "append app-0"), "a\nb\nc\n");
    assert_eq!(consume(2), "a\nb\n");
    let acquire = |name: &str| -> u64 {
        let args = format!("lease acquire {name} --holder a --ttl 1h -o json");
        let lease = json(&feed(&mut at_home(old, &args), b""));
        lease["token"].as_str().unwrap().parse().unwrap()
    };
    let (held, last) = (acquire("held"), acquire("last"));
    run(old, "lease release last --holder a");
    run(old, &format!("log fence created {last}"));
    // The old client must show the same state, whichever release the node runs.
    let views = || {
        [
            "user list",
            "log list",
            "log fence created",
            "consumer describe billing",
            "--tls-cert certs/bob.crt lease list",
        ]
        .map(|args| serde_json::from_str::<Value>(&run(old, &format!("{args} -o json"))).unwrap())
    };
    let expected = views();
    assert_eq!(expected[3]["partitions"][0]["committed"], "2");
    assert_eq!(expected[4]["leases"][0]["token"], held.to_string());

    for (binary, upgrades) in successors(old) {
        served.end();
        served = serve(binary);
        if upgrades {
            run(current(), "cluster upgrade --yes");
        }
        assert_eq!(views(), expected, "{binary}");
        run(binary, &format!("lease renew held --token {held}"));
        assert_eq!(code("lease acquire held --holder b"), Some(5));
        assert_eq!(code("--tls-cert certs/bob.crt read app-0"), Some(0));
        assert_eq!(code("--tls-cert certs/bob.crt read created"), Some(8));
    }
    assert!(acquire("released") > last);
    assert_eq!(consume(1), "c\n");
}

#[tokio::test]
async fn linked_segments_and_packs_of_0_1_1_open_whole() {
    open_files("0.1.1", &[LINKED, PACKS]).await;
}

#[tokio::test]
async fn linked_segments_and_packs_of_0_1_4_open_whole() {
    open_files("0.1.4", &[LINKED, PACKS]).await;
}

#[tokio::test]
async fn shared_files_of_0_1_5_open_whole() {
    open_files("0.1.5", &[SHARED]).await;
}

#[tokio::test]
async fn shared_files_of_0_1_6_open_whole() {
    open_files("0.1.6", &[SHARED]).await;
}

#[tokio::test]
async fn shared_files_of_0_1_7_open_whole() {
    open_files("0.1.7", &[SHARED]).await;
}

/// The folder and the suffix of a kind of file.
type Files = (&'static str, &'static str);

const LINKED: Files = ("log-1", ".journal");
const SHARED: Files = ("shared", ".journal");
const PACKS: Files = ("packs", "");

/// `kinds` has the files that one busy log gets, and optionally those that many quiet ones get.
async fn open_files(version: &str, kinds: &[Files]) {
    let Some(old) = &release(version) else { return };
    let home = tempdir();
    let logs: Vec<_> = (0..1_000).map(|log| format!("log-{log}")).collect();
    let nodes = Nodes::init(old, home.path(), 1, &format!("--logs {}", logs.join(",")));
    let dir = &nodes.dirs[0];
    let connect = async || {
        let builder = Client::builder().endpoints(&nodes.addresses);
        let builder = builder.append_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT);
        builder.connect().await.unwrap()
    };
    let record = |log: usize, offset: u64| {
        format!("{log:07} {offset:07} ").repeat(if log == 0 { 16_000 } else { 250 })
    };
    let file_count = |(folder, suffix): Files| {
        let files = fs::read_dir(dir.join(folder)).into_iter().flatten().flatten();
        let is_wanted = |file: &fs::DirEntry| {
            file.file_name().to_string_lossy().ends_with(suffix)
                && file.metadata().is_ok_and(|it| it.len() > 1 << 20)
        };
        files.filter(is_wanted).count()
    };
    let mut served = nodes.serve_all(old, "--spin never");
    let (client, mut ends) = (connect().await, vec![0; logs.len()]);
    let loads = [vec![0; 16], Vec::from_iter(1..logs.len())];
    for (targets, &kind) in loads.into_iter().zip(kinds) {
        // The kill can come before a checkpoint refers to the newest shared file, and the next start then deletes it.
        let wanted_count = if kind == SHARED { 2 } else { 1 };
        let started = Instant::now();
        while file_count(kind) < wanted_count {
            assert!(started.elapsed() < HANG_TIMEOUT, "too few files of {kind:?}");
            let mut pending = Vec::new();
            for &log in &targets {
                pending.push(client.enqueue(&logs[log], record(log, ends[log])).await);
                ends[log] += 1;
            }
            for outcome in pending {
                assert!(outcome.await.offset().is_some());
            }
        }
    }
    for (turn, (binary, upgrades)) in successors(old).into_iter().enumerate() {
        served.clear();
        assert!(kinds.iter().all(|it| file_count(*it) > 0), "a file is missing in turn {turn}");
        served = nodes.serve_all(binary, "--spin never");
        if upgrades {
            nodes.run(current(), "cluster upgrade --yes", "");
            continue;
        }
        let client = connect().await;
        // What an earlier turn loses stays lost, so only the last one reads every log.
        let step = if turn == 3 { 1 } else { 16 };
        for (log, end) in ends.iter_mut().enumerate().step_by(step) {
            let mut tail = client.tail(&logs[log], 0);
            for offset in 0..*end {
                let is_kept = tail.next().await.unwrap().bytes == record(log, offset);
                assert!(is_kept, "{binary}: log {log}, offset {offset}");
            }
            if log % 64 == 0 {
                let outcome = client.append(&logs[log], record(log, *end)).await;
                assert_eq!(outcome.offset(), Some(*end));
                *end += 1;
            }
        }
    }
    served.into_iter().for_each(Served::end);
    succeed(command(current(), "verify").arg(dir), "");
}

/// A checksum of every file below `dir`.
pub(super) fn contents(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let bytes = path.is_file().then(|| fs::read(&path).unwrap());
        found.insert(path, bytes.map_or(0, |it| crc32c(&it)));
    }
    found
}

#[test]
fn both_releases_refuse_a_new_or_upgraded_directory_and_change_nothing() {
    let (Some(first), Some(second)) = (&released(), &release("0.1.1")) else {
        return;
    };
    for (founder, init_args) in [(current(), "--shards 2"), (second, "")] {
        let home = tempdir();
        let nodes = Nodes::init(founder, home.path(), 1, &format!("--logs a,b {init_args}"));
        let dir = &nodes.dirs[0];
        let served = nodes.serve_all(current(), "");
        nodes.run(current(), "append b", "kept\n");
        if founder != current() {
            nodes.run(current(), "cluster upgrade --yes", "");
        }
        drop(served);
        let before = contents(dir);
        for (old, cause) in [
            (first, "format 8 is not known to this version"),
            (second, "format 8 was written by a newer release"),
        ] {
            for verb in ["serve", "unpin --node n1"] {
                let mut refused = command("timeout", "60");
                exits(refused.arg(old).args(verb.split(' ')).arg(dir), "", 5, cause);
            }
        }
        assert_eq!(contents(dir), before);
    }
}
