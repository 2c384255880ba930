//! The client's state for one log: its presumed leader, appends and other requests.
//!
//! Pending requests are sent to the leader. While the leader is unknown or silent, other nodes are probed.

mod reach;

use self::reach::Relayed;
use super::direct::Direct;
use super::effects::Effects;
use super::produce::{Advice, Identity, Producer};
use super::requests::{AskError, Requests};
use super::retry::{Jitter, RoleReport, Route};
use super::rpc::{Purpose, Rpc};
use super::session::Session;
use super::{AppendError, earlier};
use crate::frame::client::Fetch;
use crate::frame::code::NotCommittedReason;
use crate::frame::code::ReadMode;
use crate::id::{ConnectionId, GroupId, Nanos, NodeId, ShardId, Term};

/// Nodes that one probe may dial, so that a client does not connect to all of a large cluster.
const PROBE_DIAL_COUNT_MAX: usize = 7;

/// A leader that answers other requests counts as busy, not silent, for this long. Otherwise a
/// short queue makes each of a thousand logs probe the other nodes, which lengthens the queue.
pub(super) const BUSY_SPAN: Nanos = Nanos::from_millis(250);

/// Each unanswered request of the client adds this to the time until a connected leader counts as silent,
/// and to the pause between probes. Otherwise a short stall makes a thousand logs probe at once.
const DELAY_PER_REQUEST: Nanos = Nanos::from_micros(100);
const DELAY_MAX: Nanos = Nanos::from_millis(400);

/// Well below [`SILENCE_MAX`](super::session::SILENCE_MAX).
const KEEP_ALIVE_AFTER: Nanos = Nanos::from_millis(2_000);

/// The parts of the client that all logs share.
pub(super) struct Context<'a> {
    pub(super) session: &'a mut Session,
    pub(super) rpc: &'a mut Rpc,
    pub(super) jitter: &'a mut Jitter,
    pub(super) append_timeout: Nanos,
    pub(super) effects: &'a mut Effects,
}

/// One log.
#[derive(Debug)]
pub(super) struct Log {
    group: GroupId,
    pub(super) shard: ShardId,
    route: Route,
    /// When the connection to the leader last made progress, as of the last `drive`.
    progress_at: Nanos,
    /// What the client's load adds to the wait for that leader, as of the last `drive`.
    delay: Nanos,
    pub(super) producer: Producer,
    pub(super) direct: Direct,
    pub(super) requests: Requests,
    /// When the client's timer for this log goes off; never later than `next_timer`.
    pub(super) armed: Option<Nanos>,
    /// The caller has records for which there was no room.
    pub(super) wants_room: bool,
    /// It is in the client's `gathering`.
    pub(super) is_gathering: bool,
    relayed: Relayed,
}

