//! `Cluster`: the common interface of the Raft implementations under comparison.
//!
//! Three nodes run in memory. Messages are passed without encoding, writes complete instantly, and
//! each batch is committed before the next is proposed.

use ringwood_compare::{RECORD_SIZE, Record};

/// Number of nodes in each cluster.
pub(crate) const NODE_COUNT: usize = 3;

/// Three nodes of one Raft implementation. The first is the leader.
pub(crate) trait Cluster {
    /// Proposes each item of `entries` as one log entry, and runs the cluster until it is idle.
    fn append(&mut self, entries: &[&[Record]]);

    /// Propagates the commit index, and returns the number of records that each node knows to be
    /// committed.
    fn committed(&mut self) -> [u64; NODE_COUNT];
}

/// Appends `record_count` records in batches, with `entry_record_count` records per log entry.
///
/// # Panics
/// If any node does not see all records committed.
pub(crate) fn run_workload(
    mut cluster: impl Cluster,
    record_count: usize,
    batch_size: usize,
    entry_record_count: usize,
) {
    let records: Vec<Record> = (0..batch_size).map(|at| [at as u8; RECORD_SIZE]).collect();
    let entries: Vec<&[Record]> = records.chunks(entry_record_count).collect();
    let batch_count = record_count.div_ceil(batch_size);
    for _ in 0..batch_count {
        cluster.append(&entries);
    }
    let appended_count = (batch_count * batch_size) as u64;
    assert_eq!(
        cluster.committed(),
        [appended_count; NODE_COUNT],
        "a node has not committed all records"
    );
}
