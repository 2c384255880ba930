//! The simulated network: connections that deliver opaque bytes in order, unless a fault interferes.
//!
//! A frame travels as one packet or two. Its delay and faults are drawn when it is sent. At delivery, a
//! blocked link or a stalled receiver can still delay or drop it.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::id::{ConnectionId, Nanos};
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::marks::Marks;
use crate::sim::rng::Chance;

/// The index of a node or client. Nodes come first.
pub(crate) type Party = usize;

/// Identifies a connection. Never reused within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId(pub(crate) u64);

/// A direction on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// From the dialler.
    Forth = 0,
    /// To the dialler.
    Back = 1,
}

/// Bytes as they arrive.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    /// The bytes were corrupted in transit, which the receiver must detect.
    pub(crate) is_damaged: bool,
}

/// A packet in flight.
#[derive(Debug)]
pub(crate) enum Packet {
    /// Part of the stream.
    Bytes(Chunk),
    /// The end of the stream.
    End,
}

#[derive(Debug)]
struct Queued {
    sent_at: Nanos,
    due: Nanos,
    packet: Packet,
    /// Whether the packet may be dropped or reordered. Only whole frames after the first may.
    is_loose: bool,
    /// The packet hit a blocked link and awaits retransmission by its sender.
    is_held: bool,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) party: Party,
    /// The `Node::life` of the owning process; 0 for clients.
    pub(crate) life: u32,
    pub(crate) is_open: bool,
}

/// A connection, from the dial to the last packet.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) dialler: End,
    pub(crate) acceptor: End,
    /// The acceptor's id for this connection.
    pub(crate) connection: ConnectionId,
    queues: [VecDeque<Queued>; 2],
    /// Bytes in each queue.
    sizes: [usize; 2],
    /// When each queue's next delivery event is scheduled. Later events are stale.
    pub(crate) looked_at: [Nanos; 2],
    has_sent: [bool; 2],
    /// By direction: the sender lost power, so nothing is retransmitted.
    is_powerless: [bool; 2],
    /// The connection never drops, duplicates or reorders frames.
    is_faithful: bool,
}

/// The scheduling request that results from a queue change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    /// When to attempt the next delivery, if a new event is needed.
    pub(crate) look_at: Option<Nanos>,
}

/// All connections.
#[derive(Debug)]
pub(crate) struct Network {
    /// Indexed by `StreamId`; `None` once a connection has ended.
    streams: Vec<Option<Box<Stream>>>,
    /// The number of partitions that block each link, by sender and receiver.
    walls: Vec<Vec<u32>>,
    /// By party: nothing is delivered before this time.
    clogged_until: Vec<Nanos>,
    /// By party: the time to receive one byte, or zero for unlimited bandwidth.
    byte_span: Vec<Nanos>,
    /// Writes that need a retransmission, per mille, on the links of each party. A link has the higher
    /// rate of its ends.
    pub(crate) loss_per_mille: Vec<u32>,
}

impl Network {
    pub(crate) fn new(party_count: usize) -> Self {
        Self {
            streams: Vec::new(),
            walls: vec![vec![0; party_count]; party_count],
            clogged_until: vec![Nanos(0); party_count],
            loss_per_mille: vec![0; party_count],
            byte_span: vec![Nanos(0); party_count],
        }
    }

    /// A new connection; nothing has reached the acceptor yet.
    pub(crate) fn open(&mut self, dialler: End, to: Party, is_faithful: bool) -> StreamId {
        let id = StreamId(self.streams.len() as u64);
        let acceptor = End {
            party: to,
            life: 0,
            is_open: false,
        };
        let stream = Box::new(Stream {
            dialler,
            acceptor,
            connection: ConnectionId(0),
            queues: [VecDeque::new(), VecDeque::new()],
            sizes: [0; 2],
            looked_at: [Nanos(0); 2],
            has_sent: [false; 2],
            is_powerless: [false; 2],
            is_faithful,
        });
        self.streams.push(Some(stream));
        id
    }

