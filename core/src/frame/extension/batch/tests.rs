use super::*;
use crate::frame::Lane;
use crate::frame::assembler::{Assembler, TagPolicy};
use crate::frame::client::{Append, AppendReply, StatusRequest};
use crate::frame::extension::Received;
use crate::frame::extension::append::Conditions;
use crate::frame::header::ClusterTag;
use crate::frame::message::Body;
use crate::frame::peer::{AppendEntries, AppendEntriesAck};
use crate::frame::writer::{FrameWriter, PayloadClaim, padding};
use crate::id::ClusterId;
use crate::log::test_rng::Rng;

type Encoded = (Bytes, Vec<Bytes>);

/// What a receiver sees of a frame: its kind, body, payload checksum and payload.
type Seen = (Kind, Vec<u8>, u32, Vec<u8>);

fn tag() -> ClusterTag {
    ClusterTag::of(ClusterId(7))
}

fn encode<B: Body>(body: &B, size: usize) -> Encoded {
    let payload: Bytes = (0..size).map(|at| (at + size) as u8).collect();
    let claim = PayloadClaim {
        size: size as u32,
        sum: crc32c(&payload) * u32::from(B::KIND.has_payload_sum()),
    };
    let mut head = BytesMut::new();
    FrameWriter::new(tag()).write_with_payload(body, claim, &mut head);
    (head.freeze(), vec![payload, padding(size).into()])
}

fn append(request: u64, size: usize) -> Encoded {
    let body = Append { request, ..Append::default() };
    encode(&body, size)
}

fn random_frame(rng: &mut Rng) -> Encoded {
    let size = [300, 300, 5_000, 400_000][rng.below(13) as usize / 4];
    let size = rng.below(size) as usize;
    match rng.below(11) {
        0 => encode(&StatusRequest::default(), 0),
        1 | 2 => encode(&AppendReply::default(), 0),
        3 | 4 => encode(&AppendEntriesAck::default(), 0),
        5 | 6 => encode(&AppendEntries::default(), size),
        7 => {
            let (head, payload) = append(7, size);
            let mut head = BytesMut::from(head);
            let token = 1 + rng.below(9);
            Conditions { token, ..Conditions::NONE }.extend(&mut head);
            (head.freeze(), payload)
        }
        _ => append(rng.below(1_000), size),
    }
}

fn pack(frames: &[Encoded]) -> Vec<Bytes> {
    let (mut packer, mut out) = (Packer::default(), Vec::new());
    for (head, payload) in frames.iter().cloned() {
        packer.push(head, payload, &mut out);
    }
    packer.finish(&mut out);
    out
}

fn plain(frames: &[Encoded]) -> Vec<u8> {
    let bytes = |(head, payload): &Encoded| [&head[..], &payload.concat()].concat();
    frames.iter().flat_map(bytes).collect()
}

fn receive(stream: &[u8], chunk_size: usize, gate: Gate) -> Result<Vec<Seen>, Refusal> {
    let (mut assembler, mut seen) = (Assembler::new(TagPolicy::Exact(tag())), Vec::new());
    assembler.set_gate(gate);
    for chunk in stream.chunks(chunk_size) {
        assembler.push(chunk);
        while let Some(Received::Frame(frame)) = assembler.next()? {
            frame.message()?;
            let (body, payload) = (frame.body.to_vec(), frame.payload().contiguous().to_vec());
            seen.push((frame.kind(), body, frame.header.payload_sum, payload));
        }
        assembler.detach();
        assembler.take_released().for_each(drop);
    }
    assembler.finish().map(|()| seen)
}

#[test]
fn batches_deliver_the_same_frames_in_the_same_order() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let frames: Vec<_> = (0..rng.below(40)).map(|_| random_frame(&mut rng)).collect();
        let expected = receive(&plain(&frames), 1 << 20, Gate::Any).unwrap();
        let chunk_size = 17 + rng.below(3_000) as usize;
        let found = receive(&pack(&frames).concat(), chunk_size, Gate::Any).unwrap();
        assert!(found == expected && found.len() == frames.len(), "{seed}");
    }
}

