//! A journal that lost blocks while its node was down: what is missing comes from whoever has it
//! before this node helps to elect anybody.

use ringwood_core::frame::code::{BlockOutcome, FetchOutcome};
use ringwood_core::frame::peer::AppendEntries;
use ringwood_core::id::{GroupId, Index, NodeId, Term, UnixSeconds};
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::block::{Block, BlockKind};
use ringwood_core::log::builder::BlockStart;
use ringwood_core::log::producers::Producers;
use ringwood_core::log::segment::{SegmentHeader, SegmentState};

use super::forged::sealed;
use super::journaled::{COUNT, LOG, corrupt, leader, read_on, record_at};
use crate::support::peer::BULK;
use crate::support::{Bench, CLUSTER};

#[test]
fn whatever_blocks_are_lost_come_back_and_the_node_leads_again() {
    // Each set of the records but none and the last run, of which nothing bears witness.
    for lost in 1..1_u64 << (COUNT - 1) {
        let mut bench = leader();
        for at in (0..COUNT).filter(|at| lost & 1 << at != 0) {
            assert_eq!(corrupt(&mut bench, at), 1);
        }
        bench.restart();
        assert_eq!(read_on(&mut bench, 0), COUNT, "lost {lost:b}");
        assert!(!bench.peers.block_requests.is_empty());
        assert_eq!(bench.alarms(), [""; 0]);
        // What came back stands in the journal: nothing is missed any more.
        let asked = bench.peers.block_requests.len();
        bench.restart();
        assert_eq!(read_on(&mut bench, 0), COUNT);
        assert_eq!(bench.peers.block_requests.len(), asked);
    }
}

#[test]
fn while_nobody_has_the_blocks_the_node_is_unsure_and_says_so() {
    for word in [BlockOutcome::Lost, BlockOutcome::Absent, BlockOutcome::Busy] {
        let mut bench = leader();
        assert_eq!(corrupt(&mut bench, 2), 1);
        bench.peers.block_outcome = Some(word);
        bench.restart();
        assert_eq!(
            read_on(&mut bench, 0),
            0,
            "nothing is known to be committed"
        );
        let complaints = bench.alarms();
        let begin = "log log-1: this replica is unsure, blocks 4 to 4 are lost, from offset 2 on";
        assert_eq!(complaints.len(), 1, "{complaints:?}");
        assert!(complaints[0].starts_with(begin), "{complaints:?}");
        assert!(complaints[0].contains("; node-2 "), "{complaints:?}");
        // The other log has lost nothing, and goes on.
        assert!(bench.commits(2, 0, &record_at(0)));
        bench.peers.block_outcome = None;
        bench.turns(2_000);
        assert_eq!(read_on(&mut bench, 0), COUNT);
        assert_eq!(bench.alarms(), [""; 0]);
    }
}

/// A leader that sends what is missing, and nothing yet of what stands behind it.
#[test]
fn what_a_leader_puts_into_a_hole_gives_up_nothing_that_is_the_same() {
    for lost in 0..COUNT - 1 {
        let mut bench = leader();
        assert_eq!(corrupt(&mut bench, lost), 1);
        bench.peers.block_outcome = Some(BlockOutcome::Busy);
        bench.restart();
        assert_eq!(read_on(&mut bench, 0), 0);
        let hole = FIRST_INDEX + lost;
        let term_at = |index: u64| {
            let block = bench.sent(LOG, index);
            Block::check(&block)
                .expect("as it was sent")
                .header()
                .term
                .0
        };
        let request = |prev: u64, prev_term: u64, count: u32| AppendEntries {
            term: 100,
            prev_index: prev,
            prev_term,
            commit: 0,
            group: LOG,
            count,
            skip: 0,
        };
        let last = FIRST_INDEX + COUNT - 1;
        let (first, behind) = (
            request(hole - 1, term_at(hole - 1), 1),
            request(last, term_at(last), 0),
        );
        let block = bench.sent(LOG, hole);
        for _ in 0..2 {
            bench.send(BULK, &first, &block);
        }
        bench.turns(4);
        bench.send(BULK, &behind, &[]);
        bench.turns(2);
        assert_eq!(bench.peers.acked.get(&LOG), Some(&last), "lost {lost}");
    }
}

