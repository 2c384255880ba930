//! The outgoing [links](super::link) to all peers, and the choice of a link for each frame.
//!
//! A lane that keeps failing takes a [detour](ringwood_core::frame::detour).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ringwood_core::frame::Lane;
use ringwood_core::frame::detour::{Connections, Detours, Verdict};
use ringwood_core::frame::extension::ClusterState;
use ringwood_core::id::{Nanos, NodeId};
use ringwood_core::shard::Outgoing;
use ringwood_core::topology::Topology;

use super::link::Link;
use super::resolver::Resolver;
use crate::notices::Notices;
use crate::ring::Socket;

/// The peer lanes, indexed by `LaneId::lane`.
pub(crate) const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

/// The lanes whose frames wait in the shard until there is room.
const LIMITED_LANES: [Lane; 2] = [Lane::Data, Lane::Bulk];

/// Marks unused links. No node has this id.
const NO_PEER: NodeId = NodeId(0);

/// Names one lane of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LaneId {
    /// Position among the peers.
    pub(crate) peer: usize,
    /// Position in `LANES`.
    pub(crate) lane: usize,
}

impl LaneId {
    /// Another lane of the same peer.
    pub(crate) fn sibling(self, lane: Lane) -> Self {
        Self { lane: position_of(lane), ..self }
    }
}

fn position_of(lane: Lane) -> usize {
    LANES.iter().position(|it| *it == lane).expect("it is a peer lane")
}

/// A lane has failed while the peer's control lane works, or works again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LaneChange {
    pub(crate) peer: NodeId,
    pub(crate) lane: Lane,
    pub(crate) has_failed: bool,
}

/// The lanes to one peer.
#[derive(Debug)]
struct Lanes {
    links: [Link; LANES.len()],
    detours: Detours,
    /// The room of each lane in `LIMITED_LANES`, as the shard was last told.
    reported_rooms: [Option<u64>; LIMITED_LANES.len()],
}

impl Lanes {
    fn new(now: Nanos, peer: NodeId) -> Self {
        let links = LANES.map(|lane| Link::new(now, peer, None, lane));
        Self { links, detours: Detours::default(), reported_rooms: <_>::default() }
    }

    fn peer(&self) -> NodeId {
        self.links[0].peer
    }

    fn reassign(&mut self, dial_at: Nanos, peer: NodeId) {
        self.links.iter_mut().for_each(|link| link.reassign(dial_at, peer));
        self.detours = Detours::default();
        self.reported_rooms = <_>::default();
    }

    fn connections(&self) -> Connections {
        self.links.each_ref().map(Link::accepted)
    }

    fn carrier(&self, lane: Lane) -> Lane {
        self.detours.carrier(lane, self.connections())
    }

    #[inline]
    fn send(&mut self, now: Nanos, mut lane: Lane, frame: Outgoing) {
        // Each connection needs its own `ClusterState`, including one whose handshake is under way.
        if self.detours.has_failed(lane) && !ClusterState::starts(&frame.head) {
            lane = self.carrier(lane);
        }
        self.links[position_of(lane)].send(now, frame);
    }

    /// Rooms are rounded down to a power of two, so that they seldom change.
    #[inline]
    fn report_rooms(&mut self, report: &mut impl FnMut(NodeId, Lane, u64)) {
        for (at, lane) in LIMITED_LANES.into_iter().enumerate() {
            let carrier = if self.detours.has_failed(lane) { self.carrier(lane) } else { lane };
            let room = self.links[position_of(carrier)].room();
            let room = room.checked_ilog2().map_or(0, |exponent| 1 << exponent);
            if self.reported_rooms[at].replace(room) != Some(room) {
                report(self.peer(), lane, room);
            }
        }
    }

    fn on_listened(&mut self, interval: Nanos) -> Vec<LaneChange> {
        self.links.iter_mut().for_each(|link| link.sent.on_listened(interval));
        let (peer, mut changes) = (self.peer(), Vec::new());
        for verdict in self.detours.on_listened(interval, self.connections()) {
            match verdict {
                Verdict::Replace(lane) => self.links[position_of(lane)].replies.give_up(),
                Verdict::Failed(lane) => changes.push(LaneChange { peer, lane, has_failed: true }),
                Verdict::Recovered(lane) => {
                    changes.push(LaneChange { peer, lane, has_failed: false });
                }
            }
        }
        changes
    }
}

