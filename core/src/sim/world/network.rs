//! The simulated network: connections that deliver opaque bytes in order, unless a fault interferes.
//!
//! A frame travels as one packet or two, unless its link is slow. Its delay and faults are drawn when it is sent. At delivery, a
//! blocked link or a stalled receiver can still delay or drop it.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::id::{ConnectionId, Nanos};
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::marks::Marks;
use crate::sim::rng::Rng;

/// A reset can discard the resets before it. Without this limit, none might reach a busy sender on a slow link.
const LOST_RESET_COUNT_MAX: u32 = 500;

/// A link with a limited rate delivers a frame in parts of this size.
const PACKET_SIZE: usize = 1_448;

/// The index of a node or client. Nodes come first.
pub(crate) type Party = usize;

/// Identifies a connection. Never reused within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId(pub(crate) u64);

/// A direction on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the dialler.
    Forward = 0,
    /// To the dialler.
    Reverse = 1,
}

/// Bytes that are delivered together: a frame or part of one.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    /// The bytes were corrupted in transit, which the receiver must detect.
    pub(crate) is_damaged: bool,
}

#[derive(Debug)]
pub(crate) enum Packet {
    Bytes(Chunk),
    End,
}

#[derive(Debug)]
struct Queued {
    sent_at: Nanos,
    due: Nanos,
    packet: Packet,
    /// Whether the packet may be dropped or reordered. Only whole frames after the first may.
    is_droppable: bool,
    /// The packet hit a blocked link and awaits retransmission by its sender.
    is_held: bool,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) party: Party,
    /// The `Node::generation` of the owning process; 0 for clients.
    pub(crate) generation: u32,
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
    pub(crate) delivery_at: [Nanos; 2],
    has_sent: [bool; 2],
    reset_count: u32,
    /// By direction: the sender lost power, so nothing is retransmitted.
    has_lost_power: [bool; 2],
    /// The connection never drops, duplicates or reorders frames.
    is_reliable: bool,
}

/// The scheduling request that results from a queue change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    /// When to attempt the next delivery, if a new event is needed.
    pub(crate) deliver_at: Option<Nanos>,
}

#[derive(Debug)]
pub(crate) struct Network {
    /// Indexed by `StreamId`; `None` once a connection has ended.
    streams: Vec<Option<Box<Stream>>>,
    /// The number of partitions that block each link, by sender and receiver.
    blocked: Vec<Vec<u32>>,
    /// By party: nothing is delivered before this time.
    clogged_until: Vec<Nanos>,
    /// By party: the time to receive one byte, or zero for unlimited bandwidth.
    byte_span: Vec<Nanos>,
    /// By party: the same for its own link, in both directions. That is no fault, and never heals.
    pub(crate) link_byte_span: Vec<Nanos>,
    /// Writes that need a retransmission, per mille, on the links of each party. A link has the higher
    /// rate of its ends.
    pub(crate) loss_per_mille: Vec<u32>,
}

impl Network {
    pub(crate) fn new(party_count: usize) -> Self {
        Self {
            streams: Vec::new(),
            blocked: vec![vec![0; party_count]; party_count],
            clogged_until: vec![Nanos(0); party_count],
            loss_per_mille: vec![0; party_count],
            byte_span: vec![Nanos(0); party_count],
            link_byte_span: vec![Nanos(0); party_count],
        }
    }

