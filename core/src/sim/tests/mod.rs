//! Tests of whole runs, and of their event and time limits.

mod elections;

use bytes::BytesMut;

use super::*;
use crate::frame;
use crate::frame::header::ClusterTag;
use crate::frame::peer::{BlockSum, BlockSums};
use crate::frame::writer::FrameWriter;
use crate::sim::check::fixtures::{LOG, assert_violates, swarm};
use crate::sim::world::link::Link;
use crate::sim::world::network::Direction;
use crate::sim::world::node::CLUSTER;

fn world() -> World<'static> {
    World::new(swarm(), Trace::new(None))
}

#[test]
fn a_run_fails_with_no_events_or_too_many() {
    let mut world = world();
    assert_violates("the event queue is empty", || next(&mut world));
    world.begin();
    next(&mut world);
    (0..event_count_max(&world)).for_each(|_| world.trace.begin(Nanos(0)));
    assert_violates("event limit exceeded", || next(&mut world));
}

#[test]
fn runs_with_faults_share_journal_files_and_empty_them() {
    let shares = |seed| {
        let mut world = World::new(Swarm::new(seed), Trace::new(None));
        play(&mut world);
        let has_both = |disk: &world::disk::Disk| {
            disk.span_counts.iter().any(|count| *count > 1)
                && disk.shared_files().usage().copied_size > 0
        };
        world.marks.crashes > 0 && world.nodes.iter().any(|node| has_both(&node.disk))
    };
    let seeds = (2..400).step_by(4).filter(|seed| shares(*seed));
    assert_eq!(seeds.take(2).count(), 2);
}

#[test]
fn a_link_neither_blocks_a_full_journal_nor_hides_a_lost_write() {
    for seed in [1_810_528_004, 1_810_527_878] {
        assert_eq!(run(&Swarm::new(seed), None).err(), None);
    }
}

#[test]
fn a_missed_deadline_names_its_phase() {
    let mut world = world();
    world.begin();
    wait_for(&mut world, Nanos::from_millis(1_000), Phase::Quota(1));
    let auditor = Role::Reader(Reader::auditor(world.groups[0], 0));
    world.add_client(auditor, Some(0));
    let phases =
        [("Quota", Phase::Quota(u64::MAX)), ("Audits", Phase::Audits), ("Answers", Phase::Answers)];
    for (name, phase) in phases {
        // Wait until the condition is false, for example until a request is outstanding.
        while phase.is_over(&world) {
            next(&mut world);
        }
        let message = format!("recovery timed out: waiting for {name}");
        assert_violates(&message, || {
            wait_for(&mut world, Nanos(0), phase);
        });
    }
}

#[test]
fn idle_logs_become_quiescent() {
    let mut world = world();
    world.begin();
    wait_for(&mut world, Nanos::from_millis(1_000), Phase::Quota(1));
    let is_asleep = |world: &World<'_>| shards(world).all(Shard::is_asleep);
    let is_awake = |_| world.next() && !is_asleep(&world);
    assert!((0..1_000).any(is_awake), "an append is in flight");
    stop_clients(&mut world);
    wait_for(&mut world, HEAL_SPAN, Phase::Convergence);
    let long = world.now.after(HEAL_SPAN);
    run_until(&mut world, long);
    assert!(is_asleep(&world), "the idle logs are not quiescent");
}

/// Makes the first node send the second a wrong checksum for block 1.
fn send_wrong_checksum(world: &mut World<'_>) {
    let sum = BlockSum { index: 1, group: LOG.0, sum: 1, is_told: 1, is_asked: 0 };
    let mut frame = BytesMut::new();
    let mut writer = FrameWriter::new(ClusterTag::of(CLUSTER));
    writer.write(&BlockSums { sums: vec![sum] }, &mut frame);
    let mut links = world.nodes[0].process.iter().flat_map(|one| &one.links);
    let link = links.find(|link| link.peer == 1 && link.lane == frame::Lane::Control);
    let stream = link.and_then(Link::stream).expect("they are connected");
    world.send(stream, Direction::Forward, frame.freeze());
}

#[test]
fn reported_divergence_is_detected() {
    let mut world = world();
    world.begin();
    wait_for(&mut world, Nanos::from_millis(1_000), Phase::Quota(1));
    world.oracle.check_faults(shards(&world));
    send_wrong_checksum(&mut world);
    while shards(&world).all(Shard::has_no_divergence) {
        next(&mut world);
    }
    assert_violates("a node reports diverged replicas", || {
        world.oracle.check_faults(shards(&world));
    });
}
