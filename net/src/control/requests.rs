//! Answers the requests in `Call` frames.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::catalog::access::{Need, Principal, Resource, Right, UserReply};
use ringwood_core::catalog::call::{CallError, Local, Request};
use ringwood_core::catalog::{Change, Check, Operation, OperationState, Overview, Refusal};
use ringwood_core::frame::extension::{CALL_REPLY_SIZE_MAX, Call, CallReply, Message};
use ringwood_core::frame::version;
use ringwood_core::lease::{LeaseInfo, Until};
use ringwood_core::topology::{CATALOG, Level};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::lineage::source_of;
use super::survey::PARALLEL_COUNT_MAX;
use super::writes::Author;
use super::{Control, TIMEOUT};
use crate::event_loop::{Caller, Command};
use crate::security::audit::{Actor, Kind};
use crate::threading::lock;
use crate::{archive, clock};

/// How long a request for an operation's progress waits for its end.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

fn encode(answer: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&Ok::<_, ()>(answer)).expect("plain data")
}

impl Control {
    pub(super) async fn answer(self: Rc<Self>, caller: Caller, sender: Principal, call: Call) {
        let mut json = Bytes::from(call.body);
        let data = json.split_off(json.iter().position(|it| *it == 0).unwrap_or(json.len()));
        let result = match serde_json::from_slice(&json) {
            Ok(request) => self.dispatch(caller, sender, request, data).await,
            Err(error) => {
                let reason =
                    format!("the node does not understand the request: {:.200}", error.to_string());
                Err(Refusal::new(
                    Check::Invalid,
                    reason,
                    "upgrade the older of the client and the node",
                )
                .into())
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
        caller: Caller,
        sender: Principal,
        request: Request,
        data: Bytes,
    ) -> Result<Vec<u8>, CallError> {
        // An older program drops the fields of the catalog that it does not know. It would back up wider rights, or write
        // a directory that no release opens.
        let copies_catalog = matches!(
            request,
            Request::Local(Local::Snapshot)
                | Request::Apply { change: Change::Register { .. }, .. }
        );
        if copies_catalog && caller.version < version::CURRENT {
            let reason = "this program runs an older release than the cluster";
            return Err(Refusal::new(
                Check::NotUpgraded,
                reason,
                "install 0.1.7 or later on this host",
            )
            .into());
        }
        let mut actor = Actor::native(Some(&sender), caller.address);
        if let Request::Apply { kafka_client: Some(client), .. } = &request
            && self.catalog().policy().allows(&sender, Need::Node)
        {
            actor = actor.relayed(client);
        }
        // The overview explains a missing quorum.
        if matches!(sender, Principal::User(_)) && request != Request::Overview {
            self.within(self.setup.security.await_policy()).await?;
            let freshness = self.setup.security.freshness();
            self.within(freshness.until(|it| !it.is_behind())).await?;
        }
        let result = self.execute(&actor, caller, sender, request, data).await;
        if let Err(CallError::Refused(refusal)) = &result
            && refusal.check == Check::Denied
        {
            self.setup.security.audit(Kind::Denial, &actor, &refusal.reason);
        }
        result
    }

    async fn execute(
        self: &Rc<Self>,
        actor: &Actor,
        caller: Caller,
        sender: Principal,
        mut request: Request,
        data: Bytes,
    ) -> Result<Vec<u8>, CallError> {
        let policy = Arc::clone(self.catalog().policy());
        let check_certificate = || match caller.certificate {
            Some(id) if self.catalog().policy().is_revoked(id) => Err(Refusal::new(
                Check::Denied,
                format!("certificate {id} was revoked"),
                "replace it",
            )),
            _ => Ok(()),
        };
        check_certificate()?;
        let principal = policy.authorise(sender.clone(), &request)?;
        // A request can wait, and this node may learn of a revocation meanwhile.
        let again = (sender != Principal::Anonymous).then(|| request.clone());
        let authorise = || match &again {
            Some(it) => self
                .catalog()
                .policy()
                .authorise(sender.clone(), it)
                .and_then(|_| check_certificate()),
            None => Ok(()),
        };
        let is_write = request.as_write().is_some();
        let answer = match request {
            Request::Overview => {
                let (mut overview, healing) = tokio::join!(self.overview(), self.healing());
                overview.healing = healing;
                self.catalog().policy().redact(&principal, &mut overview);
                encode(&overview)
            }
            Request::Sizes => {
                let sizes = self.log_sizes().await.into_iter();
                encode(&BTreeMap::from_iter(sizes.map(|(name, it)| (name, it.bytes))))
            }
            Request::ArchivedParts => {
                let sizes = self.log_sizes().await.into_iter();
                encode(&BTreeMap::from_iter(
                    sizes.filter_map(|(name, it)| Some((name, it.archived?))),
                ))
            }
            Request::Users => {
                self.catch_up().await?;
                let users = self.catalog().policy().users_seen_by(&principal);
                encode(&Vec::from_iter(users.into_iter().map(UserReply::from)))
            }
            Request::AclsAndQuotas => {
                self.catch_up().await?;
                encode(&self.catalog().policy().rules_seen_by(&principal))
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
                self.writable().await?;
                self.catch_up().await?;
                Box::pin(self.check_archive(&change, true)).await?;
                encode(&self.plan(&change).await?)
            }
            Request::CheckRight(..) => encode(&()),
            Request::Stamp => encode(&self.catalog().stamp(clock::now())),
            Request::Apply { id, guard, change, if_version, .. } => {
                let author =
                    Author { name: principal.author(), actor: Some(actor), authorise: &authorise };
                let before = self.revision();
                let mut accepted = self.change(&author, id, guard, &change, if_version).await?;
                let changes_limits =
                    matches!(change, Change::AlterLogs(..) | Change::AlterTopic(..))
                        && self.catalog().topology().restriction_revision > before;
                if change.is_about_access() || changes_limits {
                    accepted.unconfirmed = self.confirm_access().await;
                } else {
                    self.propagate().await;
                }
                encode(&accepted)
            }
            Request::Operation(id) => {
                let operation = self.operation(id).await?;
                policy.check_operation(&principal, &operation)?;
                encode(&operation)
            }
            Request::SafeToStop(name) => encode(&self.check_stop(&[name]).await?),
            Request::SafeToStopAll(names) => encode(&self.check_stop(&names).await?),
            Request::BalanceLeaders => {
                self.ask_all::<()>(self.all_nodes(), Local::BalanceLeaders).await;
                encode(&())
            }
            Request::Lease { id, guard, command } => {
                let author = Author { name: None, actor: None, authorise: &authorise };
                encode(&self.lease(&author, id, guard, &command).await?)
            }
            Request::Leases => encode(&self.leases(&principal, "").await?),
            Request::LeasesWithPrefix(prefix) => encode(&self.leases(&principal, &prefix).await?),
            Request::WatchLease { name, offset, until } => {
                encode(&self.watch_lease(&name, offset, until).await?)
            }
            Request::Local(request) => self.dispatch_local(caller, request, data).await?,
        };
        if !is_write {
            authorise()?;
        }
        Ok(answer)
    }

    async fn dispatch_local(
        self: &Rc<Self>,
        caller: Caller,
        request: Local,
        data: Bytes,
    ) -> Result<Vec<u8>, CallError> {
        match request {
            Local::Replicas => {
                let mut replicas = self.setup.shards.summaries().await;
                replicas.sort_unstable_by_key(|replica| replica.group);
                return Ok(encode(&replicas));
            }
            Local::Disk => return Ok(encode(&self.own_disk())),
            Local::Vitals => return Ok(encode(&(self.own_disk(), self.setup.security.expiries()))),
            Local::Sizes => return Ok(encode(&self.own_sizes().await)),
            Local::Obstacles => return Ok(encode(&self.own_obstacles().await)),
            Local::Elections => return Ok(encode(&self.setup.shards.elections().await)),
            Local::Timings => return Ok(encode(&self.setup.shards.timings().await)),
            Local::Snapshot => {
                self.started().await?;
                return Ok(encode(&*self.catalog()));
            }
            Local::Compare { revision, address, lineage, sender } => {
                if let Some(sender) = sender
                    && self.catalog().has_removed(sender.id, revision)
                {
                    self.on_removed_caller(&sender.name, caller.address);
                }
                let is_outsider = lineage.as_ref().is_some_and(|it| self.is_known_outsider(it));
                if let Some(lineage) = lineage {
                    let control = Rc::clone(self);
                    let source = source_of(caller.address);
                    spawn_local(async move { control.on_lineage(*lineage, source).await });
                }
                if !is_outsider {
                    let control = Rc::clone(self);
                    spawn_local(async move { control.pull_if_behind(revision, &address).await });
                }
                return Ok(encode(&Some(self.revision())));
            }
            Local::AwaitRevision(revision) => self.await_applied(revision).await?,
            // A node has its catalog from its start.
            Local::EnableCatalog => {}
            Local::MarkLevel(level) => return Ok(encode(&self.mark_level(level).await?)),
            Local::Lineage => return Ok(encode(&self.own_lineage())),
            Local::Refuses(lineage) => {
                return Ok(encode(&self.objection_to(&lineage, source_of(caller.address)).await));
            }
            Local::SelfCheck => return Ok(encode(&self.setup.security.findings())),
            Local::Outsiders => return Ok(encode(&self.outsider_warnings())),
            Local::LatestLevel => return Ok(encode(&Level::LATEST)),
            Local::BalanceLeaders => self.setup.shards.rebalance(),
            Local::ProbeArchive(location, id) => {
                return Ok(encode(&archive::probe(&location, id, self.me()).await.err()));
            }
            Local::FindObject(location, path, size) => {
                return Ok(encode(&self.archive.find(location, path, size).await));
            }
            Local::Healing => return Ok(encode(&*lock(&self.shared.healing))),
            Local::RunAge => return Ok(encode(&self.archive.run_age())),
            Local::Clock => return Ok(encode(&clock::date_millis())),
            Local::Import(request) => {
                let (reply, answer) = oneshot::channel();
                let command = Command::Import(request, data.slice(data.len().min(1)..), reply);
                let shard = self.published().logs.get(&request.group).map(|it| it.shard);
                self.setup.shards.command(shard.unwrap_or_default(), command);
                return Ok(encode(&answer.await.map_err(|_| CallError::Unknown)?));
            }
            Local::Listener(request) => {
                let (reply, answer) = oneshot::channel();
                let listener = lock(&self.shared.listener).clone();
                let sent = listener.and_then(|it| it.send((request, reply)).ok());
                sent.ok_or_else(|| CallError::Unavailable("the node has no listener".into()))?;
                return Ok(encode(&answer.await.map_err(|_| CallError::Unknown)?));
            }
        }
        Ok(encode(&()))
    }

    async fn overview(&self) -> Overview {
        let (caught_up, vitals) = tokio::join!(self.catch_up(), self.recent_vitals());
        let catalog = self.catalog();
        let mut overview =
            catalog.overview(&self.setup.addresses.apply(&catalog), &self.gossip_states());
        overview.problem = match caught_up.err() {
            Some(CallError::Unavailable(problem)) => Some(problem),
            _ => self.own_problem(),
        };
        // These times decide what a client trims and prunes.
        let log = catalog.topology().logs.get(&CATALOG);
        let dates = log.and_then(|it| self.setup.security.clocks().log_bounds(&it.voters));
        overview.time = dates.map(|it| it.latest() / 1000);
        overview.earliest_time = dates.map(|it| it.earliest() / 1000);
        overview.warnings = self.known_warnings();
        let mut health = self.known_health();
        // Only a node in the majority can tell that the fault is the other's.
        let is_down = |it: &_| overview.problem.is_none() && !vitals.contains_key(it);
        health.down = health.suspect.iter().copied().filter(is_down).collect();
        for member in &mut overview.members {
            member.unfit = catalog.unfitness(member.id, &health);
            (member.disk, member.certificates) =
                vitals.get(&member.id).copied().unwrap_or_default();
        }
        overview
    }

    /// Waits briefly until the live nodes use this node's revision, so that the caller's next command
    /// sees the change whichever node it reaches.
    pub(super) async fn propagate(&self) {
        let (mut nodes, _) = self.alive_and_suspect();
        if nodes.len() > PARALLEL_COUNT_MAX {
            nodes = vec![self.me()];
        }
        self.ask_all::<()>(nodes, Local::AwaitRevision(self.revision())).await;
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
        self.add_progress(&mut operation).await;
        Ok(operation)
    }

    /// The leases with this prefix that the principal may see.
    async fn leases(
        &self,
        principal: &Principal,
        prefix: &str,
    ) -> Result<Vec<LeaseInfo>, CallError> {
        self.started().await?;
        self.catch_up().await?;
        let catalog = self.catalog();
        let is_visible = |it: &LeaseInfo| {
            let need = Need::On(Right::Read, Resource::Lease, &it.name);
            catalog.policy().allows(principal, need)
        };
        let leases = catalog.leases().with_prefix(prefix);
        Ok(leases.filter(is_visible).collect())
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
