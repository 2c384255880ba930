//! Whole clusters on one virtual clock: what ships is what is simulated, but for bytes on a real
//! disk and a real wire.
//!
//! Every node is a shard with a disk and a clock of its own, driven as a real loop drives it. A run
//! has bursts of faults, and after each the cluster must heal within a bounded time. After
//! every step of any node the oracle checks what must never be violated; a run that violates it is a
//! [`Failure`]. All chance comes from one seed: a seed that fails does so again.
//!
//! | file | noun |
//! | --- | --- |
//! | `swarm`, `shown`, `schedule` | what a seed is made of, and for people; which faults it has, and when |
//! | `faults`, `cuts`, `damage`, `relay` | what goes wrong with processes and clocks, networks, disks; with a disk between two cuts |
//! | `full_disk` | one disk that stays full |
//! | `world`, `turn`, `wire`, `desks` | the heap of events; what loops, connections and clients do |
//! | `operator` | changes of logs and members, through the catalog |
//! | `requests` | the catalog's request path, in a cluster of its own |
//! | `misroute`, `sharded` | wrong addresses; several shards per node |
//! | `node`, `link`, `clock`, `disk`, `network` | the machines, and what is between them |
//! | `client`, `producer`, `reader`, `caller` | who uses the cluster |
//! | `oracle`, `ledger`, `runs`, `trims` | what must be true of logs and disks, and of where they begin |
//! | `history`, `linear` | what must be true of answers |
//! | `calm`, `patience` | what must not happen while nothing is wrong; how soon all must be well again |
//! | `scenario`, `graphs` | stories told by scripts; every way of linking a few nodes |
//! | `tap` | messages and blocks, for the interactive simulator |
//! | `chance`, `marks`, `trace` | the seed; what happened; the proof that it replays |
//! | `failure`, `shrink` | a run that broke something; the least of it that still does |

mod caller;
mod calm;
mod chance;
mod client;
mod clock;
mod cuts;
mod damage;
mod desks;
mod disk;
#[cfg(test)]
mod elections;
mod failure;
mod faults;
mod full_disk;
pub mod graphs;
mod history;
mod ledger;
mod linear;
mod link;
mod marks;
mod misroute;
mod network;
mod node;
mod operator;
mod oracle;
mod patience;
mod producer;
mod reader;
mod relay;
mod requests;
mod runs;
pub mod scenario;
mod schedule;
mod sharded;
mod shown;
mod shrink;
mod swarm;
mod tap;
mod tokens;
mod trace;
#[cfg(test)]
mod trial;
mod trims;
mod turn;
mod wire;
mod world;

pub use failure::Failure;
pub use marks::Marks;
pub use shrink::{Shrunk, shrink};
pub use swarm::{Choice, Fault, Swarm};
pub use trace::{Lane, Record, Sink, Standing};
#[doc(hidden)]
pub use {sharded::run_sharded, shrink::shrink_sharded};

use calm::Calm;
use client::Role;
use failure::{Broken, caught};
use faults::STOP_PATIENCE;
use patience::Patience;
use reader::Reader;
use swarm::PATIENCE_MAX;
use trace::Trace;
use world::World;

use crate::id::Nanos;
use crate::raft::Raft;
use crate::shard::Shard;
use crate::topology::CATALOG;

/// Once nothing is wrong every producer must be acknowledged within so many election timeouts.
const ACK_TIMEOUT_COUNT: u64 = 12;
/// And from then on every replica must have everything within so many.
const WHOLE_TIMEOUT_COUNT: u64 = 20;
/// However long timeouts have become, it is over by then.
const ACK_SPAN: Nanos = Nanos::from_millis(36_000);
/// The same where ten round trips are more than the longest timeout that there is: then votes of three or
/// four nodes cross in every second election, and eight of those in a row are seen once in some thousand
/// runs.
const FAR_ACK_SPAN: Nanos = Nanos::from_millis(144_000);
/// And every replica has everything by then. Where acknowledgements were slower than [`ACK_SPAN`], what is
/// left of it then is counted from there.
const HEAL_SPAN: Nanos = Nanos::from_millis(60_000);
/// Every operation ends within this time after the faults, under load, on a fast network.
const CHANGES_SPAN: Nanos = Nanos::from_millis(30_000);

