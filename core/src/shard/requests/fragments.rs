//! Serves [large appends](crate::log::block::large). A stub is alone in its reply, and the client then
//! fetches each fragment by its index.

use bytes::Bytes;

use super::Requests;
use crate::InlineVec;
use crate::frame::code::FetchOutcome;
use crate::id::Index;
use crate::log::cache::Reply;
use crate::shard::common::{Slot, trusted_blocks};
use crate::shard::reader::{FetchRequest, FragmentStep, Job, Purpose, ReadResult, Want};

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
    pub(super) fn fetch_fragment(&mut self, slot: Slot, request: FetchRequest) {
        let (index, group) = (Index(request.from.0), &self.replicas.groups[slot]);
        if index > group.raft().commit() {
            return self.reply_fetch(slot, &request, FetchOutcome::BeyondEnd);
        }
        self.read_fragment(slot, &request, FragmentStep::First);
    }

    fn read_fragment(&mut self, slot: Slot, request: &FetchRequest, step: FragmentStep) {
        let (index, group) = (Index(request.from.0), &self.replicas.groups[slot]);
        let (want, last) = match step {
            FragmentStep::Compare(_) => {
                (Want::Offset(group.trims().start()), group.raft().commit())
            }
            _ => (Want::Index(index), index),
        };
        let mut reply = match want {
            Want::Offset(start) => Reply::new(start, last, 1),
            Want::Index(index) => Reply::of_block(index),
        };
        self.reader().extend(slot, &mut reply);
        if reply.size > 0 {
            return self.on_fragment(slot, request, step, reply.slices, true);
        }
        let job = Job::new(&self.cx.shape, want, last, 1);
        let purpose = Purpose::Fragment(*request, step);
        if let Some(result) = self.reader().read_blocks(slot, purpose, job) {
            self.on_fragment_read(slot, request, step, result);
        }
    }

    pub(crate) fn on_fragment_read(
        &mut self,
        slot: Slot,
        request: &FetchRequest,
        step: FragmentStep,
        result: ReadResult,
    ) {
        let group = &self.replicas.groups[slot];
        let is_deleted = request.from.0 < group.first_kept().0 && !group.is_front_lost();
        match result {
            ReadResult::Found(found) => self.on_fragment(slot, request, step, found.slices, false),
            ReadResult::Absent if is_deleted => self.fetch_cold(slot, *request),
            ReadResult::Absent | ReadResult::Corrupt(_) => {
                self.reply_fetch(slot, request, FetchOutcome::Damaged)
            }
        }
    }

    fn on_fragment(
        &mut self,
        slot: Slot,
        request: &FetchRequest,
        step: FragmentStep,
        slices: InlineVec<Bytes>,
        is_hit: bool,
    ) {
        let group = &self.replicas.groups[slot];
        let block = trusted_blocks(&slices).next();
        let block = block.map(|it| (it.header().first_offset, it.fragment().is_some()));
        let start = group.trims().start();
        match (step, block) {
            (FragmentStep::Compare(own), Some((first, _))) if first == own => {
                self.read_fragment(slot, request, FragmentStep::Confirmed)
            }
            (FragmentStep::First, Some((first, true)))
                if first < start && start < group.end_offset() =>
            {
                self.read_fragment(slot, request, FragmentStep::Compare(first))
            }
            (FragmentStep::First, Some((first, _))) if first < start => {
                self.fetch_cold(slot, *request)
            }
            (FragmentStep::Compare(_), _) | (_, None) => self.fetch_cold(slot, *request),
            (FragmentStep::First | FragmentStep::Confirmed, Some(_)) => {
                let size = slices.iter().map(Bytes::len).sum::<usize>() as u64;
                match is_hit {
                    true => self.cx.counters.read_hit_bytes += size,
                    false => self.cx.counters.read_miss_bytes += size,
                }
                self.reply_blocks(slot, request, slices);
            }
        }
    }
}
