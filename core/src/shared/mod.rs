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
//! | File numbers only rise. | Maps may name deleted files. |
//!
//! The functions that take a disk block on it. A node calls them on worker threads, and the simulator runs the
//! same code.

mod check;
mod disk;
mod joint;
mod lookup;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::bugs::{self, Bug};
use crate::id::GroupId;
use crate::limits::SEGMENT_WRITE_SIZE;
use crate::log::segment::span::{Segment, SpanList};
pub use crate::log::segment::span::{Span, Usage};
pub use check::{Covered, Findings};
pub use disk::{Found, Name, ReadDisk, WriteDisk};
use disk::{copy, read_list};
pub use joint::{Announcements, JointRead};
use lookup::Lookup;
pub use lookup::{Spans, fill};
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
        for file in &files[files.len().saturating_sub(table_count)..] {
            let table = read_list(disk, Name::Table(*file))?;
            lookup.add(table.unwrap_or_default().spans);
        }
        let state = State {
            next_file: files.last().map_or(0, |file| file.saturating_add(1)),
            space: Space::new(&files),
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
            let spans = Spans::from(self.resolve(disk, segment)?.0.spans);
            let mut lookup = lock(&self.lookup);
            if lookup.version == version {
                lookup.cache(segment, Arc::clone(&spans));
                return Ok(spans);
            }
        }
    }

    /// All spans of a segment, and whether its map has them all.
    fn resolve<D: ReadDisk>(
        &self,
        disk: &D,
        segment: Segment,
    ) -> Result<(SpanList, bool), D::Error> {
        // In this order, a span that moves into the map meanwhile is found.
        let mut recent = lock(&self.lookup).recent(segment).to_vec();
        let mut list = read_list(disk, Name::Map(segment))?.unwrap_or_default();
        recent.retain(|span| span.file >= list.next_file);
        let is_complete = recent.is_empty();
        for span in recent {
            // If the map is lost, so is its record that a later span has cancelled earlier ones.
            let count = list.spans.partition_point(|it| it.range().end <= span.range().start);
            list.spans.truncate(count);
            list.spans.push(span);
        }
        Ok((list, is_complete))
    }

    /// Makes the journal file in `slot` a shared file with these spans, one for each log. Returns false if that
    /// file's number has been used. After an error, the spans count like those whose checkpoint is lost.
    pub fn add<D: WriteDisk>(
        &self,
        disk: &mut D,
        slot: u32,
        spans: &[Span],
    ) -> Result<bool, D::Error> {
        let (file, state) = (spans[0].file, &mut *lock(&self.state));
        for span in spans {
            if !lock(&self.lookup).is_known_free(span.segment, span.range().start) {
                self.cancel_from(disk, state, span.segment, span.range().start)?;
            }
        }
        if file < state.next_file {
            return Ok(false);
        }
        let leaving = state.space.newest(self.table_count - 1);
        while let Some(segment) = self.oldest_recent(|_| leaving)
            && !bugs::is_on(Bug::TableLeavesBeforeMap)
        {
            self.merge(disk, state, segment)?;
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

    /// A segment with a span in memory whose file is `limit` of its group, or older.
    fn oldest_recent(&self, limit: impl Fn(GroupId) -> Option<u64>) -> Option<Segment> {
        lock(&self.lookup).find_recent(|span| Some(span.file) <= limit(span.segment.0))
    }

    /// Moves a segment's spans from memory into its map.
    fn merge<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &State,
        segment: Segment,
    ) -> Result<(), D::Error> {
        let (mut list, is_complete) = self.resolve(disk, segment)?;
        if !is_complete && disk.size(Name::Segment(segment))?.is_some() {
            list.next_file = list.next_file.max(state.next_file);
            disk.put(Name::Map(segment), &list.encode())?;
        }
        lock(&self.lookup).drop_recent(segment);
        Ok(())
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
        let (list, _) = self.resolve(disk, segment)?;
        state.next_file = state.next_file.max(list.next_file);
        // A span can contain the position if it was overwritten while the shard had no shared file.
        let count = list.spans.partition_point(|span| span.range().end <= position);
        if count < list.spans.len() {
            self.truncate(disk, state, segment, list, count)?;
        }
        lock(&self.lookup).set_free(segment, position);
        Ok(())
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
        list.next_file = list.next_file.max(state.next_file);
        disk.put(Name::Map(segment), &list.encode())?;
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
        let (list, _) = self.resolve(disk, segment)?;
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
                let (list, _) = self.resolve(disk, (group, number))?;
                state.space.release(&list.spans);
                *first = number + 1;
            }
            lock(&self.lookup).drop_recent((group, number));
        }
        *first = below.max(*first);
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
