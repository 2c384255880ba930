//! The record type shared by this package's programs, and a helper that appends it to Ringwood's
//! journal.

use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::{Epoch, ProducerId, Sequence};
use ringwood_core::log::Entry;
use ringwood_core::log::block::{AppendHeader, write_record};
use ringwood_core::log::builder::BlockStart;
use ringwood_core::log::journal::Journal;

/// Size of every record, in bytes.
pub const RECORD_SIZE: usize = 256;

/// A fixed-size record.
pub type Record = [u8; RECORD_SIZE];

/// Size of a record as an append's payload, with its length prefix.
const PAYLOAD_SIZE: usize = size_of::<u32>() + RECORD_SIZE;

/// Adds a block with one append per record to the open write batch, and computes the checksums that
/// a client would.
///
/// # Panics
/// If the journal is full, or the records do not fit in one block.
pub fn put_records(journal: &mut Journal, start: BlockStart, records: &[Record]) -> Entry {
    let place = journal.begin_block(start, PAYLOAD_SIZE);
    place.expect("the journal has space");
    let mut payload = [0; PAYLOAD_SIZE];
    for (record, offset) in records.iter().zip(start.first_offset.0..) {
        write_record(&mut &mut payload[..], record);
        let header = AppendHeader {
            payload_sum: crc32c(&payload),
            payload_size: PAYLOAD_SIZE as u32,
            producer: ProducerId(1),
            sequence: Sequence(offset),
            epoch: Epoch(0),
            record_count: 1,
        };
        let pushed = journal.push_append(&header, std::iter::once(&payload[..]));
        pushed.expect("a valid append");
    }
    journal.finish_block().expect("the block is not empty")
}
