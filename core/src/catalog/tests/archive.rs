//! Which nodes may claim the archive.

use super::*;

/// Reports the homes of nodes 1 to 3 in turn, twice. Returns how many may then write a claim.
fn start(cluster: &mut Cluster, homes: [u32; 3]) -> usize {
    let (nodes, is_cut_off) = ((1..).map(NodeId).zip(homes), false);
    for (node, home) in nodes.clone().chain(nodes.clone()) {
        let archive = cluster.state().require_archive().unwrap();
        if archive.needs_report(node, home, is_cut_off) {
            cluster
                .commit(Action::UseArchive {
                    node,
                    home,
                    is_cut_off,
                })
                .unwrap();
        }
    }
    let archive = cluster.state().require_archive().unwrap();
    nodes
        .filter(|(node, home)| archive.confirms(*node, *home))
        .count()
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
fn a_store_is_a_copy_unless_most_nodes_with_a_current_store_share_it() {
    use crate::topology::{Archive, Claim};
    let [old, current] = [1, 2].map(|number| Claim { number, random: 0 });
    let archive = Archive {
        claims: vec![current],
        ..Archive::default()
    };
    let (same, other, outdated) = ((current, true), (current, false), (old, false));
    let cases: [&[_]; 5] = [&[], &[same, other], &[outdated], &[other], &[other, other]];
    assert_eq!(
        cases.map(|it| archive.is_outvoted(it.iter().copied())),
        [false, false, false, true, true]
    );
}
