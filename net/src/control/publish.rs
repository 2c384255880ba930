//! Connects the catalog to the shards, in both directions.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::catalog::call::CallError;
use ringwood_core::catalog::{Action, in_sync_warning};
use ringwood_core::id::ShardId;
use ringwood_core::shard::observe::INFO_LABEL;
use tokio::time::{Instant, sleep};

use super::{Control, RETRY_PAUSE, TIMEOUT};
use crate::clock;
use crate::config::catalog_file;
use crate::shards::Shards;

/// Topics that are named at once, which leaves room in the queue of notices.
const WARNING_COUNT_MAX: usize = 16;
/// Reports in one entry, which must fit in a record.
const SETTLED_COUNT_MAX: usize = 4096;
/// How long the node's ports wait for a topology to be stored.
const STORE_WAIT: Duration = Duration::from_millis(300);

impl Control {
    /// Logs each topic setting that is not honoured, at the start and when that changes.
    pub(super) async fn warn_of_settings(&self) {
        let (mut topologies, mut known) = (self.shared.published.subscribe(), BTreeSet::new());
        topologies.mark_changed();
        while topologies.changed().await.is_ok() {
            let warnings = BTreeSet::from_iter(self.published().logs.values().filter_map(|log| {
                let warning = in_sync_warning(&log.settings, log.voters.len())?;
                Some(format!("warning: topic {}: {warning}", log.name.strip_suffix("-0")?))
            }));
            let mut new = warnings.difference(&known);
            for warning in new.by_ref().take(WARNING_COUNT_MAX) {
                self.setup.notices.report(warning.clone());
            }
            if let more @ 1.. = new.count() {
                let text =
                    format!("warning: min.insync.replicas is not honoured for {more} more topics");
                self.setup.notices.report(text);
            }
            known = warnings;
        }
    }

    /// Lets retention and compaction begin. Their settings may have changed while the node was down, and so may its clock.
    pub(super) async fn confirm_settings(&self) {
        self.await_catalog().await;
        self.await_time().await;
        let revision = self.catalog().settings_revision();
        self.shared.cleaning.confirm_settings(revision);
        self.setup.shards.confirm_settings(revision);
    }

    /// Stores each new topology, and then gives it to the shards.
    pub(super) async fn publish(&self) {
        let mut was_member = true;
        loop {
            let is_member = self.published().nodes.contains_key(&self.me());
            if std::mem::replace(&mut was_member, is_member) && !is_member {
                let text = "this node was removed from the cluster; stop it, and keep its directory until 'ringwood status' reports healthy";
                self.setup.notices.report(format!("{INFO_LABEL}{text}"));
            }
            self.until(|| self.revision() != self.published().revision).await;
            let catalog = self.catalog().clone();
            self.shared.racks.send_replace(catalog.racks());
            *crate::threading::lock(&self.shared.rack_risks) = catalog.rack_risks().into();
            let topology = Arc::new(self.setup.addresses.apply(&catalog));
            let era = catalog.era();
            let store = move |dir: &Path, shards: &Shards| {
                catalog_file::write(dir, &catalog).map_err(|it| it.to_string())?;
                shards.set_topology(Arc::clone(&topology)).map_err(|it| it.to_string())?;
                Ok(topology)
            };
            self.storing_since.update(|it| it.or(Some(Instant::now())));
            let stored = match self.set_aside_for(era).await {
                Ok(_pause) => self.on_disk(store).await,
                Err(error) => Err(error),
            };
            match stored {
                Ok(topology) => {
                    self.shared.published.send_replace(Arc::clone(&topology));
                    if topology.revision >= self.shared.latest.borrow().revision {
                        self.shared.latest.send_replace(topology);
                    }
                    self.publish_error.take();
                    self.storing_since.take();
                    self.notify();
                }
                Err(error) => {
                    let text = format!("cannot apply the latest change to the cluster: {error}");
                    if self.publish_error.replace(Some(text.clone())).as_ref() != Some(&text) {
                        self.setup.notices.report(text);
                    }
                    sleep(TIMEOUT).await;
                }
            }
        }
    }

