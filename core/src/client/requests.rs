//! Fetches, leadership transfers and trims for one log.
//!
//! Each request is kept until it gets a final reply or times out. Requests are idempotent, so a lost reply
//! only costs a retry.
//!
//! A copy of a request can arrive long after the caller has its answer. A trim beyond the log's end would
//! then delete records that were appended since, so it is sent only once the log is known to reach it.

mod replies;

use std::fmt;

pub(super) use self::replies::FetchPayload;
use super::earlier;
use super::effects::{Effect, Effects};
use super::log::BUSY_SPAN;
use super::pending::{Key, List, Pending};
use super::rpc::{Purpose, Rpc};
use crate::frame::client::{Fetch, Transfer, TrimRequest};
use crate::frame::code::ReadMode;
use crate::frame::extension::LEASE_READ_MODE;
use crate::frame::extension::append::MODE_ATTRIBUTES;
use crate::frame::extension::fetch::{Isolation, STRICT};
use crate::id::{ConnectionId, GroupId, Nanos, NodeId, Offset};

/// A long poll is split into waits of this length, so that a live node replies at least this often.
const WAIT_MAX: Nanos = Nanos::from_millis(1_000);

/// A request is resent if it is unanswered for this long beyond the wait that it asked for.
const REPLY_TIMEOUT: Nanos = Nanos::from_millis(1_000);

/// Pause before retrying when all replicas have lost a block. One may be repaired meanwhile.
const REPAIR_PAUSE: Nanos = Nanos::from_millis(100);

/// A trim to this offset is refused whenever it arrives, and the refusal names the committed end.
const TRIM_PROBE: Offset = Offset(u64::MAX);

/// What to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    /// Offset of the first record wanted.
    pub from: Offset,
    /// Maximum bytes of blocks. The first block is returned even if it is larger.
    pub size_max: u32,
    /// How long to wait at the log's end for more; zero answers at once.
    pub wait: Nanos,
    /// The consistency level.
    pub mode: ReadMode,
}

/// Why a fetch, trim or transfer failed. A trim or transfer that timed out may still take effect; otherwise
/// nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AskError {
    /// The log does not exist.
    UnknownLog,
    /// The offset lies past the log's end.
    BeyondEnd {
        /// Offset after the last committed record.
        end_offset: Offset,
    },
    /// The offset lies below the oldest record kept.
    Trimmed {
        /// Offset of the oldest record kept.
        first_offset: Offset,
    },
    /// The blocks are corrupt on the nodes that were tried, and no other node supplied them within the
    /// request timeout.
    Damaged,
    /// The transfer's target is not a voter of the log.
    NotVoter,
    /// Another leadership transfer is in progress.
    Busy,
    /// The target did not take over in time. The old leader continues.
    NotTakenOver,
    /// Nodes were reached within the request timeout, but not the log's leader.
    NoLeader,
    /// No node was reached within the request timeout.
    Unreachable,
    /// The leader was reached but did not reply within the request timeout.
    TimedOut,
    /// The same, while the node was overloaded or could not use the archive.
    Unavailable,
    /// The user lacks the right.
    Denied,
    /// The log has a higher fencing token than the trim.
    StaleToken,
    /// The client was closed.
    Stopped,
}

impl fmt::Display for AskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownLog => f.write_str("there is no such log"),
            Self::BeyondEnd { end_offset } => {
                write!(f, "the offset is past the end of the log ({end_offset})")
            }
            Self::Trimmed { first_offset } => {
                write!(f, "the offset was trimmed: the log starts at offset {first_offset}")
            }
            Self::Damaged => f.write_str("the records are corrupt on every node that was tried"),
            Self::Unavailable => f.write_str("the records are unavailable for now"),
            Self::Denied => f.write_str("not authorised"),
            Self::StaleToken => f.write_str("the log has a higher fencing token"),
            Self::NotVoter => f.write_str("the node is not a voter of this log"),
            Self::Busy => f.write_str("another leadership transfer is in progress for this log"),
            Self::NotTakenOver => f.write_str("the target node did not become leader in time"),
            Self::NoLeader => f.write_str("no leader found for this log"),
            Self::Unreachable => f.write_str("no node is reachable"),
            Self::TimedOut => f.write_str("the leader did not answer in time"),
            Self::Stopped => f.write_str("the client is closed"),
        }
    }
}

impl std::error::Error for AskError {}

