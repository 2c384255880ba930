//! Hands leadership over when this node's disk stalls and the peers' disks do not.
//!
//! Each step needs a quorum of peers whose recent writes were much faster, so nothing moves when
//! all disks are slow. With election timeout T, and by the age of the oldest journal write:
//!
//! - at T/2, a commit without this disk marks it as outpaced; an idle leader probes with a no-op;
//! - at T, an outpaced node declares a stall and transfers its logs;
//! - T later, it resigns from those that remain.
//!
//! It does not campaign until that write completes, because its own vote could not become durable.

use std::collections::VecDeque;

use super::Replication;
use crate::fitness::{FAULT_AFTER, Obstacle};
use crate::id::{Index, Nanos};
use crate::log::journal::WriteId;
use crate::shard::Effect;
use crate::shard::common::Slot;

/// A write's duration counts for one to two windows.
const WINDOW: Nanos = Nanos::from_millis(10_000);

/// The least time between two declared stalls.
const PAUSE: Nanos = WINDOW;

/// A write this old raises an alarm, on any node.
const ALARM_AFTER: Nanos = Nanos::from_millis(1_000);

/// The timings of journal writes.
#[derive(Debug)]
pub(crate) struct Writes {
    /// With their submission times, oldest first.
    in_flight: VecDeque<(WriteId, Nanos)>,
    /// When the durable-LSN marker's write in flight began. An idle shard has no other.
    pub(crate) marker_since: Option<Nanos>,
    /// The slowest write of this window and of the previous one.
    current: Nanos,
    previous: Nanos,
    rotate_at: Nanos,
}

impl Writes {
    fn new(now: Nanos) -> Self {
        Self {
            in_flight: VecDeque::new(),
            marker_since: None,
            current: Nanos(0),
            previous: Nanos(0),
            rotate_at: now.after(WINDOW),
        }
    }

    pub(crate) fn submit(&mut self, now: Nanos, write: WriteId) {
        self.in_flight.push_back((write, now));
    }

    /// Returns the write's duration. The event loop's own lateness is not counted against the disk.
    pub(crate) fn stored(&mut self, now: Nanos, late: Nanos, write: WriteId) -> Nanos {
        let at = self.in_flight.iter().position(|(id, _)| *id == write);
        let at = at.expect("the write is in flight");
        let (_, submitted_at) = self.in_flight.remove(at).expect("checked above");
        let span = Nanos(now.since(submitted_at).0.saturating_sub(late.0));
        self.current = self.current.max(span);
        span
    }

    fn rotate(&mut self, now: Nanos) {
        if now >= self.rotate_at {
            self.rotate_at = now.after(WINDOW);
            self.previous = std::mem::take(&mut self.current);
        }
    }

    fn oldest(&self) -> Option<(WriteId, Nanos)> {
        self.in_flight.front().copied()
    }

    /// The age of the oldest write in flight, or 0.
    pub(super) fn age(&self, now: Nanos) -> Nanos {
        self.oldest().map_or(Nanos(0), |(_, submitted_at)| now.since(submitted_at))
    }

    /// The same, including the marker's write.
    fn wait(&self, now: Nanos) -> Nanos {
        self.age(now).max(now.since(self.marker_since.unwrap_or(now)))
    }

    /// The slowest recent write, including those in flight.
    pub(super) fn span(&self, now: Nanos) -> Nanos {
        self.current.max(self.previous).max(self.wait(now))
    }
}

/// The write for which each step was last taken.
#[derive(Debug)]
pub(super) struct Stall {
    pub(super) writes: Writes,
    outpaced: Option<WriteId>,
    probed: Option<WriteId>,
    declared: Option<(WriteId, Nanos)>,
    pause_until: Nanos,
}

impl Stall {
    pub(super) fn new(now: Nanos) -> Self {
        Self {
            writes: Writes::new(now),
            outpaced: None,
            probed: None,
            declared: None,
            pause_until: now,
        }
    }

    /// Whether the write that caused a handover is still in flight.
    pub(super) fn is_declared(&self) -> bool {
        let declared = self.declared.map(|(write, _)| write);
        declared.is_some() && declared == self.writes.oldest().map(|(write, _)| write)
    }

    pub(super) fn obstacle(&self, now: Nanos) -> Option<Obstacle> {
        match self.writes.wait(now) {
            wait if wait >= FAULT_AFTER => Some(Obstacle::DiskHung),
            wait => (wait >= ALARM_AFTER || self.is_declared()).then_some(Obstacle::DiskSlow),
        }
    }

    pub(super) fn alarm(&self, now: Nanos) -> Option<String> {
        self.obstacle(now)?;
        let millis = self.writes.wait(now).0 / 1_000_000;
        let led = match self.is_declared() {
            true => "; leadership was handed over",
            false => "",
        };
        Some(format!("disk stalls: a journal write has been pending for {millis} ms{led}"))
    }
}

