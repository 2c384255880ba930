//! Simulates recoveries, in two stories. In both, machines with wrong clocks boot late, and the network delivers their
//! lineages and states late and out of order.
//!
//! - **Rivals.** An operator recovers any node at any time, and the network splits. One history must continue.
//! - **Outsiders.** A cluster serves and replaces members. An operator copies disks, and recovers the copies and the
//!   retired machines, some of which start without a network. No member may pause or leave the cluster's history, also when
//!   the members then restart one by one, and a refused copy is resumed while its original is down. No outsider that reaches a member may go on serving.
//!
//! The recovery, the verdict, the objections and the state machine are the shipped ones. Each history's log is one state, because the
//! rest of the simulator tests Raft.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{
    Action, Catalog, Cause, Change, Follower, Health, Lineage, LogOptions, Objection, Outsiders,
    Verdict,
};
use crate::id::{Nanos, NodeId, UnixSeconds};
use crate::placement::Placement;
use crate::sim::rng::Rng;
use crate::sim::world::node::{node_id, voter};
use crate::topology::{CATALOG, Settled, Topology};

const NODE_COUNT: usize = 5;
const STEP_COUNT: u64 = 40;
/// The rounds of reports after which every move has ended.
const ROUND_COUNT_MAX: usize = 100;

struct Machine {
    /// A copy has the id of its original.
    id: NodeId,
    follower: Follower,
    outsiders: Outsiders,
    is_on: bool,
    has_paused: bool,
    /// The disk is from before the cluster's real recovery, so a recovery of it is a rival, and may start.
    predates_recovery: bool,
    /// The clock is ahead by this many seconds.
    clock_offset: u64,
    /// Messages pass only between machines on one side.
    side: u64,
}

struct Message {
    from: usize,
    to: usize,
    /// The sender's state and lineage when it sent the message.
    state: Catalog,
    lineage: Lineage,
}

struct World {
    rng: Rng,
    now: u64,
    machines: Vec<Machine>,
    /// The latest state of each history that has started.
    heads: Vec<Follower>,
    messages: Vec<Message>,
    /// The cause of each refusal so far.
    refusals: Vec<Cause>,
    objections: Vec<Heeded>,
}

/// An objection for which a machine has paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Heeded {
    objection: Objection,
    is_before_start: bool,
}

/// Runs both stories for one seed.
///
/// # Panics
/// If a guarantee is violated.
pub(super) fn run(seed: u64) {
    run_rivals(seed);
    run_outsiders(seed);
}

/// Returns how many nodes have paused.
fn run_rivals(seed: u64) -> usize {
    let mut world = World::new(seed);
    for now in 0..STEP_COUNT {
        world.now = now;
        let machine = world.any_machine();
        match world.rng.below(13) {
            _ if world.machines[machine].has_paused => {}
            0 => world.recover_with_any(machine),
            1 | 2 => world.start(machine),
            3 | 4 => world.create_log(machine),
            5 => world.machines[machine].side = world.rng.below(3),
            6 => world.ask(machine),
            7 => world.machines[machine].is_on = false,
            _ => world.deliver(),
        }
    }
    world.heal();
    let running = Vec::from_iter(world.machines.iter().filter(|it| !it.has_paused));
    let first = running.first().expect("one history continues");
    let lineage = first.follower.catalog().lineage();
    assert!(
        running.iter().all(|it| it.follower.catalog().shares_history(lineage.as_ref())),
        "nodes that reach each other serve one history"
    );
    assert!(
        world.refusals.iter().all(|it| *it == Cause::Outnumbered) && world.objections.is_empty(),
        "a real recovery is not taken for that of a copy or a removed node"
    );
    NODE_COUNT - running.len()
}

fn run_outsiders(seed: u64) -> World {
    let mut world = World::new(seed);
    let mut members = Vec::from_iter(0..NODE_COUNT);
    world.create_log(0);
    world.heal();
    if world.rng.one_in(2) {
        members.truncate(3);
        world.recover_for_real(&members);
    }
    let lineage = world.catalog(members[0]).lineage();
    for now in 1..STEP_COUNT {
        world.now = now;
        let machine = world.any_machine();
        let position = members.iter().position(|it| *it == machine);
        match (world.rng.below(8), position) {
            (0, _) => world.copy(machine),
            (1, Some(position)) => members[position] = world.replace(machine),
            (2, Some(_)) => world.create_log(machine),
            (1..=3, None) => world.recover_with_any(machine),
            (4, None) => world.boot_late(machine, &members),
            (5, _) => world.ask(machine),
            _ => world.deliver(),
        }
    }
    world.heal();
    for machine in 0..world.machines.len() {
        assert!(
            !world.is_running(machine) || !world.is_outsider(machine, &members),
            "an outsider that reaches a member pauses"
        );
    }
    let copies = world.refuse_copies(members[0]);
    world.record_copies(&members);
    world.restart_one_by_one(&members, &copies);
    for member in members {
        assert!(!world.machines[member].has_paused, "no outsider stops a member");
        assert!(
            world.catalog(member).shares_history(lineage.as_ref()),
            "no outsider takes over a member"
        );
    }
    world
}

