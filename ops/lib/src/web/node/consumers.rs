//! Kafka consumer groups and their lag, for the metrics and the console.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::{Extension, Json};
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
use ringwood_core::catalog::access::acl::Kind;
use ringwood_kafka::{ConsumerGroup, PartitionOffset};
use ringwood_net::client::Client;
use ringwood_net::security::{Principal, Resource};
use serde_json::{Value, json};

use super::page::Listing;
use super::remote::IDLE_TIMEOUT;
use super::{Context, Reply, not_found};
use crate::cli::output::Wide;

const LAGS_LIFETIME: Duration = Duration::from_secs(10);
/// After this long without a scrape, the connections close and the figures are dropped.
const SCRAPE_IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// The topics that a group's row names.
const TOPIC_COUNT_MAX: usize = 5;
/// The topics, and the partitions, whose lag has a series: those that lag most.
pub(super) const SERIES_COUNT_MAX: usize = 200;
/// A scrape looks among so many for those that its user may see.
const CANDIDATE_COUNT_MAX: usize = 10 * SERIES_COUNT_MAX;

/// Lags in records. The largest of each list is first.
#[derive(Debug)]
pub(super) struct Lags {
    /// Each group's name, its lag and whether it is rebalancing.
    pub(super) groups: Vec<(String, u64, bool)>,
    /// By group and topic.
    pub(super) topics: Vec<([String; 2], u64)>,
    /// By group, topic and partition.
    pub(super) partitions: Vec<([String; 3], u64)>,
    /// The groups whose unread records were deleted, and how many.
    pub(super) losses: Vec<(String, u64)>,
}

/// Only the leader of the groups' log has these, because they take a survey of the cluster, and so that
/// each group has one series. `None` on other nodes, and if the groups cannot be read.
pub(super) async fn lags(context: &Context, principal: &Principal) -> Option<Lags> {
    if !context.observer.leads(KAFKA_GROUPS_LOG) {
        return None;
    }
    let all = context.lags.value_if_ready().await?;
    let sees_group = |it: &str| context.shows(principal, Kind::Group, it);
    let sees = |it: &[String]| sees_group(&it[0]) && context.shows(principal, Kind::Topic, &it[1]);
    let groups = all.groups.iter().filter(|it| sees_group(&it.0));
    let topics = all.topics.iter().filter(|it| sees(&it.0));
    let partitions = all.partitions.iter().filter(|it| sees(&it.0));
    let losses = all.losses.iter().filter(|(group, _)| sees_group(group));
    Some(Lags {
        losses: losses.cloned().collect(),
        groups: groups.cloned().collect(),
        topics: topics.take(SERIES_COUNT_MAX).cloned().collect(),
        partitions: partitions.take(SERIES_COUNT_MAX).cloned().collect(),
    })
}

pub(super) async fn run(context: Arc<Context>) {
    let for_metrics = async {
        loop {
            let mut session = context.lags.open(&context.client, SCRAPE_IDLE_TIMEOUT).await;
            while session.is_wanted().await {
                session.set(load(&session.client).await.map(lags_of), LAGS_LIFETIME);
            }
        }
    };
    let for_pages = async {
        loop {
            let mut session = context.groups.open(&context.client, IDLE_TIMEOUT).await;
            while session.is_wanted().await {
                session.set_by_cost(load(&session.client).await);
            }
        }
    };
    tokio::join!(for_metrics, for_pages);
}

async fn load(client: &Client) -> Result<Vec<ConsumerGroup>, String> {
    // The log may be newer than this client's list.
    let _ = client.refresh().await;
    let groups = ringwood_kafka::consumer_groups(client).await;
    groups.map_err(|error| format!("cannot read the consumer groups: {error}"))
}