    /// A new connection; nothing has reached the acceptor yet.
    pub(crate) fn open(&mut self, dialler: End, to: Party, is_reliable: bool) -> StreamId {
        let id = StreamId(self.streams.len() as u64);
        let acceptor = End { party: to, generation: 0, is_open: false };
        let stream = Box::new(Stream {
            dialler,
            acceptor,
            connection: ConnectionId(0),
            queues: [VecDeque::new(), VecDeque::new()],
            sizes: [0; 2],
            delivery_at: [Nanos(0); 2],
            has_sent: [false; 2],
            reset_count: 0,
            has_lost_power: [false; 2],
            is_reliable,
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

    pub(crate) fn is_blocked(&self, from: Party, to: Party) -> bool {
        self.blocked[from][to] > 0
    }

    /// Adds (`is_up`) or removes one block on the link from `from` to `to`.
    pub(crate) fn set_blocked(&mut self, from: Party, to: Party, is_blocked: bool) {
        let blocked = &mut self.blocked[from][to];
        *blocked = if is_blocked { *blocked + 1 } else { blocked.saturating_sub(1) };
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
        self.blocked.len()
    }

    /// Removes all partitions, stalls and rate limits.
    pub(crate) fn heal(&mut self) {
        self.blocked.iter_mut().flatten().for_each(|blocked| *blocked = 0);
        self.clogged_until.fill(Nanos(0));
        self.byte_span.fill(Nanos(0));
    }

    /// Makes every packet in flight due by `latest`. Returns the delivery events to schedule.
    pub(crate) fn expedite(&mut self, latest: Nanos) -> Vec<(StreamId, Direction, Sent)> {
        let mut deliveries = Vec::new();
        for id in self.ids() {
            let stream = self.find(id).expect("listed above");
            for direction in [Direction::Forward, Direction::Reverse] {
                for queued in &mut stream.queues[direction as usize] {
                    queued.due = queued.due.min(latest);
                }
                stream.delivery_at[direction as usize] = Nanos(0);
                deliveries.push((id, direction, stream.next_delivery(direction)));
            }
        }
        deliveries
    }

    /// Sends one whole frame along a stream, one way or the other.
    pub(crate) fn send(
        &mut self,
        now: Nanos,
        (id, direction): (StreamId, Direction),
        bytes: Bytes,
        swarm: &Swarm,
        rng: &mut Rng,
        marks: &mut Marks,
    ) -> Sent {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return Sent::default();
        };
        let (from, to) = stream.parties(direction);
        let loss = self.loss_per_mille[from].max(self.loss_per_mille[to]);
        if !stream.sender(direction).is_open {
            // The connection was closed without the process's knowledge.
            return Sent::default();
        }
        let direction = direction as usize;
        let is_first = !std::mem::replace(&mut stream.has_sent[direction], true);
        let has_faults = !is_first && !stream.is_reliable;
        let is_full = stream.sizes[direction] > 0
            && stream.sizes[direction] + bytes.len() > swarm.queue_size_max;
        if is_full && has_faults {
            marks.queue_full += 1;
            return Sent::default();
        }
        if has_faults && rng.per_mille(swarm.drop_per_mille) {
            marks.dropped += 1;
            return Sent::default();
        }
        let queue = &mut stream.queues[direction];
        let last = queue.back().map(|last| (last.sent_at, last.due));
        let last_due = last.map_or(Nanos(0), |(_, due)| due);
        // Frames sent in one turn leave in one write and arrive together.
        let shares_write = last.is_some_and(|(sent_at, _)| sent_at == now);
        let mut due = last_due;
        if !shares_write {
            due = now.after(rng.spread(swarm.delay, swarm.delay_spread));
            if loss > 0 && !stream.is_reliable {
                due = due.after(retransmission_delay(loss, rng));
            }
            if swarm.tail > Nanos(0) {
                due = due.after(rng.tail(swarm.tail));
            }
            if rng.per_mille(swarm.slow_per_mille) {
                due = due.after(Nanos(rng.below(swarm.slow_span.0 + 1)));
            }
        }
        let link_span = self.link_byte_span[from].max(self.link_byte_span[to]);
        let transfer_time = Nanos(self.byte_span[to].max(link_span).0 * bytes.len() as u64);
        let due = due.max(last_due).after(transfer_time);
        let is_duplicated = has_faults && rng.per_mille(swarm.duplicate_per_mille);
        let mut chunk = Chunk { bytes, is_damaged: false };
        let copy = is_duplicated.then(|| chunk.clone());
        if !is_first && rng.per_mille(swarm.corrupt_per_mille) {
            marks.corrupted += 1;
            chunk = chunk.damaged(rng);
        }
        stream.sizes[direction] += chunk.bytes.len();
        let size = chunk.bytes.len();
        let mut part_size = match rng.per_mille(swarm.split_per_mille) {
            true => rng.between(1, size as u64 - 1) as usize,
            false => size,
        };
        while !chunk.bytes.is_empty() {
            if link_span > Nanos(0) {
                part_size = part_size.min(PACKET_SIZE);
            }
            let part = Chunk { bytes: chunk.bytes.split_to(part_size), ..chunk };
            queue.push_back(Queued {
                sent_at: now,
                due: Nanos(due.0 - link_span.0 * chunk.bytes.len() as u64),
                packet: Packet::Bytes(part),
                is_droppable: has_faults && part_size == size,
                is_held: false,
            });
            part_size = chunk.bytes.len();
        }
        let can_overtake = queue.iter().rev().take(2).all(|queued| queued.is_droppable);
        if queue.len() > 1 && can_overtake && rng.per_mille(swarm.reorder_per_mille) {
            marks.reordered += 1;
            let mut last = queue.pop_back().expect("the queue has two packets");
            let before = queue.back_mut().expect("the queue has two packets");
            std::mem::swap(&mut last.packet, &mut before.packet);
            queue.push_back(last);
        }
        if let Some(copy) = copy {
            marks.duplicated += 1;
            let due = due.after(rng.spread(swarm.delay, swarm.delay_spread));
            stream.sizes[direction] += copy.bytes.len();
            queue.push_back(Queued {
                sent_at: now,
                due,
                packet: Packet::Bytes(copy),
                is_droppable: true,
                is_held: false,
            });
        }
        stream.next_delivery(if direction == 0 { Direction::Forward } else { Direction::Reverse })
    }

    /// Closes one direction after the queued data. `is_abrupt` first discards a random suffix of that data.
    pub(crate) fn end(
        &mut self,
        now: Nanos,
        id: StreamId,
        direction: Direction,
        is_abrupt: bool,
        swarm: &Swarm,
        rng: &mut Rng,
    ) -> Sent {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return Sent::default();
        };
        let queue = &mut stream.queues[direction as usize];
        if is_abrupt && stream.reset_count < LOST_RESET_COUNT_MAX {
            stream.reset_count += 1;
            let kept = rng.below(queue.len() as u64 + 1) as usize;
            queue.truncate(kept);
            if let Some(Queued { packet: Packet::Bytes(chunk), .. }) = queue.back_mut()
                && rng.one_in(2)
            {
                // Cut the stream in the middle of a frame.
                let size = rng.below(chunk.bytes.len() as u64 + 1) as usize;
                chunk.bytes.truncate(size);
            }
            stream.sizes[direction as usize] = queue.iter().map(Queued::size).sum();
        }
        let due = now.after(rng.spread(swarm.delay, swarm.delay_spread));
        let due = due.max(queue.back().map_or(Nanos(0), |last| last.due));
        queue.push_back(Queued {
            sent_at: now,
            due,
            packet: Packet::End,
            is_droppable: false,
            is_held: false,
        });
        stream.next_delivery(direction)
    }

    /// Applies the sender's power loss. Packets in transit still arrive. A packet that awaits retransmission
    /// is lost, with everything behind it.
    pub(crate) fn lose_power(&mut self, id: StreamId, direction: Direction) {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return;
        };
        let direction = direction as usize;
        stream.has_lost_power[direction] = true;
        if stream.queues[direction].front().is_some_and(|head| head.is_held) {
            stream.queues[direction].clear();
            stream.sizes[direction] = 0;
        }
    }

