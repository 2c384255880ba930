//! Runs the real client state machine, with a workload of appends and reads for one log.
//!
//! The client assigns epochs and sequence numbers itself, so the history learns them from the frames that it
//! sends. Records are numbered in the order of their submission instead.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ClientInput;
use super::model::Context;
use crate::client::{
    AskError, Client, Config, Effect, Effects, FetchRequest, FetchedBlocks, Identity, Input,
    Isolation, LinkFault, Options, Outcome, RecordsBuilder,
};
use crate::frame::assembler::{Assembler, TagPolicy};
use crate::frame::code::ReadMode;
use crate::frame::extension::Received;
use crate::frame::header::ClusterTag;
use crate::frame::message::Message;
use crate::id::{ConnectionId, Epoch, GroupId, Nanos, Offset, ProducerId};
use crate::log::block::records;
use crate::sim::check::history::{
    RECORD_SIZE_MIN, check_blocks, put_submitted_record, record_number,
};
use crate::sim::rng::Rng;
use crate::sim::world::network::{Chunk, Party, StreamId};
use crate::sim::world::node::{CLUSTER, voter};

/// Real clients in a second pass.
pub(crate) const REAL_CLIENT_COUNT: usize = 3;
/// Their producer ids start here, above those of the model producers.
const FIRST_PRODUCER: u64 = 1_000;
/// Submissions without an outcome. This exceeds the client's window, so that it batches them.
const PENDING_COUNT_MAX: usize = 24;
/// Retention can be shorter than the pause between two reads, so that no read ever finds its records. This
/// many answers with a later start also show that reads are served.
const OVERTAKEN_COUNT_MAX: u32 = 8;
/// With this limit, a batch of all pending submissions fits the smallest write batch of the journal.
const RECORD_SIZE_MAX: u64 = 200;
/// After this many records, the mean pause between submissions is at least `SLOW_PAUSE`. That keeps long
/// recoveries cheap.
const FULL_RATE_RECORD_COUNT: u64 = 2_000;
const SLOW_PAUSE: Nanos = Nanos::from_millis(50);

/// An action that the world performs on the network.
#[derive(Debug)]
pub(super) enum NetworkAction {
    Dial(ConnectionId, Party),
    Send(StreamId, Bytes),
    Close(StreamId),
}

#[derive(Debug)]
struct Link {
    stream: StreamId,
    assembler: Assembler<Bytes>,
}

#[derive(Clone, Copy, Debug)]
struct Read {
    request: FetchRequest,
    /// The history's logical time at the request.
    requested_at: u64,
}

#[derive(Debug)]
pub(crate) struct RealClient {
    client: Client,
    effects: Effects,
    links: BTreeMap<ConnectionId, Link>,
    /// Streams that have failed, whose end the world has yet to close.
    ended: Vec<StreamId>,
    /// Whether any connection has received corrupted bytes, which makes invalid frames and blocks expected.
    has_corruption: bool,
    /// Descriptions of results, for the trace.
    pub(super) notes: Vec<String>,
    pub(crate) producer: u64,
    group: GroupId,
    /// Position of the group among the logs.
    pub(crate) position: usize,
    next_record: u64,
    /// The record count of each pending submission, by its token: the number of its first record.
    pending: BTreeMap<u64, u64>,
    append_at: Nanos,
    /// The token of the latest read.
    read_count: u64,
    read: Option<Read>,
    read_at: Nanos,
    cursor: u64,
    /// Until an append with this token or a later one commits, the client has not recovered.
    awaited_append: Option<u64>,
    /// Until a read with this token or a later one succeeds, the client has not recovered.
    awaited_read: Option<u64>,
    /// How often a trim has overtaken the cursor since that read began to be awaited.
    overtaken_count: u32,
    is_stopped: bool,
}

