//! A model client: one connection at a time to the presumed leader, used by a producer, reader, auditor or
//! caller.
//!
//! Like the real client, it is a state machine without I/O or a clock. `step` takes inputs and leaves the
//! resulting actions in `effects`.

use super::ClientInput;
use super::caller::Caller;
use super::producer::Producer;
use super::reader::Reader;
use crate::frame::Lane;
use crate::frame::assembler::{Assembler, TagPolicy};
use crate::frame::extension::Received;
use crate::frame::extension::append::Conditions;
use crate::frame::greeting::Hello;
use crate::frame::header::ClusterTag;
use crate::frame::message::{Body, Message};
use crate::frame::version;
use crate::frame::writer::{FrameWriter, PayloadClaim, padding};
use crate::id::{ClusterId, Nanos, NodeId};
use crate::limits::FRAME_ALIGN;
use crate::log::block::Block;
use crate::sim::check::history::History;
use crate::sim::check::oracle::Oracle;
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::marks::Marks;
use crate::sim::rng::Rng;
use crate::sim::world::network::{Chunk, StreamId};
use crate::sim::world::node::{CLUSTER, Node, party_of};
use bytes::{Bytes, BytesMut};

/// Upper bound on the size of a request's header and body.
const HEAD_SIZE: usize = 128;

/// An action that the world performs for a client.
#[derive(Debug)]
pub(crate) enum ClientEffect {
    /// Open a connection to a node; there is none at the moment.
    Dial(usize),
    /// Send a whole frame.
    Send(Bytes),
    /// Close the connection or cancel the dial.
    HangUp,
}

/// The parts of the world that a client's step can access.
pub(crate) struct Context<'c> {
    pub(crate) now: Nanos,
    pub(crate) swarm: &'c Swarm,
    pub(crate) rng: &'c mut Rng,
    pub(crate) oracle: &'c Oracle,
    pub(crate) history: &'c mut History,
    pub(crate) marks: &'c mut Marks,
    pub(crate) nodes: &'c [Node],
    /// Whether clients run at full load.
    pub(crate) is_loaded: bool,
    /// Whether trace records are wanted.
    pub(crate) is_traced: bool,
}

/// The client's end of its connection.
#[derive(Debug)]
pub(crate) struct Connection {
    writer: FrameWriter,
    next_request: u64,
    pub(crate) effects: Vec<ClientEffect>,
    /// Descriptions of requests and replies, for the trace.
    pub(crate) notes: Vec<String>,
    /// A requested switch to another node: the given one, or any.
    redirect: Option<Option<NodeId>>,
}

impl Connection {
    /// Sends a request with a new id, and returns the id.
    pub(crate) fn send_request<B: Body>(&mut self, body: impl FnOnce(u64) -> B) -> u64 {
        self.next_request += 1;
        let request = self.next_request;
        self.send(&body(request), 0, 0, &[]);
        request
    }

    /// As [`Connection::ask`], for an append.
    pub(crate) fn send_append<B: Body>(
        &mut self,
        body: impl FnOnce(u64) -> B,
        token: u64,
        sum: u32,
        payload: &[u8],
    ) -> u64 {
        self.next_request += 1;
        let request = self.next_request;
        self.send(&body(request), token, sum, payload);
        request
    }

    fn send<B: Body>(&mut self, body: &B, token: u64, sum: u32, payload: &[u8]) {
        let mut bytes = BytesMut::with_capacity(payload.len() + HEAD_SIZE);
        let size = u32::try_from(payload.len()).expect("small payloads");
        self.writer.write_with_payload(body, PayloadClaim { size, sum }, &mut bytes);
        if token > 0 {
            Conditions { token, ..Conditions::NONE }.extend(&mut bytes);
        }
        bytes.extend_from_slice(payload);
        bytes.extend_from_slice(padding(payload.len()));
        assert!(bytes.len().is_multiple_of(FRAME_ALIGN));
        self.effects.push(ClientEffect::Send(bytes.freeze()));
    }

