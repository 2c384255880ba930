//! One lane's outgoing connection to a peer, redialled with exponential backoff.
//!
//! A refused dial, unlike a timeout, shows that the peer's process is down. Frames for a
//! disconnected link are dropped, and Raft resends them. Bulk frames are kept for the next
//! connection, because their retries take seconds.

use std::net::SocketAddr;

use bytes::Bytes;
use ringwood_core::frame::Lane;
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::frame::detour::Accepted;
use ringwood_core::frame::extension::ClusterState;
use ringwood_core::frame::link::LinkReplies;
use ringwood_core::frame::receipt::SentBytes;
use ringwood_core::id::{Nanos, NodeId};
use ringwood_core::limits::PEER_QUEUE_SIZE_MAX;
use ringwood_core::shard::Outgoing;

use super::stream::Outbox;
use crate::ring::{IoError, Socket};
use crate::security::Session;

/// Initial backoff, doubled after each failure.
const BACKOFF_MIN: Nanos = Nanos::from_millis(5);
/// Maximum backoff, which bounds the time to find a restarted peer.
const BACKOFF_MAX: Nanos = Nanos::from_millis(200);

/// Connect timeout, above any realistic round trip.
pub(super) const DIAL_TIMEOUT: Nanos = Nanos::from_millis(1_000);

/// Queue size above which payloads are copied: a few milliseconds on a fast link.
const ZERO_COPY_SIZE_MAX: usize = 1 << 20;

/// Queue limit of a disconnected bulk link: the largest response plus some requests.
const OFFLINE_QUEUE_SIZE_MAX: usize = 4 << 20;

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
    },
}

/// One lane to one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    /// The configured addresses of the peer; empty until its name resolves.
    pub(super) addresses: Vec<SocketAddr>,
    /// Dialled only right after all configured addresses have failed.
    pub(super) gossiped: Option<SocketAddr>,
    /// Whether the last dial went to a gossiped address.
    dialled_gossiped: bool,
    /// The address of the last dial, and whether the next dial skips to the one after it.
    dialled: Option<SocketAddr>,
    skips_address: bool,
    /// An attempt has failed since the name was last looked up.
    pub(super) needs_lookup: bool,
    pub(super) lane: Lane,
    pub(crate) outbox: Outbox,
    pub(crate) tls: Option<Session>,
    /// Incremented on each dial, to recognise stale completions.
    pub(crate) generation: u32,
    pub(crate) dropped_count: u64,
    pub(crate) replies: LinkReplies,
    pub(super) sent: SentBytes,
    /// The socket's limit for unsent bytes, once it has one.
    unsent_size_max: Option<u64>,
    /// A lane to this peer has timed out, so the next handshake is padded.
    pub(crate) has_timed_out: bool,
    state: State,
    backoff: Nanos,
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
    pub(super) fn new(now: Nanos, peer: NodeId, address: Option<SocketAddr>, lane: Lane) -> Self {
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
            sent: SentBytes::default(),
            unsent_size_max: None,
            has_timed_out: false,
            state: State::Waiting { until: now },
            backoff: BACKOFF_MIN,
        }
    }

    /// Starts afresh for another peer, and invalidates pending completions.
    pub(super) fn reassign(&mut self, dial_at: Nanos, peer: NodeId) {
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

    pub(super) fn due_at(&self) -> Option<Nanos> {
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
        self.state = State::Up { socket, since: now };
        self.replies = LinkReplies::new(self.peer, Some(now));
        self.sent = SentBytes::default();
        self.unsent_size_max = None;
    }

    /// Takes the peer's reply. Returns once why the link is unusable.
    pub(crate) fn on_received(&mut self, lease: &[u8]) -> Option<(Option<RefusedReason>, String)> {
        let (mut failure, before) = (None, self.replies.receipt());
        let mut take = |bytes: &[u8]| failure = failure.take().or(self.replies.push(bytes));
        match &mut self.tls {
            None => take(lease),
            Some(tls) => {
                let decrypted = tls.decrypt(lease, take);
                failure = failure.or(decrypted.err().map(|why| (None, why)));
            }
        }
        if let Some(receipt) = self.replies.receipt().filter(|it| Some(*it) != before)
            && self.sent.on_receipt(receipt).is_err()
        {
            failure = failure.or(Some((None, "its receipt does not match the bytes sent".into())));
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

    /// The connection, if it is up and accepted.
    pub(super) fn accepted(&self) -> Option<Accepted> {
        let is_accepted = matches!(self.state, State::Up { .. }) && self.replies.is_accepted();
        is_accepted.then(|| Accepted { waited: self.sent.waited() })
    }

    /// The limit for unsent bytes; `None` without a connection.
    #[inline]
    fn limit(&self) -> Option<u64> {
        matches!(self.state, State::Up { .. }).then(|| self.sent.unsent_size_max())
    }

    /// The bytes of further frames that may wait for the socket.
    #[inline]
    pub(crate) fn room(&self) -> u64 {
        self.limit().map_or(u64::MAX, |limit| limit.saturating_sub(self.outbox.size() as u64))
    }

    /// Fills `batch` for the next send. That completes only once the socket has few enough unsent bytes.
    #[inline]
    pub(crate) fn take_batch(&mut self, now: Nanos, batch: &mut Vec<Bytes>) {
        let limit = self.limit();
        if std::mem::replace(&mut self.unsent_size_max, limit) != limit
            && let Some(socket) = self.socket()
        {
            socket.limit_unsent(limit);
        }
        let size = self.outbox.take_encrypted(now, self.tls.as_mut(), batch);
        self.sent.on_send(size);
    }

    /// Redials early because the peer is known to be reachable. Also abandons a dial that is not
    /// recent, since the kernel takes a second to retransmit a lost SYN.
    pub(super) fn redial_now(&mut self, now: Nanos) {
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

#[cfg(test)]
pub(super) mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    pub(in crate::transport) const BEGIN: Nanos = Nanos::from_millis(5_000);

    fn link() -> Link {
        let address = ([127, 0, 0, 1], 7401).into();
        Link::new(BEGIN, NodeId(2), Some(address), Lane::Control)
    }

    pub(in crate::transport) fn dial(link: &mut Link, now: Nanos) {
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

    /// Whether a link that queues a frame keeps the memory of the frame's payload.
    fn shares_payload(link: &mut Link) -> bool {
        let payload = Bytes::from(vec![0; 8]);
        let mut frame = Outgoing { head: vec![0; 8].into(), payload: <_>::default() };
        frame.payload.push(payload.clone());
        let size = link.outbox.size();
        link.send(BEGIN, frame);
        assert_eq!(link.outbox.size(), size + 16);
        !payload.is_unique()
    }

    #[test]
    fn a_frame_that_cannot_leave_soon_is_copied() {
        let mut link = Link::new(BEGIN, NodeId(2), Some(([127, 0, 0, 1], 7401).into()), Lane::Bulk);
        assert!(!shares_payload(&mut link), "the link is down");
        dial(&mut link, BEGIN);
        link.on_connected(BEGIN);
        assert!(shares_payload(&mut link));
        link.outbox.push_bytes(vec![0; ZERO_COPY_SIZE_MAX].into());
        assert!(!shares_payload(&mut link), "the queue is long");
    }
}
