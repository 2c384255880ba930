//! Performs the shard's effects.

use ringwood_core::frame::code::RefusedReason;
use ringwood_core::id::{ConnectionId, Nanos};
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::shard::{Effect, Input};

use super::ShardEvent;
use super::buffers::Task;
use super::reads::Read;
use super::{EventLoop, Job, Write};
use crate::config::catalog_file::lost_node_files;
use crate::disk::files::{RebuildRequest, RebuildStep};
use crate::failure::NodeFailure;
use crate::pipe::Carrier;
use ringwood_core::id::ShardId;
use ringwood_core::shard::ColdResult;

impl EventLoop {
    /// Performs all effects, then submits the queued sends.
    pub(crate) fn perform(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        self.share_cluster_state(now);
        // An effect that fails immediately can produce more effects.
        while !self.effects.list.is_empty() {
            self.router.collect(&mut self.shard, &mut self.effects);
            let mut list = std::mem::take(&mut self.effects.list);
            for effect in list.drain(..) {
                self.perform_one(now, effect)?;
            }
            if self.effects.list.is_empty() {
                self.effects.list = list;
                break;
            }
        }
        if self.upkeep_at <= now {
            self.files.store_next();
            self.files.packer.advance(now);
        }
        self.router.flush(|to, envelope| self.mesh.send(to, envelope));
        self.connections.regulate(now, &self.router, &mut self.ring);
        self.send_replies(now);
        self.send_to_peers(now);
        if let Some(room) = self.connections.take_shard_room() {
            self.tell(now, Input::ReplyRoom(None, room));
        }
        Ok(())
    }

    pub(super) fn report_room(&mut self, now: Nanos, id: ConnectionId) {
        if let Some(room) = self.connections.take_room(id) {
            self.tell(now, Input::ReplyRoom(Some(id), room));
        }
    }

