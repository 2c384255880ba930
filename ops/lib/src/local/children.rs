//! Nodes as child processes, for `dev --processes` and the benchmarks.
//!
//! Each runs this binary's `serve` and dies with its parent. There is no automatic restart, because
//! users kill these nodes on purpose.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use ringwood_bench::relay::Relays;
use ringwood_net::cluster::default_logs;
use ringwood_net::config::Identity;
use ringwood_net::node::cores_for;
use ringwood_net::{Layout, VoterAddress};
use rustix::param::clock_ticks_per_second;
use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output;
use crate::cli::refusal;
use crate::cli::settings;

/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct ChildrenOptions {
    /// One data directory per node, created if missing.
    pub homes: Vec<PathBuf>,
    /// One listen address per node.
    pub addresses: Vec<String>,
    pub cluster: String,
    pub logs: Vec<String>,
    /// Shards per node.
    pub shard_count: usize,
    pub buffered_io: bool,
    /// Relays for peer traffic; clients bypass them.
    pub relays: Option<Relays>,
    /// Extra arguments for `serve`.
    pub args: Vec<String>,
    /// Further arguments for each node, if they differ.
    pub node_args: Vec<Vec<String>>,
}

impl ChildrenOptions {
    /// One node per address, below `dir`, with the default logs.
    pub fn new(cluster: &str, dir: &Path, addresses: Vec<String>) -> Self {
        let homes = (0..addresses.len()).map(|number| dir.join(name(number)));
        Self {
            homes: homes.collect(),
            addresses,
            cluster: cluster.to_string(),
            logs: default_logs(),
            shard_count: 1,
            buffered_io: false,
            relays: None,
            args: Vec::new(),
            node_args: Vec::new(),
        }
    }
}

/// A child process, which may have exited.
#[derive(Debug)]
pub struct Started {
    pub pid: u32,
    /// Its HTTP listener, if it has one.
    pub url: Option<String>,
    plan: Plan,
}

impl Started {
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    fn cpu_time(&self) -> Result<Duration, Failure> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid));
        let ticks = stat.ok().and_then(|stat| cpu_ticks(&stat));
        let ticks = ticks.ok_or_else(|| {
            let cause = format!("cannot read the CPU time of {}", self.name());
            Failure::new(Exit::Internal, cause).fix("see the node's messages above")
        })?;
        Ok(Duration::from_secs(ticks) / u32::try_from(clock_ticks_per_second()).unwrap_or(100))
    }
}

/// User plus system time: fields 14 and 15 of /proc/PID/stat.
fn cpu_ticks(stat: &str) -> Option<u64> {
    // Field 2, the process name, may contain spaces and brackets.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut ticks = fields.split(' ').skip(11).take(2).map(str::parse::<u64>);
    Some(ticks.next()?.ok()? + ticks.next()?.ok()?)
}

#[derive(Debug)]
pub struct Children {
    started: Vec<Started>,
    /// One task per running child, which returns its index and exit status.
    tasks: JoinSet<(usize, Option<ExitStatus>)>,
    stopping: watch::Sender<bool>,
}

impl Children {
    /// Starts all nodes and waits until they listen. If one fails, stops the others.
    pub async fn start(options: &ChildrenOptions) -> Result<Self, Failure> {
        let mut children = Self {
            started: Vec::new(),
            tasks: JoinSet::new(),
            stopping: watch::Sender::new(false),
        };
        match children.start_all(options).await {
            Ok(()) => Ok(children),
            Err(failure) => {
                children.stop().await;
                Err(failure)
            }
        }
    }

    async fn start_all(&mut self, options: &ChildrenOptions) -> Result<(), Failure> {
        let mut starting = Vec::new();
        for number in 0..options.addresses.len() {
            let plan = Plan::new(options, number)?;
            let (pid, stdout) = self.spawn(number, &plan)?;
            self.started.push(Started { pid, url: None, plan });
            starting.push(stdout);
        }
        for (number, stdout) in starting.into_iter().enumerate() {
            self.await_ready(number, stdout).await?;
        }
        Ok(())
    }

