//! Outgoing links to peers: one connection per lane, redialled with exponential backoff.
//!
//! A refused dial, unlike a timeout, shows that the peer's process is down. Frames for a
//! disconnected link are dropped, and Raft resends them. Bulk frames are kept for the next
//! connection, because their retries take seconds. A lane that keeps failing takes a
//! [detour](ringwood_core::frame::detour).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use ringwood_core::frame::Lane;
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::frame::detour::{Accepted, Connections, Detours, Verdict};
use ringwood_core::frame::link::LinkReplies;
use ringwood_core::frame::v2::ClusterState;
use ringwood_core::id::{Nanos, NodeId};
use ringwood_core::limits::PEER_QUEUE_SIZE_MAX;
use ringwood_core::shard::Outgoing;
use ringwood_core::topology::Topology;

use super::resolver::Resolver;
use super::stream::Outbox;
use crate::notices::Notices;
use crate::ring::{IoError, Lease, Socket};
use crate::security::Session;

/// Initial backoff, doubled after each failure.
const BACKOFF_MIN: Nanos = Nanos::from_millis(5);
/// Maximum backoff, which bounds the time to find a restarted peer.
const BACKOFF_MAX: Nanos = Nanos::from_millis(200);

/// Connect timeout, above any realistic round trip.
const DIAL_TIMEOUT: Nanos = Nanos::from_millis(1_000);

/// Queue size above which payloads are copied: a few milliseconds on a fast link.
const ZERO_COPY_SIZE_MAX: usize = 1 << 20;

/// Queue limit of a disconnected bulk link: the largest response plus some requests.
const OFFLINE_QUEUE_SIZE_MAX: usize = 4 << 20;

/// The peer lanes, indexed by `LaneId::lane`.
pub(crate) const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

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

#[derive(Debug)]
enum State {
    /// Disconnected until the next dial.
    Waiting {
        until: Nanos,
    },
    /// Times out at `until`; the kernel would retry for minutes.
    Dialling {
        socket: Socket,
        since: Nanos,
        until: Nanos,
    },
    Up {
        socket: Socket,
        since: Nanos,
        is_v1: bool,
    },
}

/// One lane to one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    /// The configured addresses of the peer; empty until its name resolves.
    addresses: Vec<SocketAddr>,
    /// Dialled only right after all configured addresses have failed.
    gossiped: Option<SocketAddr>,
    /// Whether the last dial went to a gossiped address.
    dialled_gossiped: bool,
    /// The address of the last dial, and whether the next dial skips to the one after it.
    dialled: Option<SocketAddr>,
    skips_address: bool,
    /// An attempt has failed since the name was last looked up.
    needs_lookup: bool,
    lane: Lane,
    pub(crate) outbox: Outbox,
    pub(crate) tls: Option<Session>,
    /// Incremented on each dial, to recognise stale completions.
    pub(crate) generation: u32,
    pub(crate) dropped_count: u64,
    pub(crate) replies: LinkReplies,
    /// The next connection uses wire version 1.
    is_downgraded: bool,
    /// A lane to this peer has timed out, so the next handshake is padded.
    pub(crate) has_timed_out: bool,
    state: State,
    backoff: Nanos,
}

/// A lane has failed while the peer's control lane works, or works again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LaneChange {
    pub(crate) peer: NodeId,
    pub(crate) lane: Lane,
    pub(crate) has_failed: bool,
}

/// What a closed or failed link means to the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The peer's process is gone.
    Refused,
    /// The peer's state is unknown.
    Silent,
}

impl Link {
    fn new(now: Nanos, peer: NodeId, address: Option<SocketAddr>, lane: Lane) -> Self {
        Self {
            peer,
            addresses: address.into_iter().collect(),
            dialled: None,
            gossiped: None,
            dialled_gossiped: false,
            skips_address: false,
            needs_lookup: true,
            lane,
            outbox: Outbox::new(),
            tls: None,
            generation: 0,
            dropped_count: 0,
            replies: LinkReplies::new(peer, None),
            is_downgraded: false,
            has_timed_out: false,
            state: State::Waiting { until: now },
            backoff: BACKOFF_MIN,
        }
    }

