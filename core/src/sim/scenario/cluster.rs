//! Runs a script on real shards: a simulated world whose only faults come from the script. As in any run,
//! invariants are checked after every step.

mod watch;

use super::backend::{Backend, NodeAction, NodeState, Observation, Refusal, Replica};
use crate::frame::code::ReadMode;
use crate::id::{Index, Nanos, Term};
use crate::log::ring::Ring;
use crate::raft::{Bounds, Raft};
use crate::shard::{Shape, Shard};
use crate::sim::clients::caller::{Answer, Caller, Operation};
use crate::sim::clients::model::Role;
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::tap::Tap;
use crate::sim::report::trace::{Sink, Trace};
use crate::sim::shards;
use crate::sim::world::clock::{Clock, RATE};
use crate::sim::world::network::Party;
use crate::sim::world::node::party_of;
use crate::sim::world::{Event, World};

/// Time for a healthy cluster to elect a leader and measure its links.
const MEASURE_SPAN: Nanos = Nanos::from_millis(1_000);

/// Maximum attempts to make node 1 the leader before a script begins.
const TRANSFER_COUNT_MAX: usize = 5;

/// Timeout for a probe: the internal client that reads one node's log.
const PROBE_TIMEOUT: Nanos = Nanos::from_millis(1_000);

/// Size of each client's range of producer ids.
const PRODUCERS_PER_CLIENT: u64 = 1_000;

/// Small sizes keep runs cheap. No script fills them.
const SHAPE: Shape = Shape {
    ring: Ring { file_count: 4, ..Shape::SMALL.ring },
    segment_write_size: 64 << 10,
    segment_size_max: 4 << 20,
    segment_read_size: 72 << 10,
    bounds: Bounds { tail_keep_count: 1024, undecided_size_full: 512 << 10 },
    ..Shape::SMALL
};

/// The parameters of a script's cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) node_count: usize,
    /// Clients that the script will have.
    pub(crate) client_count: usize,
    /// One-way latency between any two parties.
    pub(crate) latency: Nanos,
    pub(crate) seed: u64,
}

/// A world, and the events that it has yet to report to the script.
pub(crate) struct Cluster<'s> {
    world: World<'s>,
    /// The term in which each node was leader after the last event, if any.
    led: Vec<Option<Term>>,
    paused_until: Vec<Nanos>,
    /// Terms before node 1 became leader. Scripts subtract them, so that setup retries do not show.
    term_base: u64,
    observations: Vec<Observation>,
    client_count: usize,
}

fn fault_free(plan: &Plan) -> Swarm {
    let mut swarm = Swarm::new(plan.seed);
    swarm.disable_faults();
    swarm.node_count = plan.node_count;
    swarm.group_count = 1;
    swarm.producer_count = 0;
    swarm.reader_count = plan.client_count;
    swarm.shape = SHAPE;
    swarm.delay = plan.latency;
    // Without jitter, transcripts do not change when random draws are added elsewhere.
    swarm.delay_spread = Nanos(0);
    swarm.split_per_mille = 0;
    swarm.retransmit = true;
    swarm.drift = 0;
    swarm.sleep_span = Nanos::from_millis(100);
    swarm.redial_span = Nanos::from_millis(200);
    swarm.turn_span = Nanos::from_micros(20);
    swarm.store_delay = Nanos::from_micros(150);
    swarm.store_spread = Nanos(0);
    swarm.client_patience = Nanos::from_millis(500);
    swarm.check_all = false;
    swarm
}

impl<'s> Cluster<'s> {
    /// Starts a cluster, lets it measure its links, and makes node 1 the leader. The script sees that term as
    /// term 1.
    pub(crate) fn new(plan: &Plan, sink: Option<Sink<'s>>) -> Self {
        Self::start(plan, World::new(fault_free(plan), Trace::new(sink)))
    }

    /// Like `new`, with a tap and with a ceiling on the election timeout, as `serve` can set it.
    pub(super) fn watched(plan: &Plan, timeout_max: Nanos, has_pre_vote: bool) -> Self {
        let mut world = World::new(fault_free(plan), Trace::new(None));
        world.tap = Some(Tap::default());
        world.timeout_max = Some(timeout_max);
        world.skips_pre_vote = !has_pre_vote;
        Self::start(plan, world)
    }

