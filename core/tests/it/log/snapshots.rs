//! Crashes around a snapshot installation, which restarts a log after blocks that it never held.

use ringwood_core::id::{Index, Offset, Term};
use ringwood_core::log::checkpoint::Checkpoint;
use ringwood_core::log::producers::ProducerTable;
use ringwood_core::log::{Base, HardState, Tail};

use crate::log::node::{GROUP, Node};

fn base() -> Base {
    Base { index: Index(40), term: Term(1), sum: 0xABCD, next_offset: Offset(900) }
}

/// Writes the restoring checkpoint, which discards the whole earlier log.
fn restore(node: &mut Node) {
    let base = base();
    let checkpoint = Checkpoint {
        group: GROUP,
        index: base.index,
        term: base.term,
        block_sum: base.sum,
        next_offset: base.next_offset,
        segment: 3,
        segment_size: 0,
        blocks_sum: 0,
        start: Offset(905),
        first_segment: 3,
        restores: true,
        producers: ProducerTable::default(),
    };
    node.journal.put_checkpoint(&checkpoint).expect("the journal has room");
    node.tail = Tail::new(base);
}

/// Builds a log of six blocks, all of them only in the journal.
fn node() -> Node {
    let mut node = Node::new();
    let hard = HardState { term: Term(1), vote: None };
    node.put_hard_state(GROUP, hard);
    for _ in 0..6 {
        node.put(1000).expect("the journal has room");
    }
    node.settle();
    node
}

#[test]
fn a_crash_before_the_restore_is_durable_keeps_the_old_log() {
    let mut node = node();
    restore(&mut node);
    node.journal.seal();
    // The run is sealed but not written, so a crash loses it.
    let recovered = node.disk.recover().expect("valid");
    let group = &recovered.groups[&GROUP];
    assert_eq!(group.tail.last_index(), Index(6));
    assert_eq!(group.commit, Index(5), "the commit index comes from the last block");
    assert_eq!(group.trims.start(), Offset(0));
}

#[test]
fn only_later_blocks_are_recovered_after_a_restore() {
    let mut node = node();
    restore(&mut node);
    node.journal.seal();
    for count in 0..4 {
        node.settle();
        let recovered = node.disk.recover().expect("valid");
        let group = &recovered.groups[&GROUP];
        assert_eq!(group.tail.base(), base());
        assert_eq!(group.tail.last_index(), Index(40 + count));
        assert_eq!(group.commit, Index(40 + count.saturating_sub(1)));
        assert_eq!(group.trims.start(), Offset(905));
        node.put(1000).expect("the journal has room");
    }
}

#[test]
fn rewriting_the_restore_checkpoint_discards_no_blocks() {
    let mut node = node();
    restore(&mut node);
    // The checkpoint is rewritten at the start of each file and at each restart.
    let mut count = 0;
    for round in 0..8 {
        for _ in 0..4 {
            if node.put(40_000).is_some() {
                count += 1;
            }
            node.settle();
        }
        // Only the blocks are still needed from the earlier files.
        node = node.restart();
        assert_eq!(node.tail.last_index(), Index(40 + count), "round {round}");
        assert_eq!(node.tail.base(), base());
    }
    assert!(count > 15, "{count} blocks fit in one file");
}
