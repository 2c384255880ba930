//! Reads pack files, for a node and for the offline tools.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::pack::format::{self, DATA_AT, is_whole};
use ringwood_core::pack::{self, Segment};
use rustix::fs::{FlockOperation, Mode, OFlags};

use super::{PACKS_DIRECTORY, pack_name, pack_path};
use crate::disk::check::open_uncached;
use crate::disk::make_blocking;
use crate::ring::{Family, IoError};

/// The packs of one shard.
#[derive(Debug, Default)]
pub struct PackIndex {
    pub(super) path: PathBuf,
    pub(super) pieces: pack::PackIndex,
    /// The packs that could not be read, or whose segment's file is lost. Nothing shows that they are not needed.
    pub(super) unmerged: BTreeSet<u64>,
}

impl PackIndex {
    /// Reads the headers of the packs in a shard's directory.
    ///
    /// # Errors
    /// If a pack that may be intact cannot be read.
    pub fn load(directory: &Path) -> io::Result<Self> {
        let mut index = Self { path: directory.join(PACKS_DIRECTORY), ..Self::default() };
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
            if format::decode(&headers).is_none() {
                index.unmerged.insert(number);
            }
            index.pieces.add_found(number, size, &headers);
        }
        Ok(index)
    }

    /// The packs with a damaged header, relative to their shard's directory.
    pub fn damaged(&self) -> impl Iterator<Item = String> {
        let is_damaged = |number: &u64| !is_pack_whole(&self.path, *number).unwrap_or(false);
        self.pieces.numbers().filter(is_damaged).map(pack_path)
    }

    /// The part of a segment that is in packs, if any.
    #[must_use]
    pub fn packed(&self, segment: Segment) -> Option<Packed> {
        Some(Packed { pieces: self.pieces.packed(segment)?, path: self.path.clone() })
    }
}

/// The part of one segment that is in packs.
#[derive(Clone, Debug)]
pub struct Packed {
    pieces: pack::Packed,
    path: PathBuf,
}

impl Packed {
    /// The size of the segment, unless its file is longer.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.pieces.end()
    }

    /// Completes `bytes`, which a read of `size` bytes at `position` has returned from the segment file.
    ///
    /// # Errors
    /// If a pack that may be intact cannot be read.
    pub fn fill(&self, position: u64, size: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        let read =
            |number, at, target: &mut [u8]| read_pack(&self.path, number, at, target).map(drop);
        self.pieces.fill(position, size, bytes, read)
    }
}

/// `None` if the pack is lost. Its file is not reused while the result is open.
pub(super) fn open_pack(directory: &Path, number: u64) -> io::Result<Option<File>> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = rustix::fs::open(directory.join(pack_name(number)), flags, Mode::empty());
    match opened.and_then(make_blocking) {
        Ok(fd) => {
            // Where this fails, so does the lock that precedes a reuse.
            let _ = rustix::fs::flock(&fd, FlockOperation::NonBlockingLockShared);
            Ok(Some(fd.into()))
        }
        Err(errno) => ignore_loss(errno.into()).map(|()| None),
    }
}

/// Whether the disk has both copies of a pack's header.
pub(super) fn is_pack_whole(directory: &Path, number: u64) -> io::Result<bool> {
    let mut start = vec![0; DATA_AT];
    let _ = open_uncached(&directory.join(pack_name(number)));
    read_pack(directory, number, 0, &mut start).map(|_| is_whole(&start))
}

/// Passes on only the errors after which the data may be intact.
pub(in crate::disk) fn ignore_loss(error: io::Error) -> io::Result<()> {
    match io_error(&error) {
        cause if cause == IoError::Denied || cause.shortage().is_some() => Err(error),
        _ => Ok(()),
    }
}

/// Reads into zeroed memory. Missing and unreadable bytes stay zero. Returns whether there are none.
pub(super) fn read_pack(
    directory: &Path,
    number: u64,
    at: u64,
    target: &mut [u8],
) -> io::Result<bool> {
    let Some(file) = open_pack(directory, number)? else {
        return Ok(false);
    };
    if file.read_exact_at(target, at).is_ok() {
        return Ok(true);
    }
    let mut is_whole = true;
    for (sector, at) in target.chunks_mut(SECTOR_SIZE).zip((at..).step_by(SECTOR_SIZE)) {
        if let Err(error) = file.read_exact_at(sector, at) {
            ignore_loss(error)?;
            is_whole = false;
        }
    }
    Ok(is_whole)
}

pub(in crate::disk) fn io_error(error: &io::Error) -> IoError {
    IoError::of(Family::File, error.raw_os_error().unwrap_or(libc::EIO))
}
