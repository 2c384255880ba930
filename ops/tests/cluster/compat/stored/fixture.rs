//! Extracts a fixture, and runs its nodes at new addresses.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringwood_testing::{Fleet, command, eventually, json, start, succeed, unused_address};

use super::expected::Expected;
use crate::clocks::build_clock;

pub(super) const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

/// The nodes `n1`, `n2`, ... of a fixture, and what they must contain.
pub(in crate::compat) struct Fixture {
    pub(in crate::compat) fleet: Fleet,
    /// Each node's Kafka address.
    pub(super) brokers: BTreeMap<String, String>,
    pub(super) expected: Expected,
    has_own_clock: bool,
}

impl Fixture {
    /// Takes a name such as `0.1.3/cluster`. Starts no node.
    pub(in crate::compat) fn extract(name: &str) -> Self {
        let mut fleet = Fleet::init(0, "");
        let mut tar = command("tar", "--extract --xz --no-same-owner --touch --file");
        succeed(tar.arg(format!("{FOLDER}/{name}.tar.xz")).current_dir(fleet.dir("")), "");
        let json = fs::read(fleet.dir("expected.json")).unwrap();
        let expected: Expected = serde_json::from_slice(&json).unwrap();
        for number in 1..=expected.node_count {
            fleet.addresses.insert(format!("n{number}"), unused_address());
        }
        Self::new(fleet, expected)
    }

    /// Restores the latest backup in the folder `backup` as a new cluster, and starts its only node.
    pub(super) fn restore(&self) -> Self {
        let location = self.fleet.dir("backup").display().to_string();
        let fleet = Fleet::restore(&location, &[unused_address()], "");
        let mut restored = Self::new(fleet, self.expected.restored());
        restored.serve("n1");
        restored
    }

    fn new(fleet: Fleet, expected: Expected) -> Self {
        let brokers = fleet.addresses.keys().map(|node| (node.clone(), unused_address())).collect();
        Self { fleet: fleet.with_long_timeout(), brokers, expected, has_own_clock: false }
    }

    pub(in crate::compat) fn nodes(&self) -> Vec<String> {
        self.fleet.addresses.keys().cloned().collect()
    }

    /// The options of `serve` that give the nodes their new addresses, and this node its Kafka listener.
    pub(in crate::compat) fn serve_args(&self, node: &str) -> String {
        let voters = self.fleet.addresses.iter().map(|(name, address)| format!("{name}={address}"));
        let voters = Vec::from_iter(voters).join(",");
        let broker = &self.brokers[node];
        format!("--voters {voters} --no-balance --kafka {broker} --kafka-session-timeout 10min")
    }

    pub(in crate::compat) fn serve(&mut self, node: &str) {
        self.serve_with(node, "");
    }

    pub(super) fn serve_with(&mut self, node: &str, args: &str) {
        let args = format!("{} {args}", self.serve_args(node));
        if self.has_own_clock {
            let mut serve = self.fleet.command(&format!("serve {node} --spin never {args}"));
            serve.args(["--log-level", "error"]).env("LD_PRELOAD", self.fleet.dir("clocks.so"));
            self.fleet.running.insert(node.into(), start(&mut serve));
        } else {
            self.fleet.serve(node, &args);
        }
    }

    /// Stops the node cleanly.
    pub(in crate::compat) fn stop(&mut self, node: &str) {
        self.fleet.running.remove(node).unwrap().end();
    }

    #[track_caller]
    pub(in crate::compat) fn verify(&self, node: &str) {
        self.fleet.run(&format!("verify {node}"));
    }

    /// Sets the nodes' clock to when the fixture was written, so that its open transaction has not timed out.
    pub(super) fn rewind_clock(&mut self) {
        let written = UNIX_EPOCH + Duration::from_millis(self.expected.written_ms);
        let age = SystemTime::now().duration_since(written).unwrap_or_default();
        self.shift_clock("seconds-behind", age.as_secs());
    }

    /// Sets the nodes' clock a year ahead.
    pub(super) fn advance_clock(&mut self) {
        self.shift_clock("years-ahead", 1);
    }

    /// Nodes that start from now on have the machine's clock.
    pub(super) fn reset_clock(&mut self) {
        self.has_own_clock = false;
    }

    fn shift_clock(&mut self, file: &str, amount: u64) {
        build_clock(&self.fleet);
        File::create(self.fleet.dir(file)).unwrap().set_len(amount).unwrap();
        self.has_own_clock = true;
    }
}

/// Waits until a cluster that an earlier release has left at a lower feature level takes writes.
#[track_caller]
pub(in crate::compat) fn await_current_level(fleet: &Fleet) {
    eventually("the cluster is at level 6", || {
        let shown = fleet.output("cluster show -o json");
        shown.status.success() && json(&shown)["level"] == 6
    });
}
