//! Serves fetches. Blocks are returned unchanged, unless the client is too old to read them.

use bytes::{Bytes, BytesMut};

use super::admission::Verdict;
use super::fragments::cut_at_large;
use super::subscriptions::has_news;
use super::{RETRY_AFTER_US, Requests};
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::fair_queue::Demand;
use crate::frame::Frame;
use crate::frame::client::{ArchivedFetch, FetchReply};
use crate::frame::code::{FetchOutcome, ReadMode};
use crate::frame::extension::LEASE_READ_MODE;
use crate::frame::extension::append::MODE_ATTRIBUTES;
use crate::frame::extension::fetch::{IN_LINE_RETRY_US, Isolation, MODE_SUBSCRIPTION, reader_of};
use crate::frame::version::{BATCHES, SUBSCRIPTIONS};
use crate::id::{ConnectionId, Index, Nanos, Offset, RequestId};
use crate::limits::{FETCH_SIZE_MAX, FETCH_WAITING_MAX, READ_PENDING_MAX};
use crate::log::block::expand::Expansion;
use crate::log::transactions::Stability;
use crate::shard::Effect;
use crate::shard::common::{Encoder, Slot, trusted_blocks};
use crate::shard::reader::FetchRequest;
use crate::shard::replicas::Group;

/// A fetch reply that lacks only its blocks.
#[derive(Debug)]
pub struct DeferredReply {
    connection: ConnectionId,
    ok: FetchReply,
    busy: FetchReply,
}

impl DeferredReply {
    /// Without a payload, it tells the client to retry.
    pub(crate) fn into_effect(
        self,
        payload: Option<InlineVec<Bytes>>,
        encoder: &mut Encoder,
    ) -> Effect {
        Effect::Reply {
            connection: self.connection,
            frame: match payload {
                Some(payload) => encoder.frame_with_blocks(&self.ok, payload),
                None => encoder.frame(&self.busy),
            },
            or_busy: Some(self.busy),
        }
    }
}

/// A replay's first block may exceed its limit, so it claims at least this.
const REPLAY_SIZE_MIN: usize = 128 << 10;

/// A fetch of this offset lists the open transactions.
const LIST_OPEN: Offset = Offset(u64::MAX);

fn stability(group: &Group, request: &FetchRequest) -> Option<Stability> {
    let (commit, end) = (group.raft().commit(), group.end_offset());
    wants_stability(group, request)
        .then(|| group.producers().stability(commit, end, request.from == LIST_OPEN))
}

fn wants_stability(group: &Group, request: &FetchRequest) -> bool {
    matches!(request.isolation, Isolation::Uncommitted | Isolation::Committed)
        && !group.producers().state().transactions.is_unused()
}

/// The offset at which a fetch stops and waits.
pub(super) fn readable_end(group: &Group, request: &FetchRequest) -> Offset {
    let stability = (request.isolation == Isolation::Committed).then(|| stability(group, request));
    stability.flatten().map_or(group.end_offset(), |it| Offset(it.stable_end))
}