/// The kind of a request, with its arguments.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestKind {
    /// With the number of its reader.
    Fetch(FetchRequest, Isolation, u16),
    Transfer {
        to: NodeId,
    },
    Trim {
        before: Offset,
        fence: u64,
    },
}

impl RequestKind {
    fn failed(&self, token: u64, error: AskError) -> Effect {
        match self {
            Self::Fetch(..) => Effect::Fetched { token, result: Err(error) },
            Self::Transfer { .. } => Effect::Transferred { token, result: Err(error) },
            Self::Trim { .. } => Effect::Trimmed { token, result: Err(error) },
        }
    }
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) key: Key,
    kind: RequestKind,
    /// Until when a fetch waits at the log's end.
    wait_until: Nanos,
    /// When the request times out.
    deadline: Nanos,
    /// How far progress moves the deadline.
    timeout: Nanos,
    not_before: Nanos,
    current: Option<Attempt>,
    /// A fetch's first attempt on its present connection since the last reply.
    unanswered: Option<Attempt>,
    /// Set once a node reports the fetched blocks as corrupt.
    lost_blocks: Option<LostBlocks>,
    /// A leader has started this transfer.
    is_started: bool,
    /// The log is known to reach this trim's offset.
    is_within_log: bool,
    /// The last reply said that the records have yet to come from the archive or a backup.
    is_unavailable: bool,
    /// It ends at such a reply, and at damage in the archive.
    fails_fast: bool,
    /// A node without a usable replica has refused it.
    is_redirected: bool,
}

/// Tracks a fetch of blocks that a node could not read. That node found them below the committed end after
/// the fetch's consistency check, so any replica may serve them.
#[derive(Debug)]
struct LostBlocks {
    /// The highest committed end reported with the failure.
    end_offset: Offset,
    /// Connections that did not supply the blocks, because they are corrupt or missing there, or the node is silent.
    tried: Vec<ConnectionId>,
    /// When the last of those replied.
    tried_at: Nanos,
}

impl Request {
    fn token(&self) -> u64 {
        self.key.0
    }

    /// Its entries in the index.
    pub(super) fn lists(&self) -> impl Iterator<Item = (List, Nanos)> + use<> {
        let due = self.current.map(|it| it.due);
        let overdue = due.map_or(self.deadline, |it| it.after(REPLY_TIMEOUT));
        let state = match (due, self.needs_leader()) {
            (Some(due), true) => Some((List::Due, due)),
            (Some(_), false) => None,
            (None, true) => Some((List::ForLeader, self.not_before)),
            (None, false) => Some((List::ForAny, self.not_before)),
        };
        let lost = self.lost_blocks.as_ref().map(|it| match due {
            Some(_) => (List::Lost, overdue),
            None => (List::Lost, self.not_before.max(it.tried_at.after(REPAIR_PAUSE))),
        });
        let expiring = Some((List::Expiring, overdue.min(self.deadline)));
        let redirected = self.is_redirected.then_some((List::Redirected, Nanos(0)));
        [expiring, state, lost, redirected].into_iter().flatten()
    }

    fn fail(&self, error: AskError, effects: &mut Effects) {
        let is_unavailable = self.is_unavailable && error == AskError::TimedOut;
        let error = if is_unavailable { AskError::Unavailable } else { error };
        effects.push(self.kind.failed(self.token(), error));
    }

    /// Gives a fetch more time while its reply may be queued behind those that arrive. A node answers every
    /// fetch in time, so that no longer holds once it has answered one that was sent after this one was overdue.
    fn follow_flow(&mut self, rpc: &Rpc) {
        let (Some(current), Some(first)) = (&mut self.current, self.unanswered) else {
            return;
        };
        let flow = rpc.flow(current.connection);
        if flow.heard_at >= first.due && flow.asked_at < first.due.after(REPLY_TIMEOUT) {
            current.due = current.due.max(flow.heard_at.after(BUSY_SPAN));
            self.deadline = self.deadline.max(flow.heard_at.after(self.timeout));
        }
    }

    fn needs_leader(&self) -> bool {
        #[cfg(test)]
        super::tests::VISIT_COUNT.set(super::tests::VISIT_COUNT.get() + 1);
        let any = matches!(self.kind, RequestKind::Fetch(fetch, ..) if fetch.mode == ReadMode::AnyReplica);
        !any && self.lost_blocks.is_none()
    }

