//! Creating and deleting logs, and changing the members of a running cluster.
//!
//! ```no_run
//! # async fn run(client: ringwood_net::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use ringwood_net::client::admin::{Change, LogOptions};
//!
//! client.create_logs(["orders"], LogOptions::default().replicas(3)).await?;
//!
//! let change = Change::ReplaceMember { old: "node-1".into(), new: "node-4".into() };
//! println!("{} bytes to copy", client.plan(&change).await?.bytes);
//! if let Some(id) = client.apply(&change).await?.operation {
//!     println!("{:?}", client.wait_for_operation(id).await?.state);
//! }
//! # Ok(())
//! # }
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use ringwood_core::archive::ArchivedPart;
use ringwood_core::catalog::Catalog;
#[doc(inline)]
pub use ringwood_core::catalog::access::UserView;
use ringwood_core::catalog::access::acl::Acl;
use ringwood_core::catalog::access::{QuotaRule, Resource, Right, UserReply};
#[doc(inline)]
pub use ringwood_core::catalog::call::Accepted;
use ringwood_core::catalog::call::{Local, NO_QUORUM, Request};
#[doc(inline)]
pub use ringwood_core::catalog::{
    Change, Check, Disk, LogOptions, LogView, MemberState, MemberView, Operation, OperationState,
    Overview, Plan, Refusal, Tolerance, Wait,
};
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::shard::observe::Timings;
use ringwood_core::topology::ReplicaSummary;

use super::queue::Command;
use super::reply::Reply;
use super::{CatalogError, Client};
use crate::security::Principal;
use crate::security::audit::Actor;

/// A node answers a query within this time, even if it has to wait for others that are down.
const QUERY_TIME: Duration = Duration::from_secs(3);
/// The same for a change, which surveys the nodes, commits, and waits until they have applied it.
const CHANGE_TIME: Duration = Duration::from_secs(8);
/// A node takes 2 s to report that the catalog has no quorum.
const OVERVIEW_SILENCE_MAX: Duration = Duration::from_secs(4);

impl Client {
    pub(crate) async fn query<T: Reply>(&self, request: Request) -> Result<T, CatalogError> {
        self.shared().calls.call(request, QUERY_TIME).await
    }

    /// The members, logs and operations. Without a catalog quorum, this returns what one node knows
    /// and sets [`Overview::problem`].
    pub async fn overview(&self) -> Result<Overview, CatalogError> {
        let overview: Overview = self.query(Request::Overview).await?;
        let lacks_quorum = overview.problem.as_deref() == Some(NO_QUORUM);
        if lacks_quorum && self.shared().calls.find_majority().await {
            return self.query(Request::Overview).await;
        }
        Ok(overview)
    }

    /// Like [`overview`](Self::overview), with each [`LogView::size`] that is known.
    pub async fn overview_with_sizes(&self) -> Result<Overview, CatalogError> {
        // The overview comes first, because it turns the client away from a node that is cut off.
        let mut overview = self.overview().await?;
        let sizes = self.log_sizes().await.unwrap_or_default();
        let archived = match overview.archive {
            Some(_) => self.archived_parts().await.unwrap_or_default(),
            None => BTreeMap::new(),
        };
        for log in &mut overview.logs {
            log.archived = archived.get(&log.name).copied();
            log.size = sizes.get(&log.name).copied();
        }
        Ok(overview)
    }

    /// The approximate bytes that each log's untrimmed records take on one replica, by name. A log is
    /// missing if none of its replicas answers.
    pub async fn log_sizes(&self) -> Result<BTreeMap<String, u64>, CatalogError> {
        self.query(Request::Sizes).await
    }

    /// All users if this client is an administrator, and otherwise its own user.
    pub async fn users(&self) -> Result<Vec<UserView>, CatalogError> {
        let users: Vec<UserReply> = self.query(Request::Users).await?;
        Ok(users.into_iter().map(UserView::from).collect())
    }

    /// For a client with a node's rights: a handle whose [changes](Self::apply) are checked against a
    /// user's grants, and recorded under that name. Its other requests keep the node's rights.
    #[must_use]
    pub fn on_behalf_of(&self, principal: &Principal) -> Self {
        let on_behalf_of = match principal {
            Principal::User(name) => Some(name.as_str().into()),
            _ => None,
        };
        Self { on_behalf_of, ..self.clone() }
    }

    /// Waits until this client knows every log and node that existed when the call began. It
    /// otherwise learns of other clients' changes a moment after they commit.
    pub async fn refresh(&self) -> Result<(), CatalogError> {
        self.await_revision(self.query(Request::Revision).await?).await
    }