    pub(crate) fn find(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.streams[id.0 as usize].as_deref_mut()
    }

    pub(crate) fn remove(&mut self, id: StreamId) {
        self.streams[id.0 as usize] = None;
    }

    /// The ids of live connections, in creation order.
    pub(crate) fn ids(&self) -> Vec<StreamId> {
        self.live().map(|(id, _)| id).collect()
    }

    /// Connections with an open end at a party.
    pub(crate) fn of_party(&self, party: Party) -> Vec<StreamId> {
        let holds = |end: &End| end.party == party && end.is_open;
        self.live()
            .filter(|(_, stream)| holds(&stream.dialler) || holds(&stream.acceptor))
            .map(|(id, _)| id)
            .collect()
    }

    fn live(&self) -> impl Iterator<Item = (StreamId, &Stream)> {
        let streams = (0..).map(StreamId).zip(&self.streams);
        streams.filter_map(|(id, stream)| Some((id, stream.as_deref()?)))
    }

    pub(crate) fn is_walled(&self, from: Party, to: Party) -> bool {
        self.walls[from][to] > 0
    }

    /// Adds (`is_up`) or removes one block on the link from `from` to `to`.
    pub(crate) fn wall(&mut self, from: Party, to: Party, is_up: bool) {
        let walls = &mut self.walls[from][to];
        *walls = if is_up {
            *walls + 1
        } else {
            walls.saturating_sub(1)
        };
    }

    /// Delays all deliveries to a party.
    pub(crate) fn clog(&mut self, to: Party, until: Nanos) {
        self.clogged_until[to] = self.clogged_until[to].max(until);
    }

    /// Limits a party's receive rate. Zero removes the limit.
    pub(crate) fn slow_down(&mut self, to: Party, byte_span: Nanos) {
        self.byte_span[to] = byte_span;
    }

    /// The number of parties, including clients that are added later.
    pub(crate) fn party_count(&self) -> usize {
        self.walls.len()
    }

    /// Removes all partitions, stalls and rate limits.
    pub(crate) fn heal(&mut self) {
        self.walls.iter_mut().flatten().for_each(|walls| *walls = 0);
        self.clogged_until.fill(Nanos(0));
        self.byte_span.fill(Nanos(0));
    }

    /// Makes every packet in flight due by `latest`. Returns the delivery events to schedule.
    pub(crate) fn hurry(&mut self, latest: Nanos) -> Vec<(StreamId, Way, Sent)> {
        let mut looks = Vec::new();
        for id in self.ids() {
            let stream = self.find(id).expect("listed just now");
            for way in [Way::Forth, Way::Back] {
                for queued in &mut stream.queues[way as usize] {
                    queued.due = queued.due.min(latest);
                }
                stream.looked_at[way as usize] = Nanos(0);
                looks.push((id, way, stream.look(way)));
            }
        }
        looks
    }

