//! A directory is rolled back, by restoring a snapshot of a running node or by losing its last
//! writes. The directory itself looks valid. Only a peer that remembers the node's durable LSN can
//! detect this.

use super::cluster::{CheckedCluster, NODE_COUNT};

use super::{is_soon, says};
use crate::log_disk::Rng;
use crate::support::Disk;

/// The alarm text that an operator sees in `status`.
const UNSURE: &str = "this replica is unsure";

/// The leader and one follower have the last records. The third node, the witness, knows only their
/// durable LSNs.
struct Story {
    cluster: CheckedCluster,
    leader: usize,
    witness: usize,
    /// The follower that has the last records.
    neighbour: usize,
    /// A copy of `neighbour`'s disk from before the last records were appended.
    before: Disk,
}

impl Story {
    fn new(rng: &mut Rng, last_count: u64) -> Self {
        let mut cluster = CheckedCluster::new();
        let append = |cluster: &mut CheckedCluster, rng: &mut Rng| {
            let size = *rng.pick(&[20, 700, 4_000, 9_000]);
            assert!(cluster.append(&vec![rng.below(256) as u8; size]));
        };
        for _ in 0..5 + rng.below(40) {
            append(&mut cluster, rng);
        }
        cluster.run(400);
        let leader = cluster.leader;
        let [neighbour, witness] = [1, 2].map(|step| (leader + step) % NODE_COUNT);
        let before = cluster.base().disks.swap_remove(neighbour);
        cluster.control_only = Some(witness);
        for _ in 0..last_count {
            append(&mut cluster, rng);
        }
        // The witness learns the durable LSNs with the next heartbeat.
        cluster.run(100);
        cluster.control_only = None;
        Self {
            cluster,
            leader,
            witness,
            neighbour,
            before,
        }
    }

    /// Restarts the neighbour on its old disk, without the last records.
    fn set_back(&mut self) {
        self.cluster.crash(self.neighbour);
        *self.cluster.disk(self.neighbour) = self.before.clone();
        self.cluster.start_nodes(&[self.neighbour]);
    }

    fn is_unsure(&mut self) -> bool {
        says(&mut self.cluster, self.neighbour, UNSURE)
    }

    /// Asserts that every node gets all acknowledged records and stops being unsure.
    fn assert_whole(&mut self) {
        assert!(self.cluster.append(b"after"));
        for node in 0..NODE_COUNT {
            let is_whole = |cluster: &mut CheckedCluster| {
                cluster.serves_all(node) && !says(cluster, node, UNSURE)
            };
            assert!(is_soon(&mut self.cluster, is_whole), "node {node}");
        }
    }
}

#[test]
fn a_rolled_back_node_does_not_help_elect_a_leader_that_lacks_its_records() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut story = Story::new(&mut rng, 1 + seed / 4);
        story.cluster.crash(story.leader);
        // For odd seeds, delay the witness's handshake, which carries the durable LSN that it
        // remembers. It then first receives newer messages from the rolled-back node.
        story.cluster.inbound_only = (seed % 2 == 1).then_some(story.witness);
        story.set_back();
        story.cluster.run(10);
        if seed % 4 == 3 {
            // Restart again, now that the journal has grown back to its old length.
            story.cluster.crash(story.neighbour);
            story.cluster.start_nodes(&[story.neighbour]);
        }
        story.cluster.inbound_only = None;
        assert!(!story.cluster.append(b"early"), "nobody can lead");
        assert!(story.is_unsure());
        // The old leader returns with the only copy of the last records.
        story.cluster.start_nodes(&[story.leader]);
        story.assert_whole();
        // The rollback is resolved and must not be detected again, although the journal is shorter
        // than it was.
        story.cluster.crash(story.neighbour);
        story.cluster.start_nodes(&[story.neighbour]);
        story.cluster.crash(story.leader);
        assert!(story.cluster.append(b"without the leader"));
        assert!(!story.is_unsure());
    }
}

/// The other nodes keep running. The leader is then killed, before or after it has resent
/// everything.
#[test]
fn a_node_rolled_back_under_a_live_leader_catches_up() {
    for seed in 0..30 {
        let mut rng = Rng::new(seed);
        let mut story = Story::new(&mut rng, 1 + seed);
        story.set_back();
        story.cluster.run(rng.below(60) as usize);
        story.cluster.crash(story.leader);
        story.cluster.run(3_000);
        story.cluster.start_nodes(&[story.leader]);
        story.assert_whole();
    }
}

#[test]
fn a_restart_without_rollback_does_not_make_a_node_unsure() {
    let mut story = Story::new(&mut Rng::new(0), 2);
    story.cluster.crash(story.leader);
    story.cluster.crash(story.neighbour);
    story.cluster.start_nodes(&[story.neighbour]);
    assert!(story.cluster.append(b"after"));
    assert!(!story.is_unsure());
}