fn links_of(peers: &mut [Lanes]) -> impl Iterator<Item = &mut Link> {
    peers.iter_mut().flat_map(|it| &mut it.links)
}

/// The links to all peers.
#[derive(Debug)]
pub(crate) struct Peers {
    /// A former peer's links stay, never due, until a new peer takes their position.
    lanes: Vec<Lanes>,
    positions: BTreeMap<NodeId, usize>,
    addresses: BTreeMap<NodeId, String>,
    resolver: Resolver,
    /// Peers that are dialled only at these addresses.
    relayed: BTreeMap<NodeId, String>,
}

impl Peers {
    pub(crate) fn new(relayed: BTreeMap<NodeId, String>, resolver: Resolver) -> Self {
        Self {
            lanes: Vec::new(),
            positions: BTreeMap::new(),
            addresses: BTreeMap::new(),
            resolver,
            relayed,
        }
    }

    /// Links to exactly these nodes, and returns the sockets to close. A connection survives a change
    /// of address, since its handshake has verified the peer.
    pub(crate) fn set_nodes(
        &mut self,
        now: Nanos,
        nodes: &[NodeId],
        topology: &Topology,
    ) -> Vec<Socket> {
        let address = |node: &NodeId| {
            (*node, self.relayed.get(node).unwrap_or(&topology.nodes[node].address).clone())
        };
        let addresses: BTreeMap<_, _> = nodes.iter().map(address).collect();
        let mut closed = Vec::new();
        if addresses == self.addresses {
            return closed;
        }
        self.positions.retain(|node, _| addresses.contains_key(node));
        for lanes in self.lanes.iter_mut().filter(|it| !addresses.contains_key(&it.peer())) {
            closed.extend(lanes.links.iter_mut().filter_map(|link| link.on_lost(now, None).0));
            lanes.reassign(Nanos(u64::MAX), NO_PEER);
        }
        for (node, address) in
            addresses.iter().filter(|(node, address)| self.addresses.get(node) != Some(address))
        {
            let at = *self.positions.entry(*node).or_insert_with(|| {
                let free = self.lanes.iter().position(|it| it.peer() == NO_PEER);
                let at = free.unwrap_or_else(|| {
                    self.lanes.push(Lanes::new(now, NO_PEER));
                    self.lanes.len() - 1
                });
                self.lanes[at].reassign(now, *node);
                at
            });
            for link in &mut self.lanes[at].links {
                link.addresses = address.parse().into_iter().collect();
                link.needs_lookup = true;
                link.redial_now(now);
            }
        }
        self.resolver.set_addresses(&addresses);
        self.addresses = addresses;
        closed
    }

    pub(crate) fn link(&mut self, id: LaneId) -> &mut Link {
        &mut self.lanes[id.peer].links[id.lane]
    }

    /// Queues a frame on the connection that carries its lane.
    #[inline]
    pub(crate) fn send(&mut self, now: Nanos, to: NodeId, lane: Lane, frame: Outgoing) {
        if let Some(at) = self.positions.get(&to) {
            self.lanes[*at].send(now, lane, frame);
        }
    }

    /// Reports each lane whose room has changed. The room is that of the connection which carries the lane.
    #[inline]
    pub(crate) fn report_rooms(&mut self, mut report: impl FnMut(NodeId, Lane, u64)) {
        for lanes in self.lanes.iter_mut().filter(|it| it.peer() != NO_PEER) {
            lanes.report_rooms(&mut report);
        }
    }

    /// Whether another connection carries a lane's frames.
    pub(crate) fn is_on_detour(&self, id: LaneId) -> bool {
        self.lanes[id.peer].carrier(LANES[id.lane]) != LANES[id.lane]
    }

