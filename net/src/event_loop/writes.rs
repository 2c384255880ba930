//! Starts the shard's journal and segment writes, and reports those that worker threads have finished.

use bytes::Bytes;
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::limits::{SECTOR_SIZE, SEGMENT_WRITE_SIZE};
use ringwood_core::log::journal::Store;
use ringwood_core::shard::{Input, SegmentWriteId, Share, Shortage};

use super::{EventLoop, Job, Write};
use crate::disk::overlay::packs::PackWrite;
use crate::disk::sharer::Done;
use crate::disk::{DiskError, SegmentStored, SegmentWrite, StoredTogether};
use crate::failure::NodeFailure;
use crate::ring::{IoError, WriteMode};

/// A smaller write to a segment shares its sync with others.
const UNBATCHED_SIZE_MIN: usize = SEGMENT_WRITE_SIZE / 4;

impl EventLoop {
    /// Packs, batches or directly performs a segment write.
    pub(super) fn write_segment(
        &mut self,
        now: Nanos,
        write: SegmentWriteId,
        segment: (GroupId, u32),
        position: u64,
        buffer: Bytes,
    ) -> Result<(), NodeFailure> {
        assert!(buffer.len().is_multiple_of(SECTOR_SIZE));
        let (group, number) = segment;
        let log_count = self.shard.query().log_count();
        let is_packed = self.files.packer.wants(segment, position, buffer.len(), log_count);
        let is_free = self.files.shared.files.is_free(segment, position);
        if is_packed || !is_free {
            let write = PackWrite { write, segment, position, buffer };
            match is_free {
                true => self.files.packer.push(now, write),
                false => self.files.sharer.make_free(write),
            }
            return Ok(());
        }
        match self.files.segment_for(group, number, position) {
            Ok(Some(file)) if buffer.len() >= UNBATCHED_SIZE_MIN && position > 0 => {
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
            Err(error) => self.report_segment(now, write, shortage_of(Err(error))?),
        }
        Ok(())
    }

    /// Starts to make a journal file a shared file.
    pub(super) fn share(&mut self, now: Nanos, share: Share) {
        let packer = &self.files.packer;
        // A packed write whose checkpoint was lost would hide the span. The shard copies instead.
        match share.spans.iter().any(|it| packer.has_from(it.segment, it.range().start)) {
            true => self.decline_share(now, share.write),
            false => self.files.sharer.share(share),
        }
    }

    fn decline_share(&mut self, now: Nanos, write: SegmentWriteId) {
        self.files.shared.on_changed();
        self.tell(now, Input::ShareDeclined(write));
    }

    /// Tells the shard that a segment write is durable, or which resource it lacked.
    fn report_segment(&mut self, now: Nanos, write: SegmentWriteId, shortage: Option<Shortage>) {
        if shortage == Some(Shortage::Space) {
            self.files.shared.on_changed();
        }
        let refused = |shortage| Input::SegmentRefused(write, shortage);
        let input = shortage.map_or(Input::SegmentStored(write), refused);
        self.shard.step(now, input, &mut self.effects);
    }

    /// Reports a finished pack to the shard.
    pub(crate) fn report_packed(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        if let Some((writes, result)) = self.files.packer.take_stored() {
            let shortage = shortage_of(result.inspect_err(|it| self.files.free_descriptors(it)))?;
            for write in writes {
                self.report_segment(now, write, shortage);
            }
        }
        Ok(())
    }

    /// Starts a journal write, unless it must wait for a new file.
    pub(super) fn store(&mut self, store: Store) -> Result<(), NodeFailure> {
        let Some(store) = self.files.sharer.admit(store) else {
            return Ok(());
        };
        if store.opens_generation {
            // What recovery read may still be in the drive's cache only.
            self.files.sync_journal().map_err(|(path, error)| NodeFailure::Disk {
                doing: "a sync of",
                path,
                error,
            })?;
        }
        let Store { write, slot, .. } = store;
        let (file, mode) = (self.files.journal(slot), self.files.write_mode());
        let token = Job::Write(Write::Journal { write, slot }).token();
        self.ring.write(token, file, store.position, store.runs, mode);
        self.writes_in_flight += 1;
        Ok(())
    }

    /// Reports the sharer's finished work, and starts the journal writes whose new file is ready.
    pub(crate) fn report_links(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        while let Some(done) = self.files.take_linked(now) {
            match done {
                Done::Shared { share, result, .. } => self.report_shared(now, &share, result)?,
                Done::MadeFree(it, result) => match shortage_of(result)? {
                    None => {
                        self.write_segment(now, it.write, it.segment, it.position, it.buffer)?
                    }
                    shortage => self.report_segment(now, it.write, shortage),
                },
                Done::Replaced(_, result) => _ = shortage_of(result.map(drop))?,
                Done::Filled(..) => {}
            }
        }
        if let Some(slot) = self.shard.query().slot_to_fill() {
            self.files.sharer.fill(slot, |left| self.shard.pace_write(left, true));
        }
        let mut released = self.files.sharer.release(now).into_iter();
        released.try_for_each(|store| self.store(store))
    }

    /// The shard copies the blocks of a file that could not be shared.
    fn report_shared(
        &mut self,
        now: Nanos,
        share: &Share,
        result: Result<bool, DiskError>,
    ) -> Result<(), DiskError> {
        match result {
            Ok(true) => self.report_segment(now, share.write, None),
            Ok(false) => self.decline_share(now, share.write),
            Err(error @ DiskError::Io { error: IoError::Device, .. }) => return Err(error),
            Err(error) if error.shortage().is_some() => {
                self.report_segment(now, share.write, error.shortage())
            }
            Err(error) => {
                self.tell(now, Input::CannotShare);
                let text = "segments will be copied from the journal, not linked to it";
                self.notices.report(format!("{text}: {error}"));
                self.decline_share(now, share.write);
            }
        }
        Ok(())
    }

    /// Advances the background work on shared files, and reports a finished check.
    pub(super) fn maintain_shared_files(&mut self, now: Nanos) {
        let pace = |is_behind| self.shard.pace_write(u64::MAX, is_behind);
        if let Some((warning, usage)) = self.files.shared.advance(now, pace) {
            self.tell(now, Input::SharedUsage(usage));
            warning.into_iter().for_each(|it| self.notices.report(it));
        }
        if let Some(report) = self.files.take_checked() {
            self.tell(now, Input::FilesChecked(report));
        }
    }

    /// Reports finished segment rebuild steps to the shard.
    pub(crate) fn report_rebuilds(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        while let Some(done) = self.files.take_rebuilt() {
            let shortage = shortage_of(done.result)?;
            // After a failed discard, the temporary file is overwritten or deleted later.
            if let Some(write) = done.write {
                self.report_segment(now, write, shortage);
            }
        }
        Ok(())
    }

    /// Reports a finished batch of segment writes to the shard.
    pub(crate) fn report_stored(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        if let Some(StoredTogether { writes, synced }) = self.files.take_stored() {
            let shortage = shortage_of(synced)?;
            for SegmentStored { write, result, .. } in writes {
                self.report_segment(now, write, shortage_of(result.map(drop))?.or(shortage));
            }
        }
        Ok(())
    }
}

/// The resource that a write lacked, if any; the journal still has its blocks. Other errors stop the node.
fn shortage_of(result: Result<(), DiskError>) -> Result<Option<Shortage>, DiskError> {
    result.map_or_else(|error| error.shortage().map(Some).ok_or(error), |()| Ok(None))
}