impl Requests<'_> {
    pub(crate) fn on_fetch(
        &mut self,
        slot: Slot,
        connection: ConnectionId,
        version: u8,
        body: &ArchivedFetch,
        frame: &Frame<'_>,
    ) {
        let now = self.cx.now;
        let wait = Nanos::from_micros(u64::from(body.wait_us.to_native()));
        let (reader, is_strict) = reader_of(frame);
        let request = FetchRequest {
            connection,
            reader,
            is_strict,
            request: RequestId(body.request.to_native()),
            from: Offset(body.from.to_native()),
            size_max: body.size_max.to_native().min(FETCH_SIZE_MAX),
            deadline: now.after(wait),
            // An unknown mode gets the strongest guarantee.
            mode: ReadMode::from_code(body.mode & !MODE_ATTRIBUTES)
                .unwrap_or(ReadMode::Linearizable),
            reads_attributes: body.mode & MODE_ATTRIBUTES != 0,
            reads_batches: body.mode & MODE_ATTRIBUTES != 0 && version >= BATCHES,
            isolation: match version >= BATCHES {
                true => Isolation::of(frame),
                false => Isolation::None,
            },
            reported: None,
        };
        if body.mode & MODE_SUBSCRIPTION != 0 && version >= SUBSCRIPTIONS {
            return self.on_subscription(slot, request, wait > Nanos(0));
        }

        if request.mode != ReadMode::Linearizable || bugs::is_on(Bug::ReadWithoutQuorum) {
            self.serve_fetch(slot, request);
            return;
        }
        if !self.replicas.groups[slot].raft().is_leader() {
            self.reply_fetch(slot, &request, FetchOutcome::NotLeader);
            return;
        }
        if self.requests.logs[slot].reading.len() >= READ_PENDING_MAX {
            self.reply_fetch(slot, &request, FetchOutcome::Busy);
            return;
        }
        // Ids are never reused, so an old confirmation cannot serve a new read.
        self.requests.next_read += 1;
        let id = self.requests.next_read;
        let group = &mut self.replicas.groups[slot];
        let uses_lease =
            body.mode & !MODE_ATTRIBUTES == LEASE_READ_MODE && self.cx.read_lease > Nanos(0);
        let renews = uses_lease && group.renew_lease(now, Nanos(self.cx.read_lease.0 / 3));
        if uses_lease && group.holds_lease(now) {
            self.serve_fetch(slot, request);
            if !renews {
                return;
            }
        } else {
            self.requests.logs[slot].reading.insert(id, request);
        }
        self.replicas().notify_raft(slot, |raft, out| raft.read(now, id, out));
    }

    /// A quorum has confirmed this leader since the read arrived.
    pub(crate) fn on_read_ready(&mut self, slot: Slot, id: u64, index: Index) {
        assert!(self.replicas.groups[slot].raft().commit() >= index);
        self.settle_reply(slot, id, true);
        if let Some(request) = self.requests.logs[slot].reading.remove(&id) {
            let request = FetchRequest { mode: ReadMode::Committed, ..request };
            self.serve_fetch(slot, request);
        }
    }

    pub(crate) fn on_read_failed(&mut self, slot: Slot, id: u64) {
        self.settle_reply(slot, id, false);
        if let Some(request) = self.requests.logs[slot].reading.remove(&id) {
            self.reply_fetch(slot, &request, FetchOutcome::NotLeader);
        }
    }

    /// Takes a fetch that needs no further confirmation. If there are records for it, it waits for its turn.
    pub(super) fn serve_fetch(&mut self, slot: Slot, request: FetchRequest) {
        let group = &self.replicas.groups[slot];
        let is_fragment = request.isolation == Isolation::Fragment;
        let has_records = (group.start()..readable_end(group, &request)).contains(&request.from);
        if !(is_fragment || has_records && request.takes(1)) {
            return self.answer_fetch(slot, request);
        }
        let (tail, log) = (group.tail(), group.id());
        let first = tail.index_of_offset(request.from).filter(|_| !is_fragment);
        let rest = first.map(|it| tail.size_between(Index(it.0 - 1), group.raft().commit()));
        let rest = rest.filter(|it| *it <= 2 * u64::from(FETCH_SIZE_MAX));
        let rest = rest.filter(|_| self.reader().has_cached(slot, request.from));
        let size_max = (request.size_max as usize).max(REPLAY_SIZE_MIN);
        let claim = Demand {
            reader: (request.connection, request.reader),
            size: rest.map_or(size_max, |it| size_max.min(it as usize)),
            is_at_end: rest.is_some(),
        };
        let (now, disk) = (self.cx.now, self.reader.load(&self.cx.shape));
        match self.requests.admission.enter(now, claim, (log, request), disk) {
            Verdict::Serve => self.answer_fetch(slot, request),
            Verdict::Refuse => self.reply_fetch(slot, &request, FetchOutcome::Busy),
            Verdict::Wait => {
                self.cx.counters.read_waits += 1;
                // Only a full turn serves the line.
                self.replicas.groups.wake(slot);
            }
        }
    }

    /// Serves the fetches whose turn has come.
    pub(crate) fn serve_queue(&mut self) {
        if !self.requests.admission.is_waiting() {
            return;
        }
        self.requests.admission.advance(self.cx.now);
        while let disk = self.reader.load(&self.cx.shape)
            && let Some((log, request)) = self.requests.admission.next(disk)
        {
            // A read at the end needs the disk if its blocks were evicted meanwhile.
            match self.replicas.groups.find(log) {
                Some(slot) if !disk.is_full || self.reader().has_cached(slot, request.from) => {
                    self.answer_fetch(slot, request)
                }
                _ => self.put_off(&request),
            }
        }
        for request in self.requests.admission.take_expired(self.cx.now) {
            self.cx.counters.read_retries += 1;
            self.put_off(&request);
        }
    }

    /// Tells a client to ask again. Its timeout starts again too, unless the cause is a hung disk.
    fn put_off(&mut self, request: &FetchRequest) {
        self.requests.admission.on_reply(request, 0);
        let reply = FetchReply {
            request: request.request.0,
            retry_after_us: match self.reader.is_stalled(self.cx.now) {
                true => RETRY_AFTER_US,
                false => IN_LINE_RETRY_US,
            },
            outcome: FetchOutcome::Busy.code(),
            ..FetchReply::default()
        };
        self.cx.reply(request.connection, &reply);
    }

    /// Answers or parks a fetch, or starts its read.
    fn answer_fetch(&mut self, slot: Slot, request: FetchRequest) {
        let group = &mut self.replicas.groups[slot];
        if request.mode != ReadMode::AnyReplica && !group.raft().is_leader() {
            self.reply_fetch(slot, &request, FetchOutcome::NotLeader);
            return;
        }
        if group.is_stopped() {
            // This replica has diverged, so the client must ask another.
            self.reply_fetch(slot, &request, FetchOutcome::Damaged);
            return;
        }
        if request.isolation == Isolation::Fragment {
            return self.fetch_fragment(slot, request);
        }
        let skips_checks =
            bugs::is_on(Bug::CacheServesTrimmed) && self.reader().has_cached(slot, request.from);
        let group = &self.replicas.groups[slot];
        let end = readable_end(group, &request);
        if skips_checks {
            let last = group.raft().commit();
            if let Some(blocks) = self.reader().fetch(slot, request, last) {
                self.reply_blocks(slot, &request, blocks);
            }
        } else if group.log().restoring.is_some() && request.isolation != Isolation::Archiver {
            self.reply_unavailable(slot, &request);
        } else if request.from < group.start()
            // An open transaction can hold the stable end among the archived records.
            || request.from < group.trims().start() && (request.from < end || group.archived().is_none())
        {
            self.fetch_cold(slot, request);
        } else if request.from == LIST_OPEN && wants_stability(group, &request) {
            self.reply_fetch(slot, &request, FetchOutcome::Ok);
        } else if request.from > group.end_offset() {
            self.reply_fetch(slot, &request, FetchOutcome::BeyondEnd);
        } else if request.from < end && !request.takes(1) {
            self.reply_fetch(slot, &request, FetchOutcome::Ok);
        } else if request.from < end {
            // The client drops unstable blocks, so the limit need not be found among older ones.
            let stable =
                (end < group.end_offset()).then(|| group.tail().index_of_offset(Offset(end.0 - 1)));
            let last = stable.flatten().unwrap_or(group.raft().commit());
            let last =
                if bugs::is_on(Bug::CacheServesUncommitted) { Index(u64::MAX) } else { last };
            if let Some(blocks) = self.reader().fetch(slot, request, last) {
                self.reply_blocks(slot, &request, blocks);
            }
        } else if request.deadline <= self.cx.now || has_news(group, &request) {
            self.reply_fetch(slot, &request, FetchOutcome::Ok);
        } else if self.requests.logs[slot].waiting.len() >= FETCH_WAITING_MAX {
            self.reply_fetch(slot, &request, FetchOutcome::Busy);
        } else {
            self.requests.logs[slot].waiting.push(request);
        }
    }

    /// Re-examines long polls after a commit, a leader change or a timeout.
    pub(crate) fn wake_waiting(&mut self, slot: Slot) {
        if self.requests.logs[slot].waiting.is_empty() {
            return;
        }
        let group = &mut self.replicas.groups[slot];
        let is_leader = group.raft().is_leader();
        let is_stopped = group.is_stopped();
        let woken: Vec<FetchRequest> = self.requests.logs[slot]
            .waiting
            .extract_if(.., |request| {
                let leaderless = request.mode != ReadMode::AnyReplica && !is_leader;
                request.from < readable_end(group, request)
                    || request.deadline <= self.cx.now
                    || has_news(group, request)
                    || leaderless
                    || is_stopped
            })
            .collect();
        for request in woken {
            self.serve_fetch(slot, request);
        }
    }

    pub(crate) fn on_fetched(
        &mut self,
        slot: Slot,
        request: &FetchRequest,
        blocks: Option<InlineVec<Bytes>>,
    ) {
        match blocks {
            Some(blocks) => self.reply_blocks(slot, request, blocks),
            // The blocks were committed, so they are either trimmed or corrupt.
            None if request.from < self.replicas.groups[slot].trims().start() => {
                self.fetch_cold(slot, *request)
            }
            None => self.reply_fetch(slot, request, FetchOutcome::Damaged),
        }
    }

    pub(super) fn reply_blocks(
        &mut self,
        slot: Slot,
        request: &FetchRequest,
        mut payload: InlineVec<Bytes>,
    ) {
        if request.from < self.replicas.groups[slot].producers().state().large_end {
            cut_at_large(&mut payload);
        }
        let size = payload.iter().map(Bytes::len).sum();
        if !request.takes(size) {
            return self.reply_fetch(slot, request, FetchOutcome::Ok);
        }
        self.requests.admission.on_reply(request, size);
        let reply = DeferredReply {
            connection: request.connection,
            ok: self.fetch_reply(slot, request, FetchOutcome::Ok),
            busy: self.fetch_reply(slot, request, FetchOutcome::Busy),
        };
        self.cx.counters.read_bytes += size as u64;
        if self.replicas.groups[slot].producers().state().time > 0 {
            if !request.reads_batches
                && trusted_blocks(&payload).any(|block| block.needs_expansion())
            {
                let expansion = Expansion {
                    blocks: payload.into_vec(),
                    from: request.from,
                    size_max: request.size_max as usize,
                    reads_attributes: request.reads_attributes,
                };
                return self.cx.effects.push(Effect::Expand(reply, Box::new(expansion)));
            }
            if !request.reads_attributes {
                let mut plain = BytesMut::with_capacity(size);
                trusted_blocks(&payload).for_each(|block| block.write_plain(&mut plain));
                self.cx.counters.read_copied_bytes += plain.len() as u64;
                payload = InlineVec::from_iter([plain.freeze()]);
            }
        }
        if let Some(stability) = stability(&self.replicas.groups[slot], request) {
            payload.insert(0, stability.encode().into());
        }
        let effect = reply.into_effect(Some(payload), &mut self.cx.encoder);
        self.cx.push_in_order(effect);
        self.continue_subscription(slot, request);
    }

    pub(super) fn reply_fetch(
        &mut self,
        slot: Slot,
        request: &FetchRequest,
        outcome: FetchOutcome,
    ) {
        self.requests.admission.on_reply(request, 0);
        let reply = self.fetch_reply(slot, request, outcome);
        let stability =
            stability(&self.replicas.groups[slot], request).filter(|_| outcome == FetchOutcome::Ok);
        let payload = stability.iter().map(|it| it.encode().into()).collect();
        let frame = self.cx.encoder.frame_with_blocks(&reply, payload);
        self.cx.reply_frame(request.connection, frame);
        if outcome == FetchOutcome::Ok {
            self.continue_subscription(slot, request);
        }
    }

    pub(super) fn fetch_reply(
        &self,
        slot: Slot,
        request: &FetchRequest,
        outcome: FetchOutcome,
    ) -> FetchReply {
        let group = &self.replicas.groups[slot];
        let retry_after_us = if outcome == FetchOutcome::Busy { RETRY_AFTER_US } else { 0 };
        FetchReply {
            request: request.request.0,
            end_offset: group.end_offset().0,
            first_offset: group.start().0,
            term: group.raft().term().0,
            leader: group.raft().leader().unwrap_or_default().0,
            retry_after_us,
            outcome: outcome.code(),
        }
    }
}
