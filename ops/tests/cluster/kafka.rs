//! The Kafka listeners of real nodes.

mod abandoned;
mod batches;
pub(crate) mod clients;
mod commands;
mod compaction;
mod defaults;
mod differential;
mod fetch;
mod groups;
mod guide;
mod isolation;
mod large;
mod leaders;
mod listeners;
mod memory;
pub(crate) mod oracle;
pub(crate) mod placement;
mod produce;
mod programs;
pub(crate) mod python;
mod throttle;
mod topics;
mod transactions;

use std::collections::BTreeMap;

use kafka_protocol::messages::{DeleteTopicsRequest, MetadataRequest};
use ringwood_testing::kafka::{Raw, record, text};
use ringwood_testing::{Fleet, eventually, unused_address};

/// A cluster in which every node has a listener.
struct Brokers {
    fleet: Fleet,
    /// The listeners' addresses, by node name.
    addresses: BTreeMap<String, String>,
    serve_args: String,
}

impl Brokers {
    fn start(count: usize, serve_args: &str) -> Self {
        // A single node has two shards, and so two listener threads.
        let shards = if count == 1 { 2 } else { 1 };
        let mut brokers = Self {
            fleet: Fleet::init(count, &format!("--logs a --shards {shards}")),
            addresses: BTreeMap::new(),
            serve_args: serve_args.into(),
        };
        (1..=count).for_each(|number| brokers.serve(&format!("n{number}")));
        brokers.fleet.await_health();
        let mut raw = brokers.connect("n1");
        eventually("all brokers are listed", || {
            raw.call(9, &MetadataRequest::default()).brokers.len() == count
        });
        brokers
    }

    fn serve(&mut self, name: &str) {
        let address = self.addresses.entry(name.into()).or_insert_with(unused_address);
        self.fleet.serve(name, &format!("--kafka {address} {}", self.serve_args));
    }

    fn connect(&self, name: &str) -> Raw {
        Raw::connect(&self.addresses[name])
    }

    fn restart_all(&mut self) {
        let names: Vec<String> = std::mem::take(&mut self.fleet.running).into_keys().collect();
        names.iter().for_each(|name| self.serve(name));
    }

    /// The addresses of the running listeners, separated by commas.
    fn list(&self) -> String {
        self.fleet.running.keys().map(|name| &*self.addresses[name]).collect::<Vec<_>>().join(",")
    }
}

#[test]
fn bench_counts_the_records_of_prepared_batches_with_every_codec() {
    let brokers = Brokers::start(1, "");
    brokers.fleet.run("topic create log");
    let bench = format!(
        "bench --kafka {} --log log-0 --warmup 0s --duration 500ms --timeout 60s",
        brokers.list()
    );
    let huge = format!("{bench} --prepared 9 --payload 1MiB");
    brokers.fleet.fails(2, &huge, "exceed the 8 MiB");
    let mut acked = 0;
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let load = format!("--rate 95 --prepared 10 --json-records --compression {codec}");
        let report = brokers.fleet.json(&format!("{bench} {load}"));
        assert!(
            report["acked"] == 50 && report["rate_per_s"] == 100 && report["payload_bytes"] == 256,
            "{report}"
        );
        acked += 50;
    }
    let stored = brokers.fleet.run("read log-0");
    assert_eq!(stored.lines().count(), acked);
    let is_event = |it: &str| it.len() == 256 && it.starts_with("{\"timestamp\":");
    assert!(stored.lines().all(is_event), "{stored}");
}

#[test]
fn bench_writes_and_reads_over_the_kafka_protocol() {
    let brokers = Brokers::start(2, "");
    let bench = format!("bench --kafka {} --warmup 0s --duration 1s --payload 20", brokers.list());
    brokers.fleet.fails(
        5,
        &format!("{bench} --log log-0 --timeout 1s"),
        "there is no partition 0 of topic log",
    );
    brokers.fleet.fails(2, &format!("{bench} --log a"), "a does not name a partition");
    brokers.fleet.run("topic create log -p 3 --wait");
    let load = "--log log-0,log-1,log-2 --rate 600 --readers 3 --subscribers 2 --timeout 60s";
    let report = brokers.fleet.json(&format!("{bench} {load}"));
    let delivery = &report["delivery"][0];
    assert_eq!([&delivery["count"], &delivery["missing"]], [1_200, 0]);
    assert_eq!(report["durability"], "acks=all");
    let stored: usize = (0..3)
        .map(|index| brokers.fleet.run(&format!("read log-{index} -o json")).lines().count())
        .sum();
    assert!(
        stored >= 600 && report["acked"] == stored && report["errors"] == 0,
        "{stored} {report}"
    );
    for flags in ["", "--logs 1"] {
        let line = format!("{bench} {flags} --rate 10 --timeout 60s");
        assert_ne!(brokers.fleet.json(&line)["logs"][0], "log-0");
    }
    let report =
        brokers.fleet.json(&format!("{bench} --log log-0 --closed --readers 1 --read-from start"));
    assert!(
        report["readers"]["records"].as_u64() >= Some(200) && report["readers"]["errors"] == 0,
        "{report}"
    );
}

#[test]
fn connections_are_spread_over_one_listener_thread_per_shard() {
    let brokers = Brokers::start(1, "");
    let tasks = format!("/proc/{}/task", brokers.fleet.running["n1"].0.id());
    let wake_ups = || -> Vec<u64> {
        let tasks = std::fs::read_dir(&tasks).unwrap();
        let count = |task: std::fs::DirEntry| {
            let status = std::fs::read_to_string(task.path().join("status")).ok()?;
            let (_, rest) =
                status.strip_prefix("Name:\tkafka\n")?.split_once("\nvoluntary_ctxt_switches:")?;
            rest.split_whitespace().next()?.parse().ok()
        };
        tasks.flatten().filter_map(count).collect()
    };
    let mut connections = [(); 2].map(|()| brokers.connect("n1"));
    let mut busiest = Vec::new();
    for at in 0..2 {
        // The other thread learns of the new topic, although it knew the name.
        let delete = DeleteTopicsRequest::default().with_topic_names(vec![text("t")]);
        connections[1 - at].call(5, &delete);
        connections[1 - at].create("t", 1, 1, &[]);
        let before = wake_ups();
        for offset in 0..300 {
            assert_eq!(connections[at].produce("t", 0, record("x")).base_offset, offset);
        }
        let after = wake_ups();
        busiest.extend((0..after.len()).max_by_key(|thread| after[*thread] - before[*thread]));
    }
    busiest.sort_unstable();
    assert_eq!(busiest, [0, 1]);
}
