//! A model reader. It fetches blocks in every read mode and checks the replies, and occasionally requests a
//! leadership transfer, trim or status. As an auditor, it reads one replica's whole log.

use super::model::{Connection, Context};
use crate::frame::client::{ArchivedFetchReply, ArchivedTrimReply, Fetch, StatusRequest, Transfer};
use crate::frame::code::{FetchOutcome, ReadMode};
use crate::frame::extension::LEASE_READ_MODE;
use crate::id::{GroupId, Nanos};
use crate::sim::check::history::{Audit, check_blocks};
use crate::sim::check::trims;
use crate::sim::world::node::node_id;

/// An outstanding request.
#[derive(Clone, Copy, Debug)]
struct Request {
    request: u64,
    from: u64,
    mode: ReadMode,
    sent_at: Nanos,
    wait: Nanos,
    /// What was known to be committed when it was sent.
    known_end: u64,
    /// The history's logical time when it was sent.
    requested_at: u64,
    /// The known start offset when it was sent.
    known_start: u64,
    /// For a trim, the requested start offset.
    trim: Option<u64>,
}

/// One reader and its log.
#[derive(Debug)]
pub(crate) struct Reader {
    group: GroupId,
    /// Position of the group among the logs.
    position: usize,
    cursor: u64,
    pending: Option<Request>,
    /// The last end offset reported on this connection. A process never reports a lower one later.
    end_seen: u64,
    /// The last start offset reported on this connection.
    start_seen: u64,
    read_at: Nanos,
    audit: Option<Audit>,
    is_done: bool,
}

impl Reader {
    pub(crate) fn new(group: GroupId, position: usize) -> Self {
        Self {
            group,
            position,
            cursor: 0,
            pending: None,
            end_seen: 0,
            start_seen: 0,
            read_at: Nanos(0),
            audit: None,
            is_done: false,
        }
    }

    /// A reader of one whole replica.
    pub(crate) fn auditor(group: GroupId, position: usize) -> Self {
        Self { audit: Some(Audit::new(position)), ..Self::new(group, position) }
    }

    pub(crate) fn is_audit(&self) -> bool {
        self.audit.is_some()
    }

    /// Whether it was stopped or has finished its audit.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// The audit, once it is complete.
    pub(crate) fn finished(&self) -> Option<&Audit> {
        self.audit.as_ref().filter(|_| self.is_done)
    }

    pub(crate) fn resume(&mut self, now: Nanos) {
        self.is_done = false;
        self.read_at = now;
    }

    pub(crate) fn stop(&mut self) {
        self.is_done = true;
    }

    pub(crate) fn on_disconnect(&mut self, now: Nanos) {
        self.pending = None;
        (self.end_seen, self.start_seen) = (0, 0);
        self.read_at = now;
    }

    pub(crate) fn on_time(
        &mut self,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) -> Nanos {
        let (now, timeout) = (context.now, context.swarm.client_patience);
        if let Some(pending) = self.pending {
            let deadline = pending.sent_at.after(pending.wait).after(timeout);
            if deadline <= now {
                connection.redirect(0);
            }
            return deadline.max(now.after(Nanos(1)));
        }
        if self.is_done {
            return now.after(Nanos::from_millis(60_000));
        }
        if self.read_at > now {
            return self.read_at;
        }
        self.send_next(connection, context);
        now.after(timeout)
    }

    fn send_next(&mut self, connection: &mut Connection, context: &mut Context<'_>) {
        let group = self.group.0;
        let mut pending = Request {
            request: 0,
            from: self.cursor,
            mode: ReadMode::AnyReplica,
            sent_at: context.now,
            wait: Nanos(0),
            known_end: context.history.known_end(self.position),
            requested_at: context.history.tick(),
            known_start: context.history.known_start(self.position),
            trim: None,
        };
        let mut size_max = 512 << 10;
        if self.audit.is_none() {
            let trim_per_mille = context.swarm.trim_per_mille;
            if trim_per_mille > 0 && context.rng.per_mille(trim_per_mille) {
                let (request, before) =
                    trims::send_trim(self.group, self.position, connection, context);
                (pending.request, pending.trim) = (request, Some(before));
                self.pending = Some(pending);
                return;
            }
            let rng = &mut *context.rng;
            if rng.per_mille(context.swarm.transfer_per_mille) {
                context.marks.transfers += 1;
                let to = node_id(rng.below(context.swarm.node_count as u64) as usize).0;
                pending.request =
                    connection.send_request(|request| Transfer { request, to, group });
                self.pending = Some(pending);
                return;
            }
            if rng.one_in(50) {
                pending.request = connection.send_request(|request| StatusRequest { request });
                self.pending = Some(pending);
                return;
            }
            pending.mode = rng.pick(&[
                ReadMode::Committed,
                ReadMode::Linearizable,
                ReadMode::Linearizable,
                ReadMode::AnyReplica,
            ]);
            if rng.one_in(4) {
                // A random offset, occasionally beyond the end.
                pending.from = rng.below(pending.known_end + 3);
            }
            pending.wait = Nanos(rng.pick(&[0, 0, 2_000_000, 20_000_000]));
            size_max = rng.pick(&[0, 1_000, 20_000, 200_000]);
        }
        let Request { from, mode, wait, .. } = pending;
        let wait_us = (wait.0 / 1000) as u32;
        let mode = match mode {
            ReadMode::Linearizable if !pending.requested_at.is_multiple_of(4) => LEASE_READ_MODE,
            _ => mode.code(),
        };
        pending.request = connection.send_request(|request| Fetch {
            request,
            from,
            group,
            size_max,
            wait_us,
            mode,
        });
        self.pending = Some(pending);
    }

