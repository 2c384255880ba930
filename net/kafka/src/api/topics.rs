//! Creates, grows and deletes topics. Each change to a topic is atomic.

use std::collections::BTreeMap;

use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse,
};
use ringwood_core::topology::replication_factor;
use ringwood_net::client::admin::Change;

use crate::api::configs::topic_entries;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::security::access::{Operation, User};
use crate::topic::names::{check_topic, check_vacant};
use crate::topic::settings;
use crate::topic::{Planner, Replicas};
use crate::wire::request::{NewTopic, TopicRef};
use crate::wire::{Code, Error, status, text};

/// In requests: use the broker's default.
const DEFAULT: i16 = -1;
/// The JSON of a topic's names and assignments must fit in one catalog request, beside its settings.
const ASSIGNMENTS_SIZE_MAX: usize = 1_000_000;
const INDEX_SIZE: usize = 12;
const NODE_SIZE: usize = 21;

/// Keeps one entry per topic, and says whether the request repeats it.
fn by_name(topics: Vec<NewTopic>) -> impl Iterator<Item = (NewTopic, Result<(), Error>)> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for topic in &topics {
        *counts.entry(topic.name.clone()).or_default() += 1;
    }
    topics.into_iter().filter_map(move |topic| {
        let repeated = Error::new(Code::InvalidRequest, "the request names the topic twice");
        let is_single = counts.remove(&topic.name)? == 1;
        Some((topic, is_single.then_some(()).ok_or(repeated)))
    })
}

pub(crate) async fn create_topics(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    topics: Vec<NewTopic>,
    is_dry_run: bool,
) -> CreateTopicsResponse {
    cluster.refresh().await;
    let mut response = CreateTopicsResponse::default();
    for (topic, unique) in by_name(topics) {
        let created = match unique {
            Ok(()) => create_topic(cluster, options, user, &topic, is_dry_run).await,
            Err(error) => Err(error),
        };
        let (error_code, error_message) = status(&created);
        let result = created.unwrap_or_default().with_name(text(&topic.name));
        response.topics.push(result.with_error_code(error_code).with_error_message(error_message));
    }
    response
}

async fn create_topic(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    topic: &NewTopic,
    is_dry_run: bool,
) -> Result<CreatableTopicResult, Error> {
    user.check_topic(Operation::Create, &topic.name)?;
    check_topic(&topic.name)?;
    let planner = cluster.planner();
    let (count, factor) = match topic.assignments.first() {
        Some(_) if (topic.partitions, topic.replicas) != (i32::from(DEFAULT), DEFAULT) => {
            let cause = "an assignment excludes a partition count and a replication factor";
            return Err(Error::new(Code::InvalidRequest, cause));
        }
        Some((_, first)) => (topic.assignments.len() as i32, cluster.nodes_of(first)?.len() as i16),
        None if topic.partitions == i32::from(DEFAULT) => {
            (planner.default_partitions().unwrap_or(options.partitions.into()), topic.replicas)
        }
        None => (topic.partitions, topic.replicas),
    };
    let settings = planner.edit(planner.new_settings(), &topic.settings)?;
    let replicas = planner.new_replicas((factor != DEFAULT).then_some(factor))?;
    let change = planner.create(&topic.name, count, replicas, &settings)?;
    check_vacant(cluster.client(), &topic.name, 0..count)?;
    let change = assign(cluster, change, topic, count as usize, factor.unsigned_abs().into())?;
    cluster.change(user, &change, is_dry_run).await?;

    let result = CreatableTopicResult::default().with_topic_id(cluster.topic_id(&topic.name));
    if !user.on_topic(Operation::DescribeConfigs, &topic.name) {
        return Ok(result.with_topic_config_error_code(Code::TopicAuthorizationFailed.code()));
    }
    let created = cluster.partition(&topic.name, 0).await.ok().filter(|_| !is_dry_run);
    let (voter_count, has_spare) = created
        .map(|it| (it.voters.len(), it.has_spare))
        .or(replicas.map(|it| (it.count, it.has_spare)))
        .unwrap_or((planner.default_replicas(), false));
    let configs = topic_entries(&settings, voter_count, has_spare).into_iter().map(|it| {
        CreatableTopicConfigs::default()
            .with_name(it.name)
            .with_value(it.value)
            .with_config_source(it.config_source)
    });
    Ok(result
        .with_num_partitions(count)
        .with_replication_factor(replication_factor(voter_count, has_spare) as i16)
        .with_configs(Some(configs.collect())))
}

