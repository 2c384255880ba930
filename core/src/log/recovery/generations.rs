//! Where earlier generations began and which losses they recorded, read before the walk.
//!
//! A read that failed at one start may succeed at the next. By then the node has continued without
//! that data: it rewrote the state of all groups, resolved the loss with its peers, and may have
//! written segments from an older checkpoint. So a recorded loss stays lost, and a truncated flush
//! stays truncated.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::disk::Disk;
use super::finding::RecoveryError;
use super::lost_ranges::LostRange;
use super::salvage::{Salvage, Salvaged};
use super::scan::Scan;
use crate::bugs::{self, Bug};
use crate::id::Lsn;
use crate::log::journal::flush::{Flush, FlushHeader, Item};
use crate::log::journal::ring::Ring;
use crate::log::meta::persist::PersistRecord;

/// The decisions of earlier recoveries.
#[derive(Debug, Default)]
pub(super) struct Generations {
    /// Each generation's first sequence number. Keys and values both increase.
    openings: BTreeMap<u64, u64>,
    /// Lost ranges by start, as recorded by the latest generation that saw each.
    lost_ranges: BTreeMap<Lsn, LostRange>,
    /// The first flush of the latest generation.
    pub(super) latest: Option<FlushHeader>,
    /// Generation and LSN from the durable-LSN marker.
    recorded: (u64, Lsn),
}

impl Generations {
    /// Reads the opening flushes of every generation in the ring.
    pub(super) fn read(
        ring: &Ring,
        disk: &mut Disk<'_, '_>,
        scan: &Scan,
        recorded: &PersistRecord,
    ) -> Result<Self, RecoveryError> {
        let mut by_generation = BTreeMap::new();
        for opening in scan.headers().filter(|header| header.opens) {
            if let Some(lost_ranges) = lost_ranges_of(ring, disk, scan, opening)? {
                by_generation.insert(opening.generation, (*opening, lost_ranges));
            }
        }
        let mut generations =
            Self { recorded: (recorded.generation, recorded.durable_through), ..Self::default() };
        for (generation, (opening, lost_ranges)) in by_generation.into_iter().rev() {
            // Skip a generation that a later one did not see.
            let is_lost =
                |lost_range: &LostRange| (lost_range.from..lost_range.to).contains(&opening.lsn);
            if generations.is_stale(&opening) || generations.lost_ranges.values().any(is_lost) {
                continue;
            }
            generations.latest.get_or_insert(opening);
            generations.openings.insert(generation, opening.sequence);
            for lost_range in lost_ranges {
                if lost_range.from < lost_range.to && lost_range.to <= opening.lsn {
                    generations.lost_ranges.entry(lost_range.from).or_insert(lost_range);
                }
            }
        }
        Ok(generations)
    }

    /// Whether a newer generation truncated the journal before this flush.
    pub(super) fn is_stale(&self, header: &FlushHeader) -> bool {
        let newer = (Bound::Excluded(header.generation), Bound::Unbounded);
        let next = self.openings.range(newer).next();
        let (generation, through) = self.recorded;
        let is_stale = next.is_some_and(|(_, sequence)| *sequence <= header.sequence)
            || header.generation < generation && header.lsn >= through;
        is_stale && !bugs::is_on(Bug::JournalGapIgnored)
    }

    /// The recorded loss that starts exactly at `at`.
    pub(super) fn lost_range(&self, at: Lsn) -> Option<LostRange> {
        self.lost_ranges.get(&at).copied()
    }
}

/// The losses that `opening`'s generation recorded; `None` without evidence that it opened.
fn lost_ranges_of(
    ring: &Ring,
    disk: &mut Disk<'_, '_>,
    scan: &Scan,
    opening: &FlushHeader,
) -> Result<Option<Vec<LostRange>>, RecoveryError> {
    let mut all = None;
    let same_generation = |header: &&FlushHeader| header.generation == opening.generation;
    for header in scan.headers_from(opening.lsn).filter(same_generation) {
        let (slot, position) = ring.locate(header.lsn);
        let bytes = disk.bytes(slot, position, header.size as usize)?;
        let is_whole = Flush::check(&bytes).is_ok();
        if !is_whole && !scan.was_durable(header) {
            break;
        }
        let list = all.get_or_insert_with(Vec::new);
        for (_, item) in Salvage::of(header, &bytes).items {
            if let Salvaged::Whole(Item::LostRanges(lost_ranges)) = item {
                list.extend(lost_ranges);
            }
        }
        // The list of lost ranges is written no later than the first complete flush.
        if header.complete {
            break;
        }
    }
    Ok(all)
}
