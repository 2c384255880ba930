//! Rewrites a block for clients that do not read record attributes.

use bytes::BytesMut;

use super::builder::{BlockBuilder, BlockStart};
use super::fields::put_u32;
use super::item::SUM_AT;
use super::{
    AppendHeader, BLOCK_HEADER_SIZE, Block, BlockHeader, TIME_AT, block_sum, write_record,
};
use crate::frame::sum::crc32c;

impl Block<'_> {
    /// Appends a copy without attributes, for a client that has not asked for them. Its checksum differs.
    pub(crate) fn write_plain(&self, out: &mut BytesMut) {
        if self.time_mark() == 0 {
            return out.extend_from_slice(self.bytes);
        }
        if self.stub().is_some() {
            // Without the time mark, such a client reports the record's size and not a reserved field.
            let at = out.len();
            out.extend_from_slice(self.bytes);
            let copy = &mut out[at..];
            put_u32(copy, TIME_AT, 0);
            let sum = block_sum(copy, &copy[BLOCK_HEADER_SIZE..], 1);
            return put_u32(copy, SUM_AT, sum);
        }
        out.reserve(self.bytes.len());
        let BlockHeader { group, kind, index, term, first_offset, previous_sum, commit, .. } =
            self.header;
        let start = BlockStart { group, kind, index, term, first_offset, previous_sum, commit };
        let (mut builder, mut payload) = (BlockBuilder::begin(out, start), Vec::new());
        for append in self.appends() {
            payload.clear();
            append.values().for_each(|value| write_record(&mut payload, value));
            let header = AppendHeader {
                payload_sum: crc32c(&payload),
                payload_size: payload.len() as u32,
                ..append.header
            };
            builder
                .push(out, &header, [&payload[..]].into_iter())
                .expect("the values are valid records");
        }
        builder.finish(out).expect("the block has an append");
    }
}
