//! Producers that time out, reconnect, abort and reuse sequences, as librdkafka does.

use std::collections::VecDeque;
use std::ops::Range;

use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::Nanos;

use super::super::step;
use super::kafka::{Connection, Produce, Reply, Value};
use super::{PRODUCER_TIMEOUT_MIN, World};

/// A producer's current connection, and its requests without a reply.
#[derive(Default)]
pub(super) struct Link {
    connection: Option<usize>,
    in_flight: VecDeque<Produce>,
}

enum Event {
    Reply(Produce, Reply),
    TimedOut,
}

/// It has no idempotence, and waits for each acknowledgement.
#[derive(Default)]
pub(super) struct Plain {
    pub(super) id: u8,
    link: Link,
    /// The number of the record that it is sending. All lower ones are acknowledged.
    pub(super) number: u32,
    attempt: u32,
}

/// A transaction that its producer has committed.
pub(super) struct Committed {
    pub(super) values: Vec<Value>,
    /// From the end of the producer's previous transaction to its marker. The offset of `Begin` is no lower bound,
    /// because that step is repeated if its reply is lost.
    pub(super) offsets: Range<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    /// The coordinator takes this step, with this token.
    Step(Operation, u64),
    Sending,
}

#[derive(Default)]
pub(super) struct Transactional {
    pub(super) id: u8,
    link: Link,
    phase: Phase,
    epoch: u32,
    /// The sequence after the last acknowledged record. An abort does not advance it, so later ones are reused.
    sequence: u64,
    last_number: u32,
    /// The records of the transaction, and its batches without an acknowledgement.
    values: Vec<Value>,
    unacknowledged: VecDeque<Produce>,
    has_failed: bool,
    needs_epoch: bool,
    /// Like kafkajs, it never takes a new epoch. Its transactions have one record.
    keeps_epoch: bool,
    /// The refusals since its last commit.
    pub(super) refusal_count: u32,
    /// Where its last transaction ended.
    ended_at: u64,
}

impl Plain {
    pub(super) fn new(id: u8) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn turn(&mut self, world: &mut World) {
        if let Some(Event::Reply(_, Reply::Stored)) = self.link.poll(world) {
            self.number += 1;
        }
        if self.link.in_flight.is_empty() && world.cluster.below(8) == 0 {
            self.attempt += 1;
            let value = Value { producer: self.id, number: self.number, attempt: self.attempt };
            let sent_at = world.cluster.now;
            let request =
                Produce { values: vec![value], timestamp: 0, epoch: None, sequence: 0, sent_at };
            self.link.send(world, request);
        }
    }
}

impl Link {
    fn send(&mut self, world: &mut World, mut request: Produce) {
        let number = *self.connection.get_or_insert_with(|| {
            let node = world.cluster.below(3);
            world.connections.push(Connection::new(node, world.cluster.now));
            world.connections.len() - 1
        });
        request.sent_at = world.cluster.now;
        world.connections[number].unread.push_back(request.clone());
        self.in_flight.push_back(request);
    }

    fn poll(&mut self, world: &mut World) -> Option<Event> {
        let now = world.cluster.now;
        let connection = &mut world.connections[self.connection?];
        if now >= connection.stalled_until
            && let Some(reply) = connection.replies.pop_front()
        {
            return Some(Event::Reply(self.in_flight.pop_front().expect("one was sent"), reply));
        }
        let waited = self.in_flight.front().map_or(Nanos(0), |oldest| now.since(oldest.sent_at));
        if !connection.is_closed && waited <= Nanos(PRODUCER_TIMEOUT_MIN.0 * 3 / 2) {
            return None;
        }
        connection.is_closed_by_producer = true;
        *self = Self::default();
        Some(Event::TimedOut)
    }
}

impl Transactional {
    pub(super) fn new(id: u8) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn keeping_epoch(id: u8) -> Self {
        Self { id, keeps_epoch: true, ..Self::default() }
    }

