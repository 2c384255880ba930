//! Retention and trimming free disk space.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringwood_testing::file_system::file_systems;
use ringwood_testing::http::scrape;
use ringwood_testing::{
    Fleet, HANG_TIMEOUT, Served, eventually, proxy_at, tempdir, unused_address,
};

fn segment_count(dir: &Path, group: u32) -> usize {
    std::fs::read_dir(dir.join(format!("log-{group}"))).map_or(0, Iterator::count)
}

fn log_field(fleet: &Fleet, position: usize, field: &str) -> Option<u64> {
    let status = fleet.json("status");
    status["logs"][position][field].as_str()?.parse().ok()
}

#[test]
fn retention_by_age_expires_quiet_logs() {
    let names = ["n1", "n2", "n3"];
    let mut fleet = Fleet::start(3, "--logs large,small,young");
    fleet.change("log alter large small --retain-for 2s");
    fleet.change("log alter young --retain-for 1h");
    fleet.kill("n3");
    fleet.feed("append young", "kept\n");
    fleet.feed("append small", "expires\n");
    fleet.run("append large --count 5000 --size 1000");
    eventually("the records expire and their files are deleted", || {
        let dirs = names.map(|name| fleet.dir(name));
        dirs.iter().all(|dir| segment_count(dir, 1) + segment_count(dir, 2) == 0)
            && [0, 1].map(|log| log_field(&fleet, log, "first_offset")) == [Some(5_000), Some(1)]
    });

    // The node that was down catches up with logs that have no segment left. The quorum needs it.
    let running = std::mem::take(&mut fleet.running);
    running.into_values().for_each(Served::end);
    fleet.run("verify n1");
    names[1..].iter().for_each(|name| fleet.serve(name, ""));
    fleet.feed("append large", "next\n");
    assert_eq!(fleet.run("read large --from 5000"), "next\n");
    assert_eq!(fleet.run("read young --from 0"), "kept\n");
}

#[test]
fn a_node_that_was_down_catches_up_with_a_trimmed_log() {
    let mut fleet = Fleet::start(3, "--logs t-0 --shards 1").with_long_timeout();
    fleet.change("topic alter t -c retention.bytes=1000000000 -c segment.bytes=4194304");
    fleet.run("append t-0 --count 5");
    fleet.running.remove("n3").unwrap().end();
    fleet.run("append t-0 --count 135 --size 128KiB");
    let segments = |number| {
        ["n1", "n2"].map(|it| fleet.dir(&format!("{it}/log-1/segment-{number:08}")).exists())
    };
    eventually("segments are written", || segments(2) == [true; 2]);
    let kept = fleet.run("read t-0 --from 70");
    fleet.run("log trim t-0 --before 70 --yes");
    eventually("the first segment is deleted", || segments(0) == [false; 2]);

    // The records that n3 needs next are trimmed everywhere.
    fleet.serve("n3", "");
    fleet.feed("append t-0", "next\n");
    eventually("n3 leads", || fleet.succeeds("leader transfer t-0 n3 --yes"));
    fleet.fails(5, "read t-0 --from 0", "--from 70");
    assert!(fleet.run("read t-0") == kept + "next\n");
}

#[test]
fn trimming_frees_a_full_disk_whose_logs_have_one_segment_each() {
    let home = tempdir();
    let Some(file_systems) = file_systems(home.path(), 1) else {
        return;
    };
    let mut fleet = Fleet::init(1, "--logs a,b,c,d");
    let dir = home.path().join("node-1");
    fleet.move_to("n1", &dir);
    fleet.serve("n1", "");
    fleet.await_health();
    let logs = ["a", "b", "c", "d"];
    let append = |log| {
        let args = format!("append {log} --count 100 --size 64KiB --timeout 3s");
        fleet.succeeds(&args)
    };
    for log in logs {
        fleet.run(&format!("append {log} --count 100 --size 64KiB"));
    }
    // Hot logs wait for a link until the journal is idle.
    eventually("each log has a segment", || (1..=4).all(|group| segment_count(&dir, group) > 0));
    file_systems[0].fill();
    // A slow machine times out too, so append until the alarm confirms the cause.
    eventually("status reports the full disk", || {
        let is_refused = logs.into_iter().cycle().take(100).any(|log| !append(log));
        assert!(is_refused, "the journal fills up");
        let status = fleet.output("status");
        String::from_utf8_lossy(&status.stdout).contains("disk full")
    });

    // An append that timed out can still commit and move the end, so trim until nothing is left.
    eventually("all segments are deleted", || {
        for (position, log) in logs.into_iter().enumerate() {
            let end = log_field(&fleet, position, "end_offset").unwrap();
            if log_field(&fleet, position, "first_offset") != Some(end) {
                fleet.run(&format!("log trim {log} --before {end} --yes"));
            }
        }
        (1..=4).all(|group| segment_count(&dir, group) == 0)
    });
    fleet.await_health();
    fleet.run("append a --count 100 --size 64KiB");
    // If the journal file ends meanwhile, the segment may have a link to it.
    eventually("a segment is written", || segment_count(&dir, 1) > 0);
}

#[test]
fn large_appends_that_break_off_push_out_no_record() {
    let mut fleet = Fleet::init(1, "--logs first");
    let (http, listening) = (unused_address(), unused_address());
    let node = fleet.addresses["n1"].clone();
    // Each connection to the node's address stalls after 6 MiB.
    let stall_count = Arc::new(AtomicUsize::new(0));
    let (stalls, mut passed_size) = (Arc::clone(&stall_count), 0);
    proxy_at(&node, listening.clone(), move |size| {
        passed_size += size;
        if passed_size <= 6 << 20 {
            return size;
        }
        stalls.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(HANG_TIMEOUT);
        0
    });
    fleet.serve("n1", &format!("--listen {listening} --http {http}"));
    fleet.await_health();
    let limits = "-c retention.bytes=10000000 -c segment.bytes=1048576";
    fleet.run(&format!("topic create t {limits} -c max.message.bytes=9000000 --wait"));
    fleet.feed("append t-0", "kept\n");

    for attempt in 1..=4 {
        let _writer = Served(fleet.command("append t-0 --count 1 --size 8MiB").spawn().unwrap());
        eventually("the append stalls", || stall_count.load(Ordering::Relaxed) >= attempt);
    }
    fleet.feed("append t-0", "later\n");
    assert_eq!(scrape(&http)["large_append_fragments_total"], 0.0);
    assert_eq!(fleet.run("read t-0"), "kept\nlater\n");
}
