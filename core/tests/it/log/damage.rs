//! Recovery of a journal that lost durable data. Everything else must be recovered, and each loss
//! is reported either as an exact gap (`Hole`) or as a possible loss (`PossibleLoss`).

use ringwood_core::id::{GroupId, Index, Lsn};
use ringwood_core::log::block::blocks;
use ringwood_core::log::persist::PersistRecord;
use ringwood_core::log::pieces::Hole;
use ringwood_core::log::recovery::{DiskFault, Finding, Recovered, recover, recover_recorded};
use ringwood_core::log::{Entry, HardState, Journal, Place, PossibleLoss};

use crate::log::disk::{Rng, recover_image};
use crate::log::node::{GROUP, Node, RING, voted};
use crate::log::reappearing_data::recover_without;

const HOLES: PossibleLoss = PossibleLoss { log: false, vote: false, holes: true };

/// Writes `count` blocks in one run and makes it durable.
fn put_run(node: &mut Node, count: usize) {
    for _ in 0..count {
        node.add(700).expect("the journal has room");
    }
    node.flush();
}

/// Builds a journal with one run per element of `groups_of`, holding that many blocks. All runs are
/// durable, and each but the last is recorded as durable by a later flush.
pub(crate) fn node(groups_of: &[usize]) -> (Node, Vec<Entry>) {
    let mut node = Node::new();
    for count in groups_of {
        put_run(&mut node, *count);
    }
    let entries = node.tail.entries().map(|(_, entry)| *entry).collect();
    (node, entries)
}

/// Writes a flush with a vote and no blocks. Its header records that the earlier flushes are
/// durable.
pub(crate) fn put_vote(node: &mut Node) -> HardState {
    let hard = voted(2, 1);
    node.put_hard_state(GROUP, hard);
    node.flush();
    hard
}

pub(crate) fn at(entry: &Entry) -> usize {
    let (slot, position) = RING.locate(entry.place.lsn);
    assert_eq!(slot, 0, "the journal should fit in one file");
    position as usize + entry.place.offset as usize
}

pub(crate) fn gap(entries: &[Entry], first: u64, last: u64) -> Hole {
    Hole { first: Index(first), last: Index(last), sum: entries[last as usize - 1].sum }
}

pub(crate) fn holes(recovered: &Recovered) -> Vec<Hole> {
    let pieces = recovered.groups[&GROUP].pieces.as_ref();
    pieces.map(|pieces| pieces.holes()).unwrap_or_default()
}

#[test]
fn a_corrupt_payload_leaves_a_gap_of_exactly_one_block() {
    let (node, entries) = node(&[1, 3, 1]);
    for lost in 2..=4_usize {
        let mut image = node.disk.visible.clone();
        image[0][at(&entries[lost - 1]) + 300] ^= 1;
        let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
        let group = &recovered.groups[&GROUP];
        assert_eq!(holes(&recovered), [gap(&entries, lost as u64, lost as u64)]);
        assert_eq!(group.possible_loss, HOLES);
        assert_eq!(group.tail.last_index(), Index(lost as u64 - 1));
        let pieces = group.pieces.as_ref().expect("a gap");
        for (position, entry) in entries.iter().enumerate() {
            let found = pieces.entry(Index(position as u64 + 1));
            assert_eq!(found, (position + 1 != lost).then_some(entry));
        }
        let lsn = entries[1].place.lsn;
        assert_eq!(recovered.findings, [Finding::Salvaged { lsn }]);
    }
}

#[test]
fn chained_blocks_after_a_corrupt_header_are_recovered() {
    let (node, entries) = node(&[1, 4, 1]);
    // Corrupt the header of block 3. Its size is now unknown, but blocks 4 and 5 are still found.
    let mut image = node.disk.visible.clone();
    image[0][at(&entries[2])..][..8].fill(0xEE);
    let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
    assert_eq!(holes(&recovered), [gap(&entries, 3, 3)]);
    assert_eq!(recovered.groups[&GROUP].possible_loss, HOLES);
}

