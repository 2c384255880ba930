//! What journal recovery accepts, repairs and rejects.

use bytes::Bytes;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::{Index, Lsn};
use ringwood_core::log::block::Block;
use ringwood_core::log::recovery::{DiskFault, Finding, RecoveryError, recover};
use ringwood_core::log::{HardState, Journal, PossibleLoss};

use crate::log::disk::{Rng, recover_image};
use crate::log::node::{GROUP, Node, RING, voted};

#[test]
fn a_generation_number_seen_on_disk_is_not_reused() {
    let mut node = Node::new();
    node.put_durably(10);
    let node = Node::unopened(node.disk);
    let generation = node.journal.generation();
    let mut journal = node.journal;
    let opening = journal.next_store().expect("the opening flush");
    // Only the opening flush's header is intact on disk; the rest is corrupt.
    let mut image = node.disk.visible.clone();
    let from = opening.position as usize;
    image[opening.slot as usize][from..from + 4096].copy_from_slice(&opening.runs[0][..4096]);
    image[opening.slot as usize][from + 4095] ^= 1;
    let recovered =
        recover_image(&node.disk.identity, &image).expect("the lost write was not durable");
    assert_eq!(recovered.journal.generation(), generation);
    assert_eq!(Journal::open(recovered.journal).generation(), generation + 1);
}

#[test]
fn a_vote_survives_the_loss_of_either_copy() {
    let mut node = Node::new();
    let hard = voted(5, 2);
    let lsn = node.journal.open_lsn().expect("the journal has room");
    node.journal.put_hard_state(GROUP, hard);
    node.flush();
    node.put_durably(100);
    let (slot, position) = RING.locate(lsn);
    for (sector, finding) in [(0, Finding::Mended { lsn }), (1, Finding::VoteCopyLost { lsn })] {
        for size in [1, 512, 4096] {
            let mut image = node.disk.visible.clone();
            let from = position as usize + sector * 4096;
            image[slot as usize][from..from + size].fill(0xFF);
            let recovered =
                recover_image(&node.disk.identity, &image).expect("the other copy is used");
            assert_eq!(recovered.groups[&GROUP].hard, hard);
            assert_eq!(recovered.groups[&GROUP].tail.last_index(), Index(1));
            assert_eq!(recovered.findings, [finding]);
        }
    }
    // Lose both copies of the durable vote. The next block is the log's first, so no block is
    // missing.
    let mut image = node.disk.visible.clone();
    image[slot as usize][position as usize..position as usize + 8192].fill(0xFF);
    let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    let possible_loss = PossibleLoss { log: false, vote: true, holes: false };
    assert_eq!((group.possible_loss, group.tail.last_index()), (possible_loss, Index(1)));
    assert!(group.pieces.is_none());
    let to = Lsn(lsn.0 + 8192);
    assert_eq!(recovered.findings, [Finding::Gap { from: lsn, to }]);
}

#[test]
fn a_hard_state_in_a_run_with_blocks_is_repaired_from_its_copy() {
    let mut node = Node::new();
    let hard = voted(5, 2);
    let entry = node.add(9000).expect("the journal has room");
    let at = node.journal.open_lsn().expect("the journal has room");
    assert_eq!(at, entry.place.lsn);
    node.journal.put_hard_state(GROUP, hard);
    node.flush();
    let (slot, position) = RING.locate(entry.place.lsn);
    let vote = position as usize + entry.place.offset as usize + entry.size as usize;
    let mut image = node.disk.visible.clone();
    image[slot as usize][vote..vote + 32].fill(0x55);
    let recovered = recover_image(&node.disk.identity, &image).expect("the other copy is used");
    assert_eq!(recovered.groups[&GROUP].hard, hard);
    // The second copy cannot repair a block. The flush was not recorded as durable, so it is
    // dropped.
    image[slot as usize][position as usize + 4096..][..64].fill(0x55);
    let recovered =
        recover_image(&node.disk.identity, &image).expect("the lost write was not durable");
    assert!(!recovered.groups.contains_key(&GROUP));
    assert_eq!(recovered.findings, [Finding::Dropped { lsn: entry.place.lsn }]);
}

