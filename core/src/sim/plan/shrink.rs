//! Minimises a failing run by shortening it, disabling kinds of fault, and omitting single faults.
//!
//! The result may execute differently from the original, but has the same kind of failure.

use super::schedule;
use super::swarm::Swarm;
use crate::id::Nanos;
use crate::sim::report::failure::Failure;
use crate::sim::run_sharded;

/// The shortest fault period worth trying.
const SPAN_STEP: Nanos = Nanos::from_millis(10);

/// A minimised failing run.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// Its options.
    pub swarm: Swarm,
    /// Its failure.
    pub failure: Failure,
    /// Number of runs that the search took.
    pub run_count: u32,
}

impl Shrunk {
    /// Runs `swarm` and adopts it if it has the same kind of failure. Returns whether it did.
    fn try_candidate(&mut self, swarm: Swarm, shard_count: u16) -> bool {
        self.run_count += 1;
        match run_sharded(&swarm, shard_count, None) {
            Err(failure) if failure.is_like(&self.failure) => {
                self.swarm = swarm;
                self.failure = *failure;
                true
            }
            _ => false,
        }
    }
}

/// Finds a smaller run with the same kind of failure, in at most `run_count_max` runs.
#[must_use]
pub fn shrink(swarm: &Swarm, failure: &Failure, run_count_max: u32) -> Shrunk {
    shrink_sharded(swarm, 1, failure, run_count_max)
}

/// Like [`shrink`], for a run with `shard_count` shards per node.
#[must_use]
pub fn shrink_sharded(
    swarm: &Swarm,
    shard_count: u16,
    failure: &Failure,
    run_count_max: u32,
) -> Shrunk {
    let mut shrunk = Shrunk { swarm: swarm.clone(), failure: failure.clone(), run_count: 0 };
    shorten(&mut shrunk, shard_count, run_count_max);
    loop {
        let mut is_smaller = false;
        for option in swarm.options() {
            if shrunk.run_count >= run_count_max {
                return shrunk;
            }
            if let Some(less) = shrunk.swarm.without(option.name) {
                is_smaller |= shrunk.try_candidate(less, shard_count);
            }
        }
        is_smaller |= omit_faults(&mut shrunk, shard_count, run_count_max);
        shorten(&mut shrunk, shard_count, run_count_max);
        if !is_smaller {
            return shrunk;
        }
    }
}

/// Tries omitting faults in chunks of halving size, down to single faults. Returns whether any were omitted.
fn omit_faults(shrunk: &mut Shrunk, shard_count: u16, run_count_max: u32) -> bool {
    let numbers = |swarm: &Swarm| -> Vec<u32> {
        let bursts = schedule::bursts(swarm);
        let faults = bursts.iter().flat_map(|burst| &burst.faults);
        faults.map(|fault| fault.number).collect()
    };
    let mut is_smaller = false;
    let mut left = numbers(&shrunk.swarm);
    let mut size = left.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < left.len() {
            if shrunk.run_count >= run_count_max {
                return is_smaller;
            }
            let mut swarm = shrunk.swarm.clone();
            let end = left.len().min(at + size);
            swarm.skipped.extend(&left[at..end]);
            if shrunk.try_candidate(swarm, shard_count) {
                is_smaller = true;
                left = numbers(&shrunk.swarm);
            } else {
                at = end;
            }
        }
        size /= 2;
    }
    is_smaller
}

/// Cuts the fault period to just after the failure, or in half, for as long as the run still fails.
fn shorten(shrunk: &mut Shrunk, shard_count: u16, run_count_max: u32) {
    while shrunk.run_count < run_count_max {
        let span = shrunk.swarm.fault_span;
        let after = shrunk.failure.at.after(SPAN_STEP);
        let shorter = if after < span { after } else { Nanos(span.0 / 2) };
        if shorter < SPAN_STEP {
            return;
        }
        let mut swarm = shrunk.swarm.clone();
        swarm.fault_span = shorter;
        if !shrunk.try_candidate(swarm, shard_count) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::run;

    #[test]
    fn shrinking_removes_unneeded_faults() {
        let mut swarm = Swarm::new(3);
        // Such a record exceeds the frame limit, so the run fails without any fault.
        swarm.record_size_max = 4 << 20;
        let failure = run(&swarm, None).expect_err("the record is too large");
        let shrunk = shrink(&swarm, &failure, 500);
        assert!(shrunk.failure.is_like(&failure), "the kind of failure changed");
        let options = shrunk.swarm.options();
        let troubles: Vec<_> = options.iter().filter(|option| option.is_trouble).collect();
        assert!(troubles.is_empty(), "not needed: {troubles:?}");
        assert!(shrunk.swarm.fault_span < swarm.fault_span, "the run was not shortened");
        let again = run(&shrunk.swarm, None).expect_err("it still fails");
        assert_eq!(*again, shrunk.failure, "the failure does not replay");
    }
}
