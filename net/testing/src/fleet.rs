//! A cluster of real processes whose members can change, and a background load for it.

mod waits;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringwood_net::client::{Client, ClientBuilder};
use ringwood_net::security::Tls;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::address::unused_address;
use crate::environment::{current, tempdir};
use crate::journal::skip_journal_fill;
use crate::nodes::Nodes;
use crate::poll::runtime;
use crate::process::{Served, command, exits, feed, json, pid_of, start_captured, succeed};
use crate::wait::HANG_TIMEOUT;

pub struct Fleet {
    pub running: BTreeMap<String, Served>,
    pub addresses: BTreeMap<String, String>,
    /// The user in `certs` as whom clients connect; `None` for plaintext.
    pub tls: Option<String>,
    /// It runs the nodes and the commands.
    pub binary: String,
    has_long_timeout: bool,
    home: TempDir,
}

fn names() -> impl Iterator<Item = String> {
    (1..).map(|number| format!("n{number}"))
}

impl Fleet {
    /// Initialises and starts the nodes `n1`, `n2`, ...
    pub fn start(count: usize, init_args: &str) -> Self {
        Self::start_with(current(), count, init_args)
    }

    pub fn start_with(binary: &str, count: usize, init_args: &str) -> Self {
        let home = tempdir();
        let nodes = Nodes::init(binary, home.path(), count, init_args);
        let served = nodes.serve_all(binary, "--spin never");
        let mut fleet = Self::new(current(), home, nodes.addresses);
        fleet.running.extend(names().zip(served));
        fleet
    }

    /// Like `start`, but starts no node.
    pub fn init(count: usize, init_args: &str) -> Self {
        Self::init_with(current(), count, init_args)
    }

    pub fn init_with(binary: &str, count: usize, init_args: &str) -> Self {
        let home = tempdir();
        let nodes = Nodes::init(binary, home.path(), count, init_args);
        Self::new(binary, home, nodes.addresses)
    }

    fn new(binary: &str, home: TempDir, addresses: Vec<String>) -> Self {
        Self {
            running: BTreeMap::new(),
            addresses: names().zip(addresses).collect(),
            tls: None,
            binary: binary.into(),
            has_long_timeout: false,
            home,
        }
    }

    /// Restores the nodes `n1`, `n2`, ... of a cluster that is named like all others. Starts none.
    pub fn restore(location: &str, addresses: &[String], args: &str) -> Self {
        Self::restore_with(current(), &[], location, addresses, args)
    }

    pub fn restore_with(
        binary: &str,
        environment: &[(&str, String)],
        location: &str,
        addresses: &[String],
        args: &str,
    ) -> Self {
        let fleet = Self::new(binary, tempdir(), addresses.to_vec());
        let voters = fleet.addresses.iter().map(|(name, at)| format!("{name}={at}"));
        let args = format!("--cluster c --voters {} {args}", Vec::from_iter(voters).join(","));
        for name in fleet.addresses.keys() {
            let restore = format!("backup restore {location} {name} --node {name} {args}");
            succeed(fleet.command(&restore).envs(environment.to_vec()), "");
        }
        fleet
    }

    /// Lets each command wait for a minute, unless it has a `--timeout` of its own.
    pub fn with_long_timeout(mut self) -> Self {
        self.has_long_timeout = true;
        self
    }

    pub fn load_tls(&self, name: &str) -> Tls {
        let path = |file: String| self.dir("certs").join(file);
        Tls::load(path("ca.crt".into()), path(format!("{name}.crt")), path(format!("{name}.key")))
            .unwrap()
    }

    pub fn builder(&self) -> ClientBuilder {
        self.builder_at(self.endpoints())
    }

    fn builder_at(&self, endpoints: Vec<String>) -> ClientBuilder {
        let builder = Client::builder()
            .endpoints(endpoints)
            .append_timeout(HANG_TIMEOUT)
            .request_timeout(HANG_TIMEOUT);
        self.tls.iter().map(|name| self.load_tls(name)).fold(builder, ClientBuilder::tls)
    }

