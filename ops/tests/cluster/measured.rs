//! `bench` and `check perf` on real clusters: what they count is there, and what they leave is told.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use ringwood_net::ring::{Ring, RingOptions};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::file_system::file_systems;
use crate::nodes::{eventually, reserve_ports};
use crate::{Dev, await_death, feed, json, next_line, pid_of, ringwood, stderr, tempdir};

/// A second of load beside readers: the report.
fn measure(dev: &Dev, words: &[&str]) -> Value {
    let load = ["bench", "-o", "json", "--rate", "500", "--duration", "1s"];
    let output = dev.run(&[&load, words].concat());
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    serde_json::from_slice(&output.stdout).expect("a report")
}

#[test]
fn readers_beside_a_load_get_what_is_appended_or_all_that_is_kept() {
    let home = tempdir();
    let dev = Dev::start(home.path(), &[]);
    let number = |report: &Value, name: &str| report["readers"][name].as_u64();
    let report = measure(&dev, &["--warmup", "500ms", "--readers", "2"]);
    let acked = report["acked"].as_u64().expect("a number");
    let told = number(&report, "records").expect("a number");
    // Each reads all of it, warm-up included, but for what comes when the window is over.
    assert!(told > acked / 2 && told <= 2 * 750, "{report:#}");
    assert_eq!(number(&report, "bytes"), Some(256 * told));
    assert_eq!(number(&report, "errors"), Some(0));

    let scan = ["--warmup", "0s", "--readers", "1", "--read-from", "start"];
    // The reader loops, so it gets more records than the log holds, unless the host stalls.
    let mut stored = 750;
    eventually("the reader reads the log more than once", || {
        let report = measure(&dev, &scan);
        assert_eq!(report["readers"]["from"], "start");
        stored += 500;
        number(&report, "records") > Some(stored + 750)
    });

    let page = dev.run(&[&["bench", "--duration", "1s"], &scan[..]].concat());
    let page = String::from_utf8_lossy(&page.stdout).into_owned();
    assert!(
        page.contains("with readers (1, from the start) for 1 s"),
        "{page}"
    );
    assert!(
        page.contains("by 1 reader from the start, 0 errors"),
        "{page}"
    );
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn every_kind_of_loss_is_outlived_and_nothing_is_left() {
    let base = tempdir();
    let mut command = ringwood("");
    command.env("TMPDIR", base.path());
    command.args(["bench", "failover", "--trials", "1", "--warmup", "100ms"]);
    command.args(["--kind", "kill,freeze,cut,transfer", "--rtt", "1ms"]);
    let output = feed(
        command.args(["--port", &reserve_ports(), "-o", "json"]),
        b"",
    );
    let said = stderr(&output);
    assert_eq!(output.status.code(), Some(0), "{said}");
    let report = json(&output);
    assert_eq!(report["rtt_ms"], 1.0);
    // Whoever takes over says it within a second or two: after the last loss nobody may have the time.
    let taken = |line: &&str| line.contains(" leads log-") || line.contains(" leads @catalog");
    assert!(said.lines().filter(taken).count() >= 3, "{said}");
    let kinds = ["kill", "freeze", "cut", "transfer"];
    for (number, kind) in kinds.into_iter().enumerate() {
        let trial = &report["trials"][number];
        assert_eq!(trial["kind"], kind, "{report:#}");
        assert!(trial["leaderless_ms"].as_f64() > Some(0.0), "{trial:#}");
        assert!(trial["acked"].as_u64() > Some(0), "{trial:#}");
        assert_eq!(report["kinds"][number]["trials"], 1);
    }
    let mut left = base.path().read_dir().expect("it is there");
    assert!(left.next().is_none(), "its nodes' directories stay");
}

#[test]
fn a_leader_whose_disk_stalls_is_outlived_too() {
    let base = tempdir();
    let Some(disks) = file_systems(base.path(), 3) else {
        return;
    };
    let homes = ["node-1", "node-2", "node-3"].map(|name| base.path().join(name));
    let named = homes.each_ref().map(|home| home.display().to_string());
    let mut bench = ringwood("");
    bench.args(["bench", "failover", "--kind", "stall", "--trials", "1"]);
    bench.args([
        "--port",
        &reserve_ports(),
        "-o",
        "json",
        "--disks",
        &named.join(","),
    ]);
    let output = feed(&mut bench, b"");
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let trial = &json(&output)["trials"][0];
    assert_eq!(trial["kind"], "stall");
    assert!(trial["leaderless_ms"].as_f64() > Some(0.0), "{trial:#}");
    assert_eq!(trial["errors"], 0, "{trial:#}");
    for home in homes {
        let mut left = home.read_dir().expect("it thawed");
        assert!(left.next().is_none(), "its node's directory stays");
    }
    drop(disks);
}

#[test]
fn what_a_lever_is_worth_is_told_of_clusters_with_and_without_it() {
    if let Err(error) = Ring::new(&RingOptions::default()) {
        return println!("skipped: {error}");
    }
    let base = tempdir();
    let mut bench = ringwood("");
    bench.args(["bench", "levers", "--lever", "MultishotReceive,Spinning"]);
    bench.args([
        "--rounds",
        "1",
        "--duration",
        "200ms",
        "-o",
        "json",
        "--dir",
    ]);
    let output = feed(bench.arg(base.path()), b"");
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let report = json(&output);
    for (number, lever) in ["MultishotReceive", "Spinning"].into_iter().enumerate() {
        let told = &report["levers"][number];
        assert_eq!(told["lever"], lever);
        for (number, in_flight) in [1, 1_024].into_iter().enumerate() {
            let gain = &told["gains"][number];
            assert_eq!(gain["in_flight"], in_flight);
            for side in ["with", "without"] {
                let acked = gain["rounds"][0][side]["acked_per_s"].as_f64();
                assert!(acked > Some(0.0), "{gain:#}");
            }
        }
    }
    let mut left = base.path().read_dir().expect("it is there");
    assert!(left.next().is_none(), "its nodes' directories stay");
}

#[test]
fn a_node_does_without_what_it_is_told_to() {
    if let Err(error) = Ring::new(&RingOptions::default()) {
        return println!("skipped: {error}");
    }
    let dir = tempdir();
    let home = dir.path().join("node-1");
    let mut init = ringwood("");
    init.args(["init", "--cluster", "plain", "--node", "node-1"]);
    let made = feed(
        init.args(["--voters", "node-1=127.0.0.1:1"]).arg(&home),
        b"",
    );
    assert_eq!(made.status.code(), Some(0), "{}", stderr(&made));
    let mut serve = ringwood("");
    serve.args(["serve", "--listen", "127.0.0.1:0", "--spin", "never"]);
    serve.args(["--without", "MultishotReceive,BatchedSubmission"]);
    serve
        .arg(&home)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut node = serve.spawn().expect("it starts");
    next_line(&mut BufReader::new(node.stdout.take().expect("a pipe")));
    kill_process(pid_of(&node), Signal::TERM).expect("it lives");
    let output = node.wait_with_output().expect("our child");
    assert_eq!(output.status.code(), Some(0));
    let said = stderr(&output);
    for lever in ["MultishotReceive", "BatchedSubmission"] {
        let line = format!("{lever}: not used: switched off");
        assert!(said.contains(&line), "{said}");
    }
    assert!(said.contains("SingleIssuer: used"), "{said}");
}

/// Else a client would be cut off with the leader that it still reaches.
#[test]
fn clients_are_not_sent_where_nodes_dial_each_other() {
    let dir = tempdir();
    let home = dir.path().join("node-1");
    let voters = ["--voters", "node-1=127.0.0.1:1,node-2=127.0.0.1:2"];
    let mut init = ringwood("");
    init.args(["init", "--cluster", "apart", "--node", "node-1"])
        .arg(&home);
    let made = feed(init.args(voters), b"");
    assert_eq!(made.status.code(), Some(0), "{}", stderr(&made));
    let between = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = between.local_addr().expect("it is bound");
    let mut serve = ringwood("");
    serve
        .arg("serve")
        .arg(&home)
        .args(["--listen", "127.0.0.1:0"]);
    serve.args(["--dial", &format!("node-2={address}")]);
    let mut node = serve.stdout(Stdio::piped()).spawn().expect("it starts");
    let ready = next_line(&mut BufReader::new(node.stdout.take().expect("a pipe")));
    between.accept().expect("the node dials");
    let endpoint = ready.split_whitespace().nth(1).expect("its address");
    let status = feed(ringwood(endpoint).args(["status", "-o", "json"]), b"");
    assert_eq!(json(&status)["nodes"][1]["address"], "127.0.0.1:2");
    kill_process(pid_of(&node), Signal::TERM).expect("it lives");
    assert_eq!(node.wait().expect("our child").code(), Some(0));
}

#[test]
fn a_failover_bench_that_is_ended_leaves_no_node_not_even_a_frozen_one() {
    for signal in [Signal::INT, Signal::KILL] {
        let base = tempdir();
        let mut bench = ringwood("")
            .args(["bench", "failover", "--kind", "freeze", "--warmup", "100ms"])
            .args(["--port", &reserve_ports(), "-o", "json", "--dir"])
            .arg(base.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let said = BufReader::new(bench.stderr.take().expect("a pipe")).lines();
        let mut said = said.map(|line| line.expect("text"));
        let is_trial =
            |line: &String| line.starts_with("freeze ") && line.contains(" of 20: leader was ");
        assert!(said.any(|line| is_trial(&line)));
        let nodes = nodes_in(base.path());
        assert_eq!(nodes.len(), 3);
        await_frozen(&nodes);
        kill_process(pid_of(&bench), signal).expect("it lives");
        nodes.into_iter().for_each(await_death);
        let mut told = String::new();
        let mut stdout = bench.stdout.take().expect("a pipe");
        stdout.read_to_string(&mut told).expect("text");
        let code = bench.wait().expect("our child").code();
        if signal == Signal::INT {
            assert_eq!(code, Some(130));
            let report: Value = serde_json::from_str(&told).expect("a document");
            let completed = 1 + said.filter(is_trial).count();
            assert_eq!(report["kinds"][0]["trials"], completed, "{report:#}");
            let mut left = base.path().read_dir().expect("it is there");
            assert!(left.next().is_none(), "its nodes' directories stay");
        }
    }
}

/// The processes that run below `base`, by the locks of their directories.
fn nodes_in(base: &Path) -> Vec<Pid> {
    let mut homes = base.read_dir().expect("it is there");
    let home = homes.next().expect("a cluster").expect("it can be read");
    let nodes = home.path().read_dir().expect("a directory");
    let number = |node: std::io::Result<std::fs::DirEntry>| {
        let lock = node.expect("it can be read").path().join("lock");
        let number = std::fs::read_to_string(lock).expect("a node runs there");
        Pid::from_raw(number.trim().parse().expect("a number")).expect("a process")
    };
    nodes.map(number).collect()
}

/// Waits until one of them is stopped.
fn await_frozen(nodes: &[Pid]) {
    let is_frozen = |node: &Pid| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.as_raw_nonzero()));
        status.expect("it lives").contains("\nState:\tT")
    };
    eventually("a node is frozen", || nodes.iter().any(is_frozen));
}

