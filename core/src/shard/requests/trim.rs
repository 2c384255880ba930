//! Trims, on request or by retention. A trim is a block: once it is committed, every replica serves
//! from the new start, and `storage` deletes the segments below it.

use std::collections::BTreeMap;

use super::Requests;
use super::expiry::SAMPLE_COUNT;
use crate::archive::Archived;
use crate::bugs::{self, Bug};
use crate::frame::Frame;
use crate::frame::client::{ArchivedTrimRequest, TrimReply};
use crate::frame::code::TrimOutcome;
use crate::frame::extension::Aged;
use crate::frame::extension::trim::{STALE_TOKEN, token_of};
use crate::id::{ConnectionId, Index, Nanos, NodeId, Offset, RequestId, UnixSeconds};
use crate::log::block::{BlockKind, TRIM_SIZE, trim_append};
use crate::raft::ProposeRefusal;
use crate::shard::common::Slot;
use crate::shard::replicas::Group;
use crate::shard::shape::GRANULE_COUNT_MAX;
use crate::shard::{Retention, Shortage};

/// How often retention is checked.
const RETENTION_PAUSE: Nanos = Nanos::from_millis(1_000);

/// A log that is retained by age starts a new segment about this often per retention period.
const ROLL_COUNT: u64 = 4;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A client that waits for its trim to be committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrimWait {
    index: Index,
    connection: ConnectionId,
    request: RequestId,
}

impl TrimWait {
    pub(super) fn is_of(&self, connection: ConnectionId) -> bool {
        self.connection == connection
    }
}

