//! Runs commands and reads their output.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;

use crate::environment::current;
use crate::wait::{eventually, wait_for};

pub fn command(program: &str, args: &str) -> Command {
    let mut command = Command::new(program);
    clear_environment(command.args(args.split_whitespace()));
    command
}

/// Keeps the developer's own cluster out of the tests.
pub fn clear_environment(command: &mut Command) {
    for name in ["ENDPOINTS", "CLUSTER", "TLS_CERT", "TLS_KEY", "TLS_CA"] {
        command.env_remove(format!("RINGWOOD_{name}"));
    }
    // Empty, it also overrides `profile use`.
    command.env("RINGWOOD_PROFILE", "");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RINGWOOD_SERVE_") {
            command.env_remove(name);
        }
    }
}

/// Starts a `serve` command and waits until it is ready.
pub fn start(command: &mut Command) -> Served {
    await_ready(Served(command.stdout(Stdio::piped()).spawn().unwrap()))
}

/// Like `start`, but the node's log is shown only if the test fails.
pub(crate) fn start_captured(command: &mut Command) -> Served {
    let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut node = Served(command.spawn().unwrap());
    let (pid, log) = (node.0.id(), BufReader::new(node.0.stderr.take().unwrap()));
    // The standard harness also captures what a test's threads print.
    std::thread::spawn(move || {
        for line in log.lines().map_while(Result::ok) {
            eprintln!("[{pid}] {line}");
        }
    });
    await_ready(node)
}

fn await_ready(mut node: Served) -> Served {
    let line = next_line(&mut BufReader::new(node.0.stdout.take().unwrap()));
    assert!(line.starts_with("ready "), "{line}");
    node
}

#[track_caller]
pub fn succeed(command: &mut Command, stdin: &str) -> String {
    let output = feed(command, stdin.as_bytes());
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {}{stdout:.2000}", stderr(&output));
    stdout
}

/// Runs a command that must exit with `code`, and have `cause` in its stderr.
#[track_caller]
pub fn exits(command: &mut Command, stdin: &str, code: i32, cause: &str) -> Output {
    let output = feed(command, stdin.as_bytes());
    let is_expected = output.status.code() == Some(code) && stderr(&output).contains(cause);
    assert!(is_expected, "{command:?}: {output:?}");
    output
}

pub fn ringwood(endpoints: &str) -> Command {
    let mut command = Command::new(current());
    clear_environment(&mut command);
    if !endpoints.is_empty() {
        command.env("RINGWOOD_ENDPOINTS", endpoints);
    }
    command
}

/// Starts a command whose three standard streams are pipes.
pub fn spawn_piped(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.stderr(Stdio::piped()).spawn().unwrap()
}

pub fn feed(command: &mut Command, stdin: &[u8]) -> Output {
    let mut process = spawn_piped(command);
    let mut pipe = process.stdin.take().unwrap();
    let stdin = stdin.to_vec();
    // The command may exit before it has read all its input.
    let feeder = std::thread::spawn(move || drop(pipe.write_all(&stdin)));
    let output = process.wait_with_output().unwrap();
    feeder.join().unwrap();
    output
}

pub fn next_line(stdout: &mut BufReader<ChildStdout>) -> String {
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    assert!(!line.is_empty(), "the process closed stdout early");
    line.trim_end().to_string()
}

pub fn json(output: &Output) -> Value {
    let errors = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}; stderr: {errors}"))
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub fn pid_of(process: &Child) -> Pid {
    Pid::from_child(process)
}

/// A child process, usually `ringwood serve`. It is killed on drop.
pub struct Served(pub Child);

impl Served {
    pub fn start(dir: &Path) -> Self {
        start_captured(ringwood("").arg("serve").arg(dir))
    }

    /// Starts a command, and returns it with its stdout.
    pub fn spawn(command: &mut Command) -> (Self, BufReader<ChildStdout>) {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        (Self(process), stdout)
    }

    /// A field of the process's `status` file in /proc, such as `SigIgn:`.
    pub fn status_field(&self, name: &str) -> String {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value.expect(name).trim().to_owned()
    }

    /// Like `status_field`, for a size such as `VmRSS:`.
    pub fn memory_kib(&self, name: &str) -> u64 {
        let size = self.status_field(name);
        size.trim_end_matches(" kB").parse().unwrap()
    }

    /// Waits for the process to exit, and returns its exit code.
    #[track_caller]
    pub fn await_exit(&mut self) -> Option<i32> {
        wait_for("the process exits", || self.0.try_wait().unwrap()).code()
    }

    /// Sends SIGTERM, and checks that the process exits with code 0.
    pub fn end(mut self) {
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

pub fn await_death(pid: Pid) {
    eventually("the process exits", || test_kill_process(pid).is_err());
}
