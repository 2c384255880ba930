//! Our zstd against libzstd: each reads what the other writes, and libzstd reads every frame that a node accepts.
#![no_main]

use bytes::BufMut;
use ringwood_core::log::block::batch::{ATTRIBUTES_AT, Batch, HEADER_SIZE, seal};

const SIZE_MAX: usize = 1 << 20;

/// What a node makes of a producer's batch with this frame; `None` if the node refuses the batch.
fn accepted(frame: &[u8]) -> Option<Vec<u8>> {
    let mut batch = vec![0; ATTRIBUTES_AT];
    // The codec, and one record without a producer.
    batch.put_u16(4);
    batch.put_u32(0);
    batch.resize(HEADER_SIZE - size_of::<u32>(), 0xff);
    batch.put_u32(1);
    batch.put_slice(frame);
    seal(0, &mut batch);
    let batch = Batch::parse(batch).expect("the header is valid");
    batch.strict_plain(SIZE_MAX).ok().map(Into::into)
}

fn read_with_libzstd(frame: &[u8]) -> Vec<u8> {
    zstd::decode_all(frame).expect("libzstd reads the frame")
}

libfuzzer_sys::fuzz_target!(|input: (u8, u8, &[u8])| {
    let (level, copies, bytes) = input;
    // Repeats reach several blocks, and long matches.
    let plain = bytes.repeat(1 + usize::from(copies) % 64);
    let mut theirs =
        zstd::bulk::compress(&plain, i32::from(level % 16) - 5).expect("it compresses");
    assert_eq!(accepted(&theirs).as_ref(), Some(&plain));

    let mut ours = vec![0; 2 * plain.len() + 1024];
    let size = zrip_encode::compress_into(&plain, &mut ours, 3).expect("the buffer has room");
    assert_eq!(read_with_libzstd(&ours[..size]), plain);

    let at = usize::from(copies) % theirs.len();
    theirs[at] ^= level;
    for frame in [&theirs, bytes].into_iter().filter(|it| !it.is_empty()) {
        if let Some(plain) = accepted(frame) {
            assert_eq!(read_with_libzstd(frame), plain);
        }
    }
});
