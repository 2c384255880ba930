//! Fencing tokens, appends that depend on the log's end, and ending a producer's epoch.
//!
//! An append is accepted against the end of the leader's log, so it commits only after the state that
//! it relied on. It is refused only against committed state, so the refusal covers all its attempts.

use super::Requests;
use super::append::AppendRefusal;
use super::retries::Ack;
use crate::bugs::{self, Bug};
use crate::frame::code::NotCommittedReason;
use crate::frame::extension::append::{Conditions, Operation, Reason};
use crate::id::{Index, Offset};
use crate::log::block::AppendHeader;
use crate::log::producers::{ProducerRefusal, Verdict};
use crate::log::state::log_state::Change;
use crate::shard::common::Slot;
use crate::topology::CATALOG;

/// A reply to an append that stores nothing.
#[derive(Clone, Copy, Debug)]
pub(super) enum Confirmed {
    Refusal(Reason),
    /// The log's fencing token.
    Token,
    /// The offset of the batch that this one repeats.
    Retry,
    /// The offset of a batch with the same sequence and other bytes.
    OtherBytes,
}

impl Requests<'_> {
    /// Whether clients may append to the log and trim it. If not, they try again.
    pub(super) fn takes_writes(&self, slot: Slot) -> bool {
        let group = &self.replicas.groups[slot];
        group.log().restoring.is_none()
            && (self.cx.topology.takes_writes() || group.id() == CATALOG)
    }

    /// The offset of the next record, after those of the open block.
    pub(super) fn next_offset(&self, slot: Slot) -> Offset {
        let (group, open) = (&self.replicas.groups[slot], self.replicas.journal.open_block());
        let open = open.filter(|block| block.start().group == group.id());
        open.map_or(group.tail().next_offset(), |block| block.next_offset())
    }

    /// Checks a new append's conditions, and raises the log's token to the append's.
    pub(super) fn apply_conditions(
        &mut self,
        slot: Slot,
        conditions: &Conditions,
    ) -> Result<(), AppendRefusal> {
        let group = &self.replicas.groups[slot];
        let fence = match bugs::is_on(Bug::UncommittedFenceIgnored) {
            true => group.producers().committed_fence(),
            false => group.producers().state().fence,
        };
        if conditions.token < fence {
            return Err(match group.producers().committed_fence() {
                committed if conditions.token < committed => {
                    AppendRefusal::extended(Reason::StaleToken, committed)
                }
                _ => AppendRefusal::uncommitted(),
            });
        }
        if let Some(wanted) = conditions.if_end.map(Offset) {
            let end = self.next_offset(slot);
            if (group.end_offset()..end).contains(&wanted) {
                return Err(AppendRefusal::uncommitted());
            }
            if wanted != end {
                return Err(AppendRefusal::extended(Reason::EndMismatch, group.end_offset().0));
            }
        }
        if conditions.token > fence {
            self.put_control(slot, Change::Fence(conditions.token))?;
        }
        Ok(())
    }

    /// Replies once a quorum has confirmed this leader, because a deposed one may have outdated state.
    pub(super) fn reply_if_leader(&mut self, slot: Slot, ack: Ack, reply: Confirmed) {
        self.replicas().close_block();
        self.requests.next_read += 1;
        let (id, now) = (self.requests.next_read, self.cx.now);
        self.requests.logs[slot].confirming.insert(id, (ack, reply));
        self.replicas().notify_raft(slot, |raft, out| raft.read(now, id, out));
    }

    /// The read with this id has ended.
    pub(super) fn settle_reply(&mut self, slot: Slot, id: u64, is_leader: bool) {
        let Some((ack, reply)) = self.requests.logs[slot].confirming.remove(&id) else {
            return;
        };
        let refusal = match reply {
            _ if !is_leader => AppendRefusal::of(NotCommittedReason::NotLeader),
            Confirmed::Refusal(reason) => AppendRefusal::extended(reason, 0),
            Confirmed::Retry => match self.on_retry(slot, ack) {
                Ok(()) => return,
                Err(refusal) => refusal,
            },
            Confirmed::OtherBytes => return self.reply_other_bytes(slot, ack),
            Confirmed::Token => {
                let group = &self.replicas.groups[slot];
                let offset = Offset(group.producers().committed_fence());
                return self.reply_committed(Ack { offset, ..ack }, group.raft().term());
            }
        };
        let reply = self.refusal_reply(slot, ack.request, refusal);
        self.cx.reply(ack.connection, &reply);
    }

    /// Handles an operation without records. It commits a block, so its answer is current. Only reading the
    /// token writes nothing, so that a backup works on a full disk.
    pub(super) fn control(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        if (conditions.operation, conditions.token) == (Operation::Fence, 0) {
            self.reply_if_leader(slot, ack, Confirmed::Token);
            return Ok(());
        }
        self.replicas().close_block();
        let group = &self.replicas.groups[slot];
        let (fence, term, end) =
            (group.producers().state().fence, group.raft().term(), group.tail().next_offset());
        let AppendHeader { producer, epoch, sequence, .. } = *header;
        let (change, offset) = if conditions.operation == Operation::Fence {
            let token = fence.max(conditions.token);
            (Change::Fence(token), Offset(token))
        } else if let Verdict::Refuse(ProducerRefusal::Fenced { .. }) =
            group.producers().judge(producer, epoch, sequence, 1, end)
        {
            // A later epoch has ended it already.
            (Change::Fence(fence), end)
        } else {
            self.requests.logs[slot].readmissions.revoke(producer);
            (Change::EndEpoch { producer, epoch, term, end }, end)
        };
        let index = self.put_control(slot, change)?;
        self.requests.logs[slot].acks.push_back(Ack { index, offset, ..ack });
        Ok(())
    }

    /// One at a time, because followers store these blocks in their journal's reserve.
    fn put_control(&mut self, slot: Slot, change: Change) -> Result<Index, AppendRefusal> {
        if self.requests.logs[slot].control > self.replicas.groups[slot].raft().commit() {
            return Err(AppendRefusal::uncommitted());
        }
        self.requests.logs[slot].control = self.put_change(slot, change)?;
        Ok(self.requests.logs[slot].control)
    }

    pub(super) fn put_change(
        &mut self,
        slot: Slot,
        change: Change,
    ) -> Result<Index, AppendRefusal> {
        let (journal, id) = (&self.replicas.journal, self.replicas.groups[slot].id());
        let has_room = journal.pressure().size_free > 0 || journal.takes_priority(id);
        if !has_room || self.storage().is_backed_up(slot) {
            return Err(self.journal_full());
        }
        self.replicas().close_block();
        let entry = self.replicas().put_change(slot, change).ok_or(self.journal_full())?;
        Ok(self.replicas.groups[slot].propose(entry))
    }
}
