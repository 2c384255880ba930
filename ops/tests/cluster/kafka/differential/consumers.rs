//! Draws Fetch requests, and sends each on a pair of connections.

use std::collections::BTreeSet;
use std::fmt;

use fastrand::Rng;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, ForgottenTopic};
use kafka_protocol::protocol::Message;
use ringwood_testing::kafka::Raw;

use super::response::{Batch, Response};
use super::systems::{Both, Broker, Partition, Systems, UNKNOWN_TOPIC};

const SESSIONS_SINCE: i16 = 7;
const NO_SESSION_EPOCH: i32 = -1;

#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) partition: Partition,
    pub(super) offset: i64,
    pub(super) max_bytes: i32,
}

impl fmt::Debug for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?} at {} max {}", self.partition, self.offset, self.max_bytes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Sessionless,
    Opening,
    Incremental,
    WrongEpoch,
    WrongId,
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) kind: Kind,
    pub(super) version: i16,
    pub(super) session_ids: Both<i32>,
    session_epoch: i32,
    /// Its session was opened on another connection, or a full request has come between.
    pub(super) is_displaced: bool,
    pub(super) is_committed_only: bool,
    pub(super) max_bytes: i32,
    min_bytes: i32,
    max_wait_ms: i32,
    named: Vec<Position>,
    forgotten: Vec<Partition>,
}

impl Request {
    fn draw(kind: Kind, version: i16, rng: &mut Rng) -> Self {
        Self {
            kind,
            version,
            session_ids: Both::default(),
            session_epoch: NO_SESSION_EPOCH,
            is_displaced: false,
            is_committed_only: rng.bool(),
            max_bytes: if rng.bool() { 50 << 20 } else { draw_limit(rng) },
            min_bytes: rng.choice([0, 1, 1, 1, 2000, 1 << 20]).unwrap(),
            max_wait_ms: rng.choice([0, 1, 10]).unwrap(),
            named: Vec::new(),
            forgotten: Vec::new(),
        }
    }

    fn encode(&self, broker: &Broker, session_id: i32) -> FetchRequest {
        let mut request = FetchRequest::default()
            .with_session_id(session_id)
            .with_session_epoch(self.session_epoch)
            .with_isolation_level(self.is_committed_only.into())
            .with_max_bytes(self.max_bytes)
            .with_min_bytes(self.min_bytes)
            .with_max_wait_ms(self.max_wait_ms);
        for run in self.named.chunk_by(|a, b| a.partition.topic == b.partition.topic) {
            let partitions = run.iter().map(|position| {
                FetchPartition::default()
                    .with_partition(position.partition.index)
                    .with_fetch_offset(position.offset)
                    .with_partition_max_bytes(position.max_bytes)
            });
            let topic = broker.topics[run[0].partition.topic].clone();
            request.topics.push(topic.with_partitions(partitions.collect()));
        }
        for partition in &self.forgotten {
            let topic = &broker.topics[partition.topic];
            let forgotten = ForgottenTopic::default()
                .with_topic(topic.topic.clone())
                .with_topic_id(topic.topic_id)
                .with_partitions(vec![partition.index]);
            request.forgotten_topics_data.push(forgotten);
        }
        request
    }
}

fn draw_limit(rng: &mut Rng) -> i32 {
    let most = rng.choice([0, 100, 1000, 3000, 20_000, 500_000, 20 << 20]).unwrap();
    rng.i32(0..=most)
}

fn draw_position(systems: &Systems, partition: Partition, rng: &mut Rng) -> Position {
    let mut max_bytes = if rng.bool() { 16 << 20 } else { draw_limit(rng) };
    let Some(log) = systems.logs.get(&partition) else {
        return Position { partition, offset: 0, max_bytes };
    };
    let offset = match rng.u8(..40) {
        0 => rng.choice([-1, -2, i64::MIN]).unwrap(),
        1 => rng.choice([log.end + 1, log.end + 1000, i64::MAX]).unwrap(),
        2 => log.start - 1,
        3..=14 => log.start,
        15..=20 => log.end,
        21..=22 => log.stable_end(),
        _ => rng.i64(log.start..=log.end),
    };
    if rng.u8(..6) == 0 {
        // A limit within a byte of a batch's end.
        let batches = log.batches[log.readable(offset, false)].iter().take(rng.usize(1..=3));
        let size: usize = batches.map(Batch::size).sum();
        max_bytes = (size as i32 + rng.i32(-1..=1)).max(0);
    }
    Position { partition, offset, max_bytes }
}

/// Draws a position for each partition with the chance of `percent`, and sometimes odd ones.
fn draw_positions(systems: &Systems, percent: u8, rng: &mut Rng) -> Vec<Position> {
    let mut partitions = Vec::from_iter(systems.logs.keys().copied());
    partitions.retain(|_| rng.u8(..100) < percent);
    match rng.u8(..40) {
        0 => partitions.push(Partition { topic: 0, index: rng.choice([-1, 99]).unwrap() }),
        1 => partitions.push(Partition { topic: UNKNOWN_TOPIC, index: 0 }),
        2 => partitions.extend(partitions.first().copied()),
        _ => {}
    }
    rng.shuffle(&mut partitions);
    Vec::from_iter(partitions.into_iter().map(|it| draw_position(systems, it, rng)))
}

