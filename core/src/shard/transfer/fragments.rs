//! Resumes a block at the byte where its connection broke. Otherwise a link that fails more often
//! than a block takes would never deliver one.
//!
//! The receiver keeps the partial block, and reports it in heartbeat replies and block requests. It
//! is identified by the block's checksum, so any replica can send the rest.

use std::borrow::Cow;

use bytes::Bytes;

use super::Transfer;
use crate::InlineVec;
use crate::frame::payload::Payload;
use crate::frame::peer::{AppendEntries, ArchivedFragment, Fragment};
use crate::frame::{Frame, Lane};
use crate::id::{GroupId, Index, NodeId, Term};
use crate::limits::FRAGMENT_COUNT_MAX;
use crate::log::block::scattered::ScatteredBlock;
use crate::log::block::{BlockHeader, blocks};
use crate::shard::common::Slot;
use crate::shard::reader::Found;

/// The start of a block, with at least its header.
#[derive(Debug)]
struct PartialBlock {
    header: BlockHeader,
    bytes: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct Fragments {
    /// The partial blocks that this node has received, oldest first.
    own: Vec<PartialBlock>,
    /// The partial blocks that peers last reported.
    reported: Vec<(NodeId, Fragment)>,
    /// Transfers resumed since startup.
    pub(crate) joined_count: u64,
}

/// The blocks in a frame, which may be cut off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Incoming<'a> {
    /// The number of blocks that the sender announced.
    pub(super) count: u32,
    /// Bytes omitted from the first block.
    pub(crate) skip: u32,
    pub(super) payload: Payload<'a>,
    pub(crate) is_cut: bool,
}

impl<'a> Incoming<'a> {
    pub(crate) fn whole(count: u32, skip: u32, frame: &Frame<'a>) -> Self {
        Self { count, skip, payload: frame.payload(), is_cut: false }
    }

    /// The blocks of a complete frame that spans receive buffers, if their headers are well-formed
    /// and their terms ascend within `terms`. Otherwise Raft would take corruption for a protocol violation.
    pub(crate) fn scattered_blocks(
        &self,
        group: GroupId,
        previous: Index,
        terms: (Term, Term),
    ) -> Option<InlineVec<ScatteredBlock<'a>>> {
        if self.is_cut || self.skip > 0 || self.payload.is_contiguous() {
            return None;
        }
        let blocks = ScatteredBlock::split(self.payload, group, previous, self.count)?;
        let own = blocks.iter().map(|block| block.header.term);
        let is_plausible = [terms.0].into_iter().chain(own).chain([terms.1]).is_sorted();
        is_plausible.then_some(blocks)
    }

    pub(crate) fn cut(count: u32, skip: u32, frame: &Frame<'a>) -> Self {
        Self { is_cut: true, ..Self::whole(count, skip, frame) }
    }
}

impl Fragments {
    fn find(&self, group: GroupId, index: Index) -> Option<&PartialBlock> {
        let mut own = self.own.iter();
        own.find(|own| (own.header.group, own.header.index) == (group, index))
    }

    /// The size of a partial block and the block's checksum; zeros if there is none.
    pub(crate) fn size_and_sum(&self, group: GroupId, index: Index) -> (u32, u32) {
        self.find(group, index).map_or((0, 0), |own| {
            let size = u32::try_from(own.bytes.len()).expect("a fragment is smaller than a block");
            (size, own.header.sum)
        })
    }

    /// Keeps a partial block, unless as much of it is already here.
    pub(super) fn keep(&mut self, group: GroupId, index: Index, bytes: &[u8]) {
        let header = BlockHeader::read(bytes).ok();
        let matches = |header: &BlockHeader| (header.group, header.index) == (group, index);
        let Some(header) = header.filter(matches) else {
            return; // The header is incomplete or corrupt.
        };
        if bytes.len() >= header.size as usize {
            // Complete but invalid.
            self.forget(group, index);
            return;
        }
        let (size, sum) = self.size_and_sum(group, index);
        if sum == header.sum && size as usize >= bytes.len() {
            return;
        }
        self.forget(group, index);
        if self.own.len() == FRAGMENT_COUNT_MAX {
            self.own.remove(0);
        }
        let bytes = bytes.to_vec();
        self.own.push(PartialBlock { header, bytes });
    }

    pub(crate) fn forget(&mut self, group: GroupId, index: Index) {
        self.own.retain(|own| (own.header.group, own.header.index) != (group, index));
    }

