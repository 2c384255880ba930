//! Rebuilding a corrupt segment from its own valid blocks and blocks from a peer. The result must
//! be equivalent to the original file, and no other block may be accepted.

use bytes::Bytes;
use ringwood_core::frame::sum::Sum;
use ringwood_core::id::Offset;
use ringwood_core::log::footer::{SEGMENT_FOOTER_SIZE, SegmentFooter};
use ringwood_core::log::offline::{
    Missing, Rebuild, RebuildError, SegmentEnd, SegmentPieces, What,
};
use ringwood_core::log::segment::{SEGMENT_HEADER_SIZE, SegmentHeader, SegmentState};

use crate::log::offline::{Made, audit_sealed, reader, two_segments};

/// The segment's end, as the other files of the directory would record it.
fn end(made: &Made) -> SegmentEnd {
    let footer = SegmentFooter::check(&made.image[made.data_size as usize..]).expect("valid");
    SegmentEnd {
        last: made.after.index,
        sum: made.after.sum,
        data_size: made.data_size,
        sealed_at: Some(footer.sealed_at),
    }
}

fn header(made: &Made) -> SegmentHeader {
    SegmentHeader::check(&made.image).expect("valid")
}

fn state(made: &Made) -> &[u8] {
    &made.image[SEGMENT_HEADER_SIZE..header(made).state.copy_size()]
}

fn begin(made: &Made, image: &[u8]) -> Rebuild {
    begin_with(header(made), end(made), image)
}

fn begin_with(header: SegmentHeader, end: SegmentEnd, image: &[u8]) -> Rebuild {
    let mut rebuild = Rebuild::new(header, end);
    for piece in SegmentPieces::new(image.len() as u64, reader(image, None)) {
        if let What::Block(block) = &piece.what {
            rebuild.take(block);
        }
    }
    rebuild
}

/// The missing blocks, as a peer would send them.
fn given(made: &Made, missing: Missing) -> Bytes {
    let mut bytes = Vec::new();
    for (position, block) in &made.blocks {
        if (missing.first..=missing.last).contains(&block.index) {
            bytes.extend_from_slice(&made.image[*position as usize..][..block.size as usize]);
        }
    }
    bytes.into()
}

fn is_sound(made: &Made, image: &[u8]) -> bool {
    let findings = audit_sealed(header(made).segment, made, image, None);
    findings.faults.is_empty() && findings.block_count == made.blocks.len() as u64
}

#[test]
fn any_range_of_lost_blocks_can_be_rebuilt() {
    for made in two_segments() {
        for lost in 0..made.blocks.len() {
            for count in 1..=made.blocks.len() - lost {
                let mut image = made.image.clone();
                for (position, block) in &made.blocks[lost..lost + count] {
                    image[*position as usize..][..block.size as usize].fill(0xEE);
                }
                assert!(!is_sound(&made, &image));
                let mut rebuild = begin(&made, &image);
                let missing = rebuild.missing().expect("blocks are missing");
                assert_eq!(missing.first, made.blocks[lost].1.index);
                assert_eq!(missing.last, made.blocks[lost + count - 1].1.index);
                assert_eq!(rebuild.give(missing, &given(&made, missing)), Ok(()));
                assert_eq!(rebuild.missing(), None);
                assert_eq!(rebuild.given_count(), count as u64);
                let file = rebuild.finish(state(&made)).expect("the journal recovers");
                let head_size = header(&made).state.head_size as usize;
                assert_eq!(file[..head_size], made.image[..head_size]);
                assert_eq!(file.len(), made.image.len());
                assert!(is_sound(&made, &file));
            }
        }
    }
}

#[test]
fn a_footer_is_rebuilt_without_a_peer() {
    for made in two_segments() {
        let mut image = made.image.clone();
        image.truncate(made.data_size as usize);
        let mut rebuild = begin(&made, &image);
        assert_eq!(rebuild.missing(), None);
        let file = rebuild.finish(state(&made)).expect("the journal recovers");
        assert!(is_sound(&made, &file));
        // Only the padding between writes may differ, because a rebuild moves it to the end.
        let footer = |image: &[u8]| {
            SegmentFooter::check(&image[image.len() - SEGMENT_FOOTER_SIZE..]).expect("valid")
        };
        assert_eq!(footer(&file), footer(&made.image));
    }
}

