//! Recovery after a second loss, or after losing a checkpoint that had released older data. A
//! replica that may have lost acknowledged state must always come back unsure.

use bytes::Bytes;
use ringwood_core::id::{Index, Lsn, Term};
use ringwood_core::log::block::Block;
use ringwood_core::log::pieces::Hole;
use ringwood_core::log::recovery::{DiskFault, recover};
use ringwood_core::log::{Entry, PossibleLoss};

use crate::log::damage::{at, begin, gap, holes, node, put_vote};
use crate::log::node::{GROUP, Node, RING};
use crate::log::reappearing_data::recover_without;

/// A leader overwrites a gap, and its block is then lost too, leaving a new gap at the same index.
#[test]
fn a_second_gap_does_not_hide_that_the_first_was_overwritten() {
    let (mut node, entries) = node(&[1, 3, 1]);
    node.disk.visible[0][at(&entries[1]) + 300] ^= 1;
    let mut node = node.restart();
    let again = [900, 901].map(|size| node.put(size).expect("the journal has room"));
    node.settle();
    node.put_durably(902);
    node.disk.visible[0][at(&again[0]) + 300] ^= 1;
    let recovered = node.disk.recover().expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    let gap = Hole { first: Index(2), last: Index(2), sum: again[0].sum };
    assert_eq!(holes(&recovered), [gap]);
    assert!(group.possible_loss.log && group.possible_loss.holes, "{:?}", group.possible_loss);
}

/// The last flush did not fit in the first file and went to the next, where it is unreadable. An
/// earlier, unrelated loss must not hide this one.
#[test]
fn an_unreadable_last_flush_is_detected_in_the_next_file() {
    let (mut node, entries) = node(&[1, 3, 1]);
    node.disk.visible[0][at(&entries[1]) + 300] ^= 1;
    let mut node = node.restart();
    // Fill the file until no further run can start in it.
    let full = RING.file_size - RING.run_size as u64 - (16 << 10);
    while node.journal.durable().0 <= full {
        node.put_durably(5_000);
    }
    assert!(node.journal.durable().0 < RING.file_size);
    let hard = put_vote(&mut node);
    assert!(node.journal.durable().0 > RING.file_size);
    let recover_without = |bad: Option<u32>| {
        let mut read = |slot: u32, position: u64, size: usize| {
            // The unreadable range covers both copies of the vote.
            if bad == Some(slot) && position < RING.run_size as u64 {
                return Err(DiskFault { errno: 5 });
            }
            let bytes = &node.disk.visible[slot as usize][position as usize..][..size];
            Ok(Bytes::copy_from_slice(bytes))
        };
        let recovered = recover(&node.disk.identity, &mut read).expect("the journal recovers");
        let group = &recovered.groups[&GROUP];
        (group.hard == hard, group.possible_loss.vote)
    };
    assert_eq!(recover_without(None), (true, false));
    assert_eq!(recover_without(Some(1)), (false, true));
}

/// Builds a node that lost the second of five blocks and has just refilled it. Also returns the
/// five original entries.
fn filled() -> (Node, Vec<Entry>) {
    let (mut node, entries) = node(&[1, 3, 1]);
    let lost = at(&entries[1]);
    let bytes = node.disk.visible[0][lost..][..entries[1].size as usize].to_vec();
    node.disk.visible[0][lost + 300] ^= 1;
    let mut node = node.restart();
    assert!(node.journal.possible_loss(GROUP).holes);
    let block = Block::check(&bytes).expect("a valid block");
    node.journal.carry_block(&block).expect("the journal has room");
    node.flush();
    (node, entries)
}

/// After a crash right after the refill, recovery finds every block. But the copy that filled the
/// gap looks the same as a block that was relocated while a leader was overwriting the blocks after
/// it. In that case acknowledged blocks could be missing, so the log's end is unsure.
#[test]
fn a_filled_gap_leaves_the_log_end_unsure_until_the_repair_is_recorded() {
    let (mut node, entries) = filled();
    for _ in 0..2 {
        let recovered = node.disk.recover().expect("the journal recovers");
        let group = &recovered.groups[&GROUP];
        assert!(group.possible_loss.log && !group.possible_loss.holes, "{:?}", group.possible_loss);
        assert_eq!((group.tail.last_index(), holes(&recovered)), (Index(5), vec![]));
        assert_eq!(group.tail.last_sum(), entries[4].sum);
        node = node.restart();
    }
    // If the refilled block is overwritten, the leader may not have resent the log up to its old
    // end.
    let (mut node, _) = filled();
    node.tail.truncate_from(Index(2));
    node.put_durably(900);
    let recovered = node.disk.recover().expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    assert!(group.possible_loss.log && group.tail.last_index() == Index(2));
    // Lose the copy too, which reopens the gap. Then a leader overwrites the gap.
    let (mut node, entries) = filled();
    let copied = |node: &Node| {
        let recovered = node.disk.recover().expect("the journal recovers");
        let entry = recovered.groups[&GROUP].tail.entry(Index(2)).copied();
        at(&entry.expect("the block is restored"))
    };
    let lost = copied(&node);
    node.disk.visible[0][lost + 300] ^= 1;
    let mut node = node.restart();
    assert!(node.journal.possible_loss(GROUP).holes);
    node.put_durably(900);
    // The corrupt copy becomes valid again.
    node.disk.visible[0][lost + 300] ^= 1;
    let recovered = node.disk.recover().expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    assert!(group.possible_loss.log, "{:?}", group.possible_loss);
    assert_ne!(group.tail.last_sum(), entries[4].sum);
}

