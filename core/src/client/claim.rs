//! Detects that an earlier client has used a named producer's id and epoch.
//!
//! Both clients start at sequence 0, so the second one's first append looks like a retry. The leader
//! tells them apart by payload checksum, but not if the records are equal or it knows the earlier
//! append only from a checkpoint. So a named producer first reads the log's end linearizably: an
//! acknowledgement below that offset is for another client's records.

use super::effects::Effects;
use super::rpc::{Purpose, Rpc};
use super::sealed::{AppendResult, Attempt};
use crate::frame::client::{ArchivedFetchReply, Fetch};
use crate::frame::code::{FetchOutcome, NotCommittedReason as Reason, ReadMode};
use crate::id::{ConnectionId, GroupId, Nanos};
use crate::limits::PRODUCER_WINDOW;

/// Pause before a refused request for the log's end is repeated.
const RETRY_PAUSE: Nanos = Nanos::from_millis(5);

/// Whether a producer is known to be the only user of its id and epoch in one log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Claim {
    /// The log's end is needed; holds the outstanding request for it.
    NeedsEnd(Option<Attempt>),
    /// Records below `end` were committed before this client sent any.
    Unconfirmed { end: u64 },
    /// The id is random, or an append of this client was committed.
    Confirmed,
}

impl Claim {
    pub(super) fn new(is_named: bool) -> Self {
        if is_named { Self::NeedsEnd(None) } else { Self::Confirmed }
    }

    /// How many appends may be in flight. The first goes alone, because one behind it could
    /// continue the other client's sequence and be stored.
    pub(super) fn window(&self) -> usize {
        match self {
            Self::NeedsEnd(_) => 0,
            Self::Unconfirmed { .. } => 1,
            Self::Confirmed => PRODUCER_WINDOW,
        }
    }

    /// The outstanding request for the log's end.
    pub(super) fn request(&self) -> Option<Attempt> {
        match self {
            Self::NeedsEnd(request) => *request,
            Self::Unconfirmed { .. } | Self::Confirmed => None,
        }
    }

    /// Asks the leader for the log's end, unless it is known or already requested.
    pub(super) fn request_end(
        &mut self,
        now: Nanos,
        group: GroupId,
        leader: ConnectionId,
        rpc: &mut Rpc,
        effects: &mut Effects,
    ) {
        let Self::NeedsEnd(outstanding @ None) = self else {
            return;
        };
        let request = rpc.register(now, leader, Purpose::Probe(group));
        let body = Fetch {
            request: request.0,
            from: u64::MAX,
            group: group.0,
            size_max: 0,
            wait_us: 0,
            mode: ReadMode::Linearizable.code(),
        };
        rpc.send(leader, &body, effects);
        *outstanding = Some(Attempt { connection: leader, request, sent: now });
    }

    pub(super) fn abandon_request(&mut self, is_lost: impl Fn(ConnectionId) -> bool) {
        if self.request().is_some_and(|sent| is_lost(sent.connection)) {
            *self = Self::NeedsEnd(None);
        }
    }

    /// Handles a fetch reply. If it refuses the request for the log's end, returns how long to wait.
    pub(super) fn on_reply(&mut self, reply: &ArchivedFetchReply) -> Option<Nanos> {
        if self.request()?.request.0 != reply.request.to_native() {
            return None;
        }
        if reply.outcome != FetchOutcome::BeyondEnd.code() {
            *self = Self::NeedsEnd(None);
            return Some(RETRY_PAUSE);
        }
        *self = Self::Unconfirmed { end: reply.end_offset.to_native() };
        None
    }

    /// Returns the answer to an append, or `Fenced` if it shows that the epoch was used before.
    pub(super) fn check(&mut self, result: AppendResult) -> AppendResult {
        let Self::Unconfirmed { end } = *self else {
            return result;
        };
        match result {
            AppendResult::Committed { offset, .. } if offset >= end => {
                *self = Self::Confirmed;
                result
            }
            AppendResult::Committed { .. }
            | AppendResult::NotCommitted { reason: Reason::WindowPassed, .. } => {
                AppendResult::NotCommitted {
                    reason: Reason::Fenced,
                    retry_after: Nanos(0),
                    detail: 0,
                }
            }
            AppendResult::NotCommitted { .. }
            | AppendResult::Unknown
            | AppendResult::Continue(_)
            | AppendResult::Refused(_) => result,
        }
    }
}
