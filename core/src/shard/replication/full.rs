//! Keeps logs going, and lets trims free space, while disks are full.
//!
//! A node whose segment writes keep failing says so in its heartbeats. If the voters with room form a
//! quorum, it gives its logs away like a drained node, and lets them campaign first.
//!
//! A trim is a block, so it cannot pass records for which a follower has no room. Two rules cover that:
//!
//! - A leader whose records no quorum can store resigns. A follower without them wins, and drops them.
//! - A leader tells each full follower that lags where the log starts.

use std::collections::BTreeMap;

use super::Replication;
use crate::bugs::{self, Bug};
use crate::frame::Lane;
use crate::frame::peer::Restore;
use crate::id::{GroupId, Index, Nanos, NodeId, Offset};
use crate::shard::common::Slot;
use crate::shard::peers::WRITE_TIME_MAX;
use crate::shard::replicas::Fullness;
use crate::topology::CATALOG;

/// A disk is full once writes have failed for this long, and until none has for as long. That spans
/// two retries.
const SHORTAGE_DURATION: Nanos = Nanos::from_millis(1_000);

const CHECK_INTERVAL: Nanos = Nanos::from_millis(500);

/// How long a leader waits for full followers. Relocation may yet make room there.
const STUCK_TIMEOUT: Nanos = Nanos::from_millis(2_000);

/// Election timeouts that a node leaves to better candidates. It may be the only one that can win.
const YIELD_TIMEOUT_COUNT: u64 = 4;

/// Heartbeats report fullness as a write that never ends. Earlier releases take that for a stalled disk,
/// and move no leader there either.
const FULL_WRITE_TIMES: [(Fullness, Nanos); 2] =
    [(Fullness::Disk, Nanos(u64::MAX - 1)), (Fullness::Journal, Nanos(u64::MAX))];

/// A log whose uncommitted blocks wait for full followers.
#[derive(Clone, Copy, Debug)]
struct Stuck {
    commit: Index,
    since: Nanos,
    has_resigned: bool,
}

#[derive(Debug, Default)]
pub(super) struct FullWatch {
    /// When the current shortage was first and last seen.
    shortage: Option<(Nanos, Nanos)>,
    check_at: Nanos,
    stuck: BTreeMap<GroupId, Stuck>,
}

