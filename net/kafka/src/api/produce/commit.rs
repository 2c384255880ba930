//! Waits for the result of one batch's append.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use ringwood_core::client::relay::{Comparison, SenderEvent, compare_records};
use ringwood_core::id::GroupId;
use ringwood_core::log::block::RECORD_PREFIX_SIZE;
use ringwood_core::log::block::batch as kafka;
use ringwood_net::client::{AppendError, Batch, FetchError, PendingBatch};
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
    /// The batch is stored even if its producer's newest one has the same sequence. kafkajs knows no other way to
    /// continue. A transactional batch is refused first, because a late request must not join a transaction.
    pub(super) may_reuse_sequence: bool,
}

/// A submitted batch.
pub(super) struct Append {
    pub(super) pending: PendingBatch,
    /// A copy that shares the payload. `None` if the batch has no sequence, or is stored as native records.
    pub(super) batch: Option<Batch>,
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
        let result = self.wait(cluster, append.pending).await;
        let result = match (result, append.batch) {
            (Err(Failure::Append(AppendError::OtherBytes { offset })), Some(batch)) => {
                Box::pin(self.on_other_bytes(cluster, batch, offset)).await
            }
            (result, _) => result,
        };
        if let Err(Failure::Append(AppendError::SequenceConflict)) = result {
            cluster.counters().reused_sequences.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    async fn wait(&self, cluster: &Cluster, pending: PendingBatch) -> Result<u64, Failure> {
        let Some(result) = cluster.unless_leaderless(&self.log, pending).await else {
            let event = SenderEvent::Failed { sender: self.sender, group: self.group };
            cluster.client().on_sender_event(event);
            return Err(Failure::NoQuorum);
        };
        result.map(|committed| committed.offset).map_err(Failure::Append)
    }

    /// The batch at `offset` has the same sequence as this one.
    async fn on_other_bytes(
        &self,
        cluster: &Cluster,
        batch: Batch,
        offset: u64,
    ) -> Result<u64, Failure> {
        let payload = batch.payload().expect("only a Kafka batch gets this answer");
        if self.is_retry(cluster, payload, offset).await.map_err(Failure::Append)? {
            return Ok(offset);
        }
        let conflict = Failure::Append(AppendError::SequenceConflict);
        let partition = Partition::new(cluster.client(), &self.log, self.group);
        if !self.may_reuse_sequence || !partition.is_current() {
            return Err(conflict);
        }
        let pending = partition.append(batch.reusing(offset)).await;
        match self.wait(cluster, pending).await {
            Ok(offset) => {
                cluster.counters().reused_sequences.fetch_add(1, Ordering::Relaxed);
                Ok(offset)
            }
            // The producer has stored a later batch.
            Err(Failure::Append(AppendError::OtherBytes { offset: found })) if found == offset => {
                Err(conflict)
            }
            // Another attempt has been quicker, and the producer's retry is compared with that.
            Err(Failure::Append(AppendError::OtherBytes { .. })) => {
                Err(Failure::Append(AppendError::Unknown(None)))
            }
            failure => failure,
        }
    }

    /// Whether the batch has the records that are stored at `offset`.
    async fn is_retry(
        &self,
        cluster: &Cluster,
        payload: Bytes,
        offset: u64,
    ) -> Result<bool, AppendError> {
        let batch = kafka::Batch::parse(payload.slice(RECORD_PREFIX_SIZE..));
        let batch = batch.expect("the payload was made from a batch");
        let offsets = offset..offset + u64::from(batch.count());
        // Both batches are decompressed outside the memory budget.
        let _only_comparison = cluster.comparisons().lock().await;
        let partition = Partition::new(cluster.client(), &self.log, self.group);
        let stored = partition.messages(offsets).await.map_err(unknown)?;
        let compared = spawn_blocking(move || compare_records(&batch.messages(), offset, &stored));
        match compared.await.map_err(|_| AppendError::Unknown(None))? {
            Comparison::Same => Ok(true),
            // Nothing suggests that the producer has changed a batch that the listener has stamped.
            Comparison::Removed => Ok(self.has_append_times),
            Comparison::Different => Ok(false),
        }
    }
}

/// The producer retries, and the records are then compared again.
fn unknown(_: FetchError) -> AppendError {
    AppendError::Unknown(None)
}
