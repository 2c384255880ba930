//! Counts the instructions and allocations that an append costs a leader's shard and a follower's.
//!
//! The program runs itself under Valgrind's callgrind. Time is simulated, so every run counts the same.

use std::process::Command;

use ringwood_core::id::Nanos;

use crate::cluster::{Cluster, FOLLOWER, LEADER};

struct Load {
    name: &'static str,
    log_count: u32,
    /// This many appends arrive together, once per `interval`.
    batch_size: u64,
    interval: Nanos,
    batch_count: u64,
}

const LOADS: [Load; 2] = [
    Load {
        name: "one in flight",
        log_count: 1,
        batch_size: 1,
        interval: Nanos::from_micros(500),
        batch_count: 6_000,
    },
    Load {
        name: "1,000 logs",
        log_count: 1_000,
        batch_size: 250,
        interval: Nanos::from_millis(2),
        batch_count: 96,
    },
];

/// Callgrind would count each byte of a string instruction.
const TUNABLES: &str =
    "glibc.cpu.x86_rep_movsb_threshold=1000000000:glibc.cpu.x86_rep_stosb_threshold=1000000000";

/// Handles the arguments `instructions`, and `counted LOAD NODE` under Valgrind. Returns false for others.
pub(crate) fn run_if_asked() -> bool {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize| args[at].parse::<usize>().expect("a number");
    match args.first().map(String::as_str) {
        Some("instructions") => report(),
        Some("counted") => _ = apply(&LOADS[number(1)], number(2)),
        _ => return false,
    }
    true
}

/// Returns the node's allocations per append.
fn apply(load: &Load, node: usize) -> f64 {
    let mut cluster = Cluster::start(load.log_count);
    for (counted, count) in [(None, load.batch_count / 4), (Some(node), load.batch_count)] {
        cluster.counted = counted;
        (0..count).for_each(|_| cluster.append(load.batch_size, load.interval));
    }
    cluster.nodes[node].allocation_count as f64 / (load.batch_size * load.batch_count) as f64
}

/// An append allocates nothing. Heartbeats and new buffers do, about once in five appends.
pub(crate) fn check_allocations() {
    for node in [LEADER, FOLLOWER] {
        let count = apply(&LOADS[0], node);
        assert!(
            count < 0.5,
            "node {node} allocates {count} times per append"
        );
    }
}

fn report() {
    let program = std::env::current_exe().expect("the program has a path");
    for (number, load) in LOADS.iter().enumerate() {
        for (role, node) in [("leader", LEADER), ("follower", FOLLOWER)] {
            let path = program.with_extension(format!("{role}-{number}.callgrind"));
            let status = Command::new("valgrind")
                .args(["--quiet", "--tool=callgrind", "--compress-strings=no"])
                .arg("--toggle-collect=*::counted_turn")
                .arg(format!("--callgrind-out-file={}", path.display()))
                .arg(&program)
                .args(["counted", &number.to_string(), &node.to_string()])
                .env("GLIBC_TUNABLES", TUNABLES)
                .status();
            assert!(status.expect("valgrind must be installed").success());
            let profile = std::fs::read_to_string(&path).expect("callgrind writes a profile");
            let append_count = (load.batch_size * load.batch_count) as f64;
            let total = profile.lines().find_map(|it| it.strip_prefix("totals: "));
            let total: f64 = total.and_then(|it| it.parse().ok()).expect("a total");
            let (instructions, allocations) = (total / append_count, apply(load, node));
            println!(
                "{}, {role}: {instructions:.0} instructions and {allocations:.2} allocations per append; {}",
                load.name,
                path.display()
            );
        }
    }
}