impl Replication<'_> {
    /// The `write_span` of this node's heartbeats.
    pub(super) fn reported_write_span(&self) -> Nanos {
        let own = self.replicas.full_nodes.get(&self.cx.config.me);
        let measured = self.replication.stall.writes.span(self.cx.now);
        match FULL_WRITE_TIMES.iter().find(|(level, _)| Some(level) == own) {
            Some((_, span)) => *span,
            // Peers move no leader to a disk that is this slow.
            None if self.is_overrun() => measured.max(WRITE_TIME_MAX),
            None => measured,
        }
    }

    pub(super) fn on_write_span(&mut self, peer: NodeId, reported: Nanos) {
        let level = FULL_WRITE_TIMES.iter().find(|(_, span)| *span == reported);
        self.set_fullness(peer, level.map(|(level, _)| *level));
    }

    /// Returns the previous level.
    pub(super) fn set_fullness(
        &mut self,
        node: NodeId,
        level: Option<Fullness>,
    ) -> Option<Fullness> {
        match level {
            Some(level) => self.replicas.full_nodes.insert(node, level),
            None => self.replicas.full_nodes.remove(&node),
        }
    }

    /// Needs no timer: there is a turn for every heartbeat.
    pub(crate) fn advance_fullness(&mut self) {
        let (now, me) = (self.cx.now, self.cx.config.me);
        self.update_own_fullness();
        if now < self.replication.full.check_at {
            return;
        }
        self.replication.full.check_at = now.after(CHECK_INTERVAL);
        let (peers, full_nodes) = (self.peers.nodes(), &mut self.replicas.full_nodes);
        full_nodes.retain(|node, _| *node == me || peers.contains(node));
        let stuck = std::mem::take(&mut self.replication.full.stuck);
        if full_nodes.is_empty() {
            return;
        }
        for slot in self.replicas.groups.slots() {
            self.announce_start(slot);
            self.resign_if_stuck(slot, stuck.get(&self.replicas.groups[slot].id()));
        }
    }

    fn update_own_fullness(&mut self) {
        let (now, shortage) = (self.cx.now, &mut self.replication.full.shortage);
        if self.storage.shortage().is_some() {
            shortage.get_or_insert((now, now)).1 = now;
        } else if shortage.is_none() {
            return;
        }
        shortage.take_if(|(_, last)| now.since(*last) >= SHORTAGE_DURATION);
        let lasts = shortage.is_some_and(|(first, last)| last.since(first) >= SHORTAGE_DURATION);
        let level = lasts.then(|| match self.replicas.journal.pressure().size_free {
            0 => Fullness::Journal,
            _ => Fullness::Disk,
        });
        let before = self.set_fullness(self.cx.config.me, level);
        if level > before {
            // Leaders must stop before they have sent more than the reserve for copies holds.
            self.peers.liveness.heartbeat_now(now);
        }
        if level.is_some() != before.is_some() {
            let text = match level {
                Some(_) => {
                    "segments cannot grow; leadership goes to nodes with room, if they form a majority"
                }
                None => "segments grow again",
            };
            self.cx.notice(text.into());
        }
    }

    /// Whether the other voters would make a better leader than this node.
    pub(super) fn should_yield(&self, slot: Slot) -> bool {
        let group = &self.replicas.groups[slot];
        let stuck = self.replication.full.stuck.get(&group.id());
        stuck.is_some_and(|stuck| stuck.has_resigned)
            || self.must_hand_over() && self.replicas.has_writable_quorum(group)
    }

    pub(super) fn must_hand_over(&self) -> bool {
        self.replicas.is_full(self.cx.config.me) && !bugs::is_on(Bug::FullNodeKeepsLeading)
    }

    /// Whether an election that is due should wait.
    pub(super) fn yields_election(&self, slot: Slot) -> bool {
        let delay = Nanos(YIELD_TIMEOUT_COUNT * self.peers.liveness.timeouts().election.0);
        let due = self.replicas.groups[slot].raft().deadline();
        self.should_yield(slot) && self.cx.now < due.after(delay)
    }

    /// Sends a `Restore` without a snapshot. Only releases that understand it report fullness.
    fn announce_start(&mut self, slot: Slot) {
        let group = &self.replicas.groups[slot];
        if group.trims().start() == Offset(0) || bugs::is_on(Bug::FullFollowerMissesTrim) {
            return;
        }
        for &peer in self.replicas.full_nodes.keys() {
            let progress = group.raft().progress(peer);
            if progress.is_some_and(|it| it.matched() < group.raft().commit())
                && self.peers.liveness.is_heard(self.cx.now, peer)
            {
                let frame = self.cx.encoder.frame(&Restore {
                    term: group.raft().term().0,
                    start: group.trims().start().0,
                    group: group.id().0,
                });
                self.cx.send(peer, Lane::Bulk, frame);
            }
        }
    }

    fn resign_if_stuck(&mut self, slot: Slot, before: Option<&Stuck>) {
        let (now, group) = (self.cx.now, &self.replicas.groups[slot]);
        let (id, commit, members) = (group.id(), group.raft().commit(), group.raft().membership());
        let is_heard = |node| self.peers.liveness.is_heard(now, node);
        if id == CATALOG
            || group.uncommitted_size() == 0
            || !self.replicas.needs_full_peer(group, Fullness::Journal)
            || !members.is_quorum(is_heard)
            || bugs::is_on(Bug::UnstorableRecordsBlockTrim)
        {
            return;
        }
        let mut stuck = *before.filter(|it| it.commit == commit).unwrap_or(&Stuck {
            commit,
            since: now,
            has_resigned: false,
        });
        if !group.raft().is_leader() {
            stuck.since = now;
        } else if now.since(stuck.since) >= STUCK_TIMEOUT {
            stuck.has_resigned = true;
            self.replicas().resign(slot);
        }
        self.replication.full.stuck.insert(id, stuck);
    }
}
