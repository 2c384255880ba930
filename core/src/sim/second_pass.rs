//! Repeats a run's first burst on a new cluster, with real clients beside the model clients.
//!
//! The first pass is independent of this one. A change to the client therefore does not invalidate the seeds
//! that are recorded for bugs of the nodes. The clock, the trace and the coverage counters continue.

use super::plan::schedule;
use super::plan::swarm::Swarm;
use super::report::trace::{Lane, Trace};
use super::world::World;
use super::{audit, heal, run_until};
use crate::id::Nanos;

/// Limit on both the minimum latency and its jitter. The client allows one second for the two round trips of
/// its handshake.
const DELAY_MAX: Nanos = Nanos::from_millis(100);

/// With the real clients added, a shorter pause between appends could outrun a replica that is catching up.
const APPEND_EVERY_MIN: Nanos = Nanos::from_millis(2);

/// Two seeds in seven have a second pass. The other choices by seed use divisors coprime to 7.
fn has_second_pass(swarm: &Swarm) -> bool {
    swarm.seed % 7 < 2 && swarm.fault_count > 0
}

/// Replaces `world`, whose first pass with the options `swarm` has ended, and runs the second pass if any.
pub(super) fn run(world: &mut World<'_>, swarm: &Swarm) {
    let Some(mut burst) = schedule::bursts(swarm)
        .into_iter()
        .next()
        .filter(|_| has_second_pass(swarm))
    else {
        return;
    };
    let swarm = Swarm {
        // The client relies on TCP: a duplicate of a refused attempt could be stored.
        client_faults: false,
        delay: swarm.delay.min(DELAY_MAX),
        delay_spread: swarm.delay_spread.min(DELAY_MAX),
        quota: swarm.quota.min(1),
        append_every: swarm.append_every.max(APPEND_EVERY_MIN),
        ..swarm.clone()
    };
    let (start, marks) = (world.now, world.marks.clone());
    let trace = std::mem::replace(&mut world.trace, Trace::new(None));
    *world = World::new(swarm, trace);
    (world.now, world.marks) = (start, marks);
    world.trace.emit(
        Lane::World,
        "pass",
        format_args!("a new cluster starts, with real clients"),
    );
    if world.swarm.has_changes() {
        world.add_operator();
        // The real clients send no fencing tokens.
        world.history.tokens = None;
    }
    world.begin();
    world.add_real_clients();
    burst
        .faults
        .iter_mut()
        .for_each(|fault| fault.at = start.after(fault.at));
    world.begin_burst(&burst);
    run_until(world, start.after(burst.until));
    heal(world, world.marks.acked);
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
        for swarm in (0..100).map(Swarm::new).filter(has_second_pass) {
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
}
