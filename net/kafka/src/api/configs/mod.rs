//! Describes and changes the settings of topics and brokers.

mod broker;
mod defaults;

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult as Entry, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{AlterConfigsResponse, DescribeConfigsResponse};
use ringwood_core::catalog::in_sync_warning;
use ringwood_core::topology::TopicDefault;
use ringwood_net::client::admin::LogOptions;

use crate::cluster::Cluster;
use crate::options::Options;
use crate::security::access::{Operation, User};
use crate::topic::settings::{self, Kind, Settings};
use crate::wire::request::{Edit, Resource};
use crate::wire::{Code, Error, SOURCE_DEFAULT, status, text};

const RESOURCE_TOPIC: i8 = 2;
const RESOURCE_BROKER: i8 = 4;
const SOURCE_TOPIC: i8 = 1;
/// A default that was set for all brokers.
const SOURCE_CLUSTER: i8 = 3;

fn entry(name: &str, value: &str, kind: Kind) -> Entry {
    Entry::default()
        .with_name(text(name))
        .with_value(Some(text(value)))
        .with_config_type(kind.code())
        .with_config_source(SOURCE_DEFAULT)
        .with_documentation(None)
}

fn synonym(name: &str, value: &str, source: i8) -> DescribeConfigsSynonym {
    let synonym = DescribeConfigsSynonym::default().with_name(text(name));
    synonym.with_value(Some(text(value))).with_source(source)
}

/// As in Kafka, the built-in retention time has the name of the setting in hours. It is -1 in any unit.
fn built_in_synonym(name: &str, value: &str) -> DescribeConfigsSynonym {
    let is_retention_time = name == TopicDefault::RetentionMs.name();
    synonym(if is_retention_time { "log.retention.hours" } else { name }, value, SOURCE_DEFAULT)
}

/// The values that a topic's setting can take, from the one in effect to the built-in default.
fn topic_synonyms(
    set: &Settings,
    name: &str,
    built_in: Option<&str>,
) -> Vec<DescribeConfigsSynonym> {
    let broker_name = broker::name_of_default(name);
    let own = set.get(name).map(|value| synonym(name, value, SOURCE_TOPIC));
    let copied = settings::defaults::copied(set, name);
    let copied = copied.map(|value| synonym(broker_name, value, SOURCE_CLUSTER));
    let built_in = built_in.map(|value| built_in_synonym(broker_name, value));
    [own, copied, built_in].into_iter().flatten().collect()
}

/// All settings of a topic with this many voters.
pub(crate) fn topic_entries(set: &Settings, voter_count: usize, has_spare: bool) -> Vec<Entry> {
    let in_sync_min = settings::in_sync_min(voter_count, has_spare);
    let warning = in_sync_warning(set, voter_count);
    let entries = settings::with_defaults(set, in_sync_min).map(|(name, value, kind)| {
        match set.contains_key(name) {
            true => {
                let warning = warning.as_deref().filter(|_| name == settings::MIN_INSYNC_REPLICAS);
                let entry = entry(name, &value, kind).with_config_source(SOURCE_TOPIC);
                entry.with_documentation(warning.map(text))
            }
            false if settings::defaults::value(set, name).is_some() => {
                entry(name, &value, kind).with_config_source(SOURCE_CLUSTER)
            }
            false => entry(name, &value, kind),
        }
    });
    let unset = Settings::new();
    let built_in = settings::with_defaults(&unset, in_sync_min);
    let built_in = BTreeMap::from_iter(built_in.map(|(name, value, _)| (name, value)));
    let entries = entries.map(|entry| {
        let built_in = built_in.get(entry.name.as_str()).map(String::as_str);
        let synonyms = topic_synonyms(set, &entry.name, built_in);
        entry.with_synonyms(synonyms)
    });
    entries.collect()
}

pub(crate) async fn describe_configs(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    mut resources: Vec<Resource<String>>,
    wants_synonyms: bool,
) -> DescribeConfigsResponse {
    cluster.refresh().await;
    // A repeated name would multiply the size of the response.
    let mut seen = BTreeSet::new();
    resources.retain(|it| seen.insert((it.kind, it.name.clone())));
    let mut response = DescribeConfigsResponse::default();
    for Resource { kind, name, settings: wanted } in resources {
        let found = entries(cluster, options, user, kind, &name).await;
        let mut result = DescribeConfigsResult::default();
        (result.error_code, result.error_message) = status(&found);
        result.configs = found.unwrap_or_default();
        result
            .configs
            .retain(|it| wanted.is_empty() || wanted.iter().any(|key| key == it.name.as_str()));
        for entry in &mut result.configs {
            if !wants_synonyms {
                entry.synonyms.clear();
            } else if kind == RESOURCE_BROKER {
                let value = entry.value.as_deref().unwrap_or_default();
                entry.synonyms.insert(0, synonym(&entry.name, value, entry.config_source));
            }
        }
        response.results.push(result.with_resource_type(kind).with_resource_name(text(&name)));
    }
    response
}

