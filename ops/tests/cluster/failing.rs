//! A node whose disk fails under it: how it exits, and what it says. The disk is an ext4 of the test's
//! own whose power is cut; where this machine does not let a test do that, it says so.

use std::io::{BufReader, Read};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Pid, Signal, kill_process};

use crate::file_system::file_systems;
use crate::nodes::{eventually, unused_address};
use crate::{PATIENCE, feed, next_line, ringwood, stderr, tempdir};

#[test]
fn a_disk_that_fails_ends_the_node_with_code_1_and_the_files_name() {
    let dir = tempdir();
    let Some(file_systems) = file_systems(dir.path(), 1) else {
        return;
    };
    let home = dir.path().join("node-1");
    let address = unused_address();
    let voters = format!("node-1={address}");
    let words = [
        "--cluster",
        "failing",
        "--node",
        "node-1",
        "--voters",
        &voters,
    ];
    let made = feed(ringwood("").arg("init").arg(&home).args(words), b"");
    assert_eq!(made.status.code(), Some(0), "{}", stderr(&made));
    let mut served = ringwood("")
        .arg("serve")
        .arg(&home)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut stdout = BufReader::new(served.stdout.take().expect("a pipe"));
    assert!(next_line(&mut stdout).starts_with("ready "));
    let append = |lines: &[u8], timeout| {
        feed(
            ringwood(&address).args(["append", "log-0", "--timeout", timeout]),
            lines,
        )
    };
    let before = append(b"before\n", "60s");
    assert_eq!(before.status.code(), Some(0), "{}", stderr(&before));

    if let Err(why) = file_systems[0].cut_power() {
        crate::skip(format!("cannot shut down a file system: {why}"));
        served.kill().expect("it runs");
        served.wait().expect("our child");
        return;
    }
    let after = append(b"after\n", "2s");
    assert_ne!(after.status.code(), Some(0), "nothing is stored any more");
    let begun = Instant::now();
    let status = loop {
        if let Some(status) = served.try_wait().expect("our child") {
            break status;
        }
        assert!(begun.elapsed() < PATIENCE, "it does not end");
        std::thread::sleep(Duration::from_millis(10));
    };
    let mut said = String::new();
    let mut pipe = served.stderr.take().expect("a pipe");
    pipe.read_to_string(&mut said).expect("text");
    assert_eq!(status.code(), Some(1), "{said}");
    let last = said.lines().last().expect("it says why");
    assert!(
        last.starts_with("error: a write to ") && last.contains("/journal"),
        "{said}"
    );
    assert!(last.contains("the node stops"), "{said}");
}

/// A start that waits, as for a disk that stands still: here for a pipe that nobody writes to.
#[test]
fn a_start_that_hangs_can_be_broken_off() {
    let dir = tempdir();
    let mut make = Command::new("mkfifo");
    let made = make.arg(dir.path().join("node.toml")).status();
    assert!(made.expect("mkfifo").success());
    let mut served = ringwood("")
        .arg("serve")
        .arg(dir.path())
        .spawn()
        .expect("the binary starts");
    // This succeeds once the node has the pipe open. Keeping it open blocks the node's read.
    let mut writer = None;
    eventually("the node opens node.toml", || {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        writer = open(dir.path().join("node.toml"), flags, Mode::empty()).ok();
        writer.is_some()
    });
    assert_eq!(served.try_wait().expect("our child"), None, "it waits");
    kill_process(Pid::from_child(&served), Signal::TERM).expect("our child");
    let begun = Instant::now();
    let status = loop {
        if let Some(status) = served.try_wait().expect("our child") {
            break status;
        }
        if begun.elapsed() > Duration::from_secs(10) {
            served.kill().expect("it runs");
            panic!("it does not end");
        }
        std::thread::sleep(Duration::from_millis(10));
    };
    assert_eq!(status.code(), Some(0));
}