    fn start(plan: &Plan, mut world: World<'s>) -> Self {
        for node in 0..plan.node_count {
            world.schedule(Nanos(0), Event::Start { node });
        }
        let mut cluster = Self {
            world,
            led: vec![None; plan.node_count],
            paused_until: vec![Nanos(0); plan.node_count],
            term_base: 0,
            observations: Vec::new(),
            client_count: 0,
        };
        // The first clients are the probes, one per node. Partitions never affect them.
        for node in 0..plan.node_count {
            cluster.add_caller(Some(node));
        }
        cluster.run_for(MEASURE_SPAN);
        for _ in 0..TRANSFER_COUNT_MAX {
            if let Some(term) = cluster.led[0] {
                cluster.term_base = term.0 - 1;
                cluster.observations = vec![Observation::Leads { node: 0, term: Some(Term(1)) }];
                return cluster;
            }
            if let Some(leader) = cluster.led.iter().position(Option::is_some) {
                cluster.caller(leader).submit(Operation::Transfer(0));
                cluster.world.wake(leader, cluster.world.now);
            }
            cluster.run_for(MEASURE_SPAN);
            (0..plan.node_count).for_each(|probe| drop(cluster.caller(probe).take_results()));
        }
        panic!("node 1 did not become leader of a fault-free cluster");
    }

    /// The longest election timeout of any node, including jitter.
    pub(crate) fn timeout(&self) -> Nanos {
        let timeouts = shards(&self.world).map(Shard::timeouts);
        let spans = timeouts.map(|timeouts| timeouts.election.after(timeouts.spread));
        spans.max().expect("a node is up")
    }

    fn add_caller(&mut self, home: Option<Party>) {
        let first_producer = 1 + self.world.clients.len() as u64 * PRODUCERS_PER_CLIENT;
        let caller = Caller::new(self.world.groups[0], home, first_producer);
        let target = home.unwrap_or(0);
        self.world.add_client(Role::Caller(caller), Some(target));
    }

    fn caller(&mut self, index: usize) -> &mut Caller {
        match &mut self.world.model_client(index).role {
            Role::Caller(caller) => caller,
            Role::Producer(_) | Role::Reader(_) => panic!("scripts have callers only"),
        }
    }

    /// Closes a caller's connection, and binds it to `home` or unbinds it.
    fn move_caller(&mut self, index: usize, home: Option<Party>) {
        self.caller(index).set_home(home);
        self.world.model_client(index).connection.redirect(0);
        self.world.wake(index, self.world.now);
        // Let the move take effect before the next operation.
        self.run_for(Nanos(1));
    }

    /// The index of a script's client in `World::clients`.
    fn client_index(&self, client: usize) -> usize {
        self.node_count() + client
    }

    fn raft(&self, node: Party) -> Option<&Raft> {
        let process = self.world.nodes[node].process.as_ref()?;
        process.shard.rafts().next()
    }

    /// Converts a real term to the script's numbering.
    fn script_term(&self, term: Term) -> Term {
        Term(term.0.saturating_sub(self.term_base))
    }

    /// Records leadership changes and client results after an event.
    fn observe(&mut self) {
        for node in 0..self.node_count() {
            let term = |raft: &Raft| raft.is_leader().then(|| raft.term());
            let leads = self.raft(node).and_then(term);
            let led = std::mem::replace(&mut self.led[node], leads);
            if led == leads {
                continue;
            }
            self.observations.push(match leads {
                Some(term) => Observation::Leads { node, term: Some(self.script_term(term)) },
                None => Observation::StepsDown { node },
            });
        }
        for client in 0..self.client_count {
            let results = self.caller(self.client_index(client)).take_results();
            let completed = results.into_iter().map(|(operation, answer)| Observation::Completed {
                client,
                operation,
                answer,
            });
            self.observations.extend(completed);
        }
    }

    fn run_until(&mut self, end: Nanos) {
        while self.world.due_at().is_some_and(|at| at <= end) {
            assert!(self.world.next(), "an event is due");
            self.observe();
        }
        self.world.now = end;
    }

    /// Moves a node's clock forward by `ahead` and sets its drift to `per_mille`.
    fn set_clock(&mut self, node: Party, ahead: Nanos, per_mille: i64) {
        let now = self.world.now;
        if let Some(process) = &mut self.world.nodes[node].process {
            let local = process.clock.local(now).after(ahead);
            let drift = per_mille * RATE as i64 / 1000;
            process.clock = Clock::new(now, local, drift);
            // The next turn was scheduled by the old clock.
            self.world.reschedule_turn(node, now);
        }
    }
}

