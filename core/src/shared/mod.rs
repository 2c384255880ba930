//! Shared files: former journal files that keep the blocks of many logs, so that those are written once.
//!
//! Shared files sit below the shard, which sees ordinary segments. A [`Span`] says which part of a segment is
//! in which shared file. Each file has a *table* of its spans, so one write makes the spans of all logs
//! durable. Memory holds the spans of the newest tables only. Older ones are in their segment's *map*.
//!
//! | rule | reason |
//! | --- | --- |
//! | A span is in its map before its table leaves the newest [`TABLE_COUNT`]. | A start reads no other tables. |
//! | A map cancels a span before another write takes its position. | A crash can lose the span's checkpoint. |
//! | A segment's spans are cancelled before a rebuilt file replaces it. | The new file has other positions. |
//! | A file is deleted once each of its spans is deleted, cancelled or copied into its segment. | A span without its file is read from the segment, so no map changes. |
//! | A table is durable before its file has a name, and is deleted after it. | A file without a table is then damaged, and is kept. |
//! | A map is written only if no list that may have spans of its segment is lost. | The map would cancel those spans. Meanwhile spans are cancelled in their tables, and no table leaves the newest. |
//! | File numbers only rise. | Maps may name deleted files. |
//!
//! The functions that take a disk block on it. A node calls them on worker threads, and the simulator runs the
//! same code.

mod check;
mod disk;
mod joint;
mod lookup;
mod losses;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::bugs::{self, Bug};
use crate::id::GroupId;
use crate::limits::SEGMENT_WRITE_SIZE;
use crate::log::segment::span::{Segment, SpanList};
pub use crate::log::segment::span::{Span, Usage};
pub use check::{Covered, Findings};
pub use disk::{Found, Name, ReadDisk, WriteDisk, listed_spans};
use disk::{copy, read_list, read_map};
pub use joint::{Announcements, JointRead};
use lookup::Lookup;
pub use lookup::{Spans, fill};
use losses::{Losses, StoredMap};
use space::Space;
pub use space::{Next, holes};

/// The newest tables, which a start reads: those of 8 GiB. A log's map is written once per this many files at
/// most, or once per segment.
pub const TABLE_COUNT: usize = 128;

/// One shard's shared files, for all its threads.
#[derive(Debug)]
pub struct SharedFiles {
    /// Never held during I/O, because the event loop uses it.
    lookup: Mutex<Lookup>,
    /// Held during each change of a map or a segment.
    state: Mutex<State>,
    table_count: usize,
}

#[derive(Debug, Default)]
struct State {
    /// No file or map has this number or a higher one.
    next_file: u64,
    /// For each log of the shard: its segments below this number are deleted.
    first_segments: BTreeMap<GroupId, u32>,
    space: Space,
    /// The tables and maps that the last check could not repair.
    lost_lists: BTreeSet<Name>,
    losses: Losses,
}

/// A segment's spans, from its map and from memory.
struct Resolved {
    list: SpanList,
    map: StoredMap,
    /// Memory has no span that the map lacks.
    is_merged: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}

impl SharedFiles {
    /// Reads the newest `table_count` tables. Nodes use [`TABLE_COUNT`].
    pub fn open<D: ReadDisk>(disk: &D, table_count: usize) -> Result<Self, D::Error> {
        let mut files = disk.shared_files()?;
        files.sort_unstable();
        files.dedup();
        let mut lookup = Lookup::default();
        lookup.has_files = !files.is_empty();
        let (older, newest) = files.split_at(files.len().saturating_sub(table_count));
        let mut losses = Losses::default();
        losses.unread_tables = older.to_vec();
        for file in newest {
            match read_list(disk, Name::Table(*file))? {
                Some(table) => lookup.add(table.spans),
                // A crash can leave a torn table without its file.
                None if disk.size(Name::Shared(*file))?.is_none() => {}
                None => _ = losses.lost_tables.insert(*file),
            }
        }
        let state = State {
            next_file: files.last().map_or(0, |file| file.saturating_add(1)),
            space: Space::new(&files),
            losses,
            ..State::default()
        };
        Ok(Self { lookup: Mutex::new(lookup), state: Mutex::new(state), table_count })
    }

