//! Shares freed journal space fairly between the groups that this node follows.
//!
//! Otherwise a busy log would take all freed space before a rejected one retries. Each rejected
//! group reserves one flush's worth, in order of rejection, for as long as its leader keeps
//! retrying. Only a few groups hold a reservation at a time.

use crate::id::Nanos;
use crate::limits::{JOURNAL_FILE_SIZE, RUN_SIZE_MAX};
use crate::shard::common::Slot;

/// The reservations take at most half of a freed file. If they exceeded the journal, every other group
/// would be rejected however much is free, and would keep the queue long.
const WAITING_COUNT_MAX: usize = (JOURNAL_FILE_SIZE / 2) as usize / RUN_SIZE_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Waiting {
    slot: Slot,
    /// When the reservation expires.
    until: Nanos,
}

#[derive(Debug, Default)]
pub(super) struct SpaceQueue {
    waiting: Vec<Waiting>,
}

impl SpaceQueue {
    /// How many groups have a reservation before this one.
    pub(super) fn ahead_of(&self, now: Nanos, slot: Slot) -> usize {
        let before = self.waiting.iter();
        before
            .take_while(|waiting| waiting.slot != slot)
            .filter(|waiting| now < waiting.until)
            .count()
    }

    /// A group that stored some of its blocks goes to the back.
    pub(super) fn on_rejected(&mut self, now: Nanos, slot: Slot, has_some: bool, until: Nanos) {
        self.waiting.retain(|waiting| now < waiting.until);
        if has_some {
            self.on_served(slot);
        }
        let is_full = self.waiting.len() == WAITING_COUNT_MAX;
        let mut waiting = self.waiting.iter_mut();
        match waiting.find(|waiting| waiting.slot == slot) {
            Some(waiting) => waiting.until = until,
            None if is_full => {}
            None => self.waiting.push(Waiting { slot, until }),
        }
    }

    pub(super) fn on_served(&mut self, slot: Slot) {
        self.waiting.retain(|waiting| waiting.slot != slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNTIL: Nanos = Nanos(100);

    #[test]
    fn groups_are_served_in_order_of_rejection() {
        let mut queue = SpaceQueue::default();
        queue.on_rejected(Nanos(1), Slot::at(7), false, UNTIL);
        queue.on_rejected(Nanos(2), Slot::at(3), false, UNTIL);
        queue.on_rejected(Nanos(3), Slot::at(7), false, UNTIL);
        let ahead = |queue: &SpaceQueue| [7, 3, 5].map(|at| queue.ahead_of(Nanos(4), Slot::at(at)));
        assert_eq!(ahead(&queue), [0, 1, 2], "the first group has no reservation ahead of it");
        // A partly served group goes to the back.
        queue.on_rejected(Nanos(4), Slot::at(7), true, UNTIL);
        assert_eq!(ahead(&queue), [1, 0, 2]);
        queue.on_served(Slot::at(3));
        assert_eq!(ahead(&queue), [0, 1, 1]);
    }

    #[test]
    fn thousands_of_rejected_groups_leave_space_for_the_others() {
        let mut queue = SpaceQueue::default();
        for at in 0..5_000 {
            queue.on_rejected(Nanos(1), Slot::at(at), false, UNTIL);
        }
        let last = Slot::at(4_999);
        let reserved = queue.ahead_of(Nanos(2), last) * RUN_SIZE_MAX;
        assert_eq!(reserved as u64, JOURNAL_FILE_SIZE / 2);
        // A free place goes to the next group that retries.
        queue.on_served(Slot::at(0));
        queue.on_rejected(Nanos(2), last, false, UNTIL);
        assert_eq!(queue.ahead_of(Nanos(2), last), WAITING_COUNT_MAX - 1);
    }

    #[test]
    fn reservations_expire() {
        let mut queue = SpaceQueue::default();
        queue.on_rejected(Nanos(1), Slot::at(7), false, UNTIL);
        queue.on_rejected(Nanos(2), Slot::at(3), false, Nanos(200));
        assert_eq!(queue.ahead_of(Nanos(99), Slot::at(5)), 2);
        assert_eq!(queue.ahead_of(UNTIL, Slot::at(5)), 1);
        queue.on_rejected(UNTIL, Slot::at(5), false, Nanos(300));
        assert_eq!(queue.waiting.len(), 2, "reservations expire");
    }
}
