//! Process faults: crashes, graceful stops, stalls, CPU starvation and clock jumps.

use super::Undo;
use crate::frame::code::RefusedReason;
use crate::id::Nanos;
use crate::sim::report::trace::Lane;
use crate::sim::rng::Rng;
use crate::sim::world::network::Party;
use crate::sim::world::node::Arrival;
use crate::sim::world::{Ending, Event, World};

/// How long a graceful stop may take to drain, as in the real event loop.
pub(crate) const STOP_TIMEOUT: Nanos = Nanos::from_millis(1_000);
/// How long the process then waits for writes in flight.
const WRITE_TIMEOUT: Nanos = Nanos::from_millis(2_000);

impl World<'_> {
    pub(super) fn crash_one(&mut self, rng: &mut Rng) {
        let power = rng.per_mille(self.swarm.power_per_mille);
        let node = self.any_node(rng);
        if rng.one_in(2) {
            self.crash(node, power);
        } else {
            let crash_countdown = rng.below(30);
            if let Some(process) = &mut self.nodes[node].process {
                process.crash_countdown = Some(crash_countdown);
            }
        }
    }

    pub(super) fn crash_all(&mut self, rng: &mut Rng) {
        let power = rng.per_mille(self.swarm.power_per_mille);
        (0..self.swarm.node_count).for_each(|node| self.crash(node, power));
    }

    pub(super) fn crash_twice(&mut self, rng: &mut Rng) {
        let power = rng.per_mille(self.swarm.power_per_mille);
        let node = self.any_node(rng);
        self.nodes[node].next_crash_countdown = Some(rng.below(12));
        self.crash(node, power);
    }

    /// Requests a graceful stop, as a service manager would. Returns false if the process is down or already
    /// stopping.
    pub(crate) fn request_stop(&mut self, node: Party) -> bool {
        let generation = self.nodes[node].generation;
        let Some(process) = &mut self.nodes[node].process else {
            return false;
        };
        if process.stop_by.is_some() {
            return false;
        }
        process.stop_by = Some(self.now.after(STOP_TIMEOUT));
        self.marks.stops += 1;
        self.trace.emit(Lane::Node(node), "stop", format_args!("requested"));
        self.arrive(node, generation, Arrival::Stop);
        true
    }

    /// Finishes a graceful stop: drops new input, waits for writes in flight, exits and schedules a restart.
    pub(crate) fn exit(&mut self, node: Party) {
        let (now, machine) = (self.now, &mut self.nodes[node]);
        let process = machine.process.as_mut().expect("the process is running");
        if !process.is_exiting {
            process.is_exiting = true;
            process.stop_by = Some(now.after(WRITE_TIMEOUT));
            self.marks.stops_in_peace += u64::from(process.shard.is_gone());
        }
        process.inbox.clear();
        let until = process.stop_by.expect("set by the stop request");
        if !machine.disk.is_idle() && now < until {
            return self.schedule_turn(node, until);
        }
        self.end_process(node, Ending::Stopped);
        let restart =
            if self.in_burst { self.rng.about(self.swarm.restart_span) } else { Nanos(0) };
        self.schedule(now.after(restart), Event::Start { node });
    }

    /// Evicts a random subset of a node's peer and client connections, as overload or timeouts would.
    pub(super) fn evict_connections(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        let generation = self.nodes[node].generation;
        let Some(process) = &self.nodes[node].process else {
            return;
        };
        let one_in = rng.between(1, 4);
        let connections: Vec<_> = process.connections.keys().copied().collect();
        for connection in connections {
            if rng.one_in(one_in) {
                let reason = rng.pick(&[
                    RefusedReason::Overloaded,
                    RefusedReason::SlowReader,
                    RefusedReason::TimedOut,
                ]);
                self.marks.turned_away += 1;
                self.arrive(node, generation, Arrival::Evicted(connection, reason));
            }
        }
    }

    /// Stalls a random node's event loop. Returns false if that node is down.
    pub(super) fn stall(&mut self, rng: &mut Rng, mean: Nanos) -> bool {
        let node = self.any_node(rng);
        let until = self.now.after(rng.about(mean));
        let Some(process) = &mut self.nodes[node].process else {
            return false;
        };
        process.busy_until = process.busy_until.max(until);
        self.marks.stalls += 1;
        self.trace.emit(
            Lane::Node(node),
            "stall",
            format_args!("until {} ms", until.0 / 1_000_000),
        );
        self.reschedule_turn(node, until);
        true
    }

    /// Freezes a process as `SIGSTOP` does, for two election timeouts on average.
    pub(super) fn freeze(&mut self, rng: &mut Rng) {
        let timeout = self.swarm.election_timeout();
        let is_frozen = self.stall(rng, Nanos(timeout.0 * 2));
        self.marks.freezes += u64::from(is_frozen);
    }

    pub(super) fn starve(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        self.marks.starvations += 1;
        self.nodes[node].turn_factor = rng.between(10, 100);
        let span = rng.about(self.swarm.stall_span);
        self.schedule_undo(span, Undo::Starved(node));
    }

    pub(super) fn jump_clock(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        let span = rng.about(self.swarm.election_timeout());
        if let Some(process) = &mut self.nodes[node].process {
            self.marks.clock_jumps += 1;
            process.clock.jump(self.now, span);
            self.schedule_turn(node, self.now);
        }
    }
}