    /// Counts an interval in which the event loop has run.
    pub(crate) fn on_listened(&mut self, interval: Nanos) -> Vec<LaneChange> {
        self.lanes.iter_mut().flat_map(|it| it.on_listened(interval)).collect()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = LaneId> + use<> {
        let count = self.lanes.len();
        (0..count).flat_map(|peer| (0..LANES.len()).map(move |lane| LaneId { peer, lane }))
    }

    /// Visits the links on which a send can start.
    pub(crate) fn for_each_ready(&mut self, mut visit: impl FnMut(LaneId, &mut Link)) {
        for (peer, lanes) in self.lanes.iter_mut().enumerate() {
            for (lane, link) in lanes.links.iter_mut().enumerate() {
                if !link.outbox.is_empty() && !link.outbox.is_sending() && link.socket().is_some() {
                    visit(LaneId { peer, lane }, link);
                }
            }
        }
    }

    /// Looks up the names of peers to which a lane has failed, and applies the results. If a name
    /// does not resolve, its last addresses stay in use.
    pub(crate) fn refresh_addresses(&mut self, now: Nanos, notices: &mut Notices) {
        let links = links_of(&mut self.lanes);
        self.resolver.refresh(
            now,
            links.filter_map(|link| std::mem::take(&mut link.needs_lookup).then_some(link.peer)),
        );
        while let Some((peer, mut addresses)) = self.resolver.take() {
            if addresses.is_empty() {
                notices.peer_unresolved(peer);
                continue;
            }
            // Round-robin DNS must not reorder the list under a link that is working through it.
            addresses.sort_unstable();
            addresses.dedup();
            for link in links_of(&mut self.lanes).filter(|link| link.peer == peer) {
                link.addresses.clone_from(&addresses);
            }
        }
    }

    pub(crate) fn set_gossiped(&mut self, moved: &BTreeMap<NodeId, SocketAddr>) {
        for link in links_of(&mut self.lanes).filter(|it| !self.relayed.contains_key(&it.peer)) {
            link.gossiped = moved.get(&link.peer).copied();
        }
    }

    /// Redials a peer that has just connected to this node.
    pub(crate) fn redial_now(&mut self, now: Nanos, peer: NodeId) {
        let links = links_of(&mut self.lanes);
        for link in links.filter(|link| link.peer == peer) {
            link.redial_now(now);
        }
    }

    /// When the next redial is due.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.lanes.iter().flat_map(|it| &it.links).filter_map(Link::due_at).min()
    }
}

#[cfg(test)]
mod tests {
    use ringwood_core::frame::extension;
    use ringwood_core::frame::header::ClusterTag;
    use ringwood_core::id::ClusterId;
    use ringwood_core::placement::Placement;
    use ringwood_core::topology::Voter;

    use super::super::link::DIAL_TIMEOUT;
    use super::super::link::tests::{BEGIN, dial};
    use super::*;
    use crate::ring::{IoBackend, Ring, RingOptions};

    const PEER: NodeId = NodeId(2);
    const MINUTE: Nanos = Nanos::from_millis(60_000);

    /// A peer whose lanes are connected, and have each had so many replies: `Accept`, and then a receipt.
    fn connected(reply_counts: [usize; 3]) -> Lanes {
        let mut lanes = Lanes::new(BEGIN, PEER);
        let replies = [
            extension::Message::Accept(extension::Accept { node: PEER.0 }),
            extension::Message::Receipt(extension::Receipt { size: 0, step: 2 << 10 }),
        ];
        for (link, count) in lanes.links.iter_mut().zip(reply_counts) {
            dial(link, BEGIN);
            link.on_connected(BEGIN);
            for reply in &replies[..count] {
                assert_eq!(link.on_received(&reply.frame(ClusterTag::of(ClusterId(1)))), None);
            }
        }
        lanes
    }

    fn rooms(lanes: &mut Lanes) -> Vec<(Lane, u64)> {
        let mut rooms = Vec::new();
        lanes.report_rooms(&mut |_, lane, room| rooms.push((lane, room)));
        rooms
    }

    fn send_bytes(lanes: &mut Lanes, lane: Lane, size: usize) {
        lanes.send(BEGIN, lane, Outgoing { head: vec![0; size].into(), payload: <_>::default() });
    }

    /// The bytes that leave on each lane.
    fn sent_sizes(lanes: &mut Lanes) -> [usize; 3] {
        lanes.links.each_mut().map(|link| {
            let mut batch = Vec::new();
            link.take_batch(BEGIN, &mut batch);
            batch.iter().map(|it| it.len()).sum()
        })
    }

