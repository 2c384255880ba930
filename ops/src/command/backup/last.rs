//! Tells the cluster when it was last backed up, for its metrics.

use std::time::Duration;

use ringwood_core::lease::{LeaseRefusal, Owner, TTL_MAX};
use ringwood_net::client::Client;
use ringwood_net::client::lease::LeaseError;
use ringwood_net::node::observe::LAST_BACKUP_LEASE;
use ringwood_ops::cli::output;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The backup is complete, so a failure is only a warning.
pub(super) async fn record(client: &Client, cut_ms: u64) {
    let cut = (cut_ms / 1000).to_string();
    let cause = match timeout(client.with_distance(TIMEOUT), replace(client, &cut)).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the catalog does not answer".into(),
    };
    output::message(format_args!(
        "warning: the cluster's metrics may not show this backup: {cause}"
    ));
}

async fn replace(client: &Client, time: &str) -> Result<(), LeaseError> {
    loop {
        let old = match client.acquire_unmanaged_lease(LAST_BACKUP_LEASE, time, TTL_MAX).await {
            Err(LeaseError::Refused(LeaseRefusal::Held(old))) => Owner::Token(old.token),
            result => return result.map(drop),
        };
        // Another backup may have released it first.
        let _ = client.release_lease(LAST_BACKUP_LEASE, old).await;
    }
}
