//! Aborts transactions for an operator, and those that are left without an end.
//!
//! WriteTxnMarkers names one partition, and goes to that partition's leader. If only that partition
//! aborted, the producer could still commit the others. So the listener passes the request to the
//! coordinator, as the holder of a lease, and the coordinator aborts the whole transaction.

use std::time::Duration;

use kafka_protocol::messages::WriteTxnMarkersResponse;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use ringwood_core::id::GroupId;
use ringwood_core::topology::{Topology, era_of};
use ringwood_net::client::OpenTransaction;
use tokio::time::{sleep, timeout};

use crate::RETRY_PAUSE;
use crate::coordinator::Coordinator;
use crate::coordinator::store::LOG;
use crate::coordinator::table::Groups;
use crate::security::access::{Operation, User};
use crate::topic::names::partition_of;
use crate::wire::transaction::{Marker, Producer};
use crate::wire::{Code, code, text};

const ABORT_LEASE: &str = "kafka/abort";
/// Long enough for a new coordinator to take over.
const ABORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps the search for transactions without an end away from a takeover, and limits its attempts.
const ORPHAN_PAUSE: Duration = Duration::from_secs(1);

/// The log, the producer, and the transaction's first offset. The lease's holder is its JSON.
type Abort = (GroupId, Producer, u64);

impl Coordinator {
    pub(super) async fn write_markers(
        &self,
        user: &User,
        markers: &[Marker],
    ) -> WriteTxnMarkersResponse {
        let mut response = WriteTxnMarkersResponse::default();
        for marker in markers {
            let mut topics = Vec::new();
            for (name, indexes) in &marker.partitions {
                let mut topic = WritableTxnMarkerTopicResult::default().with_name(text(name));
                for index in indexes {
                    let result = self.write_marker(user, marker, name, *index).await;
                    let partition = WritableTxnMarkerPartitionResult::default()
                        .with_partition_index(*index)
                        .with_error_code(code(&result));
                    topic.partitions.push(partition);
                }
                topics.push(topic);
            }
            let result = WritableTxnMarkerResult::default().with_topics(topics);
            response.markers.push(result.with_producer_id(marker.producer.id.into()));
        }
        response
    }

    async fn write_marker(
        &self,
        user: &User,
        marker: &Marker,
        topic: &str,
        index: i32,
    ) -> Result<(), Code> {
        if !user.on_cluster(Operation::ClusterAction) {
            user.check_cluster(Operation::Alter)?;
        }
        if marker.commits {
            return Err(Code::InvalidRequest);
        }
        let (id, epoch) = marker.producer.in_log();
        let (log, all) = self.open_transactions(topic, index).await?;
        let Some(open) = all.into_iter().find(|it| it.producer == id) else {
            return Ok(());
        };
        if open.epoch != epoch {
            return Err(Code::InvalidProducerEpoch);
        }
        let abort: Abort = (log, marker.producer, open.first_offset);
        let holder = serde_json::to_string(&abort).expect("plain data");
        let ended = timeout(ABORT_TIMEOUT, async {
            let lease = self.cluster.client().campaign(ABORT_LEASE, &holder, ABORT_TIMEOUT);
            let _lease = lease.await.map_err(|_| Code::BrokerNotAvailable)?;
            while self.open_transactions(topic, index).await?.1.contains(&open) {
                sleep(RETRY_PAUSE).await;
            }
            Ok(())
        });
        // Clients retry after this code.
        ended.await.unwrap_or(Err(Code::BrokerNotAvailable))
    }

    /// Runs for as long as this listener coordinates. A request that fails is repeated by its client.
    pub(in crate::coordinator) async fn serve_aborts(&self) {
        tokio::join!(self.serve_operators(), self.abort_orphans());
    }

    /// A recovery or an accepted loss can take a transaction's marker from a partition, or the transaction from
    /// the coordinator. So can deleting or trimming the log of groups. The transaction's records may be incomplete
    /// too, so it is aborted.
    async fn abort_orphans(&self) {
        let losses = |topology: &Topology| {
            let cuts = topology.logs.values().flat_map(|it| &it.restores);
            (era_of(topology.revision), cuts.filter(|it| it.term > 0).count())
        };
        let mut updates = self.cluster.watch_topology();
        loop {
            let known = losses(&self.cluster.topology());
            let check = async {
                // Without the log, there are no coordinated transactions. A deleted one returns with the next request.
                while known == (0, 0) && self.cluster.client().log_id(LOG).is_none() {
                    sleep(ORPHAN_PAUSE).await;
                }
                self.abort_all_orphans(&self.cluster.topology()).await;
                std::future::pending().await
            };
            tokio::select! {
                () = check => {}
                Ok(_) = updates.wait_for(|it| losses(it) != known) => {}
            }
        }
    }

    async fn abort_all_orphans(&self, topology: &Topology) {
        let partitions = topology.logs.iter();
        let mut unchecked =
            Vec::from_iter(partitions.filter(|it| partition_of(&it.1.name).is_some()));
        while !unchecked.is_empty() {
            sleep(ORPHAN_PAUSE).await;
            for (id, log) in std::mem::take(&mut unchecked) {
                let checked = self
                    .cluster
                    .unless_leaderless(&log.name, Box::pin(self.abort_orphans_in(*id, &log.name)));
                if checked.await.flatten().is_none()
                    && self.cluster.topology().logs.contains_key(id)
                {
                    unchecked.push((id, log));
                }
            }
        }
    }

    /// A partition is stored with its transaction before it is opened, so one that is not stored has ended
    /// meanwhile, or never will.
    async fn abort_orphans_in(&self, log: GroupId, name: &str) -> Option<()> {
        for open in self.cluster.client().ends(log).await.ok()?.open.unwrap_or_default() {
            let (id, epoch) = (open.producer.cast_signed(), open.epoch as i16);
            let find = |it: &Groups| it.transactions.find(log, Producer { id, epoch });
            if self.peek(find).await.ok()?.is_none()
                && self.cluster.client().ends(log).await.ok()?.open?.contains(&open)
            {
                self.cluster.client().abort_transaction(log, open).await.ok()?;
                self.log.warn(format_args!(
                    "{name}: aborted the transaction at offset {}, whose end was lost in a recovery, or with records of {LOG}",
                    open.first_offset
                ));
            }
        }
        Some(())
    }

    async fn serve_operators(&self) {
        let mut requests = self.cluster.client().observe(ABORT_LEASE);
        loop {
            match requests.next().await {
                Ok(None) => {}
                Ok(Some(lease)) => drop(self.abort(&lease.holder).await),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn abort(&self, request: &str) -> Option<()> {
        let (log, producer, first_offset): Abort = serde_json::from_str(request).ok()?;
        let find = |it: &Groups| it.transactions.find(log, producer);
        let subject = if let Some(id) = self.peek(find).await.ok()? {
            let fence = |it: &mut Groups| it.fence_producer(&id, producer, self.now());
            self.transact(&id, fence).await.ok()?;
            format!("transactional id {id:?}")
        } else {
            // The coordinator's log has been lost, or the transaction has ended and nothing happens.
            let (producer, epoch) = producer.in_log();
            let open = OpenTransaction { producer, epoch, first_offset };
            self.cluster.client().abort_transaction(log, open).await.ok()?;
            format!("producer {producer}")
        };
        self.log.inform(format_args!("an administrator aborts the transaction of {subject}"));
        Some(())
    }
}
