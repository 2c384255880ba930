//! Tracks a log's presumed leader, and paces the probes that search for it.
//!
//! The presumed leader changes only for a report with a higher term, when it denies leading, or after a
//! second of failures. While it is unknown, disconnected or silent, the nodes are probed in turn with
//! increasing backoff.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use crate::id::{ConnectionId, Nanos, NodeId, Term};

/// Bounds on the backoff between two probes, and between two dials of one address.
const WAIT_MIN: Nanos = Nanos::from_millis(1);
const WAIT_MAX: Nanos = Nanos::from_millis(100);

/// Other nodes are probed once the leader has left requests unanswered for this long. This is not an election
/// timeout: a probe costs about 100 bytes, and changes nothing unless a node reports a higher term. So it may
/// be shorter than a commit on a slow disk.
pub(super) const SILENCE: Nanos = Nanos::from_millis(25);

/// The presumed leader and term are reset after failing for this long, so that a wrong report cannot persist.
const BELIEF: Nanos = Nanos::from_millis(1_000);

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

    /// Returns `span` with ±25 % jitter.
    pub(super) fn spread(&mut self, span: Nanos) -> Nanos {
        let quarter = span.0 / 4;
        Nanos(span.0 - quarter + self.next() % (2 * quarter + 1))
    }
}

/// The backoff before the next attempt, when attempts have been failing for `elapsed`.
///
/// It is a quarter of the outage so far, clamped to 1 to 100 ms, with jitter. Recovery is thus noticed within
/// about a quarter of the outage's length; doubling could take its whole length again.
pub(super) fn wait(elapsed: Nanos, jitter: &mut Jitter) -> Nanos {
    let wait = Nanos(elapsed.0 / 4).clamp(WAIT_MIN, WAIT_MAX);
    jitter.spread(wait)
}

/// A node's report of its role in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    /// The node is the leader.
    Leads,
    /// The node is not the leader. It names the leader if it knows one.
    Denies(Option<NodeId>),
}

