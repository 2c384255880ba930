//! Performs the simulated clients' effects and fires their timers.

pub(crate) mod caller;
pub(crate) mod model;
pub(crate) mod producer;
pub(crate) mod reader;
pub(crate) mod tokens;

use self::model::{Client, ClientEffect, ClientInput, Context, Role};
use crate::sim::report::trace::Lane;
use crate::sim::world::World;
use crate::sim::world::network::{End, Party, StreamId, Way};

/// A client and its current connection.
#[derive(Debug)]
pub(crate) struct Desk {
    pub(crate) client: Client,
    pub(crate) stream: Option<StreamId>,
}

impl World<'_> {
    /// Resumes all clients, at full load or with only occasional requests.
    pub(crate) fn load(&mut self, is_loaded: bool) {
        self.is_loaded = is_loaded;
        for client in 0..self.desks.len() {
            match &mut self.desks[client].client.role {
                Role::Producer(producer) => producer.resume(self.now),
                Role::Reader(reader) => reader.resume(self.now),
                Role::Caller(_) => {}
            }
            self.wake(client, self.now);
        }
    }

    /// Adds a client that first connects to `target`, or to a random node.
    pub(crate) fn add_client(&mut self, role: Role, target: Option<Party>) {
        let any = self.chance.below(self.swarm.node_count as u64) as usize;
        let client = Client::new(target.unwrap_or(any), role);
        self.desks.push(Desk {
            client,
            stream: None,
        });
        self.add_timer();
        self.wake(self.desks.len() - 1, self.now);
    }

    pub(crate) fn end_client_stream(&mut self, client: usize, id: StreamId) {
        if self.desks[client].stream == Some(id) {
            self.desks[client].stream = None;
            self.close(id, Way::Forth);
            self.step_client(client, ClientInput::Closed);
        }
    }

    pub(crate) fn step_client(&mut self, client: usize, input: ClientInput) {
        if let Some(tokens) = &mut self.history.tokens {
            tokens.advance(self.now, self.is_hostile);
        }
        let Self {
            desks,
            swarm,
            chance,
            oracle,
            history,
            marks,
            now,
            trace,
            is_loaded,
            nodes,
            ..
        } = self;
        let desk = &mut desks[client];
        let mut context = Context {
            now: *now,
            swarm,
            chance,
            oracle,
            history,
            marks,
            nodes,
            is_loaded: *is_loaded,
            is_traced: trace.is_read(),
        };
        let wake_at = desk.client.step(input, &mut context);
        for note in desk.client.line.notes.drain(..) {
            trace.say(Lane::Client(client), "client", format_args!("{note}"));
        }
        let mut effects = std::mem::take(&mut desk.client.line.effects);
        for effect in effects.drain(..) {
            match effect {
                ClientEffect::Dial(to) => {
                    let text = format_args!("dials node {to}");
                    self.trace.say(Lane::Client(client), "client", text);
                    assert!(
                        self.desks[client].stream.is_none(),
                        "one connection at a time"
                    );
                    let party = self.swarm.node_count + client;
                    let from = End {
                        party,
                        life: 0,
                        is_open: true,
                    };
                    self.desks[client].stream = Some(self.dial(from, to));
                }
                ClientEffect::Send(bytes) => {
                    let stream = self.desks[client].stream.expect("sends on its connection");
                    self.send(stream, Way::Forth, bytes);
                }
                ClientEffect::HangUp => {
                    if let Some(stream) = self.desks[client].stream.take() {
                        self.close(stream, Way::Forth);
                    }
                }
            }
        }
        // The client was not stepped meanwhile, so reuse the allocation.
        self.desks[client].client.line.effects = effects;
        self.wake(client, wake_at);
    }
}
