//! Reads the files of a data directory as the node would see them.

use std::fmt::Display;
use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::recovery::DiskFault;
use ringwood_core::log::segment::link::ExtentMap;
use ringwood_core::log::segment::span::SpanList;
use ringwood_core::pack::Segment;
use ringwood_core::shared::{self, Name, ReadDisk, SharedFiles, Span, Spans};
use ringwood_net::disk::{LINK_SUFFIX, PackIndex, Packed, SharedReader, shared_path};
use rustix::fs::OFlags;

use super::damage::describe_lost_link;
use super::number;
use crate::cli::output;

/// Reported for a failed read whose errno is unknown.
const EIO: i32 = 5;

/// A file for reading.
#[derive(Debug)]
pub struct OpenFile {
    file: File,
    pub size: u64,
    /// For a linked segment: where its blocks are, and the journal file that holds them.
    link: Option<Box<(ExtentMap, Self)>>,
    /// The part of a segment that is in packs.
    packed: Option<Packed>,
    /// The parts of a segment that are in shared files.
    spans: Option<(Spans, SharedReader)>,
}

/// The files of a shard that hold parts of its segments.
#[derive(Debug)]
pub(super) struct SegmentParts {
    packs: PackIndex,
    shared: SharedFiles,
    reader: SharedReader,
}

impl SegmentParts {
    pub(super) fn load(shard: &Path) -> std::io::Result<Self> {
        let reader = SharedReader(shard.to_owned());
        Ok(Self {
            packs: PackIndex::load(shard)?,
            shared: reader.open().map_err(std::io::Error::other)?,
            reader,
        })
    }

    /// Opens a segment with the other files that hold parts of it.
    pub(super) fn open(&self, path: &Path, segment: Segment) -> std::io::Result<OpenFile> {
        let mut file = OpenFile::linked(path)?;
        let spans = self.shared.load(&self.reader, segment);
        let spans = spans.map_err(std::io::Error::other)?;
        file.packed = self.packs.packed(segment);
        file.size = file
            .size
            .max(file.packed.as_ref().map_or(0, Packed::end))
            .max(spans.last().map_or(0, |span| span.range().end));
        file.spans = Some((spans, self.reader.clone()));
        Ok(file)
    }
}

impl OpenFile {
    pub(super) fn open(path: &Path) -> std::io::Result<Self> {
        // A blocking open of a FIFO would wait for a writer.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let file = File::options().read(true).custom_flags(flags).open(path)?;
        let found = file.metadata()?;
        if found.is_file() || found.is_dir() {
            return Ok(Self { file, size: found.len(), link: None, packed: None, spans: None });
        }
        let why = "neither a file nor a directory";
        Err(std::io::Error::new(ErrorKind::InvalidInput, why))
    }

    /// Opens a file that the user has named. A segment includes its parts in other files.
    pub fn whole(path: &Path) -> std::io::Result<Self> {
        let path = path.canonicalize()?;
        let file = match segment_of(&path) {
            Some((shard, segment)) => SegmentParts::load(shard)?.open(&path, segment)?,
            None => Self::linked(&path)?,
        };
        if let Some(lost) = file.describe_lost_file(path.display()) {
            output::message(format!("warning: {lost}"));
        }
        Ok(file)
    }

    fn linked(path: &Path) -> std::io::Result<Self> {
        let mut segment = Self::open(path)?;
        let mut link = path.as_os_str().to_owned();
        link.push(LINK_SUFFIX);
        let journal = Self::open(link.as_ref()).ok();
        segment.link = journal.and_then(|journal| Some(Box::new((segment.link_map()?, journal))));
        Ok(segment)
    }

    fn link_map(&self) -> Option<ExtentMap> {
        ExtentMap::find(|position, size| self.read_sectors(position, size))
    }

    /// Whether parts of it were freed.
    pub(super) fn has_holes(&self) -> bool {
        self.file.metadata().is_ok_and(|it| 512 * it.blocks() < it.len())
    }

