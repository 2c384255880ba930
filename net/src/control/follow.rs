//! Keeps this node's copy of the catalog up to date.

use std::time::Duration;

use ringwood_core::catalog::access::REMOVED;
use ringwood_core::catalog::call::{Local, Request, Sender};
use ringwood_core::catalog::{Applied, Catalog, FollowError, Lineage, era_of};
use ringwood_core::client::Isolation;
use ringwood_core::id::NodeId;
use ringwood_core::topology::CATALOG_NAME;
use tokio::time::{Instant, sleep};

use super::lineage::{host_of, is_removal};
use super::survey::is_foreign;
use super::{Control, RETRY_PAUSE, TIMEOUT};
use crate::client::channel::Channel;
use crate::client::progress::Progress;
use crate::client::{FetchError, Record};
use crate::clock;
use crate::config::catalog_file;
use crate::failure::NodeFailure;

/// How often a node compares with others while it cannot read the log.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// The same while it can.
const COMPARE_INTERVAL_IDLE: Duration = Duration::from_secs(30);
const COMPARED_COUNT: usize = 4;
/// The log is the authority. Another node's state is taken only after this long without it.
const PULL_DELAY: Duration = Duration::from_secs(3);

impl Control {
    pub(super) async fn follow(&self) {
        loop {
            self.until(|| self.stuck.get().is_none()).await;
            tokio::select! {
                () = self.moved.notified() => {}
                result = self.read_log() => match result {
                    Ok(()) => sleep(RETRY_PAUSE).await,
                    Err(error) => self.on_follow_error(error),
                },
            }
        }
    }

    /// Applies records until reading must start again from the follower's position.
    async fn read_log(&self) -> Result<(), FollowError> {
        let client = self.client().await;
        if self.catalog().is_detached() {
            let Ok(end) = client.end_offset(CATALOG_NAME).await else {
                return Ok(());
            };
            self.check_for_rivals().await;
            self.follower.borrow_mut().attach(end, clock::date());
            self.notify();
        }
        self.follower.borrow_mut().on_trimmed(0);
        let open = |from| client.cursor(CATALOG_NAME, from, Isolation::None);
        let mut cursor = open(self.follower.borrow().position());
        loop {
            let batch = cursor.step().await;
            // After a recovery, the records belong to another history until a snapshot is installed.
            let is_same_era = era_of(client.revision()) == self.catalog().era();
            self.is_following.set(is_same_era && batch.is_ok());
            if self.is_following.get() {
                self.followed_at.set(Instant::now());
            }
            match batch {
                _ if !is_same_era => return Ok(()),
                Ok(records) if records.is_empty() => {}
                Ok(records) => {
                    let is_in_order = self.apply(&records);
                    self.notify();
                    if !is_in_order? {
                        return Ok(());
                    }
                }
                Err(FetchError::Trimmed { first_offset }) => {
                    self.follower.borrow_mut().on_trimmed(first_offset);
                    cursor = open(first_offset);
                }
                Err(FetchError::BeyondEnd { .. } | FetchError::Rewound { .. }) => {
                    return Err(FollowError::Rewound);
                }
                Err(_) => return Ok(()),
            }
        }
    }

    /// Returns false if a snapshot has moved the position.
    fn apply(&self, records: &[Record]) -> Result<bool, FollowError> {
        for record in records {
            match self.follower.borrow_mut().apply(self.me(), record.offset, &record.bytes)? {
                Applied::Nothing => {}
                Applied::Snapshot => {
                    self.abandon_waiters();
                    return Ok(false);
                }
                Applied::Entry(id, result) => {
                    for waiter in self.waiters.borrow_mut().remove(&id).unwrap_or_default() {
                        let _ = waiter.send(result.clone());
                    }
                }
            }
        }
        Ok(true)
    }

    /// A snapshot may include a waiter's entry, so the next result with its id need not be the first.
    fn abandon_waiters(&self) {
        self.waiters.take();
    }

    fn on_follow_error(&self, error: FollowError) {
        self.is_following.set(false);
        if self.stuck.replace(Some(error)) != Some(error) {
            self.setup.notices.report(error.to_string());
        }
        if matches!(
            error,
            FollowError::ShutOut | FollowError::RecoveredFromOlder | FollowError::OtherRecovery
        ) {
            self.give_way(error);
        }
    }

    /// Stops the node, and keeps it from starting again.
    pub(super) async fn exclude(&self, reason: String) {
        let _ = self.shared.exclusion.set(reason.clone());
        // Without the marker, the next start finds out in the same way.
        let _ = self
            .on_disk(move |dir, _| catalog_file::exclude(dir, &reason).map_err(|it| it.to_string()))
            .await;
        self.setup.shards.fail(NodeFailure::Vanished);
    }

