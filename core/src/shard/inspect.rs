//! The simulator's view of a shard.

use super::Shard;
use super::common::Slot;
use super::storage::evict_below;
use crate::id::{GroupId, Nanos};
use crate::log::HardState;
use crate::raft::{Raft, Timeouts};

impl Shard {
    /// Moves the result of a fetch's read to where a node would have read it.
    pub fn place_read(&mut self, load: super::LoadId, bytes: bytes::Bytes) -> bytes::Bytes {
        let is_wanted = self.reader.is_cached(load, &self.replicas) && !bytes.is_empty();
        let Some(mut memory) = is_wanted.then(|| self.read_memory(bytes.len())).flatten() else {
            return bytes;
        };
        memory.extend_from_slice(&bytes);
        memory.freeze()
    }

    pub fn rafts(&self) -> impl Iterator<Item = &Raft> + Clone {
        self.replicas.groups.iter().map(|group| group.raft())
    }

    /// See [`Raft::disable_pre_vote`]. Applies to the replicas that the shard has now.
    #[cfg(feature = "sim")]
    pub(crate) fn disable_pre_vote(&mut self) {
        for slot in self.replicas.groups.slots() {
            self.replicas.groups[slot].disable_pre_vote();
        }
    }

    #[cfg(test)]
    pub(crate) fn bound_election_timeout(&mut self, min: Nanos, max: Nanos) {
        self.peers.liveness.set_bounds(min, max);
    }

    /// The replicas that would serve a read by their lease.
    pub(crate) fn lease_holders(&self, now: Nanos) -> impl Iterator<Item = &Raft> {
        let groups = self.replicas.groups.iter();
        groups.filter(move |group| group.holds_lease(now)).map(|group| group.raft())
    }

    /// Includes the replicas that are being deleted.
    pub(crate) fn stored_rafts(&self) -> impl Iterator<Item = &Raft> + Clone {
        self.replicas.groups.iter_with_retired().map(|group| group.raft())
    }

    /// The term and vote that a new replica of this group would start with.
    pub(crate) fn inherited_vote(&self, group: GroupId) -> HardState {
        self.replicas.journal.hard_state(group)
    }

    /// The first offset of the log at this position in [`rafts`](Self::rafts).
    pub(crate) fn start_of(&self, at: usize) -> u64 {
        let group = self.replicas.groups.iter().nth(at);
        group.expect("the log exists").trims().start().0
    }

    /// The latest timeouts. Sleeping groups may have older ones.
    pub(crate) fn timeouts(&self) -> Timeouts {
        self.peers.liveness.timeouts()
    }

    /// When the first log's Raft times out, given the heartbeats that it has not been told of yet.
    pub(crate) fn election_deadline(&self) -> Option<Nanos> {
        let slot = *self.replicas.groups.slots().first()?;
        let mut raft = self.replicas.groups[slot].raft().clone();
        self.replicas.quiescence.apply_to(slot, &mut raft);
        Some(raft.deadline())
    }

    /// Whether no divergence was found.
    pub(crate) fn has_no_divergence(&self) -> bool {
        let groups = &self.replicas.groups;
        let agrees =
            |slot| !groups[slot].is_stopped() && self.repair.agreement(slot).has_no_difference();
        groups.slots().into_iter().all(agrees)
    }

    /// Chunks received from another follower.
    pub(crate) fn pulled_count(&self) -> u64 {
        self.replication.pulled_count()
    }

    /// Transfers resumed inside a block.
    pub(crate) fn joined_count(&self) -> u64 {
        self.transfer.fragments.joined_count
    }

    #[cfg(test)]
    pub(crate) fn epoch(&self) -> u64 {
        self.replicas.quiescence.epoch()
    }

    /// How much longer this node takes no log, because it was overrun.
    pub(crate) fn remaining_rest(&self) -> Nanos {
        self.replication.overload.rests_until.since(self.cx.now)
    }

    pub(crate) fn balance_move_count(&self) -> u64 {
        self.replication.balancer.move_count
    }

    /// Whether a peer reported a loss that recovery had not found.
    pub(crate) fn has_peer_reported_loss(&self) -> bool {
        self.replicas.has_lost()
    }

    pub(crate) fn is_journal_full(&self) -> bool {
        self.replicas.journal.pressure().size_free == 0
    }

    /// How often a group's timer and sleep have been planned.
    #[must_use]
    pub fn review_count(&self) -> u64 {
        self.replicas.groups.review_count
    }

    /// Whether all groups sleep.
    #[cfg(test)]
    pub(crate) fn is_asleep(&self) -> bool {
        self.replicas.groups.are_all_asleep()
    }

    /// Panics if a component's invariant or limit is broken.
    pub(crate) fn assert_bounded(&self) {
        let replica_count = self.rafts().map(|raft| raft.voters().len()).sum();
        self.replicas.assert_invariants();
        self.replicas.journal.cache.assert_invariants();
        self.peers.assert_invariants();
        self.reader.assert_invariants(replica_count);
        self.storage.assert_invariants();
        self.requests.assert_invariants();
        self.transfer.assert_invariants();
        self.repair.assert_invariants();
        self.replication.assert_invariants();
        // Otherwise the next turn rechecks every group.
        if self.replicas.quiescence.version() == self.checked_version {
            self.assert_sleepers_idle();
        }
    }

    fn assert_sleepers_idle(&self) {
        let groups = &self.replicas.groups;
        let below = evict_below(&self.replicas, &self.cx.shape);
        for slot in groups.slots() {
            let floor = self.storage.writer(slot).evictable_from(&groups[slot]);
            if let Some(sleep) = groups.sleep_of(slot)
                && !groups.is_active(slot)
                && floor.is_none_or(|lsn| lsn >= below)
            {
                // No timer is due at time 0, so only work that does not depend on time shows.
                let (planned, is_idle) = self.plan_sleep(Nanos(0), slot);
                assert!(is_idle, "a sleeping group has work");
                assert_eq!(planned.sizes, sleep.sizes, "a sleeping group's sizes are not counted");
                assert!(
                    sleep.size_limit <= planned.size_limit,
                    "a sleeping group's limit is too high"
                );
                assert!(
                    sleep.until <= planned.until || self.may_pass(slot, planned.until),
                    "a sleeping group misses its deadline"
                );
            }
        }
    }

    /// Whether a group may have this deadline without a timer for it.
    fn may_pass(&self, slot: Slot, deadline: Nanos) -> bool {
        let groups = &self.replicas.groups;
        let raft = groups[slot].raft();
        let until = groups.sleep_of(slot).expect("the group sleeps").until;
        if !raft.is_leader() {
            // Each message from the leader draws a new jitter, and the timer keeps an earlier draw.
            return until <= deadline.after(raft.timeouts().spread);
        }
        let is_timed = |peer| {
            let due = raft.progress(peer).and_then(|it| it.deadline(raft.timeouts()));
            due.is_none_or(|due| until <= due) || groups.is_timed_by_peer(slot, peer)
        };
        deadline == raft.busy_deadline() && raft.membership().others().all(is_timed)
    }
}
