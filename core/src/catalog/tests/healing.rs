//! Rebuilds and healing.

use std::collections::BTreeSet;

use super::placement::replicas;
use super::*;

/// A cluster whose leader looks at it every second.
struct Watched {
    cluster: Cluster,
    healer: Healer,
    seconds: u64,
    /// No move ends.
    is_slow: bool,
}

impl Watched {
    fn new(mut cluster: Cluster) -> Self {
        cluster.finish(Change::HealAfter(Some(Duration::from_secs(10))));
        let healer = Healer::default();
        Self { cluster, healer, seconds: 0, is_slow: false }
    }

    /// Lets time pass while these nodes have shut down. Returns the changes that the cluster has made.
    fn pass(&mut self, seconds: u64, down: &[u64]) -> Vec<String> {
        let (cluster, mut made) = (&mut self.cluster, Vec::new());
        cluster.health.down = down.iter().copied().map(NodeId).collect();
        let state = |id| match cluster.health.gossiping.contains(&id) {
            true => (id, State::Alive),
            false => (id, State::Left),
        };
        let states = down.iter().map(|id| state(NodeId(*id))).collect();
        for _ in 0..seconds {
            self.seconds += 1;
            let now = Nanos::from_millis(1000 * self.seconds);
            if !self.is_slow {
                cluster.report();
            }
            let changes = self.healer.poll(now, cluster.state(), &cluster.health, &states);
            if let Some(plan) = changes.into_iter().find_map(|it| cluster.change(it).ok()) {
                self.healer.on_changed(cluster.state());
                made.push(plan.summary);
            }
        }
        made
    }
}

const REPAIR: &str = "heal: repair racks and relieve disks";
const REBUILD: &str = "rebuild the replicas of n1 (dead)";

#[test]
fn each_node_has_its_own_delay_which_a_cancellation_restarts() {
    let mut it = Watched::new(Cluster::new(5, 4));
    it.is_slow = true;
    assert_eq!([it.pass(4, &[1]), it.pass(4, &[1, 5])].concat(), [""; 0]);
    assert!(it.healer.waits[0].starts_with("healing waits 3 s for n1, "));
    assert_eq!(it.pass(3, &[1, 5]), [""; 0]);
    assert!(it.healer.waits[0].contains("2 of 5 nodes are down"));
    assert_eq!(it.pass(1, &[1]), [REBUILD]);
    let id = it.cluster.state().running().unwrap().id;
    let plan = it.cluster.change(Change::Cancel(id)).unwrap();
    assert!(plan.warnings[0].contains("pause for 10s"));
    assert_eq!(it.pass(11, &[1]), [""; 0]);
    assert_eq!(it.pass(1, &[1]), [REBUILD]);
}

#[test]
fn a_rebuild_that_meets_lost_blocks_starts_again_without_their_log() {
    let mut it = Watched::new(Cluster::new(5, 4));
    it.is_slow = true;
    assert_eq!(it.pass(11, &[1]), [REBUILD]);
    it.cluster.health.uncopyable = [GroupId(1)].into();
    let waits = it.cluster.state().waits(&it.cluster.health);
    assert!(waits.iter().any(|it| it.cause == "lost_blocks"));
    assert_eq!(it.pass(30, &[1]), [""; 0]);
    assert!(it.pass(1, &[1]).concat().starts_with("cancel operation"));
    it.is_slow = false;
    assert_eq!(it.pass(30, &[1]), [REBUILD]);
    assert_eq!(it.cluster.state().logs_on(&[NodeId(1)]), [CATALOG, GroupId(1)]);
    let refusal = it.cluster.change(Change::AlterLogs(names("log", [0]), replicas(4)));
    assert_eq!(refusal.unwrap_err(), Check::Invalid);
}

/// The faults of n4. With the first four it is as good as dead.
const FAULTS: [&str; 7] = ["dead", "cut off", "link", "hung", "full", "expired", "low"];

