//! Gives the catalog's users and rights to the node's ports, without waiting for the disk.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::era_of;
use ringwood_core::id::NodeId;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::{Control, RETRY_PAUSE};
use crate::clock;
use crate::security::freshness::Freshness;

/// How long users wait for a starting node to reach the catalog. It then serves them from its stored copy.
const POLICY_WAIT: Duration = Duration::from_secs(10);
/// How long a node that lacks a revocation relies on the catalog's log alone.
const FOLLOW_WAIT: Duration = Duration::from_millis(500);

impl Control {
    /// Call it whenever the catalog has changed.
    pub(super) fn publish_access(&self) {
        let (catalog, security) = (self.catalog(), &self.setup.security);
        let (topology, freshness) = (catalog.topology(), security.freshness());
        if topology.revision > freshness.enforced()
            || !Arc::ptr_eq(catalog.policy(), &security.policy())
        {
            security.set_policy(Arc::clone(catalog.policy()));
            freshness.set_identity(topology.identity);
            freshness.on_enforced(topology.revision);
            freshness.on_announced(topology.restriction_revision);
            self.setup.shards.update_access();
        }
    }

    /// Lets users in once the shards have the changes that this node has missed.
    pub(super) async fn admit_users(&self) {
        self.publish_access();
        let caught_up = async {
            self.await_catalog().await;
            self.setup.shards.await_access().await;
        };
        let _ = timeout(POLICY_WAIT, caught_up).await;
        self.setup.security.set_policy_ready();
    }

    pub(super) async fn await_catalog(&self) {
        while self.catch_up().await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Gets each revocation that a peer has announced: from the catalog's log, or else from any node.
    pub(super) async fn fetch_revocations(self: &Rc<Self>) {
        let freshness = self.setup.security.freshness();
        loop {
            freshness.until(Freshness::is_behind).await;
            let needed = freshness.state().access_revision;
            let follow = async {
                sleep(FOLLOW_WAIT).await;
                self.await_catalog().await;
            };
            tokio::select! {
                () = freshness.until(|it| it.enforced() >= needed) => {}
                () = self.pull_revision(needed) => {}
                // After an accepted loss, the log may no longer have that revision.
                () = follow => {
                    freshness.on_enforced(needed);
                    self.setup.shards.update_access();
                    spawn_local(Rc::clone(self).raise_revision(needed));
                }
            }
        }
    }

    /// Retention and compaction wait for a lost revision, so other entries must take its place.
    async fn raise_revision(self: Rc<Self>, needed: u64) {
        while self.revision() < needed
            && era_of(needed) == self.catalog().era()
            && let Some(action) = self.announcement(true)
        {
            let _ = self.propose(clock::random_u64(), action).await;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Keeps asking all nodes for a catalog with this revision.
    async fn pull_revision(&self, needed: u64) {
        for attempt in 0..=u64::MAX {
            sleep(FOLLOW_WAIT).await;
            let (sender, mut sources) = tokio::sync::mpsc::unbounded_channel();
            let on_answer = move |_, answer: io::Result<(String, Option<u64>)>| {
                if let Some((address, _)) = answer.ok().filter(|it| it.1 >= Some(needed)) {
                    let _ = sender.send(address);
                }
            };
            let pull = async {
                while let Some(address) = sources.recv().await {
                    self.pull(&address).await;
                }
            };
            tokio::join!(self.ask_each(self.all_nodes(), self.comparison(), on_answer), pull);
            if attempt == 1 && self.revision() < needed {
                self.setup.notices.report(format!(
                    "users get no records from this node until it reaches a node with catalog revision {needed}, which has changed their rights"
                ));
            }
        }
    }

    /// Like [`propagate`](Self::propagate). Returns the names of the nodes that have not confirmed that they
    /// have stored this node's grants. One that only enforces them would forget them in a restart.
    pub(super) async fn confirm_access(&self) -> Vec<String> {
        let missing = RefCell::new(BTreeSet::from_iter(self.all_nodes()));
        let ask = |nodes| {
            let on_answer = |node: NodeId, answer: io::Result<(String, ())>| {
                if answer.is_ok() {
                    missing.borrow_mut().remove(&node);
                }
            };
            self.ask_each(nodes, Local::AwaitRevision(self.revision()), on_answer)
        };
        let (alive, suspect) = self.alive_and_suspect();
        tokio::join!(ask(alive), self.wait_briefly(ask(suspect)));
        let catalog = self.catalog();
        let missing = missing.take().into_iter();
        let names = missing.map(|it| catalog.topology().name_of(it).to_owned());
        Vec::from_iter(BTreeSet::from_iter(names))
    }
}
