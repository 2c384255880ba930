//! The thread of tiered storage. `ringwood_core::archive` makes the decisions.
//!
//! | file | job |
//! | --- | --- |
//! | `store` | the interface of a store, and the cluster's folder in it |
//! | `claims` | proves that no copy of the cluster uses that folder; deletes the objects of deleted logs |
//! | `archivers` | runs the archivers of the logs that this node leads |
//! | `reads` | serves fetches of archived records from a cache |
//! | `health` | alarms and metrics |

mod archivers;
mod claims;
mod health;
mod reads;
mod store;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::Action;
use ringwood_core::id::ShardId;
use ringwood_core::shard::ColdRead;
use ringwood_core::topology::{Archive, Topology};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::health::Metrics;
use self::store::Folder;
pub use self::store::{Pending, Store, set_opener};
pub(crate) use self::store::{check_copy, probe};
use crate::client::ClientBuilder;
use crate::notices::Notices;
use crate::shards::Shards;

/// How long the store may fail a request, before the request fails.
const RETRY_TIME: Duration = Duration::from_secs(3);

/// Asks the control thread to commit an action, or to catch up. The answer is the catalog's archive, and
/// whether this node leads the catalog.
pub(crate) type CatalogCall = (Option<Action>, oneshot::Sender<(Archive, bool)>);

/// What the thread is given.
pub(crate) struct Setup {
    pub(crate) shards: Shards,
    pub(crate) topology: watch::Receiver<Arc<Topology>>,
    pub(crate) catalog: mpsc::UnboundedSender<CatalogCall>,
    pub(crate) client: ClientBuilder,
    pub(crate) notices: Notices,
    pub(crate) metrics: Arc<Mutex<Metrics>>,
}

/// The state that the thread's tasks share. No borrow is held across an await.
struct Service {
    setup: Setup,
    folder: RefCell<Option<Rc<Folder>>>,
    /// The id of the archive to which this process has written a claim.
    claimed: Cell<Option<u64>>,
    cache: RefCell<reads::Cache>,
    health: RefCell<health::Health>,
}

/// Never ends. It needs a `LocalSet`. The shards bound the reads that are unanswered.
pub(crate) async fn run(setup: Setup, reads: mpsc::UnboundedReceiver<(ShardId, ColdRead)>) {
    let it = Rc::new(Service {
        setup,
        folder: RefCell::default(),
        claimed: Cell::default(),
        cache: RefCell::default(),
        health: RefCell::default(),
    });
    tokio::join!(
        it.keep_claim(),
        it.purge(),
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

    async fn folder(&self) -> Result<Rc<Folder>, String> {
        let topology = self.topology();
        let archive = topology
            .archive
            .as_ref()
            .ok_or("the cluster has no archive")?;
        let known = self.folder.borrow().clone();
        if let Some(folder) =
            known.filter(|it| (&it.location, it.id) == (&archive.location, archive.id))
        {
            return Ok(folder);
        }
        let folder = Rc::new(Folder::open(&archive.location, archive.id, false, RETRY_TIME).await?);
        self.folder.replace(Some(Rc::clone(&folder)));
        Ok(folder)
    }

    async fn ask_catalog(&self, action: Option<Action>) -> Result<(Archive, bool), String> {
        let (reply, answer) = oneshot::channel();
        let _ = self.setup.catalog.send((action, reply));
        answer
            .await
            .map_err(|_| "the catalog is unavailable".into())
    }
}
