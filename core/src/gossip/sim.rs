//! Runs many members in one thread, for tests and benchmarks. Members are numbered from 0.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use super::random::Random;
use super::table::Table;
use super::{Config, Effect, Gossip, Input, Key, PACKET_SIZE_MAX, Profile, State};
use crate::id::{ClusterId, Incarnation, Nanos, NodeId};

/// The first members are everybody's seeds.
const SEED_COUNT: usize = 3;

/// Packets that wait for a stalled member, as in a socket buffer. Further ones are lost.
const BACKLOG_LENGTH_MAX: usize = 256;

/// A packet at a member's socket.
#[derive(Clone, Debug)]
pub struct Datagram {
    /// The member that sends or receives it.
    pub member: usize,
    /// The other end.
    pub remote: SocketAddr,
    /// The packet.
    pub bytes: Vec<u8>,
}

/// A clock, and a socket for each member.
pub trait Network {
    /// The current time.
    fn now(&self) -> Nanos;
    /// The address of a member's socket.
    fn address(&self, member: usize) -> SocketAddr;
    /// Sends, best effort.
    fn send(&mut self, datagram: Datagram);
    /// The next packet for any member; `None` once `deadline` has passed.
    fn receive(&mut self, deadline: Nanos) -> Option<Datagram>;
}

/// A network in virtual time.
#[derive(Debug)]
pub struct VirtualNetwork {
    pub(super) loss_percent: usize,
    pub(super) duplicate_percent: usize,
    pub(super) latency: Nanos,
    /// The greatest extra delay, which reorders packets.
    pub(super) jitter: Nanos,
    /// Directed links that drop everything.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    now: Nanos,
    random: Random,
    in_flight: BTreeMap<(Nanos, u64), Datagram>,
}

impl VirtualNetwork {
    /// A network without loss, with a one-way delay of 0.25 to 0.75 ms.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            loss_percent: 0,
            duplicate_percent: 0,
            latency: Nanos::from_micros(250),
            jitter: Nanos::from_micros(500),
            cuts: BTreeSet::new(),
            now: Nanos(0),
            random: Random::new(!seed),
            in_flight: BTreeMap::new(),
        }
    }
}

impl Network for VirtualNetwork {
    fn now(&self) -> Nanos {
        self.now
    }

    fn address(&self, member: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, member as u16).into()
    }

    fn send(&mut self, datagram: Datagram) {
        let (from, to) = (datagram.member, usize::from(datagram.remote.port()));
        if self.cuts.contains(&(from, to)) || self.random.below(100) < self.loss_percent {
            return;
        }
        let arriving = Datagram { member: to, remote: self.address(from), ..datagram };
        let count = 1 + usize::from(self.random.below(100) < self.duplicate_percent);
        for copy in std::iter::repeat_n(arriving, count) {
            let at = self.now.after(self.latency).after(self.random.up_to(self.jitter));
            self.in_flight.insert((at, self.random.next()), copy);
        }
    }

    fn receive(&mut self, deadline: Nanos) -> Option<Datagram> {
        let next = self.in_flight.first_entry().filter(|next| next.key().0 <= deadline);
        self.now = self.now.max(next.as_ref().map_or(deadline, |next| next.key().0));
        next.map(|next| next.remove())
    }
}

/// How a member stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// Its timers fire, but its packets wait in both directions.
    Packets,
    /// Nothing runs, as under SIGSTOP.
    Process,
}

#[derive(Debug, Default)]
struct Host {
    gossip: Option<Gossip>,
    wake_at: Nanos,
    stall: Option<(Stall, Nanos)>,
    unread: Vec<Datagram>,
    unsent: Vec<Datagram>,
}

/// What all members together have done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Packets sent.
    pub packets: u64,
    /// Their UDP payload.
    pub bytes: u64,
    /// How often any member marked another suspect.
    pub suspicions: u64,
    /// How often each member was marked dead, summed over all observers.
    pub deaths: BTreeMap<usize, u64>,
}

/// Members on a network.
#[derive(Debug)]
pub struct Cluster<N> {
    /// Callers may reset it.
    pub totals: Totals,
    /// Applies to members started later.
    pub has_lifeguard: bool,
    pub(super) key: Option<Key>,
    pub(super) network: N,
    hosts: Vec<Host>,
    timers: BTreeSet<(Nanos, usize)>,
    random: Random,
}

pub(super) fn id_of(member: usize) -> NodeId {
    NodeId(member as u64 + 1)
}

impl<N: Network> Cluster<N> {
    /// A cluster with a key, and no member running yet.
    pub fn new(network: N, size: usize, seed: u64) -> Self {
        let mut random = Random::new(seed);
        Self {
            totals: Totals::default(),
            has_lifeguard: true,
            key: Some(Key(std::array::from_fn(|_| random.next() as u8))),
            network,
            hosts: (0..size).map(|_| Host::default()).collect(),
            timers: BTreeSet::new(),
            random,
        }
    }

    /// The network's time.
    pub fn now(&self) -> Nanos {
        self.network.now()
    }

    /// The members that have started and not crashed.
    pub fn running(&self) -> impl Iterator<Item = &Gossip> {
        self.hosts.iter().filter_map(|host| host.gossip.as_ref())
    }

    /// How many running members see `member` in `state`.
    pub fn count_seeing(&self, member: usize, state: State) -> usize {
        let records = self.running().filter_map(|it| it.member(id_of(member)));
        records.filter(|it| it.claim.state == state).count()
    }

