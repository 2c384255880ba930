//! Runs a cluster whose nodes have several shards.
//!
//! Shard k of all nodes is one [`World`], with its own disks, connections, clients, faults and
//! oracle. The worlds share one virtual clock. They are coupled as a node's threads are: routers
//! exchange envelopes through bounded queues, and when one shard's process ends, all do. Every
//! second client acts as a single-connection client, whose connection belongs to shard 0.

use std::cell::RefCell;

use super::World;
use super::network::Party;
use super::node::Arrival;
use crate::id::{Nanos, ShardId};
use crate::shard::Effect;
use crate::sim;
use crate::sim::plan::schedule;
use crate::sim::report::failure::caught;
use crate::sim::report::trace::Trace;
use crate::sim::rng::hash;
use crate::sim::{FAR_ACK_SPAN, Failure, Marks, Phase, Record, Report, Sink, Swarm};

/// Envelopes in a shard's queue. Small, so that senders often find it full.
const QUEUE_CAPACITY: usize = 4;

/// An event in one world that affects another shard of the same node.
#[derive(Debug)]
pub(crate) enum Export {
    /// Input for shard 0 from a single-connection client of this world.
    Input(Arrival),
    /// Shard 0's response to a single-connection client of that shard's world.
    Output(ShardId, Effect),
    /// The process has ended, with or without a power cut.
    Ended { power: bool },
}

/// Like [`run`](crate::sim::run), with `shard_count` shards per node.
///
/// # Errors
/// The first invariant that a shard violated.
pub fn run_sharded(
    swarm: &Swarm,
    shard_count: u16,
    sink: Option<Sink<'_>>,
) -> Result<Report, Box<Failure>> {
    if shard_count == 1 {
        return sim::run(swarm, sink);
    }
    let sink = &sink.map(RefCell::new);
    let labelled = |shard: u16| {
        sink.as_ref().map(move |sink| {
            move |record: &Record<'_>| {
                sink.borrow_mut()(&Record {
                    text: format_args!("[shard {shard}] {}", record.text),
                    ..*record
                });
            }
        })
    };
    let mut sinks: Vec<_> = (0..shard_count).map(labelled).collect();
    let worlds = sinks.iter_mut().zip(0..).map(|(sink, shard)| {
        let trace = Trace::new(sink.as_mut().map(|sink| sink as Sink<'_>));
        World::of_shard(options(swarm, shard), ShardId(shard), shard_count, trace)
    });
    let mut cluster = Worlds(worlds.collect());
    let result = caught(|| cluster.play());
    let (mut marks, mut trace_sum, mut event_count) = (Marks::default(), 0_u128, 0);
    for world in &cluster.0 {
        marks.add(&world.marks);
        trace_sum = trace_sum.rotate_left(1) ^ world.trace.sum();
        event_count += world.trace.event();
    }
    match result {
        Ok(heal_span) => Ok(Report { trace_sum, marks, event_count, heal_span }),
        Err(violation) => Err(Box::new(Failure {
            seed: swarm.seed,
            invariant: violation.invariant,
            detail: violation.detail,
            at: cluster.now(),
            event: event_count,
            trace_sum,
            marks,
        })),
    }
}

/// Each shard draws its own faults. Disk corruption concerns one journal, and is left to runs with
/// one shard.
fn options(swarm: &Swarm, shard: u16) -> Swarm {
    Swarm { seed: swarm.seed ^ hash(shard.into()), damage: 0, rot: 0, relay: 0, ..swarm.clone() }
}

/// One world per shard.
struct Worlds<'s>(Vec<World<'s>>);

