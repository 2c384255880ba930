//! Runs simulated clusters under faults, and checks that each seed replays deterministically.
//!
//! - `SIM_SEED=17` runs one seed and prints its trace.
//! - `SIM_COUNT` and `SIM_FIRST` set the number of seeds and the first one.
//! - `SIM_WHOLE=1` selects full-length runs, of ten simulated minutes each.
//! - `SIM_THREADS` sets the number of threads.
//! - `SIM_REPLAY_COUNT` sets how many seeds run twice.
//! - `SIM_SUMS_TO` names a file for the trace digests of a few seeds. `SIM_SUMS_FROM` compares with
//!   such a file from the other build profile (debug or release).
//! - `SIM_EVERY_COMPLETION=1` crashes a process at every disk read and write of a run.

use std::fmt::Write as _;
use std::ops::Range;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ringwood_core::bugs::{self, Bug};
use ringwood_core::id::Nanos;
use ringwood_core::sim::{self, Failure, Marks, Report, Swarm};

use crate::environment::number;

/// Default number of seeds.
const SEED_COUNT: u64 = 30;

/// This many quick seeds must reach every coverage mark.
const COVERING_COUNT: u64 = 2_000;

/// This many full-length seeds must reach every coverage mark, except `NEAR_MARKS`.
const WHOLE_COUNT: u64 = 200;

/// Default number of seeds that run twice.
const REPLAY_COUNT: u64 = 10;

/// One in this many replayed seeds is a full-length run.
const WHOLE_SHARE: u64 = 10;

/// By default, a crash is injected at one in this many disk completions.
const COMPLETION_STEP: usize = 10;

/// Maximum number of runs spent on shrinking a failure.
const SHRINK_RUN_COUNT_MAX: u32 = 200;

fn is_whole() -> bool {
    number("SIM_WHOLE") == Some(1)
}

/// The simulation options for `seed`.
fn swarm(seed: u64) -> Swarm {
    if is_whole() { Swarm::whole(seed) } else { Swarm::new(seed) }
}

/// Runs one seed. On failure, prints the violation, the seed and its options.
fn play(swarm: &Swarm) -> Result<Report, Box<Failure>> {
    sim::run(swarm, None).inspect_err(|failure| {
        let seed = swarm.seed;
        eprintln!("{failure}\nSIM_SEED={seed} replays it. Its options:\n{swarm}");
    })
}

/// The combined results of many seeds.
#[derive(Default)]
struct Played {
    marks: Marks,
    failures: Vec<String>,
    event_count: u64,
    heal_max: u64,
}

/// Calls `act` for every seed, on `SIM_THREADS` threads (default: one).
fn for_all(seeds: Range<u64>, act: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            act(seed);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..number("SIM_THREADS").unwrap_or(1) {
            scope.spawn(work);
        }
        work();
    });
}

/// Coverage marks that need low latency between nodes, which few full-length seeds have.
const NEAR_MARKS: [&str; 3] = ["referrals", "chunks_pulled", "referrals_ended"];

fn play_all(seeds: Range<u64>) -> Played {
    let played = Mutex::new(Played::default());
    for_all(seeds, |seed| {
        let result = play(&swarm(seed));
        let mut played = played.lock().expect("the lock is not poisoned");
        match result {
            Ok(report) => {
                played.marks.add(&report.marks);
                played.event_count += report.event_count;
                played.heal_max = played.heal_max.max(report.heal_span.0);
            }
            Err(failure) => played.failures.push(failure.to_string()),
        }
    });
    played.into_inner().expect("the lock is not poisoned")
}

/// Runs one seed and prints its trace. On failure, also shrinks it and prints the smaller run.
fn trace_and_shrink(swarm: &Swarm) {
    println!("seed {}:\n{swarm}", swarm.seed);
    match sim::run(swarm, Some(&mut |record| println!("{record}"))) {
        Ok(report) => println!("{report:#?}"),
        Err(failure) => {
            let shrunk = sim::shrink(swarm, &failure, SHRINK_RUN_COUNT_MAX);
            let count = shrunk.run_count;
            println!("\nafter {count} runs, this is left:\n{}", shrunk.swarm);
            let _ = sim::run(&shrunk.swarm, Some(&mut |record| println!("{record}")));
            panic!("{failure}");
        }
    }
}

