//! Validates requests to create, alter and grow a topic, and turns them into catalog changes.

use std::ops::Range;

use ringwood_core::limits::{GROUP_COUNT_MAX, NAME_SIZE_MAX, VOTER_COUNT_MAX};
use ringwood_core::topology::{Level, SPARED_FACTOR, Topology};
use ringwood_net::client::admin::{Change, LogOptions, Overview};

use crate::topic::names::{check_topic, log_name};
use crate::topic::settings::{self, Settings};
use crate::wire::request::Edit;
use crate::wire::{Code, Error};

/// The names of all partitions of a topic must fit in one catalog request, with an index and
/// punctuation each.
const NAMES_SIZE_MAX: usize = 1_000_000;
const NAME_OVERHEAD: usize = 36;
/// The fewest replicas that survive the loss of one.
const FAULT_TOLERANT_COUNT: usize = 3;

/// Builds the changes that one cluster can store.
#[derive(Clone, Copy, Debug)]
pub struct Planner {
    /// The cluster stores only what release 0.1.1 does. A new cluster is at level 0 until its catalog
    /// starts, so that level says nothing.
    pub(crate) is_at_level_1: bool,
    node_count: usize,
    has_archive: bool,
}

/// The replicas of each partition.
#[derive(Clone, Copy, Debug)]
pub struct Replicas {
    /// With the spare.
    pub count: usize,
    /// The replication factor is one less.
    pub has_spare: bool,
}

impl Planner {
    #[must_use]
    pub fn new(overview: &Overview) -> Self {
        Self {
            is_at_level_1: overview.level == Level::V1.0,
            node_count: overview.members.len(),
            has_archive: overview.archive.is_some(),
        }
    }

