//! Repairs corrupt journal blocks: fetches them from peers by checksum and appends them again.
//!
//! The old location stays in effect until the copy is durable. The read that met the corruption
//! fails at once, and succeeds when it is retried after the repair.

use super::Repair;
use crate::id::{Index, Lsn, Nanos, NodeId};
use crate::limits::REPAIR_COUNT_MAX;
use crate::log::recovery::{Finding, RecoveryError};
use crate::log::ring::Ring;
use crate::shard::Source;
use crate::shard::common::{BlockRange, FetchFailure, Slot, describe_failures, valid_blocks};
use crate::shard::reader::{Corruption, same_run};
use crate::shard::transfer::{Fetched, Requester};

/// The delay before unavailable blocks are requested again.
const RETRY_DELAY: Nanos = Nanos::from_millis(5_000);

/// Neighbours in the same flush are fetched too, since they are likely corrupt as well.
const RANGE_SIZE_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Due(Nanos),
    Fetching,
    /// Rewritten in the flush at this LSN.
    Put(Lsn),
}

#[derive(Clone, Debug)]
pub(crate) struct CorruptRange {
    slot: Slot,
    corruption: Corruption,
    range: BlockRange,
    stage: Stage,
    /// In the last attempt no peer supplied any block, or there is no peer.
    is_unrecoverable: bool,
    failures: Vec<(NodeId, FetchFailure)>,
}

#[derive(Debug, Default)]
pub(super) struct Repairs {
    pub(super) list: Vec<CorruptRange>,
}

impl CorruptRange {
    fn text(&self, log: &str) -> String {
        let Source::Journal { slot } = self.corruption.source else {
            unreachable!("segments are repaired elsewhere")
        };
        let (first, last) = (self.range.first, self.range.last);
        let byte = self.corruption.position;
        format!(
            "log {log}: blocks {first} to {last} are damaged in journal file {slot} at byte {byte}"
        )
    }
}

impl Repairs {
    /// Drops a group's repairs, and returns their number.
    pub(super) fn remove_group(&mut self, slot: Slot) -> usize {
        self.list.extract_if(.., |repair| repair.slot == slot).count()
    }

    pub(super) fn has_any(&self, slot: Slot) -> bool {
        self.list.iter().any(|repair| repair.slot == slot)
    }

    pub(super) fn refused(&self, slot: Slot) -> impl Iterator<Item = BlockRange> {
        let refused = self.list.iter().filter(move |repair| {
            let is_open = !matches!(repair.stage, Stage::Put(_));
            repair.slot == slot && is_open && repair.is_unrecoverable
        });
        refused.map(|repair| repair.range)
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        let due = self.list.iter().filter_map(|repair| match repair.stage {
            Stage::Due(at) => Some(at),
            Stage::Fetching | Stage::Put(_) => None,
        });
        due.min()
    }
}

