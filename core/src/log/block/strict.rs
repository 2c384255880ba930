//! Decompresses a new batch by the rules of Kafka's libraries, which are stricter than those of ours. A
//! stored batch that breaks one stops Kafka's consumers. Release 0.1.2 stored such batches, so readers
//! do not apply these rules.

use std::borrow::Cow;
use std::io;

use bytes::Buf;
use flate2::{Crc, Decompress, FlushDecompress, Status};
use zrip_core::frame::header::parse_frame_header;
use zrip_decode::streaming::FrameDecoder;

use super::batch::BatchError;
use super::compression::{self, snappy_blocks};

type Checked<T = ()> = Result<T, &'static str>;

const CUT_SHORT: &str = "its frame is cut short";
const LZ4_MAGIC: &[u8] = b"\x04\x22\x4d\x18";
const LZ4_INDEPENDENT_BLOCKS: u8 = 1 << 5;
const LZ4_BLOCK_CHECKSUMS: u8 = 1 << 4;
const LZ4_CONTENT_SIZE: u8 = 1 << 3;
const LZ4_CONTENT_CHECKSUM: u8 = 1 << 2;
/// In a block's size: the block is not compressed.
const LZ4_STORED: u32 = 1 << 31;
/// The default limit of libzstd's streaming decoder.
const ZSTD_WINDOW_SIZE_MAX: u64 = 1 << 27;

pub(super) fn decompress(
    codec: u16,
    bytes: &[u8],
    size_max: usize,
) -> Result<Cow<'_, [u8]>, BatchError> {
    if codec == 1
        && let Some(plain) = gzip(bytes, size_max)
    {
        return Ok(plain.into());
    }
    let plain = compression::decompress(codec, bytes, size_max)?;
    let checked = match codec {
        1 => Err("it is not exactly one valid gzip member"),
        2 => snappy(&snappy_blocks(bytes)?),
        3 => lz4(bytes),
        4 => zstd(bytes, plain.len()),
        _ => Ok(()),
    };
    checked.map_err(compression::corrupt)?;
    Ok(plain)
}

fn take<'a>(bytes: &mut &'a [u8], size: usize) -> Checked<&'a [u8]> {
    bytes.split_off(..size).ok_or(CUT_SHORT)
}

fn require(condition: bool, cause: &'static str) -> Checked {
    condition.then_some(()).ok_or(cause)
}

/// librdkafka reads only the first member. The decoder notices a match that starts before the data only
/// if it gets the whole output at once.
fn gzip(bytes: &[u8], size_max: usize) -> Option<Vec<u8>> {
    let body = flate2::bufread::GzDecoder::new(bytes);
    body.header()?;
    let (body, trailer) = body.into_inner().split_last_chunk::<8>()?;
    let mut trailer = &trailer[..];
    let (checksum, size) = (trailer.get_u32_le(), trailer.get_u32_le() as usize);
    let mut plain = (size <= size_max).then(|| vec![0; size])?;
    let (mut decoder, mut crc) = (Decompress::new(false), Crc::new());
    let status = decoder.decompress(body, &mut plain, FlushDecompress::Finish).ok()?;
    let sizes = (decoder.total_in() as usize, decoder.total_out() as usize);
    (status == Status::StreamEnd && sizes == (body.len(), size)).then(|| crc.update(&plain))?;
    (crc.sum() == checksum).then_some(plain)
}

fn snappy(blocks: &[&[u8]]) -> Checked {
    let has_size = |block: &&[u8]| block.iter().take(5).any(|byte| *byte < 0x80);
    require(blocks.iter().all(has_size), "a snappy block's size takes more than five bytes")
}

fn lz4(bytes: &[u8]) -> Checked {
    let rest = &mut bytes.strip_prefix(LZ4_MAGIC).ok_or("it is not a standard LZ4 frame")?;
    let descriptor = take(rest, 2)?;
    let (flags, block_size_max) = (descriptor[0], 1 << (8 + 2 * (descriptor[1] >> 4 & 7)));
    let size_if = |flag: u8, size| if flags & flag == 0 { 0 } else { size };
    let is_independent = flags & LZ4_INDEPENDENT_BLOCKS != 0;
    require(is_independent, "Kafka reads only independent LZ4 blocks")?;
    take(rest, size_if(LZ4_CONTENT_SIZE, 8) + 1)?;
    loop {
        let word = take(rest, 4)?.get_u32_le();
        if word == 0 {
            take(rest, size_if(LZ4_CONTENT_CHECKSUM, 4))?;
            return require(rest.is_empty(), "bytes follow its LZ4 frame");
        }
        // The Java client takes an empty block for the end of the frame.
        require(word != LZ4_STORED || rest.starts_with(&[0; 4]), "an LZ4 block is empty")?;
        let block = take(rest, (word & !LZ4_STORED) as usize)?;
        if word & LZ4_STORED == 0 {
            lz4_block(block, block_size_max)?;
        }
        take(rest, size_if(LZ4_BLOCK_CHECKSUMS, 4))?;
    }
}

/// liblz4 needs five literals at the end of a block, and no match in the last 12 bytes of its buffer.
fn lz4_block(mut block: &[u8], size_max: usize) -> Checked {
    let length = |block: &mut &[u8], nibble: u8| {
        let (mut length, mut continues) = (usize::from(nibble), nibble == 15);
        while continues {
            let byte = take(block, 1)?[0];
            (length, continues) = (length + usize::from(byte), byte == u8::MAX);
        }
        Checked::Ok(length)
    };
    let (mut size, mut last_match) = (0, None);
    loop {
        let token = take(&mut block, 1)?[0];
        let literal_count = length(&mut block, token >> 4)?;
        size += take(&mut block, literal_count)?.len();
        if block.is_empty() {
            require(size > 0, "an LZ4 block is empty")?;
            let is_valid = last_match.is_none_or(|at| literal_count >= 5 && at + 12 <= size_max);
            return require(is_valid, "an LZ4 block has a match too near its end");
        }
        take(&mut block, 2)?;
        last_match = Some(size);
        size += 4 + length(&mut block, token & 15)?;
    }
}

fn zstd(bytes: &[u8], plain_size: usize) -> Checked {
    let (rest, mut exceeds_window) = (&mut &*bytes, false);
    while !rest.is_empty() {
        if let [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] = rest {
            // A skippable frame.
            let size = (&take(rest, 8)?[4..]).get_u32_le();
            take(rest, size as usize)?;
            continue;
        }
        let header = parse_frame_header(rest).map_err(|_| "it has no valid zstd header")?;
        let fits = header.window_size <= ZSTD_WINDOW_SIZE_MAX;
        require(fits, "Kafka reads a zstd window of at most 128 MiB")?;
        exceeds_window |= plain_size as u64 > header.window_size;
        take(rest, header.header_size)?;
        let mut is_last = false;
        while !is_last {
            let block = take(rest, 3)?.get_uint_le(3) as usize;
            let repeats_one_byte = block >> 1 & 3 == 1;
            take(rest, if repeats_one_byte { 1 } else { block >> 3 })?;
            is_last = block & 1 != 0;
        }
        take(rest, if header.content_checksum { 4 } else { 0 })?;
    }
    // Only the streaming decoder forgets what has left the window.
    let is_valid =
        !exceeds_window || io::copy(&mut FrameDecoder::new(bytes), &mut io::sink()).is_ok();
    require(is_valid, "a zstd match starts before its window")
}
