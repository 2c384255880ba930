//! The footers and pieces that were downloaded for readers.
//!
//! An entry is held until its reader has finished it, so that a slow reader of many logs downloads nothing
//! twice. Further downloads wait meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::id::GroupId;
use tokio::sync::watch;
use tokio::time::Instant;

/// The bytes of all entries, with those that are being downloaded.
const SIZE_MAX: u64 = 96 << 20;
/// What an entry counts at least during its download, and afterwards. That bounds the number of each.
pub(super) const LOADING_SIZE_MIN: u64 = 128 << 10;
const LOADED_SIZE_MIN: u64 = 16 << 10;
/// No download starts while this many bytes are held, and no read-ahead beyond the second number.
const HELD_SIZE_MAX: u64 = 48 << 20;
const READ_AHEAD_HELD_SIZE_MAX: u64 = 40 << 20;
/// How long an entry is held for a reader that has asked for it, and for a search or a read-ahead.
const LONG_HOLD: Duration = Duration::from_secs(30);
const SHORT_HOLD: Duration = Duration::from_secs(2);
/// If downloads are refused for this long, and no entry is finished, the readers of the held ones have probably gone.
const STARVED_TIME_MAX: Duration = Duration::from_secs(1);
/// A failed or damaged download is repeated after this time.
const FAILURE_AGE_MAX: Duration = Duration::from_millis(500);

/// When a download ended, and its bytes unless it failed.
type Loaded = Option<(Instant, Option<Bytes>)>;
/// The id of an object, and a position in it.
pub(super) type Key = (u64, u64);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Fetch,
    Search,
    ReadAhead,
}

#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Key, Entry>,
    /// The first and the last refusal in a row.
    starved: Option<(Instant, Instant)>,
}

struct Entry {
    download: watch::Receiver<Loaded>,
    group: GroupId,
    size: u64,
    hold: Duration,
    used_at: Instant,
    /// When a fetch last reached the end of this piece.
    finished_at: Option<Instant>,
}

impl Entry {
    fn charge(&self) -> u64 {
        let is_loading = self.download.borrow().is_none();
        self.size.max(if is_loading { LOADING_SIZE_MIN } else { LOADED_SIZE_MIN })
    }

    fn is_held(&self, now: Instant) -> bool {
        let is_awaited = |(at, bytes): &(Instant, Option<_>)| {
            bytes.is_some() && now.duration_since(self.used_at.max(*at)) < self.hold
        };
        self.download.borrow().as_ref().is_none_or(is_awaited)
    }
}

impl Cache {
    pub(super) fn get(&self, key: Key) -> Option<watch::Receiver<Loaded>> {
        Some(self.entries.get(&key)?.download.clone())
    }

    /// Adds entries of these sizes, unless too many bytes are held. Returns the senders for their downloads.
    pub(super) fn add(
        &mut self,
        now: Instant,
        group: GroupId,
        parts: &[(Key, u64)],
        purpose: Purpose,
    ) -> Option<Vec<watch::Sender<Loaded>>> {
        let held = self.entries.values().filter(|it| it.is_held(now));
        let held_size: u64 = held.map(Entry::charge).sum();
        if purpose == Purpose::ReadAhead && held_size >= READ_AHEAD_HELD_SIZE_MAX {
            return None;
        } else if held_size >= HELD_SIZE_MAX {
            self.on_refusal(now);
            return None;
        }
        let added = parts.iter().map(|it| it.1.max(LOADING_SIZE_MIN));
        let mut size: u64 = self.entries.values().map(Entry::charge).chain(added).sum();
        while size > SIZE_MAX {
            // What has been read goes before what may still be.
            let free = self.entries.iter().filter(|(_, it)| !it.is_held(now));
            let (&key, _) =
                free.min_by_key(|(_, it)| it.used_at + LONG_HOLD * u32::from(!it.hold.is_zero()))?;
            size -= self.entries.remove(&key)?.charge();
        }
        let add = |&(key, size): &(Key, u64)| {
            let (done, download) = watch::channel(None);
            let entry = Entry {
                download,
                group,
                size,
                hold: if purpose == Purpose::Fetch { LONG_HOLD } else { SHORT_HOLD },
                used_at: now,
                finished_at: None,
            };
            self.entries.insert(key, entry);
            done
        };
        Some(parts.iter().map(add).collect())
    }

