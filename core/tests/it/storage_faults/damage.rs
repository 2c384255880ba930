//! The kinds of damage that tests inject into a sector or a whole file.

use ringwood_core::limits::SECTOR_SIZE;

use crate::support::{Disk, File};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Damage {
    /// One bit is flipped.
    Flip,
    /// The sector is zeroed.
    Zero,
    /// The sector is overwritten with random bytes.
    Garbage,
    /// The sector's last write is lost.
    Lost,
    /// The sector's last write went to an earlier sector instead.
    Misdirected,
    /// Reading the sector fails.
    Unreadable,
    /// The file is truncated at the start of the sector.
    Truncated,
    /// The file is deleted.
    Deleted,
    /// The segment and its successor are deleted.
    DeletedPair,
    /// All segments are deleted.
    DeletedAll,
    /// The file is replaced by an older version.
    Stale,
}

impl Damage {
    pub(super) const ALL: [Self; 11] = [
        Self::Flip,
        Self::Zero,
        Self::Garbage,
        Self::Lost,
        Self::Misdirected,
        Self::Unreadable,
        Self::Truncated,
        Self::Deleted,
        Self::DeletedPair,
        Self::DeletedAll,
        Self::Stale,
    ];

    /// Whether the damage affects a whole file, regardless of the chosen sector.
    pub(super) fn is_whole_file(self) -> bool {
        matches!(self, Self::Deleted | Self::DeletedPair | Self::DeletedAll | Self::Stale)
    }

    /// Applies the damage. `old` is an earlier copy of the disk. Returns false if nothing changed.
    pub(super) fn apply(self, disk: &mut Disk, old: &Disk, name: File, sector: usize) -> bool {
        let was = disk.files[&name].clone();
        let begin = sector * SECTOR_SIZE;
        let range = begin..(begin + SECTOR_SIZE).min(was.len());
        let overwritten = disk.overwritten.as_ref().expect("the disk records old sectors");
        let before = overwritten.get(&(name, sector)).cloned();
        let before = before.unwrap_or_else(|| vec![0; range.len()]);
        let file = disk.file_mut(name);
        match self {
            Self::Flip => file[begin + sector % range.len()] ^= 1 << (sector % 8),
            Self::Zero => file[range].fill(0),
            Self::Garbage => {
                let mut state = begin as u32 | 1;
                for byte in &mut file[range] {
                    state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                    *byte = (state >> 24) as u8;
                }
            }
            Self::Lost => file[range.clone()].copy_from_slice(&before[..range.len()]),
            Self::Misdirected => {
                // Pick an earlier sector: later ones may hold the only evidence that this write was
                // durable.
                let elsewhere = sector / 2 * SECTOR_SIZE;
                let bytes = file[range.clone()].to_vec();
                file[elsewhere..elsewhere + bytes.len()].copy_from_slice(&bytes);
                if elsewhere != begin {
                    file[range.clone()].copy_from_slice(&before[..range.len()]);
                }
            }
            Self::Unreadable => return disk.unreadable.insert((name, sector)),
            Self::Truncated => file.truncate(begin),
            Self::Deleted => {
                disk.files.remove(&name);
                return true;
            }
            Self::DeletedPair => {
                disk.files.remove(&name);
                return disk.files.remove(&next(name)).is_some();
            }
            Self::DeletedAll => {
                let is_segment = |name: &File| matches!(name, File::Segment(..));
                disk.files.retain(|name, _| !is_segment(name));
                return true;
            }
            Self::Stale => {
                let Some(old) = old.files.get(&name) else {
                    return false;
                };
                disk.files.insert(name, old.clone());
            }
        }
        disk.files[&name] != was
    }
}

/// The segment after `name`. Other files map to themselves.
pub(super) fn next(name: File) -> File {
    match name {
        File::Segment(group, number) => File::Segment(group, number + 1),
        File::Journal(_) | File::Pins | File::Marker => name,
    }
}
