//! Deterministic simulation of whole clusters on one virtual clock.
//!
//! Each node runs the real shard, journal, recovery and Raft code. Disks, networks, clocks and the event
//! loop are models; `docs/internals/testing.md` lists what is not simulated. A run has bursts of
//! faults, and after each the cluster must recover within a bounded time. The oracle checks
//! invariants after every step of any node, and a violation ends the run with a [`Failure`]. All
//! randomness comes from one seed, so failures replay exactly.
//!
//! | module | purpose |
//! | --- | --- |
//! | this one | the phases of a run: faults, recovery, a fault-free period and the final audit |
//! | `plan` | a seed's options and fault schedule, and their minimisation |
//! | `world` | the event queue, and models of the machines and the network |
//! | `faults` | process, network and disk faults; an operator who changes logs and members |
//! | `clients` | model producers and readers, and a host for the real client |
//! | `second_pass` | repeats the first burst with real clients, or with an archive, a restore and revocations |
//! | `check` | the invariants |
//! | `report` | failures, coverage counters and the trace |
//! | `requests`, `recoveries` | the catalog's request path, and rival recoveries, each in a cluster of its own |
//! | `scenario`, `graphs` | scripted scenarios; all connectivity graphs of small clusters |

mod check;
mod clients;
mod faults;
pub mod graphs;
mod plan;
mod recoveries;
mod report;
mod requests;
mod rng;
pub mod scenario;
mod second_pass;
mod world;

pub use plan::shrink::{Shrunk, shrink};
pub use plan::swarm::{Choice, Fault, Swarm};
pub use report::failure::Failure;
pub use report::marks::Marks;
pub use report::trace::{Lane, Record, Sink, Standing};
pub use {plan::shrink::shrink_sharded, world::sharded::run_sharded};

use check::liveness::RecoveryTimer;
use check::quiet_period::QuietPeriod;
use clients::AnyClient;
use clients::model::Role;
use clients::producer::Producer;
use clients::reader::Reader;
use clients::real::RealClient;
use faults::full_disk;
use faults::process::STOP_TIMEOUT;
use plan::schedule;
use plan::swarm::ELECTION_TIMEOUT_MAX;
use report::failure::{Violation, caught};
use report::trace::Trace;
use world::World;
use world::node::Node;

use crate::id::Nanos;
use crate::raft::Raft;
use crate::shard::Shard;
use crate::topology::CATALOG;

/// After the faults end, every producer must get an acknowledgement within this many election timeouts.
const ACK_TIMEOUT_COUNT: u64 = 12;
/// All replicas must converge within this many election timeouts after the clients stop.
const CONVERGENCE_TIMEOUT_COUNT: u64 = 20;
/// Absolute limit on the wait for acknowledgements, however long the election timeouts have grown.
const ACK_SPAN: Nanos = Nanos::from_millis(36_000);
/// Replaces [`ACK_SPAN`] when ten round trips exceed the maximum election timeout. With three or four nodes,
/// every second election then splits the vote, and eight splits in a row occur once in a few thousand runs.
const FAR_ACK_SPAN: Nanos = Nanos::from_millis(144_000);
/// Absolute limit on the waits for acknowledgements and convergence together. The first counts for at most
/// [`ACK_SPAN`].
const HEAL_SPAN: Nanos = Nanos::from_millis(60_000);
/// Every operation ends within this time after the faults, under load, on a fast network and without a rate
/// limit.
const CHANGES_SPAN: Nanos = Nanos::from_millis(30_000);