fn break_n4(cluster: &mut Cluster, fault: &str) {
    let link = |id| Obstacle::BrokenLink(NodeId(id));
    cluster.set_free(4, if fault == "low" { 400 } else { 9_000 });
    let own = match fault {
        "dead" => vec![Obstacle::Down],
        "cut off" => [1, 2, 3, 5, 6].map(link).into(),
        "link" => vec![link(2)],
        "hung" => vec![Obstacle::DiskHung],
        "full" => vec![Obstacle::DiskFull],
        "expired" => vec![Obstacle::CertificateExpired],
        _ => Vec::new(),
    };
    let peers = own.iter().filter_map(Obstacle::peer);
    cluster.health.obstacles = peers.map(|it| (it, vec![link(4)])).collect();
    cluster.health.obstacles.insert(NodeId(4), own);
    cluster.health.suspect.extend((fault == "silent").then_some(NodeId(4)));
    if fault == "drained" {
        cluster.finish(Change::Drain("n4".into()));
    }
}

#[test]
fn commands_copy_nothing_to_a_half_broken_node_unless_they_name_it() {
    let n = |id| names("n", [id]);
    let moved = |to| Change::MoveReplica("log0".into(), NodeId(1), NodeId(to));
    // For each fault: `-` gives n4 no log, `+` gives it one, `w` warns that it waits, and `r` is refused.
    let faults = || FAULTS.into_iter().chain(["silent", "drained"]);
    for (expected, change) in [
        ("---------", Change::AddMembers(n(6))),
        ("---------", Change::RemoveMembers(n(1))),
        ("---------", Change::RemoveMembers(n(4))),
        ("---------", replace(4, 6)),
        ("rrrrwr+++", replace(1, 4)),
        ("----rrrrr", Change::RebuildMembers(n(4))),
        ("---------", Change::Drain("n1".into())),
        ("---------", Change::BalanceReplicas),
        ("---------", moved(5)),
        ("wwwwww+++", moved(4)),
        ("---------", Change::CreateLogs(n(0), replicas(3))),
        ("---------", Change::AlterLogs(names("log", [0]), replicas(4))),
    ] {
        let cells = faults().map(|fault| {
            let mut cluster = Cluster::new(5, 1);
            cluster.change(register(6, 6, 6, "")).unwrap();
            if matches!(change, Change::RebuildMembers(_)) {
                cluster.finish(moved(4));
            }
            break_n4(&mut cluster, fault);
            let plan = cluster.change(change.clone());
            cluster.settle();
            match plan.map(|it| it.warnings.concat().contains("wait for n4")) {
                Err(_) => 'r',
                Ok(true) => 'w',
                _ if cluster.state().logs_on(&[NodeId(4)]).pop() > Some(CATALOG) => '+',
                _ => '-',
            }
        });
        assert_eq!(String::from_iter(cells), expected, "{change:?}");
    }
}

#[test]
fn a_target_that_stops_working_is_replaced_unless_the_operator_named_it() {
    for fault in FAULTS {
        for (change, target) in [
            (Change::ReplaceDead(vec![NodeId(1)]), 5),
            (Change::RemoveMembers(names("n", [1])), 5),
            (replace(1, 4), 4),
            (Change::MoveReplica("log0".into(), NodeId(1), NodeId(4)), 4),
        ] {
            let mut it = Watched::new(Cluster::new(5, 1));
            it.cluster.finish(Change::HealAfter(None));
            (it.is_slow, it.cluster.health.down) = (true, [NodeId(1)].into());
            it.cluster.change(change).unwrap();
            assert_eq!(it.cluster.holders(1), [1, 2, 3, 4]);
            break_n4(&mut it.cluster, fault);
            assert_eq!(it.pass(30, &[1]).is_empty(), fault != "low" || target == 4);
            assert!(fault == "low" || it.healer.waits[0].contains("waits for n4, "));
            it.pass(1, &[1]);
            it.cluster.settle();
            assert_eq!(it.cluster.holders(1), [2, 3, target], "{fault}");
        }
    }
}

#[test]
fn a_broken_link_neither_carries_a_copy_nor_restarts_a_rebuild() {
    let mut it = Watched::new(Cluster::new(6, 0));
    let create = Change::CreateLogs(names("log", [0]), replicas(3));
    it.cluster.finish(create.with_assignment(vec![[4, 1, 3].map(NodeId).into()]));
    (it.is_slow, it.cluster.health.leaders) = (true, [(GroupId(1), NodeId(4))].into());
    break_n4(&mut it.cluster, "link");
    assert_eq!(it.pass(20, &[1]).len(), 1);
    assert_eq!(it.cluster.holders(1), [1, 3, 4, 5]);
}

