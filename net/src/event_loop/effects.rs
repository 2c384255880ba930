//! Translates the shard's effects into I/O.

use ringwood_core::frame::code::RefusedReason;
use ringwood_core::id::{ConnectionId, Nanos};
use ringwood_core::limits::{SECTOR_SIZE, SEGMENT_WRITE_SIZE};
use ringwood_core::log::journal::Store;
use ringwood_core::shard::{Effect, Input, SegmentWriteId};

use super::reads::Read;
use super::{EventLoop, Job, Write};
use crate::disk::files::{RebuildRequest, RebuildStep};
use crate::disk::split_read::SplitRead;
use crate::disk::{DiskError, SegmentStored, SegmentWrite, StoredTogether};
use crate::node::failure::NodeFailure;
use crate::ring::WriteMode;
use crate::transport::stream;

/// A smaller write to a segment shares its sync with others.
const UNBATCHED_SIZE_MIN: usize = SEGMENT_WRITE_SIZE / 4;

impl EventLoop {
    /// Performs all effects, then submits the queued sends.
    pub(crate) fn perform(&mut self, now: Nanos) -> Result<(), NodeFailure> {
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
        self.files.store_next();
        self.router
            .flush(|to, envelope| self.mesh.send(to, envelope));
        self.connections.regulate(now, &self.router, &mut self.ring);
        self.send_replies(now);
        self.send_to_peers(now);
        Ok(())
    }

