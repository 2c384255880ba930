//! Rebuilds of segments whose first index is not known locally. This includes the first segment of
//! a trimmed log: peers may lack its oldest blocks, so the rebuilt file may start later.

use ringwood_core::frame::code::{BlockOutcome, FetchOutcome};
use ringwood_core::id::{GroupId, NodeId, UnixSeconds};
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::block::Block;
use ringwood_core::log::producers::Producers;
use ringwood_core::log::segment::{SegmentHeader, SegmentState};

use super::snapshots::request_blocks;
use crate::support::block::positions;
use crate::support::wire::record;
use crate::support::{Bench, CLUSTER, File};

const LOG: u32 = 1;
const RECORD_SIZE: usize = 40_000;

/// Builds the head of a peer's segment whose first block is `index`.
pub(super) fn peer_head(bench: &Bench, index: u64) -> Vec<u8> {
    let mut producers = Producers::default();
    producers.extend(bench.shape.producer_count_max());
    for before in 1..index {
        producers.note_block(&Block::check(&bench.sent(LOG, before)).expect("a valid block"));
    }
    let last = bench.sent_header(LOG, index - 1);
    let state = SegmentState {
        voters: [1, 2, 3].map(NodeId).to_vec(),
        producers: producers.snapshot_at(last.index),
    };
    let (place, state) = state.encode(last.index, last.term);
    let header = SegmentHeader {
        cluster: CLUSTER,
        node_tag: 99,
        group: last.group,
        segment: 7,
        first_index: last.index.next(),
        first_offset: last.next_offset(),
        previous_term: last.term,
        previous_sum: last.sum,
        previous_size: 8192,
        made_at: UnixSeconds(0),
        state: place,
    };
    [&header.encode()[..], &state].concat()
}

/// A log with `count` records in segments up to 3, trimmed to `start` in the middle of segment 2.
struct Fixture {
    bench: Bench,
    start: u64,
    count: u64,
    /// The header of segment 2.
    header: SegmentHeader,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self::untrimmed();
        fixture.start = fixture.header.first_offset.0 + 30;
        fixture.bench.send_trim(LOG, fixture.start);
        fixture.wait();
        assert_eq!(fixture.bench.segments(LOG), [2, 3]);
        fixture
    }

    /// The same log before the trim.
    fn untrimmed() -> Self {
        let mut bench = Bench::new();
        let count = bench.fill_to_segment(LOG, 3, 0, RECORD_SIZE);
        let header = bench.segment_header(LOG, 2);
        Self { bench, start: 0, count, header }
    }

    /// The index of the block that contains the log's first offset.
    fn first(&self) -> u64 {
        let holds = |index: &u64| self.bench.sent_header(LOG, *index).next_offset().0 > self.start;
        (1..).find(holds).expect("the log has records after the trim")
    }

    /// Makes the peer drop all blocks before `index`.
    fn trim_peer(&mut self, index: u64) {
        self.bench.peers.log_start = (index, peer_head(&self.bench, index));
    }

    fn wait(&mut self) {
        self.bench.turns(3_000);
    }

    /// Reads all records from an offset on, and waits for a repair whenever a fetch reports damage.
    fn read_from(&mut self, from: u64) {
        let mut at = from;
        for _ in 0..1_000 {
            at = self.bench.read(LOG, at..self.count, |at| record(RECORD_SIZE, at as u8));
            if at >= self.count {
                return;
            }
            assert_eq!(self.bench.fetch_outcome(), FetchOutcome::Damaged);
            self.wait();
        }
        let alarms = self.bench.alarms();
        panic!("{at} of {} records were read: {alarms:?}", self.count);
    }

    fn scrub(&mut self) {
        self.bench.scrub();
        self.wait();
    }

    /// Asserts that all damage is repaired, and that a restart and a scrub find no more.
    fn assert_repaired(&mut self, from: u64, what: &str) {
        self.wait();
        self.read_from(from);
        let (found, healed) = self.bench.damage();
        assert!(found > 0 && found == healed, "{what}: {healed} of {found}");
        assert_eq!(self.bench.alarms(), [""; 0], "{what}");
        self.bench.restart();
        self.read_from(from);
        self.scrub();
        assert_eq!(self.bench.damage(), (0, 0), "{what}");
    }
}

