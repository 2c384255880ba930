//! Routes client requests between the shards of one node.
//!
//! A client may use one connection per node, which then belongs to shard 0. A request for another
//! shard's log is copied to that shard, which serves it under a proxy connection and returns the
//! reply. A status request goes to all shards, and their answers are merged.
//!
//! The caller moves [`Envelope`]s between the routers, in order and without loss.

pub mod guard;
mod status;

use std::collections::{BTreeMap, VecDeque};

use crate::frame::client::{FetchReply, Status};
use crate::frame::code::RefusedReason;
use crate::frame::message::Message;
use crate::frame::status_request::Wish;
use crate::frame::{Frame, Gate, Lane, OwnedFrame};
use crate::id::{ConnectionId, GroupId, Nanos, ShardId};
use crate::limits::{SHARD_COUNT_MAX, SHARD_QUEUE_SIZE_MAX};
use crate::placement::Placement;
use crate::shard::{Effect, Effects, Input, Outgoing, Shard};
use status::Surveys;

/// A proxy connection's id is the real one, with the owning shard plus one above these bits.
const PROXY_SHIFT: u32 = 56;

const _: () = assert!(SHARD_COUNT_MAX <= u64::BITS as usize);

/// A message from one shard to another.
#[derive(Debug)]
pub struct Envelope {
    from: ShardId,
    content: Content,
}

#[derive(Debug)]
enum Content {
    /// A request that arrived on a connection of the sender, and its client's wire version.
    Request(ConnectionId, OwnedFrame, u8),
    /// That connection has ended.
    Closed(ConnectionId),
    /// A reply for a connection of the receiver, and what replaces it if too much is queued.
    Reply(ConnectionId, Outgoing, Option<FetchReply>),
    /// The receiver must close its connection.
    Close(ConnectionId),
    /// Asks for the receiver's status.
    Survey(u64, Wish),
    /// Answers a survey.
    Status(Box<Status>),
}

impl Envelope {
    /// Roughly the memory that it holds, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        size_of::<Self>()
            + match &self.content {
                Content::Request(_, frame, _) => frame.size(),
                Content::Reply(_, frame, _) => frame.size(),
                Content::Status(status) => {
                    size_of_val(&status.groups[..]) + size_of_val(&status.progress[..])
                }
                Content::Closed(_) | Content::Close(_) | Content::Survey(..) => 0,
            }
    }
}

/// Envelopes that wait for room in another shard's queue.
#[derive(Debug, Default)]
struct Backlog {
    envelopes: VecDeque<Envelope>,
    size: usize,
}

/// The router of one shard.
#[derive(Debug)]
pub struct Router {
    me: ShardId,
    placement: Placement,
    /// By destination shard.
    backlogs: Vec<Backlog>,
    /// For each connection, a bit for every shard that has a proxy for it.
    proxied: BTreeMap<ConnectionId, u64>,
    surveys: Surveys,
}

impl Router {
    /// The router of shard `me`.
    #[must_use]
    pub fn new(me: ShardId, placement: Placement) -> Self {
        Self {
            me,
            backlogs: placement.shards().map(|_| Backlog::default()).collect(),
            proxied: BTreeMap::new(),
            surveys: Surveys::new(placement.shard_count()),
            placement,
        }
    }

    /// Follows a new topology. All its shards must be running.
    pub fn set_placement(&mut self, placement: Placement) {
        self.grow(placement.shard_count());
        self.surveys.grow(placement.shard_count());
        self.placement = placement;
    }

    fn grow(&mut self, shard_count: u16) {
        let count = self.backlogs.len().max(shard_count.into());
        self.backlogs.resize_with(count, Backlog::default);
    }

    /// The shard that must take over a connection, given its first frame; `None` for this one.
    #[must_use]
    pub fn owner(&self, first: &Frame<'_>) -> Option<ShardId> {
        let Ok(Message::Hello(hello)) = first.message() else {
            return None;
        };
        let shard = ShardId(hello.shard.to_native());
        let is_valid = shard.0 < self.placement.shard_count();
        (is_valid && shard != self.me).then_some(shard)
    }

    /// Steps the shard, unless the input is a request that other shards must serve.
    #[inline]
    pub fn step(&mut self, now: Nanos, input: Input<'_>, shard: &mut Shard, effects: &mut Effects) {
        match input {
            _ if self.backlogs.len() == 1 => {}
            Input::Frame { connection, frame }
                if self.route(now, connection, frame, shard, effects) =>
            {
                return;
            }
            Input::ConnectionClosed(connection) => {
                let proxies = self.proxied.remove(&connection).unwrap_or(0);
                for to in self.placement.shards().filter(|to| proxies >> to.0 & 1 == 1) {
                    self.send(to, Content::Closed(connection));
                }
            }
            _ => {}
        }
        shard.step(now, input, effects);
    }

