//! Sends blocks to followers. Cached blocks go on the data lane in the turn that seals them. Older
//! ones go on the bulk lane, so that a lagging follower does not delay the others.

use super::Replication;
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::frame::Lane;
use crate::id::{Index, NodeId};
use crate::limits::FRAME_PAYLOAD_SIZE_MAX;
use crate::raft::Progress;
use crate::shard::common::Slot;
use crate::shard::reader::{Found, Recipient, cached};
use crate::shard::replicas::Replicate;

impl Replication<'_> {
    /// Call it after the flush is sealed.
    pub(crate) fn send_replicates(&mut self) {
        if self.replicas.replicates.is_empty() {
            return;
        }
        let mut replicates = std::mem::take(&mut self.replicas.replicates);
        // Followers that are up to date get the same blocks, which are looked up once.
        for same in
            replicates.chunk_by(|a, b| (a.slot, a.first, a.last) == (b.slot, b.first, b.last))
        {
            let mut found = None;
            for replicate in same {
                self.send_replicate(replicate, &mut found);
            }
        }
        assert!(self.replicas.replicates.is_empty(), "sending queues no AppendEntries");
        replicates.clear();
        self.replicas.replicates = replicates;
    }

    /// `found` holds the blocks of the previous frame for the same range.
    fn send_replicate(&mut self, replicate: &Replicate, found: &mut Option<Found>) {
        let now = self.cx.now;
        let &Replicate { slot, to, term, prev_index, prev_term, mut first, last } = replicate;
        let group = &self.replicas.groups[slot];
        let is_over = group.raft().term() != term || !group.raft().is_leader();
        if is_over && !bugs::is_on(Bug::SendAfterStepDown) {
            return;
        }
        if last < first {
            let found = Found { prev_index, prev_term, first, last, slices: InlineVec::new() };
            // A probe must not overtake the chunk that it asks about.
            let lane = match self.awaits_chunk(slot, to) {
                true => Lane::Bulk,
                false => Lane::Data,
            };
            self.transfer().send_blocks(slot, to, lane, &found);
            return;
        }
        // A large window needs several frames.
        while first <= last {
            if found.as_ref().is_none_or(|it| it.first != first) {
                let group = &self.replicas.groups[slot];
                *found = cached(group, &self.replicas.journal, first, last, FRAME_PAYLOAD_SIZE_MAX);
            }
            let Some(found) = found else {
                self.replicas().notify_raft(slot, |raft, out| {
                    raft.missed(now, to, first, out);
                });
                return;
            };
            if self.awaits_chunk(slot, to) {
                self.replicas().notify_raft(slot, |raft, _| raft.put_off(to));
                return;
            }
            first = found.last.next();
            self.transfer().send_blocks(slot, to, Lane::Data, found);
        }
    }

    fn awaits_chunk(&self, slot: Slot, peer: NodeId) -> bool {
        let progress = self.replicas.groups[slot].raft().progress(peer);
        progress.is_some_and(Progress::awaits_chunk)
    }

    /// A follower needs blocks that are no longer in memory.
    pub(crate) fn on_catch_up(&mut self, slot: Slot, peer: NodeId, next: Index) {
        let now = self.cx.now;
        if !self.replicas.groups[slot].raft().is_leader() {
            return;
        }
        if !self.peers.liveness.is_heard(now, peer) {
            // Raft retries after a delay, or as soon as the peer is heard.
            self.replicas().notify_raft(slot, |raft, _| raft.catch_up_failed(peer));
            return;
        }
        if next < self.replicas.groups[slot].first_kept() {
            self.transfer().load_head(slot, Recipient::Follower(peer));
            return;
        }
        if !self.refer(slot, peer, next) {
            self.transfer().queue_chunk(slot, peer, next);
        }
    }
}
