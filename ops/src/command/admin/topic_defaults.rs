//! The defaults for new topics in `cluster set` and `cluster show`.

use std::time::Duration;

use ringwood_core::topology::{DefaultChanges, TopicDefault, TopicDefaults};
use ringwood_net::client::admin::Change;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::units::{count_in, parse_age, parse_size, show_size};
use serde_json::Value;

use super::parse_optional;

/// One value to clap, which gives nested options another meaning.
type OrOff = Option<i64>;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Args {
    /// Default number of partitions of a new topic, or 'off'
    #[arg(long, group = "setting", value_name = "N")]
    #[arg(value_parser = |text: &str| parse_optional(text, |it| parse_count(TopicDefault::Partitions, it)))]
    topic_partitions: Option<OrOff>,
    /// Default number of replicas of a new topic, 1 to 7, or 'off'; 2 becomes 3
    #[arg(long, group = "setting", value_name = "N")]
    #[arg(value_parser = |text: &str| parse_optional(text, |it| parse_count(TopicDefault::Replicas, it)))]
    topic_replicas: Option<OrOff>,
    /// Default age after which a new topic deletes records (retention.ms), or 'off'
    #[arg(long, group = "setting", value_name = "AGE")]
    #[arg(value_parser = |text: &str| parse_optional(text, parse_millis))]
    topic_retain_for: Option<OrOff>,
    /// Default size that each partition of a new topic keeps (retention.bytes), or 'off'
    #[arg(long, group = "setting", value_name = "SIZE")]
    #[arg(value_parser = |text: &str| parse_optional(text, parse_bytes))]
    topic_retain_size: Option<OrOff>,
    /// Default size limit of a new topic's records and batches (max.message.bytes), up to 24MiB, or 'off'
    #[arg(long, group = "setting", value_name = "SIZE")]
    #[arg(value_parser = |text: &str| parse_optional(text, parse_bytes))]
    topic_max_record_size: Option<OrOff>,
}

fn parse_count(default: TopicDefault, text: &str) -> Result<i64, String> {
    count_in(1..=default.range().end().cast_unsigned())(text)
}

fn parse_millis(text: &str) -> Result<i64, String> {
    let millis = parse_age(text)?.as_nanos().div_ceil(1_000_000);
    Ok(millis.try_into().unwrap_or(i64::MAX))
}

fn parse_bytes(text: &str) -> Result<i64, String> {
    Ok(parse_size(text)?.try_into().unwrap_or(i64::MAX))
}

impl Args {
    /// `None` if no flag is given.
    pub(super) fn change(&self) -> Result<Option<Change>, Failure> {
        let flags = [
            (TopicDefault::Partitions, self.topic_partitions),
            (TopicDefault::Replicas, self.topic_replicas),
            (TopicDefault::RetentionMs, self.topic_retain_for),
            (TopicDefault::RetentionBytes, self.topic_retain_size),
            (TopicDefault::MessageBytes, self.topic_max_record_size),
        ];
        let given = flags.into_iter().filter_map(|(default, value)| Some((default, value?)));
        let changes = DefaultChanges::from_iter(given);
        // Other systems read 0 as "no limit".
        if changes.values().any(|value| *value == Some(0)) {
            let cause = "with a limit of 0, new topics would keep no record";
            return Err(Failure::new(Exit::Usage, cause).fix("use 'off' for no default"));
        }
        Ok((!changes.is_empty()).then_some(Change::SetTopicDefaults(changes)))
    }
}

/// A line for each default, under the name of its flag.
pub(super) fn text(defaults: TopicDefaults) -> String {
    let mut text = String::new();
    for default in TopicDefault::ALL {
        let (flag, show): (&str, fn(u64) -> String) = match default {
            TopicDefault::Partitions => ("topic-partitions", |count| count.to_string()),
            TopicDefault::Replicas => ("topic-replicas", |count| count.to_string()),
            TopicDefault::RetentionMs => ("topic-retain-for", |millis| {
                humantime::format_duration(Duration::from_millis(millis)).to_string()
            }),
            TopicDefault::RetentionBytes => ("topic-retain-size", show_size),
            TopicDefault::MessageBytes => ("topic-max-record-size", show_size),
        };
        let value = match defaults.get(default) {
            Some(value) => u64::try_from(value).map_or("unlimited".into(), show),
            None => "off".into(),
        };
        text.extend([flag, ": ", &value, "\n"]);
    }
    text
}

/// The defaults that are set, as text under the names of Kafka's broker settings.
pub(super) fn json(defaults: TopicDefaults) -> Value {
    defaults.values().map(|(default, value)| (default.name(), value.to_string())).collect()
}
