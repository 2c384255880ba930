//! Asks other nodes directly. Safety checks rest on these answers, not on gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ringwood_core::catalog::call::{CallError, Local, Request};
use ringwood_core::catalog::{Change, Disk, Expiries, Health, Obstacle, Operation};
use ringwood_core::id::{ClusterId, GroupId, Index, NodeId};
use ringwood_core::topology::{KAFKA_GROUPS_LOG, ReplicaSummary, are_foreign, topic_of};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Control, RETRY_PAUSE, TIMEOUT};
use crate::client::channel::{Channel, ForeignNode};
use crate::client::progress::Links;
use crate::client::reply::{AnyReply, Decoder, Reply};
use crate::event_loop::Elections;
use crate::security::Tls;
use crate::threading::lock;

/// Nodes that are asked at a time.
pub(super) const PARALLEL_COUNT_MAX: usize = 128;

/// How long a frozen node delays a request that can do without its answer, on a local network.
const SHORT_WAIT: Duration = Duration::from_millis(300);

/// A store may take 30 s to answer the node that is asked.
const STORE_TIMEOUT: Duration = Duration::from_secs(35);

/// Before a node objects, it reads the catalog and calls another node.
const OBJECTION_TIMEOUT: Duration = TIMEOUT.saturating_mul(4);

/// For each node, the address that worked and its answer.
type Answers<T> = BTreeMap<NodeId, io::Result<(String, T)>>;

type Obstacles = BTreeMap<NodeId, Vec<Obstacle>>;

/// A node to ask, and where.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) node: NodeId,
    pub(super) addresses: Vec<String>,
}

/// Tries all addresses at once. Only an answer from the expected node counts.
pub(super) async fn ask(
    (cluster, identity): (ClusterId, u64),
    tls: Option<Tls>,
    node: NodeId,
    addresses: Vec<String>,
    request: Local,
    decode: Decoder,
    links: Links,
) -> io::Result<(String, AnyReply)> {
    let (progress, began) = (links.progress.part(), Instant::now());
    let limit = match request {
        Local::FindObject(..) | Local::ProbeArchive(..) => STORE_TIMEOUT,
        Local::Refuses(_) => OBJECTION_TIMEOUT,
        _ => TIMEOUT,
    };
    // A lineage can stop a node, and a former member's place may have gone to a founder of another cluster.
    let needs_identity =
        matches!(request, Local::Compare { lineage: Some(_), .. } | Local::Refuses(_));
    let is_foreign = |theirs| are_foreign(identity, theirs) || needs_identity && theirs != identity;
    let open = |address: String| {
        let (tls, progress) = (tls.clone(), progress.clone());
        async move { (Channel::open(&address, cluster, tls, progress).await, address) }
    };
    let mut attempts: JoinSet<_> = addresses.into_iter().map(open).collect();
    let ask = async {
        let mut failure = io::Error::other("another node answers there");
        while let Some(attempt) = progress.watch(TIMEOUT, attempts.join_next()).await? {
            match attempt? {
                (Ok(channel), _) if is_foreign(channel.identity) => {
                    failure = io::Error::other(ForeignNode);
                }
                (Err(_), _) if failure.get_ref().is_some_and(|it| it.is::<ForeignNode>()) => {}
                (Ok(channel), address) if channel.node == node => {
                    lock(&links.dial_times).insert(node, began.elapsed());
                    let answer = channel.call_any(&Request::Local(request), decode).await?;
                    let answer = answer.map_err(|_| io::ErrorKind::TimedOut);
                    return Ok((address, answer?));
                }
                (Ok(_), _) => {}
                (Err(error), _) => failure = error,
            }
        }
        Err(failure)
    };
    let answer = progress.watch(limit, ask).await.flatten();
    if answer.is_err() {
        lock(&links.dial_times).remove(&node);
    }
    answer
}

/// Whether a node of another cluster with the same id has answered.
pub(super) fn is_foreign<T>(answer: &io::Result<T>) -> bool {
    let cause = answer.as_ref().err().and_then(io::Error::get_ref);
    cause.is_some_and(|it| it.is::<ForeignNode>())
}

impl Control {
    fn cluster(&self) -> (ClusterId, u64) {
        (self.setup.identity.cluster, self.catalog().topology().identity)
    }

    /// Waits for answers that a request can do without.
    pub(super) async fn wait_briefly(&self, answers: impl Future) {
        let _ = self.links.wait(SHORT_WAIT, answers).await;
    }

    pub(super) fn all_nodes(&self) -> Vec<NodeId> {
        self.catalog().topology().nodes.keys().copied().collect()
    }