    /// Prepends the omitted bytes, and returns the complete blocks with their count. Keeps the rest
    /// of a frame that was cut off. `None` if the omitted bytes are not here.
    pub(crate) fn join<'a>(
        &mut self,
        group: GroupId,
        first: Index,
        sent: &Incoming<'a>,
    ) -> Option<(Cow<'a, [u8]>, u32)> {
        let mut joined = if sent.skip == 0 {
            sent.payload.contiguous()
        } else {
            let begin = &self.find(group, first)?.bytes;
            let mut joined = begin.get(..sent.skip as usize)?.to_vec();
            let chunks = sent.payload.chunks();
            chunks.for_each(|chunk| joined.extend_from_slice(chunk));
            self.joined_count += 1;
            Cow::Owned(joined)
        };
        if !sent.is_cut {
            return Some((joined, sent.count));
        }
        let (mut count, mut size) = (0, 0);
        for block in blocks(&joined).map_while(Result::ok) {
            count += 1;
            size += block.bytes().len();
        }
        let next = Index(first.0.saturating_add(u64::from(count)));
        self.keep(group, next, &joined[size..]);
        match &mut joined {
            Cow::Borrowed(bytes) => *bytes = &bytes[..size],
            Cow::Owned(bytes) => bytes.truncate(size),
        }
        Some((joined, count))
    }

    /// Replaces a peer's report.
    pub(crate) fn on_report(&mut self, from: NodeId, fragments: &[ArchivedFragment]) {
        self.reported.retain(|(peer, _)| *peer != from);
        let fragments = fragments.iter().take(FRAGMENT_COUNT_MAX).map(|fragment| Fragment {
            index: fragment.index.to_native(),
            group: fragment.group.to_native(),
            size: fragment.size.to_native(),
            sum: fragment.sum.to_native(),
        });
        self.reported.extend(fragments.map(|fragment| (from, fragment)));
    }

    /// The blocks without what a peer has reported of the first, if it has. A report is used once.
    pub(super) fn omit(&mut self, to: NodeId, group: GroupId, found: &Found) -> Option<Rest> {
        let matches = |(peer, fragment): &(NodeId, Fragment)| {
            (*peer, fragment.group, fragment.index) == (to, group.0, found.first.0)
        };
        let at = self.reported.iter().position(matches).filter(|_| !found.slices.is_empty())?;
        let (_, fragment) = self.reported.swap_remove(at);
        let mut rest = found.clone();
        let skip = rest.omit(fragment.size, fragment.sum);
        Some(Rest { skip, slices: rest.slices })
    }
}

/// Blocks without the first `skip` bytes, which the peer has.
pub(super) struct Rest {
    skip: u32,
    slices: InlineVec<Bytes>,
}

impl Transfer<'_> {
    /// The partial blocks to report to a leader.
    pub(crate) fn fragments_for(&mut self, leader: NodeId) -> Vec<Fragment> {
        let groups = &self.replicas.groups;
        let raft = |header: &BlockHeader| Some(groups[groups.find(header.group)?].raft());
        // Drops those that have since arrived whole.
        self.transfer.fragments.own.retain(|own| {
            let known = raft(&own.header).map(|raft| raft.known_index());
            known.is_some_and(|known| known < own.header.index)
        });
        let own = self.transfer.fragments.own.iter();
        let own =
            own.filter(|own| raft(&own.header).and_then(|raft| raft.leader()) == Some(leader));
        own.map(|own| Fragment {
            index: own.header.index.0,
            group: own.header.group.0,
            size: u32::try_from(own.bytes.len()).expect("a fragment is smaller than a block"),
            sum: own.header.sum,
        })
        .collect()
    }

    /// Sends an AppendEntries.
    pub(crate) fn send_blocks(&mut self, slot: Slot, to: NodeId, lane: Lane, found: &Found) {
        let group = &self.replicas.groups[slot];
        let rest = self.transfer.fragments.omit(to, group.id(), found);
        let (skip, slices) = match &rest {
            Some(rest) => (rest.skip, &rest.slices[..]),
            None => (0, &found.slices[..]),
        };
        let body = AppendEntries {
            term: group.raft().term().0,
            prev_index: found.prev_index.0,
            prev_term: found.prev_term.0,
            commit: group.raft().commit().0,
            group: group.id().0,
            count: found.count(),
            skip,
        };
        let undurable = match self.cx.shape.sends_early {
            true => None,
            false => group.entry(found.last).map(|entry| entry.place.lsn),
        };
        let undurable = undurable.filter(|lsn| *lsn >= self.replicas.journal.durable());
        match undurable {
            Some(lsn) => {
                let payload = slices.iter().cloned().collect();
                let frame = self.cx.encoder.frame_with_blocks(&body, payload);
                self.replicas().send_after(lsn, to, lane, frame);
            }
            None => self.cx.send_batched(to, lane, &body, slices),
        }
    }
}
