//! Performs the shard's file reads.
//!
//! Running out of descriptors or memory does not imply corruption, so such a read is retried and
//! only looks slow to the shard. A read that hits bad sectors returns the readable ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_core::id::Nanos;
use ringwood_core::shard::{Input, LoadId, Source};

use super::{EventLoop, Job};
use crate::disk::segment_reader::SegmentRead;
use crate::disk::split_read::SplitRead;
use crate::ring::{IoError, Outcome};

/// Delay before a deferred read is retried. The shard bounds the number of reads.
const RETRY_DELAY: Nanos = Nanos::from_millis(20);

/// A read requested by the shard.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) source: Source,
    pub(crate) position: u64,
    pub(crate) size: usize,
    pub(crate) parts: SplitRead,
}

/// Unfinished reads.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    in_flight: BTreeMap<LoadId, Read>,
    deferred: Vec<(LoadId, Read)>,
    /// When to retry the deferred reads.
    retry_at: Option<Nanos>,
}

impl Reads {
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.retry_at
    }

    fn deferred(&mut self, now: Nanos, load: LoadId, read: Read) {
        self.deferred.push((load, read));
        self.retry_at.get_or_insert(now.after(RETRY_DELAY));
    }
}

impl EventLoop {
    /// Submits the next part of a read.
    pub(crate) fn read(&mut self, now: Nanos, load: LoadId, read: Read) {
        match self.files.source(read.source) {
            Ok(file)
                if let Source::Segment { group, number } = read.source
                    && (file.link().is_some() || self.files.packs().holds((group, number))) =>
            {
                let whole = SegmentRead {
                    load,
                    segment: (group, number),
                    file,
                    position: read.position,
                    size: read.size,
                };
                match self.files.reader.submit(whole) {
                    true => _ = self.reads.in_flight.insert(load, read),
                    false => self.reads.deferred(now, load, read),
                }
            }
            Ok(file) => {
                let token = Job::Load(load).token();
                let (begin, size) = read.parts.next();
                self.ring.read(token, &file, read.position + begin, size);
                self.reads.in_flight.insert(load, read);
            }
            Err(error) if error.shortage().is_some() => self.reads.deferred(now, load, read),
            Err(_) => self.complete_read(now, load, Bytes::new()),
        }
    }

    /// Handles the completion of one part.
    pub(crate) fn on_read(&mut self, now: Nanos, load: LoadId, result: Result<Outcome, IoError>) {
        let read = self.reads.in_flight.remove(&load);
        let mut read = read.expect("the operation is in flight");
        let whole = match result {
            Ok(Outcome::Read(bytes)) => read.parts.on_read(bytes),
            Ok(_) => panic!("unexpected outcome for a read"),
            Err(error) if error.shortage().is_some() => {
                self.reads.deferred(now, load, read);
                return;
            }
            // The shard sees unreadable bytes as corruption. The node keeps running.
            Err(_) => read.parts.on_failed(),
        };
        match whole {
            Some(bytes) => self.complete_read(now, load, bytes),
            None => self.read(now, load, read),
        }
    }

    /// Handles the finished reads of linked and packed segments, which a worker performs whole.
    pub(crate) fn report_segment_reads(&mut self, now: Nanos) {
        while let Some((load, result)) = self.files.reader.take() {
            let read = self.reads.in_flight.remove(&load);
            match result {
                Ok(bytes) => self.complete_read(now, load, bytes),
                Err(_) => self
                    .reads
                    .deferred(now, load, read.expect("it is in flight")),
            }
        }
    }

    /// Retries the deferred reads, if they are due.
    pub(crate) fn retry_reads(&mut self, now: Nanos) {
        if self.reads.retry_at.is_some_and(|at| at <= now) {
            self.reads.retry_at = None;
            for (load, read) in std::mem::take(&mut self.reads.deferred) {
                self.read(now, load, read);
            }
        }
    }

    fn complete_read(&mut self, now: Nanos, load: LoadId, bytes: Bytes) {
        let input = Input::Loaded { load, bytes };
        self.shard.step(now, input, &mut self.effects);
    }
}