    /// Starts afresh for another peer, and invalidates pending completions.
    fn reassign(&mut self, dial_at: Nanos, peer: NodeId) {
        *self = Self {
            generation: self.generation.wrapping_add(1),
            ..Self::new(dial_at, peer, None, self.lane)
        };
    }

    /// The address for the next dial.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let last = self.addresses.iter().position(|address| Some(*address) == self.dialled);
        let next = last.map_or(0, |at| at + usize::from(self.skips_address));
        let gossiped = self.gossiped.filter(|it| !self.addresses.contains(it));
        self.addresses.get(next).copied().or(gossiped).or(self.addresses.first().copied())
    }

    fn is_unconfigured(&self, address: Option<SocketAddr>) -> bool {
        address.is_some_and(|it| !self.addresses.contains(&it))
    }

    /// Whether only gossip vouches for the address of the last dial.
    pub(crate) fn is_on_gossiped_address(&self) -> bool {
        self.dialled_gossiped && self.is_unconfigured(self.dialled)
    }

    /// The peer at this address needs wire version 1. Call it after `on_lost`.
    pub(crate) fn downgrade(&mut self) {
        (self.is_downgraded, self.skips_address) = (true, false);
    }

    /// Skips an address that cannot be dialled.
    pub(crate) fn try_next_address(&mut self, now: Nanos) {
        self.dialled = self.address();
        self.back_off(now);
    }

    pub(crate) fn socket(&self) -> Option<&Socket> {
        match &self.state {
            State::Up { socket, .. } => Some(socket),
            State::Waiting { .. } | State::Dialling { .. } => None,
        }
    }

    pub(crate) fn is_dialling(&self) -> bool {
        matches!(self.state, State::Dialling { .. })
    }

    /// Whether the dial, the handshake or a receipt has timed out, or the peer is back at its configured address.
    pub(crate) fn is_overdue(&self, now: Nanos) -> bool {
        match self.state {
            State::Waiting { .. } => false,
            // Another gossiped address is no reason to leave: it may lead to a copy of the peer.
            _ if self.is_on_gossiped_address() && self.gossiped.is_none() => true,
            State::Dialling { until, .. } => until <= now,
            State::Up { .. } => self.replies.is_overdue(now),
        }
    }

    pub(crate) fn is_due(&self, now: Nanos) -> bool {
        matches!(self.state, State::Waiting { until } if until <= now)
    }

    fn due_at(&self) -> Option<Nanos> {
        match self.state {
            State::Waiting { until } | State::Dialling { until, .. } => Some(until),
            State::Up { .. } => None,
        }
    }

    pub(crate) fn on_dial(&mut self, now: Nanos, socket: Socket) {
        assert!(matches!(self.state, State::Waiting { .. }));
        (self.dialled, self.skips_address) = (self.address(), false);
        self.dialled_gossiped = self.is_unconfigured(self.dialled);
        self.generation = self.generation.wrapping_add(1);
        let until = now.after(DIAL_TIMEOUT);
        self.state = State::Dialling { socket, since: now, until };
    }

    pub(crate) fn on_connected(&mut self, now: Nanos) {
        let State::Dialling { socket, .. } = &self.state else {
            panic!("connected without dialling")
        };
        let socket = socket.clone();
        let is_v1 = std::mem::take(&mut self.is_downgraded);
        self.state = State::Up { socket, since: now, is_v1 };
        self.replies = LinkReplies::new(self.peer, (!is_v1).then_some(now));
    }

    /// Takes the peer's reply. Returns once why the link is unusable.
    pub(crate) fn on_received(&mut self, lease: &Lease) -> Option<(Option<RefusedReason>, String)> {
        let mut failure = None;
        let mut take = |bytes: &[u8]| failure = failure.take().or(self.replies.push(bytes));
        match &mut self.tls {
            None => take(lease),
            Some(tls) => {
                let decrypted = tls.decrypt(lease, take);
                failure = failure.or(decrypted.err().map(|why| (None, why)));
            }
        }
        self.outbox.may_pack = self.replies.is_accepted();
        failure.inspect(|_| self.skips_address = true)
    }

    /// Handles a failed connection or dial. A long-lived connection is redialled at once, to learn
    /// whether the peer is down. A short-lived one was probably rejected, so the link backs off.
    pub(crate) fn on_lost(&mut self, now: Nanos, error: Option<IoError>) -> (Option<Socket>, Loss) {
        let state = std::mem::replace(&mut self.state, State::Waiting { until: now });
        if !matches!(state, State::Waiting { .. }) {
            self.outbox.clear();
        }
        match state {
            State::Up { socket, since, .. } => {
                if now.since(since) > BACKOFF_MAX
                    && !self.skips_address
                    && !self.replies.is_overdue(now)
                {
                    self.backoff = BACKOFF_MIN;
                } else {
                    self.back_off(now);
                }
                (Some(socket), Loss::Silent)
            }
            State::Dialling { socket, .. } => {
                self.back_off(now);
                let refused = error == Some(IoError::Refused) && !self.is_on_gossiped_address();
                (Some(socket), if refused { Loss::Refused } else { Loss::Silent })
            }
            State::Waiting { until } => {
                self.state = State::Waiting { until };
                (None, Loss::Silent)
            }
        }
    }

    /// The connection, if it is up and, where its wire version has that step, accepted.
    fn accepted(&self) -> Option<Accepted> {
        let State::Up { is_v1, .. } = self.state else { return None };
        (is_v1 || self.replies.is_accepted()).then(|| self.replies.as_accepted())
    }

    /// Redials early because the peer is known to be reachable. Also abandons a dial that is not
    /// recent, since the kernel takes a second to retransmit a lost SYN.
    fn redial_now(&mut self, now: Nanos) {
        match &mut self.state {
            State::Waiting { until } => *until = now.min(*until),
            State::Dialling { since, until, .. } => {
                *until = since.after(BACKOFF_MAX).min(*until);
                self.backoff = BACKOFF_MIN;
            }
            State::Up { .. } => {}
        }
    }

    /// Schedules the next dial and doubles the backoff.
    fn back_off(&mut self, now: Nanos) {
        self.needs_lookup = true;
        self.skips_address = true;
        if self.is_unconfigured(self.address()) && self.address() != self.dialled {
            // During a pause, the peer could return at its configured address, which has priority.
            self.state = State::Waiting { until: now };
            return;
        }
        self.state = State::Waiting { until: now.after(self.backoff) };
        self.backoff = Nanos((self.backoff.0 * 2).min(BACKOFF_MAX.0));
    }

    /// Queues a frame, or drops it if the queue is full. Payloads for a slow or disconnected peer
    /// are copied: each slice keeps its whole arena alive, so one such peer could exhaust them all.
    pub(crate) fn send(&mut self, now: Nanos, mut frame: Outgoing) {
        let is_up = matches!(self.state, State::Up { .. });
        let size_max = match self.lane {
            _ if is_up => PEER_QUEUE_SIZE_MAX,
            Lane::Bulk => OFFLINE_QUEUE_SIZE_MAX,
            _ => 0,
        };
        // No record may overtake a `ClusterState`. The next handshake repeats it for a link that is down.
        if self.outbox.size() + frame.size() > size_max
            && !(is_up && ClusterState::starts(&frame.head))
        {
            self.dropped_count += 1;
            return;
        }
        if !is_up || self.outbox.is_stalled(now) || self.outbox.size() > ZERO_COPY_SIZE_MAX {
            for slice in &mut frame.payload {
                *slice = Bytes::copy_from_slice(slice);
            }
        }
        self.outbox.push(frame);
    }
}