/// Time limit for a burst's quota of a few hundred appends.
const QUOTA_SPAN: Nanos = Nanos::from_millis(120_000);
/// The final audit, including rebuilds of corrupt data, may take this many expected election timeouts plus
/// [`AUDIT_SPAN`].
const AUDIT_TIMEOUT_COUNT: u64 = 1_200;
const AUDIT_SPAN: Nanos = Nanos::from_millis(60_000);
/// Time for latency samples from a burst to expire: two measurement windows.
const SETTLE_SPAN: Nanos = Nanos::from_millis(25_000);
/// Time for a drained node to hand over its logs, once another node can take them.
const HANDOVER_SPAN: Nanos = Nanos::from_millis(5_000);
/// Length of the fault-free period that is added to runs with `is_watched`.
const WATCH_SPAN: Nanos = Nanos::from_millis(5_000);
/// Event limit for a ten-minute run. Reaching it indicates a livelock or a message storm.
const EVENT_COUNT_MAX: u64 = 10_000_000;
/// Maximum duration of a run whose options come from its seed.
const USUAL_SPAN: Nanos = Nanos::from_millis(600_000);
/// Extra events allowed per election timeout beyond [`USUAL_SPAN`].
const TIMEOUT_EVENT_COUNT_MAX: u64 = 5_000;

/// The result of a successful run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Digest of the trace. Two runs of a seed have the same digest.
    pub trace_sum: u128,
    /// Coverage counters.
    pub marks: Marks,
    /// Number of events processed.
    pub event_count: u64,
    /// The longest recovery time after any burst of faults.
    pub heal_span: Nanos,
}

/// Runs one simulation to completion.
///
/// # Errors
/// Returns the first invariant violation.
pub fn run(swarm: &Swarm, sink: Option<Sink<'_>>) -> Result<Report, Box<Failure>> {
    let mut world = World::new(swarm.clone(), Trace::new(sink));
    let result = caught(|| {
        let heal_span = play(&mut world);
        second_pass::run(&mut world, swarm);
        Report {
            trace_sum: world.trace.sum(),
            marks: world.marks.clone(),
            event_count: world.trace.event(),
            heal_span,
        }
    });
    result.map_err(|violation| {
        let Violation { invariant, detail } = violation;
        world.trace.emit(Lane::World, "broken", format_args!("{invariant}"));
        Box::new(Failure {
            seed: swarm.seed,
            invariant,
            detail,
            at: world.now,
            event: world.trace.event(),
            trace_sum: world.trace.sum(),
            marks: world.marks.clone(),
        })
    })
}

/// Runs each burst of faults, followed by recovery and a fault-free period. Ends with an audit of all logs.
/// Returns the longest recovery time.
fn play(world: &mut World<'_>) -> Nanos {
    let bursts = schedule::bursts(&world.swarm);
    let fault_span = world.swarm.fault_span;
    let mut heal_max = Nanos(0);
    if world.swarm.has_changes() {
        requests::run(world.swarm.seed);
        recoveries::run(world.swarm.seed);
        world.add_operator();
    }
    world.begin();
    for (number, burst) in bursts.iter().enumerate() {
        run_until(world, burst.from);
        let acked = world.marks.acked;
        world.begin_burst(burst);
        run_until(world, burst.until);
        let span = heal(world, acked);
        heal_max = heal_max.max(span);
        if world.burst_swarm.calm_stop {
            stop_gracefully(world);
        }
        let next = bursts.get(number + 1);
        run_quiet_period(world, next.map_or(fault_span, |next| next.from));
    }
    if world.swarm.is_watched {
        let until = world.now.after(SETTLE_SPAN).after(WATCH_SPAN);
        run_quiet_period(world, until);
    }
    full_disk::run(world);
    audit(world);
    if world.burst_swarm.ruin {
        corrupt_all_disks(world);
    }
    heal_max
}

/// The event limit for this run.
fn event_count_max(world: &World<'_>) -> u64 {
    let longer = world.burst_swarm.fault_span.since(USUAL_SPAN);
    let timeout_count = longer.0 / world.burst_swarm.election_timeout().0;
    EVENT_COUNT_MAX + TIMEOUT_EVENT_COUNT_MAX * timeout_count
}

fn next(world: &mut World<'_>) {
    let is_many = world.trace.event() >= event_count_max(world);
    assert!(!is_many, "event limit exceeded");
    assert!(world.next(), "the event queue is empty");
}

fn run_until(world: &mut World<'_>, time: Nanos) {
    while world.now < time {
        next(world);
    }
}

