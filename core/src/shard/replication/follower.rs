//! Receives blocks, and copies the new ones unchanged into the journal.
//!
//! Blocks that span receive buffers and only extend the log are validated as they are copied. All
//! others are validated first, because an invalid header must never truncate the log.

use super::Replication;
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::frame::peer::ArchivedAppendEntries;
use crate::id::{GroupId, Index, NodeId, Term};
use crate::log::Entry;
use crate::log::Journal;
use crate::log::block::scattered::ScatteredBlock;
use crate::log::block::{Block, BlockError, BlockHeader};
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
        let claim = AppendClaim {
            supplier: Supplier::Leader(from),
            term: Term(body.term.to_native()),
            prev_index,
            prev_term: Term(body.prev_term.to_native()),
            commit: Index(body.commit.to_native()),
        };
        let replica = &self.replicas.groups[slot];
        let is_extension = replica.gaps().is_none() && replica.raft().last() == prev_index;
        let terms = (claim.prev_term, claim.term);
        if is_extension && let Some(blocks) = sent.scattered_blocks(group, prev_index, terms) {
            self.note_sent(slot, &blocks);
            return self.append_blocks(slot, &claim, &blocks);
        }
        let Some((payload, count)) = self.transfer.fragments.join(group, first, sent) else {
            return; // The leader will resend the whole block.
        };
        let Some(checked) = check_blocks(&payload, group, prev_index, count) else {
            self.on_bad_blocks(group, first, sent);
            return;
        };
        self.note_sent(slot, &checked);
        self.take_blocks(slot, &claim, &checked);
    }

    fn note_sent(&mut self, slot: Slot, blocks: &[impl Received]) {
        if let (Some(first), Some(last)) = (blocks.first(), blocks.last()) {
            let (first, last) = (first.header().index, last.header().index);
            self.replication.pulls.on_sent(slot, first, last);
        }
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

    /// Uses validated blocks to fill gaps and to extend the log.
    pub(super) fn take_blocks(&mut self, slot: Slot, claim: &AppendClaim, checked: &[Block<'_>]) {
        let count = self.repair().fill_from_leader(slot, checked);
        self.append_blocks(slot, claim, &checked[..count]);
    }

    /// Passes blocks to Raft, and copies those that it accepts.
    fn append_blocks<B: Received>(&mut self, slot: Slot, claim: &AppendClaim, blocks: &[B]) {
        let now = self.cx.now;
        // With a full journal, Raft sees only blocks that are already here, or it could truncate
        // without storing a replacement. It must see those, because commits are what frees space.
        let in_reserve = blocks.first().map(B::header).is_some_and(|first| {
            first.kind.is_control(first.size as usize)
                || self.replicas.journal.takes_priority(first.group)
        });
        let mut ahead = self.replication.space_queue.ahead_of(now, slot);
        let mut yields = false;
        // While segment writes are behind, busy logs queue for the shared room, and quiet ones have their reserve.
        if self.replicas.intake.limit_of(self.cx.config.me).is_some() {
            let (group, shape) = (&self.replicas.groups[slot], &self.cx.shape);
            let size = blocks.iter().map(|it| it.header().size).sum();
            let reserved = std::mem::take(&mut ahead) * shape.ring.run_size;
            yields = self.replicas.must_leave_room(group, size, reserved as u64, shape);
        }
        let count = if in_reserve || !yields && self.replicas.journal.takes_copies(ahead) {
            blocks.len()
        } else {
            let tail = self.replicas.groups[slot].tail();
            let is_here =
                |block: &&B| tail.term_at(block.header().index) == Some(block.header().term);
            blocks.iter().take_while(is_here).count()
        };
        let ids: InlineVec<BlockId> = blocks[..count]
            .iter()
            .map(|block| BlockId { index: block.header().index, term: block.header().term })
            .collect();
        let request = AppendRequest {
            term: claim.term,
            prev_index: claim.prev_index,
            prev_term: claim.prev_term,
            commit: claim.commit,
            blocks: &ids,
        };
        let mut accepted = None;
        self.replicas().pass_to_raft(slot, request.term, |raft, out| {
            accepted = match claim.supplier {
                Supplier::Leader(leader) => raft.append_entries(now, leader, &request, out),
                Supplier::Source => raft.append_decided(now, &request, out),
            };
        });
        let mut is_short =
            count < blocks.len() && request.term == self.replicas.groups[slot].raft().term();
        let Some(accepted) = accepted else {
            self.update_space_queue(slot, is_short, false);
            return;
        };
        let mut entries: InlineVec<Entry> = InlineVec::with_capacity(blocks.len());
        let tail = self.replicas.groups[slot].tail();
        let mut link = (tail.next_offset(), tail.last_sum());
        for block in &blocks[accepted.skip..] {
            // Index and term match. A different offset or checksum means that the logs have
            // diverged.
            let header = block.header();
            if (header.first_offset, header.previous_sum) != link {
                self.cx.peer_fault_count += 1;
                break;
            }
            link = (header.next_offset(), header.sum);
            // The space may be gone or reserved for other groups. The rest will be resent.
            let is_omitted = ahead > 0 && !in_reserve && !self.replicas.journal.takes_copies(ahead);
            let copied = (!is_omitted).then(|| block.copy_to(&mut self.replicas.journal));
            let Some(copied) = copied.flatten() else {
                is_short = true;
                break;
            };
            let Ok((entry, block)) = copied else {
                self.cx.peer_fault_count += 1;
                break;
            };
            self.replicas.groups[slot].on_block_copied(&block);
            self.replicas.sizes.uncommitted += u64::from(entry.size);
            if let Supplier::Leader(leader) = claim.supplier {
                self.replicas.intake.on_block(leader, entry.size);
                self.cx.stages.on_copied(leader, entry.place.lsn, entry.record_count);
            }
            entries.push(entry);
        }
        self.update_space_queue(slot, is_short, !entries.is_empty());
        let Some(first) = entries.first() else {
            return;
        };
        // The leader's blocks replace those after a gap, also for the next recovery.
        self.repair().abandon_gaps(slot);
        self.replicas.groups[slot].on_journaled(first.place.lsn);
        let group = &mut self.replicas.groups[slot];
        let members = group.producers().configurations_after(group.raft().last());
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
            self.replication.space_queue.on_rejected(now, slot, has_some, until);
        } else if has_some {
            self.replication.space_queue.on_served(slot);
        }
    }
}

/// A block's place in the journal, and its validated bytes; `None` if the journal is full.
type Copied<'a> = Option<Result<(Entry, Block<'a>), BlockError>>;

/// A block from a peer.
trait Received {
    fn header(&self) -> &BlockHeader;
    fn copy_to<'a>(&'a self, journal: &'a mut Journal) -> Copied<'a>;
}

impl Received for Block<'_> {
    fn header(&self) -> &BlockHeader {
        Block::header(self)
    }

    fn copy_to<'a>(&'a self, journal: &'a mut Journal) -> Copied<'a> {
        Some(Ok((journal.copy_block(self)?, *self)))
    }
}

impl Received for ScatteredBlock<'_> {
    fn header(&self) -> &BlockHeader {
        &self.header
    }

    fn copy_to<'a>(&'a self, journal: &'a mut Journal) -> Copied<'a> {
        journal.copy_scattered(self)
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
