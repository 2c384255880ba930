//! The simulators that run a seed with an injected bug, and which of them catches each bug.
//!
//! A failure is identified by its invariant: the
//! assertion's message up to the first colon, without numbers or source location.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::time::Duration;

use ringwood_core::bugs::{Bug, inject};
use ringwood_core::sim::{self, Swarm};

use crate::connections;
use crate::raft::operator;
use crate::raft::world::World;

/// A simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Instrument {
    /// Whole nodes (`ringwood_core::sim`).
    Cluster,
    /// Raft replicas without shards (`core/tests/it/raft/network.rs`).
    Raft,
    /// Raft replicas with membership changes (`core/tests/it/raft/operator.rs`).
    Members,
    /// One node with invalid connections (`connections.rs`).
    Connections,
}

impl Instrument {
    /// Parses a name from `seeds.txt`.
    pub(crate) fn named(name: &str) -> Self {
        match name {
            "cluster" => Self::Cluster,
            "raft" => Self::Raft,
            "members" => Self::Members,
            "connections" => Self::Connections,
            _ => panic!("no simulator is named {name}"),
        }
    }

    /// The simulator that catches a bug; `None` for bugs with a unit test of their own.
    pub(crate) fn of(switch: Bug) -> Option<Self> {
        match switch {
            Bug::UncheckedAddressee | Bug::LeasePromiseBroken => None,
            // Caught by the model checker, in `core/tests/exhaustive/changes.rs`.
            Bug::UnsureSkipsLearners | Bug::UnsureTrustsOwnConfiguration => None,
            // Caught by the seeded runs in `core/tests/it/shard/full_disk.rs`.
            Bug::CatalogWithoutReserve
            | Bug::FullFollowerMissesTrim
            | Bug::NoOpNotRetried
            | Bug::UnstorableRecordsBlockTrim => None,
            // Caught by the crash states in `core/src/sim/world/disk/shared/tests.rs`.
            Bug::TableLeavesBeforeMap
            | Bug::SpanSurvivesOverwrite
            | Bug::SpansSurviveReplacement
            | Bug::SharedFileDeletedBeforeCopy => None,
            // Caught by the crash states in `core/tests/it/crash/segments.rs`.
            Bug::CheckpointBeforeTableSync => None,
            // Caught by the seeded runs in `core/tests/it/shard/transactions/careless`.
            Bug::ReusedSequenceAcknowledged
            | Bug::AbandonedBatchForwarded
            | Bug::AcknowledgedBehindFailure => None,
            // Caught by the seeded runs in `net/kafka/src/api/fetch/planner/tests`.
            Bug::FetchKeepsPagesAfterSeek
            | Bug::FetchIgnoresPosition
            | Bug::FetchReadsUncharged
            | Bug::FetchOffsetsGoBack
            | Bug::FetchPassesCleanedMarker => None,
            // Caught by longer runs, in `core/tests/it/seeds.rs`.
            Bug::OneClockExpiresRecords => None,
            // Caught by the model test, in `ops/tests/cluster/model/bugs.rs`.
            Bug::FetchSkipsBatch
            | Bug::FetchOmitsEarlierAbort
            | Bug::OffsetCommitDropped
            | Bug::AbortedOffsetsCommitted
            | Bug::CleanerDropsLastKept
            | Bug::ArchiveExpiresNeededObject
            | Bug::RestoreCommitsOpenTransactions => None,
            Bug::RemovedNodeRaisesTerm => Some(Self::Members),
            Bug::StaleVoteCounted
            | Bug::VoteClearedOnStepDown
            | Bug::RefusedVoteStored
            | Bug::TermAndIndexComparedApart
            | Bug::PreVoteResetsTimer
            | Bug::PreVoteTermIgnored
            | Bug::CompactedIndexConflicts
            | Bug::StaleReplyCounted
            | Bug::ConflictingSnapshotIgnored
            | Bug::ReadSurvivesStepDown
            | Bug::ReadRoundReused
            | Bug::ReadQuorumTooSmall => Some(Self::Raft),
            Bug::HandshakeSkipped | Bug::PeerIndexUnchecked | Bug::BuffersBeforeHandshake => {
                Some(Self::Connections)
            }
            _ => Some(Self::Cluster),
        }
    }

    /// Runs one seed. The error names the invariant that was violated.
    pub(crate) fn play(self, seed: u64, switch: Option<Bug>) -> Result<(), String> {
        capture_panics();
        PLAYING.set(Some(String::new()));
        inject(switch);
        let played = catch_unwind(AssertUnwindSafe(|| match self {
            Self::Cluster => sim::run(&Swarm::new(seed), None).is_ok(),
            Self::Raft => {
                let mut world = World::new(seed);
                world.run_until(world.options.duration);
                world.come_alive();
                true
            }
            Self::Members => {
                operator::play(seed);
                true
            }
            Self::Connections => {
                connections::play(seed);
                true
            }
        }));
        inject(None);
        let invariant = PLAYING.take().expect("set above");
        if matches!(played, Ok(true)) { Ok(()) } else { Err(invariant) }
    }
}

/// The bugs that one of these simulators catches.
pub(crate) fn simulated() -> impl Iterator<Item = Bug> {
    let all = Bug::ALL.iter().copied();
    all.filter(|switch| Instrument::of(*switch).is_some())
}

thread_local! {
    /// Set while a seed runs. The panic hook stores the violated invariant in it.
    static PLAYING: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a panic hook that records the expected failures of seeds instead of printing them.
fn capture_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |panic| {
            if !PLAYING.with_borrow(Option::is_some) {
                return usual(panic);
            }
            let text = panic.payload_as_str().unwrap_or("a panic without a message");
            let text = text.lines().next().unwrap_or_default();
            let text = text.strip_prefix("assertion `left == right` failed: ").unwrap_or(text);
            let invariant = text.split(": ").next().unwrap_or_default();
            PLAYING.set(Some(without_numbers(invariant)));
        }));
    });
}

/// Replaces each number with `#`, so that all violations of one invariant have the same text.
fn without_numbers(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '0'..='9' if out.ends_with('#') => {}
            '0'..='9' => out.push('#'),
            _ => out.push(letter),
        }
    }
    out
}

/// The CPU time of this thread.
pub(crate) fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has schedstat");
    let nanos = text.split_whitespace().next().expect("three numbers");
    Duration::from_nanos(nanos.parse().expect("nanoseconds"))
}
