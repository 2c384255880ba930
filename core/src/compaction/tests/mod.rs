//! Runs writers, cleaners, readers and trims against model logs, in seeded orders and with crashes.

mod sizes;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::entry::{Chunk, Entry};
use super::manifest::{History, Witness};
use super::run::{Attempt, Goal, Sizes};
use super::snapshot::Snapshot;
use super::*;
use crate::client::Message;
use crate::log::test_rng::Rng;
use crate::topology::{Compaction, Log, Retention};

const TOMBSTONE_MS: u64 = 2000;
const SMALL: Sizes = Sizes { slot_count: 16, chunk: 5, index_count: 2, read: 100, waste: 2000 };

/// An injected failure of a request, which may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lost;
type Outcome<T> = Result<T, Error<Lost>>;
type Task<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

struct World {
    rng: RefCell<Rng>,
    /// One request in this many fails; 0 for none.
    failure_odds: Cell<u64>,
    now: Cell<u64>,
    /// The error of one of two clocks.
    skew: Cell<i64>,
    /// Everything that was ever appended, with its time. `None` is an aborted record or a marker.
    history: RefCell<Vec<(Option<Message>, u64)>>,
    first: Cell<u64>,
    stable_end: Cell<u64>,
    kept: RefCell<Vec<Append>>,
    kept_first: Cell<u64>,
    era: Cell<u64>,
    /// The bytes that the kept log may take in all.
    disk_size: Cell<u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            rng: RefCell::new(Rng::new(seed)),
            failure_odds: Cell::new(0),
            now: Cell::new(1 << 40),
            skew: Cell::new(0),
            history: RefCell::default(),
            first: Cell::new(0),
            stable_end: Cell::new(0),
            kept: RefCell::default(),
            kept_first: Cell::new(0),
            era: Cell::new(0),
            disk_size: Cell::new(u64::MAX),
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn end(&self) -> u64 {
        self.history.borrow().len() as u64
    }

    fn pass(&self, millis: u64) {
        self.now.set(self.now.get() + millis);
    }

    fn append(&self, message: Option<Message>) {
        self.history.borrow_mut().push((message, self.now.get()));
    }

    fn put(&self, key: &str, value: Option<&str>) {
        let mut message = Message::default().with_key(key.to_owned());
        message.value = value.map(|it| it.to_owned().into());
        self.append(Some(message));
        self.stable_end.set(self.end());
    }

    fn append_random(&self) {
        let mut message = Message::new(self.end().to_string())
            .with_key(self.below(20).to_string())
            .with_timestamp(self.below(1000) as i64);
        match self.below(40) {
            0 => message.key = None,
            1..5 => return self.append(None),
            5..15 => message.value = None,
            _ => {}
        }
        self.append(Some(message));
    }

    fn stored(&self, offset: u64) -> Option<StoredMessage> {
        let message = self.history.borrow()[offset as usize].0.clone()?;
        Some(StoredMessage { offset, term: offset / 7, message })
    }

    /// Each record has its own block.
    fn extent(&self, offset: u64) -> Extent {
        let message = self.stored(offset).map(|it| it.message).unwrap_or_default();
        Extent {
            offsets: offset..offset + 1,
            size: message.size() as u64 + 4,
            sum: crate::frame::sum::crc32c(message.value.as_deref().unwrap_or_default()),
        }
    }

    /// The bytes of the kept log that are not trimmed.
    fn kept_size(&self) -> u64 {
        let first = self.kept_first.get() as usize / 2;
        self.kept.borrow()[first..].iter().map(Append::size).sum()
    }

    /// Lets other tasks run before and after the operation.
    async fn request<T>(&self, operation: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        let delay = async || {
            self.pause().await;
            match self.failure_odds.get() {
                odds if odds > 0 && self.below(odds) == 0 => Err(Error::Request(Lost)),
                _ => Ok(()),
            }
        };
        delay().await?;
        let result = operation();
        delay().await?;
        result
    }