impl Requests<'_> {
    pub(crate) fn on_trim(
        &mut self,
        slot: Slot,
        connection: ConnectionId,
        body: &ArchivedTrimRequest,
        frame: &Frame<'_>,
    ) {
        let request = RequestId(body.request.to_native());
        let before = Offset(body.before.to_native());

        let group = &self.replicas.groups[slot];
        // As for an append, only a committed token refuses.
        let is_below = |fence| token_of(frame).is_some_and(|token| token < fence);
        let result = if is_below(group.producers().committed_fence()) {
            return self.reply_trim(slot, connection, request, STALE_TOKEN);
        } else if !self.takes_writes(slot) {
            Err(TrimOutcome::Busy)
        } else if is_below(group.producers().state().fence) {
            self.check_trim(slot).and(Err(TrimOutcome::Busy))
        } else {
            self.trim(slot, before)
        };
        let outcome = match result {
            Ok(None) => TrimOutcome::Done,
            Ok(Some(index)) => {
                self.requests.logs[slot].trimming.push(TrimWait { index, connection, request });
                return;
            }
            Err(outcome) => outcome,
        };
        self.reply_trim(slot, connection, request, outcome.code());
    }

    /// Whether this node may change either start of the log now.
    pub(super) fn check_trim(&self, slot: Slot) -> Result<(), TrimOutcome> {
        let group = &self.replicas.groups[slot];
        match group.raft().can_propose() {
            Ok(()) => {}
            Err(ProposeRefusal::NotLeader { .. }) => return Err(TrimOutcome::NotLeader),
            Err(ProposeRefusal::Transferring | ProposeRefusal::Full) => {
                return Err(TrimOutcome::Busy);
            }
        }
        // One at a time, because a trim may use the journal space reserved for votes.
        let is_changing = group.trims().latest() != group.trims().start()
            || group.archived() != group.producers().state().archived.as_deref();
        match !group.is_established() || is_changing || self.requests.is_stopping {
            true => Err(TrimOutcome::Busy),
            false => Ok(()),
        }
    }

    /// Proposes a new start and returns its index; `None` if the log already starts there or later.
    pub(super) fn trim(
        &mut self,
        slot: Slot,
        before: Offset,
    ) -> Result<Option<Index>, TrimOutcome> {
        self.check_trim(slot)?;
        let group = &self.replicas.groups[slot];
        match group.archived() {
            _ if before > group.end_offset() => Err(TrimOutcome::BeyondEnd),
            _ if before <= group.start() => Ok(None),
            Some(&it) => {
                self.put_archived(slot, Some(Archived { start: before.0, ..it })).map(Some)
            }
            None => self.put_trim(slot, before).map(Some),
        }
    }

    pub(super) fn put_trim(&mut self, slot: Slot, before: Offset) -> Result<Index, TrimOutcome> {
        self.replicas().close_block();
        self.replicas().open_block(slot, BlockKind::Trim, TRIM_SIZE).ok_or(TrimOutcome::Busy)?;
        let (header, payload) = trim_append(before);
        let pushed = self.replicas.journal.push_opaque(&header, [&payload[..]].into_iter());
        assert!(pushed.is_ok(), "an append of our own is well-formed");
        self.replicas().close_block();
        let group = &mut self.replicas.groups[slot];
        let index = group.tail().last_index();
        group.on_trim_proposed(index, before);
        Ok(index)
    }

    /// Answers the trims that are committed.
    pub(super) fn settle_trims(&mut self, slot: Slot, index: Index) {
        if self.requests.logs[slot].trimming.is_empty() {
            return;
        }
        let is_done = |wait: &mut TrimWait| wait.index <= index;
        let done: Vec<TrimWait> =
            self.requests.logs[slot].trimming.extract_if(.., is_done).collect();
        for wait in done {
            let (connection, request) = (wait.connection, wait.request);
            let done = TrimOutcome::Done;
            self.reply_trim(slot, connection, request, done.code());
        }
    }

    /// Trims are idempotent, so after a step-down the client can ask the next leader.
    pub(super) fn abandon_trims(&mut self, slot: Slot) {
        for wait in std::mem::take(&mut self.requests.logs[slot].trimming) {
            let (connection, request) = (wait.connection, wait.request);
            let outcome = TrimOutcome::NotLeader;
            self.reply_trim(slot, connection, request, outcome.code());
        }
    }

    fn reply_trim(
        &mut self,
        slot: Slot,
        connection: ConnectionId,
        request: RequestId,
        outcome: u8,
    ) {
        let group = &self.replicas.groups[slot];
        let leader = group.raft().leader();
        let reply = TrimReply {
            request: request.0,
            first_offset: group.start().0,
            end_offset: group.end_offset().0,
            leader: leader.unwrap_or_default().0,
            outcome,
        };
        self.cx.reply(connection, &reply);
    }

    /// Applies retention, if the check is due. It then returns the old records of the logs that peers lead.
    /// `announced` is the highest access revision that the shard has heard of.
    pub(crate) fn maybe_retain(&mut self, announced: u64) -> Option<BTreeMap<NodeId, Vec<Aged>>> {
        let (now, revision) = (self.cx.now, self.cx.topology.revision);
        let settings = self.requests.settings.with_announced(announced);
        let may_delete = settings.may_delete(revision);
        let earlier =
            self.requests.outdated.filter(|it| !it.0.may_delete(revision) && it.0 <= settings);
        self.requests.outdated = earlier.or((!may_delete).then_some((settings, now)));
        while let Some(group) = self.requests.committed_tiers.pop() {
            if let Some(slot) = self.replicas.active_slot(group) {
                self.advance_tier(slot);
            }
        }
        if now < self.requests.retention_at {
            return None;
        }
        self.requests.retention_at = now.after(RETENTION_PAUSE);
        self.requests.votes.drop_stale(now);
        self.evict_producers();
        for slot in self.replicas.groups.slots() {
            let group = &self.replicas.groups[slot];
            let (log, tiering) = (group.log(), group.log().tiering);
            let total = log.retention.filter(|_| log.restoring.is_none() && may_delete);
            let start = total.map_or(Offset(0), |it| self.retained_from(slot, it, false));
            if tiering.has_been_on() {
                let local_start = tiering.local().map(|it| self.retained_from(slot, it, true));
                let work = self.requests.logs[slot].tier.get_or_insert_default();
                (work.start, work.local_start) = (start, local_start.unwrap_or_default());
                self.advance_tier(slot);
                continue;
            }
            let group = &self.replicas.groups[slot];
            // With archived records, this node's settings of the log are out of date.
            if start > group.trims().latest()
                && group.raft().is_leader()
                && group.archived().is_none()
            {
                self.trim_between_uploads(slot, start);
            }
        }
        Some(self.requests.votes.take_own())
    }

    /// The start that the total or the local limits demand among the records on the disks.
    fn retained_from(&mut self, slot: Slot, limits: Retention, is_local: bool) -> Offset {
        let group = &self.replicas.groups[slot];
        // Those of a local limit stay after tiering is turned off.
        let has_small_segments = self.cx.shape.small_segment_size(group.log()).is_some()
            || group.log().tiering.has_been_on();
        let mut by_segment = Retention { seconds: None, ..limits };
        let exact = by_segment.bytes.take_if(|_| has_small_segments);
        let kept = group.segments().kept_from(&by_segment, self.cx.date);
        let mut kept = kept.max(exact.and_then(|bytes| kept_closely(group, bytes)));
        if let (Some(bytes), Some(Shortage::Space)) = (by_segment.bytes, self.storage.shortage()) {
            kept = kept.max(kept_with_journal(group, bytes));
        }
        if let Some(seconds) = limits.seconds {
            let end = group.end_offset();
            let by_age = Retention { bytes: None, ..limits };
            let dated = group.segments().kept_from(&by_age, self.cx.expiry_date());
            let age = Nanos(seconds.saturating_mul(NANOS_PER_SECOND));
            let granule = group.log().granularity.millis.map_or(u64::MAX, |millis| {
                millis.saturating_mul(1_000_000).max(age.0 / GRANULE_COUNT_MAX)
            });
            let roll_seconds = (seconds / ROLL_COUNT).min(granule / NANOS_PER_SECOND);
            let is_roll_due = needs_roll(group, roll_seconds, self.cx.segment_date());
            self.storage().set_roll_due(slot, is_roll_due);
            let log = &mut self.requests.logs[slot];
            let expiry = match is_local {
                true => &mut log.tier.get_or_insert_default().local_expiry,
                false => &mut log.expiry,
            };
            let step = Nanos(granule.min(age.0 / SAMPLE_COUNT));
            let sampled = expiry.advance(self.cx.now, end, age, step);
            let own = sampled.max(dated.unwrap_or_default());
            kept = kept.max(self.old_for_majority(slot, seconds, own, is_local));
            // An age of 0 needs no clock.
            if seconds == 0 {
                kept = kept.max(Some(sampled));
            }
        }
        kept.unwrap_or_default()
    }

    /// The records below `own` have reached this age here. A follower reports that, and a leader returns the
    /// offset for which a majority says so.
    fn old_for_majority(
        &mut self,
        slot: Slot,
        seconds: u64,
        own: Offset,
        is_local: bool,
    ) -> Option<Offset> {
        let (group, votes) = (&self.replicas.groups[slot], &mut self.requests.votes);
        let (raft, me) = (group.raft(), self.cx.config.me);
        if !raft.is_leader() {
            let start = if is_local { group.trims().start() } else { group.start() };
            let leader = raft.leader().filter(|_| own > start)?;
            votes.add_own(leader, Aged { end: own.0, seconds, group: group.id().0 });
            return None;
        }
        let vote = |node| match node == me || bugs::is_on(Bug::OneClockExpiresRecords) {
            true => Some(own),
            false => votes.of(node, group.id(), seconds),
        };
        let end = raft.membership().reached(vote)?;
        Some(end.min(group.end_offset()))
    }
}

