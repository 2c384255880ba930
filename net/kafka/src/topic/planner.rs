//! Validates requests to create, alter and grow a topic, and turns them into catalog changes.

use std::ops::Range;

use ringwood_core::limits::{GROUP_COUNT_MAX, VOTER_COUNT_MAX};
use ringwood_core::topology::{SPARED_FACTOR, TopicDefault, TopicDefaults, Topology};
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

/// Builds the changes to the topics of one cluster.
#[derive(Clone, Copy, Debug)]
pub struct Planner {
    node_count: usize,
    has_archive: bool,
    defaults: TopicDefaults,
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
            node_count: overview.members.len(),
            has_archive: overview.archive.is_some(),
            defaults: overview.topic_defaults,
        }
    }

    pub(crate) fn of(topology: &Topology) -> Self {
        Self {
            node_count: topology.nodes.len(),
            has_archive: topology.archive.is_some(),
            defaults: topology.topic_defaults,
        }
    }

    pub(crate) fn default_replicas(self) -> usize {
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

    /// The cluster's default for the partition count of a new topic.
    #[must_use]
    pub fn default_partitions(self) -> Option<i32> {
        self.defaults.get(TopicDefault::Partitions)?.try_into().ok()
    }

    /// The replicas of a new topic, for this replication factor or else the cluster's default.
    pub fn new_replicas(self, factor: Option<i16>) -> Result<Option<Replicas>, Error> {
        let default = self.defaults.get(TopicDefault::Replicas).and_then(|it| it.try_into().ok());
        factor.or(default).map(|factor| self.replicas(factor)).transpose()
    }

    /// The settings of a new topic, before its creator's edits.
    #[must_use]
    pub fn new_settings(self) -> Settings {
        settings::defaults::copy(self.defaults)
    }

    /// Applies edits to `base`.
    pub fn edit(self, base: Settings, edits: &[Edit]) -> Result<Settings, Error> {
        let may_tier = self.has_archive || settings::tiering::is_enabled(&base);
        let new = settings::edit(base, edits)?;
        settings::tiering::check(&new, may_tier)?;
        Ok(new)
    }

    /// Creates a topic. `settings` come from an [edit](Self::edit) of [`Self::new_settings`].
    pub fn create(
        self,
        topic: &str,
        partitions: i32,
        replicas: Option<Replicas>,
        settings: &Settings,
    ) -> Result<Change, Error> {
        check_topic(topic)?;
        let (logs, none) = (new_logs(topic, 0..partitions)?, Settings::new());
        let change = Change::CreateLogs(logs, options(&none, settings, &[], replicas));
        Ok(self.with_settings(change, &none, settings))
    }

    /// Changes the settings of the topic with these logs, and their replicas if a count is given.
    ///
    /// `old` describes only the first log. If the others differ, `named` has the edits that must reach them too.
    #[must_use]
    pub fn alter(
        self,
        logs: Vec<String>,
        replicas: Option<Replicas>,
        old: &Settings,
        new: &Settings,
        named: &[Edit],
    ) -> Change {
        let change = Change::AlterLogs(logs, options(old, new, named, replicas));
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
        let options = options(&Settings::new(), settings, &[], replicas).spare(voters.has_spare);
        // A `max.message.bytes` that release 0.1.2 has stored is no limit of the log.
        let options = options.max_record_size(record_size_max);
        Ok(Change::CreateLogs(new_logs(topic, partitions)?, options))
    }

    /// Adds the difference between two sets of settings to a change.
    fn with_settings(self, change: Change, old: &Settings, new: &Settings) -> Change {
        let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
        let changed = changed.map(|name| (name.clone(), new.get(name).cloned()));
        change.with_settings(changed.collect())
    }
}