/// One that writes over what stands behind a hole, and dies before it has come to its end: nothing is left
/// then of which anybody could see that it is missing.
#[test]
fn what_a_leader_writes_over_leaves_the_end_in_doubt() {
    let mut bench = leader();
    for lost in [1, 2] {
        assert_eq!(corrupt(&mut bench, lost), 1);
    }
    bench.peers.block_outcome = Some(BlockOutcome::Busy);
    bench.restart();
    let is_unsure = |bench: &mut Bench, why: &str| {
        let complaints = bench.alarms();
        complaints.len() == 1 && complaints[0].contains(why)
    };
    assert!(is_unsure(&mut bench, "blocks 3 to 4 are lost"));
    let before = bench.sent(LOG, FIRST_INDEX);
    let before = *Block::check(&before).expect("as it was sent").header();
    let part = AppendEntries {
        term: 100,
        prev_index: before.index.0,
        prev_term: before.term.0,
        commit: 0,
        group: LOG,
        count: 1,
        skip: 0,
    };
    let block = bench.sent(LOG, FIRST_INDEX + 1);
    bench.send(BULK, &part, &block);
    bench.turns(4);
    assert_eq!(bench.peers.acked.get(&LOG), Some(&(FIRST_INDEX + 1)));
    for _ in 0..3 {
        assert!(is_unsure(&mut bench, "blocks at its end may be lost"));
        bench.restart();
    }
}

/// Zeroes the first sector of the journal flush that contains `bytes`.
fn erase_flush_header(bench: &mut Bench, bytes: &[u8]) {
    let found = bench.disk.journal_mut().find_map(|file| {
        let at = file.windows(bytes.len()).position(|it| it == bytes)?;
        let mut sectors = file[..at.next_multiple_of(SECTOR_SIZE)].chunks_mut(SECTOR_SIZE);
        sectors.rfind(|sector| sector.starts_with(b"RWFL"))
    });
    found.expect("the bytes are in a flush").fill(0);
}

/// A deposed leader's last block, which the next one overruled with three of its own; the disk loses these,
/// and not the block behind them. The first of them is missing, too, though another stands in its place.
#[test]
fn a_block_that_lost_ones_had_overruled_is_no_end_to_what_is_missing() {
    const NEXT_TERM: u64 = 100;
    let mut bench = leader();
    bench.peers.unacked.insert(LOG);
    bench.append(LOG, COUNT, &record_at(COUNT));
    bench.turns(4);
    bench.peers.unacked.clear();
    let last = FIRST_INDEX + COUNT - 1;
    let mut previous = bench.sent(LOG, last);
    let mut blocks = Vec::new();
    for index in last + 1..=last + 4 {
        let header = *Block::check(&previous).expect("a sound block").header();
        let start = BlockStart {
            group: GroupId(LOG),
            kind: BlockKind::NoOp,
            index: Index(index),
            term: Term(NEXT_TERM),
            first_offset: header.next_offset(),
            previous_sum: header.sum,
            commit: Index(last),
        };
        previous = sealed(start, &[]).into();
        bench.peers.blocks.insert((LOG, index), previous.clone());
        blocks.push(previous.clone());
    }
    let mut prev = (last, 1);
    for part in [&blocks[..3], &blocks[3..]] {
        let request = AppendEntries {
            term: NEXT_TERM,
            prev_index: prev.0,
            prev_term: prev.1,
            commit: last,
            group: LOG,
            count: part.len() as u32,
            skip: 0,
        };
        bench.send(BULK, &request, &part.concat());
        bench.turns(2);
        prev = (last + 3, NEXT_TERM);
    }
    assert_eq!(bench.peers.acked.get(&LOG), Some(&(last + 4)));
    // Votes are in no doubt: a later term was written down.
    bench.send_heartbeat(NEXT_TERM + 1, LOG, last);
    bench.turns(2);
    erase_flush_header(&mut bench, &blocks[1]);
    bench.restart();
    assert_eq!(read_on(&mut bench, 0), COUNT, "{:?}", bench.client.alarms());
    assert!(
        bench.commits(LOG, COUNT, &record_at(0)),
        "{:?}",
        bench.client.alarms()
    );
}

