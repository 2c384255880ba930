//! The thread of tiered storage. `ringwood_core::archive` makes the decisions.
//!
//! | file | job |
//! | --- | --- |
//! | `store` | the interface of a store, and the cluster's folder in it |
//! | `probe` | checks a store before it is used, and after it has failed |
//! | `claims` | proves that no copy of the cluster uses that folder; deletes the objects of deleted logs |
//! | `witnesses` | asks other nodes whether they find an object |
//! | `archivers` | runs the archivers and sweepers of the logs that this node leads |
//! | `leader` | their requests to the store, and the descriptions of those logs |
//! | `reads`, `cache` | serve fetches of archived records |
//! | `salvage` | finds objects behind damaged ones |
//! | `health` | alarms and metrics |

mod archivers;
mod cache;
mod claims;
mod health;
mod leader;
mod probe;
mod reads;
mod salvage;
mod store;
mod witnesses;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::Action;
use ringwood_core::catalog::call::Local;
use ringwood_core::id::{GroupId, NodeId, ShardId};
use ringwood_core::shard::ColdRead;
use ringwood_core::topology::{Archive, Held, Topology};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::health::Metrics;
pub use self::leader::Description;
pub(crate) use self::probe::probe;
pub(crate) use self::store::Folder;
pub use self::store::{Pending, Store, set_opener};
use crate::client::ClientBuilder;
use crate::client::progress::Links;
use crate::notices::Notices;
use crate::shards::Shards;
use crate::threading::lock;

/// How long the store may fail a request, before the request fails.
const RETRY_TIME: Duration = Duration::from_secs(3);

/// Asks the control thread to commit an action, or to catch up. The answer is the catalog's archive, and
/// whether this node leads the catalog.
pub(crate) type CatalogCall = (Option<Action>, oneshot::Sender<(Archive, bool)>);

/// Has the control thread ask another node.
pub(crate) type PeerCall = (NodeId, Local, oneshot::Sender<std::io::Result<serde_json::Value>>);

/// Another node's [`Local::FindObject`].
pub(crate) type Search = (String, String, u64, oneshot::Sender<Option<bool>>);

/// What the thread shares with the control thread.
#[derive(Default)]
pub(crate) struct Standing {
    /// See [`ArchiveUse::home`](ringwood_core::topology::ArchiveUse::home).
    pub(crate) home: u32,
    /// Topologies from this revision on have the [run](ringwood_core::topology::Grace) of this process.
    pub(crate) run_revision: Option<u64>,
    /// The path and size of an object which shows that the other nodes use another store.
    pub(crate) difference: Option<(String, u64)>,
}

/// What the thread is given.
pub(crate) struct Setup {
    pub(crate) me: NodeId,
    pub(crate) standing: Arc<Mutex<Standing>>,
    pub(crate) shards: Shards,
    pub(crate) topology: watch::Receiver<Arc<Topology>>,
    pub(crate) catalog: mpsc::UnboundedSender<CatalogCall>,
    pub(crate) peers: mpsc::UnboundedSender<PeerCall>,
    pub(crate) links: Links,
    pub(crate) client: ClientBuilder,
    pub(crate) notices: Notices,
    pub(crate) metrics: Arc<Mutex<Metrics>>,
}

/// The state that the thread's tasks share. No borrow is held across an await.
struct Service {
    setup: Setup,
    folder: RefCell<Option<Rc<Folder>>>,
    /// Held while the folder is opened.
    opening: tokio::sync::Mutex<()>,
    /// The id of the archive to which this process has written a claim.
    claimed: Cell<Option<u64>>,
    /// The number of that claim. The topology may not have it yet.
    claim_number: Cell<u64>,
    /// The deletions that wait, until the catalog has them.
    held: RefCell<BTreeMap<GroupId, Held>>,
    /// The nodes that have not confirmed the last object that they were asked for.
    unhelpful: RefCell<BTreeSet<NodeId>>,
    cache: RefCell<cache::Cache>,
    salvages: salvage::Salvages,
    health: RefCell<health::Health>,
}

/// Never ends. It needs a `LocalSet`. The shards bound the reads that are unanswered.
pub(crate) async fn run(
    setup: Setup,
    reads: mpsc::UnboundedReceiver<(ShardId, ColdRead)>,
    searches: mpsc::UnboundedReceiver<Search>,
) {
    let it = Rc::new(Service {
        setup,
        folder: RefCell::default(),
        opening: <_>::default(),
        salvages: <_>::default(),
        claimed: Cell::default(),
        claim_number: Cell::default(),
        held: RefCell::default(),
        unhelpful: RefCell::default(),
        cache: RefCell::default(),
        health: RefCell::default(),
    });
    tokio::join!(
        it.keep_claim(),
        it.purge(),
        it.report_held(),
        it.answer_searches(searches),
        it.run_archivers(),
        it.serve(reads),
        it.raise_alarms(),
        it.confirm_damage()
    );
}

impl Service {
    fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.setup.topology.borrow())
    }

    /// `None` while the topology may have the run of the cluster from which this one was copied.
    fn topology_of_run(&self) -> Option<Arc<Topology>> {
        let first = lock(&self.setup.standing).run_revision.unwrap_or(u64::MAX);
        Some(self.topology()).filter(|it| it.revision >= first)
    }

    /// The folder as it is now: a link may have been pointed elsewhere, or credentials replaced.
    async fn folder(&self) -> Result<Rc<Folder>, String> {
        loop {
            let (topology, known) = (self.topology(), self.folder.borrow().clone());
            let archive = topology.archive.as_ref();
            let Archive { location, id, .. } = archive.ok_or("the cluster has no archive")?;
            if let Some(it) = known.as_ref().filter(|it| (&it.location, it.id) == (location, *id))
                && it.store.is_current().await?
            {
                return Ok(Rc::clone(it));
            }
            let _opening = self.opening.lock().await;
            if self.has_folder(known.as_ref()) {
                let folder = Rc::new(Folder::open(location, *id, false, RETRY_TIME).await?);
                self.folder.replace(Some(Rc::clone(&folder)));
                return Ok(folder);
            }
        }
    }

    /// Whether no other folder has been opened since this one.
    fn has_folder(&self, folder: Option<&Rc<Folder>>) -> bool {
        self.folder.borrow().as_ref().map(Rc::as_ptr) == folder.map(Rc::as_ptr)
    }

    async fn ask_catalog(&self, action: Option<Action>) -> Result<(Archive, bool), String> {
        let (reply, answer) = oneshot::channel();
        let _ = self.setup.catalog.send((action, reply));
        answer.await.map_err(|_| "the catalog is unavailable".into())
    }
}