impl World {
    fn new(seed: u64) -> Self {
        let voters = Vec::from_iter((0..NODE_COUNT).map(voter));
        let mut head = Catalog::founding(Topology::founding(&voters, &[], &Placement::SINGLE));
        head.enable();
        let first = head.entry(0, UnixSeconds(0), head.found(head.topology()));
        head.apply(first).expect("the first entry applies");
        let mut world = Self {
            rng: Rng::new(seed ^ 0x004c_494e_4541_4745),
            now: 0,
            machines: Vec::new(),
            heads: vec![Follower::new(head.clone())],
            messages: Vec::new(),
            refusals: Vec::new(),
            objections: Vec::new(),
        };
        for voter in voters {
            let machine = world.add_machine(voter.id, head.clone());
            world.start(machine);
        }
        world
    }

    /// The new machine is off.
    fn add_machine(&mut self, id: NodeId, state: Catalog) -> usize {
        self.machines.push(Machine {
            id,
            follower: Follower::new(state),
            outsiders: Outsiders::default(),
            is_on: false,
            has_paused: false,
            predates_recovery: false,
            clock_offset: self.rng.below(STEP_COUNT),
            side: 0,
        });
        self.machines.len() - 1
    }

    fn any_machine(&mut self) -> usize {
        self.rng.below(self.machines.len() as u64) as usize
    }

    fn catalog(&self, machine: usize) -> &Catalog {
        self.machines[machine].follower.catalog()
    }

    fn clock(&self, machine: usize) -> UnixSeconds {
        UnixSeconds(self.now + self.machines[machine].clock_offset)
    }

    fn is_running(&self, machine: usize) -> bool {
        self.machines[machine].is_on && !self.machines[machine].has_paused
    }

    fn can_reach(&self, from: usize, to: usize) -> bool {
        self.is_running(to) && self.machines[from].side == self.machines[to].side
    }

    /// The position of the machine's history in `heads`, if it has started.
    fn head_of(&self, machine: usize) -> Option<usize> {
        let lineage = self.catalog(machine).lineage();
        self.heads.iter().position(|it| it.catalog().shares_history(lineage.as_ref()))
    }

    fn copy(&mut self, machine: usize) {
        let copy = self.add_machine(self.machines[machine].id, self.catalog(machine).clone());
        self.machines[copy].predates_recovery = self.machines[machine].predates_recovery;
    }

    fn recover_with_any(&mut self, machine: usize) {
        let nodes = self.catalog(machine).topology().nodes.clone();
        let names = nodes.values().map(|it| it.name.clone());
        let kept = Vec::from_iter(names.filter(|_| !self.rng.one_in(4)));
        self.recover(machine, &kept);
    }

    fn recover(&mut self, machine: usize, kept: &[String]) {
        let mut state = self.catalog(machine).clone();
        if state.recover(self.clock(machine), self.machines[machine].id, kept).is_ok() {
            self.machines[machine].follower = Follower::new(state);
        }
    }

    /// Follows the manual. All disks are copied first, and the lost machines stay off until they boot late.
    fn recover_for_real(&mut self, survivors: &[usize]) {
        for machine in 0..NODE_COUNT {
            self.machines[machine].predates_recovery = true;
            self.copy(machine);
            let survives = survivors.contains(&machine);
            self.machines[machine].is_on = survives;
            self.machines[machine].predates_recovery = !survives;
        }
        let author = survivors[0];
        // Beside an old majority, an unchanged copy of the author would be the original, and this recovery its rehearsal.
        self.recover(NODE_COUNT + author, &[]);
        let kept = Vec::from_iter(survivors.iter().map(|it| voter(*it).name));
        self.recover(author, &kept);
        self.start(author);
        self.ask(author);
        self.deliver_all();
        let head = self.head_of(author).expect("the recovery has started");
        self.settle(head);
        assert!(self.change(head, &Change::BalanceReplicas), "the survivors are balanced");
        self.settle(head);
        let voters = &self.heads[head].catalog().topology().logs[&CATALOG].voters;
        assert_eq!(voters.len(), survivors.len(), "the catalog has its replicas again");
        for survivor in survivors {
            self.catch_up(*survivor);
        }
    }

