//! Derives the timeouts of each replica set from the links to its members.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{
    BEATS_PER_TIMEOUT, ELECTION_IDLE, ELECTION_MAX, ELECTION_UNMEASURED, Liveness, PeerLink,
    RETUNE_INTERVAL, SAMPLE_COUNT_MIN, WINDOW,
};
use crate::frame::code::TimeoutReason;
use crate::id::{Nanos, NodeId};
use crate::raft::{Membership, Timeouts};
use crate::shard::replicas::Tuning;

const UNKNOWN: Nanos = Nanos(u64::MAX);

#[derive(Clone, Copy, Debug)]
pub(super) struct SetTimeouts {
    pub(super) timeouts: Timeouts,
    pub(super) reason: TimeoutReason,
    /// The election timeout from measurements alone.
    measured: Nanos,
}

impl SetTimeouts {
    pub(super) const UNMEASURED: Self = Self {
        timeouts: Timeouts::DEFAULT,
        reason: TimeoutReason::Unmeasured,
        measured: ELECTION_UNMEASURED,
    };
}

/// What the replica sets that include a peer need of its link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// Their shortest and longest election timeout.
    pub(crate) shortest: Nanos,
    pub(super) longest: Nanos,
    /// The time between two heartbeats.
    pub(crate) interval: Nanos,
    /// A longer delay is a failure, not a sample.
    pub(super) measured: Nanos,
    pub(super) is_measured: bool,
}

impl Pace {
    pub(super) fn of(set: &SetTimeouts) -> Self {
        Self {
            shortest: set.timeouts.election,
            longest: set.timeouts.election,
            interval: set.timeouts.heartbeat,
            measured: set.measured,
            is_measured: set.reason != TimeoutReason::Unmeasured,
        }
    }

    fn merge(self, other: Self) -> Self {
        Self {
            shortest: self.shortest.min(other.shortest),
            longest: self.longest.max(other.longest),
            interval: self.interval.min(other.interval),
            measured: self.measured.max(other.measured),
            is_measured: self.is_measured || other.is_measured,
        }
    }
}