    #[test]
    fn no_send_waits_for_a_receipt() {
        let mut lanes = connected([2; 3]);
        for _ in 0..10 {
            LANES.into_iter().for_each(|lane| send_bytes(&mut lanes, lane, 500_000));
            assert_eq!(sent_sizes(&mut lanes), [500_000; 3]);
            assert_eq!(lanes.links[1].room(), 0);
            lanes.links.iter_mut().for_each(|link| link.outbox.on_sent());
            assert_eq!(lanes.links[1].room(), 32 << 10);
        }
    }

    #[test]
    fn the_shard_learns_each_change_in_the_room_of_a_lanes_carrier() {
        const NO_LIMIT: u64 = 1 << 63;
        let mut lanes = connected([2, 2, 0]);
        assert_eq!(rooms(&mut lanes), [(Lane::Data, 32 << 10), (Lane::Bulk, 32 << 10)]);
        send_bytes(&mut lanes, Lane::Data, 1);
        assert_eq!(rooms(&mut lanes), [(Lane::Data, 16 << 10)]);
        send_bytes(&mut lanes, Lane::Data, 1_000);
        sent_sizes(&mut lanes);
        assert_eq!(rooms(&mut lanes), []);
        lanes.detours.on_listened(MINUTE, lanes.connections());
        send_bytes(&mut lanes, Lane::Bulk, 32 << 10);
        assert_eq!(rooms(&mut lanes), [(Lane::Data, 0), (Lane::Bulk, 0)]);
        lanes.links[1].on_lost(BEGIN, None);
        assert_eq!(rooms(&mut lanes), [(Lane::Data, NO_LIMIT), (Lane::Bulk, 32 << 10)]);
        lanes.reassign(BEGIN, NodeId(3));
        assert_eq!(rooms(&mut lanes), [(Lane::Data, NO_LIMIT), (Lane::Bulk, NO_LIMIT)]);
    }

    #[test]
    fn a_receipt_for_bytes_that_were_not_sent_ends_the_connection() {
        let receipt = extension::Message::Receipt(extension::Receipt { size: 1, step: 2 << 10 });
        let receipt = receipt.frame(ClusterTag::of(ClusterId(1)));
        assert!(connected([2; 3]).links[1].on_received(&receipt).is_some());
    }

    /// Sends a message on the data lane, and returns the lanes that have queued it.
    fn carriers(lanes: &mut Lanes, message: &extension::Message) -> Vec<Lane> {
        let head = message.frame(ClusterTag::of(ClusterId(1)));
        lanes.links.iter_mut().for_each(|link| link.outbox.clear());
        lanes.send(BEGIN, Lane::Data, Outgoing { head, payload: <_>::default() });
        lanes.links.iter().filter(|it| !it.outbox.is_empty()).map(|it| it.lane).collect()
    }

    #[test]
    fn a_failed_lane_uses_another_connection_except_for_its_cluster_state() {
        let probe = extension::Probe { sent_at: 0, epoch: 0, troubled: Vec::new(), is_reply: 0 };
        let probe = extension::Message::Probe(probe);
        let state = extension::Message::ClusterState(ClusterState::default());
        for (reply_counts, carrier) in [
            ([2, 2, 0], Lane::Data),
            ([2, 0, 2], Lane::Bulk),
            ([1, 0, 1], Lane::Bulk),
            ([2, 0, 0], Lane::Control),
            ([1, 0, 0], Lane::Control),
            ([0, 0, 2], Lane::Data),
        ] {
            let mut lanes = connected(reply_counts);
            assert_eq!(carriers(&mut lanes, &probe), [Lane::Data]);
            let changes = lanes.on_listened(MINUTE);
            let failure = LaneChange { peer: PEER, lane: Lane::Data, has_failed: true };
            let has_failed = reply_counts[0] > 0 && reply_counts[1] == 0;
            assert_eq!(changes.contains(&failure), has_failed, "{reply_counts:?}");
            assert_eq!(carriers(&mut lanes, &probe), [carrier], "{reply_counts:?}");
            assert_eq!(carriers(&mut lanes, &state), [Lane::Data]);
        }
    }