    /// Records that the node at `by` cannot supply the committed blocks.
    fn on_blocks_lost(&mut self, now: Nanos, by: ConnectionId, end_offset: Offset) {
        let lost_blocks = self.lost_blocks.get_or_insert(LostBlocks {
            end_offset,
            tried: Vec::new(),
            tried_at: now,
        });
        lost_blocks.tried_at = now;
        lost_blocks.end_offset = lost_blocks.end_offset.max(end_offset);
        lost_blocks.tried.push(by);
    }
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    connection: ConnectionId,
    /// When the reply is due, given the wait that was requested.
    due: Nanos,
}

/// The pending requests to one log.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pending: Pending,
    pushed_count: u64,
    /// The connection of the attempts that need the leader.
    pub(super) leader: Option<ConnectionId>,
    /// Round-robin counter for requests that any replica may serve.
    turn: usize,
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn push(&mut self, now: Nanos, token: u64, kind: RequestKind, timeout: Nanos) {
        let wait = match kind {
            RequestKind::Fetch(fetch, ..) => fetch.wait,
            RequestKind::Transfer { .. } | RequestKind::Trim { .. } => Nanos(0),
        };
        self.pushed_count += 1;
        self.pending.put(Box::new(Request {
            key: (token, self.pushed_count),
            kind,
            wait_until: now.after(wait),
            deadline: now.after(wait).after(timeout),
            timeout,
            not_before: now,
            current: None,
            unanswered: None,
            lost_blocks: None,
            is_started: false,
            is_within_log: false,
            is_unavailable: false,
            fails_fast: false,
            is_redirected: false,
        }));
    }

    pub(super) fn fail_fast(&mut self, token: u64) {
        if let Some(mut request) = self.pending.take_token(token, |_| true) {
            request.fails_fast = true;
            self.pending.put(request);
        }
    }

    pub(super) fn cancel(&mut self, token: u64) {
        self.pending.take_token(token, |_| true);
    }

    /// Whether the preferred node may be unable to serve a request.
    pub(super) fn needs_other_nodes(&self) -> bool {
        self.needs_all_nodes() || self.pending.has(List::Redirected)
    }

    /// Whether an unsent request can go to any replica.
    pub(super) fn wants_any(&self) -> bool {
        self.pending.has(List::ForAny)
    }

    /// Whether a fetch is searching the replicas for blocks that one node has lost.
    pub(super) fn needs_all_nodes(&self) -> bool {
        self.pending.has(List::Lost)
    }

    /// Whether a request needs the leader.
    pub(super) fn wants_leader(&self) -> bool {
        self.pending.has(List::Due) || self.pending.has(List::ForLeader)
    }

    /// Marks requests that were sent to a former leader for resending.
    pub(super) fn retarget(&mut self, leader: ConnectionId) {
        if let Some(former) = self.leader.replace(leader).filter(|it| *it != leader) {
            self.abandon_attempts(List::Due, former);
        }
    }

    pub(super) fn on_closed(&mut self, lost: ConnectionId) {
        self.abandon_attempts(List::Expiring, lost);
    }

    fn abandon_attempts(&mut self, list: List, connection: ConnectionId) {
        for key in self.pending.until(list, Nanos(u64::MAX)) {
            let mut pending = self.pending.take(key);
            pending.current.take_if(|it| it.connection == connection);
            self.pending.put(pending);
        }
    }

    /// Sends the requests that are due: to `leader`, or to one of `any` if any replica will do.
    pub(super) fn send(
        &mut self,
        now: Nanos,
        group: GroupId,
        leader: Option<ConnectionId>,
        any: &[ConnectionId],
        rpc: &mut Rpc,
        effects: &mut Effects,
    ) {
        let for_leader = leader.map(|_| self.pending.until(List::ForLeader, now));
        let for_any = (!any.is_empty()).then(|| self.pending.until(List::ForAny, now));
        for key in for_leader.into_iter().chain(for_any).flatten() {
            let mut pending = self.pending.take(key);
            let connection = if pending.needs_leader() {
                leader
            } else if let Some(lost_blocks) = &mut pending.lost_blocks {
                let mut others = any.iter().copied();
                let other = others.find(|connection| !lost_blocks.tried.contains(connection));
                if other.is_none() && lost_blocks.tried_at.after(REPAIR_PAUSE) <= now {
                    lost_blocks.tried.clear();
                    lost_blocks.tried_at = now;
                    any.first().copied()
                } else {
                    other
                }
            } else {
                self.turn = self.turn.wrapping_add(1);
                Some(any[self.turn % any.len()])
            };
            let Some(connection) = connection else {
                self.pending.put(pending);
                continue;
            };
            let request = rpc.register(now, connection, Purpose::Request(group, pending.token())).0;
            let group = group.0;
            let mut due = now;
            match pending.kind {
                RequestKind::Fetch(fetch, isolation, mut reader) => {
                    let mut wait = pending.wait_until.since(now).min(WAIT_MAX);
                    let mut mode = fetch.mode;
                    let uses_leases = rpc.uses_leases;
                    if pending.lost_blocks.is_some() {
                        // A replica that lacks the blocks should reply at once.
                        (wait, mode) = (Nanos(0), ReadMode::AnyReplica);
                        // An empty reply then means that it lacks them.
                        reader &= !STRICT;
                    }
                    due = now.after(wait);
                    let body = Fetch {
                        request,
                        from: fetch.from.0,
                        group,
                        size_max: fetch.size_max,
                        // `WAIT_MAX` fits in 32 bits of microseconds.
                        wait_us: (wait.0 / 1_000) as u32,
                        mode: match mode {
                            ReadMode::Linearizable if uses_leases => LEASE_READ_MODE,
                            _ => mode.code(),
                        } | MODE_ATTRIBUTES,
                    };
                    rpc.send_fetch(connection, &body, (isolation, reader), effects);
                    let first = pending.unanswered.filter(|it| it.connection == connection);
                    pending.unanswered = first.or(Some(Attempt { connection, due }));
                }
                RequestKind::Transfer { to } => {
                    let body = Transfer { request, to: to.0, group };
                    rpc.send(connection, &body, effects);
                }
                RequestKind::Trim { before, fence } => {
                    let body = TrimRequest {
                        request,
                        before: if pending.is_within_log { before.0 } else { TRIM_PROBE.0 },
                        group,
                    };
                    rpc.send_trim(connection, &body, fence, effects);
                }
            }
            pending.current = Some(Attempt { connection, due });
            self.pending.put(pending);
        }
    }

    /// Fails the timed-out requests with `reason`, or with `Damaged` if their blocks were reported corrupt.
    /// Overdue attempts of the others are abandoned.
    pub(super) fn expire(
        &mut self,
        now: Nanos,
        reason: AskError,
        rpc: &Rpc,
        effects: &mut Effects,
    ) {
        // Only the oldest attempt decides whether the leader is silent.
        let mut last = None;
        while let Some(oldest) = self.pending.first(List::Due, Nanos(0))
            && oldest.0 < now
            && last.replace(oldest) != Some(oldest)
        {
            let mut pending = self.pending.take(oldest.1);
            pending.follow_flow(rpc);
            self.pending.put(pending);
        }
        for key in self.pending.until(List::Expiring, now) {
            let mut pending = self.pending.take(key);
            pending.follow_flow(rpc);
            if let Some(overdue) = pending.current.take_if(|it| it.due.after(REPLY_TIMEOUT) <= now)
                && let Some(lost_blocks) = &mut pending.lost_blocks
            {
                lost_blocks.tried.push(overdue.connection);
            }
            if pending.deadline <= now {
                let lost = pending.lost_blocks.as_ref().map(|_| AskError::Damaged);
                pending.fail(lost.unwrap_or(reason), effects);
            } else {
                self.pending.put(pending);
            }
        }
    }

    /// Ends one request.
    pub(super) fn refuse(&mut self, token: u64, cause: AskError, effects: &mut Effects) {
        if let Some(pending) = self.pending.take_token(token, |_| true) {
            pending.fail(cause, effects);
        }
    }

    /// Ends all requests as not authorised.
    pub(super) fn deny_all(&mut self, effects: &mut Effects) {
        self.pending.take_all().for_each(|it| it.fail(AskError::Denied, effects));
    }

    pub(super) fn fail_all(&mut self, error: AskError, effects: &mut Effects) {
        self.pending.take_all().for_each(|it| it.fail(error, effects));
    }

    /// The time of the next retry or timeout.
    pub(super) fn next_timer(&self, now: Nanos) -> Option<Nanos> {
        let first = |list, from| self.pending.first(list, from).map(|it| it.0);
        // A request that could be sent already waits for a connection, and not for a time.
        let later = now.after(Nanos(1));
        let resend = earlier(first(List::ForLeader, later), first(List::ForAny, later));
        let expiry = earlier(first(List::Expiring, Nanos(0)), first(List::Lost, later));
        earlier(resend, expiry)
    }

    /// The earliest time at which an outstanding reply from the leader is due.
    pub(super) fn oldest_due(&self) -> Option<Nanos> {
        self.pending.first(List::Due, Nanos(0)).map(|it| it.0)
    }
}
