//! Which history of a cluster continues.

use super::*;
use crate::id::Nanos;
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

/// What the node `me` does, if these other nodes answer with its history.
fn judged(own: &Catalog, me: u64, peer: &Lineage, others: &[u64]) -> Verdict {
    let asked = own.possible_witnesses(peer);
    let answering = others.iter().map(|it| NodeId(*it)).filter(|it| asked.contains(it));
    own.judge(NodeId(me), peer, &answering.chain([NodeId(me)]).collect())
}

fn refusal(verdict: Verdict) -> Outsider {
    match verdict {
        Verdict::Refuse(outsider) => outsider,
        other => panic!("not refused: {other:?}"),
    }
}

fn serving(state: &Catalog) -> Lineage {
    state.current_lineage(true).unwrap()
}

#[test]
fn a_recovery_counts_only_if_its_author_has_left() {
    let cluster = Cluster::new(3, 1);
    let own = cluster.state();
    let alone = recovered(own, 3, &[], Some(3));
    let keeping = serving(&recovered(own, 3, &[1, 2], Some(3)));
    let twice = serving(&recovered(&alone, 3, &[], Some(4)));
    for peer in [&serving(&alone), &keeping, &twice] {
        assert_eq!(refusal(judged(own, 1, peer, &[3])).cause, Cause::Copy);
        assert_eq!(refusal(judged(own, 3, peer, &[])).cause, Cause::Copy);
    }
    // A majority without the author may be the old one.
    assert_eq!(judged(own, 1, &serving(&alone), &[2]), Verdict::Pause(FollowError::ShutOut));
    assert_eq!(judged(own, 1, &keeping, &[2]), Verdict::Accept);
    assert_eq!(judged(own, 1, &serving(&recovered(own, 3, &[], None)), &[2]), Verdict::Accept);
}

#[test]
fn a_removed_author_is_refused_but_one_that_joined_later_is_not() {
    let mut cluster = Cluster::new(3, 1);
    let old = cluster.state().clone();
    cluster.change(register(4, 4, 4, "")).unwrap();
    cluster.finish(replace(3, 4));
    let retired = serving(&recovered(&old, 3, &[1, 2], Some(3)));
    let outsider = refusal(judged(cluster.state(), 1, &retired, &[]));
    assert_eq!((outsider.cause, &*outsider.author_name), (Cause::Removed, "n3"));
    let recovered_since = recovered(cluster.state(), 1, &[], Some(9));
    assert_eq!(refusal(judged(&recovered_since, 1, &retired, &[])).cause, Cause::Removed);

    let newcomer = serving(&recovered(cluster.state(), 4, &[1], Some(3)));
    assert_eq!(judged(&old, 1, &newcomer, &[]), Verdict::Accept);
    assert_eq!(judged(&old, 2, &newcomer, &[]), Verdict::Pause(FollowError::ShutOut));
}

#[test]
fn of_two_rivals_the_one_with_more_working_catalog_replicas_continues() {
    let pause = Verdict::Pause(FollowError::OtherRecovery);
    let cluster = Cluster::new(5, 1);
    let early = recovered(cluster.state(), 5, &[], Some(3));
    let late = recovered(cluster.state(), 1, &[2, 3], Some(4));
    assert_eq!(judged(&late, 1, &serving(&early), &[2, 3]), pause);
    assert_eq!(judged(&early, 5, &serving(&late), &[]), Verdict::Accept);
    let without_quorum = early.current_lineage(false).unwrap();
    assert_eq!(refusal(judged(&late, 1, &without_quorum, &[])).cause, Cause::Outnumbered);

    let mut grown = late.clone();
    let log = Arc::make_mut(grown.topology.logs.get_mut(&CATALOG).unwrap());
    log.voters = [1, 2, 3].map(NodeId).into();
    assert_eq!(refusal(judged(&grown, 1, &serving(&early), &[2])).cause, Cause::Outnumbered);
    assert_eq!(judged(&early, 5, &serving(&grown), &[]), pause);
    assert_eq!(judged(&grown, 1, &serving(&early), &[]), pause);

    // Release 0.1.6 goes by the start alone, so its rival must too.
    let mut released = serde_json::to_value(serving(&early)).unwrap();
    released.as_object_mut().unwrap().remove("working_voters").unwrap();
    assert_eq!(judged(&grown, 1, &serde_json::from_value(released).unwrap(), &[2, 3]), pause);

    // Two copies of one node do not refuse each other.
    let twin = recovered(cluster.state(), 5, &[], Some(4));
    assert_eq!(judged(&twin, 5, &serving(&early), &[]), pause);
}

