//! The time according to a majority of a log's replicas, so that no single clock makes anything expire.
//!
//! A date that replicas share is stored as [`Dates::latest`], and later compared with [`Dates::earliest`].
//! While a majority of the clocks is right, the true time is between the two, so no age is overstated.
//!
//! Whatever a node decides alone goes by its [`Agreement`] with the peers that it hears: certificates, tokens,
//! and the dates of a log with one replica.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dates {
    /// A majority of the clocks has reached this time.
    pub earliest: u64,
    /// A majority has not passed this time.
    pub latest: u64,
    /// More than one clock was compared.
    pub is_confirmed: bool,
}

impl Dates {
    /// The time of a single clock.
    #[must_use]
    pub fn at(time: u64) -> Self {
        Self { earliest: time, latest: time, is_confirmed: false }
    }

    /// Bounds that still hold after this time.
    #[must_use]
    pub fn after(self, elapsed: Nanos) -> Self {
        Self { latest: advance(self.latest, elapsed), ..self }
    }

    /// The bounds of a single clock also include the [time of the node's peers](Agreement::peers_time).
    #[must_use]
    pub fn including(self, peers_time: Option<u64>) -> Self {
        let Some(time) = peers_time.filter(|_| !self.is_confirmed) else {
            return self;
        };
        Self {
            earliest: self.earliest.min(time),
            latest: self.latest.max(time),
            is_confirmed: true,
        }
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

/// What a node has last learnt of the time from its peers. The monotonic clock advances it, so neither a jump of the
/// wall clock nor a silence of the peers moves it.
///
/// Each field is a time minus the monotonic clock, in milliseconds. It wraps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Agreement {
    /// The time of most clocks.
    pub agreed: Option<NonZeroU64>,
    /// The time of the only peer, if it differs from this node's.
    pub disputed: Option<NonZeroU64>,
}

impl Agreement {
    /// The time for certificates and timestamps: `own`, unless most clocks show it to be wrong.
    #[must_use]
    pub fn time(self, now: Nanos, own: u64) -> u64 {
        self.agreed.map_or(own, |offset| time_at(offset, now, own))
    }

    /// The time for tokens. If no two clocks have agreed, it is the later of `own` and the only peer's.
    #[must_use]
    pub fn latest_time(self, now: Nanos, own: u64) -> u64 {
        match (self.agreed, self.disputed) {
            (None, Some(offset)) => own.max(time_at(offset, now, own)),
            _ => self.time(now, own),
        }
    }

