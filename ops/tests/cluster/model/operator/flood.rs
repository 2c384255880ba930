//! Loads on other logs, which change how the model's blocks are stored.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use ringwood_core::log::segment::span::SpanList;

use super::super::coverage::Count;
use super::super::data::Record;
use super::super::native::Session;
use super::super::{LOGS, lock};
use super::Operator;

const LOAD: &str = "bench --closed --concurrency 256 --payload 32KiB --warmup 0s";

impl Operator<'_> {
    /// Creates 40 logs for `work`, which gets their list, and deletes them again.
    fn with_other_logs(&mut self, work: impl FnOnce(&mut Self, &str)) {
        self.await_backup();
        let logs = Vec::from_iter((0..40).map(|it| format!("flood{it}")));
        self.run(&format!("log create {}", logs.join(" ")));
        work(self, &logs.join(","));
        self.run(&format!("log delete {} --yes", logs.join(" ")));
    }

    /// Overloads the nodes through other logs, which pushes the model's blocks out of the write caches.
    pub(super) fn flood(&mut self) {
        self.world.note("flood 40 other logs");
        self.with_other_logs(|it, logs| it.run(&format!("{LOAD} --duration 2s --log {logs}")));
    }

    /// Floods until the model's logs have blocks in a shared file. Once the other logs are deleted, the nodes copy
    /// those blocks into segments, beside whatever happens next.
    pub(super) fn share_files(&mut self) {
        self.heal();
        self.world.note("share journal files with 40 other logs");
        self.with_other_logs(|it, logs| {
            let (world, fleet) = (it.world, it.cluster.fleet());
            let listed = fleet.json("log list");
            let is_model = |it: &&serde_json::Value| LOGS.iter().any(|log| it["name"] == *log);
            let listed = listed["logs"].as_array().unwrap().iter().filter(is_model);
            let groups = BTreeSet::from_iter(listed.map(|it| it["group"].as_u64().unwrap()));
            let dirs = Vec::from_iter(fleet.running.keys().map(|name| fleet.dir(name)));
            let mut load = fleet.command(&format!("{LOAD} --duration 40s --log {logs}"));
            let mut load = load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
            let connect = |era| Session::connect(lock(&world.endpoints).clone(), era);
            let mut session = world.persist("connecting", connect);
            for log in LOGS.iter().cycle() {
                let count = span_count(&dirs, &groups);
                if count > 0 || load.try_wait().unwrap().is_some() {
                    lock(&world.counts).add(Count::Spans, count);
                    break;
                }
                session.append(world, log, vec![Record::of_size(1, 60_000)]);
                std::thread::sleep(Duration::from_millis(50));
            }
            let _ = load.kill();
            load.wait().unwrap();
        });
    }
}

/// The spans that these groups have in the tables of these nodes.
fn span_count(nodes: &[PathBuf], groups: &BTreeSet<u64>) -> usize {
    let shards = ["shared", "shard-1/shared"];
    let dirs = nodes.iter().flat_map(|node| shards.map(|it| node.join(it)));
    let files = dirs.flat_map(std::fs::read_dir).flatten().flatten();
    let tables = files.filter(|it| it.path().extension().is_some_and(|it| it == "table"));
    let lists = tables.filter_map(|it| SpanList::decode(&std::fs::read(it.path()).ok()?));
    let spans = lists.flat_map(|list| list.spans);
    spans.filter(|span| groups.contains(&span.segment.0.0.into())).count()
}
