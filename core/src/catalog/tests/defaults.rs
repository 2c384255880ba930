//! The cluster's defaults for new topics.

use super::*;
use crate::topology::TopicDefault::{self, MessageBytes, Partitions, Replicas, RetentionMs};

fn set<const N: usize>(changes: [(TopicDefault, Option<i64>); N]) -> Change {
    Change::SetTopicDefaults(changes.into())
}

#[test]
fn a_change_keeps_the_other_defaults_and_every_log_as_they_are() {
    let mut cluster = Cluster::new(3, 2);
    let logs = cluster.state().topology.logs.clone();
    cluster.change(set([(Partitions, Some(6)), (RetentionMs, Some(1_000))])).unwrap();
    let several = vec![set([(Partitions, None), (Replicas, Some(2))]), Change::HealAfter(None)];
    cluster.change(Change::Several(several)).unwrap();
    let defaults = cluster.state().topology.topic_defaults;
    assert_eq!(Vec::from_iter(defaults.values()), [(Replicas, 2), (RetentionMs, 1_000)]);
    assert_eq!(cluster.state().topology.logs, logs);

    cluster.change(Change::CreateLogs(names("t-", [0]), LogOptions::default())).unwrap();
    let (_, native) = cluster.state().user_logs().last().unwrap();
    assert_eq!((native.retention, native.wanted), (None, Some(3)));

    let nodes = [Voter { id: NodeId(1), name: "n1".into(), address: "h:1".into() }];
    let (spread, ends) = (Spread::default(), BTreeMap::new());
    let restored =
        cluster.state().restored(&nodes, 1, &spread, &ends, UnixSeconds(1), String::new());
    assert_eq!(restored.topology.topic_defaults, defaults);
}

#[test]
fn a_default_must_be_possible_and_needs_level_6() {
    let mut catalog = Cluster::new(3, 1).state().clone();
    let check = |catalog: &Catalog, default, value| {
        catalog.plan(&set([(default, Some(value))]), &Health::default()).err().map(|it| it.check)
    };
    assert_eq!(check(&catalog, Replicas, 3), None);
    assert_eq!(check(&catalog, Replicas, 4), Some(Check::TooFewNodes));
    assert_eq!(check(&catalog, Partitions, 0), Some(Check::Invalid));
    assert_eq!(check(&catalog, RetentionMs, -2), Some(Check::Invalid));
    assert_eq!(check(&catalog, MessageBytes, 25 << 20), Some(Check::Invalid));
    catalog.topology.level = Level::V5;
    assert_eq!(check(&catalog, Partitions, 1), Some(Check::NotUpgraded));
}