/// Ends the faults and asserts that the cluster recovers and converges in time. Returns the recovery time,
/// excluding the waits for the append quota and for operations. `acked` is the acknowledgement count before
/// the burst.
fn heal(world: &mut World<'_>, acked: u64) -> Nanos {
    world.heal();
    let cut_off = world.cut_off_minority();
    expect_acks(world);
    let is_far = world.swarm.election_timeout() >= ELECTION_TIMEOUT_MAX;
    let ack_span = if is_far { FAR_ACK_SPAN } else { ACK_SPAN };
    let begun = RecoveryTimer::new(world);
    let mut span = wait_for(world, ack_span, Phase::Acks);
    begun.check(ACK_TIMEOUT_COUNT, world);
    // A real client waits seconds for a silent connection, so only the absolute limit applies to it.
    wait_for(world, ack_span, Phase::RealClients);
    // In every other burst, the minority stays cut off until the quota is reached.
    let is_long = world.burst_epoch.is_multiple_of(4);
    if !is_long {
        world.unblock_links(&cut_off);
    }
    let quota = world.swarm.quota;
    wait_for(world, QUOTA_SPAN, Phase::Quota(acked.saturating_add(quota)));
    if is_long {
        world.unblock_links(&cut_off);
    }
    if world.swarm.shape.catch_up_size == 1 {
        // One block per chunk cannot overtake the producers.
        stop_clients(world);
    }
    let mut topology = world.operator.iter().map(|it| it.topology());
    let is_quick = quota == 0 && topology.all(|it| it.move_rate_limit.is_none());
    wait_for(
        world,
        if is_quick { CHANGES_SPAN } else { Nanos(20 * CHANGES_SPAN.0) },
        Phase::Changes,
    );
    if quota > 0 {
        // Slow the producers down: further appends only need to overlap with the next faults.
        let every = &mut world.swarm.append_every;
        *every = Nanos(8 * every.0);
    }
    stop_clients(world);
    let begun = RecoveryTimer::new(world);
    let mut left = HEAL_SPAN.0 - span.min(ACK_SPAN).0;
    for phase in [Phase::Answers, Phase::Convergence] {
        let taken = wait_for(world, Nanos(left), phase);
        left -= taken.0;
        span = span.after(taken);
    }
    begun.check(CONVERGENCE_TIMEOUT_COUNT, world);
    world.check_topology();
    span
}

/// Requires a new acknowledgement for every producer.
fn expect_acks(world: &mut World<'_>) {
    for client in &mut world.clients {
        match client {
            AnyClient::Model(client) => {
                if let Role::Producer(producer) = &mut client.role {
                    producer.expect();
                }
            }
            AnyClient::Real(client) => client.expect(),
        }
    }
}

/// Stops producers and readers from starting new requests.
fn stop_clients(world: &mut World<'_>) {
    for client in &mut world.clients {
        match client {
            AnyClient::Model(client) => match &mut client.role {
                Role::Producer(producer) => producer.stop(),
                Role::Reader(reader) => reader.stop(),
                Role::Caller(_) => {}
            },
            AnyClient::Real(client) => client.stop(),
        }
    }
}

