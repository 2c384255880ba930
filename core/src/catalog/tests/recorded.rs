//! Which settings the partitions of a recorded topic share, and that other logs with such names share none.

use super::*;
use crate::topology::Retention;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

fn keep(seconds: u64) -> LogOptions {
    LogOptions::default().retain_for(Some(Duration::from_secs(seconds)))
}

fn text() -> SettingChanges {
    [("flush.ms".to_owned(), Some("5".to_owned()))].into()
}

/// A catalog whose changes name the logs `t-N` by their numbers.
struct Logs(Catalog);

impl Logs {
    fn new() -> Self {
        let mut logs = Self(founding(3));
        logs.apply(logs.0.found(logs.0.topology()));
        logs
    }

    /// With the topic `t`, which keeps its records for a day.
    fn with_topic(partition_count: u64) -> Self {
        let mut logs = Self::new();
        let create = Change::CreateLogs(names("t-", 0..partition_count), keep(DAY).for_topic());
        logs.change(&create.with_settings(text()));
        logs
    }

    /// The same logs in a catalog of level 5, which has no records of topics.
    fn at_level_5(mut self) -> Self {
        self.0.topology.level = Level::V5;
        self.0.topics.clear();
        self
    }

    fn apply(&mut self, action: Action) {
        self.0.apply(self.0.entry(self.0.topology.revision, UnixSeconds(1), action)).unwrap();
        assert_eq!(Catalog::decode(&self.0.encode()).as_ref(), Some(&self.0));
    }

    fn change(&mut self, change: &Change) -> Plan {
        let (plan, action) = self.0.plan(change, &Health::default()).unwrap();
        self.apply(action.unwrap());
        plan
    }

    fn create(&mut self, numbers: impl IntoIterator<Item = u64>) -> Plan {
        self.change(&Change::CreateLogs(names("t-", numbers), LogOptions::default()))
    }

    fn alter(&mut self, numbers: impl IntoIterator<Item = u64>, options: LogOptions) {
        self.change(&Change::AlterLogs(names("t-", numbers), options));
    }

    /// Gives one partition limits of its own, as release 0.1.7 allowed.
    fn set_apart(&mut self, number: u64, options: LogOptions) {
        let topics = std::mem::take(&mut self.0.topics);
        self.alter([number], options);
        self.0.topics = topics;
    }

    #[track_caller]
    fn assert_refuses(&self, change: &Change, words: &str) {
        let refusal = self.0.plan(change, &Health::default()).unwrap_err();
        assert!(refusal.reason.contains(words), "{refusal}");
    }

    fn delete(&mut self, numbers: impl IntoIterator<Item = u64>) {
        self.change(&Change::DeleteLogs(names("t-", numbers)));
    }

    fn recreate(&mut self, number: u64) -> Plan {
        self.delete([number]);
        self.create([number])
    }

    fn log(&self, number: u64) -> &Log {
        self.0.user_logs().find(|(_, log)| log.name == format!("t-{number}")).unwrap().1
    }

    fn age_limits<const N: usize>(&self, numbers: [u64; N]) -> [Option<u64>; N] {
        numbers.map(|number| self.log(number).retention.and_then(|it| it.seconds))
    }
}

#[test]
fn logs_with_numbered_names_never_take_each_others_settings() {
    for (limited, recreated) in [(0, 1), (1, 0)] {
        let mut logs = Logs::new();
        logs.create(0..2);
        logs.alter([limited], keep(HOUR));
        logs.recreate(recreated);
        logs.create([2]);
        assert_eq!(logs.age_limits([recreated, 2]), [None; 2]);
    }
}

#[test]
fn a_recreated_partition_gets_what_its_topic_was_given_and_not_what_a_neighbour_was() {
    for (altered, recreated) in [(1, 0), (0, 1), (1, 2)] {
        let mut logs = Logs::with_topic(3);
        logs.set_apart(altered, keep(HOUR));
        let plan = logs.recreate(recreated);
        assert_eq!(logs.age_limits([recreated]), [Some(DAY)]);
        assert_eq!(logs.log(0).settings["flush.ms"], "5");
        assert_eq!(plan.warnings.len(), usize::from(altered == 0), "{plan:?}");
    }
}

