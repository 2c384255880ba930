//! What a node reports for metrics and the console. Nothing is collected until it is requested.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::extension::{Members, Message, Received};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::id::NodeId;
use ringwood_core::shard::observe::Observation;
use ringwood_core::topology::Topology;
use tokio::sync::{mpsc, oneshot, watch};

use super::Node;
use crate::archive;
use crate::config::read_topology;
pub use crate::control::{Compaction, LAST_BACKUP_LEASE};
use crate::control::{ListenerCall, Shared};
use crate::disk::disk_space;
use crate::event_loop::ShardEvent;
pub use crate::event_loop::{Elections, ShardObservation};
use crate::shards::Shards;
use crate::threading::lock;

/// A handle for other threads. It does not keep the node alive.
#[derive(Clone, Debug)]
pub struct Observer {
    /// The node's id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub address: SocketAddr,
    shards: Shards,
    control: Arc<Shared>,
}

/// The state of a node.
#[derive(Clone, Debug)]
pub struct NodeObservation {
    /// Its cluster's name.
    pub cluster: String,
    /// One for each shard, and at least one.
    pub shards: Vec<ShardObservation>,
    /// Its gossip view and packet counts.
    pub gossip: Members,
    /// The available and total bytes of the data directory's file system.
    pub disk: Option<(u64, u64)>,
    /// The bytes that deleting its set-aside data would free.
    pub set_aside_size: u64,
    /// Its use of tiered storage.
    pub archive: archive::Metrics,
}

impl NodeObservation {
    /// The name and size of each log that has a replica on this node.
    pub fn log_sizes(&self) -> impl Iterator<Item = (&str, u64)> {
        self.shards.iter().flat_map(|shard| {
            let (sizes, logs) = (&shard.state.log_sizes, &shard.state.topology.logs);
            sizes.iter().filter_map(|it| Some((&*logs.get(&it.group)?.name, it.bytes)))
        })
    }
}

/// The result of [`Node::metrics`]. Counts of traffic begin at the node's start.
#[derive(Clone, Debug, serde::Serialize)]
#[non_exhaustive]
pub struct NodeMetrics {
    /// Records that it has accepted as a leader, including the catalog's.
    pub appended_records: u64,
    /// Their bytes.
    pub appended_bytes: u64,
    /// Appends that it has refused, for any reason.
    pub appends_refused: u64,
    /// Bytes that it has returned to readers.
    pub read_bytes: u64,
    /// Elections that it has won.
    pub elections_won: u64,
    /// Its replicas that know of no leader.
    pub leaderless_logs: u64,
    /// The logs that it leads, and of which a replica is down or behind.
    pub under_replicated_logs: u64,
    /// The approximate size of each log that has a replica here.
    pub log_bytes: BTreeMap<String, u64>,
    /// The available space of its file system, if that is known.
    pub disk_free_bytes: Option<u64>,
    /// Problems that need an operator.
    pub alarms: Vec<String>,
}

impl Node {
    /// This node's traffic and health, or `None` once it has stopped. It asks no other node. Cancel safe.
    pub async fn metrics(&self) -> Option<NodeMetrics> {
        let node = self.observer().observe().await?;
        let shards = || node.shards.iter().map(|it| &it.state);
        let sum = |of: fn(&Observation) -> u64| shards().map(of).sum();
        Some(NodeMetrics {
            appended_records: sum(|it| it.counters.appended_records),
            appended_bytes: sum(|it| it.counters.appended_bytes),
            appends_refused: sum(|it| it.counters.appends_refused),
            read_bytes: sum(|it| it.counters.read_bytes),
            elections_won: sum(|it| it.election_counts.iter().sum()),
            leaderless_logs: sum(|it| it.replicas.leaderless),
            under_replicated_logs: sum(|it| it.replicas.under_replicated),
            log_bytes: node.log_sizes().map(|it| (it.0.into(), it.1)).collect(),
            disk_free_bytes: node.disk.map(|(free, _)| free),
            alarms: shards().flat_map(|it| it.alarms.clone()).collect(),
        })
    }
}

