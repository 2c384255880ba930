//! A node's links to its peers. As on a real node, each lane has one connection, which the sender dials and
//! redials with exponential backoff. A refused dial means that the peer's process is down.

use bytes::Bytes;

use super::network::{Party, StreamId};
use super::node::party_of;
use crate::frame::Lane;
use crate::frame::link::LinkReplies;
use crate::id::{Nanos, NodeId};
use crate::shard::Outgoing;

/// The lanes between nodes.
pub(crate) const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

/// The ratio of the longest redial pause to the first. The first is 5 ms as on a real node, scaled up on
/// slower networks, and each failure doubles it.
const PAUSE_MIN_PART: u64 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    Waiting { until: Nanos },
    Dialling(StreamId),
    Up(StreamId),
}

/// One lane to one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: NodeId,
    pub(crate) peer: Party,
    pub(crate) lane: Lane,
    pub(crate) state: LinkState,
    /// When it was last connected.
    since: Nanos,
    pause: Nanos,
    pause_max: Nanos,
    pub(crate) replies: LinkReplies,
    /// Bulk frames that wait for a connection.
    pub(crate) kept: Vec<Bytes>,
    /// The frames of this turn, if they leave in batches.
    pub(crate) unsent: Vec<Outgoing>,
    /// The room that the shard knows of.
    pub(crate) room: Option<u64>,
}

impl Link {
    pub(crate) fn new(now: Nanos, id: NodeId, lane: Lane, pause_max: Nanos) -> Self {
        Self {
            id,
            peer: party_of(id),
            lane,
            state: LinkState::Waiting { until: now },
            since: now,
            pause: Nanos(pause_max.0 / PAUSE_MIN_PART),
            pause_max,
            replies: LinkReplies::new(id, None),
            kept: Vec::new(),
            unsent: Vec::new(),
            room: None,
        }
    }

    pub(crate) fn is_due(&self, now: Nanos) -> bool {
        matches!(self.state, LinkState::Waiting { until } if until <= now)
    }

    pub(crate) fn due_at(&self) -> Option<Nanos> {
        match self.state {
            LinkState::Waiting { until } => Some(until),
            LinkState::Dialling(_) | LinkState::Up(_) => None,
        }
    }

    pub(crate) fn stream(&self) -> Option<StreamId> {
        match self.state {
            LinkState::Up(stream) => Some(stream),
            LinkState::Waiting { .. } | LinkState::Dialling(_) => None,
        }
    }

    /// Whether `stream` is this link's connection or connection attempt.
    pub(crate) fn is_of(&self, stream: StreamId) -> bool {
        self.state == LinkState::Dialling(stream) || self.state == LinkState::Up(stream)
    }

    pub(crate) fn on_connected(&mut self, now: Nanos, stream: StreamId) {
        assert_eq!(self.state, LinkState::Dialling(stream), "connected without dialling");
        self.since = now;
        self.state = LinkState::Up(stream);
        self.replies = LinkReplies::new(self.id, Some(now));
    }

    /// Schedules a redial: immediately after a long-lived connection, and with backoff after a failed or
    /// short-lived one, which the peer probably refused.
    pub(crate) fn on_lost(&mut self, now: Nanos) {
        self.kept.clear();
        let was_up = match self.state {
            LinkState::Up(_) => true,
            LinkState::Dialling(_) => false,
            LinkState::Waiting { .. } => panic!("a link without a connection was lost"),
        };
        let until = if was_up && now.since(self.since) > self.pause_max {
            self.pause = Nanos(self.pause_max.0 / PAUSE_MIN_PART);
            now
        } else {
            let until = now.after(self.pause);
            self.pause = Nanos((self.pause.0 * 2).min(self.pause_max.0));
            until
        };
        self.state = LinkState::Waiting { until };
    }
}
