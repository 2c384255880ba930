//! Asks other nodes directly. Safety checks rest on these answers, not on gossip.

use std::collections::BTreeMap;
use std::io;

use ringwood_core::catalog::call::{CallError, Local, Request};
use ringwood_core::catalog::{Change, Check, Health};
use ringwood_core::id::{ClusterId, GroupId, Index, NodeId};
use ringwood_core::topology::ReplicaSummary;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{Control, RETRY_PAUSE, TIMEOUT};
use crate::client::channel::Channel;
use crate::gossip::MemberState;
use crate::node::observe::Elections;
use crate::security::Tls;

/// Nodes that are asked at a time.
pub(super) const PARALLEL_COUNT_MAX: usize = 128;

/// For each node, the address that worked and its answer.
type Answers<T> = BTreeMap<NodeId, io::Result<(String, T)>>;

/// Tries all addresses at once. Only an answer from the expected node counts.
async fn ask<T: DeserializeOwned>(
    cluster: ClusterId,
    tls: Option<Tls>,
    node: NodeId,
    addresses: Vec<String>,
    request: Local,
) -> io::Result<(String, T)> {
    let open = |address: String| {
        let tls = tls.clone();
        async move { (Channel::open(&address, cluster, tls).await, address) }
    };
    let mut attempts: JoinSet<_> = addresses.into_iter().map(open).collect();
    let ask = async {
        let mut failure = io::Error::other("another node answers there");
        while let Some(attempt) = attempts.join_next().await {
            match attempt? {
                (Ok(channel), address) if channel.node == node => {
                    let answer = channel.call(&Request::Local(request)).await?;
                    let answer = answer.map_err(|error| match error {
                        // An older release does not know the request.
                        CallError::Refused(it) if it.check == Check::Invalid => {
                            io::ErrorKind::InvalidInput
                        }
                        _ => io::ErrorKind::TimedOut,
                    });
                    return Ok((address, answer?));
                }
                (Ok(_), _) => {}
                (Err(error), _) => failure = error,
            }
        }
        Err(failure)
    };
    timeout(TIMEOUT, ask).await?
}

impl Control {
    pub(super) fn all_nodes(&self) -> Vec<NodeId> {
        self.catalog().topology().nodes.keys().copied().collect()
    }

    pub(super) async fn ask_all<T>(&self, nodes: Vec<NodeId>, request: Local) -> Answers<T>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let gossiped: BTreeMap<_, _> = self
            .setup
            .shards
            .members()
            .iter()
            .map(|it| (it.id, it.address))
            .collect();
        let (mut asking, mut answers) = (JoinSet::new(), BTreeMap::new());
        for node in nodes {
            let mut addresses = Vec::from_iter(self.setup.addresses.of(&self.catalog(), node));
            addresses.extend(gossiped.get(&node).map(ToString::to_string));
            addresses.dedup();
            if node == self.me() {
                addresses = vec![self.own_address()];
            }
            let answer = ask(
                self.setup.identity.cluster,
                self.setup.security.dialling().cloned(),
                node,
                addresses,
                request.clone(),
            );
            asking.spawn(async move { (node, answer.await) });
            if asking.len() == PARALLEL_COUNT_MAX {
                answers.extend(asking.join_next().await.and_then(Result::ok));
            }
        }
        answers.extend(asking.join_all().await);
        answers
    }

    pub(super) async fn replicas(&self, nodes: Vec<NodeId>) -> Answers<Vec<ReplicaSummary>> {
        self.ask_all(nodes, Local::Replicas).await
    }

    pub(super) async fn elections(&self, nodes: Vec<NodeId>) -> Elections {
        let answers = self.ask_all(nodes, Local::Elections).await.into_iter();
        answers
            .filter_map(|(node, answer)| Some((node, answer.ok()?.1)))
            .collect()
    }

    /// What a plan for this change needs to know.
    pub(super) async fn health(&self, change: Option<&Change>) -> Health {
        let suspect = self
            .gossip_states()
            .into_iter()
            .filter(|(_, state)| *state != MemberState::Alive);
        let suspect = suspect.map(|(node, _)| node).collect();
        let mut nodes = self.all_nodes();
        match change {
            // These cannot break a quorum, and programs make them often.
            Some(
                Change::CreateLogs(..)
                | Change::DeleteLogs(_)
                | Change::Grant { .. }
                | Change::Revoke { .. }
                | Change::SetPassword { .. }
                | Change::DeleteUser(_),
            ) => nodes.clear(),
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
        let mut answers = self.replicas(nodes).await;
        if let Some(Change::SetAddress { node, address }) = change {
            let found = self.catalog().find_node(node);
            if let Ok(node) = found {
                answers.insert(
                    node,
                    ask(
                        self.setup.identity.cluster,
                        self.setup.security.dialling().cloned(),
                        node,
                        vec![address.clone()],
                        Local::Replicas,
                    )
                    .await,
                );
            }
        }
        Health {
            suspect,
            ..health_of(&answers)
        }
    }

    /// A replica counts once it has reached what was committed when the check began.
    pub(super) async fn check_stop(&self, name: &str) -> Result<(), CallError> {
        let mut answers = self.replicas(self.all_nodes()).await;
        self.catalog().check_stop(name, health_of(&answers))?;
        let mut commits: BTreeMap<GroupId, Index> = BTreeMap::new();
        for replica in answers
            .values()
            .flatten()
            .flat_map(|(_, replicas)| replicas)
        {
            let commit = commits.entry(replica.group).or_default();
            *commit = replica.commit.max(*commit);
        }
        let started = Instant::now();
        loop {
            for replica in answers
                .values_mut()
                .flatten()
                .flat_map(|(_, replicas)| replicas)
            {
                replica.is_healthy &= commits
                    .get(&replica.group)
                    .is_none_or(|commit| replica.commit >= *commit);
            }
            let mut health = health_of(&answers);
            // A node that lags in the catalog has not even created some of its replicas.
            for (group, log) in &self.catalog().topology().logs {
                let lacks = |node: &&NodeId| matches!(answers.get(node), Some(Ok((_, held))) if held.binary_search_by_key(group, |it| it.group).is_err());
                health
                    .unfit
                    .extend(log.voters.iter().filter(lacks).map(|node| (*group, *node)));
            }
            let verdict = self.catalog().check_stop(name, health);
            if verdict.is_ok() || started.elapsed() > TIMEOUT {
                return Ok(verdict?);
            }
            sleep(2 * RETRY_PAUSE).await;
            let up = answers
                .iter()
                .filter(|(_, answer)| answer.is_ok())
                .map(|(node, _)| *node)
                .collect();
            answers.extend(self.replicas(up).await);
        }
    }
}

fn health_of(answers: &Answers<Vec<ReplicaSummary>>) -> Health {
    let mut health = Health::default();
    for (node, answer) in answers {
        match answer {
            Ok((_, replicas)) => health.observe(*node, replicas),
            Err(_) => health.down.extend([node]),
        }
    }
    health
}