    /// Takes the next packet that is due. Otherwise returns when to try again, if ever.
    pub(crate) fn take_due(
        &mut self,
        now: Nanos,
        id: StreamId,
        direction: Direction,
        swarm: &Swarm,
        rng: &mut Rng,
        marks: &mut Marks,
    ) -> Result<Packet, Sent> {
        let Some(stream) = self.streams[id.0 as usize].as_deref_mut() else {
            return Err(Sent::default());
        };
        let (from, to) = stream.parties(direction);
        let clogged_until = self.clogged_until[to];
        let queue = &mut stream.queues[direction as usize];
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
            if self.blocked[from][to] > 0 {
                if stream.has_lost_power[direction as usize]
                    || head.is_droppable && !swarm.retransmit
                {
                    marks.dropped += 1;
                    stream.sizes[direction as usize] -= head.size();
                    queue.pop_front();
                    continue;
                }
                let pause = Nanos(swarm.election_timeout().0 / 20);
                let again = now.after(rng.spread(pause, Nanos(pause.0 * 5)));
                head.is_held = true;
                for queued in queue.iter_mut() {
                    queued.due = queued.due.max(again);
                }
                break;
            }
            let head = queue.pop_front().expect("checked above");
            stream.sizes[direction as usize] -= head.size();
            return Ok(head.packet);
        }
        Err(stream.next_delivery(direction))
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
    fn damaged(self, rng: &mut Rng) -> Self {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        let at = rng.below(bytes.len() as u64) as usize;
        if rng.one_in(2) {
            bytes[at] ^= 1 << rng.below(8);
        } else {
            let end = bytes.len().min(at + 1 + rng.below(16) as usize);
            for byte in &mut bytes[at..end] {
                *byte ^= rng.between(1, 255) as u8;
            }
        }
        Self { bytes: bytes.freeze(), is_damaged: true }
    }
}

impl Stream {
    /// The sender and receiver in this direction.
    fn parties(&self, direction: Direction) -> (Party, Party) {
        match direction {
            Direction::Forward => (self.dialler.party, self.acceptor.party),
            Direction::Reverse => (self.acceptor.party, self.dialler.party),
        }
    }

    fn sender(&self, direction: Direction) -> &End {
        match direction {
            Direction::Forward => &self.dialler,
            Direction::Reverse => &self.acceptor,
        }
    }