#[test]
fn a_lost_flush_between_others_leaves_a_gap_with_a_known_end() {
    let (node, entries) = node(&[1, 3, 1, 1]);
    let lsn = entries[1].place.lsn;
    let mut image = node.disk.visible.clone();
    image[0][lsn.0 as usize..][..512].fill(0);
    let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
    assert_eq!(holes(&recovered), [gap(&entries, 2, 4)]);
    let to = entries[4].place.lsn;
    assert_eq!(recovered.findings, [Finding::Gap { from: lsn, to }]);
    // The next flush's summary shows that the lost one held no vote.
    assert_eq!(recovered.groups[&GROUP].possible_loss, HOLES);
    assert_eq!(recovered.journal.head(), node.disk.recover().expect("valid").journal.head());
}

/// The next flush summarises the lost one, so the gap is exact even for a log that wrote no later
/// block. Other logs are unaffected.
#[test]
fn a_lost_flush_affects_only_its_own_contents() {
    let other = GroupId(2);
    let mut node = Node::new();
    node.put_hard_state(other, HardState::default());
    node.put(700).expect("the journal has room");
    put_run(&mut node, 2);
    let hard = put_vote(&mut node);
    // One more flush records that the previous one was durable.
    node.put_hard_state(other, HardState::default());
    node.flush();
    let entries: Vec<Entry> = node.tail.entries().map(|(_, entry)| *entry).collect();
    let mut image = node.disk.visible.clone();
    image[0][entries[1].place.lsn.0 as usize..][..4096].fill(0);
    for _ in 0..2 {
        let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
        let group = &recovered.groups[&GROUP];
        assert_eq!((group.possible_loss, group.hard), (HOLES, hard));
        assert_eq!(holes(&recovered), [gap(&entries, 2, 3)]);
        assert_eq!(recovered.groups[&other].possible_loss, PossibleLoss::default());
        assert_eq!(recovered.possible_loss, PossibleLoss::default());
        // Write the opening flush. The next recovery must give the same result.
        node.disk.visible.clone_from(&image);
        let mut again = Node::unopened(node.disk);
        again.settle();
        node.disk = again.disk;
        image.clone_from(&node.disk.visible);
    }
}

#[test]
fn two_lost_flushes_leave_the_log_end_unsure() {
    let (mut node, entries) = node(&[1, 1, 1]);
    let hard = put_vote(&mut node);
    let mut image = node.disk.visible.clone();
    // Lose two consecutive flushes. The next one summarises only the second.
    for lost in &entries[1..] {
        image[0][lost.place.lsn.0 as usize + 8] ^= 4;
    }
    let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    let possible_loss = PossibleLoss { log: true, vote: false, holes: false };
    assert_eq!((group.possible_loss, group.hard), (possible_loss, hard));
    assert_eq!(group.tail.last_index(), Index(1));
    assert!(group.pieces.is_none());
    // The opening flush stores the possible loss, so later recoveries report it too.
    let mut disk = node.disk;
    disk.visible = image;
    let again = Node::unopened(disk);
    let mut disk = again.disk;
    let mut journal = again.journal;
    let opening = journal.next_store().expect("the opening flush");
    let mut image = disk.visible.clone();
    let bytes = opening.runs.concat();
    image[opening.slot as usize][opening.position as usize..][..bytes.len()]
        .copy_from_slice(&bytes);
    disk.visible = image;
    let recovered = disk.recover().expect("the journal recovers");
    assert_eq!(recovered.groups[&GROUP].possible_loss, possible_loss);
    assert_eq!(Journal::open(recovered.journal).possible_loss(GROUP), possible_loss);
}

#[test]
fn a_lost_truncation_is_detected_from_later_blocks() {
    let (mut node, entries) = node(&[1, 1, 1]);
    // A new leader truncates blocks 2 and 3, and appends its own.
    node.tail.truncate_from(Index(2));
    let truncating = node.put_durably(80);
    let last = node.put_durably(90);
    node.put_durably(10);
    let mut image = node.disk.visible.clone();
    image[0][truncating.place.lsn.0 as usize] ^= 1;
    let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
    let expected = Hole { first: Index(2), last: Index(2), sum: truncating.sum };
    assert_eq!(holes(&recovered), [expected]);
    let pieces = recovered.groups[&GROUP].pieces.as_ref().expect("a gap");
    assert_eq!(pieces.entry(Index(3)), Some(&last));
    assert_eq!(pieces.entry(Index(1)), Some(&entries[0]));
}