/// A vote is corrupt when a generation opens without it, and later becomes valid again.
#[test]
fn a_vote_stays_unsure_when_the_lost_data_reappears() {
    let (mut node, _) = node(&[1, 1]);
    let at = node.journal.durable().0 as usize;
    put_vote(&mut node);
    let end = node.journal.durable().0 as usize;
    node.put_durably(10);
    let whole = node.disk.visible[0][at..end].to_vec();
    // Corrupt everything but the header, including both copies of the vote.
    node.disk.visible[0][at + 64..end].fill(0xEE);
    let mut node = node.restart();
    let possible_loss = node.journal.possible_loss(GROUP);
    assert!(possible_loss.vote && node.journal.hard_state(GROUP).term == Term(1));
    node.disk.visible[0][at..end].copy_from_slice(&whole);
    let recovered = node.disk.recover().expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    let hard = node.journal.hard_state(GROUP);
    assert_eq!((group.hard, group.possible_loss), (hard, possible_loss));
}

/// The durable-LSN marker summarised a lost flush, and only the second copy of the following vote
/// survived. Later markers describe later flushes, but must not make the replica unsure.
#[test]
fn a_summarised_lost_flush_does_not_make_later_generations_unsure() {
    let mut node = Node::new();
    let record = node.journal.persist_record();
    let hard = put_vote(&mut node);
    node.disk.visible[0][..8192].fill(0);
    let (mut node, _) = begin(node, &record);
    for _ in 0..2 {
        let record = node.journal.persist_record();
        let (next, found) = begin(node, &record);
        let group = &found.groups[&GROUP];
        assert_eq!((group.hard, group.possible_loss), (hard, PossibleLoss::default()));
        assert_eq!(found.possible_loss, PossibleLoss::default());
        node = next;
    }
}

/// A generation clears its possible-loss flags while its log uses the intact part of a damaged
/// flush. Then more of that flush is lost.
#[test]
fn further_loss_in_a_damaged_flush_is_detected() {
    let (mut node, entries) = node(&[1, 3]);
    let behind = node.journal.durable().0 as usize;
    put_vote(&mut node);
    let end = node.journal.durable().0 as usize;
    put_vote(&mut node);
    // The next flush is lost too, so recovery cannot know what followed the corrupt block.
    node.disk.visible[0][at(&entries[3])..][..8].fill(0xEE);
    node.disk.visible[0][behind..end].fill(0);
    let mut node = Node::unopened(node.disk);
    assert!(node.journal.possible_loss(GROUP).log);
    node.settle();
    node.journal.set_possible_loss(GROUP, PossibleLoss::default());
    put_vote(&mut node);
    let possible_loss = |node: &Node| {
        let recovered = node.disk.recover().expect("the journal recovers");
        let group = &recovered.groups[&GROUP];
        (group.tail.last_index(), group.possible_loss.lacks_blocks())
    };
    assert_eq!(possible_loss(&node), (Index(3), false));
    node.disk.visible[0][at(&entries[2])..][..8].fill(0xEE);
    assert_eq!(possible_loss(&node), (Index(2), true));
}

/// Blocks that an unsure generation writes prove nothing about what was lost before it.
#[test]
fn the_log_end_stays_unsure_when_the_opening_flush_is_lost() {
    let (mut node, entries) = node(&[1, 1]);
    put_vote(&mut node);
    let lost = entries[1].place.lsn.0 as usize;
    node.disk.visible[0][lost + 8] ^= 4;
    let begin = node.disk.recover().expect("the journal recovers").journal.head();
    let mut node = Node::unopened(node.disk);
    let end = node.journal.open_lsn().expect("the journal has room");
    node.settle();
    assert!(node.journal.possible_loss(GROUP).log);
    for _ in 0..2 {
        node.put_durably(900);
    }
    let is_unsure = |node: &Node| {
        let recovered = node.disk.recover().expect("the journal recovers");
        assert_eq!(recovered.groups[&GROUP].tail.last_index(), Index(3));
        recovered.groups[&GROUP].possible_loss.log
    };
    assert!(is_unsure(&node), "the opening flush should record that the end is unsure");
    node.disk.visible[0][begin.0 as usize..end.0 as usize].fill(0);
    assert!(is_unsure(&node), "the end should stay unsure without the opening flush");
}

