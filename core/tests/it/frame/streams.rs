//! Frame reassembly from streams that are split, misaligned, slow, large or random.

use bytes::Bytes;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use ringwood_core::frame::Kind;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::Append;
use ringwood_core::frame::header::HEADER_SIZE;
use ringwood_core::frame::peer::{AppendEntries, AppendEntriesAck, TimeoutNow};
use ringwood_core::frame::refusal::Refusal;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::limits::{FRAME_ALIGN, FRAME_PAYLOAD_SIZE_MAX};

use super::samples::{filled, frame, hello, samples, tag};

/// A decoded frame: its kind, its body's debug output and its payload.
type Seen = (Kind, String, Vec<u8>);

fn assembler() -> Assembler<Bytes> {
    Assembler::new(TagPolicy::Exact(tag()))
}

/// Appends all complete frames to `seen`, and returns the number of released buffers.
fn drain(assembler: &mut Assembler<Bytes>, seen: &mut Vec<Seen>) -> Result<usize, Refusal> {
    while let Some(frame) = assembler.next_frame()? {
        let message = format!("{:?}", frame.message()?);
        let payload: Vec<u8> = frame.payload().chunks().flatten().copied().collect();
        assert_eq!(payload, *frame.payload().contiguous());
        assert_eq!(crc32c(&payload), frame.payload().sum());
        seen.push((frame.kind(), message, payload));
    }
    Ok(assembler.take_released().count())
}

/// The frames of a stream that arrives in these chunks.
fn seen_in(chunks: impl IntoIterator<Item = Bytes>) -> Result<Vec<Seen>, Refusal> {
    let (mut assembler, mut seen) = (assembler(), Vec::new());
    let (mut pushed, mut released) = (0, 0);
    for chunk in chunks {
        assembler.push(chunk);
        pushed += 1;
        released += drain(&mut assembler, &mut seen)?;
    }
    assembler.finish()?;
    assert_eq!(pushed, released, "a buffer was not released");
    Ok(seen)
}

/// Copies `bytes` into a new buffer, `shift` bytes past a frame alignment boundary.
fn shifted(bytes: &[u8], shift: usize) -> Bytes {
    let mut buffer = vec![0; bytes.len() + 2 * FRAME_ALIGN];
    let at = buffer.as_ptr().align_offset(FRAME_ALIGN) + shift;
    buffer[at..at + bytes.len()].copy_from_slice(bytes);
    Bytes::from(buffer).slice(at..at + bytes.len())
}

/// Four small frames. The second and fourth have payloads that need padding.
fn small_stream() -> Bytes {
    let append = Append { request: 1, record_count: 1, ..Append::default() };
    let frames = [
        frame(&hello(), &[]),
        frame(&append, b"\x03\0\0\0abc"),
        frame(&TimeoutNow { term: 3, group: 4 }, &[]),
        frame(&AppendEntries { count: 1, ..AppendEntries::default() }, &filled(17)),
    ];
    frames.into_iter().flat_map(|sample| sample.bytes).collect::<Vec<u8>>().into()
}

#[test]
fn a_stream_cut_once_or_twice_anywhere_yields_the_same_frames() {
    let stream = small_stream();
    let whole = seen_in([stream.clone()]).unwrap();
    assert_eq!(whole.len(), 4);
    for first in 0..=stream.len() {
        for second in first..=stream.len() {
            let parts =
                [stream.slice(..first), stream.slice(first..second), stream.slice(second..)];
            assert_eq!(seen_in(parts).unwrap(), whole, "cut at {first} and {second}");
        }
    }
}

#[test]
fn a_stream_that_ends_within_a_payload_yields_the_partial_frame() {
    let stream = small_stream();
    let whole = seen_in([stream.clone()]).unwrap();
    let mut cut_count = 0;
    for end in 0..=stream.len() {
        let (mut assembler, mut seen) = (assembler(), Vec::new());
        assembler.push(stream.slice(..end / 2));
        drain(&mut assembler, &mut seen).unwrap();
        assembler.push(stream.slice(end / 2..end));
        drain(&mut assembler, &mut seen).unwrap();
        let Some(frame) = assembler.cut() else {
            continue;
        };
        cut_count += 1;
        let (kind, body, payload) = &whole[seen.len()];
        assert_eq!((frame.kind(), &format!("{:?}", frame.message().unwrap())), (*kind, body));
        let came = frame.payload().contiguous();
        assert!(!came.is_empty() && payload.starts_with(&came));
    }
    // A cut after any byte of a padded payload yields a partial frame, except after the last byte.
    assert_eq!(cut_count, 16 - 1 + 32 - 1);
}