    /// Names the shard's logs. Their spans are kept even while their segments are missing.
    pub fn expect(&self, groups: impl IntoIterator<Item = GroupId>) {
        lock(&self.state).expect(groups);
    }

    /// Whether the shard has had a shared file since it started.
    #[must_use]
    pub fn has_files(&self) -> bool {
        lock(&self.lookup).has_files
    }

    /// A segment's spans, if memory has them. Otherwise [`load`](Self::load) returns them.
    #[must_use]
    pub fn cached(&self, segment: Segment) -> Option<Spans> {
        lock(&self.lookup).cached(segment)
    }

    /// Reads a segment's spans, and caches them.
    pub fn load<D: ReadDisk>(&self, disk: &D, segment: Segment) -> Result<Spans, D::Error> {
        loop {
            let version = lock(&self.lookup).version;
            let spans = Spans::from(self.resolve(disk, segment)?.list.spans);
            let mut lookup = lock(&self.lookup);
            if lookup.version == version {
                lookup.cache(segment, Arc::clone(&spans));
                return Ok(spans);
            }
        }
    }

    fn resolve<D: ReadDisk>(&self, disk: &D, segment: Segment) -> Result<Resolved, D::Error> {
        // In this order, a span that moves into the map meanwhile is found.
        let mut recent = lock(&self.lookup).recent(segment).to_vec();
        let (mut list, map) = read_map(disk, segment)?;
        recent.retain(|span| span.file >= list.next_file);
        let is_merged = recent.is_empty();
        for span in recent {
            // If the map is lost, so is its record that a later span has cancelled earlier ones.
            let count = list.spans.partition_point(|it| it.range().end <= span.range().start);
            list.spans.truncate(count);
            list.spans.push(span);
        }
        Ok(Resolved { list, map, is_merged })
    }

    /// Reads the tables that the start has left out, once, to learn which maps must exist.
    fn read_older_tables<D: ReadDisk>(&self, disk: &D) -> Result<(), D::Error> {
        loop {
            let Some(file) = lock(&self.state).losses.unread_tables.last().copied() else {
                return Ok(());
            };
            let table = read_list(disk, Name::Table(file))?.unwrap_or_default();
            let state = &mut *lock(&self.state);
            for span in table.spans {
                if !state.is_deleted(disk, span.segment)? {
                    state.losses.require_map(span.segment, file + 1);
                }
            }
            state.losses.unread_tables.pop_if(|last| *last == file);
        }
    }

    /// Makes the journal file in `slot` a shared file with these spans, one for each log. Returns false if that
    /// file's number has been used, or if a lost list keeps the oldest of the newest tables from leaving. After an
    /// error, the spans count like those whose checkpoint is lost.
    pub fn add<D: WriteDisk>(
        &self,
        disk: &mut D,
        slot: u32,
        spans: &[Span],
    ) -> Result<bool, D::Error> {
        let file = spans[0].file;
        let leaving = lock(&self.state).space.newest(self.table_count - 1);
        if self.oldest_recent(|_| leaving).is_some() {
            self.read_older_tables(disk)?;
        }
        let state = &mut *lock(&self.state);
        for span in spans {
            if !lock(&self.lookup).is_known_free(span.segment, span.range().start) {
                self.cancel_from(disk, state, span.segment, span.range().start)?;
            }
        }
        if file < state.next_file {
            return Ok(false);
        }
        let leaving = state.space.newest(self.table_count - 1);
        if leaving.is_some_and(|file| !state.losses.may_leave(file)) {
            return Ok(false);
        }
        while let Some(segment) = self.oldest_recent(|_| leaving)
            && !bugs::is_on(Bug::TableLeavesBeforeMap)
        {
            if !self.merge(disk, state, segment)? {
                return Ok(false);
            }
        }
        state.next_file = file + 1;
        state.expect(spans.iter().map(|span| span.segment.0));
        state.space.add(file, spans);
        {
            let lookup = &mut *lock(&self.lookup);
            lookup.has_files = true;
            lookup.add(spans.to_vec());
            spans.iter().for_each(|span| lookup.set_free(span.segment, span.range().end));
        }
        let table = SpanList { next_file: state.next_file, spans: spans.to_vec() };
        disk.put(Name::Table(file), &table.encode())?;
        disk.link(slot, file)?;
        Ok(true)
    }

