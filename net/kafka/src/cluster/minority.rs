//! Keeps a node that is cut off from holding its clients.
//!
//! It cannot tell whether the others are dead. So it sends clients to them, and serves only the partitions that
//! have their majority on its side. Without such a partition it answers nothing: a Java client would keep asking
//! a broker that answers ApiVersions.

use std::sync::atomic::Ordering;

use ringwood_core::topology::KAFKA_GROUPS_LOG;
use ringwood_net::client::ReplicaState;
use tokio::time::sleep;

use super::Cluster;
use crate::topic::names::partition_of;
use crate::{CATALOG_TIMEOUT, RETRY_PAUSE};

impl Cluster {
    /// A busy node can miss a survey, so this takes two of them, and a failed read of the catalog in between.
    pub(crate) async fn lacks_majority(&self) -> bool {
        self.survey.recent_status().await.is_minority
            && self.within(2 * CATALOG_TIMEOUT, self.client.refresh()).await != Some(Ok(()))
            && self.survey.recent_status().await.is_minority
    }

    /// Whether this node is in a minority, and its own replica of the groups has lost its leader too.
    pub(crate) async fn has_lost_groups(&self) -> bool {
        let status = self.survey.recent_status().await;
        let log = self.client.log_id(KAFKA_GROUPS_LOG);
        let own = log.and_then(|it| status.logs.get(&it)?.replicas.get(&self.node()));
        status.is_minority && own == Some(&ReplicaState::Candidate)
    }

    /// Starts no survey, because the loss of a leadership does.
    pub(crate) async fn await_lost_groups(&self) {
        self.survey.next_status().await;
        while !self.has_lost_groups().await {
            self.survey.next_status().await;
        }
    }

    /// Sets [`Counters::is_cut_off`](crate::Counters::is_cut_off) for all threads.
    pub(crate) async fn watch_majority(&self) {
        loop {
            self.survey.next_status().await;
            while self.lacks_majority().await {
                let status = self.survey.recent_status().await;
                let serves =
                    self.topology().logs.values().any(|it| {
                        partition_of(&it.name).is_some() && status.has_majority(&it.voters)
                    });
                self.counters.is_cut_off.store(!serves, Ordering::Relaxed);
                sleep(RETRY_PAUSE).await;
            }
            self.counters.is_cut_off.store(false, Ordering::Relaxed);
        }
    }
}
