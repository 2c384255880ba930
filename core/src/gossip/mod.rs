//! Membership and failure detection: SWIM (Das, Gupta and Motivala, 2002) with the Lifeguard
//! extensions (arXiv 1707.00788). The result is advice and never counts toward a quorum.
//!
//! Replay protection needs neither synchronised clocks nor stored state. Each process draws a random
//! session. A packet is accepted only if it names the receiver's session, comes from the sender's
//! newest known incarnation, and has a counter that has not arrived before. A ping that has the
//! wrong session changes nothing, but gets a `Hello` from which its sender can catch up.

mod contact;
mod member;
mod outbox;
mod packet;
mod probe;
mod random;
mod seal;
#[cfg(feature = "sim")]
pub mod sim;
mod suspicion;
mod sync;
mod table;
#[cfg(test)]
mod tests;
mod view;

use std::net::SocketAddr;
use std::sync::Arc;

use self::contact::Contact;
pub use self::member::{Claim, Profile, Record, State, is_label};
use self::outbox::{Outbox, Route};
use self::packet::{Message, Packet};
use self::probe::Prober;
use self::random::Random;
use self::seal::{BODY_SIZE_MAX, Sealer};
pub use self::seal::{Key, PACKET_SIZE_MAX};
use self::sync::Syncer;
pub use self::view::MEMBER_COUNT_MAX;
use self::view::{Origin, View};
use crate::id::{ClusterId, Nanos, NodeId};

/// The protocol period: a healthy node starts one probe in each.
pub const PERIOD: Nanos = Nanos::from_millis(200);

/// While updates are queued, they also go to `FANOUT` random members this often.
const SPREAD_INTERVAL: Nanos = Nanos::from_millis(100);
const FANOUT: usize = 3;

/// A leaving node does not wait for replies, so it tells more members.
const LEAVE_FANOUT: usize = 8;

/// The settings of one member.
#[derive(Clone, Debug)]
pub struct Config {
    /// Packets of other clusters are dropped.
    pub cluster: ClusterId,
    /// This node.
    pub id: NodeId,
    /// Its metadata. Every text must satisfy [`is_label`].
    pub profile: Profile,
    /// Without a key, packets are checksummed but can be read and forged.
    pub key: Option<Key>,
    /// Fresh from a secure generator at every start: nonces and the session derive from it.
    pub entropy: u128,
    /// Any value works. One above the previous process's, such as the time, saves a round trip.
    pub incarnation: u64,
    /// False only to measure what Lifeguard gains.
    pub has_lifeguard: bool,
}

/// An event for [`Gossip::step`].
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// [`Gossip::deadline`] has passed.
    Tick,
    /// A datagram arrived from this address.
    Packet(SocketAddr, &'a [u8]),
    /// Sets the configured addresses of a member. They are pinged whenever it is not alive.
    Seed(NodeId, &'a [SocketAddr]),
    /// Sets the cluster's nodes, in ascending order. All others are forgotten and ignored.
    Nodes(&'a [NodeId]),
    /// Announces a shutdown. Later inputs are ignored.
    Leave,
}

/// A result of [`Gossip::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a datagram, best effort.
    Send {
        /// The destination.
        to: SocketAddr,
        /// At most [`PACKET_SIZE_MAX`] bytes.
        packet: Vec<u8>,
    },
    /// A member appeared, restarted or changed state.
    Changed(Record),
}

/// Why a packet is dropped; see [`Counters`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rejection {
    Malformed,
    Foreign,
    WrongKey,
    Replayed,
}

/// Packet counts since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Sent.
    pub sent: u64,
    /// Received and accepted.
    pub received: u64,
    /// Dropped as damaged, or not gossip.
    pub malformed: u64,
    /// Dropped as meant for another cluster or node, or from a member that cannot be added.
    pub foreign: u64,
    /// Dropped because authentication failed, or only one side has a key.
    pub wrong_key: u64,
    /// Dropped as duplicates, or as older than a restart or a refutation.
    pub replayed: u64,
}

/// The protocol state of one member.
#[derive(Debug)]
pub struct Gossip {
    view: View,
    outbox: Outbox,
    prober: Prober,
    syncer: Syncer,
    random: Random,
    counters: Counters,
    spread_at: Nanos,
    stepped_at: Nanos,
}