    /// Checks the reply to a trim.
    pub(crate) fn on_trim_reply(
        &mut self,
        reply: &ArchivedTrimReply,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) {
        let request = reply.request.to_native();
        let Some(pending) = self.pending.filter(|pending| pending.request == request) else {
            return;
        };
        self.on_other_reply(context.now);
        let before = pending.trim.expect("the request is a trim");
        connection.note(context, || {
            let outcome = reply.outcome;
            format!("trim before {before}: outcome {outcome}")
        });
        if let Some(leader) = trims::check_reply(self.position, before, reply, context) {
            connection.redirect(leader);
        }
    }

    /// Completes a request other than a read.
    pub(crate) fn on_other_reply(&mut self, now: Nanos) {
        self.pending = None;
        self.read_at = now;
    }

    pub(crate) fn on_reply(
        &mut self,
        reply: &ArchivedFetchReply,
        payload: &[u8],
        is_damaged: bool,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) {
        let Some(pending) =
            self.pending.filter(|pending| pending.request == reply.request.to_native())
        else {
            return;
        };
        self.pending = None;
        let every = if context.is_loaded || self.audit.is_some() {
            context.swarm.read_every
        } else {
            context.swarm.quiet_append_every
        };
        let pause = context.rng.about(every);
        self.read_at = context.now.after(pause);
        if context.nodes.iter().any(|node| node.topology.is_some()) {
            // The replica may have been deleted and created again.
            (self.end_seen, self.start_seen) = (0, 0);
        }
        let end = reply.end_offset.to_native();
        let committed = context.oracle.committed(self.position);
        let outcome = FetchOutcome::from_code(reply.outcome).expect("a known outcome");
        connection.note(context, || {
            let Request { from, mode, .. } = pending;
            format!("{mode} read from {from}: {outcome}, the end is {end}")
        });
        // Only the leader says that a tiered log without objects is trimmed. An auditor stays with its replica,
        // so it takes the start from the oracle.
        let trim_history = context.oracle.trim_history(self.position);
        let mut topologies = context.nodes.iter().flat_map(|node| &node.topology);
        let is_below_start = outcome == FetchOutcome::NotLeader
            && self.is_audit()
            && pending.from < trim_history.latest()
            && topologies.any(|it| it.archive.is_some())
            && !trim_history.has_objects();
        let (outcome, first) = match is_below_start {
            true => (FetchOutcome::Trimmed, trim_history.latest()),
            false => (outcome, reply.first_offset.to_native()),
        };
        match outcome {
            FetchOutcome::Ok => {
                let seen = match &mut self.audit {
                    // The audit does its own block checks.
                    Some(audit) => {
                        audit.on_blocks(payload, context.oracle, context.history);
                        audit.next_offset()
                    }
                    None => check_blocks(self.group.0, pending.from, payload, committed),
                };
                assert!(seen <= end || payload.is_empty(), "a read returns blocks beyond the end");
                assert!(
                    !payload.is_empty() || end == pending.from,
                    "a read below the end returns no blocks"
                );
                assert!(
                    payload.is_empty() || pending.from >= self.start_seen,
                    "a log trimmed to {} returns offset {}",
                    self.start_seen,
                    pending.from
                );
                let is_current = pending.mode == ReadMode::Linearizable;
                assert!(
                    payload.is_empty() || !is_current || pending.from >= pending.known_start,
                    "a linearizable read returns trimmed records"
                );
                self.check_end(&pending, end, context);
                context.marks.reads += 1;
                self.cursor = seen;
                if self.audit.is_some() {
                    self.is_done = self.cursor == context.oracle.end_offset(self.position);
                    self.read_at = context.now;
                }
            }
            FetchOutcome::BeyondEnd => {
                assert!(pending.from > end, "{} is not beyond {end}", pending.from);
                self.check_end(&pending, end, context);
                self.cursor = self.cursor.min(end);
            }
            FetchOutcome::Trimmed => {
                assert!(first > pending.from, "{} is not below {first}", pending.from);
                assert!(first >= self.start_seen, "a log's start offset decreases");
                assert!(
                    trim_history.is_start(first),
                    "no committed trim starts the log at {first}"
                );
                self.start_seen = first;
                self.cursor = first;
                context.marks.trims_told += 1;
                if let Some(audit) = &mut self.audit {
                    audit.on_start(first, context.oracle, context.history);
                    self.is_done = self.cursor == context.oracle.end_offset(self.position);
                    self.read_at = context.now;
                }
            }
            FetchOutcome::NotLeader => connection.redirect(reply.leader.to_native()),
            FetchOutcome::Busy => {}
            // An auditor retries until its replica is rebuilt. Other readers try another node.
            FetchOutcome::Damaged if is_damaged => {
                context.marks.damages_told += 1;
                if self.audit.is_none() {
                    connection.redirect(0);
                }
            }
            outcome => {
                panic!("a read of log {} from {} fails: {outcome}", self.group, pending.from)
            }
        }
    }

    fn check_end(&mut self, pending: &Request, end: u64, context: &mut Context<'_>) {
        let seen = std::mem::replace(&mut self.end_seen, end);
        assert!(end >= seen, "a connection's end offset decreases: {end} after {seen}");
        let committed = context.oracle.committed(self.position);
        context.history.on_end_seen(self.position, end, committed);
        if pending.mode == ReadMode::Linearizable {
            let requested_at = pending.requested_at;
            context.history.on_end(self.position, end, requested_at);
            context.marks.reads_linearizable += 1;
            let known = pending.known_end;
            assert!(end >= known, "a linearizable read returns end {end} after {known} was known");
        }
    }
}

#[cfg(test)]
mod tests;
