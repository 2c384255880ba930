//! Catch-up from another follower, after a referral by the leader. `refer` explains why it is safe.
//!
//! One chunk per log is requested at a time, and only while less than a chunk waits for the local
//! disk. A timeout, a refusal, invalid blocks or a full journal end the pull with a `ReferralEnd`.
//! A new term or leader, or the same blocks from the leader, end it silently.

use super::Replication;
use super::follower::{AppendClaim, Supplier};
use crate::frame::Lane;
use crate::frame::code::BlockOutcome;
use crate::frame::peer::{ArchivedBlockReply, ArchivedReferral, ReferralEnd};
use crate::id::{GroupId, Index, Nanos, NodeId, Term};
use crate::limits::PULL_COUNT_MAX;
use crate::shard::common::{BlockRange, Slot};
use crate::shard::transfer::{FETCH_TIMEOUT, Incoming};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Requested {
        next: Index,
        number: u64,
        due: Nanos,
    },
    /// The blocks through `last` are received, but may not be durable.
    Storing {
        last: Index,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Pull {
    slot: Slot,
    leader: NodeId,
    term: Term,
    source: NodeId,
    last: Index,
    sum: u32,
    stage: Stage,
}

impl Pull {
    /// The blocks still to be fetched.
    fn range(&self, first: Index, previous_sum: Option<u32>) -> BlockRange {
        BlockRange { first, last: self.last, previous_sum, sum: self.sum }
    }
}

/// At most one pull per log.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    pub(super) list: Vec<Pull>,
    pub(super) taken_count: u64,
}

impl Pulls {
    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.list.retain(|pull| pull.slot != slot);
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        let due = self.list.iter().filter_map(|pull| match pull.stage {
            Stage::Requested { due, .. } => Some(due),
            Stage::Storing { .. } => None,
        });
        due.min()
    }

    /// The leader has sent these blocks itself, so it has given up on the source.
    pub(super) fn on_sent(&mut self, slot: Slot, first: Index, last: Index) {
        self.list.retain(|pull| match pull.stage {
            _ if pull.slot != slot => true,
            Stage::Requested { next, .. } => !(first..=last).contains(&next),
            Stage::Storing { last: stored } => !(first..=last).contains(&stored.next()),
        });
    }
}

