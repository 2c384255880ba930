//! Whole clusters in virtual time. `GOSSIP_SEEDS=N` runs more seeds.

mod packets;

use super::sim::{Cluster, Network, Stall, Totals, VirtualNetwork, id_of};
use super::*;

type Sim = Cluster<VirtualNetwork>;

fn seconds(count: u64) -> Nanos {
    Nanos::from_millis(1_000 * count)
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("GOSSIP_SEEDS").map_or(8, |count| count.parse().expect("a number"))
}

fn stopped(size: usize, seed: u64) -> Sim {
    let mut sim = Cluster::new(VirtualNetwork::new(seed), size, seed);
    sim.key.take_if(|_| seed % 8 != 1);
    sim
}

fn joined(size: usize, seed: u64) -> Sim {
    let mut sim = stopped(size, seed);
    sim.start_joined();
    sim
}

/// Whether every member has exactly the running processes as active, and all as alive.
fn agrees(sim: &Sim) -> bool {
    sim.running().all(|observer| {
        observer.active_count() == sim.running().count()
            && sim.running().all(|it| observer.member(it.view.me.claim.id) == Some(&it.view.me))
    })
}

fn partition(sim: &mut Sim, boundary: usize, size: usize) {
    for one in 0..boundary {
        sim.network.cuts.extend((boundary..size).flat_map(|other| [(one, other), (other, one)]));
    }
}

fn run_random_faults(seed: u64) -> Totals {
    let mut random = Random::new(seed);
    let size = 2 + random.below(23);
    let mut sim = stopped(size, seed);
    sim.network.loss_percent = random.below(30);
    sim.network.duplicate_percent = random.below(20);
    sim.network.jitter = random.up_to(Nanos::from_millis(150));
    (0..size).for_each(|member| sim.start(member));
    for _ in 0..25 {
        let member = random.below(size);
        match random.below(9) {
            0 => sim.crash(member),
            1 => {
                sim.step(member, Input::Leave);
                sim.crash(member);
            }
            2 | 3 => {
                let mut config = sim.config(member);
                config.profile.rack = "r".repeat(random.below(65));
                sim.start_with(member, config);
            }
            4 => sim.stall(member, Stall::Packets, random.up_to(seconds(10))),
            5 => sim.stall(member, Stall::Process, random.up_to(seconds(10))),
            6 => partition(&mut sim, member, size),
            7 => sim.network.cuts.extend((0..size).map(|from| (from, member))),
            _ => sim.network.cuts.clear(),
        }
        sim.run(random.up_to(seconds(4)));
    }
    sim.network.cuts.clear();
    (sim.network.loss_percent, sim.network.jitter) = (0, Nanos::from_millis(5));
    // Members that have never met need a running seed.
    sim.start(0);
    sim.run(seconds(15));
    assert!(sim.run_until(seconds(45), agrees).is_some(), "seed {seed}");
    let deaths = sim.totals.deaths.clone();
    sim.run(seconds(10));
    assert!(agrees(&sim) && sim.totals.deaths == deaths, "seed {seed}");
    sim.totals
}

#[test]
fn views_converge_after_random_faults() {
    for seed in seeds() {
        run_random_faults(seed);
    }
    assert_eq!(run_random_faults(2), run_random_faults(2));
}

#[test]
fn idle_load_is_constant_and_a_crash_is_known_within_five_seconds() {
    for size in [2, 3, 30, 1_000] {
        let mut sim = joined(size, 0);
        sim.run(seconds(10));
        let per_period = sim.totals.packets as f64 / 50.0 / size as f64;
        assert!((2.0..2.1).contains(&per_period), "{size}: {per_period}");
        sim.crash(1);
        sim.run(seconds(5));
        assert_eq!(sim.totals.deaths, [(1, size as u64 - 1)].into());
    }
}

#[test]
fn a_newcomer_downloads_a_large_table_despite_loss() {
    let mut sim = joined(200, 0);
    sim.crash(1);
    sim.run(seconds(8));
    sim.network.loss_percent = 5;
    sim.start(199);
    assert!(sim.run_until(seconds(8), agrees).is_some());
    assert_eq!(sim.count_seeing(1, State::Dead), 199);
}

#[test]
fn indirect_probes_bridge_a_broken_link() {
    let mut sim = joined(3, 0);
    sim.network.cuts.extend([(0, 1), (1, 0)]);
    sim.run(seconds(60));
    assert_eq!(sim.totals.suspicions, 0);
}

#[test]
fn five_percent_loss_kills_nobody() {
    for seed in seeds() {
        let mut sim = joined(3 + seed as usize % 8, seed);
        sim.network.loss_percent = 5;
        sim.run(seconds(60));
        assert_eq!(sim.totals.deaths, [].into(), "seed {seed}");
    }
}

