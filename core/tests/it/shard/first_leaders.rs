//! The first elections after a start spread the leaders of many logs over the nodes.

use ringwood_core::id::{GroupId, Nanos};

use crate::support::{Cluster, Disk, Node, RING, SHAPE};

const LOG_COUNT: u32 = 90;

#[test]
fn elections_that_waited_for_a_late_node_are_not_all_won_by_one_node() {
    let node = |node| Node::new(node, 3, LOG_COUNT, Disk::new(RING), SHAPE);
    let mut cluster = Cluster::of((0..3).map(node).collect(), 1);
    // By then every election timer of the first two nodes has expired.
    let late = cluster.now.after(Nanos::from_millis(400));
    cluster.start(0).unwrap();
    cluster.start(1).unwrap();
    cluster.until("the late start", |it| it.now >= late);
    cluster.start(2).unwrap();
    let mut counts = [0_u32; 3];
    for group in (1..=LOG_COUNT).map(GroupId) {
        counts[cluster.leader(group)] += 1;
    }
    assert!(counts.iter().all(|it| *it < 60), "{counts:?}");
}
