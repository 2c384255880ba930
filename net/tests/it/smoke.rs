//! Three nodes in one process: append, read back, stop the leader, continue, and restart all nodes.

use ringwood_core::frame::code::{Outcome, ReadMode};
use ringwood_net::{Cluster, ClusterOptions};
use ringwood_testing::wire::{Answer, Wire};
use ringwood_testing::{embed, tempdir, wait_for};

const GROUP: u32 = 1;

/// Waits until `GROUP` has a leader, and returns its position and endpoint.
fn leader(cluster: &Cluster) -> (usize, String) {
    wait_for("a leader", || {
        for (position, node) in cluster.nodes().iter().enumerate() {
            let Some(node) = node else { continue };
            let endpoint = node.address().to_string();
            let status = Wire::greet(&endpoint).status();
            let group = status
                .groups
                .iter()
                .find(|group| group.group == GROUP)
                .unwrap();
            if group.leader == status.node && group.state == 1 {
                return Some((position, endpoint));
            }
        }
        None
    })
}

/// Appends one record, retrying across leader changes, and returns its offset.
fn append(cluster: &Cluster, producer: u64, sequence: u64, record: &[u8]) -> u64 {
    wait_for("a commit", || {
        let (_, endpoint) = leader(cluster);
        let mut wire = Wire::greet(&endpoint);
        wire.append(GROUP, producer, sequence, &[record]);
        match wire.receive() {
            Answer::Append(reply) if reply.outcome == Outcome::Committed.code() => {
                Some(reply.offset)
            }
            _ => None,
        }
    })
}

fn read(cluster: &Cluster) -> Vec<Vec<u8>> {
    let (_, endpoint) = leader(cluster);
    let mut wire = Wire::greet(&endpoint);
    let mut all = Vec::new();
    loop {
        wire.fetch(GROUP, all.len() as u64, ReadMode::Linearizable);
        let Answer::Fetch(reply, found) = wire.receive() else {
            panic!("expected a fetch reply")
        };
        assert_eq!(reply.outcome, 1, "{reply:?}");
        for (offset, record) in found.records {
            assert_eq!(offset, all.len() as u64, "offsets are dense");
            all.push(record);
        }
        if reply.end_offset == all.len() as u64 {
            return all;
        }
    }
}

#[test]
fn records_survive_leader_loss_and_a_full_restart() {
    let dir = tempdir();
    let mut cluster = embed(dir.path(), ClusterOptions::default());
    assert_eq!(append(&cluster, 5, 0, b"one"), 0);
    assert_eq!(append(&cluster, 5, 1, b"two"), 1);
    assert_eq!(
        append(&cluster, 5, 1, b"two"),
        1,
        "a retry gets the first offset"
    );
    let (first_leader, _) = leader(&cluster);
    cluster.stop_node(first_leader).unwrap();
    assert_eq!(
        append(&cluster, 5, 1, b"two"),
        1,
        "the next leader also recognises the retry"
    );
    assert_eq!(append(&cluster, 5, 2, b"three"), 2);
    cluster.start_node(first_leader).unwrap();
    assert_eq!(
        read(&cluster),
        [b"one".to_vec(), b"two".to_vec(), b"three".to_vec()]
    );
    cluster.stop().unwrap();
    let options = ClusterOptions::default();
    let cluster = embed(dir.path(), options);
    assert_eq!(append(&cluster, 5, 3, b"four"), 3);
    assert_eq!(read(&cluster).len(), 4);
}

/// A node that recreated its journal would forget its votes and the records that it acknowledged.
#[test]
fn a_lost_journal_is_not_recreated() {
    let dir = tempdir();
    let options = || ClusterOptions {
        node_count: 1,
        ..ClusterOptions::default()
    };
    let cluster = embed(dir.path(), options());
    assert_eq!(append(&cluster, 5, 0, b"kept"), 0);
    cluster.stop().unwrap();
    let journal = dir.path().join("node-1").join("journal-0");
    std::fs::remove_file(&journal).unwrap();
    let refused = Cluster::start(dir.path(), options()).unwrap_err();
    assert!(refused.to_string().contains("journal-0"), "{refused}");
    assert!(!journal.exists(), "the journal was recreated");
    // The node must also refuse to start when all journal files are removed.
    for name in [
        "journal-1",
        "journal-2",
        "journal-3",
        "journal.made",
        "journal.persist",
    ] {
        std::fs::remove_file(dir.path().join("node-1").join(name)).unwrap();
    }
    let refused = Cluster::start(dir.path(), options()).unwrap_err();
    assert!(refused.to_string().contains("journal-0"), "{refused}");
    assert!(!journal.exists(), "the journal was recreated");
}