#[test]
fn a_copy_is_remembered_beyond_its_alarm_and_hides_no_real_recovery() {
    let cluster = Cluster::new(3, 1);
    let own = cluster.state();
    let copy = serving(&recovered(own, 3, &[], Some(3)));
    let mut outsiders = Outsiders::default();
    outsiders.record(Nanos(0), refusal(judged(own, 1, &copy, &[3])), "host".into());
    let alarms = outsiders.alarms(Nanos(1));
    assert!(alarms[0].contains("host reports a recovery from a copy of n3"), "{alarms:?}");
    assert!(outsiders.alarms(Nanos::from_millis(5_000)).is_empty());
    assert!(outsiders.recall(&copy).is_some());
    assert_eq!(outsiders.recall(&serving(&recovered(own, 3, &[], Some(4)))), None);
}

/// What a member with a quorum answers, if these nodes have its history.
fn objection(
    outsiders: &mut Outsiders,
    own: &Catalog,
    peer: &Catalog,
    running: &[u64],
) -> Option<Objection> {
    let lineage = peer.any_lineage();
    let original = own.possible_original(&lineage).filter(|it| running.contains(&it.0));
    outsiders.object(Nanos(0), own, &lineage, &original.into_iter().collect(), "host".into())
}

#[test]
fn a_cluster_objects_to_copies_and_removed_authors_even_before_they_start() {
    let mut cluster = Cluster::new(3, 1);
    let old = cluster.state().clone();
    cluster.change(register(4, 4, 4, "")).unwrap();
    cluster.finish(replace(3, 4));
    let own = cluster.state();
    for start in [None, Some(3)] {
        let answer = |peer, running| objection(&mut Outsiders::default(), own, peer, running);
        let of_member = recovered(own, 2, &[], start);
        let of_retired = recovered(&old, 3, &[], start);
        assert_eq!(answer(&of_member, &[1, 2, 4]), Some(Objection::Copy));
        assert_eq!(answer(&of_retired, &[1, 4]), Some(Objection::RemovedAuthor));
        // The author has left, so this may be a real recovery.
        assert_eq!(answer(&of_member, &[1, 4]), None);
    }
    let continued = recovered(own, 2, &[1], Some(3));
    assert_eq!(objection(&mut Outsiders::default(), &continued, &continued, &[1, 2]), None);
}

#[test]
fn a_refused_rehearsal_that_has_not_started_hides_no_real_recovery() {
    let cluster = Cluster::new(3, 1);
    let own = cluster.state();
    let planned = recovered(own, 3, &[], None);
    let mut outsiders = Outsiders::default();
    assert_eq!(objection(&mut outsiders, own, &planned, &[3]), Some(Objection::Copy));
    assert_eq!(objection(&mut outsiders, own, &planned, &[]), None);
    assert!(outsiders.warnings(Nanos::from_millis(599_000), own)[0].contains("a copy of n3"));
    assert!(outsiders.warnings(Nanos::from_millis(600_000), own).is_empty());

    let started = recovered(own, 3, &[], Some(3));
    assert_eq!(objection(&mut outsiders, own, &started, &[3]), Some(Objection::Copy));
    assert_eq!(objection(&mut outsiders, own, &started, &[]), Some(Objection::Copy));
}

