//! Journal recovery at startup. It reads through a closure, so it also runs on a simulated disk.
//!
//! # Procedure
//! 1. `scan` collects every flush header, sector by sector. Headers show which earlier ranges were
//!    durable and which files were released.
//! 2. `walk` follows the chain of flushes from the first needed file. A flush is accepted only if
//!    its checksums, position and node tag are valid and it follows the previous flush.
//! 3. Where the chain breaks, `verdict` distinguishes a torn write from lost data.
//! 4. `replay` builds each group's state from the accepted items.
//!
//! # Lost data
//! The walk salvages the valid items of a corrupt flush, or resumes at the next header. It reports
//! missing blocks by index and checksum, and other possible losses as [`PossibleLoss`]; the shard repairs
//! them. Damaged ranges are not overwritten until their file is reused, so later recoveries find
//! the same loss, even if the range becomes readable again (see `generations`). Recovery fails only
//! on damage that it cannot classify.
//!
//! If the first needed file has lost its first flush, the walk starts one file earlier, if that
//! still exists. This is safe because every file starts with the state of all groups.
//!
//! # Why a stale flush is never accepted
//! A crash can leave valid but unacknowledged flushes after a torn one. The next generation
//! (`generation`) overwrites the torn flush and must not link up with them.
//!
//! Flush F follows P if it is at the next position, F.sequence = P.sequence + 1, F.previous_sum =
//! P.sum, and F either continues P's generation or opens a higher one. Suppose that a recovery
//! truncated the journal before F.
//! 1. *P was written after the truncation.* A new generation is numbered above every header in the
//!    ring, including F's, so F cannot follow P.
//! 2. *P was written before it.* Either P already has a successor at the only possible position, or
//!    P was the recovered end. Then that recovery found no successor there, and only later
//!    generations have written there since.
//!
//! A header that was torn during the scan stays torn. Also, a generation writes nothing else until
//! its first flush is durable. One that the scan misses therefore wrote only that torn flush, which
//! is overwritten when its number is reused. The argument does not rely on the checksum chain,
//! whose purpose is to detect a drive that dropped a completed write.
//!
//! # When recovered data is durable
//! Recovery may read bytes that are only in the drive's cache. All journal files are synced before
//! the new generation's first write (`Store::opens_generation`), and recovered data counts as durable
//! only once that write completes (`Journal::is_open`).

mod disk;
mod finding;
mod generations;
pub(super) mod lost_ranges;
pub mod partial_log;
pub(super) mod recovered;
mod replay;
mod salvage;
mod scan;
mod verdict;
mod walk;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::recovered::JournalRecovered;
pub use self::replay::GroupRecovered;
use self::scan::{Scan, needed_file};
use crate::id::{GroupId, Lsn};
use crate::limits::SECTOR_SIZE;
use crate::log::PossibleLoss;
use crate::log::journal::flush::FlushHeader;
use crate::log::journal::ring::Ring;
use crate::log::meta::persist::PersistRecord;
use disk::Disk;
pub use finding::{Finding, RecoveryError};
use generations::Generations;
use walk::{Stop, Walk};

/// A journal's owner and geometry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The geometry.
    pub ring: Ring,
    /// Marks this node's flushes. Derived from a secret in the data directory, so that a client
    /// cannot forge a flush inside a record for a torn write to expose.
    pub node_tag: u32,
}

/// A read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFault {
    /// The OS error number.
    pub errno: i32,
}

/// What recovery found.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The argument for `Journal::open`.
    pub journal: JournalRecovered,
    /// Every group found in the journal.
    pub groups: BTreeMap<GroupId, GroupRecovered>,
    /// Possible-loss flags for the groups not found in the journal.
    pub possible_loss: PossibleLoss,
    /// Irregularities to report.
    pub findings: Vec<Finding>,
    /// Start of the latest generation. An earlier recovery has examined everything before it.
    pub opened: Lsn,
}

impl Recovered {
    /// Whether no group has missing blocks or possible losses.
    #[must_use]
    pub fn is_healed(&self) -> bool {
        let mut groups = self.groups.values();
        !self.possible_loss.is_any()
            && groups.all(|group| !group.possible_loss.is_any() && group.pieces.is_none())
    }
}

/// Reads `size` bytes at a byte position of a slot's file.
pub type Read<'r> = dyn FnMut(u32, u64, usize) -> Result<Bytes, DiskFault> + 'r;

