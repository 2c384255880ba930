//! `bench` and the metrics name the cause of a delay that the test injects. Each cluster has two nodes, so
//! every append needs both.

use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use ringwood_bench::relay::Relays;
use ringwood_testing::file_system::file_systems;
use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, eventually, pid_of, tempdir, unused_address};
use rustix::process::{Pid, Signal, kill_process};

const PAUSE: Duration = Duration::from_millis(300);
const NAMES: [&str; 2] = ["n1", "n2"];

/// Runs `bench` while `disturb` is called again and again, until it names the cause.
#[track_caller]
fn await_verdict(fleet: &Fleet, cause: &str, disturb: impl Fn(Pid)) {
    eventually(cause, || {
        let mut bench = fleet.command("bench --log a --rate 500 --warmup 0s --duration 1s");
        let mut bench = bench.stdout(Stdio::piped()).spawn().unwrap();
        while bench.try_wait().unwrap().is_none() {
            sleep(PAUSE);
            disturb(pid_of(&bench));
        }
        let report = String::from_utf8(bench.wait_with_output().unwrap().stdout).unwrap();
        println!("{report}");
        report.contains(&format!("longest: {cause}; in the slowest 1 %: {cause}\n"))
    });
}

fn pause(process: Pid) {
    kill_process(process, Signal::STOP).unwrap();
    sleep(PAUSE);
    kill_process(process, Signal::CONT).unwrap();
}

/// Starts the nodes, and returns the positions of the leader and the follower.
fn start(fleet: &mut Fleet, args: impl Fn(usize) -> String) -> [usize; 2] {
    for (at, name) in NAMES.into_iter().enumerate() {
        fleet.serve(name, &format!("--election-timeout-min 3s --no-balance {}", args(at)));
    }
    fleet.await_health();
    let leader = usize::from(fleet.json("log describe a")["leader"] == "n2");
    [leader, 1 - leader]
}

#[test]
fn a_starved_process_is_named_and_the_metrics_count_every_slow_append() {
    let mut fleet = Fleet::init(2, "--logs a --shards 1");
    let http = [unused_address(), unused_address()];
    let [leader, follower] = start(&mut fleet, |at| format!("--http {}", http[at]));
    for (part, node) in [("follower_turn", follower), ("leader_turn", leader)] {
        let process = pid_of(&fleet.running[NAMES[node]].0);
        await_verdict(&fleet, &format!("{part} ({})", NAMES[node]), |_| pause(process));
    }
    // A node was paused for half of the time, and two thirds of a pause's appends wait for over 100 ms.
    let metrics = scrape(&http[leader]);
    let fast = metrics[r#"append_duration_seconds_bucket{le="0.1"}"#];
    assert!(fast < 0.9 * metrics["append_duration_seconds_count"], "{fast}");
    assert!(metrics["append_slow_seconds_total"] > 0.2);
    await_verdict(&fleet, "client_late", pause);
}

#[test]
fn a_stalling_disk_is_named() {
    let home = tempdir();
    let Some(disks) = file_systems(home.path(), 2) else {
        return;
    };
    let mut fleet = Fleet::init(2, "--logs a --shards 1");
    for (name, number) in NAMES.into_iter().zip(1..) {
        fleet.move_to(name, &home.path().join(format!("node-{number}")));
    }
    let [leader, follower] = start(&mut fleet, |_| String::new());
    for (part, node) in [("follower_disk", follower), ("leader_disk", leader)] {
        await_verdict(&fleet, &format!("{part} ({})", NAMES[node]), |_| {
            let _frozen = disks[node].freeze();
            sleep(PAUSE);
        });
    }
}

#[test]
fn a_slow_link_is_named() {
    let mut fleet = Fleet::init(2, "--logs a --shards 1");
    let relays =
        Relays::start(&Vec::from_iter(fleet.addresses.values().cloned()), PAUSE / 2).unwrap();
    let dial = |at: usize| format!("--dial {}={}", NAMES[1 - at], relays.address(at, 1 - at));
    let [_, follower] = start(&mut fleet, dial);
    await_verdict(&fleet, &format!("peer_and_wire ({})", NAMES[follower]), |_| {});
}
