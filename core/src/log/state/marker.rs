//! The record that ends a transaction.
//!
//! It is an ordinary record with a null value and one header, so every reader can pass over it. Its
//! append has a sequence that no client can store, so it cannot be forged.

use bytes::{Buf, BufMut};

use super::producers::SEQUENCE_END;
use super::transactions::{OpenTransaction, Ticket, put_offset, take_offset};
use crate::frame::sum::crc32c;
use crate::id::{Epoch, ProducerId};
use crate::log::block::message::Message;
use crate::log::block::{Append, AppendHeader};

const HEADER_NAME: &str = "ringwood.transaction";
/// The header's value, which ends the payload.
const VALUE_SIZE: usize = 1 + OpenTransaction::SIZE + 40;

/// The end of a transaction in one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Its own offset.
    pub offset: u64,
    /// The transaction that it ends.
    pub transaction: OpenTransaction,
    /// False for an abort.
    pub is_commit: bool,
    /// The log's highest ticket.
    pub ticket: Ticket,
    /// No transaction that ends later has a record below this offset.
    pub stable_end: u64,
    /// The offset of the last abort marker before it.
    pub previous_abort: Option<u64>,
    /// In the n-th abort marker, the offset of the one whose number is n without its lowest set bit.
    /// With these links, a search for an old marker takes O(log² n) reads.
    pub earlier_abort: Option<u64>,
}

impl Marker {
    /// The append that stores it.
    pub(crate) fn append(&self) -> (AppendHeader, Vec<u8>) {
        let mut value = Vec::with_capacity(VALUE_SIZE);
        value.put_u8(self.is_commit.into());
        self.transaction.encode(&mut value);
        self.ticket.encode(&mut value);
        value.put_u64_le(self.stable_end);
        put_offset(&mut value, self.previous_abort);
        put_offset(&mut value, self.earlier_abort);
        let mut payload = Vec::new();
        Message::default().with_header(HEADER_NAME, value).encode_prefix(&mut payload);
        let header = AppendHeader {
            payload_sum: crc32c(&payload),
            payload_size: payload.len() as u32,
            producer: ProducerId(self.transaction.producer),
            sequence: SEQUENCE_END,
            epoch: Epoch(self.transaction.epoch),
            record_count: 1,
        };
        (header, payload)
    }
}

impl Append<'_> {
    /// The marker, if this append is one.
    #[must_use]
    pub fn marker(&self) -> Option<Marker> {
        if self.header.sequence != SEQUENCE_END {
            return None;
        }
        let bytes = &mut &self.payload.last_chunk::<VALUE_SIZE>()?[..];
        let marker = Marker {
            offset: self.first_offset.0,
            is_commit: bytes.get_u8() != 0,
            transaction: OpenTransaction::decode(bytes)?,
            ticket: Ticket::decode(bytes)?,
            stable_end: bytes.get_u64_le(),
            previous_abort: take_offset(bytes)?,
            earlier_abort: take_offset(bytes)?,
        };
        // Links lead only backwards, so that following them ends.
        let last_link = marker.previous_abort.max(marker.earlier_abort);
        (last_link < Some(marker.offset)).then_some(marker)
    }

    /// Whether it advances its producer's sequence. Markers, restored appends and those without records do not.
    pub(in crate::log) fn is_sequenced(&self) -> bool {
        self.header.record_count > 0 && self.header.sequence < SEQUENCE_END
    }
}