impl Log {
    pub(super) fn new(group: GroupId, shard: ShardId, identity: Identity) -> Self {
        Self {
            group,
            shard,
            route: Route::new(),
            progress_at: Nanos(0),
            delay: Nanos(0),
            producer: Producer::new(group, identity),
            requests: Requests::default(),
            direct: Direct::default(),
            armed: None,
            wants_room: false,
            is_gathering: false,
            relayed: Relayed::default(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.producer.is_idle() && self.direct.is_idle() && self.requests.is_empty()
    }

    /// The term in which the leader was reported.
    pub(super) fn term(&self) -> Term {
        self.route.term()
    }

    /// Expires old requests, sends what can be sent, and probes for the leader if necessary.
    /// Returns when it must next be called if no input arrives.
    pub(super) fn drive(&mut self, now: Nanos, cx: &mut Context<'_>) -> Option<Nanos> {
        if !self.is_idle() {
            self.expire(now, cx);
        }
        if self.relayed.has_narrowed {
            self.end_beyond_reach(now, cx);
        }
        if self.is_idle() {
            self.route.stop_probing();
            return None;
        }
        let shard = self.shard;
        let leader = self.route.leader();
        let connection = leader.and_then(|leader| cx.session.open(leader, shard));
        self.progress_at = connection.and_then(|it| cx.rpc.awaiting_since(it)).unwrap_or_default();
        let request_count = connection.map_or(0, |_| cx.rpc.unanswered_count() as u64);
        self.delay = Nanos(request_count * DELAY_PER_REQUEST.0).min(DELAY_MAX);
        if let Some(connection) = connection {
            self.producer.retarget(connection);
            self.requests.retarget(connection);
            if self.relayed.held_until.is_none() {
                self.producer.send(now, connection, cx.rpc, cx.effects);
                if !self.direct.is_idle() {
                    self.direct.abandon_attempts(|other| other != connection);
                    self.direct.send(now, connection, cx.rpc, cx.effects);
                }
            }
        } else if let Some(leader) = leader {
            cx.session.want(now, leader, shard, cx.effects);
        }
        if !self.requests.is_empty() {
            let any = self.any_replicas(now, cx);
            let requests = &mut self.requests;
            requests.send(now, self.group, connection, &any, cx.rpc, cx.effects);
        }
        if self.requests.needs_all_nodes() {
            let nodes = cx.session.nodes().iter().map(|node| node.id);
            for node in nodes.collect::<Vec<_>>() {
                if cx.session.open(node, shard).is_none() {
                    cx.session.want(now, node, shard, cx.effects);
                }
            }
        }
        let mut next = self.silent_at();
        if self.needs_probe(next.is_some_and(|at| at <= now), connection, cx.session) {
            self.route.start_outage(now);
            self.maybe_probe(now, connection, cx);
            next = self.route.next_probe();
        }
        next = earlier(next, self.producer.expires_at(cx.append_timeout));
        next = earlier(next, self.producer.resumes_at(now));
        next = earlier(next, self.relayed.held_until);
        next = earlier(next, self.direct.next_timer(now, cx.append_timeout));
        earlier(next, self.requests.next_timer(now)).filter(|_| !self.is_idle())
    }

    fn expire(&mut self, now: Nanos, cx: &mut Context<'_>) {
        self.producer.expire(now, cx.append_timeout, cx.effects);
        if self.direct.is_idle() && self.requests.is_empty() {
            return;
        }
        self.direct.expire(now, cx.append_timeout, cx.effects);
        let reason = if !cx.session.has_open() {
            AskError::Unreachable
        } else if self.route.leader().is_none() {
            AskError::NoLeader
        } else {
            AskError::TimedOut
        };
        self.requests.expire(now, reason, cx.rpc, cx.effects);
    }

    fn needs_leader(&self) -> bool {
        !self.producer.is_idle() || !self.direct.is_idle() || self.requests.wants_leader()
    }

    /// The connections for the requests that any replica may serve.
    fn any_replicas(&self, now: Nanos, cx: &mut Context<'_>) -> Vec<ConnectionId> {
        if !self.requests.wants_any() {
            return Vec::new();
        }
        let shard = self.shard;
        if let Some(node) = cx.session.preferred
            && !self.requests.needs_other_nodes()
        {
            match cx.session.open(node, shard) {
                Some(connection) => return vec![connection],
                None => cx.session.want(now, node, shard, cx.effects),
            }
        }
        cx.session.all_open(shard)
    }

    /// Whether to probe other nodes, to find the leader or to get any connection.
    fn needs_probe(
        &self,
        is_silent: bool,
        leader: Option<ConnectionId>,
        session: &Session,
    ) -> bool {
        if !self.needs_leader() {
            // Any replica will do; if none is there, probing dials them.
            return self.requests.wants_any() && !session.has_open();
        }
        leader.is_none() || self.route.is_refusing() || is_silent
    }

    fn silent_at(&self) -> Option<Nanos> {
        let oldest = earlier(self.producer.oldest_sent(), self.direct.oldest_sent());
        let oldest = earlier(oldest, self.requests.oldest_due())?;
        // A queue of many requests takes longer, above all under backpressure.
        let busy_span = BUSY_SPAN.max(Nanos(10 * self.delay.0));
        let since = self.progress_at.clamp(oldest, oldest.after(busy_span));
        Some(self.route.silent_at(since).after(self.delay))
    }

    /// Whether a commit takes so long, as over a slow link between nodes, that the leader's connection would count as
    /// silent. Closing it would restart a large append.
    fn needs_keep_alive(&self, now: Nanos) -> bool {
        let has_appends = self.producer.oldest_sent().or(self.direct.oldest_sent());
        has_appends.is_some()
            && self.progress_at > Nanos(0)
            && now.since(self.progress_at) >= KEEP_ALIVE_AFTER
    }

    /// Probes the next node for the leader, if a probe is due. Dials the unconnected nodes that it passes.
    fn maybe_probe(&mut self, now: Nanos, leader: Option<ConnectionId>, cx: &mut Context<'_>) {
        let Some(begin) = self.route.take_probe(now, cx.jitter) else {
            return;
        };
        if !self.route.is_refusing() {
            self.route.delay_probe(now.after(self.delay));
        }
        let shard = self.shard;
        let count = cx.session.nodes().len();
        if count == 0 {
            cx.session.dial_all(now, cx.effects);
        }
        let suggested = self.route.take_suggested();
        let suggested =
            suggested.and_then(|node| cx.session.nodes().iter().position(|it| it.id == node));
        let next =
            (begin..begin + count.min(PROBE_DIAL_COUNT_MAX)).map(|position| position % count);
        for position in suggested.into_iter().chain(next) {
            let node = cx.session.nodes()[position].id;
            match cx.session.open(node, shard) {
                None => cx.session.want(now, node, shard, cx.effects),
                // The leader already has requests to answer, so a probe would add nothing.
                Some(connection) if Some(connection) == leader && !self.needs_keep_alive(now) => {}
                Some(connection) if self.route.is_probing(now, connection) => {}
                Some(connection) => {
                    let purpose = Purpose::Probe(self.group);
                    let request = cx.rpc.register(now, connection, purpose).0;
                    // This offset is past any log's end, so a leader replies `BeyondEnd` without blocks.
                    let body = Fetch {
                        request,
                        from: u64::MAX,
                        group: self.group.0,
                        size_max: 0,
                        wait_us: 0,
                        mode: ReadMode::Committed.code(),
                    };
                    cx.rpc.send(connection, &body, cx.effects);
                    // A suggestion does not move the cursor, or two nodes could hide all others.
                    let last = if Some(position) == suggested {
                        (begin + count - 1) % count
                    } else {
                        position
                    };
                    self.route.on_probe_sent(now, last, connection);
                    return;
                }
            }
        }
        if count > PROBE_DIAL_COUNT_MAX {
            self.route.skip();
        }
    }

    // ---- events

    /// A connection has opened.
    pub(super) fn on_opened(&mut self, now: Nanos) {
        self.route.probe_now(now);
    }

    /// A connection has closed.
    pub(super) fn on_closed(&mut self, now: Nanos, connection: ConnectionId) {
        self.producer.on_closed(connection);
        self.direct.abandon_attempts(|other| other == connection);
        self.requests.on_closed(connection);
        self.route.on_probe_ended(connection);
        self.route.probe_now(now);
    }

    /// Handles a probe reply that says that the log does not exist.
    pub(super) fn on_unknown(&mut self, effects: &mut Effects) {
        self.producer.on_unknown(effects);
        self.direct.fail_while(
            |_| true,
            AppendError::NotCommitted(NotCommittedReason::UnknownLog),
            effects,
        );
        self.requests.fail_all(AskError::UnknownLog, effects);
    }

    /// A node has denied a probe, which any grant allows.
    pub(super) fn on_denied(&mut self, connection: ConnectionId, effects: &mut Effects) {
        self.route.on_probe_ended(connection);
        self.producer.on_denied(effects);
        self.direct.fail_while(|_| true, AppendError::Denied, effects);
        self.requests.deny_all(effects);
    }

    /// Handles a probe reply, which gives the node's role in this log.
    pub(super) fn on_probe(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        from: NodeId,
        term: Term,
        report: RoleReport,
    ) {
        self.route.on_probe_ended(connection);
        self.on_report(now, from, term, report);
    }

    fn on_report(&mut self, now: Nanos, from: NodeId, term: Term, report: RoleReport) {
        if self.route.on_report(now, from, term, report) {
            self.producer.resume();
            self.direct.resend_at = Nanos(0);
        }
    }

    /// Updates the route after a reply.
    pub(super) fn on_advice(
        &mut self,
        now: Nanos,
        from: NodeId,
        term: Term,
        hint: Option<NodeId>,
        advice: Advice,
        jitter: &mut Jitter,
    ) {
        match advice {
            Advice::Serving => self.on_served(now, from, term),
            Advice::NotLeader => self.on_report(now, from, term, RoleReport::NotLeader(hint)),
            Advice::Unavailable => {
                let pause = self.route.on_refusal(now, jitter);
                self.producer.pause_until(now.after(pause));
                self.direct.resend_at = now.after(pause);
            }
            Advice::None => {}
        }
    }

    fn on_served(&mut self, now: Nanos, from: NodeId, term: Term) {
        // A reply to an old append may carry an earlier term, so compare only the node.
        if self.route.leader() == Some(from) {
            self.route.on_served(now);
        } else {
            self.on_report(now, from, term, RoleReport::Leader);
        }
    }

    pub(super) fn stop(&mut self, effects: &mut Effects) {
        self.producer.stop(effects);
        self.direct.fail_while(
            |_| true,
            AppendError::NotCommitted(NotCommittedReason::Stopping),
            effects,
        );
        self.requests.fail_all(AskError::Stopped, effects);
    }
}