/// Stops one node gracefully, usually a leader, under load and without faults. It must drain in time, leave
/// no append with an unknown outcome, and hand over to a leader that stays.
fn stop_gracefully(world: &mut World<'_>) {
    let node_count = world.swarm.node_count;
    let is_available = |machine: &Node| !machine.is_permanently_down && !machine.is_damaged;
    // Skip if the remaining nodes might not form a majority.
    if node_count == 2 || !world.nodes.iter().all(is_available) {
        return;
    }
    world.resume_clients(true);
    // The successor must reach its peers, and links broken by a partition reconnect with backoff.
    wait_for(world, HEAL_SPAN, Phase::Links);
    let timeout = world.swarm.election_timeout();
    run_until(world, world.now.after(Nanos(4 * timeout.0)));
    let leader = shards(world).position(|shard| shard.rafts().any(Raft::is_leader));
    let any = world.rng.below(node_count as u64) as usize;
    let node = leader.filter(|_| !world.rng.one_in(4)).unwrap_or(any);
    let (generation, quiet) = (world.nodes[node].generation, QuietPeriod::new(world));
    assert!(world.request_stop(node), "the node is running and not yet stopping");
    let from = world.now;
    while world.nodes[node].generation == generation {
        next(world);
    }
    let span = world.now.since(from);
    run_until(world, world.now.after(Nanos(10 * timeout.0)));
    // On a high-latency network, the stop deadline can legitimately expire.
    if timeout < STOP_TIMEOUT {
        quiet.check_stop(span, world);
    }
    stop_clients(world);
    wait_for(world, ACK_SPAN, Phase::Answers);
    wait_for(world, HEAL_SPAN, Phase::Convergence);
}

/// Runs without faults until `until`. Once the burst's latency samples have expired, asserts that there are
/// no spurious elections or term changes.
fn run_quiet_period(world: &mut World<'_>, until: Nanos) {
    if world.now.after(SETTLE_SPAN) >= until {
        return;
    }
    world.resume_clients(false);
    let handover_from = world.now.after(SETTLE_SPAN.since(HANDOVER_SPAN));
    run_until(world, handover_from);
    // A drained node may have to wait for the end of another's rest before it can hand over its logs.
    let rest = shards(world).map(Shard::remaining_rest).max().unwrap_or_default();
    run_until(world, until.min(handover_from.after(rest).after(HANDOVER_SPAN)));
    let quiet = QuietPeriod::new(world);
    run_until(world, until);
    quiet.check(world);
    world.marks.calms_watched += 1;
}

/// Corrupts every disk. Each node must detect its loss or have lost nothing. A single node refuses to start.
fn corrupt_all_disks(world: &mut World<'_>) {
    world.corrupt_all_disks();
    let has_restarted_or_refused = |node: &Node| node.is_permanently_down || node.process.is_some();
    while !world.nodes.iter().all(has_restarted_or_refused) {
        next(world);
    }
}

/// Reads every replica's whole log, and checks that the replicas agree and no acknowledged record is lost.
fn audit(world: &mut World<'_>) {
    stop_clients(world);
    wait_for(world, HEAL_SPAN, Phase::Answers);
    wait_for(world, HEAL_SPAN, Phase::Convergence);
    world.damage_segment();
    begin_audit(world);
    wait_for(world, audit_span(world), Phase::Audits);
    finish_audit(world);
}

fn audit_span(world: &World<'_>) -> Nanos {
    AUDIT_SPAN.after(Nanos(AUDIT_TIMEOUT_COUNT * world.swarm.election_timeout().0))
}

fn begin_audit(world: &mut World<'_>) {
    for node in 0..world.swarm.node_count {
        let groups = match &world.operator {
            None => world.groups.clone(),
            Some(operator) => {
                let held = operator.topology().logs_of(world.nodes[node].id, world.shard);
                held.map(|(group, _)| group)
                    .filter(|group| *group != CATALOG && Some(*group) != world.restored_log())
                    .collect()
            }
        };
        for group in groups {
            let position = world.oracle.group(group.0);
            if !world.nodes[node].is_permanently_down {
                let auditor = Role::Reader(Reader::auditor(group, position));
                world.add_client(auditor, Some(node));
            }
        }
    }
}

fn finish_audit(world: &World<'_>) {
    world.oracle.check_faults(shards(world));
    let group_of = |id: u64| {
        let models = producers(world).map(|it| (it.id, it.position));
        let mut all = models.chain(world.real_clients().map(|it| (it.producer, it.position)));
        all.find(|(producer, _)| *producer == id).expect("a producer of this run").1
    };
    for audit in readers(world).filter_map(Reader::finished) {
        audit.finish(&world.history, group_of);
    }
}

