//! Builds a block in place at the end of an open batch.
//!
//! This is the only payload copy on the data path. The checksum is verified during the copy, which
//! is undone on a mismatch. The write batch's buffer must never reallocate.

use bytes::{BufMut, BytesMut};

use super::fields::pad;
use super::fields::put_u32;
use super::item::SUM_AT;
use super::{
    APPEND_HEADER_SIZE, AppendHeader, BLOCK_ALIGN, BLOCK_HEADER_SIZE, BlockError, BlockHeader,
    BlockKind, append_size, block_sum,
};
use super::{Allowed, TIME_AT, check_payload};
use crate::frame::sum::Sum;
use crate::id::{GroupId, Index, Offset, Term};
use crate::limits::{BLOCK_APPEND_COUNT_MAX, BLOCK_SIZE_MAX};

/// Header fields that are fixed before a block's first append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockStart {
    /// The block's group.
    pub group: GroupId,
    /// The block's kind.
    pub kind: BlockKind,
    /// Its index, at least 1.
    pub index: Index,
    /// The leader's term, at least 1.
    pub term: Term,
    /// Offset of its first record.
    pub first_offset: Offset,
    /// Checksum of the previous block; 0 for index 1.
    pub previous_sum: u32,
    /// The leader's commit index, below `index`.
    pub commit: Index,
}

/// Builds one block, append after append.
#[derive(Debug)]
pub struct BlockBuilder {
    start: BlockStart,
    /// Offset of the block, which extends to the end of the write batch.
    at: usize,
    record_count: u32,
    append_count: u32,
    /// See `Block::time_mark`. Appends raise it.
    pub(crate) time_mark: u32,
    /// The highest time mark of its own records.
    pub(crate) own_time_mark: u32,
    /// Whether the next append may have attributes.
    pub(crate) allows_attributes: bool,
    /// Whether the next append may be a Kafka batch.
    pub(crate) allows_batch: bool,
    /// Whether the next append may be a stub. It must be the only one.
    pub(crate) allows_stub: bool,
}

impl BlockBuilder {
    /// Begins a block at the end of `run`, which must have room for its header.
    #[must_use]
    pub fn begin(run: &mut BytesMut, start: BlockStart) -> Self {
        assert!(run.len().is_multiple_of(BLOCK_ALIGN), "blocks are aligned");
        assert!(start.index.0 > 0 && start.term.0 > 0, "index and term begin at 1");
        assert!(start.commit < start.index, "a block's commit index is below its index");
        assert!(
            run.capacity() - run.len() >= BLOCK_HEADER_SIZE,
            "the run's buffer must not reallocate"
        );
        let at = run.len();
        run.put_bytes(0, BLOCK_HEADER_SIZE);
        Self {
            start,
            at,
            record_count: 0,
            append_count: 0,
            time_mark: 0,
            own_time_mark: 0,
            allows_attributes: false,
            allows_batch: false,
            allows_stub: false,
        }
    }

    /// The fields passed to [`BlockBuilder::begin`].
    #[must_use]
    pub fn start(&self) -> &BlockStart {
        &self.start
    }

    /// Where the block begins in the write batch, in bytes.
    #[must_use]
    pub fn at(&self) -> usize {
        self.at
    }

    /// Appends so far.
    #[must_use]
    pub fn append_count(&self) -> u32 {
        self.append_count
    }

