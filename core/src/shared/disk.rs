//! The file operations that a host provides for shared files.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::Span;
use super::losses::StoredMap;
use crate::id::GroupId;
use crate::log::segment::span::{LIST_SIZE_MAX, Segment, SpanList};

/// A file in a shard's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// The shared file with this number.
    Shared(u64),
    /// Its table.
    Table(u64),
    /// A segment's own file.
    Segment(Segment),
    /// Its map.
    Map(Segment),
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// All bytes were read.
    Whole,
    /// The file ends early, or has unreadable sectors.
    Damaged,
    /// The file does not exist.
    Missing,
}

/// Blocking reads.
pub trait ReadDisk {
    /// A failed operation.
    type Error;

    /// The numbers that have a shared file or a table, in any order.
    fn shared_files(&self) -> Result<Vec<u64>, Self::Error>;
    /// The groups that have a directory.
    fn groups(&self) -> Result<Vec<GroupId>, Self::Error>;
    /// The numbers of a group's segments that have a map.
    fn maps(&self, group: GroupId) -> Result<Vec<u32>, Self::Error>;
    /// A file's size; `None` if it is missing. For a shared file, holes do not count.
    fn size(&self, name: Name) -> Result<Option<u64>, Self::Error>;
    /// Reads into zeroed memory. Missing and unreadable bytes stay zero.
    fn read(&self, name: Name, position: u64, target: &mut [u8]) -> Result<Found, Self::Error>;
    /// Whether a segment's own file may have bytes in this range. A hole has none.
    fn has_data(&self, segment: Segment, range: Range<u64>) -> Result<bool, Self::Error>;
    /// Makes the next read of a file come from the disk, and not from a cache.
    fn uncache(&self, _name: Name) {}
}

/// Blocking changes. Each is durable when it returns, unless it says otherwise.
pub trait WriteDisk: ReadDisk {
    /// Whether an operation may succeed later.
    fn is_transient(error: &Self::Error) -> bool;
    /// Gives the journal file in `slot` the name of a shared file. The journal must not overwrite it afterwards.
    fn link(&mut self, slot: u32, file: u64) -> Result<(), Self::Error>;
    /// Writes a table or a map. A crash leaves the old one or the new one, or a torn table without its file.
    fn put(&mut self, name: Name, bytes: &[u8]) -> Result<(), Self::Error>;
    /// Writes whole sectors to a segment's file, which must exist.
    fn write(&mut self, segment: Segment, position: u64, bytes: &[u8]) -> Result<(), Self::Error>;
    /// Deletes a shared file or a table, if it exists. Earlier reads must not be affected.
    fn delete(&mut self, name: Name) -> Result<(), Self::Error>;
    /// Frees these ranges of a shared file, unless it has another name. That need not be durable.
    fn punch(&mut self, file: u64, holes: &[Range<u64>]) -> Result<(), Self::Error>;
}

/// Reads a table or a map; `None` if it is missing, corrupt or another file's.
pub(super) fn read_list<D: ReadDisk>(disk: &D, name: Name) -> Result<Option<SpanList>, D::Error> {
    Ok(read_whole(disk, name)?.and_then(|bytes| decode(&bytes, name)))
}

/// The spans that the tables list for a segment, including cancelled ones. It reads all tables.
pub fn listed_spans<D: ReadDisk>(disk: &D, segment: Segment) -> Result<Vec<Span>, D::Error> {
    let mut spans = Vec::new();
    for file in BTreeSet::from_iter(disk.shared_files()?) {
        let table = read_list(disk, Name::Table(file))?.unwrap_or_default();
        spans.extend(table.spans.into_iter().filter(|span| span.segment == segment));
    }
    Ok(spans)
}

/// Reads a segment's map. The list is empty unless the map is valid.
pub(super) fn read_map<D: ReadDisk>(
    disk: &D,
    segment: Segment,
) -> Result<(SpanList, StoredMap), D::Error> {
    let name = Name::Map(segment);
    let Some(bytes) = read_whole(disk, name)? else {
        return Ok((SpanList::default(), StoredMap::Missing));
    };
    let Some(list) = decode(&bytes, name) else {
        return Ok((SpanList::default(), StoredMap::Unreadable));
    };
    let map = StoredMap::Valid { next_file: list.next_file };
    Ok((list, map))
}

/// Reads a table or a map from the disk itself, and whether both copies are valid.
pub(super) fn read_copies<D: ReadDisk>(
    disk: &D,
    name: Name,
) -> Result<(Option<SpanList>, bool), D::Error> {
    disk.uncache(name);
    let bytes = read_whole(disk, name)?.unwrap_or_default();
    let list = decode(&bytes, name);
    let is_whole = list.as_ref().is_some_and(|it| it.encode() == bytes);
    Ok((list, is_whole))
}

/// `None` if the file is missing.
fn read_whole<D: ReadDisk>(disk: &D, name: Name) -> Result<Option<Vec<u8>>, D::Error> {
    let Some(size) = disk.size(name)? else {
        return Ok(None);
    };
    if size > LIST_SIZE_MAX {
        return Ok(Some(Vec::new()));
    }
    let mut bytes = vec![0; size as usize];
    disk.read(name, 0, &mut bytes)?;
    Ok(Some(bytes))
}

fn decode(bytes: &[u8], name: Name) -> Option<SpanList> {
    let belongs = |span: &Span| [Name::Table(span.file), Name::Map(span.segment)].contains(&name);
    SpanList::decode(bytes).filter(|list| list.spans.iter().all(belongs))
}

/// Fills in a span's part of `bytes`, which hold the segment from `position` on. They stay as they are if the
/// shared file is missing.
pub(super) fn read_span<D: ReadDisk>(
    disk: &D,
    span: &Span,
    position: u64,
    bytes: &mut [u8],
) -> Result<Found, D::Error> {
    // A read that starts in the padding would not notice.
    let is_padding = position >= span.map.position() + span.map.size();
    if is_padding && disk.size(Name::Shared(span.file))?.is_none() {
        return Ok(Found::Missing);
    }
    let mut found = Found::Whole;
    let filled = span.fill(position, bytes, |at, size| {
        let mut source = vec![0; size];
        match disk.read(Name::Shared(span.file), at, &mut source)? {
            Found::Whole => {}
            Found::Damaged => found = Found::Damaged,
            Found::Missing => return Err(None),
        }
        Ok(Bytes::from(source))
    });
    match filled {
        Ok(()) => Ok(found),
        Err(error) => error.map_or(Ok(Found::Missing), Err),
    }
}

/// Copies whole sectors of a span into the hole in its segment's file. Damaged ones are copied only with
/// `accepts_damage`.
pub(super) fn copy<D: WriteDisk>(
    disk: &mut D,
    span: &Span,
    range: Range<u64>,
    accepts_damage: bool,
) -> Result<Found, D::Error> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let found = read_span(disk, span, range.start, &mut bytes)?;
    if found == Found::Whole || found == Found::Damaged && accepts_damage {
        disk.write(span.segment, range.start, &bytes)?;
    }
    Ok(found)
}
