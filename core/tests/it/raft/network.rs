//! Randomised tests of a Raft group. The network delays, drops, duplicates, reorders and
//! partitions, and crashes lose unsynced writes. Safety is checked throughout. Then the faults
//! stop, and the group must recover.
//!
//! A failure prints its seed. `RINGWOOD_SEED=n cargo test raft` replays that seed, and
//! `RINGWOOD_SEEDS=n` runs that many from there on.

use std::ops::Range;

use super::host::node;
use super::operator::{self, Coverage};
use super::world::{Counts, Event, MILLI, Options, Random, World};
use crate::environment::{number, seeds};

const SEED_COUNT: u64 = 700;

fn play(seed: u64) -> Counts {
    play_in(World::new(seed))
}

/// Plays a seed whose story depends on retransmissions without a check for loss.
fn play_with_tiny_blocks(seed: u64) -> Counts {
    let mut world = World::new(seed);
    world.hosts.iter_mut().for_each(|host| host.has_tiny_blocks = true);
    play_in(world)
}

fn play_in(mut world: World) -> Counts {
    world.run_until(world.options.duration);
    world.come_alive();
    world.counts.reads = world.oracle.read_ready_count;
    world.counts.restores = world.hosts.iter().map(|host| host.restore_count).sum();
    world.counts
}

fn single_seed() -> Option<u64> {
    number("RINGWOOD_SEED").filter(|_| number("RINGWOOD_SEEDS").is_none())
}

#[test]
fn random_faults_preserve_safety_and_the_group_recovers() {
    if let Some(seed) = single_seed() {
        println!("{:?}", World::new(seed).options);
        println!("{:?}", play(seed));
        return;
    }
    let mut total = Counts::default();
    for seed in seeds(SEED_COUNT) {
        let counts = std::panic::catch_unwind(|| play(seed)).unwrap_or_else(|_| {
            panic!("seed {seed} failed: RINGWOOD_SEED={seed} runs it alone");
        });
        total.elections += counts.elections;
        total.truncations += counts.truncations;
        total.catch_ups += counts.catch_ups;
        total.restores += counts.restores;
        total.commits += counts.commits;
        total.reads += counts.reads;
        total.crashes += counts.crashes;
        total.transfers += counts.transfers;
        total.refusals += counts.refusals;
        total.terms_max = total.terms_max.max(counts.terms_max);
    }
    println!("{total:?}");
    // Coverage: the seeds prove little unless each of these events happened often.
    assert!(total.elections > SEED_COUNT as usize);
    assert!(total.truncations > 100);
    assert!(total.catch_ups > 100);
    assert!(total.restores > 10);
    assert!(total.commits > 10 * SEED_COUNT as usize);
    assert!(total.reads > SEED_COUNT as usize);
    assert!(total.crashes > 100);
    assert!(total.transfers > 100);
    assert!(total.refusals > 100);
}

#[test]
fn a_leader_that_late_votes_elect_does_no_harm() {
    assert!(play_with_tiny_blocks(7196).elections > 2);
}

#[test]
fn the_only_possible_leader_is_elected_after_its_longest_wait_for_votes() {
    assert!(play_with_tiny_blocks(35903).commits > 0);
}

#[test]
fn membership_changes_are_safe_and_finish() {
    if let Some(seed) = single_seed() {
        return println!("{:?}", operator::play(seed));
    }
    let mut total = Coverage::new();
    // A quarter as many seeds, because each takes longer.
    let Range { start, end } = seeds(SEED_COUNT);
    for seed in start / 4..end / 4 {
        let coverage = std::panic::catch_unwind(|| operator::play(seed)).unwrap_or_else(|_| {
            panic!("seed {seed} failed: RINGWOOD_SEED={seed} runs it alone");
        });
        for (event, count) in coverage {
            *total.entry(event).or_default() += count;
        }
    }
    println!("{total:?}");
    assert_eq!(total.values().filter(|count| **count > 0).count(), 7, "an event never happened");
}

/// The median and maximum failover time over 200 seeds, in microseconds, for five hosts on a fast
/// network. `remove_leader` makes the leader fail.
fn gap_micros(remove_leader: impl Fn(&mut World, usize)) -> (u64, u64) {
    let gap = |seed| {
        let mut random = Random::new(seed);
        let mut options = Options::draw(&mut random);
        (options.host_count, options.timeout, options.spread) = (5, 30 * MILLI, 15 * MILLI);
        let mut world = World::with(options, random, seed);
        world.heal();
        (world.options.delay_max, world.options.store_max) = (MILLI / 10, MILLI / 2);
        world.run_until(500 * MILLI);
        let leader = world.leaders()[0];
        remove_leader(&mut world, leader);
        let began_at = world.now;
        while world.leaders().iter().all(|host| *host == leader) {
            world.run_until(world.now + MILLI / 20);
        }
        (world.now - began_at) / 1000
    };
    let mut gaps: Vec<_> = (0..200).map(gap).collect();
    gaps.sort_unstable();
    (gaps[100], gaps[199])
}

#[test]
fn failover_takes_milliseconds_after_a_kill_and_two_timeouts_after_a_stall() {
    let killed = gap_micros(|world, leader| {
        world.crash(leader);
        let peer = node(leader as u64 + 1);
        for host in (0..5).filter(|host| *host != leader) {
            let delay = world.random.below(MILLI);
            let epoch = world.epochs[host];
            world.schedule(delay, Event::Refused { host, peer, epoch });
        }
    });
    let frozen = gap_micros(|world, leader| world.cut_off(leader));
    println!("killed {killed:?}, frozen {frozen:?}");
    assert!(killed.0 < 10_000, "{killed:?}");
    assert!(killed.1 < 60_000, "{killed:?}");
    assert!(frozen.0 < 45_000, "{frozen:?}");
    assert!(frozen.1 < 90_000, "{frozen:?}");
}