#[test]
fn probes_adapt_to_a_round_trip_longer_than_the_period() {
    let mut sim = stopped(5, 0);
    sim.network.latency = Nanos::from_millis(150);
    (0..5).for_each(|member| sim.start(member));
    sim.run(seconds(20));
    sim.totals.suspicions = 0;
    sim.run(seconds(60));
    assert!(agrees(&sim));
    assert_eq!((sim.totals.suspicions, sim.totals.deaths.len()), (0, 0));
}

#[test]
fn lifeguard_keeps_a_stalled_member_from_declaring_others_dead() {
    let [with, without] = [true, false].map(|has_lifeguard| {
        let mut sim = stopped(40, 0);
        sim.has_lifeguard = has_lifeguard;
        sim.start_joined();
        (0..4).for_each(|member| sim.stall(member, Stall::Packets, seconds(6)));
        sim.run(seconds(5));
        let score = sim.running().next().unwrap().health_score();
        assert_eq!(score, if has_lifeguard { 7 } else { 0 });
        sim.run(seconds(15));
        assert!(sim.running().all(|it| it.health_score() == 0));
        sim.totals.deaths.range(4..).map(|(_, count)| count).sum::<u64>()
    });
    assert!(with == 0 && without >= 50, "{with} and {without}");
}

#[test]
fn a_healing_partition_kills_nobody() {
    for seed in seeds() {
        let mut sim = joined(12, seed);
        partition(&mut sim, 1 + seed as usize % 11, 12);
        sim.run(seconds(60));
        assert_eq!(std::mem::take(&mut sim.totals).deaths.len(), 12);
        sim.network.cuts.clear();
        assert!(sim.run_until(seconds(30), agrees).is_some(), "seed {seed}");
        assert_eq!(sim.totals.deaths, [].into(), "seed {seed}");
    }
}

#[test]
fn members_that_leave_are_never_dead_and_only_seeds_are_remembered() {
    let mut sim = joined(4, 0);
    for member in [2, 3] {
        sim.step(member, Input::Leave);
        sim.crash(member);
    }
    let left = |sim: &Sim| [2, 3].map(|member| sim.count_seeing(member, State::Left));
    sim.run(PERIOD);
    assert_eq!(left(&sim), [2, 2]);
    sim.run(view::TOMBSTONE_TTL.after(seconds(30)));
    assert_eq!((left(&sim), sim.totals.suspicions), ([2, 0], 0));
}

#[test]
fn a_wiped_member_takes_over_its_name_at_a_new_wildcard_address() {
    let mut sim = stopped(4, 0);
    for member in 0..3 {
        let config = Config { incarnation: 1_000, ..sim.config(member) };
        sim.start_with(member, config);
    }
    sim.run(seconds(2));
    sim.crash(2);
    let mut config = sim.config(2);
    config.profile.address = ([0, 0, 0, 0], 3).into();
    config.profile.directory.0 = 2;
    sim.start_with(3, config);
    sim.run(seconds(1));
    let seen = &sim.running().next().unwrap().member(id_of(2)).unwrap().profile;
    assert_eq!((seen.address, seen.directory.0), (sim.network.address(3), 2));
    assert_eq!(sim.count_seeing(2, State::Alive), 3);
    assert!(!sim.running().any(|it| it.has_name_conflict(sim.now())));
}

#[test]
fn a_restarted_seed_learns_the_incarnation_of_its_predecessor() {
    let mut sim = stopped(4, 0);
    let config = Config { incarnation: 1_000, ..sim.config(0) };
    sim.start_with(0, config);
    sim.start(3);
    sim.run(seconds(2));
    sim.start(0);
    assert!(sim.run_until(seconds(3), agrees).is_some());
}

#[test]
fn two_processes_with_one_name_report_the_conflict() {
    let mut sim = stopped(5, 0);
    (0..4).for_each(|member| sim.start(member));
    let twin = Config { id: id_of(3), ..sim.config(4) };
    sim.start_with(4, twin);
    sim.run(seconds(60));
    let conflicts =
        |sim: &Sim| sim.running().map(|it| it.has_name_conflict(sim.now())).collect::<Vec<_>>();
    assert_eq!(conflicts(&sim), [false, false, false, true, true]);
    assert!(sim.running().all(|it| it.view.me.claim.incarnation < 30));
    assert_eq!(sim.totals.deaths, [].into());
    sim.crash(4);
    sim.run(seconds(25));
    assert!(agrees(&sim) && conflicts(&sim) == [false; 4]);
}
