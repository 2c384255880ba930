//! Whether a node's grants include every revocation that its peers have announced.
//!
//! Each thread reports an announcement here before it passes on a record that came after it. A port gives
//! records to a user only while the node is not behind.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use ringwood_core::frame::extension::ClusterState;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct Freshness {
    identity: AtomicU64,
    /// The highest access revision that any thread knows of.
    announced: AtomicU64,
    /// The node's grants are at least as recent as this revision.
    enforced: AtomicU64,
    changed: watch::Sender<()>,
}

impl Freshness {
    pub(crate) fn state(&self) -> ClusterState {
        ClusterState {
            identity: self.identity.load(SeqCst),
            access_revision: self.announced.load(SeqCst),
        }
    }

    pub(crate) fn set_identity(&self, identity: u64) {
        self.identity.store(identity, SeqCst);
    }

    pub(crate) fn enforced(&self) -> u64 {
        self.enforced.load(SeqCst)
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.announced.load(SeqCst) > self.enforced()
    }

    pub(crate) fn on_announced(&self, revision: u64) {
        self.raise(&self.announced, revision);
    }

    pub(crate) fn on_enforced(&self, revision: u64) {
        self.raise(&self.enforced, revision);
    }

    fn raise(&self, value: &AtomicU64, revision: u64) {
        if value.load(SeqCst) < revision {
            value.fetch_max(revision, SeqCst);
            self.changed.send_replace(());
        }
    }

    pub(crate) async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let _ = self.changed.subscribe().wait_for(|()| condition(self)).await;
    }
}
