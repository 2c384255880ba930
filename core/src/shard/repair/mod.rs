//! Finds and repairs corruption: journal blocks, gaps found by recovery, segments, and replicas
//! that have diverged.
//!
//! Replacement blocks are identified by checksum, and count only once they are durable here.

mod divergence;
mod files;
mod gaps;
mod journal;
mod rebuild;
mod scan;
mod scrub;
mod unread;

use super::common::{BlockRange, Context, Slot, SlotMap, earliest};
use super::peers::{Peers, PeersState};
use super::reader::{Reader, ReaderState};
use super::replicas::{Gaps, Group, Replicas, ReplicasState};
use super::storage::{RepairStatus, Storage, StorageState};
use super::transfer::{Fetched, Requester, Transfer, TransferState};
use crate::frame::client::Status;
use crate::id::Nanos;
use crate::log::recovery::Finding;
use crate::log::ring::Ring;
use divergence::{Agreement, Rounds};
use files::Files;
pub use files::{FileCheck, FileReport, Occasion};
use journal::{Repairs, describe_finding};
use rebuild::Rebuilds;
use scrub::Scrub;
use unread::Unread;

#[derive(Debug)]
pub(super) struct RepairState {
    repairs: Repairs,
    rebuilds: Rebuilds,
    scrub: Scrub,
    files: Files,
    rounds: Rounds,
    agreements: SlotMap<Agreement>,
    unread: Unread,
    /// Findings from startup, logged in the first turn.
    notices: Vec<String>,
    /// Corrupt journal ranges, segments and other files found since the start.
    found_count: u64,
    /// Those that are repaired or no longer needed.
    repaired_count: u64,
}

impl RepairState {
    pub(super) fn new(now: Nanos, ring: &Ring, findings: &[Finding]) -> Self {
        let notices = findings.iter().filter_map(|it| describe_finding(ring, it));
        Self {
            repairs: Repairs::default(),
            rebuilds: Rebuilds::default(),
            scrub: Scrub::new(now),
            files: Files::default(),
            rounds: Rounds::new(now),
            agreements: SlotMap::default(),
            unread: Unread::default(),
            notices: notices.collect(),
            found_count: 0,
            repaired_count: 0,
        }
    }

    pub(super) fn add_group(&mut self, slot: Slot) {
        self.agreements.insert(slot, Agreement::default());
        self.rounds.grown.insert(slot);
    }

    pub(super) fn is_rebuilding(&self, slot: Slot) -> bool {
        self.rebuilds.is_running_for(slot)
    }

    /// `next` is the slot after it.
    pub(super) fn remove_group(&mut self, slot: Slot, next: Option<Slot>) {
        self.agreements.remove(slot);
        self.rounds.grown.remove(slot);
        self.unread.remove_group(slot);
        self.scrub.remove_group(slot, next);
        self.repaired_count +=
            (self.repairs.remove_group(slot) + self.rebuilds.remove_group(slot)) as u64;
    }

    pub(super) fn on_committed(&mut self, slot: Slot) {
        self.agreements[slot].on_committed();
        self.rounds.grown.insert(slot);
    }

    pub(super) fn on_members_changed(&mut self, slot: Slot, group: &Group) {
        self.agreements[slot].retain(group.raft().configuration().members());
    }

    pub(super) fn agreement(&self, slot: Slot) -> &Agreement {
        &self.agreements[slot]
    }

    /// A snapshot has replaced the log.
    pub(super) fn on_reset(&mut self, slot: Slot) {
        self.agreements[slot].reset();
        self.rounds.grown.insert(slot);
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        earliest([
            Some(self.rounds.deadline()),
            self.unread.deadline(),
            self.repairs.deadline(),
            self.rebuilds.deadline(),
            self.scrub.deadline().filter(|_| !self.files.is_checking()),
            self.files.deadline(),
        ])
    }

    pub(super) fn group_deadline(&self, slot: Slot, group: &Group) -> Option<Nanos> {
        earliest([self.agreements[slot].deadline(), group.gaps().and_then(Gaps::deadline)])
    }

    pub(super) fn corrupt_segments(&self) -> impl Iterator<Item = (Slot, u32)> {
        self.rebuilds.tasks().map(|task| (task.slot, task.number))
    }

    /// Whether a replica lacks blocks until they are repaired, or may do so.
    pub(super) fn is_damaged(&self, slot: Slot) -> bool {
        self.files.is_unverified
            || self.repairs.has_any(slot)
            || self.rebuilds.tasks().any(|it| it.slot == slot)
    }

    pub(super) fn with_lost_blocks(&self) -> impl Iterator<Item = Slot> {
        let tasks = self.rebuilds.tasks();
        tasks.filter(|it| it.lacks_blocks()).map(|it| it.slot)
    }

    /// A status with only the scrub and repair counters set.
    pub(super) fn counters(&self) -> Status {
        Status {
            scrub_done: self.scrub.done_size,
            // The total is an estimate: logs grow during a pass, and it omits footers.
            scrub_total: self.scrub.total_size.max(self.scrub.done_size),
            scrub_passes: self.scrub.pass_count,
            damage_found: self.found_count,
            damage_healed: self.repaired_count,
            ..Status::default()
        }
    }

    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self) {
        let open =
            self.repairs.list.len() + self.rebuilds.tasks().count() + self.files.damaged.len();
        assert_eq!(
            self.found_count,
            self.repaired_count + open as u64,
            "a corruption is neither open nor repaired"
        );
    }
}

impl RepairStatus for RepairState {
    fn is_frozen(&self, slot: Slot, number: u32) -> bool {
        self.rebuilds.is_frozen(slot, number)
    }

    fn is_repairing_journal(&self, slot: Slot) -> bool {
        self.repairs.has_any(slot)
    }

    fn unrecoverable(&self, slot: Slot) -> impl Iterator<Item = BlockRange> {
        self.repairs.refused(slot)
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Repair<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) repair: &'a mut RepairState,
    pub(super) transfer: &'a mut TransferState,
    pub(super) storage: &'a mut StorageState,
    pub(super) reader: &'a mut ReaderState,
    pub(super) peers: &'a mut PeersState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Repair<'_> {
    calls! { replicas: Replicas, peers: Peers, reader: Reader, storage: Storage, transfer: Transfer }

    pub(super) fn on_fetched(&mut self, slot: Slot, requester: Requester, fetched: &Fetched) {
        match requester {
            Requester::Journal => self.on_range_fetched(slot, fetched),
            Requester::Rebuild => self.on_rebuild_fetched(fetched),
            Requester::Gap => self.on_gap_fetched(slot, fetched),
        }
    }

    pub(super) fn corruption_alarms(&self, alarms: &mut Vec<String>) {
        let slots = self.replicas.groups.slots().into_iter();
        alarms.extend(slots.filter_map(|slot| self.agreement_alarm(slot)));
        alarms.extend(self.repair_alarms());
        alarms.extend(self.rebuild_alarms());
        alarms.extend(self.head_alarms());
        alarms.extend(self.repair.files.alarms());
        alarms.extend(self.unsure_alarms());
    }
}