    /// Requests a delivery event for the head of a queue, unless one is scheduled by then.
    pub(crate) fn next_delivery(&mut self, direction: Direction) -> Sent {
        let Some(head) = self.queues[direction as usize].front() else {
            return Sent::default();
        };
        let delivery_at = &mut self.delivery_at[direction as usize];
        if *delivery_at != Nanos(0) && *delivery_at <= head.due {
            return Sent::default();
        }
        *delivery_at = head.due;
        Sent { deliver_at: Some(head.due) }
    }

    /// The dialler's bytes that have not arrived.
    pub(crate) fn in_flight_size(&self) -> usize {
        self.sizes[Direction::Forward as usize]
    }

    /// Whether both ends are closed and no packet is in flight.
    pub(crate) fn is_over(&self) -> bool {
        !self.dialler.is_open
            && !self.acceptor.is_open
            && self.queues.iter().all(VecDeque::is_empty)
    }
}

/// A rough model of TCP: later segments reveal a first loss, and further ones wait for a timeout.
fn retransmission_delay(loss_per_mille: u32, rng: &mut Rng) -> Nanos {
    let waits = [20, 200, 400, 800].into_iter();
    Nanos::from_millis(waits.take_while(|_| rng.per_mille(loss_per_mille)).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(network: &mut Network, now: Nanos, id: StreamId, swarm: &Swarm) -> Option<Packet> {
        let (rng, marks) = (&mut Rng::new(1), &mut Marks::default());
        network.take_due(now, id, Direction::Forward, swarm, rng, marks).ok()
    }

    /// A connection with one frame held at a blocked link and another in flight.
    fn held_at_blocked_link(swarm: &Swarm) -> (Network, StreamId) {
        let mut network = Network::new(2);
        let dialler = End { party: 0, generation: 1, is_open: true };
        let id = network.open(dialler, 1, false);
        network.set_blocked(0, 1, true);
        let (rng, marks) = (&mut Rng::new(1), &mut Marks::default());
        let frame = Bytes::from_static(b"frame");
        network.send(Nanos(0), (id, Direction::Forward), frame.clone(), swarm, rng, marks);
        let later = Nanos::from_millis(10_000);
        assert!(packet(&mut network, later, id, swarm).is_none(), "the link is blocked");
        network.send(later, (id, Direction::Forward), frame, swarm, rng, marks);
        (network, id)
    }

    #[test]
    fn a_machine_without_power_does_not_retransmit() {
        let mut swarm = Swarm::new(1);
        swarm.disable_faults();
        swarm.retransmit = true;
        let much_later = Nanos::from_millis(60_000);
        // The kernel of a killed process still retransmits.
        let (mut network, id) = held_at_blocked_link(&swarm);
        network.set_blocked(0, 1, false);
        assert!(packet(&mut network, much_later, id, &swarm).is_some());
        let (mut network, id) = held_at_blocked_link(&swarm);
        network.lose_power(id, Direction::Forward);
        network.set_blocked(0, 1, false);
        assert!(packet(&mut network, much_later, id, &swarm).is_none());
        // After a power loss, a packet in flight that hits a blocked link is also lost.
        let mut network = Network::new(2);
        let dialler = End { party: 0, generation: 1, is_open: true };
        let id = network.open(dialler, 1, false);
        let (rng, marks) = (&mut Rng::new(1), &mut Marks::default());
        let frame = Bytes::from_static(b"frame");
        network.send(Nanos(0), (id, Direction::Forward), frame, &swarm, rng, marks);
        network.lose_power(id, Direction::Forward);
        network.set_blocked(0, 1, true);
        assert!(packet(&mut network, much_later, id, &swarm).is_none());
        network.set_blocked(0, 1, false);
        assert!(packet(&mut network, Nanos(much_later.0 * 2), id, &swarm).is_none());
    }

    #[test]
    fn frames_sent_together_arrive_together() {
        let mut swarm = Swarm::new(1);
        swarm.disable_faults();
        (swarm.delay, swarm.delay_spread) = (Nanos(1_000), Nanos(500));
        let mut network = Network::new(2);
        let dialler = End { party: 0, generation: 1, is_open: true };
        let id = network.open(dialler, 1, false);
        let (rng, marks) = (&mut Rng::new(3), &mut Marks::default());
        let mut deliveries = Vec::new();
        for _ in 0..3 {
            let frame = Bytes::from_static(b"frame");
            let sent = network.send(Nanos(5), (id, Direction::Forward), frame, &swarm, rng, marks);
            deliveries.push(sent.deliver_at);
        }
        let due = deliveries[0].expect("a delivery is scheduled");
        assert!(due >= Nanos(1_005) && due <= Nanos(1_505));
        assert_eq!(deliveries[1..], [None; 2]);
        let mut arrived = 0;
        while packet(&mut network, due, id, &swarm).is_some() {
            arrived += 1;
        }
        assert_eq!(arrived, 3);
    }
}