/// As in Kafka, a partition that is named again keeps its place and takes the new position.
fn merge(positions: &mut Vec<Position>, changes: &[Position]) {
    for change in changes {
        match positions.iter_mut().find(|it| it.partition == change.partition) {
            Some(position) => *position = *change,
            None => positions.push(*change),
        }
    }
}

/// A request and its two responses.
pub(super) struct Exchange {
    connection: usize,
    pub(super) request: Request,
    /// One for each partition of the request or its session, in the order in which Kafka reads them.
    pub(super) positions: Vec<Position>,
    /// The partitions that had records to read, and got none in Ringwood's previous response on this connection.
    pub(super) left_out: BTreeSet<Partition>,
    /// The same partitions in Ringwood's order, in which each has gone to the end when it got records.
    pub(super) rotation: Vec<Partition>,
    pub(super) responses: Both<Response>,
}

impl fmt::Display for Exchange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "  on connection {}: {:?}", self.connection, self.request)?;
        writeln!(out, "  positions: {:?}; left out before: {:?}", self.positions, self.left_out)?;
        write!(out, "  Ringwood: {}  Kafka: {}", self.responses.ringwood, self.responses.kafka)
    }
}

struct Session {
    ids: Both<i32>,
    next_epoch: i32,
    version: i16,
    is_committed_only: bool,
    /// In Kafka's order.
    positions: Vec<Position>,
    is_displaced: bool,
    /// In Ringwood's order.
    rotation: Vec<Partition>,
}

impl Session {
    fn draw_request(&self, systems: &Systems, rng: &mut Rng) -> Request {
        let mut request = Request::draw(Kind::Incremental, self.version, rng);
        request.session_ids = self.ids.clone();
        request.session_epoch = self.next_epoch;
        if rng.u8(..20) > 0 {
            request.is_committed_only = self.is_committed_only;
        }
        request.named = draw_positions(systems, rng.choice([0, 20]).unwrap(), rng);
        if rng.u8(..8) == 0 {
            request.forgotten.extend(rng.choice(&self.positions).map(|it| it.partition));
        }
        request.is_displaced = self.is_displaced;
        if rng.u8(..30) == 0 {
            request.kind = Kind::WrongEpoch;
            request.session_epoch += rng.i32(1..=2);
        } else if rng.u8(..30) == 0 {
            request.kind = Kind::WrongId;
            request.session_ids = self.ids.map(|id| id ^ 0x5555);
        }
        request
    }

    /// Takes the changes of an incremental request.
    fn update(&mut self, request: &Request) {
        self.next_epoch += 1;
        merge(&mut self.positions, &request.named);
        self.positions.retain(|it| !request.forgotten.contains(&it.partition));
        self.rotation.retain(|it| !request.forgotten.contains(it));
        for position in &self.positions {
            if !self.rotation.contains(&position.partition) {
                self.rotation.push(position.partition);
            }
        }
    }

    /// A partition that gets records goes to the end. Kafka does that only in an incremental response.
    fn rotate(&mut self, kind: Kind, responses: &Both<Response>) {
        for answer in responses.ringwood.answers.iter().filter(|it| !it.batches.is_empty()) {
            self.rotation.retain(|it| *it != answer.partition);
            self.rotation.push(answer.partition);
        }
        if kind == Kind::Incremental {
            self.positions.sort_by_key(|it| !responses.kafka.batches(it.partition).is_empty());
        }
    }
}

/// One connection to each system.
struct Consumer {
    connection: usize,
    raws: Both<Raw>,
    session: Option<Session>,
    /// The positions after Kafka's last batches, from which a real consumer would continue.
    continued: Vec<Position>,
    /// The version and isolation of the last request.
    version: i16,
    is_committed_only: bool,
    left_out: BTreeSet<Partition>,
}

impl Consumer {
    fn connect(addresses: &Both<String>, connection: usize) -> Self {
        Self {
            connection,
            raws: addresses.map(|address| Raw::connect(address)),
            session: None,
            continued: Vec::new(),
            version: FetchRequest::VERSIONS.max,
            is_committed_only: false,
            left_out: BTreeSet::new(),
        }
    }

