//! Dials the peers, and handles the completions of those links.

use ringwood_core::frame::Lane;
use ringwood_core::id::Nanos;
use ringwood_core::shard::{Input, Outgoing};

use super::{EventLoop, Job};
use crate::ring::{IoError, Outcome, Socket};
use crate::transport::link::Loss;
use crate::transport::peers::{LANES, LaneChange, LaneId};

impl EventLoop {
    pub(super) fn dial_due(&mut self, now: Nanos) {
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept_at = None;
            if let Some(listener) = &self.listener {
                self.ring.accept(Job::Accept.token(), listener);
            }
        }
        for id in self.peers.ids() {
            if self.peers.link(id).is_overdue(now) {
                self.drop_link(now, id, Some(IoError::TimedOut));
            }
            let link = self.peers.link(id);
            if !link.is_due(now) {
                continue;
            }
            // Descriptors may be exhausted, or this machine may not support the address family.
            let (Some(address), Some(Ok(socket))) =
                (link.address(), link.address().map(Socket::stream))
            else {
                link.try_next_address(now);
                continue;
            };
            link.on_dial(now, socket.clone());
            let token = Job::Dial { lane: id, generation: link.generation }.token();
            self.ring.connect(token, &socket, address);
        }
    }

    /// Counts an interval in which the event loop has run, and reports the lanes that have failed or returned.
    pub(super) fn watch_links(&mut self, now: Nanos, interval: Nanos) {
        for LaneChange { peer, lane, has_failed } in self.peers.on_listened(interval) {
            self.notices.lane_changed(peer, lane, has_failed);
            // As after a new connection, the shard sends again what may be lost.
            self.shard.step(now, Input::PeerConnected(peer), &mut self.effects);
        }
    }

    /// Call it before each turn ends.
    #[inline]
    pub(super) fn report_link_rooms(&mut self, now: Nanos) {
        let Self { peers, shard, effects, .. } = self;
        peers.report_rooms(|peer, lane, room| {
            shard.step(now, Input::LinkRoom(peer, lane, room), effects);
        });
    }

    pub(super) fn on_dialled(
        &mut self,
        now: Nanos,
        id: LaneId,
        generation: u32,
        result: Result<Outcome, IoError>,
    ) {
        let link = self.peers.link(id);
        // An abandoned dial can still complete.
        if link.generation != generation || !link.is_dialling() {
            return;
        }
        if let Err(error) = result {
            self.drop_link(now, id, Some(error));
            return;
        }
        link.on_connected(now);
        let peer = link.peer;
        let name = self.connections.guard.topology().name_of(peer);
        link.tls = self.security.dialling().map(|tls| tls.connect_peer(Some(name)));
        let socket = link.socket().expect("it is connected").clone();
        if socket.tune().is_err() {
            self.drop_link(now, id, None);
            return;
        }
        let (link, mut hello) = (self.peers.link(id), self.shard.hello(peer, LANES[id.lane]));
        if std::mem::take(&mut link.has_timed_out) {
            hello = [hello, self.shard.padding()].concat().into();
        }
        link.outbox.push_first(hello);
        self.ring.receive(Job::LinkReceive { lane: id, generation }.token(), &socket);
        // Bulk requests are retried separately, so that lane's state does not affect replication. Nor does a connection
        // whose frames take a detour.
        if LANES[id.lane] != Lane::Bulk && !self.peers.is_on_detour(id) {
            self.shard.step(now, Input::PeerConnected(peer), &mut self.effects);
        }
    }

    /// Only the reply to the handshake, receipts, a refusal or the end of the stream comes back on a link.
    pub(super) fn on_link_received(
        &mut self,
        now: Nanos,
        id: LaneId,
        generation: u32,
        more: bool,
        result: Result<Outcome, IoError>,
    ) {
        let link = self.peers.link(id);
        if link.generation != generation {
            return;
        }
        let peer = link.peer;
        if let Ok(Outcome::Received(lease)) = result {
            if let Some((reason, why)) = link.on_received(&lease) {
                let is_gossiped = link.is_on_gossiped_address();
                self.drop_link(now, id, None);
                // A wrong gossiped address is no misconfiguration.
                if !is_gossiped {
                    self.tell(now, Input::LinkRefused { peer, reason, why: &why });
                }
                return;
            }
        } else if !matches!(result, Err(IoError::NoBuffers)) {
            self.drop_link(now, id, result.err());
            return;
        }
        if !more && let Some(socket) = self.peers.link(id).socket() {
            let token = Job::LinkReceive { lane: id, generation }.token();
            self.ring.receive(token, socket);
        }
    }

    /// Returns whether the link needs a turn.
    pub(super) fn on_link_sent(
        &mut self,
        now: Nanos,
        id: LaneId,
        generation: u32,
        result: Result<Outcome, IoError>,
    ) -> bool {
        let link = self.peers.link(id);
        if link.generation != generation || link.socket().is_none() {
            return false;
        }
        match result {
            Ok(_) => {
                // Logs may wait for room.
                let was_full = link.room() == 0;
                link.outbox.on_sent();
                was_full || !link.outbox.is_empty()
            }
            Err(error) => {
                self.drop_link(now, id, Some(error));
                true
            }
        }
    }

    /// Sends [padding](ringwood_core::shard::Shard::padding) on a peer's connections, and on their successors.
    fn pad_lanes(&mut self, now: Nanos, peer: usize) {
        let padding = self.shard.padding();
        for lane in 0..LANES.len() {
            let link = self.peers.link(LaneId { peer, lane });
            link.has_timed_out = true;
            if link.socket().is_some() && !padding.is_empty() {
                let (head, payload) = (padding.clone(), <_>::default());
                link.send(now, Outgoing { head, payload });
            }
        }
    }

    pub(super) fn drop_link(&mut self, now: Nanos, id: LaneId, error: Option<IoError>) {
        // The next dial may be due at once.
        self.upkeep_at = Nanos(0);
        if error == Some(IoError::TimedOut) && self.peers.link(id).socket().is_some() {
            self.pad_lanes(now, id.peer);
        }
        let link = self.peers.link(id);
        let peer = link.peer;
        let (socket, loss) = link.on_lost(now, error);
        if let Some(socket) = socket {
            self.ring.close(&socket);
        }
        // Only the control lane, which carries heartbeats, determines liveness. An error on another
        // lane may concern a process that has since been replaced.
        if LANES[id.lane] != Lane::Control {
            return;
        }
        // Bulk can be idle for hours without noticing a peer's restart, and would lose its next
        // message.
        let bulk = id.sibling(Lane::Bulk);
        if self.peers.link(bulk).socket().is_some() {
            self.drop_link(now, bulk, None);
        }
        let input = match loss {
            Loss::Refused => Input::PeerRefused(peer),
            Loss::Silent => Input::PeerLost(peer),
        };
        self.shard.step(now, input, &mut self.effects);
    }
}
