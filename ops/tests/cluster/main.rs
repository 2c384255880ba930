//! End-to-end tests: the `ringwood` binary against clusters of real processes.
//!
//! Starting a cluster is slow, so most tests check several things on one. `Dev` runs `ringwood dev`.
//! `nodes::Nodes` runs `init` and `serve` from any release, and `fleet::Fleet` adds membership changes.

mod appends;
mod backup;
mod bench;
mod catalog_limits;
mod clients;
mod compaction;
mod compat;
mod corruption;
#[path = "../../../net/tests/it/cycles.rs"]
mod cycles;
mod disk_failure;
mod diverged;
#[path = "../../../net/tests/it/file_system.rs"]
#[allow(dead_code, reason = "the tests of ringwood-net use the rest")]
mod file_system;
mod fleet;
mod full_disk;
mod gossip;
mod growth;
mod host;
mod identity;
mod input;
mod kafka;
mod leases;
mod logs;
mod members;
mod misconfigured;
mod model;
mod nodes;
mod offline;
mod polled;
mod raw_clients;
mod rebuild;
mod recovery;
mod released_api;
mod requests;
mod retention;
mod security;
mod service;
mod settings;
mod settings_check;
mod shards;
#[path = "../../../net/tests/it/skip.rs"]
mod skip;
mod status;
mod tiering;
mod unsure;
#[path = "../../../net/tests/it/watchdog.rs"]
mod watchdog;
mod web;
mod write_paths;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::nodes::{eventually, reserve_ports};
use crate::skip::skip;

/// The timeout of every wait. It is long enough for a busy machine, so only a hang reaches it.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// `ringwood dev` on free ports.
struct Dev {
    process: Child,
    stdout: BufReader<ChildStdout>,
    endpoints: String,
    /// Each node's name, address and process id. Empty without `--processes`.
    nodes: Vec<(String, String, Pid)>,
}

impl Dev {
    fn start(dir: &Path, args: &[&str]) -> Self {
        Self::start_on(&reserve_ports(), dir, args)
    }

    /// Like `start`, but first gives new nodes sparse journals. `dev` would write 256 MiB for each.
    fn start_sparse(dir: &Path, count: u16, args: &[&str]) -> Self {
        let port = reserve_ports();
        let first: u16 = port.parse().unwrap();
        let voters = (1..=count).map(|n| format!("node-{n}=127.0.0.1:{}", first + n - 1));
        let voters = voters.collect::<Vec<_>>().join(",");
        for name in (1..=count).map(|number| format!("node-{number}")) {
            let node = dir.join(&name);
            if !node.exists() {
                let init = format!("init --cluster dev --node {name} --voters {voters} --shards 1");
                nodes::succeed(nodes::command(nodes::CURRENT, &init).arg(&node), "");
                nodes::skip_journal_fill(&node);
            }
        }
        Self::start_on(&port, dir, args)
    }

