//! Decides which listener coordinates the groups.

use std::time::Duration;

use ringwood_net::client::lease::Lease;
use tokio::time::sleep;

use super::edit::await_editor;
use super::store::LOG;
use crate::survey::COORDINATOR_LEASE;
use crate::{Broker, RETRY_PAUSE};

/// Below the default session timeout of all common clients.
pub(super) const COORDINATOR_TTL: Duration = Duration::from_secs(5);
/// How often a listener checks whether its node is drained or removed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often it also asks its client, which copies the names of all logs.
const LIST_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// It waits in line for the lease.
    Candidate,
    /// It is drained or leaving. It takes the lease only if that is free, and keeps it only while no
    /// candidate waits.
    Fallback,
    Removed,
}

impl Broker {
    pub(crate) async fn coordinate(&self) {
        loop {
            tokio::select! {
                biased;
                () = self.await_unlisted() => {}
                () = self.compete() => {}
            }
            self.coordinator.stop();
            sleep(LIST_INTERVAL).await;
        }
    }

    /// A node that was down during its removal learns of it only as a client of the others.
    async fn await_unlisted(&self) {
        while (self.client.cluster().nodes.iter()).any(|it| it.id == self.node) {
            sleep(LIST_INTERVAL).await;
        }
    }

    async fn compete(&self) {
        loop {
            if let Some(lease) = self.win_lease().await {
                let stops = |cause: &str| {
                    format!("this node stops coordinating groups and transactions: {cause}")
                };
                let is_edited = |editor| editor > Some(lease.token());
                tokio::select! {
                    biased;
                    () = lease.lost() => self.log(stops("its lease was not renewed in time")),
                    () = self.await_reason_to_resign() => self.inform(stops("it is drained or removed")),
                    () = await_editor(&self.client, is_edited) => {
                        self.inform(stops("an administrator changes a group"));
                    }
                    _ = self.run_coordinator(lease.token()) => {
                        self.log(stops(&format!("it cannot read or write {LOG}")));
                    }
                }
                self.coordinator.stop();
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn standing(&self) -> Standing {
        match self.topology().nodes.get(&self.node) {
            None => Standing::Removed,
            Some(node) if node.avoids_leading => Standing::Fallback,
            Some(_) => Standing::Candidate,
        }
    }

    async fn win_lease(&self) -> Option<Lease> {
        let (client, holder) = (&self.client, &self.node.to_string());
        if self.standing() == Standing::Candidate {
            return tokio::select! {
                won = client.campaign(COORDINATOR_LEASE, holder, COORDINATOR_TTL) => won.ok(),
                () = self.await_end_of_candidacy() => None,
            };
        }
        sleep(CHECK_INTERVAL).await;
        if self.standing() != Standing::Fallback {
            return None;
        }
        let acquired = client.acquire_lease(COORDINATOR_LEASE, holder, COORDINATOR_TTL);
        acquired.await.ok()
    }

    async fn await_end_of_candidacy(&self) {
        while self.standing() == Standing::Candidate {
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn await_reason_to_resign(&self) {
        loop {
            self.await_end_of_candidacy().await;
            let lease = self.client.observe(COORDINATOR_LEASE).next().await;
            let has_successor = matches!(lease, Ok(Some(lease)) if lease.waiting > 0);
            if has_successor || self.standing() == Standing::Removed {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
