//! Decides which listener coordinates: that of the node which leads the log of groups.
//!
//! The role is a lease, whose token fences the log and the partitions. The leader's listener ends the
//! lease of any other holder, so two coordinators can be alive at once. Only the later one can answer.
//! If the log does not exist, or its leader has no listener, another listener stands in.

use std::time::Duration;

use ringwood_net::client::Client;
use ringwood_net::client::lease::{Lease, Owner};
use tokio::time::{sleep, timeout};

use super::Coordinator;
use super::edit::EDIT_LEASE;
use super::store::{LOG, Reader};
use crate::RETRY_PAUSE;
use crate::cluster::survey::COORDINATOR_LEASE;

/// Below the default session timeout of all common clients.
pub(super) const COORDINATOR_TTL: Duration = Duration::from_secs(5);
/// How long a free lease is left to the log's leader. A drained node waits twice as long.
pub(super) const STAND_IN_DELAY: Duration = Duration::from_secs(1);
/// How often a listener asks its client whether its node is removed. That copies the names of all logs.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// How often a coordinator of transactions looks for broken links.
const LINK_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The pause after a handover, because the other nodes may not reach that leader either.
const HANDOVER_PAUSE: Duration = Duration::from_secs(60);

impl Coordinator {
    pub(crate) async fn coordinate(&self) {
        loop {
            tokio::select! {
                biased;
                () = self.await_unlisted() => {}
                () = self.compete() => {}
                () = self.avoid_broken_links() => {}
            }
            self.stop_coordinating();
            sleep(LIST_INTERVAL).await;
        }
    }

    /// A node that was down during its removal learns of it only as a client of the others.
    async fn await_unlisted(&self) {
        while self.cluster.client().cluster().nodes.iter().any(|it| it.id == self.cluster.node()) {
            sleep(LIST_INTERVAL).await;
        }
    }

    /// Transactions need a link between the coordinator and every partition's leader.
    async fn avoid_broken_links(&self) {
        let (client, survey) = (self.cluster.client(), self.cluster.survey());
        loop {
            sleep(LINK_CHECK_INTERVAL).await;
            if !self.leadership.leads(LOG) || self.groups.borrow().transactions.count() == 0 {
                continue;
            }
            let (status, topology) = (survey.recent_status().await, self.cluster.topology());
            if let Some(log) = client.log_id(LOG)
                && let Some(next) =
                    status.next_coordinator(&topology, log, |it| survey.has_listener(it))
                && let Ok(()) = client.transfer_leadership(LOG, topology.name_of(next)).await
            {
                self.log.warn(
                    "this node hands over the coordination: it cannot reach a partition's leader",
                );
                sleep(HANDOVER_PAUSE).await;
            }
        }
    }