/// An earlier, known loss must not make recovery mistake an unreadable last flush for a torn write.
#[test]
fn an_unreadable_last_flush_is_detected_despite_earlier_loss() {
    let (mut node, entries) = node(&[1, 2, 1]);
    node.disk.visible[0][at(&entries[1]) + 300] ^= 1;
    let last = node.put_durably(9_000);
    let lost = last.place.lsn.0 + 4096;
    let recovered = recover_without(&node.disk, &[lost]).expect("the journal recovers");
    assert_eq!(holes(&recovered), [gap(&entries, 2, 2)]);
    assert!(recovered.groups[&GROUP].possible_loss.log);
}

/// Builds a journal that reaches at least `end`, in which a checkpoint in file 1 covers the blocks
/// of file 0 and lets it be released. Also returns the checkpoint's LSN.
fn covered(end: u64) -> (Node, Lsn) {
    let mut node = Node::new();
    while RING.file_of(node.journal.durable()) < 1 {
        node.put_durably(20_000);
    }
    let checkpoint = node.checkpoint().expect("the journal has room");
    node.flush();
    node.journal.release_below(checkpoint);
    while node.journal.durable() < Lsn(end) {
        node.put_durably(20_000);
    }
    // One more block, whose flush records that the previous writes are durable.
    node.put_durably(10);
    (node, checkpoint)
}

#[test]
fn blocks_covered_by_a_lost_checkpoint_are_retained() {
    let (mut node, checkpoint) = covered(RING.file_size + 200_000);
    let entries: Vec<Entry> = node.tail.entries().map(|(_, entry)| *entry).collect();
    node.disk.visible[1][(checkpoint.0 - RING.file_size) as usize..][..512].fill(0);
    let recovered = node.disk.recover().expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    assert!(group.checkpoint.is_none() && group.pieces.is_none());
    let found: Vec<Entry> = group.tail.entries().map(|(_, entry)| *entry).collect();
    assert_eq!(found, entries);
    // Earlier generations released file 0, but this one needs its blocks and must keep it.
    let mut node = Node::unopened(node.disk);
    node.fill();
    for _ in 0..2 {
        let recovered = node.disk.recover().expect("the journal recovers");
        let group = &recovered.groups[&GROUP];
        assert!(!group.possible_loss.lacks_blocks());
        assert_eq!(group.tail.last_index(), node.tail.last_index());
        let first = group.tail.entry(Index(1));
        assert_eq!(first.map(|first| first.place), Some(entries[0].place));
        node = node.restart();
    }
}

#[test]
fn blocks_covered_by_a_lost_checkpoint_become_a_gap_if_the_ring_is_too_full() {
    let (mut node, checkpoint) = covered(2 * RING.file_size - 150_000);
    let entries: Vec<Entry> = node.tail.entries().map(|(_, entry)| *entry).collect();
    node.disk.visible[1][(checkpoint.0 - RING.file_size) as usize..][..512].fill(0);
    let in_file_0 = entries.iter().filter(|entry| RING.file_of(entry.place.lsn) == 0);
    let last = in_file_0.count() as u64;
    let recovered = node.disk.recover().expect("the journal recovers");
    assert_eq!(holes(&recovered), [gap(&entries, 1, last)]);
    assert!(recovered.groups[&GROUP].possible_loss.lacks_blocks());
}

/// The last flush was torn, and its vote was recovered from the second copy. The next generation
/// may have acted on that vote, so losing the copy must make the vote unsure.
#[test]
fn losing_the_last_copy_of_a_vote_makes_it_unsure() {
    let (mut node, _) = node(&[1]);
    let lsn = node.journal.durable();
    let hard = put_vote(&mut node);
    let (slot, position) = RING.locate(lsn);
    let sector = |number: usize| position as usize + number * 4096;
    node.disk.visible[slot as usize][sector(0)] ^= 1;
    let mut node = Node::unopened(node.disk);
    assert_eq!(node.journal.hard_state(GROUP), hard);
    node.settle();
    node.disk.visible[slot as usize][sector(1)] ^= 1;
    let recovered = node.disk.recover().expect("the journal recovers");
    assert!(recovered.groups[&GROUP].possible_loss.vote);
}
