//! Sends blocks to followers. Cached blocks go on the data lane in the turn that seals them. Older
//! ones go on the bulk lane, so that a lagging follower does not delay the others.

use super::Replication;
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::frame::Lane;
use crate::id::{Index, NodeId};
use crate::raft::Progress;
use crate::shard::common::{Cursor, Slot};
use crate::shard::reader::{Found, Recipient, cached};
use crate::shard::replicas::Replicate;

impl Replication<'_> {
    /// Call it after the flush is sealed.
    pub(crate) fn send_replicates(&mut self) {
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_active(&mut cursor) {
            if self.replicas.groups[slot].has_replicates() {
                self.send_replicates_of(slot);
            }
        }
    }

    fn send_replicates_of(&mut self, slot: Slot) {
        let replicates = self.replicas.groups[slot].take_replicates();
        for replicate in &replicates {
            self.send_replicate(slot, replicate);
        }
        self.replicas.groups[slot].on_replicates_sent(replicates);
    }

    fn send_replicate(&mut self, slot: Slot, replicate: &Replicate) {
        let now = self.cx.now;
        let &Replicate { to, term, prev_index, prev_term, mut first, last } = replicate;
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
            self.transfer().send_blocks(slot, to, lane, found);
            return;
        }
        // A large window needs several frames.
        while first <= last {
            let group = &self.replicas.groups[slot];
            let size_max = crate::limits::FRAME_PAYLOAD_SIZE_MAX;
            let Some(found) = cached(group, &self.replicas.journal, first, last, size_max) else {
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