    /// The free space of a node, if it answers. This needs a node's rights.
    pub(crate) async fn node_disk(&self, node: NodeId) -> Option<Disk> {
        let cluster = self.shared().cluster();
        let address = &cluster.nodes.iter().find(|it| it.id == node)?.address;
        self.shared().calls.call_local(address, Local::Disk).await?
    }

    /// The id of a log, if this client knows of it. A log that is deleted and created again gets a new id.
    #[must_use]
    pub fn log_id(&self, name: &str) -> Option<GroupId> {
        self.group(name)
    }

    /// Creates all of these logs, or none. They can be used at once.
    pub async fn create_logs(
        &self,
        names: impl IntoIterator<Item: Into<String>>,
        options: LogOptions,
    ) -> Result<(), CatalogError> {
        let change = Change::CreateLogs(names.into_iter().map(Into::into).collect(), options);
        self.apply(&change).await.map(drop)
    }

    /// Deletes logs and their records. Appends in flight end as `UnknownLog`, also if the name is
    /// created again.
    pub async fn delete_logs(
        &self,
        names: impl IntoIterator<Item: Into<String>>,
    ) -> Result<(), CatalogError> {
        let change = Change::DeleteLogs(names.into_iter().map(Into::into).collect());
        self.apply(&change).await.map(drop)
    }

    /// Checks a change and describes it, without making it.
    pub async fn plan(&self, change: &Change) -> Result<Plan, CatalogError> {
        let request = Request::Plan(Some(change.clone().with_settings(<_>::default())));
        let is_slow = change.parts().iter().any(|it| matches!(it, Change::SetArchive(..)));
        let time = if is_slow { CHANGE_TIME } else { QUERY_TIME };
        let mut plan: Plan = self.shared().calls.call(request, time).await?;
        if let Change::DeleteLogs(names) = change {
            let sizes = self.log_sizes().await.unwrap_or_default();
            let sized = |name: &String| (name.clone(), sizes.get(name).copied());
            plan.log_sizes = BTreeSet::from_iter(names).into_iter().map(sized).collect();
        }
        Ok(plan)
    }

    /// Checks and commits a change. If it moves replicas, the cluster continues by itself.
    pub async fn apply(&self, change: &Change) -> Result<Accepted, CatalogError> {
        self.submit(change, None).await
    }

    /// Like [`apply`](Self::apply), but refused if the cluster has changed since `plan` was made.
    pub async fn apply_planned(
        &self,
        change: &Change,
        plan: &Plan,
    ) -> Result<Accepted, CatalogError> {
        self.submit(change, Some(plan.version)).await
    }

    async fn submit(
        &self,
        change: &Change,
        if_version: Option<u64>,
    ) -> Result<Accepted, CatalogError> {
        let request = Request::Apply {
            id: 0,
            guard: <_>::default(),
            change: change.clone().with_settings(<_>::default()),
            if_version,
            on_behalf_of: self.on_behalf_of.as_deref().map(String::from),
            kafka_client: self.kafka_client.as_deref().cloned(),
        };
        let accepted: Accepted = self.shared().calls.call(request, CHANGE_TIME).await?;
        // The change has committed, whether or not this client has caught up.
        let _ = self.await_revision(accepted.revision).await;
        Ok(accepted)
    }

    /// The progress of an operation. Waits a fraction of a second for it to end.
    pub async fn operation(&self, id: u64) -> Result<Operation, CatalogError> {
        self.query(Request::Operation(id)).await
    }

