//! Exchanges [`ClockReport`]s, and notices when this node's clock differs from its peers'.

use std::collections::BTreeMap;

use super::{Party, Peers, PeersState};
use crate::clocks::{Reading, SKEW_MAX_MS};
use crate::frame::Lane;
use crate::frame::extension::{self, AGED_COUNT_MAX, Aged, ClockReport};
use crate::id::{ConnectionId, Nanos, NodeId};

/// The control connection from a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockLink {
    connection: ConnectionId,
    echo: u64,
}

impl PeersState {
    /// Whether the control connections in both directions are open.
    fn has_clock_link(&self, peer: NodeId) -> bool {
        let party = self.clock_links.get(&peer).and_then(|it| self.party(it.connection));
        matches!(party, Some(Party::Peer(..))) && self.liveness.is_connected(peer)
    }
}

impl Peers<'_> {
    /// A peer's connection is accepted.
    pub(super) fn open_clock_link(&mut self, peer: NodeId, connection: ConnectionId, lane: Lane) {
        if lane != Lane::Control {
            return;
        }
        self.peers.clock_links.insert(peer, ClockLink { connection, echo: 0 });
        self.cx.clocks.0.insert(peer, (self.cx.now, Reading::Awaited));
        self.peers.has_clock_news = true;
        self.report_clock(peer, Vec::new());
    }

    /// Sends the periodic report to every peer.
    pub(crate) fn report_clocks(&mut self, mut aged: BTreeMap<NodeId, Vec<Aged>>) {
        let nodes = self.peers.nodes.clone();
        self.cx.clocks.0.retain(|it, _| nodes.binary_search(it).is_ok());
        self.peers.clock_links.retain(|it, _| nodes.binary_search(it).is_ok());
        self.peers.has_clock_news |= !nodes.is_empty();
        for peer in nodes {
            self.report_clock(peer, aged.remove(&peer).unwrap_or_default());
        }
    }

    pub(crate) fn report_clock(&mut self, peer: NodeId, mut aged: Vec<Aged>) {
        let time = self.cx.time().unwrap_or(0);
        if let Some(&ClockLink { echo, .. }) = self.peers.clock_links.get(&peer)
            && self.peers.has_clock_link(peer)
            && (time > 0 || !aged.is_empty())
        {
            aged.truncate(AGED_COUNT_MAX);
            let report = ClockReport { time, sent_at: self.cx.now.0, echo, aged };
            let frame = self.cx.encoder.extension_frame(&extension::Message::ClockReport(report));
            self.cx.send(peer, Lane::Control, frame);
        }
    }

    pub(crate) fn on_clock_report(&mut self, from: NodeId, report: &ClockReport) {
        let Some(link) = self.peers.clock_links.get_mut(&from) else {
            return;
        };
        let is_first = std::mem::replace(&mut link.echo, report.sent_at) == 0;
        let (now, clocks) = (self.cx.now, &mut self.cx.clocks);
        let was_known = clocks.range(now, from).is_some();
        if report.time > 0 && (1..=now.0).contains(&report.echo) {
            clocks.add(now, from, report.time, Nanos(report.echo));
        }
        // A new link is answered at once, so that a new leader need not wait for the time.
        if is_first || !was_known && clocks.range(now, from).is_some() {
            self.peers.has_clock_news = true;
            self.report_clock(from, Vec::new());
        }
    }

    pub(crate) fn clock_alarm(&self) -> Option<String> {
        let offset = self.cx.clock_offset;
        let millis = Some(offset.unsigned_abs()).filter(|it| *it >= SKEW_MAX_MS)?;
        let units =
            [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "seconds")];
        let (size, unit) = units.into_iter().find(|it| millis >= 2 * it.0)?;
        let (count, side) =
            ((millis + size / 2) / size, if offset > 0 { "ahead of" } else { "behind" });
        Some(format!(
            "this node's clock is about {count} {unit} {side} its peers'; check time synchronisation"
        ))
    }
}