/// Decodes a datagram and a bare body. Panics if an accepted body changes when it is encoded again.
pub fn decode_for_fuzzing(bytes: &[u8]) -> bool {
    let _ = Sealer::new(ClusterId(1), None, 0).open(bytes);
    let Some(encoded) = Packet::decode(bytes).map(|packet| packet.encode()) else {
        return false;
    };
    assert_eq!(Packet::decode(&encoded).map(|packet| packet.encode()), Some(encoded));
    true
}

impl Gossip {
    /// A member that knows only itself.
    #[must_use]
    pub fn new(now: Nanos, config: Config) -> Self {
        assert!(config.profile.labels().into_iter().all(is_label));
        let mut random = Random::new(config.entropy as u64);
        let claim = Claim {
            id: config.id,
            incarnation: config.incarnation,
            session: random.next().max(1),
            state: State::Alive,
        };
        let me = Record { claim, profile: Arc::new(config.profile) };
        Self {
            view: View::new(me, config.has_lifeguard),
            outbox: Outbox {
                sealer: Sealer::new(config.cluster, config.key, config.entropy),
                sends: Vec::new(),
            },
            prober: Prober::new(now, Random::new(random.next())),
            syncer: Syncer::new(now, Random::new(random.next())),
            random,
            counters: Counters::default(),
            spread_at: now,
            stepped_at: now,
        }
    }

    /// All known members, including this one.
    pub fn members(&self) -> impl Iterator<Item = &Record> {
        self.view.table.iter()
    }