    /// Whether the machine has a recovery that the cluster lacks, and can call a member.
    fn is_outsider(&self, machine: usize, members: &[usize]) -> bool {
        let own = self.catalog(machine);
        let cluster = self.catalog(members[0]);
        let is_called = |member: &usize| self.calls(machine, *member);
        own.era() >= cluster.era().max(1)
            && !cluster.shares_history(own.lineage().as_ref())
            && members.iter().any(is_called)
    }

    /// Starts a machine that is not a member, perhaps without a network.
    fn boot_late(&mut self, machine: usize, members: &[usize]) {
        if self.machines[machine].is_on {
            return;
        }
        self.machines[machine].side = self.rng.below(2);
        let must_not_start = self.machines[machine].side == 0
            && !self.machines[machine].predates_recovery
            && self.catalog(machine).is_detached()
            && self.is_outsider(machine, members);
        self.start(machine);
        assert!(
            !must_not_start || !self.is_running(machine),
            "an outsider that reaches a member at its start never serves"
        );
    }

    /// Returns the paused machines that this member refuses as copies.
    fn refuse_copies(&mut self, member: usize) -> Vec<usize> {
        let mut copies = Vec::new();
        for machine in 0..self.machines.len() {
            if self.machines[machine].has_paused
                && let Some(lineage) = self.catalog(machine).lineage()
                && self.objection(member, &lineage) == Some(Objection::Copy)
            {
                copies.push(machine);
            }
        }
        copies
    }

    /// The members commit their findings, and report what they have applied.
    fn record_copies(&mut self, members: &[usize]) {
        let head = self.head_of(members[0]).expect("a member's history has started");
        for member in members {
            while let Some(action) =
                self.machines[*member].outsiders.missing_record(self.heads[head].catalog())
            {
                self.commit(head, action);
            }
        }
        for member in members {
            let node = self.machines[*member].id;
            let applied = self.heads[head].catalog().topology().revision;
            if self.heads[head].catalog().awaits_applied(node, applied) {
                self.commit(head, Action::Progress { node, applied, settled: Vec::new() });
            }
        }
        for member in members {
            self.catch_up(*member);
        }
    }

    /// The members forget their refusals, and all other machines call while some members are still down. The operator has
    /// resumed the `copies`.
    fn restart_one_by_one(&mut self, members: &[usize], copies: &[usize]) {
        for member in members {
            self.machines[*member].is_on = false;
        }
        for copy in copies {
            self.machines[*copy].has_paused = false;
            self.start(*copy);
        }
        for member in members {
            self.start(*member);
            for machine in (0..self.machines.len()).filter(|it| !members.contains(it)) {
                self.ask(machine);
            }
            self.deliver_all();
        }
    }

    /// Asks the machines in reach for objections, and pauses if one decides.
    fn heed_objections(&mut self, machine: usize) {
        let Some(lineage) = self.catalog(machine).lineage() else {
            return;
        };
        let mut objections = BTreeMap::new();
        for peer in 0..self.machines.len() {
            if self.calls(machine, peer)
                && self.can_reach(machine, peer)
                && let Some(objection) = self.objection(peer, &lineage)
            {
                objections.insert(self.machines[peer].id, objection);
            }
        }
        let me = self.machines[machine].id;
        if let Some(objection) = self.catalog(machine).decisive_objection(me, &objections) {
            let is_before_start = !self.machines[machine].is_on;
            self.objections.push(Heeded { objection, is_before_start });
            self.machines[machine].has_paused = true;
        }
    }

    fn objection(&mut self, machine: usize, lineage: &Lineage) -> Option<Objection> {
        let mut witnesses = self.witnesses(machine);
        if self.catalog(machine).is_detached() || !self.catalog(machine).is_quorum(&witnesses) {
            return None;
        }
        self.catch_up(machine);
        let original = self.catalog(machine).possible_original(lineage);
        witnesses.retain(|it| Some(*it) == original);
        let Machine { follower, outsiders, .. } = &mut self.machines[machine];
        outsiders.object(Nanos(self.now), follower.catalog(), lineage, &witnesses, String::new())
    }

