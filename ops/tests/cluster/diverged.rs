//! A node whose log has valid checksums but a different history, because an operator admitted a
//! directory from a forked copy of the cluster. The node stops that replica until its directory is
//! replaced, and the other nodes continue.

use std::fs;
use std::path::Path;

use ringwood_testing::{
    Dev, command, current, feed, ringwood, skip_journal_fill, succeed, tempdir,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

/// Large enough that 2,000 records cause a segment write, whose checkpoint marks them as committed.
const SIZE: &str = "4KiB";

/// Starts the cluster, appends `count` records, and kills it once all nodes have them. Returns the
/// logs' terms. A clean stop would transfer leadership, and leave blocks that only some nodes have.
fn append_and_kill(home: &Path, count: u64) -> Vec<u64> {
    let dev = Dev::start_sparse(home, 3, &[]);
    dev.run(&format!("append log-0 --count {count} --size {SIZE}"));
    let status = await_complete(&dev, 3);
    assert_eq!(dev.end(Signal::KILL), None);
    let logs = status["logs"].as_array().unwrap();
    let term = |log: &Value| log["term"].as_str()?.parse().ok();
    let terms: Option<_> = logs.iter().map(term).collect();
    terms.expect("each log has a term")
}

fn unpin(home: &Path, node: &str, peer: &str) {
    let dir = home.join(node);
    let mut unpin = command(current(), &format!("unpin --node {peer}"));
    succeed(unpin.arg(dir), "");
}

/// The state of a node's replica of log-0.
fn state(status: &Value, node: usize) -> &str {
    status["logs"][0]["replicas"][node]["state"].as_str().unwrap_or("?")
}

fn alarms(status: &Value, node: usize) -> String {
    status["nodes"][node]["alarms"].to_string()
}

/// Waits until the third node has stopped its replica, and another node leads the log.
fn await_stop(dev: &Dev) {
    let status = dev.status_when(|_, status| {
        let is_stopped = state(status, 2) == "diverged"
            && alarms(status, 2).contains("so this replica has stopped");
        is_stopped && status["logs"][0]["leader"].is_string()
    });
    assert_ne!(status["logs"][0]["leader"], "node-3");
}

/// Waits until the first `count` nodes have caught up with every log and the others are down.
/// Returns that status.
fn await_complete(dev: &Dev, count: usize) -> Value {
    dev.status_when(|_, status| {
        let logs = status["logs"].as_array().unwrap();
        let is_complete = |log: &Value| {
            let replicas = log["replicas"].as_array().unwrap();
            let is_caught_up = |replica: &Value| {
                let is_active = replica["state"] == "leader" || replica["state"] == "follower";
                is_active && replica["lag_bytes"] == "0"
            };
            replicas.len() == 3
                && replicas[..count].iter().all(is_caught_up)
                && replicas[count..].iter().all(|replica| replica["state"] == "absent")
        };
        logs.iter().all(is_complete)
    })
}

#[test]
fn a_diverged_replica_stops_and_the_others_continue() {
    let (home, kept) = (tempdir(), tempdir());
    let (home, kept) = (home.path(), kept.path());
    append_and_kill(home, 10);
    succeed(
        command("cp", "-a --sparse=always node-1 node-2 node-3").arg(kept).current_dir(home),
        "",
    );
    let fork_terms = append_and_kill(home, 2_000);
    let fork = kept.join("other");
    fs::rename(home.join("node-3"), &fork).unwrap();
    for node in ["node-1", "node-2"] {
        fs::remove_dir_all(home.join(node)).unwrap();
        fs::rename(kept.join(node), home.join(node)).unwrap();
    }
    fs::rename(kept.join("node-3"), home.join("node-3")).unwrap();
    // Continue until every term exceeds the fork's, so that the forked node can never lead.
    let mut terms = append_and_kill(home, 2_300);
    let mut count = 2_310;
    while terms.iter().zip(&fork_terms).any(|(term, forked)| term <= forked) {
        terms = append_and_kill(home, 100);
        count += 100;
    }

    // The nodes would refuse the forked directory, so the operator makes them forget each other.
    fs::remove_dir_all(home.join("node-3")).unwrap();
    fs::rename(&fork, home.join("node-3")).unwrap();
    for (node, peer) in
        [("node-1", "node-3"), ("node-2", "node-3"), ("node-3", "node-1"), ("node-3", "node-2")]
    {
        unpin(home, node, peer);
    }
    let dev = Dev::start(home, &[]);
    await_stop(&dev);
    dev.status_when(|exit, status| {
        let text = format!("{}{}", alarms(status, 0), alarms(status, 1));
        exit == Some(4)
            && (text.contains("differs from the one on node-3")
                || text.contains("differ from those on node-3"))
    });
    dev.run("append log-0 --count 10 --size 64");
    dev.run("append log-1 --count 10 --size 64");
    let read = dev.run(&format!("read log-0 --from {count}"));
    assert_eq!(read.lines().count(), 10);
    assert_eq!(dev.end(Signal::TERM), Some(0));
    for (node, is_diverged) in [("node-1", false), ("node-3", true)] {
        let inspected = feed(ringwood("").arg("inspect").arg(home.join(node)), b"");
        let page = String::from_utf8_lossy(&inspected.stdout).into_owned();
        assert_eq!(page.contains("log-0: diverged"), is_diverged, "{page}");
    }

    // The replica stays stopped after a restart.
    let dev = Dev::start(home, &["--processes"]);
    await_stop(&dev);
    let (_, status) = dev.status();
    let cluster = status["cluster"]["name"].as_str().unwrap();

    // To repair the node, replace its directory once the others have caught up without it.
    kill_process(dev.nodes[2].2, Signal::KILL).unwrap();
    await_complete(&dev, 2);
    dev.end(Signal::TERM);
    let new = home.join("node-3");
    fs::remove_dir_all(&new).unwrap();
    let voters = "node-1=127.0.0.1:7401,node-2=127.0.0.1:7402,node-3=127.0.0.1:7403";
    let init = ["--cluster", cluster, "--node", "node-3", "--voters", voters];
    succeed(ringwood("").arg("init").arg(&new).args(init), "");
    unpin(home, "node-1", "node-3");
    unpin(home, "node-2", "node-3");
    skip_journal_fill(&new);
    let dev = Dev::start(home, &[]);
    let status = dev.await_status(0);
    assert_ne!(state(&status, 2), "diverged");
    assert_eq!(dev.end(Signal::TERM), Some(0));
}
