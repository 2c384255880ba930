//! Answers the requests in `Call` frames.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::catalog::access::{Need, Principal, Resource, Right};
use ringwood_core::catalog::call::{Accepted, CallError, Local, Request};
use ringwood_core::catalog::{
    Action, Change, Check, Operation, OperationState, Outcome, Overview, Plan, Refusal,
};
use ringwood_core::frame::v2::{CALL_REPLY_SIZE_MAX, Call, CallReply, Message};
use ringwood_core::lease::{Answer, Command, LeaseInfo, Until};
use ringwood_core::topology::CATALOG;
use serde::Serialize;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::survey::PARALLEL_COUNT_MAX;
use super::{Control, TIMEOUT};
use crate::gossip::MemberState;
use crate::node::shards::Caller;

/// How long a request for an operation's progress waits for its end.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);
/// How often a change is planned again because another one came first.
const REPLAN_COUNT_MAX: usize = 16;

fn encode(answer: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&Ok::<_, ()>(answer)).expect("plain data")
}

impl Control {
    pub(super) async fn answer(self: Rc<Self>, caller: Caller, sender: Principal, call: Call) {
        let result = match serde_json::from_slice(&call.body) {
            Ok(request) => self.dispatch(sender, request).await,
            Err(error) => {
                let reason = format!(
                    "the node does not understand the request: {:.200}",
                    error.to_string()
                );
                Err(Refusal::new(Check::Invalid, reason, "upgrade the node").into())
            }
        };
        let body = result
            .unwrap_or_else(|error| serde_json::to_vec(&Err::<(), _>(error)).expect("plain data"));
        let mut parts = body.chunks(CALL_REPLY_SIZE_MAX);
        while let Some(part) = parts.next() {
            let reply = CallReply {
                request: call.request,
                body: part.to_vec(),
                is_last: (parts.len() == 0).into(),
            };
            self.setup.shards.reply(caller, Message::CallReply(reply));
        }
    }

    async fn dispatch(
        self: &Rc<Self>,
        sender: Principal,
        request: Request,
    ) -> Result<Vec<u8>, CallError> {
        let policy = Arc::clone(self.catalog().policy());
        let principal = policy.authorise(sender, &request)?;
        Ok(match request {
            Request::Overview => {
                let mut overview = self.overview().await;
                policy.redact(&principal, &mut overview);
                encode(&overview)
            }
            Request::Users => {
                self.catch_up().await?;
                encode(&self.catalog().policy().users_seen_by(&principal))
            }
            Request::Revision => {
                self.catch_up().await?;
                encode(&self.revision())
            }
            Request::Plan(None) => {
                let health = self.health(None).await;
                encode(&self.catalog().empty_plan(&health))
            }
            Request::Plan(Some(change)) => {
                if change != Change::Upgrade {
                    self.catch_up().await?;
                }
                encode(&self.plan(&change).await?.0)
            }
            Request::Apply {
                id,
                change,
                if_version,
                ..
            } => {
                let accepted = match change {
                    Change::Upgrade => self.upgrade().await?,
                    change => self.change(&principal, id, &change, if_version).await?,
                };
                self.propagate().await;
                encode(&accepted)
            }
            Request::Operation(id) => {
                let operation = self.operation(id).await?;
                policy.check_operation(&principal, &operation)?;
                encode(&operation)
            }
            Request::SafeToStop(name) => {
                // Without a catalog quorum, no replica is added or removed.
                let _ = self.catch_up().await;
                encode(&self.check_stop(&name).await?)
            }
            Request::BalanceLeaders => {
                self.ask_all::<()>(self.all_nodes(), Local::BalanceLeaders)
                    .await;
                encode(&())
            }
            Request::Lease { id, command } => encode(&self.lease(id, command).await?),
            Request::Leases => {
                self.started().await?;
                self.catch_up().await?;
                let mut leases = self.catalog().leases().list();
                leases.retain(|it| {
                    policy.allows(&principal, Need::On(Right::Read, Resource::Lease, &it.name))
                });
                encode(&leases)
            }
            Request::WatchLease {
                name,
                offset,
                until,
            } => encode(&self.watch_lease(&name, offset, until).await?),
            Request::Local(request) => self.dispatch_local(request).await?,
        })
    }

    async fn dispatch_local(self: &Rc<Self>, request: Local) -> Result<Vec<u8>, CallError> {
        match request {
            Local::Replicas => {
                let mut replicas = self.setup.shards.summaries().await;
                replicas.sort_unstable_by_key(|replica| replica.group);
                return Ok(encode(&replicas));
            }
            Local::Elections => return Ok(encode(&self.setup.shards.elections().await)),
            Local::Snapshot => {
                self.started().await?;
                return Ok(encode(&*self.catalog()));
            }
            Local::Compare { revision, address } => {
                let control = Rc::clone(self);
                spawn_local(async move { control.pull_if_behind(revision, &address).await });
                return Ok(encode(
                    &self
                        .published()
                        .logs
                        .contains_key(&CATALOG)
                        .then(|| self.revision()),
                ));
            }
            Local::AwaitRevision(revision) => {
                self.within(self.until(|| self.applied_revision() >= revision))
                    .await?
            }
            Local::EnableCatalog => {
                self.follower.borrow_mut().enable();
                self.notify();
                self.within(self.until(|| self.published().logs.contains_key(&CATALOG)))
                    .await?;
            }
            Local::BalanceLeaders => self.setup.shards.rebalance(),
        }
        Ok(encode(&()))
    }

