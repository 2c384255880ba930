//! Injects process, scheduling and clock faults, and ends faults of all kinds. Network faults are in `cuts`,
//! and disk faults in `damage`.
//!
//! A fault takes effect immediately. A lasting one ends by an `Undo` event, or with its burst.

pub(crate) mod disk;
pub(crate) mod full_disk;
mod last_replica;
mod misroute;
mod network;
pub(crate) mod operator;

use self::last_replica::Relay;
use self::network::Flap;
use crate::frame::code::RefusedReason;
use crate::id::Nanos;
use crate::sim::plan::schedule::{Kind, Planned};
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::trace::Lane;
use crate::sim::rng::Chance;
use crate::sim::world::network::Party;
use crate::sim::world::node::{Arrival, Trap};
use crate::sim::world::{Ending, Event, World};

/// How long a graceful stop may take to drain, as in the real event loop.
pub(crate) const STOP_PATIENCE: Nanos = Nanos::from_millis(1_000);
/// How long the process then waits for writes in flight.
const WRITE_PATIENCE: Nanos = Nanos::from_millis(2_000);

/// The end, or next phase, of a lasting fault.
#[derive(Clone, Debug)]
pub(crate) enum Undo {
    /// Unblocks these links, given as sender and receiver.
    Walls(Vec<(Party, Party)>),
    /// A node has the right addresses again.
    Misroute(Party),
    /// Toggles a flapping link.
    Flap(Flap),
    /// Removes a node's receive rate limit.
    Receiver(Party),
    /// Frees space on a node's disk.
    Space(Party),
    /// Ends a node's CPU starvation.
    Starved(Party),
    /// Crashes all processes, optionally with a power loss.
    Squeezed { power: bool },
    /// Starts the second phase of a `relay` fault.
    Relayed(Relay),
}

