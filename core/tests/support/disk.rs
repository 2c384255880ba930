//! An in-memory disk with injectable faults. Every completed write is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::persist::{PERSIST_FILE_SIZE, PersistRecord};
use ringwood_core::log::recovery::{
    DiskFault, Identity, Recovered, RecoveryError, recover_recorded,
};
use ringwood_core::log::ring::Ring;
use ringwood_core::shard::ReadBuffer;
use ringwood_core::shard::{Effect, Input, Shape, Shortage, Source};

use super::node_tag;

const MISSING: DiskFault = DiskFault { errno: 2 };
const IO_ERROR: DiskFault = DiskFault { errno: 5 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum File {
    Journal(u32),
    Segment(GroupId, u32),
    Pins,
    /// The durable-LSN marker.
    Marker,
}

impl From<Source> for File {
    fn from(source: Source) -> Self {
        match source {
            Source::Journal { slot } => Self::Journal(slot),
            Source::Segment { group, number } => Self::Segment(group, number),
            Source::Pins => Self::Pins,
            Source::Persist => Self::Marker,
        }
    }
}

/// Cloning is cheap: clones share each file until one of them writes to it.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) files: BTreeMap<File, Rc<Vec<u8>>>,
    /// The rebuilt file that will replace a corrupt segment.
    pub(crate) replacement: Vec<u8>,
    /// If set, collects the previous contents of each overwritten sector, unless they were zeros.
    pub(crate) overwritten: Option<BTreeMap<(File, usize), Vec<u8>>>,
    /// Sectors that cannot be read until they are written.
    pub(crate) unreadable: BTreeSet<(File, usize)>,
    /// A read that crosses this byte of this file ends there.
    pub(crate) short_read_at: Option<(File, usize)>,
    /// Limits the total size of the segments.
    pub(crate) capacity: Option<usize>,
    /// Fails every segment write, and every write but the first to a replacement file.
    pub(crate) shortage: Option<Shortage>,
    /// Number of writes to the start of a journal file, which shows how far the ring has advanced.
    pub(crate) journal_file_count: u64,
    pub(crate) journal_read_count: u64,
    pub(crate) segment_read_size: u64,
    pub(crate) failed_read_count: u64,
    /// Number of replacement files started.
    pub(crate) rebuild_count: u64,
}

impl Disk {
    pub(crate) fn new(ring: Ring) -> Self {
        let empty = |slot| (File::Journal(slot), vec![0; ring.file_size as usize].into());
        Self { files: (0..ring.file_count).map(empty).collect(), ..Self::default() }
    }

    pub(crate) fn file_mut(&mut self, file: File) -> &mut Vec<u8> {
        Rc::make_mut(self.files.get_mut(&file).expect("the file exists"))
    }

    pub(crate) fn journal_mut(&mut self) -> impl Iterator<Item = &mut Vec<u8>> {
        let files = self.files.range_mut(..=File::Journal(u32::MAX));
        files.map(|(_, bytes)| Rc::make_mut(bytes))
    }

    /// The numbers of a log's segments, in ascending order.
    pub(crate) fn segments(&self, group: GroupId) -> Vec<u32> {
        let number = |file: &File| match *file {
            File::Segment(of, number) if of == group => Some(number),
            _ => None,
        };
        self.files.keys().filter_map(number).collect()
    }

    /// The total size of all segments.
    pub(crate) fn used_size(&self) -> usize {
        let segments = self.files.range(File::Segment(GroupId(0), 0)..File::Pins);
        segments.map(|(_, bytes)| bytes.len()).sum()
    }

    pub(super) fn write(&mut self, file: File, position: u64, bytes: &[u8]) {
        let contents = Rc::make_mut(self.files.entry(file).or_default());
        let range = position as usize..position as usize + bytes.len();
        contents.extend_from_slice(&vec![0; range.end.saturating_sub(contents.len())]);
        let sectors = range.start / SECTOR_SIZE..range.end.div_ceil(SECTOR_SIZE);
        if let Some(overwritten) = &mut self.overwritten {
            let old = contents[range.clone()].chunks(SECTOR_SIZE);
            for ((old, new), sector) in old.zip(bytes.chunks(SECTOR_SIZE)).zip(sectors.clone()) {
                if old != new && old != [0; SECTOR_SIZE] {
                    overwritten.insert((file, sector), old.to_vec());
                }
            }
        }
        self.unreadable.retain(|(of, sector)| *of != file || !sectors.contains(sector));
        contents[range].copy_from_slice(bytes);
    }

    pub(super) fn has_room(&self, size: usize) -> bool {
        self.shortage.is_none() && self.capacity.is_none_or(|it| self.used_size() + size <= it)
    }

    pub(super) fn remove(&mut self, file: File) {
        self.files.remove(&file);
        self.unreadable.retain(|(of, _)| *of != file);
    }