    pub(super) fn turn(&mut self, world: &mut World) {
        match self.phase {
            Phase::Idle => self.take_step(world, Operation::Begin),
            Phase::Step(operation, token) => match world.coordinator.results.remove(&token) {
                Some(Ok(offset)) => self.on_step(world, operation, offset),
                Some(Err(_)) => self.take_step(world, operation),
                None => {}
            },
            Phase::Sending => self.send(world),
        }
    }

    fn take_step(&mut self, world: &mut World, operation: Operation) {
        world.request_count += 1;
        let token = world.request_count;
        let (records, options) = step(operation, (self.id.into(), self.epoch), (1, token));
        world.coordinator.submit(world.cluster.now, world.group, token, records, options);
        self.phase = Phase::Step(operation, token);
    }

    fn on_step(&mut self, world: &mut World, operation: Operation, offset: u64) {
        self.phase = Phase::Idle;
        match operation {
            Operation::Begin => return self.begin(world),
            Operation::Commit => {
                let values = std::mem::take(&mut self.values);
                world.committed.push(Committed { values, offsets: self.ended_at..offset });
                world.counts.reused += u32::from(self.keeps_epoch && self.refusal_count > 0);
                self.refusal_count = 0;
            }
            _ if std::mem::take(&mut self.needs_epoch) && !self.keeps_epoch => {
                self.epoch += 1;
                self.sequence = 0;
            }
            _ => {}
        }
        self.ended_at = offset;
    }

    fn begin(&mut self, world: &mut World) {
        self.phase = Phase::Sending;
        self.has_failed = false;
        // A program may send the unacknowledged records of an aborted transaction again, with the same timestamps.
        if self.unacknowledged.is_empty() || world.cluster.below(2) == 0 {
            self.unacknowledged.clear();
            let batch_count = if self.keeps_epoch { 1 } else { 1 + world.cluster.below(3) };
            for _ in 0..batch_count {
                let count =
                    if self.keeps_epoch { 1 } else { 1 + world.cluster.below(4) as u32 / 3 };
                let numbers = self.last_number..self.last_number + count;
                self.last_number += count;
                let values = numbers.map(|number| Value { producer: self.id, number, attempt: 0 });
                let values = Vec::from_iter(values);
                let batch =
                    Produce { values, timestamp: 0, epoch: None, sequence: 0, sent_at: Nanos(0) };
                self.unacknowledged.push_back(batch);
            }
        }
        self.values.clear();
        for batch in &mut self.unacknowledged {
            batch.epoch = Some(self.epoch);
            batch.sequence = self.sequence + self.values.len() as u64;
            self.values.extend(&batch.values);
        }
    }

    fn send(&mut self, world: &mut World) {
        match self.link.poll(world) {
            // A success stands for all earlier batches too.
            Some(Event::Reply(request, Reply::Stored)) => {
                self.sequence = self.sequence.max(request.sequences().end);
                self.unacknowledged.retain(|batch| batch.sequence >= self.sequence);
            }
            Some(Event::Reply(_, Reply::Refused)) => {
                self.needs_epoch = true;
                self.refusal_count += 1;
            }
            Some(Event::Reply(_, Reply::Retry) | Event::TimedOut) => self.has_failed = true,
            None => {}
        }
        if !self.link.in_flight.is_empty() {
            return;
        }
        if self.needs_epoch {
            self.take_step(world, Operation::Abort);
        } else if self.unacknowledged.is_empty() {
            self.take_step(world, Operation::Commit);
        } else if self.has_failed && world.cluster.below(2) == 0 {
            self.take_step(world, Operation::Abort);
        } else {
            for batch in &mut self.unacknowledged {
                // Some clients stamp each attempt.
                batch.timestamp += i64::from(self.has_failed && world.cluster.below(2) == 0);
                self.link.send(world, batch.clone());
            }
        }
    }
}