/// The lanes to one peer.
#[derive(Debug)]
struct Lanes {
    links: [Link; LANES.len()],
    detours: Detours,
}

impl Lanes {
    fn new(now: Nanos, peer: NodeId) -> Self {
        let links = LANES.map(|lane| Link::new(now, peer, None, lane));
        Self { links, detours: Detours::default() }
    }

    fn peer(&self) -> NodeId {
        self.links[0].peer
    }

    fn reassign(&mut self, dial_at: Nanos, peer: NodeId) {
        self.links.iter_mut().for_each(|link| link.reassign(dial_at, peer));
        self.detours = Detours::default();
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

    fn on_listened(&mut self, interval: Nanos) -> Vec<LaneChange> {
        self.links.iter_mut().for_each(|link| link.replies.on_listened(interval));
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

    pub(crate) fn find(&mut self, peer: NodeId, lane: Lane) -> Option<&mut Link> {
        let lane = LANES.iter().position(|at| *at == lane)?;
        Some(&mut self.lanes[*self.positions.get(&peer)?].links[lane])
    }

    /// Queues a frame on the connection that carries its lane.
    #[inline]
    pub(crate) fn send(&mut self, now: Nanos, to: NodeId, lane: Lane, frame: Outgoing) {
        if let Some(at) = self.positions.get(&to) {
            self.lanes[*at].send(now, lane, frame);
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
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use ringwood_core::frame::header::ClusterTag;
    use ringwood_core::frame::v2;
    use ringwood_core::id::ClusterId;

    use super::*;
    use crate::ring::{IoBackend, Ring, RingOptions};

    const BEGIN: Nanos = Nanos::from_millis(5_000);

    fn link() -> Link {
        let address = ([127, 0, 0, 1], 7401).into();
        Link::new(BEGIN, NodeId(2), Some(address), Lane::Control)
    }

    fn dial(link: &mut Link, now: Nanos) {
        let (own, _) = UnixStream::pair().expect("two descriptors");
        link.on_dial(now, Socket::from(OwnedFd::from(own)));
    }

    #[test]
    fn a_link_tries_every_address_and_returns_to_the_one_that_worked() {
        let mut link = Link::new(BEGIN, NodeId(2), None, Lane::Data);
        assert_eq!(link.address(), None);
        let both = ["[::1]:1", "127.0.0.1:1"].map(|text| text.parse().unwrap());
        link.addresses = both.to_vec();
        for expected in [0, 1, 0] {
            assert_eq!(link.address(), Some(both[expected]));
            dial(&mut link, BEGIN);
            link.on_lost(BEGIN, Some(IoError::Refused));
        }
        dial(&mut link, BEGIN);
        link.on_connected(BEGIN);
        link.addresses.reverse();
        link.on_lost(BEGIN.after(DIAL_TIMEOUT), None);
        assert_eq!(link.address(), Some(both[1]));
    }

    #[test]
    fn a_gossiped_address_never_displaces_the_configured_one() {
        let mut link = link();
        let (configured, gossiped) = (link.address(), Some(([127, 0, 0, 2], 1).into()));
        link.gossiped = gossiped;
        for (address, loss) in
            [(configured, Loss::Refused), (gossiped, Loss::Silent), (configured, Loss::Refused)]
        {
            assert_eq!(link.address(), address);
            dial(&mut link, BEGIN);
            assert_eq!(link.on_lost(BEGIN, Some(IoError::Refused)).1, loss);
            assert_eq!(link.is_due(BEGIN), address == configured);
        }
        dial(&mut link, BEGIN);
        link.on_connected(BEGIN);
        assert!(link.is_on_gossiped_address() && !link.is_overdue(BEGIN));
        link.gossiped = Some(([127, 0, 0, 3], 1).into());
        assert!(!link.is_overdue(BEGIN));
        link.gossiped = None;
        assert!(link.is_overdue(BEGIN));
        link.on_lost(BEGIN.after(DIAL_TIMEOUT), None);
        assert_eq!(link.address(), configured);
    }

    const PEER: NodeId = NodeId(2);
    const MINUTE: Nanos = Nanos::from_millis(60_000);

    /// A peer whose lanes are connected, and have each had so many `Accept` frames.
    fn connected(accept_counts: [usize; 3]) -> Lanes {
        let mut lanes = Lanes::new(BEGIN, PEER);
        let accept = v2::Message::Accept(v2::Accept { node: PEER.0 });
        let accept = accept.frame(ClusterTag::of(ClusterId(1)));
        for (link, count) in lanes.links.iter_mut().zip(accept_counts) {
            dial(link, BEGIN);
            link.on_connected(BEGIN);
            assert_eq!(link.replies.push(&accept.repeat(count)), None);
        }
        lanes
    }

    /// Sends a message on the data lane, and returns the lanes that have queued it.
    fn carriers(lanes: &mut Lanes, message: &v2::Message) -> Vec<Lane> {
        let head = message.frame(ClusterTag::of(ClusterId(1)));
        lanes.links.iter_mut().for_each(|link| link.outbox.clear());
        lanes.send(BEGIN, Lane::Data, Outgoing { head, payload: <_>::default() });
        lanes.links.iter().filter(|it| !it.outbox.is_empty()).map(|it| it.lane).collect()
    }

    #[test]
    fn a_failed_lane_uses_another_connection_except_for_its_cluster_state() {
        let probe = v2::Probe { sent_at: 0, epoch: 0, troubled: Vec::new(), is_reply: 0 };
        let probe = v2::Message::Probe(probe);
        let state = v2::Message::ClusterState(ClusterState::default());
        for (accept_counts, carrier) in [
            ([2, 2, 0], Lane::Data),
            ([2, 0, 2], Lane::Bulk),
            ([1, 0, 1], Lane::Bulk),
            ([2, 0, 0], Lane::Control),
            ([1, 0, 0], Lane::Data),
            ([0, 0, 2], Lane::Data),
        ] {
            let mut lanes = connected(accept_counts);
            assert_eq!(carriers(&mut lanes, &probe), [Lane::Data]);
            let changes = lanes.on_listened(MINUTE);
            let failure = LaneChange { peer: PEER, lane: Lane::Data, has_failed: true };
            let has_failed = accept_counts[0] > 0 && accept_counts[1] == 0;
            assert_eq!(changes.contains(&failure), has_failed, "{accept_counts:?}");
            assert_eq!(carriers(&mut lanes, &probe), [carrier], "{accept_counts:?}");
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
            lanes.links[silent].replies.on_send();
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

    #[test]
    fn an_incoming_peer_is_redialled_at_once() {
        let mut link = link();
        let mut now = BEGIN;
        // The backoff grows while dials fail.
        for _ in 0..10 {
            dial(&mut link, now);
            link.on_lost(now, Some(IoError::TimedOut));
            now = link.due_at().expect("it is dialled again");
        }
        dial(&mut link, now);
        link.on_lost(now, Some(IoError::TimedOut));
        assert_eq!(link.due_at(), Some(now.after(BACKOFF_MAX)));
        link.redial_now(now);
        assert!(link.is_due(now));
        // An old dial is abandoned, but a recent one is not.
        dial(&mut link, now);
        let soon = now.after(Nanos::from_millis(1));
        // The peer connects once per lane.
        (0..3).for_each(|_| link.redial_now(soon));
        assert!(!link.is_overdue(soon));
        assert!(link.is_overdue(now.after(BACKOFF_MAX)));
        // A connected link is unaffected.
        link.on_connected(soon);
        link.redial_now(soon);
        assert!(link.socket().is_some() && link.due_at().is_none());
    }
}
