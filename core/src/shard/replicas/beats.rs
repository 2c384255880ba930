//! Chooses the groups that a heartbeat covers.
//!
//! With thousands of busy logs, naming each in every heartbeat costs more than replicating them. A
//! group is urgent until its followers have acknowledged the current epoch and read round. After
//! that, node liveness covers it, and a beat only spreads its commit index, which can wait its turn.
//! A group that has woken since its last turn misses this one: its appends carry the commit index.

use crate::InlineVec;
use crate::shard::common::{Cursor, Slot, SlotSet};

/// Groups that are not urgent, per heartbeat.
const ROUTINE_COUNT: usize = 128;

/// A shard with many groups takes more, so that each has its turn within this many heartbeats.
const ROTATION_LENGTH_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct BeatSchedule {
    /// The groups that may not be quiescent.
    active: SlotSet,
    urgent: SlotSet,
    /// The groups that have woken since their last turn. All are in `active`.
    busy: SlotSet,
    /// Where the rotation over `active` continues.
    cursor: Cursor,
    /// The quiescence version for which the sets hold.
    pub(super) version: u64,
}

impl BeatSchedule {
    pub(super) fn activate(&mut self, slot: Slot) {
        if !self.busy.contains(slot) {
            self.active.insert(slot);
            self.busy.insert(slot);
        }
    }

    pub(super) fn make_urgent(&mut self, slot: Slot) {
        self.active.insert(slot);
        self.urgent.insert(slot);
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        self.active.remove(slot);
        self.urgent.remove(slot);
        self.busy.remove(slot);
    }

    /// The urgent groups and the next few others, in slot order. None is urgent afterwards.
    pub(super) fn take_due(&mut self, group_count: usize) -> InlineVec<Slot> {
        let count_max = ROUTINE_COUNT.max(group_count.div_ceil(ROTATION_LENGTH_MAX));
        let mut routine = InlineVec::new();
        while routine.len() < count_max {
            let next = self.active.next(&mut self.cursor).or_else(|| {
                self.cursor = Cursor::default();
                self.active.next(&mut self.cursor)
            });
            let Some(slot) = next.filter(|slot| routine.first() != Some(slot)) else {
                break;
            };
            routine.push(slot);
        }
        let is_crowded = routine.len() == count_max;
        for slot in routine {
            if !(self.busy.remove(slot) && is_crowded) {
                self.urgent.insert(slot);
            }
        }
        let mut cursor = Cursor::default();
        let due: InlineVec<Slot> = std::iter::from_fn(|| self.urgent.next(&mut cursor)).collect();
        due.iter().for_each(|slot| _ = self.urgent.remove(*slot));
        due
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_active_group_has_its_turn_and_urgent_ones_do_not_wait() {
        for count in [1, 128, 129, 1_000, 10_240] {
            let mut schedule = BeatSchedule::default();
            let slots: BTreeSet<Slot> = (0..count).map(Slot::at).collect();
            slots.iter().for_each(|slot| schedule.activate(*slot));
            let (urgent, mut seen) = (Slot::at(count / 2), BTreeSet::new());
            for _ in 0..2 * ROTATION_LENGTH_MAX {
                schedule.make_urgent(urgent);
                let due = schedule.take_due(slots.len());
                assert!(due.is_sorted() && due.contains(&urgent));
                assert!(due.len() <= 321);
                seen.extend(due);
            }
            assert_eq!(seen, slots);
        }
    }

    #[test]
    fn busy_groups_get_no_beat_if_there_are_many() {
        for (count, expected) in [(100, 100), (1_000, 0)] {
            let mut schedule = BeatSchedule::default();
            for _ in 0..ROTATION_LENGTH_MAX {
                (0..count).for_each(|index| schedule.activate(Slot::at(index)));
                assert_eq!(schedule.take_due(count as usize).len(), expected);
            }
        }
    }
}
