//! Tests of elections on bad links: three nodes on a fast network, with one log.

use crate::bugs::{self, Bug};
use crate::id::Nanos;
use crate::raft::Raft;
use crate::shard::Shard;
use crate::sim::check::fixtures;
use crate::sim::graphs::{Case, Graph};
use crate::sim::report::trace::Trace;
use crate::sim::world::World;
use crate::sim::{
    HEAL_SPAN, Phase, Swarm, expect_acks, next, run_until, shards, stop_clients, wait_for,
};

fn millis(count: u64) -> Nanos {
    Nanos::from_millis(count)
}

/// A cluster under light load, with measured timeouts.
fn cluster() -> World<'static> {
    let micros = Nanos::from_micros;
    let swarm = Swarm {
        producer_count: 1,
        reader_count: 0,
        delay: micros(100),
        delay_spread: micros(50),
        turn_span: micros(20),
        store_delay: micros(150),
        store_spread: micros(50),
        append_every: millis(50),
        record_count_max: 1,
        record_size_max: 20,
        retransmit: true,
        check_all: false,
        client_patience: millis(25),
        ..fixtures::swarm()
    };
    let mut world = World::new(swarm, Trace::new(None));
    world.begin();
    world.pass(1_500);
    world
}

impl World<'_> {
    fn pass(&mut self, span_ms: u64) {
        run_until(self, self.now.after(millis(span_ms)));
    }

    fn only_leader(&self) -> usize {
        shards(self).position(|shard| shard.rafts().any(Raft::is_leader)).expect("a leader")
    }

    /// Freezes the leader, and returns the time until another is elected.
    fn fail_over(&mut self) -> Nanos {
        let (leader, from, elections) = (self.only_leader(), self.now, self.marks.elections);
        let until = from.after(HEAL_SPAN);
        self.nodes[leader].process.as_mut().unwrap().busy_until = until;
        self.reschedule_turn(leader, until);
        self.resume_clients(true);
        while self.marks.elections == elections {
            next(self);
        }
        let span = self.now.since(from);
        expect_acks(self);
        wait_for(self, HEAL_SPAN, Phase::Acks);
        span
    }
}

#[test]
fn packet_loss_causes_no_election_and_does_not_slow_the_next_one() {
    for span_ms in [60_000, 10_777, 14_662, 17_770] {
        let mut world = cluster();
        world.network.loss_per_mille.fill(50);
        world.pass(span_ms);
        assert_eq!(world.marks.elections, 1);
        let rafts = shards(&world).flat_map(Shard::rafts);
        let longest = rafts.map(|raft| raft.timeouts().election).max().unwrap();
        assert!(longest < millis(101), "{longest}");
        world.network.loss_per_mille.fill(0);
        // A packet that is already lost holds up its connection for up to 1,420 ms.
        world.pass(1_500);
        let span = world.fail_over();
        assert!(span < millis(200), "{span}");
    }
}

#[test]
fn an_idle_cluster_fails_over_quickly_when_a_client_waits() {
    let mut world = cluster();
    stop_clients(&mut world);
    world.pass(30_000);
    assert!(shards(&world).all(|shard| shard.timeouts().election == millis(800)));
    let span = world.fail_over();
    assert!(span < millis(200), "{span}");
}

#[test]
fn an_idle_cluster_retries_a_failed_election_quickly_when_a_client_waits() {
    // Once these graphs heal, the outdated node campaigns first, and loses.
    let graphs = Graph::undirected(5);
    for links in [0b00_0100_0000, 0b00_0101_0000, 0b10_0000_0001] {
        let case = Case { graph: graphs[links].clone(), leader: 0, stale: Some(1) };
        let span = case.play().healed_after;
        assert!(span.is_some_and(|span| span < millis(200)), "{case:?}: {span:?}");
    }
}

#[test]
fn short_outages_stop_causing_elections_until_they_are_forgotten() {
    let mut world = cluster();
    for _ in 0..27 {
        let leader = world.only_leader();
        let blocked: Vec<_> = (0..3).flat_map(|peer| [(leader, peer), (peer, leader)]).collect();
        world.block_links(&blocked);
        world.pass(100);
        world.unblock_links(&blocked);
        world.pass(1_000);
    }
    assert!((3..=6).contains(&world.marks.elections), "{}", world.marks.elections);
    world.pass(61_000);
    assert!(shards(&world).all(|shard| shard.timeouts().election == millis(30)));
}

#[test]
fn a_leader_with_lossy_links_transfers_leadership_once() {
    for loss in [50, 300] {
        let mut world = cluster();
        let leader = world.only_leader();
        world.network.loss_per_mille[leader] = loss;
        world.pass(5_000);
        assert_ne!(world.only_leader(), leader, "{loss}");
        let elections = world.marks.elections;
        world.pass(10_000);
        assert_eq!(world.marks.elections, elections);
    }
}

#[test]
fn a_transfer_costs_the_other_logs_no_heartbeat() {
    let swarm = Swarm { group_count: 16, ..cluster().swarm };
    let mut world = World::new(swarm, Trace::new(None));
    world.begin();
    world.pass(1_000);
    let blocked = [(0, 1), (0, 2), (1, 0), (2, 0)];
    world.block_links(&blocked);
    world.pass(2_000);
    world.unblock_links(&blocked);
    world.pass(2_000);
    let epochs = |world: &World<'_>| shards(world).map(Shard::epoch).collect::<Vec<_>>();
    let moves = |world: &World<'_>| shards(world).map(Shard::balance_move_count).sum::<u64>();
    let before = (epochs(&world), moves(&world));
    world.pass(30_000);
    assert!(moves(&world) >= before.1 + 5, "node 0 gets its share back");
    assert_eq!(epochs(&world), before.0);
}

#[test]
fn the_operators_bounds_hold_under_load_and_when_idle() {
    let mut world = cluster();
    for process in world.nodes.iter_mut().flat_map(|node| &mut node.process) {
        process.shard.bound_election_timeout(millis(200), millis(400));
    }
    for expected in [200, 400] {
        world.pass(4_000);
        assert!(shards(&world).all(|shard| shard.timeouts().election == millis(expected)));
        stop_clients(&mut world);
    }
}

#[test]
fn lease_reads_need_few_rounds_and_delay_a_failover() {
    assert!(failover_waits_for_the_lease());
}

#[test]
#[should_panic(expected = "a leader is elected while its predecessor holds a lease")]
fn a_broken_lease_promise_is_caught() {
    bugs::inject(Some(Bug::LeasePromiseBroken));
    failover_waits_for_the_lease();
}

fn failover_waits_for_the_lease() -> bool {
    let mut world = World::new(
        Swarm {
            seed: 2,
            reader_count: 1,
            read_every: millis(1),
            trim_per_mille: 0,
            ..cluster().swarm
        },
        Trace::new(None),
    );
    world.begin();
    world.pass(3_000);
    let rounds = shards(&world).flat_map(|shard| shard.rafts()).find_map(Raft::beat).unwrap().round;
    let reads = world.marks.reads_linearizable;
    assert!(3 * rounds < 2 * reads, "{rounds} rounds for {reads} reads");
    world.fail_over().0 > world.burst_swarm.read_lease().0 / 2
}