/// Tries every subset of the sectors of two writes in flight.
#[test]
fn every_subset_of_unstored_sectors_recovers_to_a_prefix_of_runs() {
    let mut node = Node::new();
    node.put_durably(100);
    let start = node.journal.durable();
    let mut ends = vec![start];
    let mut hards = vec![HardState::default()];
    for (size, vote) in [(5000, false), (10, true), (20, false), (4200, true)] {
        let entry = node.add(size).expect("the journal has room");
        let mut hard = *hards.last().expect("the first");
        if vote {
            hard = voted(hard.term.0 + 1, 9);
            node.put_hard_state(GROUP, hard);
        }
        node.journal.seal();
        hards.push(hard);
        let run = node.journal.run(entry.place.lsn).expect("the run is sealed");
        ends.push(Lsn(entry.place.lsn.0 + run.len() as u64));
    }
    let mut full = node.disk.visible.clone();
    let (mut from, mut to) = (usize::MAX, 0);
    while let Some(store) = node.journal.next_store() {
        let bytes = store.runs.concat();
        from = from.min(store.position as usize);
        to = to.max(store.position as usize + bytes.len());
        full[0][store.position as usize..][..bytes.len()].copy_from_slice(&bytes);
    }
    let sectors = (to - from) / 4096;
    assert!((8..=12).contains(&sectors), "{sectors} sectors");
    let mut heads = vec![0; ends.len()];
    for subset in 0..1_u32 << sectors {
        let mut image = node.disk.visible.clone();
        for sector in (0..sectors).filter(|sector| subset & 1 << sector != 0) {
            let at = from + sector * 4096;
            image[0][at..at + 4096].copy_from_slice(&full[0][at..at + 4096]);
        }
        let recovered =
            recover_image(&node.disk.identity, &image).expect("no durable write is lost");
        let head = recovered.journal.head();
        let runs = ends.iter().position(|end| *end == head).expect("the end of a run");
        heads[runs] += 1;
        let group = &recovered.groups[&GROUP];
        assert_eq!(group.hard, hards[runs]);
        assert_eq!(group.tail.last_index(), Index(1 + runs as u64));
        assert!(group.tail.entries().eq(node.tail.entries().take(1 + runs)));
    }
    assert!(heads.iter().all(|count| *count > 0), "{heads:?}");
}

#[test]
fn a_flush_of_an_older_generation_never_continues_a_newer_one() {
    // Generation 1 wrote flushes P, Q and R, and Q was lost. Generation 2 opens in Q's place with a
    // flush of the same size, so the intact R directly follows it.
    let mut node = Node::new();
    node.put_durably(10);
    let lost = node.put_durably(10).place.lsn;
    let leftover = node.put_durably(10).place.lsn;
    let mut image = node.disk.visible.clone();
    image[0][lost.0 as usize..leftover.0 as usize].fill(0);
    // R's header records Q as durable. Remove that claim and recompute the checksum.
    let at = leftover.0 as usize;
    let restamp = |header: &mut [u8]| {
        header[4..8].fill(0);
        let sum = crc32c(header);
        header[4..8].copy_from_slice(&sum.to_le_bytes());
    };
    image[0][at + 48..at + 56].copy_from_slice(&lost.0.to_le_bytes());
    restamp(&mut image[0][at..at + 64]);
    let recovered =
        recover_image(&node.disk.identity, &image).expect("the lost write was not durable");
    assert_eq!(recovered.journal.head(), lost);
    assert_eq!(recovered.findings, [Finding::Dropped { lsn: lost }]);
    let mut journal = Journal::open(recovered.journal);
    let opening = journal.next_store().expect("the opening flush");
    assert_eq!((opening.position, opening.runs[0].len()), (lost.0, 4096));
    image[0][lost.0 as usize..at].copy_from_slice(&opening.runs[0]);
    let head = |image: &[Vec<u8>]| {
        let recovered =
            recover_image(&node.disk.identity, image).expect("the lost write was not durable");
        assert_eq!(recovered.journal.generation(), 2);
        recovered.journal.head()
    };
    assert_eq!(head(&image), leftover);
    // Even if R is chained to the opening flush by checksum, its older generation rules it out.
    let sum: [u8; 4] = image[0][lost.0 as usize + 4..][..4].try_into().expect("four bytes");
    let named = |generation: u64, sum: [u8; 4], flags: u8| {
        let mut image = image.clone();
        image[0][at + 8..at + 16].copy_from_slice(&generation.to_le_bytes());
        image[0][at + 44..at + 48].copy_from_slice(&sum);
        image[0][at + 63] = flags;
        restamp(&mut image[0][at..at + 64]);
        image
    };
    let (complete, opens) = (2, 3);
    assert_eq!(head(&named(1, sum, complete)), leftover);
    assert_eq!(head(&named(1, sum, opens)), leftover);
    // Flush R is ignored even with generation 2, if it is an opening flush or chained to another
    // flush.
    assert_eq!(head(&named(2, sum, opens)), leftover);
    assert_eq!(head(&named(2, [0; 4], complete)), leftover);
    // Control: with all fields right, R does continue the journal, so the cases above failed for
    // the stated reasons. Recovery then rejects R's block, whose predecessor is missing.
    let image = named(2, sum, complete);
    let continued = recover_image(&node.disk.identity, &image).expect_err("block 2 is missing");
    assert!(matches!(continued, RecoveryError::Contradiction { group: GROUP, .. }));
}