    /// A segment with a span in memory whose file is `limit` of that segment, or older.
    fn oldest_recent(&self, limit: impl Fn(Segment) -> Option<u64>) -> Option<Segment> {
        lock(&self.lookup).find_recent(|span| Some(span.file) <= limit(span.segment))
    }

    /// Moves a segment's spans from memory into its map. Returns false if a lost list prevents that.
    fn merge<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &mut State,
        segment: Segment,
    ) -> Result<bool, D::Error> {
        if !state.is_deleted(disk, segment)? {
            let Resolved { mut list, map, is_merged } = self.resolve(disk, segment)?;
            if !is_merged {
                if !state.losses.knows_all_spans(segment, map) {
                    return Ok(false);
                }
                list.next_file = state.next_file_of_map(segment, &list);
                disk.put(Name::Map(segment), &list.encode())?;
            }
            state.losses.require_map(segment, list.next_file);
        }
        lock(&self.lookup).drop_recent(segment);
        Ok(true)
    }

    /// Whether a write may start at this position without [`make_free`](Self::make_free).
    #[must_use]
    pub fn is_free(&self, segment: Segment, position: u64) -> bool {
        let lookup = lock(&self.lookup);
        !lookup.has_files
            || lookup.is_known_free(segment, position)
            || bugs::is_on(Bug::SpanSurvivesOverwrite)
    }

    /// Cancels a segment's spans from a position on. No checkpoint covers them.
    pub fn make_free<D: WriteDisk>(
        &self,
        disk: &mut D,
        segment: Segment,
        position: u64,
    ) -> Result<(), D::Error> {
        self.cancel_from(disk, &mut lock(&self.state), segment, position)
    }

    fn cancel_from<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &mut State,
        segment: Segment,
        position: u64,
    ) -> Result<(), D::Error> {
        let Resolved { list, map, .. } = self.resolve(disk, segment)?;
        state.next_file = state.next_file.max(list.next_file);
        // A span can contain the position if it was overwritten while the shard had no shared file.
        let count = list.spans.partition_point(|span| span.range().end <= position);
        if count < list.spans.len() {
            // A lost table is later than the map, so it is cancelled too if a span of the map is.
            let needs_map = list.spans[count].file < list.next_file
                || state.losses.knows_all_spans(segment, map);
            if needs_map || !self.cancel_in_tables(disk, state, segment, position)? {
                self.truncate(disk, state, segment, list, count)?;
            }
        }
        lock(&self.lookup).set_free(segment, position);
        Ok(())
    }

    /// Takes a segment's recent spans from a position on out of their tables. Returns false if one of those is lost.
    fn cancel_in_tables<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &mut State,
        segment: Segment,
        position: u64,
    ) -> Result<bool, D::Error> {
        let recent = lock(&self.lookup).recent(segment).to_vec();
        for span in recent.into_iter().filter(|span| span.range().end > position) {
            let name = Name::Table(span.file);
            let Some(mut table) = read_list(disk, name)? else {
                return Ok(false);
            };
            table.spans.retain(|listed| listed.segment != segment);
            disk.put(name, &table.encode())?;
            lock(&self.lookup).drop_span(segment, span.file);
            state.space.release(&[span]);
        }
        Ok(true)
    }

    /// Writes a map with the first `count` of a segment's spans.
    fn truncate<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &mut State,
        segment: Segment,
        mut list: SpanList,
        count: usize,
    ) -> Result<(), D::Error> {
        let cancelled = list.spans.split_off(count);
        list.next_file = state.next_file_of_map(segment, &list);
        disk.put(Name::Map(segment), &list.encode())?;
        state.losses.require_map(segment, list.next_file);
        lock(&self.lookup).drop_recent(segment);
        state.space.release(&cancelled);
        Ok(())
    }

    /// Cancels all spans of a segment, which leaves holes in its file. Call it before the file is replaced, once a
    /// crash can no longer prevent that.
    pub fn cancel<D: WriteDisk>(&self, disk: &mut D, segment: Segment) -> Result<(), D::Error> {
        self.drop_spans(disk, segment, false)
    }

    /// The same for a host that a crash can stop between the two steps: it copies the spans into the file first.
    pub fn detach<D: WriteDisk>(&self, disk: &mut D, segment: Segment) -> Result<(), D::Error> {
        self.drop_spans(disk, segment, true)
    }

    fn drop_spans<D: WriteDisk>(
        &self,
        disk: &mut D,
        segment: Segment,
        copies: bool,
    ) -> Result<(), D::Error> {
        let state = &mut *lock(&self.state);
        if !lock(&self.lookup).has_files || bugs::is_on(Bug::SpansSurviveReplacement) {
            return Ok(());
        }
        let list = self.resolve(disk, segment)?.list;
        for span in list.spans.iter().filter(|_| copies) {
            for start in span.range().step_by(SEGMENT_WRITE_SIZE) {
                let end = span.range().end.min(start + SEGMENT_WRITE_SIZE as u64);
                match copy(disk, span, start..end, true) {
                    Err(error) if D::is_transient(&error) => return Err(error),
                    _ => {}
                }
            }
        }
        // Even an empty map is written: it shows that the segment needs none of the spans in the tables.
        self.truncate(disk, state, segment, list, 0)
    }

    /// Forgets a group's segments below a number. Call it before their maps are deleted.
    pub fn release<D: ReadDisk>(
        &self,
        disk: &D,
        group: GroupId,
        below: u32,
    ) -> Result<(), D::Error> {
        let state = &mut *lock(&self.state);
        let mut numbers = lock(&self.lookup).recent_numbers(group);
        if lock(&self.lookup).has_files {
            numbers.extend(disk.maps(group)?);
        }
        numbers.sort_unstable();
        numbers.dedup();
        let first = state.first_segments.entry(group).or_default();
        for number in numbers.into_iter().filter(|number| *number < below) {
            // Those below `first` were released by an earlier call, or were never counted.
            if number >= *first {
                state.space.release(&self.resolve(disk, (group, number))?.list.spans);
                *first = number + 1;
            }
            lock(&self.lookup).drop_recent((group, number));
        }
        *first = below.max(*first);
        state.losses.release(group, below);
        state.space.release(&[]);
        Ok(())
    }

    /// Forgets a log that the cluster has deleted, once its files are gone.
    pub fn forget(&self, group: GroupId) {
        lock(&self.state).first_segments.remove(&group);
        lock(&self.lookup).forget(group);
    }
}

impl State {
    /// The `next_file` of the map that replaces `old`. It never falls, even if the newest files are deleted.
    fn next_file_of_map(&self, segment: Segment, old: &SpanList) -> u64 {
        self.next_file.max(old.next_file).max(self.losses.floor(segment))
    }

    /// The shard names the deleted segments of its logs. Those of other logs are deleted once their files are.
    fn is_deleted<D: ReadDisk>(&self, disk: &D, segment: Segment) -> Result<bool, D::Error> {
        match self.first_segments.get(&segment.0) {
            Some(first) => Ok(segment.1 < *first),
            None => Ok(disk.size(Name::Segment(segment))?.is_none()),
        }
    }

    fn expect(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        for group in groups {
            self.first_segments.entry(group).or_default();
        }
    }
}