    async fn raise(&self, first: &Cell<u64>, to: u64) -> Outcome<()> {
        self.request(|| {
            first.set(first.get().max(to));
            Ok(())
        })
        .await
    }

    /// Uses the last view again while it is current, as a client does.
    async fn read_below(&self, cached: &mut Option<View>, first: u64, from: u64) -> Outcome<Kept> {
        let size = 1 + self.below(100) as u32;
        if let Some(view) = cached.as_ref().filter(|it| it.main_start() == first)
            && let Ok(kept) = view.read(self, from, size).await
            && view.kept_end() == self.kept_end().await?
        {
            return Ok(kept);
        }
        let (kept, view) = read(self, first, from, size).await?;
        *cached = Some(view);
        Ok(kept)
    }

    /// Reads to the stable end as a client does. Returns the records and that end, or `None` after a trim.
    async fn read_from(&self, mut next: u64) -> Option<(Vec<StoredMessage>, u64)> {
        let (mut records, mut cached) = (Vec::new(), None);
        while next < self.stable_end.get() {
            let first = self.first.get();
            if next >= first {
                if let Ok(page) = self.read(next, 100).await {
                    records.extend(page.messages);
                    next = page.next;
                }
                continue;
            }
            match self.read_below(&mut cached, first, next).await {
                Ok(Kept::Records(page, _)) => {
                    next = page.last().unwrap().offsets().end;
                    records.extend(page.iter().flat_map(Records::messages));
                }
                Ok(Kept::Resume(at)) => {
                    assert!(next < at && at < self.end(), "the end cannot be reached");
                    next = at;
                }
                Ok(Kept::Trimmed(_)) => return None,
                Err(error) => assert_eq!(error, Error::Request(Lost)),
            }
        }
        Some((records, next))
    }

    /// Checks what a reader got between two offsets, if it took less than the tombstones' retention.
    fn check(&self, offsets: Range<u64>, records: &[StoredMessage], lag_min: u64) {
        assert!(records.is_sorted_by(|a, b| a.offset < b.offset));
        for record in records {
            assert!(offsets.contains(&record.offset));
            assert_eq!(Some(record), self.stored(record.offset).as_ref());
        }
        let all = Vec::from_iter(offsets.filter_map(|offset| self.stored(offset)));
        assert_eq!(table(records), table(&all));
        for it in &all {
            let age = self.now.get() - self.history.borrow()[it.offset as usize].1;
            if it.message.key.is_none() || age < lag_min {
                assert!(records.contains(it), "{it:?} was removed");
            }
        }
    }

    fn offsets_read(&self) -> Vec<u64> {
        let start = finish(start(self, self.first.get())).unwrap();
        let (records, _) = finish(self.read_from(start)).unwrap();
        records.iter().map(|it| it.offset).collect()
    }
}

impl Logs for World {
    type Cause = Lost;

    fn era(&self) -> u64 {
        self.era.get()
    }

    async fn offsets(&self, _: bool) -> Outcome<Offsets> {
        let offsets =
            || Offsets { stored: self.first.get()..self.end(), stable_end: self.stable_end.get() };
        self.request(|| Ok(offsets())).await
    }

    async fn read(&self, from: u64, _: u32) -> Outcome<Page> {
        self.request(|| {
            let next = self.stable_end.get().min(from + 1 + self.below(20));
            let messages = (from..next).filter_map(|it| self.stored(it)).collect();
            (from >= self.first.get()).then_some(Page { messages, next }).ok_or(Error::Overtaken)
        })
        .await
    }

    async fn extents(&self, from: u64, _: u32) -> Outcome<Vec<Extent>> {
        self.request(|| {
            let offsets = from..self.end().min(from + 1 + self.below(20));
            (from >= self.first.get())
                .then(|| offsets.map(|it| self.extent(it)).collect())
                .ok_or(Error::Overtaken)
        })
        .await
    }