#[test]
fn gaps_accept_only_blocks_that_match_the_checksum_chain() {
    let (node, entries) = node(&[1, 3, 1, 1]);
    let bytes: Vec<Vec<u8>> = entries
        .iter()
        .map(|entry| node.disk.visible[0][at(entry)..][..entry.size as usize].to_vec())
        .collect();
    let lsn = entries[1].place.lsn;
    let mut image = node.disk.visible.clone();
    image[0][lsn.0 as usize..][..4096].fill(0);
    let mut recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
    let group = recovered.groups.get_mut(&GROUP).expect("the group exists");
    let pieces = group.pieces.as_mut().expect("a gap");
    let place = Place { lsn: Lsn(1 << 20), offset: 64 };
    let taken = |range: std::ops::Range<usize>| -> Vec<_> {
        let found = bytes[range].iter().flat_map(|bytes| blocks(bytes));
        found.map(|block| (block.expect("a valid block"), place)).collect()
    };
    assert!(!pieces.fill(&taken(1..3)), "block 4 is missing");
    assert!(!pieces.fill(&taken(4..5)), "the block is already present");
    assert!(!pieces.fill(&[]), "an empty list filled the gap");
    let mut doubled = taken(1..2);
    doubled.extend(taken(3..4));
    assert!(!pieces.fill(&doubled), "the blocks are not consecutive");
    // Fill the gap from its end, in two steps.
    assert!(pieces.fill(&taken(3..4)));
    assert_eq!(pieces.holes(), [gap(&entries, 2, 3)]);
    assert!(pieces.fill(&taken(1..3)));
    assert!(pieces.holes().is_empty());
    assert_eq!(pieces.entry(Index(3)).expect("filled").place, place);
}

/// A block that a leader writes into a gap truncates everything after it. The truncated blocks may
/// have reached further than the leader has resent, so the log's end is unsure.
#[test]
fn overwriting_a_gap_leaves_the_log_end_unsure() {
    let (mut node, entries) = node(&[1, 3, 1]);
    node.disk.visible[0][at(&entries[1]) + 300] ^= 1;
    let mut node = node.restart();
    assert_eq!(node.tail.last_index(), Index(1));
    node.put_durably(900);
    let recovered = node.disk.recover().expect("the journal recovers");
    let group = &recovered.groups[&GROUP];
    assert_eq!((group.tail.last_index(), holes(&recovered)), (Index(2), vec![]));
    let possible_loss = PossibleLoss { log: true, vote: false, holes: false };
    assert_eq!(group.possible_loss, possible_loss);
}

#[test]
fn an_unreadable_sector_is_treated_as_local_damage() {
    let (node, entries) = node(&[1, 3, 1, 1]);
    let lsn = entries[1].place.lsn;
    let recovered = recover_without(&node.disk, &[lsn.0]).expect("the journal recovers");
    assert_eq!(holes(&recovered), [gap(&entries, 2, 4)]);
    let unreadable = Finding::Unreadable { slot: 0, position: lsn.0, count: 1 };
    assert_eq!(recovered.findings.last(), Some(&unreadable));
    // A torn write cannot explain an unreadable sector at the journal's end. Both log and vote
    // become unsure, and the head skips the sector instead of overwriting it.
    let end = node.journal.durable();
    let recovered = recover_without(&node.disk, &[end.0]).expect("the journal recovers");
    let possible_loss = PossibleLoss { log: true, vote: true, holes: false };
    assert_eq!(recovered.groups[&GROUP].possible_loss, possible_loss);
    assert_eq!(recovered.possible_loss, possible_loss);
    assert_eq!(recovered.journal.head(), Lsn(end.0 + 4096));
}

