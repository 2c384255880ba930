//! Checks the histories that [`World`] produces.

use super::world::{IDS, World};
use super::*;

/// Ends all faults and producers, and waits for the transactions to time out.
fn settle(world: &mut World) {
    world.fault_rate = 0;
    world.stop_clients();
    for _ in 0..2 {
        let mut steps = 0..200_000;
        while !world.is_quiet() {
            steps.next().expect("the coordinator never rests");
            world.step();
        }
        world.pass(Millis::from(TIMEOUT));
    }
}

/// Returns the number of committed transactions.
fn check(world: &World) -> i64 {
    let logs = || (0..).map(GroupId).zip(&world.logs).filter(|it| !it.1.is_deleted);
    assert!(logs().all(|(_, it)| it.open.is_empty()), "a transaction hangs");
    let stored = load(&world.records);
    let mut copied = BTreeSet::new();
    for (number, attempt) in world.attempts.iter().enumerate() {
        let own = logs().filter(|(log, _)| attempt.logs.contains(log));
        let counts = own.map(|(_, log)| log.committed.iter().filter(|it| **it == number).count());
        let is_committed = match Vec::from_iter(BTreeSet::from_iter(counts))[..] {
            // Only its offset shows the outcome.
            [] => attempt.outcome == Some(true),
            [count @ (0 | 1)] => count == 1,
            _ => panic!("partial or repeated: {attempt:?}"),
        };
        assert_ne!(attempt.outcome, Some(!is_committed), "lost or revived: {attempt:?}");
        if is_committed {
            assert!(copied.insert((attempt.id, attempt.input)), "duplicated: {attempt:?}");
            let offset = stable_offset(&stored, attempt.id).expect("an offset hangs");
            assert!(attempt.input < offset, "without its offset: {attempt:?}");
        }
    }
    let offsets = IDS.map(|id| (id, stable_offset(&stored, id).expect("an offset hangs")));
    for (id, offset) in offsets {
        assert_eq!(stable_offset(world.groups(), id), Ok(offset));
        for input in (0..offset).filter(|input| !copied.contains(&(id, *input))) {
            let is_explained = world.attempts.iter().any(|it| {
                let has_records = logs().any(|(log, _)| it.logs.contains(&log));
                (it.id, it.input, it.outcome, has_records) == (id, input, None, false)
            });
            assert!(is_explained, "{id} has skipped input {input}");
        }
    }
    let sizes = |it: &Groups| (it.size(), it.transactions.usage.total());
    assert_eq!(sizes(&stored), sizes(world.groups()), "memory has leaked");
    offsets.iter().map(|it| it.1).sum()
}

/// Names the seed of a failure.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

#[test]
fn transactions_are_atomic_and_end_under_seeded_faults() {
    let (mut commits, mut takeovers, mut snapshots) = (0, 0, 0);
    for seed in (0..400).map(Seed) {
        let mut world = World::new(seed.0);
        (0..6000).for_each(|_| world.step());
        settle(&mut world);
        commits += check(&world);
        takeovers += world.token - 1;
        snapshots += u32::from(world.first_offset > 0);
    }
    assert!(
        commits > 5000 && takeovers > 2000 && snapshots > 200,
        "{commits} commits, {takeovers} takeovers, {snapshots} runs with a snapshot"
    );
}
