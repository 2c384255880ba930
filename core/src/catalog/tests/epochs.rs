//! The epochs that restores and recoveries start.

use super::*;
use crate::topology::RestorePoint;

/// The time of this epoch.
fn time(epoch: u64) -> UnixSeconds {
    UnixSeconds(1_577_836_800 + epoch)
}

fn apply(catalog: &mut Catalog, epoch: u64, action: Action) {
    let entry = catalog.entry(catalog.topology.revision, time(epoch), action);
    catalog.apply(entry).unwrap();
}

fn progress(node: u64, settled: Vec<(GroupId, Settled)>) -> Action {
    Action::Progress {
        node: NodeId(node),
        applied: u64::MAX,
        settled,
    }
}

fn points(catalog: &Catalog, name: &str) -> Vec<(i32, u64)> {
    let log = catalog.user_logs().find(|it| it.1.name == name).unwrap().1;
    let point = |it: &RestorePoint| (it.epoch, it.offset);
    log.restores.iter().map(point).collect()
}

#[test]
fn two_restores_of_one_backup_get_the_epochs_of_their_starts() {
    let cluster = Cluster::new(3, 1);
    let nodes = [Voter {
        id: NodeId(1),
        name: "n1".into(),
        address: "h:1".into(),
    }];
    let ends = BTreeMap::from([(GroupId(1), 7)]);
    // The last start has a clock that is behind the backup's.
    for (start, epoch) in [(200, 200), (300, 300), (50, 100)] {
        let mut restored = (cluster.state()).restored(&nodes, 1, &ends, time(100), String::new());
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
        let settled = Settled {
            epoch: log.epoch,
            offset: 7,
            ..Settled::default()
        };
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
