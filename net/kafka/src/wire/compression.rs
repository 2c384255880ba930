//! Decompresses the records of a batch, up to a limit.

use std::io::Read;

use bytes::Bytes;

use super::{Code, Error};

/// The records of a batch after decompression: one record of the largest size, with its framing.
pub(super) const SIZE_MAX: usize = (1 << 20) + 1024;
/// The window of zstd's levels up to 19. The decoder may allocate it before reading any data.
const ZSTD_WINDOW_SIZE_MAX: u64 = 8 << 20;
/// Java's snappy framing: this magic, two version numbers, and blocks with a length each.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_SIZE: usize = 16;

fn corrupt(error: impl std::fmt::Display) -> Error {
    Error::new(
        Code::InvalidRecord,
        format!("the batch cannot be decompressed: {error}"),
    )
}

fn check_size(size: usize) -> Result<(), Error> {
    (size <= SIZE_MAX).then_some(()).ok_or_else(|| {
        Error::new(
            Code::MessageTooLarge,
            "a batch holds at most 1 MiB after decompression",
        )
    })
}

pub(super) fn decompress(codec: i16, bytes: Bytes) -> Result<Bytes, Error> {
    let plain = match codec {
        0 => bytes,
        1 => read(flate2::bufread::MultiGzDecoder::new(&bytes[..]))?,
        2 => snappy(&bytes)?.into(),
        3 => read(lz4_flex::frame::FrameDecoder::new(&bytes[..]))?,
        4 => read(
            ruzstd::decoding::StreamingDecoder::new_with_max_window_size(
                &bytes[..],
                ZSTD_WINDOW_SIZE_MAX,
            )
            .map_err(corrupt)?,
        )?,
        _ => return Err(Code::UnsupportedCompressionType.into()),
    };
    check_size(plain.len()).map(|()| plain)
}

fn read(decoder: impl Read) -> Result<Bytes, Error> {
    let mut plain = Vec::new();
    decoder
        .take(SIZE_MAX as u64 + 1)
        .read_to_end(&mut plain)
        .map_err(corrupt)?;
    Ok(plain.into())
}

fn snappy(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let mut plain = Vec::new();
    let mut add = |block: &[u8]| {
        let start = plain.len();
        let end = start + snap::raw::decompress_len(block).map_err(corrupt)?;
        check_size(end)?;
        plain.resize(end, 0);
        snap::raw::Decoder::new()
            .decompress(block, &mut plain[start..])
            .map_err(corrupt)
    };
    if bytes.starts_with(XERIAL_MAGIC) {
        let mut rest = bytes.get(XERIAL_HEADER_SIZE..).unwrap_or_default();
        while !rest.is_empty() {
            let split = rest
                .split_first_chunk()
                .and_then(|(size, rest)| rest.split_at_checked(u32::from_be_bytes(*size) as usize));
            let (block, after) = split.ok_or_else(|| corrupt("a block is cut short"))?;
            add(block)?;
            rest = after;
        }
    } else {
        add(bytes)?;
    }
    Ok(plain)
}
