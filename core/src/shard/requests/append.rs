//! Validates appends, copies them once into the journal, and acknowledges them on commit.
//!
//! Consecutive appends to one log within a turn share a block. There is no linger timer.

use super::readmission::Sender;
use super::retries::Ack;
use super::{RETRY_AFTER_US, Requests};
use crate::bugs::{self, Bug};
use crate::frame::Frame;
use crate::frame::client::{AppendReply, ArchivedAppend};
use crate::frame::code::{Durability, NotCommittedReason, Outcome};
use crate::id::{
    ConnectionId, Epoch, Index, NodeId, Offset, ProducerId, RequestId, Sequence, Term,
};
use crate::log::block::{AppendHeader, BlockError, BlockKind};
use crate::log::producers::{ProducerRefusal, Verdict};
use crate::raft::ProposeRefusal;
use crate::shard::Shortage;
use crate::shard::common::Slot;
use crate::shard::replicas::Group;

#[derive(Clone, Copy, Debug)]
struct AppendRefusal {
    reason: NotCommittedReason,
    leader: Option<NodeId>,
    retry_after_us: u32,
    /// Depends on the reason: the expected sequence, the newest epoch or the end offset.
    detail: u64,
}

impl AppendRefusal {
    fn of(reason: NotCommittedReason) -> Self {
        Self {
            reason,
            leader: None,
            retry_after_us: 0,
            detail: 0,
        }
    }

    fn overloaded() -> Self {
        Self {
            retry_after_us: RETRY_AFTER_US,
            ..Self::of(NotCommittedReason::Overloaded)
        }
    }
}

