//! Receives blocks: validates all of them, then copies the new ones unchanged into the journal.

use super::Replication;
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::frame::peer::ArchivedAppendEntries;
use crate::id::{GroupId, Index, NodeId, Term};
use crate::log::Entry;
use crate::log::block::{Block, BlockKind};
use crate::raft::{AppendRequest, BlockId, Outbox, Raft};
use crate::shard::common::{Slot, check_blocks};
use crate::shard::transfer::Incoming;

impl Replication<'_> {
    pub(crate) fn on_append_entries(
        &mut self,
        from: NodeId,
        body: &ArchivedAppendEntries,
        sent: &Incoming<'_>,
    ) {
        let group = GroupId(body.group.to_native());
        let Some(slot) = self.replicas.active_slot(group) else {
            return;
        };
        let prev_index = Index(body.prev_index.to_native());
        let first = Index(prev_index.0.saturating_add(1));
        let Some((payload, count)) = self.transfer.fragments.join(group, first, sent) else {
            return; // The leader will resend the whole block.
        };
        let Some(checked) = check_blocks(&payload, group, prev_index, count) else {
            self.on_bad_blocks(group, first, sent);
            return;
        };
        if let Some(last) = checked.last() {
            self.replication
                .pulls
                .on_sent(slot, first, last.header().index);
        }
        let claim = AppendClaim {
            supplier: Supplier::Leader(from),
            term: Term(body.term.to_native()),
            prev_index,
            prev_term: Term(body.prev_term.to_native()),
            commit: Index(body.commit.to_native()),
        };
        self.take_blocks(slot, &claim, &checked);
    }

    pub(super) fn on_bad_blocks(&mut self, group: GroupId, first: Index, sent: &Incoming<'_>) {
        if sent.skip > 0 {
            // The saved partial block may be the corrupt part.
            self.transfer.fragments.forget(group, first);
        } else {
            // The sender's own bytes are bad. The blocks will be sent again.
            self.cx.peer_fault_count += 1;
        }
    }

    /// Passes validated blocks to Raft, and copies those that it accepts.
    pub(super) fn take_blocks(&mut self, slot: Slot, claim: &AppendClaim, checked: &[Block<'_>]) {
        let now = self.cx.now;
        let checked = &checked[..self.repair().fill_from_leader(slot, checked)];
        // With a full journal, Raft sees only blocks that are already here, or it could truncate
        // without storing a replacement. It must see those, because commits are what frees space.
        let in_reserve = checked
            .first()
            .is_some_and(|block| block.header().kind != BlockKind::Records);
        let ahead = self.replication.space_queue.ahead_of(now, slot);
        let count = if in_reserve || self.replicas.journal.takes_copies(ahead) {
            checked.len()
        } else {
            let tail = self.replicas.groups[slot].tail();
            let is_here = |block: &&Block<'_>| {
                tail.term_at(block.header().index) == Some(block.header().term)
            };
            checked.iter().take_while(is_here).count()
        };
        let ids: InlineVec<BlockId> = checked[..count]
            .iter()
            .map(|block| BlockId {
                index: block.header().index,
                term: block.header().term,
            })
            .collect();
        let request = AppendRequest {
            term: claim.term,
            prev_index: claim.prev_index,
            prev_term: claim.prev_term,
            commit: claim.commit,
            blocks: &ids,
        };
        let mut accepted = None;
        self.replicas()
            .pass_to_raft(slot, request.term, |raft, out| {
                accepted = match claim.supplier {
                    Supplier::Leader(leader) => raft.append_entries(now, leader, &request, out),
                    Supplier::Source => raft.append_decided(now, &request, out),
                };
            });
        let mut is_short =
            count < checked.len() && request.term == self.replicas.groups[slot].raft.term();
        let Some(accepted) = accepted else {
            self.update_space_queue(slot, is_short, false);
            return;
        };
        let mut entries: InlineVec<Entry> = InlineVec::with_capacity(checked.len());
        let tail = self.replicas.groups[slot].tail();
        let mut link = (tail.next_offset(), tail.last_sum());
        for block in &checked[accepted.skip..] {
            // Index and term match. A different offset or checksum means that the logs have
            // diverged.
            let header = block.header();
            if (header.first_offset, header.previous_sum) != link {
                self.cx.peer_fault_count += 1;
                break;
            }
            link = (header.next_offset(), header.sum);
            // The space may be gone or reserved for other groups. The rest will be resent.
            let is_left_out =
                ahead > 0 && !in_reserve && !self.replicas.journal.takes_copies(ahead);
            let copied = (!is_left_out).then(|| self.replicas.journal.copy_block(block));
            let Some(entry) = copied.flatten() else {
                is_short = true;
                break;
            };
            self.replicas.groups[slot].producers.note_block(block);
            self.replicas.groups[slot].trims.note_block(block);
            self.replicas.sizes.uncommitted += u64::from(entry.size);
            entries.push(entry);
        }
        self.update_space_queue(slot, is_short, !entries.is_empty());
        let Some(first) = entries.first() else {
            return;
        };
        // The leader's blocks replace those after a gap, also for the next recovery.
        self.repair().abandon_gaps(slot);
        self.replicas.groups[slot].floor.on_put(first.place.lsn);
        self.cx.stages.on_copied(first.place.lsn);
        let group = &mut self.replicas.groups[slot];
        let members = group.producers.configurations_after(group.raft.last());
        if !members.is_empty() {
            // The topology here may not show the upgrade yet.
            group.raft.enable_changes();
        }
        let apply_to =
            |raft: &mut Raft, out: &mut Outbox| raft.appended_with(now, &entries, &members, out);
        if bugs::is_on(Bug::CopiedBlocksNotReported) {
            self.replicas().with_raft(slot, apply_to);
        } else {
            self.replicas().notify_raft(slot, apply_to);
        }
    }

    fn update_space_queue(&mut self, slot: Slot, is_short: bool, has_some: bool) {
        let now = self.cx.now;
        if is_short {
            // A live leader retries within an election timeout.
            let until = now.after(self.peers.liveness.timeouts().election);
            self.replication
                .space_queue
                .on_rejected(now, slot, has_some, until);
        } else if has_some {
            self.replication.space_queue.on_served(slot);
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Supplier {
    /// The blocks also count as a heartbeat.
    Leader(NodeId),
    /// The follower that the leader referred to.
    Source,
}

/// The fields of an AppendEntries, or their equivalent for pulled blocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendClaim {
    pub(super) supplier: Supplier,
    pub(super) term: Term,
    pub(super) prev_index: Index,
    pub(super) prev_term: Term,
    pub(super) commit: Index,
}