    /// Adds a trace note if tracing is on.
    pub(crate) fn note(&mut self, context: &Context<'_>, text: impl FnOnce() -> String) {
        if context.is_traced {
            self.notes.push(text());
        }
    }

    /// Requests a switch to the node `leader`, or to any node if it is 0.
    pub(crate) fn redirect(&mut self, leader: u64) {
        self.redirect = Some((leader != 0).then_some(NodeId(leader)));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down { until: Nanos },
    Dialling { since: Nanos },
    Handshake { since: Nanos },
    Up,
}

/// The workload that a client runs.
#[derive(Debug)]
pub(crate) enum Role {
    Producer(Producer),
    Reader(Reader),
    Caller(Caller),
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) connection: Connection,
    /// Its connection or connection attempt.
    pub(super) stream: Option<StreamId>,
    state: State,
    target: usize,
    assembler: Assembler<Bytes>,
    /// Whether the connection has received corrupted bytes, which makes invalid frames expected.
    has_corruption: bool,
    pub(crate) role: Role,
}

impl Client {
    pub(crate) fn new(target: usize, role: Role) -> Self {
        Self {
            connection: Connection {
                writer: FrameWriter::new(ClusterTag::of(CLUSTER)),
                next_request: 0,
                effects: Vec::new(),
                notes: Vec::new(),
                redirect: None,
            },
            stream: None,
            state: State::Down { until: Nanos(0) },
            target,
            assembler: Assembler::new(TagPolicy::Learn),
            has_corruption: false,
            role,
        }
    }

    /// Processes one input. Returns the time of the next `Tick`.
    pub(crate) fn step(&mut self, input: ClientInput, context: &mut Context<'_>) -> Nanos {
        match input {
            ClientInput::Tick => {}
            ClientInput::Connected(_) => self.on_connected(context.now),
            ClientInput::Received(_, chunk) => self.on_received(chunk, context),
            ClientInput::Closed(_) => self.on_closed(context),
        }
        let mut wake_at = self.on_time(context);
        if let Some(leader) = self.connection.redirect.take() {
            self.switch_node(leader, context);
            wake_at = self.on_time(context);
        }
        wake_at
    }

    fn on_connected(&mut self, now: Nanos) {
        assert!(matches!(self.state, State::Dialling { .. }), "connected without dialling");
        self.state = State::Handshake { since: now };
        let hello = Hello {
            cluster: ClusterId(0).0.to_le_bytes(),
            lane: Lane::Client.code(),
            version_min: version::CURRENT,
            version_max: version::CURRENT,
            ..Hello::default()
        };
        self.connection.send(&hello, 0, 0, &[]);
    }

    fn on_received(&mut self, chunk: Chunk, context: &mut Context<'_>) {
        self.has_corruption |= chunk.is_damaged;
        let Self { connection, state, assembler, has_corruption, role, target, .. } = self;
        // The reply may have left before the node healed.
        let node = &context.nodes[*target];
        let is_recent = |at| context.now.since(at) <= context.swarm.client_patience;
        let is_damaged = node.is_damaged || node.healed_at.is_some_and(is_recent);
        assembler.push(chunk.bytes);
        loop {
            let frame = match assembler.next() {
                Ok(Some(Received::Frame(frame))) => frame,
                // Its log and the nodes are known to it.
                Ok(Some(Received::Extension(_))) => continue,
                Ok(None) => break,
                Err(refusal) => {
                    assert!(*has_corruption, "a node sent an invalid frame: {refusal}");
                    context.marks.corruptions_refused += 1;
                    connection.redirect(0);
                    break;
                }
            };
            let message = frame.message().expect("a node sends well-formed bodies");
            match (&message, &mut *role) {
                (Message::Welcome(_), _) => *state = State::Up,
                (Message::Refused(_), _) => connection.redirect(0),
                (Message::AppendReply(reply), Role::Producer(producer)) => {
                    producer.on_reply(reply, connection, context);
                }
                (Message::FetchReply(reply), Role::Reader(reader)) => {
                    // The frame's checksums do not cover blocks, which have their own.
                    let payload = frame.payload().contiguous();
                    if *has_corruption && !has_valid_blocks(&payload) {
                        context.marks.corruptions_refused += 1;
                        connection.redirect(0);
                        break;
                    }
                    reader.on_reply(reply, &payload, is_damaged, connection, context);
                }
                (Message::TransferReply(_) | Message::Status(_), Role::Reader(reader)) => {
                    reader.on_other_reply(context.now);
                }
                (Message::TrimReply(reply), Role::Reader(reader)) => {
                    reader.on_trim_reply(reply, connection, context);
                }
                (Message::AppendReply(reply), Role::Caller(caller)) => {
                    caller.on_append_reply(reply, connection, context);
                }
                (Message::FetchReply(reply), Role::Caller(caller)) => {
                    let payload = frame.payload().contiguous();
                    caller.on_fetch_reply(reply, &payload, connection, context);
                }
                (Message::TransferReply(reply), Role::Caller(caller)) => {
                    caller.on_transfer_reply(reply, connection, context);
                }
                _ => panic!("a client received an unexpected frame"),
            }
        }
        assembler.take_released().for_each(drop);
    }

