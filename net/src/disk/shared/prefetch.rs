//! Lets the readers of many logs share large reads.
//!
//! A log's blocks are scattered in a shared file, so each takes a request of its own. Once readers are about to need
//! much of one file, a worker thread reads it into the page cache. They wait for that, which also keeps them together.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use memmap2::{Advice, MmapOptions};
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::limits::JOURNAL_FILE_SIZE;
use ringwood_core::shared::{Name, Span};
use rustix::fs::{Mode, OFlags};

use super::shared_path;
use crate::ring::Waker;
use crate::threading::Worker;

/// A file is read whole once the logs that are read within `WINDOW` have this much of it. A node that leads a third of
/// its logs stays below that, and would otherwise read three times what its consumers need.
const WANTED_SIZE_MIN: u64 = JOURNAL_FILE_SIZE / 2;
/// Independent consumers drift apart by seconds. After this long, the page cache may have dropped a file.
const WINDOW: Nanos = Nanos::from_millis(16_000);
/// A reader counts for this many of its next spans. Otherwise the fastest readers would never share.
const AHEAD_COUNT: usize = 32;
/// After this time, readers stop waiting for a file, and read their own blocks. A fetch can wait for several
/// files in turn, and must end well before the timeouts of clients and of the Kafka listener.
const WAIT_MAX: Nanos = Nanos::from_millis(200);
/// A file is not fetched once no read has needed it for this long.
const WANTED_SPAN: Nanos = Nanos::from_millis(1_000);

/// Larger extents make large requests by themselves.
const EXTENT_SIZE_MAX: u64 = 128 << 10;

/// The files that are tracked.
const FILE_COUNT_MAX: usize = 256;

#[derive(Debug, Default)]
struct Demand {
    since: Nanos,
    groups: BTreeSet<GroupId>,
    size: u64,
    /// `WAIT_MAX` after the first read that needed the whole file.
    awaited_until: Option<Nanos>,
    wanted_until: Nanos,
    is_cached: bool,
}

#[derive(Debug)]
pub(crate) struct Prefetch {
    worker: Worker<u64, u64>,
    files: BTreeMap<u64, Demand>,
}

impl Prefetch {
    pub(super) fn start(directory: PathBuf, waker: Waker) -> std::io::Result<Self> {
        let work = move |file| {
            // After an error, readers find the blocks on the disk, or find them corrupt.
            let _ = fetch(&directory.join(shared_path(Name::Shared(file))));
            file
        };
        Ok(Self {
            worker: Worker::start("prefetch", 1, waker, work)?,
            files: BTreeMap::new(),
        })
    }

    /// Notes a read of a segment's remaining spans, up to the position `end`. Returns the files that it should read
    /// from the page cache, or `None` if it must wait for one.
    pub(crate) fn on_read(&mut self, now: Nanos, spans: &[Span], end: u64) -> Option<Vec<u64>> {
        let read_count = spans.partition_point(|it| it.range().start < end);
        let (mut cached, mut must_wait) = (Vec::new(), false);
        for (at, span) in spans.iter().enumerate().take(AHEAD_COUNT) {
            if span.map.size() >= span.map.sources().len() as u64 * EXTENT_SIZE_MAX {
                continue;
            }
            let demand = self.demand(now, span.file);
            // One log's reader gains nothing, however much of the file it has.
            if demand.groups.insert(span.segment.0) && demand.groups.len() > 1 {
                demand.size += span.map.size();
            }
            if at <= read_count && demand.size >= WANTED_SIZE_MIN {
                demand.wanted_until = now.after(WANTED_SPAN);
                let until = *demand.awaited_until.get_or_insert(now.after(WAIT_MAX));
                must_wait |= at < read_count && !demand.is_cached && now < until;
                cached.extend(demand.is_cached.then_some(span.file));
            }
        }
        self.fetch_next(now);
        (!must_wait).then_some(cached)
    }

    fn demand(&mut self, now: Nanos, file: u64) -> &mut Demand {
        let is_old = |demand: &Demand| demand.since.after(WINDOW) < now;
        if self.files.get(&file).is_none_or(is_old) {
            self.files.remove(&file);
            if self.files.len() == FILE_COUNT_MAX
                && let Some((&oldest, _)) = self.files.iter().min_by_key(|(_, it)| it.since)
            {
                self.files.remove(&oldest);
            }
        }
        self.files.entry(file).or_insert_with(|| Demand {
            since: now,
            ..Demand::default()
        })
    }

    /// Whether a file has been read since the last call.
    pub(super) fn take_fetched(&mut self, now: Nanos) -> bool {
        let Some(file) = self.worker.take() else {
            return false;
        };
        self.demand(now, file).is_cached = true;
        self.fetch_next(now);
        true
    }

    fn fetch_next(&mut self, now: Nanos) {
        let is_wanted = |it: &Demand| !it.is_cached && now < it.wanted_until;
        if self.worker.pending_count() == 0
            && let Some((file, _)) = self.files.iter().find(|(_, it)| is_wanted(it))
        {
            self.worker.submit(*file);
        }
    }
}

/// A mapping with huge pages takes a tenth of the CPU time of `fadvise`, which caches single pages. Nothing accesses
/// the mapping, so a bad sector is an error and no signal.
fn fetch(path: &Path) -> std::io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::empty())?;
    let map = MmapOptions::new().map_raw_read_only(&file)?;
    // The kernel then reads one huge page at a time, so a journal write waits for no more.
    let _ = (map.advise(Advice::HugePage)).and_then(|()| map.advise(Advice::Random));
    map.advise(Advice::PopulateRead)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringwood_core::log::segment::link::LinkMap;

    use super::*;
    use crate::ring::{IoBackend, Ring, RingOptions};

    /// How many of 64 equal logs are read, `pause` apart, before one waits for the page cache.
    fn direct_count(extent_size: u64, pause: Nanos) -> usize {
        let ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut prefetch = Prefetch::start(dir.path().into(), ring.waker()).unwrap();
        let mut map = LinkMap::default();
        for at in 0..JOURNAL_FILE_SIZE / 64 / extent_size {
            assert!(map.push(2 * at * extent_size, extent_size));
        }
        let map = Arc::new(map);
        let read = |prefetch: &mut Prefetch, log: u32, delay: Nanos| {
            let span = Span {
                segment: (GroupId(log), 0),
                file: 7,
                map: Arc::clone(&map),
            };
            prefetch.on_read(Nanos(pause.0 * u64::from(log)).after(delay), &[span], 1)
        };
        let Some(log) = (0..64).find(|log| read(&mut prefetch, *log, Nanos(0)).is_none()) else {
            return 64;
        };
        assert_eq!(read(&mut prefetch, log, WAIT_MAX), Some(vec![]));
        while !prefetch.take_fetched(WAIT_MAX) {
            std::thread::yield_now();
        }
        assert_eq!(read(&mut prefetch, log, WAIT_MAX), Some(vec![7]));
        log as usize
    }

    #[test]
    fn only_simultaneous_readers_of_scattered_blocks_use_the_page_cache() {
        assert_eq!(direct_count(16 << 10, Nanos(1)), 32);
        assert_eq!(direct_count(16 << 10, Nanos::from_millis(3_000)), 64);
        assert_eq!(direct_count(256 << 10, Nanos(1)), 64);
    }
}