    async fn trim(&self, before: u64) -> Outcome<()> {
        assert!(before <= self.end());
        self.raise(&self.first, before).await
    }

    async fn kept_end(&self) -> Outcome<u64> {
        self.request(|| Ok(2 * self.kept.borrow().len() as u64)).await
    }

    async fn read_kept(&self, from: u64, size: u32) -> Outcome<Vec<Append>> {
        self.request(|| {
            let count = 1 + size as usize / 40;
            let kept = self.kept.borrow();
            let records = kept[from as usize / 2..].iter().take(count).cloned();
            (from >= self.kept_first.get()).then(|| records.collect()).ok_or(Error::Overtaken)
        })
        .await
    }

    async fn append_kept(&self, at: u64, append: Append) -> Outcome<()> {
        self.request(|| {
            let mut kept = self.kept.borrow_mut();
            (2 * kept.len() as u64 == at).then(|| kept.push(append)).ok_or(Error::Overtaken)
        })
        .await
    }

    async fn trim_kept(&self, before: u64) -> Outcome<()> {
        self.raise(&self.kept_first, before).await
    }
}

impl Host for World {
    fn dates(&self) -> TimeBounds {
        let (right, other) =
            (self.now.get(), self.now.get().saturating_add_signed(self.skew.get()));
        TimeBounds::confirmed(right.min(other), right.max(other))
    }

    async fn room(&self) -> u64 {
        self.disk_size.get().saturating_sub(self.kept_size())
    }

    async fn pause(&self) {
        let mut has_waited = false;
        poll_fn(|_| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
    }
}

/// The value of each key that exists after these records.
fn table(records: &[StoredMessage]) -> BTreeMap<Bytes, Bytes> {
    let mut table = BTreeMap::new();
    for Message { key, value, .. } in records.iter().map(|it| it.message.clone()) {
        match (key, value) {
            (Some(key), Some(value)) => table.insert(key, value),
            (Some(key), None) => table.remove(&key),
            (None, _) => None,
        };
    }
    table
}

fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn finish<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    loop {
        if let Poll::Ready(result) = poll(future.as_mut()) {
            return result;
        }
    }
}

/// A policy that cleans whenever it can, unless `change` says otherwise.
fn eager(change: impl FnOnce(&mut Log)) -> Policy {
    let mut log = Log {
        compaction: Compaction {
            on: Some(true),
            tombstone_ms: Some(TOMBSTONE_MS),
            dirty_ppm: Some(0),
            ..Compaction::default()
        },
        ..Log::default()
    };
    log.granularity.bytes = Some(1);
    change(&mut log);
    Policy::of(&log)
}

fn cleaner(seed: u64) -> Cleaner {
    let mut cleaner = Cleaner::new(seed);
    cleaner.sizes = SMALL;
    cleaner
}

fn settle(world: &World, cleaner: &mut Cleaner, policy: &Policy) {
    (0..40).for_each(|_| finish(cleaner.step(world, world, policy)).unwrap());
}