fn options(
    old: &Settings,
    new: &Settings,
    named: &[Edit],
    replicas: Option<Replicas>,
) -> LogOptions {
    let options = settings::log_options(old, new, named).for_topic();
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
        min.insync.replicas 1 2
        segment.bytes 14 1073741824
        segment.ms 1 9223372036854775807";

    fn catalog() -> Catalog {
        let voter = Voter { id: NodeId(1), name: "n1".into(), address: "h:1".into() };
        let mut catalog = Catalog::founding(Topology::founding(&[voter], &[], &Placement::SINGLE));
        catalog.enable();
        let found = catalog.entry(0, UnixSeconds(1), catalog.found(catalog.topology()));
        catalog.apply(found).unwrap();
        catalog
    }

    fn apply(catalog: &mut Catalog, change: &Change) {
        let action = catalog.plan(change, &Health::default()).unwrap().1.unwrap();
        catalog.apply(catalog.entry(catalog.topology().revision, UnixSeconds(1), action)).unwrap();
    }

    fn with_defaults() -> Catalog {
        let mut catalog = catalog();
        let defaults = [
            (TopicDefault::RetentionMs, Some(60_500)),
            (TopicDefault::RetentionBytes, Some(-1)),
            (TopicDefault::MessageBytes, Some(3_000_000)),
        ];
        apply(&mut catalog, &Change::SetTopicDefaults(defaults.into()));
        catalog
    }

    #[test]
    fn a_default_applies_unless_the_topic_has_its_own_value_or_only_compacts() {
        for (edit, seconds) in [
            (Edit::new("flush.ms", Some("1")), Some(61)),
            (Edit::new("retention.ms", Some("1000")), Some(1)),
            (Edit::new("retention.ms", Some("-1")), None),
            (Edit::new("cleanup.policy", Some("compact")), None),
        ] {
            let mut catalog = with_defaults();
            let planner = Planner::of(catalog.topology());
            let limits = |catalog: &Catalog| {
                let log = &catalog.topology().logs[&GroupId(1)];
                (log.retention.unwrap().seconds, log.record_size_max)
            };
            let declared = planner.edit(planner.new_settings(), &[edit]).unwrap();
            apply(&mut catalog, &planner.create("t", 1, None, &declared).unwrap());
            assert_eq!(limits(&catalog), (seconds, Some(3_000_000)), "{declared:?}");

            let reset = settings::defaults::only(&declared);
            apply(&mut catalog, &planner.alter(vec!["t-0".into()], None, &declared, &reset, &[]));
            assert_eq!(limits(&catalog), (Some(61), Some(3_000_000)), "{declared:?}");

            let unlimited = LogOptions::default().retain_for(None).for_topic();
            apply(&mut catalog, &Change::AlterLogs(vec!["t-0".into()], unlimited));
            assert_eq!(settings::of(&catalog.topology().logs[&GroupId(1)])["retention.ms"], "-1");
        }
    }

    #[test]
    fn every_declared_setting_reads_back_after_any_earlier_declaration() {
        for seed in 0..200 {
            let mut catalog = if seed % 2 == 0 { catalog() } else { with_defaults() };
            let mut random = fastrand::Rng::with_seed(seed);
            let (planner, mut old) = (Planner::of(catalog.topology()), None);
            for _ in 1..10 {
                let rows = VALUES.lines().filter_map(|row| {
                    let words = Vec::from_iter(row.split_whitespace());
                    let value = words[random.usize(1..words.len())];
                    random.bool().then(|| (words[0].to_owned(), value.to_owned()))
                });
                let declared = Settings::from_iter(rows);
                let edits =
                    Vec::from_iter(declared.iter().map(|(name, it)| Edit::new(name, Some(it))));
                let new = planner.edit(planner.new_settings(), &edits).unwrap();
                let change = match &old {
                    None => planner.create("t", 1, None, &new).unwrap(),
                    Some(old) => planner.alter(vec!["t-0".into()], None, old, &new, &[]),
                };
                apply(&mut catalog, &change);
                let read = settings::of(&catalog.topology().logs[&GroupId(1)]);
                let expected =
                    Settings::from_iter(planner.new_settings().into_iter().chain(declared));
                assert_eq!(read, expected, "seed {seed}, after {old:?}");
                old = Some(read);
            }
        }
    }
}
