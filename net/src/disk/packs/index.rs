//! Which parts of which segments are in packs, and reading them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;

use super::format::{self, DATA_AT, Entry, Segment};
use super::{PACKS_DIRECTORY, pack_name};
use crate::ring::{Family, IoError};

/// A write that is in a pack.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece {
    pub(super) position: u64,
    pub(super) size: u32,
    stored_size: u32,
    pack: u64,
    /// Where its data starts in the pack.
    offset: u32,
}

impl Piece {
    pub(super) fn end(&self) -> u64 {
        self.position + u64::from(self.size)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Pack {
    size: u64,
    piece_count: usize,
}

/// The packs of one shard.
#[derive(Debug, Default)]
pub struct PackIndex {
    path: PathBuf,
    /// By ascending position. No list is empty.
    segments: BTreeMap<Segment, Vec<Piece>>,
    packs: BTreeMap<u64, Pack>,
    /// Bytes of all packs, and of the pieces that are still needed.
    pub(super) size: u64,
    pub(super) live_size: u64,
}

impl PackIndex {
    /// Reads the headers of the packs in a shard's directory. A pack without a valid header was never
    /// acknowledged, or leaves holes that readers find corrupt.
    ///
    /// # Errors
    /// If a pack that may be intact cannot be read.
    pub fn load(directory: &Path) -> io::Result<Self> {
        let mut index = Self {
            path: directory.join(PACKS_DIRECTORY),
            ..Self::default()
        };
        let mut packs = BTreeMap::new();
        for entry in match std::fs::read_dir(&index.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(index),
            entries => entries?,
        } {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_str().unwrap_or_default();
            let number = name.strip_prefix("pack-").and_then(|it| it.parse().ok());
            if let Some(number) = number.filter(|number| pack_name(*number) == name) {
                packs.insert(number, entry.metadata().map_or(0, |it| it.len()));
            }
        }
        for (number, size) in packs {
            let mut headers = vec![0; DATA_AT];
            read_pack(&index.path, number, 0, &mut headers)?;
            index.add(number, size, &format::decode(&headers).unwrap_or_default());
        }
        Ok(index)
    }

    pub(super) fn add(&mut self, number: u64, size: u64, entries: &[Entry]) {
        self.size += size;
        let piece_count = entries.iter().filter(|entry| entry.size > 0).count();
        self.packs.insert(number, Pack { size, piece_count });
        let mut offset = DATA_AT as u32;
        for entry in entries {
            self.drop_from(entry.segment, entry.position);
            if entry.size > 0 {
                self.segments.entry(entry.segment).or_default().push(Piece {
                    position: entry.position,
                    size: entry.size,
                    stored_size: entry.stored_size,
                    pack: number,
                    offset,
                });
            }
            self.live_size += u64::from(entry.stored_size);
            offset += entry.stored_size;
        }
    }

    fn drop_from(&mut self, segment: Segment, position: u64) {
        let Some(pieces) = self.segments.get_mut(&segment) else {
            return;
        };
        while let Some(piece) = pieces.pop_if(|piece| piece.position >= position) {
            let pack = self.packs.get_mut(&piece.pack);
            pack.expect("a pack outlives its pieces").piece_count -= 1;
            self.live_size -= u64::from(piece.stored_size);
        }
        if pieces.is_empty() {
            self.segments.remove(&segment);
        }
    }

    /// Forgets a group's segments below a number. Returns whether any had pieces.
    pub(super) fn forget(&mut self, group: GroupId, below: u32) -> bool {
        let deleted = self.segments.range((group, 0)..(group, below));
        let deleted: Vec<Segment> = deleted.map(|(segment, _)| *segment).collect();
        deleted.iter().for_each(|it| self.drop_from(*it, 0));
        !deleted.is_empty()
    }

    pub(super) fn pieces(&self, segment: Segment) -> &[Piece] {
        self.segments.get(&segment).map_or(&[], Vec::as_slice)
    }

    /// The part of a segment that is in packs, if any.
    #[must_use]
    pub fn packed(&self, segment: Segment) -> Option<Packed> {
        Some(Packed {
            pieces: self.segments.get(&segment)?.clone(),
            path: self.path.clone(),
        })
    }

    pub(super) fn numbers(&self) -> impl ExactSizeIterator<Item = u64> + DoubleEndedIterator {
        self.packs.keys().copied()
    }

    /// The oldest pack, unless it is still needed.
    pub(super) fn obsolete(&self) -> Option<u64> {
        let (number, pack) = self.packs.first_key_value()?;
        (pack.piece_count == 0).then_some(*number)
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.size -= self.packs.remove(&number).map_or(0, |pack| pack.size);
    }

    /// Up to `count` segments, those with the oldest pieces first.
    pub(super) fn oldest(&self, count: usize) -> Vec<Segment> {
        let ages = self
            .segments
            .iter()
            .map(|(it, pieces)| (pieces[0].pack, *it));
        let mut ages: Vec<_> = ages.collect();
        ages.sort_unstable();
        ages.into_iter().take(count).map(|(_, it)| it).collect()
    }
}

/// The part of one segment that is in packs.
#[derive(Clone, Debug)]
pub struct Packed {
    pub(super) pieces: Vec<Piece>,
    path: PathBuf,
}

impl Packed {
    /// The size of the segment, unless its file is longer.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.pieces.last().map_or(0, Piece::end)
    }

    /// Completes `bytes`, which a read of `size` bytes at `position` has returned from the segment file.
    ///
    /// # Errors
    /// If a pack that may be intact cannot be read.
    pub fn fill(&self, position: u64, size: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        let end = self.end().min(position + size as u64);
        bytes.resize(bytes.len().max(end.saturating_sub(position) as usize), 0);
        for piece in &self.pieces {
            let (from, to) = (piece.position.max(position), piece.end().min(end));
            if from < to {
                let target = &mut bytes[(from - position) as usize..(to - position) as usize];
                let skip = from - piece.position;
                let stored = u64::from(piece.stored_size).saturating_sub(skip);
                target.fill(0);
                let target = &mut target[..stored.min(to - from) as usize];
                read_pack(
                    &self.path,
                    piece.pack,
                    u64::from(piece.offset) + skip,
                    target,
                )?;
            }
        }
        Ok(())
    }
}

/// Reads into zeroed memory. Missing and unreadable bytes stay zero.
fn read_pack(directory: &Path, number: u64, at: u64, target: &mut [u8]) -> io::Result<()> {
    // A blocking open of a FIFO would wait for a writer.
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_NONBLOCK);
    let ignore_loss = |error: io::Error| match io_error(&error) {
        cause if cause == IoError::Denied || cause.shortage().is_some() => Err(error),
        _ => Ok(()),
    };
    let file = match options.open(directory.join(pack_name(number))) {
        Ok(file) => file,
        Err(error) => return ignore_loss(error),
    };
    if file.read_exact_at(target, at).is_ok() {
        return Ok(());
    }
    let mut sectors = target
        .chunks_mut(SECTOR_SIZE)
        .zip((at..).step_by(SECTOR_SIZE));
    sectors.try_for_each(|(sector, at)| file.read_exact_at(sector, at).or_else(ignore_loss))
}

pub(super) fn io_error(error: &io::Error) -> IoError {
    IoError::of(Family::File, error.raw_os_error().unwrap_or(libc::EIO))
}
