//! Nodes with several shards, and leader balancing.

use std::collections::BTreeSet;
use std::fs;

use ringwood_net::client::Client;
use ringwood_testing::{
    Dev, Fleet, Nodes, await_death, command, current, eventually, exits, feed, json, runtime,
    stderr, succeed, tempdir,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

use crate::polled::{field_of, thread_of};

const TEXT: &str = include_str!("../../../LICENSE");

/// One field of every element of a JSON array.
fn column(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[test]
fn sixteen_logs_on_two_shards_survive_the_kill_of_every_node() {
    let dir = tempdir();
    let dev = Dev::start(dir.path(), &["--shards", "2", "--processes"]);
    let logs: Vec<String> = (0..16).map(|number| format!("log-{number}")).collect();
    for log in &logs {
        dev.feed(&format!("append {log}"), &format!("{log}\n{TEXT}"));
    }
    let status = dev.await_status(0);
    assert_eq!(column(&status["nodes"], "shards"), [2, 2, 2]);
    assert_eq!(column(&status["logs"], "shard"), [0, 1].repeat(8));
    for (_, _, pid) in &dev.nodes {
        kill_process(*pid, Signal::KILL).unwrap();
        await_death(*pid);
    }
    dev.end(Signal::TERM);

    let mut other = command(current(), "dev --port 0 --shards 3 --dir");
    exits(other.arg(dir.path()), "", 5, "shard count is 2, not 3");
    let dev = Dev::start(dir.path(), &["--shards", "2"]);
    for log in &logs {
        assert_eq!(dev.run(&format!("read {log}")), format!("{log}\n{TEXT}"));
    }
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn tools_cover_every_shard_and_a_lost_or_swapped_shard_is_refused() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 2, "--shards 2 --logs a,b");
    let dir = &nodes.dirs[0];
    let tool = |args: &str, file: &str| feed(command(current(), args).arg(dir.join(file)), b"");
    assert!(tool("verify", "").status.success(), "before the first start");
    let mut served = nodes.serve_all(current(), "--cpus none");
    let records = format!("{}\n", "x".repeat(100_000)).repeat(60);
    nodes.run(current(), "append b", &records);
    eventually("shard 1 has a segment", || {
        !json(&tool("inspect -o json", ""))["logs"][1]["checkpoint"].is_null()
    });
    let scrub: Value = nodes.run(current(), "scrub --wait -o json", "").parse().unwrap();
    assert_eq!(column(&scrub["nodes"], "passes"), [1, 1]);
    assert!(scrub["nodes"][0]["done_bytes"].as_u64() > Some(1_000_000));
    served.remove(0).end();

    let segment = "shard-1/log-2/segment-00000000";
    let inspected = json(&tool("inspect -o json", ""));
    assert_eq!(column(&inspected["logs"], "shard"), [0, 1]);
    assert_eq!(column(&inspected["logs"], "end_offset"), ["0", "60"]);
    assert_eq!(inspected["logs"][1]["segments"][0]["file"], segment);
    assert!(
        succeed(command(current(), "dump").arg(dir.join(segment)), "").contains("group 2 log b ")
    );
    let mut bytes = fs::read(dir.join(segment)).unwrap();
    bytes[500_000] ^= 1;
    fs::write(dir.join(segment), bytes).unwrap();
    assert_eq!(json(&tool("verify -o json", ""))["bad"][0]["file"], segment);
    let repaired = json(&tool(&format!("verify -o json --repair-from {}", nodes.addresses[1]), ""));
    assert_eq!(column(&repaired["mended"], "file"), [segment]);
    assert_eq!(repaired["sound"], true);

    let aside = home.path().join("aside");
    fs::rename(dir.join("shard-1"), &aside).unwrap();
    assert!(stderr(&tool("serve", "")).contains("shard-1/journal-0"));
    assert_eq!(tool("verify", "").status.code(), Some(4));
    fs::rename(&aside, dir.join("shard-1")).unwrap();
    let swap = || {
        for name in ["journal-0", "pins", "journal.persist"] {
            fs::rename(dir.join(name), &aside).unwrap();
            fs::rename(dir.join("shard-1").join(name), dir.join(name)).unwrap();
            fs::rename(&aside, dir.join("shard-1").join(name)).unwrap();
        }
    };
    swap();
    assert_eq!(tool("serve", "").status.code(), Some(5));
    swap();
    let _restarted = nodes.serve(current(), 0, "");
    nodes.await_health(current());
    assert!(nodes.run(current(), "read b", "") == records);
}

#[test]
fn shard_threads_are_pinned_and_a_new_client_connects_to_the_owner() {
    let fleet = Fleet::start(1, "--shards 2 --logs a,b");
    let pid = fleet.running["n1"].0.id();
    for (shard, cpu) in ringwood_net::node::cores_for(0, 1, 2).into_iter().enumerate() {
        let thread = thread_of(pid, &format!("shard-{shard} "));
        assert_eq!(field_of(&thread, "Cpus_allowed_list:"), cpu.to_string());
    }
    let sockets = || {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
        let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        targets
            .filter(|target| target.to_string_lossy().starts_with("socket:"))
            .collect::<BTreeSet<_>>()
    };
    let runtime = runtime();
    let client = runtime.block_on(fleet.client());
    assert_eq!(runtime.block_on(client.end_offset("a")), Ok(0));
    let before = sockets();
    assert_eq!(runtime.block_on(client.end_offset("b")), Ok(0));
    // Count only new sockets: those of the earlier `status` may close at any time.
    assert_eq!(sockets().difference(&before).count(), 1);
}

#[test]
fn leaders_spread_around_an_explicit_transfer() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a,b,c,d,e,f");
    let _served = nodes.serve_all(current(), "");
    let runtime = runtime();
    let client = runtime.block_on(Client::builder().endpoints(&nodes.addresses).connect()).unwrap();
    let pin = || {
        ["a", "b", "c", "d"]
            .iter()
            .all(|log| runtime.block_on(client.transfer_leadership(log, "n2")).is_ok())
    };
    // On a busy machine, an election can end a transfer's effect and delay balancing by minutes.
    let is_balanced = (0..50).any(|_| {
        let is_placed = pin();
        // Longer than the hold-off, so that the balancer has had the chance to undo the transfers.
        std::thread::sleep(std::time::Duration::from_secs(7));
        let status = json(&feed(&mut nodes.client(current(), "status -o json"), b""));
        let leaders = column(&status["logs"], "leader");
        is_placed
            && leaders[..4] == ["n2"; 4]
            && (leaders[4..] == ["n1", "n3"] || leaders[4..] == ["n3", "n1"])
    });
    assert!(is_balanced);
}

#[test]
fn shard_counts_out_of_range_are_usage_errors() {
    for verb in ["init unused --cluster c --node n --voters n=localhost:1", "dev", "sim"] {
        for count in ["0", "65", "100000", "two"] {
            let mut refused = command(current(), &format!("{verb} --shards {count}"));
            exits(&mut refused, "", 2, "expected 1 to 64 shards");
        }
    }
}
