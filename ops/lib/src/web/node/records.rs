//! Pages of a log's committed records.

mod shown;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use memchr::memmem::Finder;
use ringwood_core::topology::{CATALOG_NAME, main_name};
use ringwood_net::client::{Client, FetchError, Message, Scan, StoredMessage};
use ringwood_net::security::{Principal, Resource};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::remote::IDLE_TIMEOUT;
use super::{Context, Reply, not_found, unavailable};
use crate::cli::output::Wide;

/// Requests that read at once. Others wait for their turn.
pub(super) const READ_COUNT_MAX: usize = 4;
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(6);
const FETCH_SIZE: u32 = 128 << 10;
const RECORD_COUNT_MAX: usize = 25;
/// The bytes shown of a value in a page, and of one that is requested alone.
const VALUE_SIZE_MAX: usize = 4 << 10;
const SINGLE_VALUE_SIZE_MAX: usize = 128 << 10;

/// Without a position, it selects the newest records.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    log: String,
    /// The first records from this offset on.
    from: Option<u64>,
    /// The same, from the first record with at least this timestamp.
    time: Option<i64>,
    /// The last records below this offset.
    before: Option<u64>,
    /// The newest records, but none below this offset.
    follow: Option<u64>,
    /// Only this record.
    offset: Option<u64>,
    /// Only records with exactly this key.
    key: Option<String>,
    /// Only records that have this in their key, value or headers.
    text: Option<String>,
}

pub(super) async fn run(context: Arc<Context>) {
    let builder = context.client.clone().request_timeout(FETCH_TIMEOUT);
    loop {
        let mut session = context.reader.open(&builder, IDLE_TIMEOUT).await;
        while session.is_wanted().await {
            // Logs stay readable while the catalog has no quorum.
            let _ = session.client.refresh().await;
            session.set_by_cost(Ok(session.client.clone()));
        }
    }
}

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(selection): Query<Selection>,
) -> Reply {
    let Selection { log, from, time, before, follow, offset, .. } = &selection;
    if [from, before, follow, offset].into_iter().flatten().count() + time.iter().count() > 1 {
        let text = "give only one of from, time, before, follow and offset\n";
        return Err((StatusCode::BAD_REQUEST, text.into()));
    }
    // These have other access rules than their names suggest.
    if log == CATALOG_NAME || main_name(log).is_some() {
        return Err(not_found("log", log));
    }
    context.require(&principal, Resource::Log, log)?;
    let Ok(_permit) = timeout(TURN_TIMEOUT, context.read_permits.acquire()).await else {
        let text = "too many requests are reading records\n";
        return Err((StatusCode::TOO_MANY_REQUESTS, text.into()));
    };
    let client = context.reader.value().await?;
    let read = client.unless_stalled(READ_TIMEOUT, Box::pin(read(&client, &selection))).await;
    if !context.security.await_revocations(&principal).await {
        return Err(unavailable("the node is catching up with the catalog"));
    }
    context.require(&principal, Resource::Log, log)?;
    match read.unwrap_or(Err(FetchError::TimedOut)) {
        Ok(page) => Ok(Json(page)),
        Err(FetchError::UnknownLog) => Err(not_found("log", log)),
        Err(error) => Err(unavailable(&format!("cannot read {log}: {error}"))),
    }
}

fn contains(message: &Message, text: &Finder<'_>) -> bool {
    let headers = message.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
    let mut parts = message.key.iter().chain(&message.value).chain(headers);
    parts.any(|it| text.find(it).is_some())
}

async fn read(client: &Client, selection: &Selection) -> Result<Value, FetchError> {
    let log = &selection.log;
    client.log(log).discover().await?;
    let id = client.log_id(log).ok_or(FetchError::UnknownLog)?;
    let found = match selection.time {
        Some(time) => Some(client.offset_at_time(log, time).await?.unwrap_or(u64::MAX)),
        None => None,
    };
    let first = client.start_offset(log).await?;
    let ends = client.ends(id).await?;
    let end = ends.stable_end.max(first);
    let clamp = |offset: u64| offset.clamp(first, end);
    let size_max = selection.offset.map_or(VALUE_SIZE_MAX, |_| SINGLE_VALUE_SIZE_MAX);
    let show = |it: &StoredMessage| shown::record(it.offset, &it.message, size_max);
    let text = selection.text.as_deref().map(Finder::new);
    let is_wanted = |StoredMessage { message, .. }: &StoredMessage| {
        selection.key.as_ref().is_none_or(|it| message.key.as_deref() == Some(it.as_bytes()))
            && text.as_ref().is_none_or(|it| contains(message, it))
    };
    let (log, count) = ((log.as_str(), id), RECORD_COUNT_MAX);
    let Scan { records, offsets } = if let Some(offset) = selection.offset {
        let offsets = clamp(offset)..clamp(offset.saturating_add(1));
        client.first_records(log, offsets, 1, FETCH_SIZE, is_wanted, show).await?
    } else if let Some(from) = selection.from.or(found) {
        client.first_records(log, clamp(from)..end, count, FETCH_SIZE, is_wanted, show).await?
    } else {
        let offsets = selection.follow.map_or(first, clamp)..selection.before.map_or(end, clamp);
        client.last_records(log, offsets, count, FETCH_SIZE, is_wanted, show).await?
    };
    Ok(json!({
        "log_id": id.0,
        "first_offset": Wide(first),
        "stable_end": Wide(end),
        "end_offset": Wide(ends.end),
        "start": Wide(offsets.start),
        "next": Wide(offsets.end),
        "records": records,
    }))
}