/// Damages a file, given the positions of its blocks. `None` deletes the file.
type Loss = fn(Vec<u8>, &[usize]) -> Option<Vec<u8>>;

const LOSSES: [(&str, Loss); 7] = [
    ("a block below the start", |mut file, at| {
        file[at[3] + 80] ^= 1;
        Some(file)
    }),
    ("a block on each side of the start", |mut file, at| {
        file[at[3] + 80] ^= 1;
        file[at[50] + 80] ^= 1;
        Some(file)
    }),
    ("both copies of the state", |mut file, _| {
        let head = SegmentHeader::check(&file).expect("a header").state;
        file[SECTOR_SIZE] ^= 1;
        file[head.copy_size() + SECTOR_SIZE] ^= 1;
        Some(file)
    }),
    ("both headers and the end", |mut file, at| {
        file[..at[0]].fill(0);
        file.truncate(at[60]);
        Some(file)
    }),
    ("all but the end", |mut file, at| {
        file[..at[40]].fill(0xA5);
        Some(file)
    }),
    ("the content", |_, _| Some(Vec::new())),
    ("the file", |_, _| None),
];

#[test]
fn the_first_segment_of_a_trimmed_log_is_rebuilt_from_the_log_start() {
    for (name, loss) in LOSSES {
        // The peer keeps `below` blocks before this log's start. With 60 it has the whole segment.
        for below in [60, 20, 1, 0] {
            for is_running in [false, true] {
                let mut fixture = Fixture::new();
                let first = fixture.first();
                fixture.trim_peer(first - below);
                let what = format!("{name} is lost, the peer keeps {below} blocks more");
                fixture.bench.restart();
                let whole = fixture.bench.segment(LOG, 2).clone();
                let old = SegmentHeader::check(&whole).expect("a header");
                match loss(whole.clone(), &positions(&whole)) {
                    Some(file) => *fixture.bench.segment(LOG, 2) = file,
                    None => fixture.bench.delete_segment(LOG, 2),
                }
                if is_running {
                    fixture.scrub();
                } else {
                    fixture.bench.restart();
                }
                fixture.read_from(fixture.start);
                fixture.scrub();
                fixture.assert_repaired(fixture.start, &what);
                let file = fixture.bench.segment(LOG, 2).clone();
                assert_eq!(file.len(), whole.len(), "{what}");
                let new = SegmentHeader::check(&file).expect("a header");
                let first_index = new.first_index.0;
                assert!(
                    (old.first_index.0..=first).contains(&first_index),
                    "{what}: {first_index}"
                );
                let known = SegmentHeader::check(&peer_head(&fixture.bench, first_index));
                let start = |it: SegmentHeader| {
                    (it.state, it.first_offset, it.previous_term, it.previous_sum)
                };
                assert_eq!(start(new), start(known.expect("a header")), "{what}");
            }
        }
    }
}

#[test]
fn a_rebuild_never_drops_untrimmed_records() {
    // The peer has trimmed beyond this node's start, or sends no segment head.
    let mut fixture = Fixture::new();
    let first = fixture.first();
    let positions = positions(fixture.bench.segment(LOG, 2));
    fixture.bench.segment(LOG, 2)[positions[3] + 80] ^= 1;
    for (kept, head) in [(first + 1, peer_head(&fixture.bench, first + 1)), (first, Vec::new())] {
        fixture.bench.peers.log_start = (kept, head);
        fixture.bench.restart();
        fixture.scrub();
        let alarm = fixture.bench.alarms().concat();
        assert!(alarm.contains("node-2 has trimmed it"), "{alarm}");
        let header = fixture.bench.segment_header(LOG, 2);
        assert!(header.first_index.0 < first);
    }
    // The rebuild succeeds once the peer offers a usable start.
    fixture.trim_peer(first);
    fixture.scrub();
    fixture.assert_repaired(fixture.start, "after the peer's start changed");
}

