//! Validates appends, copies them once into the journal, and acknowledges them on commit.
//!
//! Consecutive appends to one log within a turn share a block. There is no linger timer.

use super::conditions::Confirmed;
use super::readmission::Sender;
use super::retries::Ack;
use super::{RETRY_AFTER_US, Requests};
use crate::bugs::{self, Bug};
use crate::frame::Frame;
use crate::frame::client::{AppendReply, ArchivedAppend};
use crate::frame::code::{Durability, NotCommittedReason, Outcome};
use crate::frame::extension::append::{Conditions, Operation, Reason, Waited};
use crate::id::Nanos;
use crate::id::{
    ConnectionId, Epoch, Index, NodeId, Offset, ProducerId, RequestId, Sequence, Term,
};
use crate::log::block::builder::block_size;
use crate::log::block::{AppendHeader, BlockError, BlockKind};
use crate::log::producers::SEQUENCE_END;
use crate::log::producers::{ProducerRefusal, Verdict};
use crate::log::state::log_state::Change;
use crate::raft::ProposeRefusal;
use crate::shard::Shortage;
use crate::shard::common::{Cause, Commit, Slot};
use crate::shard::replicas::{Fullness, Group};
use crate::topology::CATALOG;

#[derive(Clone, Copy, Debug)]
pub(super) struct AppendRefusal {
    reason: u8,
    leader: Option<NodeId>,
    retry_after_us: u32,
    /// Depends on the reason: the expected sequence, the newest epoch or the end offset.
    detail: u64,
    /// Set if the refusal is backpressure.
    cause: Option<Cause>,
}

impl AppendRefusal {
    pub(super) fn of(reason: NotCommittedReason) -> Self {
        Self { reason: reason.code(), leader: None, retry_after_us: 0, detail: 0, cause: None }
    }

    pub(super) fn extended(reason: Reason, detail: u64) -> Self {
        Self { reason: reason.code(), leader: None, retry_after_us: 0, detail, cause: None }
    }

    pub(super) fn stale_epoch(newest: u32) -> Self {
        refuse_producer(ProducerRefusal::Fenced { newest: Epoch(newest) })
    }

    /// The answer depends on a block that is about to commit.
    pub(super) fn uncommitted() -> Self {
        Self { retry_after_us: RETRY_AFTER_US / 10, ..Self::overloaded() }
    }

    fn disk_full() -> Self {
        Self { retry_after_us: RETRY_AFTER_US, ..Self::of(NotCommittedReason::DiskFull) }
    }

    fn backpressure(cause: Cause) -> Self {
        Self { cause: Some(cause), ..Self::overloaded() }
    }

    pub(super) fn overloaded() -> Self {
        Self { retry_after_us: RETRY_AFTER_US, ..Self::of(NotCommittedReason::Overloaded) }
    }
}

