//! Runs nodes as child processes of this test binary, so that tests can kill them with SIGKILL.
//! Their stderr is captured, and printed if the test fails.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use ringwood_net::{Layout, Node, VoterAddress, init};

/// The environment variable that gives a child process its node directory.
const SERVE: &str = "RINGWOOD_TEST_SERVE";

/// Not a test: the entry point of the child processes.
#[test]
fn serve_if_told() {
    let Ok(dir) = std::env::var(SERVE) else {
        return;
    };
    // A disk fault may prevent startup or stop the node. The parent decides whether that was
    // expected.
    let ended = match Node::builder(dir).start() {
        Ok(node) => node.wait().err().map(|error| error.to_string()),
        Err(error) => Some(error.to_string()),
    };
    if let Some(error) = ended {
        eprintln!("node ended: {error}");
        // The same exit code as the `ringwood` binary.
        std::process::exit(1);
    }
}

pub(crate) struct Processes {
    dirs: Vec<PathBuf>,
    /// Each node's stderr, across all its restarts.
    said: Vec<File>,
    pub(crate) children: Vec<Child>,
}

impl Processes {
    fn spawn(dir: &Path, said: &File) -> Child {
        Command::new(std::env::current_exe().expect("this binary"))
            .args(["--exact", "processes::serve_if_told", "--nocapture"])
            .env(SERVE, dir)
            .stdout(Stdio::null())
            .stderr(said.try_clone().expect("a descriptor"))
            .spawn()
            .expect("a process")
    }

    pub(crate) fn start(dirs: Vec<PathBuf>) -> Self {
        let said = dirs.iter().map(|_| tempfile::tempfile().expect("a file"));
        let said: Vec<File> = said.collect();
        let children = dirs.iter().zip(&said);
        let children = children.map(|(dir, said)| Self::spawn(dir, said)).collect();
        Self {
            dirs,
            said,
            children,
        }
    }

    /// Kills a node. Panics if it has already exited, because that means it failed on its own.
    pub(crate) fn kill(&mut self, position: usize) {
        let ended = self.children[position].try_wait().expect("our child");
        assert_eq!(ended, None, "node {position} ended before it was killed");
        self.end(position);
    }

    /// Kills a node, whether it runs or not.
    pub(crate) fn end(&mut self, position: usize) {
        self.children[position].kill().expect("it runs");
        self.children[position]
            .wait()
            .expect("it is this process's child");
    }

    pub(crate) fn restart(&mut self, position: usize) {
        self.children[position] = Self::spawn(&self.dirs[position], &self.said[position]);
    }

    /// Waits for a node to exit by itself. Returns its exit code and the time waited.
    pub(crate) fn wait_for_end(&mut self, position: usize) -> (Option<i32>, Duration) {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.children[position].try_wait().expect("our child") {
                return (status.code(), begun.elapsed());
            }
            let patience = Duration::from_secs(30);
            assert!(begun.elapsed() < patience, "node {position} does not end");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    pub(crate) fn said(&self, position: usize) -> String {
        let mut said = vec![0; 1 << 20];
        let size = self.said[position].read_at(&mut said, 0).expect("readable");
        String::from_utf8_lossy(&said[..size]).into_owned()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for position in 0..self.dirs.len() {
                eprintln!("node {position} said:\n{}", self.said(position));
            }
        }
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Addresses that were free a moment ago.
pub(crate) fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let listeners: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port"))
        .collect();
    listeners
        .iter()
        .map(|listener| listener.local_addr().expect("bound"))
        .collect()
}

/// Initialises `dirs` as the nodes of one cluster, and returns their addresses.
pub(crate) fn make_homes(dirs: &[PathBuf]) -> Vec<String> {
    let addresses = free_addresses(dirs.len());
    let voters: Vec<VoterAddress> = (1..)
        .zip(&addresses)
        .map(|(number, address)| VoterAddress {
            name: format!("node-{number}"),
            address: address.to_string(),
        })
        .collect();
    for (dir, voter) in dirs.iter().zip(&voters) {
        let layout = Layout {
            cluster: "killed".into(),
            node: voter.name.clone(),
            voters: voters.clone(),
            logs: vec!["log-0".into()],
        };
        init(dir, &layout).expect("a new directory");
    }
    addresses.iter().map(ToString::to_string).collect()
}

/// Returns a generator of random numbers below a bound. The seed differs between runs, because the
/// checked invariants must hold for any timing.
pub(crate) fn dice() -> impl FnMut(u32) -> u32 {
    let mut rng = SplitMix64::seed_from_u64(std::process::id().into());
    move |bound| rng.next_u32() % bound
}
