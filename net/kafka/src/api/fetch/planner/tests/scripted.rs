//! What the planner costs, and in which order it serves partitions.

use std::time::Duration;

use ringwood_core::client::Isolation;

use super::world::{Phase, World, request};
use crate::api::fetch::planner::Event;
use crate::api::fetch::reply::Shed;

const MIB: usize = 1 << 20;

/// One consumer, and logs with this many blocks each.
fn world(log_count: usize, block_count: usize) -> World {
    let mut world = World::new(1, log_count, 64 * MIB, 24 * MIB);
    for log in &mut world.logs {
        (0..block_count).for_each(|_| log.append(&mut world.rng, 500));
    }
    world.consumers.push(world.connect());
    world
}

fn ends(world: &World) -> Vec<u64> {
    world.logs.iter().map(|log| log.offsets().end).collect()
}

fn advance(offsets: &mut [u64], received: &[Vec<u64>]) {
    for (offset, received) in offsets.iter_mut().zip(received) {
        *offset = received.last().map_or(*offset, |last| last + 1);
    }
}

fn append(world: &mut World, index: usize) {
    world.logs[index].append(&mut world.rng, 500);
    world.send_news(MIB);
    world.deliver_news(|_| false);
}

#[test]
fn a_consumer_at_the_end_causes_no_read_whenever_its_records_arrive() {
    let mut world = world(50, 1);
    let mut offsets = ends(&world);
    world.fetch(0, request(&offsets, MIB, MIB));
    assert_eq!((world.counts.reads, world.counts.read_size), (50, 0));
    for round in 0..40 {
        let index = round % 7;
        if round % 2 == 0 {
            append(&mut world, index);
        }
        let request = request(&offsets, MIB, MIB);
        let positions = request.topics[0].1.iter().copied().collect();
        world.ask(0, request, &positions);
        if round % 2 == 1 {
            while world.plan(0).is_none() {}
            append(&mut world, index);
        }
        advance(&mut offsets, &world.answer(0));
        assert_eq!(offsets, ends(&world));
        world.now += Duration::from_millis(100);
    }
    assert_eq!(world.counts.reads, 50);
}

#[test]
fn a_quiet_partition_has_no_part_in_a_response() {
    let mut world = world(50, 1);
    let offsets = ends(&world);
    world.fetch(0, request(&offsets, MIB, MIB));
    assert_eq!(world.consumers[0].planner.session.active(), [0; 0]);
    append(&mut world, 7);
    assert_eq!(world.consumers[0].planner.session.active(), [7]);
}

#[test]
fn a_replay_reads_each_block_once_whatever_its_limits() {
    for (partition_size_max, size_max) in
        [(1, MIB), (700, MIB), (8_000, 20_000), (MIB, 9_000), (MIB, MIB)]
    {
        let mut world = world(6, 40);
        let stored_size: usize =
            world.logs.iter().map(|log| log.size_from(0, Isolation::None)).sum();
        let mut offsets = vec![0; 6];
        while offsets != ends(&world) {
            let received = world.fetch(0, request(&offsets, partition_size_max, size_max));
            advance(&mut offsets, &received);
        }
        assert_eq!(world.counts.read_size, stored_size, "{partition_size_max} of {size_max}");
    }
}

#[test]
fn partitions_with_few_records_are_read_in_one_round() {
    let mut world = world(100, 1);
    world.fetch(0, request(&[0], MIB, 50 * MIB));
    let request = request(&[0; 100], MIB, 50 * MIB);
    let positions = request.topics[0].1.iter().copied().collect();
    world.ask(0, request, &positions);
    let mut rounds = Vec::new();
    while !matches!(world.consumers[0].phase, Phase::Sending(_)) {
        let was_planning = matches!(world.consumers[0].phase, Phase::Planning);
        world.plan(0);
        if let Phase::Reading(reads) = &world.consumers[0].phase
            && was_planning
        {
            rounds.push(reads.iter().filter(|read| read.size > 0).count());
        }
    }
    // The first round finds the ends. A few estimates may be too low.
    assert!(rounds[1] >= 99 && rounds.len() <= 3, "{rounds:?}");
    assert!(world.answer(0).iter().all(|offsets| !offsets.is_empty()));
}

#[test]
fn partitions_that_get_nothing_go_first_and_others_in_the_order_of_the_request() {
    let mut world = world(3, 5);
    let mut served = || world.fetch(0, request(&[0; 3], 1, 1)).iter().position(|it| !it.is_empty());
    assert_eq!([(); 7].map(|()| served().unwrap()), [0, 1, 2, 0, 1, 2, 0]);
}

