//! `/readyz/rollout`: tells a StatefulSet with `OrderedReady` whether it may go on to another pod.
//!
//! That controller stops a pod for an update only while all are ready. But it also creates a pod only
//! once the earlier ones are ready, and they have no quorum without it. So this probe passes while a
//! member's pod is missing, which a headless Service shows by not resolving its name. The controller
//! stops nothing in that state. A peer that merely does not answer is no excuse: this node may be
//! the faulty one.

mod stateful_set;

use std::net::ToSocketAddrs;
use std::sync::Arc;

use axum::extract::State;
use ringwood_core::fitness::Duty;
use ringwood_core::id::NodeId;
use ringwood_core::shard::readiness;
use ringwood_core::topology::Topology;
use tokio::sync::Mutex;

use super::{Context, Refusal, unavailable};

/// Anyone may probe, so only one thread at a time waits for the resolver.
static RESOLVER: Mutex<()> = Mutex::const_new(());

pub(super) async fn probe(State(context): State<Arc<Context>>) -> Result<&'static str, Refusal> {
    let (me, node) = (context.observer.id, context.observation().await?);
    let topology = Arc::clone(&node.shards[0].state.topology);
    // The controller deletes a pod that is not ready only if all earlier ones are, so two removed nodes would stay.
    if !topology.nodes.contains_key(&me) {
        return Ok("ok, because this node was removed from the cluster\n");
    }
    if let Some(obstacle) = stateful_set::obstacle(&topology).await {
        return Err(unavailable(&obstacle));
    }
    let mut obstacles =
        readiness::obstacles(me, Duty::Commit, node.shards.iter().map(|it| &it.state));
    // After the loss of its volume, a pod runs a new node without replicas while the member is down.
    let mut others = topology.nodes.iter().filter(|(id, _)| **id != me);
    if others.any(|(_, it)| it.name == context.observer.name) {
        obstacles.push("this node has yet to replace the member of the same name".into());
    }
    if obstacles.is_empty() {
        return Ok("ok\n");
    }
    let turn = RESOLVER.lock().await;
    let lookup = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        is_pod_missing(me, &topology, |it| it.to_socket_addrs().is_ok())
    });
    match lookup.await {
        Ok(true) => Ok("ok, because a member's name does not resolve yet\n"),
        _ => Err(unavailable(&obstacles.join("\n"))),
    }
}

/// The node's own name shows that the resolver works.
fn is_pod_missing(me: NodeId, topology: &Topology, resolves: impl Fn(&str) -> bool) -> bool {
    let mut others = topology.nodes.iter().filter(|(id, _)| **id != me);
    topology.nodes.get(&me).is_some_and(|it| resolves(&it.address))
        && others.any(|(_, it)| !resolves(&it.address))
}
