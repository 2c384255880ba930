//! Consumer groups.
//!
//! One listener coordinates all groups: the winner of an election. It keeps their state in one log,
//! which it fences with the election's token before reading it, so an earlier coordinator cannot
//! commit an offset afterwards. No request is answered before the state that it saw is durable.

mod rebalance;
pub(crate) mod report;
mod requests;
mod store;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::cell::RefCell;
use std::time::{Duration, Instant};

use ringwood_net::client::Client;
use ringwood_net::client::admin::LogOptions;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use self::store::{Groups, LOG};
use crate::wire::Code;
use crate::{Broker, RETRY_PAUSE};

pub(crate) const COORDINATOR_LEASE: &str = "kafka/coordinator";
/// Below the default session timeout of all common clients.
const COORDINATOR_TTL: Duration = Duration::from_secs(5);
/// How often the timeouts of members are checked.
const TICK: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Standby,
    Loading,
    /// The token, and the number of records that have been committed under it.
    Active(u64, usize),
}

#[derive(Default)]
pub(crate) struct Coordinator {
    role: watch::Sender<Role>,
    groups: RefCell<Groups>,
    /// Signalled by each request.
    work: Notify,
}

impl Broker {
    pub(crate) async fn coordinate(&self) {
        loop {
            if let Ok(lease) = self
                .client
                .campaign(COORDINATOR_LEASE, &self.node.to_string(), COORDINATOR_TTL)
                .await
            {
                self.coordinator.role.send_replace(Role::Loading);
                tokio::select! {
                    biased;
                    () = lease.lost() => {}
                    _ = self.coordinator.run(&self.client, lease.token()) => {}
                }
                self.coordinator.role.send_replace(Role::Standby);
                self.coordinator.groups.take();
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Coordinator {
    /// Ends at the first failure, after which the state in memory may differ from the log.
    async fn run(&self, client: &Client, token: u64) -> Option<()> {
        if client.log_id(LOG).is_none() {
            // A cluster without groups does not get the log.
            self.work.notified().await;
            let _ = client.create_logs([LOG], LogOptions::default()).await;
            client.refresh().await.ok()?;
        }
        client.fence(LOG, token).await.ok()?;
        self.groups.replace(Groups::load(client).await.ok()?);
        // Otherwise the offsets of a new topic would look like those of a deleted one.
        client.refresh().await.ok()?;
        let client = client.with_token(token);
        let (mut committed, mut ticked_at) = (0, Instant::now());
        loop {
            self.role.send_replace(Role::Active(token, committed));
            let _ = timeout(TICK, self.work.notified()).await;
            if ticked_at.elapsed() >= TICK {
                ticked_at = Instant::now();
                self.groups.borrow_mut().expire(ticked_at);
            }
            let records = self.groups.borrow_mut().take_unwritten();
            committed += records.len();
            let snapshot = self
                .groups
                .borrow_mut()
                .snapshot_if_due(|log| client.log_id(log));
            store::write(&client, records).await?;
            if let Some(records) = snapshot {
                let start = client.end_offset(LOG).await.ok()?;
                store::write(&client, records).await?;
                client.trim(LOG, start).await.ok()?;
            }
        }
    }

    /// Reads or changes the groups, and waits until their state is durable.
    async fn with<T>(
        &self,
        access: impl FnOnce(&mut Groups) -> Result<T, Code>,
    ) -> Result<T, Code> {
        let mut roles = self.role.subscribe();
        if *roles.borrow() == Role::Loading {
            self.work.notify_one();
            let _ = timeout(
                COORDINATOR_TTL,
                roles.wait_for(|role| *role != Role::Loading),
            )
            .await;
        }
        let token = match *roles.borrow() {
            Role::Standby => return Err(Code::NotCoordinator),
            Role::Loading => return Err(Code::CoordinatorLoadInProgress),
            Role::Active(token, _) => token,
        };
        let result = access(&mut self.groups.borrow_mut());
        let needed = self.groups.borrow().record_count();
        self.work.notify_one();
        let role = roles
            .wait_for(
                |role| !matches!(*role, Role::Active(it, count) if it == token && count < needed),
            )
            .await;
        if matches!(role.as_deref(), Ok(Role::Active(it, _)) if *it == token) {
            result
        } else {
            Err(Code::NotCoordinator)
        }
    }
}