impl Repair<'_> {
    /// Starts a repair, unless one already covers the block.
    pub(crate) fn on_corruption(&mut self, slot: Slot, corruption: Corruption) {
        if let Source::Segment { number, .. } = corruption.source {
            self.on_corrupt_segment(slot, number, corruption.position);
            return;
        }
        let group = &self.replicas.groups[slot];
        let tail = group.tail();
        let first = corruption.index;
        let is_known = |repair: &CorruptRange| {
            let range = repair.range.first..=repair.range.last;
            repair.slot == slot && range.contains(&first)
        };
        if self.repair.repairs.list.iter().any(is_known)
            || self.repair.repairs.list.len() >= REPAIR_COUNT_MAX
        {
            return;
        }
        // Truncated or moved to a segment during the read.
        if group.entry(first).is_none() {
            return;
        }
        let (last, _) = same_run(group, first, group.last_known(), RANGE_SIZE_MAX);
        let before = Index(first.0 - 1);
        let previous = group.entry(before).map(|entry| entry.sum);
        let previous_sum = previous.or_else(|| Some(tail.base_at(before)?.sum));
        let sum = group.entry(last).expect("in the same flush").sum;
        let repair = CorruptRange {
            slot,
            corruption,
            range: BlockRange { first, last, previous_sum, sum },
            stage: Stage::Due(self.cx.now),
            is_unrecoverable: false,
            failures: Vec::new(),
        };
        self.repair.found_count += 1;
        self.cx.notice(repair.text(group.name()));
        self.repair.repairs.list.push(repair);
        self.advance_repairs();
    }

    pub(crate) fn advance_repairs(&mut self) {
        for text in std::mem::take(&mut self.repair.notices) {
            self.cx.notice(text);
        }
        let (repairs, groups) = (&mut self.repair.repairs, &self.replicas.groups);
        // Blocks that were truncated or moved to a segment need no repair.
        let count = repairs.list.len();
        repairs.list.retain(|repair| {
            let group = &groups[repair.slot];
            let entry = group.entry(repair.range.last);
            let matches = entry.is_some_and(|entry| entry.sum == repair.range.sum);
            let is_needed = matches && repair.range.last > group.segmented();
            is_needed || matches!(repair.stage, Stage::Fetching)
        });
        self.repair.repaired_count += (count - repairs.list.len()) as u64;
        for at in 0..self.repair.repairs.list.len() {
            let repair = &mut self.repair.repairs.list[at];
            if !matches!(repair.stage, Stage::Due(due) if due <= self.cx.now) {
                continue;
            }
            repair.stage = Stage::Fetching;
            let (slot, range) = (repair.slot, repair.range);
            self.transfer().fetch(slot, Requester::Journal, range);
        }
    }

    pub(super) fn on_range_fetched(&mut self, slot: Slot, fetched: &Fetched) {
        let matches = |repair: &CorruptRange| {
            repair.slot == slot && repair.range == fetched.range && repair.stage == Stage::Fetching
        };
        let at = self.repair.repairs.list.iter().position(matches);
        let at = at.expect("a repair outlives its fetch");
        self.replicas().close_block();
        let mut put = None;
        for block in valid_blocks(&fetched.blocks) {
            match self.storage().rewrite_block(slot, &block) {
                Some(lsn) => put = Some(lsn),
                None => {
                    put = None;
                    break;
                }
            }
        }
        let repair = &mut self.repair.repairs.list[at];
        repair.is_unrecoverable = fetched.blocks.is_empty();
        repair.failures.clone_from(&fetched.failures);
        repair.stage = put.map_or(Stage::Due(self.cx.now.after(RETRY_DELAY)), Stage::Put);
    }

    /// Completes the repairs whose copy is durable.
    pub(crate) fn settle_repairs(&mut self, durable: Lsn) {
        let is_repaired =
            |repair: &mut CorruptRange| matches!(repair.stage, Stage::Put(lsn) if lsn < durable);
        let repaired = self.repair.repairs.list.extract_if(.., is_repaired);
        self.repair.repaired_count += repaired.count() as u64;
    }

    pub(super) fn repair_alarms(&self) -> impl Iterator<Item = String> + '_ {
        let open = self.repair.repairs.list.iter();
        let open = open.filter(|repair| repair.is_unrecoverable);
        open.map(|repair| {
            let mut text = repair.text(self.replicas.groups[repair.slot].name());
            let tail = self.replicas.groups[repair.slot].raft().tail();
            if let Some(last) = tail.entry(repair.range.last) {
                text += &self.replicas.groups[repair.slot].describe_loss(last.next_offset());
            }
            text + &describe_failures(&self.cx.topology, &repair.failures)
        })
    }
}

/// The notice for a finding of recovery, if it needs one.
pub(super) fn describe_finding(ring: &Ring, finding: &Finding) -> Option<String> {
    match *finding {
        Finding::Salvaged { lsn } | Finding::Gap { from: lsn, .. } => {
            let (slot, position) = ring.locate(lsn);
            Some(RecoveryError::Damaged { slot, position }.to_string())
        }
        Finding::Unreadable { slot, position, .. } => {
            Some(format!("journal file {slot} cannot be read at {position}"))
        }
        _ => None,
    }
}