impl World<'_> {
    /// Injects a scheduled fault, unless its burst is over.
    pub(crate) fn on_fault(&mut self, fault: Planned) {
        if !self.is_hostile {
            return;
        }
        let mut chance = Chance::new(fault.seed);
        let chance = &mut chance;
        self.marks.faults += 1;
        self.trace.say(
            Lane::World,
            "fault",
            format_args!("number {}: {}", fault.number, fault.kind),
        );
        match fault.kind {
            Kind::Partition => self.partition(chance, false),
            Kind::OneWay => self.partition(chance, true),
            Kind::Graph => self.graph(chance),
            Kind::Flap => self.flap(chance),
            Kind::Clog => self.clog(chance),
            Kind::SlowReceiver => self.slow_receiver(chance),
            Kind::Reset => self.lose_link(chance, false),
            Kind::HalfOpen => self.lose_link(chance, true),
            Kind::Crash => self.crash_one(chance),
            Kind::CrashAll => self.crash_all(chance),
            Kind::CrashTwice => self.crash_twice(chance),
            Kind::CrashAtCompletion => self.set_trap(chance, Trap::Crash),
            Kind::Stall => {
                self.stall(chance, self.swarm.stall_span);
            }
            Kind::Freeze => self.freeze(chance),
            Kind::Starve => self.starve(chance),
            Kind::ClockJump => self.jump_clock(chance),
            Kind::Full => self.fill_disk(chance),
            Kind::DiskError => self.set_trap(chance, Trap::Error),
            Kind::DiskStall => self.stall_disk(chance),
            Kind::Damage => self.damage(chance),
            Kind::Stop => {
                let node = self.any_node(chance);
                self.ask_to_stop(node);
            }
            Kind::TurnAway => self.turn_away(chance),
            Kind::Rot => self.rot(chance),
            Kind::Squeeze => self.squeeze(chance),
            Kind::Misroute => self.misroute(chance),
            Kind::Relay => self.relay(chance),
        }
    }

    /// Schedules the end of a lasting fault.
    pub(crate) fn plan_undo(&mut self, span: Nanos, undo: Undo) {
        let era = self.era;
        self.plan(self.now.after(span), Event::Undo(Box::new((era, undo))));
    }

    pub(crate) fn on_undo(&mut self, era: u32, undo: Undo) {
        // The end of a burst has already undone its faults.
        if era != self.era || !self.is_hostile {
            return;
        }
        match undo {
            Undo::Walls(walls) => self.take_down(&walls),
            Undo::Misroute(node) => self.nodes[node].swapped = None,
            Undo::Flap(flap) => self.on_flap(flap),
            Undo::Receiver(node) => self.network.slow_down(node, Nanos(0)),
            Undo::Space(node) => self.nodes[node].is_full = false,
            Undo::Starved(node) => self.nodes[node].turn_factor = 1,
            Undo::Relayed(relay) => self.on_relayed(relay),
            Undo::Squeezed { power } => {
                (0..self.swarm.node_count).for_each(|node| self.crash(node, power));
            }
        }
    }

    /// A random node that is not permanently down.
    pub(crate) fn any_node(&self, chance: &mut Chance) -> Party {
        let is_in = |node: &Party| !self.nodes[*node].is_out;
        let all: Vec<Party> = (0..self.swarm.node_count).filter(is_in).collect();
        chance.pick(&all)
    }

    fn crash_one(&mut self, chance: &mut Chance) {
        let power = chance.per_mille(self.swarm.power_per_mille);
        let node = self.any_node(chance);
        if chance.one_in(2) {
            self.crash(node, power);
        } else {
            let fuse = chance.below(30);
            if let Some(process) = &mut self.nodes[node].process {
                process.fuse = Some(fuse);
            }
        }
    }

    fn crash_all(&mut self, chance: &mut Chance) {
        let power = chance.per_mille(self.swarm.power_per_mille);
        (0..self.swarm.node_count).for_each(|node| self.crash(node, power));
    }

    fn crash_twice(&mut self, chance: &mut Chance) {
        let power = chance.per_mille(self.swarm.power_per_mille);
        let node = self.any_node(chance);
        self.nodes[node].next_fuse = Some(chance.below(12));
        self.crash(node, power);
    }

    /// Requests a graceful stop, as a service manager would. Returns false if the process is down or already
    /// stopping.
    pub(crate) fn ask_to_stop(&mut self, node: Party) -> bool {
        let life = self.nodes[node].life;
        let Some(process) = &mut self.nodes[node].process else {
            return false;
        };
        if process.stop_by.is_some() {
            return false;
        }
        process.stop_by = Some(self.now.after(STOP_PATIENCE));
        self.marks.stops += 1;
        self.trace
            .say(Lane::Node(node), "stop", format_args!("is asked to"));
        self.arrive(node, life, Arrival::Stop);
        true
    }

    /// Finishes a graceful stop: drops new input, waits for writes in flight, exits and schedules a restart.
    pub(crate) fn leave(&mut self, node: Party) {
        let (now, machine) = (self.now, &mut self.nodes[node]);
        let process = machine.process.as_mut().expect("it is leaving");
        if !process.is_leaving {
            process.is_leaving = true;
            process.stop_by = Some(now.after(WRITE_PATIENCE));
            self.marks.stops_in_peace += u64::from(process.shard.is_gone());
        }
        process.inbox.clear();
        let until = process.stop_by.expect("set when it was asked");
        if !machine.disk.is_idle() && now < until {
            return self.plan_turn(node, until);
        }
        self.end_process(node, Ending::Left);
        let restart = if self.is_hostile {
            self.chance.about(self.swarm.restart_span)
        } else {
            Nanos(0)
        };
        self.plan(now.after(restart), Event::Start { node });
    }

    /// Evicts a random subset of a node's peer and client connections, as overload or timeouts would.
    fn turn_away(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        let life = self.nodes[node].life;
        let Some(process) = &self.nodes[node].process else {
            return;
        };
        let one_in = chance.between(1, 4);
        let connections: Vec<_> = process.connections.keys().copied().collect();
        for connection in connections {
            if chance.one_in(one_in) {
                let reason = chance.pick(&[
                    RefusedReason::Overloaded,
                    RefusedReason::SlowReader,
                    RefusedReason::TimedOut,
                ]);
                self.marks.turned_away += 1;
                self.arrive(node, life, Arrival::Unwanted(connection, reason));
            }
        }
    }

    /// Stalls a random node's event loop. Returns false if that node is down.
    fn stall(&mut self, chance: &mut Chance, mean: Nanos) -> bool {
        let node = self.any_node(chance);
        let until = self.now.after(chance.about(mean));
        let Some(process) = &mut self.nodes[node].process else {
            return false;
        };
        process.busy_until = process.busy_until.max(until);
        self.marks.stalls += 1;
        self.trace.say(
            Lane::Node(node),
            "stall",
            format_args!("until {} ms", until.0 / 1_000_000),
        );
        self.plan_turn_anew(node, until);
        true
    }

    /// Freezes a process as `SIGSTOP` does, for two election timeouts on average.
    fn freeze(&mut self, chance: &mut Chance) {
        let patience = self.swarm.patience();
        let is_frozen = self.stall(chance, Nanos(patience.0 * 2));
        self.marks.freezes += u64::from(is_frozen);
    }

    fn starve(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        self.marks.starvations += 1;
        self.nodes[node].turn_factor = chance.between(10, 100);
        let span = chance.about(self.swarm.stall_span);
        self.plan_undo(span, Undo::Starved(node));
    }

    fn jump_clock(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        let span = chance.about(self.swarm.patience());
        if let Some(process) = &mut self.nodes[node].process {
            self.marks.clock_jumps += 1;
            process.clock.jump(self.now, span);
            self.plan_turn(node, self.now);
        }
    }

    /// Ends all faults and restarts the nodes that are down.
    pub(crate) fn heal(&mut self) {
        self.is_hostile = false;
        self.era += 1;
        self.swarm.calm();
        self.trace
            .say(Lane::World, "calm", format_args!("faults end"));
        self.network.heal();
        let Swarm {
            delay,
            delay_spread,
            ..
        } = self.swarm;
        let latest = self.now.after(delay).after(delay_spread);
        for (id, way, sent) in self.network.hurry(latest) {
            self.plan_look(id, way, sent);
        }
        for node in 0..self.swarm.node_count {
            let machine = &mut self.nodes[node];
            machine.swapped = None;
            machine.is_full = false;
            machine.turn_factor = 1;
            machine.trap = None;
            machine.next_fuse = None;
            machine.stuck_until = Nanos(0);
            // Restart the process so that recovery detects the corruption.
            if machine.is_rotten {
                self.stop(node, false);
            }
            let machine = &mut self.nodes[node];
            if machine.is_out {
                continue;
            }
            if let Some(process) = &mut machine.process {
                process.fuse = None;
                // End any stall.
                process.busy_until = self.now;
                self.plan_turn_anew(node, self.now);
            } else {
                self.plan(self.now, Event::Start { node });
            }
        }
    }
}
