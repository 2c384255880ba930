//! Ends or repeats a fetch, transfer or trim, according to its reply.

use bytes::Bytes;

use super::{AskError, Request, RequestKind, Requests, WAIT_MAX};
use crate::InlineVec;
use crate::client::effects::{Effect, Effects};
use crate::client::fetched::FetchedBlocks;
use crate::client::produce::Advice;
use crate::frame::client::{ArchivedFetchReply, ArchivedTransferReply, ArchivedTrimReply};
use crate::frame::code::{FetchOutcome, TransferOutcome, TrimOutcome};
use crate::frame::extension::fetch::{IN_LINE_RETRY_US, Isolation, UNAVAILABLE_RETRY_US};
use crate::frame::extension::trim::STALE_TOKEN;
use crate::frame::payload::Payload;
use crate::id::{ConnectionId, Nanos, Offset};
use crate::log::transactions::Stability;

/// Polling interval for a started transfer, and the minimum pause after a "busy" reply.
const RETRY_PAUSE: Nanos = Nanos::from_millis(10);

/// The payload of a fetch reply.
#[derive(Clone, Copy)]
pub(in crate::client) struct FetchPayload<'a> {
    pub(in crate::client) received: Payload<'a>,
    /// The same bytes, if a shard has passed them through memory.
    pub(in crate::client) shared: Option<&'a [Bytes]>,
}

impl FetchPayload<'_> {
    pub(in crate::client) fn into_blocks(
        self,
        first_offset: Offset,
        end_offset: Offset,
    ) -> FetchedBlocks {
        let slices = match self.shared {
            Some(slices) => slices.into(),
            None => InlineVec::from_iter([self.received.contiguous().into_owned().into()]),
        };
        let is_verified = self.shared.is_some();
        FetchedBlocks {
            slices,
            is_verified,
            body: None,
            round_trip: Nanos(0),
            end_offset,
            first_offset,
        }
    }
}

impl Requests {
    /// Passes a reply to the request with `token`, if its current attempt was sent on `connection`. A request
    /// that has produced an effect is over.
    fn on_reply(
        &mut self,
        connection: ConnectionId,
        token: u64,
        effects: &mut Effects,
        handle: impl FnOnce(&mut Request, &mut Effects) -> Advice,
    ) -> Advice {
        let is_sent = |it: &Request| it.current.is_some_and(|it| it.connection == connection);
        let Some(mut pending) = self.pending.take_token(token, is_sent) else {
            return Advice::None;
        };
        (pending.current, pending.unanswered) = (None, None);
        let count = effects.count();
        let advice = handle(&mut pending, effects);
        if effects.count() == count {
            self.pending.put(pending);
        }
        advice
    }

    /// Drops the reply to a request, and sends the request again after a pause.
    pub(in crate::client) fn repeat(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        token: u64,
        effects: &mut Effects,
    ) -> Advice {
        self.on_reply(connection, token, effects, |pending, _| {
            pending.not_before = now.after(RETRY_PAUSE);
            Advice::None
        })
    }

    /// Handles a fetch reply. Returns `None` if its outcome code is unknown.
    pub(in crate::client) fn on_fetch_reply(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        token: u64,
        reply: &ArchivedFetchReply,
        payload: FetchPayload<'_>,
        effects: &mut Effects,
    ) -> Option<Advice> {
        let outcome = FetchOutcome::from_code(reply.outcome)?;
        Some(self.on_reply(connection, token, effects, |pending, effects| {
            let served = if pending.needs_leader() { Advice::Serving } else { Advice::None };
            let end_offset = Offset(reply.end_offset.to_native());
            let first_offset = Offset(reply.first_offset.to_native());
            let empty_size = match pending.kind {
                RequestKind::Fetch(_, Isolation::None, _) => 0,
                _ => Stability::SIZE,
            };
            let is_empty = payload.received.size() <= empty_size && outcome == FetchOutcome::Ok;
            let is_of_archive = reply.retry_after_us == UNAVAILABLE_RETRY_US;
            pending.is_unavailable = outcome == FetchOutcome::Busy && is_of_archive;
            let error = match outcome {
                FetchOutcome::Busy if pending.is_unavailable && pending.fails_fast => {
                    AskError::TimedOut
                }
                FetchOutcome::Damaged if is_of_archive && pending.fails_fast => AskError::Damaged,
                FetchOutcome::Damaged => {
                    pending.on_blocks_lost(now, connection, end_offset);
                    return served;
                }
                FetchOutcome::BeyondEnd | FetchOutcome::NotLeader
                    if pending.lost_blocks.is_some() =>
                {
                    pending.on_blocks_lost(now, connection, Offset(0));
                    return served;
                }
                FetchOutcome::Ok if is_empty && pending.lost_blocks.is_some() => {
                    pending.on_blocks_lost(now, connection, Offset(0));
                    return served;
                }
                FetchOutcome::Ok if is_empty && now < pending.wait_until => {
                    return served;
                }
                FetchOutcome::Ok => {
                    let known =
                        pending.lost_blocks.as_ref().map(|lost_blocks| lost_blocks.end_offset);
                    let end_offset = known.map_or(end_offset, |known| known.max(end_offset));
                    effects.push(Effect::Fetched {
                        token,
                        result: Ok(payload.into_blocks(first_offset, end_offset)),
                    });
                    return served;
                }
                FetchOutcome::NotLeader => {
                    return if served == Advice::Serving {
                        Advice::NotLeader
                    } else {
                        // This replica cannot serve the log yet; try another.
                        pending.is_redirected = true;
                        pending.not_before = now.after(RETRY_PAUSE);
                        Advice::None
                    };
                }
                // The node is serving other readers, and load alone must not cause a timeout.
                FetchOutcome::Busy if reply.retry_after_us == IN_LINE_RETRY_US => {
                    pending.deadline = pending.deadline.max(now.after(pending.timeout));
                    return served;
                }
                FetchOutcome::Busy => {
                    let wait = Nanos::from_micros(u64::from(reply.retry_after_us.to_native()));
                    pending.not_before = now.after(wait.clamp(RETRY_PAUSE, WAIT_MAX));
                    return served;
                }
                FetchOutcome::UnknownLog => AskError::UnknownLog,
                FetchOutcome::BeyondEnd => AskError::BeyondEnd { end_offset },
                FetchOutcome::Trimmed => AskError::Trimmed { first_offset },
            };
            pending.fail(error, effects);
            served
        }))
    }