#[test]
fn another_nodes_journal_and_bad_reads_are_refused() {
    let mut node = Node::new();
    node.put_durably(10);
    let mut identity = node.disk.identity;
    let foreign = RecoveryError::Foreign { slot: 0, node_tag: identity.node_tag };
    identity.node_tag += 1;
    assert_eq!(recover_image(&identity, &node.disk.visible).expect_err("foreign"), foreign);
    let fault = DiskFault { errno: 5 };
    let unreadable = recover(&node.disk.identity, &mut |_, _, _| Err(fault));
    let expected = RecoveryError::Unreadable { slot: 0, position: 0, fault };
    assert_eq!(unreadable.expect_err("unreadable"), expected);
    let short = recover(&node.disk.identity, &mut |_, _, _| Ok(Bytes::new()));
    assert_eq!(short.expect_err("short"), RecoveryError::Short { slot: 0, position: 0 });
}

#[test]
fn random_bytes_recover_to_no_groups_without_a_panic() {
    let mut rng = Rng::new(5);
    let node = Node::new();
    for _ in 0..20 {
        let mut image = node.disk.visible.clone();
        for file in &mut image {
            for at in (0..file.len()).step_by(97) {
                file[at] = rng.below(256) as u8;
            }
        }
        // Only the opening flush was ever written, and it recorded nothing as durable.
        let recovered =
            recover_image(&node.disk.identity, &image).expect("the lost write was not durable");
        assert!(recovered.groups.is_empty());
    }
}

/// Relocated copies take effect with their whole run or not at all. Either way, each block is found
/// once.
#[test]
fn a_crash_during_relocation_recovers_each_block_once() {
    let mut node = Node::new();
    for size in [5000, 10, 4000] {
        node.put(size).expect("the journal has room");
    }
    node.settle();
    let old: Vec<_> = node.tail.entries().map(|(_, entry)| *entry).collect();
    let mut new = old.clone();
    for entry in &mut new {
        let bytes = node.journal.block(entry).expect("cached");
        let block = Block::check(&bytes).expect("a valid block");
        entry.place = node.journal.carry_block(&block).expect("the journal has room");
    }
    node.journal.seal();
    let store = node.journal.next_store().expect("the copies");
    let bytes = store.runs.concat();
    let sectors = bytes.len() / 4096;
    assert!((2..=4).contains(&sectors), "{sectors} sectors");
    let whole = (1 << sectors) - 1;
    for subset in 0..=whole {
        let mut image = node.disk.visible.clone();
        for sector in (0..sectors).filter(|sector| subset & 1 << sector != 0) {
            let at = store.position as usize + sector * 4096;
            image[store.slot as usize][at..at + 4096]
                .copy_from_slice(&bytes[sector * 4096..][..4096]);
        }
        let recovered = recover_image(&node.disk.identity, &image).expect("nothing is lost");
        let found = recovered.groups[&GROUP].tail.entries();
        let expected = if subset == whole { &new } else { &old };
        assert!(found.map(|(_, entry)| entry).eq(expected), "{subset:b}");
    }
    // Truncating a block also discards its relocated copies.
    node.disk.submit(store);
    node.settle();
    node.tail.truncate_from(Index(2));
    let truncating = node.put_durably(20);
    let recovered = node.disk.recover().expect("valid");
    let found = recovered.groups[&GROUP].tail.entries();
    assert!(found.map(|(_, entry)| entry).eq([&new[0], &truncating]));
}
