//! One turn of a node's event loop, in the real order: dial, process inputs, end the turn, perform effects.
//! The oracle checks every step, and a crash can occur after any step or effect.

use bytes::{Bytes, BytesMut};

use super::disk::Target;
use super::link::{LANES, Link, LinkState};
use super::network::{Chunk, End, Party, StreamId, Way};
use super::node::{Arrival, Process, home_of, party_of};
use super::sharded::Export;
use super::{Event, PendingRead, World};
use crate::frame::header::FrameHeader;
use crate::frame::refusal::Refusal;
use crate::frame::v2::Received;
use crate::frame::v2::batch::Packer;
use crate::frame::{Kind, Lane, OwnedFrame};
use crate::id::{ConnectionId, Nanos, NodeId};
use crate::shard::{Effect, Input, Outgoing, SegmentWriteId, Shortage, Source};
use crate::sim::check::journal;
use crate::sim::check::trims;
use crate::sim::report::trace::{self, Standing};

/// The process crashed, which aborts its turn.
struct Crashed;

impl World<'_> {
    pub(crate) fn on_turn(&mut self, node: Party) {
        let life = self.nodes[node].life;
        if self.process(node).is_leaving {
            return self.leave(node);
        }
        self.marks.turns += 1;
        self.dial_due(node, life);
        if self.turn(node).is_err() {
            self.marks.crashes_within_turn += 1;
            let power = self.chance.per_mille(self.swarm.power_per_mille);
            self.crash(node, power);
            return;
        }
        let now = self.now;
        if self.process(node).is_over(now) {
            return self.leave(node);
        }
        let factor = self.nodes[node].turn_factor;
        let process = self.nodes[node].process.as_mut().expect("it did not crash");
        process.busy_until = self.now.after(Nanos(self.swarm.turn_span.0 * factor));
        let deadline = process.deadline();
        self.plan_turn(node, deadline);
    }

    fn process(&mut self, node: Party) -> &mut Process {
        self.nodes[node]
            .process
            .as_mut()
            .expect("its turn is under way")
    }

    fn dial_due(&mut self, node: Party, life: u32) {
        // Contact no peer until the state of this start is durable.
        if !self.process(node).shard.is_open() {
            return;
        }
        for at in 0..self.process(node).links.len() {
            let now = self.now;
            let link = &self.process(node).links[at];
            if let Some(stream) = link.stream().filter(|_| link.replies.is_overdue(now)) {
                self.process(node).inbox.push(Arrival::Lost {
                    stream,
                    refused: false,
                });
                continue;
            }
            if !link.is_due(now) {
                continue;
            }
            let peer = link.peer;
            let from = End {
                party: node,
                life,
                is_open: true,
            };
            let stream = self.dial(from, self.destination(node, peer));
            self.process(node).links[at].state = LinkState::Dialling(stream);
        }
    }

    fn turn(&mut self, node: Party) -> Result<(), Crashed> {
        let now = self.now;
        if self.process(node).date_at <= now {
            self.process(node).date_at = now.after(Nanos::from_millis(1_000));
            let date = trims::date(&self.swarm, node, now);
            self.step(node, Input::Date(date))?;
        }
        let mut inbox = std::mem::take(&mut self.process(node).inbox);
        self.shuffle_completions(&mut inbox);
        for arrival in inbox.drain(..) {
            self.on_arrival(node, arrival)?;
        }
        // Nothing arrived meanwhile, so reuse the allocation.
        self.process(node).inbox = inbox;
        self.step(node, Input::TurnEnd)?;
        self.perform(node)
    }

    /// Shuffles disk completions, which a kernel may report in any order.
    fn shuffle_completions(&mut self, inbox: &mut [Arrival]) {
        let is_completion = |arrival: &Arrival| {
            matches!(
                arrival,
                Arrival::Stored(_) | Arrival::SegmentStored(..) | Arrival::Loaded(..)
            )
        };
        let count = inbox
            .iter()
            .filter(|arrival| is_completion(arrival))
            .count();
        if count < 2 {
            return;
        }
        let places: Vec<usize> = (0..inbox.len())
            .filter(|place| is_completion(&inbox[*place]))
            .collect();
        for at in (1..count).rev() {
            let other = self.chance.below(at as u64 + 1) as usize;
            self.marks.completions_swapped += u64::from(other != at);
            inbox.swap(places[at], places[other]);
        }
    }

    /// Steps one input. What a version 1 client sends goes to shard 0.
    fn step(&mut self, node: Party, input: Input<'_>) -> Result<(), Crashed> {
        let is_exported = |connection| home_of(connection) == Some(self.shard);
        match input {
            Input::Frame { connection, frame } if is_exported(connection) => {
                let arrival = Arrival::Input(connection, Some(Box::new(OwnedFrame::copy(frame))));
                self.exports.push_back((node, Export::Input(arrival)));
                return Ok(());
            }
            Input::ConnectionClosed(connection) if is_exported(connection) => {
                self.exports
                    .push_back((node, Export::Input(Arrival::Input(connection, None))));
            }
            _ => {}
        }
        self.checked(node, |now, it| {
            it.router.step(now, input, &mut it.shard, &mut it.effects)
        })
    }

    /// Calls the process at its local time, then checks the invariants.
    fn checked(
        &mut self,
        node: Party,
        call: impl FnOnce(Nanos, &mut Process),
    ) -> Result<(), Crashed> {
        let Self {
            nodes,
            oracle,
            marks,
            now,
            trace,
            swarm,
            chance,
            is_hostile,
            ..
        } = self;
        let process = nodes[node].process.as_mut().expect("its turn is under way");
        let local = process.clock.local(*now);
        let pulled = process.shard.pulled_count();
        let joined = process.shard.joined_count();
        let moved = process.shard.balance_move_count();
        call(local, process);
        self.balance_moves
            .extend((moved..process.shard.balance_move_count()).map(|_| *now));
        marks.chunks_pulled += process.shard.pulled_count() - pulled;
        marks.fragments_joined += process.shard.joined_count() - joined;
        marks.steps += 1;
        assert!(
            !process.shard.is_told_of_loss()
                || marks.damages + marks.writes_lost + marks.starts_misread > 0,
            "a disk that kept everything is said to have lost something"
        );
        let restores = marks.restores;
        oracle.check(node, &process.shard, marks);
        if marks.restores > restores && *is_hostile {
            trims::maybe_end_soon(process, swarm, chance);
        }
        for raft in process.shard.rafts() {
            trace.mix(
                raft.term().0 << 40 ^ raft.commit().0 << 20 ^ u64::from(raft.tail().last_sum()),
            );
            if trace.is_read() {
                let standing = Standing {
                    group: raft.group(),
                    term: raft.term(),
                    commit: raft.commit(),
                    last: raft.last(),
                };
                trace.stand(node, raft.role(), standing);
            }
        }
        let is_burnt = process.burn();
        if self.wild.read_lease() > Nanos(0) {
            for it in nodes.iter().flat_map(|node| &node.process) {
                it.shard
                    .lease_holders(it.clock.local(*now))
                    .for_each(|raft| oracle.check_lease(raft));
            }
        }
        self.maybe_mend(node);
        if is_burnt { Err(Crashed) } else { Ok(()) }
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
                    self.send(stream, Way::Forth, frame);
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
                self.close(stream, Way::Forth);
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
            Arrival::Answered(stream, bytes) => {
                let Some(link) = self.find_link(node, stream) else {
                    return Ok(());
                };
                let peer = link.id;
                let Some((_, why)) = link.replies.push(&bytes) else {
                    return Ok(());
                };
                self.marks.links_refused += 1;
                let why = why.as_str();
                self.step(node, Input::LinkRefused { peer, why })
            }
            Arrival::Unwanted(connection, reason) => {
                if !self.process(node).connections.contains_key(&connection) {
                    return Ok(());
                }
                let detail = "not wanted any more";
                let input = Input::ConnectionRefused {
                    connection,
                    reason,
                    detail,
                };
                self.step(node, input)
            }
            Arrival::Envelope(envelope) => {
                self.trace.say(
                    trace::Lane::Node(node),
                    "routed",
                    format_args!("{} bytes", envelope.size()),
                );
                self.checked(node, |now, it| {
                    it.router
                        .receive(now, *envelope, &mut it.shard, &mut it.effects)
                })
            }
            Arrival::Input(connection, Some(frame)) => self.step(
                node,
                Input::Frame {
                    connection,
                    frame: &frame.frame(),
                },
            ),
            Arrival::Input(connection, None) => {
                self.step(node, Input::ConnectionClosed(connection))
            }
            Arrival::Output(effect) => {
                self.perform_one(node, *effect);
                Ok(())
            }
            Arrival::Topology(topology) => {
                self.trace.say(
                    trace::Lane::Node(node),
                    "topology",
                    format_args!("revision {}", topology.revision),
                );
                self.checked(node, |now, it| {
                    it.shard.set_topology(now, topology, &mut it.effects)
                })?;
                self.update_links(node);
                Ok(())
            }
            Arrival::Stop => self.step(node, Input::Stop),
            Arrival::PinsStored => self.step(node, Input::PinsStored),
            Arrival::PersistStored => self.step(node, Input::PersistStored),
            Arrival::Stored(write) => self.step(node, Input::Stored(write)),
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
                self.step(node, Input::Loaded { load, bytes })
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
            self.close(stream, Way::Forth);
        }
    }

    fn find_link(&mut self, node: Party, stream: StreamId) -> Option<&mut Link> {
        self.process(node)
            .links
            .iter_mut()
            .find(|link| link.is_of(stream))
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
        accepted.is_suspect |= chunk.is_damaged;
        let is_suspect = accepted.is_suspect;
        // Take the assembler out, because processing its frames borrows all of `self`.
        let mut assembler = accepted.assembler.take().expect("one chunk at a time");
        assembler.push(chunk.bytes);
        let refused: Option<Refusal> = loop {
            match assembler.next_any() {
                Ok(Some(Received::V2(message))) => {
                    self.checked(node, |now, it| {
                        it.shard.step_v2(now, connection, &message, &mut it.effects)
                    })?;
                }
                Ok(Some(Received::V1(frame))) => {
                    self.trace.mix(u64::from(frame.header.body_sum));
                    let text = format_args!("{} on connection {connection}", frame.kind());
                    self.trace.say(trace::Lane::Node(node), "hears", text);
                    self.step(
                        node,
                        Input::Frame {
                            connection,
                            frame: &frame,
                        },
                    )?;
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
                assert!(is_suspect, "what was sent is refused: {refusal}");
                self.marks.corruptions_refused += 1;
                self.step(
                    node,
                    Input::StreamRefused {
                        connection,
                        refusal,
                    },
                )
            }
            None => Ok(()),
        }
    }

    fn end_connection(&mut self, node: Party, connection: ConnectionId) -> Result<(), Crashed> {
        let Some(accepted) = self.process(node).connections.remove(&connection) else {
            return Ok(());
        };
        let mut assembler = accepted.assembler.expect("no frame of it is stepped now");
        self.marks.frames_cut += u64::from(assembler.finish().is_err());
        self.close(accepted.stream, Way::Back);
        if let Some(frame) = assembler.cut() {
            let frame = &frame;
            self.step(node, Input::FrameCut { connection, frame })?;
        }
        self.step(node, Input::ConnectionClosed(connection))
    }

    fn perform(&mut self, node: Party) -> Result<(), Crashed> {
        let process = self.process(node);
        process
            .router
            .collect(&mut process.shard, &mut process.effects);
        let mut list = std::mem::take(&mut process.effects.list);
        for effect in list.drain(..) {
            self.perform_one(node, effect);
            if self.process(node).burn() {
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

    fn perform_one(&mut self, node: Party, effect: Effect) {
        if let Effect::Reply { connection, .. } | Effect::Close(connection) = effect
            && let Some(home) = home_of(connection).filter(|home| *home != self.shard)
        {
            return self.exports.push_back((node, Export::Output(home, effect)));
        }
        match effect {
            Effect::Send { to, lane, frame } => self.send_to_peer(node, to, lane, frame),
            Effect::Reply {
                connection, frame, ..
            } => {
                self.trace
                    .mix(v1_header(&frame).map_or(0, |header| header.body_sum.into()));
                let bytes = joined(frame);
                if let Some(accepted) = self.process(node).connections.get(&connection) {
                    let stream = accepted.stream;
                    self.send(stream, Way::Back, bytes);
                }
            }
            Effect::Close(connection) => {
                let process = self.process(node);
                if let Some(accepted) = process.connections.get_mut(&connection) {
                    accepted.is_closing = true;
                    process.closing.push(connection);
                }
            }
            Effect::Store(store) => {
                if store.opens_life {
                    self.nodes[node].disk.sync_journal();
                }
                self.oracle.on_store(node, &store);
                if let Some(tap) = &mut self.tap {
                    tap.on_store(&store);
                }
                let ring = self.swarm.shape.ring;
                let is_wrap = store.slot == 0 && store.position == 0;
                self.marks.wraps += u64::from(is_wrap && !store.opens_life);
                assert!(store.position < ring.file_size, "within the file");
                let target = Target::File(Source::Journal { slot: store.slot });
                let life = self.nodes[node].life;
                let number = self.nodes[node]
                    .disk
                    .write(target, store.position, store.runs);
                let at = self.write_done_at(node);
                self.plan(
                    at,
                    Event::Stored {
                        node,
                        life,
                        number,
                        write: store.write,
                    },
                );
            }
            Effect::StorePins { position, sector } => {
                let life = self.nodes[node].life;
                let disk = &mut self.nodes[node].disk;
                let number = disk.write(Target::File(Source::Pins), position, [sector]);
                let at = self.write_done_at(node);
                self.plan(at, Event::PinsStored { node, life, number });
            }
            Effect::StorePersist { position, sector } => {
                let through = journal::recorded(&sector);
                self.oracle.ledgers[node].on_record(through);
                let life = self.nodes[node].life;
                let disk = &mut self.nodes[node].disk;
                let number = disk.write(Target::File(Source::Persist), position, [sector]);
                let at = self.write_done_at(node);
                self.plan(
                    at,
                    Event::PersistStored {
                        node,
                        life,
                        number,
                        through,
                    },
                );
            }
            Effect::SegmentWrite {
                write,
                group,
                number,
                position,
                buffer,
            } => {
                self.marks.segment_rolls += u64::from(position == 0 && number > 0);
                let target = Target::File(Source::Segment { group, number });
                let number = match self.process(node).shard.link_of(write) {
                    Some(link) => self.nodes[node].disk.link(target, buffer, link),
                    None => self.nodes[node].disk.write(target, position, [buffer]),
                };
                self.plan_segment_done(node, number, write);
            }
            Effect::SegmentMend {
                write,
                group,
                number,
                position,
                buffer,
            } => {
                let target = Target::Mended { group, number };
                let number = self.nodes[node].disk.write(target, position, [buffer]);
                self.plan_segment_done(node, number, write);
            }
            Effect::SegmentReplace {
                write,
                group,
                number,
                ..
            } => {
                let number = self.nodes[node].disk.replace(group, number);
                self.plan_segment_done(node, number, write);
            }
            Effect::SegmentDiscard { group, number } => {
                self.nodes[node].disk.discard(group, number);
            }
            Effect::Notice(text) => {
                self.trace
                    .say(trace::Lane::Node(node), "says", format_args!("{text}"));
            }
            Effect::SegmentRemove { group, below } => {
                self.oracle.ledgers[node].on_removed(group, below);
                let count = self.nodes[node].disk.remove_segments(group, below);
                self.marks.segments_removed += count as u64;
            }
            Effect::Load {
                load,
                source,
                position,
                size,
            } => {
                let life = self.nodes[node].life;
                let at = self.write_done_at(node);
                let read = Box::new(PendingRead {
                    load,
                    source,
                    position,
                    size,
                });
                self.plan(at, Event::Loaded { node, life, read });
            }
        }
    }

    fn check_sent(&mut self, node: Party, to: NodeId, lane: Lane, frame: &Outgoing) {
        let Some(header) = v1_header(frame) else {
            return;
        };
        assert!(
            header.kind.travels_on(lane),
            "{} has no place on {lane}",
            header.kind
        );
        self.oracle.on_sent(node, to, &header, &frame.head);
        if let Some(tap) = &mut self.tap {
            let mut links = self.nodes[node].process.iter().flat_map(|it| &it.links);
            let is_up = links.any(|it| it.id == to && it.lane == lane && it.stream().is_some());
            let peer = party_of(to);
            let is_blocked = !is_up || self.network.is_walled(node, peer);
            tap.on_sent(self.now, [node, peer], is_blocked, &header, &frame.head);
        }
        self.marks.catch_ups += u64::from(lane == Lane::Bulk);
        self.marks.referrals += u64::from(header.kind == Kind::Referral);
        self.marks.referrals_ended += u64::from(header.kind == Kind::ReferralEnd);
        self.nodes[node].sent_count += 1;
        if header.kind == Kind::Heartbeat {
            let pause = self.process(node).shard.timeouts().heartbeat;
            let shortest = self.shortest_pause.map_or(pause, |known| known.min(pause));
            self.shortest_pause = Some(shortest);
        }
    }

    fn send_to_peer(&mut self, node: Party, to: NodeId, lane: Lane, frame: Outgoing) {
        self.check_sent(node, to, lane, &frame);

        assert!(LANES.contains(&lane), "peers talk on their lanes");
        let has_batches = self.wild.has_batches();
        let mut links = self.process(node).links.iter_mut();
        let Some(link) = links.find(|link| link.id == to && link.lane == lane) else {
            return;
        };
        match link.stream() {
            Some(_) if has_batches && link.replies.is_accepted() => link.unsent.push(frame),
            Some(stream) => self.send(stream, Way::Forth, joined(frame)),
            None if lane == Lane::Bulk => link.kept.push(joined(frame)),
            None => {}
        }
    }

    fn send_batches(&mut self, node: Party) {
        for at in 0..self.process(node).links.len() {
            let link = &mut self.process(node).links[at];
            let frames = std::mem::take(&mut link.unsent);
            let Some(stream) = link.stream().filter(|_| !frames.is_empty()) else {
                continue;
            };
            let (mut packer, mut slices) = (Packer::default(), Vec::new());
            for frame in frames {
                packer.push(frame.head, frame.payload, &mut slices);
            }
            packer.finish(&mut slices);
            self.send(stream, Way::Forth, slices.concat().into());
        }
    }

    /// Schedules the completion of a segment write, rebuild write or replacement.
    fn plan_segment_done(&mut self, node: Party, number: u64, write: SegmentWriteId) {
        let life = self.nodes[node].life;
        let at = self.write_done_at(node);
        self.plan(
            at,
            Event::SegmentStored {
                node,
                life,
                number,
                write,
            },
        );
    }

    fn write_done_at(&mut self, node: Party) -> Nanos {
        let swarm = &self.swarm;
        let mut at = self
            .now
            .after(self.nodes[node].store_lag)
            .after(self.chance.spread(swarm.store_delay, swarm.store_spread));
        if self.chance.per_mille(swarm.stuck_per_mille) {
            at = at.after(Nanos(self.chance.below(swarm.stuck_span.0 + 1)));
        }
        at
    }
}

/// Concatenates a frame's head and payload.
fn joined(frame: Outgoing) -> Bytes {
    if frame.payload.is_empty() {
        return frame.head;
    }
    let mut bytes = BytesMut::with_capacity(frame.size());
    bytes.extend_from_slice(&frame.head);
    for slice in &frame.payload {
        bytes.extend_from_slice(slice);
    }
    bytes.freeze()
}

/// `None` for a version 2 message. Those promise nothing, and their receiver validates them.
fn v1_header(frame: &Outgoing) -> Option<FrameHeader> {
    match FrameHeader::read(&frame.head) {
        Err(Refusal::UnknownKind { .. }) => None,
        header => Some(header.expect("a node sends frames")),
    }
}
