//! Checks the deadline for recovery: a number of election timeouts, as the nodes measure them, plus the
//! pauses for client retries and redials.
//!
//! If catch-up chunks hold a single block, a lagging replica gets only one per round trip and pause. The
//! deadline is then multiplied by [`SLOW_FACTOR`].

use crate::id::Nanos;
use crate::raft::Raft;
use crate::shard::Shard;
use crate::sim::shards;
use crate::sim::world::World;

/// Time after which a replica abandons an unresponsive catch-up source and tries another.
const CATCH_UP_TIMEOUT: Nanos = Nanos::from_millis(2_000);

/// Deadline multiplier for catch-up with one block per chunk.
const SLOW_FACTOR: u64 = 10;

/// The start of a timed wait.
pub(crate) struct RecoveryTimer {
    from: Nanos,
    /// The longest election timeout of any node at the start.
    timeout: Nanos,
}

impl RecoveryTimer {
    pub(crate) fn new(world: &World<'_>) -> Self {
        Self { from: world.now, timeout: longest_timeout(world) }
    }

    /// Asserts that the wait took at most `timeout_count` election timeouts, plus retry pauses.
    pub(crate) fn check(&self, timeout_count: u64, world: &World<'_>) {
        let span = world.now.since(self.from);
        let swarm = &world.swarm;
        // Each step of a recovery takes a round trip, also where that exceeds the longest election timeout.
        let round_trip = Nanos(2 * swarm.delay.after(swarm.delay_spread).0);
        let timeout = self.timeout.max(longest_timeout(world)).max(round_trip);
        let pauses = swarm.client_patience.after(swarm.redial_span);
        let mut longest = Nanos(timeout_count * timeout.0).after(pauses).after(CATCH_UP_TIMEOUT);
        if swarm.shape.catch_up_size == 1 {
            longest = Nanos(SLOW_FACTOR * longest.0);
        }
        assert!(
            span <= longest,
            "recovery was too slow: in {} ms, with an election timeout of {} ms",
            span.0 / 1_000_000,
            timeout.0 / 1_000_000
        );
    }
}

/// The longest election timeout of any replica, including its maximum jitter.
fn longest_timeout(world: &World<'_>) -> Nanos {
    let timeouts = shards(world).flat_map(Shard::rafts).map(Raft::timeouts);
    let longest = timeouts.map(|timeouts| timeouts.election.after(timeouts.spread));
    longest.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::check::fixtures::{assert_violates, swarm};
    use crate::sim::report::trace::Trace;
    use crate::sim::{Phase, run_until, wait_for};

    #[test]
    fn slow_recovery_is_detected() {
        let mut world = World::new(swarm(), Trace::new(None));
        world.begin();
        let begun = RecoveryTimer::new(&world);
        wait_for(&mut world, Nanos::from_millis(1_000), Phase::Quota(1));
        begun.check(12, &world);
        let until = world.now.after(Nanos::from_millis(20_000));
        run_until(&mut world, until);
        let message = "recovery was too slow: in";
        assert_violates(message, || begun.check(12, &world));
        world.swarm.shape.catch_up_size = 1;
        begun.check(12, &world);
    }
}
