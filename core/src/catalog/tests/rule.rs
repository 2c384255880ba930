//! The placement rule, on random clusters and in particular cases.

use super::placement::{MIB, replicas};
use super::*;
use crate::topology::topic_of;

impl Cluster {
    /// Each letter is the rack of one node.
    pub(super) fn in_racks(racks: &str) -> Self {
        let mut cluster = Self::new(racks.len() as u64, 0);
        for (id, rack) in (1..).zip(racks.chars()) {
            let (node, address, rack) = (NodeId(id), format!("h:{id}"), rack.into());
            cluster.commit(Action::Announce { node, address, rack }).unwrap();
        }
        cluster.finish(Change::BalanceReplicas);
        cluster
    }

    pub(super) fn create_topic(&mut self, name: &str, count: u64, options: LogOptions) -> Plan {
        self.finish(Change::CreateLogs(names(&format!("{name}-"), 0..count), options))
    }

    fn bytes_on(&self, node: NodeId) -> u64 {
        let logs = self.state().user_logs();
        let held = logs.filter(|(_, log)| log.holders.contains(&node));
        held.map(|(group, _)| self.health.size_of(group)).sum()
    }

    /// Lets each node report a disk of this many MiB, which holds only its replicas.
    pub(super) fn report_disks(&mut self, size: impl Fn(u64) -> u64) {
        let disk = |id: &NodeId| {
            let size = size(id.0) * MIB;
            (*id, Disk::new(size.checked_sub(self.bytes_on(*id)).expect("it fits"), size))
        };
        self.health.disks = self.state().members.keys().map(disk).collect();
    }

    /// The logs without an assignment that one rack's loss would stop, although the racks allow better.
    fn exposed(&self) -> Vec<&str> {
        let racks = self.state().racks_with(&[]);
        let logs = self.state().topology.logs.values();
        logs.filter(|it| it.assigned.is_empty() && racks.can_spread(it.voters.len()))
            .filter(|it| !racks.fatal_to(&it.voters).is_empty())
            .map(|it| it.name.as_str())
            .collect()
    }

    /// Checks that a topic's counts differ by at most one between the nodes of a rack.
    fn assert_spread(&self, topic: &str, seed: u64) {
        let (state, mut racks) = (self.state(), BTreeMap::<_, Vec<_>>::new());
        for node in state.members.keys() {
            let logs = state.user_logs().filter(|it| topic_of(&it.1.name) == Some(topic));
            let count = logs.filter(|it| it.1.voters.contains(node)).count();
            racks.entry(state.rack_of(*node)).or_default().push(count);
        }
        for counts in racks.values() {
            let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most - least <= 1, "seed {seed}: {topic} has {racks:?}");
        }
    }
}

#[test]
fn random_clusters_follow_the_rule_through_every_change() {
    for seed in 0..60 {
        let mut random = SplitMix64::seed_from_u64(seed);
        let mut below = |bound: u64| random.next_u64() % bound;
        let (count, rack_count) = (6 + below(8), below(6));
        let racks =
            Vec::from_iter((0..count + 3).map(|_| (b'a' + below(rack_count.max(1)) as u8) as char));
        let mut cluster = match rack_count {
            0 => Cluster::new(count, 0),
            _ => Cluster::in_racks(&String::from_iter(&racks[..count as usize])),
        };
        let assigned = vec![[3, 1, 2].map(NodeId).to_vec()];
        cluster
            .finish(Change::CreateLogs(names("own", [0]), replicas(3)).with_assignment(assigned));
        let topics = names("t", 0..1 + below(6));
        for topic in &topics {
            let options = replicas([3, 3, 5][below(3) as usize]).compact(below(4) == 0);
            let drained = (below(2) == 0).then(|| format!("n{}", 1 + below(count)));
            drained.iter().for_each(|it| drop(cluster.finish(Change::Drain(it.clone()))));
            cluster.health.suspect.extend((below(4) == 0).then(|| NodeId(1 + below(count))));
            cluster.create_topic(topic, 1 + below(20), options);
            assert_eq!(cluster.exposed(), [""; 0], "seed {seed}");
            if std::mem::take(&mut cluster.health.suspect).is_empty() && drained.is_none() {
                cluster.assert_spread(topic, seed);
            }
            drained.iter().for_each(|it| drop(cluster.finish(Change::Undrain(it.clone()))));
        }
        let groups = Vec::from_iter(cluster.state().user_logs().map(|it| it.0));
        let size = |group| (group, (below(3) * MIB) << below(10));
        cluster.health.sizes = groups.into_iter().map(size).collect();
        let disk_size = |id| (1 + (id + seed) % 3) << 20;
        for (id, rack) in (count + 1..).zip(&racks[count as usize..]) {
            let rack = if rack_count == 0 { String::new() } else { rack.to_string() };
            cluster.change(register(id, id, id, &rack)).unwrap();
        }
        let changes = [
            Change::AddMembers(names("n", count + 1..=count + 3)),
            Change::RemoveMembers(names("n", [4])),
            replace(5, 6),
        ];
        for change in changes {
            cluster.report_disks(disk_size);
            cluster.finish(change.clone());
            assert_eq!(cluster.exposed(), [""; 0], "seed {seed}: {change:?}");
            cluster.report_disks(disk_size);
            let moved = cluster.finish(Change::BalanceReplicas).logs_moved;
            assert!(moved == 0 || !matches!(change, Change::AddMembers(_)), "seed {seed}");
            topics.iter().for_each(|it| cluster.assert_spread(it, seed));
            cluster.report_disks(disk_size);
            assert_eq!(cluster.finish(Change::BalanceReplicas).logs_moved, 0, "seed {seed}");
        }
        assert_eq!(cluster.holders(1), [1, 2, 3], "seed {seed}");
    }
}