impl Replication<'_> {
    /// Checks whether a commit happened without this node's disk.
    pub(crate) fn note_outpaced(&mut self, slot: Slot, index: Index) {
        let raft = self.replicas.groups[slot].raft();
        let is_half_over = self.replication.stall.writes.age(self.cx.now).0
            >= self.peers.liveness.timeouts().election.0 / 2;
        if raft.is_leader() && index > raft.durable() && is_half_over {
            self.replication.stall.outpaced =
                self.replication.stall.writes.oldest().map(|(write, _)| write);
        }
    }

    pub(crate) fn advance_stall(&mut self) {
        let now = self.cx.now;
        self.replication.stall.writes.rotate(now);
        let Some((write, submitted_at)) = self.replication.stall.writes.oldest() else {
            return;
        };
        let (age, timeout) = (now.since(submitted_at), self.peers.liveness.timeouts().election);
        if age.0 < timeout.0 / 2 {
            return;
        }
        let slots = self.replaceable_leaders(age);
        if slots.is_empty() {
            return;
        }
        if let Some((declared, since)) = self.replication.stall.declared
            && declared == write
        {
            if now.since(since) >= timeout {
                // No transfer succeeded. Staying leader would prevent an election.
                for slot in slots {
                    self.replicas().resign(slot);
                }
            }
            return;
        }
        if now < self.replication.stall.pause_until {
            return;
        }
        if self.replication.stall.outpaced != Some(write) {
            self.probe_disks(write, slots);
            return;
        }
        if age < timeout {
            return;
        }
        self.replication.stall.declared = Some((write, now));
        self.replication.stall.pause_until = now.after(PAUSE);
        self.cx.effects.list.extend(self.replication.stall.alarm(now).map(Effect::Notice));
        for slot in slots {
            let has_faster_disk = |peer| self.peers.liveness.has_faster_disk(now, peer, age);
            if let Some(to) = self.successor(slot, has_faster_disk) {
                self.replicas().try_transfer(slot, to);
            }
        }
    }

    /// Proposes one no-op per stalled write, so that idle peers can show that their disks work.
    fn probe_disks(&mut self, write: WriteId, slots: Vec<Slot>) {
        if self.replication.stall.probed == Some(write) {
            return;
        }
        let may_propose = |slot: &Slot| {
            let raft = self.replicas.groups[*slot].raft();
            raft.can_propose() == Ok(()) && raft.tail().last_term() == raft.term()
        };
        if let Some(slot) = slots.into_iter().find(may_propose) {
            self.replication.stall.probed = Some(write);
            self.replicas().put_no_op(slot);
        }
    }

    /// The groups led here in which peers with fast disks form a quorum without this node.
    fn replaceable_leaders(&self, age: Nanos) -> Vec<Slot> {
        let now = self.cx.now;
        let groups = &self.replicas.groups;
        let has_faster_disk = |peer| self.peers.liveness.has_faster_disk(now, peer, age);
        // Saves a scan of all groups when every disk is slow.
        if !groups.memberships().any(|it| it.is_quorum(has_faster_disk)) {
            return Vec::new();
        }
        let mut slots = groups.slots();
        slots.retain(|slot| {
            let raft = groups[*slot].raft();
            raft.is_leader() && raft.membership().is_quorum(has_faster_disk)
        });
        slots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Nanos = Nanos::from_millis;

    #[test]
    fn the_age_is_of_the_oldest_write_and_the_slowest_is_of_all() {
        let mut writes = Writes::new(MS(0));
        assert_eq!((writes.age(MS(9)), writes.span(MS(9))), (MS(0), MS(0)));
        writes.submit(MS(10), WriteId(1));
        writes.submit(MS(12), WriteId(2));
        writes.stored(MS(15), MS(0), WriteId(2));
        assert_eq!((writes.age(MS(20)), writes.span(MS(20))), (MS(10), MS(10)));
        writes.stored(MS(30), MS(0), WriteId(1));
        assert_eq!((writes.age(MS(40)), writes.span(MS(40))), (MS(0), MS(20)));
    }

    #[test]
    fn an_event_loop_stall_is_not_a_disk_stall() {
        let mut writes = Writes::new(MS(0));
        writes.submit(MS(10), WriteId(1));
        writes.stored(MS(2_010), MS(1_990), WriteId(1));
        assert_eq!(writes.span(MS(2_010)), MS(10));
    }

    #[test]
    fn a_slow_write_is_forgotten_after_two_windows() {
        let mut writes = Writes::new(MS(0));
        writes.submit(MS(10), WriteId(1));
        writes.stored(MS(510), MS(0), WriteId(1));
        for (at, span) in [(9_999, 500), (10_000, 500), (19_000, 500), (20_000, 0)] {
            writes.rotate(MS(at));
            assert_eq!(writes.span(MS(at)), MS(span), "at {at} ms");
        }
    }

    #[test]
    fn a_declared_stall_ends_with_its_write() {
        let mut stall = Stall::new(MS(0));
        stall.writes.submit(MS(0), WriteId(1));
        stall.writes.submit(MS(1), WriteId(2));
        assert_eq!(stall.alarm(MS(900)), None);
        stall.declared = Some((WriteId(1), MS(100)));
        let alarm = stall.alarm(MS(1_250)).expect("it stalls");
        assert!(alarm.contains("1250 ms; leadership was handed over"), "{alarm}");
        stall.writes.stored(MS(1_300), MS(0), WriteId(1));
        assert!(!stall.is_declared(), "the next write is another stall");
        assert_eq!(
            stall.alarm(MS(1_300)),
            Some("disk stalls: a journal write has been pending for 1299 ms".into())
        );
    }
}
