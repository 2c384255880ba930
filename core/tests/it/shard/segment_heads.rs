//! Segments whose head is corrupt or missing at startup. The node infers their range from the other
//! files, and rebuilds them while it runs.

use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::segment::SegmentHeader;

use super::rebuild::{LOG, cold, read_all};
use crate::support::Bench;
use crate::support::block::positions;

/// Damages a file while its node is stopped. `None` deletes the file.
type Loss = fn(Vec<u8>) -> Option<Vec<u8>>;

/// The flag is set if both copies of the producer state in the head are lost.
const LOSSES: [(&str, bool, Loss); 8] = [
    ("a bit of the header", false, |mut file| {
        file[40] ^= 1;
        Some(file)
    }),
    ("the first copy of the head", false, |mut file| {
        let head = SegmentHeader::check(&file).expect("a header").state;
        file[..head.copy_size()].fill(0xA5);
        Some(file)
    }),
    ("both headers", true, |mut file| {
        let head = SegmentHeader::check(&file).expect("a header").state;
        file[9] ^= 1;
        file[head.copy_size() + 9] ^= 1;
        Some(file)
    }),
    ("the head and the first blocks", true, |mut file| {
        let end = positions(&file)[3] + 100;
        file[..end].fill(0);
        Some(file)
    }),
    ("all but a piece in the middle", true, |mut file| {
        let positions = positions(&file);
        file[..positions[4]].fill(0);
        file[positions[6]..].fill(0);
        Some(file)
    }),
    ("the content", true, |_| Some(Vec::new())),
    ("the content, to zeros", true, |file| Some(vec![0; file.len()])),
    ("the file", true, |_| None),
];

fn corrupt(bench: &mut Bench, number: u32, loss: Loss) {
    let file = bench.segment(LOG, number).clone();
    match loss(file) {
        Some(file) => *bench.segment(LOG, number) = file,
        None => bench.delete_segment(LOG, number),
    }
}

#[test]
fn a_segment_with_a_damaged_head_is_rebuilt() {
    for (name, is_state_lost, loss) in LOSSES {
        for number in [0, 1] {
            let (mut bench, count) = cold();
            let whole = bench.segment(LOG, number).clone();
            let old = SegmentHeader::check(&whole).expect("a header");
            corrupt(&mut bench, number, loss);
            bench.restart();
            read_all(&mut bench, count);
            bench.turns(2_000);
            let what = format!("segment {number} has lost {name}");
            assert_eq!(bench.damage(), (1, 1), "{what}");
            assert_eq!(bench.alarms(), [""; 0], "{what}");
            let file = bench.segment(LOG, number).clone();
            assert_eq!(file.len(), whole.len(), "{what}");
            assert_eq!(positions(&file).len(), positions(&whole).len(), "{what}");
            let new = SegmentHeader::check(&file).expect("a header");
            let copy_size = new.state.copy_size();
            assert!(file[..copy_size] == file[copy_size..2 * copy_size], "{what}");
            // The producer state of segment 0 is always empty. That of a later one cannot be
            // rebuilt.
            let is_known = number == 0 || !is_state_lost;
            assert_eq!(new.state.is_known(), is_known, "{what}");
            if is_known {
                assert_eq!(new.state, old.state, "{what}");
            }
            assert_eq!(
                (new.first_index, new.first_offset, new.previous_term),
                (old.first_index, old.first_offset, old.previous_term)
            );
            assert_eq!(
                (new.previous_sum, new.previous_size),
                (old.previous_sum, old.previous_size)
            );
            // Neither a restart nor a scrub finds more damage.
            bench.restart();
            bench.scrub();
            read_all(&mut bench, count);
            assert_eq!(bench.damage(), (0, 0), "{what}");
        }
    }
}

/// A misdirected write has valid checksums, but must still be detected.
#[test]
fn a_head_from_another_segment_is_detected_and_repaired() {
    for (number, other) in [(0, 1), (1, 0)] {
        for is_whole_head in [false, true] {
            let (mut bench, count) = cold();
            let (whole, foreign) =
                (bench.segment(LOG, number).clone(), bench.segment(LOG, other).clone());
            let head = SegmentHeader::check(&foreign).expect("a header").state;
            let size = match is_whole_head {
                true => head.head_size as usize,
                false => SECTOR_SIZE,
            };
            bench.segment(LOG, number)[..size].copy_from_slice(&foreign[..size]);
            bench.restart();
            read_all(&mut bench, count);
            bench.turns(2_000);
            let text = format!("log log-1: segment {number} has the header of segment {other}");
            assert_eq!(bench.notices.iter().filter(|notice| **notice == text).count(), 1);
            assert_eq!((bench.damage(), bench.alarms()), ((1, 1), vec![]));
            let file = bench.segment(LOG, number).clone();
            let new = SegmentHeader::check(&file).expect("a header");
            let old = SegmentHeader::check(&whole).expect("a header");
            assert_eq!((new.segment, new.first_index), (number, old.first_index));
            bench.restart();
            read_all(&mut bench, count);
            assert_eq!(bench.damage(), (0, 0));
        }
    }
}

#[test]
fn a_scrub_repairs_either_copy_of_a_head() {
    let (mut bench, count) = cold();
    let whole = bench.segment(LOG, 1).clone();
    let head = SegmentHeader::check(&whole).expect("a header").state;
    for at in [head.copy_size() + 3, head.copy_size() + SECTOR_SIZE + 60, SECTOR_SIZE + 60] {
        bench.segment(LOG, 1)[at] ^= 0x20;
        let (before, _) = bench.damage();
        bench.scrub();
        bench.turns(1_000);
        assert_eq!(bench.damage(), (before + 1, before + 1), "byte {at}");
        let size = head.head_size as usize;
        assert!(bench.segment(LOG, 1)[..size] == whole[..size], "byte {at}");
    }
    read_all(&mut bench, count);
}
