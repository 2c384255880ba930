//! A cluster that `ringwood dev` runs.

use std::io::{BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use ringwood_net::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::address::reserve_ports;
use crate::environment::current;
use crate::journal::skip_journal_fill;
use crate::poll::{ask, check_health};
use crate::process::{command, exits, feed, json, next_line, pid_of, ringwood, succeed};
use crate::wait::wait_for_ok;

/// `ringwood dev` on free ports.
pub struct Dev {
    pub process: Child,
    pub stdout: BufReader<ChildStdout>,
    pub endpoints: String,
    /// Each node's name, address and process id. Empty without `--processes`.
    pub nodes: Vec<(String, String, Pid)>,
}

impl Dev {
    pub fn start(dir: &Path, args: &[&str]) -> Self {
        Self::start_on(&reserve_ports(), dir, args)
    }

    /// Like `start`, but first gives new nodes sparse journals. `dev` would write 256 MiB for each.
    pub fn start_sparse(dir: &Path, count: u16, args: &[&str]) -> Self {
        let port = reserve_ports();
        let first: u16 = port.parse().unwrap();
        let voters = (1..=count).map(|n| format!("node-{n}=127.0.0.1:{}", first + n - 1));
        let voters = voters.collect::<Vec<_>>().join(",");
        for name in (1..=count).map(|number| format!("node-{number}")) {
            let node = dir.join(&name);
            if !node.exists() {
                let init = format!("init --cluster dev --node {name} --voters {voters} --shards 1");
                succeed(command(current(), &init).arg(&node), "");
                skip_journal_fill(&node);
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
        let endpoints = line.strip_prefix("ready ").expect("the first line is `ready`").to_string();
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
                    break Self { process, stdout, endpoints, nodes };
                }
                _ => panic!("an unexpected line: {line}"),
            }
        }
    }

    pub fn command(&self, args: &str) -> Command {
        let mut command = ringwood(&self.endpoints);
        command.args(args.split_whitespace());
        command
    }

    /// Runs a command that may fail.
    pub fn output(&self, args: &str) -> Output {
        feed(&mut self.command(args), b"")
    }

    #[track_caller]
    pub fn run(&self, args: &str) -> String {
        self.feed(args, "")
    }

    #[track_caller]
    pub fn feed(&self, args: &str, stdin: &str) -> String {
        succeed(&mut self.command(args), stdin)
    }

    #[track_caller]
    pub fn fails(&self, code: i32, args: &str, cause: &str) -> Output {
        exits(&mut self.command(args), "", code, cause)
    }

    pub fn status(&self) -> (Option<i32>, Value) {
        let output = self.output("status -o json");
        (output.status.code(), json(&output))
    }

    /// Polls `status` until its exit code and document meet the condition.
    #[track_caller]
    pub fn status_when(&self, condition: impl Fn(Option<i32>, &Value) -> bool) -> Value {
        wait_for_ok("the status is as expected", || match self.status() {
            (exit, status) if condition(exit, &status) => Ok(status),
            (exit, status) => Err(format!("exit code {exit:?}: {status}")),
        })
    }

    #[track_caller]
    pub fn await_status(&self, code: i32) -> Value {
        if code == 0 {
            let builder = Client::builder().endpoints(self.endpoints.split(','));
            wait_for_ok("the cluster is healthy", || ask(&builder, check_health)?);
        }
        self.status_when(|exit, _| exit == Some(code))
    }

    /// Waits until `status` shows these first and end offsets for the log at `position`.
    #[track_caller]
    pub fn await_offsets(&self, position: usize, first: &str, end: &str) {
        self.status_when(|_, status| {
            let log = &status["logs"][position];
            log["first_offset"] == first && log["end_offset"] == end
        });
    }

    pub fn end(mut self, signal: Signal) -> Option<i32> {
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