#[test]
fn a_record_lasts_as_long_as_one_of_its_partitions() {
    let mut logs = Logs::with_topic(3);
    logs.create([2024]);
    logs.delete(0..2);
    logs.create([1, 0]);
    logs.create([3]);
    assert_eq!(logs.age_limits([0, 1, 3, 2024]), [Some(DAY), Some(DAY), Some(DAY), None]);
    assert!(logs.log(1).settings.is_empty() && !logs.log(0).settings.is_empty());

    logs.delete(0..4);
    assert!(logs.0.topics.is_empty());
    logs.create([0]);
    assert!(logs.log(0).retention.is_none() && logs.log(0).settings.is_empty());
}

#[test]
fn a_new_topic_takes_nothing_from_an_earlier_one_of_its_name() {
    let mut logs = Logs::with_topic(4);
    logs.delete(0..3);
    logs.change(&Change::CreateLogs(names("t-", 0..2), LogOptions::default().for_topic()));
    logs.recreate(1);
    assert_eq!(logs.age_limits([0, 1]), [None; 2]);
    assert!(logs.log(0).settings.is_empty());
}

#[test]
fn a_change_to_a_topic_sets_only_what_it_names_and_is_recorded() {
    let mut logs = Logs::with_topic(3);
    logs.set_apart(0, keep(HOUR));
    logs.alter(0..3, LogOptions::default().retain_size(Some(1 << 30)).for_topic());
    assert_eq!(logs.age_limits([0, 1, 2]), [Some(HOUR), Some(DAY), Some(DAY)]);

    logs.alter(0..3, keep(2 * DAY).for_topic());
    logs.recreate(0);
    let expected = Retention { seconds: Some(2 * DAY), bytes: Some(1 << 30) };
    assert_eq!([0, 1, 2].map(|it| logs.log(it).retention), [Some(expected); 3]);
}

#[test]
fn a_partition_takes_no_retention_or_compaction_of_its_own() {
    let mut logs = Logs::with_topic(2);
    let unset = LogOptions::default();
    for options in [keep(HOUR), unset.retain_size(None), unset.compact(true)] {
        logs.assert_refuses(&Change::AlterLogs(names("t-", [1]), options), "of topic t");
    }
    logs.alter([1], unset.max_record_size(Some(2 << 20)));
    // This log is no partition.
    logs.create([2024]);
    logs.alter([2024], keep(HOUR));
}

#[test]
fn only_limits_that_are_set_can_delete() {
    let unset = LogOptions::default();
    let harmless =
        [unset.retain_for(None).retain_size(None), unset.compact(false), unset.tier(true)];
    assert!(!harmless.iter().any(LogOptions::can_delete));
    let deleting = [
        keep(DAY),
        unset.retain_size(Some(1)),
        unset.compact(true),
        unset.min_compaction_lag(None),
    ];
    assert!(deleting.iter().all(LogOptions::can_delete));
}

fn in_sync(count: usize) -> SettingChanges {
    [("min.insync.replicas".to_owned(), Some(count.to_string()))].into()
}

#[test]
fn no_change_makes_a_topic_promise_more_copies_than_a_majority() {
    let mut logs = Logs::new();
    let (topic, cause) = (LogOptions::default().for_topic(), "is not honoured");
    let create = |options| Change::CreateLogs(names("t-", 0..2), options);
    let alter = |options| Change::AlterLogs(names("t-", 0..2), options);
    logs.assert_refuses(&create(topic).with_settings(in_sync(3)), cause);
    logs.assert_refuses(&create(topic).with_settings(in_sync(9)), cause);

    // The value is capped at the number of replicas.
    logs.change(&create(topic.replicas(1)).with_settings(in_sync(3)));
    let three = LogOptions::default().replicas(3);
    logs.assert_refuses(&alter(topic.replicas(3)), cause);
    logs.assert_refuses(&Change::AlterLogs(names("t-", [1]), three), cause);
    logs.assert_refuses(&Change::CreateLogs(names("t-", [2]), three), cause);
    let nodes = Vec::from_iter(logs.0.topology.nodes.keys().copied());
    logs.assert_refuses(&Change::Reassign([("t-1".into(), nodes)].into()), cause);
    logs.change(&alter(topic.replicas(3)).with_settings(in_sync(2)));
    logs.assert_refuses(&alter(topic).with_settings(in_sync(3)), cause);
}