    /// Names a missing file that holds blocks of this segment, whose name is given.
    pub(super) fn describe_lost_file(&self, name: impl Display) -> Option<String> {
        let is_segment = self.read(0, 4).is_ok_and(|magic| magic == b"RWSG"[..]);
        if is_segment && self.link.is_none() && self.link_map().is_some() {
            return Some(describe_lost_link(format_args!("{name}{LINK_SUFFIX}")));
        }
        let (spans, reader) = self.spans.as_ref()?;
        // A shared file is deleted after its spans are copied into their segments.
        let is_lost = |span: &&Span| {
            matches!(reader.size(Name::Shared(span.file)), Ok(None))
                && self
                    .read(span.range().start, SECTOR_SIZE)
                    .is_ok_and(|start| start.iter().all(|byte| *byte == 0))
        };
        let file = spans.iter().find(is_lost)?.file;
        Some(describe_lost_link(shared_path(Name::Shared(file))))
    }

    /// Reads up to `size` bytes; fewer at the end of the file.
    pub fn read(&self, position: u64, size: usize) -> Result<Bytes, DiskFault> {
        let mut bytes = vec![0; size];
        let mut done = 0;
        while done < size {
            match self.file.read_at(&mut bytes[done..], position + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(fault(error)),
            }
        }
        bytes.truncate(done);
        if let Some((map, journal)) = self.link.as_deref() {
            map.fill(position, &mut bytes, |at, size| journal.read(at, size))?;
        }
        if let Some((spans, reader)) = &self.spans {
            let filled = shared::fill(reader, spans, (position, size), &mut bytes);
            filled.map_err(|_| DiskFault { errno: EIO })?;
        }
        if let Some(packed) = &self.packed {
            packed.fill(position, size, &mut bytes).map_err(fault)?;
        }
        Ok(bytes.into())
    }

    /// Like `read`, with zeros for unreadable sectors.
    pub(super) fn read_sectors(&self, position: u64, size: usize) -> Bytes {
        let sector = |at| self.read(at, SECTOR_SIZE).unwrap_or(vec![0; SECTOR_SIZE].into());
        let sectors = (position..position + size as u64).step_by(SECTOR_SIZE);
        self.read(position, size).unwrap_or_else(|_| sectors.flat_map(sector).collect())
    }

    /// The read callback for the scanners of `ringwood-core`.
    pub fn reader(self) -> Box<dyn FnMut(u64, usize) -> Result<Bytes, DiskFault>> {
        Box::new(move |position, size| self.read(position, size))
    }
}

/// The parts of a shared file that segments need, in order; `None` for any other file, or without its table.
pub(super) fn live_extents(path: &Path) -> Option<Vec<Range<u64>>> {
    let path = path.canonicalize().ok()?;
    let file = path.file_stem()?.to_str()?.parse().ok()?;
    let reader = SharedReader(path.parent()?.parent()?.to_owned());
    (reader.0.join(shared_path(Name::Shared(file))) == path).then_some(())?;
    let table = std::fs::read(reader.0.join(shared_path(Name::Table(file)))).ok()?;
    let (shared, mut spans) = (reader.open().ok()?, SpanList::decode(&table)?.spans);
    spans.retain(|span| {
        matches!(reader.size(Name::Segment(span.segment)), Ok(Some(_)))
            && shared.load(&reader, span.segment).is_ok_and(|it| it.contains(span))
    });
    let mut extents = Vec::from_iter(spans.iter().flat_map(|it| it.map.sources()));
    extents.sort_unstable_by_key(|it| it.start);
    Some(extents)
}

/// The shard's directory and the segment of `SHARD/log-G/segment-N`; `None` for any other path.
fn segment_of(path: &Path) -> Option<(&Path, Segment)> {
    let numbered = |path: &Path, prefix| number(path.file_name()?.to_str()?, prefix);
    let log = path.parent()?;
    let segment = (GroupId(numbered(log, "log-")?), numbered(path, "segment-")?);
    Some((log.parent()?, segment))
}

pub(super) fn fault(error: std::io::Error) -> DiskFault {
    let errno = error.raw_os_error().unwrap_or(EIO);
    DiskFault { errno }
}
