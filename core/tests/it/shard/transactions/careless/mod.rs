//! Careless Kafka producers under seeded faults, with real shards and real clients.
//!
//! The producers time out, abort, reuse sequences, reconnect and leave old requests in the network. Nodes restart and
//! are cut off, so leaders and majorities come and go.

mod kafka;
mod listener;
mod producers;

use ringwood_core::bugs::{Bug, inject};
use ringwood_core::client::{Isolation, StoredMessage};
use ringwood_core::frame::code::ReadMode;
use ringwood_core::id::{GroupId, Nanos, Offset};

use self::kafka::{Connection, Value};
use self::listener::Listener;
use self::producers::{Committed, Plain, Transactional};
use super::{LONG, request};
use crate::support::Cluster;
use crate::support::remote::Remote;
use ringwood_core::shard::Shape;

/// A tenth of the real one, so that a run has many timeouts.
const PRODUCER_TIMEOUT_MIN: Nanos = Nanos::from_millis(100);
const TURN_COUNT: usize = 10_000;

/// What a run has exercised.
#[derive(Debug, Default)]
struct Counts {
    probes: u32,
    abandoned: u32,
    changed_retries: u32,
    conflicts: u32,
    /// The commits that followed a refusal in the same epoch.
    reused: u32,
    committed: u32,
}

struct World {
    cluster: Cluster,
    group: GroupId,
    listeners: Vec<Listener>,
    connections: Vec<Connection>,
    coordinator: Remote,
    reader: Remote,
    request_count: u64,
    /// The committed records, by offset.
    log: Vec<StoredMessage>,
    /// The node that reaches neither its peers nor its producers.
    isolated: Option<usize>,
    heals_at: Nanos,
    committed: Vec<Committed>,
    /// What a leader has read after its producer left, unless it has lost the log in between.
    late_at_leader: Vec<Value>,
    counts: Counts,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::seeded(3, Shape::SMALL, seed);
        let mut world = Self {
            group: cluster.create(&[0, 1, 2]),
            listeners: Vec::from_iter((0..3).map(|node| Listener::new(node, cluster.now))),
            cluster,
            connections: Vec::new(),
            coordinator: Remote::new(1, LONG),
            reader: Remote::new(1, LONG),
            request_count: 0,
            log: Vec::new(),
            isolated: None,
            heals_at: Nanos(0),
            committed: Vec::new(),
            late_at_leader: Vec::new(),
            counts: Counts::default(),
        };
        world.fetch();
        world
    }

    /// Replaces the cut links with those between these pairs of nodes.
    fn cut(&mut self, pairs: &[(usize, usize)]) {
        self.cluster.cut = pairs.iter().flat_map(|&(a, b)| [(a, b), (b, a)]).collect();
        for (node, listener) in self.listeners.iter_mut().enumerate() {
            let peers = (0..3).filter(|peer| self.cluster.cut.contains(&(node, *peer)));
            listener.remote.unreachable = peers.collect();
        }
    }

    fn restart(&mut self, node: usize) {
        self.cluster.restart(node);
        let now = self.cluster.now;
        self.listeners[node] = Listener::new(node, now);
        let remotes = self.listeners.iter_mut().map(|listener| &mut listener.remote);
        for remote in remotes.chain([&mut self.coordinator, &mut self.reader]) {
            remote.disconnect(now);
        }
        for connection in self.connections.iter_mut().filter(|it| it.node == node) {
            connection.is_closed = true;
            connection.accepted.clear();
        }
    }

    /// Starts at most one fault, once the previous one has ended.
    fn disturb(&mut self) {
        let now = self.cluster.now;
        if now < self.heals_at {
            return;
        }
        self.cut(&[]);
        self.isolated = None;
        let node = self.cluster.below(3);
        let until = now.after(Nanos::from_millis(100 + self.cluster.below(500) as u64));
        match self.cluster.below(1_000) {
            0..4 => {
                self.cut(&[(node, (node + 1) % 3), (node, (node + 2) % 3)]);
                self.isolated = Some(node);
                self.heals_at = until;
            }
            4 => {
                self.cut(&[(0, 1), (0, 2), (1, 2)]);
                self.heals_at = until;
            }
            5 => self.restart(node),
            // A replica that is behind then needs a snapshot.
            6..10 => _ = self.cluster.nodes[node].send_trim(self.group.0, self.log.len() as u64),
            // The link of one producer loses packets.
            10..20 if !self.connections.is_empty() => {
                let age = self.cluster.below(self.connections.len().min(6));
                let newest = self.connections.len() - 1;
                if self.connections[newest - age].accepted.is_empty() {
                    self.connections[newest - age].stalled_until = until;
                }
            }
            _ => {}
        }
    }

    fn fetch(&mut self) {
        let request = request(self.log.len() as u64, 5, ReadMode::Committed);
        self.reader.fetch(self.cluster.now, self.group, 0, request, Isolation::None);
    }

    fn turn(&mut self) {
        for number in 0..self.connections.len() {
            let connection = &mut self.connections[number];
            if self.isolated == Some(connection.node) && connection.stalled_until < self.heals_at {
                let backoff = Nanos::from_millis(self.cluster.below(400) as u64);
                connection.stalled_until = self.heals_at.after(backoff);
            }
            self.turn_connection(number);
        }
        (0..3).for_each(|node| self.turn_listener(node));
        self.coordinator.turn(&mut self.cluster);
        self.reader.turn(&mut self.cluster);
        if let Some(result) = self.reader.fetches.remove(&0) {
            if let Ok(fetched) = result {
                let from = Offset(self.log.len() as u64);
                self.log.extend(fetched.messages(self.group, from).unwrap());
            }
            self.fetch();
        }
        self.cluster.run(1);
    }

    fn values(producer: u8, stored: &[StoredMessage]) -> Vec<Value> {
        let values = stored.iter().filter_map(|stored| Value::of(&stored.message));
        values.filter(|value| value.producer == producer).collect()
    }

    /// Each acknowledged record is stored, and no copy of it follows a later record.
    fn check_order(&self, producer: &Plain) -> Result<(), String> {
        let mut next = 0;
        for value in Self::values(producer.id, &self.log) {
            if value.number == next {
                next += 1;
            } else if value.number + 1 != next && !self.late_at_leader.contains(&value) {
                return Err(format!("out of order: {value:?} follows record {}", next - 1));
            }
        }
        if next < producer.number {
            return Err(format!("lost: record {next} of producer {}", producer.id));
        }
        Ok(())
    }

    /// Without a new epoch, a late request can join a later transaction, as in Kafka. If it arrives first, the batch
    /// with the same sequence counts as its retry.
    fn check_whole(&self, Committed { values, offsets }: &Committed) -> Result<(), String> {
        let stored = &self.log[offsets.start as usize..offsets.end as usize];
        let stored = Self::values(values[0].producer, stored);
        let is_late = |stored: &Value| stored.number < values[0].number;
        let fills = |(stored, value): (&Value, &Value)| stored == value || is_late(stored);
        if stored.len() >= values.len() && stored.iter().zip(values).all(fills) {
            return Ok(());
        }
        Err(format!("torn transaction: {values:?} is stored as {stored:?} in {offsets:?}"))
    }
}

