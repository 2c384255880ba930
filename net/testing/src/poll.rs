//! Waits that ask a cluster through a client, which costs much less than starting a command.

use std::process::Command;
use std::time::Duration;

use ringwood_net::client::admin::MemberState;
use ringwood_net::client::{Client, ClientBuilder, ReplicaState};

use crate::wait::wait_for_ok;

/// The default of the commands.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A runtime whose tasks run only while its thread is in `block_on`.
pub fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap()
}

/// Asks one question through a new client, which knows only the endpoints, as a command does.
pub(crate) fn ask<T: Send>(
    builder: &ClientBuilder,
    question: impl AsyncFnOnce(&Client) -> T + Send,
) -> Result<T, String> {
    let builder = builder.clone().request_timeout(REQUEST_TIMEOUT);
    let run = || {
        runtime().block_on(async {
            let client = builder.connect().await.map_err(|it| it.to_string())?;
            Ok(question(&client).await)
        })
    };
    // The calling thread may already run a runtime.
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

/// Waits until `status` succeeds. That command has the whole rule, and runs once a client sees no problem.
#[track_caller]
pub(crate) fn await_health(builder: &ClientBuilder, mut status: Command) {
    wait_for_ok("the cluster is healthy", || {
        ask(builder, check_health)??;
        let output = status.output().unwrap();
        output.status.success().then_some(()).ok_or_else(|| format!("{output:?}"))
    });
}

/// Finds the usual reasons for which `status` fails.
pub(crate) async fn check_health(client: &Client) -> Result<(), String> {
    let overview = client.overview().await.unwrap_or_default();
    if overview.problem.is_none() {
        let _ = client.await_revision(overview.revision).await;
    }
    let status = client.cluster_status().await;
    for node in &status.nodes {
        let mut members = overview.members.iter();
        let is_joining = members.any(|it| it.id == node.id && it.state == MemberState::Joining);
        if !is_joining && (node.fault.is_some() || !node.alarms.is_empty()) {
            return Err(format!("{node:?}"));
        }
    }
    if let Some((name, _)) = status.logs.iter().find(|it| it.1.leader.is_none()) {
        return Err(format!("{name} has no leader"));
    }
    for log in &overview.logs {
        for (node, state) in status.logs.get(&log.name).iter().flat_map(|it| &it.replicas) {
            let is_active = matches!(state, ReplicaState::Leader | ReplicaState::Follower);
            if !is_active && log.voters.contains(node) {
                return Err(format!("a replica of {} is {state}", log.name));
            }
        }
    }
    Ok(())
}
