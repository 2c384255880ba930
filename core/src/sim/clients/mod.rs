//! Connects the clients to the simulated network, and fires their timers.

pub(crate) mod caller;
pub(crate) mod model;
pub(crate) mod producer;
pub(crate) mod reader;
pub(crate) mod real;
pub(crate) mod tokens;

use self::model::{Client, ClientEffect, Context, Role};
use self::real::{NetworkAction, REAL_CLIENT_COUNT, RealClient};
use crate::id::Nanos;
use crate::sim::report::trace::Lane;
use crate::sim::world::World;
use crate::sim::world::network::{Chunk, Direction, End, Party, StreamId};

/// About the most that a real client's requests and replies have in flight. Its timeouts allow for that.
const IN_FLIGHT_SIZE: u64 = 100_000;

#[derive(Debug)]
pub(crate) enum ClientInput {
    Tick,
    Connected(StreamId),
    Received(StreamId, Chunk),
    /// The connection closed, or the dial failed.
    Closed(StreamId),
}

#[derive(Debug)]
pub(crate) enum AnyClient {
    Model(Box<Client>),
    Real(Box<RealClient>),
}

impl World<'_> {
    /// The workloads of the model clients.
    pub(crate) fn roles(&self) -> impl Iterator<Item = &Role> {
        self.clients.iter().filter_map(|client| match client {
            AnyClient::Model(client) => Some(&client.role),
            AnyClient::Real(_) => None,
        })
    }

    pub(crate) fn real_clients(&self) -> impl Iterator<Item = &RealClient> {
        self.clients.iter().filter_map(|client| match client {
            AnyClient::Model(_) => None,
            AnyClient::Real(client) => Some(&**client),
        })
    }

    pub(crate) fn model_client(&mut self, client: usize) -> &mut Client {
        match &mut self.clients[client] {
            AnyClient::Model(client) => client,
            AnyClient::Real(_) => panic!("client {client} is not a model"),
        }
    }

    /// Resumes the model clients, at full load or with only occasional requests.
    pub(crate) fn resume_clients(&mut self, is_loaded: bool) {
        self.is_loaded = is_loaded;
        for client in 0..self.clients.len() {
            if let AnyClient::Model(model) = &mut self.clients[client] {
                match &mut model.role {
                    Role::Producer(producer) => producer.resume(self.now),
                    Role::Reader(reader) => reader.resume(self.now),
                    Role::Caller(_) => {}
                }
                self.wake(client, self.now);
            }
        }
    }

    /// Adds a model client that first connects to `target`, or to a random node.
    pub(crate) fn add_client(&mut self, role: Role, target: Option<Party>) {
        let any = self.rng.below(self.swarm.node_count as u64) as usize;
        self.start_client(AnyClient::Model(Box::new(Client::new(target.unwrap_or(any), role))));
    }

    pub(crate) fn add_real_clients(&mut self) {
        for number in 0..REAL_CLIENT_COUNT {
            let position = number % self.groups.len();
            // Unlimited, or 1, 10 or 100 Mbit/s. The largest records would make a run too long.
            let byte_span = match self.swarm.record_size_max {
                ..10_000 => Nanos(self.rng.pick(&[0, 0, 8_000, 800, 80])),
                _ => Nanos(0),
            };
            self.network.link_byte_span[self.swarm.node_count + self.clients.len()] = byte_span;
            let client = RealClient::new(
                number,
                self.groups[position],
                position,
                self.swarm.election_timeout().max(Nanos(IN_FLIGHT_SIZE * byte_span.0)),
                self.swarm.node_count,
                &mut self.rng,
            );
            self.start_client(AnyClient::Real(Box::new(client)));
        }
    }

    fn start_client(&mut self, client: AnyClient) {
        self.clients.push(client);
        self.add_timer();
        self.wake(self.clients.len() - 1, self.now);
    }

    pub(crate) fn step_client(&mut self, client: usize, input: ClientInput) {
        match self.clients[client] {
            AnyClient::Model(_) => self.step_model(client, input),
            AnyClient::Real(_) => self.step_real(client, input),
        }
    }

    fn with_context(&mut self, client: usize) -> (&mut AnyClient, Context<'_>) {
        let context = Context {
            now: self.now,
            swarm: &self.swarm,
            rng: &mut self.rng,
            oracle: &self.oracle,
            history: &mut self.history,
            marks: &mut self.marks,
            nodes: &self.nodes,
            is_loaded: self.is_loaded,
            is_traced: self.trace.has_sink(),
        };
        (&mut self.clients[client], context)
    }

    fn step_model(&mut self, client: usize, input: ClientInput) {
        if let ClientInput::Closed(stream) = input {
            if self.model_client(client).stream.take_if(|it| *it == stream).is_none() {
                return;
            }
            self.close(stream, Direction::Forward);
        }
        if let Some(tokens) = &mut self.history.tokens {
            tokens.advance(self.now, self.in_burst);
        }
        let (AnyClient::Model(model), mut context) = self.with_context(client) else {
            unreachable!("checked by the caller")
        };
        let wake_at = model.step(input, &mut context);
        let notes = std::mem::take(&mut model.connection.notes);
        let mut effects = std::mem::take(&mut model.connection.effects);
        self.trace_notes(client, notes);
        for effect in effects.drain(..) {
            match effect {
                ClientEffect::Dial(to) => {
                    let stream = self.dial_from(client, to);
                    let before = self.model_client(client).stream.replace(stream);
                    assert!(before.is_none(), "a model client opens a second connection");
                }
                ClientEffect::Send(bytes) => {
                    let stream = self.model_client(client).stream.expect("the client is connected");
                    self.send(stream, Direction::Forward, bytes);
                }
                ClientEffect::HangUp => {
                    if let Some(stream) = self.model_client(client).stream.take() {
                        self.close(stream, Direction::Forward);
                    }
                }
            }
        }
        // The client was not stepped meanwhile, so reuse the allocation.
        self.model_client(client).connection.effects = effects;
        self.wake(client, wake_at);
    }

    fn real_client(&mut self, client: usize) -> (&mut RealClient, Context<'_>) {
        match self.with_context(client) {
            (AnyClient::Real(real), context) => (real, context),
            (AnyClient::Model(_), _) => panic!("client {client} is a model"),
        }
    }

    fn step_real(&mut self, client: usize, input: ClientInput) {
        let (real, mut context) = self.real_client(client);
        real.step(input, &mut context);
        loop {
            let (real, mut context) = self.real_client(client);
            let action = real.next_action(&mut context);
            let notes = std::mem::take(&mut real.notes);
            self.trace_notes(client, notes);
            match action {
                Some(NetworkAction::Dial(connection, to)) => {
                    let stream = self.dial_from(client, to);
                    self.real_client(client).0.on_dial(connection, stream);
                }
                Some(NetworkAction::Send(stream, frame)) => {
                    self.send(stream, Direction::Forward, frame)
                }
                Some(NetworkAction::Close(stream)) => self.close(stream, Direction::Forward),
                None => break,
            }
        }
        if let Some(deadline) = self.real_client(client).0.deadline() {
            self.wake(client, deadline);
        }
    }

    fn dial_from(&mut self, client: usize, to: Party) -> StreamId {
        self.trace.emit(Lane::Client(client), "client", format_args!("dials node {to}"));
        let from = End { party: self.swarm.node_count + client, generation: 0, is_open: true };
        self.dial(from, to)
    }

    fn trace_notes(&mut self, client: usize, notes: Vec<String>) {
        for note in notes {
            self.trace.emit(Lane::Client(client), "client", format_args!("{note}"));
        }
    }
}
