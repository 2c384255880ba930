//! Recovery after unreadable sectors become readable again. A generation has already opened and
//! continued without their contents, so that state must stay lost.

use bytes::Bytes;
use ringwood_core::id::{Epoch, GroupId, Index, Lsn, Offset, ProducerId, Sequence, Term};
use ringwood_core::limits::{PRODUCER_COUNT_MAX, PRODUCER_WINDOW, SECTOR_SIZE};
use ringwood_core::log::block::AppendHeader;
use ringwood_core::log::producers::{ProducerTable, Producers};
use ringwood_core::log::recovery::{DiskFault, GroupRecovered, Recovered, RecoveryError, recover};
use ringwood_core::log::{HardState, Journal, PossibleLoss};

use crate::log::damage::at;
use crate::log::disk::Disk;
use crate::log::node::{GROUP, Node, voted};

/// Recovers with read errors at the byte positions `bad` of the first file.
pub(crate) fn recover_without(disk: &Disk, bad: &[u64]) -> Result<Recovered, RecoveryError> {
    let mut read = |slot: u32, position: u64, size: usize| {
        let range = position..position + size as u64;
        if slot == 0 && bad.iter().any(|bad| range.contains(bad)) {
            return Err(DiskFault { errno: 5 });
        }
        let bytes = &disk.visible[slot as usize][position as usize..][..size];
        Ok(Bytes::copy_from_slice(bytes))
    };
    recover(&disk.identity, &mut read)
}

/// Opens a generation while the positions `bad` are unreadable. Also returns the recovered group.
fn begin_without(disk: Disk, bad: &[u64]) -> (Node, GroupRecovered) {
    let mut recovered = recover_without(&disk, bad).expect("the journal recovers");
    let group = recovered.groups.remove(&GROUP).expect("the group exists");
    let journal = Journal::open(recovered.journal);
    let tail = group.tail.clone();
    let mut node = Node { disk, journal, tail };
    node.settle();
    (node, group)
}

fn group_of(node: &Node) -> GroupRecovered {
    let mut recovered = node.disk.recover().expect("the journal recovers");
    recovered.groups.remove(&GROUP).expect("the group exists")
}

/// The position of each sector in `from..to`, within the first file.
fn sectors(from: Lsn, to: Lsn) -> Vec<u64> {
    (from.0..to.0).step_by(SECTOR_SIZE).collect()
}

/// Clears the group's possible-loss flags, as a replica does once its peers have replied.
fn be_sure(node: &mut Node, hard: HardState) {
    node.journal.set_possible_loss(GROUP, PossibleLoss::default());
    node.put_hard_state(GROUP, hard);
    node.flush();
}

fn put_hard(node: &mut Node, term: u64, vote: u64) -> HardState {
    let hard = voted(term, vote);
    node.put_hard_state(GROUP, hard);
    node.flush();
    hard
}

fn put_blocks(node: &mut Node, count: usize) {
    for _ in 0..count {
        node.put_durably(700);
    }
}

/// Writes a checkpoint in a flush of its own, and returns its LSN.
fn put_checkpoint(node: &mut Node) -> Lsn {
    let lsn = node.checkpoint().expect("the journal has room");
    node.flush();
    lsn
}

/// A group's recovered state without block locations, for comparisons.
fn summary(group: &GroupRecovered) -> (Option<Index>, Index, u32, HardState, PossibleLoss, bool) {
    let checkpoint = group.checkpoint.as_ref();
    (
        checkpoint.map(|checkpoint| checkpoint.index),
        group.tail.last_index(),
        group.tail.last_sum(),
        group.hard,
        group.possible_loss,
        group.pieces.is_some(),
    )
}