/// The start that keeps the newest `bytes` of blocks. It is exact among the blocks whose headers are in
/// memory, and otherwise the start of a segment.
fn kept_closely(group: &Group, bytes: u64) -> Option<Offset> {
    let (tail, newest) = (group.tail(), group.end_offset().0.checked_sub(1)?);
    let mut base = tail.base().index;
    // Later blocks are trims, which must not push out more records.
    let last = tail.index_of_offset(Offset(newest)).unwrap_or(base);
    if tail.size_between(base, last) < bytes {
        let rest = bytes - tail.size_between(group.segmented(), last);
        return group.segments().start_of_newest(rest);
    }
    // A binary search for the last base with enough bytes after it.
    let mut end = last.next();
    while base.next() < end {
        let middle = Index(base.0.midpoint(end.0));
        match tail.size_between(middle, last) >= bytes {
            true => base = middle,
            false => end = middle,
        }
    }
    Some(tail.base_at(base)?.next_offset)
}

/// The start that keeps the newest `bytes`, counting records that are only in the journal. A full
/// disk starts no new segment, so whole segments alone might never expire.
fn kept_with_journal(group: &Group, bytes: u64) -> Option<Offset> {
    let tail = group.tail();
    // Later blocks are trims, which must not push out more records.
    let last = tail.index_of_offset(Offset(group.end_offset().0.checked_sub(1)?))?;
    let mut bases = (group.segmented().0..last.0).rev().map(Index);
    if let Some(base) = bases.find(|base| tail.size_between(*base, last) >= bytes) {
        return Some(tail.base_at(base)?.next_offset);
    }
    let rest = Retention {
        bytes: Some(bytes.saturating_sub(tail.size_between(group.segmented(), last))),
        seconds: None,
    };
    group.segments().kept_from(&rest, UnixSeconds(0))
}

/// Whether retention by age needs a new segment. Its header durably dates all earlier records, and
/// lets the previous file be deleted. In a quiet log, the no-op of the election that follows a
/// restart starts that segment. Without a `date`, no segment is due, because each would be as undated as the last.
fn needs_roll(group: &Group, roll_seconds: u64, date: UnixSeconds) -> bool {
    let last = group.segments().last().map(|last| last.header);
    let (dated_end, made_at) =
        last.map_or((Offset(0), 0), |last| (last.first_offset, last.made_at.0));
    date.0.saturating_sub(made_at) > roll_seconds
        && group.end_offset() > dated_end.max(group.trims().start())
        && group.unsegmented_size() > 0
}