#[doc(hidden)]
impl Node {
    /// A handle for metrics and health checks.
    #[must_use]
    pub fn observer(&self) -> Observer {
        Observer {
            id: self.id,
            name: self.name.clone(),
            address: self.address,
            shards: self.threads.shards.clone(),
            control: Arc::clone(&self.control.shared),
        }
    }

    /// Its data directory.
    #[must_use]
    pub fn dir(&self) -> &std::path::Path {
        &self.dir
    }

    /// The topology that the shards use, or a newer one if the disk delays them. Once the node learns of its removal, it is missing from `nodes`.
    #[must_use]
    pub fn watch_topology(&self) -> watch::Receiver<Arc<Topology>> {
        self.control.shared.latest.subscribe()
    }

    /// The racks of the nodes that have one.
    #[must_use]
    pub fn watch_racks(&self) -> watch::Receiver<BTreeMap<NodeId, String>> {
        self.control.shared.racks.subscribe()
    }

    /// The requests of [`Client::call_listener`](crate::Client::call_listener) for this node. They go to
    /// the latest caller.
    #[must_use]
    pub fn listener_calls(&self) -> mpsc::UnboundedReceiver<ListenerCall> {
        let (sender, calls) = mpsc::unbounded_channel();
        *lock(&self.control.shared.listener) = Some(sender);
        calls
    }
}

impl Observer {
    /// Asks every shard, and waits as long as that takes. `None` if the node has stopped.
    pub async fn observe(&self) -> Option<NodeObservation> {
        let shards = self.shards.observations().await;
        let running = self.shards.0.upgrade().filter(|_| !shards.is_empty())?;
        let plan = &running.plan;
        let mut assembler = Assembler::new(TagPolicy::Exact(ClusterTag::of(plan.config.cluster)));
        assembler.push(plan.board.members_frame());
        Some(NodeObservation {
            cluster: plan.config.cluster_name.clone(),
            shards,
            gossip: match assembler.next() {
                Ok(Some(Received::Extension(Message::Members(members)))) => members,
                _ => Members::default(),
            },
            disk: disk_space(plan.root.path()),
            set_aside_size: self.control.set_aside_size.load(Ordering::Relaxed),
            archive: *lock(&self.control.archive_metrics),
        })
    }

    /// The host in the node's stored address. Reads a file.
    #[must_use]
    pub fn host(&self) -> Option<String> {
        let topology = read_topology(self.shards.0.upgrade()?.plan.root.path()).ok()?;
        let (host, _) = topology.nodes.get(&self.id)?.address.rsplit_once(':')?;
        Some(host.to_owned())
    }

    /// Whether this node leads the log.
    #[must_use]
    pub fn leads(&self, log: &str) -> bool {
        self.control.leaderships.includes(log)
    }

    /// Asks these nodes which elections they have won recently.
    pub async fn elections(&self, nodes: Vec<NodeId>) -> Elections {
        let (reply, replied) = oneshot::channel();
        let request = ShardEvent::AskElections(nodes, reply);
        if let Some(shards) = self.shards.0.upgrade() {
            let _ = shards.events.send(request);
        }
        replied.await.unwrap_or_default()
    }
}

#[doc(hidden)]
impl Observer {
    /// When the last complete backup began to read the logs, in seconds since 1970; 0 if there is none.
    #[must_use]
    pub fn last_backup(&self) -> u64 {
        self.control.last_backup.load(Ordering::Relaxed)
    }

    /// The logs that the loss of one rack would stop, each with that rack.
    #[must_use]
    pub fn rack_risks(&self) -> Arc<Vec<(String, String)>> {
        Arc::clone(&lock(&self.control.rack_risks))
    }

    #[must_use]
    pub fn healing_wait_count(&self) -> usize {
        lock(&self.control.healing).len()
    }

    /// The refused outsiders that were in contact recently.
    #[must_use]
    pub fn outsider_count(&self) -> usize {
        self.control.outsider_count.load(Ordering::Relaxed)
    }

    /// The rebuilds and repairs that this node has started by itself.
    #[must_use]
    pub fn repair_count(&self) -> u64 {
        self.control.repair_count.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn compaction(&self) -> Compaction {
        self.control.cleaning.progress()
    }
}
