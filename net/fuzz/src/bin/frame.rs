//! Native frames. The input is used as a stream, and as the body of a frame with valid checksums.
#![no_main]

use bytes::Bytes;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::frame::extension::Received;

fn framed(kind: u8, payload_size: u8, body: &[u8]) -> Vec<u8> {
    let mut header = vec![1, kind, 0, 0];
    for field in [body.len() as u32, payload_size.into(), 0, crc32c(body), 1] {
        header.extend(field.to_le_bytes());
    }
    let mut frame = [&b"RNGW"[..], &crc32c(&header).to_le_bytes(), &header, body].concat();
    frame.resize(frame.len().next_multiple_of(16) + 256, 0);
    frame
}

fn parse(stream: &[u8], chunk_size: usize) {
    let mut assembler = Assembler::new(TagPolicy::Learn);
    for chunk in stream.chunks(chunk_size) {
        assembler.push(Bytes::copy_from_slice(chunk));
        loop {
            match assembler.next() {
                Ok(Some(Received::Frame(frame))) => _ = frame.message(),
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return,
            }
        }
        assembler.take_released().for_each(drop);
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let [chunk, kind, payload_size, rest @ ..] = bytes {
        parse(rest, usize::from(*chunk) + 1);
        parse(&framed(*kind, *payload_size, rest), usize::from(*chunk) + 1);
    }
});
