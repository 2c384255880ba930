//! Runs nodes as child processes of this test binary, so that tests can kill them with SIGKILL.
//! Their stderr is captured, and printed if the test fails.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use ringwood_net::{Node, init};
use ringwood_testing::{free_addresses, layout, wait_for};

/// The environment variable that gives a child process its node directory.
const SERVE: &str = "RINGWOOD_TEST_SERVE";

/// If this environment variable is set, the nodes run in polled mode.
const POLL: &str = "RINGWOOD_TEST_POLL";

#[test]
#[ignore = "not a test: the entry point of the child processes"]
fn child_main() {
    let dir = std::env::var(SERVE).expect("only `Processes` runs this");
    let is_polled = std::env::var_os(POLL).is_some();
    // A disk fault may prevent startup or stop the node. The parent decides whether that was
    // expected.
    let ended = match Node::builder(dir).poll(is_polled).start() {
        Ok(node) => {
            assert_eq!(node.uring().contains("polled mode: sqpoll"), is_polled);
            eprintln!("{}", started_line(std::process::id()));
            node.wait().err().map(|error| error.to_string())
        }
        Err(error) => Some(error.to_string()),
    };
    if let Some(error) = ended {
        eprintln!("node ended: {error}");
        // The same exit code as the `ringwood` binary.
        std::process::exit(1);
    }
}

fn started_line(pid: u32) -> String {
    format!("process {pid} has started its node")
}

pub(crate) struct Processes {
    dirs: Vec<PathBuf>,
    /// Each node's stderr, across all its restarts.
    stderr: Vec<File>,
    pub(crate) children: Vec<Child>,
}

impl Processes {
    fn spawn(dir: &Path, stderr: &File) -> Child {
        Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "processes::child_main", "--ignored", "--nocapture"])
            .env(SERVE, dir)
            .stdout(Stdio::null())
            .stderr(stderr.try_clone().unwrap())
            .spawn()
            .unwrap()
    }

    pub(crate) fn start(dirs: Vec<PathBuf>) -> Self {
        let stderr = dirs.iter().map(|_| tempfile::tempfile().unwrap());
        let stderr: Vec<File> = stderr.collect();
        let children = dirs.iter().zip(&stderr);
        let children = children.map(|(dir, stderr)| Self::spawn(dir, stderr)).collect();
        Self { dirs, stderr, children }
    }

    /// Kills a node. Panics if it has already exited, because that means it failed on its own.
    pub(crate) fn kill(&mut self, position: usize) {
        let ended = self.children[position].try_wait().unwrap();
        assert_eq!(ended, None, "node {position} ended before it was killed");
        self.kill_if_running(position);
    }

    /// Kills a node, unless it has exited already.
    pub(crate) fn kill_if_running(&mut self, position: usize) {
        self.children[position].kill().unwrap();
        self.children[position].wait().unwrap();
    }

    pub(crate) fn restart(&mut self, position: usize) {
        self.children[position] = Self::spawn(&self.dirs[position], &self.stderr[position]);
    }

    /// Waits until a node's start is complete. Its shards answer clients before that.
    pub(crate) fn wait_for_start(&self, position: usize) {
        let line = started_line(self.children[position].id());
        wait_for("the node's start", || self.stderr(position).contains(&line).then_some(()));
    }

    /// Waits for a node to exit by itself, and returns its exit code.
    pub(crate) fn wait_for_exit(&mut self, position: usize) -> Option<i32> {
        let child = &mut self.children[position];
        wait_for("the node's exit", || child.try_wait().unwrap()).code()
    }

    pub(crate) fn stderr(&self, position: usize) -> String {
        let mut stderr = vec![0; 1 << 20];
        let size = self.stderr[position].read_at(&mut stderr, 0).unwrap();
        String::from_utf8_lossy(&stderr[..size]).into_owned()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for position in 0..self.dirs.len() {
                eprintln!("stderr of node {position}:\n{}", self.stderr(position));
            }
        }
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Initialises `dirs` as the nodes of one cluster, and returns their addresses.
pub(crate) fn init_cluster(dirs: &[PathBuf]) -> Vec<String> {
    let addresses = free_addresses(dirs.len());
    for (number, dir) in (1..).zip(dirs) {
        init(dir, &layout(number, &addresses, &["log-0"])).unwrap();
    }
    addresses.iter().map(ToString::to_string).collect()
}

/// Returns a generator of random numbers below a bound. The seed differs between runs, because the
/// checked invariants must hold for any timing.
pub(crate) fn random_below() -> impl FnMut(u32) -> u32 {
    let mut rng = SplitMix64::seed_from_u64(std::process::id().into());
    move |bound| rng.next_u32() % bound
}
