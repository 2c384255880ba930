//! Kills three real processes under load with SIGKILL, one at a time and sometimes all at once.
//! Nothing acknowledged may be lost, duplicated or reordered, and all replicas must hold the same
//! bytes.

use std::path::Path;
use std::time::Duration;

use crate::cycles::cycle_count;
use crate::load::Load;
use crate::processes::{Processes, dice, make_homes};

/// Default number of kill cycles. `KILL_CYCLES` overrides it.
const CYCLE_COUNT: usize = 10;
/// Runs with at least this many cycles also check the throughput against `RATE_MIN`.
const CYCLE_COUNT_JUDGED: usize = 100;
/// Minimum acknowledged records per second, averaged over the whole run including outages.
const RATE_MIN: f64 = 5_000.0;
/// How long a starting node runs before it is killed again.
const START_SPAN: Duration = Duration::from_millis(50);
/// Number of consecutive starts that are killed.
const START_COUNT: usize = 20;

/// Starts three nodes under `home`, and producers that append at full speed.
fn loaded_nodes(home: &Path) -> (Processes, Load) {
    let dirs: Vec<_> = (1..=3)
        .map(|number| home.join(format!("node-{number}")))
        .collect();
    let endpoints = make_homes(&dirs);
    (Processes::start(dirs), Load::start(endpoints))
}

#[test]
fn repeated_kills_during_recovery_lose_nothing() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (mut processes, load) = loaded_nodes(home.path());
    for victims in [0..1, 0..3, 1..2] {
        load.wait_for_progress();
        victims.clone().for_each(|victim| processes.kill(victim));
        for _ in 0..START_COUNT {
            victims.clone().for_each(|victim| processes.restart(victim));
            std::thread::sleep(START_SPAN);
            victims.clone().for_each(|victim| processes.kill(victim));
        }
        victims.for_each(|victim| processes.restart(victim));
    }
    load.wait_for_progress();
    println!("{} starts killed of each: {}", START_COUNT, load.judge());
}

#[test]
fn nothing_acknowledged_is_lost_to_kill_9() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (mut processes, load) = loaded_nodes(home.path());
    let mut draw = dice();
    let cycle_count = cycle_count("KILL_CYCLES", CYCLE_COUNT);
    let mut kill_count = 0;
    for cycle in 0..cycle_count {
        load.wait_for_progress();
        std::thread::sleep(Duration::from_millis(u64::from(draw(300))));
        let victims: Vec<usize> = if cycle % 10 == 9 {
            (0..3).collect()
        } else {
            vec![draw(3) as usize]
        };
        for victim in &victims {
            processes.kill(*victim);
            kill_count += 1;
        }
        std::thread::sleep(Duration::from_millis(u64::from(draw(200))));
        for victim in victims {
            processes.restart(victim);
        }
    }
    load.wait_for_progress();
    let sum = load.judge();
    println!("{cycle_count} cycles, {kill_count} kills, {sum}");
    assert!(sum.acknowledged_count > 1_000, "the load was real: {sum}");
    if cycle_count >= CYCLE_COUNT_JUDGED {
        assert!(sum.rate >= RATE_MIN, "the load was too small: {sum}");
    }
}