    pub(super) async fn ask_all<T: Reply>(&self, nodes: Vec<NodeId>, request: Local) -> Answers<T> {
        let mut answers = BTreeMap::new();
        let keep = |node, answer| drop(answers.insert(node, answer));
        self.ask_each(nodes, request, keep).await;
        answers
    }

    /// Passes on each answer as it arrives. The future does not borrow `self`.
    pub(super) fn ask_each<T, F>(
        &self,
        nodes: Vec<NodeId>,
        request: Local,
        on_answer: F,
    ) -> impl Future<Output = ()> + use<T, F>
    where
        T: Reply,
        F: FnMut(NodeId, io::Result<(String, T)>),
    {
        self.ask_at(self.locate(nodes), request, on_answer)
    }

    /// The same at given addresses.
    pub(super) fn ask_at<T, F>(
        &self,
        targets: Vec<Target>,
        request: Local,
        mut on_answer: F,
    ) -> impl Future<Output = ()> + use<T, F>
    where
        T: Reply,
        F: FnMut(NodeId, io::Result<(String, T)>),
    {
        let mut unsent = self.questions(targets, &request, T::decode).into_iter();
        async move {
            let mut asking: JoinSet<_> = unsent.by_ref().take(PARALLEL_COUNT_MAX).collect();
            while let Some(Ok((node, answer))) = asking.join_next().await {
                on_answer(node, answer.map(|(address, reply)| (address, reply.take())));
                if let Some(next) = unsent.next() {
                    asking.spawn(next);
                }
            }
        }
    }

    /// Asks at each address of these nodes, because a node and its copy can both answer. Returns the successes.
    pub(super) async fn ask_every_address<T: Reply>(
        &self,
        nodes: BTreeSet<NodeId>,
        request: Local,
    ) -> Vec<(NodeId, T)> {
        let gossiped = self.gossiped_addresses();
        let mut asking = JoinSet::new();
        for node in nodes {
            for address in self.addresses_of(node, &gossiped) {
                let answer = ask(
                    self.cluster(),
                    self.setup.security.dialling().cloned(),
                    node,
                    vec![address],
                    request.clone(),
                    T::decode,
                    self.links.clone(),
                );
                asking.spawn(async move { (node, answer.await) });
            }
        }
        let answers = asking.join_all().await.into_iter();
        answers.filter_map(|(node, answer)| Some((node, answer.ok()?.1.take()))).collect()
    }

    fn gossiped_addresses(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.setup.shards.members().iter().map(|it| (it.id, it.address)).collect()
    }

    fn addresses_of(&self, node: NodeId, gossiped: &BTreeMap<NodeId, SocketAddr>) -> Vec<String> {
        if node == self.me() {
            return vec![self.own_address()];
        }
        let mut addresses = Vec::from_iter(self.setup.addresses.of(&self.catalog(), node));
        addresses.extend(gossiped.get(&node).map(ToString::to_string));
        addresses.dedup();
        addresses
    }

    pub(super) fn locate(&self, nodes: Vec<NodeId>) -> Vec<Target> {
        let gossiped = self.gossiped_addresses();
        let locate = |node| Target { node, addresses: self.addresses_of(node, &gossiped) };
        nodes.into_iter().map(locate).collect()
    }

    /// For each node, a future that asks it.
    fn questions(
        &self,
        targets: Vec<Target>,
        request: &Local,
        decode: Decoder,
    ) -> Vec<impl Future<Output = (NodeId, io::Result<(String, AnyReply)>)> + use<>> {
        let is_member = |node: &NodeId| self.catalog().topology().nodes.contains_key(node);
        lock(&self.links.dial_times).retain(|node, _| is_member(node));
        let mut unsent = Vec::new();
        for Target { node, addresses } in targets {
            let answer = ask(
                self.cluster(),
                self.setup.security.dialling().cloned(),
                node,
                addresses,
                request.clone(),
                decode,
                self.links.clone(),
            );
            unsent.push(async move { (node, answer.await) });
        }
        unsent
    }

    pub(super) async fn replicas(&self, nodes: Vec<NodeId>) -> Answers<Vec<ReplicaSummary>> {
        self.ask_all(nodes, Local::Replicas).await
    }

    /// Asks the nodes for their replicas and their obstacles.
    async fn survey(&self, nodes: Vec<NodeId>) -> (Answers<Vec<ReplicaSummary>>, Obstacles) {
        let obstacles = self.ask_all(nodes.clone(), Local::Obstacles);
        let (replicas, obstacles) = tokio::join!(self.replicas(nodes), obstacles);
        (replicas, successes(obstacles).collect())
    }

    pub(super) async fn elections(&self, nodes: Vec<NodeId>) -> Elections {
        successes(self.ask_all(nodes, Local::Elections).await).collect()
    }