    pub(crate) fn of(topology: &Topology) -> Self {
        Self {
            is_at_level_1: topology.level == Level::V1,
            node_count: topology.nodes.len(),
            has_archive: topology.archive.is_some(),
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn default_replicas(self) -> usize {
        self.node_count.min(FAULT_TOLERANT_COUNT)
    }

    /// The replicas for a replication factor. In Raft, two replicas need both nodes, so they get
    /// a spare where there are three nodes.
    pub fn replicas(self, factor: i16) -> Result<Replicas, Error> {
        match usize::try_from(factor) {
            Ok(factor @ 1..=VOTER_COUNT_MAX) => {
                let has_spare = factor == SPARED_FACTOR && self.node_count > factor;
                let count = factor + usize::from(has_spare);
                Ok(Replicas { count, has_spare })
            }
            _ => Err(Error::new(
                Code::InvalidReplicationFactor,
                format!("the replication factor must be 1 to {VOTER_COUNT_MAX}"),
            )),
        }
    }

    /// Applies edits to `base`, and keeps what the cluster can store.
    pub fn edit(self, base: Settings, edits: &[Edit]) -> Result<Settings, Error> {
        let may_tier = self.has_archive || settings::tiering::is_enabled(&base);
        let mut new = settings::edit(base, edits)?;
        settings::tiering::check(&new, may_tier)?;
        if self.is_at_level_1 {
            settings::drop_unstorable(&mut new);
        }
        Ok(new)
    }

    /// Creates a topic. `settings` come from [`Self::edit`].
    pub fn create(
        self,
        topic: &str,
        partitions: i32,
        replicas: Option<Replicas>,
        settings: &Settings,
    ) -> Result<Change, Error> {
        check_topic(topic)?;
        let (logs, none) = (new_logs(topic, 0..partitions)?, Settings::new());
        if self.is_at_level_1 && logs.iter().any(|it| it.len() > NAME_SIZE_MAX) {
            let cause = "a name of this length needs `ringwood cluster upgrade`";
            return Err(Error::new(Code::InvalidTopicException, cause));
        }
        let change = Change::CreateLogs(logs, options(&none, settings, replicas));
        Ok(self.with_settings(change, &none, settings))
    }

    /// Changes the settings of the topic with these logs, and their replicas if a count is given.
    #[must_use]
    pub fn alter(
        self,
        logs: Vec<String>,
        replicas: Option<Replicas>,
        old: &Settings,
        new: &Settings,
    ) -> Change {
        let change = Change::AlterLogs(logs, options(old, new, replicas));
        self.with_settings(change, old, new)
    }

    /// Adds partitions that are like the first, which has `voters` of its `wanted` replicas.
    pub fn grow(
        topic: &str,
        partitions: Range<i32>,
        settings: &Settings,
        voters: Replicas,
        wanted: Option<usize>,
        record_size_max: Option<u64>,
    ) -> Result<Change, Error> {
        // If the first will grow with the cluster, the new partitions must do so too.
        let replicas = (wanted <= Some(voters.count)).then_some(voters);
        let options = options(&Settings::new(), settings, replicas).spare(voters.has_spare);
        // A `max.message.bytes` that release 0.1.2 has stored is no limit of the log.
        let options = options.max_record_size(record_size_max);
        Ok(Change::CreateLogs(new_logs(topic, partitions)?, options))
    }

    /// Adds the difference between two sets of settings to a change.
    fn with_settings(self, change: Change, old: &Settings, new: &Settings) -> Change {
        let changed = old.keys().chain(new.keys()).filter(|name| {
            old.get(*name) != new.get(*name)
                && !(self.is_at_level_1 && settings::is_retention(name))
        });
        let changed = changed.map(|name| (name.clone(), new.get(name).cloned()));
        change.with_settings(changed.collect())
    }
}

fn options(old: &Settings, new: &Settings, replicas: Option<Replicas>) -> LogOptions {
    let options = settings::log_options(old, new).for_topic();
    replicas.map_or(options, |it| options.replicas(it.count).spare(it.has_spare))
}

/// The logs of these new partitions of a topic.
fn new_logs(topic: &str, partitions: Range<i32>) -> Result<Vec<String>, Error> {
    let count_max = GROUP_COUNT_MAX.min(NAMES_SIZE_MAX / (topic.len() + NAME_OVERHEAD));
    if partitions.is_empty() || partitions.end as usize > count_max {
        let rule = format!("the partition count must be {} to {count_max}", partitions.start + 1);
        return Err(Error::new(Code::InvalidPartitions, rule));
    }
    Ok(partitions.map(|index| log_name(topic, index)).collect())
}

#[cfg(test)]
mod tests {
    use ringwood_core::catalog::{Catalog, Health};
    use ringwood_core::id::{GroupId, NodeId, UnixSeconds};
    use ringwood_core::placement::Placement;
    use ringwood_core::topology::Voter;

    use super::*;

    /// The settings that the catalog stores in another unit or form, and awkward values of each.
    const VALUES: &str = "\
        cleanup.policy delete compact compact,delete delete,compact
        retention.ms -1 0 1 999 86400500 9223372036854775807
        retention.bytes -5 -1 0 1 9223372036854775807
        delete.retention.ms 0 86400000 9223372036854775807
        min.compaction.lag.ms 0 1
        max.compaction.lag.ms 1 9223372036854775807
        min.cleanable.dirty.ratio 0.0 0.00012345678 0.5 1.0
        max.message.bytes 0 1000 1048576 1048588 2000000
        min.insync.replicas 1 2 9
        segment.bytes 14 1073741824
        segment.ms 1 9223372036854775807";

    #[test]
    fn every_declared_setting_reads_back_after_any_earlier_declaration() {
        let voter = Voter { id: NodeId(1), name: "n1".into(), address: "h:1".into() };
        for seed in 0..100 {
            let topology = Topology::fixed(std::slice::from_ref(&voter), &[], &Placement::SINGLE);
            let (mut catalog, mut random) =
                (Catalog::founding(topology), fastrand::Rng::with_seed(seed));
            catalog.enable();
            let found = catalog.entry(0, UnixSeconds(1), catalog.found(catalog.topology()));
            catalog.apply(found).unwrap();
            let (planner, mut old) = (Planner::of(catalog.topology()), None);
            for id in 1..10 {
                let rows = VALUES.lines().filter_map(|row| {
                    let words = Vec::from_iter(row.split_whitespace());
                    let value = words[random.usize(1..words.len())];
                    random.bool().then(|| (words[0].to_owned(), value.to_owned()))
                });
                let declared = Settings::from_iter(rows);
                let edits =
                    Vec::from_iter(declared.iter().map(|(name, it)| Edit::new(name, Some(it))));
                let new = planner.edit(Settings::new(), &edits).unwrap();
                let change = match &old {
                    None => planner.create("t", 1, None, &new).unwrap(),
                    Some(old) => planner.alter(vec!["t-0".into()], None, old, &new),
                };
                let action = catalog.plan(&change, &Health::default()).unwrap().1.unwrap();
                catalog.apply(catalog.entry(id, UnixSeconds(1), action)).unwrap();
                let read = settings::of(&catalog.topology().logs[&GroupId(1)]);
                assert_eq!(read, declared, "seed {seed}, after {old:?}");
                old = Some(read);
            }
        }
    }
}
