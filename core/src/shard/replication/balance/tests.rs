use super::*;
use crate::placement::Placement;
use crate::shard::{LogName, Voter};
use crate::topology::Log;

/// One shard of a three-node cluster in which node 1 starts as the leader of every log.
struct Model {
    now: Nanos,
    balancer: Balancer,
    logs: Vec<LogView<'static>>,
    topology: Topology,
    stable_since: [Option<Nanos>; 3],
    transfers_succeed: bool,
}

impl Model {
    fn new(log_count: u32, shard: u16, shard_count: usize) -> Self {
        let voter = |id| Voter { id: NodeId(id), name: String::new(), address: String::new() };
        let log = |group| LogName { group: GroupId(group), name: String::new() };
        let logs: Vec<_> = (1..=log_count).map(log).collect();
        let placement = Placement::even(shard_count, logs.len()).unwrap();
        let own = logs.iter().filter(|log| placement.shard_of(log.group) == ShardId(shard));
        let view = |log: &LogName| LogView {
            voters: &[NodeId(1), NodeId(2), NodeId(3)],
            assigned: &[],
            group: log.group,
            topic: None,
            term: Term(1),
            leader: Some(NodeId(1)),
            is_balanced: true,
            is_transferring: false,
        };
        Self {
            now: Nanos(0),
            balancer: Balancer::new(Nanos(0), NodeId(1), ShardId(shard)),
            topology: Topology::founding(&[1, 2, 3].map(voter), &logs, &placement),
            logs: own.map(view).collect(),
            stable_since: [Some(Nanos(0)); 3],
            transfers_succeed: true,
        }
    }

    /// Returns how many logs each node leads afterwards.
    fn run(&mut self, seconds: u64) -> [usize; 3] {
        for _ in 0..10 * seconds {
            self.now = self.now.after(Nanos::from_millis(100));
            let peers = (2..).map(NodeId).zip(self.stable_since[1..].iter().copied());
            if !self.balancer.begin_round(self.now, &self.topology, peers) {
                continue;
            }
            let epoch = self.logs.iter().map(|log| log.term.0).sum();
            let moves = self.balancer.plan(self.now, epoch, self.logs.iter().copied(), |_, _| true);
            assert!(moves.len() <= (self.logs.len() / 8).clamp(1, 128));
            for (position, to) in moves.into_iter().filter(|_| self.transfers_succeed) {
                self.logs[position].leader = Some(to);
                self.logs[position].term.0 += 1;
            }
        }
        [1, 2, 3].map(|id| self.logs.iter().filter(|log| log.leader == Some(NodeId(id))).count())
    }
}

#[test]
fn leaders_spread_after_the_hold_off_and_then_stay() {
    let mut model = Model::new(16, 0, 1);
    assert_eq!(model.run(4), [16, 0, 0]);
    assert_eq!(model.run(7), [6, 5, 5]);
    assert!(model.logs.windows(2).all(|pair| pair[0].leader != pair[1].leader));
    model.run(600);
    assert_eq!(model.balancer.move_count, 10);
    assert_eq!(Model::new(1, 0, 1).run(60), [1, 0, 0]);
    assert_eq!(Model::new(10_240, 0, 1).run(60), [3414, 3413, 3413]);
}

#[test]
fn shards_with_one_log_each_choose_different_nodes() {
    let counts = [0, 1, 2].map(|shard| Model::new(3, shard, 3).run(10));
    assert_eq!(counts, [[1, 0, 0], [0, 1, 0], [0, 0, 1]]);
}

#[test]
fn an_assigned_log_goes_to_the_first_of_its_nodes_that_is_stable() {
    let mut model = Model::new(24, 0, 1);
    model.logs[0].assigned = &[NodeId(3), NodeId(2)];
    model.logs[1].assigned = &[NodeId(9), NodeId(3), NodeId(1)];
    for log in &mut model.logs[2..] {
        log.assigned = &[NodeId(1), NodeId(2), NodeId(3)];
    }
    model.stable_since[2] = None;
    assert_eq!(model.run(60), [23, 1, 0]);
    model.stable_since[2] = Some(model.now);
    assert_eq!(model.run(60), [22, 1, 1]);
}

#[test]
fn an_explicit_transfer_holds_for_its_term() {
    let mut model = Model::new(3, 0, 1);
    (1..=3).for_each(|group| model.balancer.keep(GroupId(group), Term(1)));
    assert_eq!(model.run(600), [3, 0, 0]);
    model.logs[1].term = Term(2);
    assert_eq!(model.run(5), [2, 1, 0]);
}

