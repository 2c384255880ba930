//! A directory is rolled back, by restoring a snapshot of a running node or by losing its last
//! writes. The directory itself looks valid. Only a peer that remembers the node's durable LSN can
//! detect this.

use super::cluster::{CheckedCluster, NODE_COUNT};

use super::{eventually, has_alarm};
use crate::log::disk::Rng;
use crate::support::Disk;

/// The alarm text that an operator sees in `status`.
const UNSURE: &str = "this replica is unsure";

/// The leader and one follower have the last records. The third node, the witness, knows only their
/// durable LSNs.
struct Fixture {
    cluster: CheckedCluster,
    leader: usize,
    witness: usize,
    /// The follower that has the last records.
    neighbour: usize,
    /// A copy of `neighbour`'s disk from before the last records were appended.
    before: Disk,
}

impl Fixture {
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
        Self { cluster, leader, witness, neighbour, before }
    }

    /// Restarts the neighbour on its old disk, without the last records.
    fn roll_back(&mut self) {
        self.cluster.crash(self.neighbour);
        *self.cluster.disk(self.neighbour) = self.before.clone();
        self.cluster.start_nodes(&[self.neighbour]);
    }

    fn is_unsure(&mut self) -> bool {
        has_alarm(&mut self.cluster, self.neighbour, UNSURE)
    }

    /// Asserts that every node gets all acknowledged records and stops being unsure.
    fn assert_whole(&mut self) {
        assert!(self.cluster.append(b"after"));
        for node in 0..NODE_COUNT {
            let is_whole = |cluster: &mut CheckedCluster| {
                cluster.serves_all(node) && !has_alarm(cluster, node, UNSURE)
            };
            assert!(eventually(&mut self.cluster, is_whole), "node {node}");
        }
    }
}

#[test]
fn a_rolled_back_node_does_not_help_elect_a_leader_that_lacks_its_records() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::new(&mut rng, 1 + seed / 4);
        fixture.cluster.crash(fixture.leader);
        // For odd seeds, delay the witness's handshake, which carries the durable LSN that it
        // remembers. It then first receives newer messages from the rolled-back node.
        fixture.cluster.inbound_only = (seed % 2 == 1).then_some(fixture.witness);
        fixture.roll_back();
        fixture.cluster.run(10);
        if seed % 4 == 3 {
            // Restart again, now that the journal has grown back to its old length.
            fixture.cluster.crash(fixture.neighbour);
            fixture.cluster.start_nodes(&[fixture.neighbour]);
        }
        fixture.cluster.inbound_only = None;
        assert!(!fixture.cluster.append(b"early"), "a leader was elected without the last records");
        assert!(fixture.is_unsure());
        // The old leader returns with the only copy of the last records.
        fixture.cluster.start_nodes(&[fixture.leader]);
        fixture.assert_whole();
        // The rollback is resolved and must not be detected again, although the journal is shorter
        // than it was.
        fixture.cluster.crash(fixture.neighbour);
        fixture.cluster.start_nodes(&[fixture.neighbour]);
        fixture.cluster.crash(fixture.leader);
        assert!(fixture.cluster.append(b"without the leader"));
        assert!(!fixture.is_unsure());
    }
}

/// The other nodes keep running. The leader is then killed, before or after it has resent
/// everything.
#[test]
fn a_node_rolled_back_under_a_live_leader_catches_up() {
    for seed in 0..30 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::new(&mut rng, 1 + seed);
        fixture.roll_back();
        fixture.cluster.run(rng.below(60) as usize);
        fixture.cluster.crash(fixture.leader);
        fixture.cluster.run(3_000);
        fixture.cluster.start_nodes(&[fixture.leader]);
        fixture.assert_whole();
    }
}

#[test]
fn a_restart_without_rollback_does_not_make_a_node_unsure() {
    let mut fixture = Fixture::new(&mut Rng::new(0), 2);
    fixture.cluster.crash(fixture.leader);
    fixture.cluster.crash(fixture.neighbour);
    fixture.cluster.start_nodes(&[fixture.neighbour]);
    assert!(fixture.cluster.append(b"after"));
    assert!(!fixture.is_unsure());
}