#[test]
fn a_running_node_is_rebuilt_only_if_it_is_cut_off_from_a_majority() {
    // The nodes of rack a that are cut off from others, those others, and the nodes that the leader cannot ask.
    for (cut, from, unasked, is_rebuilt) in [
        (&[1, 4][..], &[2, 5][..], &[][..], false),
        (&[1, 4], &[2, 5], &[2, 5], false),
        (&[4], &[2], &[], false),
        (&[4], &[1, 2, 3, 5, 6], &[4], true),
    ] {
        let mut it = Watched::new(Cluster::in_racks("abcabc"));
        it.cluster.create_topic("t", 12, replicas(3));
        let health = &mut it.cluster.health;
        health.gossiping = (1..=6).map(NodeId).collect();
        for (a, b) in cut.iter().flat_map(|a| from.iter().map(move |b| (*a, *b))) {
            for (node, peer) in [(a, b), (b, a)] {
                let reports = health.obstacles.entry(NodeId(node)).or_default();
                reports.extend(
                    (!unasked.contains(&node)).then_some(Obstacle::BrokenLink(NodeId(peer))),
                );
            }
        }
        let made = it.pass(60, unasked);
        assert_eq!(!made.is_empty(), is_rebuilt, "{cut:?}, {from:?}: {made:?}");
        assert_eq!(it.cluster.state().rack_risks(), []);
    }
}

#[test]
fn a_node_keeps_the_logs_whose_majorities_it_reaches() {
    let mut it = Watched::new(Cluster::in_racks("abcabc"));
    it.cluster.create_topic("t", 24, replicas(3));
    // One of the node's logs gets another peer in the same rack.
    let log = (1..=24).rfind(|log| it.cluster.holders(*log).contains(&4)).unwrap();
    let from = it.cluster.holders(log).into_iter().find(|it| *it != 4).unwrap();
    let (name, to) = (format!("t-{}", log - 1), NodeId((from + 2) % 6 + 1));
    it.cluster.finish(Change::MoveReplica(name, NodeId(from), to));
    let before = Vec::from_iter((1..=24).map(|log| (log, it.cluster.holders(log))));
    let held = Vec::from_iter(before.into_iter().filter(|it| it.1.contains(&4)));
    let (cut, health) = (&held[0].1, &mut it.cluster.health);
    assert!(held.iter().any(|it| it.1 != *cut));
    health.gossiping = (1..=6).map(NodeId).collect();
    for peer in cut.iter().copied().filter(|it| *it != 4) {
        for (node, peer) in [(4, peer), (peer, 4)] {
            let reports = health.obstacles.entry(NodeId(node)).or_default();
            reports.push(Obstacle::BrokenLink(NodeId(peer)));
        }
    }
    it.pass(60, &[]);
    for (log, holders) in &held {
        assert_eq!(it.cluster.holders(*log).contains(&4), holders != cut);
    }
}

#[test]
fn a_full_disk_is_not_relieved_at_the_cost_of_a_rack() {
    // Five replicas in four racks still survive the loss of one rack, but no longer of two.
    for (racks, count) in [("abca", 3), ("abcdea", 5)] {
        let mut it = Watched::new(Cluster::in_racks(racks));
        it.cluster.create_topic("t", 6, replicas(count));
        it.cluster.set_sizes(100);
        for id in 1..=racks.len() as u64 {
            it.cluster.set_free(id, if id == 3 { 400 } else { 9_000 });
        }
        let rack_counts = |it: &Watched| {
            let rack = |id: u64| racks.as_bytes()[id as usize - 1];
            let of = |log| BTreeSet::from_iter(it.cluster.holders(log).into_iter().map(rack));
            Vec::from_iter((1..=6).map(|log| of(log).len()))
        };
        let before = rack_counts(&it);
        it.pass(60, &[]);
        let after = rack_counts(&it);
        assert!(before.iter().zip(&after).all(|(old, new)| new >= old), "{before:?} {after:?}");
    }
}

