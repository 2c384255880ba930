//! A cluster made with `init` and `serve`, in which every command can come from a different binary.

use std::io::BufReader;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use crate::{HANG_TIMEOUT, Served, feed, next_line, stderr};

/// The binary under test.
pub(crate) const CURRENT: &str = env!("CARGO_BIN_EXE_ringwood");

/// Directories and addresses of a cluster's nodes.
pub(crate) struct Nodes {
    pub(crate) dirs: Vec<PathBuf>,
    pub(crate) addresses: Vec<String>,
}

impl Nodes {
    /// Initialises `count` nodes below `home`. Arguments here and below are separated by spaces.
    pub(crate) fn init(binary: &str, home: &Path, count: usize, args: &str) -> Self {
        let names: Vec<_> = (1..=count).map(|number| format!("n{number}")).collect();
        let addresses: Vec<_> = names.iter().map(|_| unused_address()).collect();
        let voters = names
            .iter()
            .zip(&addresses)
            .map(|(name, at)| format!("{name}={at}"));
        let voters = voters.collect::<Vec<_>>().join(",");
        let dirs: Vec<_> = names.iter().map(|name| home.join(name)).collect();
        for (name, dir) in names.iter().zip(&dirs) {
            let args = format!("init --cluster c --node {name} --voters {voters} {args}");
            succeed(command(binary, &args).arg(dir), "");
        }
        Self { dirs, addresses }
    }

    pub(crate) fn serve(&self, binary: &str, position: usize, args: &str) -> Served {
        skip_journal_fill(&self.dirs[position]);
        start(command(binary, &format!("serve {args}")).arg(&self.dirs[position]))
    }

    pub(crate) fn serve_all(&self, binary: &str, args: &str) -> Vec<Served> {
        let served = (0..self.dirs.len())
            .map(|position| self.serve(binary, position, args))
            .collect();
        self.await_health(binary);
        served
    }

    pub(crate) fn client(&self, binary: &str, args: &str) -> Command {
        let mut client = command(binary, args);
        client.env("RINGWOOD_ENDPOINTS", self.addresses.join(","));
        client
    }

    /// Runs a client command that must succeed, and returns its stdout.
    #[track_caller]
    pub(crate) fn run(&self, binary: &str, args: &str, stdin: &str) -> String {
        succeed(&mut self.client(binary, args), stdin)
    }

    #[track_caller]
    pub(crate) fn await_health(&self, binary: &str) {
        eventually("the cluster is healthy", || {
            feed(&mut self.client(binary, "status"), b"")
                .status
                .success()
        });
    }
}

/// Gives a new directory a sparse journal, which saves writing 256 MiB of zeros.
pub(crate) fn skip_journal_fill(dir: &Path) {
    if !dir.join("lock").exists() && !dir.join("journal.made").exists() {
        for slot in 0..4 {
            std::fs::File::create_new(dir.join(format!("journal-{slot}")))
                .unwrap()
                .set_len(64 << 20)
                .unwrap();
        }
    }
}

/// A loopback address unique to this process, so that nobody takes the port while a node restarts.
pub(crate) fn unused_address() -> String {
    static PORT: AtomicU16 = AtomicU16::new(19_500);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let port = PORT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{middle}.{low}:{port}", high + 1)
}

/// The first of seven consecutive ports on 127.0.0.1, for `--port`.
///
/// They are below the ephemeral range, so that no outgoing connection takes one while its node is
/// down. A listener on the preceding port keeps other tests out of the block until this process exits.
pub(crate) fn reserve_ports() -> String {
    let listen = |port| TcpListener::bind(("127.0.0.1", port)).ok();
    // Gossip uses the UDP port of the same number.
    let is_free = |port| listen(port).is_some() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
    let (port, guard) = (21_000..27_000u16)
        .step_by(8)
        .filter_map(|port| Some((port, listen(port)?)))
        .find(|(port, _)| (port + 1..port + 8).all(is_free))
        .expect("a free block of ports");
    std::mem::forget(guard);
    (port + 1).to_string()
}

pub(crate) fn command(program: &str, args: &str) -> Command {
    let mut command = Command::new(program);
    clear_environment(command.args(args.split_whitespace()));
    command
}

/// Keeps the developer's own cluster out of the tests.
pub(crate) fn clear_environment(command: &mut Command) {
    for name in [
        "ENDPOINTS",
        "CLUSTER",
        "PROFILE",
        "TLS_CERT",
        "TLS_KEY",
        "TLS_CA",
    ] {
        command.env_remove(format!("RINGWOOD_{name}"));
    }
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RINGWOOD_SERVE_") {
            command.env_remove(name);
        }
    }
}

/// Starts a `serve` command and waits until it is ready.
pub(crate) fn start(command: &mut Command) -> Served {
    let mut served = Served(command.stdout(Stdio::piped()).spawn().unwrap());
    let line = next_line(&mut BufReader::new(served.0.stdout.take().unwrap()));
    assert!(line.starts_with("ready "), "{line}");
    served
}

#[track_caller]
pub(crate) fn succeed(command: &mut Command, stdin: &str) -> String {
    let output = feed(command, stdin.as_bytes());
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{command:?}: {}{stdout:.2000}",
        stderr(&output)
    );
    stdout
}

#[track_caller]
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < HANG_TIMEOUT,
            "timed out waiting until {what}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}