    /// One member, if it is known.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Record> {
        self.view.table.get(id)
    }

    /// The number of alive and suspect members.
    #[must_use]
    pub fn active_count(&self) -> usize {
        self.view.table.active_count()
    }

    /// The phi-accrual suspicion level, if enough of the member's pings and acks have arrived.
    #[must_use]
    pub fn phi(&self, now: Nanos, id: NodeId) -> Option<f64> {
        self.member(id).filter(|it| it.claim.state != State::Left)?;
        self.view.contacts.get(&id)?.heartbeats.phi(now)
    }

    /// Lifeguard's local health score: 0 when healthy, up to 7.
    #[must_use]
    pub fn health_score(&self) -> u8 {
        self.view.health_score() as u8
    }

    /// Whether another running process has recently claimed this node's name.
    #[must_use]
    pub fn has_name_conflict(&self, now: Nanos) -> bool {
        self.view.has_name_conflict(now)
    }

    /// Packet counts since the start.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// When the next [`Input::Tick`] is due. Suspicions and syncs are checked on these ticks too.
    #[must_use]
    pub fn deadline(&self) -> Nanos {
        let deadline = self.prober.deadline().min(self.syncer.deadline());
        if self.view.me.claim.state == State::Left {
            Nanos(u64::MAX)
        } else if self.view.has_updates() && self.active_count() > 1 {
            deadline.min(self.spread_at)
        } else {
            deadline
        }
    }

    /// Handles one input and appends its effects.
    pub fn step(&mut self, now: Nanos, input: Input<'_>, effects: &mut Vec<Effect>) {
        if self.view.me.claim.state == State::Left {
            return;
        }
        // After a pause of this process, missing replies say nothing about the others.
        if self.view.has_lifeguard && now.since(self.deadline().max(self.stepped_at)) > PERIOD {
            self.view.on_pause(now.since(self.stepped_at));
            self.prober.abandon_probe();
        }
        self.stepped_at = now;
        match input {
            Input::Tick => self.tick(now),
            Input::Packet(source, packet) => match self.receive(now, source, packet) {
                Ok(()) => self.counters.received += 1,
                Err(Rejection::Malformed) => self.counters.malformed += 1,
                Err(Rejection::Foreign) => self.counters.foreign += 1,
                Err(Rejection::WrongKey) => self.counters.wrong_key += 1,
                Err(Rejection::Replayed) => self.counters.replayed += 1,
            },
            Input::Seed(id, addresses) => {
                if self.view.seeds.insert(id, addresses.to_vec()).as_deref() != Some(addresses) {
                    self.syncer.reconnect_now(now);
                }
            }
            Input::Nodes(ids) => self.view.restrict_to(ids),
            Input::Leave => {
                self.view.leave(now);
                self.spread(LEAVE_FANOUT);
            }
        }
        self.counters.sent += self.outbox.sends.len() as u64;
        effects.append(&mut self.outbox.sends);
        effects.extend(self.view.changes.drain(..).map(Effect::Changed));
    }

    fn tick(&mut self, now: Nanos) {
        self.view.expire(now);
        self.prober.tick(now, &mut self.view, &mut self.outbox);
        self.syncer.tick(now, &self.view, &mut self.outbox);
        if self.spread_at <= now && self.view.has_updates() {
            self.spread_at = now.after(SPREAD_INTERVAL);
            self.spread(FANOUT);
        }
    }

    fn spread(&mut self, fanout: usize) {
        for id in self.view.table.sample(fanout, &[self.view.me.claim.id], &mut self.random) {
            if let Some(route) = Route::to(&self.view, id) {
                self.outbox.send(&mut self.view, route, Message::Updates);
            }
        }
    }

    /// Validates a packet, merges what it says, and handles its message.
    fn receive(&mut self, now: Nanos, source: SocketAddr, bytes: &[u8]) -> Result<(), Rejection> {
        let (counter, body) = self.outbox.sealer.open(bytes)?;
        let Packet { to, mut from, message, updates } =
            Packet::decode(&body).ok_or(Rejection::Malformed)?;
        let (me, sender) = (self.view.me.claim, from.claim);
        if to.id != me.id || sender.id == me.id || !self.view.admits(sender.id) {
            return Err(Rejection::Foreign);
        }
        let mut reply = Route { to: sender, address: source, size: 0..=body.len() };
        let newer = self.view.claim(sender.id).filter(|known| known.with(State::Alive) > sender);
        if to.session != me.session || newer.is_some() {
            if to.session == me.session {
                // Otherwise two outdated processes could not correct each other. It is idempotent.
                self.view.refute(now, to);
            }
            self.correct(&message, reply, newer.filter(|it| it.session != sender.session));
            let is_first_contact = to.session == 0;
            return is_first_contact.then_some(()).ok_or(Rejection::Replayed);
        }
        if from.profile.address.ip().is_unspecified() {
            Arc::make_mut(&mut from.profile).address.set_ip(source.ip().to_canonical());
        }
        // Safe before the replay check, because merging a record again changes nothing.
        self.view.merge(now, from, &[], Origin::Gossip);
        reply.to = self.view.claim(sender.id).ok_or(Rejection::Foreign)?;
        let contact = self.view.contacts.entry(sender.id).or_insert_with(|| Contact::new(source));
        if !contact.admit(counter) {
            return Err(Rejection::Replayed);
        }
        contact.source = source;
        if let Message::Ping(_) | Message::Ack(_) = message {
            contact.heartbeats.record(now);
        }
        if let Message::Ack(sent) | Message::Hello(sent) = message {
            contact.round_trip = now.since(sent);
        }
        self.view.refute(now, to);
        let origin =
            if matches!(message, Message::Page(_)) { Origin::Sync } else { Origin::Gossip };
        for update in updates {
            self.view.merge(now, update.record, &update.accusers, origin);
        }
        self.dispatch(now, message, reply);
        Ok(())
    }

    /// Tells the sender of an outdated packet this node's session, and the incarnation of any `rival`
    /// process that it has to exceed.
    fn correct(&mut self, message: &Message, mut reply: Route, rival: Option<Claim>) {
        if let Some(rival) = rival {
            (reply.to.incarnation, reply.to.state) = (rival.incarnation, State::Left);
        }
        let (answer, size) = match *message {
            // Padded, because it may need a correction in turn.
            Message::Ping(clock) => (Message::Hello(clock), *reply.size.end()),
            Message::Hello(_) if rival.is_some() => (Message::Updates, 0),
            _ => return,
        };
        self.outbox.send_exactly(&self.view, reply.padded(size), answer, Vec::new());
    }

    fn dispatch(&mut self, now: Nanos, message: Message, reply: Route) {
        let (from, view, outbox) = (reply.to.id, &mut self.view, &mut self.outbox);
        match message {
            Message::Ping(clock) => outbox.send(view, reply, Message::Ack(clock)),
            Message::Ack(sent) | Message::Hello(sent) => {
                self.prober.on_ack(from, sent, view, outbox)
            }
            Message::IndirectPing(target) => {
                self.prober.on_indirect_ping(now, target, reply, view, outbox)
            }
            Message::IndirectAck(target) => self.prober.on_indirect_ack(from, target, view),
            Message::Nack(target) => self.prober.on_nack(from, target),
            Message::Sync(cursor, digests) => {
                sync::send_page(cursor, &digests, reply, view, outbox)
            }
            // Only a full-size page is answered, so that the next request is no larger.
            Message::Page(next) if next == NodeId(0) || reply.size.contains(&BODY_SIZE_MAX) => {
                self.syncer.on_page(now, from, next, view, outbox);
            }
            Message::Page(_) | Message::Updates => {}
        }
    }
}
