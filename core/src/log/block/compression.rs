//! Decompresses the records of a Kafka batch, up to a limit.

use std::borrow::Cow;
use std::io::Read;

use super::batch::BatchError;

/// Java's snappy framing: this magic, two version numbers, and blocks with a length each.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_SIZE: usize = 16;

pub(super) fn corrupt(error: impl ToString) -> BatchError {
    BatchError::Compression(error.to_string())
}

pub(super) fn decompress(
    codec: u16,
    bytes: &[u8],
    size_max: usize,
) -> Result<Cow<'_, [u8]>, BatchError> {
    let plain = match codec {
        0 => return Ok(bytes.into()),
        1 => read(flate2::bufread::MultiGzDecoder::new(bytes), size_max),
        2 => snappy(bytes, size_max),
        3 => read(lz4_flex::frame::FrameDecoder::new(bytes), size_max),
        4 => zrip_decode::decompress_with_limit(bytes, size_max).map_err(|error| match error {
            zrip_core::error::DecompressError::OutputTooSmall => BatchError::TooLarge,
            _ => corrupt(error),
        }),
        _ => Err(BatchError::UnknownCodec),
    };
    plain.map(Cow::Owned)
}

fn read(decoder: impl Read, size_max: usize) -> Result<Vec<u8>, BatchError> {
    let mut plain = Vec::new();
    let mut decoder = decoder.take(size_max as u64 + 1);
    match decoder.read_to_end(&mut plain).map_err(corrupt)? {
        size if size <= size_max => Ok(plain),
        _ => Err(BatchError::TooLarge),
    }
}

fn snappy(bytes: &[u8], size_max: usize) -> Result<Vec<u8>, BatchError> {
    let mut plain = Vec::new();
    for block in snappy_blocks(bytes)? {
        let start = plain.len();
        let end = start + snap::raw::decompress_len(block).map_err(corrupt)?;
        if end > size_max {
            return Err(BatchError::TooLarge);
        }
        plain.resize(end, 0);
        snap::raw::Decoder::new().decompress(block, &mut plain[start..]).map_err(corrupt)?;
    }
    Ok(plain)
}

pub(super) fn snappy_blocks(bytes: &[u8]) -> Result<Vec<&[u8]>, BatchError> {
    if !bytes.starts_with(XERIAL_MAGIC) {
        return Ok(vec![bytes]);
    }
    let (mut blocks, mut rest) = (Vec::new(), bytes.get(XERIAL_HEADER_SIZE..).unwrap_or_default());
    while !rest.is_empty() {
        let split = rest
            .split_first_chunk()
            .and_then(|(size, rest)| rest.split_at_checked(u32::from_be_bytes(*size) as usize));
        let (block, after) = split.ok_or_else(|| corrupt("a block is cut short"))?;
        blocks.push(block);
        rest = after;
    }
    Ok(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Release 0.1.2 could store frames like these, so an update of `lz4_flex` must not refuse one.
    #[test]
    fn irregular_lz4_frames_stay_readable() {
        let (independent, linked) =
            (b"\x04\x22\x4d\x18\x60\x40\x82", b"\x04\x22\x4d\x18\x40\x40\xc0");
        let (block, empty_block, end) = (b"\x03\0\0\x80abc", b"\0\0\0\x80", &[0; 4]);
        let frames: [(&str, &[&[u8]]); 6] = [
            ("no end mark", &[independent, block]),
            ("half an end mark", &[independent, block, &end[..2]]),
            ("an empty last block", &[independent, block, empty_block, end]),
            ("bytes after the frame", &[independent, block, end, b"x"]),
            ("linked blocks", &[linked, block, end]),
            ("the legacy format", &[b"\x02\x21\x4c\x18\x04\0\0\0\x30abc"]),
        ];
        for (irregularity, pieces) in frames {
            assert_eq!(decompress(3, &pieces.concat(), 100), Ok(b"abc".into()), "{irregularity}");
        }
    }
}
