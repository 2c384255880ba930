//! Tests that only send requests. They share one node in this process, so each names its own topics and groups.

mod fetch;
mod groups;
mod produce;
mod transactions;

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use kafka_protocol::messages::MetadataRequest;
use ringwood_kafka::Listener;
use ringwood_net::Cluster;
use ringwood_testing::kafka::Raw;
use ringwood_testing::{cluster_options, embed_sharded, eventually, runtime, tempdir};
use tempfile::TempDir;

/// A node with two listener threads, and the topics `t` and `u`. The fields are dropped in this order.
struct Broker {
    listener: Listener,
    cluster: Cluster,
    _dir: TempDir,
}

impl Broker {
    /// The node runs while a test holds it. Statics are never dropped, so one would leave its directory behind.
    fn shared() -> Arc<Self> {
        static RUNNING: Mutex<Weak<Broker>> = Mutex::new(Weak::new());
        let mut running = RUNNING.lock().unwrap();
        let broker = running.upgrade().unwrap_or_else(|| Arc::new(Self::start()));
        *running = Arc::downgrade(&broker);
        broker
    }

    fn start() -> Self {
        let dir = tempdir();
        let options = cluster_options(1, &["t-0", "u-0"]);
        let cluster = embed_sharded(dir.path(), options, 2);
        let listener = Listener::bind(([127, 0, 0, 1], 0).into())
            .unwrap()
            .initial_rebalance_delay(Duration::ZERO)
            .start(cluster.nodes()[0].as_ref().unwrap())
            .unwrap();
        let mut raw = Raw::connect(listener.advertised());
        eventually("the broker is listed", || {
            !raw.call(9, &MetadataRequest::default()).brokers.is_empty()
        });
        Self { listener, cluster, _dir: dir }
    }

    /// The bytes that the shards have returned to readers.
    fn read_size(&self) -> u64 {
        let observer = self.cluster.nodes()[0].as_ref().unwrap().observer();
        let node = runtime().block_on(observer.observe()).unwrap();
        node.shards.iter().map(|it| it.state.counters.read_bytes).sum()
    }

    fn connect(&self) -> Raw {
        Raw::connect(self.listener.advertised())
    }
}