#[test]
fn random_clusters_get_bytes_by_capacity_and_overfill_no_disk() {
    for seed in 0..30 {
        let mut random = SplitMix64::seed_from_u64(seed);
        let mut cluster = Cluster::new(3, 120);
        let size = |group| (GroupId(group), MIB << (random.next_u64() % 8));
        cluster.health.sizes = (1..=120).map(size).collect();
        let total = cluster.bytes_on(NodeId(1)) / MIB;
        // The old nodes are nearly full.
        let disk_size = |id| {
            if id <= 3 { total * 21 / 20 } else { total / (1 + (id + seed) % 2) }
        };
        (4..=7).for_each(|id| drop(cluster.change(register(id, id, id, ""))));
        cluster.report_disks(disk_size);
        let plan = cluster.finish(Change::AddMembers(names("n", 4..=7)));
        let mean = 3.0 * total as f64 / (1..=7).map(disk_size).sum::<u64>() as f64;
        for id in 1..=7 {
            let fill = (cluster.bytes_on(NodeId(id)) / MIB) as f64 / disk_size(id) as f64;
            assert!((0.9..1.1).contains(&(fill / mean)), "seed {seed}: n{id} {fill} {mean}");
        }
        assert_eq!(plan.bytes, (4..=7).map(|id| cluster.bytes_on(NodeId(id))).sum::<u64>());
        cluster.report_disks(disk_size);
        assert_eq!(cluster.finish(Change::BalanceReplicas).logs_moved, 0, "seed {seed}");
    }
}

#[test]
fn gossip_yields_to_racks_unless_a_new_log_could_not_start() {
    let mut cluster = Cluster::in_racks("abcaa");
    cluster.health.suspect = [NodeId(3)].into();
    let plan = cluster.create_topic("t", 4, replicas(3));
    assert_eq!(cluster.loads()[1..3], [4, 4]);
    assert_eq!(plan.failures_tolerated.after, 0);
    assert_eq!(plan.rack_failures_tolerated.unwrap().after, 0);
    cluster.health.suspect = [NodeId(2), NodeId(3)].into();
    let plan = cluster.create_topic("u", 1, replicas(3));
    assert_eq!(plan.warnings, ["the loss of one rack would stop u-0"]);
    assert_eq!(cluster.state().rack_risks(), [("u-0".into(), "a".into())]);
    cluster.health.suspect.clear();
    let tolerated = cluster.finish(Change::BalanceReplicas).rack_failures_tolerated;
    assert_eq!(tolerated.map(|it| (it.before, it.after)), Some((0, 1)));
    let stop =
        |ids: &[u64]| cluster.state().check_stop(&names("n", ids.to_vec()), Health::default());
    assert_eq!([stop(&[2]).is_ok(), stop(&[2, 3]).is_ok()], [true, false]);
}

#[test]
fn a_new_log_avoids_a_disk_that_the_moves_under_way_will_fill() {
    let mut cluster = Cluster::new(4, 0);
    cluster.create_topic("t", 4, replicas(3));
    cluster.change(register(5, 5, 5, "")).unwrap();
    cluster.set_sizes(3100);
    cluster.set_free(5, 10_000);
    cluster.change(replace(1, 5)).unwrap();
    cluster.health.sizes.clear();
    cluster.change(Change::CreateLogs(names("u-", 0..4), replicas(3))).unwrap();
    assert!((5..=8).all(|group| cluster.holders(group) == [2, 3, 4]));
}

#[test]
fn a_namesake_and_a_restored_cluster_keep_their_racks() {
    let mut cluster = Cluster::in_racks("aaabbcc");
    cluster.create_topic("t", 14, replicas(3));
    cluster.health.down = [NodeId(7)].into();
    cluster.change(register(8, 7, 7, "")).unwrap();
    assert_eq!(cluster.state().rack_of(NodeId(8)), "c");
    let voters = Vec::from_iter((1..=7).map(|id| Voter {
        id: NodeId(10 + id),
        name: format!("n{id}"),
        address: String::new(),
    }));
    let mut spread = Spread::default();
    for racks in ["aaabbcc", "xyyyyzz"] {
        let state = cluster.state();
        let new =
            state.restored(&voters, 1, &spread, &BTreeMap::new(), UnixSeconds(1), String::new());
        assert_eq!(String::from_iter(new.racks().into_values()), racks);
        assert_eq!(new.rack_risks(), []);
        spread.racks =
            names("n", 1..=7).into_iter().zip("xyyyyzz".chars().map(String::from)).collect();
    }
}
