//! Asks the components whether a group can sleep, and until when.

use super::Shard;
use super::common::{Cursor, Slot, earliest};
use super::replicas::{Sizes, Sleep};
use super::storage::evict_below;
use crate::id::Nanos;

/// The retry delay of a Raft timer that found the journal full.
const FULL_PAUSE: Nanos = Nanos::from_millis(5);

impl Shard {
    /// Wakes the groups that have work in this turn.
    pub(super) fn wake_due(&mut self) {
        let now = self.cx.now;

        self.replicas().expire_term_waits();
        self.replicas.quiescence.update_silence(now);
        let version = self.replicas.quiescence.version();
        if std::mem::replace(&mut self.checked_version, version) != version {
            for slot in self.replicas.groups.slots() {
                self.recheck(slot);
            }
        }
        while let Some((at, slot)) = self.replicas.groups.first_deadline()
            && at <= now
        {
            self.recheck(slot);
        }
        while let Some(slot) = self.replicas.groups.take_overdue(now) {
            self.recheck(slot);
        }
        let lsn = evict_below(&self.replicas, &self.cx.shape);
        self.replicas.groups.wake_below(lsn);
    }

    /// Ends a turn for the groups that have been active in their sleep. Returns whether any has woken.
    pub(super) fn end_activity(&mut self) -> bool {
        self.replicas.groups.drop_acknowledged();
        let mut has_woken = false;
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_active(&mut cursor) {
            if self.replicas.groups.end_activity(slot) {
                self.recheck(slot);
                has_woken |= self.replicas.groups.sleep_of(slot).is_none();
            }
        }
        has_woken
    }

    /// Updates a sleeping group's timeouts and peer liveness, and wakes it only if it has work.
    pub(super) fn recheck(&mut self, slot: Slot) {
        let now = self.cx.now;
        if self.replicas.groups.sleep_of(slot).is_none() {
            return;
        }
        self.replicas.groups.update_sleeper(slot);
        self.replicas.apply_liveness_to(slot);
        match self.plan_sleep(now, slot) {
            (sleep, true) if sleep.until > now => self.put_to_sleep(slot, sleep),
            _ => self.replicas.groups.wake(slot),
        }
    }

    /// Puts idle groups to sleep, and returns the earliest deadline of all groups.
    pub(super) fn settle_groups(&mut self) -> Nanos {
        let mut due = self.replicas.quiescence.deadline();
        let mut sizes = Sizes::default();
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_awake(&mut cursor) {
            match self.plan_sleep(self.cx.now, slot) {
                (sleep, true) => self.put_to_sleep(slot, sleep),
                (sleep, false) => {
                    due = due.min(sleep.until);
                    sizes += sleep.sizes;
                }
            }
        }
        sizes += self.replicas.groups.sleeping_sizes();
        self.replicas.sizes = sizes;
        let groups = &self.replicas.groups;
        let timer = groups.first_deadline().map(|(at, _)| at);
        earliest([timer, groups.acknowledgement_deadline()]).map_or(due, |at| due.min(at))
    }

    fn put_to_sleep(&mut self, slot: Slot, sleep: Sleep) {
        let groups = &mut self.replicas.groups;
        let floor = self.storage.writer(slot).evictable_from(&groups[slot]);
        groups.put_to_sleep(slot, sleep, floor);
    }

    /// A group's next deadline, and whether it has no work before that.
    pub(super) fn plan_sleep(&self, now: Nanos, slot: Slot) -> (Sleep, bool) {
        let (group, writer) = (&self.replicas.groups[slot], self.storage.writer(slot));
        // A timer that is still due found the journal full. Retrying at once would spin.
        let timer = Some(self.replicas.raft_deadline(slot)).filter(|at| *at > now);
        let due = timer.unwrap_or(now.after(FULL_PAUSE));
        let others = earliest([
            writer.deadline(),
            self.repair.group_deadline(slot, group),
            self.requests.group_deadline(slot),
        ]);
        let shape = &self.cx.shape;
        let sleep = Sleep {
            until: others.map_or(due, |others| due.min(others)),
            size_limit: writer.size_limit(group, shape),
            sizes: group.sizes(),
        };
        let is_idle = timer.is_some()
            && group.is_idle()
            && !self.repair.agreement(slot).is_due()
            && self.requests.is_idle(slot, group)
            && writer.is_idle(group, shape, evict_below(&self.replicas, shape));
        (sleep, is_idle)
    }
}