/// Some hundred appends take no longer than this.
const QUOTA_SPAN: Nanos = Nanos::from_millis(120_000);
/// A whole log is read, and what of it is damaged is mended, within so many of the times that nodes wait
/// for a leader on such a network; and this.
const AUDIT_PATIENCE_COUNT: u64 = 1_200;
const AUDIT_SPAN: Nanos = Nanos::from_millis(60_000);
/// Measurements of a burst are forgotten by then: two windows.
const SETTLE_SPAN: Nanos = Nanos::from_millis(25_000);
/// A calm is watched for so long, where a run has none of its own.
const WATCH_SPAN: Nanos = Nanos::from_millis(5_000);
/// No run of ten minutes has that many events: one that does is a storm.
const EVENT_COUNT_MAX: u64 = 10_000_000;
/// As long as a seed's own run is at most.
const USUAL_SPAN: Nanos = Nanos::from_millis(600_000);
/// A longer run may have so many more for each election timeout beyond that.
const TIMEOUT_EVENT_COUNT_MAX: u64 = 5_000;

/// What a run came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Equal for two runs of a seed.
    pub trace_sum: u128,
    /// What happened.
    pub marks: Marks,
    /// Events carried out.
    pub event_count: u64,
    /// From the end of faults until everything was whole again.
    pub heal_span: Nanos,
}