#[test]
fn a_recovered_node_pauses_for_one_quorum_or_for_the_denials_of_most_nodes() {
    use Objection::{Copy, RemovedCaller};
    let cluster = Cluster::new(5, 1);
    let decide = |state: &Catalog, me, answers: &[(u64, Objection)]| {
        let answers = answers.iter().map(|(node, it)| (NodeId(*node), *it)).collect();
        state.decisive_objection(NodeId(me), &answers)
    };
    let own = recovered(cluster.state(), 5, &[4], None);
    let denials = [1, 2, 3].map(|node| (node, RemovedCaller));
    assert_eq!(decide(&own, 5, &[]), None);
    assert_eq!(decide(&own, 5, &[(1, RemovedCaller), (2, Copy)]), Some(Copy));
    assert_eq!(decide(&own, 5, &denials[..2]), None);
    assert_eq!(decide(&own, 5, &denials), Some(RemovedCaller));
    // Neither a node without a recovery nor one that knows of its removal is an outsider.
    assert_eq!(decide(cluster.state(), 5, &denials), None);
    assert_eq!(decide(&own, 9, &denials), None);

    assert!(own.asks_before_start(NodeId(5)));
    assert!(!own.asks_before_start(NodeId(4)));
    assert!(!Cluster::new(1, 1).state().asks_before_start(NodeId(1)));
}

#[test]
fn a_removed_caller_is_named_while_it_calls_but_one_that_has_just_joined_is_not() {
    let mut cluster = Cluster::new(3, 1);
    let old = cluster.state().clone();
    cluster.change(register(4, 4, 4, "")).unwrap();
    assert!(!old.has_removed(NodeId(4), cluster.state().topology.revision));
    cluster.finish(replace(3, 4));
    let own = cluster.state();
    assert!(own.has_removed(NodeId(3), old.topology.revision));
    assert!(own.has_removed(NodeId(3), own.topology.revision));
    assert!(!own.has_removed(NodeId(2), old.topology.revision));

    let mut outsiders = Outsiders::default();
    for name in ["n3", "not a\nname"] {
        outsiders.record_removed(Nanos(0), name, "host".into());
    }
    let expected = ["n3 is no longer a member, but calls from host; stop it"];
    assert_eq!(outsiders.warnings(Nanos(1), own), expected);
    assert!(outsiders.warnings(Nanos(1), &old)[0].starts_with("an earlier node named n3 is"));
    assert!(outsiders.alarms(Nanos(1)).is_empty());
    assert!(outsiders.warnings(Nanos::from_millis(5_000), own).is_empty());
    for number in 0..100 {
        outsiders.record_removed(Nanos(0), &format!("n{number}"), "host".into());
    }
    assert_eq!(outsiders.warnings(Nanos(1), own).len(), 16);
}

#[test]
fn a_recorded_copy_is_refused_while_its_original_is_down_and_hides_no_real_recovery() {
    let shut_out = Verdict::Pause(FollowError::ShutOut);
    let mut cluster = Cluster::new(3, 1);
    let old = cluster.state().clone();
    let copy = serving(&recovered(&old, 3, &[], Some(3)));
    let mut outsiders = Outsiders::default();
    assert_eq!(outsiders.missing_record(&old), None);
    objection(&mut outsiders, &old, &recovered(&old, 3, &[], None), &[3]).unwrap();

    let mut released = old.clone();
    released.topology.level = Level::V5;
    assert!(released.record_copy(NodeId(3)).is_err());

    cluster.commit(outsiders.missing_record(&old).unwrap()).unwrap();
    assert_eq!(outsiders.missing_record(cluster.state()), None);
    // Until the original reports, its own directory may lack the record too.
    let applied = cluster.state().topology.revision;
    let recorded = cluster.state().clone();
    assert_eq!(judged(&recorded, 1, &copy, &[2]), shut_out);
    assert!(!recorded.awaits_applied(NodeId(3), applied - 1));
    assert!(!recorded.awaits_applied(NodeId(2), applied));
    assert!(recorded.awaits_applied(NodeId(3), applied));

    cluster.commit(Action::Progress { node: NodeId(3), applied, settled: Vec::new() }).unwrap();
    let own = cluster.state();
    assert_eq!(own.topology.revision, applied + 1, "the nodes store the report");
    assert!(!own.awaits_applied(NodeId(3), applied + 1));
    assert_eq!(refusal(judged(own, 1, &copy, &[])).cause, Cause::Copy);
    for real in [recovered(&recorded, 3, &[], Some(4)), recovered(&old, 2, &[], Some(4))] {
        assert_eq!(judged(own, 1, &serving(&real), &[]), shut_out);
    }
}