    /// Adds the copies in progress to a running operation, and what it waits for.
    pub(super) async fn add_progress(&self, operation: &mut Operation) {
        let (copies, nodes) = (self.catalog().copies(), self.catalog().moving_holders());
        let (answers, obstacles) = self.survey(Vec::from_iter(nodes.clone())).await;
        let catalog = self.catalog();
        for (node, groups) in copies {
            match answers.get(&node) {
                Some(Ok((_, replicas))) => {
                    let copies = replicas.iter().filter(|it| groups.contains(&it.group));
                    let done = operation.bytes_done + copies.map(|it| it.size).sum::<u64>();
                    operation.bytes_done = operation.bytes_total.min(done);
                }
                _ => operation.waiting_for.push(catalog.topology().name_of(node).to_owned()),
            }
        }
        // Moves that began meanwhile may involve nodes that were not asked.
        if catalog.moving_holders().is_subset(&nodes) {
            operation.waits = catalog.waits(&health_of(&answers, obstacles));
        }
    }

    /// The logs with lost blocks on the nodes that take part in a move.
    pub(super) async fn uncopyable(&self) -> BTreeSet<GroupId> {
        let nodes = Vec::from_iter(self.catalog().moving_holders());
        let mut health = Health::default();
        let observe = |node, answer: io::Result<(_, Vec<ReplicaSummary>)>| {
            health.observe_faults(node, &answer.unwrap_or_default().1);
        };
        self.wait_briefly(self.ask_each(nodes, Local::Replicas, observe)).await;
        health.uncopyable
    }

    /// The free space, if a plan for this change uses it.
    async fn disks_for(&self, change: Option<&Change>) -> BTreeMap<NodeId, Disk> {
        match change {
            Some(
                Change::AlterLogs(..)
                | Change::AlterTopic(..)
                | Change::Reassign(_)
                | Change::MoveReplica(..)
                | Change::Several(_)
                | Change::AddMembers(_)
                | Change::RemoveMembers(_)
                | Change::ReplaceMember { .. }
                | Change::ReplaceDead(_)
                | Change::RebuildMembers(_)
                | Change::Heal(_)
                | Change::Retarget(_)
                | Change::BalanceReplicas
                | Change::SetShards(_),
            ) => successes::<Option<Disk>>(self.ask_all(self.all_nodes(), Local::Disk).await)
                .filter_map(|(node, disk)| Some((node, disk?)))
                .collect(),
            _ => BTreeMap::new(),
        }
    }

    /// The certificates that the nodes use at this moment.
    async fn certificates(&self) -> Health {
        type Vitals = (Option<Disk>, Option<Expiries>);
        let mut health = Health::default();
        for (node, answer) in self.ask_all::<Vitals>(self.all_nodes(), Local::Vitals).await {
            match answer {
                Ok((_, (_, expiries))) => {
                    health.certificates.extend(expiries.and_then(|it| Some((node, it.own.id?))))
                }
                Err(_) => health.down.extend([node]),
            }
        }
        health
    }

    /// Asks the voters of the partitions among these logs, whose terms decide the epochs of their successors.
    /// The leaders' answers are enough.
    async fn terms(&self, names: &[String], suspect: Vec<NodeId>) -> Health {
        let names = BTreeSet::from_iter(names.iter().filter(|it| topic_of(it).is_some()));
        let mut logs = self.catalog().topology().logs.clone();
        logs.retain(|_, it| names.contains(&it.name));
        let voters = BTreeSet::from_iter(logs.values().flat_map(|it| it.voters.clone()));
        let (mut health, done) = (Health::default(), Notify::new());
        health.suspect.extend(suspect);
        let observe = |node, answer: io::Result<(_, Vec<ReplicaSummary>)>| {
            health.observe(node, &answer.unwrap_or_default().1);
            if logs.keys().all(|it| health.leaders.contains_key(it)) {
                done.notify_one();
            }
        };
        tokio::select! {
            () = self.ask_each(Vec::from_iter(voters), Local::Replicas, observe) => {}
            () = self.wait_briefly(done.notified()) => {}
        }
        health
    }