#[test]
fn seeds_hold() {
    if let Some(seed) = number("SIM_SEED") {
        trace_and_shrink(&swarm(seed));
        return;
    }
    let first = number("SIM_FIRST").unwrap_or(1);
    let count = number("SIM_COUNT").unwrap_or(SEED_COUNT);
    let Played { marks, failures, event_count, heal_max } = play_all(first..first + count);
    let heal_max = heal_max / 1_000_000;
    println!("{count} seeds, {event_count} events, longest heal {heal_max} ms\n{marks}");
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
    if count >= if is_whole() { WHOLE_COUNT } else { COVERING_COUNT } {
        for (name, count) in marks.list() {
            let is_rare = is_whole() && NEAR_MARKS.contains(&name);
            assert!(count > 0 || is_rare, "no seed had any {name}");
        }
    }
}

/// A small run of three nodes without any fault.
fn without_faults(seed: u64) -> Swarm {
    let less = |swarm: Swarm, trouble| swarm.without(trouble).unwrap_or(swarm);
    let mut swarm = Swarm::troubles().into_iter().fold(Swarm::new(seed), less);
    swarm.node_count = 3;
    swarm.fault_count = 0;
    swarm.burst_span = Nanos::from_millis(600);
    (swarm.burst_every, swarm.fault_span) = (swarm.burst_span, swarm.burst_span);
    swarm
}

/// Crashes a node at each disk read and write in turn, before it sees the completion.
#[test]
fn a_process_may_end_at_any_completion() {
    let step = match number("SIM_EVERY_COMPLETION") {
        Some(1) => 1,
        _ => COMPLETION_STEP,
    };
    let mut count = 0;
    for node in 0..3 {
        for after in (1 + node as u64..).step_by(step) {
            let mut swarm = without_faults(3);
            (swarm.crash_after, swarm.crash_after_node) = (after, node);
            let report = play(&swarm).expect("the seed passes");
            if report.marks.crashes_at_completion == 0 {
                break;
            }
            count += 1;
        }
    }
    println!("{count} runs with a crash at one completion each");
    assert!(count > 10, "only {count} crash points were tried");
}

/// A new replica fills its journal as it catches up, and each of its segment writes is as small as a checkpoint.
#[test]
fn checkpoints_leave_room_to_empty_a_full_journal() {
    let mut swarm = Swarm::mixed(5_126_250_196);
    swarm.fault_span = Nanos(154_750_000);
    let unneeded = "duplicate_per_mille partition one_way clog half_open crash crash_twice crash_at_completion \
        stall drift disk_stall minority_late epoch_per_mille transfer_per_mille trim_per_mille 3 1";
    for name in unneeded.split(' ') {
        swarm = swarm.without(name).expect(name);
    }
    assert_eq!(swarm.shape.segment_write_size, 4096);
    assert_eq!(sim::run(&swarm, None).err().map(|it| it.detail), None);
}

#[test]
fn a_leader_may_change_members_and_step_down_in_one_turn() {
    let swarm = Swarm::mixed(2_434_125_106);
    assert_eq!(sim::run(&swarm, None).err().map(|it| it.detail), None);
}

/// Reruns the seeds that once found a bug, listed in `found.txt`. A change to the simulator changes
/// what a seed does, so each bug also has its own regression test.
#[test]
#[ignore = "long runs: .ci/soak plays them"]
fn seeds_that_found_something_hold() {
    for line in include_str!("found.txt").lines() {
        let (seed, what) = line.split_once(' ').expect("a seed and a description");
        let seed = seed.parse().expect("a number");
        for swarm in [Swarm::new(seed), Swarm::whole(seed)] {
            play(&swarm).unwrap_or_else(|failure| panic!("{what}: {failure}"));
        }
    }
}