#[test]
fn a_partial_frame_with_a_corrupt_body_is_not_returned() {
    let body = AppendEntries::default();
    let mut bytes = frame(&body, &filled(48)).bytes;
    bytes[HEADER_SIZE] ^= 1;
    let mut assembler = assembler();
    assembler.push(Bytes::from(bytes).slice(..HEADER_SIZE + 64));
    assert!(assembler.next_frame().unwrap().is_none());
    assert!(assembler.cut().is_none());
}

#[test]
fn a_stream_reads_the_same_at_every_alignment_and_chunk_size() {
    let stream = samples().into_iter().flat_map(|sample| sample.bytes).collect::<Vec<u8>>();
    let whole = seen_in([shifted(&stream, 0)]).unwrap();
    assert_eq!(whole.len(), Kind::ALL.len());
    for shift in 0..FRAME_ALIGN {
        for grain in [1, 2, 3, 7, 15, 16, 17, 31, 32, 33, 64, 100, 500, stream.len()] {
            let chunks = stream.chunks(grain).map(|chunk| shifted(chunk, shift));
            assert_eq!(seen_in(chunks).unwrap(), whole, "{grain} bytes each, {shift} off");
        }
    }
}

#[test]
fn a_body_is_read_in_place_if_aligned_and_copied_otherwise() {
    let sample = frame(&TimeoutNow { term: 3, group: 4 }, &[]);
    for shift in 0..FRAME_ALIGN {
        let chunk = shifted(&sample.bytes, shift);
        let mut assembler = assembler();
        assembler.push(chunk.clone());
        let frame = assembler.next_frame().unwrap().unwrap();
        let Ok(ringwood_core::frame::message::Message::TimeoutNow(body)) = frame.message() else {
            panic!("not the frame that was sent");
        };
        let address = std::ptr::from_ref(body).addr();
        assert!(address.is_multiple_of(8));
        assert_eq!(
            chunk.as_ptr_range().contains(&std::ptr::without_provenance(address)),
            shift == 0
        );
    }
}

#[test]
fn a_payload_stays_in_the_chunks_it_arrived_in() {
    let sample = frame(&AppendEntries::default(), &filled(FRAME_PAYLOAD_SIZE_MAX));
    let mut assembler = assembler();
    let stream = Bytes::from(sample.bytes);
    let parts: Vec<Bytes> = (0..stream.len())
        .step_by(128 << 10)
        .map(|at| stream.slice(at..stream.len().min(at + (128 << 10))))
        .collect();
    for part in &parts {
        assert!(assembler.next_frame().unwrap().is_none());
        assembler.push(part.clone());
    }
    assert_eq!(assembler.take_released().count(), 0);
    let frame = assembler.next_frame().unwrap().unwrap();
    assert_eq!(frame.payload().chunks().count(), parts.len());
    for (chunk, part) in frame.payload().chunks().zip(&parts) {
        assert!(part.as_ptr_range().contains(&chunk.as_ptr()), "a payload was copied");
    }
    assert!(assembler.next_frame().unwrap().is_none());
    assert_eq!(assembler.take_released().count(), parts.len());
}

#[test]
fn a_large_frame_in_small_chunks_holds_few_buffers() {
    let sample = frame(&AppendEntries::default(), &filled(300_000));
    let stream = Bytes::from([sample.bytes.clone(), sample.bytes].concat());
    let (mut assembler, mut seen) = (assembler(), Vec::new());
    let (mut pushed, mut released) = (0, 0);
    for at in (0..stream.len()).step_by(1000) {
        assembler.push(stream.slice(at..stream.len().min(at + 1000)));
        pushed += 1;
        released += drain(&mut assembler, &mut seen).unwrap();
        assert!(pushed - released <= 32, "{} buffers are held", pushed - released);
    }
    assert_eq!(pushed, released);
    assert!(seen.iter().map(|(_, _, payload)| payload).eq([&filled(300_000); 2]));
}

#[test]
fn a_held_back_frame_is_returned_again() {
    let stream = small_stream();
    let (mut assembler, mut seen) = (assembler(), Vec::new());
    assembler.push(stream.slice(..200));
    for _ in 0..3 {
        assert_eq!(assembler.next_frame().unwrap().unwrap().kind(), Kind::Hello);
        assembler.hold_back();
    }
    assembler.push(stream.slice(200..));
    assembler.hold_back();
    drain(&mut assembler, &mut seen).unwrap();
    assert_eq!(seen, seen_in([stream]).unwrap());
    assembler.hold_back();
    assert!(assembler.next_frame().unwrap().is_none(), "a consumed frame was returned again");
}