    async fn overview(&self) -> Overview {
        let is_current = self.catch_up().await.is_ok() && self.publish_error.borrow().is_none();
        let catalog = self.catalog();
        let mut overview =
            catalog.overview(&self.setup.addresses.apply(&catalog), &self.gossip_states());
        if !is_current && let CallError::Unavailable(problem) = self.unavailable() {
            overview.problem = Some(problem);
        }
        overview
    }

    async fn plan(&self, change: &Change) -> Result<(Plan, Option<Action>), Refusal> {
        let health = self.health(Some(change)).await;
        self.catalog().plan(change, &health)
    }

    pub(super) async fn change(
        &self,
        author: &Principal,
        id: u64,
        change: &Change,
        if_version: Option<u64>,
    ) -> Result<Accepted, CallError> {
        self.catch_up().await?;
        let health = self.health(Some(change)).await;
        let _planning = self.within(self.planning.lock()).await?;
        let mut plan = Plan::default();
        for _ in 0..REPLAN_COUNT_MAX {
            if let Some(outcome) = self.catalog().result_of(id) {
                let operation = if let Outcome::Operation(id) = outcome {
                    Some(*id)
                } else {
                    None
                };
                return Ok(Accepted::new(plan, operation, self.revision()));
            }
            let action;
            (plan, action) = self.catalog().plan(change, &health)?;
            let Some(action) = action.filter(|_| if_version.is_none_or(|it| it == plan.version))
            else {
                break;
            };
            match self.propose_as(author.author(), id, action).await {
                Ok(Outcome::Operation(id)) => {
                    return Ok(Accepted::new(plan, Some(id), self.revision()));
                }
                Ok(_) => return Ok(Accepted::new(plan, None, self.revision())),
                Err(CallError::Refused(refusal)) if refusal.check == Check::Outdated => {}
                Err(error) => return Err(error),
            }
        }
        Err(Refusal::outdated().into())
    }

    async fn upgrade(&self) -> Result<Accepted, CallError> {
        let (plan, _) = self.plan(&Change::Upgrade).await?;
        self.ask_all::<()>(self.all_nodes(), Local::EnableCatalog)
            .await;
        self.catch_up()
            .await
            .and(self.started().await)
            .map_err(|_| CallError::Unknown)?;
        Ok(Accepted::new(plan, None, self.revision()))
    }

    /// Waits briefly until the live nodes use this node's revision, so that the caller's next command
    /// sees the change whichever node it reaches.
    async fn propagate(&self) {
        let (mut nodes, states) = (self.all_nodes(), self.gossip_states());
        nodes.retain(|node| {
            states
                .get(node)
                .is_none_or(|state| *state == MemberState::Alive)
        });
        if nodes.len() > PARALLEL_COUNT_MAX {
            nodes = vec![self.me()];
        }
        self.ask_all::<()>(nodes, Local::AwaitRevision(self.revision()))
            .await;
    }

    async fn operation(&self, id: u64) -> Result<Operation, CallError> {
        self.started().await?;
        self.catch_up().await?;
        let _ = timeout(
            PROGRESS_INTERVAL,
            self.until(|| self.catalog().running().is_none_or(|it| it.id != id)),
        )
        .await;
        let unknown = || {
            Refusal::new(
                Check::NotFound,
                format!("there is no operation {id}"),
                "see 'ringwood op list'",
            )
        };
        let mut operation = self.catalog().operation(id).cloned().ok_or_else(unknown)?;
        if operation.state != OperationState::Running {
            self.propagate().await;
            return Ok(operation);
        }
        let copies = self.catalog().copies();
        for (node, answer) in self.replicas(copies.keys().copied().collect()).await {
            match answer {
                Ok((_, replicas)) => {
                    let copied: u64 = replicas
                        .iter()
                        .filter(|it| copies[&node].contains(&it.group))
                        .map(|it| it.size)
                        .sum();
                    operation.bytes_done = operation.bytes_total.min(operation.bytes_done + copied);
                }
                Err(_) => operation
                    .waiting_for
                    .push(self.catalog().topology().name_of(node).to_owned()),
            }
        }
        Ok(operation)
    }

    async fn lease(&self, id: u64, command: Command) -> Result<(Answer, u64), CallError> {
        self.started().await?;
        if matches!(command, Command::Expire(_)) {
            return Err(Refusal::new(
                Check::Invalid,
                "only the cluster expires leases",
                "release the lease instead",
            )
            .into());
        }
        match self.propose(id, Action::Lease(command)).await? {
            Outcome::Lease(answer) => Ok((answer, self.catalog().offset())),
            _ => Err(CallError::Unknown),
        }
    }

    async fn watch_lease(
        &self,
        name: &str,
        offset: u64,
        until: Until,
    ) -> Result<(Option<LeaseInfo>, u64), CallError> {
        self.started().await?;
        // A node that is cut off must not keep a watcher waiting.
        if offset == 0 || offset > self.catalog().offset() || !self.is_following.get() {
            self.catch_up().await?;
        }
        let mut handovers = self.handovers.subscribe();
        let _ = timeout(
            TIMEOUT,
            handovers.wait_for(|_| self.catalog().leases().has_reached(name, until)),
        )
        .await;
        Ok((self.catalog().leases().get(name), self.catalog().offset()))
    }
}