/// Returns the number of reads that were checked.
fn simulate(seed: u64) -> usize {
    let world = &World::new(seed);
    world.failure_odds.set([0, 50, 500][world.below(3) as usize]);
    let (lag_min, has_trims) = (world.below(2) * 300, world.below(3) == 0);
    let policy = &eager(|log| log.compaction.lag_min_ms = Some(lag_min));
    let (checked_count, trimmed_to) = (&Cell::new(0), &Cell::new(0));
    let clean = || -> Task<'_> {
        Box::pin(async move {
            let mut cleaner = cleaner(world.below(1 << 60));
            loop {
                assert_ne!(cleaner.step(world, world, policy).await, Err(Error::Malformed));
            }
        })
    };
    let read = || -> Task<'_> {
        Box::pin(async move {
            let from = world.below(world.stable_end.get() + 1) * world.below(2);
            let (started_at, trimmed) = (world.now.get(), trimmed_to.get());
            let Some((records, end)) = world.read_from(from).await else {
                return assert!(has_trims);
            };
            assert!(from >= trimmed || from == end, "trimmed records returned");
            if world.now.get() - started_at < TOMBSTONE_MS {
                world.check(from..end, &records, lag_min);
                checked_count.set(checked_count.get() + 1);
            }
        })
    };
    let cut = || -> Task<'_> {
        Box::pin(async move {
            let before = world.below(world.stable_end.get() + 1);
            match world.below(200) {
                0 if has_trims => {
                    let start = trim(world, before).await.unwrap_or(0);
                    trimmed_to.set(trimmed_to.get().max(start));
                }
                // As retention, or a released client.
                1 if has_trims => _ = world.trim(before).await,
                _ => {}
            }
        })
    };
    let makers: [&dyn Fn() -> _; 5] = [&clean, &clean, &read, &read, &cut];
    let mut tasks = makers.map(|make| make());
    let mut stalled = 0;
    for _ in 0..20_000 {
        world.pass(1);
        let at = world.below(5) as usize;
        match world.below(1000) {
            0..25 => world.append_random(),
            25..35 => world.stable_end.set(world.end()),
            35 => tasks[at] = makers[at](),
            36 => stalled = at,
            37 if world.below(4) == 0 => world.disk_size.set(world.kept_size() + world.below(2000)),
            37 => world.disk_size.set(u64::MAX),
            _ if at == stalled => {}
            _ if poll(tasks[at].as_mut()).is_ready() => tasks[at] = makers[at](),
            _ => {}
        }
    }
    drop(tasks);

    // Without faults, only the live records remain, and both logs are trimmed.
    world.failure_odds.set(0);
    world.disk_size.set(u64::MAX);
    world.put("last", Some(""));
    let mut cleaner = cleaner(seed);
    for _ in 0..8 {
        settle(world, &mut cleaner, policy);
        world.pass(TOMBSTONE_MS);
    }
    let from = finish(start(world, world.first.get())).unwrap();
    let (records, end) = finish(world.read_from(from)).unwrap();
    world.check(from..end, &records, 0);
    let keyed = records.iter().filter(|it| it.message.key.is_some());
    assert_eq!(keyed.count(), table(&records).len());
    let kept = finish(Snapshot::load(world)).unwrap();
    assert_eq!(world.first.get(), end - 1);
    assert_eq!(world.kept_first.get(), kept.manifest.base);
    for time in [0, 500, 950, 1000] {
        let first = records.iter().find(|it| it.message.timestamp >= Some(time));
        let found = finish(find_time(world, end - 1, time)).unwrap();
        assert_eq!(found, first.map(|it| it.offset).ok_or(end - 1));
    }
    checked_count.get()
}

#[test]
fn readers_end_with_the_latest_values_under_crashes_and_rival_cleaners() {
    struct Seed(u64);
    impl Drop for Seed {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("seed {}", self.0);
            }
        }
    }
    let checked_count: usize = (0..50).map(Seed).map(|it| simulate(it.0)).sum();
    assert!(checked_count > 2000, "{checked_count}");
}

#[test]
fn a_crash_at_any_step_loses_nothing_and_no_slow_reader_misses_a_deletion() {
    let policy = eager(|_| {});
    for step_count in 0.. {
        let world = World::new(1);
        for round in 0..2 {
            (0..60).for_each(|_| world.append_random());
            world.put("last", Some(""));
            if round == 0 {
                settle(&world, &mut cleaner(0), &policy);
            }
        }
        let mut doomed = cleaner(1);
        let mut step = Box::pin(doomed.step(&world, &world, &policy));
        let is_done = (0..step_count).any(|_| poll(step.as_mut()).is_ready());
        drop(step);
        // The reader starts long after the crash, and stops anywhere while a new cleaner works.
        world.pass(10 * TOMBSTONE_MS);
        let mut read = Box::pin(world.read_from(0));
        let early = (0..step_count % 60).find_map(|_| match poll(read.as_mut()) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        });
        settle(&world, &mut cleaner(2), &policy);
        let (records, end) = early.unwrap_or_else(|| finish(read)).unwrap();
        world.check(0..end, &records, 0);
        if is_done {
            return assert!(step_count > 30);
        }
    }
}

