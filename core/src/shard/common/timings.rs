//! Where the time of appends goes, by their latency. A reader subtracts two snapshots, and can then
//! break down any share of the slowest records.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::samples::bucket_of;
use crate::id::{Nanos, NodeId};

/// A part of an append's latency. The parts do not overlap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// In the client, behind a full window or between retries, and no slow stage explains that.
    #[default]
    Queued,
    /// In the client, until it had found this new leader.
    Election,
    /// The leader delayed or refused the append, to slow its producer.
    Backpressure,
    /// The leader's thread worked, or did not run.
    LeaderTurn,
    /// The majority needed the leader's own write.
    LeaderDisk,
    /// The rest of the wait for a follower: mostly the network.
    PeerAndWire,
    /// That follower's thread worked, or did not run.
    FollowerTurn,
    /// That follower's write.
    FollowerDisk,
    /// The wait for a follower that reports no times.
    Quorum,
}

impl Part {
    /// In the order of their indexes.
    pub const ALL: [Self; 9] = [
        Self::Queued,
        Self::Election,
        Self::Backpressure,
        Self::LeaderTurn,
        Self::LeaderDisk,
        Self::PeerAndWire,
        Self::FollowerTurn,
        Self::FollowerDisk,
        Self::Quorum,
    ];

    /// Its name in reports.
    #[must_use]
    pub fn word(self) -> &'static str {
        [
            "queued",
            "election",
            "backpressure",
            "leader_turn",
            "leader_disk",
            "peer_and_wire",
            "follower_turn",
            "follower_disk",
            "quorum",
        ][self as usize]
    }
}

/// Nanoseconds by [`Part`].
pub(crate) type Parts = [u64; Part::ALL.len()];

/// The number of records in a range of latencies, and their total time by part. The sums wrap.
pub type Row = (u64, Parts);

/// Latencies below this share the first row.
const RESOLUTION: Nanos = Nanos(1 << 12);

/// A leader's totals since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timings {
    /// By the node whose write completed the majority. Each row's latencies are up to a quarter above the last.
    pub tables: BTreeMap<NodeId, Vec<Row>>,
}

impl Timings {
    /// The row for records with this latency.
    pub(super) fn row(&mut self, node: NodeId, latency: Nanos) -> &mut Row {
        let at = bucket_of(latency.0 / RESOLUTION.0) / 2;
        let rows = self.tables.entry(node).or_default();
        if rows.len() <= at {
            rows.resize(at + 1, Row::default());
        }
        &mut rows[at]
    }

    /// Adds the totals of another shard.
    pub fn add(&mut self, other: &Self) {
        self.combine(other, u64::wrapping_add);
    }

    /// Leaves what happened after `earlier`, which is ignored if the node has restarted since.
    pub fn subtract(&mut self, earlier: &Self) {
        let has_grown = earlier.tables.iter().all(|(node, rows)| {
            let own = self.tables.get(node).map_or(&[][..], Vec::as_slice);
            rows.len() <= own.len() && rows.iter().zip(own).all(|(old, new)| old.0 <= new.0)
        });
        if has_grown {
            self.combine(earlier, u64::wrapping_sub);
        }
    }

    fn combine(&mut self, other: &Self, combine: fn(u64, u64) -> u64) {
        for (node, others) in &other.tables {
            let rows = self.tables.entry(*node).or_default();
            rows.resize(rows.len().max(others.len()), Row::default());
            for (row, other) in rows.iter_mut().zip(others) {
                row.0 = combine(row.0, other.0);
                for (sum, other) in row.1.iter_mut().zip(other.1) {
                    *sum = combine(*sum, other);
                }
            }
        }
    }
}