#[test]
fn a_request_for_trimmed_blocks_returns_the_first_segment_head() {
    let mut fixture = Fixture::new();
    let last = fixture.bench.sent_header(LOG, fixture.first());
    let own = fixture.bench.segment(LOG, 2).clone();
    let first = fixture.header.first_index.0;
    for below in [0, 1, first - 1] {
        let reply = request_blocks(&mut fixture.bench, below, last.index.0, last.sum);
        let head = own[..fixture.header.state.copy_size()].to_vec();
        assert!(reply == (BlockOutcome::Trimmed, head), "from {below}");
    }
    let (outcome, blocks) = request_blocks(&mut fixture.bench, first, last.index.0, last.sum);
    assert_eq!(outcome, BlockOutcome::Found);
    assert!(blocks.starts_with(&fixture.bench.sent(LOG, first)));
    // The segment head is not sent to a peer whose checksum does not match.
    let end = fixture.bench.last_sent(LOG);
    let (outcome, head) = request_blocks(&mut fixture.bench, 0, end, 0);
    assert!(head.is_empty() && outcome == BlockOutcome::Absent);
}

#[test]
fn adjacent_missing_segments_are_rebuilt() {
    let all: [&[u32]; 6] = [&[0, 1], &[1, 2], &[2, 3], &[0, 1, 2], &[1, 2, 3], &[0, 1, 2, 3]];
    for deleted in all {
        let mut fixture = Fixture::untrimmed();
        let what = format!("{deleted:?}");
        fixture.bench.restart();
        for number in deleted {
            fixture.bench.delete_segment(LOG, *number);
        }
        fixture.bench.restart();
        fixture.assert_repaired(0, &what);
        assert_eq!(fixture.bench.segments(LOG), [0, 1, 2, 3], "{what}");
        // Appends and trims work afterwards.
        fixture.count = fixture.bench.fill_to_segment(LOG, 4, fixture.count, RECORD_SIZE);
        fixture.read_from(0);
        let end = fixture.bench.end_offset(LOG);
        fixture.bench.send_trim(LOG, end);
        fixture.wait();
        assert_eq!(fixture.bench.segments(LOG), [0; 0], "{what}");
    }
}

#[test]
fn a_trimmed_log_recovers_from_the_loss_of_all_segments() {
    let mut fixture = Fixture::new();
    let first = fixture.first();
    fixture.bench.restart();
    fixture.bench.delete_segment(LOG, 2);
    fixture.bench.delete_segment(LOG, 3);
    // Until a peer sends a segment head, reads fail but appends succeed.
    fixture.bench.peers.log_start = (first, Vec::new());
    fixture.bench.restart();
    fixture.wait();
    assert!(fixture.bench.fetch(LOG, fixture.start).is_empty());
    assert_eq!(fixture.bench.fetch_outcome(), FetchOutcome::Damaged);
    assert!(fixture.bench.alarms().concat().contains("are lost in segment 2"));
    fixture.count = fixture.bench.fill_to_segment(LOG, 4, fixture.count, RECORD_SIZE);
    fixture.bench.restart();
    fixture.trim_peer(first - 3);
    fixture.scrub();
    fixture.assert_repaired(fixture.start, "all segments are lost");
    assert_eq!(fixture.bench.segments(LOG), [2, 3, 4]);
}

#[test]
fn a_header_copy_is_found_next_to_unreadable_sectors() {
    let mut fixture = Fixture::new();
    // With only one segment left, its head is the only record of where it starts.
    let header = fixture.bench.segment_header(LOG, 3);
    fixture.bench.send_trim(LOG, header.first_offset.0);
    fixture.wait();
    assert_eq!(fixture.bench.segments(LOG), [3]);
    let size = header.state.copy_size();
    fixture.bench.peers.block_outcome = Some(BlockOutcome::Absent);
    for bad in [vec![0], vec![0, SECTOR_SIZE], vec![0, size + SECTOR_SIZE]] {
        let sector = |at: &usize| (File::Segment(GroupId(LOG), 3), at / SECTOR_SIZE);
        fixture.bench.disk.unreadable = bad.iter().map(sector).collect();
        fixture.bench.restart();
        fixture.read_from(header.first_offset.0);
    }
}
