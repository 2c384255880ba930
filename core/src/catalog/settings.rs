//! The settings of Kafka topics: text pairs that the catalog stores with a log, and does not act on.

use std::collections::BTreeMap;

use super::{Catalog, Check, Refusal};
use crate::id::GroupId;

/// Settings of one log. Kafka has about 40.
const COUNT_MAX: usize = 64;
/// Bytes in the settings of one log.
const LOG_SIZE_MAX: usize = 16 << 10;
/// Bytes in the settings of all logs. Every node rewrites them with each change to the topology.
const CLUSTER_SIZE_MAX: usize = 4 << 20;
/// The JSON punctuation of one pair, which counts toward both sizes.
const PAIR_OVERHEAD: usize = 6;

/// Values by name.
pub(super) type Settings = BTreeMap<String, String>;
/// New values by name. `None` removes a setting.
pub type SettingChanges = BTreeMap<String, Option<String>>;

/// A warning if a topic's settings ask for more copies than the majority that acknowledges a write. As in
/// Kafka, a value above the number of replicas means all of them.
#[must_use]
pub fn in_sync_warning(settings: &Settings, voter_count: usize) -> Option<String> {
    let wanted: usize = settings.get("min.insync.replicas")?.trim().parse().ok()?;
    let majority = voter_count / 2 + 1;
    (wanted.min(voter_count) > majority).then(|| format!(
        "min.insync.replicas={wanted} is not honoured: a write is acknowledged once it is on the disks of a majority of the replicas, {majority} of {voter_count}"
    ))
}

pub(super) fn changed(mut settings: Settings, changes: &SettingChanges) -> Settings {
    for (name, value) in changes {
        match value {
            Some(value) => settings.insert(name.clone(), value.clone()),
            None => settings.remove(name),
        };
    }
    settings
}

fn size(settings: &Settings) -> usize {
    let pairs = settings.iter();
    pairs.map(|(name, value)| name.len() + value.len() + PAIR_OVERHEAD).sum()
}

impl Catalog {
    /// Checks the new settings of a log, which need not exist yet.
    pub(super) fn check_settings(
        &self,
        group: GroupId,
        settings: &Settings,
    ) -> Result<(), Refusal> {
        if settings.is_empty() {
            return Ok(());
        }
        self.require_level_2("topic settings")?;
        let (count, own_size) = (settings.len(), size(settings));
        if count > COUNT_MAX || own_size > LOG_SIZE_MAX {
            let reason = format!(
                "the topic would have {count} settings of {own_size} bytes, and the limits are {COUNT_MAX} and {LOG_SIZE_MAX}"
            );
            let fix = "use fewer or shorter settings";
            return Err(Refusal::new(Check::Limit, reason, fix));
        }
        let others = self.user_logs().filter(|(other, _)| *other != group);
        let others = others.map(|(_, log)| &log.settings);
        let kept = self.topics.values().map(|topic| &topic.settings);
        let total = own_size + others.chain(kept).map(size).sum::<usize>();
        if total > CLUSTER_SIZE_MAX {
            let reason = format!(
                "the settings of all topics would have {total} bytes, and the limit is {CLUSTER_SIZE_MAX}"
            );
            let fix = "remove settings or topics that are not needed";
            return Err(Refusal::new(Check::Limit, reason, fix));
        }
        Ok(())
    }
}
