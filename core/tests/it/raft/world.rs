//! A simulated network of hosts with fault injection, deterministic for a given seed.

use std::collections::BTreeMap;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use ringwood_core::id::{GroupId, Index, Nanos, NodeId};
use ringwood_core::raft::{Message, Output, Role, Timeouts};

use super::host::{Did, Host, Wire, node};
use super::oracle::Oracle;

pub(crate) const MILLI: u64 = 1_000_000;

pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }

    pub(crate) fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// The cluster size, timing and fault rates of one seed.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) host_count: u64,
    pub(crate) drop_percent: u64,
    pub(crate) double_percent: u64,
    pub(crate) delay_max: u64,
    pub(crate) store_max: u64,
    pub(crate) late_percent: u64,
    pub(crate) transfer_percent: u64,
    pub(crate) stall_percent: u64,
    pub(crate) crash_percent: u64,
    pub(crate) part_percent: u64,
    pub(crate) mischief_percent: u64,
    pub(crate) turn_percent: u64,
    pub(crate) timeout: u64,
    pub(crate) spread: u64,
    pub(crate) duration: u64,
    /// Headers kept in the tail although segments hold their blocks.
    pub(crate) tail_keep_count: u64,
}

impl Options {
    pub(crate) fn draw(random: &mut Random) -> Self {
        let host_count = [1, 2, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7][random.below(12) as usize];
        let often = |random: &mut Random, max: u64| match random.below(2) {
            0 => 0,
            _ => random.below(max + 1),
        };
        let timeout = [30, 50, 150][random.below(3) as usize] * MILLI;
        let late_max = [5, 40][random.below(2) as usize];
        Self {
            host_count,
            drop_percent: often(random, 30),
            double_percent: often(random, 30),
            delay_max: MILLI / 10 + random.below(timeout / 4),
            store_max: MILLI / 10 + random.below(timeout / 4),
            late_percent: often(random, late_max),
            stall_percent: often(random, 5),
            crash_percent: often(random, 10),
            part_percent: often(random, 20),
            mischief_percent: often(random, 20),
            turn_percent: 20 + random.below(81),
            timeout,
            spread: [timeout / 2, timeout][random.below(2) as usize],
            duration: 10 * timeout + random.below(20 * timeout),
            transfer_percent: [2, 2, 20][random.below(3) as usize],
            tail_keep_count: [0, 2, 10, 1024][random.below(4) as usize],
        }
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        Timeouts {
            election: Nanos(self.timeout),
            patience: Nanos(self.timeout),
            spread: Nanos(self.spread),
            heartbeat: Nanos(self.timeout / 5),
            rtt: Nanos(MILLI / 10),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Event {
    Deliver {
        from: NodeId,
        to: usize,
        wire: Wire,
        /// How many disks the sender had lost.
        generation: usize,
    },
    Store {
        host: usize,
        epoch: u64,
    },
    Beat {
        host: usize,
        epoch: u64,
    },
    EndTurn {
        host: usize,
        epoch: u64,
    },
    Refused {
        host: usize,
        peer: NodeId,
        epoch: u64,
    },
    Chaos,
}

/// Coverage counters, which show that the seeds reached the interesting cases.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) elections: usize,
    pub(crate) truncations: usize,
    pub(crate) catch_ups: usize,
    pub(crate) restores: usize,
    pub(crate) commits: usize,
    pub(crate) reads: usize,
    pub(crate) crashes: usize,
    pub(crate) transfers: usize,
    pub(crate) refusals: usize,
    pub(crate) terms_max: u64,
}

/// The last delivery from one host to another.
#[derive(Clone, Default)]
pub(crate) struct Link {
    pub(crate) heard_at: u64,
    generation: usize,
}

pub(crate) struct World {
    pub(crate) random: Random,
    pub(crate) options: Options,
    pub(crate) now: u64,
    pub(crate) hosts: Vec<Host>,
    pub(crate) epochs: Vec<u64>,
    pub(crate) store_pending: Vec<bool>,
    pub(crate) turn_open: Vec<bool>,
    /// `cut[from][to]` is true if messages in that direction are dropped.
    pub(crate) cut: Vec<Vec<bool>>,
    /// Indexed by sender, then receiver.
    pub(crate) links: Vec<Vec<Link>>,
    pub(crate) queue: BTreeMap<(u64, u64), Event>,
    pub(crate) sequence: u64,
    pub(crate) healed: bool,
    pub(crate) oracle: Oracle,
    pub(crate) counts: Counts,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
        let options = Options::draw(&mut random);
        Self::with(options, random, seed)
    }

    pub(crate) fn with(options: Options, mut random: Random, seed: u64) -> Self {
        let count = options.host_count;
        let group = GroupId(random.below(5) as u32);
        let mut hosts: Vec<_> =
            (1..=count).map(|id| Host::new(Nanos(0), group, id, count, seed)).collect();
        for host in &mut hosts {
            host.config.bounds.tail_keep_count = options.tail_keep_count;
            host.raft = None;
            host.restart(Nanos(0));
            host.timeouts = options.timeouts();
            host.call(|raft, _| raft.set_timeouts(options.timeouts()));
        }
        let count = count as usize;
        let mut world = Self {
            random,
            options,
            now: 0,
            hosts,
            epochs: vec![0; count],
            store_pending: vec![false; count],
            turn_open: vec![false; count],
            cut: vec![vec![false; count]; count],
            links: vec![vec![Link::default(); count]; count],
            queue: BTreeMap::new(),
            sequence: 0,
            healed: false,
            oracle: Oracle::default(),
            counts: Counts::default(),
        };
        world.schedule(0, Event::Chaos);
        for host in 0..count {
            world.schedule(0, Event::Beat { host, epoch: 0 });
        }
        world
    }

    pub(crate) fn schedule(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), event);
    }

    pub(crate) fn is_up(&self, host: usize) -> bool {
        self.hosts[host].raft.is_some()
    }

    pub(crate) fn leaders(&self) -> Vec<usize> {
        let leads = |host: &Host| host.raft.as_ref().is_some_and(|raft| raft.is_leader());
        (0..self.hosts.len()).filter(|i| leads(&self.hosts[*i])).collect()
    }

    pub(crate) fn run_until(&mut self, end: u64) {
        loop {
            let due = |i: usize| self.hosts[i].raft.as_ref().map(|raft| (raft.deadline().0, i));
            let deadline = (0..self.hosts.len()).filter_map(due).min();
            let event_at = self.queue.first_key_value().map(|((at, _), _)| *at);
            let deadline_at = deadline.map_or(u64::MAX, |(at, _)| at);
            if deadline_at.min(event_at.unwrap_or(u64::MAX)) > end {
                self.now = end;
                return;
            }
            if event_at.is_some_and(|at| at <= deadline_at) {
                let ((at, _), event) = self.queue.pop_first().unwrap();
                self.now = self.now.max(at);
                self.handle(event);
            } else {
                self.now = self.now.max(deadline_at);
                self.end_turn(deadline.unwrap().1);
            }
        }
    }

    pub(crate) fn handle(&mut self, event: Event) {
        let now = Nanos(self.now);
        match event {
            Event::Deliver { from, to, wire, generation } => {
                // A restarted node's connection replaces the old one, so what it sent before
                // losing data cannot arrive after what it sent since.
                let link = &mut self.links[from.0 as usize - 1][to];
                if generation < link.generation {
                    return;
                }
                (link.heard_at, link.generation) = (self.now, generation);
                if self.is_up(to) {
                    let short = self.random.percent(self.options.mischief_percent / 4);
                    let copy_max = if short && !self.healed { 1 } else { usize::MAX };
                    self.hosts[to].receive(now, from, wire, copy_max);
                    self.after_input(to);
                } else if self.random.percent(50) {
                    // The connection closes, and the sender's attempt to reconnect is refused.
                    let host = from.0 as usize - 1;
                    let delay = self.random.below(5 * MILLI);
                    let (peer, epoch) = (node(to as u64 + 1), self.epochs[host]);
                    self.schedule(delay, Event::Refused { host, peer, epoch });
                }
            }
            Event::Store { host, epoch } if epoch == self.epochs[host] => {
                self.store_pending[host] = false;
                let count = self.hosts[host].sealed_count();
                if count > 0 {
                    let stored = 1 + self.random.below(count as u64) as usize;
                    self.hosts[host].store(now, stored);
                    self.after_input(host);
                }
            }
            Event::Beat { host, epoch } if epoch == self.epochs[host] => {
                self.hosts[host].beat();
                self.settle(host);
                self.schedule(self.options.timeout / 5, Event::Beat { host, epoch });
            }
            Event::EndTurn { host, epoch } if epoch == self.epochs[host] => self.end_turn(host),
            Event::Refused { host, peer, epoch }
                if epoch == self.epochs[host]
                    && self.is_up(host)
                    && !self.is_up(peer.0 as usize - 1) =>
            {
                self.counts.refusals += 1;
                self.hosts[host].call(|raft, out| raft.on_peer_refused(now, peer, out));
                self.after_input(host);
            }
            Event::Chaos if !self.healed => {
                self.chaos();
                let pause = self.random.below(self.options.timeout / 10);
                self.schedule(pause, Event::Chaos);
            }
            _ => {}
        }
    }

    /// Ends the host's turn now or slightly later, so that some turns batch several inputs.
    pub(crate) fn after_input(&mut self, host: usize) {
        if self.random.percent(self.options.turn_percent) {
            self.end_turn(host);
        } else if !self.turn_open[host] {
            self.turn_open[host] = true;
            let epoch = self.epochs[host];
            self.schedule(MILLI / 10, Event::EndTurn { host, epoch });
        }
        self.settle(host);
    }

    pub(crate) fn end_turn(&mut self, host: usize) {
        if !self.is_up(host) {
            return;
        }
        self.turn_open[host] = false;
        let now = Nanos(self.now);
        self.hosts[host].call(|raft, out| raft.tick(now, out));
        self.hosts[host].end_turn(now);
        assert!(self.hosts[host].raft().deadline() > now, "a tick handles all due timers");
        self.settle(host);
    }

    /// Checks a host's actions with the oracle, then routes its messages and schedules its disk writes.
    pub(crate) fn settle(&mut self, host: usize) {
        let did = std::mem::take(&mut self.hosts[host].did);
        self.oracle.observe(&self.hosts, host, &did);
        for deed in did {
            match deed {
                Did::Send { to, wire } => self.route(host, to.0 as usize - 1, wire),
                Did::Output(output) => self.count(&output),
                Did::Pushed { .. } => {}
            }
        }
        if self.hosts[host].sealed_count() > 0 && !self.store_pending[host] {
            self.store_pending[host] = true;
            let mut delay = self.random.below(self.options.store_max);
            if !self.healed && self.random.percent(self.options.stall_percent) {
                delay += 2 * self.options.timeout;
            }
            let epoch = self.epochs[host];
            self.schedule(delay, Event::Store { host, epoch });
        }
    }

    pub(crate) fn count(&mut self, output: &Output) {
        match output {
            Output::BecameLeader { term } => {
                self.counts.elections += 1;
                self.counts.terms_max = self.counts.terms_max.max(term.0);
            }
            Output::Truncated { .. } => self.counts.truncations += 1,
            Output::CatchUp { .. } => self.counts.catch_ups += 1,
            Output::Committed { .. } => self.counts.commits += 1,
            _ => {}
        }
    }

    pub(crate) fn route(&mut self, from: usize, to: usize, wire: Wire) {
        let lossy = !self.healed;
        if self.cut[from][to] || lossy && self.random.percent(self.options.drop_percent) {
            return;
        }
        let double = lossy && self.random.percent(self.options.double_percent);
        for _ in 0..=usize::from(double) {
            let mut delay = MILLI / 20 + self.random.below(self.options.delay_max);
            if lossy && self.random.percent(self.options.late_percent) {
                delay += self.random.below(8 * self.options.timeout); // May arrive in a later term.
            }
            let generation = self.hosts[from].lost_disks.len();
            let (from, wire) = (node(from as u64 + 1), wire.clone());
            self.schedule(delay, Event::Deliver { from, to, wire, generation });
        }
    }

    pub(crate) fn chaos(&mut self) {
        let host = self.random.below(self.options.host_count) as usize;
        if self.random.percent(self.options.crash_percent) {
            if self.is_up(host) { self.crash(host) } else { self.restart(host) }
        }
        if self.random.percent(self.options.part_percent) {
            self.part();
        }
        if self.random.percent(self.options.mischief_percent) && self.is_up(host) {
            self.mischief(host);
        }
        for leader in self.leaders() {
            if self.random.percent(50) {
                self.load(leader);
            }
        }
    }

    /// Gives the leader random proposals, reads and leadership transfers.
    pub(crate) fn load(&mut self, leader: usize) {
        let now = Nanos(self.now);
        for _ in 0..self.random.below(4) {
            if self.hosts[leader].raft().can_propose().is_ok() {
                let salt = self.random.next() as u32 | 1;
                self.hosts[leader].propose(salt);
            }
        }
        if self.random.percent(30) {
            self.read(leader);
        }
        if self.random.percent(self.options.transfer_percent) {
            let to = node(1 + self.random.below(self.options.host_count));
            let result = self.hosts[leader].call(|raft, out| raft.transfer(now, to, out));
            self.counts.transfers += usize::from(result.is_ok());
        }
        self.after_input(leader);
    }

    pub(crate) fn read(&mut self, host: usize) {
        let now = Nanos(self.now);
        self.sequence += 1;
        let id = self.sequence;
        self.oracle.begin_read(id);
        self.hosts[host].call(|raft, out| raft.read(now, id, out));
    }

    pub(crate) fn crash(&mut self, host: usize) {
        let runs = self.hosts[host].sealed_count() as u64;
        let reached = self.random.below(runs + 1) as usize;
        self.hosts[host].crash(reached);
        self.counts.crashes += 1;
        self.epochs[host] += 1;
        self.store_pending[host] = false;
        self.turn_open[host] = false;
    }

    pub(crate) fn restart(&mut self, host: usize) {
        self.hosts[host].restart(Nanos(self.now));
        let epoch = self.epochs[host];
        self.schedule(0, Event::Beat { host, epoch });
    }

    pub(crate) fn part(&mut self) {
        let count = self.hosts.len();
        let shape = self.random.below(6);
        let mut side: Vec<_> = (0..count).map(|_| self.random.percent(50)).collect();
        if let (true, Some(leader)) = (shape > 3, self.leaders().pop()) {
            // Leave the leader in a minority, so that its next blocks are later truncated.
            side.fill(false);
            side[leader] = true;
            side[(leader + 1) % count] |= count > 4;
        }
        let lone = self.random.below(count as u64) as usize;
        for from in 0..count {
            for to in 0..count {
                self.cut[from][to] = match shape {
                    0 => false,
                    1 => from == lone || to == lone,
                    2 => self.random.percent(20), // Each direction fails independently.
                    _ => side[from] != side[to],
                };
            }
        }
    }

    /// Injects one rare but legal event, such as a cache miss, a reconnection or a compaction.
    pub(crate) fn mischief(&mut self, host: usize) {
        let now = Nanos(self.now);
        let peer = node(1 + self.random.below(self.options.host_count));
        let leader =
            self.hosts[host].raft().leader().filter(|leader| *leader != node(host as u64 + 1));
        match self.random.below(10) {
            0 => self.hosts[host].miss_next = true,
            1 => self.hosts[host].fail_next = true,
            2 => self.hosts[host].seal(),
            3 => self.hosts[host].call(|raft, _| raft.on_peer_connected(peer)),
            // A live peer can refuse a connection, for example if its listen backlog is full.
            4 => self.hosts[host].call(|raft, out| raft.on_peer_refused(now, peer, out)),
            5 => {
                let committed = self.hosts[host].committed.len() as u64;
                let through = Index(self.random.below(committed + 1));
                self.hosts[host].release(through);
                if self.random.percent(50) {
                    self.hosts[host].release(Index(committed));
                    self.hosts[host].trim(Index(committed));
                }
            }
            6 => self.read(host),
            // A false refusal from the leader, as if its address had changed.
            7 => {
                let leader = leader.unwrap_or(peer);
                self.hosts[host].call(|raft, out| raft.on_peer_refused(now, leader, out));
            }
            // A delayed TimeoutNow, or one from a transfer that the leader has since aborted.
            _ => {
                let message = Message::TimeoutNow { term: self.hosts[host].raft().term() };
                if let Some(leader) = leader {
                    let wire = Wire::Message(message);
                    self.hosts[host].receive(now, leader, wire, usize::MAX);
                }
            }
        }
        self.after_input(host);
    }

    pub(crate) fn cut_off(&mut self, host: usize) {
        for other in 0..self.hosts.len() {
            (self.cut[host][other], self.cut[other][host]) = (true, true);
        }
    }

    pub(crate) fn heal(&mut self) {
        self.healed = true;
        self.options.delay_max = MILLI;
        self.options.store_max = MILLI;
        for row in &mut self.cut {
            row.fill(false);
        }
        for host in 0..self.hosts.len() {
            if !self.is_up(host) {
                self.restart(host);
            }
        }
    }

    /// Crashes a minority, and checks that the rest elect a leader, whichever nodes had the newest
    /// log and the highest term.
    fn elect_without_some(&mut self, span: u64) {
        let dead_max = (self.hosts.len() as u64 - 1) / 2;
        let dead_count = self.random.below(dead_max + 1);
        for _ in 0..dead_count {
            let any = self.random.below(self.hosts.len() as u64) as usize;
            // Prefer to crash the leader, which is the hardest case.
            let host = self.leaders().pop().unwrap_or(any);
            if self.is_up(host) {
                self.crash(host);
            }
        }
        // After lost elections, a candidate waits up to 3 s for votes whose requests the network has dropped.
        let up = (0..self.hosts.len()).filter(|host| self.is_up(*host));
        let rafts = up.map(|host| self.hosts[host].raft());
        let candidates = rafts.filter(|raft| raft.role() == Role::Candidate);
        let retry_at = candidates.map(|raft| raft.deadline().0).max().unwrap_or(0);
        assert!(retry_at <= self.now + 3_000 * MILLI + span);
        self.run_until((self.now + 10 * span).max(retry_at + span));
        let leader_count = self.leaders().len();
        assert_eq!(leader_count, 1, "one leader without a minority");
        for host in 0..self.hosts.len() {
            if !self.is_up(host) {
                self.restart(host);
            }
        }
    }

    /// Ends all faults, and checks that the group elects one leader, serves a read and fully replicates.
    pub(crate) fn come_alive(&mut self) {
        let span = self.options.timeout + self.options.spread;
        self.heal();
        self.elect_without_some(span);
        self.run_until(self.now + 10 * span);
        let leaders = self.leaders();
        assert_eq!(leaders.len(), 1, "one leader after healing");
        let leader = leaders[0];
        let term = self.hosts[leader].raft().term();
        for salt in 0..3 {
            self.hosts[leader].propose(1000 + salt);
        }
        self.read(leader);
        let ready_count = self.oracle.read_ready_count;
        self.after_input(leader);
        self.run_until(self.now + 2 * span);
        assert_eq!(self.oracle.read_ready_count, ready_count + 1, "a read is served");
        let last = self.hosts[leader].raft().last();
        for host in &self.hosts {
            let raft = host.raft();
            assert_eq!(raft.leader(), Some(node(leader as u64 + 1)), "all follow the leader");
            assert_eq!(raft.term(), term, "a healthy group keeps its term");
            assert_eq!(raft.commit(), last, "everything proposed is committed");
            assert_eq!(raft.durable(), last, "everything proposed is durable");
            assert_eq!(raft.faults().disagreement_count, 0, "no replica saw a protocol violation");
            assert_eq!(raft.faults().malformed_count, 0, "no replica received a malformed message");
        }
    }
}