impl RealClient {
    /// Creates the client with this number.
    pub(crate) fn new(
        number: usize,
        group: GroupId,
        position: usize,
        timeout_min: Nanos,
        node_count: usize,
        rng: &mut Rng,
    ) -> Self {
        let producer = FIRST_PRODUCER + number as u64;
        // Short timeouts expire during faults, which ends epochs and gives unknown outcomes.
        let mut timeout = || Nanos(timeout_min.0 * rng.pick(&[1, 3, 30]));
        let (append_timeout, request_timeout) = (timeout(), timeout());
        let mut client = Client::new(Config {
            addresses: (0..node_count).map(|node| voter(node).address).collect(),
            identity: Identity {
                producer: ProducerId(producer),
                epoch: Epoch(1),
                epoch_max: Epoch(u32::MAX),
                is_named: rng.one_in(2),
            },
            append_timeout,
            request_timeout,
            seed: rng.next(),
        });
        if rng.one_in(2) {
            client.use_lease_reads();
        }
        Self {
            client,
            effects: Effects::new(),
            links: BTreeMap::new(),
            ended: Vec::new(),
            has_corruption: false,
            notes: Vec::new(),
            producer,
            group,
            position,
            next_record: 0,
            pending: BTreeMap::new(),
            append_at: Nanos(0),
            read_count: 0,
            read: None,
            read_at: Nanos(0),
            cursor: 0,
            awaited_append: None,
            awaited_read: None,
            overtaken_count: 0,
            is_stopped: false,
        }
    }

    /// Starts waiting for a new append to commit and a new read to succeed.
    pub(crate) fn expect(&mut self) {
        (self.awaited_append, self.awaited_read) =
            (Some(self.next_record), Some(self.read_count + 1));
        self.overtaken_count = 0;
    }

    pub(crate) fn has_recovered(&self) -> bool {
        self.awaited_append.is_none() && self.awaited_read.is_none()
    }

    /// Makes no new requests.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Whether every append has its outcome.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Records the stream that a [`NetworkAction::Dial`] has opened.
    pub(super) fn on_dial(&mut self, connection: ConnectionId, stream: StreamId) {
        let assembler = Assembler::new(self.client.tag_policy());
        self.links.insert(connection, Link { stream, assembler });
    }

    /// Passes one input to the client, then submits the requests that are due.
    pub(super) fn step(&mut self, input: ClientInput, context: &mut Context<'_>) {
        let now = context.now;
        let connection_of =
            |stream| self.links.iter().find(|(_, it)| it.stream == stream).map(|(id, _)| *id);
        match input {
            ClientInput::Tick => self.client.step(now, Input::Tick, &mut self.effects),
            ClientInput::Connected(stream) => {
                let connection = connection_of(stream).expect("the client dialled it");
                self.client.on_progress(now, connection);
                self.client.step(now, Input::Connected { connection }, &mut self.effects);
            }
            ClientInput::Received(stream, chunk) => {
                let connection = connection_of(stream).expect("its end is open");
                self.on_received(connection, chunk, context);
            }
            ClientInput::Closed(stream) => {
                if let Some(connection) = connection_of(stream) {
                    self.on_closed(now, connection, LinkFault::Closed);
                }
            }
        }
        if self.may_append() && self.append_at <= now {
            self.append(context);
        }
        if self.may_read() && self.read_at <= now {
            self.start_read(context);
        }
    }

    /// When the client or its workload next needs a tick.
    pub(super) fn deadline(&self) -> Option<Nanos> {
        let append_at = self.may_append().then_some(self.append_at);
        let read_at = self.may_read().then_some(self.read_at);
        [self.client.deadline(), append_at, read_at].into_iter().flatten().min()
    }

    fn may_append(&self) -> bool {
        !self.is_stopped && self.pending.len() < PENDING_COUNT_MAX
    }

    fn may_read(&self) -> bool {
        !self.is_stopped && self.read.is_none()
    }

