//! What the clocks of a cluster show of the present time, so that no single clock deletes data or admits a client.
//!
//! [`Clocks`] holds the peers' reports, and [`NodeTime`] all that a node knows. Both answer with [`TimeBounds`]:
//!
//! | decision | goes by |
//! | --- | --- |
//! | the date that is stored with data | [`TimeBounds::latest`] |
//! | whether data has expired | [`TimeBounds::earliest`] |
//! | whether a token or a user's certificate has expired | [`NodeTime::time_for_users`] |
//! | whether a node's certificate is valid | [`NodeTime::certificate_times`] |
//! | a timestamp | [`TimeBounds::nearest`] |
//!
//! While a majority of the clocks is right, the true time is within the bounds, so no age is overstated. Each bound
//! is the time of the node's own clock or of a current report, so a corrected clock takes effect once the last reports
//! have expired.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::id::{Nanos, NodeId};
use crate::limits::VOTER_COUNT_MAX;
use crate::raft::Membership;
use crate::topology::{CATALOG, Topology};

/// A peer's report counts for this long.
pub(crate) const REPORT_TTL: Nanos = Nanos::from_millis(10_000);
/// Clocks that differ by less are not called wrong.
pub(crate) const SKEW_MAX_MS: u64 = 10_000;
/// A shard reads its wall clock in whole seconds.
const RESOLUTION_MS: u64 = 1_000;
/// It takes three clocks to outvote a wrong one.
const REFERENCE_COUNT_MIN: usize = 3;

/// Bounds of the present time, in milliseconds since 1970. They are equal while the clocks agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeBounds {
    earliest: u64,
    latest: u64,
    /// More than one clock was compared.
    is_confirmed: bool,
}

impl TimeBounds {
    /// The bounds that several clocks give.
    ///
    /// # Panics
    /// If `earliest` is after `latest`.
    #[must_use]
    pub fn confirmed(earliest: u64, latest: u64) -> Self {
        assert!(earliest <= latest, "two majorities share a clock, so the bounds are in order");
        Self { earliest, latest, is_confirmed: true }
    }

    /// The bounds for a cluster that has only one clock.
    #[must_use]
    pub fn of_one_clock(time: u64) -> Self {
        Self { earliest: time, latest: time, is_confirmed: false }
    }

    /// The bounds while the other clocks are unknown. Nothing expires by them.
    #[must_use]
    pub fn unknown(own: u64) -> Self {
        Self { earliest: 0, latest: own, is_confirmed: false }
    }

    /// A majority of the clocks has reached this time.
    #[must_use]
    pub fn earliest(self) -> u64 {
        self.earliest
    }

    /// A majority of the clocks has not passed this time.
    #[must_use]
    pub fn latest(self) -> u64 {
        self.latest
    }

    /// The node's `own` time, unless most clocks show it to be wrong.
    #[must_use]
    pub fn nearest(self, own: u64) -> u64 {
        let nearest = own.clamp(self.earliest, self.latest);
        if agree(nearest, own) { own } else { nearest }
    }

    /// The milliseconds by which `own` is ahead of the farther bound; negative if `own` is behind.
    pub(crate) fn offset(self, own: u64) -> i64 {
        let is_earliest_farther = own.abs_diff(self.earliest) > own.abs_diff(self.latest);
        let farther = if is_earliest_farther { self.earliest } else { self.latest };
        own.wrapping_sub(farther).cast_signed()
    }

    /// Bounds that still hold after this time.
    #[must_use]
    pub fn after(self, elapsed: Nanos) -> Self {
        Self { latest: advance(self.latest, elapsed), ..self }
    }

    /// Bounds that also contain `time`.
    pub(crate) fn including(self, time: u64) -> Self {
        Self { earliest: self.earliest.min(time), latest: self.latest.max(time), ..self }
    }

    /// Whether a stored date came from a clock that was ahead, and should be replaced with `latest`. A single
    /// clock cannot tell, because it may be behind itself.
    #[must_use]
    pub fn is_future(self, date: u64) -> bool {
        self.is_confirmed && date.saturating_sub(self.latest) > SKEW_MAX_MS
    }
}

pub(crate) fn advance(time: u64, elapsed: Nanos) -> u64 {
    time.saturating_add(elapsed.0 / 1_000_000)
}

fn agree(time: u64, other: u64) -> bool {
    time.abs_diff(other) < SKEW_MAX_MS
}

/// How a node's wall clock compared with the peers' when the node last heard one. It holds until that clock is set.
#[derive(Clone, Copy, Debug)]
struct Comparison {
    /// The node's monotonic clock and its wall clock at that moment.
    at: Nanos,
    own: u64,
    /// Most clocks have agreed with the wall clock, and no majority has contradicted it since.
    is_confirmed: bool,
    /// The milliseconds by which the time for users was ahead of the wall clock.
    lag: u64,
    /// When the node first found that it hears no peer. A pause of its process does not start that time.
    alone_since: Option<Nanos>,
}

