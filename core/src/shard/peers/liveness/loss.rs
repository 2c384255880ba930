//! Distinguishes packet loss from a silent peer.
//!
//! One lost segment can stall a TCP connection for 200 ms or more. When a heartbeat's reply is
//! overdue, probes therefore go over the other two lanes, and count as heartbeats. A probe that
//! overtakes a heartbeat also proves that the link, and not the peer, caused the delay.

use super::{ELECTION_MAX, Liveness, PeerLink};
use crate::frame::extension::{Probe, TROUBLED_COUNT_MAX};
use crate::id::{Nanos, NodeId};

/// A link with this many losses within `LOSSY_WINDOW` is lossy.
const LOSSY_COUNT: usize = 4;
const LOSSY_WINDOW: Nanos = Nanos::from_millis(3_000);
/// One long stall counts as a loss this often.
const LOSS_INTERVAL: Nanos = Nanos::from_millis(150);
/// A link is clean after this long without a loss. With less, a link would often look clean by
/// chance when all lose packets.
const CLEAN_AFTER: Nanos = Nanos::from_millis(10_000);

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// When the first heartbeat since the last reply was sent.
    awaited_since: Option<Nanos>,
    probe_at: Option<Nanos>,
    /// A later probe has been answered.
    is_overtaken: bool,
    /// The latest losses, newest first.
    times: [Option<Nanos>; LOSSY_COUNT],
    /// The list from the peer's latest probe, and when it came.
    troubled: Option<(Nanos, Vec<u64>)>,
}

impl Losses {
    /// A reply has arrived, or none can any more.
    pub(super) fn stop_waiting(&mut self) {
        (self.awaited_since, self.probe_at, self.is_overtaken) = (None, None, false);
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.probe_at
    }
}

impl PeerLink {
    fn probe_delay(&self) -> Nanos {
        let interval = match self.challenge {
            Some(_) => self.pace.measured.0 / 2,
            None => self.pace.interval.0,
        };
        // The next heartbeat usually triggers the retransmission, so two probes must fit before it.
        Nanos((interval * 2 / 5).max(self.fastest.get().0.saturating_mul(2)).min(ELECTION_MAX.0))
    }

    pub(super) fn on_heartbeat_sent(&mut self, now: Nanos) {
        self.sent_at = Some(now);
        if self.connected && self.losses.awaited_since.is_none() {
            (self.losses.awaited_since, self.losses.probe_at) =
                (Some(now), Some(now.after(self.probe_delay())));
        }
    }
}

impl Liveness {
    /// The next peer that is due a probe.
    pub(crate) fn take_probe_due(&mut self, now: Nanos) -> Option<NodeId> {
        let (peer, link) = self
            .links
            .iter_mut()
            .find(|(_, link)| link.losses.probe_at.is_some_and(|at| at <= now))?;
        // A control lane that stays dead must end in an election.
        let goes_on = link.is_heard(now)
            && link.losses.awaited_since.is_some_and(|at| now.since(at) < ELECTION_MAX);
        link.losses.probe_at = goes_on.then(|| now.after(link.probe_delay()));
        let Losses { is_overtaken, times, .. } = &mut link.losses;
        if *is_overtaken && times[0].is_none_or(|at| now.since(at) >= LOSS_INTERVAL) {
            times.rotate_right(1);
            times[0] = Some(now);
        }
        Some(*peer)
    }

    pub(crate) fn on_probe(&mut self, now: Nanos, peer: NodeId, probe: &Probe) {
        let Some(link) = self.link(peer) else {
            return;
        };
        link.on_activity(now, link.pace.measured);
        let losses = &mut link.losses;
        losses.troubled = Some((now, probe.troubled.clone()));
        if probe.is_reply != 0 && losses.awaited_since.is_some_and(|at| at.0 < probe.sent_at) {
            // The heartbeat's reply may be just behind; the loss counts when the next probe is due.
            losses.is_overtaken = true;
        }
    }

    pub(crate) fn is_lossy(&self, now: Nanos, peer: NodeId) -> bool {
        let oldest = self.links.get(&peer).and_then(|link| link.losses.times[LOSSY_COUNT - 1]);
        oldest.is_some_and(|at| now.since(at) < LOSSY_WINDOW)
    }

    /// The list for this node's probes.
    pub(crate) fn troubled(&self, now: Nanos) -> Vec<u64> {
        let links = self.links.iter().filter(|(_, link)| {
            !link.is_heard(now)
                || now.since(link.stable_since.unwrap_or(now)) < LOSSY_WINDOW
                || now.since(link.last_echo.0) >= LOSSY_WINDOW
                || link.losses.times[0].is_some_and(|at| now.since(at) < CLEAN_AFTER)
        });
        links.map(|(peer, _)| peer.0).take(TROUBLED_COUNT_MAX).collect()
    }

    /// Whether `peer` has recently reported a clean link to `other`.
    pub(crate) fn reports_clean(&self, now: Nanos, peer: NodeId, other: NodeId) -> bool {
        let list = self.report(now, peer);
        list.is_some_and(|it| it.len() < TROUBLED_COUNT_MAX && !it.contains(&other.0))
    }

    /// The troubled links of `peer`, if it has recently reported them.
    pub(crate) fn report(&self, now: Nanos, peer: NodeId) -> Option<&[u64]> {
        let (at, list) = self.links.get(&peer)?.losses.troubled.as_ref()?;
        (now.since(*at) < LOSSY_WINDOW).then_some(list)
    }
}

/// The shortest recent round trip. Unlike a quantile it ignores retransmissions, and it follows a
/// slower route within two windows.
#[derive(Debug)]
pub(super) struct Fastest {
    current: Nanos,
    previous: Nanos,
    count: u32,
    since: Nanos,
}

impl Fastest {
    pub(super) const UNKNOWN: Self =
        Self { current: Nanos(u64::MAX), previous: Nanos(u64::MAX), count: 0, since: Nanos(0) };
    const WINDOW: Nanos = Nanos::from_millis(500);
    const COUNT_MIN: u32 = 4;

    pub(super) fn record(&mut self, now: Nanos, span: Nanos) {
        if self.count >= Self::COUNT_MIN && now.since(self.since) >= Self::WINDOW {
            *self = Self { previous: self.current, since: now, ..Self::UNKNOWN };
        }
        (self.current, self.count) = (self.current.min(span), self.count + 1);
    }

    pub(super) fn get(&self) -> Nanos {
        self.current.min(self.previous)
    }
}
