use std::io::Write;

use ringwood_core::limits::LARGE_PLAIN_SIZE_MAX;
use ringwood_core::log::block::batch::{ATTRIBUTES_AT, HEADER_SIZE, seal};
use ringwood_net::client::Message;

use super::batch::{self, Limit};
use super::*;

fn decode(bytes: Bytes) -> Result<Vec<Message>, Error> {
    let batch = batch::check(bytes, true)?;
    let strict = batch.strict_plain(LARGE_PLAIN_SIZE_MAX)?;
    assert_eq!(batch.plain(), Ok(strict));
    Ok(batch.try_messages()?)
}

/// Codec 5 stands for snappy with Java's framing.
fn packed(messages: &[Message], codec: u8) -> Vec<u8> {
    let mut out = Vec::new();
    assert_eq!(
        batch::encode_one(
            0,
            messages.iter(),
            Limit { size: usize::MAX, needs_one: true },
            0,
            &mut out
        ),
        messages.len()
    );
    let plain = out.split_off(HEADER_SIZE);
    let snappy = |bytes| snap::raw::Encoder::new().compress_vec(bytes).unwrap();
    match codec {
        0 => out.extend(&plain),
        1 => flate2::write::GzEncoder::new(&mut out, flate2::Compression::fast())
            .write_all(&plain)
            .unwrap(),
        2 => out.extend(snappy(&plain)),
        3 => lz4_flex::frame::FrameEncoder::new(&mut out).auto_finish().write_all(&plain).unwrap(),
        4 => out.extend(zrip_encode::compress(&plain, 3).unwrap()),
        _ => {
            out.extend(b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01");
            for block in plain.chunks(plain.len().div_ceil(3)).map(snappy) {
                out.extend((block.len() as u32).to_be_bytes());
                out.extend(block);
            }
        }
    }
    out[ATTRIBUTES_AT + 1] = if codec == 5 { 2 } else { codec };
    seal(0, &mut out);
    out
}

fn random_message(random: &mut fastrand::Rng) -> Message {
    let mut field = || random.bool().then(|| Bytes::from(vec![random.u8(..); random.usize(..200)]));
    let mut message = Message::default();
    (message.key, message.value) = (field(), field());
    while let Some(name) = field() {
        message.headers.extend([(name.clone(), field()), (name, field())]);
    }
    message.timestamp = random.bool().then(|| random.i64(0..1 << 50));
    message
}

#[test]
fn batches_round_trip_in_every_codec_and_damage_is_refused() {
    for seed in 0..120 {
        let random = &mut fastrand::Rng::with_seed(seed);
        let messages: Vec<_> = (0..random.u8(1..8)).map(|_| random_message(random)).collect();
        let bytes = packed(&messages, seed as u8 % 6);
        assert_eq!(decode(bytes.clone().into()).unwrap(), messages, "seed {seed}");
        for _ in 0..20 {
            let (mut damaged, at) = (bytes.clone(), random.usize(ATTRIBUTES_AT..bytes.len()));
            assert!(decode(bytes[..at].to_vec().into()).is_err());
            damaged[at] ^= random.u8(1..);
            let code = decode(damaged.clone().into()).unwrap_err().0;
            assert!(code == Code::CorruptMessage || at < HEADER_SIZE);
            seal(0, &mut damaged);
            assert!(decode(damaged.into()).ok().is_none_or(|it| it.len() == messages.len()));
        }
    }
}

#[test]
fn sizes_are_limited_after_decompression() {
    let messages = vec![Message::new(vec![0; 1_000_000]); 34];
    for codec in 0..6 {
        let code = |count| decode(packed(&messages[..count], codec).into()).err().map(|it| it.0);
        assert_eq!((code(9), code(34)), (None, Some(Code::MessageTooLarge)));
    }
    // Snappy starts with its plain size.
    let mut claim = packed(&[Message::new("some bytes")], 2);
    claim[HEADER_SIZE..][..5].copy_from_slice(b"\xff\xff\xff\xff\x07");
    seal(0, &mut claim);
    assert_eq!(decode(claim.into()).unwrap_err().0, Code::MessageTooLarge);
    let mut out = Vec::new();
    assert_eq!(
        (
            batch::encode_one(
                0,
                messages.iter(),
                Limit { size: 100, needs_one: false },
                0,
                &mut out
            ),
            out.len()
        ),
        (0, 0)
    );
    assert_eq!(
        batch::encode_one(0, messages.iter(), Limit { size: 100, needs_one: true }, 0, &mut out),
        1
    );
}

#[test]
fn claimed_counts_allocate_nothing() {
    let request = |key: i16, version: i16, body: &[u8]| {
        [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0; 6], body].concat()
    };
    assert_eq!(decode_for_fuzzing(&request(3, 1, b"\x7f\xff\xff\xff")), 0);
    assert_eq!(
        decode_for_fuzzing(&request(3, 1, &[&b"\0\x02\0\0"[..], &[0; 1 << 18]].concat())),
        0
    );
    let mut random = fastrand::Rng::with_seed(1);
    for (key, min, max) in request::versions() {
        let accepted = (0..2000).map(|_| {
            let body: Vec<u8> = (0..80)
                .map(|_| random.choice([0, 0, 0, 0, 0, 0, 1, 2, 0x7f, 0xff]).unwrap())
                .collect();
            decode_for_fuzzing(&request(key as i16, random.i16(min..=max), &body))
        });
        assert!(accepted.sum::<usize>() > 0, "{key:?}");
    }
}
