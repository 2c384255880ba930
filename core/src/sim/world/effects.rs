//! Performs a shard's effects on the simulated network and disk, and shows them to the checkers.

use bytes::{Bytes, BytesMut};

use super::disk::Target;
use super::link::LANES;
use super::network::{Direction, Party};
use super::node::{home_of, party_of};
use super::sharded::Export;
use super::shared::SharedTask;
use super::{DiskOperation, Event, PendingRead, World};
use crate::frame::extension::batch::{self, Packer};
use crate::frame::header::FrameHeader;
use crate::frame::refusal::Refusal;
use crate::frame::{Kind, Lane};
use crate::id::{Nanos, NodeId};
use crate::pack::PackWrite;
use crate::shard::{Effect, Outgoing, Source};
use crate::sim::check::journal;
use crate::sim::report::trace;

impl World<'_> {
    pub(super) fn perform_one(&mut self, node: Party, effect: Effect) {
        if let Effect::Reply { connection, .. } | Effect::Close(connection) = effect
            && let Some(home) = home_of(connection).filter(|home| *home != self.shard)
        {
            return self.exports.push_back((node, Export::Output(home, effect)));
        }
        match effect {
            Effect::Send { to, lane, frame } => self.send_to_peer(node, to, lane, frame),
            Effect::Reply { connection, frame, .. } => {
                self.trace.mix(frame_header(&frame).map_or(0, |header| header.body_sum.into()));
                let bytes = joined(frame);
                if let Some(accepted) = self.process(node).connections.get(&connection) {
                    let stream = accepted.stream;
                    self.send(stream, Direction::Reverse, bytes);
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
                if store.opens_generation {
                    self.nodes[node].disk.sync_journal();
                }
                self.oracle.on_store(node, &store);
                if let Some(tap) = &mut self.tap {
                    tap.on_store(&store);
                }
                let ring = self.swarm.shape.ring;
                let is_wrap = store.slot == 0 && store.position == 0;
                self.marks.wraps += u64::from(is_wrap && !store.opens_generation);
                assert!(store.position < ring.file_size, "a write starts beyond the journal file");
                let target = Target::File(Source::Journal { slot: store.slot });
                let disk = &mut self.nodes[node].disk;
                let number = disk.write(target, store.position, store.runs);
                self.schedule_completion(node, DiskOperation::Journal(number, store.write));
            }
            Effect::StorePins { position, sector } => {
                let disk = &mut self.nodes[node].disk;
                let number = disk.write(Target::File(Source::Pins), position, [sector]);
                self.schedule_completion(node, DiskOperation::Identities(number));
            }
            Effect::StorePersist { position, sector } => {
                let through = journal::marker_lsn(&sector);
                self.oracle.ledgers[node].on_marker_write(through);
                let disk = &mut self.nodes[node].disk;
                let number = disk.write(Target::File(Source::Persist), position, [sector]);
                self.schedule_completion(node, DiskOperation::Marker(number, through));
            }
            Effect::SegmentWrite { write, group, number, position, buffer } => {
                self.marks.segment_rolls += u64::from(position == 0 && number > 0);
                let write = PackWrite { write, segment: (group, number), position, buffer };
                self.write_segment(node, write);
            }
            Effect::SegmentRebuild { write, group, number, position, buffer } => {
                let target = Target::Rebuilt { group, number };
                let number = self.nodes[node].disk.write(target, position, [buffer]);
                self.schedule_completion(node, DiskOperation::Segment(number, write));
            }
            Effect::SegmentReplace { write, group, number, .. } => {
                self.replace_segment(node, write, (group, number))
            }
            Effect::SegmentDiscard { group, number } => {
                self.nodes[node].disk.discard(group, number);
            }
            Effect::Share(share) => self.begin_shared_task(node, SharedTask::Share(share)),
            Effect::AllocateSlab(size) => self.process(node).ordered_slabs.push(size),
            Effect::FreeSlab(mut slab) => assert!(slab.reclaim(), "a slab in use is freed"),
            Effect::CheckFiles(_) => unreachable!("the host does not offer that"),
            Effect::Report(report) => self.process(node).reports.unsent.push(report),
            Effect::ColdRead(read) => self.read_archive(node, read),
            Effect::Imported(result) => self.on_imported(node, result),
            Effect::Clocks(clocks) => self.merge_clocks(node, *clocks),
            Effect::Leadership(group, term, is_leader) => {
                let mut rafts = self.process(node).shard.rafts();
                let raft = rafts.find(|it| it.group() == group);
                let led = raft.filter(|it| it.is_leader()).map(|it| it.term());
                assert!(
                    raft.is_none() || led == is_leader.then_some(term),
                    "a node is told a role that its replica does not have"
                );
            }
            Effect::Refused(..) => self.marks.links_refused += 1,
            // A wiped machine returns with a new id.
            Effect::Exclude(why) => panic!("a node with its own directory is excluded: {why}"),
            // Skipped: the shard never reads the copy.
            Effect::SetAside => {}
            // Skipped: it only re-encodes records for a reply.
            Effect::Expand(..) => unreachable!("no client stores Kafka batches"),
            Effect::Notice(text) => {
                self.trace.emit(trace::Lane::Node(node), "says", format_args!("{text}"));
            }
            Effect::SegmentRemove { group, below } => {
                self.oracle.ledgers[node].on_removed(group, below);
                self.forget_packed(node, group, below);
                let count = self.nodes[node].disk.remove_segments(group, below);
                self.marks.segments_removed += count as u64;
                self.advance_packs(node);
                self.maintain_shared_files(node);
            }
            Effect::Load { load, source, position, size } => {
                let read = Box::new(PendingRead { load, source, position, size });
                self.schedule_completion(node, DiskOperation::Read(read));
            }
        }
    }

    fn check_sent(&mut self, node: Party, to: NodeId, lane: Lane, frame: &Outgoing) {
        if let Some(messages) = batch::messages(&frame.head) {
            for (header, body) in messages {
                self.check_message(node, to, lane, &header, &[&header.write(), body].concat());
            }
        } else if let Some(header) = frame_header(frame) {
            self.check_message(node, to, lane, &header, &frame.head);
        }
    }

    fn check_message(
        &mut self,
        node: Party,
        to: NodeId,
        lane: Lane,
        header: &FrameHeader,
        head: &[u8],
    ) {
        assert!(header.kind.travels_on(lane), "{} is not allowed on lane {lane}", header.kind);
        self.oracle.on_sent(node, to, header, head);
        if let Some(tap) = &mut self.tap {
            let mut links = self.nodes[node].process.iter().flat_map(|it| &it.links);
            let is_up = links.any(|it| it.id == to && it.lane == lane && it.stream().is_some());
            let peer = party_of(to);
            let is_blocked = !is_up || self.network.is_blocked(node, peer);
            tap.on_sent(self.now, [node, peer], is_blocked, header, head);
        }
        self.marks.catch_ups += u64::from(lane == Lane::Bulk);
        self.marks.referrals += u64::from(header.kind == Kind::Referral);
        self.marks.referrals_ended += u64::from(header.kind == Kind::ReferralEnd);
        self.nodes[node].sent_count += 1;
        if header.kind == Kind::Heartbeat {
            let pause = self.process(node).shard.timeouts().heartbeat;
            let shortest = self.shortest_heartbeat.map_or(pause, |known| known.min(pause));
            self.shortest_heartbeat = Some(shortest);
        }
    }

    fn send_to_peer(&mut self, node: Party, to: NodeId, lane: Lane, frame: Outgoing) {
        self.check_sent(node, to, lane, &frame);

        assert!(LANES.contains(&lane), "a peer frame uses a client lane");
        let has_batches = self.burst_swarm.has_batches();
        let mut links = self.process(node).links.iter_mut();
        let Some(link) = links.find(|link| link.id == to && link.lane == lane) else {
            return;
        };
        match link.stream() {
            Some(_) if has_batches && link.replies.is_accepted() => link.unsent.push(frame),
            Some(stream) => self.send(stream, Direction::Forward, joined(frame)),
            None if lane == Lane::Bulk => link.kept.push(joined(frame)),
            None => {}
        }
    }

    pub(super) fn send_batches(&mut self, node: Party) {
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
            self.send(stream, Direction::Forward, slices.concat().into());
        }
    }

    pub(super) fn schedule_completion(&mut self, node: Party, operation: DiskOperation) {
        let swarm = &self.swarm;
        let mut at = self
            .now
            .after(self.nodes[node].store_lag)
            .after(self.rng.spread(swarm.store_delay, swarm.store_spread));
        if self.rng.per_mille(swarm.stuck_per_mille) {
            at = at.after(Nanos(self.rng.below(swarm.stuck_span.0 + 1)));
        }
        let generation = self.nodes[node].generation;
        self.schedule(at, Event::Completion { node, generation, operation });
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

/// `None` for an extension message. Those make no claim of durability for the oracle to check.
fn frame_header(frame: &Outgoing) -> Option<FrameHeader> {
    match FrameHeader::read(&frame.head) {
        Err(Refusal::UnknownKind { .. }) => None,
        header => Some(header.expect("nodes send valid headers")),
    }
}