impl Liveness {
    /// Recomputes the timeouts if that is due, and returns whether it was.
    pub(crate) fn retune<'a>(
        &mut self,
        now: Nanos,
        memberships: impl Iterator<Item = Membership<'a>>,
    ) -> bool {
        let is_due = now >= self.retune_at;
        if !std::mem::take(&mut self.is_stale) && !is_due {
            return false;
        }
        if is_due {
            self.close_interval(now);
        }
        // p97 ignores a rare stall, but not a starved host.
        let stall = self.stalls.quantile(970);
        let mut sets = BTreeMap::new();
        let mut paces: BTreeMap<NodeId, Pace> = BTreeMap::new();
        for members in memberships {
            let set = self.timeouts_of(now, members, stall, is_due);
            let pace = Pace::of(&set);
            for peer in members.others() {
                paces.entry(peer).and_modify(|it| *it = it.merge(pace)).or_insert(pace);
            }
            sets.insert(members.members().to_vec(), set);
        }
        self.overall = sets
            .values()
            .copied()
            .max_by_key(|set| set.timeouts.election)
            .unwrap_or(SetTimeouts::UNMEASURED);
        self.sets = sets;
        let (unshared, interval) = (Pace::of(&self.overall), &mut self.overall.timeouts.heartbeat);
        for (peer, link) in &mut self.links {
            link.pace = paces.remove(peer).unwrap_or(unshared);
            // The peer may already count this node as a member of one of its groups.
            if link.connected {
                link.pace.interval =
                    link.pace.interval.min(Nanos(link.peer_timeout.0 / BEATS_PER_TIMEOUT));
            }
            *interval = link.pace.interval.min(*interval);
        }
        self.heartbeat_at = self.heartbeat_at.min(now.after(*interval));
        true
    }

    fn close_interval(&mut self, now: Nanos) {
        self.retune_at = now.after(RETUNE_INTERVAL);
        // One sample per interval, so that short stalls do not dilute long ones.
        self.stalls.record(std::mem::take(&mut self.stall_max).min(ELECTION_MAX));
        if now >= self.rotate_at {
            self.rotate_at = now.after(WINDOW);
            self.stalls.rotate();
            for link in self.links.values_mut() {
                link.round_trips.rotate();
                link.delays.rotate();
            }
        }
    }

    fn timeouts_of(
        &self,
        now: Nanos,
        members: Membership<'_>,
        stall: Nanos,
        may_fall: bool,
    ) -> SetTimeouts {
        let (min, max) = self.bounds;
        let before = self.sets.get(members.members()).unwrap_or(&self.overall);
        let links = || members.others().filter_map(|peer| self.links.get(&peer));
        let peer_timeouts = || links().filter(|link| link.connected).map(|link| link.peer_timeout);
        let timeouts = |election, spread, rtt| {
            // Heartbeats follow the shortest timeout of any connected member.
            let patience = peer_timeouts().fold(election, Nanos::min);
            Timeouts {
                election,
                patience,
                spread,
                heartbeat: Nanos(patience.0 / BEATS_PER_TIMEOUT),
                rtt,
            }
        };
        // A near peer that has failed must not keep the timeout below the round trip to the remaining quorum.
        // It counts until any failover is over.
        let is_known = |link: &PeerLink| {
            link.round_trips.count() >= SAMPLE_COUNT_MIN
                && now.since(link.last_seen) <= ELECTION_MAX
        };
        let round_trip = |node| match self.links.get(&node) {
            Some(link) if is_known(link) => {
                link.without_retransmissions(link.round_trips.quantile(990))
            }
            _ if members.is_other(node) => UNKNOWN,
            _ => Nanos(0),
        };
        let Reverse(rtt) = members.reached(|node| Reverse(round_trip(node)));
        if rtt == UNKNOWN {
            // The peers' timeouts set the leader's heartbeat interval.
            let election = peer_timeouts().fold(ELECTION_UNMEASURED, Nanos::max).clamp(min, max);
            return SetTimeouts {
                timeouts: timeouts(election, election, Nanos(0)),
                reason: TimeoutReason::Unmeasured,
                measured: election,
            };
        }
        // p99.9: on a starved host one delay in hundreds is far longer, and each costs a leader.
        let delay = links().map(|link| link.delays.quantile(999)).max().unwrap_or_default();
        // Our own interval counts too: a leader hears from followers only through their replies.
        let pause = links()
            .filter(|link| link.is_heard(now))
            .map(|link| link.interval)
            .fold(before.timeouts.heartbeat, Nanos::max);
        let measured = longest(&[
            (Nanos(10 * rtt.0), TimeoutReason::Rtt),
            (Nanos(3 * delay.0), TimeoutReason::HeartbeatGap),
            (Nanos(8 * stall.0), TimeoutReason::Stall),
            (min, TimeoutReason::Floor),
        ]);
        let idle = if self.is_idle(now) { ELECTION_IDLE } else { Nanos(0) };
        let (mut election, mut reason) = longest(&[
            measured,
            (Nanos(3 * delay.after(pause).0), TimeoutReason::HeartbeatGap),
            (
                self.back_off.floor(now, links().filter_map(|link| link.outage_at).max()),
                TimeoutReason::HeartbeatGap,
            ),
            (idle, TimeoutReason::Rest),
        ]);
        // The timeout falls once per interval, so that the faster heartbeats are answered first.
        if election < before.timeouts.election && !may_fall {
            (election, reason) = (before.timeouts.election, before.reason);
        }
        if election > max {
            (election, reason) = (max, TimeoutReason::Ceiling);
        }
        SetTimeouts {
            timeouts: timeouts(election, Timeouts::spread_of(election, rtt), rtt),
            reason,
            measured: measured.0.min(max),
        }
    }

    /// The election timeout that a replica set would have under load.
    pub(crate) fn busy_timeout(&self, now: Nanos, members: Membership<'_>) -> Nanos {
        let set = self.sets.get(members.members()).unwrap_or(&self.overall);
        let links = members.others().filter_map(|peer| self.links.get(&peer));
        let outage_at = links.filter_map(|link| link.outage_at).max();
        set.measured.max(self.back_off.floor(now, outage_at))
    }

    pub(crate) fn tuning(&self) -> Tuning {
        Tuning {
            timeouts: self
                .sets
                .iter()
                .map(|(members, set)| (members.clone(), set.timeouts))
                .collect(),
            round_trips: self.links.keys().map(|peer| (*peer, self.round_trip(*peer))).collect(),
        }
    }
}

/// The largest of the candidate timeouts; the first one on a tie.
fn longest(terms: &[(Nanos, TimeoutReason)]) -> (Nanos, TimeoutReason) {
    let longer = |longest: (Nanos, _), term: &(Nanos, _)| match term.0 > longest.0 {
        true => *term,
        false => longest,
    };
    terms[1..].iter().fold(terms[0], longer)
}
