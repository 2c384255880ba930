//! Serves [large appends](crate::log::block::large). A stub is alone in its reply, and the client then
//! fetches each fragment by its index.

use bytes::Bytes;

use super::Requests;
use crate::InlineVec;
use crate::frame::code::FetchOutcome;
use crate::id::Index;
use crate::limits::APPEND_RECORD_COUNT_MAX;
use crate::shard::common::{Slot, trusted_blocks};
use crate::shard::reader::{FetchRequest, Job, Purpose, ReadResult, Want};

/// Ends a reply after a stub that starts it, or else before the first stub or fragment. So an older client
/// gets all records before one that it cannot read.
pub(super) fn cut_at_large(slices: &mut InlineVec<Bytes>) {
    for at in 0..slices.len() {
        let mut size = 0;
        let large = trusted_blocks(&slices[at..=at]).find_map(|block| {
            let is_large = block.stub().is_some() || block.fragment().is_some();
            if !is_large || (at, size) == (0, 0) {
                size += block.bytes().len();
            }
            is_large.then_some(size)
        });
        if let Some(size) = large {
            slices[at].truncate(size);
            return slices.truncate(at + usize::from(size > 0));
        }
    }
}

impl Requests<'_> {
    /// The read cache finds blocks by offset, so fragments bypass it.
    pub(super) fn fetch_fragment(&mut self, slot: Slot, request: FetchRequest) {
        let (index, group) = (Index(request.from.0), &self.replicas.groups[slot]);
        if index > group.raft().commit() {
            return self.reply_fetch(slot, &request, FetchOutcome::BeyondEnd);
        }
        let job = Job::new(&self.cx.shape, Want::Index(index), index, 1);
        if let Some(result) = self
            .reader()
            .read_blocks(slot, Purpose::Fragment(request), job)
        {
            self.on_fragment_read(slot, &request, result);
        }
    }

    pub(crate) fn on_fragment_read(
        &mut self,
        slot: Slot,
        request: &FetchRequest,
        result: ReadResult,
    ) {
        let group = &self.replicas.groups[slot];
        let is_deleted = request.from.0 < group.first_kept().0 && !group.is_front_lost();
        match result {
            ReadResult::Found(found) => {
                let block = trusted_blocks(&found.slices).next();
                let block = block.map(|it| (it.header().first_offset, it.fragment().is_some()));
                // The start may lie within a large append, and a fragment does not tell where that ends.
                let is_readable = block.is_some_and(|(first, is_fragment)| {
                    let reach = if is_fragment {
                        APPEND_RECORD_COUNT_MAX as u64
                    } else {
                        1
                    };
                    first.0 + reach > group.trims().start().0
                });
                if is_readable {
                    self.cx.counters.read_miss_bytes += found.size() as u64;
                    let (slices, _) = found.into_owned(&mut self.cx.counters.read_copied_bytes);
                    return self.reply_blocks(slot, request, slices);
                }
                self.fetch_cold(slot, *request);
            }
            ReadResult::Absent if is_deleted => self.fetch_cold(slot, *request),
            ReadResult::Absent | ReadResult::Corrupt(_) => {
                self.reply_fetch(slot, request, FetchOutcome::Damaged)
            }
        }
    }
}