/// An ongoing outage: when it began, and when the next probe is due.
#[derive(Clone, Copy, Debug)]
struct Trouble {
    since: Nanos,
    next: Nanos,
    /// When the presumed leader and term are reset.
    doubt_all: Nanos,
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
    trouble: Option<Trouble>,
    /// The leader refuses for a reason that another node might not have, so probing continues.
    doubted: bool,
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
            trouble: None,
            doubted: false,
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
    pub(super) fn on_word(&mut self, now: Nanos, from: NodeId, term: Term, word: Word) -> bool {
        let before = self.leader;
        if self.leader == Some(from) {
            self.heard = now;
        }
        match word {
            // A partitioned node may have named this leader with an inflated term. So a lower term is
            // accepted from the presumed leader itself, or if there is none.
            Word::Leads if term >= self.term || self.leader.is_none_or(|node| node == from) => {
                self.denied.retain(|(node, _)| *node != from);
                self.adopt(now, from, term);
                self.trouble = None;
            }
            // A deposed leader that has not noticed yet.
            Word::Leads => {}
            Word::Denies(hint) => {
                if self.leader == Some(from) {
                    self.leader = None;
                    self.deny(from, term);
                }
                if let Some(hint) = hint.filter(|hint| *hint != from) {
                    self.suggested = (term == Term(0)).then_some(hint);
                    self.maybe_adopt(now, hint, term);
                }
                if self.leader.is_none() {
                    self.trouble(now);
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
        self.doubted = false;
        self.heard = now;
    }

    fn deny(&mut self, node: NodeId, term: Term) {
        match self.denied.iter_mut().find(|(known, _)| *known == node) {
            Some((_, at)) => *at = term.max(*at),
            None => self.denied.push((node, term)),
        }
    }

    /// Starts an outage, unless one is ongoing. Its first probe is due at once.
    pub(super) fn trouble(&mut self, now: Nanos) {
        self.trouble.get_or_insert(Trouble {
            since: now,
            next: now,
            doubt_all: now.after(BELIEF),
        });
    }

    /// Makes the next probe due now, because a connection has opened or closed.
    pub(super) fn hurry(&mut self, now: Nanos) {
        if let Some(trouble) = &mut self.trouble {
            trouble.next = trouble.next.min(now);
        }
    }

    /// Handles a temporary refusal by the leader. Returns how long to back off.
    pub(super) fn doubt(&mut self, now: Nanos, jitter: &mut Jitter) -> Nanos {
        self.doubted = true;
        self.trouble(now);
        wait(self.elapsed(now), jitter)
    }

    /// Stops probing, because the log has no pending requests.
    pub(super) fn rest(&mut self) {
        self.trouble = None;
        self.doubted = false;
    }

    /// Whether the leader has refused a request, so that other nodes should be probed.
    pub(super) fn is_doubted(&self) -> bool {
        self.doubted
    }

    /// The leader took an append or answered a fetch.
    pub(super) fn on_served(&mut self, now: Nanos) {
        self.heard = now;
        self.doubted = false;
        self.trouble = None;
    }

    fn elapsed(&self, now: Nanos) -> Nanos {
        self.trouble
            .map_or(Nanos(0), |trouble| now.since(trouble.since))
    }

    /// When the leader counts as silent, if its oldest unanswered request was sent at `sent`.
    pub(super) fn silent_at(&self, sent: Nanos) -> Nanos {
        sent.max(self.heard).after(SILENCE)
    }

    /// When the next probe is due.
    pub(super) fn next_probe(&self) -> Option<Nanos> {
        self.trouble.map(|trouble| trouble.next)
    }

    /// If a probe is due, schedules the next one and returns the node index to start at.
    pub(super) fn take_probe(&mut self, now: Nanos, jitter: &mut Jitter) -> Option<usize> {
        let elapsed = self.elapsed(now);
        let trouble = self.trouble.as_mut()?;
        if trouble.next > now {
            return None;
        }
        trouble.next = now.after(wait(elapsed, jitter));
        if trouble.doubt_all <= now {
            trouble.doubt_all = now.after(BELIEF);
            self.leader = None;
            self.term = Term(0);
            self.denied.clear();
        }
        Some(self.cursor)
    }

    /// The next probe is not due before `at`.
    pub(super) fn delay_probe(&mut self, at: Nanos) {
        if let Some(trouble) = &mut self.trouble {
            trouble.next = trouble.next.max(at);
        }
    }

    pub(super) fn take_suggested(&mut self) -> Option<NodeId> {
        self.suggested.take()
    }

    /// Advances the cursor when none of the next nodes could be probed.
    pub(super) fn skip(&mut self) {
        self.cursor += 1;
    }

    /// Records a probe to the node at index `place`.
    pub(super) fn on_probe_sent(&mut self, now: Nanos, place: usize, connection: ConnectionId) {
        self.cursor = place + 1;
        self.on_probe_ended(connection);
        self.probing.push((connection, now));
    }

    pub(super) fn is_probing(&self, now: Nanos, connection: ConnectionId) -> bool {
        let mut probing = self.probing.iter();
        probing.any(|(asked, since)| *asked == connection && now.since(*since) < PROBE_OVERDUE)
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
    fn a_higher_term_moves_the_belief_and_a_lower_one_does_not() {
        let mut route = Route::new();
        assert!(route.on_word(ms(1), B, Term(3), Word::Denies(Some(A))));
        assert_eq!(route.leader(), Some(A));
        let mut route = Route::new();
        route.on_word(ms(1), A, Term(3), Word::Leads);
        assert!(!route.on_word(ms(2), B, Term(2), Word::Leads));
        assert!(!route.on_word(ms(2), B, Term(3), Word::Denies(Some(NodeId(3)))));
        assert!(route.on_word(ms(3), B, Term(4), Word::Leads));
    }

    #[test]
    fn a_follower_that_still_names_a_leader_that_denied_is_not_believed() {
        let mut route = Route::new();
        route.on_word(ms(1), A, Term(3), Word::Leads);
        route.on_word(ms(2), A, Term(3), Word::Denies(None));
        assert_eq!(route.leader(), None);
        route.on_word(ms(3), B, Term(3), Word::Denies(Some(A)));
        assert_eq!(route.leader(), None, "A has denied this very term");
        route.on_word(ms(4), B, Term(4), Word::Denies(Some(A)));
        assert_eq!(route.leader(), Some(A), "A was elected anew");
        route.on_word(ms(5), A, Term(4), Word::Denies(None));
        route.on_word(ms(6), A, Term(4), Word::Leads);
        assert_eq!(route.leader(), Some(A), "its own word counts");
    }

    #[test]
    fn a_candidate_that_denied_and_then_won_is_found_by_a_follower_s_word() {
        let mut route = Route::new();
        route.on_word(ms(1), A, Term(3), Word::Leads);
        route.on_word(ms(2), B, Term(4), Word::Denies(None));
        route.on_word(ms(3), NodeId(3), Term(4), Word::Denies(Some(B)));
        assert_eq!(route.leader(), Some(B));
    }

    #[test]
    fn a_candidate_without_a_leader_does_not_unseat_one() {
        let mut route = Route::new();
        route.on_word(ms(1), A, Term(3), Word::Leads);
        route.on_word(ms(2), B, Term(9), Word::Denies(None));
        assert_eq!(route.leader(), Some(A));
        route.on_word(ms(3), B, Term(4), Word::Denies(Some(B)));
        assert_eq!(
            route.leader(),
            Some(A),
            "a node that denies names itself: nonsense"
        );
    }

    #[test]
    fn a_term_that_no_leader_has_is_not_believed_for_ever() {
        // A partitioned node with an inflated term names the old leader in that term.
        let mut route = Route::new();
        route.on_word(ms(1), B, Term(90), Word::Denies(Some(A)));
        assert!(!route.on_word(ms(2), B, Term(6), Word::Leads));
        route.on_word(ms(3), A, Term(6), Word::Denies(Some(B)));
        assert_eq!(route.leader(), None);
        assert!(
            route.on_word(ms(4), B, Term(6), Word::Leads),
            "its own word"
        );
        // The same, but the old leader never answers.
        let mut route = Route::new();
        let mut jitter = Jitter::new(1);
        route.on_word(ms(1), B, Term(90), Word::Denies(Some(A)));
        route.trouble(ms(1));
        assert!(route.take_probe(ms(900), &mut jitter).is_some());
        assert_eq!(route.leader(), Some(A));
        assert!(route.take_probe(ms(1_100), &mut jitter).is_some());
        assert_eq!(route.leader(), None);
        assert!(route.on_word(ms(1_101), NodeId(3), Term(6), Word::Denies(Some(B))));
    }

    #[test]
    fn probes_begin_at_once_and_grow_rarer_up_to_the_bound() {
        let mut route = Route::new();
        let mut jitter = Jitter::new(7);
        assert_eq!(route.take_probe(ms(5), &mut jitter), None, "no trouble");
        route.trouble(ms(5));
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
        route.hurry(now);
        assert!(route.take_probe(now, &mut jitter).is_some());
    }

    #[test]
    fn the_end_of_an_outage_is_noticed_within_a_third_of_its_length() {
        let mut jitter = Jitter::new(1);
        for elapsed in [10, 50, 100, 200, 300_u64] {
            for _ in 0..100 {
                assert!(wait(ms(elapsed), &mut jitter) <= ms(elapsed / 3 + 1));
            }
        }
    }
}
