//! Measures links and scheduling stalls, and derives the election timeout from them.

mod loss;
mod outages;
mod timeouts;

use std::collections::BTreeMap;

use self::loss::{Fastest, Losses};
use self::outages::{BackOff, OUTAGE_MAX, Outage};
use self::timeouts::{Pace, SetTimeouts};
use super::REFUSAL_TTL;
use crate::fitness::{FAULT_AFTER, Obstacle};
use crate::frame::code::TimeoutReason;
use crate::id::{Nanos, NodeId};
use crate::raft::Timeouts;
use crate::shard::common::Samples;

/// Below this, ordinary scheduling noise would start elections.
pub(crate) const ELECTION_MIN: Nanos = Nanos::from_millis(30);
/// The minimum on an idle node. Three nodes then use 0.9 % of a core instead of 4.4 %.
const ELECTION_IDLE: Nanos = Nanos::from_millis(800);
/// A node is idle after this long without load.
const IDLE_AFTER: Nanos = Nanos::from_millis(2_000);
/// Journal writes are load if they come more often than this, for [`LOAD_WRITE_COUNT`] writes or more. Lease renewals and
/// occasional appends are not: a client that waits for a dead leader has it [challenged](Liveness::challenge).
const LOAD_INTERVAL: Nanos = Nanos::from_millis(100);
const LOAD_WRITE_COUNT: u64 = 8;
/// Bounds the outage after a leader fails, whatever was measured.
pub(crate) const ELECTION_MAX: Nanos = Nanos::from_millis(3_000);
/// Before anything is measured: 150 to 300 ms, the range of the Raft paper (section 9.3).
const ELECTION_UNMEASURED: Nanos = Timeouts::DEFAULT.election;
/// A sample counts for one to two windows: long enough to see a stall that recurs every few
/// seconds, short enough to forget a bad start.
const WINDOW: Nanos = Nanos::from_millis(10_000);
/// Round trips needed before a measurement replaces the default.
const SAMPLE_COUNT_MIN: u32 = 16;
/// A journal write that takes longer has stalled, even on a busy rotating disk.
pub(crate) const WRITE_TIME_MAX: Nanos = Nanos::from_millis(500);
/// A write has stalled if it takes this many times longer than a peer's slowest. With a lower
/// factor, leadership would move from one slow disk to the next.
pub(super) const STALL_FACTOR: u64 = 4;

/// Longer delays on a fast link are taken for retransmissions, and do not raise the timeout.
const JITTER_MAX: Nanos = Nanos::from_millis(10);

const BEATS_PER_TIMEOUT: u64 = 5;

const RETUNE_INTERVAL: Nanos = Nanos::from_millis(100);

#[derive(Debug)]
struct PeerLink {
    pace: Pace,
    /// When it was last sent a heartbeat on this connection.
    sent_at: Option<Nanos>,
    connected: bool,
    round_trips: Samples,
    fastest: Fastest,
    losses: Losses,
    /// An outage that is not reviewed yet, and the end of the last one that mattered.
    outage: Option<Outage>,
    outage_at: Option<Nanos>,
    /// The peer has failed unless it is heard by then.
    challenge: Option<Nanos>,
    /// How late its heartbeats were.
    delays: Samples,
    /// When its last heartbeat arrived, and when that was sent by the peer's clock.
    heard_at: Option<(Nanos, Nanos)>,
    /// Its announced heartbeat interval.
    interval: Nanos,
    /// Heartbeats sent before this were queued while the peer was away, and give no RTT sample.
    echoing_since: Option<Nanos>,
    /// Since when it has answered heartbeats without a disconnection or an election timeout.
    stable_since: Option<Nanos>,
    /// When it last answered a heartbeat, and the election timeout at that time.
    last_echo: (Nanos, Nanos),
    last_seen: Nanos,
    /// Its election timeout. Our heartbeats must be frequent enough for it.
    peer_timeout: Nanos,
    /// Its slowest recent journal write, if reported on this connection.
    write_span: Option<Nanos>,
    /// When and why the node at its address last refused our link.
    refusal: Option<(Nanos, String)>,
}

/// The sender's timings in a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerTimings {
    pub(crate) sent_at: Nanos,
    pub(crate) timeout: Nanos,
    pub(crate) interval: Nanos,
    pub(crate) write_span: Nanos,
}

const REFUSAL_LENGTH_MAX: usize = 300;