#[test]
fn blocks_that_do_not_match_the_gap_are_rejected() {
    let [made, other] = two_segments();
    let mut image = made.image.clone();
    let (position, lost) = made.blocks[4];
    image[position as usize + 100] ^= 1;
    let mut rebuild = begin(&made, &image);
    let missing = rebuild.missing().expect("a block is missing");
    assert_eq!((missing.first, missing.last), (lost.index, lost.index));
    let between = |made: &Made, from: usize, to: usize| {
        let [first, last] = [from, to].map(|at| made.blocks[at].1.index);
        let range = Missing { first, last, ..missing };
        given(made, range)
    };
    let wrong = [
        Bytes::new(),
        // The previous block, corrupt bytes, another segment's block, and one block too many.
        between(&made, 3, 3),
        Bytes::copy_from_slice(&image[position as usize..][..lost.size as usize]),
        between(&other, 0, 0),
        between(&made, 4, 5),
    ];
    for bytes in wrong {
        assert_eq!(rebuild.give(missing, &bytes), Err(RebuildError::NotThose));
        assert_eq!(rebuild.missing(), Some(missing), "a block was accepted");
    }
    assert_eq!(rebuild.give(missing, &given(&made, missing)), Ok(()));
    assert_eq!(rebuild.missing(), None);
}

#[test]
fn a_valid_block_of_another_history_is_fetched_again() {
    let [made, _] = two_segments();
    // The next segment expects a different last block than this file holds.
    let mut end = end(&made);
    end.sum ^= 1;
    let mut rebuild = begin_with(header(&made), end, &made.image);
    let missing = rebuild.missing().expect("the foreign block counts as missing");
    assert_eq!((missing.first, missing.last), (end.last, end.last));
    assert_eq!(missing.sum, end.sum);
}

#[test]
fn blocks_that_do_not_follow_the_header_are_refused() {
    let [made, _] = two_segments();
    let mut header = header(&made);
    header.previous_sum ^= 1;
    let mut rebuild = begin_with(header, end(&made), &made.image);
    assert_eq!(rebuild.missing(), None);
    let refused = rebuild.finish(state(&made)).expect_err("the blocks contradict the header");
    assert_eq!(refused, RebuildError::Unchained);
}

/// Rebuilds a segment so that it starts at each of its blocks in turn, using a peer's segment
/// state.
#[test]
fn a_segment_can_be_rebuilt_from_any_of_its_blocks_on() {
    for made in two_segments() {
        let recorded = SegmentState::check(&header(&made), state(&made)).expect("valid");
        let last = made.blocks.len() - 1;
        for at in 0..=last {
            let first = made.blocks[at].1;
            let mut sum = Sum::new();
            let kept = made.blocks[at..].iter();
            kept.for_each(|(_, block)| sum.update(&block.sum.to_le_bytes()));
            // The first block is identified by a checksum over the block checksums, or by the log's
            // start offset.
            for blocks_sum in [Some(sum.value()), None] {
                if blocks_sum.is_none() && first.record_count == 0 && at < last {
                    continue; // An offset cannot identify a block without records.
                }
                let mut rebuild = begin(&made, &made.image);
                let start = first.first_offset;
                let state = rebuild.begin_anew(recorded.clone(), start, blocks_sum);
                let file =
                    rebuild.finish(&state.expect("a segment state")).expect("the journal recovers");
                assert_eq!(file.len(), made.image.len());
                let new_header = SegmentHeader::check(&file).expect("valid");
                assert_eq!(new_header.first_index, first.index);
                assert_eq!(new_header.previous_sum, first.previous_sum);
                let state = SegmentState::check(&new_header, &file[SEGMENT_HEADER_SIZE..]);
                assert_eq!(state.expect("valid").voters, recorded.voters);
                let findings = audit_sealed(new_header.segment, &made, &file, None);
                assert!(findings.faults.is_empty(), "{:?}", findings.faults);
                assert_eq!(findings.block_count, (last - at + 1) as u64);
            }
        }
        // Fail if no block matches the checksum, or if the log starts before the first block.
        let mut rebuild = begin(&made, &made.image);
        let unknown = rebuild.begin_anew(recorded.clone(), Offset(u64::MAX), Some(1));
        assert_eq!(unknown, Err(RebuildError::Unchained));
        let before = header(&made).first_offset.0.checked_sub(1);
        if let Some(before) = before {
            let mut rebuild = begin(&made, &made.image);
            let late = rebuild.begin_anew(recorded, Offset(before), None);
            assert_eq!(late, Err(RebuildError::Unchained));
        }
    }
}