async fn entries(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    kind: i8,
    name: &str,
) -> Result<Vec<Entry>, Error> {
    if kind == RESOURCE_BROKER {
        user.check_status(Operation::DescribeConfigs)?;
    }
    match kind {
        RESOURCE_TOPIC => {
            if let Some(group) = cluster.viewed_log(name)
                && user.on_view(Operation::DescribeConfigs)
            {
                let replicas = cluster.log_of_group(group).await.map_or(1, |it| it.voters.len());
                let set = [(settings::CLEANUP_POLICY.into(), "compact".into())].into();
                return Ok(topic_entries(&set, replicas, false));
            }
            user.check_topic(Operation::DescribeConfigs, name)?;
            let first = cluster.partition(name, 0).await?;
            Ok(topic_entries(&settings::of(&first), first.voters.len(), first.has_spare))
        }
        // The empty name stands for the dynamic defaults of all brokers.
        RESOURCE_BROKER if name.is_empty() => {
            Ok(defaults::entries(cluster.topology().topic_defaults).collect())
        }
        RESOURCE_BROKER => broker::broker_entries(cluster, options, user, name),
        _ => Err(Error::new(Code::InvalidRequest, "only topics and brokers have settings")),
    }
}

fn check_edits(edits: &[Edit], replaces: bool) -> Result<(), Error> {
    let names = BTreeSet::from_iter(edits.iter().map(|it| &it.name));
    let lacks_value = |it: &Edit| !replaces && it.operation != 1 && it.value.is_none();
    if names.len() < edits.len() || edits.iter().any(lacks_value) {
        let cause = "a setting is given twice, or without a value";
        return Err(Error::new(Code::InvalidRequest, cause));
    }
    Ok(())
}

/// Whether a partition has other settings than the first, which are those that the topic reports.
async fn has_unlike_partitions(cluster: &Cluster, topic: &str) -> Result<bool, Error> {
    let first = cluster.partition(topic, 0).await?;
    for index in 1..cluster.logs_of(topic)?.len() as i32 {
        let partition = cluster.partition(topic, index).await?;
        if !LogOptions::default().aligns(&first, &[&partition]) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// With `replaces`, the settings that are not given are reset.
pub(crate) async fn alter_configs(
    cluster: &Cluster,
    user: &User,
    resources: Vec<Resource<Edit>>,
    replaces: bool,
    is_dry_run: bool,
) -> AlterConfigsResponse {
    let caught_up = cluster.catch_up().await;
    let mut response = AlterConfigsResponse::default();
    for Resource { kind, name, settings: edits } in resources {
        let altered = async {
            if kind != RESOURCE_TOPIC {
                user.check_cluster(Operation::AlterConfigs)?;
                if kind == RESOURCE_BROKER && name.is_empty() {
                    check_edits(&edits, replaces)?;
                    caught_up.clone()?;
                    return defaults::alter(cluster, user, &edits, replaces, is_dry_run).await;
                }
                if kind != RESOURCE_BROKER || replaces {
                    return Err(broker::unchangeable());
                }
                caught_up.clone()?;
                return broker::throttle(cluster, user, &name, &edits, is_dry_run).await;
            }
            user.check_topic(Operation::AlterConfigs, &name)?;
            cluster.check_writable(&name)?;
            check_edits(&edits, replaces)?;
            caught_up.clone()?;
            let old = settings::of(&*cluster.partition(&name, 0).await?);
            let base = if replaces { settings::defaults::only(&old) } else { old.clone() };
            let planner = cluster.planner();
            let new = planner.edit(base, &edits)?;
            // A request that replaces all settings repeats those that it has read, and does not mean to set them.
            let sets_all = !replaces && has_unlike_partitions(cluster, &name).await?;
            if new == old && !sets_all {
                return Ok(());
            }
            let named = if sets_all { &edits[..] } else { &[] };
            let change = planner.alter(cluster.logs_of(&name)?, None, &old, &new, named);
            cluster.change(user, &change, is_dry_run).await
        };
        let mut result = AlterConfigsResourceResponse::default();
        (result.error_code, result.error_message) = status(&altered.await);
        response.responses.push(result.with_resource_type(kind).with_resource_name(text(&name)));
    }
    response
}