#[test]
fn recovery_terminates_when_reads_start_failing_midway() {
    let (node, entries) = node(&[1, 1, 1, 1]);
    let mut image = node.disk.visible.clone();
    image[0][entries[1].place.lsn.0 as usize..][..512].fill(0);
    let (mut checked, mut refused) = (0, 0);
    for good_count in 0..12 {
        let mut count = 0;
        let mut read = |slot: u32, position: u64, size: usize| {
            count += 1;
            if slot == 0 && count > good_count {
                return Err(DiskFault { errno: 5 });
            }
            let position = position as usize;
            Ok(image[slot as usize][position..position + size].to_vec().into())
        };
        // Some `good_count` makes the flush after the lost one readable at first and unreadable
        // later.
        match recover(&node.disk.identity, &mut read) {
            Ok(recovered) => {
                checked += 1;
                assert!(recovered.groups[&GROUP].possible_loss.lacks_blocks());
            }
            Err(_) => refused += 1,
        }
    }
    assert!(checked > 0 && refused > 0, "{checked} {refused}");
}

/// Recovers `image` with a persist record (durable-LSN marker) at `recorded`.
fn recover_with(node: &Node, image: &[Vec<u8>], recorded: Lsn) -> Recovered {
    let mut record = PersistRecord::default();
    record.durable_through = recorded;
    recover_recorded_with(node, image, &record)
}

fn recover_recorded_with(node: &Node, image: &[Vec<u8>], record: &PersistRecord) -> Recovered {
    let mut read = |slot: u32, position: u64, size: usize| {
        let bytes = &image[slot as usize][position as usize..][..size];
        Ok(bytes::Bytes::copy_from_slice(bytes))
    };
    recover_recorded(&node.disk.identity, record, &mut read).expect("the journal recovers")
}

#[test]
fn the_durable_lsn_marker_reveals_a_lost_last_flush() {
    let (node, entries) = node(&[1, 1, 2]);
    let last = entries[2].place.lsn;
    let end = node.journal.durable();
    let corruptions: [(usize, bool); 3] = [(0, false), (8, false), (at(&entries[3]) + 300, true)];
    for (byte, is_payload) in corruptions {
        let mut image = node.disk.visible.clone();
        let byte = if is_payload { byte } else { last.0 as usize + byte };
        image[0][byte] ^= 1;
        // Without the marker, the damage looks like a torn write that was never acknowledged.
        let recovered = recover_with(&node, &image, Lsn(0));
        assert_eq!(recovered.groups[&GROUP].possible_loss, PossibleLoss::default());
        assert_eq!(recovered.journal.head(), last);
        // A marker from before the last flush adds no information.
        let recovered = recover_with(&node, &image, last);
        assert_eq!(recovered.groups[&GROUP].possible_loss, PossibleLoss::default());
        let recovered = recover_with(&node, &image, end);
        let group = &recovered.groups[&GROUP];
        assert!(group.possible_loss.lacks_blocks(), "byte {byte}");
        assert_eq!(group.possible_loss.vote, !is_payload, "byte {byte}");
        // The damaged flush is not overwritten, so that the next recovery finds it too.
        assert_eq!(recovered.journal.head(), end, "byte {byte}");
        let tail = Index(if is_payload { 3 } else { 2 });
        assert_eq!(group.tail.last_index(), tail);
        // A real node's marker also summarises the last flush, which makes the gap exact.
        let recovered = recover_recorded_with(&node, &image, &node.journal.persist_record());
        assert_eq!(recovered.groups[&GROUP].possible_loss, HOLES, "byte {byte}");
        assert_eq!(holes(&recovered), [gap(&entries, tail.0 + 1, 4)]);
        assert_eq!(recovered.journal.head(), end, "byte {byte}");
    }
    // On an intact journal, the marker changes nothing.
    for recorded in [Lsn(0), last, end] {
        let recovered = recover_with(&node, &node.disk.visible, recorded);
        assert_eq!(recovered.findings, []);
        assert_eq!(recovered.journal.head(), end);
    }
}

/// Recovers the node's disk with `record` as its durable-LSN marker, and opens a new generation.
pub(crate) fn begin(mut node: Node, record: &PersistRecord) -> (Node, Recovered) {
    let recovered = recover_recorded_with(&node, &node.disk.visible, record);
    node.journal = Journal::open(recovered.journal.clone());
    node.settle();
    (node, recovered)
}