    /// Offset of the next record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        Offset(self.start.first_offset.0 + u64::from(self.record_count))
    }

    /// Whether another append stays within the block limits. Does not check the write batch's
    /// capacity.
    #[must_use]
    pub fn fits(&self, run_size: usize, payload_size: usize) -> bool {
        let size = run_size - self.at;
        (self.append_count as usize) < BLOCK_APPEND_COUNT_MAX
            && size + append_size(payload_size) <= BLOCK_SIZE_MAX
    }

    /// Copies an append into the block. Check [`BlockBuilder::fits`] and the write batch's capacity
    /// first.
    ///
    /// # Errors
    /// If the payload is invalid. The block and the write batch are then unchanged.
    pub fn push<'a>(
        &mut self,
        run: &mut BytesMut,
        header: &AppendHeader,
        payload: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), BlockError> {
        assert!(self.start.kind != BlockKind::NoOp, "a no-op has no appends");
        if self.start.kind == BlockKind::Records {
            header.check_limits()?;
        }
        let size = header.payload_size as usize;
        assert!(self.fits(run.len(), size), "the append must fit");
        assert!(
            run.capacity() - run.len() >= append_size(size),
            "the run's buffer must not reallocate"
        );
        let before = run.len();
        let pushed = self.copy(run, header, payload);
        if pushed.is_err() {
            run.truncate(before);
        }
        pushed
    }

    fn copy<'a>(
        &mut self,
        run: &mut BytesMut,
        header: &AppendHeader,
        payload: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), BlockError> {
        run.extend_from_slice(&header.write());
        let start = run.len();
        let size = header.payload_size as usize;
        let mut sum = Sum::new();
        for chunk in payload {
            // Check before copying, so that an oversized payload cannot overrun the reservation.
            if run.len() - start + chunk.len() > size {
                return Err(BlockError::PayloadSize);
            }
            sum.update(chunk);
            run.extend_from_slice(chunk);
        }
        if run.len() - start != size {
            return Err(BlockError::PayloadSize);
        }
        if sum.value() != header.payload_sum {
            return Err(BlockError::PayloadSum);
        }
        if self.start.kind == BlockKind::Records {
            // A matching checksum does not imply valid record framing.
            let allowed = Allowed {
                attributes: self.allows_attributes,
                batch: self.allows_batch,
                stub: self.allows_stub,
            };
            let mark = check_payload(header, &run[start..], allowed)?;
            self.time_mark = self.time_mark.max(mark);
            self.own_time_mark = self.own_time_mark.max(mark);
        }
        pad(run, BLOCK_ALIGN);
        self.record_count += header.record_count;
        self.append_count += 1;
        Ok(())
    }

    /// Writes the header and checksum. If the block needs appends and has none, removes it from the
    /// write batch and returns `None`.
    #[must_use]
    pub fn finish(self, run: &mut BytesMut) -> Option<BlockHeader> {
        assert!(run.len() >= self.at + BLOCK_HEADER_SIZE, "this block ends the run");
        if self.append_count == 0 && self.start.kind != BlockKind::NoOp {
            run.truncate(self.at);
            return None;
        }
        let mut header = BlockHeader {
            size: (run.len() - self.at) as u32,
            kind: self.start.kind,
            sum: 0,
            group: self.start.group,
            index: self.start.index,
            term: self.start.term,
            first_offset: self.start.first_offset,
            record_count: self.record_count,
            append_count: self.append_count,
            previous_sum: self.start.previous_sum,
            commit: self.start.commit,
        };
        let appends = &run[self.at + BLOCK_HEADER_SIZE..];
        let mut bytes = header.write();
        put_u32(&mut bytes, TIME_AT, self.time_mark);
        header.sum = block_sum(&bytes, appends, self.append_count);
        put_u32(&mut bytes, SUM_AT, header.sum);
        run[self.at..self.at + BLOCK_HEADER_SIZE].copy_from_slice(&bytes);
        assert!(header.size as usize <= BLOCK_SIZE_MAX, "the block is within the size limit");
        Some(header)
    }
}

/// Bytes a block with one append of `payload_size` bytes takes.
#[must_use]
pub const fn block_size(payload_size: usize) -> usize {
    BLOCK_HEADER_SIZE + append_size(payload_size)
}

