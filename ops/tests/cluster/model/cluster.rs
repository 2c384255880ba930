//! The nodes of a model test, each with a Kafka listener and a server log.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use ringwood_core::bugs::Bug;
use ringwood_testing::{Fleet, current, skip_journal_fill, start};

use super::Mix;
use crate::clocks::build_clock;
use crate::compat::release;
use crate::full_disk::Mounted;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub(super) struct Cluster {
    pub(super) nodes: Mounted,
    brokers: Vec<String>,
    bug: Option<Bug>,
    /// The library that lets files in a node's [view](Self::view) change its wall clock.
    clock: PathBuf,
}

/// `MODEL_BINARY` tests another build, such as a release.
pub(super) fn binary() -> String {
    std::env::var("MODEL_BINARY").unwrap_or(current().into())
}

fn environment(bug: Option<Bug>) -> Vec<(&'static str, String)> {
    Vec::from_iter(bug.map(|it| ("RINGWOOD_BUG", format!("{it:?}"))))
}

impl Cluster {
    /// Takes out of the mix what this machine cannot do.
    pub(super) fn start(mix: &mut Mix, brokers: &[String]) -> Self {
        let old = mix.upgrade.and_then(release);
        mix.upgrade.take_if(|_| old.is_none());
        let args = format!("--logs fenced --shards {}", mix.shards);
        let init = || Fleet::init_with(&old.clone().unwrap_or_else(binary), NODES.len(), &args);
        let size = (300 + 256 * u64::from(mix.shards)) << 20;
        let mounted = mix.full_disks.then(|| Mounted::new(init(), &NODES, size)).flatten();
        mix.full_disks = mounted.is_some();
        Self::of(mounted.unwrap_or_else(|| Mounted::new(init(), &[], 0).unwrap()), brokers, mix.bug)
    }

    /// Restores a backup, and starts its nodes.
    pub(super) fn restore(
        location: &str,
        addresses: &[String],
        args: &str,
        brokers: &[String],
        bug: Option<Bug>,
    ) -> Self {
        let fleet = Fleet::restore_with(&binary(), &environment(bug), location, addresses, args);
        Self::of(Mounted::new(fleet, &[], 0).unwrap(), brokers, bug)
    }

    fn of(nodes: Mounted, brokers: &[String], bug: Option<Bug>) -> Self {
        let brokers = brokers.into();
        let clock = build_clock(&nodes.fleet);
        let mut cluster = Self { nodes, brokers, bug, clock };
        for name in Vec::from_iter(cluster.fleet().addresses.keys().cloned()) {
            cluster.serve(&name);
        }
        cluster.fleet().await_health();
        cluster
    }

    pub(super) fn fleet(&mut self) -> &mut Fleet {
        &mut self.nodes.fleet
    }

    /// A command with the injected bug.
    pub(super) fn command(&self, args: &str) -> Command {
        let mut command = self.nodes.fleet.command(args);
        command.envs(environment(self.bug));
        command
    }

    /// The address of a node's Kafka listener.
    pub(super) fn broker(&self, name: &str) -> &str {
        &self.brokers[name[1..].parse::<usize>().unwrap() - 1]
    }

    /// A node's working directory, through which it finds the archive.
    pub(super) fn view(&self, name: &str) -> PathBuf {
        let view = self.nodes.fleet.dir(&format!("view-{name}"));
        std::fs::create_dir_all(&view).unwrap();
        view
    }

    pub(super) fn serve(&mut self, name: &str) {
        let broker = self.broker(name);
        let spin = if name == "n1" { "adaptive" } else { "never" };
        let mut args = format!(
            "serve ../{name} --spin {spin} --cpus none --rack {name} --kafka {broker} --kafka-initial-rebalance-delay 0s"
        );
        let fleet = self.fleet();
        // One node has the smallest caches that two shards can have, so that it evicts and readers wait in line. Releases lack the flags.
        if name == "n2" && fleet.binary == current() {
            args += " --read-cache 0 --client-memory 16MiB --memory 1232MiB";
        }
        let log = File::options().create(true).append(true).open(fleet.dir("server.log"));
        skip_journal_fill(&fleet.dir(name));
        let view = self.view(name);
        let mut serve = self.command(&args);
        let served =
            start(serve.env("LD_PRELOAD", &self.clock).current_dir(view).stderr(log.unwrap()));
        self.fleet().running.insert(name.into(), served);
    }

    pub(super) fn last_warnings(&mut self) -> String {
        let log = std::fs::read_to_string(self.fleet().dir("server.log")).unwrap_or_default();
        let lines = Vec::from_iter(log.lines().filter(|it| !it.contains(" INFO ")));
        let last = lines[lines.len().saturating_sub(8)..].iter();
        last.map(|it| format!("{it:.250}\n")).collect()
    }
}