/// The flush that follows a lost one may be in the next file.
#[test]
fn a_lost_flush_at_the_end_of_a_file_is_reported_at_every_start() {
    let mut node = Node::new();
    // Fill the file until a run of the maximum size no longer fits.
    while node.journal.durable().0 < RING.file_size - (70 << 10) {
        node.put_durably(20_000);
    }
    let entries: Vec<Entry> = node.tail.entries().map(|(_, entry)| *entry).collect();
    let last = entries.len() as u64;
    node.disk.visible[0][entries[last as usize - 1].place.lsn.0 as usize] ^= 1;
    let record = node.journal.persist_record();
    let (node, first) = begin(node, &record);
    let second = node.disk.recover().expect("the journal recovers");
    for recovered in [&first, &second] {
        assert_eq!(recovered.groups[&GROUP].possible_loss, HOLES);
        assert_eq!(holes(recovered), [gap(&entries, last, last)]);
        assert_eq!(recovered.possible_loss, PossibleLoss::default());
    }
    assert_eq!(RING.file_of(second.opened), 1);
}

/// Intact flushes may remain after a torn one. The next generation's opening flush invalidates
/// them. If that flush is lost too, the durable-LSN marker does.
#[test]
fn crash_leftovers_stay_discarded_when_the_opening_flush_is_lost() {
    let (mut node, entries) = node(&[1]);
    let torn = node.put(10).expect("the journal has room").place.lsn;
    node.put_durably(20);
    node.disk.visible[0][torn.0 as usize..][..4096].fill(0);
    let (mut node, found) = begin(node, &PersistRecord::default());
    assert_eq!((found.journal.head(), found.opened < torn), (torn, true));
    node.disk.visible[0][torn.0 as usize] ^= 1;
    let mut record = node.journal.persist_record();
    for _ in 0..2 {
        let (next, found) = begin(node, &record);
        assert_eq!(found.journal.head(), record.durable_through);
        let group = &found.groups[&GROUP];
        assert_eq!((group.possible_loss, group.pieces.is_some()), (PossibleLoss::default(), false));
        assert_eq!(group.tail.last_sum(), entries[0].sum);
        record = next.journal.persist_record();
        node = next;
    }
}

#[test]
fn the_durable_lsn_marker_reveals_a_wiped_journal() {
    let (mut node, _) = node(&[1]);
    let end = node.journal.durable();
    for file in &mut node.disk.visible {
        file.fill(0);
    }
    let recovered = recover_with(&node, &node.disk.visible, end);
    let possible_loss = PossibleLoss { log: true, vote: true, holes: false };
    assert_eq!((recovered.possible_loss, recovered.groups.len()), (possible_loss, 0));
    assert_eq!(recovered.journal.head(), end);
    // Without a marker, an all-zero journal belongs to a new node.
    let fresh = recover_with(&node, &node.disk.visible, Lsn(0));
    assert_eq!((fresh.possible_loss, fresh.findings.len()), (PossibleLoss::default(), 0));
}

#[test]
fn a_marker_far_past_the_end_yields_one_gap_per_file() {
    let (node, entries) = node(&[1, 1]);
    let mut image = node.disk.visible.clone();
    let last = entries[1].place.lsn;
    image[0][last.0 as usize] ^= 1;
    let recorded = Lsn(RING.file_size + 8 * 4096);
    let recovered = recover_with(&node, &image, recorded);
    let gaps = recovered.findings.iter();
    let gaps = gaps.filter(|finding| matches!(finding, Finding::Gap { .. }));
    assert_eq!(gaps.count(), 2);
    assert_eq!(recovered.journal.head(), recorded);
    assert!(recovered.groups[&GROUP].possible_loss.log);
}