    fn start_on(port: &str, dir: &Path, args: &[&str]) -> Self {
        // The default depends on the machine, and tests name the files of shard 0.
        let one_shard = (!args.contains(&"--shards")).then_some("--shards=1");
        let mut process = ringwood("")
            .args(["dev", "--port", port, "--dir"])
            .arg(dir)
            .args(args)
            .args(one_shard)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdout = BufReader::new(process.stdout.take().unwrap());
        let line = next_line(&mut stdout);
        let endpoints = line
            .strip_prefix("ready ")
            .expect("the first line is `ready`")
            .to_string();
        let mut nodes = Vec::new();
        loop {
            let line = next_line(&mut stdout);
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [name, address, "pid", pid] => {
                    let pid = Pid::from_raw(pid.parse().unwrap()).unwrap();
                    nodes.push((name.to_string(), address.to_string(), pid));
                }
                ["data", "in", named] => {
                    assert_eq!(Path::new(named), dir.canonicalize().unwrap());
                    break Self {
                        process,
                        stdout,
                        endpoints,
                        nodes,
                    };
                }
                _ => panic!("an unexpected line: {line}"),
            }
        }
    }

    fn run(&self, args: &[&str]) -> Output {
        self.feed(args, b"")
    }

    fn feed(&self, args: &[&str], stdin: &[u8]) -> Output {
        feed(ringwood(&self.endpoints).args(args), stdin)
    }

    fn status(&self) -> (Option<i32>, Value) {
        let output = self.run(&["status", "-o", "json"]);
        (output.status.code(), json(&output))
    }

    /// Polls `status` until its exit code and document meet the condition.
    #[track_caller]
    fn status_when(&self, condition: impl Fn(Option<i32>, &Value) -> bool) -> Value {
        let started = Instant::now();
        loop {
            let (exit, status) = self.status();
            if condition(exit, &status) {
                return status;
            }
            assert!(
                started.elapsed() < HANG_TIMEOUT,
                "timed out at exit code {exit:?}: {status:#}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[track_caller]
    fn await_status(&self, code: i32) -> Value {
        self.status_when(|exit, _| exit == Some(code))
    }

    /// Waits until `status` shows these first and end offsets for the log at `position`.
    #[track_caller]
    fn await_offsets(&self, position: usize, first: &str, end: &str) {
        self.status_when(|_, status| {
            let log = &status["logs"][position];
            log["first_offset"] == first && log["end_offset"] == end
        });
    }

    fn end(mut self, signal: Signal) -> Option<i32> {
        kill_process(pid_of(&self.process), signal).unwrap();
        let mut rest = String::new();
        let _ = self.stdout.read_to_string(&mut rest);
        self.process.wait().unwrap().code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Needed if the test did not call `end`. The node processes die with their parent.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn ringwood(endpoints: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringwood"));
    nodes::clear_environment(&mut command);
    if !endpoints.is_empty() {
        command.env("RINGWOOD_ENDPOINTS", endpoints);
    }
    command
}

fn feed(command: &mut Command, stdin: &[u8]) -> Output {
    let mut process = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut pipe = process.stdin.take().unwrap();
    let stdin = stdin.to_vec();
    // The command may exit before it has read all its input.
    let feeder = std::thread::spawn(move || drop(pipe.write_all(&stdin)));
    let output = process.wait_with_output().unwrap();
    feeder.join().unwrap();
    output
}

fn next_line(stdout: &mut BufReader<ChildStdout>) -> String {
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    assert!(!line.is_empty(), "the process closed stdout early");
    line.trim_end().to_string()
}

fn json(output: &Output) -> Value {
    let errors = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}; stderr: {errors}"))
}

/// A test's size, which `.ci/soak` raises through the environment.
fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn pid_of(process: &Child) -> Pid {
    Pid::from_child(process)
}

/// A child process, usually `ringwood serve`. It is killed on drop.
struct Served(Child);

impl Served {
    fn start(dir: &Path) -> Self {
        let mut process = ringwood("")
            .arg("serve")
            .arg(dir)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdout = BufReader::new(process.stdout.take().unwrap());
        let line = next_line(&mut stdout);
        assert!(line.starts_with("ready "), "{}: {line}", dir.display());
        Self(process)
    }

    /// Waits for the process to exit, and returns its exit code.
    #[track_caller]
    fn await_exit(&mut self) -> Option<i32> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.0.try_wait().unwrap() {
                return status.code();
            }
            assert!(
                started.elapsed() < HANG_TIMEOUT,
                "the process does not exit"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Sends SIGTERM, and checks that the process exits with code 0.
    fn end(mut self) {
        kill_process(pid_of(&self.0), Signal::TERM).unwrap();
        assert_eq!(self.await_exit(), Some(0));
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A directory on the build's disk. /tmp may be a tmpfs, which a node refuses.
///
/// Every test that runs a node calls this, so it also starts the test's time limit.
fn tempdir() -> TempDir {
    watchdog::watch();
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn await_death(pid: Pid) {
    eventually("the process exits", || test_kill_process(pid).is_err());
}

/// A thousand lines, some with invalid UTF-8. The last has no newline.
fn thousand_lines() -> Vec<u8> {
    let mut lines = Vec::new();
    for number in 0..999u32 {
        lines.extend_from_slice(format!("line {number} ").as_bytes());
        lines.extend(
            (0..number % 300)
                .map(|i| (i * 7 + number) as u8)
                .filter(|byte| *byte != b'\n'),
        );
        lines.push(b'\n');
    }
    lines.extend_from_slice(b"\xff the last one has no newline");
    lines
}

#[test]
fn records_come_back_byte_for_byte_after_everything_was_killed() {
    let dir = tempdir();
    let lines = thousand_lines();
    let mut expected = lines.clone();
    expected.push(b'\n');

    let dev = Dev::start(dir.path(), &["--processes"]);
    assert_eq!(dev.nodes.len(), 3);
    let appended = dev.feed(&["append", "log-3", "-o", "json"], &lines);
    assert_eq!(appended.status.code(), Some(0), "{}", stderr(&appended));
    let summary = json(&appended);
    assert_eq!(summary["schema"], "ringwood.append/v1");
    assert_eq!(
        (&summary["first"], &summary["last"]),
        (&"0".into(), &"999".into())
    );
    assert_eq!(
        (&summary["count"], &summary["unknown"]),
        (&"1000".into(), &"0".into())
    );
    assert_eq!(dev.run(&["read", "log-3"]).stdout, expected);

    // Kill only the parent. Its children must not outlive it.
    kill_process(pid_of(&dev.process), Signal::KILL).unwrap();
    dev.nodes.iter().for_each(|(_, _, pid)| await_death(*pid));
    let gone = dev.run(&["read", "log-3", "--timeout", "2s"]);
    assert_eq!(gone.status.code(), Some(3), "{}", stderr(&gone));
    drop(dev);

    // Reopen the same directories in one process, on other ports.
    let dev = Dev::start(dir.path(), &[]);
    assert!(dev.nodes.is_empty());
    assert_eq!(
        dev.run(&["read", "log-3", "--from", "0", "--count", "1000"])
            .stdout,
        expected
    );
    let one = dev.run(&["read", "log-3", "--from", "999", "--raw"]);
    assert_eq!(one.stdout, b"\xff the last one has no newline");
    assert_eq!(dev.end(Signal::INT), Some(0));
}

#[test]
fn status_follows_nodes_that_are_killed_and_restarted() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 3, &["--processes"]);
    let healthy = dev.await_status(0);
    assert_eq!(healthy["schema"], "ringwood.status/v1");
    assert_eq!(healthy["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(healthy["logs"].as_array().unwrap().len(), 16);
    assert!(
        healthy["logs"][0]["commit"].is_string(),
        "64-bit numbers are strings"
    );

    let [first, second, _] = &dev.nodes[..] else {
        panic!("three nodes")
    };
    kill_process(first.2, Signal::KILL).unwrap();
    await_death(first.2);
    let appended = dev.run(&["append", "log-0", "--count", "100", "--size", "64"]);
    assert_eq!(appended.status.code(), Some(0), "{}", stderr(&appended));
    let degraded = dev.await_status(4);
    assert_eq!(degraded["nodes"][0]["reachable"], false);
    assert_eq!(degraded["nodes"][0]["incarnation"], Value::Null);

    kill_process(second.2, Signal::KILL).unwrap();
    await_death(second.2);
    let leaderless = dev.await_status(7);
    assert_eq!(leaderless["logs"][0]["leader"], Value::Null);
    for args in [
        &["append", "log-0", "--count", "1", "--timeout", "1s"][..],
        &["read", "log-0", "--timeout", "1s"],
    ] {
        let refused = dev.run(args);
        assert_eq!(
            refused.status.code(),
            Some(7),
            "{args:?}: {}",
            stderr(&refused)
        );
    }

    // Restart both with `serve`, on the addresses that `dev` gave them.
    let served = [first, second].map(|(name, ..)| Served::start(&dir.path().join(name)));
    dev.await_status(0);
    let read = dev.run(&["read", "log-0"]);
    assert_eq!(
        read.stdout.iter().filter(|byte| **byte == b'\n').count(),
        100
    );

    // A second `serve` on a directory is refused, and does not disturb the first.
    let twice = feed(
        ringwood("").arg("serve").arg(dir.path().join(&first.0)),
        b"",
    );
    assert_eq!(twice.status.code(), Some(5), "{}", stderr(&twice));
    assert!(stderr(&twice).starts_with("error: "));
    // So is a `serve` whose node name or voters do not match the directory.
    for args in [["--node", "node-3"], ["--voters", "outsider=127.0.0.1:1"]] {
        let other = feed(
            ringwood("")
                .arg("serve")
                .arg(dir.path().join(&first.0))
                .args(args),
            b"",
        );
        assert_eq!(other.status.code(), Some(5), "{args:?}: {}", stderr(&other));
    }
    served.into_iter().for_each(Served::end);
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn bad_input_gets_an_error_and_the_node_keeps_serving() {
    let dir = tempdir();
    let dev = Dev::start(dir.path(), &["--nodes", "1"]);
    let refused = |args: &[&str], stdin: &[u8], cause: &str| {
        let output = dev.feed(args, stdin);
        let stderr = stderr(&output);
        assert_eq!(output.status.code(), Some(5), "{args:?}: {stderr}");
        assert!(
            stderr.starts_with("error: ") && stderr.contains(cause),
            "{args:?}: {stderr}"
        );
        assert!(stderr.contains("\n  fix: "), "{args:?}: {stderr}");
        output
    };
    refused(&["append", "no-such-log"], b"x\n", "has no log no-such-log");
    refused(&["read", "no-such-log"], b"", "has no log no-such-log");
    refused(&["tail", "log-0", "--from", "7"], b"", "past the end");
    refused(&["read", "log-0", "--from", "1"], b"", "past the end");

    // The lines before an oversized one are stored, and counted in the summary.
    let mut lines = b"one\ntwo\n".to_vec();
    lines.resize(lines.len() + (1 << 20) + 1, b'x');
    let cut = refused(
        &["append", "log-0", "-o", "json"],
        &lines,
        "line 3 exceeds the record size limit",
    );
    assert_eq!(json(&cut)["count"], "2");
    assert_eq!(dev.run(&["read", "log-0"]).stdout, b"one\ntwo\n");
    let nothing = dev.run(&["read", "log-0", "--from", "2"]);
    assert_eq!(
        (nothing.status.code(), &nothing.stdout[..]),
        (Some(0), &b""[..])
    );
    let none = dev.run(&["append", "log-0", "-o", "json"]);
    assert_eq!(
        (none.status.code(), &json(&none)["first"]),
        (Some(0), &Value::Null)
    );

    // A port in use and a directory in use.
    let (_, port) = dev.endpoints.rsplit_once(':').unwrap();
    let other = tempdir();
    let other = other.path().to_str().unwrap();
    refused(
        &["dev", "--nodes", "1", "--port", port, "--dir", other],
        b"",
        "in use",
    );
    let args = [
        "dev",
        "--nodes",
        "1",
        "--processes",
        "--port",
        port,
        "--dir",
        other,
    ];
    refused(&args, b"", "node-1 exited before it was ready");
    let same = dir.path().to_str().unwrap();
    refused(&["dev", "--port", "0", "--dir", same], b"", "");
    refused(
        &["dev", "--nodes", "3", "--dir", same],
        b"",
        "holds 1 nodes, not 3",
    );

    // Connections that do not speak Ringwood's protocol.
    let mut noise = TcpStream::connect(&dev.endpoints).unwrap();
    let _ = noise.write_all(&vec![0xa5; 64 << 10]);
    let mut http = TcpStream::connect(&dev.endpoints).unwrap();
    http.write_all(b"GET / HTTP/1.1\r\nHost: ringwood\r\n\r\n")
        .unwrap();
    let silent = TcpStream::connect(&dev.endpoints).unwrap();
    for stream in [&mut noise, &mut http] {
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        let mut answer = Vec::new();
        // The node must close or reset the connection.
        if let Err(error) = stream.read_to_end(&mut answer) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}");
        }
    }

    // A closed output pipe is not an error, but a full output device is.
    let many = dev.run(&["append", "log-1", "--count", "20000", "--size", "100"]);
    assert_eq!(many.status.code(), Some(0), "{}", stderr(&many));
    let mut read = ringwood(&dev.endpoints)
        .args(["read", "log-1"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(read.stdout.take());
    let left = read.wait_with_output().unwrap();
    assert_eq!((left.status.code(), &left.stderr[..]), (Some(0), &b""[..]));
    let full = std::fs::File::options()
        .write(true)
        .open("/dev/full")
        .unwrap();
    let full = ringwood(&dev.endpoints)
        .args(["read", "log-1"])
        .stdout(full)
        .output();
    assert_eq!(full.unwrap().status.code(), Some(1));

    drop(silent);
    dev.await_status(0);
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn ctrl_c_ends_tail_and_append() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 1, &[]);
    let spawn = |args: &[&str]| {
        ringwood(&dev.endpoints)
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut tail = spawn(&["tail", "log-0", "--from", "0"]);
    let mut followed = BufReader::new(tail.stdout.take().unwrap());
    let mut append = spawn(&["append", "log-0", "-o", "json"]);
    let mut stdin = append.stdin.take().unwrap();
    for number in 0..3 {
        // Each record reaches `tail` while the stdin of `append` is still open.
        writeln!(stdin, "record {number}").unwrap();
        assert_eq!(next_line(&mut followed), format!("record {number}"));
    }
    kill_process(pid_of(&append), Signal::INT).unwrap();
    let append = append.wait_with_output().unwrap();
    assert_eq!(append.status.code(), Some(130));
    assert_eq!(json(&append)["count"], "3");
    kill_process(pid_of(&tail), Signal::INT).unwrap();
    assert_eq!(tail.wait().unwrap().code(), Some(130));

    // Ctrl-C must also work while the output pipe is full.
    let many = dev.run(&["append", "log-1", "--count", "20000", "--size", "100"]);
    assert_eq!(many.status.code(), Some(0), "{}", stderr(&many));
    let mut stuck = spawn(&["tail", "log-1", "--from", "0"]);
    let mut some = [0; 1];
    let pipe = stuck.stdout.as_mut().unwrap();
    pipe.read_exact(&mut some).unwrap();
    kill_process(pid_of(&stuck), Signal::INT).unwrap();
    assert_eq!(stuck.wait().unwrap().code(), Some(130));
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn a_read_before_the_trim_point_names_the_first_offset() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 3, &["--processes"]);
    let lines: Vec<u8> = (0..100)
        .flat_map(|n| format!("{n}\n").into_bytes())
        .collect();
    let appended = dev.feed(&["append", "log-1"], &lines);
    assert_eq!(appended.status.code(), Some(0), "{}", stderr(&appended));
    let beyond = dev.run(&["log", "trim", "log-1", "--before", "101"]);
    assert_eq!(beyond.status.code(), Some(5));
    assert!(
        stderr(&beyond).contains("past the end of log-1, 100"),
        "{}",
        stderr(&beyond)
    );
    let trimmed = dev.run(&["log", "trim", "log-1", "--before", "40", "-o", "json"]);
    assert_eq!(trimmed.status.code(), Some(0), "{}", stderr(&trimmed));
    assert_eq!(json(&trimmed)["first_offset"], "40");
    // A trim to a lower offset changes nothing.
    let again = dev.run(&["log", "trim", "log-1", "--before", "7"]);
    assert_eq!(again.stdout, b"log-1 begins at 40\n");
    let refused = dev.run(&["read", "log-1", "--from", "39"]);
    assert_eq!(refused.status.code(), Some(5));
    assert!(
        stderr(&refused).contains("--from 40"),
        "{}",
        stderr(&refused)
    );
    let read = dev.run(&["read", "log-1", "--from", "40"]);
    let rest = lines.split_inclusive(|byte| *byte == b'\n').skip(40);
    assert_eq!(read.stdout, rest.collect::<Vec<_>>().concat());
    dev.await_offsets(1, "40", "100");
    // Other logs are unchanged.
    dev.await_offsets(2, "0", "0");
    assert_eq!(dev.end(Signal::TERM), Some(0));
}