impl Backend for Cluster<'_> {
    fn node_count(&self) -> usize {
        self.world.swarm.node_count
    }

    fn now(&self) -> Nanos {
        self.world.now
    }

    fn run_for(&mut self, span: Nanos) {
        self.run_until(self.world.now.after(span));
    }

    fn take_observations(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.observations)
    }

    fn set_blocked(&mut self, from: Party, to: Party, is_blocked: bool) {
        // Skip the probes, which are numbered between the nodes and the script's clients.
        let node_count = self.node_count();
        let party_of_script = |party: Party| {
            if party < node_count { party } else { party + node_count }
        };
        self.world.network.set_blocked(party_of_script(from), party_of_script(to), is_blocked);
    }

    fn act(&mut self, node: Party, action: NodeAction) -> Result<(), Refusal> {
        match action {
            NodeAction::Crash | NodeAction::LosePower => {
                if !self.world.stop(node, action == NodeAction::LosePower) {
                    return Err("it is down already".to_owned());
                }
                self.paused_until[node] = Nanos(0);
                self.observe();
            }
            NodeAction::Restart => {
                if self.world.nodes[node].process.is_some() {
                    return Err("it is up already".to_owned());
                }
                self.world.schedule(self.world.now, Event::Start { node });
                // Reconnect the probe, because a power loss leaves its connection half-open.
                self.move_caller(node, Some(node));
            }
            NodeAction::Pause(span) => {
                let until = self.world.now.after(span);
                let Some(process) = &mut self.world.nodes[node].process else {
                    return Err("it is down".to_owned());
                };
                process.busy_until = until;
                self.paused_until[node] = until;
                self.world.reschedule_turn(node, until);
            }
            NodeAction::Drift { per_mille } => self.set_clock(node, Nanos(0), per_mille),
            NodeAction::Jump(span) => self.set_clock(node, span, 0),
            NodeAction::SlowDisk(lag) => self.world.nodes[node].store_lag = lag,
        }
        Ok(())
    }

    fn add_client(&mut self, home: Option<Party>) {
        self.add_caller(home);
        self.client_count += 1;
    }

    fn move_client(&mut self, client: usize, home: Option<Party>) {
        self.move_caller(self.client_index(client), home);
    }

    fn set_token(&mut self, client: usize, token: u64) {
        self.caller(self.client_index(client)).token = token;
    }

    fn submit(&mut self, client: usize, operation: Operation) -> Result<(), Refusal> {
        let index = self.client_index(client);
        self.caller(index).submit(operation);
        self.world.wake(index, self.world.now);
        Ok(())
    }

    fn pending(&self, client: usize) -> Vec<Operation> {
        match self.world.roles().nth(self.client_index(client)) {
            Some(Role::Caller(caller)) => caller.pending().cloned().collect(),
            _ => panic!("scripts have callers only"),
        }
    }

    fn node_state(&self, node: Party) -> NodeState {
        let Some(raft) = self.raft(node) else {
            return NodeState::Down;
        };
        if self.paused_until[node] > self.world.now {
            return NodeState::Paused;
        }
        match raft.leader() {
            Some(_) if raft.is_leader() => {
                NodeState::Leads { term: Some(self.script_term(raft.term())) }
            }
            Some(leader) => NodeState::Follows { leader: party_of(leader) },
            None => NodeState::Waits,
        }
    }

    fn term_max(&self) -> Option<Term> {
        let nodes = 0..self.node_count();
        let rafts = nodes.filter_map(|node| self.raft(node));
        rafts.map(|raft| self.script_term(raft.term())).max()
    }

    fn replica(&mut self, node: Party) -> Option<Replica> {
        if matches!(self.node_state(node), NodeState::Down | NodeState::Paused) {
            return None;
        }
        self.caller(node).submit(Operation::Read(ReadMode::AnyReplica));
        self.world.wake(node, self.world.now);
        let deadline = self.world.now.after(PROBE_TIMEOUT);
        let records = loop {
            let results = self.caller(node).take_results();
            if let Some((_, answer)) = results.into_iter().next() {
                let Answer::Read(records) = answer else {
                    return None;
                };
                break records;
            }
            if self.world.now >= deadline {
                return None;
            }
            self.run_for(Nanos::from_millis(1));
        };
        let end = self.raft(node)?.tail().next_offset().0;
        Some(Replica { uncommitted_count: end - records.len() as u64, records })
    }

    fn is_settled(&self) -> bool {
        let end = Index(self.world.oracle.committed(0).len() as u64);
        let rafts = (0..self.node_count()).filter_map(|node| self.raft(node));
        let is_whole = |raft: &Raft| {
            raft.leader().is_some() && [raft.commit(), raft.last(), raft.durable()] == [end; 3]
        };
        rafts.into_iter().all(is_whole)
    }
}