#[test]
fn the_ratio_and_the_lags_decide_when_a_run_starts() {
    let (world, mut cleaner) = (World::new(0), cleaner(0));
    let mut offsets_after = |millis, policy: &Policy| {
        settle(&world, &mut cleaner, policy);
        world.pass(millis);
        settle(&world, &mut cleaner, policy);
        world.offsets_read()
    };
    let put = |keys: &str| keys.split(' ').for_each(|key| world.put(key, Some("value")));
    put("a a b c d e");
    let default_batch = eager(|log| log.granularity.bytes = None);
    assert_eq!(offsets_after(3_599_999, &default_batch), [0, 1, 2, 3, 4, 5]);
    assert_eq!(offsets_after(1, &default_batch), [1, 2, 3, 4, 5]);

    let lazy = eager(|log| {
        log.compaction.dirty_ppm = None;
        log.compaction.lag_max_ms = Some(1000);
    });
    put("a");
    assert_eq!(offsets_after(999, &lazy), [1, 2, 3, 4, 5, 6]);
    assert_eq!(offsets_after(1, &lazy), [2, 3, 4, 5, 6]);
    put("a a a a a a a a");
    assert_eq!(offsets_after(0, &lazy), [2, 3, 4, 5, 14]);

    world.put("b", None);
    put("c");
    let patient = eager(|log| log.compaction.lag_min_ms = Some(800));
    assert_eq!(offsets_after(799, &patient), [2, 3, 4, 5, 14, 15, 16]);
    // A new cleaner knows the ages.
    world.pass(1);
    settle(&world, &mut self::cleaner(1), &patient);
    assert_eq!(world.offsets_read(), [4, 5, 14, 15, 16]);
    assert_eq!(offsets_after(TOMBSTONE_MS - 1, &patient), [4, 5, 14, 15, 16]);
    assert_eq!(offsets_after(1, &patient), [4, 5, 14, 16]);
}

#[test]
fn the_last_record_replaces_earlier_ones_after_a_run_for_which_it_was_too_young() {
    let (world, mut cleaner) = (World::new(0), cleaner(0));
    let policy = eager(|log| log.compaction.lag_min_ms = Some(800));
    let mut offsets_after = |millis| {
        settle(&world, &mut cleaner, &policy);
        world.pass(millis);
        settle(&world, &mut cleaner, &policy);
        world.offsets_read()
    };
    world.put("a", Some("first"));
    world.put("a", Some("second"));
    assert_eq!(offsets_after(400), [0, 1]);
    world.put("a", None);
    assert_eq!(offsets_after(400), [1, 2]);
    assert_eq!(offsets_after(399), [1, 2]);
    assert_eq!(offsets_after(1), [2]);
}

#[test]
fn the_last_record_replaces_earlier_ones_after_a_run_whose_table_had_no_room_for_its_key() {
    let policy = eager(|_| ());
    for key_count in 0..2 * SMALL.slot_count {
        let (world, mut cleaner) = (World::new(0), cleaner(0));
        world.put("deleted", Some("value"));
        world.put("other", Some("value"));
        settle(&world, &mut cleaner, &policy);
        (0..key_count).for_each(|key| world.put(&key.to_string(), Some("value")));
        world.put("deleted", None);
        settle(&world, &mut cleaner, &policy);
        assert_eq!(world.offsets_read(), Vec::from_iter(1..world.end()), "{key_count} keys");
    }
}

