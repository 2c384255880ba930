//! Replica counts, free space, and the order and waits of an operation.

use super::*;

pub(super) const MIB: u64 = 1 << 20;

impl Cluster {
    fn add(&mut self, id: u64) -> Plan {
        self.change(register(id, id, id, "")).unwrap();
        self.finish(Change::AddMembers(names("n", [id])))
    }

    fn create(&mut self, number: u64, options: LogOptions) {
        self.finish(Change::CreateLogs(names("log", [number]), options));
    }

    /// The replicas of the catalog and of each log.
    fn counts(&self) -> Vec<usize> {
        let logs = self.state().topology.logs.values();
        logs.map(|log| log.holders.len()).collect()
    }

    fn wanted(&self) -> Vec<usize> {
        self.state().wanted_counts().map(|(_, it)| it).collect()
    }

    pub(super) fn set_free(&mut self, node: u64, mebibytes: u64) {
        let disk = Disk::new(mebibytes * MIB, 10_000 * MIB);
        self.health.disks.insert(NodeId(node), disk);
    }

    pub(super) fn set_sizes(&mut self, mebibytes: u64) {
        let groups = self.state().user_logs().map(|(group, _)| group);
        self.health.sizes = groups.map(|group| (group, mebibytes * MIB)).collect();
    }

    fn waits(&self) -> Vec<String> {
        let waits = self.state().waits(&self.health);
        waits.into_iter().map(|it| it.text).collect()
    }
}

pub(super) fn replicas(count: usize) -> LogOptions {
    LogOptions::default().replicas(count)
}

#[test]
fn a_second_node_takes_nothing_and_a_third_completes_every_log() {
    let mut cluster = Cluster::new(1, 4);
    assert_eq!(cluster.add(2).logs_moved, 0);
    assert_eq!(cluster.finish(Change::BalanceReplicas).logs_moved, 0);
    assert_eq!(cluster.add(3).failures_tolerated.after, 1);
    assert_eq!(cluster.counts(), [3; 5]);
}

#[test]
fn a_given_count_is_kept_and_a_sole_copy_stays() {
    let mut cluster = Cluster::new(1, 0);
    (0..4).for_each(|number| cluster.create(number, replicas(1)));
    (2..=5).for_each(|id| drop(cluster.add(id)));
    assert_eq!(cluster.loads(), [4, 0, 0, 0, 0]);
    cluster.finish(Change::AlterLogs(names("log", [0]), replicas(5)));
    assert_eq!(cluster.wanted(), [5, 1, 1, 1]);
}

#[test]
fn growth_skips_even_counts_and_waits_for_nodes_that_are_down() {
    let mut cluster = Cluster::new(5, 0);
    cluster.create(0, replicas(5));
    let mut state = cluster.state().clone();
    state.recover(UnixSeconds(2), NodeId(1), &[]).unwrap();
    cluster.follower = Follower::new(state);
    cluster.follower.attach(cluster.records.len() as u64, UnixSeconds(3));
    cluster.settle();
    assert_eq!((cluster.counts(), cluster.wanted()), (vec![1, 1], vec![5]));
    cluster.add(6);
    cluster.health.down = [NodeId(6)].into();
    assert_eq!(cluster.add(7).logs_moved, 0);
    cluster.health.down.clear();
    cluster.add(8);
    assert_eq!(cluster.counts(), [3, 3]);
    cluster.add(9);
    assert_eq!(cluster.counts(), [5, 5]);
}

#[test]
fn two_founders_both_vote_until_the_first_operation() {
    assert_eq!(founding(2).topology.logs[&CATALOG].voters.len(), 2);
    let mut cluster = Cluster::new(1, 0);
    (cluster.follower, cluster.records) = (Follower::new(founding(2)), Vec::new());
    let found = cluster.state().found(cluster.state().topology());
    cluster.commit(found).unwrap();
    cluster.create(0, LogOptions::default());
    cluster.finish(Change::BalanceReplicas);
    assert_eq!(cluster.counts(), [1, 2]);
    cluster.add(3);
    assert_eq!(cluster.counts(), [3, 3]);
}

#[test]
fn a_move_that_cannot_fit_is_refused_with_the_numbers() {
    let mut cluster = Cluster::new(3, 4);
    cluster.change(register(4, 4, 4, "")).unwrap();
    cluster.set_sizes(100);
    cluster.set_free(4, 400);
    let refusal = cluster.state().plan(&replace(1, 4), &cluster.health);
    assert_eq!(
        refusal.unwrap_err().reason,
        "n4 has 400MiB of free disk space, but needs 400MiB for 4 logs and the catalog, and 16MiB to spare"
    );
    assert_eq!(cluster.change(Change::SetShards(3)), Err(Check::Limit));
    cluster.set_free(4, 500);
    assert_eq!(
        cluster.finish(replace(1, 4)).warnings,
        ["the disk of n4 will have only 100MiB of 10000MiB free"]
    );
}