    /// What a plan for this change needs to know.
    pub(super) async fn health(&self, change: Option<&Change>) -> Health {
        let (_, mut suspect) = self.alive_and_suspect();
        let mut nodes = self.all_nodes();
        match change {
            Some(change) if change.revokes_certificate() => return self.certificates().await,
            Some(Change::DeleteLogs(names)) if names.iter().any(|it| it == KAFKA_GROUPS_LOG) => {}
            // These cannot break a quorum, and programs make them often.
            Some(Change::CreateLogs(..) | Change::CreateTopic(..) | Change::CreateAssigned(..)) => {
                let mut health = self.recent_health().await;
                // A node can gossip and yet refuse calls, as with an expired certificate.
                if health.disks.len() + health.suspect.len() < nodes.len() {
                    self.probe(&mut health).await;
                }
                return health;
            }
            Some(Change::DeleteLogs(names)) => return self.terms(names, suspect).await,
            Some(change) if change.is_about_access() => nodes.clear(),
            Some(Change::Register { name, address, .. }) => {
                let catalog = self.catalog();
                nodes.retain(|id| {
                    catalog
                        .topology()
                        .nodes
                        .get(id)
                        .is_some_and(|it| it.name == *name || it.address == *address)
                });
            }
            _ => {}
        }
        let ((mut answers, obstacles), disks) =
            tokio::join!(self.survey(nodes), self.disks_for(change));
        if let Some(Change::SetAddress { node, address }) = change {
            let found = self.catalog().find_node(node);
            if let Ok(node) = found {
                let answer = ask(
                    self.cluster(),
                    self.setup.security.dialling().cloned(),
                    node,
                    vec![address.clone()],
                    Local::Replicas,
                    Vec::<ReplicaSummary>::decode,
                    Links::default(),
                );
                answers.insert(node, answer.await.map(|(address, it)| (address, it.take())));
            }
        }
        // A node's own answer counts for more than gossip.
        suspect.retain(|node| !answers.contains_key(node));
        let mut health = health_of(&answers, obstacles);
        health.suspect.extend(suspect);
        health.gossiping = self.gossiping();
        Health { disks, ..health }
    }

    /// For a plan that has asked few nodes or none: suspects those that fail to answer at once, so
    /// that the failures tolerated are true before gossip has noticed.
    pub(super) async fn probe(&self, health: &mut Health) {
        let (alive, _) = self.alive_and_suspect();
        let asking =
            self.ask_each::<Vec<ReplicaSummary>, _>(alive, Local::Replicas, |node, answer| {
                match answer {
                    Ok((_, replicas)) => health.observe_faults(node, &replicas),
                    Err(_) => health.suspect.extend([node]),
                }
            });
        self.wait_briefly(asking).await;
    }

    /// A replica counts once it has reached what was committed when the check began. Obstacles get as long to pass.
    pub(super) async fn check_stop(&self, names: &[String]) -> Result<(), CallError> {
        // Without a catalog quorum, no replica is added or removed.
        let _ = self.catch_up().await;
        let ((mut answers, mut obstacles), next_start) =
            tokio::join!(self.survey(self.all_nodes()), self.check_next_start(names));
        next_start?;
        let mut at_best = health_of(&answers, Obstacles::new());
        at_best.obstacles.clear();
        self.catalog().check_stop(names, at_best)?;
        let mut commits: BTreeMap<GroupId, Index> = BTreeMap::new();
        for replica in answers.values().flatten().flat_map(|(_, replicas)| replicas) {
            let commit = commits.entry(replica.group).or_default();
            *commit = replica.commit.max(*commit);
        }
        let started = Instant::now();
        loop {
            for replica in answers.values_mut().flatten().flat_map(|(_, replicas)| replicas) {
                // Waiting would not bring back blocks that no replica has.
                replica.is_healthy &= !replica.is_damaged || replica.has_lost_blocks;
                replica.is_healthy &=
                    commits.get(&replica.group).is_none_or(|commit| replica.commit >= *commit);
            }
            let mut health = health_of(&answers, obstacles.clone());
            // A node that lags in the catalog has not even created some of its replicas.
            for (group, log) in &self.catalog().topology().logs {
                let lacks = |node: &&NodeId| matches!(answers.get(node), Some(Ok((_, held))) if held.binary_search_by_key(group, |it| it.group).is_err());
                health.unfit.extend(log.voters.iter().filter(lacks).map(|node| (*group, *node)));
            }
            let verdict = self.catalog().check_stop(names, health);
            if verdict.is_ok() || started.elapsed() > TIMEOUT + self.links.distance() {
                return Ok(verdict?);
            }
            sleep(2 * RETRY_PAUSE).await;
            let up = answers
                .iter()
                .filter(|(_, answer)| answer.is_ok())
                .map(|(node, _)| *node)
                .collect();
            let later = self.survey(up).await;
            answers.extend(later.0);
            obstacles.extend(later.1);
        }
    }
}

fn successes<T>(answers: Answers<T>) -> impl Iterator<Item = (NodeId, T)> {
    let answers = answers.into_iter();
    answers.filter_map(|(node, answer)| Some((node, answer.ok()?.1)))
}

fn health_of(answers: &Answers<Vec<ReplicaSummary>>, obstacles: Obstacles) -> Health {
    let mut health = Health::default();
    health.obstacles.extend(obstacles);
    for (node, answer) in answers {
        match answer {
            Ok((_, replicas)) => health.observe(*node, replicas),
            Err(_) => health.down.extend([node]),
        }
    }
    health
}
