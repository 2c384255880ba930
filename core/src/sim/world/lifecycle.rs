//! Starts and ends the processes of simulated nodes.

use std::ops::Range;

use super::clock::Clock;
use super::network::{Direction, Party};
use super::node::{Process, config};
use super::sharded::Export;
use super::{DueTime, Ending, Event, World, all_groups};
use crate::clocks::NodeTime;
use crate::id::Nanos;
use crate::log::recovery::DiskFault;
use crate::router::Router;
use crate::shard::{self, Effects, OpenError, Setup, Shard, Source};
use crate::sim::check::trims;
use crate::sim::report::trace::Lane;
use crate::sim::rng::hash;
use crate::topology::Topology;

/// `EIO`.
const IO_ERROR: DiskFault = DiskFault { errno: 5 };

impl World<'_> {
    /// Starts a node's process, which recovers from its disk.
    pub(crate) fn start(&mut self, node: Party) {
        let machine = &mut self.nodes[node];
        if machine.process.is_some() || machine.is_permanently_down {
            return;
        }
        machine.has_power = true;
        // The real event loop also syncs these files before reading them.
        machine.disk.sync_pairs();
        machine.disk.open_shared();
        if self.swarm.has_packs() || self.burst_swarm.shared_percent_min().is_some() {
            machine.disk.open_packs();
        }
        machine.generation += 1;
        let generation = machine.generation;
        let drift = self.swarm.drift;
        let drift = self.rng.below(2 * drift.unsigned_abs() + 1) as i64 - drift;
        let first = Nanos(self.rng.below(1 << 40));
        let clock = Clock::new(self.now, first, drift);
        // Derive the seed independently, so that a node's random numbers do not depend on earlier draws of
        // the run.
        let seed = hash(self.swarm.seed ^ hash((node as u64) << 32 | u64::from(generation)));
        let groups = all_groups(&self.swarm, self.placement.shard_count());
        let mut config = config(node, self.founder_count, &groups, seed);
        let topology = machine.topology.clone().unwrap_or_else(|| {
            let topology = Topology::in_service(&config.voters, &config.logs, &self.placement);
            trims::with_retention(&self.burst_swarm, topology).into()
        });
        config.me = machine.id;
        if config.voters.iter().all(|voter| voter.id != config.me) {
            (config.voters, config.logs) = (Vec::new(), Vec::new());
        }
        config.shard = self.shard;
        let (timeout_min, timeout_max) = Shard::ELECTION_TIMEOUTS;
        let setup = Setup {
            // A fault can destroy a founder before all have met, and the checks demand progress.
            awaits_founders: false,
            has_short_turns: self.burst_swarm.defers_upkeep(),
            writes_batches: self.burst_swarm.has_batches(),
            election_timeouts: (timeout_min, self.timeout_max.unwrap_or(timeout_max)),
            read_lease: self.burst_swarm.read_lease(),
            shared_percent_min: self.burst_swarm.shared_percent_min(),
            ..Setup::default()
        };
        let misread = self.misread(node);
        let Self { rng, nodes, swarm, .. } = self;
        let disk = &nodes[node].disk;
        // Read errors can also occur during journal recovery.
        let mut fails_in =
            (self.in_burst && swarm.disk_error > 0 && rng.one_in(4)).then(|| rng.below(8));
        let mut has_failed = false;
        let mut has_misread = false;
        let mut read = |source, position, size| {
            let is_misread = |(bad, range): &(Source, Range<u64>)| {
                let end = position + size as u64;
                *bad == source && position < range.end && range.start < end
            };
            if misread.as_ref().is_some_and(is_misread) {
                has_misread = true;
                return Err(IO_ERROR);
            }
            match &mut fails_in {
                Some(0) => {
                    has_failed = true;
                    return Err(IO_ERROR);
                }
                Some(left) => *left -= 1,
                None => {}
            }
            disk.read(source, position, size, rng)
        };
        let opened = Shard::open(
            clock.local(self.now),
            config,
            &self.placement,
            topology,
            swarm.shape,
            setup,
            &mut read,
        );
        let mut shard = match opened {
            Ok(shard) if !has_failed => shard,
            // The disk failed permanently during recovery. A real process would exit, so discard the
            // recovered state.
            Ok(_) => {
                self.try_again(node);
                return;
            }
            Err(error) => {
                self.on_refused_to_start(node, &error, has_failed || has_misread);
                return;
            }
        };
        let cache_size = shard::Input::ReadCacheSize(self.burst_swarm.read_cache_size(0));
        shard.step(clock.local(self.now), cache_size, &mut Effects::default());
        if self.burst_swarm.serves_one_fetch() {
            let room = shard::Input::ReplyRoom(None, 1);
            shard.step(clock.local(self.now), room, &mut Effects::default());
        }
        if self.skips_pre_vote {
            shard.disable_pre_vote();
        }
        if has_misread {
            self.on_misread(node);
        }
        self.marks.recoveries += u64::from(generation > 1);
        self.nodes[node].has_latent_damage = false;
        self.trace.emit(Lane::Node(node), "start", format_args!("generation {generation}"));
        let shared_files = self.nodes[node].disk.shared_files();
        shared_files.expect(shard.rafts().map(|raft| raft.group()));
        self.oracle.on_opened(node, &shard, &mut self.marks);
        let router = Router::new(self.shard, self.placement.clone());
        let time = NodeTime::new(self.nodes[node].id, self.nodes.len());
        let mut process = Process::new(self.now, shard, router, clock, time, &self.burst_swarm);
        process.crash_countdown = self.nodes[node].next_crash_countdown.take();
        // Retention is checked once a second, so a third of the starts miss a check.
        process.catalog_at = self.now.after(Nanos::from_millis(hash(seed) % 1_500));
        if self.services.is_some() {
            // Objects are dated.
            process.date_at = self.now;
        }
        self.nodes[node].process = Some(process);
        self.check_revocations(node);
        self.update_links(node);
        self.maintain_shared_files(node);
        self.schedule_operator();
        self.schedule_turn(node, self.now);
    }

    /// A refusal to start is only correct if the disk is at fault. After a transient error the node is
    /// restarted; with a corrupt disk it stays down.
    fn on_refused_to_start(&mut self, node: Party, error: &OpenError, has_failed: bool) {
        self.trace.emit(Lane::Node(node), "refuses", format_args!("to start: {error}"));
        if has_failed {
            self.try_again(node);
            return;
        }
        let machine = &mut self.nodes[node];
        assert!(
            machine.is_damaged && !machine.is_misread,
            "recovery fails on an intact disk: node {node}, {error}"
        );
        self.marks.damages_refused += 1;
        machine.is_permanently_down = true;
    }

    /// Schedules a restart after a disk error during recovery.
    fn try_again(&mut self, node: Party) {
        self.marks.disk_errors += 1;
        let again = self.rng.about(self.swarm.restart_span);
        self.schedule(self.now.after(again), Event::Start { node });
    }

    /// Kills a node's process and schedules a restart. With `power`, the machine also loses power.
    pub(crate) fn crash(&mut self, node: Party, power: bool) {
        if self.stop(node, power) {
            let restart = self.rng.about(self.swarm.restart_span);
            self.schedule(self.now.after(restart), Event::Start { node });
        }
    }

    /// Like [`World::crash`], but without a restart. Returns false if no process was running.
    pub(crate) fn stop(&mut self, node: Party, power: bool) -> bool {
        let Some(process) = &self.nodes[node].process else {
            return false;
        };
        self.marks.crashes_in_recovery += u64::from(!process.shard.is_open());
        self.marks.crashes += 1;
        self.marks.power_losses += u64::from(power);
        self.marks.restores_cut += process.snapshots_in_progress();
        self.end_process(node, if power { Ending::PowerLoss } else { Ending::Killed });
        true
    }

    /// Removes a node's process, applies the crash to its disk, and closes its connections.
    pub(crate) fn end_process(&mut self, node: Party, ending: Ending) {
        let machine = &mut self.nodes[node];
        let process = machine.process.take().expect("the process is running");
        // Transient read errors leave no corrupt segments for the next process.
        if !machine.is_misread {
            let corrupt = process.shard.corrupt_segments();
            machine.disk.keep_corrupt(corrupt);
        }
        self.timers[node] = DueTime::NEVER;
        let power = ending == Ending::PowerLoss;
        if self.placement.shard_count() > 1 {
            self.exports.push_back((node, Export::Ended { power }));
        }
        machine.has_power = !power;
        machine.disk.crash(power, &mut self.rng);
        self.marks.removals_undone += machine.disk.undo_removals(&mut self.rng);
        self.undo_undetectable_loss(node);
        self.oracle.on_crash(node);
        let (kind, how) = match ending {
            Ending::Stopped => ("left", "stopped on request"),
            Ending::Killed => ("crash", "ends"),
            Ending::PowerLoss => ("crash", "ends and loses power"),
        };
        self.trace.emit(Lane::Node(node), kind, format_args!("{how}"));
        // The kernel closes what a process had open; a machine without power closes nothing.
        for id in self.network.of_party(node) {
            let stream = self.network.find(id).expect("listed above");
            let direction =
                if stream.dialler.party == node { Direction::Forward } else { Direction::Reverse };
            match direction {
                Direction::Forward => stream.dialler.is_open = false,
                Direction::Reverse => stream.acceptor.is_open = false,
            }
            if power {
                self.network.lose_power(id, direction);
                continue;
            }
            // After a graceful stop, data already sent is still delivered.
            let is_abrupt = ending == Ending::Killed;
            let sent =
                self.network.end(self.now, id, direction, is_abrupt, &self.swarm, &mut self.rng);
            self.schedule_delivery(id, direction, sent);
        }
        self.nodes[node].trigger = None;
    }
}