impl Replication<'_> {
    pub(crate) fn on_referral(&mut self, from: NodeId, body: &ArchivedReferral) {
        let Some(slot) = self.replicas.active_slot(GroupId(body.group.to_native())) else {
            return;
        };
        let raft = self.replicas.groups[slot].raft();
        let term = Term(body.term.to_native());
        let leader = (term == raft.term()).then(|| raft.leader()).flatten();
        if term < raft.term() || leader.is_some_and(|leader| leader != from) {
            return;
        }
        let (first, last) = (Index(body.first.to_native()), Index(body.last.to_native()));
        let source = NodeId(body.source.to_native());
        // A replica that is catching up may not know the current members.
        let is_other = source != from && source != raft.me();
        if first == Index(0) || last < first || !is_other {
            self.cx.peer_fault_count += 1;
            return;
        }
        let pull = Pull {
            slot,
            leader: from,
            term,
            source,
            last,
            sum: body.sum.to_native(),
            stage: Stage::Storing { last: Index(0) },
        };
        if leader.is_none() {
            // The referral overtook the leader's first heartbeat.
            self.end_pull(pull);
            return;
        }
        // The latest referral wins.
        self.replication.pulls.list.retain(|pull| pull.slot != slot);
        let raft = self.replicas.groups[slot].raft();
        let known = raft.known_index();
        if known >= last {
            return; // The normal acknowledgement tells the leader.
        }
        let follows = first.0 - 1 <= known.0;
        let has_space = self.replication.pulls.list.len() < PULL_COUNT_MAX;
        if follows && has_space && !raft.possible_loss().is_any() {
            self.request_from_source(pull);
        } else {
            self.end_pull(pull);
        }
    }

    /// Requests the blocks after the last one known to match the leader.
    fn request_from_source(&mut self, mut pull: Pull) {
        let now = self.cx.now;
        let is_heard = self.peers.liveness.is_heard(now, pull.source);
        if !is_heard || self.transfer().is_move_limited(pull.slot) {
            self.end_pull(pull);
            return;
        }
        let group = &self.replicas.groups[pull.slot];
        let next = group.raft().known_index().next();
        let fragment = self.transfer.fragments.size_and_sum(group.id(), next);
        let range = pull.range(next, None);
        let number = self.transfer().request_blocks(pull.slot, pull.source, range, fragment);
        let due = now.after(FETCH_TIMEOUT);
        pull.stage = Stage::Requested { next, number, due };
        self.replication.pulls.list.push(pull);
    }

    /// Tells the leader that the source has failed.
    fn end_pull(&mut self, pull: Pull) {
        let frame = self.cx.encoder.frame(&ReferralEnd {
            term: pull.term.0,
            source: pull.source.0,
            group: self.replicas.groups[pull.slot].id().0,
        });
        self.cx.send(pull.leader, Lane::Control, frame);
    }

    /// Whether the leadership that made the referral still holds.
    fn is_current(&self, pull: &Pull) -> bool {
        let group = &self.replicas.groups[pull.slot];
        let is_led = group.raft().leader() == Some(pull.leader) && group.raft().term() == pull.term;
        is_led && !group.is_stopped()
    }

    /// Returns false if the reply belongs to no pull.
    pub(crate) fn on_pull_reply(
        &mut self,
        from: NodeId,
        body: &ArchivedBlockReply,
        sent: &Incoming<'_>,
    ) -> bool {
        let wanted = body.number.to_native();
        let matches = |pull: &Pull| {
            let is_asked =
                matches!(pull.stage, Stage::Requested { number, .. } if number == wanted);
            is_asked && pull.source == from
        };
        let Some(at) = self.replication.pulls.list.iter().position(matches) else {
            return false;
        };
        let pull = self.replication.pulls.list.swap_remove(at);
        if !self.is_current(&pull) {
            return true;
        }
        match self.take_pulled(pull, body, sent) {
            // The source can resume where the connection broke.
            None if sent.is_cut => self.request_from_source(pull),
            // The normal acknowledgement tells the leader.
            Some(last) if last >= pull.last => {}
            Some(last) => {
                let stage = Stage::Storing { last };
                self.replication.pulls.list.push(Pull { stage, ..pull });
            }
            None => self.end_pull(pull),
        }
        true
    }

    /// Validates and stores a reply. Returns the last matching index, or `None` unless all of the
    /// reply was stored.
    fn take_pulled(
        &mut self,
        pull: Pull,
        body: &ArchivedBlockReply,
        sent: &Incoming<'_>,
    ) -> Option<Index> {
        let Stage::Requested { next, .. } = pull.stage else {
            unreachable!("the blocks were requested")
        };
        let group = &self.replicas.groups[pull.slot];
        let before = Index(next.0 - 1);
        let matches = (body.group.to_native(), body.first.to_native()) == (group.id().0, next.0);
        if BlockOutcome::from_code(body.outcome) != Some(BlockOutcome::Found) && matches {
            return None;
        }
        // The tail may have moved past it with blocks from the leader.
        let base = group.tail().base_at(before)?;
        let group = group.id();
        let (payload, count) = self.transfer.fragments.join(group, next, sent)?;
        if sent.is_cut && count == 0 {
            return None;
        }
        let range = pull.range(next, Some(base.sum));
        let (true, Ok(checked)) = (matches, range.validate(group, &payload, count)) else {
            self.on_bad_blocks(group, next, sent);
            return None;
        };
        let claim = AppendClaim {
            supplier: Supplier::Source,
            term: pull.term,
            prev_index: before,
            prev_term: base.term,
            commit: pull.last,
        };
        self.take_blocks(pull.slot, &claim, &checked);
        let known = self.replicas.groups[pull.slot].raft().known_index();
        let is_here = known >= checked.last()?.header().index;
        self.replication.pulls.taken_count += u64::from(is_here);
        is_here.then_some(known)
    }

    fn is_disk_keeping_up(&self, slot: Slot, last: Index) -> bool {
        let group = &self.replicas.groups[slot];
        let waiting = group.tail().size_between(group.raft().durable(), last);
        waiting < self.cx.shape.catch_up_size as u64
    }

    pub(crate) fn advance_pulls(&mut self) {
        for pull in std::mem::take(&mut self.replication.pulls.list) {
            if !self.is_current(&pull) {
                continue;
            }
            match pull.stage {
                Stage::Requested { due, .. } if due <= self.cx.now => self.end_pull(pull),
                Stage::Storing { last } if self.is_disk_keeping_up(pull.slot, last) => {
                    self.request_from_source(pull);
                }
                Stage::Requested { .. } | Stage::Storing { .. } => {
                    self.replication.pulls.list.push(pull)
                }
            }
        }
    }
}