#[test]
fn small_messages_become_one_buffer_and_large_payloads_are_not_copied() {
    let small: Vec<_> = (0..1_024).map(|request| append(request, 260)).collect();
    assert_eq!(pack(&small).len(), 1);
    let more = [&small[..], &small].concat();
    let packed = pack(&more);
    assert_eq!(packed.len(), 2);
    assert_eq!(receive(&packed.concat(), 4_096, Gate::Any).unwrap().len(), 2_048);
    let large = [append(1, 9_600), append(2, 9_600)];
    let packed = pack(&large);
    for (slice, (_, payload)) in packed[1..].iter().zip(&large) {
        assert_eq!(slice.as_ptr(), payload[0].as_ptr());
    }
    assert_eq!(pack(&small[..1]).concat(), plain(&small[..1]));
}

#[test]
fn the_layout_is_the_published_one() {
    let frames = [append(1, 5), encode(&AppendReply::default(), 0)];
    let bytes = pack(&frames).concat();
    let fields = |fields: [u32; 4]| fields.map(u32::to_le_bytes).concat();
    let body = [
        &fields([32 | 48 << 16, 5, crc32c(&frames[0].1[0]), 0])[..],
        &frames[0].0[32..],
        &fields([33 | 40 << 16, 0, 0, 0]),
        &frames[1].0[32..],
    ];
    assert_eq!(bytes[8..24], fields([1 | 82 << 8, 128, 16, 0]));
    assert_eq!(bytes[32..], [body.concat(), frames[0].1.concat()].concat());
}

#[test]
fn no_flipped_bit_and_no_truncation_passes() {
    let bytes = pack(&[append(1, 5), append(2, 0), append(3, 1)]).concat();
    let payload_at = bytes.len() - 32;
    for bit in 0..8 * payload_at {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(receive(&flipped, 7, Gate::Any).is_err(), "bit {bit}");
    }
    for size in 1..bytes.len() {
        assert!(receive(&bytes[..size], 7, Gate::Any).is_err(), "{size}");
    }
}

#[test]
fn a_mutated_body_with_a_valid_checksum_is_refused_or_yields_valid_frames() {
    let bytes = pack(&[append(1, 40), encode(&AppendEntries::default(), 64)]).concat();
    let mut refused_count = 0;
    for seed in 0..3_000 {
        let (mut rng, mut bytes) = (Rng::new(seed), bytes.clone());
        bytes[32 + rng.below(128) as usize] = rng.below(100) as u8;
        let mut header = FrameHeader::read_as(REPORTED_KIND, bytes.first_chunk().unwrap());
        header.body_sum = crc32c(&bytes[32..160]);
        bytes[..32].copy_from_slice(&header.write_as(KIND));
        match receive(&bytes, 64, Gate::Any) {
            Ok(seen) => assert_eq!(seen.len(), 2),
            Err(_) => refused_count += 1,
        }
    }
    assert!(refused_count > 300, "{refused_count}");
}

#[test]
fn a_batch_passes_only_the_gates_that_all_its_messages_pass() {
    let appends = pack(&[append(1, 5), append(2, 5)]).concat();
    let mixed = pack(&[append(1, 5), encode(&AppendEntries::default(), 0)]).concat();
    assert!(receive(&appends, 64, Gate::Lane(Lane::Client)).is_ok());
    for gate in [Gate::Hello, Gate::Lane(Lane::Data)] {
        assert!(receive(&appends, 64, gate).is_err());
    }
    assert!(matches!(
        receive(&mixed, 64, Gate::Lane(Lane::Client)),
        Err(Refusal::Misplaced { .. })
    ));
}

#[test]
fn a_stream_that_ends_in_a_payload_yields_its_beginning() {
    let frames = [1_600, 3_200].map(|size| encode(&AppendEntries::default(), size));
    let bytes = pack(&frames).concat();
    let mut assembler = Assembler::new(TagPolicy::Exact(tag()));
    assembler.push(&bytes[..bytes.len() - 200]);
    assert!(assembler.next().unwrap().is_some());
    assert!(assembler.next().unwrap().is_none());
    let cut = assembler.cut().unwrap();
    assert!(cut.message().is_ok() && cut.payload().contiguous() == &frames[1].1[0][..3_000]);
}
