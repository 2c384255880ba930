//! One turn of a node's event loop, in the real order: dial, process inputs, end the turn, perform effects.
//! The oracle checks every step, and a crash can occur after any step or effect.

use super::World;
use super::link::{Link, LinkState};
use super::network::{Chunk, Direction, End, Party, StreamId};
use super::node::{Arrival, Process, home_of};
use super::sharded::Export;
use crate::frame::extension::Received;
use crate::frame::refusal::Refusal;
use crate::frame::{Lane, OwnedFrame};
use crate::id::{ConnectionId, Nanos, NodeId};
use crate::shard::ReadBuffer;
use crate::shard::{Input, Shortage};
use crate::sim::check::trims;
use crate::sim::report::trace::{self, Standing};

/// The process crashed, which aborts its turn.
pub(super) struct Crashed;

impl World<'_> {
    pub(crate) fn on_turn(&mut self, node: Party) {
        let generation = self.nodes[node].generation;
        if self.process(node).is_exiting {
            return self.exit(node);
        }
        self.marks.turns += 1;
        self.dial_due(node, generation);
        if self.turn(node).is_err() {
            self.marks.crashes_within_turn += 1;
            let power = self.rng.per_mille(self.swarm.power_per_mille);
            self.crash(node, power);
            return;
        }
        let now = self.now;
        if self.process(node).is_over(now) {
            return self.exit(node);
        }
        let factor = self.nodes[node].turn_factor;
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        process.busy_until = self.now.after(Nanos(self.swarm.turn_span.0 * factor));
        let deadline = process.deadline();
        self.schedule_turn(node, deadline);
    }

    pub(super) fn process(&mut self, node: Party) -> &mut Process {
        self.nodes[node].process.as_mut().expect("the process is running")
    }

    fn dial_due(&mut self, node: Party, generation: u32) {
        // Contact no peer until the state of this start is durable.
        if !self.process(node).shard.is_open() {
            return;
        }
        for at in 0..self.process(node).links.len() {
            let now = self.now;
            let link = &self.process(node).links[at];
            if let Some(stream) = link.stream().filter(|_| link.replies.is_overdue(now)) {
                self.process(node).inbox.push(Arrival::Lost { stream, refused: false });
                continue;
            }
            if !link.is_due(now) {
                continue;
            }
            let peer = link.peer;
            let from = End { party: node, generation, is_open: true };
            let stream = self.dial(from, self.destination(node, peer));
            self.process(node).links[at].state = LinkState::Dialling(stream);
        }
    }

    fn turn(&mut self, node: Party) -> Result<(), Crashed> {
        let now = self.now;
        if self.process(node).date_at <= now {
            self.process(node).date_at = now.after(Nanos::from_millis(1_000));
            let date = trims::date(&self.swarm, node, now);
            self.pass_time(node);
            self.step(node, Input::Date(date))?;
        }
        if self.process(node).catalog_at <= now {
            self.pass_time(node);
            self.read_catalog(node);
        }
        let mut inbox = std::mem::take(&mut self.process(node).inbox);
        self.shuffle_completions(&mut inbox);
        for arrival in inbox.drain(..) {
            self.on_arrival(node, arrival)?;
        }
        // Nothing arrived meanwhile, so reuse the allocation.
        self.process(node).inbox = inbox;
        self.report_link_rooms(node)?;
        self.step(node, Input::TurnEnd)?;
        self.perform(node)
    }

    /// Shuffles disk completions, which a kernel may report in any order.
    fn shuffle_completions(&mut self, inbox: &mut [Arrival]) {
        let is_completion = |arrival: &Arrival| {
            matches!(arrival, Arrival::Stored(_) | Arrival::SegmentStored(..) | Arrival::Loaded(..))
        };
        let count = inbox.iter().filter(|arrival| is_completion(arrival)).count();
        if count < 2 {
            return;
        }
        let places: Vec<usize> =
            (0..inbox.len()).filter(|place| is_completion(&inbox[*place])).collect();
        for at in (1..count).rev() {
            let other = self.rng.below(at as u64 + 1) as usize;
            self.marks.completions_swapped += u64::from(other != at);
            inbox.swap(places[at], places[other]);
        }
    }

    /// Steps one input. What a single-connection client sends goes to shard 0.
    fn step(&mut self, node: Party, input: Input<'_>) -> Result<(), Crashed> {
        let is_exported = |connection| home_of(connection) == Some(self.shard);
        match input {
            Input::Frame { connection, frame } if is_exported(connection) => {
                let arrival = Arrival::Input(connection, Some(Box::new(OwnedFrame::copy(frame))));
                self.exports.push_back((node, Export::Input(arrival)));
                return Ok(());
            }
            Input::ConnectionClosed(connection) if is_exported(connection) => {
                self.exports.push_back((node, Export::Input(Arrival::Input(connection, None))));
            }
            _ => {}
        }
        self.checked(node, |now, it| it.router.step(now, input, &mut it.shard, &mut it.effects))
    }

    /// Calls the process at its local time, then checks the invariants.
    pub(super) fn checked(
        &mut self,
        node: Party,
        call: impl FnOnce(Nanos, &mut Process),
    ) -> Result<(), Crashed> {
        let Self { nodes, oracle, marks, now, trace, swarm, burst_swarm, rng, in_burst, .. } = self;
        let process = nodes[node].process.as_mut().expect("the process is running");
        let local = process.clock.local(*now);
        let pulled = process.shard.pulled_count();
        let joined = process.shard.joined_count();
        let moved = process.shard.balance_move_count();
        call(local, process);
        self.balance_moves.extend((moved..process.shard.balance_move_count()).map(|_| *now));
        marks.chunks_pulled += process.shard.pulled_count() - pulled;
        marks.fragments_joined += process.shard.joined_count() - joined;
        marks.steps += 1;
        assert!(
            !process.shard.has_peer_reported_loss()
                || marks.damages + marks.writes_lost + marks.starts_misread > 0,
            "a node reports data loss on an intact disk"
        );
        let restores = marks.restores;
        oracle.check(node, &process.shard, marks);
        // Between bursts, `swarm` has no retention, but the logs keep theirs.
        if burst_swarm.retained_age_s > 0 {
            oracle.check_ages(*now);
        }
        if marks.restores > restores && *in_burst {
            trims::maybe_crash_soon(process, swarm, rng);
        }
        for raft in process.shard.rafts() {
            trace.mix(
                raft.term().0 << 40 ^ raft.commit().0 << 20 ^ u64::from(raft.tail().last_sum()),
            );
            if trace.has_sink() {
                let standing = Standing {
                    group: raft.group(),
                    term: raft.term(),
                    commit: raft.commit(),
                    last: raft.last(),
                };
                trace.on_state(node, raft.role(), standing);
            }
        }
        let must_crash = process.count_step();
        if self.burst_swarm.read_lease() > Nanos(0) {
            for it in nodes.iter().flat_map(|node| &node.process) {
                it.shard
                    .lease_holders(it.clock.local(*now))
                    .for_each(|raft| oracle.check_lease(raft));
            }
        }
        self.update_damage(node);
        self.check_revocations(node);
        if must_crash { Err(Crashed) } else { Ok(()) }
    }

    fn on_arrival(&mut self, node: Party, arrival: Arrival) -> Result<(), Crashed> {
        match arrival {
            Arrival::Bytes(connection, chunk) => self.on_bytes(node, connection, chunk),
            Arrival::Ended(connection) => self.end_connection(node, connection),
            Arrival::Connected(stream) => {
                let now = self.now;
                let Some(link) = self.find_link(node, stream) else {
                    return Ok(());
                };
                link.on_connected(now, stream);
                let (peer, lane) = (link.id, link.lane);
                let kept = std::mem::take(&mut link.kept);
                let hello = self.process(node).shard.hello(peer, lane);
                for frame in std::iter::once(hello).chain(kept) {
                    self.send(stream, Direction::Forward, frame);
                }
                // Bulk data is requested again if lost, so the shard need not know about bulk connections.
                if lane == Lane::Bulk {
                    return Ok(());
                }
                self.step(node, Input::PeerConnected(peer))
            }
            Arrival::Lost { stream, refused } => {
                let now = self.now;
                let Some(link) = self.find_link(node, stream) else {
                    return Ok(());
                };
                link.on_lost(now);
                let (peer, lane) = (link.id, link.lane);
                self.close(stream, Direction::Forward);
                // Only the control lane, which carries heartbeats, indicates whether a peer is alive.
                if lane != Lane::Control {
                    return Ok(());
                }
                self.redial_bulk(node, peer);
                self.step(
                    node,
                    match refused {
                        true => Input::PeerRefused(peer),
                        false => Input::PeerLost(peer),
                    },
                )
            }
            Arrival::PeerReply(stream, bytes) => {
                let Some(link) = self.find_link(node, stream) else {
                    return Ok(());
                };
                let peer = link.id;
                match link.replies.push(&bytes) {
                    Some((code, why)) => {
                        self.tell(node, Input::LinkRefused { peer, reason: code, why: &why })
                    }
                    None => Ok(()),
                }
            }
            Arrival::Evicted(connection, reason) => {
                if !self.process(node).connections.contains_key(&connection) {
                    return Ok(());
                }
                // This text is sent, so changing it changes the digests.
                let detail = "not wanted any more";
                let input = Input::ConnectionRefused { connection, reason, detail };
                self.step(node, input)
            }
            Arrival::Envelope(envelope) => {
                self.trace.emit(
                    trace::Lane::Node(node),
                    "routed",
                    format_args!("{} bytes", envelope.size()),
                );
                self.checked(node, |now, it| {
                    it.router.receive(now, *envelope, &mut it.shard, &mut it.effects)
                })
            }
            Arrival::Input(connection, Some(frame)) => {
                self.step(node, Input::Frame { connection, frame: &frame.frame() })
            }
            Arrival::Input(connection, None) => {
                self.step(node, Input::ConnectionClosed(connection))
            }
            Arrival::Output(effect) => {
                self.perform_one(node, *effect);
                Ok(())
            }
            Arrival::Topology(topology) => {
                self.trace.emit(
                    trace::Lane::Node(node),
                    "topology",
                    format_args!("revision {}", topology.revision),
                );
                self.tell(node, Input::Topology(topology))?;
                self.update_links(node);
                Ok(())
            }
            Arrival::Learn(state) => self.tell(node, Input::Learn(state)),
            Arrival::Offer(group, offer) => self.tell(node, Input::Offer(group, offer)),
            Arrival::ColdRead(read, result) => self.tell(node, Input::ColdRead(&read, result)),
            Arrival::Import(import, blocks) => {
                self.process(node).services.imports.push_back(*import);
                self.tell(node, Input::Import(&import, &blocks))
            }
            Arrival::Stop => self.step(node, Input::Stop),
            Arrival::IdentitiesStored => self.step(node, Input::PinsStored),
            Arrival::MarkerStored => self.step(node, Input::PersistStored),
            Arrival::Stored(write) => {
                self.report_memory(node, write)?;
                self.step(node, Input::Stored(write))
            }
            Arrival::SegmentStored(write, true) => self.step(node, Input::SegmentStored(write)),
            Arrival::SegmentStored(write, false) => {
                let shortage = match write.0 % 8 {
                    0 => Shortage::Descriptors,
                    1 => Shortage::Memory,
                    _ => Shortage::Space,
                };
                self.step(node, Input::SegmentRefused(write, shortage))
            }
            Arrival::Loaded(load, bytes) => {
                self.marks.loads += 1;
                let bytes = self.process(node).shard.place_read(load, bytes);
                self.step(node, Input::Loaded { load, read: ReadBuffer::of(bytes) })
            }
            Arrival::SpansRead(parts, load) => {
                self.marks.loads += 1;
                self.tell(node, Input::SpansRead(&[], &parts))?;
                self.tell(node, Input::LoadSkipped(load))
            }
        }
    }

    /// Reconnects the bulk lane. It is mostly idle, so it would not notice that the peer's process has ended.
    fn redial_bulk(&mut self, node: Party, peer: NodeId) {
        let now = self.now;
        let mut links = self.process(node).links.iter_mut();
        let bulk = links.find(|link| link.id == peer && link.lane == Lane::Bulk);
        if let Some(link) = bulk
            && let Some(stream) = link.stream()
        {
            link.on_lost(now);
            self.close(stream, Direction::Forward);
        }
    }

    fn find_link(&mut self, node: Party, stream: StreamId) -> Option<&mut Link> {
        self.process(node).links.iter_mut().find(|link| link.is_of(stream))
    }

    fn on_bytes(
        &mut self,
        node: Party,
        connection: ConnectionId,
        chunk: Chunk,
    ) -> Result<(), Crashed> {
        let Some(accepted) = self.process(node).connections.get_mut(&connection) else {
            return Ok(());
        };
        if accepted.is_closing {
            return Ok(());
        }
        accepted.has_corruption |= chunk.is_damaged;
        let has_corruption = accepted.has_corruption;
        // Take the assembler out, because processing its frames borrows all of `self`.
        let mut assembler = accepted.assembler.take().expect("one chunk at a time");
        assembler.push(chunk.bytes);
        let refused: Option<Refusal> = loop {
            match assembler.next() {
                Ok(Some(Received::Extension(message))) => {
                    self.tell(node, Input::Message(connection, &message))?;
                }
                Ok(Some(Received::Frame(frame))) => {
                    self.trace.mix(u64::from(frame.header.body_sum));
                    let text = format_args!("{} on connection {connection}", frame.kind());
                    self.trace.emit(trace::Lane::Node(node), "hears", text);
                    self.step(node, Input::Frame { connection, frame: &frame })?;
                }
                Ok(None) => break None,
                Err(refusal) => break Some(refusal),
            }
        };
        assembler.take_released().for_each(drop);
        if let Some(accepted) = self.process(node).connections.get_mut(&connection) {
            accepted.assembler = Some(assembler);
        }
        match refused {
            Some(refusal) => {
                assert!(has_corruption, "an uncorrupted frame is rejected: {refusal}");
                self.marks.corruptions_refused += 1;
                self.step(node, Input::StreamRefused { connection, refusal })
            }
            None => Ok(()),
        }
    }

    fn end_connection(&mut self, node: Party, connection: ConnectionId) -> Result<(), Crashed> {
        let Some(accepted) = self.process(node).connections.remove(&connection) else {
            return Ok(());
        };
        let mut assembler = accepted.assembler.expect("no frame is being processed");
        self.marks.frames_cut += u64::from(assembler.finish().is_err());
        self.close(accepted.stream, Direction::Reverse);
        if let Some(frame) = assembler.cut() {
            let frame = &frame;
            self.step(node, Input::FrameCut { connection, frame })?;
        }
        self.step(node, Input::ConnectionClosed(connection))
    }

    fn perform(&mut self, node: Party) -> Result<(), Crashed> {
        let process = self.process(node);
        process.router.collect(&mut process.shard, &mut process.effects);
        let mut list = std::mem::take(&mut process.effects.list);
        for effect in list.drain(..) {
            self.perform_one(node, effect);
            if self.process(node).count_step() {
                return Err(Crashed);
            }
        }
        self.process(node).effects.list = list;
        self.send_batches(node);
        let closing = std::mem::take(&mut self.process(node).closing);
        for connection in closing {
            self.end_connection(node, connection)?;
        }
        Ok(())
    }
}
