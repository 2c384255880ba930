//! Adds the shards and retention limits from the nodes' handshakes to a survey.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_core::frame::extension::Settings;
use ringwood_core::id::NodeId;
use ringwood_core::shard;
use serde::Serialize;

use super::Survey;
use crate::cli::output::Wide;
use crate::cli::units::show_size;

/// The retention limits of a log on one node. Null means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Retention {
    bytes: Option<Wide>,
    seconds: Option<Wide>,
}

impl From<shard::Retention> for Retention {
    fn from(limits: shard::Retention) -> Self {
        Self { bytes: limits.bytes.map(Wide), seconds: limits.seconds.map(Wide) }
    }
}

impl Retention {
    fn of(settings: &Settings, group: u32) -> Self {
        let limit = |value| (value != u64::MAX).then_some(Wide(value));
        let found = settings.retention.binary_search_by_key(&group, |log| log.group);
        found.map_or_else(
            |_| Self::default(),
            |at| Self {
                bytes: limit(settings.retention[at].bytes),
                seconds: limit(settings.retention[at].seconds),
            },
        )
    }

    pub fn text(self) -> String {
        let age = self
            .seconds
            .map(|age| humantime::format_duration(Duration::from_secs(age.0)).to_string());
        let limits = age.into_iter().chain(self.bytes.map(|size| show_size(size.0)));
        limits.reduce(|age, size| format!("{age} or {size}")).unwrap_or_else(|| "unlimited".into())
    }
}

impl Survey {
    /// A node without settings speaks wire version 1: it has one shard, and does not report its
    /// retention.
    pub(crate) fn add_settings(&mut self, all: &BTreeMap<NodeId, Settings>) {
        let mut by_name = BTreeMap::new();
        for node in self.nodes.iter_mut().filter(|node| node.reachable) {
            let settings = all.get(&NodeId(node.id.0));
            node.shards = Some(settings.map_or(1, |settings| settings.shard_count));
            by_name.extend(settings.map(|settings| (&node.name, settings)));
        }
        let newest = all.values().max_by_key(|settings| settings.revision);
        for (log, shard) in self.logs.iter_mut().zip(newest.iter().flat_map(|it| &it.log_shards)) {
            log.shard = *shard;
            for replica in &mut log.replicas {
                replica.retention =
                    by_name.get(&replica.node).map(|it| Retention::of(it, log.group));
                if log.leader.as_ref() == Some(&replica.node) {
                    log.retention = replica.retention;
                }
            }
        }
    }
}