impl PeerLink {
    /// After a silence longer than the timeout, queued echoes measure the outage and not the RTT.
    fn on_activity(&mut self, now: Nanos, timeout: Nanos) {
        if now.since(self.last_seen) > self.interval.after(timeout) {
            self.echoing_since = Some(now);
        }
        let usual = timeout.max(Nanos(2 * self.interval.0));
        if self.heard_at.is_some() && (usual..=OUTAGE_MAX).contains(&now.since(self.last_seen)) {
            self.outage = Some(Outage { from: self.last_seen, until: now });
        }
        (self.last_seen, self.challenge) = (now, None);
    }

    /// Limits a measured delay to what the network explains without retransmissions.
    fn without_retransmissions(&self, delay: Nanos) -> Nanos {
        delay.min(Nanos(self.fastest.get().0.saturating_mul(2)).max(JITTER_MAX))
    }

    fn is_heard(&self, now: Nanos) -> bool {
        self.connected && now.since(self.last_seen) <= self.pace.longest
    }
}

#[derive(Debug)]
pub(crate) struct Liveness {
    links: BTreeMap<NodeId, PeerLink>,
    /// The operator's bounds for the election timeout.
    bounds: (Nanos, Nanos),
    back_off: BackOff,
    stalls: Samples,
    /// The longest stall since the last retuning.
    stall_max: Nanos,
    /// The end of the last stall that was longer than [`OUTAGE_MAX`].
    thawed_at: Option<Nanos>,
    /// The timeouts of each replica set, by its members.
    sets: BTreeMap<Vec<NodeId>, SetTimeouts>,
    /// The set with the longest timeout, but with the shortest heartbeat interval of any.
    overall: SetTimeouts,
    heartbeat_at: Nanos,
    retune_at: Nanos,
    /// When a part of a peer's frame last arrived over a slow link.
    pub(crate) slow_frame_at: Option<Nanos>,
    /// When this node last had load.
    worked_at: Nanos,
    /// When its recent journal writes would have ended, at one per [`LOAD_INTERVAL`].
    paced_until: Nanos,
    /// A peer's timeout requires retuning at once.
    is_stale: bool,
    rotate_at: Nanos,
}

impl Liveness {
    pub(super) fn set_peers(&mut self, now: Nanos, peers: &[NodeId]) {
        let new = || PeerLink {
            pace: Pace::of(&SetTimeouts::UNMEASURED),
            sent_at: None,
            connected: false,
            round_trips: Samples::new(),
            fastest: Fastest::UNKNOWN,
            losses: Losses::default(),
            outage: None,
            outage_at: None,
            challenge: None,
            delays: Samples::new(),
            heard_at: None,
            interval: Nanos(0),
            echoing_since: None,
            stable_since: None,
            last_echo: (now, ELECTION_UNMEASURED),
            last_seen: now,
            peer_timeout: ELECTION_UNMEASURED,
            write_span: None,
            refusal: None,
        };
        let link = |peer: &NodeId| (*peer, self.links.remove(peer).unwrap_or_else(new));
        self.links = peers.iter().map(link).collect();
        self.is_stale = true;
    }

    pub(super) fn new(now: Nanos) -> Self {
        Self {
            links: BTreeMap::new(),
            bounds: (ELECTION_MIN, ELECTION_MAX),
            back_off: BackOff::default(),
            stalls: Samples::new(),
            stall_max: Nanos(0),
            thawed_at: None,
            sets: BTreeMap::new(),
            overall: SetTimeouts::UNMEASURED,
            heartbeat_at: now,
            retune_at: now,
            slow_frame_at: None,
            worked_at: now,
            paced_until: now,
            is_stale: false,
            rotate_at: now.after(WINDOW),
        }
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        self.overall.timeouts
    }

    pub(crate) fn pace(&self, peer: NodeId) -> Pace {
        self.links[&peer].pace
    }

    pub(crate) fn reason(&self) -> TimeoutReason {
        self.overall.reason
    }

    /// Median round trip to a peer; zero when it was never measured.
    pub(crate) fn round_trip(&self, peer: NodeId) -> Nanos {
        let link = self.links.get(&peer);
        link.map_or(Nanos(0), |link| link.round_trips.quantile(500))
    }

    /// A round trip to a peer that load has hardly lengthened; zero when it was never measured.
    pub(crate) fn distance(&self, peer: NodeId) -> Nanos {
        let link = self.links.get(&peer);
        link.map_or(Nanos(0), |link| link.round_trips.quantile(100))
    }

    /// Whether a peer is connected and was heard within the timeout. A connection alone outlives a
    /// dead machine by seconds.
    pub(crate) fn is_heard(&self, now: Nanos, peer: NodeId) -> bool {
        self.links.get(&peer).is_some_and(|link| link.is_heard(now))
    }

