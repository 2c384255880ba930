//! Checks the tables and maps, and rewrites damaged ones. A running node reads through its memory, so the scrub of its
//! blocks does not show whether a restart would find them.
//!
//! | damage | repair |
//! | --- | --- |
//! | one copy of a list | The list is written again. |
//! | a map that memory has | The same. |
//! | a table that the start lacked, and that is back | Memory gets its spans. |
//! | a table | Its spans in memory move into their maps, so that a restart does not need it. |
//! | a table, or a map that memory lacks | It is rebuilt from the other lists, but only after a scrub has found all blocks without it. A list that lacks a span would let the span's file be deleted. |

use std::collections::{BTreeMap, BTreeSet};

use super::disk::{Name, ReadDisk, WriteDisk, read_copies, read_list, read_map};
use super::losses::StoredMap;
use super::{Resolved, SharedFiles, Span, State, lock};
use crate::limits::SECTOR_SIZE;
use crate::log::segment::span::{Segment, SpanList};

/// The segments of a shard's replicas, each with the size that its checkpoint covers.
pub type Covered = BTreeMap<Segment, u64>;

fn covers(covered: &Covered, segment: Segment, position: u64) -> bool {
    covered.get(&segment).is_some_and(|size| position < *size)
}

/// What a check has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The damaged tables and maps, and whether each has a valid copy now.
    pub lists: BTreeMap<Name, bool>,
    /// The spans whose shared file is missing, and that were not copied into their segments.
    pub lost_spans: Vec<Span>,
}

impl SharedFiles {
    /// Reads all tables and maps. It changes nothing.
    pub fn check<D: ReadDisk>(&self, disk: &D, covered: &Covered) -> Result<Findings, D::Error> {
        let mut found = Findings::default();
        let files = lock(&self.state).space.numbers();
        for file in files {
            self.check_table(disk, covered, file, &mut found)?;
        }
        let mut emptied = BTreeSet::new();
        for segment in self.all_segments(disk)? {
            let state = &*lock(&self.state);
            if !covers(covered, segment, 0) || state.is_deleted(disk, segment)? {
                continue;
            }
            let (name, has_map) = (Name::Map(segment), disk.size(Name::Map(segment))?.is_some());
            if has_map && let (list, false) = read_copies(disk, name)? {
                found.lists.insert(name, list.is_some());
            }
            let Resolved { list, map, .. } = self.resolve(disk, segment)?;
            if state.losses.is_map_lost(segment, map) {
                found.lists.insert(name, false);
            }
            for span in list.spans {
                if !covers(covered, segment, span.range().start)
                    || emptied.contains(&span.file)
                    || disk.size(Name::Shared(span.file))?.is_some()
                {
                    continue;
                }
                let mut sector = [0; SECTOR_SIZE];
                disk.read(Name::Segment(segment), span.range().start, &mut sector)?;
                if sector == [0; SECTOR_SIZE] {
                    found.lost_spans.push(span);
                } else if !state.space.has(span.file) {
                    // Its table is gone too, as after the last copy. One read per file keeps a start quick.
                    emptied.insert(span.file);
                }
            }
        }
        Ok(found)
    }

    /// Also finds the maps that are missing.
    fn check_table<D: ReadDisk>(
        &self,
        disk: &D,
        covered: &Covered,
        file: u64,
        found: &mut Findings,
    ) -> Result<(), D::Error> {
        let state = &*lock(&self.state);
        // A crash can leave a table without its file.
        if disk.size(Name::Shared(file))?.is_none() {
            return Ok(());
        }
        let (table, is_whole) = read_copies(disk, Name::Table(file))?;
        if !is_whole {
            found.lists.insert(Name::Table(file), table.is_some());
        }
        for Span { segment, map, .. } in table.unwrap_or_default().spans {
            let is_recent = lock(&self.lookup).recent(segment).iter().any(|it| it.file == file);
            if !is_recent
                && covers(covered, segment, map.position())
                && !state.is_deleted(disk, segment)?
                && disk.size(Name::Map(segment))?.is_none()
                && disk.size(Name::Segment(segment))?.is_some()
            {
                found.lists.insert(Name::Map(segment), false);
            }
        }
        Ok(())
    }

