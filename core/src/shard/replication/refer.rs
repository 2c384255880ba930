//! Refers a lagging follower to another follower, which saves the leader the reads.
//!
//! This is safe because of the checksum chain. A source whose checksum at `last` matched in the
//! divergence check has the leader's log through `last`. A referral ends at a block that is
//! committed, and durable at the source, and it starts after a block that matches the leader. So
//! the follower gets exactly what AppendEntries would have brought, and any later leader has it
//! too.
//!
//! Only nearby nodes take part: a pull moves one chunk per round trip, while the leader pipelines.
//! A source that fails, or yields nothing for two seconds, is avoided with a backoff.

use std::collections::BTreeMap;

use super::Replication;
use crate::frame::Lane;
use crate::frame::peer::{ArchivedReferralEnd, Referral};
use crate::id::{GroupId, Index, Nanos, NodeId, Term};
use crate::limits::{PULL_COUNT_MAX, REFERRAL_ROUND_TRIP_MAX};
use crate::raft::ProgressState;
use crate::shard::common::{Backoff, Slot};

const RETRY_DELAY_MAX: Nanos = Nanos::from_millis(40_000);

#[derive(Clone, Copy, Debug)]
struct Referred {
    slot: Slot,
    peer: NodeId,
    source: NodeId,
    last: Index,
}

/// At most one referral per log and follower.
#[derive(Debug, Default)]
pub(super) struct Referrals {
    list: Vec<Referred>,
    /// Sources that failed, by slot, follower and source.
    failed: BTreeMap<(Slot, NodeId, NodeId), Backoff>,
}

impl Referrals {
    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.list.retain(|referred| referred.slot != slot);
    }

    /// A peer has reconnected. A referral may have been lost, which is not the source's fault.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.list.retain(|referred| referred.peer != peer);
        self.failed.retain(|(_, to, source), _| *to != peer && *source != peer);
    }

    fn take(&mut self, slot: Slot, peer: NodeId) -> Option<Referred> {
        let matches = |referred: &Referred| referred.slot == slot && referred.peer == peer;
        let at = self.list.iter().position(matches)?;
        Some(self.list.swap_remove(at))
    }

    fn record_failure(&mut self, now: Nanos, referred: Referred) {
        self.failed.retain(|_, backoff| !backoff.has_expired(now));
        let key = (referred.slot, referred.peer, referred.source);
        self.failed.entry(key).or_default().fail(now, RETRY_DELAY_MAX);
    }

    fn is_backed_off(&self, now: Nanos, slot: Slot, peer: NodeId, source: NodeId) -> bool {
        let backoff = self.failed.get(&(slot, peer, source));
        backoff.is_some_and(|backoff| now < backoff.until)
    }
}