    fn draw_request(&self, systems: &Systems, rng: &mut Rng) -> Request {
        if let Some(session) = &self.session
            && rng.u8(..12) > 0
        {
            let mut request = session.draw_request(systems, rng);
            if rng.u8(..4) > 0 {
                let has_moved = |next: &&Position| {
                    let mut known = session.positions.iter();
                    known.any(|it| it.partition == next.partition && it.offset != next.offset)
                };
                let mut named = Vec::from_iter(self.continued.iter().filter(has_moved).copied());
                named
                    .retain(|moved| request.named.iter().all(|it| it.partition != moved.partition));
                request.named.extend(named);
            }
            request.named.retain(|it| !request.forgotten.contains(&it.partition));
            return request;
        }
        let version = rng.i16(FetchRequest::VERSIONS.min..=FetchRequest::VERSIONS.max);
        let mut request = Request::draw(Kind::Sessionless, version, rng);
        if rng.bool() && !self.continued.is_empty() {
            request.version = self.version;
            request.is_committed_only = self.is_committed_only;
            request.named = self.continued.clone();
        } else {
            request.named = draw_positions(systems, rng.choice([30, 80, 100]).unwrap(), rng);
        }
        if request.version >= SESSIONS_SINCE {
            if rng.u8(..6) == 0 {
                request.kind = Kind::Opening;
                request.session_epoch = 0;
            }
            // A full request closes the session that it names.
            if let Some(session) = &self.session
                && rng.bool()
            {
                request.session_ids = session.ids.clone();
            }
        }
        request
    }

    fn call(&mut self, systems: &Systems, request: &Request) -> Both<Response> {
        let Both { ringwood, kafka } = &systems.brokers;
        let version = request.version;
        self.raws.ringwood.send(version, &request.encode(ringwood, request.session_ids.ringwood));
        self.raws.kafka.send(version, &request.encode(kafka, request.session_ids.kafka));
        let received = self.raws.map_mut(|raw| raw.receive::<FetchRequest>(version));
        let expect = |response: std::io::Result<_>, broker| match response {
            Ok(response) => Response::parse(response, broker),
            Err(error) => panic!("{error} after {request:?}"),
        };
        Both { ringwood: expect(received.ringwood, ringwood), kafka: expect(received.kafka, kafka) }
    }

    fn fetch(&mut self, systems: &Systems, request: Request) -> Exchange {
        let responses = self.call(systems, &request);
        let mut positions = Vec::new();
        merge(&mut positions, &request.named);
        let mut rotation = Vec::from_iter(positions.iter().map(|it| it.partition));
        if let (Kind::Incremental, Some(session)) = (request.kind, &mut self.session) {
            session.update(&request);
            positions.clone_from(&session.positions);
            rotation.clone_from(&session.rotation);
        }
        let exchange = Exchange {
            connection: self.connection,
            request,
            positions,
            left_out: self.left_out.clone(),
            rotation,
            responses,
        };
        self.update_session(&exchange);
        if let Some(session) = &mut self.session
            && !session.is_displaced
        {
            session.rotate(exchange.request.kind, &exchange.responses);
        }
        if exchange.responses.ringwood.error == 0 {
            self.update_positions(systems, &exchange);
        }
        exchange
    }

    fn update_session(&mut self, exchange: &Exchange) {
        let request = &exchange.request;
        let ids = exchange.responses.map(|it| it.session_id);
        let has_session = ids.ringwood != 0 && ids.kafka != 0;
        match request.kind {
            Kind::Opening if has_session => {
                self.session = Some(Session {
                    ids,
                    next_epoch: 1,
                    version: request.version,
                    is_committed_only: request.is_committed_only,
                    positions: exchange.positions.clone(),
                    is_displaced: false,
                    rotation: exchange.rotation.clone(),
                });
            }
            Kind::Incremental if has_session && !request.is_displaced => {}
            Kind::Sessionless if request.session_ids.kafka == 0 => {
                if let Some(session) = &mut self.session {
                    session.is_displaced = true;
                }
            }
            // After an error, every client starts again with a full request.
            _ => self.session = None,
        }
    }

    fn update_positions(&mut self, systems: &Systems, exchange: &Exchange) {
        self.version = exchange.request.version;
        self.is_committed_only = exchange.request.is_committed_only;
        self.continued.clear();
        self.left_out.clear();
        for &position in &exchange.positions {
            let partition = position.partition;
            let Some(log) = systems.logs.get(&partition) else { continue };
            let has_records = !log.readable(position.offset, self.is_committed_only).is_empty();
            if has_records && exchange.responses.ringwood.batches(partition).is_empty() {
                self.left_out.insert(partition);
            }
            let last = exchange.responses.kafka.batches(partition).last();
            let offset = last.map_or(position.offset, |it| it.last_offset + 1);
            self.continued.push(Position { offset: offset.clamp(log.start, log.end), ..position });
        }
    }
}

pub(super) struct Consumers {
    addresses: Both<String>,
    consumers: Vec<Consumer>,
    connection_count: usize,
}

impl Consumers {
    pub(super) fn connect(addresses: &Both<String>) -> Self {
        let consumers = Vec::from_iter((0..3).map(|it| Consumer::connect(addresses, it)));
        Self { addresses: addresses.clone(), connection_count: consumers.len(), consumers }
    }

    pub(super) fn step(&mut self, systems: &Systems, rng: &mut Rng) -> Exchange {
        let consumer = rng.choice(&mut self.consumers).unwrap();
        if rng.u8(..12) == 0 {
            let session = consumer.session.take();
            *consumer = Consumer::connect(&self.addresses, self.connection_count);
            consumer.session = session.map(|it| Session { is_displaced: true, ..it });
            self.connection_count += 1;
        }
        let request = consumer.draw_request(systems, rng);
        consumer.fetch(systems, request)
    }
}
