//! The exit code and message of a node whose disk fails or hangs.

use std::fs::File;
use std::io::read_to_string;
use std::process::Stdio;

use ringwood_testing::file_system::file_systems;
use ringwood_testing::{
    Nodes, Served, command, current, eventually, feed, pid_of, skip, skip_journal_fill, start,
    succeed, tempdir,
};
use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Signal, kill_process};

#[test]
fn a_disk_failure_stops_the_node_with_code_1_and_names_the_file() {
    let dir = tempdir();
    let Some(file_systems) = file_systems(dir.path(), 1) else {
        return;
    };
    let nodes = Nodes::init(current(), &dir.path().join("node-1"), 1, "--logs a");
    skip_journal_fill(&nodes.dirs[0]);
    let mut node = start(
        command(current(), "serve")
            .arg(&nodes.dirs[0])
            .stderr(Stdio::piped()),
    );
    nodes.run(current(), "append a --timeout 60s", "before\n");

    if let Err(cause) = file_systems[0].cut_power() {
        return skip(format!("needs to shut down a file system: {cause}"));
    }
    let after = feed(
        &mut nodes.client(current(), "append a --timeout 2s"),
        b"after\n",
    );
    assert!(
        !after.status.success(),
        "a failed disk acknowledged a record"
    );
    let code = node.await_exit();
    let errors = read_to_string(node.0.stderr.take().unwrap()).unwrap();
    assert_eq!(code, Some(1), "{errors}");
    let last = errors.lines().last().unwrap();
    assert!(
        last.starts_with("error: a write to ") && last.contains("/journal"),
        "{errors}"
    );
    assert!(last.contains("the node stops"), "{errors}");
}

#[test]
fn a_stop_with_a_hung_disk_says_so_and_exits_with_1() {
    let dir = tempdir();
    let Some(file_systems) = file_systems(dir.path(), 1) else {
        return;
    };
    let nodes = Nodes::init(current(), &dir.path().join("node-1"), 1, "--logs a");
    skip_journal_fill(&nodes.dirs[0]);
    let log = dir.path().join("log");
    let mut serve = command(current(), "serve");
    let mut node = start(
        serve
            .arg(&nodes.dirs[0])
            .stderr(File::create(&log).unwrap()),
    );
    nodes.run(current(), "append a --timeout 60s", "before\n");

    let frozen = file_systems[0].freeze();
    feed(
        &mut nodes.client(current(), "append a --timeout 1s"),
        b"x\n",
    );
    kill_process(pid_of(&node.0), Signal::TERM).unwrap();
    eventually("the node gives up", || {
        let errors = std::fs::read_to_string(&log).unwrap();
        errors.contains("shutdown timed out")
    });
    // The kernel keeps the process until then.
    drop(frozen);
    assert_eq!(node.await_exit(), Some(1));
}

/// A FIFO in place of `node.toml` blocks the start, as a stalled disk would.
#[test]
fn sigterm_interrupts_a_start_that_hangs() {
    let dir = tempdir();
    succeed(command("mkfifo", "node.toml").current_dir(&dir), "");
    let node = Served(command(current(), "serve").arg(dir.path()).spawn().unwrap());
    // This succeeds once the node has the pipe open. Keeping it open blocks the node's read.
    let mut writer = None;
    eventually("the node opens node.toml", || {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        writer = open(dir.path().join("node.toml"), flags, Mode::empty()).ok();
        writer.is_some()
    });
    node.end();
}