impl Replication<'_> {
    /// Returns false if the leader must send the chunk itself.
    pub(super) fn refer(&mut self, slot: Slot, peer: NodeId, next: Index) -> bool {
        let now = self.cx.now;
        // A new request ends the previous referral.
        if let Some(before) = self.replication.referrals.take(slot, peer)
            && next <= before.last
        {
            self.replication.referrals.record_failure(now, before);
        }
        let raft = self.replicas.groups[slot].raft();
        let progress = raft.progress(peer).filter(|progress| progress.may_be_referred());
        if progress.is_none() || !self.is_near(peer) || self.transfer().is_move_limited(slot) {
            return false;
        }
        self.settle_referrals();
        let is_peers = |referred: &&Referred| referred.peer == peer;
        if self.replication.referrals.list.iter().filter(is_peers).count() >= PULL_COUNT_MAX {
            return false;
        }
        let Some((source, last, sum)) = self.source_for(slot, peer, next) else {
            return false;
        };
        let group = &self.replicas.groups[slot];
        let frame = self.cx.encoder.frame(&Referral {
            term: group.raft().term().0,
            first: next.0,
            last: last.0,
            source: source.0,
            group: group.id().0,
            sum,
        });
        self.cx.send(peer, Lane::Bulk, frame);
        self.replication.referrals.list.push(Referred { slot, peer, source, last });
        self.replicas().notify_raft(slot, |raft, _| raft.referred(now, peer, last));
        true
    }

    /// The least busy live source that has the block at `next`, with its last verified block.
    fn source_for(&self, slot: Slot, peer: NodeId, next: Index) -> Option<(NodeId, Index, u32)> {
        let now = self.cx.now;
        let group = &self.replicas.groups[slot];
        let others = group.raft().membership().others().filter(|source| *source != peer);
        let known = others.filter_map(|source| {
            let (last, sum) = self.repair.agreement(slot).agreed(source)?;
            let progress = group.raft().progress(source)?;
            let is_durable =
                progress.state() == ProgressState::Replicate && progress.matched() >= last;
            let is_live = self.peers.liveness.is_heard(now, source);
            let is_backed_off = self.replication.referrals.is_backed_off(now, slot, peer, source);
            let is_usable = is_live && self.is_near(source);
            let is_fit = next <= last && is_durable && is_usable && !is_backed_off;
            is_fit.then_some((source, last, sum))
        });
        known.min_by_key(|(source, ..)| {
            let referrals = self.replication.referrals.list.iter();
            referrals.filter(|referred| referred.source == *source).count()
        })
    }

    /// Two nodes that are near this one are near each other.
    fn is_near(&self, node: NodeId) -> bool {
        let span = self.peers.liveness.round_trip(node);
        span > Nanos(0) && span <= REFERRAL_ROUND_TRIP_MAX
    }

    /// Removes the referrals that have ended.
    fn settle_referrals(&mut self) {
        for referred in std::mem::take(&mut self.replication.referrals.list) {
            let raft = self.replicas.groups[referred.slot].raft();
            let Some(progress) = raft.progress(referred.peer) else {
                continue;
            };
            if matches!(progress.state(), ProgressState::Referred { .. }) {
                self.replication.referrals.list.push(referred);
            } else if progress.matched() < referred.last {
                self.replication.referrals.record_failure(self.cx.now, referred);
            }
        }
    }

    pub(crate) fn on_referral_end(&mut self, from: NodeId, body: &ArchivedReferralEnd) {
        let now = self.cx.now;
        let (term, source) = (Term(body.term.to_native()), NodeId(body.source.to_native()));
        let Some(slot) = self.replicas.active_slot(GroupId(body.group.to_native())) else {
            return;
        };
        let raft = self.replicas.groups[slot].raft();
        if !raft.is_leader() || raft.term() != term {
            return;
        }
        let Some(referred) = self.replication.referrals.take(slot, from) else {
            return;
        };
        if referred.source != source {
            // This is about an earlier referral.
            self.replication.referrals.list.push(referred);
            return;
        }
        self.replication.referrals.record_failure(now, referred);
        self.replicas().notify_raft(slot, |raft, _| raft.referral_ended(now, from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_double_the_backoff() {
        let (peer, source) = (NodeId(2), NodeId(3));
        let referred = Referred { slot: Slot::at(0), peer, source, last: Index(9) };
        let mut referrals = Referrals::default();
        let mut now = Nanos(0);
        let mut pauses = vec![];
        for _ in 0..5 {
            referrals.record_failure(now, referred);
            let begin = now;
            while referrals.is_backed_off(now, Slot::at(0), peer, source) {
                now = now.after(Backoff::FIRST);
            }
            pauses.push(now.since(begin).0 / Backoff::FIRST.0);
            // The next attempt takes a second to fail.
            now = now.after(Nanos::from_millis(1_000));
        }
        assert_eq!(pauses, [1, 2, 4, 8, 8]);
        now = now.after(RETRY_DELAY_MAX);
        referrals.record_failure(now, referred);
        assert!(!referrals.is_backed_off(now.after(Backoff::FIRST), Slot::at(0), peer, source));
    }
}
