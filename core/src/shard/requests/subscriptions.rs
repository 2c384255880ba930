//! Subscriptions: long polls at a leader that continue after each reply.
//!
//! The first reply confirms the subscription. Each further one reports new bounds, with the blocks from the previous
//! readable end on. Blocks beyond the size limit are left out, so a subscription never falls behind. It has no timer,
//! and it ends with any outcome other than `ok`, such as when its leader steps down.

use super::Requests;
use super::fetch::readable_end;
use crate::frame::code::{FetchOutcome, ReadMode};
use crate::frame::extension::fetch::Isolation;
use crate::id::{Nanos, Offset};
use crate::limits::FETCH_WAITING_MAX;
use crate::shard::common::Slot;
use crate::shard::reader::{FetchRequest, ReportedBounds};
use crate::shard::replicas::Group;

/// No log has these bounds, so the first reply is due at once.
const UNREPORTED: ReportedBounds = ReportedBounds { start: Offset(u64::MAX), end: Offset(0) };

fn bounds_of(group: &Group) -> ReportedBounds {
    ReportedBounds { start: group.start(), end: group.end_offset() }
}

/// Whether this is a subscription whose client does not know the log's bounds.
pub(super) fn has_news(group: &Group, request: &FetchRequest) -> bool {
    request.reported.is_some_and(|reported| reported != bounds_of(group))
}

impl Requests<'_> {
    /// Ends the subscription with this request's id, and starts a new one if `starts` is set.
    pub(super) fn on_subscription(&mut self, slot: Slot, request: FetchRequest, starts: bool) {
        let waiting = &mut self.requests.logs[slot].waiting;
        waiting.retain(|it| (it.connection, it.request) != (request.connection, request.request));
        if !starts {
            return;
        }
        // A subscription needs the stable end. An old client's blocks would be converted out of order.
        let is_committed = request.isolation == Isolation::Committed;
        let subscription = FetchRequest {
            mode: ReadMode::Committed,
            isolation: if is_committed { Isolation::Committed } else { Isolation::Uncommitted },
            reads_attributes: true,
            reads_batches: true,
            deadline: Nanos(u64::MAX),
            reported: Some(UNREPORTED),
            ..request
        };
        // A client without the right to read may ask for this offset, and must get no record.
        if request.from == Offset(u64::MAX) {
            return self.reply_fetch(slot, &subscription, FetchOutcome::BeyondEnd);
        }
        self.serve_fetch(slot, subscription);
    }

    /// Call it after each `ok` reply to a fetch.
    pub(super) fn continue_subscription(&mut self, slot: Slot, request: &FetchRequest) {
        if request.reported.is_none() {
            return;
        }
        let group = &self.replicas.groups[slot];
        // The leader may have stepped down during a read from the disk.
        if !group.raft().is_leader() {
            return self.reply_fetch(slot, request, FetchOutcome::NotLeader);
        }
        if self.requests.logs[slot].waiting.len() >= FETCH_WAITING_MAX {
            return self.reply_fetch(slot, request, FetchOutcome::Busy);
        }
        let from = readable_end(group, request);
        let reported = Some(bounds_of(group));
        self.requests.logs[slot].waiting.push(FetchRequest { from, reported, ..*request });
    }
}