    fn perform_one(&mut self, now: Nanos, effect: Effect) -> Result<(), NodeFailure> {
        match effect {
            Effect::Send { to, lane, frame } => self.peers.send(now, to, lane, frame),
            Effect::Reply { connection, frame, or_busy } => {
                let frame = match frame.payload.is_empty() {
                    true => Some(frame),
                    false => self.screen(now, connection, frame, or_busy),
                };
                let Some(frame) = frame else { return Ok(()) };
                let (shard, has_records) = (&mut self.shard, or_busy.is_some());
                let or_busy = or_busy.map(|busy| move || shard.frame_of(&busy));
                if self.connections.answer(now, connection, frame, or_busy) {
                    self.on_slow_reader(now, connection);
                } else if has_records {
                    self.report_room(now, connection);
                }
            }
            Effect::Close(connection) => {
                if self.connections.close(now, connection) {
                    self.end_connection(now, connection);
                }
            }
            Effect::Store(store) => {
                self.is_load_light = matches!(&store.runs[..], [run] if run.len() == SECTOR_SIZE);
                // A commit waits for a follower, whose blocks should not wait while the kernel
                // prepares this write. Large sends would delay the write instead.
                if self.is_load_light {
                    self.send_to_peers(now);
                }
                self.store(store)?;
            }
            Effect::StorePins { position, sector } => {
                let (token, file) = (Job::Write(Write::Pins).token(), self.files.pins());
                let mode = self.files.write_mode();
                self.ring.write(token, file, position, [sector], mode);
                self.writes_in_flight += 1;
            }
            Effect::StorePersist { position, sector } => {
                let (token, file) = (Job::Write(Write::Persist).token(), self.files.persist());
                let mode = self.files.write_mode();
                self.ring.write(token, file, position, [sector], mode);
                self.writes_in_flight += 1;
            }
            Effect::SegmentWrite { write, group, number, position, buffer } => {
                self.write_segment(now, write, (group, number), position, buffer)?
            }
            Effect::SegmentRebuild { write, group, number, position, buffer } => {
                self.files.rebuild(RebuildRequest {
                    group,
                    number,
                    step: RebuildStep::Write { write, position, buffer },
                })
            }
            Effect::SegmentDiscard { group, number } => {
                self.files.rebuild(RebuildRequest { group, number, step: RebuildStep::Discard })
            }
            Effect::SegmentReplace { write, group, number, keeps_old } => {
                self.files.rebuild(RebuildRequest {
                    group,
                    number,
                    step: RebuildStep::Replace { write, keeps_old },
                })
            }
            Effect::Expand(reply, expansion) => self.expand(now, reply, *expansion),
            Effect::ColdRead(read) => {
                if let Some(refused) = self.control.read_archive(read) {
                    self.tell(now, Input::ColdRead(&refused, ColdResult::Unavailable));
                }
            }
            Effect::Imported(result) => self.control.on_imported(result),
            Effect::AllocateSlab(size) => self.buffers.tasks.push_back(Task::Allocate(size)),
            Effect::FreeSlab(slab) => self.buffers.tasks.push_back(Task::Free(slab)),
            Effect::CheckFiles(check) => {
                let node = (self.control.shard == ShardId(0)).then_some(lost_node_files as _);
                self.files.checker.submit((*check, node));
            }
            Effect::Share(share) => self.share(now, share),
            Effect::Report(report) => {
                self.control.send(ShardEvent::Report(self.control.shard, report))
            }
            Effect::Refused(peer, why) => {
                self.notices.peer_refused(peer, &why);
                self.control.send(ShardEvent::Refused(peer));
            }
            Effect::SetAside => self.control.send(ShardEvent::SetAside),
            Effect::Exclude(why) => self.control.send(ShardEvent::Excluded(why)),
            Effect::Clocks(clocks) => self.control.send(ShardEvent::Clocks(*clocks)),
            Effect::Leadership(group, term, is_leader) => {
                self.control.send(ShardEvent::Leadership { group, term, is_leader })
            }
            Effect::Notice(text) => self.notices.report(text),
            Effect::SegmentRemove { group, below } if !self.shard.query().has_replica(group) => {
                self.files.remove_replica(group, below)
            }
            Effect::SegmentRemove { group, below } => self.files.remove_segments(group, below),
            Effect::Load { load, source, position, size } => {
                let read = Read { load, source, position, size, has_gathered: false };
                self.upkeep_at = Nanos(0);
                self.read(now, read);
            }
        }
        Ok(())
    }

    /// Drops the unsent replies of a client that is not reading, and disconnects it with a reason.
    fn on_slow_reader(&mut self, now: Nanos, id: ConnectionId) {
        if let Some(connection) = self.connections.find(id) {
            connection.outbox.cut();
        }
        let detail = "the client is not reading its responses";
        self.refuse(now, id, RefusedReason::SlowReader, detail);
    }

    fn send_replies(&mut self, now: Nanos) {
        let Self { connections, ring, batch, sent_pipes, .. } = self;
        if !connections.has_ready() {
            return;
        }
        let mut ready = connections.take_ready();
        for id in ready.drain(..) {
            let Some(connection) = connections.find(id) else {
                continue;
            };
            if connection.outbox.is_empty() || connection.outbox.is_sending() {
                continue;
            }
            connection.outbox.take_encrypted(now, connection.tls.as_mut(), batch);
            match &connection.carrier {
                Carrier::Socket(socket) => {
                    connection.send =
                        Some(ring.send(Job::Send(id).token(), socket, batch.drain(..)));
                }
                Carrier::Pipe(pipe) => {
                    pipe.send(batch.drain(..), ring);
                    sent_pipes.push(id);
                }
            }
        }
        connections.give_back(ready);
        self.complete_pipe_sends(now);
    }

    fn send_to_peers(&mut self, now: Nanos) {
        let Self { peers, ring, batch, .. } = self;
        peers.for_each_ready(|lane, link| {
            link.take_batch(now, batch);
            if let Some(socket) = link.socket().filter(|_| !batch.is_empty()) {
                let generation = link.generation;
                let token = Job::LinkSend { lane, generation }.token();
                ring.send(token, socket, batch.drain(..));
            }
        });
    }
}