    /// The start of a peer's current period without a failure; `None` if it is failing now.
    pub(crate) fn stable_since(&self, now: Nanos, peer: NodeId) -> Option<Nanos> {
        let link = self.links.get(&peer)?;
        link.stable_since.filter(|_| self.is_heard(now, peer))
    }

    /// The peers that do not answer heartbeats. Only an answer shows that both directions work.
    pub(crate) fn bad_links(&self, now: Nanos) -> impl Iterator<Item = Obstacle> {
        let links = self.links.iter();
        links.filter_map(move |(&peer, link)| match self.stable_since(now, peer) {
            _ if now.since(link.last_echo.0) >= FAULT_AFTER => Some(Obstacle::BrokenLink(peer)),
            since => since.is_none().then_some(Obstacle::SilentLink(peer)),
        })
    }

    pub(crate) fn write_span(&self, peer: NodeId) -> Option<Nanos> {
        self.links.get(&peer)?.write_span
    }

    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.links.get(&peer).is_some_and(|link| link.connected)
    }

    /// Whether a peer is live and its recent writes were much faster than `age`.
    pub(crate) fn has_faster_disk(&self, now: Nanos, peer: NodeId, age: Nanos) -> bool {
        let span = self.write_span(peer);
        let enough = span.and_then(|span| span.0.checked_mul(STALL_FACTOR));
        enough.is_some_and(|enough| enough <= age.0) && self.is_heard(now, peer)
    }

    pub(crate) fn on_connected(&mut self, peer: NodeId, connected: bool) {
        if let Some(link) = self.link(peer) {
            link.connected = connected;
            link.sent_at = None;
            link.losses.stop_waiting();
            // The time between two connections is no sample.
            link.heard_at = None;
            link.echoing_since = None;
            link.write_span = None;
            link.stable_since = None;
        }
    }

    /// Records a refusal until the peer answers a heartbeat, or it expires.
    pub(crate) fn on_refusal(&mut self, now: Nanos, peer: NodeId, why: &str) {
        if let Some(link) = self.link(peer) {
            // The text is untrusted, and shown to operators.
            let shown = why.chars().filter(|char| !char.is_control());
            link.refusal = Some((now, shown.take(REFUSAL_LENGTH_MAX).collect()));
        }
    }

    pub(super) fn refusals(&self, now: Nanos) -> impl Iterator<Item = (NodeId, &str)> {
        self.links.iter().filter_map(move |(peer, link)| {
            let (at, why) = link.refusal.as_ref()?;
            (now.since(*at) < REFUSAL_TTL).then_some((*peer, why.as_str()))
        })
    }

    pub(crate) fn on_heartbeat(&mut self, now: Nanos, peer: NodeId, timings: PeerTimings) {
        if let Some(link) = self.link(peer) {
            let Pace { shortest: election, interval, measured, is_measured, .. } = link.pace;
            link.on_activity(now, measured);
            if let Some((heard_at, sent_at)) = link.heard_at.replace((now, timings.sent_at)) {
                // An outage must not raise the timeout for the next one. A slower link shows in the
                // RTT, and pre-votes are harmless meanwhile.
                let delay = Nanos(now.since(heard_at).0.saturating_sub(link.interval.0));
                if delay <= measured {
                    let sender_delay =
                        timings.sent_at.since(sent_at).since(link.interval).min(delay);
                    link.delays.record(link.without_retransmissions(delay).max(sender_delay));
                }
            }
            link.interval = Nanos(timings.interval.0.min(ELECTION_MAX.0));
            link.peer_timeout = Nanos(timings.timeout.0.clamp(ELECTION_MIN.0, ELECTION_MAX.0));
            link.write_span = Some(timings.write_span);
            // A node that has just started and its peers must adopt each other's pace at once.
            let is_slow = link.peer_timeout > election;
            let is_counted =
                link.peer_timeout.0 / BEATS_PER_TIMEOUT < interval.0 || is_slow && !is_measured;
            if link.connected && is_counted {
                self.is_stale = true;
            }
        }
    }

    /// Takes an RTT sample from an echoed `sent_at`, less this loop's own lateness.
    pub(crate) fn on_echo(&mut self, now: Nanos, late: Nanos, peer: NodeId, sent_at: Nanos) {
        // The echo is untrusted.
        if sent_at > now || now.since(sent_at) > ELECTION_MAX {
            return;
        }
        if let Some(link) = self.link(peer) {
            let (measured, election) = (link.pace.measured, link.pace.longest);
            // The timeout changes when the shard becomes idle or busy; the longer one applies.
            let (echo_at, election_then) = link.last_echo;
            if now.since(echo_at) > election.max(election_then).after(link.interval).after(late) {
                link.stable_since = None;
            }
            link.stable_since.get_or_insert(now);
            link.last_echo = (now, election);
            link.on_activity(now, measured);
            link.refusal = None;
            link.losses.stop_waiting();
            link.fastest.record(now, now.since(sent_at));
            let since = *link.echoing_since.get_or_insert(now);
            if sent_at >= since {
                let span = now.since(sent_at).0.saturating_sub(late.0);
                link.round_trips.record(Nanos(span));
            }
        }
    }

    /// Only the longest stall per interval counts: a busy loop has thousands of timely turns.
    pub(crate) fn on_stall(&mut self, now: Nanos, stall: Nanos) {
        if stall > OUTAGE_MAX {
            // A freeze is a failure, and must not slow down the next failover. Freezes that follow each
            // other so closely that the node hardly runs are starvation.
            let earlier = self.thawed_at.replace(now);
            if earlier.is_none_or(|at| now.since(at).since(stall) > OUTAGE_MAX) {
                return;
            }
        }
        self.stall_max = self.stall_max.max(stall);
    }

    /// A journal write was submitted.
    pub(crate) fn on_work(&mut self, now: Nanos) {
        let limit = now.after(Nanos(LOAD_WRITE_COUNT * LOAD_INTERVAL.0));
        self.paced_until = self.paced_until.max(now).after(LOAD_INTERVAL).min(limit);
        if self.paced_until == limit {
            self.worked_at = now;
        }
    }

    pub(crate) fn is_idle(&self, now: Nanos) -> bool {
        now.since(self.worked_at) >= IDLE_AFTER
    }

    /// Whether heartbeats are due. If so, schedules the next.
    pub(crate) fn take_heartbeat_due(&mut self, now: Nanos) -> bool {
        if now < self.heartbeat_at {
            return false;
        }
        self.heartbeat_at = now.after(self.overall.timeouts.heartbeat);
        true
    }

    /// Whether a link gets a heartbeat in this round, because the next round would be too late.
    pub(crate) fn take_link_due(&mut self, now: Nanos, peer: NodeId, has_beats: bool) -> bool {
        let next_round = self.heartbeat_at;
        let link = self.link(peer).expect("the peer is linked");
        let is_due =
            has_beats || link.sent_at.is_none_or(|at| at.after(link.pace.interval) <= next_round);
        if is_due {
            link.on_heartbeat_sent(now);
        }
        is_due
    }

    pub(crate) fn heartbeat_now(&mut self, now: Nanos) {
        self.heartbeat_at = now;
    }

    pub(crate) fn deadline(&self) -> Nanos {
        let links = self.links.values().flat_map(|link| [link.losses.deadline(), link.challenge]);
        links.flatten().fold(self.heartbeat_at, Nanos::min)
    }

    pub(crate) fn set_bounds(&mut self, min: Nanos, max: Nanos) {
        assert!(ELECTION_MIN <= min && min <= max && max <= ELECTION_MAX);
        (self.bounds, self.is_stale) = ((min, max), true);
    }

    /// Sends a heartbeat at once to a peer that somebody waits for, if the idle timeout would notice its
    /// failure much later.
    pub(crate) fn challenge(&mut self, now: Nanos, peer: NodeId) {
        let Some(link) = self.links.get_mut(&peer) else {
            return;
        };
        let timeout =
            Nanos(link.pace.measured.0 * 3 / 2).max(self.back_off.floor(now, link.outage_at));
        let is_recent = now.since(link.last_seen).0 < link.pace.measured.0 / BEATS_PER_TIMEOUT;
        if link.challenge.is_none() && !is_recent && timeout < link.pace.shortest {
            (link.challenge, link.sent_at) = (Some(now.after(timeout)), None);
            self.heartbeat_at = now;
        }
    }

    /// The next peer that has not answered a challenge.
    pub(crate) fn take_failed(&mut self, now: Nanos, late: Nanos) -> Option<NodeId> {
        self.links.iter_mut().find_map(|(peer, link)| {
            link.challenge.take_if(|at| *at <= now)?;
            // After a stall here, the heartbeat may have left too late.
            (late.0 < link.pace.measured.0 / 2).then_some(*peer)
        })
    }

    fn link(&mut self, peer: NodeId) -> Option<&mut PeerLink> {
        self.links.get_mut(&peer)
    }
}

#[cfg(test)]
mod tests;