    /// Waits, also through outages, until an operation is done or cancelled.
    pub async fn wait_for_operation(&self, id: u64) -> Result<Operation, CatalogError> {
        loop {
            match self.operation(id).await {
                Ok(operation) if operation.state != OperationState::Running => {
                    return Ok(operation);
                }
                Err(error @ (CatalogError::Refused(_) | CatalogError::Closed)) => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }

    /// Succeeds if every log on the node has a live and up-to-date majority without it.
    pub async fn safe_to_stop(&self, node: &str) -> Result<(), CatalogError> {
        self.safe_to_stop_all(&[node.to_owned()]).await
    }

    /// Like [`safe_to_stop`](Self::safe_to_stop), for stopping all of these nodes at once.
    pub async fn safe_to_stop_all(&self, nodes: &[String]) -> Result<(), CatalogError> {
        // A node with a broken link takes the other end for dead, so ask a sound one that stays.
        let Overview { members, .. } = self.overview().await?;
        let stays =
            |it: &&MemberView| it.unfit.is_empty() && it.holds_catalog && !nodes.contains(&it.name);
        if let Some(member) = members.iter().find(stays) {
            self.shared().calls.prefer(&member.address);
        }
        let request = match nodes {
            [node] => Request::SafeToStop(node.clone()),
            _ => Request::SafeToStopAll(nodes.to_vec()),
        };
        self.shared().calls.call(request, CHANGE_TIME).await
    }

    /// Tells all nodes to even out the logs that they lead, including those transferred by hand.
    pub async fn balance_leaders(&self) -> Result<(), CatalogError> {
        self.query(Request::BalanceLeaders).await
    }
}

#[doc(hidden)]
impl Client {
    /// Like [`overview_with_sizes`](Self::overview_with_sizes), for a report that can do without it. `None` after an
    /// error, or if the nodes stay silent.
    pub async fn try_overview(&self) -> Option<Overview> {
        let overview = self.unless_silent(OVERVIEW_SILENCE_MAX, self.overview_with_sizes());
        overview.await.ok()?.ok()
    }

    /// The logs that have had an object in the archive, by name.
    pub async fn archived_parts(&self) -> Result<BTreeMap<String, ArchivedPart>, CatalogError> {
        self.query(Request::ArchivedParts).await
    }

    /// Names the Kafka client that asks for this handle's changes.
    #[must_use]
    pub fn for_kafka_client(mut self, actor: &Actor) -> Self {
        self.kafka_client = actor.user.clone().map(|it| (it, actor.from.clone()).into());
        self
    }

    /// All of them for an administrator, and otherwise those that name no other user.
    pub async fn acls_and_quotas(&self) -> Result<(Vec<Acl>, Vec<QuotaRule>), CatalogError> {
        self.query(Request::AclsAndQuotas).await
    }

    pub async fn await_revision(&self, revision: u64) -> Result<(), CatalogError> {
        let mut known = self.shared().revision.subscribe();
        self.shared().command(Command::Refresh { revision });
        let reached = async { drop(known.wait_for(|it| *it >= revision).await) };
        let calls = &self.shared().calls;
        calls
            .progress
            .watch_shared(calls.timeout, reached)
            .await
            .map_err(|_| CatalogError::Unreachable("timed out".into()))
    }

    /// The catalog, with every change that was acknowledged before this call. It needs `admin`.
    pub async fn catalog(&self) -> Result<Catalog, CatalogError> {
        let revision = self.query(Request::Revision).await?;
        self.await_revision(revision).await?;
        let catalog: Catalog = self.query(Request::Local(Local::Snapshot)).await?;
        if catalog.topology().revision < revision {
            let cause = "the node that answered has an outdated catalog";
            return Err(CatalogError::Unavailable(cause.into()));
        }
        self.await_revision(catalog.topology().revision).await?;
        Ok(catalog)
    }

    /// Why this right is not confirmed.
    pub async fn denial(&self, right: Right, on: Resource, name: &str) -> Option<CatalogError> {
        let request = Request::CheckRight(right, on, name.into());
        let error = self.query::<()>(request).await.err();
        error.filter(|it| !matches!(it, CatalogError::Refused(it) if it.check != Check::Denied))
    }

    /// A plan with only the failures that the cluster tolerates now.
    pub async fn empty_plan(&self) -> Result<Plan, CatalogError> {
        self.query(Request::Plan(None)).await
    }

    /// The replicas and the disk of a node, if it answers. This needs a node's rights.
    pub async fn node_storage(&self, node: NodeId) -> Option<(Vec<ReplicaSummary>, Option<Disk>)> {
        let (calls, cluster) = (&self.shared().calls, self.shared().cluster());
        let address = &cluster.nodes.iter().find(|it| it.id == node)?.address;
        let replicas = calls.call_local(address, Local::Replicas).await?;
        Some((replicas, calls.call_local(address, Local::Disk).await?))
    }

    /// Where the time of appends has gone, for each node that answers.
    pub async fn timings(&self) -> BTreeMap<NodeId, Timings> {
        let (calls, cluster) = (&self.shared().calls, self.shared().cluster());
        let asks = cluster.nodes.iter().map(async |node| {
            Some((node.id, calls.call_local(&node.address, Local::Timings).await?))
        });
        join_all(asks).await.into_iter().flatten().collect()
    }

    /// Passes a request to a node's Kafka listener. This needs an administrator's or a node's rights.
    pub async fn call_listener(
        &self,
        node: NodeId,
        request: serde_json::Value,
    ) -> Result<serde_json::Value, CatalogError> {
        self.poll_listener(node, request, Duration::ZERO).await
    }

    /// The same for a request that the listener may hold for as long as `wait`.
    pub async fn poll_listener(
        &self,
        node: NodeId,
        request: serde_json::Value,
        wait: Duration,
    ) -> Result<serde_json::Value, CatalogError> {
        let (calls, cluster) = (&self.shared().calls, self.shared().cluster());
        let found = cluster.nodes.iter().find(|it| it.id == node);
        let found = found.ok_or_else(|| CatalogError::Unreachable("unknown node".into()))?;
        calls.call_listener((node, &found.address), request, wait).await
    }
}
