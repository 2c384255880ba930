//! Tracks a log's presumed leader, and paces the probes that search for it.
//!
//! The presumed leader changes only for a report with a higher term, when it denies leading, or after a
//! second of failures. While it is unknown, disconnected or silent, the nodes are probed in turn with
//! increasing backoff.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use crate::id::{ConnectionId, Nanos, NodeId, Term};

/// Bounds on the backoff between two probes, and between two dials of one address.
const BACKOFF_MIN: Nanos = Nanos::from_millis(1);
const BACKOFF_MAX: Nanos = Nanos::from_millis(100);

/// Other nodes are probed once the leader has left requests unanswered for this long. This is not an election
/// timeout: a probe costs about 100 bytes, and changes nothing unless a node reports a higher term. So it may
/// be shorter than a commit on a slow disk.
pub(super) const PROBE_AFTER: Nanos = Nanos::from_millis(25);

/// The presumed leader and term are reset after failing for this long, so that a wrong report cannot persist.
const RESET_AFTER: Nanos = Nanos::from_millis(1_000);

/// A node that has not answered a probe for this long may be asked again.
const PROBE_OVERDUE: Nanos = Nanos::from_millis(500);

/// Seeded jitter, so that clients do not retry in lockstep.
#[derive(Clone, Debug)]
pub(super) struct Jitter(SplitMix64);

impl Jitter {
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns `duration` with ±25 % jitter.
    pub(super) fn spread(&mut self, duration: Nanos) -> Nanos {
        let quarter = duration.0 / 4;
        Nanos(duration.0 - quarter + self.next() % (2 * quarter + 1))
    }
}

/// The backoff before the next attempt, when attempts have been failing for `elapsed`.
///
/// It is a quarter of the outage so far, clamped to 1 to 100 ms, with jitter. Recovery is thus noticed within
/// about a quarter of the outage's length; doubling could take its whole length again.
pub(super) fn backoff(elapsed: Nanos, jitter: &mut Jitter) -> Nanos {
    let backoff = Nanos(elapsed.0 / 4).clamp(BACKOFF_MIN, BACKOFF_MAX);
    jitter.spread(backoff)
}

/// A node's report of its role in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoleReport {
    /// The node is the leader.
    Leader,
    /// The node is not the leader. It names the leader if it knows one.
    NotLeader(Option<NodeId>),
}

/// An ongoing outage: when it began, and when the next probe is due.
#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Nanos,
    next: Nanos,
    /// When the presumed leader and term are reset.
    reset_at: Nanos,
}

/// The presumed leader of one log, and the state of the search for it.
#[derive(Debug)]
pub(super) struct Route {
    leader: Option<NodeId>,
    /// The term in which `leader`, or its predecessor, was reported.
    term: Term,
    /// Presumed leaders that denied leading, with the term. Followers keep naming a deposed leader for a
    /// while, and the client would otherwise bounce between them. Other nodes' denials are not recorded,
    /// because a candidate may win the term in which it denied.
    denied: Vec<(NodeId, Term)>,
    outage: Option<Outage>,
    /// The leader refuses for a reason that another node might not have, so probing continues.
    is_refusing: bool,
    /// When the leader last answered anything.
    heard: Nanos,
    /// Which node the next probe goes to.
    cursor: usize,
    /// A holder of the log, named by a node that has no replica.
    suggested: Option<NodeId>,
    /// Connections with an outstanding probe, and when it was sent. They are skipped until it is overdue.
    probing: Vec<(ConnectionId, Nanos)>,
}

