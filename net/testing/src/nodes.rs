//! A cluster made with `init` and `serve`, in which every command can come from a different binary.

use std::path::{Path, PathBuf};
use std::process::Command;

use ringwood_net::Client;

use crate::address::unused_address;
use crate::journal::skip_journal_fill;
use crate::poll::await_health;
use crate::process::{Served, command, start_captured, succeed};

/// Directories and addresses of a cluster's nodes.
pub struct Nodes {
    pub dirs: Vec<PathBuf>,
    pub addresses: Vec<String>,
}

impl Nodes {
    /// Initialises `count` nodes below `home`. Arguments here and below are separated by spaces.
    pub fn init(binary: &str, home: &Path, count: usize, args: &str) -> Self {
        let names: Vec<_> = (1..=count).map(|number| format!("n{number}")).collect();
        let addresses: Vec<_> = names.iter().map(|_| unused_address()).collect();
        let voters = names.iter().zip(&addresses).map(|(name, at)| format!("{name}={at}"));
        let voters = voters.collect::<Vec<_>>().join(",");
        let dirs: Vec<_> = names.iter().map(|name| home.join(name)).collect();
        for (name, dir) in names.iter().zip(&dirs) {
            let args = format!("init --cluster c --node {name} --voters {voters} {args}");
            succeed(command(binary, &args).arg(dir), "");
        }
        Self { dirs, addresses }
    }

    pub fn serve(&self, binary: &str, position: usize, args: &str) -> Served {
        skip_journal_fill(&self.dirs[position]);
        start_captured(command(binary, &format!("serve {args}")).arg(&self.dirs[position]))
    }

    pub fn serve_all(&self, binary: &str, args: &str) -> Vec<Served> {
        let served =
            (0..self.dirs.len()).map(|position| self.serve(binary, position, args)).collect();
        self.await_health(binary);
        served
    }

    pub fn client(&self, binary: &str, args: &str) -> Command {
        let mut client = command(binary, args);
        client.env("RINGWOOD_ENDPOINTS", self.addresses.join(","));
        client
    }

    /// Runs a client command that must succeed, and returns its stdout.
    #[track_caller]
    pub fn run(&self, binary: &str, args: &str, stdin: &str) -> String {
        succeed(&mut self.client(binary, args), stdin)
    }

    #[track_caller]
    pub fn await_health(&self, binary: &str) {
        let builder = Client::builder().endpoints(self.addresses.clone());
        await_health(&builder, self.client(binary, "status"));
    }
}