/// Plays one run to its end.
///
/// # Errors
/// What broke, if anything that must hold does not.
pub fn run(swarm: &Swarm, sink: Option<Sink<'_>>) -> Result<Report, Box<Failure>> {
    let mut world = World::new(swarm.clone(), Trace::new(sink));
    caught(|| play(&mut world)).map_err(|broken| {
        let Broken { invariant, detail } = broken;
        world
            .trace
            .say(Lane::World, "broken", format_args!("{invariant}"));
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

/// Bursts of faults; after each the cluster heals, and is quiet until the next.
fn play(world: &mut World<'_>) -> Report {
    let bursts = schedule::bursts(&world.swarm);
    let fault_span = world.swarm.fault_span;
    let mut heal_max = Nanos(0);
    if world.swarm.has_changes() {
        requests::run(world.swarm.seed);
        world.add_operator();
    }
    world.begin();
    for (number, burst) in bursts.iter().enumerate() {
        run_until(world, burst.from);
        let acked = world.marks.acked;
        world.rage(burst);
        run_until(world, burst.until);
        let span = heal(world, acked);
        heal_max = heal_max.max(span);
        if world.wild.calm_stop {
            stop_in_peace(world);
        }
        let next = bursts.get(number + 1);
        be_quiet(world, next.map_or(fault_span, |next| next.from));
    }
    if world.swarm.is_watched {
        let until = world.now.after(SETTLE_SPAN).after(WATCH_SPAN);
        be_quiet(world, until);
    }
    full_disk::outlast(world);
    audit(world);
    if world.wild.ruin {
        ruin(world);
    }
    Report {
        trace_sum: world.trace.sum(),
        marks: world.marks.clone(),
        event_count: world.trace.event(),
        heal_span: heal_max,
    }
}

/// As many events as a run may have.
fn event_count_max(world: &World<'_>) -> u64 {
    let longer = world.wild.fault_span.since(USUAL_SPAN);
    let timeout_count = longer.0 / world.wild.patience().0;
    EVENT_COUNT_MAX + TIMEOUT_EVENT_COUNT_MAX * timeout_count
}

fn next(world: &mut World<'_>) {
    let is_many = world.trace.event() >= event_count_max(world);
    assert!(!is_many, "a storm of events");
    assert!(world.next(), "there is always something to come");
}

fn run_until(world: &mut World<'_>, moment: Nanos) {
    while world.now < moment {
        next(world);
    }
}

/// Faults end; within a bounded time everything works again and every replica has everything. Says
/// how long that took, without the time in which there was only more work to do: `acked` appends
/// were acknowledged before the burst.
fn heal(world: &mut World<'_>, acked: u64) -> Nanos {
    world.heal();
    let cut_off = world.cut_off_minority();
    expect_acks(world);
    let is_far = world.swarm.patience() >= PATIENCE_MAX;
    let ack_span = if is_far { FAR_ACK_SPAN } else { ACK_SPAN };
    let begun = Patience::new(world);
    let mut span = wait_for(world, ack_span, Phase::Acks);
    begun.judge(ACK_TIMEOUT_COUNT, world);
    // In every other burst the majority does without the minority for longer than that.
    let is_long = world.era.is_multiple_of(4);
    if !is_long {
        world.take_down(&cut_off);
    }
    let quota = world.swarm.quota;
    wait_for(world, QUOTA_SPAN, Phase::Quota(acked.saturating_add(quota)));
    if is_long {
        world.take_down(&cut_off);
    }
    if world.swarm.shape.catch_up_size == 1 {
        // One block per chunk cannot overtake the producers.
        rest(world);
    }
    let is_quick = quota == 0;
    wait_for(
        world,
        if is_quick {
            CHANGES_SPAN
        } else {
            Nanos(20 * CHANGES_SPAN.0)
        },
        Phase::Changes,
    );
    if quota > 0 {
        // What is still appended before the next burst is only there to be in the way.
        let every = &mut world.swarm.append_every;
        *every = Nanos(8 * every.0);
    }
    rest(world);
    let begun = Patience::new(world);
    let mut left = HEAL_SPAN.0 - span.min(ACK_SPAN).0;
    for phase in [Phase::Answers, Phase::Convergence] {
        let taken = wait_for(world, Nanos(left), phase);
        left -= taken.0;
        span = span.after(taken);
    }
    begun.judge(WHOLE_TIMEOUT_COUNT, world);
    world.check_topology();
    span
}

/// Every producer must get an acknowledgement from now on.
fn expect_acks(world: &mut World<'_>) {
    for desk in &mut world.desks {
        if let Role::Producer(producer) = &mut desk.client.role {
            producer.expect();
        }
    }
}

/// Clients have no work.
fn rest(world: &mut World<'_>) {
    for desk in &mut world.desks {
        match &mut desk.client.role {
            Role::Producer(producer) => producer.stop(),
            Role::Reader(reader) => reader.stop(),
            Role::Caller(_) => {}
        }
    }
}

/// Under load and with nothing wrong, a node is asked to stop, most often one that leads: it owes
/// nobody anything in time, no append ends in doubt for it, and who was handed over to leads on.
fn stop_in_peace(world: &mut World<'_>) {
    let node_count = world.swarm.node_count;
    let is_in = |machine: &node::Node| !machine.is_out && !machine.is_damaged;
    // Where the others are no majority, nobody can lead instead.
    if node_count == 2 || !world.nodes.iter().all(is_in) {
        return;
    }
    world.load(true);
    // Whoever is handed over to must reach the others: what a partition cut is dialled with pauses.
    wait_for(world, HEAL_SPAN, Phase::Links);
    let patience = world.swarm.patience();
    run_until(world, world.now.after(Nanos(4 * patience.0)));
    let leader = shards(world).position(|shard| shard.rafts().any(Raft::is_leader));
    let any = world.chance.below(node_count as u64) as usize;
    let node = leader.filter(|_| !world.chance.one_in(4)).unwrap_or(any);
    let (life, calm) = (world.nodes[node].life, Calm::new(world));
    assert!(world.ask_to_stop(node), "all are up, and none was asked");
    let from = world.now;
    while world.nodes[node].life == life {
        next(world);
    }
    let span = world.now.since(from);
    run_until(world, world.now.after(Nanos(10 * patience.0)));
    // With so long ways its time may well be too short.
    if patience < STOP_PATIENCE {
        calm.judge_stop(span, world);
    }
    rest(world);
    wait_for(world, ACK_SPAN, Phase::Answers);
    wait_for(world, HEAL_SPAN, Phase::Convergence);
}

/// Nothing is wrong: nobody is to be elected in such a time, and no term may grow (once whoever had
/// become impatient or slow in the burst has measured anew).
fn be_quiet(world: &mut World<'_>, until: Nanos) {
    if world.now.after(SETTLE_SPAN) >= until {
        return;
    }
    world.load(false);
    run_until(world, world.now.after(SETTLE_SPAN));
    let calm = Calm::new(world);
    run_until(world, until);
    calm.judge(world);
    world.marks.calms_watched += 1;
}

/// Every disk is damaged; each node must doubt what it lost, or have lost nothing. One alone refuses
/// to start.
fn ruin(world: &mut World<'_>) {
    world.ruin();
    let is_judged = |node: &node::Node| node.is_out || node.process.is_some();
    while !world.nodes.iter().all(is_judged) {
        next(world);
    }
}

/// Every replica's log is read from its beginning to its end: nothing acknowledged is lost, and all
/// hold the same.
fn audit(world: &mut World<'_>) {
    rest(world);
    wait_for(world, HEAL_SPAN, Phase::Answers);
    wait_for(world, HEAL_SPAN, Phase::Convergence);
    world.damage_segment();
    begin_audit(world);
    wait_for(world, audit_span(world), Phase::Audits);
    finish_audit(world);
}

fn audit_span(world: &World<'_>) -> Nanos {
    AUDIT_SPAN.after(Nanos(AUDIT_PATIENCE_COUNT * world.swarm.patience().0))
}

fn begin_audit(world: &mut World<'_>) {
    for node in 0..world.swarm.node_count {
        let groups = match &world.operator {
            None => world.groups.clone(),
            Some(operator) => {
                let held = operator
                    .topology()
                    .logs_of(world.nodes[node].id, world.shard);
                held.map(|(group, _)| group)
                    .filter(|group| *group != CATALOG)
                    .collect()
            }
        };
        for group in groups {
            let position = world.oracle.group(group.0);
            if !world.nodes[node].is_out {
                let auditor = Role::Reader(Reader::auditor(group, position));
                world.add_client(auditor, Some(node));
            }
        }
    }
}

fn finish_audit(world: &World<'_>) {
    world.oracle.check_faults(shards(world));
    let group_of = |id: u64| {
        producers(world)
            .find(|it| it.id == id)
            .expect("a producer of this run")
            .position
    };
    for audit in readers(world).filter_map(Reader::finished) {
        audit.finish(&world.history, group_of);
    }
}

/// Runs until something is so, for a bounded time.
fn wait_for(world: &mut World<'_>, span_max: Nanos, phase: Phase) -> Nanos {
    let from = world.now;
    let deadline = from.after(span_max);
    while !phase.is_over(world) {
        next(world);
        assert!(
            world.now < deadline,
            "not healed in time: {}",
            ailing(world, phase)
        );
    }
    world.now.since(from)
}

/// What is waited for once nothing is wrong any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Every operation has ended.
    Changes,
    /// Every producer has an append acknowledged that it made since.
    Acks,
    /// That many appends are acknowledged in all.
    Quota(u64),
    /// Every producer has an answer to all it made.
    Answers,
    /// Every replica has everything.
    Convergence,
    /// Every node is connected to every other.
    Links,
    /// Every replica's log was read.
    Audits,
}

impl Phase {
    fn is_over(self, world: &World<'_>) -> bool {
        match self {
            Self::Changes => world.are_changes_done(),
            Self::Acks => producers(world).all(producer::Producer::has_fresh_ack),
            Self::Quota(count) => world.marks.acked >= count,
            Self::Answers => producers(world).all(producer::Producer::is_idle),
            Self::Convergence => {
                let expected = world.nodes.iter().filter(|node| !node.is_out).count();
                world.oracle.has_converged(shards(world), expected)
            }
            Self::Links => {
                let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
                let mut links = processes.flat_map(|process| &process.links);
                links.all(|link| link.stream().is_some())
            }
            Self::Audits => readers(world)
                .filter(|reader| reader.is_audit())
                .all(Reader::is_done),
        }
    }
}

fn producers<'w>(world: &'w World<'_>) -> impl Iterator<Item = &'w producer::Producer> {
    world
        .desks
        .iter()
        .filter_map(|desk| match &desk.client.role {
            Role::Producer(producer) => Some(producer),
            Role::Reader(_) | Role::Caller(_) => None,
        })
}

fn readers<'w>(world: &'w World<'_>) -> impl Iterator<Item = &'w Reader> {
    world
        .desks
        .iter()
        .filter_map(|desk| match &desk.client.role {
            Role::Producer(_) | Role::Caller(_) => None,
            Role::Reader(reader) => Some(reader),
        })
}

fn shards<'w>(world: &'w World<'_>) -> impl Iterator<Item = &'w Shard> {
    world
        .nodes
        .iter()
        .filter_map(|node| node.process.as_ref().map(|process| &process.shard))
}

/// What is not well, in words.
fn ailing(world: &World<'_>, phase: Phase) -> String {
    let mut text = format!("waiting for {phase:?}");
    for (node, machine) in world.nodes.iter().enumerate() {
        let Some(process) = &machine.process else {
            continue;
        };
        for raft in process.shard.rafts() {
            let (role, term) = (raft.role(), raft.term());
            let (commit, durable, last) = (raft.commit(), raft.durable(), raft.last());
            text += &format!("\n  node {node} {role:?} in {term}: {commit} {durable} {last}");
            if let Some(log) = machine
                .topology
                .as_ref()
                .and_then(|it| it.logs.get(&raft.group()))
            {
                text += &format!(
                    " in {}, {:?}, {:?}, moving to {:?}",
                    log.name,
                    raft.doubt(),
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