impl Worlds<'_> {
    /// Returns the longest time that recovery from a burst of faults took.
    fn play(&mut self) -> Nanos {
        let bursts: Vec<_> = self.0.iter().map(|world| schedule::bursts(&world.swarm)).collect();
        let mut heal_max = Nanos(0);
        self.0.iter_mut().for_each(World::begin);
        for (number, burst) in bursts[0].iter().enumerate() {
            self.run_until(burst.from);
            for (world, bursts) in self.0.iter_mut().zip(&bursts) {
                world.begin_burst(&bursts[number]);
            }
            self.run_until(burst.until);
            let from = self.now();
            self.0.iter_mut().for_each(World::heal);
            self.0.iter_mut().for_each(sim::expect_acks);
            self.wait_for(Phase::Acks, FAR_ACK_SPAN);
            self.0.iter_mut().for_each(sim::stop_clients);
            self.wait_for(Phase::Answers, FAR_ACK_SPAN);
            self.wait_for(Phase::Convergence, FAR_ACK_SPAN);
            heal_max = heal_max.max(self.now().since(from));
        }
        self.0.iter_mut().for_each(sim::begin_audit);
        self.wait_for(Phase::Audits, sim::audit_span(&self.0[0]));
        self.0.iter().for_each(sim::finish_audit);
        heal_max
    }

    fn now(&self) -> Nanos {
        self.0[0].now
    }

    fn run_until(&mut self, moment: Nanos) {
        while self.now() < moment {
            self.next();
        }
    }

    fn wait_for(&mut self, phase: Phase, span_max: Nanos) {
        let deadline = self.now().after(span_max);
        while let Some(world) = self.0.iter().find(|world| !phase.is_over(world)) {
            assert!(
                self.now() < deadline,
                "recovery timed out: shard {}, {}",
                world.shard,
                sim::describe_cluster(world, phase)
            );
            self.next();
        }
    }

    /// Runs the earliest event of any world, and applies what it means for the others.
    fn next(&mut self) {
        let due =
            self.0.iter().zip(0..).filter_map(|(world, shard)| Some((world.due_at()?, shard)));
        let (now, shard): (Nanos, usize) = due.min().expect("a timer is always set");
        self.0.iter_mut().for_each(|world| world.now = now);
        sim::next(&mut self.0[shard]);
        while let Some((node, export)) =
            self.0.iter_mut().find_map(|world| world.exports.pop_front())
        {
            match export {
                Export::Input(arrival) => self.arrive(ShardId(0), node, arrival),
                Export::Output(shard, effect) => {
                    self.arrive(shard, node, Arrival::Output(Box::new(effect)))
                }
                Export::Ended { power } => {
                    self.0.iter_mut().for_each(|world| world.crash(node, power))
                }
            }
        }
        for shard in 0..self.0.len() {
            (0..self.0[shard].nodes.len()).for_each(|node| self.flush_router(shard, node));
        }
    }

    fn arrive(&mut self, shard: ShardId, node: Party, arrival: Arrival) {
        let world = &mut self.0[usize::from(shard.0)];
        world.arrive(node, world.nodes[node].generation, arrival);
    }

    fn flush_router(&mut self, shard: usize, node: Party) {
        let sender = self.0[shard].nodes[node].process.as_ref();
        if !sender.is_some_and(|process| process.router.has_backlog()) {
            return;
        }
        let free_slots = |world: &World<'_>| {
            let process = world.nodes[node].process.as_ref();
            process.filter(|process| process.shard.is_open()).map_or(0, |process| {
                let queued = process.inbox.iter().filter(|it| matches!(it, Arrival::Envelope(_)));
                QUEUE_CAPACITY - queued.count()
            })
        };
        let mut free: Vec<usize> = self.0.iter().map(free_slots).collect();
        let mut sent = Vec::new();
        let sender = self.0[shard].nodes[node].process.as_mut().expect("checked above");
        sender.router.flush(|to, envelope| {
            let free = &mut free[usize::from(to.0)];
            if *free == 0 {
                return Some(envelope);
            }
            *free -= 1;
            sent.push((to, envelope));
            None
        });
        for (to, envelope) in sent {
            self.arrive(to, node, Arrival::Envelope(Box::new(envelope)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_requests_survive_faults_and_replay_exactly() {
        let (mut envelope_count, mut marks) = (0, Marks::default());
        for seed in 0..12 {
            let (swarm, shard_count) = (Swarm::new(seed), 2 + seed as u16 % 2);
            let mut count =
                |record: &Record<'_>| envelope_count += u64::from(record.kind == "routed");
            let report = run_sharded(&swarm, shard_count, Some(&mut count)).unwrap();
            assert_eq!(run_sharded(&swarm, shard_count, None).unwrap(), report);
            marks.add(&report.marks);
        }
        assert!(envelope_count > 1_000 && marks.crashes > 0, "{envelope_count} {marks}");
    }
}