/// Recovers a journal. All zeros is the valid journal of a new node.
///
/// # Errors
/// If the journal is unusable.
pub fn recover(identity: &Identity, read: &mut Read<'_>) -> Result<Recovered, RecoveryError> {
    recover_recorded(identity, &PersistRecord::default(), read)
}

/// Like [`recover`], using the durable-LSN marker as additional evidence.
///
/// # Errors
/// If the journal is unusable.
pub fn recover_recorded(
    identity: &Identity,
    recorded: &PersistRecord,
    read: &mut Read<'_>,
) -> Result<Recovered, RecoveryError> {
    identity.ring.assert_sound();
    let mut disk = Disk::new(identity.ring, read);
    let mut scan = scan_headers(identity, &mut disk)?;
    let generations = Generations::read(&identity.ring, &mut disk, &scan, recorded)?;
    scan.forget(|header| generations.is_stale(header));
    let mut start = first_file(identity, &mut disk, &generations)?;
    let mut findings = Vec::new();
    let (mut has_gone_back, mut may_lose_start) = (false, false);
    let mut needed = start;
    loop {
        let mut walk = Walk::new(*identity, start, may_lose_start, recorded, &scan, &generations);
        walk.needed = needed;
        match walk.run(&mut disk)? {
            Stop::Skip { at, needed_file } => {
                findings.push(Finding::Skipped { file: identity.ring.file_of(at) });
                // Skips only move forward, so the loop terminates.
                assert!(needed_file > start, "skips move forward");
                (start, needed) = (needed_file, needed_file);
            }
            Stop::LostStart => {
                let goes_back = !has_gone_back && has_file_before(identity, &mut disk, start)?;
                start -= u64::from(goes_back);
                (has_gone_back, may_lose_start) = (true, !goes_back);
            }
            Stop::End => {
                findings.append(&mut walk.findings);
                return walk.finish(&disk, findings);
            }
        }
    }
}

/// Whether the file before `start` is still there.
fn has_file_before(
    identity: &Identity,
    disk: &mut Disk<'_, '_>,
    start: u64,
) -> Result<bool, RecoveryError> {
    let ring = &identity.ring;
    let Some(before) = start.checked_sub(1) else {
        return Ok(false);
    };
    let header = FlushHeader::read(&disk.bytes(ring.slot_of(before), 0, SECTOR_SIZE)?);
    Ok(header.is_ok_and(|header| {
        header.node_tag == identity.node_tag && header.lsn == ring.start_of(before)
    }))
}

fn damaged(ring: &Ring, at: Lsn) -> RecoveryError {
    let (slot, position) = ring.locate(at);
    RecoveryError::Damaged { slot, position }
}

/// Every header in the ring.
fn scan_headers(identity: &Identity, disk: &mut Disk<'_, '_>) -> Result<Scan, RecoveryError> {
    let ring = identity.ring;
    let mut scan = Scan::new(ring);
    for slot in 0..ring.file_count {
        for position in (0..ring.file_size).step_by(SECTOR_SIZE) {
            let sector = disk.bytes(slot, position, SECTOR_SIZE)?;
            let Ok(header) = FlushHeader::read(&sector) else {
                continue;
            };
            let left = ring.left_in_file(header.lsn).min(ring.run_size as u64);
            let is_here = ring.locate(header.lsn) == (slot, position);
            if header.node_tag == identity.node_tag && is_here && u64::from(header.size) <= left {
                scan.push(header);
            }
        }
    }
    Ok(scan)
}

/// The first needed file according to the newest file's first flush, or 0. A generation opened
/// after that flush may need an earlier file again.
fn first_file(
    identity: &Identity,
    disk: &mut Disk<'_, '_>,
    generations: &Generations,
) -> Result<u64, RecoveryError> {
    let ring = &identity.ring;
    let mut latest: Option<FlushHeader> = None;
    for slot in 0..ring.file_count {
        let Ok(header) = FlushHeader::read(&disk.bytes(slot, 0, SECTOR_SIZE)?) else {
            continue;
        };
        if header.node_tag != identity.node_tag {
            return Err(RecoveryError::Foreign { slot, node_tag: header.node_tag });
        }
        let is_later = latest.is_none_or(|latest| latest.lsn < header.lsn);
        if ring.locate(header.lsn) == (slot, 0) && is_later && !generations.is_stale(&header) {
            latest = Some(header);
        }
    }
    let Some(latest) = latest else { return Ok(0) };
    let needed = needed_file(ring, &latest);
    let opening = generations.latest.filter(|opening| opening.lsn > latest.lsn);
    Ok(opening.map_or(needed, |opening| needed.min(needed_file(ring, &opening))))
}
