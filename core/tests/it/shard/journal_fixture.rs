//! A fixture for tests of journal corruption: a leader whose whole log is in its journal.

use crate::support::Bench;
use crate::support::wire::record;

pub(super) const LOG: u32 = 1;
/// Number of records in the log.
pub(super) const COUNT: u64 = 6;

/// The byte that fills the record at offset `at`, by which `corrupt` finds it.
pub(super) fn fill(at: u64) -> u8 {
    0xA0 + at as u8
}

pub(super) fn record_at(at: u64) -> Vec<u8> {
    record(5_000, fill(at))
}

/// Each record is in a journal write of its own.
pub(super) fn leader() -> Bench {
    let mut bench = Bench::new();
    for at in 0..COUNT {
        assert!(bench.commits(LOG, at, &record_at(at)));
    }
    assert!(!bench.has_segment(LOG, 0), "the log has left the journal");
    bench
}

/// Reads until the log's end or a refusal, and returns the offset reached.
pub(super) fn read_on(bench: &mut Bench, from: u64) -> u64 {
    bench.read(LOG, from..COUNT, record_at)
}

/// Flips a bit in each of the journal's copies of the record at `offset`, and returns their number.
pub(super) fn corrupt(bench: &mut Bench, offset: u64) -> usize {
    let (fill, mut count) = (fill(offset), 0);
    for file in bench.disk.journal_mut() {
        let mut at = 0;
        while let Some(next) = file[at..].windows(32).position(|piece| piece == [fill; 32]) {
            file[at + next] ^= 1;
            count += 1;
            let rest = file[at + next + 1..].iter();
            at += next + 1 + rest.take_while(|byte| **byte == fill).count();
        }
    }
    count
}