#[test]
fn a_seed_replays_exactly() {
    let first = number("SIM_FIRST").unwrap_or(1);
    let count = number("SIM_REPLAY_COUNT").unwrap_or(REPLAY_COUNT);
    for_all(first..first + count, |seed| {
        let swarm = match seed % WHOLE_SHARE {
            0 => Swarm::whole(seed),
            _ => swarm(seed),
        };
        let first = play(&swarm).expect("the seed passes");
        // Tracing must not change the run.
        let mut record_count = 0;
        let second = sim::run(&swarm, Some(&mut |_| record_count += 1));
        assert_eq!(first, second.expect("the seed passes"), "seed {seed} does not replay");
        assert!(record_count > 0, "seed {seed} has an empty trace");
    });
}

/// Set in the child process, to make the test print its digests.
const CHILD: &str = "SIM_PRINT_SUMS";

/// One line for each of a few seeds: the seed and its trace digest.
fn sums() -> String {
    let mut sums = String::new();
    let swarms = (1..=10).map(Swarm::new).chain([Swarm::whole(11)]);
    for swarm in swarms {
        let sum = play(&swarm).expect("the seed passes").trace_sum;
        writeln!(sums, "sum {} {sum:032x}", swarm.seed).expect("writing to a string cannot fail");
    }
    sums
}

/// Detects dependence on memory addresses or hash seeds, which differ between processes.
#[test]
fn a_seed_replays_in_another_process() {
    let sums = sums();
    if std::env::var_os(CHILD).is_some() {
        println!("{sums}");
        return;
    }
    let mut child = Command::new(std::env::current_exe().expect("this test's binary"));
    let name = "seeds::a_seed_replays_in_another_process";
    child.args(["--exact", name, "--nocapture"]).env(CHILD, "1");
    let output = child.output().expect("the child starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("sum ")).collect();
    let expected: Vec<&str> = sums.lines().collect();
    assert_eq!(lines, expected, "the digests differ between processes");
}

/// Debug and release builds must produce the same traces.
#[test]
#[ignore = "one build writes SIM_SUMS_TO, the other reads SIM_SUMS_FROM"]
fn a_seed_replays_in_another_build() {
    // The program is in target/PROFILE/build/PACKAGE/HASH/out.
    let program = std::env::current_exe().unwrap();
    let profile = program.iter().nth_back(5).unwrap().to_str().unwrap();
    if let Some(path) = std::env::var_os("SIM_SUMS_TO") {
        std::fs::write(path, format!("{profile}\n{}", sums())).expect("the file is writable");
    } else {
        let path = std::env::var_os("SIM_SUMS_FROM").expect("SIM_SUMS_TO or SIM_SUMS_FROM is set");
        let text = std::fs::read_to_string(path).expect("the file is readable");
        let (kind, expected) = text.split_once('\n').expect("the first line names the profile");
        assert_ne!(kind, profile, "both builds have the same profile");
        assert_eq!(sums(), expected, "the digests differ between builds");
    }
}

#[test]
fn a_wrong_wall_clock_expires_records_early_only_if_a_leader_trusts_it() {
    // Few quick seeds have an age limit and last long enough for a clock to jump. Odd ones have no operator.
    let span = Nanos::from_millis(3_200);
    let swarms = (3_579..)
        .step_by(2)
        .map(Swarm::new)
        .filter(|it| it.node_count == 3 && it.retained_age_s > 1);
    let mut swarms = swarms.take(40).map(|it| Swarm {
        burst_span: span,
        burst_every: span,
        fault_span: span,
        trim_per_mille: 0,
        clock_jump: 0,
        append_every: Nanos::from_millis(20),
        ..it
    });
    bugs::inject(Some(Bug::OneClockExpiresRecords));
    let caught = swarms.find(|swarm| {
        sim::run(swarm, None).is_err_and(|it| it.to_string().contains("expires before its time"))
    });
    bugs::inject(None);
    assert!(play(&caught.expect("the bug is caught")).is_ok());
}
