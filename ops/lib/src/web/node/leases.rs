//! The leases that are held.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::{Extension, Json};
use ringwood_net::security::{Principal, Resource, Right};
use serde_json::json;

use super::page::Listing;
use super::remote::IDLE_TIMEOUT;
use super::{Context, Reply};
use crate::cli::output::Wide;

pub(super) async fn run(context: Arc<Context>) {
    loop {
        let mut session = context.leases.open(&context.client, IDLE_TIMEOUT).await;
        while session.is_wanted().await {
            let leases = session.client.leases().await;
            session.set_by_cost(leases.map_err(|error| format!("cannot list the leases: {error}")));
        }
    }
}

pub(super) async fn list(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(listing): Query<Listing>,
) -> Reply {
    let (leases, security) = (context.leases.value().await?, &context.security);
    Ok(Json(
        listing.select(
            leases
                .iter()
                .filter(|it| security.allows(&principal, Right::Read, Resource::Lease, &it.name)),
            |&it| [&it.name, &it.holder],
            |it| {
                json!({
                    "name": it.name,
                    "holder": it.holder,
                    "token": Wide(it.token),
                    "ttl_ms": it.ttl.as_millis(),
                    "waiting": it.waiting,
                })
            },
        ),
    ))
}