    fn on_refusal(&mut self, now: Instant) {
        let recent =
            self.starved.filter(|(_, last)| now.duration_since(*last) < STARVED_TIME_MAX / 2);
        let (since, _) = *self.starved.insert((recent.map_or(now, |it| it.0), now));
        if now.duration_since(since) >= STARVED_TIME_MAX {
            self.entries.values_mut().for_each(|it| it.hold = it.hold.min(SHORT_HOLD));
        }
    }

    /// Releases an entry that a reader has got.
    pub(super) fn on_read(&mut self, now: Instant, key: Key) {
        if let Some(it) = self.entries.get_mut(&key) {
            it.used_at = now;
            if !std::mem::take(&mut it.hold).is_zero() {
                self.starved = None;
            }
        }
    }

    /// A fetch has been served from this piece. If it has left records there, the piece is held again.
    pub(super) fn on_fetch(&mut self, now: Instant, key: Key, is_finished: bool) {
        self.entries.entry(key).and_modify(|it| match is_finished {
            true => it.finished_at = Some(now),
            false => it.hold = LONG_HOLD,
        });
    }

    /// The bytes of the log's pieces that were finished in the last second.
    pub(super) fn rate(&self, now: Instant, group: GroupId) -> u64 {
        let is_recent = |at| now.duration_since(at) < Duration::from_secs(1);
        let of_log = self.entries.values().filter(|it| it.group == group);
        let recent = of_log.filter(|it| it.finished_at.is_some_and(is_recent));
        recent.map(|it| it.size.max(LOADING_SIZE_MIN)).sum()
    }

    /// Lets an object be downloaded again.
    pub(super) fn on_failure(&mut self, now: Instant, object: u64) {
        let is_old = |(at, _): &(Instant, _)| now.duration_since(*at) > FAILURE_AGE_MAX;
        self.entries.retain(|(id, _), it| {
            *id != object || !it.download.borrow().as_ref().is_some_and(is_old)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a piece of 1 MiB was downloaded.
    fn load(cache: &mut Cache, now: Instant, log: u32, position: u64) -> bool {
        let parts = [((log.into(), position), 1 << 20)];
        let senders = cache.add(now, GroupId(log), &parts, Purpose::Fetch);
        senders.map(|it| it[0].send_replace(Some((now, Some(Bytes::new()))))).is_some()
    }

    #[test]
    fn a_slow_reader_of_many_logs_downloads_each_piece_once() {
        let (mut cache, mut now) = (Cache::default(), Instant::now());
        let (mut positions, mut download_count) = ([0; 200], 0);
        for round in 0..100 {
            now += Duration::from_secs(10);
            for log in (0..200).map(|it| (it + 7 * round) % 200) {
                let key = (log.into(), positions[log as usize]);
                if cache.get(key).is_some() {
                    cache.on_read(now, key);
                    positions[log as usize] += 1;
                } else {
                    download_count += u64::from(load(&mut cache, now, log, key.1));
                }
            }
        }
        let read_count: u64 = positions.iter().sum();
        assert!(
            read_count > 2000 && download_count <= read_count + 48,
            "{download_count} for {read_count}"
        );
    }

    #[test]
    fn the_pieces_of_a_reader_that_has_gone_soon_make_room() {
        let (mut cache, start) = (Cache::default(), Instant::now());
        assert_eq!((0..99).filter(|it| load(&mut cache, start, *it, 0)).count(), 48);
        let retries = (0..).map(|it| start + Duration::from_millis(5000 + 100 * it));
        assert_eq!(retries.take_while(|now| !load(&mut cache, *now, 99, 0)).count(), 11);
    }
}