#[test]
fn optional_moves_use_only_the_room_that_there_is() {
    let mut cluster = Cluster::new(1, 4);
    cluster.set_sizes(100);
    cluster.add(2);
    cluster.set_free(3, 250);
    let warnings = cluster.add(3).warnings;
    assert_eq!(cluster.counts(), [3, 3, 3, 1, 1]);
    assert!(warnings[0].starts_with("log2, log3 will have fewer replicas"));

    let mut cluster = Cluster::new(3, 8);
    cluster.set_sizes(100);
    cluster.set_free(4, 1750);
    cluster.add(4);
    assert_eq!(cluster.loads()[3], 2, "a third would leave it short of space");
}

#[test]
fn new_logs_and_rebuilt_replicas_avoid_full_nodes() {
    let mut cluster = Cluster::new(5, 0);
    cluster.set_free(4, 900);
    cluster.set_free(5, 0);
    (0..4).for_each(|number| cluster.create(number, LogOptions::default()));
    assert_eq!(cluster.loads(), [4, 4, 4, 0, 0]);
    cluster.set_sizes(400);
    cluster.health.down = [NodeId(1)].into();
    cluster.set_free(4, 1_500);
    cluster.finish(Change::ReplaceDead(vec![NodeId(1)]));
    assert_eq!(cluster.loads(), [3, 4, 4, 1, 0], "healing leaves a tenth");
    cluster.set_free(4, 500);
    cluster.finish(Change::RebuildMembers(names("n", [1])));
    assert_eq!(cluster.loads(), [2, 4, 4, 2, 0]);
}

#[test]
fn the_catalog_moves_after_the_logs_except_in_an_operation_of_level_1() {
    for (level, holders) in [(Level::V1, 4), (Level::LATEST, 3)] {
        let mut cluster = Cluster::new(3, 2);
        cluster.change(register(4, 4, 4, "")).unwrap();
        let (_, action) = cluster.state().plan(&replace(1, 4), &cluster.health).unwrap();
        let mut state = cluster.state().clone();
        state.topology.level = level;
        cluster.follower = Follower::new(state);
        cluster.commit(action.unwrap()).unwrap();
        cluster.report();
        assert_eq!(cluster.counts(), [holders, 4, 4]);
        cluster.settle();
        assert_eq!(cluster.holders(0), [2, 3, 4]);
    }
}

#[test]
fn an_operation_waits_only_for_what_it_needs() {
    let mut cluster = Cluster::new(3, 1);
    cluster.change(register(4, 4, 4, "")).unwrap();
    cluster.health.down = [NodeId(1)].into();
    cluster.change(replace(1, 4)).unwrap();
    cluster.health.leaders = [(GroupId(1), NodeId(2))].into();
    assert_eq!(cluster.waits(), ["n4 to create log0"]);
    cluster.report();
    assert_eq!(cluster.waits(), ["n4 to catch up on log0"]);
    cluster.health.obstacles = [(NodeId(4), vec![Obstacle::JournalFull])].into();
    assert_eq!(cluster.waits(), ["n4, whose journal is full"]);
    cluster.health = Health::default();
    cluster.health.down = [NodeId(1), NodeId(2)].into();
    assert_eq!(
        cluster.waits(),
        ["n1, which is unreachable", "n2, which is unreachable", "a leader of log0"]
    );
}

#[test]
fn a_kept_log_has_the_replicas_and_the_lifetime_of_its_main_log() {
    let compacted = LogOptions::default().compact(true);
    let create = Change::CreateLogs(names("log", 1..=6), compacted);
    let mut cluster = Cluster::new(3, 0);
    let pair_count = |cluster: &Cluster| {
        let (state, mut count) = (cluster.state(), 0);
        for (_, log) in state.user_logs() {
            if let Some(kept) = log.kept.map(|it| &state.topology.logs[&it]) {
                assert_eq!((&kept.holders, kept.shard), (&log.holders, log.shard));
                count += 1;
            }
        }
        assert_eq!(state.topology.logs.len(), 1 + state.user_logs().count() + count);
        count
    };
    cluster.finish(create);
    cluster.create(7, LogOptions::default());
    assert_eq!(pair_count(&cluster), 6);
    for id in 4..=6 {
        cluster.add(id);
        assert_eq!(pair_count(&cluster), 6);
    }
    cluster.finish(Change::AlterLogs(names("log", [1, 7]), replicas(5)));
    cluster.change(Change::RemoveMembers(names("n", [1]))).unwrap();
    let turn_on = Change::AlterLogs(names("log", [7]), compacted);
    assert_eq!(cluster.change(turn_on.clone()), Err(Check::Conflict));
    cluster.settle();
    cluster.finish(turn_on);
    cluster.finish(Change::AlterLogs(names("log", [2]), compacted.compact(false)));
    assert_eq!(pair_count(&cluster), 7);
    cluster.finish(Change::DeleteLogs(names("log", [2, 7])));
    assert_eq!(pair_count(&cluster), 5);
}
