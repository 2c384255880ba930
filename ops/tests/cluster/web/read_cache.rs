//! The read cache of a real node, as its metrics show it.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use ringwood_core::frame::code::ReadMode;
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{self, Raw};
use ringwood_testing::wire::Wire;
use ringwood_testing::{
    Fleet, Served, command, current, eventually, skip, skip_journal_fill, start, unused_address,
};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

const MIB: f64 = (1 << 20) as f64;
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const RECORD_SIZE: usize = 250_000;

fn value(offset: usize) -> Vec<u8> {
    vec![offset as u8; RECORD_SIZE]
}

fn produce(broker: &str, offsets: std::ops::Range<usize>) {
    let mut raw = Raw::connect(broker);
    for offset in offsets {
        assert_eq!(raw.produce("t", 0, kafka::record(value(offset))).error_code, 0);
    }
}

/// Checks the response to a Fetch of version 11, and returns the offset after it.
fn receive(raw: &mut Raw, from: usize) -> usize {
    let response = raw.receive::<FetchRequest>(11).unwrap();
    let records = kafka::records(&response.responses[0].partitions[0]);
    assert!((from..).zip(&records).all(|(at, it)| it.value.as_deref() == Some(&value(at))));
    from + records.len()
}

fn page_faults(node: &Served) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.0.id())).unwrap();
    stat.rsplit(") ").next().unwrap().split(' ').nth(7).unwrap().parse().unwrap()
}

/// `RINGWOOD_CACHE_LOAD` replaces the flags of `bench`, for example by `--rate 1000 --payload 256`.
#[test]
fn three_nodes_cache_each_record_once_and_a_first_pass_reads_no_disk() {
    let full_load = "--closed --concurrency 1024 --payload 16KiB".to_owned();
    let load = std::env::var("RINGWOOD_CACHE_LOAD").unwrap_or(full_load);
    let logs = "a,b,c";
    let mut fleet = Fleet::init(3, &format!("--logs {logs}")).with_long_timeout();
    let addresses = [unused_address(), unused_address(), unused_address()];
    for (name, http) in NODES.iter().zip(&addresses) {
        fleet.serve(name, &format!("--http {http} --memory 3GiB"));
    }
    fleet.await_health();
    // A new leader has only its window.
    fleet.await_leaders("each node leads a log", |it| NODES.iter().all(|node| it.contains(node)));
    let total = |name: &str| addresses.iter().map(|http| scrape(http)[name]).sum::<f64>();
    // Each journal passes through its window of 128 MiB four times.
    while total("journal_written_bytes_total") < 3.0 * 512.0 * MIB {
        fleet.run(&format!("bench --log {logs} --warmup 0s --duration 2s {load}"));
    }
    for log in logs.split(',') {
        let mut read = fleet.command(&format!("read {log} --raw"));
        assert!(read.stdout(Stdio::null()).status().unwrap().success());
    }
    // The metrics are up to a second old.
    let mut stored = 0.0;
    eventually("the reads are counted", || {
        std::thread::sleep(Duration::from_millis(1100));
        let before = std::mem::replace(&mut stored, total("read_bytes_total"));
        stored > 0.0 && stored == before
    });
    let cached = total("read_cache_bytes") / stored;
    let free = total("read_cache_free_bytes") / stored;
    let from_disk = total("read_disk_bytes_total") / stored;
    println!(
        "per byte of {stored} stored: {cached:.3} cached, {free:.3} free, {from_disk:.4} read"
    );
    assert!(cached + free <= 1.3 && from_disk <= 0.02);
}

/// The node sees a machine whose free memory the test sets.
#[test]
fn written_records_are_served_from_memory_until_the_machine_needs_it() {
    if !command("unshare", "-rm true").status().is_ok_and(|it| it.success()) {
        return skip("needs a mount namespace, for a private /proc/meminfo");
    }
    let (mut fleet, http, broker) =
        (Fleet::init(1, "--logs t-0"), unused_address(), unused_address());
    let meminfo = fleet.dir("meminfo");
    let set_free = |gib: u64| {
        fs::write(&meminfo, format!("MemTotal: {} kB\nMemAvailable: {} kB\n", 16 << 20, gib << 20))
    };
    set_free(8).unwrap();
    skip_journal_fill(&fleet.dir("n1"));
    let mut serve = command("unshare", "-rm sh -c");
    serve.args([
        r#"mount --bind meminfo /proc/meminfo && exec "$@""#,
        "sh",
        current(),
        "serve",
        "n1",
    ]);
    serve.args(["--spin=never", "--memory=4GiB", "--http", &http, "--kafka", &broker]);
    fleet.running.insert("n1".into(), start(serve.current_dir(meminfo.parent().unwrap())));
    fleet.await_health();
    produce(&broker, 0..1000);

    let (mut raw, mut at, faults) = (Raw::connect(&broker), 0, page_faults(&fleet.running["n1"]));
    while at < 1000 {
        raw.send(11, &kafka::fetch("t", &[at as i64], 1 << 20));
        at = receive(&mut raw, at);
    }
    assert!(fleet.command("read t-0").stdout(Stdio::null()).status().unwrap().success());
    assert!(page_faults(&fleet.running["n1"]) - faults < 10.0 * 500.0);
    eventually("the reads are counted", || scrape(&http)["read_bytes_total"] >= 500e6);
    let metrics = scrape(&http);
    assert!(metrics["read_disk_bytes_total"] < 0.02 * 500e6, "{metrics:?}");
    assert_eq!(metrics["read_copied_bytes_total"], 0.0);
    assert!(metrics["kafka_fetched_bytes_total{path=\"copied\"}"] < 100e3);

    let resident = fleet.running["n1"].memory_kib("VmRSS:");
    set_free(1).unwrap();
    eventually("the cache has shrunk", || {
        scrape(&http)["read_cache_bytes"] <= 16.0 * MIB
            && fleet.running["n1"].memory_kib("VmRSS:") < resident - (64 << 10)
    });
    set_free(8).unwrap();
    eventually("the cache may grow again", || {
        scrape(&http)["read_cache_limit_bytes"] > 1024.0 * MIB
    });
}

