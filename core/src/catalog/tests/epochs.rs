//! The epochs that restores and recoveries start.

use super::*;
use crate::id::{Index, Term};
use crate::topology::{ReplicaEnd, ReplicaSummary, RestorePoint};

/// The time of this epoch.
fn time(epoch: u64) -> UnixSeconds {
    UnixSeconds(1_577_836_800 + epoch)
}

fn apply(catalog: &mut Catalog, epoch: u64, action: Action) {
    let entry = catalog.entry(catalog.topology.revision, time(epoch), action);
    catalog.apply(entry).unwrap();
}

fn progress(node: u64, settled: Vec<(GroupId, Settled)>) -> Action {
    Action::Progress { node: NodeId(node), applied: u64::MAX, settled }
}

fn points(catalog: &Catalog, name: &str) -> Vec<(i32, u64)> {
    let log = catalog.user_logs().find(|it| it.1.name == name).unwrap().1;
    let point = |it: &RestorePoint| (it.epoch, it.offset);
    log.restores.iter().map(point).collect()
}

#[test]
fn two_restores_of_one_backup_get_the_epochs_of_their_starts() {
    let cluster = Cluster::new(3, 1);
    let nodes = [Voter { id: NodeId(1), name: "n1".into(), address: "h:1".into() }];
    let ends = BTreeMap::from([(GroupId(1), 7)]);
    // The last start has a clock that is behind the backup's.
    for (start, epoch) in [(200, 200), (300, 300), (50, 100)] {
        let mut restored = cluster.state().restored(
            &nodes,
            1,
            &Spread::default(),
            &ends,
            time(100),
            String::new(),
        );
        assert!(restored.topology.awaits_epoch());
        apply(&mut restored, start, progress(1, Vec::new()));
        assert!(!restored.topology.awaits_epoch());
        apply(&mut restored, 400, progress(1, Vec::new()));
        assert_eq!(points(&restored, "log0"), [(epoch, 7)]);
    }
}

#[test]
fn a_recovery_starts_an_epoch_in_forced_and_in_later_logs() {
    let mut catalog = Cluster::new(9, 3).state().clone();
    let kept = names("n", [4, 5]);
    let mut older = catalog.clone();
    older.topology.level = Level::V1;
    older.recover(time(100), NodeId(1), &kept).unwrap();
    assert_eq!(points(&older, "log0"), []);

    catalog.recover(time(100), NodeId(1), &kept).unwrap();
    for node in [1, 4, 5] {
        apply(&mut catalog, 200, progress(node, Vec::new()));
    }
    let settled = catalog.topology.logs.iter().map(|(group, log)| {
        let settled = Settled { epoch: log.epoch, offset: 7, ..Settled::default() };
        (*group, settled)
    });
    let action = progress(1, settled.collect());
    apply(&mut catalog, 200, action);
    let create = Change::CreateLogs(names("new", [0]), LogOptions::default());
    let (_, action) = catalog.plan(&create, &Health::default()).unwrap();
    apply(&mut catalog, 200, action.unwrap());
    assert_eq!(
        ["log0", "log1", "new0"].map(|it| points(&catalog, it)),
        [vec![(100, 7)], vec![], vec![(100, 0)]]
    );
}

fn change(catalog: &mut Catalog, epoch: u64, change: Change, health: &Health) {
    let (_, action) = catalog.plan(&change, health).unwrap();
    apply(catalog, epoch, action.unwrap());
}

#[test]
fn a_log_with_a_reused_name_starts_above_the_old_epochs_whatever_the_clock_and_the_elections() {
    let (mut catalog, mut health) = (Cluster::new(3, 1).state().clone(), Health::default());
    let epochs = [
        ("t-", 100, 1),
        ("t-", 100, 51),
        ("t-", 5, 51),
        ("t-", 900, 1),
        ("t-", 0, 1),
        ("u-", 0, 1),
    ]
    .map(|(topic, now, term)| {
        health.terms.insert(catalog.topology.next_group, term);
        let create = Change::CreateLogs(names(topic, [0]), LogOptions::default());
        change(&mut catalog, now, create, &health);
        let epoch = catalog.user_logs().last().unwrap().1.record_epoch();
        let delete = Change::DeleteLogs(names(topic, [0]));
        change(&mut catalog, now, delete, &health);
        epoch
    });
    assert_eq!(epochs, [0, 100, 166, 232, 900, 0]);
}

#[test]
fn an_accepted_loss_starts_one_epoch_where_the_winning_replica_ends() {
    for (unsure_count, expected) in [(1, vec![]), (2, vec![(100, 70)])] {
        let (mut catalog, mut health) = (Cluster::new(3, 1).state().clone(), Health::default());
        for (node, term, index) in [(1, 1, 9), (2, 2, 7), (3, 2, 6)] {
            let end = ReplicaEnd { term: Term(term), index: Index(index), offset: 10 * index };
            let replica = ReplicaSummary {
                group: GroupId(1),
                is_healthy: node > unsure_count,
                end: Some(end),
                ..ReplicaSummary::default()
            };
            health.observe(NodeId(node), &[replica]);
        }
        for now in [100, 200] {
            change(&mut catalog, now, Change::StartEpochs(names("log", [0])), &health);
        }
        assert_eq!(points(&catalog, "log0"), expected);
    }
}

#[test]
fn the_raise_commits_an_identity_and_earlier_entries_store_nothing_new() {
    let (mut catalog, health) = (Cluster::new(3, 1).state().clone(), Health::default());
    assert_ne!(catalog.topology.identity, 0);
    (catalog.topology.level, catalog.topology.identity) = (Level::V3, 0);
    let (user, grants) = ("bob".into(), vec![access::Grant::cluster(access::Right::Read)]);
    for change in [Change::Grant { user, grants }, Change::DeleteLogs(names("log", [0]))] {
        let mut planner = catalog.clone();
        planner.topology.level = Level::LATEST;
        apply(&mut catalog, 1, planner.plan(&change, &health).unwrap().1.unwrap());
    }
    let stored = |it: &Catalog| {
        (it.topology.identity, it.topology.restriction_revision, it.deleted_epochs.len())
    };
    assert_eq!(stored(&catalog), (0, 0, 0));
    let id = catalog.topology.revision;
    let raise = catalog.raise().unwrap();
    apply(&mut catalog, 1, raise);
    change(&mut catalog, 1, Change::DeleteUser("bob".into()), &health);
    assert_eq!(stored(&catalog), (id, catalog.topology.revision, 0));
}