    /// Reads as a starting node does: one unreadable sector fails the whole read.
    pub(crate) fn read(&self, file: File, position: u64, size: usize) -> Result<Bytes, DiskFault> {
        let contents = self.files.get(&file).ok_or(MISSING)?;
        let start = contents.len().min(position as usize);
        let end = match self.short_read_at {
            Some((of, at)) if of == file && start < at => at.min(start + size),
            _ => start + size,
        };
        let end = end.min(contents.len());
        let sectors = (file, start / SECTOR_SIZE)..(file, end.div_ceil(SECTOR_SIZE));
        match self.unreadable.range(sectors).next() {
            Some(_) => Err(IO_ERROR),
            None => Ok(Bytes::copy_from_slice(&contents[start..end])),
        }
    }

    /// Reads as a running node does: unreadable sectors become zeros, and the result is empty if no
    /// sector is readable.
    fn load(&mut self, file: File, position: u64, size: usize) -> Bytes {
        if let Ok(bytes) = self.read(file, position, size) {
            return bytes;
        }
        self.failed_read_count += 1;
        let positions = (position..position + size as u64).step_by(SECTOR_SIZE);
        let sectors: Vec<_> = positions.map(|at| self.read(file, at, SECTOR_SIZE)).collect();
        if sectors.iter().flatten().all(Bytes::is_empty) {
            return Bytes::new();
        }
        let or_zeros =
            |sector: Result<_, _>| sector.unwrap_or(Bytes::from_static(&[0; SECTOR_SIZE]));
        sectors.into_iter().map(or_zeros).collect::<Vec<_>>().concat().into()
    }

    /// Runs journal recovery, as `node` would when it starts with `Shape::SMALL`.
    pub(crate) fn recover(&self, node: usize) -> Result<Recovered, RecoveryError> {
        let (ring, node_tag) = (Shape::SMALL.ring, node_tag(node));
        let marker = self.read(File::Marker, 0, PERSIST_FILE_SIZE).unwrap_or_default();
        let (recorded, _) = PersistRecord::newest(&marker, node_tag).unwrap_or_default();
        let mut read = |slot, position, size| self.read(File::Journal(slot), position, size);
        recover_recorded(&Identity { ring, node_tag }, &recorded, &mut read)
    }

    /// Performs a disk operation, and returns its completion if it has one.
    pub(crate) fn perform(&mut self, operation: Effect) -> Option<Input<'static>> {
        Some(match operation {
            Effect::Store(store) => {
                self.journal_file_count += u64::from(store.position == 0);
                let file = File::Journal(store.slot);
                self.write(file, store.position, &store.runs.concat());
                Input::Stored(store.write)
            }
            Effect::StorePins { position, sector } => {
                self.write(File::Pins, position, &sector);
                Input::PinsStored
            }
            Effect::StorePersist { position, sector } => {
                self.write(File::Marker, position, &sector);
                Input::PersistStored
            }
            Effect::SegmentWrite { write, group, number, position, buffer } => {
                if !self.has_room(buffer.len()) {
                    let shortage = self.shortage.unwrap_or(Shortage::Space);
                    return Some(Input::SegmentRefused(write, shortage));
                }
                self.write(File::Segment(group, number), position, &buffer);
                Input::SegmentStored(write)
            }
            Effect::SegmentRebuild { write, position, buffer, .. } => {
                if let Some(shortage) = self.shortage.filter(|_| position > 0) {
                    return Some(Input::SegmentRefused(write, shortage));
                }
                self.rebuild_count += u64::from(position == 0);
                self.replacement.truncate(position as usize);
                assert_eq!(self.replacement.len() as u64, position, "a write leaves a gap");
                self.replacement.extend_from_slice(&buffer);
                Input::SegmentStored(write)
            }
            Effect::SegmentReplace { write, group, number, .. } => {
                let file = File::Segment(group, number);
                self.remove(file);
                self.files.insert(file, std::mem::take(&mut self.replacement).into());
                Input::SegmentStored(write)
            }
            Effect::SegmentDiscard { .. } => {
                assert!(!self.replacement.is_empty(), "no replacement was started");
                self.replacement.clear();
                return None;
            }
            Effect::SegmentRemove { group, below } => {
                for number in self.segments(group).into_iter().filter(|it| *it < below) {
                    self.remove(File::Segment(group, number));
                }
                return None;
            }
            Effect::Load { load, source, position, size } => {
                let bytes = self.load(source.into(), position, size);
                match source {
                    Source::Segment { .. } => self.segment_read_size += bytes.len() as u64,
                    Source::Journal { .. } => self.journal_read_count += 1,
                    Source::Pins | Source::Persist => {}
                }
                Input::Loaded { load, read: ReadBuffer::of(bytes) }
            }
            other => unreachable!("not a disk operation: {other:?}"),
        })
    }
}
