//! Answers block requests from peers and from offline repair tools, in any Raft role.
//!
//! Blocks are identified by index and checksum, so they need not be committed. A request for
//! trimmed blocks gets the log's snapshot.

use bytes::Bytes;

use super::Transfer;
use crate::InlineVec;
use crate::frame::Lane;
use crate::frame::code::BlockOutcome;
use crate::frame::peer::{ArchivedBlockRequest, BlockReply};
use crate::id::{GroupId, Index};
use crate::log::block::blocks;
use crate::shard::common::Slot;
use crate::shard::reader::{BlockQuery, Found, Origin, ReadResult, Recipient};
use crate::shard::replicas::Group;

impl Transfer<'_> {
    pub(crate) fn on_block_request(&mut self, from: Origin, body: &ArchivedBlockRequest) {
        let request = BlockQuery {
            from,
            number: body.number.to_native(),
            group: GroupId(body.group.to_native()),
            first: Index(body.first.to_native()),
            last: Index(body.last.to_native()),
            sum: body.sum.to_native(),
            fragment: (body.fragment_size.to_native(), body.fragment_sum.to_native()),
        };
        if request.last < request.first || request.last == Index(0) {
            self.cx.peer_fault_count += 1;
            return;
        }
        let outcome = match self.replicas.groups.find(request.group) {
            Some(slot) => self.accept_request(slot, request),
            None => Err(BlockOutcome::Absent),
        };
        if let Err(outcome) = outcome {
            self.reply_no_blocks(&request, outcome);
        }
    }

    fn accept_request(&mut self, slot: Slot, request: BlockQuery) -> Result<(), BlockOutcome> {
        let (group, last) = (&self.replicas.groups[slot], request.last);
        if !may_have(group, last, request.sum) {
            return Err(match group.gaps() {
                // The block is after a gap that is being filled, perhaps by the requester.
                Some(gaps) if gaps.keeps(last, request.sum) => BlockOutcome::Busy,
                _ if group.raft().possible_loss().lacks_blocks() && last > group.raft().last() => {
                    BlockOutcome::Lost
                }
                _ => BlockOutcome::Absent,
            });
        }
        if self.reader.is_busy() {
            return Err(BlockOutcome::Busy);
        }
        if request.first < group.first_kept() {
            if group.is_front_lost() {
                return Err(BlockOutcome::Lost);
            }
            self.load_head(slot, Recipient::Origin(request));
        } else if !self.queue_query(slot, request) {
            return Err(BlockOutcome::Busy);
        }
        Ok(())
    }

    pub(crate) fn on_query_read(&mut self, request: &BlockQuery, result: ReadResult) {
        self.end_chunk(result.size());
        match result {
            ReadResult::Found(found) if has_other_checksum(&found, request) => {
                self.reply_no_blocks(request, BlockOutcome::Absent);
            }
            ReadResult::Found(mut found) => {
                let count = found.count();
                let (size, sum) = request.fragment;
                let skip = found.omit(size, sum);
                let outcome = BlockOutcome::Found;
                self.reply_to_request(request, outcome, (count, skip), found.slices);
            }
            ReadResult::Absent => self.reply_no_blocks(request, BlockOutcome::Absent),
            ReadResult::Corrupt(_) => self.reply_no_blocks(request, BlockOutcome::Lost),
        }
    }

    pub(super) fn reply_trimmed(&mut self, request: &BlockQuery, head: Option<Bytes>) {
        let payload = InlineVec::from_iter(head);
        self.reply_to_request(request, BlockOutcome::Trimmed, (0, 0), payload);
    }

    fn reply_no_blocks(&mut self, request: &BlockQuery, outcome: BlockOutcome) {
        self.reply_to_request(request, outcome, (0, 0), InlineVec::new());
    }

    fn reply_to_request(
        &mut self,
        request: &BlockQuery,
        outcome: BlockOutcome,
        (count, skip): (u32, u32),
        payload: InlineVec<Bytes>,
    ) {
        let body = BlockReply {
            number: request.number,
            first: request.first.0,
            group: request.group.0,
            count,
            skip,
            outcome: outcome.code(),
        };
        let frame = self.cx.encoder.frame_with_blocks(&body, payload);
        match request.from {
            Origin::Peer(peer) => self.cx.send(peer, Lane::Bulk, frame),
            Origin::Client(connection) => self.cx.reply_frame(connection, frame),
        }
    }
}

/// False if memory shows that the block is not here. Below the tail, only a read can tell.
fn may_have(group: &Group, last: Index, sum: u32) -> bool {
    let tail = group.tail();
    let base = tail.base();
    let known = match tail.entry(last) {
        Some(entry) => Some(entry.sum),
        None => (last == base.index).then_some(base.sum),
    };
    last <= tail.last_index() && known.is_none_or(|known| known == sum)
}

/// Whether the last block read has a different checksum from the one requested.
fn has_other_checksum(found: &Found, request: &BlockQuery) -> bool {
    let last = found.slices.iter().flat_map(|slice| blocks(slice)).last();
    let last = last.and_then(Result::ok).map(|block| *block.header());
    found.last == request.last && last.is_none_or(|header| header.sum != request.sum)
}