/// The times by which a node checks certificates, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateTimes {
    /// See [`NodeTime::time_for_users`]. It applies to every certificate.
    pub for_users: u64,
    /// A node's certificate is also accepted if it is valid at this time.
    pub for_nodes: u64,
}

/// What a node knows of the time. Each method takes its monotonic clock as `now`, and its wall clock as `own`.
#[derive(Clone, Debug)]
pub struct NodeTime {
    me: NodeId,
    node_count: usize,
    /// The readings of all shards.
    peers: Clocks,
    comparison: Option<Comparison>,
}

impl NodeTime {
    /// The time of a node that has heard no peer yet.
    #[must_use]
    pub fn new(me: NodeId, node_count: usize) -> Self {
        Self { me, node_count, peers: Clocks::default(), comparison: None }
    }

    /// Sets the number of the cluster's nodes.
    pub fn set_node_count(&mut self, node_count: usize) {
        self.node_count = node_count;
    }

    /// Adds a shard's readings.
    pub fn merge(&mut self, now: Nanos, own: u64, readings: Clocks) {
        for (peer, new) in readings.0 {
            if self.peers.0.get(&peer).is_none_or(|old| old.0 <= new.0) {
                self.peers.0.insert(peer, new);
            }
        }
        if let Some(bounds) = self.peers.bounds(now, own) {
            let is_confirmed = self.is_confirmed(now, own, bounds);
            let lag = self.time_for_users(now, own).saturating_sub(own);
            self.comparison =
                Some(Comparison { at: now, own, is_confirmed, lag, alone_since: None });
        } else if let Some(comparison) = &mut self.comparison
            && now.since(*comparison.alone_since.get_or_insert(now)) > REPORT_TTL
        {
            comparison.lag = 0;
        }
    }

    /// The last comparison, unless the wall clock has been set since.
    fn comparison(&self, now: Nanos, own: u64) -> Option<Comparison> {
        self.comparison.filter(|last| agree(advance(last.own, now.since(last.at)), own))
    }

    /// Whether the peers vouch for `own`. If the clocks split evenly, an earlier confirmation stands.
    fn is_confirmed(&self, now: Nanos, own: u64, bounds: TimeBounds) -> bool {
        let was_confirmed = self.comparison(now, own).is_some_and(|last| last.is_confirmed);
        agree(bounds.earliest, own) && agree(bounds.latest, own)
            || was_confirmed && bounds.nearest(own) == own
    }

    /// The time by which tokens and users' certificates expire: `own` if the peers vouch for it, and otherwise the
    /// latest bound. A node that was behind stays so until it has listened to its peers in vain for as long as a report
    /// counts.
    #[must_use]
    pub fn time_for_users(&self, now: Nanos, own: u64) -> u64 {
        match self.peers.bounds(now, own) {
            Some(bounds) if self.is_confirmed(now, own, bounds) => own,
            Some(bounds) => bounds.latest,
            None => own.saturating_add(self.comparison(now, own).map_or(0, |last| last.lag)),
        }
    }

    /// The bounds that a majority of the clocks gives: this node's, and those of the peers that it hears.
    ///
    /// A node that hears no peer goes by its own clock, if the peers have confirmed that clock and nobody has set it
    /// since, or if the cluster has no other node. Otherwise the result is `None`.
    #[must_use]
    pub fn bounds(&self, now: Nanos, own: u64) -> Option<TimeBounds> {
        if let Some(bounds) = self.peers.bounds(now, own) {
            Some(bounds)
        } else if self.node_count == 1 {
            Some(TimeBounds::of_one_clock(own))
        } else {
            self.comparison(now, own)?.is_confirmed.then(|| TimeBounds::confirmed(own, own))
        }
    }

    /// The bounds for the data of a log with these voters. `None` while too few of their clocks are known.
    /// A node that is no voter may have no links to them, and then goes by the peers that it has.
    #[must_use]
    pub fn log_bounds(&self, now: Nanos, own: u64, voters: &[NodeId]) -> Option<TimeBounds> {
        let of_node = self.bounds(now, own);
        if voters.is_empty() {
            return of_node;
        }
        let members = Membership::new(self.me, voters);
        match self.peers.log_bounds(now, own, self.me, members, of_node) {
            None if !voters.contains(&self.me) => of_node,
            bounds => bounds,
        }
    }