#[test]
fn a_chunk_is_released_only_after_its_last_frame() {
    let one = frame(&AppendEntriesAck::default(), &[]).bytes;
    let mut assembler = assembler();
    assembler.push(Bytes::from([&one[..], &one[..], &one[..10]].concat()));
    assembler.push(Bytes::from(one[10..].to_vec()));
    for frames_before in [0, 0, 1] {
        assert!(assembler.next_frame().unwrap().is_some());
        let released = assembler.take_released().count();
        assert_eq!(released, 0, "after {frames_before}");
    }
    assert!(assembler.next_frame().unwrap().is_none());
    assert_eq!(assembler.take_released().count(), 2);
}

#[test]
fn a_stream_that_ends_within_a_frame_is_truncated() {
    let stream = small_stream();
    let mut ends = vec![0];
    for sample in seen_in([stream.clone()]).unwrap() {
        let body_size = match sample.0 {
            Kind::Hello => 96,
            Kind::TimeoutNow => 16,
            _ => 48,
        };
        let payload_size = sample.2.len().next_multiple_of(FRAME_ALIGN);
        ends.push(ends.last().unwrap() + HEADER_SIZE + body_size + payload_size);
    }
    assert_eq!(ends.last(), Some(&stream.len()));
    for cut in 0..=stream.len() {
        let begin = *ends.iter().rfind(|end| **end <= cut).unwrap();
        let result = seen_in([stream.slice(..cut)]);
        if begin == cut {
            assert!(result.is_ok());
            continue;
        }
        let held = cut - begin;
        let size = ends.iter().find(|end| **end > cut).unwrap() - begin;
        let needed = if held < HEADER_SIZE { HEADER_SIZE } else { size };
        assert_eq!(result, Err(Refusal::Truncated { held, needed }), "cut at {cut}");
    }
}

/// Seeded random input.
struct Noise(SplitMix64);

impl Noise {
    fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    fn bytes(&mut self, size: usize) -> Vec<u8> {
        (0..size).map(|_| (self.next() >> 24) as u8).collect()
    }
}

#[test]
fn random_bytes_are_refused_without_a_panic() {
    for seed in 1..=200 {
        let noise = Bytes::from(Noise::new(seed).bytes(64 << 10));
        let grain = 1 + Noise::new(seed).next() as usize % 5000;
        let parts =
            (0..noise.len()).step_by(grain).map(|at| noise.slice(at..noise.len().min(at + grain)));
        let refusal = seen_in(parts).unwrap_err();
        assert!(matches!(refusal, Refusal::NotAFrame { .. }), "seed {seed}: {refusal}");
    }
}

#[test]
fn a_changed_byte_changes_the_payload_or_is_refused() {
    let samples = samples();
    let mut noise = Noise::new(7);
    for sample in &samples {
        let whole = seen_in([Bytes::from(sample.bytes.clone())]).unwrap();
        for at in 0..sample.bytes.len() {
            let mut bytes = sample.bytes.clone();
            bytes[at] ^= (noise.next() as u8).max(1);
            if let Ok(seen) = seen_in([Bytes::from(bytes)]) {
                assert_ne!(seen[0].2, whole[0].2, "{}, byte {at}", sample.kind);
                assert_eq!(seen[0].1, whole[0].1);
            }
        }
    }
}

#[test]
fn a_random_body_with_valid_checksums_never_panics() {
    let (mut accepted, mut malformed) = (0, 0);
    for sample in samples() {
        let body_at = HEADER_SIZE;
        let body_size = u32::from_le_bytes(sample.bytes[12..16].try_into().unwrap()) as usize;
        for seed in 1..=300 {
            let mut noise = Noise::new(seed);
            let mut bytes = sample.bytes.clone();
            if seed % 2 == 0 {
                // Change only a few bytes, so that lengths and relative pointers stay nearly valid.
                for _ in 0..=seed % 3 {
                    let at = body_at + noise.next() as usize % body_size;
                    bytes[at] = noise.next() as u8;
                }
            } else {
                bytes[body_at..body_at + body_size].copy_from_slice(&noise.bytes(body_size));
            }
            stamp(&mut bytes, body_size);
            match seen_in([Bytes::from(bytes)]) {
                Ok(_) => accepted += 1,
                Err(Refusal::Malformed { .. }) => malformed += 1,
                Err(refusal) => panic!("{refusal}"),
            }
        }
    }
    assert!(accepted > 500 && malformed > 500, "{accepted} accepted, {malformed} malformed");
}

/// Recomputes the body and header checksums of a modified frame.
pub(crate) fn stamp(bytes: &mut [u8], body_size: usize) {
    let sum = crc32c(&bytes[HEADER_SIZE..HEADER_SIZE + body_size]);
    bytes[24..28].copy_from_slice(&sum.to_le_bytes());
    let sum = crc32c(&bytes[8..HEADER_SIZE]);
    bytes[4..8].copy_from_slice(&sum.to_le_bytes());
}