    /// Sends one whole frame along a stream, one way or the other.
    pub(crate) fn send(
        &mut self,
        now: Nanos,
        (id, way): (StreamId, Way),
        bytes: Bytes,
        swarm: &Swarm,
        chance: &mut Chance,
        marks: &mut Marks,
    ) -> Sent {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return Sent::default();
        };
        let (from, to) = stream.parties(way);
        let loss = self.loss_per_mille[from].max(self.loss_per_mille[to]);
        if !stream.sender(way).is_open {
            // The connection was closed without the process's knowledge.
            return Sent::default();
        }
        let way = way as usize;
        let is_first = !std::mem::replace(&mut stream.has_sent[way], true);
        let has_faults = !is_first && !stream.is_faithful;
        let is_full =
            stream.sizes[way] > 0 && stream.sizes[way] + bytes.len() > swarm.queue_size_max;
        if is_full && has_faults {
            marks.queue_full += 1;
            return Sent::default();
        }
        if has_faults && chance.per_mille(swarm.drop_per_mille) {
            marks.dropped += 1;
            return Sent::default();
        }
        let queue = &mut stream.queues[way];
        let last = queue.back().map(|last| (last.sent_at, last.due));
        let last_due = last.map_or(Nanos(0), |(_, due)| due);
        // Frames sent in one turn leave in one write and arrive together.
        let travels_along = last.is_some_and(|(sent_at, _)| sent_at == now);
        let mut due = last_due;
        if !travels_along {
            due = now.after(chance.spread(swarm.delay, swarm.delay_spread));
            if loss > 0 && !stream.is_faithful {
                due = due.after(retransmission_delay(loss, chance));
            }
            if swarm.tail > Nanos(0) {
                due = due.after(chance.tail(swarm.tail));
            }
            if chance.per_mille(swarm.slow_per_mille) {
                due = due.after(Nanos(chance.below(swarm.slow_span.0 + 1)));
            }
        }
        let taking = Nanos(self.byte_span[to].0 * bytes.len() as u64);
        let due = due.max(last_due).after(taking);
        let is_twice = has_faults && chance.per_mille(swarm.duplicate_per_mille);
        let mut chunk = Chunk {
            bytes,
            is_damaged: false,
        };
        let copy = is_twice.then(|| chunk.clone());
        if !is_first && chance.per_mille(swarm.corrupt_per_mille) {
            marks.corrupted += 1;
            chunk = chunk.damaged(chance);
        }
        stream.sizes[way] += chunk.bytes.len();
        if chance.per_mille(swarm.split_per_mille) {
            let at = chance.between(1, chunk.bytes.len() as u64 - 1) as usize;
            let rest = Chunk {
                bytes: chunk.bytes.split_off(at),
                ..chunk
            };
            for part in [chunk, rest] {
                queue.push_back(Queued {
                    sent_at: now,
                    due,
                    packet: Packet::Bytes(part),
                    is_loose: false,
                    is_held: false,
                });
            }
        } else {
            queue.push_back(Queued {
                sent_at: now,
                due,
                packet: Packet::Bytes(chunk),
                is_loose: has_faults,
                is_held: false,
            });
        }
        let can_overtake = queue.iter().rev().take(2).all(|queued| queued.is_loose);
        if queue.len() > 1 && can_overtake && chance.per_mille(swarm.reorder_per_mille) {
            marks.reordered += 1;
            let mut last = queue.pop_back().expect("two are there");
            let before = queue.back_mut().expect("two are there");
            std::mem::swap(&mut last.packet, &mut before.packet);
            queue.push_back(last);
        }
        if let Some(copy) = copy {
            marks.duplicated += 1;
            let due = due.after(chance.spread(swarm.delay, swarm.delay_spread));
            stream.sizes[way] += copy.bytes.len();
            queue.push_back(Queued {
                sent_at: now,
                due,
                packet: Packet::Bytes(copy),
                is_loose: true,
                is_held: false,
            });
        }
        stream.look(if way == 0 { Way::Forth } else { Way::Back })
    }

    /// Closes one direction after the queued data. `is_abrupt` first discards a random suffix of that data.
    pub(crate) fn end(
        &mut self,
        now: Nanos,
        id: StreamId,
        way: Way,
        is_abrupt: bool,
        swarm: &Swarm,
        chance: &mut Chance,
    ) -> Sent {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return Sent::default();
        };
        let queue = &mut stream.queues[way as usize];
        if is_abrupt {
            let kept = chance.below(queue.len() as u64 + 1) as usize;
            queue.truncate(kept);
            if let Some(Queued {
                packet: Packet::Bytes(chunk),
                ..
            }) = queue.back_mut()
                && chance.one_in(2)
            {
                // Cut the stream in the middle of a frame.
                let size = chance.below(chunk.bytes.len() as u64 + 1) as usize;
                chunk.bytes.truncate(size);
            }
            stream.sizes[way as usize] = queue.iter().map(Queued::size).sum();
        }
        let due = now.after(chance.spread(swarm.delay, swarm.delay_spread));
        let due = due.max(queue.back().map_or(Nanos(0), |last| last.due));
        queue.push_back(Queued {
            sent_at: now,
            due,
            packet: Packet::End,
            is_loose: false,
            is_held: false,
        });
        stream.look(way)
    }

    /// Applies the sender's power loss. Packets in transit still arrive. A packet that awaits retransmission
    /// is lost, with everything behind it.
    pub(crate) fn lose_power(&mut self, id: StreamId, way: Way) {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return;
        };
        let way = way as usize;
        stream.is_powerless[way] = true;
        if stream.queues[way].front().is_some_and(|head| head.is_held) {
            stream.queues[way].clear();
            stream.sizes[way] = 0;
        }
    }

    /// Takes the next packet that is due. Otherwise returns when to try again, if ever.
    pub(crate) fn take_due(
        &mut self,
        now: Nanos,
        id: StreamId,
        way: Way,
        swarm: &Swarm,
        chance: &mut Chance,
        marks: &mut Marks,
    ) -> Result<Packet, Sent> {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return Err(Sent::default());
        };
        let (from, to) = stream.parties(way);
        let clogged_until = self.clogged_until[to];
        let queue = &mut stream.queues[way as usize];
        while let Some(head) = queue.front_mut() {
            if head.due > now {
                break;
            }
            if clogged_until > now {
                for queued in queue.iter_mut() {
                    queued.due = queued.due.max(clogged_until);
                }
                break;
            }
            if self.walls[from][to] > 0 {
                if stream.is_powerless[way as usize] || head.is_loose && !swarm.retransmit {
                    marks.dropped += 1;
                    stream.sizes[way as usize] -= head.size();
                    queue.pop_front();
                    continue;
                }
                let pause = Nanos(swarm.patience().0 / 20);
                let again = now.after(chance.spread(pause, Nanos(pause.0 * 5)));
                head.is_held = true;
                for queued in queue.iter_mut() {
                    queued.due = queued.due.max(again);
                }
                break;
            }
            let head = queue.pop_front().expect("seen just now");
            stream.sizes[way as usize] -= head.size();
            return Ok(head.packet);
        }
        Err(stream.look(way))
    }
}