    async fn compete(&self) {
        let stops =
            |cause: &str| format!("this node stops coordinating groups and transactions: {cause}");
        loop {
            let mut reader = None;
            let lease = tokio::select! {
                biased;
                lease = self.win_lease() => lease,
                never = self.follow_groups(&mut reader) => match never {},
            };
            let (client, token) = (self.cluster.client(), Some(lease.token()));
            tokio::select! {
                biased;
                () = await_lease(client, COORDINATOR_LEASE, |it| it > token) => {
                    self.log.inform(stops("another node has taken over"));
                }
                () = lease.lost() => self.log.warn(stops("its lease was not renewed in time")),
                () = self.cluster.await_lost_groups() => self.log.warn(stops("it reaches no majority")),
                () = self.await_drain() => self.log.inform(stops("it is drained or removed")),
                () = await_lease(client, EDIT_LEASE, |it| it > token) => {
                    self.log.inform(stops("an administrator changes a group"));
                }
                is_fenced = self.run_coordinator(lease.token(), reader) => match is_fenced {
                    true => self.log.inform(stops("another node has taken over")),
                    false => self.log.warn(stops(&format!("it cannot read or write {LOG}"))),
                },
            }
            self.stop_coordinating();
            drop(lease);
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn win_lease(&self) -> Lease {
        loop {
            let leads = self.leadership.leads(LOG);
            let attempt = async {
                let won = match leads {
                    true => self.take_over().await,
                    false => self.stand_in().await,
                };
                if won.is_none() {
                    self.stop_coordinating();
                    sleep(RETRY_PAUSE).await;
                }
                won
            };
            tokio::select! {
                biased;
                () = self.leadership.until_leads(LOG, !leads) => self.stop_coordinating(),
                won = attempt => if let Some(lease) = won {
                    return lease;
                },
            }
        }
    }

    async fn take_over(&self) -> Option<Lease> {
        let mut holders = self.cluster.client().observe(COORDINATOR_LEASE);
        if self.cluster.client().log_id(LOG).is_none() {
            self.cluster.refresh().await;
        }
        // A leader that has been replaced learns of it through this read, which needs a quorum.
        self.cluster.client().end_offset(LOG).await.ok()?;
        let holder = holders.next().await.ok()?;
        self.expect_role();
        if let Some(old) = holder {
            let release =
                self.cluster.client().release_lease(COORDINATOR_LEASE, Owner::Token(old.token));
            let _ = release.await;
        }
        self.acquire().await
    }

    async fn stand_in(&self) -> Option<Lease> {
        self.cluster.topology().nodes.get(&self.cluster.node())?;
        let mut holders = self.cluster.client().observe(COORDINATOR_LEASE);
        while holders.next().await.ok()?.is_some() {}
        let delay = match self.cluster.topology().nodes.get(&self.cluster.node())?.avoids_leading {
            true => 2 * STAND_IN_DELAY,
            false if self.cluster.client().log_id(LOG).is_some() => STAND_IN_DELAY,
            false => return self.acquire().await,
        };
        timeout(delay, holders.next()).await.err()?;
        self.acquire().await
    }

    async fn acquire(&self) -> Option<Lease> {
        let holder = self.cluster.node().to_string();
        let acquired =
            self.cluster.client().acquire_lease(COORDINATOR_LEASE, &holder, COORDINATOR_TTL);
        acquired.await.ok()
    }

    /// Ends once the node has become drained or removed, and has handed over the log.
    async fn await_drain(&self) {
        let mut topology = self.cluster.watch_topology();
        let mut was_willing = false;
        loop {
            let node = self.cluster.topology().nodes.get(&self.cluster.node()).cloned();
            match node.map(|it| it.avoids_leading) {
                Some(false) => was_willing = true,
                Some(true) if !was_willing => {}
                _ => return self.leadership.until_leads(LOG, false).await,
            }
            if topology.changed().await.is_err() {
                return;
            }
        }
    }

    /// Keeps a copy of the groups while this node may become their log's leader.
    async fn follow_groups(&self, reader: &mut Option<Reader>) -> std::convert::Infallible {
        loop {
            let (origin, topology) = (self.log_origin(), self.cluster.topology());
            let log = origin.log.and_then(|it| topology.logs.get(&it));
            let is_voter = log.is_some_and(|it| it.voters.contains(&self.cluster.node()));
            drop(topology);
            reader.take_if(|it| !is_voter || it.origin != origin);
            if !is_voter {
                sleep(STAND_IN_DELAY).await;
                continue;
            }
            let reader = reader.get_or_insert_with(|| Reader::new(origin));
            reader.follow(self.cluster.client(), &self.counters.standby_bytes).await;
        }
    }
}

/// Waits until the token of a lease, if it is held, meets a condition.
pub(super) async fn await_lease(
    client: &Client,
    name: &str,
    condition: impl Fn(Option<u64>) -> bool,
) {
    let mut holders = client.observe(name);
    loop {
        match holders.next().await {
            Ok(lease) if condition(lease.as_ref().map(|it| it.token)) => return,
            Ok(_) => {}
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
