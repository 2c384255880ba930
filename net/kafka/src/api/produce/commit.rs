//! Waits for the result of one batch's append.

use bytes::Bytes;
use ringwood_core::client::relay::{Abandonment, Comparison, compare_records};
use ringwood_core::id::GroupId;
use ringwood_core::log::block::RECORD_PREFIX_SIZE;
use ringwood_core::log::block::batch as kafka;
use ringwood_net::client::{AppendError, FetchError, PendingBatch};
use std::sync::atomic::Ordering;
use tokio::task::spawn_blocking;

use crate::cluster::Cluster;
use crate::cluster::partition::Partition;

/// Where a batch goes, and who has sent it.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) log: String,
    pub(super) group: GroupId,
    /// The number of the producer's connection.
    pub(super) sender: u64,
    /// The listener stamps the batch, so that no retry has the stored bytes.
    pub(super) has_append_times: bool,
}

/// A submitted batch.
pub(super) struct Append {
    pub(super) pending: PendingBatch,
    /// The append's own payload, unless the batch is stored as native records.
    pub(super) payload: Option<Bytes>,
}

/// Why a batch is not acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    Append(AppendError),
    /// The partition has lost its quorum. The batch may be stored, but is not sent again.
    NoQuorum,
}

impl Target {
    /// Returns the batch's offset.
    pub(super) async fn commit(&self, cluster: &Cluster, append: Append) -> Result<u64, Failure> {
        let Append { pending, payload } = append;
        let Some(result) = cluster.unless_leaderless(&self.log, pending).await else {
            cluster
                .client()
                .abandon(Abandonment::Failed { sender: self.sender, group: self.group });
            return Err(Failure::NoQuorum);
        };
        let result = match (result, payload) {
            (Ok(committed), _) => return Ok(committed.offset),
            (Err(AppendError::OtherBytes { offset }), Some(payload)) => {
                Box::pin(self.compare(cluster, payload, offset)).await
            }
            (Err(error), _) => Err(error),
        };
        if result == Err(AppendError::SequenceConflict) {
            cluster.counters().reused_sequences.fetch_add(1, Ordering::Relaxed);
        }
        result.map_err(Failure::Append)
    }

    /// Returns `offset` if the batch is a retry of the one that is stored there.
    async fn compare(
        &self,
        cluster: &Cluster,
        payload: Bytes,
        offset: u64,
    ) -> Result<u64, AppendError> {
        let batch = kafka::Batch::parse(payload.slice(RECORD_PREFIX_SIZE..));
        let batch = batch.expect("the payload was made from a batch");
        let offsets = offset..offset + u64::from(batch.count());
        // Both batches are decompressed outside the memory budget.
        let _only_comparison = cluster.comparisons().lock().await;
        let partition = Partition::new(cluster.client(), &self.log, self.group);
        let stored = partition.messages(offsets).await.map_err(unknown)?;
        let compared = spawn_blocking(move || compare_records(&batch.messages(), offset, &stored));
        match compared.await.map_err(|_| AppendError::Unknown(None))? {
            Comparison::Same => Ok(offset),
            // Nothing suggests that the producer has changed the batch, and a refusal would stop librdkafka.
            Comparison::Removed if self.has_append_times => Ok(offset),
            Comparison::Removed | Comparison::Different => Err(AppendError::SequenceConflict),
        }
    }
}

/// The producer retries, and the records are then compared again.
fn unknown(_: FetchError) -> AppendError {
    AppendError::Unknown(None)
}