/// Records begin behind the leader's first block.
const FIRST_INDEX: u64 = 2;

/// The head of a peer's first segment, which begins with this record.
fn head(bench: &Bench, first: u64) -> Vec<u8> {
    let base = Index(FIRST_INDEX + first - 1);
    let mut producers = Producers::default();
    for index in 1..=base.0 {
        let bytes = bench.sent(LOG, index);
        producers.note_block(&Block::check(&bytes).expect("as it was sent"));
    }
    let bytes = bench.sent(LOG, base.0);
    let last = *Block::check(&bytes).expect("as it was sent").header();
    let state = SegmentState {
        voters: [1, 2, 3].map(NodeId).to_vec(),
        producers: producers.snapshot_at(base),
    };
    let (place, state) = state.encode(base, last.term);
    let header = SegmentHeader {
        cluster: CLUSTER,
        node_tag: 99,
        group: GroupId(LOG),
        segment: 3,
        first_index: base.next(),
        first_offset: last.next_offset(),
        previous_term: last.term,
        previous_sum: last.sum,
        previous_size: 8192,
        made_at: UnixSeconds(0),
        state: place,
    };
    [&header.encode()[..], &state].concat()
}

/// A leader whose log begins with this record by decision, of which it knows, and that has lost an
/// earlier one; its peer keeps none of those before.
fn trimmed(start: u64, lost: u64) -> Bench {
    let mut bench = leader();
    bench.send_trim(LOG, start);
    bench.turns(8);
    // This one says that the trim is committed.
    assert!(bench.commits(LOG, COUNT, &record_at(COUNT)));
    assert_eq!(corrupt(&mut bench, lost), 1);
    bench.peers.log_start = (FIRST_INDEX + start, head(&bench, start));
    bench
}

#[test]
fn what_the_others_have_trimmed_is_not_missed_though_nobody_leads() {
    for lost in 0..4 {
        let mut bench = trimmed(4, lost);
        for _ in 0..3 {
            bench.restart();
            assert_eq!(
                read_on(&mut bench, 4),
                COUNT,
                "{lost}: {:?}",
                bench.client.alarms()
            );
            assert!(bench.fetch(LOG, 3).is_empty());
            assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
            assert_eq!(bench.client.last_fetch.first_offset, 4);
            assert_eq!(bench.alarms(), [""; 0]);
        }
        let again = bench.append(LOG, COUNT, &record_at(COUNT));
        assert_eq!(bench.reply(again).offset, COUNT, "a retry is recognised");
        assert!(bench.commits(LOG, COUNT + 1, &record_at(0)));
    }
}

#[test]
fn where_another_log_begins_is_not_believed_against_or_beyond_the_own_blocks() {
    let spoils: [fn(&mut Bench); 3] = [
        // Behind the hole, and not behind the block that stands there.
        |bench| {
            let mut header = SegmentHeader::check(&bench.peers.log_start.1).expect("a header");
            header.previous_sum ^= 1;
            bench.peers.log_start.1[..4096].copy_from_slice(&header.encode());
        },
        // Within what the log still serves.
        |bench| bench.peers.log_start = (FIRST_INDEX + 5, head(bench, 5)),
        // Where it is not said.
        |bench| bench.peers.log_start.1.clear(),
    ];
    for spoil in spoils {
        let mut bench = trimmed(4, 2);
        let sound = bench.peers.log_start.clone();
        spoil(&mut bench);
        bench.restart();
        assert_eq!(
            read_on(&mut bench, 4),
            4,
            "nothing is known to be committed"
        );
        assert_eq!(bench.alarms().len(), 1);
        bench.peers.log_start = sound;
        bench.turns(2_000);
        assert_eq!(read_on(&mut bench, 4), COUNT);
        assert_eq!(bench.alarms(), [""; 0]);
    }
}