#[test]
fn a_stored_promise_of_more_copies_blocks_no_restore_repair_or_other_change() {
    let mut logs = Logs::new();
    let topic = LogOptions::default().for_topic();
    let restore = Change::CreateLogs(names("t-", 0..2), topic.restoring(Some(1)));
    logs.change(&restore.with_settings(in_sync(3)));
    logs.alter(0..2, keep(DAY));
    logs.alter(0..2, LogOptions::default().restoring(None));
    logs.recreate(1);
    logs.recreate(0);
    logs.change(&Change::AlterLogs(names("t-", 0..2), topic).with_settings(text()));
    assert_eq!(logs.log(0).settings["min.insync.replicas"], "3");
}

#[test]
fn lifted_limits_are_reported_and_not_inherited() {
    let mut logs = Logs::with_topic(2);
    logs.create([7, 8]);
    logs.alter([7], LogOptions::default().compact(true));
    let lifted = logs.0.lift_limits();
    let lifted =
        lifted.iter().map(|it| (it.topic.as_deref(), it.retention.seconds, it.was_compacted));
    let partition = (Some("t"), Some(DAY), false);
    assert_eq!(Vec::from_iter(lifted), [partition, partition, (None, None, true)]);
    logs.recreate(1);
    assert_eq!(logs.0.lift_limits(), []);
}

#[test]
fn logs_that_differ_become_a_topic_only_if_a_change_makes_them_alike() {
    let mut logs = Logs::new();
    logs.create(0..2);
    logs.alter([0], keep(HOUR));
    let by_client = Change::AlterLogs(names("t-", 0..2), LogOptions::default().for_topic());
    for _ in 0..2 {
        logs.change(&by_client.clone().with_settings(text()));
        logs.recreate(1);
        assert_eq!(logs.age_limits([1]), [None]);
    }
    logs.alter(0..2, keep(HOUR).for_topic());
    logs.recreate(0);
    assert_eq!(logs.age_limits([0, 1]), [Some(HOUR); 2]);
}

#[test]
fn a_recreated_partition_has_the_replicas_of_its_topic() {
    let mut logs = Logs::new();
    let options = LogOptions::default().replicas(1).for_topic();
    logs.change(&Change::CreateLogs(names("t-", 0..2), options));
    logs.recreate(0);
    assert_eq!(logs.log(0).voters.len(), 1);
}

#[test]
fn the_raise_records_the_topics_with_settings() {
    let mut logs = Logs::with_topic(3);
    logs.alter(0..3, keep(HOUR).for_topic());
    let mut logs = logs.at_level_5();
    logs.apply(logs.0.raise().unwrap());
    logs.recreate(0);
    assert_eq!(logs.age_limits([0]), [Some(HOUR)]);
}

#[test]
fn a_restored_cluster_has_the_topics_whose_logs_the_backup_holds() {
    let nodes = [Voter { id: NodeId(1), name: "n1".into(), address: "h:1".into() }];
    for Logs(backup) in [Logs::with_topic(2).at_level_5(), Logs::with_topic(2)] {
        let (spread, ends) = (Spread::default(), BTreeMap::new());
        let mut restored =
            backup.restored(&nodes, 1, &spread, &ends, UnixSeconds(1), String::new());
        assert_eq!(restored.topics["t"].partition_count, 2);
        restored.retain_logs(|_| false);
        assert!(restored.topics.is_empty());
    }
}
