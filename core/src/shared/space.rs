//! Background work: writes maps, and returns the space of deleted spans.
//!
//! Memory has an estimate of each file's live bytes. The estimate only chooses a file. Before anything is freed,
//! the file's table and the maps show which spans are still needed.
//!
//! | situation | action |
//! | --- | --- |
//! | Nothing in a file is live. | The file is deleted. |
//! | The dead bytes exceed a quarter of the disk's free space. | Holes are punched, which needs no space. |
//! | The files take over a quarter more than their live bytes, for a few seconds. A sixteenth is enough if that exceeds the free space. | The emptiest file's spans are copied into their segments, and the file is deleted. |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::disk::{Found, Name, ReadDisk, WriteDisk, copy, read_list};
use super::{Resolved, SharedFiles, Span, State, lock};
use crate::bugs::{self, Bug};
use crate::id::Nanos;
use crate::limits::{JOURNAL_FILE_COUNT, SECTOR_SIZE, SEGMENT_WRITE_SIZE};
use crate::log::segment::span::{Segment, Usage};

/// Logs with the same retention delete their spans of a file at about the same time, and then nothing is copied.
const COPY_DELAY: Nanos = Nanos::from_millis(3_000);

/// On a disk that is short of space, a copy is worth it if the dead bytes exceed this part of the live ones.
const TIGHT_PART: u64 = 16;

/// When [`SharedFiles::maintain`] must be called again, at the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// At once.
    Now,
    /// As soon as the host allows it to copy.
    Copy,
    /// After about a second.
    Later,
    /// After another call has changed the files, or the disk's free space has shrunk.
    Never,
}

#[derive(Clone, Copy, Debug, Default)]
struct File {
    /// `None` until it is measured.
    size: Option<u64>,
    live_size: u64,
    /// Holes are punched for all dead bytes.
    is_punched: bool,
}

impl File {
    /// The live bytes that the file has. It has none if only its table is left.
    fn used_size(&self) -> u64 {
        self.live_size.min(self.size.unwrap_or(0))
    }

    fn dead_size(&self) -> u64 {
        self.size.unwrap_or(0) - self.used_size()
    }
}

/// A file whose spans are being copied.
#[derive(Debug)]
struct Emptying {
    file: u64,
    /// The last one is next.
    spans: Vec<Span>,
    copied_size: u64,
}

#[derive(Debug, Default)]
pub(super) struct Space {
    files: BTreeMap<u64, File>,
    /// The live bytes of the files before this one are not counted yet.
    uncounted_below: u64,
    /// Files with a span that cannot be read, or whose table, segment or map is lost. They wait for a repair.
    damaged: BTreeSet<u64>,
    /// Segments whose maps cannot be written. They wait for a repair too.
    unmerged: BTreeSet<Segment>,
    wasteful_since: Option<Nanos>,
    emptying: Option<Emptying>,
    copied_size: u64,
}

/// Whether a segment needs a shared file.
enum Need {
    Yes(Span),
    No,
    Unknown,
}

impl Space {
    pub(super) fn new(files: &[u64]) -> Self {
        Self {
            files: files.iter().map(|it| (*it, File::default())).collect(),
            uncounted_below: files.last().map_or(0, |file| file.saturating_add(1)),
            ..Self::default()
        }
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.files.keys().copied().collect()
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.files.contains_key(&number)
    }

    /// The file that has `age` newer ones.
    pub(super) fn newest(&self, age: usize) -> Option<u64> {
        self.files.keys().nth_back(age).copied()
    }

    pub(super) fn add(&mut self, number: u64, spans: &[Span]) {
        self.files.entry(number).or_default().live_size = live_size(spans);
    }

    /// Segments no longer need these spans, and may have been repaired.
    pub(super) fn release(&mut self, spans: &[Span]) {
        self.damaged.clear();
        self.unmerged.clear();
        for span in spans {
            if let Some(file) = self.files.get_mut(&span.file) {
                file.live_size = file.live_size.saturating_sub(span.map.size());
                file.is_punched = false;
            }
        }
    }

    fn intact(&self) -> impl Iterator<Item = (u64, File)> {
        let files = self.files.iter().map(|(number, file)| (*number, *file));
        files.filter(|(number, _)| !self.damaged.contains(number))
    }

    /// The file to punch holes in, if that is due.
    fn to_punch(&self, free_size: u64) -> Option<u64> {
        let files = || self.intact().filter(|(_, file)| !file.is_punched);
        let dead_size: u64 = files().map(|(_, file)| file.dead_size()).sum();
        let (number, _) = files().max_by_key(|(_, file)| file.dead_size())?;
        (dead_size > free_size / 4).then_some(number)
    }