    /// Reaps a killed child, restarts it, and waits until it listens.
    pub async fn restart(&mut self, number: usize) -> Result<(), Failure> {
        let ended = self.tasks.join_next().await.expect("a child was killed");
        let (ended, status) = ended.expect("watching a child does not panic");
        if ended != number {
            let how = describe_exit(status);
            let cause = format!("{} exited unexpectedly: {how}", self.started[ended].name());
            return Err(Failure::new(Exit::Internal, cause).fix("see the node's messages above"));
        }
        let plan = self.started[number].plan.clone();
        let (pid, stdout) = self.spawn(number, &plan)?;
        self.started[number].pid = pid;
        self.await_ready(number, stdout).await
    }

    /// Starts a process and the task that supervises it.
    fn spawn(&mut self, number: usize, plan: &Plan) -> Result<(u32, ChildStdout), Failure> {
        let mut child = plan.spawn()?;
        let stdout = child.stdout.take().expect("stdout is a pipe");
        let pid = child.id().expect("it was not waited for");
        let stopping = self.stopping.subscribe();
        self.tasks.spawn(async move { (number, supervise(child, stopping).await) });
        Ok((pid, stdout))
    }

    /// Waits for the `ready` line. A node that exits first prints its own error.
    async fn await_ready(&mut self, number: usize, stdout: ChildStdout) -> Result<(), Failure> {
        let mut lines = BufReader::new(stdout).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            match line.split_once(' ') {
                Some(("ready", _)) => return Ok(()),
                Some(("http", url)) => self.started[number].url = Some(url.to_owned()),
                _ => {}
            }
        }
        let cause = format!("{} exited before it was ready", self.started[number].name());
        Err(Failure::new(Exit::Refused, cause).fix("see the node's messages above"))
    }

    /// The children in name order.
    pub fn iter(&self) -> impl Iterator<Item = &Started> {
        self.started.iter()
    }

    /// Total user and system CPU time.
    pub fn cpu_time(&self) -> Result<Duration, Failure> {
        self.started.iter().map(Started::cpu_time).sum()
    }

    pub fn addresses(&self) -> Vec<String> {
        self.started.iter().map(|child| child.plan.address.clone()).collect()
    }

    /// Reports each child that exits. Cancel safe.
    pub async fn watch(&mut self) -> ! {
        loop {
            let Some(ended) = self.tasks.join_next().await else { std::future::pending().await };
            let (number, status) = ended.expect("watching a child does not panic");
            let child = &self.started[number];
            let (name, pid, how) = (child.name(), child.pid, describe_exit(status));
            let serve = &child.plan.serve;
            output::message(format!("warning: {name} (pid {pid}) exited: {how}\n  fix: {serve}"));
        }
    }

    /// Stops all children and waits for them.
    pub async fn stop(mut self) {
        self.stopping.send_replace(true);
        while let Some(ended) = self.tasks.join_next().await {
            let (number, status) = ended.expect("watching a child does not panic");
            if status.is_none() {
                let name = self.started[number].name();
                output::message(format!("{name} did not stop and was killed"));
            }
        }
    }
}

fn describe_exit(status: Option<ExitStatus>) -> String {
    status.map_or("exit status unknown".to_string(), |s| s.to_string())
}

/// The node name for a zero-based index.
fn name(number: usize) -> String {
    format!("node-{}", number + 1)
}

/// How a child is started.
#[derive(Clone, Debug)]
struct Plan {
    name: String,
    address: String,
    home: PathBuf,
    voters: String,
    /// The value of `--dial`, if relays are used.
    dialled: Option<String>,
    buffered_io: bool,
    args: Vec<String>,
    /// The command that restarts the node manually.
    serve: String,
}

