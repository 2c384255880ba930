//! The cluster as one thread sees it: names, leaders, epochs, racks, and partitions with their tails.

mod catalog;
pub(crate) mod epochs;
mod follower;
pub(crate) mod found;
pub(crate) mod leaders;
mod minority;
mod names;
pub(crate) mod partition;
pub(crate) mod racks;
mod starts;
pub(crate) mod survey;
pub(crate) mod tails;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use ringwood_core::client::relay::OwnLeadership;
use ringwood_core::id::{ClusterId, GroupId, NodeId};
use ringwood_core::topology::Topology;
use ringwood_net::client::Client;
use ringwood_net::clock::NodeClocks;
use ringwood_net::{LeadershipWatch, Node};
use tokio::sync::watch;

use self::survey::Survey;
use self::tails::Tails;
use crate::budget::Pool;
use crate::lock;
use crate::metrics::Counters;
use crate::port::Port;

/// After a log's records have changed under a reply, its replies keep their records for this long.
const CHANGE_MEMORY_TIME: Duration = Duration::from_secs(60);

/// What all threads know of their node.
pub(crate) struct Shared {
    node: NodeId,
    directory: String,
    default_port: Arc<Port>,
    topology: watch::Receiver<Arc<Topology>>,
    racks: watch::Receiver<BTreeMap<NodeId, String>>,
    leadership: LeadershipWatch,
    clocks: NodeClocks,
    /// Counts DeleteTopics requests. After one, a thread's client may know a name's former log.
    deletions: AtomicU64,
    starts: Mutex<starts::Starts>,
    /// When the released records of a reply last turned out to differ, by their log.
    changed_at: Mutex<BTreeMap<GroupId, Instant>>,
}

impl Shared {
    pub(crate) fn new(node: &Node, default_port: &Arc<Port>) -> io::Result<Self> {
        Ok(Self {
            node: node.id(),
            directory: std::path::absolute(node.dir())?.display().to_string(),
            default_port: Arc::clone(default_port),
            topology: node.watch_topology(),
            racks: node.watch_racks(),
            leadership: node.watch_leadership(),
            clocks: node.security().clocks().clone(),
            deletions: AtomicU64::new(0),
            starts: Mutex::default(),
            changed_at: Mutex::default(),
        })
    }
}

pub(crate) struct Cluster {
    shared: Arc<Shared>,
    id: ClusterId,
    client: Client,
    counters: Arc<Counters>,
    survey: Survey,
    tails: Rc<Tails>,
    refresh_failed_at: Cell<Option<Instant>>,
    deletions_seen: Cell<u64>,
}

impl Cluster {
    /// `pages` is the share of the memory budget for the pages of tails.
    pub(crate) fn new(
        shared: Arc<Shared>,
        client: Client,
        counters: Arc<Counters>,
        pages: Arc<Pool>,
    ) -> Self {
        Self {
            id: client.cluster().id,
            tails: Tails::new(&client, &shared, &counters, pages),
            shared,
            client,
            counters,
            survey: Survey::default(),
            refresh_failed_at: Cell::new(None),
            deletions_seen: Cell::new(0),
        }
    }

    pub(crate) fn id(&self) -> ClusterId {
        self.id
    }

    /// The listener's own node.
    pub(crate) fn node(&self) -> NodeId {
        self.shared.node
    }

    pub(crate) fn directory(&self) -> &str {
        &self.shared.directory
    }

    /// It has the node's rights.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Waits for other nodes. `wait` suits a local network, and grows on far and slow links.
    pub(crate) fn within<F: Future>(
        &self,
        wait: Duration,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> {
        self.client.unless_stalled(wait, Box::pin(work)).map(Result::ok)
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn clocks(&self) -> &NodeClocks {
        &self.shared.clocks
    }

    /// `None` unless this node leads the log.
    pub(crate) fn own_leadership(&self, log: GroupId) -> Option<OwnLeadership> {
        self.shared.leadership.of(log)
    }

    pub(crate) fn survey(&self) -> &Survey {
        &self.survey
    }

    pub(crate) fn tails(&self) -> &Rc<Tails> {
        &self.tails
    }

    /// The node's own copy, which lags the catalog a little.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.shared.topology.borrow())
    }

    pub(crate) fn watch_topology(&self) -> watch::Receiver<Arc<Topology>> {
        self.shared.topology.clone()
    }

    /// Whether this node has learnt of its removal.
    pub(crate) fn is_removed(&self) -> bool {
        let topology = self.shared.topology.borrow();
        !topology.nodes.contains_key(&self.node())
    }

    /// A reply could not read its released records again. Under constant cleaning, a slow consumer would never get a
    /// whole reply, so the log's next replies keep their records unless others need the memory.
    pub(crate) fn on_changed_records(&self, log: GroupId) {
        let mut changed_at = lock(&self.shared.changed_at);
        changed_at.retain(|_, at| at.elapsed() < CHANGE_MEMORY_TIME);
        changed_at.insert(log, Instant::now());
    }

    pub(crate) fn has_changed_records(&self, log: GroupId) -> bool {
        lock(&self.shared.changed_at).get(&log).is_some_and(|at| at.elapsed() < CHANGE_MEMORY_TIME)
    }

    pub(crate) fn deletion_count(&self) -> u64 {
        self.shared.deletions.load(Ordering::Relaxed)
    }

    /// Makes all threads look up names again.
    pub(crate) fn on_deletion(&self) {
        self.shared.deletions.fetch_add(1, Ordering::Relaxed);
    }
}
