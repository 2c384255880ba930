//! An in-memory disk whose operations complete a few turns after they are issued.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ringwood_core::id::GroupId;
use ringwood_core::log::recovery::DiskFault;
use ringwood_core::shard::{Effect, Input, Shape, Shortage, Source};

pub(crate) struct Disk {
    pub(crate) journal: Vec<Vec<u8>>,
    pub(crate) segments: BTreeMap<(GroupId, u32), Vec<u8>>,
    /// Bytes for segments.
    pub(crate) capacity: usize,
    pins: Vec<u8>,
    marker: Vec<u8>,
    replacement: Vec<u8>,
    /// Lost in a crash.
    pub(super) pending: VecDeque<Effect>,
}

fn put(file: &mut Vec<u8>, position: u64, bytes: &[u8]) {
    let range = position as usize..position as usize + bytes.len();
    file.extend_from_slice(&vec![0; range.end.saturating_sub(file.len())]);
    file[range].copy_from_slice(bytes);
}

impl Disk {
    pub(super) fn new(shape: &Shape) -> Self {
        let journal = (0..shape.ring.file_count).map(|_| vec![0; shape.ring.file_size as usize]);
        Self {
            journal: journal.collect(),
            segments: BTreeMap::new(),
            capacity: usize::MAX,
            pins: Vec::new(),
            marker: Vec::new(),
            replacement: Vec::new(),
            pending: VecDeque::new(),
        }
    }

    pub(crate) fn used_size(&self) -> usize {
        self.segments.values().map(Vec::len).sum()
    }

    pub(super) fn read(
        &self,
        source: Source,
        position: u64,
        size: usize,
    ) -> Result<Bytes, DiskFault> {
        let file = match source {
            Source::Journal { slot } => &self.journal[slot as usize],
            Source::Segment { group, number } => self
                .segments
                .get(&(group, number))
                .ok_or(DiskFault { errno: 2 })?,
            Source::Pins => &self.pins,
            Source::Persist => &self.marker,
        };
        let rest = file.get(position as usize..).unwrap_or_default();
        Ok(Bytes::copy_from_slice(&rest[..size.min(rest.len())]))
    }

    /// Performs the oldest pending operation.
    pub(super) fn complete(&mut self) -> Option<Input<'static>> {
        Some(match self.pending.pop_front()? {
            Effect::Store(store) => {
                put(
                    &mut self.journal[store.slot as usize],
                    store.position,
                    &store.runs.concat(),
                );
                Input::Stored(store.write)
            }
            Effect::StorePins { position, sector } => {
                put(&mut self.pins, position, &sector);
                Input::PinsStored
            }
            Effect::StorePersist { position, sector } => {
                put(&mut self.marker, position, &sector);
                Input::PersistStored
            }
            Effect::SegmentWrite { write, buffer, .. }
                if self.used_size() + buffer.len() > self.capacity =>
            {
                Input::SegmentRefused(write, Shortage::Space)
            }
            Effect::SegmentWrite {
                write,
                group,
                number,
                position,
                buffer,
            } => {
                put(
                    self.segments.entry((group, number)).or_default(),
                    position,
                    &buffer,
                );
                Input::SegmentStored(write)
            }
            Effect::SegmentMend {
                write,
                position,
                buffer,
                ..
            } => {
                self.replacement.truncate(position as usize);
                put(&mut self.replacement, position, &buffer);
                Input::SegmentStored(write)
            }
            Effect::SegmentReplace {
                write,
                group,
                number,
                ..
            } => {
                self.segments
                    .insert((group, number), std::mem::take(&mut self.replacement));
                Input::SegmentStored(write)
            }
            Effect::Load {
                load,
                source,
                position,
                size,
            } => Input::Loaded {
                load,
                bytes: self.read(source, position, size).unwrap_or_default(),
            },
            Effect::SegmentRemove { group, below } => {
                self.segments
                    .retain(|(of, number), _| *of != group || *number >= below);
                return None;
            }
            _ => return None,
        })
    }
}
