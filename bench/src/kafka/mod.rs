//! Load over the Kafka protocol, so that one generator can measure Ringwood and any other broker.
//!
//! The log `T-N` stands for partition `N` of topic `T`. Producers are idempotent, use `acks=all`, and
//! keep five requests in flight per broker, as the Java client does. Unlike it, they never linger and
//! never retry: a record whose request fails counts as an error.

mod batch;
mod cluster;
mod producer;
mod reader;
mod wire;

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinSet;

pub use self::cluster::{Cluster, Partition};
use self::producer::{Pending, Producer};
pub(crate) use self::reader::Reader;
use crate::stamp;
use crate::target::Target;
use crate::workload::{Measured, Plan};

/// For `Report::durability`. What it guarantees depends on the broker.
pub const DURABILITY: &str = "acks=all";

/// Producers that write to some partitions.
#[derive(Debug)]
pub struct KafkaTarget {
    cluster: Cluster,
    producers: Vec<Arc<Producer>>,
    _tasks: JoinSet<()>,
}

impl KafkaTarget {
    /// Starts `producer_count` producers on this runtime. A batch ends once it has `batch_size` bytes.
    #[must_use]
    pub fn start(cluster: Cluster, producer_count: usize, batch_size: usize) -> Self {
        let new = |_| Arc::new(Producer::new(cluster.clone(), batch_size));
        let producers = Vec::from_iter((0..producer_count).map(new));
        Self {
            _tasks: producers.iter().map(|it| Arc::clone(it).run()).collect(),
            cluster,
            producers,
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

    /// As `ClusterTarget::run`.
    #[must_use]
    pub fn run<'a>(
        &'a self,
        plan: &'a Plan,
        stamps: bool,
    ) -> Pin<Box<dyn Future<Output = io::Result<Measured>> + 'a>> {
        Box::pin(stamp::run(self, plan, stamps))
    }
}

impl Target for KafkaTarget {
    type Pending = Pending;

    fn offer(&self, lane: usize, record: Bytes) -> impl Future<Output = Pending> {
        let count = self.cluster.partitions().len();
        self.producers[lane / count].offer(lane % count, record)
    }
}
