//! Which history of a cluster continues.

use super::*;
use crate::topology::are_rivals;

/// Recovers on node `me`. With a time, the node starts then.
fn recovered(from: &Catalog, me: u64, kept: &[usize], start: Option<u64>) -> Catalog {
    let mut state = from.clone();
    let kept = Vec::from_iter(kept.iter().map(|it| format!("n{it}")));
    state.recover(UnixSeconds(2), NodeId(me), &kept).unwrap();
    let mut follower = Follower::new(state);
    if let Some(time) = start {
        follower.attach(from.offset(), UnixSeconds(time));
    }
    follower.catalog().clone()
}

#[test]
fn a_node_joins_only_a_history_that_continues_its_own() {
    use FollowError::{OtherRecovery, RecoveredFromOlder, ShutOut};
    let mut cluster = Cluster::new(3, 1);
    let old = cluster.state().clone();
    cluster.finish(Change::CreateLogs(names("late", [0]), LogOptions::default()));
    let newer = cluster.state();
    let waiting = recovered(&old, 1, &[2], None);
    let (first, second) = (recovered(&old, 1, &[2], Some(3)), recovered(&old, 2, &[1], Some(4)));
    let (again, twice) =
        (recovered(&first, 1, &[2], Some(5)), recovered(&waiting, 1, &[2], Some(5)));
    assert_eq!(era_of(first.settings_revision()), 1);
    assert!(are_rivals(first.topology.revision, second.topology.revision));
    assert!(again.former_nodes().keys().eq([&NodeId(3)]));
    let cases = [
        (&old, 2, &first, Ok(true)),
        (&old, 2, &again, Ok(true)),
        (&first, 2, &again, Ok(true)),
        (&old, 3, &first, Err(ShutOut)),
        (newer, 2, &first, Err(RecoveredFromOlder)),
        (newer, 2, &again, Err(RecoveredFromOlder)),
        (newer, 2, &twice, Err(RecoveredFromOlder)),
        (&first, 1, &second, Ok(false)),
        (&second, 2, &first, Err(OtherRecovery)),
        (&second, 2, &waiting, Ok(false)),
        (&waiting, 1, &second, Err(OtherRecovery)),
        (&second, 2, &again, Err(OtherRecovery)),
        (&again, 1, &second, Ok(false)),
    ];
    for (number, (own, me, peer, expected)) in cases.into_iter().enumerate() {
        let verdict = own.check_lineage(NodeId(me), &peer.lineage().unwrap());
        assert_eq!(verdict, expected.map(drop), "case {number}");
        let installed = Follower::new(own.clone()).install(NodeId(me), peer.clone());
        assert_eq!(installed, expected, "case {number}");
    }
}

#[test]
fn a_lineage_of_release_0_1_5_is_judged_by_its_start() {
    let own = recovered(Cluster::new(3, 1).state(), 2, &[], Some(4));
    let verdict = |time: u64| {
        let peer = serde_json::json!({"era": 1, "recovered_by": [time, NodeId(1)]});
        own.check_lineage(NodeId(2), &serde_json::from_value(peer).unwrap())
    };
    assert_eq!([3, 5].map(verdict), [Err(FollowError::OtherRecovery), Ok(())]);
}