    /// Keeps a hung or failing disk from hiding changes from the Kafka listener, which can use other nodes' replicas.
    pub(super) async fn share_unstored(&self) {
        let shared = || self.shared.latest.borrow().revision;
        loop {
            self.until(|| self.revision() > shared()).await;
            let revision = self.revision();
            sleep(STORE_WAIT).await;
            if shared() < revision {
                let topology = self.setup.addresses.apply(&self.catalog());
                self.shared.latest.send_replace(Arc::new(topology));
            }
        }
    }

    /// Waits until the shards use this revision. If the disk is already overdue, this fails as soon as the Kafka
    /// listener has the revision, so that the node does not delay every further change.
    pub(super) async fn await_applied(&self, revision: u64) -> Result<(), CallError> {
        let is_applied = || self.applied_revision() >= revision;
        let is_overdue = self.storing_since.get().is_some_and(|it| it.elapsed() >= TIMEOUT);
        if !is_overdue {
            return self.within(self.until(is_applied)).await;
        }
        let mut latest = self.shared.latest.subscribe();
        let shared = latest.wait_for(|it| it.revision >= revision);
        drop(self.within(shared).await?);
        let overdue = || CallError::Unavailable("the node cannot store the catalog".into());
        is_applied().then_some(()).ok_or_else(overdue)
    }

    /// Runs blocking work on another thread, with the directory locked.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path, &Shards) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let (dir, shards) = (self.setup.dir.clone(), self.setup.shards.clone());
        let run = move || {
            let _lock = shards.hold().ok_or("the node is stopping")?;
            work(&dir, &shards)
        };
        tokio::task::spawn_blocking(run).await.map_err(|it| it.to_string())?
    }

    /// The revision that all shards have durably applied.
    pub(super) fn applied_revision(&self) -> u64 {
        let (applied, published) = (self.applied.borrow(), self.published());
        let of_shard = |shard| applied.get(&ShardId(shard)).copied().unwrap_or(0);
        (0..published.shard_count).map(of_shard).fold(published.revision, u64::min)
    }

    /// Commits the reports that a move waits for.
    pub(super) async fn report(&self) {
        loop {
            self.until(|| {
                let (catalog, mut settled) = (self.catalog(), self.settled.borrow_mut());
                settled.retain(|group, settled| catalog.awaits_settled(*group, *settled));
                !settled.is_empty() || catalog.awaits_applied(self.me(), self.applied_revision())
            })
            .await;
            let settled = self
                .settled
                .borrow()
                .iter()
                .take(SETTLED_COUNT_MAX)
                .map(|(group, it)| (*group, *it))
                .collect();
            let action =
                Action::Progress { node: self.me(), applied: self.applied_revision(), settled };
            let _ = self.propose(clock::random_u64(), action).await;
            // Each report makes every node store the catalog, so let a few accumulate.
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Tells the catalog if this node was started with another address or rack.
    pub(super) async fn announce(&self) {
        self.until(|| self.catalog().topology().is_founded()).await;
        while let Some(action) = self.announcement(false)
            && self.propose(clock::random_u64(), action).await.is_err()
        {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// With `is_forced`, also if it has no effect but to raise the revision.
    pub(super) fn announcement(&self, is_forced: bool) -> Option<Action> {
        let (catalog, node) = (self.catalog(), self.me());
        let address = self.published().nodes.get(&node)?.address.clone();
        let has_moved = !catalog.has_set_address(node)
            && catalog.topology().nodes.get(&node)?.address != address;
        (is_forced || has_moved || catalog.rack_of(node) != self.setup.rack)
            .then(|| Action::Announce { node, address, rack: self.setup.rack.clone() })
    }
}