/// Makes a creation of `count` partitions with this replication factor follow the topic's manual
/// assignment, if it has one.
fn assign(
    cluster: &Cluster,
    change: Change,
    topic: &NewTopic,
    count: usize,
    factor: usize,
) -> Result<Change, Error> {
    let invalid = |cause: String| Err(Error::new(Code::InvalidReplicaAssignment, cause));
    let mut assignments = Vec::from_iter(&topic.assignments);
    assignments.sort_unstable();
    if assignments.is_empty() {
        return Ok(change);
    } else if !assignments.iter().map(|it| it.0).eq(0..count as i32) {
        return invalid(format!(
            "the assignment must list each of the {count} new partitions once"
        ));
    } else if assignments.iter().any(|it| it.1.len() != factor) {
        return invalid(format!("each partition must have {factor} replicas, as the first has"));
    }
    let count_max = ASSIGNMENTS_SIZE_MAX / (topic.name.len() + INDEX_SIZE + factor * NODE_SIZE);
    if count > count_max {
        return invalid(format!("one request can assign only {count_max} such partitions"));
    }
    let nodes = assignments.iter().map(|it| cluster.nodes_of(&it.1));
    Ok(change.with_assignment(nodes.collect::<Result<_, _>>()?))
}

pub(crate) async fn create_partitions(
    cluster: &Cluster,
    user: &User,
    topics: Vec<NewTopic>,
    is_dry_run: bool,
) -> CreatePartitionsResponse {
    let caught_up = cluster.catch_up().await;
    let mut response = CreatePartitionsResponse::default();
    for (topic, unique) in by_name(topics) {
        let grown = async {
            unique?;
            user.check_topic(Operation::Alter, &topic.name)?;
            cluster.check_writable(&topic.name)?;
            caught_up.clone()?;
            let first = cluster.partition(&topic.name, 0).await?;
            let added = cluster.logs_of(&topic.name)?.len() as i32..topic.partitions;
            let (count, has_spare) = (first.voters.len(), first.has_spare);
            let (voters, wanted) = (Replicas { count, has_spare }, first.wanted.map(usize::from));
            let settings = settings::of(&first);
            let change = Planner::grow(
                &topic.name,
                added.clone(),
                &settings,
                voters,
                wanted,
                first.record_size_max,
            )?;
            check_vacant(cluster.client(), &topic.name, added.clone())?;
            let factor = replication_factor(count, has_spare);
            let change = assign(cluster, change, &topic, added.len(), factor)?;
            cluster.change(user, &change, is_dry_run).await
        };
        let mut result = CreatePartitionsTopicResult::default().with_name(text(&topic.name));
        (result.error_code, result.error_message) = status(&grown.await);
        response.results.push(result);
    }
    response
}

pub(crate) async fn delete_topics(
    cluster: &Cluster,
    user: &User,
    topics: Vec<TopicRef>,
) -> DeleteTopicsResponse {
    cluster.refresh().await;
    let mut response = DeleteTopicsResponse::default();
    for topic in topics {
        let (name, id) = topic.fields();
        let mut result = DeletableTopicResult::default()
            .with_name(id.is_nil().then(|| text(name)))
            .with_topic_id(id);
        let deleted = async {
            let name = cluster.resolve(&topic).await?;
            user.check_topic(Operation::Delete, &name)?;
            cluster.check_writable(&name)?;
            (result.name, result.topic_id) = (Some(text(&name)), cluster.topic_id(&name));
            cluster.change(user, &Change::DeleteLogs(cluster.logs_of(&name)?), false).await
        };
        let deleted = deleted.await;
        (result.error_code, result.error_message) = status(&deleted);
        response.responses.push(result);
    }
    response
}