    pub fn dir(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Moves a node that has never run to another directory.
    pub fn move_to(&self, name: &str, new: &Path) {
        let dir = self.dir(name);
        for file in dir.read_dir().unwrap().flatten() {
            std::fs::copy(file.path(), new.join(file.file_name())).unwrap();
        }
        std::fs::remove_dir_all(&dir).unwrap();
        std::os::unix::fs::symlink(new, dir).unwrap();
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.running.keys().map(|name| self.addresses[name].clone()).collect()
    }

    /// The `init` command of a joining node.
    pub fn join_args(&self, dir: &str, name: &str, address: &str) -> String {
        format!(
            "init {dir} --node {name} --address {address} --join {}",
            self.endpoints().join(",")
        )
    }

    /// Initialises a node that joins the cluster. A name that was used before keeps its address.
    pub fn register(&mut self, name: &str, args: &str) {
        let address = self.addresses.entry(name.into()).or_insert_with(unused_address).clone();
        self.run(&format!("{} {args}", self.join_args(name, name, &address)));
    }

    pub fn join(&mut self, name: &str, args: &str) {
        self.register(name, args);
        self.serve(name, "");
    }

    pub fn serve(&mut self, name: &str, args: &str) {
        skip_journal_fill(&self.dir(name));
        let spin = ["--spin never", ""][usize::from(args.contains("--spin"))];
        let served = start_captured(&mut self.command(&format!("serve {name} {spin} {args}")));
        self.running.insert(name.into(), served);
    }

    pub fn kill(&mut self, name: &str) {
        self.running.remove(name).unwrap();
    }

    /// After `STOP`, it waits for all threads: they keep serving until the signalled one is scheduled.
    pub fn signal(&self, name: &str, signal: Signal) {
        let (node, started) = (&self.running[name].0, Instant::now());
        kill_process(pid_of(node), signal).unwrap();
        let is_awake = |thread: std::fs::DirEntry| {
            let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            status.contains("\nState:\tR") || status.contains("\nState:\tS")
        };
        let threads = || std::fs::read_dir(format!("/proc/{}/task", node.id())).unwrap();
        while signal == Signal::STOP && threads().flatten().any(is_awake) {
            assert!(started.elapsed() < HANG_TIMEOUT, "{name} does not stop");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn destroy(&mut self, name: &str) {
        self.kill(name);
        std::fs::remove_dir_all(self.dir(name)).unwrap();
    }

    /// A command that runs in the directory that holds the nodes.
    pub fn command(&self, args: &str) -> Command {
        let mut command = command(&self.binary, args);
        let is_local = ["cert", "init", "serve", "verify"].iter().any(|it| args.starts_with(it));
        if self.has_long_timeout && !is_local && !args.contains("--timeout") {
            command.arg("--timeout=60s");
        }
        command.current_dir(self.home.path());
        command
            .envs(self.tls.iter().map(|name| ("RINGWOOD_TLS_CERT", format!("certs/{name}.crt"))));
        if !self.running.is_empty() {
            command.env("RINGWOOD_ENDPOINTS", self.endpoints().join(","));
        }
        command
    }

    #[track_caller]
    pub fn run(&self, args: &str) -> String {
        self.feed(args, "")
    }

    #[track_caller]
    pub fn feed(&self, args: &str, stdin: &str) -> String {
        succeed(&mut self.command(args), stdin)
    }

    /// Runs an admin command, and waits for its operation to finish.
    #[track_caller]
    pub fn change(&self, args: &str) -> String {
        self.run(&format!("{args} --yes --wait --timeout 120s"))
    }

    /// Runs a command that may fail.
    pub fn output(&self, args: &str) -> Output {
        feed(&mut self.command(args), b"")
    }

    pub fn succeeds(&self, args: &str) -> bool {
        self.output(args).status.success()
    }

    #[track_caller]
    pub fn fails(&self, code: i32, args: &str, cause: &str) {
        exits(&mut self.command(args), "", code, cause);
    }

    pub fn json(&self, args: &str) -> Value {
        json(&self.output(&format!("{args} -o json")))
    }

    /// One field of each element of a list in a JSON document.
    pub fn column(&self, args: &str, list: &str, field: &str) -> Vec<Value> {
        self.json(args)[list].as_array().unwrap().iter().map(|it| it[field].clone()).collect()
    }

    #[track_caller]
    pub fn leader_of(&self, log: &str) -> String {
        let described = self.json(&format!("log describe {log}"));
        described["leader"].as_str().expect("a leader").into()
    }

    pub fn members(&self, field: &str) -> Vec<Value> {
        self.column("member list", "members", field)
    }

    pub async fn client(&self) -> Client {
        self.builder().connect().await.unwrap()
    }

    /// Appends numbered records to each log, and reads them back, until `Load::finish` is called.
    pub fn load(&self, logs: &'static [&'static str]) -> Load {
        let (builder, stop) = (self.builder(), Arc::new(AtomicBool::new(false)));
        let stopped = Arc::clone(&stop);
        let work = async move {
            let client = builder.connect().await.unwrap();
            let mut tails: Vec<_> = logs.iter().map(|log| client.tail(log, 0)).collect();
            let mut count = 0;
            while count == 0 || !stopped.load(Ordering::Relaxed) {
                for (log, tail) in logs.iter().zip(&mut tails) {
                    let mut pending = Vec::new();
                    for number in count..count + 8 {
                        pending.push((number, client.enqueue(log, number.to_string()).await));
                        tokio::task::yield_now().await;
                    }
                    for (number, outcome) in pending {
                        let outcome = outcome.await;
                        assert_eq!(outcome.offset(), Some(number), "{log}: {outcome}");
                        assert_eq!(tail.next().await.unwrap().bytes, number.to_string());
                    }
                }
                count += 8;
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
            count
        };
        let thread = std::thread::spawn(|| runtime().block_on(work));
        Load { logs, stop, thread }
    }
}

pub struct Load {
    logs: &'static [&'static str],
    stop: Arc<AtomicBool>,
    thread: JoinHandle<u64>,
}

impl Load {
    /// Checks that the client saw no error, and that each log has each record once and in order.
    pub fn finish(self, fleet: &Fleet) {
        self.stop.store(true, Ordering::Relaxed);
        let expected: String =
            (0..self.thread.join().unwrap()).map(|number| format!("{number}\n")).collect();
        for log in self.logs {
            assert!(fleet.run(&format!("read {log}")) == expected, "{log} differs");
        }
    }
}