    /// Exchanges revisions with a few nodes. A node that missed a change of the catalog's voters may
    /// be needed for its quorum, and so must be able to catch up without a leader.
    pub(super) async fn compare(&self) {
        let mut cursor = NodeId(clock::random_u64());
        let mut is_removal_reported = false;
        loop {
            let topology = self.published();
            let nodes = topology.nodes.range(cursor..).chain(topology.nodes.range(..cursor));
            let nodes: Vec<NodeId> = nodes
                .map(|(id, _)| *id)
                .filter(|id| *id != self.me())
                .take(COMPARED_COUNT)
                .collect();
            cursor = NodeId(nodes.last().map_or(0, |last| last.0.wrapping_add(1)));
            let answers = self.ask_all::<Option<u64>>(nodes, self.comparison()).await;
            if answers.values().any(is_foreign) && !self.is_following.get() {
                self.stop_if_leftover().await;
            }
            // With TLS, a node that was down during its removal cannot read of it in the catalog.
            let mut errors = answers.values().filter_map(|it| it.as_ref().err());
            if topology.nodes.contains_key(&self.me())
                && !self.is_following.get()
                && errors.any(is_removal)
                && !std::mem::replace(&mut is_removal_reported, true)
            {
                let text = format!(
                    "another node reports that this node {REMOVED}; if 'ringwood member list' agrees, stop it"
                );
                self.setup.notices.report(text);
            }
            for (address, revision) in answers.into_values().flatten() {
                self.pull_if_behind(revision.unwrap_or(0), &address).await;
            }
            let started = Instant::now();
            sleep(COMPARE_INTERVAL).await;
            // A removed node keeps calling, so that `status` names it while it runs.
            let is_member = || self.published().nodes.contains_key(&self.me());
            while self.is_following.get()
                && is_member()
                && started.elapsed() < COMPARE_INTERVAL_IDLE
            {
                sleep(COMPARE_INTERVAL).await;
            }
        }
    }

    /// Stops the node if another cluster has taken the place of its own. It leaves no marker, because wrong
    /// addresses look the same.
    async fn stop_if_leftover(&self) {
        let mut answers = self.ask_all::<Option<u64>>(self.all_nodes(), self.comparison()).await;
        answers.retain(|_, answer| is_foreign(answer));
        let topology = self.published();
        if topology.leaves_no_majority(answers.len()) {
            let mut names = Vec::from_iter(answers.keys().map(|it| topology.name_of(*it)));
            names.sort_unstable();
            let _ = self.shared.exclusion.set(format!(
                "another cluster with the same names answers in place of {}, so this node is left over from an \
                 earlier cluster or restore; keep its directory. To use the machine again, run \
                 'ringwood init --join' on a new directory. If this node has the data that you need, stop the \
                 others and see 'ringwood recover --help'",
                names.join(", ")
            ));
            self.setup.shards.fail(NodeFailure::Vanished);
        }
    }

    pub(super) fn comparison(&self) -> Local {
        self.comparison_with(None)
    }

    pub(super) fn comparison_with(&self, lineage: Option<Lineage>) -> Local {
        let address = self
            .published()
            .nodes
            .get(&self.me())
            .map_or_else(|| self.own_address(), |it| it.address.clone());
        let sender = Sender { id: self.me(), name: self.setup.identity.node_name.clone() };
        Local::Compare {
            revision: self.revision(),
            address,
            lineage: lineage.map(Box::new),
            sender: Some(sender),
        }
    }

    pub(super) async fn pull_if_behind(&self, revision: u64, address: &str) {
        let is_new_era = era_of(revision) > self.catalog().era();
        if !is_new_era
            && (revision <= self.revision()
                || self.followed_at.get().elapsed() < PULL_DELAY
                || self.stuck.get().is_some())
        {
            return;
        }
        self.pull(address).await;
    }

    /// Takes the catalog of the node at this address, if that is newer.
    pub(super) async fn pull(&self, address: &str) {
        let Ok(_pulling) = self.pulling.try_lock() else {
            return;
        };
        let progress = Progress::default();
        let fetch = async {
            let tls = self.setup.security.dialling().cloned();
            let channel =
                Channel::open(address, self.setup.identity.cluster, tls, progress.clone()).await?;
            // A node without a quorum may be left over from an earlier restore of the same backup.
            if self.catalog().topology().awaits_epoch()
                && let Err(error) = channel.call::<u64>(&Request::Revision).await?
            {
                return Ok(Err(error));
            }
            channel.call::<Catalog>(&Request::Local(Local::Snapshot)).await
        };
        let Ok(Ok(Ok(catalog))) = progress.watch(5 * TIMEOUT, fetch).await else {
            return;
        };
        // The handshakes report which of two clusters' nodes is misconfigured.
        let is_same_cluster = self.catalog().is_same_cluster(&catalog);
        if !is_same_cluster || !self.on_lineage(catalog.any_lineage(), host_of(address)).await {
            return;
        }
        let installed = self.follower.borrow_mut().install(self.me(), catalog);
        match installed {
            Ok(true) => {
                self.abandon_waiters();
                self.stuck.set(None);
                self.moved.notify_waiters();
                self.notify();
            }
            Ok(false) | Err(FollowError::OtherFounding) => {}
            Err(error) => self.on_follow_error(error),
        }
    }
}