    pub(super) fn config(&mut self, member: usize) -> Config {
        Config {
            cluster: ClusterId(1),
            id: id_of(member),
            profile: Profile {
                name: format!("node-{member}"),
                address: self.network.address(member),
                rack: format!("rack-{}", member % 16),
                version: "0.1.0".into(),
                directory: Incarnation(1),
            },
            key: self.key.clone(),
            entropy: self.random.next().into(),
            // The hardest case for a restart: no clock orders the processes.
            incarnation: 0,
            has_lifeguard: self.has_lifeguard,
        }
    }

    /// Starts or restarts a member, which joins through the seeds.
    pub fn start(&mut self, member: usize) {
        let config = self.config(member);
        self.start_with(member, config);
    }

    pub(super) fn start_with(&mut self, member: usize, config: Config) {
        self.crash(member);
        self.hosts[member].gossip = Some(Gossip::new(self.now(), config));
        for seed in 0..SEED_COUNT.min(self.hosts.len()) {
            self.step(member, Input::Seed(id_of(seed), &[self.network.address(seed)]));
        }
    }

    /// Starts all members with complete tables, which share memory until they change.
    pub fn start_joined(&mut self) {
        (0..self.hosts.len()).for_each(|member| self.start(member));
        let (now, mut table) = (self.now(), Table::new());
        self.running().for_each(|it| table.insert(it.view.me.clone()));
        for gossip in self.hosts.iter_mut().filter_map(|host| host.gossip.as_mut()) {
            gossip.view.table = table.clone();
            gossip.syncer.skip_join(now, &gossip.view);
        }
    }

    /// Stops a member without notice.
    pub fn crash(&mut self, member: usize) {
        let host = std::mem::take(&mut self.hosts[member]);
        self.timers.remove(&(host.wake_at, member));
    }

    /// Stalls a member for `span`.
    pub fn stall(&mut self, member: usize, stall: Stall, span: Nanos) {
        self.hosts[member].stall = Some((stall, self.now().after(span)));
        self.schedule(member);
    }

    /// Lets `span` pass.
    pub fn run(&mut self, span: Nanos) {
        let end = self.now().after(span);
        while self.now() < end {
            let timer = self.timers.first().copied().filter(|(at, _)| *at <= end);
            if let Some(datagram) = self.network.receive(timer.map_or(end, |(at, _)| at)) {
                self.deliver(datagram);
            } else if let Some((_, member)) = timer {
                self.wake(member);
            }
        }
    }

    /// Runs until `is_done`, checking every 20 ms. Returns the time taken, or `None` after `limit`.
    pub fn run_until(&mut self, limit: Nanos, is_done: impl Fn(&Self) -> bool) -> Option<Nanos> {
        let started = self.now();
        while !is_done(self) {
            if self.now().since(started) >= limit {
                return None;
            }
            self.run(Nanos::from_millis(20));
        }
        Some(self.now().since(started))
    }

    fn deliver(&mut self, datagram: Datagram) {
        let host = &mut self.hosts[datagram.member];
        if host.stall.is_none() {
            self.step(datagram.member, Input::Packet(datagram.remote, &datagram.bytes));
        } else if host.unread.len() < BACKLOG_LENGTH_MAX {
            host.unread.push(datagram);
        }
    }

    fn wake(&mut self, member: usize) {
        let (now, host) = (self.now(), &mut self.hosts[member]);
        if host.stall.take_if(|(_, until)| *until <= now).is_some() {
            host.unsent.drain(..).for_each(|it| self.network.send(it));
            for datagram in std::mem::take(&mut host.unread) {
                self.deliver(datagram);
            }
        }
        self.step(member, Input::Tick);
    }

    pub(super) fn step(&mut self, member: usize, input: Input<'_>) {
        let (now, host, mut effects) = (self.now(), &mut self.hosts[member], Vec::new());
        if let Some(gossip) = &mut host.gossip {
            gossip.step(now, input, &mut effects);
        }
        for effect in effects {
            match effect {
                Effect::Send { to: remote, packet: bytes } => {
                    assert!(bytes.len() <= PACKET_SIZE_MAX);
                    if let Input::Packet(source, request) = input {
                        assert!(remote != source || bytes.len() <= request.len(), "amplification");
                    }
                    self.totals.packets += 1;
                    self.totals.bytes += bytes.len() as u64;
                    let datagram = Datagram { member, remote, bytes };
                    if host.stall.is_none() {
                        self.network.send(datagram);
                    } else if host.unsent.len() < BACKLOG_LENGTH_MAX {
                        host.unsent.push(datagram);
                    }
                }
                Effect::Changed(record) => match record.claim.state {
                    State::Suspect => self.totals.suspicions += 1,
                    State::Dead => {
                        *self.totals.deaths.entry(record.claim.id.0 as usize - 1).or_default() += 1
                    }
                    State::Alive | State::Left => {}
                },
            }
        }
        self.schedule(member);
    }

    fn schedule(&mut self, member: usize) {
        let host = &mut self.hosts[member];
        let deadline = host.gossip.as_ref().map_or(Nanos(u64::MAX), Gossip::deadline);
        self.timers.remove(&(host.wake_at, member));
        host.wake_at = match host.stall {
            None => deadline,
            Some((Stall::Packets, until)) => deadline.min(until),
            Some((Stall::Process, until)) => until,
        };
        self.timers.insert((host.wake_at, member));
    }
}
