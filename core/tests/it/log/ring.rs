//! A full journal ring: which writes it still accepts, and how space is reclaimed.

use ringwood_core::id::{GroupId, Index, Lsn, NodeId, Offset, Term};
use ringwood_core::log::Journal;
use ringwood_core::log::checkpoint::Checkpoint;

use crate::log::disk::Disk;
use crate::log::node::{GROUP, Node, RING, voted};
use crate::log::reappearing_data::full_table;

#[test]
fn a_full_ring_refuses_blocks_accepts_state_and_frees_space() {
    let mut node = Node::new();
    node.fill();
    assert_eq!(node.journal.pressure().size_free, 0);
    // Blocks stay refused, even after a restart.
    assert!(node.put(10).is_none());
    node = node.restart();
    assert!(node.put(50_000).is_none());
    // Votes are still accepted, and so are the checkpoints that free the ring.
    node.put_hard_state(GROUP, voted(2, 3));
    node.checkpoint().expect("the reserve is for state");
    node.flush();
    assert_eq!(node.journal.checkpoint_durable(GROUP), node.tail.last_index());
    node.journal.release_below(node.journal.durable());
    assert!(node.put(10).is_none(), "a file was reused before its release was durable");
    // Nothing else is pending, so an empty flush records the release.
    assert!(node.journal.seal());
    node.settle();
    assert!(node.put(50_000).is_some());
    node.settle();
    let recovered = node.disk.recover().expect("valid");
    assert_eq!(recovered.groups[&GROUP].hard.vote, Some(NodeId(3)));
}

#[test]
fn a_file_is_reused_only_after_its_release_is_durable() {
    let mut node = Node::new();
    node.fill();
    node.checkpoint().expect("the reserve is for state");
    node.flush();
    node.journal.release_below(node.journal.durable());
    let free = node.journal.pressure().files_free;
    assert!(node.journal.seal());
    node.submit();
    assert_eq!(node.journal.pressure().files_free, free, "the release is not durable yet");
    assert!(node.put(10).is_none());
    let write = node.disk.complete(0);
    node.journal.stored(write);
    assert!(node.journal.pressure().files_free > free);
    assert!(node.put(10).is_some());
}

#[test]
fn the_ring_wraps_around_repeatedly() {
    let mut node = Node::new();
    for round in 0..200 {
        node.put(20_000 + round * 37).expect("the ring is free");
        node.checkpoint().expect("the ring is free");
        node.flush();
        node.journal.release_below(node.journal.durable());
        if round % 9 == 0 {
            let last = node.tail.last_index();
            node = Node::unopened(node.disk);
            assert_eq!(node.tail.last_index(), last);
        }
    }
    let rounds = RING.file_of(node.journal.durable()) / u64::from(RING.file_count);
    assert!(rounds >= 3, "{rounds} rounds");
}

/// Builds groups whose state needs several runs, because their producer tables are full.
fn with_much_state() -> (Node, Vec<Checkpoint>) {
    let table = full_table();
    let checkpoint = |group| Checkpoint {
        group: GroupId(group),
        index: Index(1),
        term: Term(1),
        block_sum: 7,
        next_offset: Offset(2048),
        segment: 0,
        segment_size: 8192,
        blocks_sum: 0,
        start: Offset(0),
        first_segment: 0,
        restores: false,
        producers: table.clone(),
    };
    let mut node = Node::new();
    let checkpoints: Vec<_> = (2..6).map(checkpoint).collect();
    for checkpoint in &checkpoints {
        node.journal.put_checkpoint(checkpoint).expect("the journal has room");
    }
    node.flush();
    (node, checkpoints)
}

/// Checks that no pending flush releases the older file before its own file holds all groups'
/// state. Returns the number of flushes written while that state was incomplete.
fn check_claims(journal: &mut Journal) -> usize {
    let mut incomplete = 0;
    while let Some(store) = journal.next_store() {
        for run in &store.runs {
            // Header: lsn at 16, files kept at 62, flags at 63 (bit 1: the file has all state).
            let lsn = Lsn(u64::from_le_bytes(run[16..24].try_into().expect("eight bytes")));
            if RING.file_of(lsn) > 0 && run[63] & 2 == 0 {
                assert!(run[62] > 0, "{lsn}: the older file still holds some state");
                incomplete += 1;
            }
        }
        journal.stored(store.write);
        journal.release_below(journal.durable());
    }
    incomplete
}

#[test]
fn state_larger_than_a_run_is_complete_before_older_files_are_released() {
    let (mut node, checkpoints) = with_much_state();
    let mut incomplete = 0;
    while RING.file_of(node.journal.durable()) == 0 {
        node.put(50_000).expect("the journal has room");
        node.checkpoint().expect("the journal has room");
        node.journal.seal();
        while let Some(store) = node.journal.next_store() {
            // Crash with only the first `count` runs stored. The next generation then releases all
            // it can.
            for count in 0..=store.runs.len() {
                let mut disk = Disk::new(RING);
                disk.visible.clone_from(&node.disk.visible);
                let from = store.position as usize;
                let bytes = store.runs[..count].concat();
                disk.visible[store.slot as usize][from..from + bytes.len()].copy_from_slice(&bytes);
                let found = disk.recover().expect("valid");
                for checkpoint in &checkpoints {
                    let found = &found.groups[&checkpoint.group].checkpoint;
                    assert_eq!(found.as_ref(), Some(checkpoint));
                }
                let mut next = Node::unopened(disk);
                incomplete += check_claims(&mut next.journal);
                next.journal.open_lsn().expect("the journal has room");
                next.journal.seal();
                incomplete += check_claims(&mut next.journal);
            }
            node.disk.submit(store);
            let write = node.disk.complete(0);
            node.journal.stored(write);
            node.journal.release_below(node.journal.durable());
        }
    }
    assert!(incomplete > 0, "the state never spanned several runs");
}
