//! Fetches lost blocks from one member after another, until one supplies them or all have failed.
//!
//! A reply counts once, and only from the peer that was asked. Request numbers include the journal
//! generation, so replies to an earlier process are ignored.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Transfer;
use super::timeout::FetchTimeout;
use crate::frame::code::BlockOutcome;
use crate::frame::peer::{ArchivedBlockReply, BlockRequest};
use crate::frame::{Frame, Lane};
use crate::id::{GroupId, Index, Nanos, NodeId};
use crate::limits::{ASK_COUNT_MAX, ASK_SIZE_MAX};
use crate::shard::common::{BlockRange, FetchFailure, Slot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    Journal,
    Rebuild,
    Gap,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fetched {
    pub(crate) range: BlockRange,
    /// A prefix of the range, in buffers of whole blocks: all of it, or up to the size limit. A
    /// rebuild that gave the previous checksum may get a shorter prefix. Empty on failure.
    pub(crate) blocks: Vec<Bytes>,
    pub(crate) failures: Vec<(NodeId, FetchFailure)>,
    /// The unvalidated snapshots of peers that have trimmed the range.
    pub(crate) heads: Vec<Bytes>,
}

#[derive(Debug)]
pub(crate) struct BlockFetch {
    slot: Slot,
    requester: Requester,
    range: BlockRange,
    /// Peers not asked yet; the next is last.
    candidates: Vec<NodeId>,
    failures: Vec<(NodeId, FetchFailure)>,
    heads: Vec<Bytes>,
    /// The blocks from the current peer.
    blocks: Vec<Bytes>,
    size: usize,
    /// The longest prefix from a peer that then failed.
    part: Vec<Bytes>,
    /// The blocks that the current peer has yet to send.
    remaining: BlockRange,
    to: NodeId,
    number: u64,
    due: Nanos,
}

#[derive(Debug)]
pub(super) struct Fetches {
    /// Fetches in flight.
    pub(super) list: Vec<BlockFetch>,
    pub(super) waiting: VecDeque<BlockFetch>,
    last_number: u64,
    timeout: FetchTimeout,
}

impl Fetches {
    pub(super) fn new(generation: u64) -> Self {
        Self {
            list: Vec::new(),
            waiting: VecDeque::new(),
            last_number: generation << 32,
            timeout: FetchTimeout::default(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.list.iter().map(|fetch| fetch.due).min()
    }
}

impl BlockFetch {
    /// Starts over with the next peer.
    fn begin(&mut self) {
        let may_be_part = self.requester == Requester::Rebuild && self.range.previous_sum.is_some();
        if may_be_part && self.size > self.part.iter().map(Bytes::len).sum() {
            self.part = std::mem::take(&mut self.blocks);
        }
        self.blocks.clear();
        self.size = 0;
        self.remaining = self.range;
    }

    fn take(&mut self, group: GroupId, payload: &[u8], count: u32) -> Result<(), FetchFailure> {
        let blocks = self.remaining.validate(group, payload, count)?;
        let last = blocks[blocks.len() - 1].header();
        self.blocks.push(Bytes::copy_from_slice(payload));
        self.size += payload.len();
        self.remaining.first = last.index.next();
        self.remaining.previous_sum = Some(last.sum);
        Ok(())
    }

    fn is_enough(&self) -> bool {
        self.remaining.first > self.range.last || self.size >= ASK_SIZE_MAX
    }
}

impl Transfer<'_> {
    /// Starts a fetch, which ends with exactly one event.
    pub(crate) fn fetch(&mut self, slot: Slot, requester: Requester, range: BlockRange) {
        assert!(range.first <= range.last && range.last > Index(0));
        // Varies the first peer to spread the load.
        let mut candidates: Vec<NodeId> =
            self.replicas.groups[slot].sources(self.cx.config.me).collect();
        let turn = range.first.0 as usize % candidates.len().max(1);
        candidates.rotate_left(turn);
        self.transfer.fetches.waiting.push_back(BlockFetch {
            slot,
            requester,
            range,
            candidates,
            failures: Vec::new(),
            heads: Vec::new(),
            blocks: Vec::new(),
            size: 0,
            part: Vec::new(),
            remaining: range,
            to: NodeId(0),
            number: 0,
            due: self.cx.now,
        });
        self.start_fetches();
    }

    /// Drops a group's fetches without an event.
    pub(super) fn cancel_fetches(&mut self, slot: Slot) {
        self.transfer.fetches.list.retain(|fetch| fetch.slot != slot);
        self.transfer.fetches.waiting.retain(|fetch| fetch.slot != slot);
        self.start_fetches();
    }

    fn start_fetches(&mut self) {
        while self.transfer.fetches.list.len() < ASK_COUNT_MAX
            && let Some(fetch) = self.transfer.fetches.waiting.pop_front()
        {
            self.try_next_peer(fetch);
        }
    }

    fn try_next_peer(&mut self, mut fetch: BlockFetch) {
        fetch.begin();
        while let Some(peer) = fetch.candidates.pop() {
            if self.peers.liveness.is_heard(self.cx.now, peer) {
                fetch.to = peer;
                self.send_fetch(fetch);
                return;
            }
            fetch.failures.push((peer, FetchFailure::Silent));
        }
        self.finish_fetch(fetch);
    }

    fn send_fetch(&mut self, mut fetch: BlockFetch) {
        fetch.number = self.request_blocks(fetch.slot, fetch.to, fetch.remaining, (0, 0));
        let now = self.cx.now;
        fetch.due = now.after(self.transfer.fetches.timeout.get(now));
        self.transfer.fetches.list.push(fetch);
    }

    fn finish_fetch(&mut self, fetch: BlockFetch) {
        let fetched = Fetched {
            range: fetch.range,
            blocks: if fetch.blocks.is_empty() { fetch.part } else { fetch.blocks },
            failures: fetch.failures,
            heads: fetch.heads,
        };
        self.transfer.events.push_back((fetch.slot, fetch.requester, fetched));
        self.start_fetches();
    }

    pub(crate) fn on_block_reply(
        &mut self,
        from: NodeId,
        body: &ArchivedBlockReply,
        frame: &Frame<'_>,
    ) {
        let number = body.number.to_native();
        let mut list = self.transfer.fetches.list.iter();
        // Late, duplicate, or from another peer.
        let Some(at) = list.position(|fetch| fetch.number == number && fetch.to == from) else {
            let timeout = &mut self.transfer.fetches.timeout;
            timeout.on_unexpected_reply(self.cx.now, number);
            return;
        };
        let mut fetch = self.transfer.fetches.list.swap_remove(at);
        let group = self.replicas.groups[fetch.slot].id();
        let matches =
            body.group.to_native() == group.0 && body.first.to_native() == fetch.remaining.first.0;
        let failure = match BlockOutcome::from_code(body.outcome) {
            Some(BlockOutcome::Found) if matches && fetch.remaining.first > Index(0) => {
                let payload = frame.payload().contiguous();
                fetch.take(group, &payload, body.count.to_native())
            }
            Some(BlockOutcome::Absent) if matches => Err(FetchFailure::Absent),
            Some(BlockOutcome::Lost) if matches => Err(FetchFailure::Lost),
            Some(BlockOutcome::Trimmed) if matches => {
                let head = frame.payload().contiguous();
                if !head.is_empty() {
                    fetch.heads.push(Bytes::copy_from_slice(&head));
                }
                Err(FetchFailure::Trimmed)
            }
            Some(BlockOutcome::Busy) if matches => Err(FetchFailure::Busy),
            _ => Err(FetchFailure::Invalid),
        };
        match failure {
            Ok(()) if fetch.is_enough() => self.finish_fetch(fetch),
            Ok(()) => self.send_fetch(fetch),
            Err(failure) => {
                self.cx.peer_fault_count += u64::from(failure == FetchFailure::Invalid);
                fetch.failures.push((from, failure));
                self.try_next_peer(fetch);
            }
        }
    }

    pub(crate) fn expire_fetches(&mut self) {
        let over: Vec<BlockFetch> =
            self.transfer.fetches.list.extract_if(.., |fetch| fetch.due <= self.cx.now).collect();
        for mut fetch in over {
            self.transfer.fetches.timeout.on_expired(fetch.number);
            fetch.failures.push((fetch.to, FetchFailure::Silent));
            self.try_next_peer(fetch);
        }
    }

    /// Sends a block request and returns its number. `fragment` is the size and checksum of the part
    /// of the first block that is already here.
    pub(crate) fn request_blocks(
        &mut self,
        slot: Slot,
        to: NodeId,
        range: BlockRange,
        fragment: (u32, u32),
    ) -> u64 {
        self.transfer.fetches.last_number += 1;
        let number = self.transfer.fetches.last_number;
        let frame = self.cx.encoder.frame(&BlockRequest {
            number,
            first: range.first.0,
            last: range.last.0,
            group: self.replicas.groups[slot].id().0,
            sum: range.sum,
            fragment_size: fragment.0,
            fragment_sum: fragment.1,
        });
        self.cx.send(to, Lane::Bulk, frame);
        number
    }
}