    fn on_closed(&mut self, context: &mut Context<'_>) {
        self.hang_up(context);
        self.switch_node(None, context);
    }

    /// Resets the connection state, and pauses briefly before the next dial.
    fn hang_up(&mut self, context: &mut Context<'_>) {
        let pause = context.rng.spread(Nanos::from_millis(1), Nanos::from_millis(5));
        self.state = State::Down { until: context.now.after(pause) };
        self.assembler = Assembler::new(TagPolicy::Learn);
        self.has_corruption = false;
        self.connection.effects.retain(|effect| !matches!(effect, ClientEffect::Send(_)));
        match &mut self.role {
            Role::Producer(producer) => producer.on_disconnect(context.now),
            Role::Reader(reader) => reader.on_disconnect(context.now),
            Role::Caller(caller) => caller.on_disconnect(context.now),
        }
    }

    /// Switches to `leader`, or to another node if none is known.
    fn switch_node(&mut self, leader: Option<NodeId>, context: &mut Context<'_>) {
        let any = context.rng.below(context.swarm.node_count as u64) as usize;
        let target = match &self.role {
            // An auditor stays with its replica.
            Role::Reader(reader) if reader.is_audit() => self.target,
            Role::Caller(caller) => {
                let next = (self.target + 1) % context.swarm.node_count;
                let free = leader.map_or(next, party_of);
                caller.home().unwrap_or(free)
            }
            _ => leader.map_or(any, party_of),
        };
        if leader.is_some() && target == self.target && self.state == State::Up {
            return;
        }
        if !matches!(self.state, State::Down { .. }) {
            self.hang_up(context);
            self.connection.effects.push(ClientEffect::HangUp);
        }
        self.target = target;
    }

    /// Handles timeouts and due requests. Returns the next wake-up time.
    fn on_time(&mut self, context: &mut Context<'_>) -> Nanos {
        let (now, timeout) = (context.now, context.swarm.client_patience);
        match self.state {
            State::Down { until } if until > now => until,
            State::Down { .. } => {
                self.state = State::Dialling { since: now };
                self.connection.effects.push(ClientEffect::Dial(self.target));
                now.after(timeout)
            }
            State::Dialling { since } | State::Handshake { since } => {
                let deadline = since.after(timeout);
                if deadline <= now {
                    self.connection.redirect(0);
                }
                deadline
            }
            State::Up => match &mut self.role {
                Role::Producer(producer) => producer.on_time(&mut self.connection, context),
                Role::Reader(reader) => reader.on_time(&mut self.connection, context),
                Role::Caller(caller) => caller.on_time(&mut self.connection, context),
            },
        }
    }
}

/// Whether a payload consists of blocks with valid checksums.
fn has_valid_blocks(payload: &[u8]) -> bool {
    let mut at = 0;
    while at < payload.len() {
        let Ok(block) = Block::check(&payload[at..]) else {
            return false;
        };
        at += block.bytes().len();
    }
    true
}