    /// Whether the machine has the address of the other one, or of its original.
    fn calls(&self, machine: usize, other: usize) -> bool {
        machine != other
            && self.catalog(machine).possible_objectors().contains(&self.machines[other].id)
    }

    fn start(&mut self, machine: usize) {
        if !self.machines[machine].is_on {
            self.machines[machine].outsiders = Outsiders::default();
        }
        let asks = self.catalog(machine).asks_before_start(self.machines[machine].id);
        if asks && !self.machines[machine].has_paused {
            self.heed_objections(machine);
        }
        if self.machines[machine].has_paused {
            return;
        }
        self.machines[machine].is_on = true;
        if self.catalog(machine).is_detached() {
            let end = self.catalog(machine).offset();
            let time = self.clock(machine);
            self.machines[machine].follower.attach(end, time);
            self.heads.push(Follower::new(self.catalog(machine).clone()));
        }
    }

    fn commit(&mut self, head: usize, action: Action) {
        let head = &mut self.heads[head];
        let offset = head.catalog().offset();
        let entry = head.catalog().entry(self.rng.next(), UnixSeconds(0), action);
        head.apply(node_id(0), offset, &entry.encode()).expect("the entry is readable");
    }

    /// Returns false if the change is refused.
    fn change(&mut self, head: usize, change: &Change) -> bool {
        let Ok((_, Some(action))) = self.heads[head].catalog().plan(change, &Health::default())
        else {
            return false;
        };
        self.commit(head, action);
        true
    }

    /// Commits the members' reports until all moves have ended.
    fn settle(&mut self, head: usize) {
        for _ in 0..ROUND_COUNT_MAX {
            if self.heads[head].catalog().is_settled() {
                return;
            }
            let topology = self.heads[head].catalog().topology().clone();
            let moving = topology.logs.iter().filter(|(_, log)| log.epoch > log.settled.epoch);
            let settled = Vec::from_iter(
                moving.map(|(group, log)| (*group, Settled { epoch: log.epoch, ..log.settled })),
            );
            for node in topology.nodes.keys().copied() {
                let applied = topology.revision;
                self.commit(head, Action::Progress { node, applied, settled: settled.clone() });
            }
        }
        panic!("the moves end");
    }

    /// The other members learn of the log later, or never.
    fn create_log(&mut self, machine: usize) {
        let change = Change::CreateLogs(vec![format!("log{}", self.now)], LogOptions::default());
        if let Some(head) = self.head_of(machine)
            && self.change(head, &change)
        {
            self.catch_up(machine);
        }
    }

    /// Turns a member off, and replaces it. Returns the new machine.
    fn replace(&mut self, machine: usize) -> usize {
        let head = self.head_of(machine).expect("a member's history has started");
        let old = self.heads[head].catalog().topology().name_of(self.machines[machine].id).into();
        let new = voter(self.machines.len());
        self.machines[machine].is_on = false;
        let register = Change::Register {
            node: new.id,
            name: new.name.clone(),
            address: new.address,
            rack: String::new(),
        };
        for change in [register, Change::ReplaceMember { old, new: new.name }] {
            assert!(self.change(head, &change), "a member can be replaced");
        }
        self.settle(head);
        let state = self.heads[head].catalog().clone();
        // Each member reports that it has applied the replacement.
        for member in 0..self.machines.len() {
            if self.is_running(member) && self.head_of(member) == Some(head) {
                self.catch_up(member);
            }
        }
        let successor = self.add_machine(new.id, state);
        self.start(successor);
        successor
    }

    /// Reads the log of the machine's history to its end.
    fn catch_up(&mut self, machine: usize) {
        if let Some(head) = self.head_of(machine) {
            self.install(machine, self.heads[head].catalog().clone());
        }
    }

    /// The nodes that would answer this machine with its own history.
    fn witnesses(&self, machine: usize) -> BTreeSet<NodeId> {
        let lineage = self.catalog(machine).lineage();
        let is_witness = |other: &usize| {
            self.can_reach(machine, *other) && self.catalog(*other).shares_history(lineage.as_ref())
        };
        (0..self.machines.len()).filter(is_witness).map(|it| self.machines[it].id).collect()
    }

