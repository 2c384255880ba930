//! The journal's guarantees about runs (write batches), write ordering and memory use.

use bytes::Bytes;
use ringwood_core::id::{Index, Lsn, NodeId, Term};
use ringwood_core::log::HardState;
use ringwood_core::log::block::Block;
use ringwood_core::log::ring::Ring;

use crate::log::disk::Disk;
use crate::log::node::{GROUP, Node, RING, voted};

#[test]
fn no_write_starts_before_the_opening_flush_is_durable() {
    let mut node = Node::unopened(Disk::new(RING));
    assert!(!node.journal.is_open());
    node.put(10).expect("the journal has room");
    let opening = node.journal.next_store().expect("the opening flush");
    assert!(opening.opens_generation && opening.runs.len() == 1);
    assert!(node.journal.next_store().is_none());
    assert!(node.journal.stored(opening.write) > Lsn(0));
    assert!(node.journal.is_open());
    let next = node.journal.next_store().expect("the block");
    assert!(!next.opens_generation);
}

#[test]
fn durable_is_the_complete_prefix_whatever_order_writes_complete_in() {
    let mut node = Node::new();
    let first = node.put(10).expect("the journal has room");
    let one = node.journal.next_store().expect("one");
    let second = node.put(10).expect("the journal has room");
    let two = node.journal.next_store().expect("two");
    let third = node.put(10).expect("the journal has room");
    let fourth = node.put(10).expect("the journal has room");
    assert!(node.journal.next_store().is_none(), "two are in flight");
    let before = node.journal.durable();
    assert_eq!(node.journal.stored(two.write), before);
    assert_eq!(node.tail.durable_index(node.journal.durable()), Index(0));
    // The next write takes all waiting runs.
    let three = node.journal.next_store().expect("three");
    assert_eq!(three.runs.len(), 2);
    assert_eq!(RING.locate(third.place.lsn), (three.slot, three.position));
    let durable = node.journal.stored(one.write);
    assert!(durable > first.place.lsn && durable > second.place.lsn);
    assert!(durable <= third.place.lsn);
    assert_eq!(node.tail.durable_index(durable), Index(2));
    let durable = node.journal.stored(three.write);
    assert!(durable > fourth.place.lsn);
}

#[test]
fn a_store_stays_within_one_file() {
    let mut node = Node::new();
    let mut files = Vec::new();
    while RING.file_of(node.journal.durable()) < 3 {
        for _ in 0..20 {
            if node.put(50_000).is_none() {
                break;
            }
        }
        node.checkpoint().expect("the reserve is for state");
        node.journal.seal();
        while let Some(store) = node.journal.next_store() {
            let size: usize = store.runs.iter().map(Bytes::len).sum();
            assert!(store.position + size as u64 <= RING.file_size);
            files.push(store.slot);
            node.disk.submit(store);
            let write = node.disk.complete(0);
            node.journal.stored(write);
        }
        node.journal.release_below(node.journal.durable());
        node.journal.seal();
    }
    assert!(files.contains(&1) && files.contains(&2));
}

#[test]
fn sealed_runs_are_read_from_memory_and_memory_is_bounded() {
    let mut node = Node::new();
    let entry = node.put(1000).expect("the journal has room");
    let bytes = node.journal.block(&entry).expect("the run is sealed");
    assert_eq!(Block::check(&bytes).expect("a valid block").header().index, Index(1));
    assert!(bytes.as_ptr().addr().is_multiple_of(16));
    // A reader that holds a slice of every run, and a disk that completes no write, cause
    // backpressure.
    let mut held = vec![bytes];
    let mut node = Node::unopened(Disk::new(Ring::STANDARD));
    node.settle();
    while let Some(entry) = node.put(1 << 20) {
        held.push(node.journal.block(&entry).expect("the run is sealed"));
        assert!(held.len() < 200, "memory is not bounded");
    }
    assert_eq!(node.journal.open_lsn(), None);
    assert!(node.put(10).is_none());
    // The runs are now stored, but their memory is only freed when the reader drops its slices.
    node.settle();
    assert_eq!(node.journal.open_lsn(), None);
    held.clear();
    for _ in 0..100 {
        node.put(1 << 20).expect("memory was released");
        node.settle();
    }
}

#[test]
fn a_block_switches_to_another_run_when_the_open_one_is_full() {
    let mut node = Node::new();
    let mut lsns = Vec::new();
    for _ in 0..10 {
        let entry = node.add(15_000).expect("the journal has room");
        lsns.push(entry.place.lsn);
        assert_eq!(node.journal.open_lsn(), Some(entry.place.lsn));
    }
    node.journal.seal();
    lsns.dedup();
    assert!(lsns.len() > 1);
    node.settle();
    let recovered = node.disk.recover().expect("valid");
    assert_eq!(recovered.groups[&GROUP].tail, node.tail);
}

#[test]
fn hard_states_of_one_step_go_into_the_announced_run() {
    let mut node = Node::new();
    let mut rolled = 0;
    for term in 1..2000 {
        let lsn = node.journal.open_lsn().expect("the journal has room");
        // The LSN returned by `open_lsn` stays valid for the whole step, even if the run is nearly
        // full.
        for vote in [None, Some(NodeId(1))] {
            assert_eq!(node.journal.run_lsn(), Some(lsn));
            node.journal.put_hard_state(GROUP, HardState { term: Term(term), vote });
        }
        rolled += u32::from(node.journal.open_lsn() != Some(lsn));
    }
    assert!(rolled > 0, "no run filled up");
    node.flush();
    let hard = node.disk.recover().expect("valid").groups[&GROUP].hard;
    assert_eq!(hard, voted(1999, 1));
}

/// Raft truncates conflicting blocks before it copies the leader's block. If that copy found no
/// room, the truncation would never be recorded, the truncated blocks' file would never be
/// reclaimed, and the journal would stay full for good.
#[test]
fn copy_block_succeeds_whenever_takes_copies_is_true() {
    for start_size in (1..60_000).step_by(3_001) {
        let mut node = Node::new();
        let mut sizes = [start_size, 60_000, 4_000, 30_000].into_iter().cycle();
        for turn in 0.. {
            assert!(turn < 100, "the ring does not fill up");
            let mut is_full = false;
            // Several blocks per turn leave less and less room in the open run.
            for size in sizes.by_ref().take(5) {
                if !node.journal.takes_copies(0) {
                    is_full = true;
                    break;
                }
                node.add(size).expect("the journal reported room");
            }
            node.flush();
            if is_full {
                break;
            }
        }
    }
}