#[test]
fn each_failure_doubles_the_hold_off() {
    let mut model = Model::new(16, 0, 1);
    for stable_seconds in [4, 14, 29, 59] {
        assert_eq!(model.run(stable_seconds)[2], 0);
        model.stable_since[2] = Some(model.now);
    }
    assert_eq!(model.run(119), [8, 8, 0]);
    assert_eq!(model.run(10), [4, 8, 4]);
}

#[test]
fn failed_transfers_back_off() {
    let mut model = Model::new(3, 0, 1);
    model.transfers_succeed = false;
    model.run(100);
    assert_eq!(model.balancer.move_count, 6, "each peer after 5, 20 and 50 s");
}

#[test]
fn a_request_overrides_transfers_hold_offs_and_the_setting() {
    let mut model = Model::new(3, 0, 1);
    model.balancer.disable();
    (1..=3).for_each(|group| model.balancer.keep(GroupId(group), Term(1)));
    model.balancer.force(model.now);
    assert_eq!(model.run(1), [1, 1, 1]);
}

#[test]
fn a_drained_node_gets_no_log_and_gives_up_its_own() {
    let mut model = Model::new(4, 0, 1);
    std::sync::Arc::make_mut(model.topology.nodes.get_mut(&NodeId(2)).unwrap()).avoids_leading =
        true;
    assert_eq!(model.run(20), [2, 0, 2]);
    let moves = model.balancer.plan_drain(model.now, model.logs.iter().copied(), |_, _| true);
    assert_eq!(moves, [(0, NodeId(3)), (1, NodeId(3))]);
}

#[test]
fn quotas_are_even_when_every_log_has_other_voters() {
    let mut topology = Model::new(0, 0, 1).topology;
    let node = topology.nodes[&NodeId(1)].clone();
    topology.nodes = (0..12).map(|id| (NodeId(id), node.clone())).collect();
    for set in (0..1_u32 << 12).filter(|set| set.count_ones() == 3) {
        let voters = (0..12).filter(|id| set >> id & 1 == 1).map(NodeId);
        topology.logs.insert(GroupId(set), Log::new("", ShardId(0), voters.collect()).into());
    }
    let mut totals = [0; 12];
    for (node, quota) in quotas(&topology, ShardId(0)).into_values().flatten() {
        totals[node.0 as usize] += quota;
    }
    assert!(totals.iter().all(|total| (17..=20).contains(total)), "{totals:?}");
}

/// Every node runs a balancer, and all decide at once.
#[test]
fn each_topics_leaders_spread_and_then_stay() {
    const TOPICS: [&str; 4] = ["a", "b", "c", "d"];
    for seed in 0..50 {
        let mut random = crate::log::test_rng::Rng::new(seed);
        let mut model = Model::new(1 + random.below(60) as u32, 0, 1);
        for log in &mut model.logs {
            // Most of a topic's leaders start on one node.
            let number = random.below(5);
            log.topic = TOPICS.get(number as usize).copied();
            log.leader = Some(NodeId(1 + (number + random.below(9) / 8) % 3));
        }
        let nodes = [1, 2, 3].map(NodeId);
        let mut balancers = nodes.map(|me| Balancer::new(Nanos(0), me, ShardId(0)));
        for round in 0..120 {
            let (now, logs) = (Nanos(round * ROUND_INTERVAL.0), model.logs.clone());
            for balancer in &mut balancers {
                let me = balancer.me;
                let peers = nodes.into_iter().filter(|it| *it != me);
                balancer.begin_round(now, &model.topology, peers.map(|it| (it, Some(Nanos(0)))));
                let epoch = logs.iter().map(|log| log.term.0).sum();
                for (at, to) in balancer.plan(now, epoch, logs.iter().copied(), |_, _| true) {
                    assert!(round < 100, "seed {seed}: the moves do not end");
                    model.logs[at].leader = Some(to);
                    model.logs[at].term.0 += 1;
                }
            }
        }
        for topic in TOPICS.map(Some).into_iter().chain([None]) {
            let logs = model.logs.iter().filter(|it| topic.is_none() || it.topic == topic);
            let counts = leader_counts(logs);
            let mut counts = nodes.map(|it| counts.get(&it).copied().unwrap_or(0));
            counts.sort_unstable();
            assert!(counts[2] <= counts[0] + 1, "seed {seed}, {topic:?}: {counts:?}");
        }
    }
}
