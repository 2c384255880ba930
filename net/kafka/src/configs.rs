//! Describes and changes settings. Only a topic's retention can be changed.

use std::time::Duration;

use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::{
    AlterConfigsResponse, DescribeConfigsResponse, IncrementalAlterConfigsResponse,
    alter_configs_response, incremental_alter_configs_response,
};
use ringwood_net::client::admin::{Change, LogOptions, LogView};

use crate::Broker;
use crate::access::User;
use crate::topics::first_partition;
use crate::wire::request::{Resource, Setting};
use crate::wire::{Code, Error, status, text};

pub(crate) const RESOURCE_TOPIC: i8 = 2;
const RESOURCE_BROKER: i8 = 4;
const SOURCE_TOPIC: i8 = 1;
const SOURCE_DEFAULT: i8 = 5;
const OPERATION_SET: i8 = 0;
const OPERATION_RESET: i8 = 1;

/// Settings with only one possible value.
const FIXED: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("max.message.bytes", "1048588"),
    ("message.timestamp.type", "CreateTime"),
    ("unclean.leader.election.enable", "false"),
];
/// Settings that programs commonly give, and that have no counterpart here.
const IGNORED: [&str; 4] = [
    "compression.type",
    "min.insync.replicas",
    "segment.bytes",
    "segment.ms",
];

pub(crate) fn apply(mut options: LogOptions, settings: &[Setting]) -> Result<LogOptions, Error> {
    for (name, operation, value) in settings {
        let invalid = |why: &str| Error::new(Code::InvalidConfig, format!("{name:.100} {why}"));
        let value = match *operation {
            OPERATION_SET => value.as_deref().map(str::trim),
            OPERATION_RESET => None,
            _ => return Err(invalid("can only be set or reset")),
        };
        let limit = || {
            value
                .filter(|it| *it != "-1")
                .map(str::parse::<u64>)
                .transpose()
                .map_err(|_| invalid("must be a number, or -1 for no limit"))
        };
        match (name.as_str(), FIXED.iter().find(|(fixed, _)| fixed == name)) {
            ("retention.ms", _) => {
                options = options.retain_for(limit()?.map(Duration::from_millis))
            }
            ("retention.bytes", _) => options = options.retain_size(limit()?),
            (_, Some((_, only))) if value.is_some_and(|it| it != *only) => {
                return Err(invalid(&format!("must be {only} in Ringwood")));
            }
            (name, None) if !IGNORED.contains(&name) => {
                return Err(invalid("is not supported by Ringwood"));
            }
            _ => {}
        }
    }
    Ok(options)
}

fn entry(name: &str, value: impl ToString) -> DescribeConfigsResourceResult {
    let entry = DescribeConfigsResourceResult::default()
        .with_name(text(name))
        .with_value(Some(text(&value.to_string())));
    entry
        .with_config_source(SOURCE_DEFAULT)
        .with_read_only(true)
}

fn topic_entries(log: &LogView) -> Vec<DescribeConfigsResourceResult> {
    let limit = |name, value: Option<u64>| match value {
        Some(value) => entry(name, value.min(i64::MAX as u64))
            .with_config_source(SOURCE_TOPIC)
            .with_read_only(false),
        None => entry(name, -1).with_read_only(false),
    };
    let limits = log.retention.unwrap_or_default();
    let mut entries = vec![
        limit(
            "retention.ms",
            limits.seconds.map(|it| it.saturating_mul(1000)),
        ),
        limit("retention.bytes", limits.bytes),
        entry("min.insync.replicas", log.voters.len() / 2 + 1),
        entry("compression.type", "uncompressed"),
    ];
    entries.extend(FIXED.map(|(name, value)| entry(name, value)));
    entries
}

impl Broker {
    pub(crate) async fn describe_configs(
        &self,
        resources: Vec<Resource<String>>,
    ) -> DescribeConfigsResponse {
        let overview = self.client.overview().await;
        let protocol = self.security.server_config().map_or("PLAINTEXT", |_| "SSL");
        let entries = |kind, name: &str| match kind {
            RESOURCE_TOPIC => Ok(topic_entries(first_partition(
                overview.as_ref().map_err(Clone::clone)?,
                name,
            )?)),
            RESOURCE_BROKER => Ok(vec![
                entry("auto.create.topics.enable", self.settings.auto_create),
                entry(
                    "advertised.listeners",
                    format!("{protocol}://{}", self.settings.advertised),
                ),
                entry("num.partitions", self.settings.partitions),
            ]),
            _ => Err(Error::new(
                Code::InvalidRequest,
                "only topics and brokers have settings",
            )),
        };
        let results = resources.into_iter().map(|(kind, name, keys)| {
            let (found, mut result) = (entries(kind, &name), DescribeConfigsResult::default());
            (result.error_code, result.error_message) = status(&found);
            result.configs = found.unwrap_or_default();
            result
                .configs
                .retain(|it| keys.is_empty() || keys.iter().any(|key| key == it.name.as_str()));
            result
                .with_resource_type(kind)
                .with_resource_name(text(&name))
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    }

    pub(crate) async fn alter_configs(
        &self,
        user: &User,
        resources: Vec<Resource<Setting>>,
        is_dry_run: bool,
    ) -> IncrementalAlterConfigsResponse {
        self.refresh().await;
        let mut response = IncrementalAlterConfigsResponse::default();
        for (kind, name, settings) in resources {
            let altered = async {
                if kind != RESOURCE_TOPIC {
                    return Err(Error::new(
                        Code::InvalidRequest,
                        "only the settings of topics can be changed",
                    ));
                }
                self.change(
                    user,
                    Change::AlterLogs(
                        self.existing_logs(&name)?,
                        apply(LogOptions::default(), &settings)?,
                    ),
                    is_dry_run,
                )
                .await
            };
            let mut result =
                incremental_alter_configs_response::AlterConfigsResourceResponse::default();
            (result.error_code, result.error_message) = status(&altered.await);
            response.responses.push(
                result
                    .with_resource_type(kind)
                    .with_resource_name(text(&name)),
            );
        }
        response
    }

    /// The older API, which resets the settings that are not given.
    pub(crate) async fn replace_configs(
        &self,
        user: &User,
        mut resources: Vec<Resource<Setting>>,
        is_dry_run: bool,
    ) -> AlterConfigsResponse {
        for (.., settings) in &mut resources {
            settings.splice(
                ..0,
                ["retention.ms", "retention.bytes"]
                    .map(|name| (name.into(), OPERATION_RESET, None)),
            );
        }
        let results = self
            .alter_configs(user, resources, is_dry_run)
            .await
            .responses
            .into_iter()
            .map(|it| {
                alter_configs_response::AlterConfigsResourceResponse::default()
                    .with_error_code(it.error_code)
                    .with_error_message(it.error_message)
                    .with_resource_type(it.resource_type)
                    .with_resource_name(it.resource_name)
            });
        AlterConfigsResponse::default().with_responses(results.collect())
    }
}
