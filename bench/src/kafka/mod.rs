//! Load over the Kafka protocol, so that one generator can measure Ringwood and any other broker.
//!
//! The log `T-N` stands for partition `N` of topic `T`. Producers are idempotent, use `acks=all`, and
//! keep five requests in flight per broker, as the Java client does. Unlike it, they never linger and
//! never retry: a record whose request fails counts as an error.

mod batch;
mod cluster;
mod prepared;
mod producer;
mod reader;
mod security;
mod wire;

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinSet;

pub use self::batch::Compression;
pub(crate) use self::batch::Fetched;
pub use self::cluster::{Cluster, Partition};
pub use self::prepared::{Prepared, Shape};
use self::producer::{Pending, Producer};
pub(crate) use self::reader::Reader;
pub use self::security::{Login, Mechanism, Security};
use crate::control::Control;
use crate::ledger::Ledger;
use crate::report::{KAFKA_DURABILITY, LEADERS_UNKNOWN, Report};
use crate::target::Target;
use crate::workload::{self, Measured, Plan};

/// How records become batches.
#[derive(Debug)]
pub enum Batching {
    /// Records gather while requests are in flight. A batch ends once it has this many bytes.
    UpTo(usize),
    /// The same batches are sent again and again. They carry no scheduled times.
    Prepared(Prepared),
}

/// Producers that write to some partitions.
#[derive(Debug)]
pub struct KafkaTarget {
    cluster: Cluster,
    producers: Vec<Arc<Producer>>,
    batching: Batching,
    offer_count: Cell<usize>,
    _tasks: JoinSet<()>,
}

impl KafkaTarget {
    /// Starts `producer_count` producers on this runtime.
    #[must_use]
    pub fn start(cluster: Cluster, producer_count: usize, batching: Batching) -> Self {
        let new = |_| Arc::new(Producer::new(cluster.clone()));
        let producers = Vec::from_iter((0..producer_count).map(new));
        Self {
            _tasks: producers.iter().map(|it| Arc::clone(it).run()).collect(),
            cluster,
            producers,
            batching,
            offer_count: Cell::new(0),
        }
    }

    /// The brokers and partitions under load.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Why a producer first lost its connections.
    #[must_use]
    pub fn first_error(&self) -> Option<&str> {
        self.producers.iter().find_map(|it| it.first_error())
    }

    /// As `ClusterTarget::run_under`.
    pub fn run<'a>(
        &'a self,
        plan: &'a Plan,
        ledgers: &'a [Arc<Ledger>],
        control: &'a Control,
    ) -> Pin<Box<dyn Future<Output = io::Result<Measured>> + 'a>> {
        let Batching::Prepared(prepared) = &self.batching else {
            return Box::pin(workload::run_under(self, plan, ledgers, control));
        };
        Box::pin(async {
            let mut measured =
                workload::run_under(self, &prepared.plan(plan), &[], control).await?;
            prepared.count_records(&mut measured);
            Ok(measured)
        })
    }

    /// The leader and leader epoch of each partition under load, if a broker tells them.
    pub async fn epochs(&self) -> Option<Vec<(i32, i32)>> {
        let epochs = self.cluster.epochs().await.ok()?;
        let partitions = self.cluster.partitions().iter();
        partitions.map(|it| epochs.get(it).copied()).collect()
    }

    /// Adds what the report of a run does not know from its plan. Acknowledgements name no leader, so
    /// leader changes are counted from the `epochs` before the run and now: at most one per partition.
    pub async fn complete(&self, report: &mut Report, epochs: Option<Vec<(i32, i32)>>) {
        match epochs.zip(self.epochs().await) {
            Some((before, after)) => {
                let changed = before.iter().zip(&after).filter(|(a, b)| a != b);
                report.leader_changes = changed.count() as u64;
            }
            None => report.cautions.push(LEADERS_UNKNOWN.into()),
        }
        report.durability = KAFKA_DURABILITY.into();
        if let Batching::Prepared(prepared) = &self.batching {
            report.payload = format!("{} ({prepared})", report.payload);
            for half in &mut report.halves {
                half.acked *= prepared.record_count();
            }
        }
    }
}

impl Target for KafkaTarget {
    type Pending = Pending;

    async fn offer(&self, lane: usize, record: Bytes) -> Pending {
        let count = self.cluster.partitions().len();
        let (producer, partition) = (&self.producers[lane / count], lane % count);
        match &self.batching {
            Batching::UpTo(size) => producer.offer(partition, record, *size).await,
            Batching::Prepared(Prepared { batches, .. }) => {
                let number = self.offer_count.replace(self.offer_count.get() + 1);
                let batch = Arc::clone(&batches[number % batches.len()]);
                producer.offer_batch(partition, batch).await
            }
        }
    }
}
