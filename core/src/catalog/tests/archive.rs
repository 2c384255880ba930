//! Which nodes may claim the archive, and when they may delete there.

use super::*;
use crate::topology::{Claim, GraceChange, Held};

/// Reports the homes of nodes 1 to 3 in turn, twice. Returns how many may then write a claim.
fn start(cluster: &mut Cluster, homes: [u32; 3]) -> usize {
    let (nodes, is_cut_off) = ((1..).map(NodeId).zip(homes), false);
    for (node, home) in nodes.clone().chain(nodes.clone()) {
        let archive = cluster.state().require_archive().unwrap();
        if archive.needs_report(node, home, is_cut_off) {
            cluster.commit(Action::UseArchive { node, home, is_cut_off }).unwrap();
        }
    }
    let archive = cluster.state().require_archive().unwrap();
    nodes.filter(|(node, home)| archive.confirms(*node, *home)).count()
}

#[test]
fn only_a_cluster_with_a_node_in_its_old_home_may_claim_the_archive() {
    let cluster = &mut Cluster::new(3, 1);
    cluster.change(Change::SetArchive("/a".into(), 1)).unwrap();
    // The nodes move in two steps.
    for homes in [[1, 2, 3], [1, 2, 3], [11, 12, 3], [11, 12, 13]] {
        assert_eq!(start(cluster, homes), 3, "{homes:?}");
    }
    // A copy gains nothing by restarting.
    for homes in [[21, 22, 23], [21, 22, 23], [1, 2, 3]] {
        assert_eq!(start(cluster, homes), 0, "{homes:?}");
    }
    cluster.change(Change::TakeOverArchive).unwrap();
    assert_eq!(start(cluster, [21, 22, 23]), 3);
}

#[test]
fn each_start_delays_new_deletions_and_none_that_wait_already() {
    const DAY: u64 = 86_400;
    let (cluster, seen) = (&mut Cluster::new(3, 1), Claim::default());
    cluster.change(Change::SetArchive("/a".into(), 1)).unwrap();
    cluster.commit(Action::ClaimArchive { seen }).unwrap();
    let mut change = |it| {
        cluster.commit(Action::Grace(it)).unwrap();
        cluster.state().require_archive().unwrap().grace.clone()
    };
    // All nodes start daily, and then trim one more record. Their clocks jump by a week each time.
    for day in 1..10 {
        let (after, time) = ((day - 1) * 7 * DAY, day * 7 * DAY);
        let begin = GraceChange::Begin { after, time };
        assert_eq!(change(begin.clone()), change(begin));
        let held = Held { bytes: 1, end: day };
        let mut grace = change(GraceChange::Hold(vec![(GroupId(1), held)]));
        while let Some(next) = grace.due(DAY) {
            grace = change(next);
        }
        assert_eq!(grace.permit(GroupId(1)).end, day.saturating_sub(2));
    }
}

#[test]
fn a_leader_that_missed_a_longer_grace_period_cannot_end_it() {
    let (cluster, seen) = (&mut Cluster::new(3, 1), Claim::default());
    let grace = |it: &Cluster| it.state().require_archive().unwrap().grace.clone();
    cluster.change(Change::SetArchive("/a".into(), 1)).unwrap();
    cluster.commit(Action::ClaimArchive { seen }).unwrap();
    let begin = GraceChange::Begin { after: 0, time: 9 };
    cluster.commit(Action::Grace(begin)).unwrap();
    cluster.change(Change::ArchiveGrace(15)).unwrap();
    let outdated = grace(cluster);
    cluster.change(Change::ArchiveGrace(600)).unwrap();
    for (age, end) in [(15, 0), (599, 0), (600, u64::MAX)] {
        let change = outdated.due(age).unwrap();
        cluster.commit(Action::Grace(change)).unwrap();
        assert_eq!(grace(cluster).permit(GroupId(1)).end, end, "{age}");
    }
}
