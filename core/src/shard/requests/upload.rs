//! Receives the fragments of a [large append](crate::log::block::large).
//!
//! The client first sends the stub, so a retry or a refusal is answered before any fragment is sent.
//! Each reply then names what to send next, and the stub comes again at the end.
//!
//! Stored fragments count toward the log's size limit, also without their stub. So the leader holds the fragments in
//! memory until it has them all, and a client that breaks off leaves nothing in the log. Each further stub then stores
//! the next few. Meanwhile other writers of the log wait. Any other block ends the upload, and the client starts again.

use std::collections::VecDeque;

use super::append::AppendRefusal;
use super::retries::Ack;
use super::{RETRY_AFTER_US, Requests};
use crate::frame::Frame;
use crate::frame::client::AppendReply;
use crate::frame::code::{NotCommittedReason, Outcome};
use crate::frame::extension::append::{Conditions, Reason};
use crate::id::{ConnectionId, Index, Nanos, Offset};
use crate::log::block::large::{FragmentsSum, Stub, TAG_FRAGMENT};
use crate::log::block::{AppendHeader, BlockKind, RECORD_PREFIX_SIZE, opaque_append};
use crate::log::state::log_state::Change;
use crate::shard::common::Slot;

/// The next fragment is stored once no more than this many are uncommitted. Appends to other logs
/// queue behind them.
const UNCOMMITTED_COUNT_MAX: u64 = 2;
/// After this long without a fragment, other writers no longer wait.
const FRAGMENT_TIMEOUT: Nanos = Nanos::from_millis(1_000);
/// After this long without a request, an upload gives up its room to one that needs it.
const HOLD_TIMEOUT: Nanos = Nanos::from_millis(10_000);
/// Writers that have waited get this long to retry, before the next upload starts.
const TURN: Nanos = Nanos::from_micros(2 * RETRY_AFTER_US as u64);

/// A leader's state for the large appends of one log.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    current: Option<Box<Upload>>,
    paused_until: Nanos,
}

#[derive(Debug)]
struct Upload {
    connection: ConnectionId,
    header: AppendHeader,
    stub: Stub,
    received: FragmentsSum,
    /// Whether the body has room among the shard's held fragments.
    has_room: bool,
    /// The received fragments that are not stored yet.
    held: VecDeque<(AppendHeader, Vec<u8>)>,
    /// The block of the last fragment that is stored.
    last: Option<Index>,
    /// The request that has stored that fragment, until it is answered.
    waiting: Option<Ack>,
    answered_at: Nanos,
    has_delayed_others: bool,
    /// The start that retention has asked for meanwhile.
    trim: Option<Offset>,
}

impl Uploads {
    pub(super) fn forget_connection(&mut self, connection: ConnectionId) {
        self.current.take_if(|it| it.connection == connection);
    }
}

impl Upload {
    fn delay_other(&mut self) -> Result<(), AppendRefusal> {
        self.has_delayed_others = true;
        Err(AppendRefusal::overloaded())
    }

    fn may_store_more(&self, commit: Index) -> bool {
        self.last.is_none_or(|last| last.0 <= commit.0 + UNCOMMITTED_COUNT_MAX)
    }
}

