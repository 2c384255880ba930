//! Lets the readers of many logs share large reads.
//!
//! A log's blocks are scattered in a shared file, so each takes a request of its own. Once readers have wanted much of
//! one file within a short time, a worker thread reads it and the next one into the page cache, and they read there.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::limits::JOURNAL_FILE_SIZE;
use ringwood_core::shared::{Name, Span};
use rustix::fs::{Advice, Mode, OFlags};

use super::shared_path;
use crate::ring::Waker;
use crate::threading::Worker;

/// A file is read whole once the logs that are read within `WINDOW` have this much of it. Their own requests then
/// outnumber those for the whole file several times.
const WANTED_SIZE_MIN: u64 = JOURNAL_FILE_SIZE / 8;
/// Independent consumers drift apart by seconds. After this long, the page cache may have dropped a file.
const WINDOW: Nanos = Nanos::from_millis(16_000);

/// Larger extents make large requests by themselves.
const EXTENT_SIZE_MAX: u64 = 128 << 10;

/// The files that are tracked, and that may wait for the worker.
const FILE_COUNT_MAX: usize = 256;
const QUEUE_COUNT_MAX: usize = 8;

/// One request. The worker has two in flight, so a journal write waits for no more.
const REQUEST_SIZE: u64 = 1 << 20;

#[derive(Debug, Default)]
struct Demand {
    since: Nanos,
    groups: BTreeSet<GroupId>,
    size: u64,
    is_fetched: bool,
}

#[derive(Debug)]
pub(crate) struct Prefetch {
    worker: Worker<u64, ()>,
    files: BTreeMap<u64, Demand>,
}

impl Prefetch {
    pub(super) fn start(directory: PathBuf, waker: Waker) -> std::io::Result<Self> {
        // After an error, readers find the blocks on the disk, or find them corrupt.
        let work = move |file| _ = fetch(&directory.join(shared_path(Name::Shared(file))));
        Ok(Self {
            worker: Worker::start("prefetch", QUEUE_COUNT_MAX, waker, work)?,
            files: BTreeMap::new(),
        })
    }

    /// Notes a read from the first of a segment's remaining spans. Returns whether it should use the page cache.
    pub(crate) fn on_read(&mut self, now: Nanos, spans: &[Span]) -> bool {
        let is_scattered =
            |it: &&Span| it.map.size() < it.map.sources().len() as u64 * EXTENT_SIZE_MAX;
        let Some(span) = spans.first().filter(is_scattered) else {
            return false;
        };
        let demand = self.demand(now, span.file);
        // One log's reader gains nothing, however much of the file it has.
        if demand.groups.insert(span.segment.0) && demand.groups.len() > 1 {
            demand.size += span.map.size();
        }
        if demand.size >= WANTED_SIZE_MIN {
            spans.iter().take(2).for_each(|it| self.fetch(now, it.file));
        }
        self.files.get(&span.file).is_some_and(|it| it.is_fetched)
    }

    fn demand(&mut self, now: Nanos, file: u64) -> &mut Demand {
        let is_old = |demand: &Demand| demand.since.after(WINDOW) < now;
        if self.files.get(&file).is_none_or(is_old) {
            self.files.remove(&file);
            let oldest = self.files.iter().min_by_key(|(_, demand)| demand.since);
            let oldest = oldest.filter(|_| self.files.len() == FILE_COUNT_MAX);
            oldest
                .map(|(file, _)| *file)
                .and_then(|it| self.files.remove(&it));
        }
        self.files.entry(file).or_insert_with(|| Demand {
            since: now,
            ..Demand::default()
        })
    }

    fn fetch(&mut self, now: Nanos, file: u64) {
        while self.worker.take().is_some() {}
        if self.worker.pending_count() < QUEUE_COUNT_MAX
            && !std::mem::replace(&mut self.demand(now, file).is_fetched, true)
        {
            self.worker.submit(file);
        }
    }
}

fn fetch(path: &Path) -> std::io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = std::fs::File::from(rustix::fs::open(path, flags, Mode::empty())?);
    for position in (0..JOURNAL_FILE_SIZE).step_by(REQUEST_SIZE as usize) {
        rustix::fs::fadvise(
            &file,
            position,
            NonZero::new(REQUEST_SIZE),
            Advice::WillNeed,
        )?;
        // Waits for the previous request.
        file.read_at(&mut [0], position.saturating_sub(1))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringwood_core::log::segment::link::LinkMap;

    use super::*;
    use crate::ring::{IoBackend, Ring, RingOptions};

    /// How many of 64 equal logs are read, `pause` apart, before one uses the page cache.
    fn direct_count(extent_size: u64, pause: Nanos) -> usize {
        let ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut prefetch = Prefetch::start(dir.path().into(), ring.waker()).unwrap();
        let mut map = LinkMap::default();
        for at in 0..JOURNAL_FILE_SIZE / 64 / extent_size {
            assert!(map.push(2 * at * extent_size, extent_size));
        }
        let map = Arc::new(map);
        let is_direct = |log: &u32| {
            let span = Span {
                segment: (GroupId(*log), 0),
                file: 7,
                map: Arc::clone(&map),
            };
            !prefetch.on_read(Nanos(pause.0 * u64::from(*log)), &[span])
        };
        (0..64).take_while(is_direct).count()
    }

    #[test]
    fn only_simultaneous_readers_of_scattered_blocks_use_the_page_cache() {
        assert_eq!(direct_count(16 << 10, Nanos(1)), 8);
        assert_eq!(direct_count(16 << 10, Nanos::from_millis(3_000)), 64);
        assert_eq!(direct_count(256 << 10, Nanos(1)), 64);
    }
}
