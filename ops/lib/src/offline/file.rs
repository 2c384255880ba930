//! Reads the files of a data directory as the node would see them.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::recovery::DiskFault;
use ringwood_core::log::segment::link::LinkMap;
use ringwood_net::disk::{LINK_SUFFIX, PackIndex, Packed};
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
    link: Option<Box<(LinkMap, Self)>>,
    /// The part of a segment that is in packs.
    packed: Option<Packed>,
}

impl OpenFile {
    pub(super) fn open(path: &Path) -> std::io::Result<Self> {
        // A blocking open of a FIFO would wait for a writer.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let file = File::options().read(true).custom_flags(flags).open(path)?;
        let found = file.metadata()?;
        if found.is_file() || found.is_dir() {
            return Ok(Self {
                file,
                size: found.len(),
                link: None,
                packed: None,
            });
        }
        let why = "neither a file nor a directory";
        Err(std::io::Error::new(ErrorKind::InvalidInput, why))
    }

    /// Opens a file that the user has named. A segment includes its linked and packed parts.
    pub fn whole(path: &Path) -> std::io::Result<Self> {
        let path = path.canonicalize()?;
        let file = Self::segment(&path, packed_part(&path)?)?;
        if file.lacks_link() {
            output::message(format!("warning: {}", describe_lost_link(path.display())));
        }
        Ok(file)
    }

    /// Opens a segment with the other files that hold parts of it.
    pub(super) fn segment(path: &Path, packed: Option<Packed>) -> std::io::Result<Self> {
        let mut segment = Self::open(path)?;
        let mut link = path.as_os_str().to_owned();
        link.push(LINK_SUFFIX);
        let journal = Self::open(link.as_ref()).ok();
        segment.link = journal.and_then(|journal| Some(Box::new((segment.link_map()?, journal))));
        segment.size = segment.size.max(packed.as_ref().map_or(0, Packed::end));
        segment.packed = packed;
        Ok(segment)
    }

    fn link_map(&self) -> Option<LinkMap> {
        LinkMap::find(|position, size| self.read_sectors(position, size))
    }

    /// Whether this is a linked segment without its journal file.
    pub(super) fn lacks_link(&self) -> bool {
        let is_segment = self.read(0, 4).is_ok_and(|magic| magic == b"RWSG"[..]);
        is_segment && self.link.is_none() && self.link_map().is_some()
    }

    /// Reads up to `size` bytes; fewer at the end of the file.
    pub fn read(&self, position: u64, size: usize) -> Result<Bytes, DiskFault> {
        let mut bytes = vec![0; size];
        let mut done = 0;
        while done < size {
            match self
                .file
                .read_at(&mut bytes[done..], position + done as u64)
            {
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
        if let Some(packed) = &self.packed {
            packed.fill(position, size, &mut bytes).map_err(fault)?;
        }
        Ok(bytes.into())
    }

    /// Like `read`, with zeros for unreadable sectors.
    fn read_sectors(&self, position: u64, size: usize) -> Bytes {
        let sector = |at| {
            self.read(at, SECTOR_SIZE)
                .unwrap_or(vec![0; SECTOR_SIZE].into())
        };
        let sectors = (position..position + size as u64).step_by(SECTOR_SIZE);
        (self.read(position, size)).unwrap_or_else(|_| sectors.flat_map(sector).collect())
    }

    /// The read callback for the scanners of `ringwood-core`.
    pub fn reader(self) -> Box<dyn FnMut(u64, usize) -> Result<Bytes, DiskFault>> {
        Box::new(move |position, size| self.read(position, size))
    }
}

/// The packed part of `SHARD/log-G/segment-N`; `None` for any other path.
fn packed_part(path: &Path) -> std::io::Result<Option<Packed>> {
    let numbered = |path: &Path, prefix| number(path.file_name()?.to_str()?, prefix);
    if let Some(segment) = numbered(path, "segment-")
        && let Some(log) = path.parent()
        && let Some(group) = numbered(log, "log-")
        && let Some(shard) = log.parent()
    {
        return Ok(PackIndex::load(shard)?.packed((GroupId(group), segment)));
    }
    Ok(None)
}

pub(super) fn fault(error: std::io::Error) -> DiskFault {
    let errno = error.raw_os_error().unwrap_or(EIO);
    DiskFault { errno }
}
