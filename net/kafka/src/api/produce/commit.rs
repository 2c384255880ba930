//! Waits for the result of one batch's append.

use std::sync::atomic::Ordering;

use ringwood_core::client::relay::SenderEvent;
use ringwood_core::id::GroupId;
use ringwood_net::client::{AppendError, PendingBatch};

use crate::cluster::Cluster;
use crate::cluster::partition::Partition;

/// Where a batch goes, and who has sent it.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) log: String,
    pub(super) group: GroupId,
    /// The number of the producer's connection.
    pub(super) sender: u64,
    /// The time with which the listener has stamped this attempt, for `LogAppendTime`.
    pub(super) append_time: Option<i64>,
}

/// A stored batch.
pub(super) struct Stored {
    pub(super) offset: u64,
    /// The time of the attempt that is stored, for `LogAppendTime`.
    pub(super) append_time: Option<i64>,
}

/// Why a batch is not acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    Append(AppendError),
    /// The partition has lost its quorum. The batch may be stored, but is not sent again.
    NoQuorum,
}

impl Target {
    pub(super) async fn commit(
        &self,
        cluster: &Cluster,
        pending: PendingBatch,
    ) -> Result<Stored, Failure> {
        let Some(result) = cluster.unless_leaderless(&self.log, pending).await else {
            let event = SenderEvent::Failed { sender: self.sender, group: self.group };
            cluster.client().on_sender_event(event);
            return Err(Failure::NoQuorum);
        };
        match result {
            Ok(committed) => Ok(Stored { offset: committed.offset, append_time: self.append_time }),
            Err(AppendError::OtherBytes { offset }) => {
                Ok(Box::pin(self.first_attempt(cluster, offset)).await)
            }
            Err(error) => {
                if error == AppendError::SequenceConflict {
                    cluster.counters().reused_sequences.fetch_add(1, Ordering::Relaxed);
                }
                Err(Failure::Append(error))
            }
        }
    }

    /// The answer to a retry whose first attempt is stored at `offset`. If that attempt's time cannot be read, as
    /// after a trim, the retry's own time takes its place.
    async fn first_attempt(&self, cluster: &Cluster, offset: u64) -> Stored {
        let mut append_time = self.append_time;
        if append_time.is_some() {
            let partition = Partition::new(cluster.client(), &self.log, self.group);
            append_time = partition.timestamp_at(offset).await.ok().flatten().or(append_time);
        }
        Stored { offset, append_time }
    }
}
