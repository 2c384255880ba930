//! Performs the simulated clients' effects and fires their timers.

pub(crate) mod caller;
pub(crate) mod model;
pub(crate) mod producer;
pub(crate) mod reader;
pub(crate) mod tokens;

use self::model::{Client, ClientEffect, ClientInput, Context, Role};
use crate::sim::report::trace::Lane;
use crate::sim::world::World;
use crate::sim::world::network::{Direction, End, Party, StreamId};

/// A client and its current connection.
#[derive(Debug)]
pub(crate) struct ClientHost {
    pub(crate) client: Client,
    pub(crate) stream: Option<StreamId>,
}

impl World<'_> {
    /// Resumes all clients, at full load or with only occasional requests.
    pub(crate) fn resume_clients(&mut self, is_loaded: bool) {
        self.is_loaded = is_loaded;
        for client in 0..self.clients.len() {
            match &mut self.clients[client].client.role {
                Role::Producer(producer) => producer.resume(self.now),
                Role::Reader(reader) => reader.resume(self.now),
                Role::Caller(_) => {}
            }
            self.wake(client, self.now);
        }
    }

    /// Adds a client that first connects to `target`, or to a random node.
    pub(crate) fn add_client(&mut self, role: Role, target: Option<Party>) {
        let any = self.rng.below(self.swarm.node_count as u64) as usize;
        let client = Client::new(target.unwrap_or(any), role);
        self.clients.push(ClientHost {
            client,
            stream: None,
        });
        self.add_timer();
        self.wake(self.clients.len() - 1, self.now);
    }

    pub(crate) fn end_client_stream(&mut self, client: usize, id: StreamId) {
        if self.clients[client].stream == Some(id) {
            self.clients[client].stream = None;
            self.close(id, Direction::Forward);
            self.step_client(client, ClientInput::Closed);
        }
    }

    pub(crate) fn step_client(&mut self, client: usize, input: ClientInput) {
        if let Some(tokens) = &mut self.history.tokens {
            tokens.advance(self.now, self.in_burst);
        }
        let Self {
            clients,
            swarm,
            rng,
            oracle,
            history,
            marks,
            now,
            trace,
            is_loaded,
            nodes,
            ..
        } = self;
        let desk = &mut clients[client];
        let mut context = Context {
            now: *now,
            swarm,
            rng,
            oracle,
            history,
            marks,
            nodes,
            is_loaded: *is_loaded,
            is_traced: trace.has_sink(),
        };
        let wake_at = desk.client.step(input, &mut context);
        for note in desk.client.connection.notes.drain(..) {
            trace.emit(Lane::Client(client), "client", format_args!("{note}"));
        }
        let mut effects = std::mem::take(&mut desk.client.connection.effects);
        for effect in effects.drain(..) {
            match effect {
                ClientEffect::Dial(to) => {
                    let text = format_args!("dials node {to}");
                    self.trace.emit(Lane::Client(client), "client", text);
                    assert!(
                        self.clients[client].stream.is_none(),
                        "one connection at a time"
                    );
                    let party = self.swarm.node_count + client;
                    let from = End {
                        party,
                        generation: 0,
                        is_open: true,
                    };
                    self.clients[client].stream = Some(self.dial(from, to));
                }
                ClientEffect::Send(bytes) => {
                    let stream = self.clients[client]
                        .stream
                        .expect("the client is connected");
                    self.send(stream, Direction::Forward, bytes);
                }
                ClientEffect::HangUp => {
                    if let Some(stream) = self.clients[client].stream.take() {
                        self.close(stream, Direction::Forward);
                    }
                }
            }
        }
        // The client was not stepped meanwhile, so reuse the allocation.
        self.clients[client].client.connection.effects = effects;
        self.wake(client, wake_at);
    }
}
