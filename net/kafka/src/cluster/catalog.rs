//! Commits changes to the catalog, and waits until this listener sees them.

use ringwood_core::id::NodeId;
use ringwood_core::limits::VOTER_COUNT_MAX;
use ringwood_net::client::admin::{Change, Check};
use ringwood_net::client::{CatalogError, Client};

use super::Cluster;
use super::survey::broker_id;
use crate::CATALOG_TIMEOUT;
use crate::security::access::User;
use crate::topic::Planner;
use crate::wire::{Code, Error};

impl From<CatalogError> for Error {
    fn from(error: CatalogError) -> Self {
        let CatalogError::Refused(refusal) = error else {
            return Self::new(Code::RequestTimedOut, error);
        };
        let code = match refusal.check {
            Check::Duplicate => Code::TopicAlreadyExists,
            Check::NotFound => Code::UnknownTopicOrPartition,
            Check::TooFewNodes => Code::InvalidReplicationFactor,
            Check::Denied => Code::TopicAuthorizationFailed,
            Check::Limit => Code::InvalidPartitions,
            _ => Code::PolicyViolation,
        };
        Self::new(code, format!("{}; {}", refusal.reason, refusal.fix))
    }
}

impl Cluster {
    /// Returns once this listener sees the change.
    pub(crate) async fn change(
        &self,
        user: &User,
        change: &Change,
        is_dry_run: bool,
    ) -> Result<(), Error> {
        if is_dry_run {
            return Ok(self.client.plan(change).await.map(drop)?);
        }
        let apply = async |client: Client| client.apply(change).await;
        let revision = user.act(&self.client, apply).await?.revision;
        self.await_topology(revision).await;
        Ok(())
    }

    /// Whether this node's topology reaches a revision in time.
    pub(crate) async fn await_topology(&self, revision: u64) -> bool {
        let mut updates = self.watch_topology();
        let reached = updates.wait_for(|it| it.revision >= revision);
        matches!(self.within(CATALOG_TIMEOUT, reached).await, Some(Ok(_)))
    }

    /// Waits until this listener has every committed change, so that a new one can be derived from its state.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let (overview, ()) = tokio::join!(self.client.overview(), self.refresh());
        let overview = overview?;
        match overview.problem {
            Some(problem) => Err(Error::new(Code::RequestTimedOut, problem)),
            None if self.await_topology(overview.revision).await => Ok(()),
            None => Err(Error::new(Code::RequestTimedOut, "this node lags behind the catalog")),
        }
    }

    /// The nodes of one partition's assignment.
    pub(crate) fn nodes_of(&self, brokers: &[i32]) -> Result<Vec<NodeId>, Error> {
        let invalid = |cause| Error::new(Code::InvalidReplicaAssignment, cause);
        if !(1..=VOTER_COUNT_MAX).contains(&brokers.len()) {
            return Err(invalid(format!("a partition has 1 to {VOTER_COUNT_MAX} replicas")));
        }
        let topology = self.topology();
        let nodes = brokers.iter().enumerate().map(|(at, id)| {
            if brokers[..at].contains(id) {
                return Err(invalid(format!("broker {id} is named twice for one partition")));
            }
            let node = topology.nodes.keys().find(|it| broker_id(**it).0 == *id);
            node.copied().ok_or_else(|| invalid(format!("there is no broker {id}")))
        });
        nodes.collect()
    }

    pub(crate) fn planner(&self) -> Planner {
        Planner::of(&self.topology())
    }
}
