//! Counts the instructions and allocations that an append costs a leader's shard, a follower's and the client.
//!
//! The program runs itself under Valgrind's callgrind. The shards' time is simulated, so every run counts the
//! same. The client reads the real clock, so its timers add a little on a slow machine.

use std::path::Path;
use std::process::Command;

use ringwood_core::id::Nanos;

use crate::client;
use crate::cluster::{Cluster, FOLLOWER, LEADER};

struct Load {
    name: &'static str,
    log_count: u32,
    /// Further logs, which get no appends.
    idle_count: u32,
    /// This many appends arrive together, once per `interval`.
    batch_size: u64,
    interval: Nanos,
    /// The batches before those that are counted.
    warm_up_count: u64,
    batch_count: u64,
}

const LOADS: [Load; 4] = [
    Load {
        name: "one in flight",
        log_count: 1,
        idle_count: 0,
        batch_size: 1,
        interval: Nanos::from_micros(500),
        warm_up_count: 1_500,
        batch_count: 6_000,
    },
    Load {
        name: "1,000 logs",
        log_count: 1_000,
        idle_count: 0,
        batch_size: 250,
        interval: Nanos::from_millis(2),
        warm_up_count: 24,
        batch_count: 96,
    },
    Load {
        name: "one in flight with a full window",
        log_count: 1,
        idle_count: 0,
        batch_size: 1,
        interval: Nanos::from_micros(500),
        warm_up_count: 24_000,
        batch_count: 6_000,
    },
    Load {
        name: "one in flight beside 9,999 idle logs",
        log_count: 1,
        idle_count: 9_999,
        batch_size: 1,
        interval: Nanos::from_micros(500),
        // A log is idle only once the block of its election has left the journal.
        warm_up_count: 24_000,
        batch_count: 6_000,
    },
];

/// The numbers of logs, of appends in flight and of all appends. Only the last load forms batches.
const CLIENT_LOADS: [(&str, (u32, usize, usize)); 3] = [
    ("one in flight", (1, 1, 4_000)),
    ("1,000 logs", (1_000, 64, 8_000)),
    ("1,000 saturated logs", (1_000, 16_384, 64_000)),
];

/// Callgrind would count each byte of a string instruction.
const TUNABLES: &str =
    "glibc.cpu.x86_rep_movsb_threshold=1000000000:glibc.cpu.x86_rep_stosb_threshold=1000000000";

/// Handles the arguments `instructions [BINARY]`, and `counted LOAD NODE` or `counted-client LOAD` under Valgrind.
/// Returns false for others.
pub(crate) fn run_if_asked() -> bool {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize| args[at].parse::<usize>().expect("a number");
    match args.first().map(String::as_str) {
        Some("instructions") => {
            deny_prctl();
            match args.get(1).filter(|it| !it.starts_with('-')) {
                Some(binary) => crate::listener::report(binary),
                None => report(),
            }
        }
        Some("counted") => _ = apply(&LOADS[number(1)], number(2)),
        Some("counted-client") => _ = client::append(CLIENT_LOADS[number(1)].1),
        _ => return false,
    }
    true
}

/// Returns the node's allocations per append.
fn apply(load: &Load, node: usize) -> f64 {
    let mut cluster = Cluster::start_with_idle(load.log_count, load.idle_count);
    for (counted, count) in [(None, load.warm_up_count), (Some(node), load.batch_count)] {
        cluster.counted = counted;
        (0..count).for_each(|_| cluster.append(load.batch_size, load.interval));
    }
    cluster.nodes[node].allocation_count as f64 / (load.batch_size * load.batch_count) as f64
}

/// An append allocates at most once in the client, and nothing in a shard. Heartbeats and new buffers do, about
/// once in five appends.
pub(crate) fn check_allocations() {
    for (name, load) in CLIENT_LOADS {
        let count = client::append(load);
        assert!(count <= 1.0, "{name}: {count} allocations in the client");
    }
    for node in [LEADER, FOLLOWER] {
        let count = apply(&LOADS[0], node);
        assert!(count < 0.5, "node {node} allocates {count} times per append");
    }
}

/// Valgrind 3.19 unmaps the vDSO, but `prctl` still gives its address to rustix, which then crashes. If that call
/// fails, rustix reads `/proc/self/auxv`, which Valgrind corrects.
fn deny_prctl() {
    let rules = br#"{"main": {"filter": [{"syscall": "prctl"}], "match_action": {"errno": 22}, "mismatch_action": "allow"}}"#;
    let architecture = std::env::consts::ARCH.try_into().expect("a known CPU");
    let filters = seccompiler::compile_from_json(&rules[..], architecture).expect("valid rules");
    seccompiler::apply_filter(&filters["main"]).expect("the kernel has seccomp");
}

fn report() {
    for (number, load) in LOADS.iter().enumerate() {
        for (role, node) in [("leader", LEADER), ("follower", FOLLOWER)] {
            let args = format!("counted {number} {node}");
            let count = (load.batch_size * load.batch_count) as usize;
            profile((number, load.name), role, &args, count, apply(load, node));
        }
    }
    for (number, (name, load)) in CLIENT_LOADS.into_iter().enumerate() {
        let (args, allocations) = (format!("counted-client {number}"), client::append(load));
        profile((number, name), "client", &args, load.2, allocations);
    }
}

/// Valgrind, which writes its profile to this path.
pub(crate) fn callgrind(path: &Path) -> Command {
    let mut command = Command::new("valgrind");
    command.args(["--quiet", "--tool=callgrind", "--compress-strings=no"]);
    command.arg(format!("--callgrind-out-file={}", path.display()));
    command.env("GLIBC_TUNABLES", TUNABLES);
    command
}

/// The instructions in a profile.
pub(crate) fn total(profile: &str) -> f64 {
    let total = profile.lines().find_map(|it| it.strip_prefix("totals: "));
    total.and_then(|it| it.parse().ok()).expect("a total")
}

/// Runs the program under Valgrind, and prints the cost of each of its `count` appends.
fn profile((number, name): (usize, &str), role: &str, args: &str, count: usize, allocations: f64) {
    let program = std::env::current_exe().expect("the program has a path");
    let path = program.with_extension(format!("{role}-{number}.callgrind"));
    let status = callgrind(&path)
        .arg("--toggle-collect=*counted_turn")
        .arg(&program)
        .args(args.split(' '))
        .status();
    assert!(status.expect("valgrind must be installed").success());
    let profile = std::fs::read_to_string(&path).expect("callgrind writes a profile");
    let (instructions, path) = (total(&profile) / count as f64, path.display());
    println!(
        "{name}, {role}: {instructions:.0} instructions and {allocations:.2} allocations per append; {path}"
    );
}