impl Requests<'_> {
    pub(crate) fn on_append(
        &mut self,
        slot: Slot,
        connection: ConnectionId,
        body: &ArchivedAppend,
        frame: &Frame<'_>,
    ) {
        let request = RequestId(body.request.to_native());
        if let Err(refusal) = self.append(slot, connection, request, body, frame) {
            // The term lets a client recognise a stale leader.
            let term = self.replicas.groups[slot].raft.term().0;
            let reply = AppendReply {
                request: request.0,
                offset: refusal.detail,
                term,
                leader: refusal.leader.unwrap_or_default().0,
                retry_after_us: refusal.retry_after_us,
                outcome: Outcome::NotCommitted.code(),
                reason: refusal.reason.code(),
                durability: 0,
            };
            self.cx.reply(connection, &reply);
        }
    }

    fn append(
        &mut self,
        slot: Slot,
        connection: ConnectionId,
        request: RequestId,
        body: &ArchivedAppend,
        frame: &Frame<'_>,
    ) -> Result<(), AppendRefusal> {
        let header = AppendHeader {
            payload_sum: frame.header.payload_sum,
            payload_size: frame.header.payload_size,
            producer: ProducerId(body.producer.to_native()),
            sequence: Sequence(body.sequence.to_native()),
            epoch: Epoch(body.epoch.to_native()),
            record_count: body.record_count.to_native(),
        };

        match header.judge() {
            Ok(()) => {}
            Err(BlockError::PayloadSize) => {
                return Err(AppendRefusal::of(NotCommittedReason::RecordTooLarge));
            }
            Err(_) => return Err(AppendRefusal::of(NotCommittedReason::Malformed)),
        }
        let group = &self.replicas.groups[slot];
        if group.is_stopped() {
            return Err(AppendRefusal::of(NotCommittedReason::NotLeader));
        }
        if self.requests.is_stopping && group.raft.is_leader() {
            return Err(AppendRefusal::of(NotCommittedReason::Stopping));
        }
        group.raft.can_propose().map_err(|refusal| match refusal {
            ProposeRefusal::NotLeader { leader } => AppendRefusal {
                leader,
                ..AppendRefusal::of(NotCommittedReason::NotLeader)
            },
            ProposeRefusal::Transferring => AppendRefusal {
                retry_after_us: RETRY_AFTER_US,
                ..AppendRefusal::of(NotCommittedReason::Transferring)
            },
            ProposeRefusal::Full => AppendRefusal::overloaded(),
        })?;
        self.check_share(group)?;
        let AppendHeader {
            producer,
            epoch,
            sequence,
            record_count,
            ..
        } = header;
        let offset_min = Offset(body.offset_min.to_native());
        let verdict = group
            .producers
            .judge(producer, epoch, sequence, record_count, offset_min);
        let ack = Ack {
            connection,
            request,
            ..Ack::default()
        };
        let sender = Sender {
            connection,
            producer,
            epoch,
        };
        let fenced = || refuse_producer(ProducerRefusal::Fenced { newest: epoch });
        match verdict {
            // Not a retry: a second client uses the same producer id and epoch.
            Verdict::Duplicate { .. } if group.producers.has_other_payload(&header) => {
                self.requests.logs[slot].retried.add_conflict(sender);
                Err(fenced())
            }
            Verdict::Accept if self.requests.logs[slot].retried.has_conflict(sender) => {
                Err(fenced())
            }
            Verdict::Accept => {
                if sequence == Sequence(0) {
                    self.requests.logs[slot].readmissions.revoke(producer);
                }
                self.put_append(slot, &header, frame, ack)
            }
            Verdict::Duplicate {
                index,
                first_offset,
                ..
            } => {
                let is_kept = self.on_duplicate(
                    slot,
                    Ack {
                        index,
                        offset: first_offset,
                        ..ack
                    },
                );
                if is_kept {
                    Ok(())
                } else {
                    Err(AppendRefusal::overloaded())
                }
            }
            Verdict::Refuse(ProducerRefusal::Forgotten) => {
                let group = &mut self.replicas.groups[slot];
                if self.requests.logs[slot]
                    .readmissions
                    .take(sender, offset_min)
                {
                    return self.put_append(slot, &header, frame, ack);
                }
                // Any later append gets an offset at or after the committed end.
                let end = group.end_offset();
                self.requests.logs[slot].readmissions.grant(sender, end);
                Err(AppendRefusal {
                    detail: end.0,
                    ..AppendRefusal::of(NotCommittedReason::Forgotten)
                })
            }
            Verdict::Refuse(refusal) => Err(refuse_producer(refusal)),
        }
    }

    /// A group may have as many uncommitted bytes as remain free for all. Stuck groups are thus
    /// refused long before they fill the journal.
    fn check_share(&self, group: &Group) -> Result<(), AppendRefusal> {
        let limit = self.cx.shape.ring.undecided_size_max();
        if group.uncommitted_size() < limit.saturating_sub(self.replicas.sizes.uncommitted) {
            Ok(())
        } else {
            Err(AppendRefusal::overloaded())
        }
    }

    fn put_append(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        frame: &Frame<'_>,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        // The backlog can change only after the open block is closed.
        let is_open = self.replicas.open_slot() == Some(slot);
        if !is_open && self.storage().is_backed_up(slot) {
            self.requests.refused_full_count += 1;
            return Err(self.journal_full());
        }
        let size = header.payload_size as usize;
        if !is_open || !self.replicas.journal.append_fits(size) {
            self.replicas().close_block();
            if self
                .replicas()
                .open_block(slot, BlockKind::Records, size)
                .is_none()
            {
                self.requests.refused_full_count += 1;
                return Err(self.journal_full());
            }
        }
        let block = self.replicas.journal.open_block().expect("opened just now");
        let first_offset = block.next_offset();
        let chunks = frame.payload().chunks();
        if self.replicas.journal.push_append(header, chunks).is_err() {
            return Err(AppendRefusal::of(NotCommittedReason::Malformed));
        }
        let group = &mut self.replicas.groups[slot];
        let index = group.tail().last_index().next();
        group
            .producers
            .note(index, group.raft.term(), header, first_offset);
        self.requests.logs[slot].acks.push_back(Ack {
            index,
            offset: first_offset,
            ..ack
        });
        Ok(())
    }

    fn journal_full(&self) -> AppendRefusal {
        if self.storage.shortage() == Some(Shortage::Space) {
            AppendRefusal {
                retry_after_us: RETRY_AFTER_US,
                ..AppendRefusal::of(NotCommittedReason::DiskFull)
            }
        } else {
            AppendRefusal::overloaded()
        }
    }

    pub(super) fn acknowledge(&mut self, slot: Slot, index: Index, term: Term) {
        while let Some(ack) = self.requests.logs[slot]
            .acks
            .pop_front_if(|ack| ack.index <= index)
        {
            self.reply_committed(ack, term);
        }
        for ack in self.requests.logs[slot].retried.take_through(index) {
            self.reply_committed(ack, term);
        }
    }

    /// After a step-down, the outcome of pending appends is unknown.
    pub(super) fn abandon_acks(&mut self, slot: Slot, leader: Option<NodeId>) {
        if bugs::is_on(Bug::AppendSurvivesStepDown) {
            return;
        }
        let log = &mut self.requests.logs[slot];
        log.readmissions.clear();
        let acks: Vec<Ack> = log.acks.drain(..).chain(log.retried.take_all()).collect();
        for ack in acks {
            let reply = AppendReply {
                request: ack.request.0,
                leader: leader.unwrap_or_default().0,
                outcome: Outcome::Unknown.code(),
                ..AppendReply::default()
            };
            self.cx.reply(ack.connection, &reply);
        }
    }

    /// The reply has the leader's term, not the block's. Clients expect a leader of that term to
    /// serve the record, and the block's own leader may not have known that it was committed.
    fn reply_committed(&mut self, ack: Ack, term: Term) {
        let reply = AppendReply {
            request: ack.request.0,
            offset: ack.offset.0,
            term: term.0,
            leader: self.cx.config.me.0,
            outcome: Outcome::Committed.code(),
            durability: Durability::Quorum.code(),
            ..AppendReply::default()
        };
        self.cx.reply(ack.connection, &reply);
    }

    /// A retry gets the original offset, once that is committed. False if too many retries wait.
    fn on_duplicate(&mut self, slot: Slot, ack: Ack) -> bool {
        let group = &mut self.replicas.groups[slot];
        if ack.index <= group.raft.commit() {
            let term = group.raft.term();
            self.reply_committed(ack, term);
            true
        } else {
            self.requests.logs[slot].retried.push(ack)
        }
    }
}

fn refuse_producer(refusal: ProducerRefusal) -> AppendRefusal {
    let (reason, detail) = match refusal {
        ProducerRefusal::Gap { expected } => (NotCommittedReason::SequenceGap, expected.0),
        ProducerRefusal::Fenced { newest } => (NotCommittedReason::Fenced, u64::from(newest.0)),
        ProducerRefusal::Unknown => (NotCommittedReason::SequenceGap, 0),
        ProducerRefusal::Forgotten => (NotCommittedReason::Forgotten, 0),
        ProducerRefusal::TooOld | ProducerRefusal::Reshaped => {
            (NotCommittedReason::WindowPassed, 0)
        }
    };
    AppendRefusal {
        detail,
        ..AppendRefusal::of(reason)
    }
}