#[test]
fn the_cache_of_one_busy_shard_follows_the_limit_of_the_process() {
    let (mut fleet, http) = (Fleet::init(1, "--logs a --shards 4"), unused_address());
    fleet.serve("n1", &format!("--http {http} --memory 8GiB --read-cache 4GiB"));
    fleet.await_health();
    let append = |mib: usize| fleet.run(&format!("append a --count {} --size 64KiB", 16 * mib));
    let node = &fleet.running["n1"];
    let leave_room = |mib: u64| {
        let size = (node.memory_kib("VmData:") + (mib << 10)) << 10;
        let limit = Rlimit { current: Some(size), maximum: None };
        prlimit(Some(Pid::from_child(&node.0)), Resource::Data, limit).unwrap();
    };
    append(200);
    leave_room(300);
    append(400);
    let metrics = scrape(&http);
    assert!((96.0 * MIB..300.0 * MIB).contains(&metrics["read_cache_bytes"]), "{metrics:?}");
    assert_eq!(metrics["read_cache_refused_allocations_total"], 0.0);

    let resident = node.memory_kib("VmRSS:");
    leave_room(64);
    eventually("the cache has shrunk", || node.memory_kib("VmRSS:") < resident - (48 << 10));
}

#[test]
fn stalled_readers_give_the_cache_its_memory_back_and_get_their_records() {
    let (mut fleet, http, broker) =
        (Fleet::init(1, "--logs t-0"), unused_address(), unused_address());
    fleet.serve("n1", &format!("--http {http} --kafka {broker} --memory 992MiB --read-cache 0"));
    fleet.await_health();
    produce(&broker, 0..60);
    // More than the sockets' buffers take.
    let (mut native, mut consumer) = (Wire::greet(&fleet.addresses["n1"]), Raw::connect(&broker));
    (0..7).for_each(|at| native.fetch(1, 4 * at, ReadMode::Committed));
    (0..7).for_each(|at| consumer.send(11, &kafka::fetch("t", &[32 + 4 * at], 1 << 20)));
    let mut end = 60;
    eventually("their blocks are evicted", || {
        produce(&broker, end..end + 40);
        end += 40;
        scrape(&http)["read_cache_evicted_bytes_total"] >= 32.0 * MIB
    });
    eventually("no reply holds the cache's memory", || {
        scrape(&http)["read_cache_held_bytes"] == 0.0
    });
    for at in 0..7 {
        assert!(receive(&mut consumer, 32 + 4 * at) > 32 + 4 * at);
        let (_, found) = native.fetched();
        assert!(found.records.iter().map(|it| it.0).eq(4 * at as u64..4 * at as u64 + 4));
    }
}

#[test]
fn four_readers_cause_one_disk_read_and_a_deletion_frees_it() {
    let (mut fleet, http) = (Fleet::init(1, "--logs a"), unused_address());
    let args = format!("--http {http} --read-cache 48MiB");
    fleet.serve("n1", &args);
    fleet.await_health();
    fleet.run("append a --count 800 --size 10000");
    // A restart empties the cache.
    fleet.kill("n1");
    fleet.serve("n1", &args);
    fleet.await_health();
    for _ in 0..4 {
        fleet.run("read a");
    }
    eventually("the reads are counted", || scrape(&http)["read_bytes_total"] >= 32e6);
    let metrics = scrape(&http);
    assert!((7e6..12e6).contains(&metrics["read_disk_bytes_total"]), "{metrics:?}");
    assert!(metrics["read_cache_hit_bytes_total"] >= 24e6);
    assert!(metrics["read_cache_bytes"] >= 8e6);
    assert_eq!(metrics["read_cache_limit_bytes"], f64::from(48 << 20));
    fleet.change("log delete a");
    eventually("the cache is freed", || scrape(&http)["read_cache_bytes"] < 1e6);
}