const _: () = assert!(APPEND_HEADER_SIZE.is_multiple_of(BLOCK_ALIGN));
const _: () = assert!(BLOCK_HEADER_SIZE.is_multiple_of(BLOCK_ALIGN));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::sum::crc32c;
    use crate::id::{Epoch, ProducerId, Sequence};
    use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, RECORD_SIZE_MAX};
    use crate::log::block::{Block, blocks, write_record};

    fn start(index: u64, first_offset: u64, previous_sum: u32) -> BlockStart {
        BlockStart {
            group: GroupId(5),
            kind: BlockKind::Records,
            index: Index(index),
            term: Term(3),
            first_offset: Offset(first_offset),
            previous_sum,
            commit: Index(index - 1),
        }
    }

    fn payload(records: &[&[u8]]) -> (AppendHeader, Vec<u8>) {
        let mut payload = Vec::new();
        for record in records {
            write_record(&mut payload, record);
        }
        let header = AppendHeader {
            payload_sum: crc32c(&payload),
            payload_size: payload.len() as u32,
            producer: ProducerId(77),
            sequence: Sequence(9),
            epoch: Epoch(2),
            record_count: records.len() as u32,
        };
        (header, payload)
    }

    fn small_block() -> BytesMut {
        let mut run = BytesMut::with_capacity(4096);
        let mut builder = BlockBuilder::begin(&mut run, start(1, 100, 0));
        for records in [&[b"one".as_slice(), b""][..], &[b"three"]] {
            let (header, payload) = payload(records);
            builder.push(&mut run, &header, payload.chunks(2)).expect("a valid append");
        }
        assert_eq!(builder.next_offset(), Offset(103));
        builder.finish(&mut run).expect("a block with appends");
        run
    }

    #[test]
    fn a_block_round_trips_with_its_appends_and_records() {
        let run = small_block();
        let block = Block::check(&run).expect("the built block is valid");
        assert_eq!(block.bytes().len(), run.len());
        assert_eq!(block.header().next_offset(), Offset(103));
        assert_eq!(BlockHeader::read(&run), Ok(*block.header()));
        let offsets: Vec<_> = block.appends().map(|append| append.first_offset.0).collect();
        assert_eq!(offsets, [100, 102]);
        let records: Vec<_> = block.records().collect();
        let expected: [(Offset, &[u8]); 3] =
            [(Offset(100), b"one"), (Offset(101), b""), (Offset(102), b"three")];
        assert_eq!(records, expected);
    }

    #[test]
    fn any_bit_flip_in_a_block_is_detected() {
        let run = small_block();
        for bit in 0..run.len() * 8 {
            let mut flipped = run.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Block::check(&flipped).is_err(), "bit {bit} of {}", run.len() * 8);
        }
    }

    #[test]
    fn a_truncated_block_is_rejected() {
        let run = small_block();
        for size in 0..run.len() {
            assert!(Block::check(&run[..size]).is_err(), "{size} bytes");
        }
    }

    #[test]
    fn an_invalid_append_leaves_the_block_unchanged() {
        let mut run = BytesMut::with_capacity(1 << 20);
        let mut builder = BlockBuilder::begin(&mut run, start(2, 0, 7));
        let (good, bytes) = payload(&[b"good"]);
        builder.push(&mut run, &good, [bytes.as_slice()].into_iter()).expect("a valid append");
        let before = run.clone();
        let mut push = |header: &AppendHeader, chunks: &[&[u8]]| {
            let pushed = builder.push(&mut run, header, chunks.iter().copied());
            assert_eq!(run, before, "{pushed:?}");
            pushed.expect_err("an invalid append")
        };
        let sum = AppendHeader { payload_sum: good.payload_sum ^ 1, ..good };
        assert_eq!(push(&sum, &[&bytes]), BlockError::PayloadSum);
        assert_eq!(push(&good, &[&bytes, b"x"]), BlockError::PayloadSize);
        assert_eq!(push(&good, &[&bytes[1..]]), BlockError::PayloadSize);
        let large = AppendHeader { payload_size: APPEND_PAYLOAD_SIZE_MAX as u32 + 1, ..good };
        assert_eq!(push(&large, &[&bytes]), BlockError::PayloadSize);
        let none = AppendHeader { record_count: 0, ..good };
        assert_eq!(push(&none, &[&bytes]), BlockError::RecordCount);
        let two = AppendHeader { record_count: 2, ..good };
        assert_eq!(push(&two, &[&bytes]), BlockError::RecordCount);
        let mut framing = bytes.clone();
        framing[0] = 3;
        let header = AppendHeader { payload_sum: crc32c(&framing), ..good };
        assert_eq!(push(&header, &[&framing]), BlockError::Framing);
        framing[..4].copy_from_slice(&(RECORD_SIZE_MAX as u32 + 1).to_le_bytes());
        let header = AppendHeader { payload_sum: crc32c(&framing), ..good };
        assert_eq!(push(&header, &[&framing]), BlockError::RecordSize);
        let header = builder.finish(&mut run).expect("the valid append remains");
        assert_eq!((header.append_count, header.record_count), (1, 1));
        Block::check(&run).expect("a whole block");
    }

    #[test]
    fn an_empty_block_is_removed() {
        let mut run = BytesMut::with_capacity(4096);
        let builder = BlockBuilder::begin(&mut run, start(1, 0, 0));
        assert_eq!(builder.finish(&mut run), None);
        assert!(run.is_empty());
    }

    #[test]
    fn a_no_op_is_its_header() {
        let mut run = BytesMut::with_capacity(4096);
        let no_op = BlockStart { kind: BlockKind::NoOp, ..start(4, 50, 9) };
        let header = BlockBuilder::begin(&mut run, no_op).finish(&mut run).expect("a no-op");
        assert_eq!(header.size as usize, BLOCK_HEADER_SIZE);
        let block = Block::check(&run).expect("a no-op is a block");
        assert_eq!(block.header().next_offset(), Offset(50));
        assert_eq!(block.records().count(), 0);
    }

    #[test]
    fn iteration_stops_at_the_first_invalid_block() {
        let one = small_block();
        let mut bytes = one.to_vec();
        bytes.extend_from_slice(&one);
        assert_eq!(blocks(&bytes).filter(Result::is_ok).count(), 2);
        bytes[one.len() + 20] ^= 1;
        let walked: Vec<_> = blocks(&bytes).map(|block| block.is_ok()).collect();
        assert_eq!(walked, [true, false]);
    }

    #[test]
    fn the_largest_append_makes_a_block() {
        let record = vec![7; RECORD_SIZE_MAX];
        let (header, payload) = payload(&[&record]);
        let mut run = BytesMut::with_capacity(BLOCK_SIZE_MAX);
        let mut builder = BlockBuilder::begin(&mut run, start(1, 0, 0));
        builder.push(&mut run, &header, payload.chunks(65_536)).expect("it fits");
        assert!(!builder.fits(run.len(), payload.len()));
        builder.finish(&mut run).expect("a block");
        assert_eq!(
            Block::check(&run).expect("a block").records().next(),
            Some((Offset(0), &record[..]))
        );
    }
}