impl Queued {
    fn size(&self) -> usize {
        match &self.packet {
            Packet::Bytes(chunk) => chunk.bytes.len(),
            Packet::End => 0,
        }
    }
}

impl Chunk {
    /// Flips one bit, or replaces up to 16 bytes with noise.
    fn damaged(self, chance: &mut Chance) -> Self {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        let at = chance.below(bytes.len() as u64) as usize;
        if chance.one_in(2) {
            bytes[at] ^= 1 << chance.below(8);
        } else {
            let end = bytes.len().min(at + 1 + chance.below(16) as usize);
            for byte in &mut bytes[at..end] {
                *byte ^= chance.between(1, 255) as u8;
            }
        }
        Self {
            bytes: bytes.freeze(),
            is_damaged: true,
        }
    }
}

impl Stream {
    /// The sender and receiver in this direction.
    fn parties(&self, way: Way) -> (Party, Party) {
        match way {
            Way::Forth => (self.dialler.party, self.acceptor.party),
            Way::Back => (self.acceptor.party, self.dialler.party),
        }
    }

    fn sender(&self, way: Way) -> &End {
        match way {
            Way::Forth => &self.dialler,
            Way::Back => &self.acceptor,
        }
    }

    /// Requests a delivery event for the head of a queue, unless one is scheduled by then.
    pub(crate) fn look(&mut self, way: Way) -> Sent {
        let Some(head) = self.queues[way as usize].front() else {
            return Sent::default();
        };
        let looked_at = &mut self.looked_at[way as usize];
        if *looked_at != Nanos(0) && *looked_at <= head.due {
            return Sent::default();
        }
        *looked_at = head.due;
        Sent {
            look_at: Some(head.due),
        }
    }

    /// Whether both ends are closed and no packet is in flight.
    pub(crate) fn is_over(&self) -> bool {
        !self.dialler.is_open
            && !self.acceptor.is_open
            && self.queues.iter().all(VecDeque::is_empty)
    }
}