fn play(seed: u64) -> Result<Counts, String> {
    let mut world = World::new(seed);
    let mut plain = [1, 2, 3].map(Plain::new);
    let mut transactional = [
        Transactional::new(4),
        Transactional::new(5),
        Transactional::new(6),
        Transactional::keeping_epoch(7),
    ];
    for _ in 0..TURN_COUNT {
        world.disturb();
        plain.iter_mut().for_each(|producer| producer.turn(&mut world));
        transactional.iter_mut().for_each(|producer| producer.turn(&mut world));
        world.turn();
    }
    // All old requests arrive, and the reader reaches the end.
    world.cut(&[]);
    world.isolated = None;
    (0..2_000).for_each(|_| world.turn());

    plain.iter().try_for_each(|producer| world.check_order(producer))?;
    world.committed.iter().try_for_each(|transaction| world.check_whole(transaction))?;
    if let Some(stuck) = transactional.iter().find(|producer| producer.refusal_count > 20) {
        return Err(format!("stuck: producer {} is refused again and again", stuck.id));
    }
    world.counts.committed = world.committed.len() as u32;
    Ok(world.counts)
}

#[test]
fn committed_transactions_are_whole_and_acknowledged_records_in_order() {
    let mut runs = Vec::new();
    for seed in crate::environment::seeds(4) {
        runs.push(play(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken}")));
    }
    let is_exercised = |count: fn(&Counts) -> u32| runs.iter().any(|run| count(run) > 0);
    assert!(
        is_exercised(|run| run.probes)
            && is_exercised(|run| run.abandoned)
            && is_exercised(|run| run.changed_retries)
            && is_exercised(|run| run.conflicts)
            && is_exercised(|run| run.reused)
            && is_exercised(|run| run.committed),
        "{runs:?}"
    );
}

/// Each of these bugs is a rule of release 0.1.6.
#[test]
fn the_checks_catch_a_missing_rule() {
    for (bug, expected) in [
        (Bug::ReusedSequenceAcknowledged, "torn transaction"),
        (Bug::AbandonedBatchForwarded, "out of order"),
        (Bug::AcknowledgedBehindFailure, "torn transaction"),
    ] {
        inject(Some(bug));
        let broken = (0..30).find_map(|seed| play(seed).err());
        inject(None);
        assert!(broken.as_ref().is_some_and(|it| it.starts_with(expected)), "{bug:?}: {broken:?}");
    }
}