/// A generation that cannot read the latest checkpoint rewrites the previous one. When the latest
/// becomes readable again, recovery must not reject the journal as contradictory.
#[test]
fn a_checkpoint_that_reappears_stays_lost() {
    let mut node = Node::new();
    put_blocks(&mut node, 5);
    put_checkpoint(&mut node);
    let hard = put_hard(&mut node, 1, 2);
    put_blocks(&mut node, 5);
    let lost = put_checkpoint(&mut node);
    put_blocks(&mut node, 3);
    let (mut node, found) = begin_without(node.disk, &[lost.0]);
    assert_eq!(summary(&found).0, Some(Index(5)));
    assert_eq!(found.tail.last_index(), Index(13));
    assert_eq!(found.possible_loss, PossibleLoss::default(), "the sector held no other state");
    let again = group_of(&node);
    assert_eq!(summary(&again), summary(&found), "opening the journal changed the recovered state");
    be_sure(&mut node, hard);
    let sure = group_of(&node);
    assert_eq!(summary(&sure).0, Some(Index(5)));
    assert_eq!(sure.tail.last_index(), Index(13));
    assert_eq!(sure.possible_loss, PossibleLoss::default());
    // Later generations agree, even one that cannot read a different sector.
    put_blocks(&mut node, 1);
    let mut node = node.restart();
    put_blocks(&mut node, 1);
    let other = node.tail.entry(Index(13)).expect("above the checkpoint");
    let other = other.place.lsn;
    let (mut node, found) = begin_without(node.disk, &[other.0]);
    assert!(found.possible_loss.holes && found.pieces.is_some());
    be_sure(&mut node, hard);
    let last = group_of(&node);
    assert_eq!(summary(&last).0, Some(Index(5)));
    let pieces = last.pieces.expect("the unfilled gap remains");
    assert!(pieces.entry(Index(12)).is_some() && pieces.entry(Index(13)).is_none());
}

/// A producer table of the maximum size: the most producers, each with a full window of appends.
pub(crate) fn full_table() -> ProducerTable {
    let mut producers = Producers::default();
    for number in 0..(PRODUCER_COUNT_MAX * PRODUCER_WINDOW) as u64 {
        let header = AppendHeader {
            payload_sum: 0,
            payload_size: 0,
            producer: ProducerId(number % PRODUCER_COUNT_MAX as u64),
            sequence: Sequence(number / PRODUCER_COUNT_MAX as u64),
            epoch: Epoch(0),
            record_count: 1,
        };
        producers.note(Index(1), Term(1), &header, Offset(number));
    }
    producers.snapshot_at(Index(1))
}

/// The groups' state needs several opening flushes, and the process crashes after the first. That
/// flush falls back to an older checkpoint, but nothing records yet that the newer one was lost.
/// When the newer one becomes readable again, recovery must still accept the journal.
#[test]
fn a_partly_opened_generation_causes_no_contradiction() {
    let mut node = Node::new();
    put_blocks(&mut node, 5);
    for group in [GROUP, GroupId(2)] {
        let known = node.checkpoint_of(group, full_table());
        node.journal.put_checkpoint(&known).expect("the journal has room");
        node.flush();
    }
    put_hard(&mut node, 1, 2);
    put_blocks(&mut node, 5);
    let lost = put_checkpoint(&mut node);
    put_blocks(&mut node, 3);
    let before = summary(&group_of(&node));
    let recovered = recover_without(&node.disk, &[lost.0]).expect("the journal recovers");
    let mut journal = Journal::open(recovered.journal);
    node.disk.submit(journal.next_store().expect("the opening flush"));
    journal.stored(node.disk.complete(0));
    let after = summary(&group_of(&node));
    assert_eq!((before.0, after.0), (Some(Index(10)), Some(Index(10))));
    assert_eq!((after.1, after.2), (before.1, before.2));
}

/// A generation that cannot read a vote falls back to an earlier term and is unsure. It must stay
/// unsure when the vote becomes readable again.
#[test]
fn a_vote_that_reappears_stays_lost() {
    for settles in [false, true] {
        let mut node = Node::new();
        let before = put_hard(&mut node, 6, 1);
        let from = node.journal.durable();
        put_hard(&mut node, 9, 2);
        let to = node.journal.durable();
        put_blocks(&mut node, 2);
        let (mut node, found) = begin_without(node.disk, &sectors(from, to));
        assert_eq!(found.hard, before);
        assert!(found.possible_loss.vote);
        if settles {
            let hard = voted(10, 3);
            be_sure(&mut node, hard);
            let sure = group_of(&node);
            assert_eq!((sure.hard, sure.possible_loss), (hard, PossibleLoss::default()));
        }
        let again = group_of(&node);
        assert_eq!(again.possible_loss.vote, !settles);
        assert_eq!(again.hard.term, if settles { Term(10) } else { Term(6) });
    }
}