/// A rough model of TCP: later segments reveal a first loss, and further ones wait for a timeout.
fn retransmission_delay(loss_per_mille: u32, chance: &mut Chance) -> Nanos {
    let waits = [20, 200, 400, 800].into_iter();
    Nanos::from_millis(waits.take_while(|_| chance.per_mille(loss_per_mille)).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(network: &mut Network, now: Nanos, id: StreamId, swarm: &Swarm) -> Option<Packet> {
        let (chance, marks) = (&mut Chance::new(1), &mut Marks::default());
        network
            .take_due(now, id, Way::Forth, swarm, chance, marks)
            .ok()
    }

    /// A connection with one frame held at a blocked link and another in flight.
    fn held_up(swarm: &Swarm) -> (Network, StreamId) {
        let mut network = Network::new(2);
        let dialler = End {
            party: 0,
            life: 1,
            is_open: true,
        };
        let id = network.open(dialler, 1, false);
        network.wall(0, 1, true);
        let (chance, marks) = (&mut Chance::new(1), &mut Marks::default());
        let frame = Bytes::from_static(b"frame");
        network.send(
            Nanos(0),
            (id, Way::Forth),
            frame.clone(),
            swarm,
            chance,
            marks,
        );
        let later = Nanos::from_millis(10_000);
        assert!(packet(&mut network, later, id, swarm).is_none(), "a wall");
        network.send(later, (id, Way::Forth), frame, swarm, chance, marks);
        (network, id)
    }

    #[test]
    fn nothing_is_sent_again_by_a_machine_without_power() {
        let mut swarm = Swarm::new(1);
        swarm.calm();
        swarm.retransmit = true;
        let much_later = Nanos::from_millis(60_000);
        // The kernel of a killed process still retransmits.
        let (mut network, id) = held_up(&swarm);
        network.wall(0, 1, false);
        assert!(packet(&mut network, much_later, id, &swarm).is_some());
        let (mut network, id) = held_up(&swarm);
        network.lose_power(id, Way::Forth);
        network.wall(0, 1, false);
        assert!(packet(&mut network, much_later, id, &swarm).is_none());
        // After a power loss, a packet in flight that hits a blocked link is also lost.
        let mut network = Network::new(2);
        let dialler = End {
            party: 0,
            life: 1,
            is_open: true,
        };
        let id = network.open(dialler, 1, false);
        let (chance, marks) = (&mut Chance::new(1), &mut Marks::default());
        let frame = Bytes::from_static(b"frame");
        network.send(Nanos(0), (id, Way::Forth), frame, &swarm, chance, marks);
        network.lose_power(id, Way::Forth);
        network.wall(0, 1, true);
        assert!(packet(&mut network, much_later, id, &swarm).is_none());
        network.wall(0, 1, false);
        assert!(packet(&mut network, Nanos(much_later.0 * 2), id, &swarm).is_none());
    }

    #[test]
    fn what_is_sent_at_one_moment_arrives_together() {
        let mut swarm = Swarm::new(1);
        swarm.calm();
        (swarm.delay, swarm.delay_spread) = (Nanos(1_000), Nanos(500));
        let mut network = Network::new(2);
        let dialler = End {
            party: 0,
            life: 1,
            is_open: true,
        };
        let id = network.open(dialler, 1, false);
        let (chance, marks) = (&mut Chance::new(3), &mut Marks::default());
        let mut looks = Vec::new();
        for _ in 0..3 {
            let frame = Bytes::from_static(b"frame");
            let sent = network.send(Nanos(5), (id, Way::Forth), frame, &swarm, chance, marks);
            looks.push(sent.look_at);
        }
        let due = looks[0].expect("it is to be looked at");
        assert!(due >= Nanos(1_005) && due <= Nanos(1_505));
        assert_eq!(looks[1..], [None; 2]);
        let mut arrived = 0;
        while packet(&mut network, due, id, &swarm).is_some() {
            arrived += 1;
        }
        assert_eq!(arrived, 3);
    }
}