#[test]
fn a_rack_is_repaired_once_its_node_is_steady() {
    let mut it = Watched::new(Cluster::in_racks("abca"));
    it.cluster.create_topic("t", 6, replicas(3));
    assert_eq!(it.pass(60, &[3]), ["rebuild the replicas of n3 (dead)"]);
    assert_eq!(it.cluster.state().rack_risks().len(), 7);
    for _ in 0..10 {
        assert_eq!([it.pass(8, &[]), it.pass(2, &[3])].concat(), [""; 0]);
    }
    assert_eq!(it.pass(100, &[]), [REPAIR]);
    assert_eq!(it.cluster.state().rack_risks(), []);
    it.cluster.finish(Change::Drain("n3".into()));
    assert_eq!(it.pass(60, &[3]), [""; 0]);
    let plan = it.cluster.finish(Change::RebuildMembers(names("n", [3])));
    assert_eq!((plan.logs_moved, it.cluster.loads()[2]), (7, 0));
    assert_eq!(it.cluster.change(Change::RebuildMembers(names("n", [2]))), Err(Check::Invalid));
}

#[test]
fn missing_replicas_are_added_and_a_full_disk_is_relieved_once() {
    let mut it = Watched::new(Cluster::new(1, 10));
    it.cluster.set_sizes(950);
    for id in 2..=4 {
        it.cluster.change(register(id, id, id, "")).unwrap();
        it.cluster.set_free(id, 0);
    }
    it.cluster.finish(Change::AddMembers(names("n", 2..=4)));
    let disk_size = |id| if id == 1 { 10_000 } else { 20_000 };
    it.cluster.report_disks(disk_size);
    assert_eq!(it.pass(19, &[]), ["heal: add missing replicas"]);
    it.cluster.report_disks(disk_size);
    assert_eq!(it.pass(15, &[]), [REPAIR]);
    assert_eq!(it.cluster.loads()[0], 8, "it keeps 15 % free");
    it.cluster.report_disks(disk_size);
    assert_eq!(it.pass(100, &[]), [""; 0]);
}

#[test]
fn small_logs_leave_a_disk_that_other_files_have_filled() {
    let mut it = Watched::new(Cluster::new(4, 8));
    it.cluster.set_sizes(0);
    (1..=4).for_each(|id| it.cluster.set_free(id, if id == 1 { 50 } else { 9_000 }));
    assert_eq!(it.pass(19, &[]), [REPAIR]);
    assert_eq!(it.cluster.loads(), [0, 8, 8, 8]);
}

#[test]
fn logs_spread_to_a_new_node_although_every_disk_is_short_of_space() {
    for (free, expected) in [(1_400, [6, 6, 6, 6]), (1_100, [8, 8, 8, 0])] {
        let mut cluster = Cluster::new(3, 8);
        cluster.set_sizes(0);
        cluster.change(register(4, 4, 4, "")).unwrap();
        (1..=4).for_each(|id| cluster.set_free(id, if id == 4 { free } else { 1_400 }));
        cluster.finish(Change::AddMembers(names("n", [4])));
        assert_eq!(cluster.loads(), expected);
    }
}

#[test]
fn a_rebuild_cancels_only_an_operation_that_does_not_restore_the_replicas() {
    for (leaving, expected) in [(5, 0), (4, 2)] {
        let mut it = Watched::new(Cluster::new(5, 10));
        it.cluster.change(register(6, 6, 6, "")).unwrap();
        it.cluster.change(replace(leaving, 6)).unwrap();
        // The operation waits for n6, whose failure gossip has not noticed.
        it.cluster.health.down = [NodeId(5), NodeId(6)].into();
        let attempt = |_| it.cluster.change(Change::ReplaceDead(vec![NodeId(5)])).ok();
        let made = Vec::from_iter((0..3).filter_map(attempt).map(|it| it.summary));
        assert_eq!(made.len(), expected, "{made:?}");
        assert!(made.first().is_none_or(|it| it.ends_with("to rebuild the replicas of n5")));
    }
}

#[test]
fn a_lost_log_holds_up_only_itself() {
    let mut cluster = Cluster::new(3, 2);
    cluster.create_topic("scratch", 3, replicas(1).compact(true));
    cluster.change(register(4, 4, 4, "")).unwrap();
    cluster.health.down = [NodeId(3)].into();
    let plan = cluster.finish(replace(3, 4));
    assert_eq!(plan.summary, "replace n3 with n4, except for scratch-2");
    assert_eq!(cluster.loads(), [3, 3, 1, 2]);
    let refusal = cluster.state().plan(&replace(3, 4), &cluster.health);
    assert!(refusal.unwrap_err().fix.contains("log delete"));
    cluster.finish(Change::DeleteLogs(names("scratch-", [2])));
    cluster.finish(replace(3, 4));
    assert_eq!(cluster.loads(), [3, 3, 2]);
}