    fn on_received(&mut self, connection: ConnectionId, chunk: Chunk, context: &mut Context<'_>) {
        self.has_corruption |= chunk.is_damaged;
        let assembler = &mut self.links.get_mut(&connection).expect("found above").assembler;
        assembler.push(chunk.bytes);
        for frame_count in 0.. {
            match assembler.next() {
                Ok(Some(Received::Frame(frame))) => {
                    self.client.step(
                        context.now,
                        Input::Received { connection, frame },
                        &mut self.effects,
                    );
                }
                Ok(Some(Received::Extension(message))) => {
                    self.client.step_extension(connection, message)
                }
                Ok(None) if frame_count > 0 => break,
                Ok(None) => {
                    self.client.on_progress(context.now, connection);
                    break;
                }
                Err(refusal) => {
                    assert!(self.has_corruption, "a node sent an invalid frame: {refusal}");
                    context.marks.corruptions_refused += 1;
                    return self.on_closed(context.now, connection, LinkFault::Garbled(refusal));
                }
            }
        }
        assembler.take_released().for_each(drop);
    }

    fn on_closed(&mut self, now: Nanos, connection: ConnectionId, fault: LinkFault) {
        self.ended.extend(self.links.remove(&connection).map(|link| link.stream));
        self.client.step(now, Input::Closed { connection, fault }, &mut self.effects);
    }

    fn append(&mut self, context: &mut Context<'_>) {
        let (token, count) = (self.next_record, context.rng.between(1, 3));
        let mut builder = RecordsBuilder::new();
        for number in token..token + count {
            let size = RECORD_SIZE_MIN + context.rng.below(RECORD_SIZE_MAX) as usize;
            let mut record = Vec::with_capacity(size);
            put_submitted_record(&mut record, self.producer, number, size);
            builder.push(record.into()).expect("the record is small");
        }
        self.next_record += count;
        self.pending.insert(token, count);
        let every = context.swarm.append_every;
        let every = if token < FULL_RATE_RECORD_COUNT { every } else { every.max(SLOW_PAUSE) };
        self.append_at = context.now.after(context.rng.about(every));
        let times = (token, context.now, context.now);
        self.client.submit(
            context.now,
            self.group,
            times,
            builder.finish(),
            Options::default(),
            &mut self.effects,
        );
    }

    fn start_read(&mut self, context: &mut Context<'_>) {
        let rng = &mut *context.rng;
        // Mostly follow the log. Otherwise pick any offset, occasionally beyond the end.
        let any = rng.below(context.history.known_end(self.position) + 3);
        let request = FetchRequest {
            from: Offset(if rng.one_in(4) { any } else { self.cursor }),
            size_max: rng.pick(&[0, 1_000, 20_000]),
            wait: Nanos::from_millis(rng.pick(&[0, 0, 20])),
            mode: rng.pick(&[ReadMode::Committed, ReadMode::Linearizable, ReadMode::AnyReplica]),
        };
        self.read_count += 1;
        self.read = Some(Read { request, requested_at: context.history.tick() });
        self.client.fetch(
            context.now,
            self.group,
            self.read_count,
            request,
            (Isolation::None, 0),
            &mut self.effects,
        );
    }

    /// Checks the client's results up to its next network action, and returns that action.
    pub(super) fn next_action(&mut self, context: &mut Context<'_>) -> Option<NetworkAction> {
        if let Some(stream) = self.ended.pop() {
            return Some(NetworkAction::Close(stream));
        }
        loop {
            match self.effects.take_next()? {
                Effect::Connect { connection, address } => {
                    let node =
                        (0..context.nodes.len()).find(|node| voter(*node).address == address);
                    return Some(NetworkAction::Dial(
                        connection,
                        node.expect("the address of a node"),
                    ));
                }
                Effect::Send { connection, head, payload } => {
                    let frame = Bytes::from([vec![head], payload].concat().concat());
                    self.record_attempt(&frame, context);
                    if let Some(link) = self.links.get(&connection) {
                        return Some(NetworkAction::Send(link.stream, frame));
                    }
                }
                Effect::Close { connection } => {
                    if let Some(link) = self.links.remove(&connection) {
                        return Some(NetworkAction::Close(link.stream));
                    }
                }
                Effect::Welcomed => {}
                Effect::Appended { token, outcome, .. } => {
                    self.on_appended(token, outcome, context)
                }
                Effect::Fetched { token, result } => self.on_fetched(token, result, context),
                other => panic!("the client reports a result without a request: {other:?}"),
            }
        }
    }