fn lags_of(all: Vec<ConsumerGroup>) -> Lags {
    let (mut groups, mut topics, mut partitions) = (Vec::new(), Vec::new(), Vec::new());
    let mut losses = Vec::new();
    for ConsumerGroup { name, state, partitions: offsets, .. } in &all {
        let lost_count = offsets.iter().map(|it| it.lost).fold(0, u64::saturating_add);
        if lost_count > 0 {
            losses.push((name, lost_count));
        }
        let is_rebalancing = !matches!(state.as_str(), "Stable" | "Empty");
        groups.extend(total_lag(offsets).map(|lag| (name.clone(), lag, is_rebalancing)));
        let by_topic = offsets.chunk_by(|a, b| a.topic == b.topic);
        topics.extend(by_topic.filter_map(|it| Some(([name, &it[0].topic], total_lag(it)?))));
        partitions.extend(offsets.iter().filter_map(|it| Some(((name, it), it.lag?))));
    }
    groups.sort_by_key(|(_, lag, _)| Reverse(*lag));
    Lags {
        groups,
        losses: largest(losses, String::clone),
        topics: largest(topics, |it| it.map(String::clone)),
        partitions: largest(partitions, |(name, it)| {
            [name.clone(), it.topic.clone(), it.partition.to_string()]
        }),
    }
}

fn largest<T, L>(mut lags: Vec<(T, u64)>, labels: impl Fn(T) -> L) -> Vec<(L, u64)> {
    lags.sort_by_key(|it| Reverse(it.1));
    let largest = lags.into_iter().take(CANDIDATE_COUNT_MAX);
    largest.map(|(it, lag)| (labels(it), lag)).collect()
}

/// `None` if any partition's is unknown.
fn total_lag<'a>(partitions: impl IntoIterator<Item = &'a PartitionOffset>) -> Option<u64> {
    partitions.into_iter().try_fold(0, |sum: u64, it| Some(sum.saturating_add(it.lag?)))
}

/// A group as one user sees it. As on the Kafka port, offsets need `describe` on their topic.
struct Visible<'a> {
    group: &'a ConsumerGroup,
    topics: BTreeSet<&'a String>,
}

impl<'a> Visible<'a> {
    fn new(context: &Context, principal: &Principal, group: &'a ConsumerGroup) -> Self {
        let mut topics = BTreeSet::from_iter(group.partitions.iter().map(|it| &it.topic));
        topics.retain(|it| context.security.policy().permits_offsets(principal, it));
        Self { group, topics }
    }

    fn partitions(&self) -> impl Iterator<Item = &'a PartitionOffset> {
        self.group.partitions.iter().filter(|it| self.topics.contains(&it.topic))
    }

    fn row(&self) -> Value {
        json!({
            "name": self.group.name,
            "state": self.group.state,
            "protocol": self.group.protocol,
            "members": self.group.members.len(),
            "topics": Vec::from_iter(self.topics.iter().take(TOPIC_COUNT_MAX)),
            "topic_count": self.topics.len(),
            "partition_count": self.partitions().count(),
            "lag": total_lag(self.partitions()).map(Wide),
        })
    }
}

pub(super) async fn list(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(listing): Query<Listing>,
) -> Reply {
    let groups = context.groups.value().await?;
    let groups = groups
        .iter()
        .filter(|it| context.shows(&principal, Kind::Group, &it.name))
        .map(|it| Visible::new(&context, &principal, it));
    Ok(Json(listing.select(
        groups,
        |it| Vec::from_iter(it.topics.iter().copied().chain([&it.group.name])),
        Visible::row,
    )))
}

pub(super) async fn describe(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(listing): Query<Listing>,
) -> Reply {
    if !context.shows(&principal, Kind::Group, &listing.name) {
        context.require(&principal, Resource::Group, &listing.name)?;
    }
    let groups = context.groups.value().await?;
    let group = groups.iter().find(|it| it.name == listing.name);
    let group = group.ok_or_else(|| not_found("consumer group", &listing.name))?;
    let group = Visible::new(&context, &principal, group);
    let mut reply = group.row();
    let host = |it: &PartitionOffset| Some(&group.group.clients.get(it.member.as_ref()?)?.host);
    reply["partitions"] = listing.select(
        group.partitions(),
        |&it| [&it.topic].into_iter().chain(&it.member).chain(host(it)),
        |it| {
            json!({
                "topic": it.topic,
                "partition": it.partition,
                "member": it.member,
                "host": host(it),
                "committed": it.committed.map(Wide),
                "end_offset": it.end_offset.map(Wide),
                "lag": it.lag.map(Wide),
            })
        },
    );
    Ok(Json(reply))
}