impl Requests<'_> {
    /// Returns the reply if the append is refused.
    pub(crate) fn on_append(
        &mut self,
        slot: Slot,
        connection: ConnectionId,
        body: &ArchivedAppend,
        frame: &Frame<'_>,
    ) -> Option<AppendReply> {
        let request = RequestId(body.request.to_native());
        let refusal = self.append(slot, connection, request, body, frame).err()?;
        Some(self.refusal_reply(slot, request, refusal))
    }

    pub(super) fn refusal_reply(
        &mut self,
        slot: Slot,
        request: RequestId,
        refusal: AppendRefusal,
    ) -> AppendReply {
        self.cx.counters.appends_refused += 1;
        if let Some(cause) = refusal.cause {
            let end = self.cx.now.after(Nanos::from_micros(refusal.retry_after_us.into()));
            self.cx.backpressure.add(cause, self.cx.now, end);
            self.cx.stages.on_refused(self.cx.now, end);
        }
        // The term lets a client recognise a stale leader.
        let term = self.replicas.groups[slot].raft().term().0;
        AppendReply {
            request: request.0,
            offset: refusal.detail,
            term,
            leader: refusal.leader.unwrap_or_default().0,
            retry_after_us: refusal.retry_after_us,
            outcome: Outcome::NotCommitted.code(),
            reason: refusal.reason,
            durability: 0,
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

        let conditions =
            &Conditions::of(frame).ok_or(AppendRefusal::of(NotCommittedReason::Malformed))?;
        let is_step = conditions.operation.is_step();
        let is_control =
            is_step || matches!(conditions.operation, Operation::Fence | Operation::EndEpoch);
        let is_fragment = conditions.operation == Operation::Fragment;
        let checked = match conditions.is_batch || conditions.is_large || is_fragment {
            true => header.check_limits(),
            false => header.judge(),
        };
        match checked {
            Ok(()) if !is_control => {}
            _ if is_control && (header.payload_size, header.record_count) == (0, 0) => {}
            Err(BlockError::PayloadSize) => {
                return Err(AppendRefusal::of(NotCommittedReason::RecordTooLarge));
            }
            _ => return Err(AppendRefusal::of(NotCommittedReason::Malformed)),
        }
        let group = &self.replicas.groups[slot];
        if group.is_stopped() {
            return Err(AppendRefusal::of(NotCommittedReason::NotLeader));
        }
        if self.requests.is_stopping && group.raft().is_leader() {
            return Err(AppendRefusal::of(NotCommittedReason::Stopping));
        }
        group.raft().can_propose().map_err(|refusal| match refusal {
            ProposeRefusal::NotLeader { leader } => {
                AppendRefusal { leader, ..AppendRefusal::of(NotCommittedReason::NotLeader) }
            }
            ProposeRefusal::Transferring => AppendRefusal {
                retry_after_us: RETRY_AFTER_US,
                ..AppendRefusal::of(NotCommittedReason::Transferring)
            },
            ProposeRefusal::Full => AppendRefusal::backpressure(Cause::Uncommitted),
        })?;
        self.check_share(group)?;
        if !self.takes_writes(slot) {
            return Err(AppendRefusal::overloaded());
        }
        let ack = Ack {
            connection,
            request,
            is_batched: frame.is_batched(),
            arrival: self.cx.stages.on_append(self.cx.now, header.record_count, Waited::of(frame)),
            ..Ack::default()
        };
        if is_control {
            self.check_no_upload(slot)?;
        }
        match is_control {
            false if is_fragment => {
                self.put_fragment(slot, &header, body.offset_min.to_native(), frame, ack)
            }
            true if is_step => self.transact(slot, &header, conditions, ack),
            true => self.control(slot, &header, conditions, ack),
            false => self.deduplicate(
                slot,
                header,
                Offset(body.offset_min.to_native()),
                conditions,
                frame,
                ack,
            ),
        }
    }

    /// Retries are recognised before any condition is checked, so a committed one gets its offset.
    fn deduplicate(
        &mut self,
        slot: Slot,
        header: AppendHeader,
        offset_min: Offset,
        conditions: &Conditions,
        frame: &Frame<'_>,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        let (group, connection) = (&self.replicas.groups[slot], ack.connection);
        let is_sequenced = conditions.operation != Operation::Append;
        let AppendHeader { producer, epoch, sequence, record_count, .. } = header;

        let mut verdict =
            group.producers().judge(producer, epoch, sequence, record_count, offset_min);
        if conditions.operation == Operation::Resumed
            && verdict == Verdict::Refuse(ProducerRefusal::Unknown)
        {
            verdict =
                group.producers().judge(producer, epoch, Sequence(0), record_count, offset_min);
        }
        // Not all Kafka clients survive a gap. A transaction must not commit with one.
        if matches!(verdict, Verdict::Refuse(ProducerRefusal::Gap { .. }))
            && conditions.operation == Operation::Resumed
            && conditions.is_batch
            && !conditions.is_transactional
            && group.was_cut_after(producer)
        {
            verdict = Verdict::Accept;
        }

        // Another append of the producer may have followed since the refusal that permits the reuse.
        if let Verdict::Duplicate { first_offset, .. } = verdict
            && conditions.reuses.is_some_and(|offset_max| first_offset.0 <= offset_max)
            && group.producers().newest_append(producer).is_some_and(|(_, it)| it == first_offset)
        {
            verdict = Verdict::Accept;
        }

        let sender = Sender { connection, producer, epoch };
        let fenced = || refuse_producer(ProducerRefusal::Fenced { newest: epoch });
        let conflict = AppendRefusal::extended(Reason::SequenceConflict, 0);
        let differs = || group.producers().has_other_payload(&header);
        match verdict {
            Verdict::Duplicate { index, first_offset, .. }
                if is_sequenced && conditions.is_batch =>
            {
                let ack = Ack { index, offset: first_offset, ..ack };
                self.on_repeated_sequence(slot, &header, conditions, ack)
            }
            Verdict::Duplicate { index, .. } if is_sequenced && differs() => {
                // The other append may yet be truncated, and callers rely on its being stored.
                match index <= group.raft().commit() {
                    true => Err(conflict),
                    false => Err(AppendRefusal::uncommitted()),
                }
            }
            Verdict::Refuse(ProducerRefusal::Reshaped) if is_sequenced => Err(conflict),
            Verdict::Refuse(ProducerRefusal::Unknown) if is_sequenced => {
                Err(AppendRefusal::extended(Reason::UnknownProducer, 0))
            }
            // Not a retry: a second client uses the same producer id and epoch.
            Verdict::Duplicate { .. } if differs() => {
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
                self.put_append(slot, &header, conditions, frame, ack)
            }
            Verdict::Duplicate { index, first_offset, .. } => {
                self.on_retry(slot, Ack { index, offset: first_offset, ..ack })
            }
            Verdict::Refuse(ProducerRefusal::Forgotten) => {
                let group = &mut self.replicas.groups[slot];
                if self.requests.logs[slot].readmissions.take(sender, offset_min) {
                    return self.put_append(slot, &header, conditions, frame, ack);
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
    pub(super) fn check_share(&self, group: &Group) -> Result<(), AppendRefusal> {
        let limit = self.cx.shape.ring.undecided_size_max();
        let share = limit.saturating_sub(self.replicas.sizes.uncommitted);
        if group.uncommitted_size() < share || group.id() == CATALOG {
            Ok(())
        } else {
            Err(AppendRefusal::backpressure(Cause::Uncommitted))
        }
    }

    /// Refuses records that no quorum may have room for. No trim could commit behind them.
    pub(super) fn check_followers(&self, group: &Group) -> Result<(), AppendRefusal> {
        if !self.replicas.needs_full_peer(group, Fullness::Disk) || group.id() == CATALOG {
            return Ok(());
        }
        if self.replicas.needs_full_peer(group, Fullness::Journal) {
            return Err(AppendRefusal::disk_full());
        }
        // What is in flight when a follower reports a full journal must fit in its reserve for copies.
        let limit = self.cx.shape.ring.file_size / 16;
        match group.uncommitted_size() > 0 && self.replicas.sizes.uncommitted >= limit {
            true => Err(AppendRefusal::overloaded()),
            false => Ok(()),
        }
    }

    fn put_append(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
        frame: &Frame<'_>,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        if header.sequence >= SEQUENCE_END {
            return Err(AppendRefusal::of(NotCommittedReason::Malformed));
        }
        if let Some(reason) = self.transaction_conflict(slot, header, conditions) {
            self.reply_if_leader(slot, ack, Confirmed::Refusal(reason));
            return Ok(());
        }
        if conditions.is_large {
            return self.put_large(slot, header, conditions, frame, ack);
        }
        self.check_no_upload(slot)?;
        self.apply_conditions(slot, conditions)?;
        self.store_append(slot, header, conditions, frame, ack)
    }

    /// Copies an append that has passed all conditions.
    pub(super) fn store_append(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
        frame: &Frame<'_>,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        let (index, offset) =
            self.copy_append(slot, header, conditions, frame.payload().chunks())?;
        self.replicas.groups[slot].on_append_proposed(index, header, offset);
        self.requests.last_appended = Some(slot);
        self.requests.logs[slot].acks.push_back(Ack {
            index,
            offset,
            size: block_size(header.payload_size as usize) as u32,
            ..ack
        });
        Ok(())
    }

    /// Adds an append to the open block. Returns that block's index, and the first offset.
    #[inline]
    pub(super) fn copy_append<'a>(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
        chunks: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(Index, Offset), AppendRefusal> {
        if let Some(cause) = self.excess_cause(slot, header.payload_size) {
            return Err(AppendRefusal {
                retry_after_us: 10 * RETRY_AFTER_US,
                ..AppendRefusal::backpressure(cause)
            });
        }
        // The backlog can change only after the open block is closed.
        let is_open = self.replicas.open_slot() == Some(slot);
        if !is_open
            && (self.storage().is_backed_up(slot)
                || self.must_spare_journal(slot, header.payload_size))
        {
            self.requests.refused_full_count += 1;
            return Err(self.journal_full());
        }
        let size = header.payload_size as usize;
        if !is_open || !self.replicas.journal.append_fits(size) {
            self.replicas().close_block();
            self.check_followers(&self.replicas.groups[slot])?;
            // A stub must directly follow its fragments.
            if !conditions.is_large {
                self.replicas().put_time_index(slot);
            }
            if self.replicas().open_block(slot, BlockKind::Records, size).is_none() {
                self.requests.refused_full_count += 1;
                return Err(self.journal_full());
            }
        }
        let block = self.replicas.journal.open_block_mut().expect("opened just now");
        block.time_mark = self.replicas.groups[slot].producers().state().time;
        block.allows_attributes = conditions.has_attributes;
        block.allows_batch = conditions.is_batch;
        block.allows_stub = conditions.is_large;
        let first_offset = block.next_offset();
        if self.replicas.journal.push_append(header, chunks).is_err() {
            return Err(AppendRefusal::of(NotCommittedReason::Malformed));
        }
        self.cx.counters.appended_records += u64::from(header.record_count);
        self.cx.counters.appended_bytes += size as u64;
        let group = &mut self.replicas.groups[slot];
        let index = group.tail().last_index().next();
        if (conditions.has_attributes || conditions.is_batch || conditions.is_large)
            && let Some(block) = self.replicas.journal.open_block()
        {
            let change = match conditions.is_large {
                true => {
                    let more = u64::from(header.record_count).saturating_sub(1);
                    Change::Large(Offset(first_offset.0 + more), block.time_mark)
                }
                false => Change::Time(block.time_mark),
            };
            group.on_state_changed(index, change);
        }
        Ok((index, first_offset))
    }

    pub(super) fn journal_full(&self) -> AppendRefusal {
        if self.storage.shortage() == Some(Shortage::Space) {
            AppendRefusal::disk_full()
        } else {
            AppendRefusal::backpressure(Cause::JournalFull)
        }
    }

    pub(super) fn acknowledge(&mut self, slot: Slot, index: Index, term: Term) {
        while let Some(ack) = self.requests.logs[slot].acks.pop_front_if(|ack| ack.index <= index) {
            self.acknowledge_in_turn(slot, ack, term);
        }
        if !self.requests.logs[slot].retried.is_empty() {
            for ack in self.requests.logs[slot].retried.take_through(index) {
                self.reply_committed(ack, term);
            }
        }
    }

    /// After a step-down, the outcome of pending appends is unknown.
    pub(super) fn abandon_acks(&mut self, slot: Slot, leader: Option<NodeId>) {
        if bugs::is_on(Bug::AppendSurvivesStepDown) {
            return;
        }
        let log = &mut self.requests.logs[slot];
        log.readmissions.clear();
        log.control = Index(0);
        let acks: Vec<Ack> = log.acks.drain(..).chain(log.retried.take_all()).collect();
        self.cx.counters.appends_unknown += acks.len() as u64;
        for ack in acks {
            self.cx.stages.on_abandoned(self.cx.now, &ack.arrival);
            let reply = AppendReply {
                request: ack.request.0,
                leader: leader.unwrap_or_default().0,
                outcome: Outcome::Unknown.code(),
                ..AppendReply::default()
            };
            self.cx.reply(ack.connection, &reply);
        }
    }

    pub(super) fn reply_committed(&mut self, ack: Ack, term: Term) {
        let commit = self.cx.stages.on_committed(self.cx.now, ack.arrival);
        self.send_committed(&ack, term, &commit);
    }

    /// The reply has the leader's term, not the block's. Clients expect a leader of that term to
    /// serve the record, and the block's own leader may not have known that it was committed.
    pub(super) fn send_committed(&mut self, ack: &Ack, term: Term, commit: &Commit) {
        self.cx.stages.on_acknowledged(self.cx.now, commit);
        self.cx.counters.appends_committed += 1;
        let reply = AppendReply {
            request: ack.request.0,
            offset: ack.offset.0,
            term: term.0,
            leader: self.cx.config.me.0,
            outcome: Outcome::Committed.code(),
            durability: Durability::Quorum.code(),
            ..AppendReply::default()
        };
        if ack.is_batched {
            self.cx.reply_batched(ack.connection, &reply);
        } else {
            self.cx.reply(ack.connection, &reply);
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
    AppendRefusal { detail, ..AppendRefusal::of(reason) }
}
