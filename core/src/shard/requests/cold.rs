//! Fetches of records that are no longer on the disks. They are trimmed, or in the [archive](crate::archive).

use bytes::Bytes;

use super::Requests;
use crate::InlineVec;
use crate::archive::{Archived, Want};
use crate::frame::client::FetchReply;
use crate::frame::code::FetchOutcome;
use crate::frame::extension::fetch::{Isolation, UNAVAILABLE_RETRY_US};
use crate::id::GroupId;
use crate::shard::Effect;
use crate::shard::common::Slot;
use crate::shard::reader::FetchRequest;

/// A fetch that needs blocks from the archive.
#[derive(Debug)]
pub struct ColdRead {
    pub group: GroupId,
    pub archived: Archived,
    pub want: Want,
    pub size_max: u32,
    request: FetchRequest,
}

#[derive(Debug)]
pub enum ColdResult {
    /// What [`Chain::read`](crate::archive::Chain::read) has returned.
    Blocks(Bytes),
    Damaged,
    /// The store has not answered yet.
    Unavailable,
}

impl Requests<'_> {
    /// Serves a fetch that starts below this replica's trims.
    pub(super) fn fetch_cold(&mut self, slot: Slot, request: FetchRequest) {
        let group = &self.replicas.groups[slot];
        let want = match request.isolation {
            Isolation::Fragment => Want::Fragment(request.from.0),
            _ => Want::Offset(request.from.0),
        };
        // A replica that is catching up may not know yet that the log is tiered.
        let may_lag = group.log().tiering.has_been_on()
            || self.cx.topology.archive.is_some()
                && group.first_commit_heard() > Some(group.raft().commit());
        let outcome = match group.archived().copied() {
            Some(it) if want.is_reached(it.start, 0) => FetchOutcome::Trimmed,
            Some(archived) if want.is_reached(archived.head.last.end, archived.head.last.index) => {
                // Such a fetch only checks its offset.
                if !request.takes(1) {
                    return self.reply_fetch(slot, &request, FetchOutcome::Ok);
                }
                return self.cx.effects.push(Effect::ColdRead(Box::new(ColdRead {
                    group: group.id(),
                    archived,
                    want,
                    size_max: request.size_max,
                    request,
                })));
            }
            None if group.is_established() || !may_lag => FetchOutcome::Trimmed,
            _ if !group.raft().is_leader() => FetchOutcome::NotLeader,
            _ if !group.is_established() => FetchOutcome::Busy,
            _ if request.isolation == Isolation::Fragment => FetchOutcome::Trimmed,
            // A recovery has continued from a replica that lacked the block which archived them.
            _ => FetchOutcome::Damaged,
        };
        self.reply_fetch(slot, &request, outcome);
    }

    pub(crate) fn on_cold_read(&mut self, read: &ColdRead, result: ColdResult) {
        // The client repeats a request that is not answered.
        let Some(slot) = self.replicas.active_slot(read.group) else {
            return;
        };
        let (group, request) = (&self.replicas.groups[slot], &read.request);
        let lacks_archive = self.cx.topology.lacks_archive(self.cx.config.me);
        let outcome = match result {
            _ if read.want.is_reached(group.start().0, 0) => FetchOutcome::Trimmed,
            ColdResult::Unavailable if lacks_archive && !group.raft().is_leader() => {
                FetchOutcome::NotLeader
            }
            ColdResult::Unavailable => return self.reply_unavailable(slot, request),
            ColdResult::Blocks(it) if !it.is_empty() => {
                return self.reply_blocks(slot, request, InlineVec::from_iter([it]));
            }
            ColdResult::Blocks(_) if request.isolation == Isolation::Fragment => {
                FetchOutcome::Trimmed
            }
            // An object on the way may have expired meanwhile, which a follower may not know yet.
            _ if !group.raft().is_leader() => FetchOutcome::NotLeader,
            _ if group.start().0 > read.archived.start => FetchOutcome::Busy,
            // The node has looked in another archive than the log's.
            _ if read.archived.head.last.generation() != self.cx.topology.archive_generation() => {
                return self.reply_unavailable(slot, request);
            }
            _ => return self.reply_for_archive(slot, request, FetchOutcome::Damaged),
        };
        self.reply_fetch(slot, request, outcome);
    }

    /// Tells the client to retry, because the records have yet to come from the archive or a backup.
    pub(super) fn reply_unavailable(&mut self, slot: Slot, request: &FetchRequest) {
        self.reply_for_archive(slot, request, FetchOutcome::Busy);
    }

    /// The retry time tells the client that no other replica can do better.
    fn reply_for_archive(&mut self, slot: Slot, request: &FetchRequest, outcome: FetchOutcome) {
        self.requests.admission.on_reply(request, 0);
        let reply = FetchReply {
            retry_after_us: UNAVAILABLE_RETRY_US,
            ..self.fetch_reply(slot, request, outcome)
        };
        self.cx.reply(request.connection, &reply);
    }
}
