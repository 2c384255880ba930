//! The settings that all brokers share, which `kafka-configs.sh` calls `--entity-default`. They are the cluster's
//! defaults for new topics.

use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Entry;
use ringwood_core::topology::{DefaultChanges, TopicDefault, TopicDefaults};
use ringwood_net::client::admin::Change;

use super::{SOURCE_CLUSTER, entry};
use crate::cluster::Cluster;
use crate::security::access::User;
use crate::topic::settings::Kind;
use crate::wire::request::Edit;
use crate::wire::{Code, Error};

/// The defaults that are set.
pub(super) fn entries(defaults: TopicDefaults) -> impl Iterator<Item = Entry> {
    defaults.values().map(|(default, value)| {
        let kind = match default {
            TopicDefault::RetentionMs | TopicDefault::RetentionBytes => Kind::Long(0),
            _ => Kind::Int(0, 0),
        };
        entry(default.name(), &value.to_string(), kind).with_config_source(SOURCE_CLUSTER)
    })
}

/// What these edits change in `old`. With `replaces`, the defaults that they do not name are removed.
fn changes(old: TopicDefaults, edits: &[Edit], replaces: bool) -> Result<DefaultChanges, Error> {
    let mut changes = DefaultChanges::new();
    if replaces {
        changes.extend(TopicDefault::ALL.map(|default| (default, None)));
    }
    for edit in edits {
        let Some(default) = TopicDefault::named(&edit.name) else {
            let names = TopicDefault::ALL.map(TopicDefault::name).join(", ");
            let cause = format!("{:.100} cannot be set for all brokers, only {names}", edit.name);
            return Err(Error::new(Code::InvalidRequest, cause));
        };
        let value = match (edit.operation, &edit.value) {
            (0, None) | (1, _) => None,
            (0, Some(text)) => {
                let value = text.trim().parse().ok().filter(|it| default.range().contains(it));
                Some(value.ok_or_else(|| Error::new(Code::InvalidConfig, default.rule()))?)
            }
            _ => {
                let cause = format!("{} can only be set or reset", default.name());
                return Err(Error::new(Code::InvalidConfig, cause));
            }
        };
        changes.insert(default, value);
    }
    changes.retain(|default, value| old.get(*default) != *value);
    Ok(changes)
}

pub(super) async fn alter(
    cluster: &Cluster,
    user: &User,
    edits: &[Edit],
    replaces: bool,
    is_dry_run: bool,
) -> Result<(), Error> {
    let changes = changes(cluster.topology().topic_defaults, edits, replaces)?;
    if changes.is_empty() {
        return Ok(());
    }
    cluster.change(user, &Change::SetTopicDefaults(changes), is_dry_run).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_become_the_changes_that_they_make() {
        let old = [(TopicDefault::Partitions, Some(3)), (TopicDefault::RetentionMs, Some(5))];
        let old = TopicDefaults::default().changed(&old.into());
        let edits =
            [Edit::new("num.partitions", Some(" 3")), Edit::new("log.retention.bytes", Some("-1"))];
        let set = (TopicDefault::RetentionBytes, Some(-1));
        assert_eq!(changes(old, &edits, false), Ok([set].into()));
        assert_eq!(changes(old, &edits, true), Ok([set, (TopicDefault::RetentionMs, None)].into()));
        for (name, value, code) in [
            ("num.partitions", "0", Code::InvalidConfig),
            ("log.retention.ms", "7d", Code::InvalidConfig),
            ("message.max.bytes", "50000000", Code::InvalidConfig),
            ("log.retention.hours", "1", Code::InvalidRequest),
        ] {
            let refused = changes(old, &[Edit::new(name, Some(value))], false);
            assert_eq!(refused.unwrap_err().0, code, "{name}");
        }
    }
}
