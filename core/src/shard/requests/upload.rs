//! Receives the fragments of a [large append](crate::log::block::large).
//!
//! The client first sends the stub, so a retry or a refusal is answered before any fragment is stored.
//! Each reply then names what to send next, and the stub comes again at the end. Meanwhile other writers
//! of the log wait. Any other block ends the upload, and the client starts again.

use super::append::AppendRefusal;
use super::retries::Ack;
use super::{RETRY_AFTER_US, Requests};
use crate::frame::Frame;
use crate::frame::client::AppendReply;
use crate::frame::code::{NotCommittedReason, Outcome};
use crate::frame::v2::append::{Conditions, Reason};
use crate::id::{ConnectionId, Index, Nanos, Offset};
use crate::log::block::large::{FragmentsSum, Stub, TAG_FRAGMENT};
use crate::log::block::{AppendHeader, BlockKind, RECORD_PREFIX_SIZE, opaque_append};
use crate::log::state::log_state::Change;
use crate::shard::common::Slot;
use crate::topology::Level;

/// The next fragment is requested once no more than this many are uncommitted. Appends to other logs
/// queue behind them.
const UNCOMMITTED_COUNT_MAX: u64 = 2;
/// After this long without a fragment, other writers no longer wait.
const FRAGMENT_TIMEOUT: Nanos = Nanos::from_millis(1_000);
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
    /// The last fragment's block, or the block before the first.
    last: Index,
    /// The last fragment's request, until it is answered.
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
        // Only a log at level 3 has a limit.
        let fits = |max| u64::from(stub.body_size) <= max + RECORD_PREFIX_SIZE as u64;
        match stub.is_batch {
            // The listener applies the topic's limit. It has seen level 3, so this shard is about to.
            true if self.cx.topology.level < Level::V3 => Err(AppendRefusal::overloaded()),
            false if !self.replicas.groups[slot].log().record_size_max.is_some_and(fits) => {
                Err(AppendRefusal::of(NotCommittedReason::RecordTooLarge))
            }
            _ => Ok(stub),
        }
    }

    /// The upload, unless another block has followed its fragments.
    fn upload(&mut self, slot: Slot) -> Option<&mut Upload> {
        self.requests.logs[slot].uploads.current.as_ref()?;
        self.replicas().close_block();
        let last = self.replicas.groups[slot].tail().last_index();
        if self.requests.logs[slot].uploads.current.as_ref()?.last != last {
            self.abandon_upload(slot);
        }
        self.requests.logs[slot].uploads.current.as_deref_mut()
    }

    /// The upload, if others must wait for it.
    fn active_upload(&mut self, slot: Slot) -> Option<&mut Upload> {
        let now = self.cx.now;
        let upload = self.upload(slot);
        upload.filter(|it| it.waiting.is_some() || now.since(it.answered_at) < FRAGMENT_TIMEOUT)
    }

    pub(super) fn has_active_upload(&mut self, slot: Slot) -> bool {
        self.active_upload(slot).is_some()
    }

    /// Refuses a request whose block would end an upload.
    pub(super) fn check_no_upload(&mut self, slot: Slot) -> Result<(), AppendRefusal> {
        let Some(upload) = self.active_upload(slot) else {
            return Ok(());
        };
        upload.has_delayed_others = true;
        Err(AppendRefusal::overloaded())
    }

    /// Trims for retention, after the upload if there is one. A refused trim is retried in the next round.
    pub(super) fn trim_between_uploads(&mut self, slot: Slot, before: Offset) {
        match self.active_upload(slot) {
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
        let is_own = |it: &&mut Upload| (it.connection, it.header) == (ack.connection, *header);
        if self.upload(slot).filter(is_own).is_none() {
            self.check_no_upload(slot)?;
        }
        // This may add a block.
        self.apply_conditions(slot, conditions)?;
        self.replicas().close_block();
        let received = self.upload(slot).filter(is_own).map(|it| it.received);
        match received {
            None if stub.fragment_count > 0 => return self.start_upload(slot, header, stub, ack),
            Some(it) if it.count < stub.fragment_count => {
                self.reply_continue(slot, ack, it.count + 1);
                return Ok(());
            }
            Some(it) if !stub.has(it) => {
                self.abandon_upload(slot);
                return Err(AppendRefusal::of(NotCommittedReason::Malformed));
            }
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
        let uploads = &mut self.requests.logs[slot].uploads;
        if self.cx.now < uploads.paused_until {
            return Err(AppendRefusal::overloaded());
        }
        uploads.current = Some(Box::new(Upload {
            connection: ack.connection,
            header: *header,
            stub,
            received: FragmentsSum::default(),
            last: self.replicas.groups[slot].tail().last_index(),
            waiting: None,
            answered_at: self.cx.now,
            has_delayed_others: false,
            trim: None,
        }));
        self.reply_continue(slot, ack, 1);
        Ok(())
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
        let malformed = AppendRefusal::of(NotCommittedReason::Malformed);
        if frame.payload().chunks().flatten().next() != Some(&TAG_FRAGMENT) {
            return Err(malformed);
        }
        let last = self.store_fragment(slot, header, frame.payload().chunks())?;
        let upload = self.requests.logs[slot].uploads.current.as_mut();
        let upload = upload.expect("checked above");
        upload.received.add(header.payload_size, header.payload_sum);
        (upload.last, upload.waiting) = (last, Some(ack));
        self.delay(slot, Ack { size: header.payload_size, ..ack }, None);
        self.continue_upload(slot);
        Ok(())
    }

    /// Proposes a fragment, and returns its index.
    pub(super) fn store_fragment<'a>(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        chunks: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Index, AppendRefusal> {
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

    /// Answers the last fragment, if enough of the earlier ones are committed.
    pub(super) fn continue_upload(&mut self, slot: Slot) {
        if !self.requests.logs[slot].delayed.is_empty() {
            return;
        }
        let Some(upload) = &mut self.requests.logs[slot].uploads.current else {
            return;
        };
        let commit = self.replicas.groups[slot].raft().commit();
        let has_room = upload.last.0 <= commit.0 + UNCOMMITTED_COUNT_MAX;
        if let Some(ack) = upload.waiting.take_if(|_| has_room) {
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