impl Requests<'_> {
    /// Checks the stub of an append that says that it is large.
    fn check_stub(
        &self,
        slot: Slot,
        conditions: &Conditions,
        frame: &Frame<'_>,
    ) -> Result<Stub, AppendRefusal> {
        let stub = Stub::of_payload(&frame.payload().contiguous())
            .filter(|it| it.is_batch == conditions.is_batch)
            .ok_or(AppendRefusal::of(NotCommittedReason::Malformed))?;
        let fits = |max| u64::from(stub.body_size) <= max + RECORD_PREFIX_SIZE as u64;
        // The Kafka listener applies the topic's limit.
        match stub.is_batch || self.replicas.groups[slot].log().record_size_max.is_some_and(fits) {
            true => Ok(stub),
            false => Err(AppendRefusal::of(NotCommittedReason::RecordTooLarge)),
        }
    }

    /// The upload, unless another block has followed its fragments.
    fn upload(&mut self, slot: Slot) -> Option<&mut Upload> {
        if let Some(last) = self.requests.logs[slot].uploads.current.as_ref()?.last {
            self.replicas().close_block();
            if last != self.replicas.groups[slot].tail().last_index() {
                self.abandon_upload(slot);
            }
        }
        self.requests.logs[slot].uploads.current.as_deref_mut()
    }

    /// The upload, if another large append must wait for it.
    fn active_upload(&mut self, slot: Slot) -> Option<&mut Upload> {
        let now = self.cx.now;
        let upload = self.upload(slot);
        upload.filter(|it| it.waiting.is_some() || now.since(it.answered_at) < FRAGMENT_TIMEOUT)
    }

    /// The upload, if every other block must wait for it.
    fn storing_upload(&mut self, slot: Slot) -> Option<&mut Upload> {
        self.active_upload(slot).filter(|it| it.last.is_some())
    }

    pub(super) fn is_storing_upload(&mut self, slot: Slot) -> bool {
        self.storing_upload(slot).is_some()
    }

    /// Refuses a request whose block would end an upload.
    pub(super) fn check_no_upload(&mut self, slot: Slot) -> Result<(), AppendRefusal> {
        self.storing_upload(slot).map_or(Ok(()), Upload::delay_other)
    }

    /// Trims for retention, after the upload if there is one. A refused trim is retried in the next round.
    pub(super) fn trim_between_uploads(&mut self, slot: Slot, before: Offset) {
        match self.storing_upload(slot) {
            Some(upload) => upload.trim = Some(before),
            None => _ = self.trim(slot, before),
        }
    }

    /// Stores a new stub if its fragments end the log, and otherwise asks for them.
    pub(super) fn put_large(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
        frame: &Frame<'_>,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        let stub = self.check_stub(slot, conditions, frame)?;
        // The header's checksum is only a claim until the stub is stored.
        let is_own = |it: &&mut Upload| {
            (it.connection, it.header, it.stub) == (ack.connection, *header, stub)
        };
        if self.upload(slot).filter(is_own).is_none() {
            self.active_upload(slot).map_or(Ok(()), Upload::delay_other)?;
        }
        // This may add a block.
        self.apply_conditions(slot, conditions)?;
        self.replicas().close_block();
        match self.upload(slot).filter(is_own) {
            None if stub.fragment_count > 0 => return self.start_upload(slot, header, stub, ack),
            Some(upload) if upload.received.count < stub.fragment_count => {
                let next = upload.received.count + 1;
                self.reply_continue(slot, ack, next);
                return Ok(());
            }
            Some(upload) if !stub.has(upload.received) => {
                self.abandon_upload(slot);
                return Err(AppendRefusal::of(NotCommittedReason::Malformed));
            }
            Some(upload) if !upload.held.is_empty() => return self.store_held(slot, ack),
            _ => {}
        }
        let stored = self.store_append(slot, header, conditions, frame, ack);
        self.replicas().close_block();
        stored?;
        self.cx.counters.large_appends += 1;
        let uploads = &mut self.requests.logs[slot].uploads;
        if let Some(upload) = uploads.current.take() {
            if upload.has_delayed_others {
                uploads.paused_until = self.cx.now.after(TURN);
            }
            if let Some(before) = upload.trim {
                self.trim_between_uploads(slot, before);
            }
            self.advance_tier(slot);
        }
        Ok(())
    }

    fn start_upload(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        stub: Stub,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        if self.cx.now < self.requests.logs[slot].uploads.paused_until {
            return Err(AppendRefusal::overloaded());
        }
        self.abandon_upload(slot);
        let has_room = self.take_room(slot, stub.body_size.into());
        self.requests.logs[slot].uploads.current = Some(Box::new(Upload {
            connection: ack.connection,
            header: *header,
            stub,
            received: FragmentsSum::default(),
            has_room,
            held: VecDeque::new(),
            last: None,
            waiting: None,
            answered_at: self.cx.now,
            has_delayed_others: false,
            trim: None,
        }));
        self.reply_continue(slot, ack, 1);
        Ok(())
    }

    /// Reserves memory for the body of the log's next upload, and returns whether there was any. An upload without
    /// room stores each fragment on arrival, so that slow clients stop nobody.
    fn take_room(&mut self, slot: Slot, size: u64) -> bool {
        let now = self.cx.now;
        let is_silent =
            |it: &Upload| it.waiting.is_none() && now.since(it.answered_at) >= HOLD_TIMEOUT;
        let size_max = self.cx.shape.held_size_max;
        let mut used_size = size;
        for holder in std::mem::take(&mut self.requests.upload_holders) {
            let log = self.requests.logs.get(holder);
            let upload = log.and_then(|log| log.uploads.current.as_deref());
            let Some(upload) = upload.filter(|it| it.has_room) else {
                continue;
            };
            let with_holder = used_size + u64::from(upload.stub.body_size);
            if with_holder > size_max && is_silent(upload) {
                self.abandon_upload(holder);
            } else {
                used_size = with_holder;
                self.requests.upload_holders.push(holder);
            }
        }
        assert!(used_size - size <= size_max, "held fragments stay within their limit");
        let has_room = used_size <= size_max;
        if has_room {
            self.requests.upload_holders.push(slot);
        }
        has_room
    }

    /// `header` has the stub's producer, epoch and sequence.
    pub(super) fn put_fragment(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        number: u64,
        frame: &Frame<'_>,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        let id = |it: &AppendHeader| (it.producer, it.epoch, it.sequence);
        let is_expected = self.upload(slot).is_some_and(|it| {
            (it.connection, id(&it.header)) == (ack.connection, id(header))
                && it.waiting.is_none()
                && number == u64::from(it.received.count) + 1
                && number <= u64::from(it.stub.fragment_count)
        });
        if !is_expected {
            self.reply_continue(slot, ack, 0);
            return Ok(());
        }
        let upload = self.requests.logs[slot].uploads.current.as_mut().expect("checked above");
        let has_tag = frame.payload().chunks().flatten().next() == Some(&TAG_FRAGMENT);
        let missing_size = upload.stub.body_size - upload.received.size;
        if !has_tag || header.payload_size - 1 > missing_size {
            return Err(AppendRefusal::of(NotCommittedReason::Malformed));
        }
        if upload.has_room {
            upload.held.push_back((*header, frame.payload().contiguous().into_owned()));
            upload.received.add(header.payload_size, header.payload_sum);
            upload.answered_at = self.cx.now;
            let next = upload.received.count + 1;
            self.reply_continue(slot, ack, next);
            return Ok(());
        }
        let last = self.store_fragment(slot, header, frame.payload().chunks())?;
        let upload = self.requests.logs[slot].uploads.current.as_mut().expect("checked above");
        upload.received.add(header.payload_size, header.payload_sum);
        upload.last = Some(last);
        self.await_fragments(slot, Ack { size: header.payload_size, ..ack });
        Ok(())
    }

    /// Stores the next held fragments, for the stub's request.
    fn store_held(&mut self, slot: Slot, ack: Ack) -> Result<(), AppendRefusal> {
        let mut size = 0;
        loop {
            let upload = self.requests.logs[slot].uploads.current.as_mut().expect("it holds some");
            assert!(upload.stub.has(upload.received), "only a whole body leaves the memory");
            if upload.waiting.is_some() {
                return Err(AppendRefusal::overloaded());
            }
            let commit = self.replicas.groups[slot].raft().commit();
            if size > 0 && !upload.may_store_more(commit) {
                break;
            }
            let Some((header, payload)) = upload.held.pop_front() else { break };
            let stored = self.store_fragment(slot, &header, std::iter::once(&payload[..]));
            let upload = self.requests.logs[slot].uploads.current.as_mut().expect("it holds some");
            match stored {
                Ok(last) => upload.last = Some(last),
                Err(refusal) => {
                    upload.held.push_front((header, payload));
                    // The client retries soon, so others still wait.
                    upload.answered_at = self.cx.now;
                    if size == 0 {
                        return Err(refusal);
                    }
                    break;
                }
            }
            size += header.payload_size;
        }
        self.await_fragments(slot, Ack { size, ..ack });
        Ok(())
    }

    /// Answers a request that has stored `ack.size` bytes of fragments, once more may follow.
    fn await_fragments(&mut self, slot: Slot, ack: Ack) {
        let upload = self.requests.logs[slot].uploads.current.as_mut().expect("it has stored some");
        upload.waiting = Some(ack);
        self.delay(slot, ack, None);
        self.continue_upload(slot);
    }

    /// Proposes a fragment, and returns its index.
    pub(super) fn store_fragment<'a>(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        chunks: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Index, AppendRefusal> {
        self.replicas().close_block();
        self.check_followers(&self.replicas.groups[slot])?;
        let size = header.payload_size as usize;
        if self.replicas.journal.pressure().size_free == 0
            || self.storage().is_backed_up(slot)
            || self.must_spare_journal(slot, header.payload_size)
            || self.replicas().open_block(slot, BlockKind::Configuration, size).is_none()
        {
            self.requests.refused_full_count += 1;
            return Err(self.journal_full());
        }
        let opaque = AppendHeader {
            payload_sum: header.payload_sum,
            payload_size: header.payload_size,
            ..opaque_append(&[])
        };
        let pushed = self.replicas.journal.push_opaque(&opaque, chunks);
        self.replicas().close_block();
        pushed.map_err(|_| AppendRefusal::of(NotCommittedReason::Malformed))?;
        self.cx.counters.appended_bytes += size as u64;
        self.cx.counters.fragments += 1;
        let group = &mut self.replicas.groups[slot];
        let last = group.tail().last_index();
        group.on_state_changed(last, Change::Large(group.tail().next_offset(), 0));
        Ok(last)
    }

    /// Answers the waiting request, if enough of the stored fragments are committed.
    pub(super) fn continue_upload(&mut self, slot: Slot) {
        if !self.requests.logs[slot].delayed.is_empty() {
            return;
        }
        let Some(upload) = &mut self.requests.logs[slot].uploads.current else {
            return;
        };
        let commit = self.replicas.groups[slot].raft().commit();
        if upload.may_store_more(commit)
            && let Some(ack) = upload.waiting.take()
        {
            upload.answered_at = self.cx.now;
            let next = upload.received.count + 1;
            self.reply_continue(slot, ack, next);
        }
    }

    pub(super) fn abandon_upload(&mut self, slot: Slot) {
        let upload = self.requests.logs[slot].uploads.current.take();
        if let Some(ack) = upload.and_then(|it| it.waiting) {
            self.reply_continue(slot, ack, 0);
        }
    }

    fn reply_continue(&mut self, slot: Slot, ack: Ack, next: u32) {
        let reply = AppendReply {
            request: ack.request.0,
            offset: next.into(),
            term: self.replicas.groups[slot].raft().term().0,
            outcome: Outcome::NotCommitted.code(),
            reason: Reason::Continue.code(),
            ..AppendReply::default()
        };
        self.cx.reply(ack.connection, &reply);
    }
}