    fn perform_one(&mut self, now: Nanos, effect: Effect) -> Result<(), NodeFailure> {
        match effect {
            Effect::Send { to, lane, frame } => {
                if let Some(link) = self.peers.find(to, lane) {
                    link.send(now, frame);
                }
            }
            Effect::Reply {
                connection,
                frame,
                or_busy,
            } => {
                let shard = &mut self.shard;
                let or_busy = or_busy.map(|busy| move || shard.frame_of(&busy));
                if self.connections.answer(now, connection, frame, or_busy) {
                    self.on_slow_reader(now, connection);
                }
            }
            Effect::Close(connection) => {
                if self.connections.close(now, connection) {
                    self.end_connection(now, connection);
                }
            }
            Effect::Store(Store {
                write,
                slot,
                position,
                runs,
                opens_life,
            }) => {
                if opens_life {
                    // What recovery read may still be in the drive's cache only.
                    self.files.sync_journal()?;
                }
                if let Some(why) = self.ring.register(self.shard.memory()) {
                    let text =
                        format!("io_uring: RegisteredBuffers is not used for all writes: {why}");
                    self.notices.report(text);
                }
                let mode = self.files.write_mode();
                let file = self.files.journal(slot);
                let token = Job::Write(Write::Journal { write, slot }).token();
                self.ring.write(token, file, position, runs, mode);
                self.writes_in_flight += 1;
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
            Effect::SegmentWrite {
                write,
                group,
                number,
                position,
                buffer,
            } => {
                assert!(buffer.len().is_multiple_of(SECTOR_SIZE));
                let is_large = buffer.len() >= UNBATCHED_SIZE_MIN;
                match self.files.segment_to_write(group, number) {
                    Ok(Some(file)) if is_large && position > 0 => {
                        let token = Job::Write(Write::Segment(write)).token();
                        let mode = WriteMode::DurableInPieces;
                        self.ring.write(token, &file, position, [buffer], mode);
                        self.segment_writes.push((write, group, number));
                        self.writes_in_flight += 1;
                    }
                    Ok(file) => self.files.store_together(SegmentWrite {
                        write,
                        group,
                        number,
                        position,
                        buffer,
                        file,
                    }),
                    Err(error) => self.on_segment_fault(now, write, error)?,
                }
            }
            Effect::SegmentMend {
                write,
                group,
                number,
                position,
                buffer,
            } => self.files.rebuild(RebuildRequest {
                group,
                number,
                step: RebuildStep::Write {
                    write,
                    position,
                    buffer,
                },
            }),
            Effect::SegmentDiscard { group, number } => self.files.rebuild(RebuildRequest {
                group,
                number,
                step: RebuildStep::Discard,
            }),
            Effect::SegmentReplace {
                write,
                group,
                number,
                keeps_old,
            } => self.files.rebuild(RebuildRequest {
                group,
                number,
                step: RebuildStep::Replace { write, keeps_old },
            }),
            Effect::Notice(text) => self.notices.report(text),
            Effect::SegmentRemove { group, below } if !self.shard.has_replica(group) => {
                self.files.remove_replica(group, below)
            }
            Effect::SegmentRemove { group, below } => self.files.remove_segments(group, below),
            Effect::Load {
                load,
                source,
                position,
                size,
            } => {
                let read = Read {
                    source,
                    position,
                    parts: SplitRead::new(size),
                };
                self.read(now, load, read);
            }
        }
        Ok(())
    }

    /// Reports a resource shortage to the shard, which still has the blocks in its journal. Any
    /// other error stops the node.
    fn on_segment_fault(
        &mut self,
        now: Nanos,
        write: SegmentWriteId,
        error: DiskError,
    ) -> Result<(), NodeFailure> {
        let Some(shortage) = error.shortage() else {
            return Err(error.into());
        };
        let input = Input::SegmentRefused(write, shortage);
        self.shard.step(now, input, &mut self.effects);
        Ok(())
    }

    /// Reports finished segment rebuild steps to the shard.
    pub(crate) fn report_rebuilds(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        while let Some(done) = self.files.take_rebuilt() {
            match (done.write, done.result) {
                (Some(write), Ok(())) => {
                    let input = Input::SegmentStored(write);
                    self.shard.step(now, input, &mut self.effects);
                }
                (Some(write), Err(error)) => self.on_segment_fault(now, write, error)?,
                // The temporary file is overwritten or deleted later.
                (None, Err(error)) if error.shortage().is_some() => {}
                (None, result) => result?,
            }
        }
        Ok(())
    }

    /// Reports a finished batch of segment writes to the shard.
    pub(crate) fn report_stored(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        let Some(StoredTogether { writes, synced }) = self.files.take_stored() else {
            return Ok(());
        };
        let shortage = synced.as_ref().err().and_then(DiskError::shortage);
        if shortage.is_none() {
            synced?;
        }
        for SegmentStored { write, result, .. } in writes {
            match (result, shortage) {
                (Err(error), _) => self.on_segment_fault(now, write, error)?,
                (Ok(_), Some(shortage)) => {
                    let input = Input::SegmentRefused(write, shortage);
                    self.shard.step(now, input, &mut self.effects);
                }
                (Ok(_), None) => {
                    let input = Input::SegmentStored(write);
                    self.shard.step(now, input, &mut self.effects);
                }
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
        let Self {
            connections,
            ring,
            batch,
            ..
        } = self;
        let mut ready = connections.take_ready();
        for id in ready.drain(..) {
            let Some(connection) = connections.find(id) else {
                continue;
            };
            if stream::is_ready(Some(&connection.socket), &connection.outbox) {
                connection
                    .outbox
                    .take_encrypted(now, connection.tls.as_mut(), batch);
                ring.send(Job::Send(id).token(), &connection.socket, batch.drain(..));
            }
        }
        connections.give_back(ready);
    }

    fn send_to_peers(&mut self, now: Nanos) {
        let Self {
            peers, ring, batch, ..
        } = self;
        for id in peers.ids() {
            let link = peers.link(id);
            let generation = link.generation;
            let Some(socket) = link.socket().cloned() else {
                continue;
            };
            if !stream::is_ready(Some(&socket), &link.outbox) {
                continue;
            }
            link.outbox.take_encrypted(now, link.tls.as_mut(), batch);
            if batch.is_empty() {
                continue;
            }
            let token = Job::LinkSend {
                lane: id,
                generation,
            }
            .token();
            ring.send(token, &socket, batch.drain(..));
        }
    }
}