    /// Compares the machine's state with those of its members and former members, and of their copies.
    fn ask(&mut self, machine: usize) {
        if !self.is_running(machine) {
            return;
        }
        for peer in 0..self.machines.len() {
            if self.calls(machine, peer) && self.is_running(peer) {
                self.send(machine, peer);
                self.send(peer, machine);
            }
        }
        self.heed_objections(machine);
    }

    fn send(&mut self, from: usize, to: usize) {
        let state = self.catalog(from).clone();
        let has_quorum = state.is_quorum(&self.witnesses(from));
        let lineage = state.current_lineage(has_quorum).unwrap_or_else(|| state.any_lineage());
        self.messages.push(Message { from, to, state, lineage });
    }

    fn deliver(&mut self) {
        if !self.messages.is_empty() {
            let at = self.rng.below(self.messages.len() as u64) as usize;
            let message = self.messages.swap_remove(at);
            if self.can_reach(message.from, message.to) {
                self.receive(message);
            }
        }
    }

    fn deliver_all(&mut self) {
        while !self.messages.is_empty() {
            self.deliver();
        }
    }

    fn receive(&mut self, message: Message) {
        let Message { to: machine, state, lineage, .. } = message;
        let verdict = match self.machines[machine].outsiders.recall(&lineage) {
            Some(outsider) => Verdict::Refuse(outsider),
            None => self.judge(machine, &lineage),
        };
        match verdict {
            Verdict::Accept => self.install(machine, state),
            Verdict::Refuse(outsider) => {
                self.refusals.push(outsider.cause);
                self.machines[machine].outsiders.record(Nanos(self.now), outsider, String::new());
            }
            Verdict::Pause(_) => self.machines[machine].has_paused = true,
        }
    }

    fn judge(&mut self, machine: usize, lineage: &Lineage) -> Verdict {
        let me = self.machines[machine].id;
        let asked = self.catalog(machine).possible_witnesses(lineage);
        let mut witnesses = self.witnesses(machine);
        witnesses.retain(|it| asked.contains(it) || *it == me);
        if !asked.is_empty() && self.catalog(machine).is_quorum(&witnesses) {
            self.catch_up(machine);
        }
        self.catalog(machine).judge(me, lineage, &witnesses)
    }

    fn install(&mut self, machine: usize, state: Catalog) {
        let Machine { id, follower, .. } = &mut self.machines[machine];
        let logs = follower.catalog().topology().logs.iter();
        let held = logs.filter(|(_, log)| log.voters.contains(id));
        let held = Vec::from_iter(held.map(|(group, log)| (*group, log.name.clone())));
        follower.install(*id, state).expect("a state that is accepted can be installed");
        let logs = &follower.catalog().topology().logs;
        assert!(
            held.iter().all(|(group, name)| logs.get(group).is_some_and(|it| it.name == *name)),
            "no history that a node joins lacks a log of that node"
        );
    }

    /// All machines boot, and compare their states until a history can have passed through each of them.
    fn heal(&mut self) {
        let count = self.machines.len();
        for machine in 0..count {
            self.machines[machine].side = 0;
            self.start(machine);
        }
        for machine in (0..count).chain(0..count) {
            self.ask(machine);
            self.deliver_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, Heeded, Objection, run_outsiders, run_rivals};
    use crate::sim::report::failure::caught;

    fn run_seeds<T>(default_count: u64, story: fn(u64) -> T) -> Vec<T> {
        let count = std::env::var("RECOVERY_SEEDS").map_or(default_count, |it| it.parse().unwrap());
        let run = |seed| {
            caught(|| story(seed)).unwrap_or_else(|it| panic!("seed {seed}: {}", it.invariant))
        };
        (0..count).map(run).collect()
    }

    #[test]
    fn one_history_continues_and_no_node_loses_a_log() {
        let paused = run_seeds(1000, run_rivals);
        assert!(paused.iter().sum::<usize>() > paused.len());
    }

    #[test]
    fn copies_and_retired_machines_leave_the_members_alone() {
        let worlds = run_seeds(100, run_outsiders);
        for objection in [Objection::Copy, Objection::RemovedAuthor] {
            for is_before_start in [false, true] {
                let heeded = Heeded { objection, is_before_start };
                assert!(worlds.iter().any(|it| it.objections.contains(&heeded)), "no {heeded:?}");
            }
        }
        let refusals = Vec::from_iter(worlds.into_iter().flat_map(|it| it.refusals));
        for cause in [Cause::Copy, Cause::Removed, Cause::Outnumbered] {
            assert!(refusals.contains(&cause), "no outsider was refused as {cause:?}");
        }
    }
}