    /// The times for certificates.
    ///
    /// Only a connected peer can correct a wrong time. The node's own time therefore counts for nodes, unless most of
    /// the cluster's nodes contradict it at present.
    #[must_use]
    pub fn certificate_times(&self, now: Nanos, own: u64) -> CertificateTimes {
        let for_users = self.time_for_users(now, own);
        let contradicting = self.peers.times(now, own).filter(|time| !agree(*time, own));
        let is_outvoted = 2 * contradicting.count() > self.node_count;
        let for_nodes = if is_outvoted { for_users } else { own };
        CertificateTimes { for_users, for_nodes }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Reading {
    Awaited,
    /// Its clock showed `time` at some moment since `asked_at`.
    Taken {
        time: u64,
        asked_at: Nanos,
    },
}

/// The latest reading of each peer's clock, and when it arrived.
#[derive(Clone, Debug, Default)]
pub struct Clocks(pub(crate) BTreeMap<NodeId, (Nanos, Reading)>);

impl Clocks {
    /// Adds the time that one of the [`sources`] has just answered.
    pub fn add(&mut self, now: Nanos, node: NodeId, time: u64, asked_at: Nanos) {
        self.0.insert(node, (now, Reading::Taken { time, asked_at }));
    }

    /// What a peer's clock shows at least and at most. A report that was delayed only widens this.
    pub(crate) fn range(&self, now: Nanos, peer: NodeId) -> Option<(u64, u64)> {
        let (at, Reading::Taken { time, asked_at }) = *self.0.get(&peer)? else {
            return None;
        };
        (now.since(asked_at) <= REPORT_TTL).then(|| {
            (
                advance(time, now.since(at)).saturating_sub(RESOLUTION_MS),
                advance(time, now.since(asked_at)).saturating_add(RESOLUTION_MS),
            )
        })
    }

    /// The bounds for the data of a log. `None` unless a quorum of its members has reported.
    ///
    /// A sole voter has no other replica to outvote it, so its data must be old both by `own` and by the bounds
    /// `of_node`.
    pub(crate) fn log_bounds(
        &self,
        now: Nanos,
        own: u64,
        me: NodeId,
        members: Membership<'_>,
        of_node: Option<TimeBounds>,
    ) -> Option<TimeBounds> {
        if members.is_quorum(|node| node == me) {
            return Some(of_node?.including(own));
        }
        let range = |node| match self.range(now, node) {
            Some((min, max)) if (min..=max).contains(&own) => Some((own, own)),
            _ if node == me => Some((own, own)),
            range => range,
        };
        let earliest = members.reached(|node| Some(range(node)?.0))?;
        let Reverse(latest) = members.reached(|node| Some(Reverse(range(node)?.1)))?;
        let is_confirmed = members.is_quorum(|node| range(node).is_some());
        Some(TimeBounds { is_confirmed, ..TimeBounds::confirmed(earliest, latest) })
    }

    /// The bounds that `own` and the current reports give. `None` without a current report.
    fn bounds(&self, now: Nanos, own: u64) -> Option<TimeBounds> {
        let mut times: SmallVec<u64, VOTER_COUNT_MAX> = self.times(now, own).collect();
        if times.is_empty() {
            return None;
        }
        times.push(own);
        times.sort_unstable();
        Some(TimeBounds::confirmed(times[(times.len() - 1) / 2], times[times.len() / 2]))
    }

    /// For each peer that has reported, the time nearest to `own` that its clock may show.
    fn times(&self, now: Nanos, own: u64) -> impl Iterator<Item = u64> {
        let ranges = self.0.keys().filter_map(move |it| self.range(now, *it));
        ranges.map(move |(min, max)| own.min(max).max(min))
    }
}

/// The other nodes that `me` can ask for the time: the catalog's voters, and further members if those are too few.
#[must_use]
pub fn references(topology: &Topology, me: NodeId) -> Vec<NodeId> {
    let Some(catalog) = topology.logs.get(&CATALOG) else {
        return Vec::new();
    };
    let voters = catalog.voters.iter();
    let others = topology.nodes.keys().filter(|it| !catalog.voters.contains(it));
    let count = catalog.voters.len().max(REFERENCE_COUNT_MIN);
    voters.chain(others).take(count).copied().filter(|it| *it != me).collect()
}

/// The [`references`] that `me` must keep asking, if it shares logs with fewer than two nodes.
/// Replicas of the same log report their clocks to each other.
#[must_use]
pub fn sources(topology: &Topology, me: NodeId) -> Vec<NodeId> {
    let mut linked = BTreeSet::from([me]);
    for log in topology.logs.values().filter(|it| it.holders.contains(&me)) {
        linked.extend(&log.holders);
        if linked.len() > 2 {
            return Vec::new();
        }
    }
    references(topology, me).into_iter().filter(|it| !linked.contains(it)).collect()
}