/// A log's first checkpoint is unreadable for one generation. It must be ignored when it reappears,
/// although no later one contradicts it: that generation may have started to rewrite the segment.
#[test]
fn a_first_checkpoint_that_reappears_stays_lost() {
    let mut node = Node::new();
    let hard = put_hard(&mut node, 1, 2);
    put_blocks(&mut node, 5);
    let lost = put_checkpoint(&mut node);
    put_blocks(&mut node, 3);
    let (mut node, found) = begin_without(node.disk, &[lost.0]);
    assert!(found.checkpoint.is_none());
    for _ in 0..2 {
        let group = group_of(&node);
        assert!(group.checkpoint.is_none());
        assert_eq!(group.tail.last_index(), Index(8));
        assert!(group.tail.entry(Index(1)).is_some());
        be_sure(&mut node, hard);
    }
    assert_eq!(group_of(&node).possible_loss, PossibleLoss::default());
}

/// Recovery salvages some items from a flush with an unreadable sector. Once the whole flush is
/// readable again, only its blocks are used: the groups' state was rewritten without its other
/// items.
#[test]
fn only_blocks_are_taken_from_a_salvaged_flush_that_reappears() {
    let mut node = Node::new();
    let hard = put_hard(&mut node, 1, 2);
    put_blocks(&mut node, 4);
    let from = node.journal.durable();
    for (count, size) in [700, 5_000, 700].into_iter().enumerate() {
        if count == 2 {
            node.checkpoint().expect("the journal has room");
        }
        node.add(size).expect("the journal has room");
    }
    node.flush();
    put_blocks(&mut node, 2);
    let (mut node, found) = begin_without(node.disk, &[from.0 + 4096]);
    assert!(found.checkpoint.is_none() && found.possible_loss.holes);
    let pieces = found.pieces.expect("the block of that sector is missing");
    assert!(pieces.entry(Index(5)).is_some() && pieces.entry(Index(6)).is_none());
    be_sure(&mut node, hard);
    let group = group_of(&node);
    assert!(group.checkpoint.is_none());
    assert_eq!(group.tail.last_index(), Index(9));
    assert!(!group.possible_loss.vote, "the vote should be sure");
}

/// The next generation opens in the middle of a last flush whose first sector is unreadable.
/// Recovery must still find that generation when the sector becomes readable again.
#[test]
fn a_last_flush_that_reappears_does_not_hide_the_next_generation() {
    let mut node = Node::new();
    let hard = put_hard(&mut node, 1, 2);
    put_blocks(&mut node, 2);
    let last = node.put_durably(9_000).place.lsn;
    let (mut node, found) = begin_without(node.disk, &[last.0]);
    assert!(found.possible_loss.log && found.possible_loss.vote);
    assert_eq!(found.tail.last_index(), Index(2));
    let again = node.disk.recover().expect("the journal recovers");
    assert_eq!(again.opened, Lsn(last.0 + 4096));
    assert_eq!(summary(&again.groups[&GROUP]), summary(&found));
    be_sure(&mut node, hard);
    put_blocks(&mut node, 1);
    let group = group_of(&node);
    assert_eq!(group.possible_loss, PossibleLoss::default());
    assert_eq!(group.tail.last_index(), Index(3));
}

/// A flush is lost, and the later flush that records it as durable is unreadable, so the next
/// generation opens in the lost one's place. When the later flush reappears, it must be ignored.
#[test]
fn an_old_flush_that_reappears_after_a_new_generation_is_ignored() {
    let mut node = Node::new();
    let hard = put_hard(&mut node, 1, 2);
    put_blocks(&mut node, 2);
    let lost = node.put_durably(20_000);
    let later = node.put_durably(700).place.lsn;
    node.disk.visible[0][at(&lost) - 64..][..64].fill(0);
    let (mut node, found) = begin_without(node.disk, &[later.0]);
    assert!(found.possible_loss.log && found.possible_loss.vote);
    be_sure(&mut node, hard);
    let end = node.journal.durable();
    assert!(end < later, "the old flush is still part of the journal");
    let again = node.disk.recover().expect("the journal recovers");
    assert_eq!(again.groups[&GROUP].possible_loss, PossibleLoss::default());
    assert_eq!(again.journal.head(), end);
}
