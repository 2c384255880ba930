//! Footers of sealed segments. They describe the blocks correctly and speed up seeks, but no data
//! depends on them.

use ringwood_core::frame::code::FetchOutcome;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::{Index, Term};
use ringwood_core::limits::{SECTOR_SIZE, SEGMENT_POINT_DISTANCE};
use ringwood_core::log::block::BlockHeader;
use ringwood_core::log::footer::{SEGMENT_FOOTER_SIZE, SegmentFooter};
use ringwood_core::log::ring::Ring;
use ringwood_core::log::segment::{SegmentHeader, SegmentState};
use ringwood_core::shard::{Effect, Shape, Shortage};

use crate::support::Bench;
use crate::support::block::{header_of, positions};
use crate::support::wire::record;

const LOG: u32 = 1;
const RECORD_SIZE: usize = 40_000;

/// A sealed segment, parsed by scanning it from the start. Each block comes with its position.
struct Walked {
    header: SegmentHeader,
    state: SegmentState,
    blocks: Vec<(u64, BlockHeader)>,
    footer: SegmentFooter,
}

fn walk(file: &[u8]) -> Walked {
    let header = SegmentHeader::check(file).expect("a header");
    let head_size = header.state.head_size as usize;
    let (first, second) = file[..head_size].split_at(head_size / 2);
    assert!(first == second, "the two copies of the head differ");
    let state = SegmentState::check(&header, &first[SECTOR_SIZE..]).expect("a state");
    let end = file.len() - SEGMENT_FOOTER_SIZE;
    let footer = SegmentFooter::check(&file[end..]).expect("a footer");
    let block = |at: usize| (at as u64, header_of(&file[at..]));
    let found = positions(&file[..end]).into_iter().map(block).collect();
    Walked { header, state, blocks: found, footer }
}

/// Reads to the log's end, and returns the offset reached.
fn read_all(bench: &mut Bench) -> u64 {
    bench.read(LOG, 0..u64::MAX, |at| record(RECORD_SIZE, at as u8))
}

#[test]
fn a_footer_matches_the_blocks_of_its_segment() {
    let mut bench = Bench::new();
    // Restart within segment 1, so that its footer's checksum must continue from the checkpoint.
    let count = bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE);
    bench.restart();
    bench.fill_to_segment(LOG, 2, count, RECORD_SIZE);
    let mut before: Option<Walked> = None;
    for number in 0..2 {
        let walked = walk(bench.segment(LOG, number));
        let (footer, header) = (&walked.footer, walked.header);
        let (first, last) = (walked.blocks[0].1, walked.blocks.last().expect("blocks").1);
        assert_eq!(footer.header, Some(header));
        assert_eq!((header.segment, footer.segment), (number, number));
        assert_eq!(footer.first_index, first.index);
        assert_eq!(footer.first_offset, first.first_offset);
        assert_eq!(footer.last_index, last.index);
        assert_eq!((footer.last_term, footer.last_sum), (last.term, last.sum));
        assert_eq!(footer.next_offset, last.next_offset());
        let sums: Vec<u8> =
            walked.blocks.iter().flat_map(|(_, block)| block.sum.to_le_bytes()).collect();
        assert_eq!(footer.blocks_sum, crc32c(&sums));
        assert!(footer.points.len() as u64 > footer.data_size / SEGMENT_POINT_DISTANCE / 3);
        for point in &footer.points {
            let at = walked.blocks.iter().position(|(at, _)| *at == point.position);
            let at = at.expect("a block starts there");
            assert_eq!(point.index, walked.blocks[at].1.index);
            assert_eq!(point.first_offset, walked.blocks[at].1.first_offset);
            assert_eq!(point.previous_term, walked.blocks[at - 1].1.term);
        }
        // The head describes the log up to the previous segment's last block.
        assert_eq!(walked.state.voters.len(), 3);
        match &before {
            None => assert_eq!((header.first_index, header.previous_term), (Index(1), Term(0))),
            Some(before) => {
                let last = before.blocks.last().expect("blocks").1;
                assert_eq!(header.first_index, last.index.next());
                assert_eq!((header.previous_term, header.previous_sum), (last.term, last.sum));
                assert_eq!(header.previous_size, before.footer.data_size);
            }
        }
        assert_eq!(walked.state.producers.is_empty(), number == 0);
        before = Some(walked);
    }
}

