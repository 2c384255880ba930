//! Repeats a run's first burst on a new cluster, with real clients beside the model clients, or with the services
//! of a node's other threads: an archive, a restore and revocations.
//!
//! The first pass is independent of this one. A change to the client therefore does not invalidate the seeds
//! that are recorded for bugs of the nodes. The clock, the trace and the coverage counters continue.

use super::plan::schedule;
use super::plan::swarm::Swarm;
use super::report::trace::{Lane, Trace};
use super::world::World;
use super::{HEAL_SPAN, Phase, audit, heal, run_until, wait_for};
use crate::id::Nanos;

/// Limits on the latency and its jitter. The client allows one second for each step of its handshake.
const DELAY_MAX: Nanos = Nanos::from_millis(200);
const SPREAD_MAX: Nanos = Nanos::from_millis(100);

/// With the real clients added, a shorter pause between appends could outrun a replica that is catching up.
const APPEND_EVERY_MIN: Nanos = Nanos::from_millis(2);

/// Retention is checked once a second, and the archiver acts on the result.
const ARCHIVE_SPAN: Nanos = Nanos::from_millis(3_000);

/// Two seeds in seven have real clients. The other choices by seed use divisors coprime to 7.
fn has_real_clients(swarm: &Swarm) -> bool {
    swarm.seed % 7 < 2 && swarm.fault_count > 0
}

/// The services need a catalog.
fn has_services(swarm: &Swarm) -> bool {
    swarm.seed % 7 == 2 && swarm.has_changes()
}

fn for_services(swarm: &Swarm) -> Swarm {
    Swarm {
        // Objects expire by wall clocks, whose skew exceeds the age limits of a run.
        retained_age_s: 0,
        retained_size: [swarm.retained_size, 30_000][(swarm.seed / 14 % 2) as usize],
        // No record may overtake a revocation, as with TCP. Connections still break.
        drop_per_mille: 0,
        reorder_per_mille: 0,
        retransmit: true,
        queue_size_max: usize::MAX,
        ..swarm.clone()
    }
}

/// Replaces `world`, whose first pass with the options `swarm` has ended, and runs the second pass if any.
pub(super) fn run(world: &mut World<'_>, swarm: &Swarm) {
    let Some(mut burst) = schedule::bursts(swarm)
        .into_iter()
        .next()
        .filter(|_| has_real_clients(swarm) || has_services(swarm))
    else {
        return;
    };
    let has_services = has_services(swarm);
    let swarm = if has_services { &for_services(swarm) } else { swarm };
    let swarm = Swarm {
        // The client relies on TCP: a duplicate of a refused attempt could be stored.
        client_faults: false,
        delay: swarm.delay.min(DELAY_MAX),
        delay_spread: swarm.delay_spread.min(SPREAD_MAX),
        quota: swarm.quota.min(1),
        append_every: swarm.append_every.max(APPEND_EVERY_MIN),
        ..swarm.clone()
    };
    let (start, marks) = (world.now, world.marks.clone());
    let trace = std::mem::replace(&mut world.trace, Trace::new(None));
    *world = World::new(swarm, trace);
    (world.now, world.marks) = (start, marks);
    let with = if has_services { "services" } else { "real clients" };
    world.trace.emit(Lane::World, "pass", format_args!("a new cluster starts, with {with}"));
    if world.swarm.has_changes() {
        world.add_operator();
        // The real clients send no fencing tokens.
        world.history.tokens = None;
    }
    world.begin();
    match has_services {
        true => world.add_services(),
        false => world.add_real_clients(),
    }
    burst.faults.iter_mut().for_each(|fault| fault.at = start.after(fault.at));
    world.begin_burst(&burst);
    run_until(world, start.after(burst.until));
    heal(world, world.marks.acked);
    if has_services {
        wait_for(world, HEAL_SPAN, Phase::Restore);
        run_until(world, world.now.after(ARCHIVE_SPAN));
    }
    audit(world);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{self, Record};

    #[test]
    fn real_clients_meet_every_outcome_and_replay_exactly() {
        let mut missing = vec![
            "is committed",
            "is not committed",
            "is unknown",
            "linearizable read",
            "ok, the end is",
            "past the end",
        ];
        for swarm in (0..100).map(Swarm::new).filter(has_real_clients) {
            let mut last_at = Nanos(0);
            let mut note = |record: &Record<'_>| {
                assert!(std::mem::replace(&mut last_at, record.at) <= record.at);
                if record.kind == "client"
                    && let Some(text) = record.text.to_string().strip_prefix("real client")
                {
                    missing.retain(|it| !text.contains(it));
                }
            };
            let report = sim::run(&swarm, Some(&mut note)).unwrap();
            if missing.is_empty() {
                return assert_eq!(sim::run(&swarm, None), Ok(report));
            }
        }
        panic!("no seed had {missing:?}");
    }

    #[test]
    fn a_restore_can_end_after_the_burst() {
        assert_eq!(sim::run(&Swarm::new(730), None).err(), None);
    }

    #[test]
    fn services_do_every_kind_of_work_and_replay_exactly() {
        let mut missing = vec![
            "offers an object",
            "offers an expiry",
            "reads the archive",
            "has restored a log",
            "learns of a revocation",
        ];
        for swarm in (0..1000).map(Swarm::new).filter(has_services) {
            let mut note = |record: &Record<'_>| {
                if record.kind == "service" {
                    missing.retain(|it| record.text.to_string() != *it);
                }
            };
            let report = sim::run(&swarm, Some(&mut note)).unwrap();
            if missing.is_empty() {
                return assert_eq!(sim::run(&swarm, None), Ok(report));
            }
        }
        panic!("no seed had {missing:?}");
    }
}
