//! Performs the shard's file reads.
//!
//! Running out of descriptors or memory does not imply corruption, so such a read is retried and
//! only looks slow to the shard. A read that hits bad sectors returns the readable ones, and the
//! shard sees the others as corruption.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use ringwood_core::id::Nanos;
use ringwood_core::shard::{Input, LoadId, ReadBuffer, Source};

use super::{EventLoop, Job};
use crate::disk::file_read::{FileRead, PART_COUNT_MAX};
use crate::disk::overlay::Overlay;
use crate::ring::{IoError, Outcome};

/// Delay before a deferred read is retried. The shard bounds the number of reads.
const RETRY_DELAY: Nanos = Nanos::from_millis(20);
const WARNING_INTERVAL: Nanos = Nanos::from_millis(60_000);

/// A read requested by the shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    pub(crate) load: LoadId,
    pub(crate) source: Source,
    pub(crate) position: u64,
    pub(crate) size: usize,
    /// It has waited for other readers to join it.
    pub(crate) has_gathered: bool,
}

/// Unfinished reads.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    in_flight: BTreeMap<LoadId, (Read, FileRead)>,
    deferred: Vec<Read>,
    /// When to retry the deferred reads.
    retry_at: Option<Nanos>,
    warn_at: Nanos,
}

impl Reads {
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.retry_at
    }

    fn defer(&mut self, now: Nanos, read: Read) {
        self.defer_until(now.after(RETRY_DELAY), read);
    }

    pub(super) fn defer_until(&mut self, at: Nanos, read: Read) {
        self.deferred.push(read);
        self.retry_at = Some(self.retry_at.map_or(at, |it| it.min(at)));
    }
}

impl EventLoop {
    /// Submits a part's request, if it has one. The token holds both the load and the part.
    fn submit_part(&mut self, load: LoadId, progress: &FileRead, part: usize) {
        if let Some((file, position, size)) = progress.request(part) {
            let id = LoadId(load.0 * PART_COUNT_MAX as u64 + part as u64);
            let memory =
                progress.overlay.is_for_fetch.then(|| self.shard.read_memory(size)).flatten();
            self.ring.read_into(Job::Load(id).token(), file, (position, size), memory);
        }
    }

    pub(crate) fn read(&mut self, now: Nanos, read: Read) {
        let segment = match read.source {
            Source::Segment { group, number } => Some((group, number)),
            Source::Journal { .. } | Source::Pins | Source::Persist => None,
        };
        let spans = segment.map(|segment| self.files.shared.spans(segment));
        match self.files.source(read.source) {
            Ok(_) if matches!(spans, Some(None)) => self.reads.defer(now, read),
            Ok(file) => {
                let mut overlay = Overlay::new(file, segment);
                let capacity = self.shard.query().read_capacity(read.load);
                if let Some(spans) = spans.flatten() {
                    if capacity.is_some_and(|it| self.read_jointly(now, read, &spans, it)) {
                        return;
                    }
                    overlay.spans = Some((spans, Arc::clone(&self.files.directory)));
                }
                overlay.is_for_fetch = capacity.is_some();
                let progress = FileRead::new(overlay, read.position, read.size);
                self.advance_read(now, read, progress);
            }
            Err(error) if error.shortage().is_some() => self.reads.defer(now, read),
            Err(_) => self.complete_read(now, read, ReadBuffer::default()),
        }
    }

    /// Completes a read, or submits its next round of parts.
    fn advance_read(&mut self, now: Nanos, read: Read, mut progress: FileRead) {
        match progress.advance(self.files.packs()) {
            Ok(Some(result)) => self.complete_read(now, read, result),
            Ok(None) => {
                for part in 0..PART_COUNT_MAX {
                    self.submit_part(read.load, &progress, part);
                }
                self.reads.in_flight.insert(read.load, (read, progress));
            }
            Err(error) => {
                if error.shortage().is_none() {
                    self.warn_of_waiting_read(
                        now,
                        format!("opening a shared file or a pack: {error}"),
                    );
                }
                self.reads.defer(now, read);
            }
        }
    }

    fn warn_of_waiting_read(&mut self, now: Nanos, cause: impl Display) {
        if self.reads.warn_at <= now {
            self.reads.warn_at = now.after(WARNING_INTERVAL);
            self.notices.report(format!("a read is waiting, and will be retried: {cause}"));
        }
    }

    /// Handles the completion of one part.
    pub(crate) fn on_read(&mut self, now: Nanos, id: LoadId, result: Result<Outcome, IoError>) {
        let count = PART_COUNT_MAX as u64;
        let (load, part) = (LoadId(id.0 / count), (id.0 % count) as usize);
        let in_flight = self.reads.in_flight.remove(&load);
        let (read, mut progress) = in_flight.expect("the operation is in flight");
        let bytes = result.map(|outcome| match outcome {
            Outcome::Read(bytes) => bytes,
            _ => panic!("unexpected outcome for a read"),
        });
        progress.on_read(part, bytes);
        if progress.is_reading() {
            self.submit_part(load, &progress, part);
            self.reads.in_flight.insert(load, (read, progress));
        } else {
            self.advance_read(now, read, progress);
        }
    }

    /// Retries the deferred reads, if they are due or a worker has read something for them.
    pub(crate) fn retry_reads(&mut self, now: Nanos) {
        let loaded = self.files.shared.take_loaded();
        if let Err(error) = &loaded
            && error.shortage().is_none()
        {
            self.warn_of_waiting_read(now, error);
        }
        if loaded.unwrap_or(false) || self.reads.retry_at.is_some_and(|at| at <= now) {
            self.reads.retry_at = None;
            for read in std::mem::take(&mut self.reads.deferred) {
                self.read(now, read);
            }
        }
    }

    fn complete_read(&mut self, now: Nanos, read: Read, result: ReadBuffer) {
        self.tell(now, Input::Loaded { load: read.load, read: result });
    }
}
