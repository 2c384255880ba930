//! Queues the peers' checksums whose blocks must be read from a segment for the divergence check.
//!
//! A peer that returns after an outage announces an old block of every log. Each takes a large read, so all
//! at once would stall the shard.

use std::collections::BTreeMap;

use crate::id::{Nanos, NodeId};
use crate::shard::common::Slot;
use crate::shard::reader::ChecksumReport;

/// The pause between reads, unless one is urgent.
const PAUSE: Nanos = Nanos::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// The report belongs to a poll or a bisection.
    Urgent,
    Routine,
}

type Key = (Priority, Slot, NodeId);

#[derive(Debug, Default)]
pub(super) struct Unread {
    reports: BTreeMap<Key, ChecksumReport>,
    /// Routine reads continue after this one, so that every log gets its turn.
    last: Option<Key>,
    is_reading: bool,
    pause_end: Nanos,
}

impl Unread {
    /// Does nothing if such a report of that peer and log is already waiting.
    pub(super) fn push(&mut self, priority: Priority, slot: Slot, report: ChecksumReport) {
        let key = (priority, slot, report.from);
        self.reports.entry(key).or_insert(report);
    }

    /// A later block of the peer's log is compared instead.
    pub(super) fn cancel_routine(&mut self, slot: Slot, peer: NodeId) {
        self.reports.remove(&(Priority::Routine, slot, peer));
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.reports.retain(|(_, of, _), _| *of != slot);
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        match self.reports.keys().next().filter(|_| !self.is_reading)? {
            (Priority::Urgent, ..) => Some(Nanos(0)),
            (Priority::Routine, ..) => Some(self.pause_end),
        }
    }

    /// The report whose read is due.
    pub(super) fn take(&mut self, now: Nanos) -> Option<(Slot, ChecksumReport)> {
        self.deadline().filter(|due| *due <= now)?;
        let mut key = *self.reports.keys().next()?;
        if key.0 == Priority::Routine {
            let mut later = self.reports.keys().filter(|it| Some(**it) > self.last);
            key = later.next().copied().unwrap_or(key);
            self.last = Some(key);
        }
        Some((key.1, self.reports.remove(&key)?))
    }

    pub(super) fn on_read_started(&mut self) {
        self.is_reading = true;
    }

    pub(super) fn on_read_ended(&mut self, now: Nanos) {
        (self.is_reading, self.pause_end) = (false, now.after(PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Index;

    #[test]
    fn urgent_reports_come_first_and_repeated_ones_starve_no_log() {
        let report =
            ChecksumReport { from: NodeId(2), index: Index(1), sum: Some(0), is_asked: false };
        let mut unread = Unread::default();
        unread.push(Priority::Urgent, Slot::at(3), report);
        for expected in [3, 0, 1, 2, 0] {
            (0..3).for_each(|at| unread.push(Priority::Routine, Slot::at(at), report));
            assert_eq!(unread.take(Nanos(0)).unwrap().0, Slot::at(expected));
        }
    }
}