    /// Data expires only if it is old by this time and by `own`. `None` if no peer has been heard.
    #[must_use]
    pub fn peers_time(self, now: Nanos, own: u64) -> Option<u64> {
        Some(time_at(self.disputed.or(self.agreed)?, now, own))
    }
}

fn offset_of(time: u64, now: Nanos) -> NonZeroU64 {
    NonZeroU64::new(time.wrapping_sub(advance(0, now))).unwrap_or(NonZeroU64::MIN)
}

/// `own` is the more exact of two times that agree.
fn time_at(offset: NonZeroU64, now: Nanos, own: u64) -> u64 {
    let time = offset.get().wrapping_add(advance(0, now));
    if agree(time, own) { own } else { time }
}

fn agree(time: u64, other: u64) -> bool {
    time.abs_diff(other) < SKEW_MAX_MS
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Reading {
    /// The peer's release does not report its clock.
    Unsupported,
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

    /// Adds the readings of another shard.
    pub fn merge(&mut self, other: Self) {
        for (peer, new) in other.0 {
            if self.0.get(&peer).is_none_or(|old| old.0 <= new.0) {
                self.0.insert(peer, new);
            }
        }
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

    /// The largest value that a quorum has reported.
    ///
    /// A replica of an older release reports nothing, and counts like the most cautious of the others. For
    /// the first seconds that includes silent ones, which may be about to connect.
    pub(crate) fn reached<T: Copy + Ord>(
        &self,
        now: Nanos,
        members: Membership<'_>,
        value: impl Fn(NodeId) -> Option<T>,
    ) -> Option<T> {
        let older_since = |node: &NodeId| match self.0.get(node) {
            Some((at, Reading::Unsupported)) => Some(*at),
            _ => None,
        };
        members.reached(|node| {
            let Some(since) = older_since(&node) else {
                return value(node);
            };
            let others = members.members().iter().filter(|it| older_since(it).is_none());
            let counts = |it: &Option<T>| it.is_some() || now.since(since) < REPORT_TTL;
            others.map(|it| value(*it)).filter(counts).min()?
        })
    }

    /// `own` is this node's wall clock. `None` unless a quorum has reported.
    pub(crate) fn dates_in(
        &self,
        now: Nanos,
        me: NodeId,
        own: u64,
        members: Membership<'_>,
    ) -> Option<Dates> {
        let range = |node| match self.range(now, node) {
            Some((min, max)) if (min..=max).contains(&own) => Some((own, own)),
            _ if node == me => Some((own, own)),
            range => range,
        };
        let earliest = self.reached(now, members, |it| Some(range(it)?.0))?;
        let Reverse(latest) = self.reached(now, members, |it| Some(Reverse(range(it)?.1)))?;
        let is_confirmed =
            members.is_quorum(|it| range(it).is_some()) && !members.is_quorum(|it| it == me);
        Some(Dates { earliest, latest, is_confirmed })
    }

    /// The time for a log with these voters. Another node may have no links to them, and then goes by the
    /// peers that it has.
    #[must_use]
    pub fn dates(&self, now: Nanos, me: NodeId, own: u64, voters: &[NodeId]) -> Option<Dates> {
        let of = |nodes: &[NodeId]| self.dates_in(now, me, own, Membership::new(me, nodes));
        match voters.first().and_then(|_| of(voters)) {
            None if !voters.contains(&me) => {
                let heard = self.0.keys().filter(|it| self.range(now, **it).is_some());
                of(&Vec::from_iter(heard.copied().take(VOTER_COUNT_MAX - 1).chain([me])))
            }
            dates => dates,
        }
    }

    /// The agreement after these readings. The `last` agreed time stays unless two clocks agree.
    #[must_use]
    pub fn renew(&self, now: Nanos, own: u64, last: Agreement) -> Agreement {
        let time = match Vec::from_iter(self.times(now, own))[..] {
            [] => return last,
            [peer] if agree(peer, own) => own,
            [peer] => return Agreement { disputed: Some(offset_of(peer, now)), ..last },
            _ => own.saturating_add_signed(self.correction(now, own) * 1000),
        };
        Agreement { agreed: Some(offset_of(time, now)), disputed: None }
    }

    /// The seconds to add to `own` if most clocks, including `own`, show it to be wrong. If four or more clocks
    /// are tied, the later half counts, so that no expired certificate is accepted.
    #[must_use]
    pub fn correction(&self, now: Nanos, own: u64) -> i64 {
        let by_all = offset_from_median(own, self.times(now, own).chain([own]));
        correction_for(by_all).max(self.correction_by_peers(now, own))
    }

    /// The same by most peers alone, for callers that take the more cautious of both times. A single peer
    /// corrects nothing.
    pub(crate) fn correction_by_peers(&self, now: Nanos, own: u64) -> i64 {
        match self.times(now, own).count() {
            0 | 1 => 0,
            _ => correction_for(self.offset(now, own)),
        }
    }

    /// The milliseconds by which `own` is ahead of most peers' clocks; negative if it is behind.
    pub(crate) fn offset(&self, now: Nanos, own: u64) -> i64 {
        offset_from_median(own, self.times(now, own))
    }

    /// For each peer that has reported, the time nearest to `own` that its clock may show.
    fn times(&self, now: Nanos, own: u64) -> impl Iterator<Item = u64> {
        let ranges = self.0.keys().filter_map(move |it| self.range(now, *it));
        ranges.map(move |(min, max)| own.min(max).max(min))
    }
}

fn offset_from_median(own: u64, times: impl Iterator<Item = u64>) -> i64 {
    let mut times = Vec::from_iter(times);
    times.sort_unstable();
    let middle = times.get(times.len() / 2);
    let nearest = middle.map_or(own, |max| own.clamp(times[(times.len() - 1) / 2], *max));
    own.wrapping_sub(nearest).cast_signed()
}

fn correction_for(offset: i64) -> i64 {
    match offset.unsigned_abs() >= SKEW_MAX_MS {
        true => -(offset / 1000),
        false => 0,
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