#[test]
fn state_lost_at_the_start_of_a_file_is_recovered_from_the_previous_file() {
    let mut node = Node::new();
    let mut checkpoint = Lsn(0);
    // Fill a little more than two files, with regular checkpoints.
    while RING.file_of(node.journal.durable()) < 2 {
        for _ in 0..3 {
            node.put_durably(20_000);
        }
        checkpoint = node.checkpoint().expect("the journal has room");
        node.flush();
        node.journal.release_below(checkpoint);
        node.flush();
    }
    node.put_durably(10);
    let intact = node.disk.recover().expect("valid");
    let needed = RING.file_of(checkpoint);
    for file in needed..=2 {
        let mut image = node.disk.visible.clone();
        let (slot, _) = RING.locate(RING.start_of(file));
        image[slot as usize][..8192].fill(0);
        let recovered = recover_image(&node.disk.identity, &image).expect("the journal recovers");
        let (found, expected) = (&recovered.groups[&GROUP], &intact.groups[&GROUP]);
        assert!(found.checkpoint.is_some(), "file {file}");
        // Besides the file's initial state, the lost run held the last checkpoint or a block.
        let is_whole = found.tail.last_sum() == expected.tail.last_sum();
        assert!(is_whole || found.pieces.is_some(), "file {file}");
        assert_eq!(recovered.journal.head(), intact.journal.head());
    }
}

/// Corrupts random bytes and sectors of durable flushes. Recovery must invent nothing, and must
/// flag everything missing. The same must hold for a second recovery, after the first one's opening
/// flush.
#[test]
fn every_loss_is_reported_as_a_gap_or_a_possible_loss() {
    let (mut healthy, mut holed, mut unsure) = (0, 0, 0);
    for seed in 0..400 {
        let mut rng = Rng::new(seed);
        let mut node = Node::new();
        let mut term = 1;
        for _ in 0..12 {
            for _ in 0..=rng.below(3) {
                let size = rng.below(6000) as usize;
                node.add(size).expect("the journal has room");
            }
            if rng.chance(3) {
                term += 1;
                let hard = voted(term, 1);
                node.put_hard_state(GROUP, hard);
            }
            node.flush();
        }
        let intact = node.disk.recover().expect("valid");
        let entries: Vec<Entry> = node.tail.entries().map(|(_, entry)| *entry).collect();
        let promised = intact.journal.promised();
        let mut disk = node.disk;
        for _ in 0..=rng.below(3) {
            let unit = *rng.pick(&[1, 512, 4096]);
            let at = rng.below(promised.0 / unit) as usize * unit as usize;
            let filler = rng.below(256) as u8;
            for byte in &mut disk.visible[0][at..at + unit as usize] {
                *byte ^= filler | 1;
            }
        }
        for round in 0..2 {
            let recovered = disk.recover().expect("the journal recovers");
            let Some(group) = recovered.groups.get(&GROUP) else {
                assert!(recovered.possible_loss.log && recovered.possible_loss.vote, "seed {seed}");
                break;
            };
            for (index, entry) in group.tail.entries() {
                assert_eq!(*entry, entries[index.0 as usize - 1], "seed {seed}");
            }
            let is_whole = group.tail.last_index().0 == entries.len() as u64;
            let has_gap = group.pieces.is_some();
            assert_eq!(has_gap, group.possible_loss.holes, "seed {seed}");
            assert!(is_whole || has_gap || group.possible_loss.log, "seed {seed}, round {round}");
            let has_vote = group.hard == intact.groups[&GROUP].hard;
            assert!(has_vote || group.possible_loss.vote, "seed {seed}, round {round}");
            for gap in holes(&recovered) {
                assert_eq!(gap.sum, entries[gap.last.0 as usize - 1].sum, "seed {seed}");
            }
            healthy += u32::from(is_whole && !group.possible_loss.is_any());
            holed += u32::from(has_gap);
            unsure += u32::from(group.possible_loss.is_any());
            let mut journal = Journal::open(recovered.journal);
            while let Some(store) = journal.next_store() {
                let bytes = store.runs.concat();
                disk.visible[store.slot as usize][store.position as usize..][..bytes.len()]
                    .copy_from_slice(&bytes);
                journal.stored(store.write);
            }
        }
    }
    assert!(healthy > 20 && holed > 100 && unsure > 50, "{healthy} {holed} {unsure}");
}
