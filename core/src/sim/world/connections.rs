//! Opens and closes simulated connections, and delivers their packets to nodes and clients.

use bytes::Bytes;

use super::link::{LANES, Link, LinkState};
use super::network::{Direction, End, Packet, Party, Sent, StreamId};
use super::node::Arrival;
use super::{Event, World};
use crate::id::{Nanos, ShardId};
use crate::sim::clients::ClientInput;

impl World<'_> {
    pub(crate) fn schedule_delivery(&mut self, stream: StreamId, direction: Direction, sent: Sent) {
        if let Some(at) = sent.deliver_at {
            self.schedule(at, Event::Deliver { stream, direction });
        }
    }

    /// Sends one whole frame on a connection.
    pub(crate) fn send(&mut self, stream: StreamId, direction: Direction, bytes: Bytes) {
        let sent = self.network.send(
            self.now,
            (stream, direction),
            bytes,
            &self.swarm,
            &mut self.rng,
            &mut self.marks,
        );
        self.schedule_delivery(stream, direction, sent);
    }

    /// Closes one end of a connection. The other end sees the close after the data already sent.
    pub(crate) fn close(&mut self, id: StreamId, direction: Direction) {
        let Some(stream) = self.network.find(id) else {
            return;
        };
        let end = match direction {
            Direction::Forward => &mut stream.dialler,
            Direction::Reverse => &mut stream.acceptor,
        };
        if std::mem::replace(&mut end.is_open, false) {
            let sent = self.network.end(self.now, id, direction, false, &self.swarm, &mut self.rng);
            self.schedule_delivery(id, direction, sent);
        }
    }

    /// Links a process to exactly the nodes that its shard names.
    pub(crate) fn update_links(&mut self, node: Party) {
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        let peers = process.shard.query().linked_nodes();
        let dropped: Vec<_> =
            process.links.extract_if(.., |link| !peers.contains(&link.id)).collect();
        for peer in peers {
            if process.links.iter().all(|link| link.id != *peer) {
                process.links.extend(
                    LANES.map(|lane| Link::new(self.now, *peer, lane, self.swarm.redial_span)),
                );
            }
        }
        for link in dropped {
            if let LinkState::Dialling(stream) | LinkState::Up(stream) = link.state {
                self.close(stream, Direction::Forward);
            }
        }
    }

    fn after_latency(&mut self) -> Nanos {
        self.now.after(self.rng.spread(self.swarm.delay, self.swarm.delay_spread))
    }

    /// Starts a connection attempt.
    pub(crate) fn dial(&mut self, from: End, to: Party) -> StreamId {
        let is_client = from.party >= self.swarm.node_count;
        let is_reliable = is_client && !self.swarm.client_faults;
        let id = self.network.open(from, to, is_reliable);
        let at = self.after_latency();
        self.schedule(at, Event::Dial { stream: id });
        id
    }

    pub(crate) fn on_dial(&mut self, id: StreamId) {
        let Some(stream) = self.network.find(id) else {
            return;
        };
        let (from, to) = (stream.dialler.party, stream.acceptor.party);
        let is_blocked = self.network.is_blocked(from, to) || self.network.is_blocked(to, from);
        let machine = &mut self.nodes[to];
        if is_blocked || !machine.has_power {
            let at =
                self.now.after(self.rng.spread(Nanos::from_millis(20), Nanos::from_millis(80)));
            self.schedule(at, Event::DialTimeout { stream: id });
            return;
        }
        let accepted = match &mut machine.process {
            Some(process) => {
                let generation = machine.generation;
                let is_v1_client = from >= self.swarm.node_count && from.is_multiple_of(2);
                let home = if is_v1_client { self.shard } else { ShardId(0) };
                let connection = process.accept(id, home);
                let stream = self.network.find(id).expect("found above");
                stream.connection = connection;
                stream.acceptor = End { party: to, generation, is_open: true };
                true
            }
            None => {
                self.marks.dials_refused += 1;
                false
            }
        };
        let at = self.after_latency();
        self.schedule(at, Event::Dialled { stream: id, accepted });
    }

    pub(crate) fn on_dialled(&mut self, id: StreamId, accepted: bool) {
        let Some(stream) = self.network.find(id) else {
            return;
        };
        let dialler = stream.dialler;
        if !dialler.is_open {
            // The dial was cancelled, and its close has already been sent.
            return;
        }
        if !accepted {
            self.fail_dial(id, dialler, true);
        } else if dialler.party < self.swarm.node_count {
            self.arrive(dialler.party, dialler.generation, Arrival::Connected(id));
        } else {
            let client = dialler.party - self.swarm.node_count;
            self.step_client(client, ClientInput::Connected(id));
        }
    }

    /// Reports a refused or timed-out dial to the dialler.
    fn fail_dial(&mut self, id: StreamId, dialler: End, refused: bool) {
        if dialler.party < self.swarm.node_count {
            let lost = Arrival::Lost { stream: id, refused };
            self.arrive(dialler.party, dialler.generation, lost);
        } else {
            self.step_client(dialler.party - self.swarm.node_count, ClientInput::Closed(id));
        }
    }

    pub(crate) fn on_dial_timeout(&mut self, id: StreamId) {
        let Some(stream) = self.network.find(id) else {
            return;
        };
        let dialler = stream.dialler;
        if dialler.is_open {
            self.fail_dial(id, dialler, false);
        }
    }

    pub(crate) fn on_deliver(&mut self, id: StreamId, direction: Direction) {
        let Some(stream) = self.network.find(id) else {
            return;
        };
        if stream.delivery_at[direction as usize] != self.now {
            return;
        }
        stream.delivery_at[direction as usize] = Nanos(0);
        loop {
            match self.network.take_due(
                self.now,
                id,
                direction,
                &self.swarm,
                &mut self.rng,
                &mut self.marks,
            ) {
                Ok(packet) => self.deliver(id, direction, packet),
                Err(sent) => {
                    self.schedule_delivery(id, direction, sent);
                    break;
                }
            }
        }
        if self.network.find(id).is_some_and(|stream| stream.is_over()) {
            self.network.remove(id);
        }
    }

    fn deliver(&mut self, id: StreamId, direction: Direction, packet: Packet) {
        let Some(stream) = self.network.find(id) else {
            return;
        };
        let (end, connection) = match direction {
            Direction::Forward => (stream.acceptor, stream.connection),
            Direction::Reverse => (stream.dialler, stream.connection),
        };
        if !end.is_open {
            return self.reset(id, direction, end, &packet);
        }
        self.marks.frames += 1;
        let is_node = end.party < self.swarm.node_count;
        match (direction, packet) {
            (Direction::Forward, Packet::Bytes(bytes)) => {
                self.arrive(end.party, end.generation, Arrival::Bytes(connection, bytes));
            }
            (Direction::Forward, Packet::End) => {
                self.arrive(end.party, end.generation, Arrival::Ended(connection));
            }
            (Direction::Reverse, Packet::Bytes(chunk)) if is_node => {
                self.arrive(end.party, end.generation, Arrival::PeerReply(id, chunk.bytes));
            }
            (Direction::Reverse, Packet::End) if is_node => {
                self.arrive(
                    end.party,
                    end.generation,
                    Arrival::Lost { stream: id, refused: false },
                );
            }
            (Direction::Reverse, Packet::Bytes(bytes)) => {
                let client = end.party - self.swarm.node_count;
                self.step_client(client, ClientInput::Received(id, bytes));
            }
            (Direction::Reverse, Packet::End) => {
                self.step_client(end.party - self.swarm.node_count, ClientInput::Closed(id));
            }
        }
    }

    /// Answers data for a closed end with a reset, if the machine has power.
    fn reset(&mut self, id: StreamId, direction: Direction, end: End, packet: &Packet) {
        let has_power = end.party >= self.swarm.node_count || self.nodes[end.party].has_power;
        if has_power && matches!(packet, Packet::Bytes(_)) {
            let back = if direction == Direction::Forward {
                Direction::Reverse
            } else {
                Direction::Forward
            };
            let sent = self.network.end(self.now, id, back, true, &self.swarm, &mut self.rng);
            self.schedule_delivery(id, back, sent);
        }
    }
}
