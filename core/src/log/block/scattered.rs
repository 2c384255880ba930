//! A received block that spans receive buffers. It is validated after it has been copied into the
//! journal's buffer, so that it is copied only once.

use super::{BLOCK_HEADER_SIZE, BlockHeader};
use crate::InlineVec;
use crate::frame::payload::Payload;
use crate::id::{GroupId, Index};

/// A block with a well-formed header, whose checksums are not verified yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScatteredBlock<'a> {
    pub(crate) header: BlockHeader,
    pub(crate) bytes: Payload<'a>,
}

impl<'a> ScatteredBlock<'a> {
    /// Splits a payload, if its headers describe exactly `count` blocks of `group` after `previous`.
    pub(crate) fn split(
        mut payload: Payload<'a>,
        group: GroupId,
        previous: Index,
        count: u32,
    ) -> Option<InlineVec<Self>> {
        let mut blocks = InlineVec::new();
        for number in 1..=u64::from(count) {
            let (head, _) = payload.split_at(BLOCK_HEADER_SIZE)?;
            let header = BlockHeader::read(&head.contiguous()).ok()?;
            if header.group != group || Some(header.index.0) != previous.0.checked_add(number) {
                return None;
            }
            let (bytes, rest) = payload.split_at(header.size as usize)?;
            blocks.push(Self { header, bytes });
            payload = rest;
        }
        payload.is_empty().then_some(blocks)
    }
}