#[test]
fn an_idle_consumer_and_a_stalled_reply_hold_no_records() {
    let mut world = world(3, 5);
    let mut offsets = ends(&world);
    world.fetch(0, request(&offsets, MIB, MIB));
    append(&mut world, 0);
    assert!(world.pages.used_size() > 0);
    world.consumers[0].planner.on(world.now, Event::Idle);
    append(&mut world, 1);
    assert_eq!(world.pages.used_size(), 0);

    let request = request(&offsets, MIB, MIB);
    let positions = request.topics[0].1.iter().copied().collect();
    world.ask(0, request, &positions);
    while !matches!(world.consumers[0].phase, Phase::Sending(_)) {
        world.plan(0);
    }
    assert!(world.records.used_size() > 0);
    world.shed(0, Shed::Cheap);
    assert_eq!(world.records.used_size(), 0);
    advance(&mut offsets, &world.answer(0));
    assert_eq!(offsets, ends(&world));
}

#[test]
fn a_response_that_waits_for_more_bytes_releases_its_records() {
    let mut world = world(1, 1);
    let mut request = request(&[0], MIB, MIB);
    request.size_min = MIB;
    let positions = request.topics[0].1.iter().copied().collect();
    let asked_at = world.now;
    world.ask(0, request, &positions);
    let wait =
        |world: &mut World| std::iter::repeat_with(|| world.plan(0)).flatten().next().unwrap();
    world.now = wait(&mut world);
    assert_eq!(world.now - asked_at, Duration::from_millis(500));
    assert!(world.records.used_size() > 0);
    assert_eq!(wait(&mut world) - asked_at, Duration::from_secs(1));
    assert_eq!(world.records.used_size(), 0);
    assert_eq!(world.answer(0)[0].len() as u64, ends(&world)[0]);
}

#[test]
fn a_response_whose_released_records_are_trimmed_reports_that_for_their_partition_alone() {
    let mut world = world(2, 5);
    let mut request = request(&[0, 0], MIB, MIB);
    request.size_min = MIB;
    let positions = request.topics[0].1.iter().copied().collect();
    world.ask(0, request, &positions);
    while world.plan(0).is_none() {}
    world.consumers[0].planner.on(world.now, Event::MemoryWanted);
    while world.logs[0].offsets().first == Some(0) {
        world.logs[0].trim(&mut world.rng);
    }
    let counts = Vec::from_iter(world.answer(0).iter().map(|offsets| offsets.len() as u64));
    assert_eq!(counts, [0, ends(&world)[1]]);
    assert_eq!((world.counts.out_of_range, world.counts.replanned), (1, 1));
}

#[test]
fn a_partition_is_resolved_again_only_if_its_consumer_names_other_epochs() {
    for (leader_epoch, fetched_epoch, stays_resolved) in
        [(-1, -1, true), (3, -1, false), (-1, 3, false)]
    {
        let mut world = world(1, 1);
        let mut request = request(&ends(&world), MIB, MIB);
        world.fetch(0, request.clone());
        let position = &mut request.topics[0].1[0].1;
        (position.leader_epoch, position.fetched_epoch) = (leader_epoch, fetched_epoch);
        let session = &mut world.consumers[0].planner.session;
        session.apply(&request, 7).unwrap();
        assert_eq!(session[0].is_resolved, stays_resolved);
        assert_eq!(session.active().is_empty(), stays_resolved);
    }
}

#[test]
fn a_response_with_enough_records_does_not_chase_a_busy_log() {
    let mut world = world(1, 1);
    world.consumers.push(world.connect());
    world.fetch(1, request(&ends(&world), MIB, MIB));
    let request = request(&[0], MIB, MIB);
    let positions = request.topics[0].1.iter().copied().collect();
    world.ask(0, request, &positions);
    let count_before = world.counts.reads;
    // The other consumer's tail passes each read.
    while !matches!(world.consumers[0].phase, Phase::Sending(_)) {
        world.plan(0);
        append(&mut world, 0);
    }
    assert_eq!(world.counts.reads - count_before, 1);
}

#[test]
fn an_estimate_does_not_keep_out_records_that_fit() {
    let size: usize = world(3, 1).logs.iter().map(|log| log.size_from(0, Isolation::None)).sum();
    for size_max in (size..12 * size).step_by(97) {
        let mut world = world(3, 1);
        world.fetch(0, request(&[0], MIB, MIB));
        let mut offsets = vec![0; 3];
        advance(&mut offsets, &world.fetch(0, request(&[0; 3], MIB, size_max)));
        assert_eq!(offsets, ends(&world), "{size_max}");
    }
}
