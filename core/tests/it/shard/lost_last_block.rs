//! A lost block at the end of a segment. Readers get an error and do not skip to the next segment.

use ringwood_core::frame::code::FetchOutcome;

use crate::support::Bench;
use crate::support::block::positions;
use crate::support::wire::record;

const LOG: u32 = 1;
const RECORD_SIZE: usize = 40_000;

#[test]
fn zeros_for_the_last_block_of_a_segment_are_damage() {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    bench.restart();
    // Read-ahead would find the damage early enough for its repair.
    bench.set_read_cache_size(0);
    let file = bench.segment(LOG, 0);
    let last = *positions(file).last().expect("the segment has blocks");
    file[last..].fill(0);
    let from = bench.read(LOG, 0..u64::MAX, |at| record(RECORD_SIZE, at as u8));
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Damaged);
    assert!(from > 0 && from < count, "{from} of {count} were read");
}