impl Route {
    pub(super) fn new() -> Self {
        Self {
            leader: None,
            term: Term(0),
            denied: Vec::new(),
            outage: None,
            is_refusing: false,
            heard: Nanos(0),
            cursor: 0,
            suggested: None,
            probing: Vec::new(),
        }
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The term in which the leader, or its predecessor, was reported.
    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// Handles a node's report of its role. Returns whether the presumed leader changed.
    pub(super) fn on_report(
        &mut self,
        now: Nanos,
        from: NodeId,
        term: Term,
        report: RoleReport,
    ) -> bool {
        let before = self.leader;
        if self.leader == Some(from) {
            self.heard = now;
        }
        match report {
            // A partitioned node may have named this leader with an inflated term. So a lower term is
            // accepted from the presumed leader itself, or if there is none.
            RoleReport::Leader
                if term >= self.term || self.leader.is_none_or(|node| node == from) =>
            {
                self.denied.retain(|(node, _)| *node != from);
                self.adopt(now, from, term);
                self.outage = None;
            }
            // A deposed leader that has not noticed yet.
            RoleReport::Leader => {}
            RoleReport::NotLeader(hint) => {
                if self.leader == Some(from) {
                    self.leader = None;
                    self.deny(from, term);
                }
                if let Some(hint) = hint.filter(|hint| *hint != from) {
                    self.suggested = (term == Term(0)).then_some(hint);
                    self.maybe_adopt(now, hint, term);
                }
                if self.leader.is_none() {
                    self.start_outage(now);
                }
            }
        }
        self.leader != before
    }

    fn maybe_adopt(&mut self, now: Nanos, hint: NodeId, term: Term) {
        // A term has one leader, so a hint for the same term counts only if no leader is presumed.
        let newer = match self.leader {
            Some(_) => term > self.term,
            None => term >= self.term,
        };
        let denied = |(node, at): &(NodeId, Term)| *node == hint && *at >= term;
        if newer && !self.denied.iter().any(denied) {
            self.adopt(now, hint, term);
        }
    }

    fn adopt(&mut self, now: Nanos, leader: NodeId, term: Term) {
        self.leader = Some(leader);
        self.term = term;
        self.is_refusing = false;
        self.heard = now;
    }

    fn deny(&mut self, node: NodeId, term: Term) {
        match self.denied.iter_mut().find(|(known, _)| *known == node) {
            Some((_, at)) => *at = term.max(*at),
            None => self.denied.push((node, term)),
        }
    }

    /// Starts an outage, unless one is ongoing. Its first probe is due at once.
    pub(super) fn start_outage(&mut self, now: Nanos) {
        self.outage.get_or_insert(Outage {
            since: now,
            next: now,
            reset_at: now.after(RESET_AFTER),
        });
    }

    /// Makes the next probe due now, because a connection has opened or closed.
    pub(super) fn probe_now(&mut self, now: Nanos) {
        if let Some(outage) = &mut self.outage {
            outage.next = outage.next.min(now);
        }
    }

    /// Handles a temporary refusal by the leader. Returns how long to back off.
    pub(super) fn on_refusal(&mut self, now: Nanos, jitter: &mut Jitter) -> Nanos {
        self.is_refusing = true;
        self.start_outage(now);
        backoff(self.elapsed(now), jitter)
    }

    /// Stops probing, because the log has no pending requests.
    pub(super) fn stop_probing(&mut self) {
        self.outage = None;
        self.is_refusing = false;
    }

    /// Whether the leader has refused a request, so that other nodes should be probed.
    pub(super) fn is_refusing(&self) -> bool {
        self.is_refusing
    }

    /// The leader took an append or answered a fetch.
    pub(super) fn on_served(&mut self, now: Nanos) {
        self.heard = now;
        self.is_refusing = false;
        self.outage = None;
    }

    fn elapsed(&self, now: Nanos) -> Nanos {
        self.outage.map_or(Nanos(0), |outage| now.since(outage.since))
    }

    /// When the leader counts as silent, if its oldest unanswered request was sent at `sent`.
    pub(super) fn silent_at(&self, sent: Nanos) -> Nanos {
        sent.max(self.heard).after(PROBE_AFTER)
    }

    /// When the next probe is due.
    pub(super) fn next_probe(&self) -> Option<Nanos> {
        self.outage.map(|outage| outage.next)
    }

    /// If a probe is due, schedules the next one and returns the node index to start at.
    pub(super) fn take_probe(&mut self, now: Nanos, jitter: &mut Jitter) -> Option<usize> {
        let elapsed = self.elapsed(now);
        let outage = self.outage.as_mut()?;
        if outage.next > now {
            return None;
        }
        outage.next = now.after(backoff(elapsed, jitter));
        if outage.reset_at <= now {
            outage.reset_at = now.after(RESET_AFTER);
            self.leader = None;
            self.term = Term(0);
            self.denied.clear();
        }
        Some(self.cursor)
    }

    /// The next probe is not due before `at`.
    pub(super) fn delay_probe(&mut self, at: Nanos) {
        if let Some(outage) = &mut self.outage {
            outage.next = outage.next.max(at);
        }
    }

    pub(super) fn take_suggested(&mut self) -> Option<NodeId> {
        self.suggested.take()
    }

    /// Advances the cursor when none of the next nodes could be probed.
    pub(super) fn skip(&mut self) {
        self.cursor += 1;
    }

    /// Records a probe to the node at index `position`.
    pub(super) fn on_probe_sent(&mut self, now: Nanos, position: usize, connection: ConnectionId) {
        self.cursor = position + 1;
        self.on_probe_ended(connection);
        self.probing.push((connection, now));
    }

    pub(super) fn is_probing(&self, now: Nanos, connection: ConnectionId) -> bool {
        let mut probing = self.probing.iter();
        probing.any(|(probed, since)| *probed == connection && now.since(*since) < PROBE_OVERDUE)
    }

    /// Clears the connection's probe after a reply or a disconnect.
    pub(super) fn on_probe_ended(&mut self, connection: ConnectionId) {
        self.probing.retain(|(probing, _)| *probing != connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn ms(n: u64) -> Nanos {
        Nanos::from_millis(n)
    }

    #[test]
    fn only_a_higher_term_changes_the_presumed_leader() {
        let mut route = Route::new();
        assert!(route.on_report(ms(1), B, Term(3), RoleReport::NotLeader(Some(A))));
        assert_eq!(route.leader(), Some(A));
        let mut route = Route::new();
        route.on_report(ms(1), A, Term(3), RoleReport::Leader);
        assert!(!route.on_report(ms(2), B, Term(2), RoleReport::Leader));
        assert!(!route.on_report(ms(2), B, Term(3), RoleReport::NotLeader(Some(NodeId(3)))));
        assert!(route.on_report(ms(3), B, Term(4), RoleReport::Leader));
    }

    #[test]
    fn a_hint_that_names_a_deposed_leader_is_ignored() {
        let mut route = Route::new();
        route.on_report(ms(1), A, Term(3), RoleReport::Leader);
        route.on_report(ms(2), A, Term(3), RoleReport::NotLeader(None));
        assert_eq!(route.leader(), None);
        route.on_report(ms(3), B, Term(3), RoleReport::NotLeader(Some(A)));
        assert_eq!(route.leader(), None, "A has denied leading this term");
        route.on_report(ms(4), B, Term(4), RoleReport::NotLeader(Some(A)));
        assert_eq!(route.leader(), Some(A), "A was elected again");
        route.on_report(ms(5), A, Term(4), RoleReport::NotLeader(None));
        route.on_report(ms(6), A, Term(4), RoleReport::Leader);
        assert_eq!(route.leader(), Some(A), "a leader's own report counts");
    }

    #[test]
    fn a_hint_may_name_a_former_candidate() {
        let mut route = Route::new();
        route.on_report(ms(1), A, Term(3), RoleReport::Leader);
        route.on_report(ms(2), B, Term(4), RoleReport::NotLeader(None));
        route.on_report(ms(3), NodeId(3), Term(4), RoleReport::NotLeader(Some(B)));
        assert_eq!(route.leader(), Some(B));
    }

    #[test]
    fn a_reply_without_a_hint_keeps_the_presumed_leader() {
        let mut route = Route::new();
        route.on_report(ms(1), A, Term(3), RoleReport::Leader);
        route.on_report(ms(2), B, Term(9), RoleReport::NotLeader(None));
        assert_eq!(route.leader(), Some(A));
        route.on_report(ms(3), B, Term(4), RoleReport::NotLeader(Some(B)));
        assert_eq!(route.leader(), Some(A), "a hint that names its sender is ignored");
    }

    #[test]
    fn an_inflated_term_is_forgotten() {
        // A partitioned node with an inflated term names the old leader in that term.
        let mut route = Route::new();
        route.on_report(ms(1), B, Term(90), RoleReport::NotLeader(Some(A)));
        assert!(!route.on_report(ms(2), B, Term(6), RoleReport::Leader));
        route.on_report(ms(3), A, Term(6), RoleReport::NotLeader(Some(B)));
        assert_eq!(route.leader(), None);
        assert!(
            route.on_report(ms(4), B, Term(6), RoleReport::Leader),
            "a leader's own report counts"
        );
        // The same, but the old leader never answers.
        let mut route = Route::new();
        let mut jitter = Jitter::new(1);
        route.on_report(ms(1), B, Term(90), RoleReport::NotLeader(Some(A)));
        route.start_outage(ms(1));
        assert!(route.take_probe(ms(900), &mut jitter).is_some());
        assert_eq!(route.leader(), Some(A));
        assert!(route.take_probe(ms(1_100), &mut jitter).is_some());
        assert_eq!(route.leader(), None);
        assert!(route.on_report(ms(1_101), NodeId(3), Term(6), RoleReport::NotLeader(Some(B))));
    }

    #[test]
    fn probes_start_at_once_and_back_off_up_to_the_limit() {
        let mut route = Route::new();
        let mut jitter = Jitter::new(7);
        assert_eq!(route.take_probe(ms(5), &mut jitter), None, "no outage");
        route.start_outage(ms(5));
        let (mut now, mut count, mut longest) = (ms(5), 0, Nanos(0));
        while now < ms(2005) {
            assert!(route.take_probe(now, &mut jitter).is_some());
            assert_eq!(route.take_probe(now, &mut jitter), None);
            let next = route.next_probe().unwrap();
            assert!(next.since(now) >= Nanos::from_micros(750));
            longest = longest.max(next.since(now));
            now = next;
            count += 1;
        }
        assert!(longest <= ms(125) && longest >= ms(75), "{longest}");
        assert!((25..60).contains(&count), "{count} probes in two seconds");
        route.probe_now(now);
        assert!(route.take_probe(now, &mut jitter).is_some());
    }

    #[test]
    fn the_end_of_an_outage_is_noticed_within_a_third_of_its_length() {
        let mut jitter = Jitter::new(1);
        for elapsed in [10, 50, 100, 200, 300_u64] {
            for _ in 0..100 {
                assert!(backoff(ms(elapsed), &mut jitter) <= ms(elapsed / 3 + 1));
            }
        }
    }
}