    /// If `frame` is an append, tells the history which records it has under which sequence number.
    fn record_attempt(&self, frame: &Bytes, context: &mut Context<'_>) {
        let mut assembler = Assembler::new(TagPolicy::Exact(ClusterTag::of(CLUSTER)));
        assembler.push(frame.clone());
        // An extended append is read as an `Append` too.
        let Ok(Some(Received::Frame(frame))) = assembler.next() else {
            return;
        };
        let Ok(Message::Append(append)) = frame.message() else {
            return;
        };
        let (payload, count) = (frame.payload().contiguous(), append.record_count.to_native());
        let first = records(&payload, count).ok().and_then(|mut records| records.next());
        let first = record_number(first.expect("the client sends valid records"));
        let identity = (append.producer.to_native(), append.epoch.to_native());
        context.history.on_attempt(identity, append.sequence.to_native(), count, first);
    }

    fn on_appended(&mut self, token: u64, outcome: Outcome, context: &mut Context<'_>) {
        let count = self.pending.remove(&token).expect("an append has a second outcome");
        if context.is_traced {
            self.notes.push(format!("real client: record {token} is {outcome}"));
        }
        let committed = context.oracle.committed(self.position);
        context.history.on_outcome(
            self.position,
            self.producer,
            token..token + count,
            outcome,
            committed,
        );
        match outcome {
            Outcome::Committed { .. } => {
                context.marks.acked += 1;
                self.awaited_append.take_if(|awaited| *awaited <= token);
            }
            Outcome::NotCommitted(_) => context.marks.refused += 1,
            Outcome::Unknown => context.marks.unknown += 1,
        }
    }

    fn on_fetched(
        &mut self,
        token: u64,
        result: Result<FetchedBlocks, AskError>,
        context: &mut Context<'_>,
    ) {
        let read = self.read.take().filter(|_| token == self.read_count);
        let Read { request, requested_at } = read.expect("a read has a second result");
        let FetchRequest { from, mode, .. } = request;
        self.read_at = context.now.after(context.rng.about(context.swarm.read_every));
        if context.is_traced {
            let result = result
                .as_ref()
                .map_or_else(AskError::to_string, |it| format!("ok, the end is {}", it.end_offset));
            self.notes.push(format!("real client: {mode} read from {from}: {result}"));
        }
        let committed = context.oracle.committed(self.position);
        let end = match result {
            Ok(fetched) => {
                let Ok(records) = fetched.records(self.group, from) else {
                    assert!(self.has_corruption, "the client rejects uncorrupted blocks");
                    context.marks.corruptions_refused += 1;
                    return;
                };
                self.cursor =
                    check_blocks(self.group.0, from.0, &fetched.slices().concat(), committed);
                let offsets = records.iter().map(|record| record.offset.0);
                assert!(
                    offsets.eq(from.0..self.cursor),
                    "the client returns other records than it received"
                );
                context.marks.reads += 1;
                self.awaited_read.take_if(|awaited| *awaited <= token);
                fetched.end_offset.0
            }
            Err(AskError::BeyondEnd { end_offset }) => {
                assert!(from > end_offset, "{from} is not beyond {end_offset}");
                self.cursor = self.cursor.min(end_offset.0);
                end_offset.0
            }
            Err(AskError::Trimmed { first_offset }) => {
                assert!(from < first_offset, "{from} is not below {first_offset}");
                let is_start = context.oracle.trim_history(self.position).is_start(first_offset.0);
                assert!(is_start, "no committed trim starts the log at {first_offset}");
                self.overtaken_count += u32::from(self.cursor < first_offset.0);
                self.awaited_read.take_if(|_| self.overtaken_count >= OVERTAKEN_COUNT_MAX);
                self.cursor = first_offset.0;
                return;
            }
            Err(
                AskError::Damaged
                | AskError::NoLeader
                | AskError::Unreachable
                | AskError::TimedOut
                | AskError::Unavailable,
            ) => return,
            Err(error) => panic!("a read of log {} from {from} fails: {error}", self.group),
        };
        context.history.on_end_seen(self.position, end, committed);
        if mode == ReadMode::Linearizable {
            context.history.on_end(self.position, end, requested_at);
            context.marks.reads_linearizable += 1;
        }
    }
}