    /// Like [`check`](Self::check), but also rewrites what it can. `is_verified` means that a scrub has found all
    /// blocks since the previous call.
    pub fn repair<D: WriteDisk>(
        &self,
        disk: &mut D,
        covered: &Covered,
        is_verified: bool,
    ) -> Result<Findings, D::Error> {
        self.read_older_tables(disk)?;
        self.read_returned_tables(disk)?;
        let mut found = self.check(disk, covered)?;
        let known = std::mem::take(&mut lock(&self.state).lost_lists);
        let is_verified = is_verified && found.lists.iter().all(|it| *it.1 || known.contains(it.0));
        // The maps come first, because a table is rebuilt from them.
        let mut may_rebuild = is_verified;
        for (name, is_valid) in found.lists.iter_mut().rev() {
            // A full disk may refuse the write. The next check tries again.
            *is_valid = self.rewrite(disk, *name, may_rebuild).unwrap_or(false);
            may_rebuild &= *is_valid;
            lock(&self.state).lost_lists.extend((!*is_valid).then_some(*name));
        }
        Ok(found)
    }

    fn read_returned_tables<D: ReadDisk>(&self, disk: &D) -> Result<(), D::Error> {
        let state = &mut *lock(&self.state);
        for file in state.losses.lost_tables.clone() {
            if let Some(table) = read_list(disk, Name::Table(file))? {
                lock(&self.lookup).add(table.spans);
                state.losses.lost_tables.remove(&file);
            }
        }
        state.space.release(&[]);
        Ok(())
    }

    /// Returns whether the list is valid now, or no longer needed.
    fn rewrite<D: WriteDisk>(
        &self,
        disk: &mut D,
        name: Name,
        is_verified: bool,
    ) -> Result<bool, D::Error> {
        let state = &mut *lock(&self.state);
        let list = match name {
            Name::Table(file) if !state.space.has(file) => return Ok(true),
            Name::Map(segment) if state.is_deleted(disk, segment)? => return Ok(true),
            Name::Table(file) => match read_list(disk, name)? {
                None => self.rebuild_table(disk, state, file, is_verified)?,
                table => table,
            },
            Name::Map(segment) => match read_map(disk, segment)? {
                (list, map @ StoredMap::Valid { .. })
                    if !state.losses.is_map_lost(segment, map) =>
                {
                    Some(list)
                }
                _ => self.rebuild_map(disk, state, segment, is_verified)?,
            },
            Name::Shared(_) | Name::Segment(_) => unreachable!("only lists are rewritten"),
        };
        let Some(list) = list else { return Ok(false) };
        disk.put(name, &list.encode())?;
        match name {
            Name::Map(segment) => _ = self.merge(disk, state, segment)?,
            Name::Table(file) if state.losses.lost_tables.remove(&file) => {
                lock(&self.lookup).add(list.spans);
            }
            _ => {}
        }
        state.space.release(&[]);
        Ok(true)
    }

    fn rebuild_table<D: WriteDisk>(
        &self,
        disk: &mut D,
        state: &mut State,
        file: u64,
        is_verified: bool,
    ) -> Result<Option<SpanList>, D::Error> {
        let mut spans = Vec::new();
        for segment in self.all_segments(disk)? {
            if state.is_deleted(disk, segment)? || state.lost_lists.contains(&Name::Map(segment)) {
                continue;
            }
            if lock(&self.lookup).recent(segment).iter().any(|it| it.file == file) {
                self.merge(disk, state, segment)?;
            }
            if is_verified {
                let Resolved { list, map, .. } = self.resolve(disk, segment)?;
                if state.losses.is_map_lost(segment, map) {
                    return Ok(None);
                }
                spans.extend(list.spans.into_iter().filter(|it| it.file == file));
            }
        }
        let next_file = file + 1;
        Ok(is_verified.then_some(SpanList { next_file, spans }))
    }

    fn rebuild_map<D: ReadDisk>(
        &self,
        disk: &D,
        state: &State,
        segment: Segment,
        is_verified: bool,
    ) -> Result<Option<SpanList>, D::Error> {
        if !is_verified && !state.losses.lost_tables.is_empty() {
            return Ok(None);
        }
        let list = self.resolve(disk, segment)?.list;
        let next_file = state.next_file_of_map(segment, &list);
        let known = list.spans;
        // Only spans that were read from the map show that memory has all of it.
        let is_from_map = |it: &Span| state.space.has(it.file) && !known.contains(it);
        let cached = self.cached(segment).filter(|it| it.iter().any(is_from_map));
        let spans = cached.map(|it| it.to_vec()).or(is_verified.then_some(known));
        Ok(spans.map(|spans| SpanList { next_file, spans }))
    }
}
