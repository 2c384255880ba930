//! The fault schedule of a run, drawn before the run begins.
//!
//! Each fault has a number, a time, a kind and its own seed for random choices. Omitting one therefore leaves
//! the others unchanged, which shrinking relies on. Faults come in bursts, with time to recover in between.

use std::fmt;

use super::swarm::Swarm;
use crate::id::Nanos;
use crate::sim::rng::{Rng, hash};

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident $word:ident $(as $name:literal)?,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            const ALL: &[Self] = &[$(Self::$kind,)*];

            /// The relative frequency of this kind.
            fn weight(self, swarm: &Swarm) -> u32 {
                match self {
                    $(Self::$kind => swarm.$word,)*
                }
            }
        }

        impl fmt::Display for Kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$kind => [$($name,)? stringify!($word)][0],)*
                })
            }
        }
    };
}

kinds! {
    /// Splits nodes and clients into two sides that cannot communicate.
    Partition partition,
    /// A partition that blocks only one direction.
    OneWay one_way,
    /// Blocks each directed link between nodes with probability 1/2.
    Graph graph,
    /// Links repeatedly fail and recover.
    Flap flap,
    /// Traffic to a node is delayed and then delivered all at once.
    Clog clog,
    /// A node receives at a limited rate.
    SlowReceiver slow_receiver,
    /// A connection is reset, possibly in the middle of a frame.
    Reset reset,
    /// One end drops a connection without notifying the other.
    HalfOpen half_open,
    /// A process crashes.
    Crash crash,
    /// All processes crash.
    CrashAll crash_all,
    /// A process crashes, and crashes again during recovery.
    CrashTwice crash_twice,
    /// A process crashes at one of its next disk completions.
    CrashAtCompletion crash_at_completion,
    /// An event loop stalls.
    Stall stall,
    /// A process is frozen for two election timeouts on average.
    Freeze freeze,
    /// An event loop is starved of CPU time.
    Starve starve,
    /// A clock jumps ahead.
    ClockJump clock_jump,
    /// Segment writes fail for lack of space.
    Full full,
    /// A read or write fails. A failed write ends the process.
    DiskError disk_error,
    /// A disk completes nothing for a while.
    DiskStall disk_stall,
    /// Durable data is corrupted while the process is down.
    Damage damage,
    /// A process stops gracefully and restarts.
    Stop stop,
    /// A node refuses some of its established connections.
    TurnAway turn_away,
    /// Durable data is corrupted, or a write is lost, while the process runs.
    Rot rot,
    /// All disks fill up, and all processes crash once the journals have had time to fill.
    Squeeze squeeze,
    /// Two partitions in a row. In between, the only node common to both majorities has its disk corrupted.
    LastReplica relay,
    /// A node's connections reach the wrong peers. `Swarm` cannot gain a field, so its weight is `reset`.
    Misroute reset as "misroute",
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Planned {
    pub(crate) number: u32,
    pub(crate) at: Nanos,
    pub(crate) kind: Kind,
    /// Seeds the fault's own random choices.
    pub(crate) seed: u64,
}

/// A period with faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Burst {
    pub(crate) from: Nanos,
    pub(crate) until: Nanos,
    /// Sorted by time.
    pub(crate) faults: Vec<Planned>,
}

/// All bursts of a run, in order. None extends beyond `fault_span`.
pub(crate) fn bursts(swarm: &Swarm) -> Vec<Burst> {
    let mut rng = Rng::new(swarm.seed ^ 0x5343_4845_4455_4c45);
    let mut bursts = Vec::new();
    let mut number = 0;
    for slot in 0.. {
        let from = Nanos(slot * swarm.burst_every.0);
        if from >= swarm.fault_span {
            return bursts;
        }
        let until = from.after(swarm.burst_span).min(swarm.fault_span);
        let mut faults = Vec::new();
        for _ in 0..swarm.fault_count {
            // Draw even for omitted faults, so that the others do not change.
            let at = from.after(Nanos(rng.below(swarm.burst_span.0)));
            let (choice, seed) = (rng.next(), rng.next());
            number += 1;
            if at >= until || swarm.skipped.contains(&number) {
                continue;
            }
            let Some(kind) = kind_of(swarm, choice) else {
                continue;
            };
            faults.push(Planned { number, at, kind, seed });
        }
        faults.sort_by_key(|fault| (fault.at, fault.number));
        bursts.push(Burst { from, until, faults });
    }
    unreachable!("the fault period is finite")
}

/// Picks a kind by weighted rendezvous hashing, so that disabling one kind changes only the faults of that
/// kind.
fn kind_of(swarm: &Swarm, choice: u64) -> Option<Kind> {
    let draw = |kind: Kind, number: u32| hash(choice ^ (kind as u64) << 32 ^ u64::from(number));
    let best = |kind: Kind| (0..kind.weight(swarm)).map(|number| draw(kind, number)).max();
    let draws = Kind::ALL.iter().filter_map(|kind| Some((best(*kind)?, *kind)));
    draws.max_by_key(|(best, _)| *best).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitting_a_fault_leaves_the_others_unchanged() {
        let mut swarm = Swarm::new(1);
        (swarm.partition, swarm.crash, swarm.stall) = (1, 2, 1);
        (swarm.fault_count, swarm.burst_span) = (40, Nanos::from_millis(1_000));
        (swarm.burst_every, swarm.fault_span) = (swarm.burst_span, swarm.burst_span);
        let all = bursts(&swarm).remove(0).faults;
        assert_eq!(all.len(), 40);
        let mut fewer = swarm.clone();
        fewer.skipped = vec![all[7].number];
        let kept = all.iter().filter(|fault| **fault != all[7]).copied();
        assert_eq!(bursts(&fewer).remove(0).faults, kept.collect::<Vec<_>>());
        // Disabling a kind changes only the faults of that kind.
        let less = swarm.without("crash").expect("it crashes");
        for (was, is) in all.iter().zip(&bursts(&less).remove(0).faults) {
            assert!(is.kind != Kind::Crash, "no crash is left");
            assert!(was == is || was.kind == Kind::Crash, "{was:?} became {is:?}");
        }
    }
}
