//! The outcome of a change of rights or limits that some nodes have not confirmed.
//!
//! A node that is down cannot be told from one that is cut off. Without a majority, it commits no append and no
//! deletion, so only a majority of a log's replicas leaves the outcome open.

use std::time::Duration;

use ringwood_core::id::NodeId;
use ringwood_net::client::Client;
use ringwood_net::client::admin::{Change, Overview};
use ringwood_ops::cli::exit::{Exit, Failure};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails if the `nodes` that have not confirmed a change can run a log against it.
pub(super) async fn check(
    client: &Client,
    change: &Change,
    nodes: &[String],
) -> Result<(), Failure> {
    if nodes.is_empty() {
        return Ok(());
    }
    let overview = client.unless_silent(LOOKUP_TIMEOUT, client.overview()).await;
    let log = match &overview {
        Ok(Ok(overview)) => exposed_log(overview, change, nodes),
        _ => Some("a log"),
    };
    let is_about_access = change.is_about_access();
    if let Some(log) = log.filter(|_| !matches!(change, Change::Grant { .. })) {
        let names = nodes.join(", ");
        let old = if is_about_access { "rights" } else { "limits" };
        let cause = format!(
            "the change is stored, but not confirmed by {names}, which can run {log} under the old {old}"
        );
        return Err(Failure::new(Exit::Unknown, cause).fix(
            "if those nodes still run, stop or reconnect them; each applies the change once it reaches the others",
        ));
    }
    super::warn_of_unconfirmed(nodes, is_about_access);
    Ok(())
}

/// A log that the change concerns, and that has a majority on these nodes.
fn exposed_log<'a>(overview: &'a Overview, change: &Change, nodes: &[String]) -> Option<&'a str> {
    let is_concerned = |log: &String| match change {
        Change::AlterLogs(logs, _) | Change::AlterTopic(logs, ..) => logs.contains(log),
        _ => true,
    };
    let is_unconfirmed =
        |id: &&NodeId| overview.member(**id).is_none_or(|member| nodes.contains(&member.name));
    let exposed = overview.logs.iter().find(|log| {
        2 * log.voters.iter().filter(is_unconfirmed).count() > log.voters.len()
            && is_concerned(&log.name)
    });
    exposed.map(|log| log.name.as_str())
}
