//! The duties of the node that leads the catalog. None is unsafe if two nodes do it at once.

use std::io::ErrorKind;
use std::time::Duration;

use ringwood_core::catalog::{Action, DeadNodes};
use ringwood_core::lease::Expiries;
use ringwood_core::topology::CATALOG_NAME;
use tokio::time::{Instant, sleep};

use super::{Control, RETRY_PAUSE, TIMEOUT};
use crate::clock;
use crate::security::{Principal, Tls};

const EXPIRY_INTERVAL: Duration = Duration::from_millis(20);
/// With many leases, the pause between two scans is this many times as long as a scan.
const EXPIRY_PAUSE_FACTOR: u32 = 100;
const DEAD_NODE_INTERVAL: Duration = Duration::from_millis(500);

impl Control {
    pub(super) async fn lead(&self) {
        loop {
            self.until(|| self.leading.get().is_some()).await;
            let term = self.leading.get();
            let duties = async {
                self.found().await;
                tokio::join!(
                    self.write_snapshots(),
                    self.expire_leases(),
                    self.replace_dead_nodes()
                )
            };
            tokio::select! {
                () = self.until(|| self.leading.get() != term) => {}
                _ = duties => {}
            }
        }
    }

    /// Writes the first entry, unless a running founder could not read the new formats.
    async fn found(&self) {
        while !self.catalog().topology().has_catalog() {
            let answers = self
                .ask_all::<Option<u64>>(self.all_nodes(), self.comparison())
                .await;
            let is_ready = answers.values().all(|answer| match answer {
                Ok((_, revision)) => revision.is_some(),
                Err(error) => error.kind() != ErrorKind::Unsupported,
            });
            let action = self.catalog().found(&self.published());
            if !is_ready || self.propose(clock::random_u64(), action).await.is_err() {
                sleep(4 * RETRY_PAUSE).await;
            }
        }
    }

    async fn write_snapshots(&self) {
        loop {
            self.until(|| self.follower.borrow().is_snapshot_due())
                .await;
            let client = self.client().await;
            let (offset, records) = (self.catalog().offset(), self.catalog().snapshot_records());
            let mut is_complete = true;
            for record in records {
                is_complete =
                    is_complete && client.append(CATALOG_NAME, record).await.offset().is_some();
            }
            if is_complete {
                // If this fails, the next snapshot trims more.
                let _ = client.trim(CATALOG_NAME, offset).await;
            }
            sleep(TIMEOUT).await;
        }
    }

    async fn expire_leases(&self) {
        let mut expiries = Expiries::default();
        loop {
            self.until(|| !self.catalog().leases().is_empty()).await;
            let started = Instant::now();
            let due = expiries.poll(clock::now(), self.catalog().leases());
            let pause = (started.elapsed() * EXPIRY_PAUSE_FACTOR)
                .clamp(EXPIRY_INTERVAL, DEAD_NODE_INTERVAL);
            match due {
                Some(command)
                    if self
                        .propose(clock::random_u64(), Action::Lease(command.clone()))
                        .await
                        .is_ok() => {}
                _ => sleep(pause).await,
            }
        }
    }

    async fn replace_dead_nodes(&self) {
        let mut dead = DeadNodes::default();
        loop {
            sleep(DEAD_NODE_INTERVAL).await;
            let Some(change) = dead.poll(clock::now(), &self.catalog(), &self.gossip_states())
            else {
                continue;
            };
            let me = self
                .setup
                .security
                .dialling()
                .map_or(Principal::Anonymous, Tls::principal);
            match self.change(&me, clock::random_u64(), &change, None).await {
                Ok(accepted) => self
                    .setup
                    .notices
                    .report(format!("started to {}", accepted.plan.summary)),
                // Each attempt asks all nodes, and a log without a quorum stays on its dead node.
                Err(_) => sleep(2 * TIMEOUT).await,
            }
        }
    }
}