#[test]
fn a_wrong_clock_neither_removes_a_tombstone_early_nor_keeps_it_for_good() {
    for skews in [[0, 1 << 35], [1 << 35, 0], [0, -1 << 35], [-1 << 35, 0]] {
        let (world, mut first, policy) = (World::new(0), cleaner(0), eager(|_| ()));
        world.put("a", Some("value"));
        world.put("a", None);
        world.put("b", Some("value"));
        for skew in skews.into_iter().chain([0]) {
            world.skew.set(skew);
            settle(&world, &mut first, &policy);
            assert_eq!(world.offsets_read(), [1, 2], "{skews:?}");
        }
        world.pass(TOMBSTONE_MS);
        settle(&world, &mut cleaner(1), &policy);
        assert_eq!(world.offsets_read(), [2], "{skews:?}");
    }
}

#[test]
fn the_layout_is_stable_and_damaged_entries_do_not_panic() {
    let message = Message::new("v").with_key("k").with_header("n", "");
    let record = StoredMessage { offset: 300, term: 2, message: message.with_timestamp(258) };
    let mut chunk = Chunk::new(Some(4), 300);
    chunk.push(&record);
    let witness = Witness { end: 302, sum: 7 };
    let goal =
        Goal { replacing_end: 302, end: 301, tombstone_end: 1, lag_min_ms: 2, tombstone_ms: 3 };
    let attempt = Attempt { goal, base: 6, witness };
    let (mut manifest, size) = (manifest::Manifest::default(), chunk.size() as u64);
    manifest.add_chunk(manifest::Span { size, ..chunk.span }, 2);
    (manifest.start, manifest.end, manifest.base) = (3, 301, 6);
    (manifest.history, manifest.waste) = (History::Known(witness), 5);
    manifest.appended.add(302, 9);
    let entries = [chunk.finish(&attempt), manifest.encode()];
    let keys: [&[u8]; 2] = [
        b"\xae\x02\x07\0\0\0\x06\x02\x03\xae\x02\xad\x02\x01\xad\x02\x16",
        b"\xae\x02\x07\0\0\0\x05\x16",
    ];
    let golden: [&[u8]; 2] = [
        b"\x01\x05\xac\x02\x02\x01\x02\x01\0\0\0\0\0\0\x02k\x02v\x01\x02n\x01",
        b"\x02\x03\xad\x02\x06\x01\x16\0\x01\xac\x02\x01\x02\x01\0\0\0\0\0\0\x01\xae\x02\x09\0",
    ];
    let value = |it: &[Message; 2]| it.clone().map(|it| it.value.unwrap()).concat();
    assert_eq!(entries.each_ref().map(value), golden);
    assert_eq!(entries.each_ref().map(|it| it[0].key.clone().unwrap()), keys);
    let records = Records::parse(golden[0][2..].into(), None).unwrap();
    assert_eq!(Vec::from_iter(records.messages()), [record]);
    let chunk = Entry::Chunk { manifest_at: Some(4), attempt: Some(attempt), records };
    let decoded = [chunk, Entry::Manifest(manifest)];
    assert_eq!(entries.map(|it| Entry::decode(&it)), decoded.map(Some));

    let (mut rng, mut refused_count) = (Rng::new(1), 0);
    for round in 0..20_000 {
        let mut fields = [golden, keys].map(|it| it[round % 2].to_vec());
        let bytes = &mut fields[usize::from(round % 5 == 0)];
        let at = rng.below(bytes.len() as u64) as usize;
        let noise = vec![rng.next() as u8; rng.below(12) as usize];
        bytes.splice(at..=at, noise);
        let [value, key] = fields;
        let records = [Message::new(value).with_key(key), Message::new("")];
        refused_count += usize::from(Entry::decode(&records).is_none());
    }
    assert!((10_000..20_000).contains(&refused_count));
}