    /// Handles a transfer reply. Returns `None` if its outcome code is unknown.
    pub(in crate::client) fn on_transfer_reply(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        token: u64,
        reply: &ArchivedTransferReply,
        effects: &mut Effects,
    ) -> Option<Advice> {
        let outcome = TransferOutcome::from_code(reply.outcome)?;
        Some(self.on_reply(connection, token, effects, |pending, effects| {
            let error = match outcome {
                TransferOutcome::Done => {
                    effects.push(Effect::Transferred { token, result: Ok(()) });
                    return Advice::None;
                }
                TransferOutcome::Started => {
                    // Poll until a node, eventually the new leader, replies `Done`.
                    pending.is_started = true;
                    pending.not_before = now.after(RETRY_PAUSE);
                    return Advice::None;
                }
                TransferOutcome::Busy if pending.is_started => {
                    pending.not_before = now.after(RETRY_PAUSE);
                    return Advice::None;
                }
                TransferOutcome::NotLeader => return Advice::NotLeader,
                TransferOutcome::Busy => AskError::Busy,
                TransferOutcome::UnknownLog => AskError::UnknownLog,
                TransferOutcome::NotVoter => AskError::NotVoter,
                TransferOutcome::TimedOut => AskError::NotTakenOver,
            };
            pending.fail(error, effects);
            Advice::None
        }))
    }

    /// Handles a trim reply. Returns `None` if its outcome code is unknown.
    pub(in crate::client) fn on_trim_reply(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        token: u64,
        reply: &ArchivedTrimReply,
        effects: &mut Effects,
    ) -> Option<Advice> {
        if reply.outcome == STALE_TOKEN {
            self.refuse(token, AskError::StaleToken, effects);
            return Some(Advice::None);
        }
        let outcome = TrimOutcome::from_code(reply.outcome)?;
        let handle = |pending: &mut Request, effects: &mut Effects| {
            let end_offset = Offset(reply.end_offset.to_native());
            let is_reached =
                matches!(pending.kind, RequestKind::Trim { before, .. } if before <= end_offset);
            let result = match outcome {
                TrimOutcome::BeyondEnd if is_reached && !pending.is_within_log => {
                    pending.is_within_log = true;
                    return Advice::Serving;
                }
                // Only a deposed leader has a shorter log. Another copy of the trim may have been applied.
                TrimOutcome::BeyondEnd if pending.is_within_log => {
                    pending.not_before = now.after(RETRY_PAUSE);
                    return Advice::None;
                }
                TrimOutcome::NotLeader => return Advice::NotLeader,
                TrimOutcome::Busy => {
                    pending.not_before = now.after(RETRY_PAUSE);
                    return Advice::Serving;
                }
                TrimOutcome::Done => Ok(Offset(reply.first_offset.to_native())),
                TrimOutcome::UnknownLog => Err(AskError::UnknownLog),
                TrimOutcome::BeyondEnd => Err(AskError::BeyondEnd { end_offset }),
            };
            effects.push(Effect::Trimmed { token, result });
            Advice::Serving
        };
        Some(self.on_reply(connection, token, effects, handle))
    }
}