    /// Returns false if this shard must handle the frame, which includes refusing it.
    fn route(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        frame: &Frame<'_>,
        shard: &mut Shard,
        effects: &mut Effects,
    ) -> bool {
        if shard.gate(connection) != Some(Gate::Lane(Lane::Client)) {
            return false;
        }
        let Ok(message) = frame.message() else {
            return false;
        };
        if let Some((request, wish)) = Wish::of(&message) {
            let Some(survey) = self.surveys.begin(connection, request, wish) else {
                let (reason, detail) =
                    (RefusedReason::Overloaded, "too many status requests at once");
                shard.step(now, Input::ConnectionRefused { connection, reason, detail }, effects);
                return true;
            };
            for to in self.placement.shards() {
                self.send(to, Content::Survey(survey, wish));
            }
            return true;
        }
        let group = match message {
            Message::Append(body) => body.group,
            Message::Fetch(body) => body.group,
            Message::TrimRequest(body) => body.group,
            Message::Transfer(body) => body.group,
            Message::BlockRequest(body) => body.group,
            _ => return false,
        };
        let owner = self.placement.shard_of(GroupId(group.to_native()));
        if owner != self.me {
            *self.proxied.entry(connection).or_default() |= 1 << owner.0;
            let version = shard.client_version(connection);
            self.send(owner, Content::Request(connection, OwnedFrame::copy(frame), version));
        }
        owner != self.me
    }

    /// Handles an envelope. The shard must be open.
    pub fn receive(
        &mut self,
        now: Nanos,
        envelope: Envelope,
        shard: &mut Shard,
        effects: &mut Effects,
    ) {
        assert!(shard.is_open(), "a shard that is still opening would drop requests");
        let Envelope { from, content } = envelope;
        // The sender may have a newer topology.
        self.grow(from.0 + 1);
        let proxy =
            |real: ConnectionId| ConnectionId((u64::from(from.0) + 1) << PROXY_SHIFT | real.0);
        match content {
            Content::Request(connection, frame, version) => {
                let (connection, frame) = (proxy(connection), &frame.frame());
                shard.open_proxy(connection, version);
                shard.step(now, Input::Frame { connection, frame }, effects);
            }
            Content::Closed(connection) => {
                shard.step(now, Input::ConnectionClosed(proxy(connection)), effects)
            }
            Content::Reply(connection, frame, or_busy) => {
                effects.list.push(Effect::Reply { connection, frame, or_busy })
            }
            Content::Close(connection) => effects.list.push(Effect::Close(connection)),
            Content::Survey(survey, wish) => {
                let status = shard.survey(now, survey, wish, effects);
                self.send(from, Content::Status(Box::new(status)));
            }
            Content::Status(status) => {
                if let Some((connection, merged)) = self.surveys.add(from, *status) {
                    shard.reply(connection, &merged, effects);
                }
            }
        }
    }

    /// Takes the effects for proxy connections out of `effects`. Call it before performing them.
    pub fn collect(&mut self, shard: &mut Shard, effects: &mut Effects) {
        if self.backlogs.len() == 1 {
            return;
        }
        let is_for_proxy = |effect: &mut Effect| matches!(effect, Effect::Reply { connection, .. } | Effect::Close(connection) if connection.0 >> PROXY_SHIFT > 0);
        let split = |proxy: ConnectionId| {
            let owner = ShardId((proxy.0 >> PROXY_SHIFT) as u16 - 1);
            (owner, ConnectionId(proxy.0 & ((1 << PROXY_SHIFT) - 1)))
        };
        for effect in effects.list.extract_if(.., is_for_proxy) {
            match effect {
                Effect::Reply { connection, frame, or_busy } => {
                    let (to, connection) = split(connection);
                    let is_full = self.backlogs[usize::from(to.0)].size > SHARD_QUEUE_SIZE_MAX;
                    let frame =
                        or_busy.filter(|_| is_full).map_or(frame, |busy| shard.frame_of(&busy));
                    self.send(to, Content::Reply(connection, frame, or_busy));
                }
                Effect::Close(connection) => {
                    let (to, connection) = split(connection);
                    self.send(to, Content::Close(connection));
                }
                _ => unreachable!("only replies and closes are extracted"),
            }
        }
    }

    /// Offers the waiting envelopes to `deliver`, which returns an envelope if its destination is
    /// full. A shard may be its own destination.
    pub fn flush(&mut self, mut deliver: impl FnMut(ShardId, Envelope) -> Option<Envelope>) {
        for (to, backlog) in (0..).map(ShardId).zip(&mut self.backlogs) {
            while let Some(envelope) = backlog.envelopes.pop_front() {
                let size = envelope.size();
                if let Some(refused) = deliver(to, envelope) {
                    backlog.envelopes.push_front(refused);
                    break;
                }
                backlog.size -= size;
            }
        }
    }

    /// Whether envelopes wait for [`flush`](Self::flush).
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.backlogs.iter().any(|backlog| backlog.size > 0)
    }

    /// Whether the caller must stop reading a connection, because a shard that serves it is full.
    #[must_use]
    pub fn is_blocked(&self, connection: ConnectionId) -> bool {
        self.proxied.get(&connection).is_some_and(|proxies| {
            let mut backlogs = self.backlogs.iter().enumerate();
            backlogs
                .any(|(to, backlog)| proxies >> to & 1 == 1 && backlog.size > SHARD_QUEUE_SIZE_MAX)
        })
    }

    fn send(&mut self, to: ShardId, content: Content) {
        let envelope = Envelope { from: self.me, content };
        let backlog = &mut self.backlogs[usize::from(to.0)];
        backlog.size += envelope.size();
        backlog.envelopes.push_back(envelope);
    }
}