    #[test]
    fn a_detour_ends_with_its_carrier_and_with_its_peer() {
        let mut lanes = connected([2, 0, 0]);
        lanes.on_listened(MINUTE);
        let carrier = |it: &Lanes| it.carrier(Lane::Data);
        assert_eq!(carrier(&lanes), Lane::Control);
        lanes.links[0].on_lost(BEGIN, None);
        assert_eq!(carrier(&lanes), Lane::Data);
        assert!(lanes.detours.has_failed(Lane::Data));
        lanes.reassign(BEGIN, NodeId(3));
        assert!(!lanes.detours.has_failed(Lane::Data));
    }

    #[test]
    fn only_the_connection_without_a_receipt_is_overdue() {
        for silent in 0..LANES.len() {
            let mut lanes = connected([2; 3]);
            lanes.links[silent].sent.on_send(1);
            lanes.on_listened(MINUTE);
            let overdue = lanes.links.each_ref().map(|it| it.is_overdue(BEGIN));
            assert_eq!(overdue, [0, 1, 2].map(|it| it == silent));
        }
    }

    #[test]
    fn the_event_loop_wakes_for_the_earliest_redial() {
        let ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).expect("a ring");
        let resolver = Resolver::start(ring.waker(), |_| Vec::new()).expect("a thread");
        let mut peers = Peers::new(BTreeMap::new(), resolver);
        peers.lanes.extend([connected([2; 3]), connected([2; 3])]);
        assert_eq!(peers.deadline(), None);
        for (peer, lost_at) in [(0, BEGIN.after(MINUTE)), (1, BEGIN.after(DIAL_TIMEOUT))] {
            peers.link(LaneId { peer, lane: 1 }).on_lost(lost_at, None);
            assert_eq!(peers.deadline(), Some(lost_at));
        }
    }

    const OTHER: NodeId = NodeId(3);

    /// Links to these of the nodes 2 and 3.
    fn set_nodes(peers: &mut Peers, nodes: &[NodeId]) {
        let voter = |id: NodeId| Voter {
            id,
            name: format!("n{}", id.0),
            address: format!("127.0.0.1:{}", id.0),
        };
        let topology = Topology::founding(&[PEER, OTHER].map(voter), &[], &Placement::SINGLE);
        peers.set_nodes(BEGIN, nodes, &topology);
    }

    fn two_peers(relayed: BTreeMap<NodeId, String>) -> Peers {
        let ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).expect("a ring");
        let resolver = Resolver::start(ring.waker(), |_| Vec::new()).expect("a thread");
        let mut peers = Peers::new(relayed, resolver);
        set_nodes(&mut peers, &[PEER, OTHER]);
        peers
    }

    #[test]
    fn only_a_removed_peer_loses_its_links_and_its_reports_of_room() {
        let mut peers = two_peers(BTreeMap::new());
        set_nodes(&mut peers, &[OTHER]);
        assert_eq!(Vec::from_iter(peers.lanes.iter().map(Lanes::peer)), [NO_PEER, OTHER]);
        let mut reported = Vec::new();
        peers.report_rooms(|peer, lane, _| reported.push((peer, lane)));
        assert_eq!(reported, [(OTHER, Lane::Data), (OTHER, Lane::Bulk)]);
    }

    #[test]
    fn a_relayed_peer_is_never_dialled_at_a_gossiped_address() {
        let mut peers = two_peers(BTreeMap::from([(PEER, "127.0.0.1:9".to_owned())]));
        let moved = SocketAddr::from(([127, 0, 0, 2], 1));
        peers.set_gossiped(&BTreeMap::from([(PEER, moved), (OTHER, moved)]));
        let gossiped = [0, 1].map(|peer| peers.link(LaneId { peer, lane: 0 }).gossiped);
        assert_eq!(gossiped, [None, Some(moved)]);
    }

    #[test]
    fn a_sibling_is_the_named_lane_of_the_same_peer() {
        let control = LaneId { peer: 1, lane: 0 };
        for (position, lane) in LANES.into_iter().enumerate() {
            assert_eq!(control.sibling(lane), LaneId { peer: 1, lane: position });
        }
    }
}
