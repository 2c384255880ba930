//! Single logs and topics, from the survey of the cluster.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::{Extension, Json};
use ringwood_core::catalog::access::acl::Kind;
use ringwood_core::catalog::call::NO_QUORUM;
use ringwood_kafka::topic::{self, Topic};
use ringwood_net::client::admin::{LogView, Overview};
use ringwood_net::security::{Principal, Resource};
use serde_json::{Value, json};

use super::page::{Listing, LogRow};
use super::{Context, Refusal, Reply, not_found, order, unavailable};
use crate::cli::output::Wide;
use crate::remote::survey::{Log, Role};

/// The settings of a topic that are shown even if they have their defaults.
const MAIN_SETTINGS: [&str; 5] = [
    "cleanup.policy",
    "max.message.bytes",
    "message.timestamp.type",
    "retention.bytes",
    "retention.ms",
];

#[derive(Debug)]
pub(super) struct Logs {
    by_name: HashMap<String, Log>,
    /// Empty if no node has answered for the catalog.
    overview: Overview,
}

impl Logs {
    pub(super) fn new(logs: Vec<Log>, overview: Overview) -> Self {
        let by_name = logs.into_iter().map(|it| (it.name.clone(), it)).collect();
        Self { by_name, overview }
    }

    fn catalog(&self) -> Result<&Overview, Refusal> {
        let overview = Some(&self.overview).filter(|it| !it.members.is_empty());
        let overview = overview.filter(|it| it.problem.as_deref() != Some(NO_QUORUM));
        overview.ok_or_else(|| unavailable("the catalog does not answer"))
    }

    fn partitions<'a>(&'a self, topic: &Topic<'_>) -> impl Iterator<Item = Option<&'a Log>> {
        topic.partitions.iter().map(|it| self.by_name.get(&it.name))
    }

    /// Whether fewer voters lead or follow than the log has, or than it should have.
    fn lacks_replicas(&self, view: &LogView) -> bool {
        let replicas = self.by_name.get(&view.name).into_iter().flat_map(|it| &it.replicas);
        let active = replicas.filter(|it| it.role == Role::Voter && it.is_active());
        active.count() < view.voters.len().max(view.wanted_replicas.unwrap_or(0))
    }

    fn topic_row(&self, topic: &Topic<'_>) -> Value {
        let size: Option<u64> = topic.partitions.iter().map(|it| it.size).sum();
        let led = self.partitions(topic).flatten().filter(|it| it.leader.is_some()).count();
        let under_replicated = topic.partitions.iter().filter(|it| self.lacks_replicas(it)).count();
        let state = if led < topic.partitions.len() {
            "offline"
        } else if under_replicated > 0 {
            "degraded"
        } else {
            "available"
        };
        json!({
            "name": topic.name,
            "partition_count": topic.partitions.len(),
            "led": led,
            "under_replicated": under_replicated,
            "state": state,
            "replica_count": topic.partitions[0].voters.len(),
            "is_compacted": topic.partitions[0].is_compacted(),
            "size_bytes": size.map(Wide),
        })
    }
}

/// Any grant shows this, as it does in `log describe`.
pub(super) async fn log(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(Listing { name, sort, .. }): Query<Listing>,
) -> Reply {
    let logs = &context.cluster.value().await?.logs;
    let log = logs
        .by_name
        .get(&name)
        .ok_or_else(|| logs.catalog().err().unwrap_or(not_found("log", &name)))?;
    let view = logs.overview.logs.iter().find(|it| it.name == name);
    let topic = topic::partition_of(&name)
        .filter(|(topic, _)| context.shows(&principal, Kind::Topic, topic))
        .and_then(|(topic, _)| topic::find(&logs.overview, topic))
        .filter(|it| it.partitions.iter().any(|it| it.name == name));
    let mut reply = json!(log);
    let mut replicas = Vec::from_iter(&log.replicas);
    order::sort(&mut replicas, &sort, |&it| it);
    reply["replicas"] = json!(replicas);
    reply["topic"] = json!(topic.map(|it| it.name));
    reply["settings"] = json!(settings(log, view));
    Ok(Json(reply))
}

/// Labels and values.
fn settings(log: &Log, view: Option<&LogView>) -> Vec<(&'static str, String)> {
    let time = |millis| humantime::format_duration(Duration::from_millis(millis)).to_string();
    let mut all = vec![("Shard", log.shard.to_string())];
    all.extend(log.retention.map(|it| ("Retention", it.text())));
    let Some(view) = view else { return all };
    all.extend(view.wanted_replicas.map(|it| ("Wanted replicas", it.to_string())));
    let it = view.compaction;
    all.push(("Compaction", if it.is_on() { "on" } else { "off" }.into()));
    if it.is_on() {
        all.extend([
            ("Tombstones are kept for", time(it.tombstone_millis())),
            ("Minimum compaction lag", it.lag_min_ms.map_or("off".into(), time)),
            ("Maximum compaction lag", it.lag_max_ms.map_or("off".into(), time)),
            ("Minimum dirty ratio", it.dirty_ratio().to_string()),
        ]);
    }
    all
}

pub(super) async fn topics(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(listing): Query<Listing>,
) -> Reply {
    let logs = &context.cluster.value().await?.logs;
    let mut topics = topic::all(logs.catalog()?);
    topics.retain(|it| context.shows(&principal, Kind::Topic, it.name));
    Ok(Json(listing.select(topics, |it| [it.name], |it| logs.topic_row(it))))
}

pub(super) async fn topic(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(listing): Query<Listing>,
) -> Reply {
    let name = &listing.name;
    if !context.shows(&principal, Kind::Topic, name) {
        context.require(&principal, Resource::Log, &format!("{name}-"))?;
    }
    let logs = &context.cluster.value().await?.logs;
    let topic = topic::find(logs.catalog()?, name).ok_or_else(|| not_found("topic", name))?;
    let mut reply = logs.topic_row(&topic);
    let changed = topic.settings();
    let mut settings = topic.all_settings();
    settings.retain(|name, _| changed.contains_key(name) || MAIN_SETTINGS.contains(&name.as_str()));
    if let Some(value) = settings.get_mut("min.insync.replicas")
        && topic.warning().is_some()
    {
        *value += " (not honoured: a majority acknowledges each write)";
    }
    let settings = settings.into_iter();
    reply["settings"] = Value::from_iter(
        settings.map(|(name, value)| json!([name, value, !changed.contains_key(&name)])),
    );
    reply["partitions"] = listing.select(
        logs.partitions(&topic).flatten(),
        |&it| [&it.name].into_iter().chain(&it.leader),
        |&it| LogRow::of(it),
    );
    Ok(Json(reply))
}