#[test]
fn a_check_appends_only_where_nobody_can_mind() {
    let home = tempdir();
    let dev = Dev::start(home.path(), &[]);
    // Not to be held by any machine, and told after two seconds.
    let check = ["check", "perf", "--slo", "p50=1ns", "-o", "json"];
    let output = dev.run(&check);
    assert_eq!(output.status.code(), Some(4), "{}", stderr(&output));
    let report = json(&output);
    let findings = report["findings"].as_array().expect("a list");
    let last = findings.last().expect("it is not empty");
    assert_eq!(
        (&last["check"], &last["state"]),
        (&"end_to_end".into(), &"bad".into())
    );
    assert_eq!(report["run"]["acked"], 2_000);
    dev.await_offsets(0, "2000", "2000");

    let append = ["append", "log-0", "--count", "1"];
    assert_eq!(dev.run(&append).status.code(), Some(0));
    let refused = dev.run(&check);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    // The check fails if it sees a log in the middle of a leader transfer.
    eventually("a check without appends passes", || {
        let watched = dev.run(&["check", "perf", "-o", "json"]);
        assert_eq!(json(&watched)["run"], Value::Null);
        watched.status.success()
    });
    dev.await_offsets(0, "2000", "2001");
    let named = dev.run(&[&check[..], &["--log", "log-0"]].concat());
    assert_eq!(named.status.code(), Some(4), "{}", stderr(&named));
    dev.await_offsets(0, "2000", "4001");
    assert_eq!(dev.end(Signal::TERM), Some(0));
}
