//! The exit code and message of a node whose disk fails or hangs.

use ringwood_testing::file_system::file_systems;
use ringwood_testing::{Fleet, Served, command, current, eventually, skip, succeed, tempdir};
use rustix::fs::{Mode, OFlags, open};
use rustix::process::Signal;

use crate::security::{await_log, log_of, serve};

#[test]
fn a_disk_failure_stops_the_node_with_code_1_and_names_the_file() {
    let dir = tempdir();
    let Some(file_systems) = file_systems(dir.path(), 1) else {
        return;
    };
    let mut fleet = Fleet::init(1, "--logs a");
    fleet.move_to("n1", &dir.path().join("node-1"));
    serve(&mut fleet, "n1", "");
    fleet.feed("append a --timeout 60s", "before\n");

    if let Err(cause) = file_systems[0].cut_power() {
        return skip(format!("needs to shut down a file system: {cause}"));
    }
    let is_acknowledged = fleet.succeeds("append a --count 1 --timeout 2s");
    assert!(!is_acknowledged, "a failed disk acknowledged a record");
    let code = fleet.running.remove("n1").unwrap().await_exit();
    let errors = log_of(&fleet, "n1");
    assert_eq!(code, Some(1), "{errors}");
    let last = errors.lines().last().unwrap();
    assert!(last.starts_with("error: a write to ") && last.contains("/journal"), "{errors}");
    assert!(last.contains("the node stops"), "{errors}");
}

#[test]
fn a_stop_with_a_hung_disk_says_so_and_exits_with_1() {
    let dir = tempdir();
    let Some(file_systems) = file_systems(dir.path(), 1) else {
        return;
    };
    let mut fleet = Fleet::init(1, "--logs a");
    fleet.move_to("n1", &dir.path().join("node-1"));
    serve(&mut fleet, "n1", "");
    fleet.feed("append a --timeout 60s", "before\n");

    let frozen = file_systems[0].freeze();
    fleet.output("append a --count 1 --timeout 1s");
    fleet.signal("n1", Signal::TERM);
    await_log(&fleet, "n1", "shutdown timed out");
    // The kernel keeps the process until then.
    drop(frozen);
    assert_eq!(fleet.running.remove("n1").unwrap().await_exit(), Some(1));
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
