//! Starts and ends the scheduled faults.
//!
//! A fault takes effect immediately. A lasting one ends by an `Undo` event, or with its burst.

pub(crate) mod disk;
pub(crate) mod full_disk;
mod last_replica;
mod misroute;
mod network;
pub(crate) mod operator;
pub(crate) mod process;

use self::last_replica::LastReplica;
use self::network::Flap;

use crate::id::Nanos;
use crate::sim::plan::schedule::{Kind, Planned};
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::trace::Lane;
use crate::sim::rng::Rng;
use crate::sim::world::network::Party;
use crate::sim::world::node::DiskTrigger;
use crate::sim::world::{Event, World};

/// The end, or next phase, of a lasting fault.
#[derive(Clone, Debug)]
pub(crate) enum Undo {
    /// Unblocks these links, given as sender and receiver.
    Unblock(Vec<(Party, Party)>),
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
    /// Starts the second phase of a last-replica fault.
    LastReplica(LastReplica),
}

impl World<'_> {
    /// Injects a scheduled fault, unless its burst is over.
    pub(crate) fn on_fault(&mut self, fault: Planned) {
        if !self.in_burst {
            return;
        }
        let mut rng = Rng::new(fault.seed);
        let rng = &mut rng;
        self.marks.faults += 1;
        self.trace.emit(
            Lane::World,
            "fault",
            format_args!("number {}: {}", fault.number, fault.kind),
        );
        match fault.kind {
            Kind::Partition => self.partition(rng, false),
            Kind::OneWay => self.partition(rng, true),
            Kind::Graph => self.graph(rng),
            Kind::Flap => self.flap(rng),
            Kind::Clog => self.clog(rng),
            Kind::SlowReceiver => self.slow_receiver(rng),
            Kind::Reset => self.lose_link(rng, false),
            Kind::HalfOpen => self.lose_link(rng, true),
            Kind::Crash => self.crash_one(rng),
            Kind::CrashAll => self.crash_all(rng),
            Kind::CrashTwice => self.crash_twice(rng),
            Kind::CrashAtCompletion => self.set_trigger(rng, DiskTrigger::Crash),
            Kind::Stall => {
                self.stall(rng, self.swarm.stall_span);
            }
            Kind::Freeze => self.freeze(rng),
            Kind::Starve => self.starve(rng),
            Kind::ClockJump => self.jump_clock(rng),
            Kind::Full => self.fill_disk(rng),
            Kind::DiskError => self.set_trigger(rng, DiskTrigger::Error),
            Kind::DiskStall => self.stall_disk(rng),
            Kind::Damage => self.damage(rng),
            Kind::Stop => {
                let node = self.any_node(rng);
                self.request_stop(node);
            }
            Kind::TurnAway => self.evict_connections(rng),
            Kind::Rot => self.damage_in_use(rng),
            Kind::Squeeze => self.fill_all_disks(rng),
            Kind::Misroute => self.misroute(rng),
            Kind::LastReplica => self.last_replica(rng),
        }
    }

    /// Schedules the end of a lasting fault.
    pub(crate) fn schedule_undo(&mut self, span: Nanos, undo: Undo) {
        let burst_epoch = self.burst_epoch;
        self.schedule(self.now.after(span), Event::Undo(Box::new((burst_epoch, undo))));
    }

    pub(crate) fn on_undo(&mut self, burst_epoch: u32, undo: Undo) {
        // The end of a burst has already undone its faults.
        if burst_epoch != self.burst_epoch || !self.in_burst {
            return;
        }
        match undo {
            Undo::Unblock(blocked) => self.unblock_links(&blocked),
            Undo::Misroute(node) => self.nodes[node].swapped = None,
            Undo::Flap(flap) => self.on_flap(flap),
            Undo::Receiver(node) => self.network.slow_down(node, Nanos(0)),
            Undo::Space(node) => self.nodes[node].is_full = false,
            Undo::Starved(node) => self.nodes[node].turn_factor = 1,
            Undo::LastReplica(fault) => self.on_second_partition(fault),
            Undo::Squeezed { power } => {
                (0..self.swarm.node_count).for_each(|node| self.crash(node, power));
            }
        }
    }

    /// A random node that is not permanently down.
    pub(crate) fn any_node(&self, rng: &mut Rng) -> Party {
        let is_available = |node: &Party| !self.nodes[*node].is_permanently_down;
        let all: Vec<Party> = (0..self.swarm.node_count).filter(is_available).collect();
        rng.pick(&all)
    }

    /// Ends all faults and restarts the nodes that are down.
    pub(crate) fn heal(&mut self) {
        self.in_burst = false;
        self.burst_epoch += 1;
        self.swarm.disable_faults();
        self.trace.emit(Lane::World, "calm", format_args!("faults end"));
        self.network.heal();
        let Swarm { delay, delay_spread, .. } = self.swarm;
        let latest = self.now.after(delay).after(delay_spread);
        for (id, direction, sent) in self.network.expedite(latest) {
            self.schedule_delivery(id, direction, sent);
        }
        for node in 0..self.swarm.node_count {
            let machine = &mut self.nodes[node];
            machine.swapped = None;
            machine.is_full = false;
            machine.turn_factor = 1;
            machine.trigger = None;
            machine.next_crash_countdown = None;
            machine.stuck_until = Nanos(0);
            // Restart the process so that recovery detects the corruption.
            if machine.has_latent_damage {
                self.stop(node, false);
            }
            let machine = &mut self.nodes[node];
            if machine.is_permanently_down {
                continue;
            }
            if let Some(process) = &mut machine.process {
                process.crash_countdown = None;
                // End any stall.
                process.busy_until = self.now;
                self.reschedule_turn(node, self.now);
            } else {
                self.schedule(self.now, Event::Start { node });
            }
        }
    }
}