impl Plan {
    fn new(options: &ChildrenOptions, number: usize) -> Result<Self, Failure> {
        let voters: Vec<VoterAddress> = options
            .addresses
            .iter()
            .enumerate()
            .map(|(number, address)| VoterAddress { name: name(number), address: address.clone() })
            .collect();
        let home = options.homes[number].clone();
        let args: Vec<_> = voters.iter().map(|v| format!("{}={}", v.name, v.address)).collect();
        if !home.is_dir() {
            let layout = Layout {
                cluster: options.cluster.clone(),
                node: name(number),
                voters: voters.clone(),
                logs: options.logs.clone(),
            };
            ringwood_net::init_sharded(&home, &layout, options.shard_count)
                .map_err(|error| refusal::of_config(&error))?;
        }
        let mut plan = Self {
            name: name(number),
            address: options.addresses[number].clone(),
            home,
            voters: args.join(","),
            dialled: options.relays.as_ref().map(|relays| dialled(relays, number, &voters)),
            buffered_io: options.buffered_io,
            args: options.args.clone(),
            serve: String::new(),
        };
        if options.shard_count > 1 {
            let cpus = cores_for(number, voters.len(), options.shard_count);
            let cpus: Vec<String> = cpus.iter().map(usize::to_string).collect();
            let cpus = if cpus.is_empty() { "none".into() } else { cpus.join(",") };
            plan.args.extend(["--cpus".into(), cpus]);
        }
        plan.args.extend(options.node_args.get(number).into_iter().flatten().cloned());
        plan.serve = plan.command_line(&voters)?;
        Ok(plan)
    }

    /// The shortest `serve` command that starts this node.
    fn command_line(&self, voters: &[VoterAddress]) -> Result<String, Failure> {
        let identity = Identity::read(&self.home).map_err(|error| refusal::of_config(&error))?;
        let is_known = |voter: &VoterAddress| {
            identity.voters.iter().any(|v| v.name == voter.name && v.address == voter.address)
        };
        let mut line = format!("{} serve {}", output::program(), self.home.display());
        if !voters.iter().all(is_known) {
            line.push_str(&format!(" --voters {}", self.voters));
        }
        if self.buffered_io {
            line.push_str(" --buffered-io");
        }
        for arg in &self.args {
            line.extend([" ", arg]);
        }
        Ok(line)
    }

    /// Call on the main thread: the child is killed when the spawning thread exits.
    fn spawn(&self) -> Result<Child, Failure> {
        let fault =
            |error| Failure::new(Exit::Internal, format!("cannot start {}: {error}", self.name));
        let mut command = Command::new(std::env::current_exe().map_err(fault)?);
        // Such variables are meant for the user's own node.
        let names = std::env::vars_os().map(|(name, _)| name);
        for name in names.filter(|it| it.to_string_lossy().starts_with(settings::PREFIX)) {
            command.env_remove(name);
        }
        command.arg("serve").arg(Path::new(&self.home));
        command.args(["--node", &self.name, "--voters", &self.voters]);
        command.args(["--die-with", &getpid().as_raw_nonzero().to_string()]);
        // The nodes share one machine with other work.
        command.args(["--read-cache", "64MiB"]);
        if let Some(dialled) = &self.dialled {
            command.args(["--dial", dialled]);
        }
        if self.buffered_io {
            command.arg("--buffered-io");
        }
        command.args(&self.args);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        // A separate process group keeps the terminal's Ctrl-C from reaching the child.
        command.process_group(0);
        command.spawn().map_err(fault)
    }
}

/// The `--dial` value that routes a node's peer connections through the relays.
fn dialled(relays: &Relays, number: usize, voters: &[VoterAddress]) -> String {
    let others = voters.iter().enumerate();
    let others = others.filter(|(other, _)| *other != number);
    let args = others.map(|(other, voter)| {
        let address = relays.address(number, other);
        format!("{}={address}", voter.name)
    });
    args.collect::<Vec<_>>().join(",")
}

/// Waits for the child to exit, stopping it on request. Returns `None` if it had to be killed.
async fn supervise(mut child: Child, mut stopping: watch::Receiver<bool>) -> Option<ExitStatus> {
    tokio::select! {
        status = child.wait() => return status.ok(),
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
    // `id` is `None` once the child is reaped, so a reused pid is never signalled.
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
        // An error means that it has already exited. A frozen child needs SIGCONT to see SIGTERM.
        let _ = kill_process(pid, Signal::TERM);
        let _ = kill_process(pid, Signal::CONT);
    }
    if let Ok(status) = timeout(STOP_TIMEOUT, child.wait()).await {
        return status.ok();
    }
    let _ = child.kill().await;
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_ignores_the_process_name() {
        let stat = "7 (a) R (b) S 1 7 7 0 -1 4194560 90 0 0 0 250 31 5 6 20 0 2 0 100";
        assert_eq!(cpu_ticks(stat), Some(281));
        assert_eq!(cpu_ticks("7 (a) S 1"), None);
    }
}