    /// The file to empty, if that is due, and the part of its live bytes that its dead bytes must exceed.
    fn choose_to_empty(&mut self, now: Nanos, free_size: u64) -> Option<(u64, u64)> {
        let sum = |of: fn(&File) -> u64| self.intact().map(|it| of(&it.1)).sum::<u64>();
        let dead_size = sum(File::dead_size);
        // Holes free little of small blocks.
        let part = if dead_size > free_size { TIGHT_PART } else { 4 };
        let is_wasteful = dead_size > sum(File::used_size) / part;
        self.wasteful_since = is_wasteful.then(|| self.wasteful_since.unwrap_or(now));
        let dead_part = |file: &File| (file.dead_size() << 16) / file.live_size.max(1);
        let (number, _) = self.intact().max_by_key(|(_, file)| dead_part(file))?;
        (self.wasteful_since?.after(COPY_DELAY) <= now).then_some((number, part))
    }
}

fn live_size(spans: &[Span]) -> u64 {
    spans.iter().map(|span| span.map.size()).sum()
}

impl SharedFiles {
    /// The current totals. This call waits for a running change.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let space = &lock(&self.state).space;
        Usage {
            file_count: space.files.len() as u64,
            size: space.files.values().filter_map(|file| file.size).sum(),
            live_size: space.files.values().map(File::used_size).sum(),
            copied_size: space.copied_size,
            damaged_count: space.damaged.len() as u64,
        }
    }

    /// One of the newest files has left the journal, so it can get holes.
    pub fn on_journal_replaced(&self) {
        let space = &mut lock(&self.state).space;
        let newest = space.files.values_mut().rev();
        newest.take(JOURNAL_FILE_COUNT as usize).for_each(|file| file.is_punched = false);
    }

    /// Does one step of background work, and copies `copy_size` bytes at most. The disk has `free_size` bytes
    /// free. Only one thread may call it. After an error, it can be called again.
    pub fn maintain<D: WriteDisk>(
        &self,
        disk: &mut D,
        now: Nanos,
        free_size: u64,
        copy_size: u64,
    ) -> Result<Next, D::Error> {
        self.count(disk)?;
        self.read_older_tables(disk)?;
        let mut state = lock(&self.state);
        let space = &mut state.space;
        let dead = space.intact().find(|(_, file)| file.live_size == 0);
        if let Some((file, _)) = dead {
            drop(state);
            return self.delete_if_dead(disk, file).map(|()| Next::Now);
        }
        if let Some(file) = space.to_punch(free_size) {
            drop(state);
            return self.punch(disk, file).map(|()| Next::Now);
        }
        if let Some(segment) = self.to_merge(space) {
            if !self.merge(disk, &mut state, segment)? {
                state.space.unmerged.insert(segment);
            }
            return Ok(Next::Now);
        }
        if space.emptying.is_some() {
            return self.copy_next(disk, &mut state, copy_size);
        }
        if let Some((file, part)) = space.choose_to_empty(now, free_size) {
            drop(state);
            return self.begin_emptying(disk, file, part).map(|()| Next::Now);
        }
        Ok(space.wasteful_since.map_or(Next::Never, |_| Next::Later))
    }

    /// Does one step that returns space, without the delays of [`maintain`](Self::maintain). Returns false if none is
    /// left. A file that `is_held` has another name that keeps its space, so it is not copied.
    pub fn reclaim<D: WriteDisk>(
        &self,
        disk: &mut D,
        is_held: impl Fn(u64) -> bool,
    ) -> Result<bool, D::Error> {
        self.count(disk)?;
        self.read_older_tables(disk)?;
        let mut state = lock(&self.state);
        let space = &state.space;
        if space.emptying.is_some() {
            self.copy_next(disk, &mut state, SEGMENT_WRITE_SIZE as u64)?;
            return Ok(true);
        }
        let dead = space.intact().find(|(_, file)| file.live_size == 0);
        let to_punch = space.to_punch(0);
        let wasteful = space.intact().filter(|(number, file)| {
            file.dead_size() > file.used_size() / TIGHT_PART && !is_held(*number)
        });
        let to_empty = wasteful.max_by_key(|(_, file)| file.dead_size());
        drop(state);
        if let Some((file, _)) = dead {
            self.delete_if_dead(disk, file)?;
        } else if let Some(file) = to_punch {
            self.punch(disk, file)?;
        } else if let Some((file, _)) = to_empty {
            self.begin_emptying(disk, file, TIGHT_PART)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// A segment whose spans are due for its map. The age for that differs between logs, so that their maps are
    /// not all written at once.
    fn to_merge(&self, space: &Space) -> Option<Segment> {
        let half = self.table_count / 2;
        let files = space.files.keys().rev().skip(half - 1).take(half);
        let files: Vec<u64> = files.copied().collect();
        self.oldest_recent(|segment| {
            let (group, _) = segment;
            let limit = files.get(group.0 as usize % half).copied();
            limit.filter(|_| !space.unmerged.contains(&segment))
        })
    }

    /// Measures new files. After a start, it also counts the live bytes.
    fn count<D: ReadDisk>(&self, disk: &D) -> Result<(), D::Error> {
        let below = lock(&self.state).space.uncounted_below;
        if below > 0 {
            // An error or a concurrent release leaves an estimate too low, which the next check corrects.
            lock(&self.state).space.uncounted_below = 0;
            for segment in self.all_segments(disk)? {
                let state = &mut *lock(&self.state);
                if state.is_deleted(disk, segment)? {
                    continue;
                }
                let list = self.resolve(disk, segment)?.list;
                for span in list.spans.iter().filter(|span| span.file < below) {
                    let file = state.space.files.get_mut(&span.file);
                    file.into_iter().for_each(|it| it.live_size += span.map.size());
                }
            }
        }
        let unmeasured = |(number, file): (&u64, &File)| file.size.is_none().then_some(*number);
        let files = Vec::from_iter(lock(&self.state).space.files.iter().filter_map(unmeasured));
        files.into_iter().try_for_each(|it| self.measure(disk, it))
    }

    fn measure<D: ReadDisk>(&self, disk: &D, number: u64) -> Result<(), D::Error> {
        let size = disk.size(Name::Shared(number))?.unwrap_or(0);
        self.update(number, |file| file.size = Some(size));
        Ok(())
    }

    fn update(&self, number: u64, change: impl FnOnce(&mut File)) {
        lock(&self.state).space.files.get_mut(&number).map(change);
    }

    /// The segments that have spans.
    pub(super) fn all_segments<D: ReadDisk>(
        &self,
        disk: &D,
    ) -> Result<BTreeSet<Segment>, D::Error> {
        // In this order, a span that moves into its map meanwhile is found.
        let mut segments = BTreeSet::from_iter(lock(&self.lookup).recent_segments());
        for group in disk.groups()? {
            segments.extend(disk.maps(group)?.into_iter().map(|number| (group, number)));
        }
        Ok(segments)
    }

    /// Whether a segment needs a span that a table lists. It stops needing it only on evidence: a lost map or a
    /// missing directory is none.
    fn need<D: ReadDisk>(&self, disk: &D, state: &State, listed: &Span) -> Result<Need, D::Error> {
        let segment = listed.segment;
        if state.is_deleted(disk, segment)? {
            return Ok(Need::No);
        }
        let Resolved { list, map, .. } = self.resolve(disk, segment)?;
        if state.losses.is_map_lost(segment, map) {
            return Ok(Need::Unknown);
        }
        let Some(own_size) = disk.size(Name::Segment(segment))? else {
            return Ok(Need::Unknown);
        };
        if let Some(span) = list.spans.iter().find(|span| span.file == listed.file) {
            return Ok(Need::Yes(span.clone()));
        }
        if listed.file >= list.next_file {
            return Ok(Need::Unknown);
        }
        // The map may have been written while both the file and its table were away. Unlike a cancelled span, such a
        // span leaves a hole inside the segment.
        let Range { start, end } = listed.range();
        let next = list.spans.iter().find(|span| span.range().end > start);
        let is_replaced = next.is_some_and(|span| span.range().start < end);
        let is_inside = next.is_some() || own_size > end;
        if is_inside && !is_replaced && !disk.has_data(segment, start..end)? {
            return Ok(Need::Unknown);
        }
        Ok(Need::No)
    }

    /// The spans that segments need of a file; `None` if that is unknown. Also corrects the estimate.
    fn live_spans<D: ReadDisk>(&self, disk: &D, file: u64) -> Result<Option<Vec<Span>>, D::Error> {
        let table = read_list(disk, Name::Table(file))?;
        if table.is_none() && disk.size(Name::Shared(file))?.is_some() {
            lock(&self.state).space.damaged.insert(file);
            return Ok(None);
        }
        let mut spans = Vec::new();
        for listed in table.unwrap_or_default().spans {
            let state = &mut *lock(&self.state);
            match self.need(disk, state, &listed)? {
                Need::Yes(span) => spans.push(span),
                Need::No => {}
                Need::Unknown => {
                    state.space.damaged.insert(file);
                    return Ok(None);
                }
            }
        }
        let state = &mut *lock(&self.state);
        let first = |span: &Span| state.first_segments.get(&span.segment.0).copied();
        spans.retain(|span| first(span) <= Some(span.segment.1));
        state.space.files.entry(file).or_default().live_size = live_size(&spans);
        Ok(Some(spans))
    }

    fn delete_if_dead<D: WriteDisk>(&self, disk: &mut D, file: u64) -> Result<(), D::Error> {
        match self.live_spans(disk, file)? {
            Some(spans) if spans.is_empty() => self.delete(disk, &mut lock(&self.state), file),
            _ => Ok(()),
        }
    }

    fn delete<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &mut State,
        file: u64,
    ) -> Result<(), D::Error> {
        disk.delete(Name::Shared(file))?;
        disk.delete(Name::Table(file))?;
        state.space.files.remove(&file);
        state.losses.lost_tables.remove(&file);
        lock(&self.lookup).drop_file(file);
        state.space.emptying.take_if(|it| it.file == file);
        Ok(())
    }

    fn punch<D: WriteDisk>(&self, disk: &mut D, file: u64) -> Result<(), D::Error> {
        // Set first, so that a span that is released meanwhile resets it, and a failure is not repeated.
        self.update(file, |file| file.is_punched = true);
        if let Some(spans) = self.live_spans(disk, file)? {
            let needed = spans.iter().flat_map(|span| span.map.sources());
            disk.punch(file, &holes(needed.collect(), SECTOR_SIZE as u64))?;
        }
        self.measure(disk, file)
    }

    fn begin_emptying<D: ReadDisk>(&self, disk: &D, file: u64, part: u64) -> Result<(), D::Error> {
        if let Some(spans) = self.live_spans(disk, file)? {
            let space = &mut lock(&self.state).space;
            let counts = space.files[&file];
            space.emptying = None;
            if counts.dead_size() > counts.used_size() / part {
                space.emptying = Some(Emptying { file, spans, copied_size: 0 });
            }
        }
        Ok(())
    }

    /// Copies a part of the next span, or deletes the file after the last.
    fn copy_next<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &mut State,
        copy_size: u64,
    ) -> Result<Next, D::Error> {
        let job = state.space.emptying.as_ref().expect("checked by the caller");
        let (file, done) = (job.file, job.copied_size);
        let next = job.spans.last().cloned();
        let Some(listed) = next.filter(|_| !bugs::is_on(Bug::SharedFileDeletedBeforeCopy)) else {
            return self.delete(disk, state, file).map(|()| Next::Now);
        };
        if copy_size == 0 {
            return Ok(Next::Copy);
        }
        let (found, size, is_last) = match self.need(disk, state, &listed)? {
            Need::Yes(span) => {
                let Range { start, end } = span.range();
                let part = start + done..end.min(start + done + copy_size);
                let found = copy(disk, &span, part.clone(), false)?;
                (found, part.end - part.start, part.end == end)
            }
            Need::No => (Found::Whole, 0, true),
            Need::Unknown => (Found::Damaged, 0, true),
        };
        let space = &mut state.space;
        let job = space.emptying.as_mut().expect("checked by the caller");
        job.copied_size += size;
        space.copied_size += size;
        if found != Found::Whole {
            space.damaged.insert(file);
            space.emptying = None;
        } else if is_last {
            job.spans.pop();
            job.copied_size = 0;
        }
        Ok(Next::Copy)
    }
}

/// The ranges of whole sectors in a journal file that hold nothing of `needed`, and have `size_min` bytes or more.
#[must_use]
pub fn holes(mut needed: Vec<Range<u64>>, size_min: u64) -> Vec<Range<u64>> {
    const SECTOR: u64 = SECTOR_SIZE as u64;
    const END: u64 = crate::limits::JOURNAL_FILE_SIZE;
    needed.push(END..END);
    needed.sort_unstable_by_key(|range| range.start);
    let (mut holes, mut start) = (Vec::new(), 0);
    for range in needed {
        let end = range.start - range.start % SECTOR;
        if end >= start + size_min {
            holes.push(start..end);
        }
        start = start.max(range.end.next_multiple_of(SECTOR));
    }
    holes
}