#[test]
fn a_reader_seeks_with_the_footer_and_then_reads_sequentially() {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE);
    bench.restart();
    bench.disk.segment_read_size = 0;
    // Without the footer, reaching this offset would take 30 reads.
    let from = count * 7 / 8;
    assert!(!bench.fetch(LOG, from).is_empty());
    assert!(
        bench.disk.segment_read_size < 2 * SEGMENT_POINT_DISTANCE,
        "{} bytes were read",
        bench.disk.segment_read_size
    );
    // A full scan reads each byte about once.
    bench.disk.segment_read_size = 0;
    assert!(read_all(&mut bench) >= count);
    let size = bench.segment(LOG, 0).len() as u64;
    assert!(
        bench.disk.segment_read_size < size * 2,
        "{} bytes were read of {size}",
        bench.disk.segment_read_size
    );
}

#[test]
fn a_segment_is_readable_without_a_valid_footer() {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE);
    bench.restart();
    let file = bench.segment(LOG, 0);
    let end = file.len() - SEGMENT_FOOTER_SIZE;
    file[end + 90] ^= 4;
    assert_eq!(bench.fetch(LOG, 90)[..40], record(RECORD_SIZE, 90)[..40]);
    assert!(read_all(&mut bench) >= count);
    // The same holds for a missing footer.
    bench.restart();
    bench.segment(LOG, 0).truncate(end);
    assert_eq!(bench.fetch(LOG, 90)[..40], record(RECORD_SIZE, 90)[..40]);
    assert!(read_all(&mut bench) >= count);
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Ok);
}

#[test]
fn a_crash_after_writing_a_footer_loses_nothing() {
    let mut bench = Bench::new();
    let mut count = bench.fill_to_segment(LOG, 0, 0, RECORD_SIZE);
    bench.delay(|it| matches!(it, Effect::SegmentWrite { buffer, .. } if SegmentFooter::check(buffer).is_ok()));
    while bench.pending.is_empty() {
        bench.append(LOG, count, &record(RECORD_SIZE, count as u8));
        bench.turns(4);
        count += 1;
    }
    // The footer reaches the disk, but the node never sees the write complete.
    let footer = bench.pending.pop_front().expect("a pending write");
    bench.disk.perform(footer);
    assert!(!bench.has_segment(LOG, 1));
    bench.restart();
    bench.fill_to_segment(LOG, 2, count, RECORD_SIZE);
    assert!(read_all(&mut bench) >= count);
    bench.restart();
    assert!(read_all(&mut bench) >= count);
    for number in 0..2 {
        assert!(!walk(bench.segment(LOG, number)).blocks.is_empty());
    }
}

#[test]
fn a_refused_footer_leaves_the_journal_its_buffers() {
    let shape = Shape {
        ring: Ring { file_count: 12, ..Shape::SMALL.ring },
        segment_write_size: 64 << 10,
        ..Shape::SMALL
    };
    let mut bench = Bench::with_logs(2, shape);
    let end = bench.fill_to_segment(LOG, 0, 0, RECORD_SIZE);
    // The next batch of the first log needs a new segment, and has blocks in every buffer.
    for round in 0..9 {
        bench.fill(LOG, end + round..end + round + 1, 4_000);
        bench.fill(2, 3 * round..3 * round + 3, RECORD_SIZE);
    }
    bench.disk.shortage = Some(Shortage::Space);
    bench.fill(LOG, end + 9..end + 10, RECORD_SIZE);
    bench.turns(20);
    bench.fill(2, 27..37, RECORD_SIZE);

    let count = bench.segments(LOG).len();
    bench.disk.shortage = None;
    bench.turns(1_000);
    assert!(bench.segments(LOG).len() > count);
    assert_eq!(bench.end_offset(LOG), end + 10);
    assert_eq!(bench.fetch(LOG, end + 9), record(RECORD_SIZE, end as u8 + 9));
}