/// Runs until `phase` is complete, and returns the elapsed time. Panics after `span_max`.
fn wait_for(world: &mut World<'_>, span_max: Nanos, phase: Phase) -> Nanos {
    let from = world.now;
    let deadline = from.after(span_max);
    while !phase.is_over(world) {
        next(world);
        assert!(world.now < deadline, "recovery timed out: {}", describe_cluster(world, phase));
    }
    world.now.since(from)
}

/// A condition to wait for after the faults end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Every operation has ended.
    Changes,
    /// Every producer has an acknowledgement for an append made after the faults ended.
    Acks,
    /// Every real client has committed an append and completed a read since the faults ended.
    RealClients,
    /// The total number of acknowledged appends has reached this count.
    Quota(u64),
    /// No producer has an outstanding append.
    Answers,
    /// Every replica has committed and stored the whole log.
    Convergence,
    /// Every node is connected to every other.
    Links,
    /// The restore has ended, if there is one.
    Restore,
    /// Every replica's log was read.
    Audits,
}

impl Phase {
    fn is_over(self, world: &World<'_>) -> bool {
        match self {
            Self::Changes => world.are_changes_done(),
            Self::Acks => producers(world).all(Producer::has_fresh_ack),
            Self::RealClients => world.real_clients().all(RealClient::has_recovered),
            Self::Quota(count) => world.marks.acked >= count,
            Self::Answers => {
                producers(world).all(Producer::is_idle)
                    && world.real_clients().all(RealClient::is_idle)
            }
            Self::Convergence => {
                let expected = world.nodes.iter().filter(|node| !node.is_permanently_down).count();
                world.oracle.has_converged(shards(world), expected)
            }
            Self::Links => {
                let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
                let mut links = processes.flat_map(|process| &process.links);
                links.all(|link| link.stream().is_some())
            }
            Self::Restore => !world.is_restoring(),
            Self::Audits => readers(world).filter(|reader| reader.is_audit()).all(Reader::is_done),
        }
    }
}

fn producers<'w>(world: &'w World<'_>) -> impl Iterator<Item = &'w Producer> {
    world.roles().filter_map(|role| match role {
        Role::Producer(producer) => Some(producer),
        Role::Reader(_) | Role::Caller(_) => None,
    })
}

fn readers<'w>(world: &'w World<'_>) -> impl Iterator<Item = &'w Reader> {
    world.roles().filter_map(|role| match role {
        Role::Producer(_) | Role::Caller(_) => None,
        Role::Reader(reader) => Some(reader),
    })
}

fn shards<'w>(world: &'w World<'_>) -> impl Iterator<Item = &'w Shard> {
    world.nodes.iter().filter_map(|node| node.process.as_ref().map(|process| &process.shard))
}

/// Describes every replica and link, for the message of a missed deadline.
fn describe_cluster(world: &World<'_>, phase: Phase) -> String {
    let mut text = format!("waiting for {phase:?}");
    for (node, machine) in world.nodes.iter().enumerate() {
        let Some(process) = &machine.process else {
            continue;
        };
        for raft in process.shard.rafts() {
            let (role, term) = (raft.role(), raft.term());
            let (commit, durable, last) = (raft.commit(), raft.durable(), raft.last());
            text += &format!("\n  node {node} {role:?} in {term}: {commit} {durable} {last}");
            if let Some(log) = machine.topology.as_ref().and_then(|it| it.logs.get(&raft.group())) {
                text += &format!(
                    " in {}, {:?}, {:?}, moving to {:?}",
                    log.name,
                    raft.possible_loss(),
                    raft.configuration(),
                    log.voters
                );
            }
            for peer in raft.configuration().members() {
                if let Some(progress) = raft.progress(*peer) {
                    let (matched, next, state) =
                        (progress.matched(), progress.next(), progress.state());
                    text += &format!("\n    to {}: {matched} {next} {state:?}", peer.0 - 1);
                }
            }
        }
        for link in &process.links {
            text += &format!("\n    link {} {} {:?}", link.peer, link.lane, link.state);
        }
    }
    text
}

#[cfg(test)]
mod tests;
