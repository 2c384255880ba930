//! Kills three real processes under load with SIGKILL, one at a time and sometimes all at once.
//! Nothing acknowledged may be lost, duplicated or reordered, and all replicas must hold the same
//! bytes.

use std::path::Path;
use std::time::Duration;

use ringwood_testing::{setting, tempdir};

use crate::load::Load;
use crate::processes::{Processes, init_cluster, random_below};

/// Default number of kill cycles. `KILL_CYCLES` overrides it.
const CYCLE_COUNT: usize = 10;

/// How long a starting node runs before it is killed again.
const START_DURATION: Duration = Duration::from_millis(50);
/// Number of consecutive starts that are killed.
const START_COUNT: usize = 20;

/// Starts three nodes under `home`, and producers that append at full speed.
pub(crate) fn loaded_nodes(home: &Path) -> (Processes, Load) {
    let dirs: Vec<_> = (1..=3).map(|number| home.join(format!("node-{number}"))).collect();
    let endpoints = init_cluster(&dirs);
    (Processes::start(dirs), Load::start(endpoints))
}

#[test]
fn repeated_kills_during_recovery_lose_nothing() {
    let home = tempdir();
    let (mut processes, load) = loaded_nodes(home.path());
    for victims in [0..1, 0..3, 1..2] {
        load.wait_for_progress();
        victims.clone().for_each(|victim| processes.kill(victim));
        for _ in 0..START_COUNT {
            victims.clone().for_each(|victim| processes.restart(victim));
            std::thread::sleep(START_DURATION);
            victims.clone().for_each(|victim| processes.kill(victim));
        }
        victims.for_each(|victim| processes.restart(victim));
    }
    load.wait_for_progress();
    println!("{}", load.check());
}

#[test]
fn nothing_acknowledged_is_lost_to_kill_9() {
    let home = tempdir();
    let (mut processes, load) = loaded_nodes(home.path());
    let mut draw = random_below();
    let cycle_count = setting("KILL_CYCLES", CYCLE_COUNT);
    let mut kill_count = 0;
    for cycle in 0..cycle_count {
        load.wait_for_progress();
        std::thread::sleep(Duration::from_millis(u64::from(draw(300))));
        let victims: Vec<usize> =
            if cycle % 10 == 9 { (0..3).collect() } else { vec![draw(3) as usize] };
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
    println!("{cycle_count} cycles, {kill_count} kills, {}", load.check());
}
