//! Fills the gaps that recovery found in a log, lowest first, with blocks from peers.
//!
//! Meanwhile Raft runs unsure on the log before the first gap: it follows, but neither votes nor
//! campaigns. A block after a gap may be the only valid copy of a committed block. It is kept until
//! a leader overwrites it, or until the journal is full and there is a leader. A fetch ends in one
//! of four ways:
//!
//! - The blocks arrive. Once they are durable, the log extends to the next gap.
//! - A peer has trimmed them. The log skips to that peer's snapshot, but only if the local blocks
//!   after the gap link to it and hold a committed trim that covers it.
//! - Every member has answered, and no quorum ever had the last block, or the operator has accepted
//!   the loss. The blocks after the gap are dropped.
//! - Otherwise an alarm is raised and the fetch is retried.
//!
//! No leader is needed: the replica whose first gap is highest can fill the others' first gaps.

use std::fmt::Write as _;

use bytes::Bytes;

use super::Repair;
use crate::id::{GroupId, Lsn, Nanos};
use crate::log::Place;
use crate::log::block::Block;
use crate::log::checkpoint::Checkpoint;
use crate::log::pieces::Pieces;
use crate::shard::common::{
    Cursor, FetchFailure, Slot, are_linked, describe_failures, have_all_failed, valid_blocks,
};
use crate::shard::replicas::configuration_of;
use crate::shard::replicas::{GapStage, Gaps, Group};
use crate::shard::transfer::{Fetched, Requester, Snapshot};

/// A peer may have returned, or filled a gap of its own.
const RETRY_DELAY: Nanos = Nanos::from_millis(200);

impl Repair<'_> {
    pub(crate) fn advance_gaps(&mut self) {
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_awake(&mut cursor) {
            if self.replicas.groups[slot].gaps().is_none()
                || self.replicas.groups[slot].is_retired()
            {
                continue;
            }
            // The blocks after a gap may be what fills the journal. A leader has all committed
            // ones.
            if !self.replicas.journal.takes_copies(0)
                && self.replicas.groups[slot].raft().leader().is_some()
            {
                self.abandon_gaps(slot);
            }
            let Some(gaps) = self.replicas.groups[slot].gaps_mut() else {
                continue;
            };
            if matches!(gaps.stage, GapStage::Due(due) if due <= self.cx.now) {
                gaps.stage = GapStage::Fetching(Vec::new());
                // The previous checksum is unknown: the lost blocks may have replaced that block.
                let range = gaps.range(gaps.first.first, None);
                self.transfer().fetch(slot, Requester::Gap, range);
            }
        }
    }

    /// Drops the blocks after the gaps. Raft's loss flags are then the only record that they
    /// existed.
    pub(crate) fn abandon_gaps(&mut self, slot: Slot) {
        if self.replicas.groups[slot].gaps().is_some() {
            self.replicas.groups[slot].abandon_gaps();
            self.replicas.is_reclaim_due = true;
            self.replicas().notify_raft(slot, |raft, out| raft.let_go(out));
        }
    }

    pub(super) fn on_gap_fetched(&mut self, slot: Slot, fetched: &Fetched) {
        let now = self.cx.now;
        // The gap may be gone, or this may answer an older fetch.
        let Some(gaps) = self.replicas.groups[slot].gaps_mut() else {
            return;
        };
        let GapStage::Fetching(received) = &mut gaps.stage else {
            return;
        };
        if fetched.range.sum != gaps.first.sum || fetched.range.last != gaps.first.last {
            return;
        }
        received.extend(fetched.blocks.iter().cloned());
        let all: Vec<Bytes> = received.clone();
        let all: Vec<_> = valid_blocks(&all).collect();
        let last = all.last().map(|block| *block.header());
        gaps.failures.clone_from(&fetched.failures);
        match last {
            Some(last) if last.index == gaps.first.last => {
                let is_put = self.fill(slot, &all);
                let gaps = self.replicas.groups[slot].gaps_mut().expect("checked above");
                gaps.stage = match is_put {
                    true => GapStage::Put,
                    false => GapStage::Due(now.after(RETRY_DELAY)),
                };
            }
            // The gap is larger than one fetch.
            Some(last) if !fetched.blocks.is_empty() => {
                let range = gaps.range(last.index.next(), Some(last.sum));
                self.transfer().fetch(slot, Requester::Gap, range);
            }
            _ => {
                gaps.stage = GapStage::Due(now.after(RETRY_DELAY));
                if !self.skip_trimmed_gap(slot, fetched) {
                    self.maybe_give_up(slot);
                }
            }
        }
    }

    /// Without a leader, skips to the snapshot of a peer that has trimmed the gap, if the local
    /// blocks confirm it. Returns whether it did.
    fn skip_trimmed_gap(&mut self, slot: Slot, fetched: &Fetched) -> bool {
        let group = &self.replicas.groups[slot];
        // A lost vote also means an unknown term, which must be recovered first.
        let is_led = group.raft().leader().is_some() || group.raft().possible_loss().vote;
        let is_busy = group.is_stopped() || !self.storage.writer(slot).may_be_dropped();
        if is_led || is_busy {
            return false;
        }
        let heads = fetched.heads.iter();
        let heads = heads.filter_map(|head| Snapshot::check(&self.cx.config, group.id(), head));
        let fitting = heads.filter_map(|from| checkpoint_after_gap(group, &from));
        let last = fitting.max_by_key(|(checkpoint, _)| checkpoint.index);
        let Some((checkpoint, pieces)) = last else {
            return false;
        };
        let base = checkpoint.base();
        let mut gaps = self.replicas.groups[slot].take_gaps().expect("the group has a gap");
        let Some(lsn) = self.storage().install_snapshot(slot, checkpoint) else {
            self.replicas.groups[slot].resume_gaps(gaps);
            return false;
        };
        (gaps.pieces, gaps.stage) = (pieces, GapStage::Skipped(lsn));
        let group = &mut self.replicas.groups[slot];
        group.resume_gaps(gaps);
        let members = configuration_of(group.log(), group.producers(), base.index);
        self.replicas().notify_raft(slot, |raft, out| {
            raft.install(None, base, members, lsn, out);
        });
        let group = &mut self.replicas.groups[slot];
        group.on_raft_reset(lsn);
        let log = self.replicas.groups[slot].name();
        let text =
            format!("log {log}: lost blocks up to {} are trimmed and need no repair", base.index);
        self.cx.notice(text);
        true
    }

    /// Writes all blocks of the first gap. False if the journal is full or they do not fit the gap.
    fn fill(&mut self, slot: Slot, received: &[Block<'_>]) -> bool {
        self.replicas().close_block();
        let mut put: Vec<(Block<'_>, Place)> = Vec::new();
        for block in received {
            // The last free space is reserved for votes, without which no leader can be followed.
            let has_space = self.replicas.journal.takes_copies(0);
            let place = has_space.then(|| self.replicas.journal.carry_block(block)).flatten();
            let Some(place) = place else {
                return false;
            };
            put.push((*block, place));
        }
        let gaps = self.replicas.groups[slot].gaps_mut();
        gaps.is_some_and(|gaps| gaps.pieces.fill(&put))
    }

    /// Returns how many of a leader's blocks to append normally. Blocks that exactly fill the gap
    /// are written as copies instead: appending would drop the blocks after it, which a peer may
    /// need.
    pub(crate) fn fill_from_leader(&mut self, slot: Slot, checked: &[Block<'_>]) -> usize {
        let group = &mut self.replicas.groups[slot];
        let Some(gaps) = group.gaps() else {
            return checked.len();
        };
        let first = gaps.first.first;
        let is_below = |block: &Block<'_>| block.header().index < first;
        let count = checked.partition_point(is_below);
        let last = checked.partition_point(|block| block.header().index <= gaps.first.last);
        let missing = &checked[count..last];
        let fills_gap = match gaps.stage {
            // Already being written.
            GapStage::Put => missing.iter().all(|block| {
                let header = block.header();
                gaps.keeps(header.index, header.sum)
            }),
            GapStage::Due(_) | GapStage::Fetching(_) => {
                let before = group.raft().tail();
                let begins = before.last_index().next() == first
                    && missing.first().is_some_and(|block| block.header().index == first);
                let ends = missing.last().is_some_and(|block| {
                    (block.header().index, block.header().sum) == (gaps.first.last, gaps.first.sum)
                });
                let before = Some(before.last_sum());
                let match_gap = begins && ends && are_linked(missing, before);
                match_gap && self.fill(slot, missing)
            }
            GapStage::Skipped(_) => false,
        };
        if !fills_gap {
            return checked.len();
        }
        let gaps = self.replicas.groups[slot].gaps_mut().expect("checked above");
        gaps.stage = GapStage::Put;
        count
    }

    /// Extends each log over a gap whose blocks have become durable.
    pub(crate) fn settle_gaps(&mut self, durable: Lsn) {
        let now = self.cx.now;
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_awake(&mut cursor) {
            if self.replicas.groups[slot].gaps().is_none()
                || self.replicas.groups[slot].is_retired()
            {
                continue;
            }
            let is_put = |gaps: &Gaps| match gaps.stage {
                GapStage::Put => gaps.pieces.is_durable(durable),
                GapStage::Skipped(lsn) => lsn < durable,
                GapStage::Due(_) | GapStage::Fetching(_) => false,
            };
            let group = &mut self.replicas.groups[slot];
            if !group.gaps().is_some_and(is_put) {
                continue;
            }
            let mut gaps = group.take_gaps().expect("checked above");
            // The checksums link, but the blocks are not a valid log. A leader will overwrite them.
            let Ok(prefix) = gaps.pieces.prefix() else {
                self.replicas.groups[slot].abandon_gaps();
                continue;
            };
            let next_gap = gaps.pieces.holes().first().copied();
            // The fetched blocks may show that a block before the gap had been truncated.
            let end = prefix.tail.last_index().next();
            let is_as_found = self.replicas.groups[slot].raft().last().next() == gaps.first.first;
            let is_truncated = is_as_found && end < gaps.first.first;
            let mut is_restored = false;
            self.replicas().notify_raft(slot, |raft, out| {
                if is_truncated && !raft.overrule(end, out) {
                    return;
                }
                let members = prefix.producers.configurations_after(raft.last());
                is_restored =
                    raft.restored(prefix.tail, &members, prefix.commit, next_gap.is_none(), out);
            });
            if !is_restored {
                // Their term may be lost, and not recovered yet.
                let group = &mut self.replicas.groups[slot];
                match group.raft().leader() {
                    None => group.resume_gaps(gaps),
                    Some(_) => group.abandon_gaps(),
                }
                continue;
            }
            let group = &mut self.replicas.groups[slot];
            group.on_gap_filled(prefix.producers, prefix.trims);
            if let Some(first) = next_gap {
                (gaps.first, gaps.stage) = (first, GapStage::Due(now));
                group.resume_gaps(gaps);
            }
            self.replicas.is_reclaim_due = true;
        }
    }

    /// Drops the blocks after a gap if all members have answered and its last block cannot have
    /// been committed, or the loss is accepted. Raft decides about the earlier blocks of the gap.
    fn maybe_give_up(&mut self, slot: Slot) {
        let gaps = self.replicas.groups[slot].gaps();
        let Some(failures) = gaps.map(|gaps| &gaps.failures) else {
            return;
        };
        let is_accepted = self.replicas.groups[slot].raft().goes_on_with_loss();
        let has_answered = |failure: &FetchFailure| match failure {
            FetchFailure::Absent | FetchFailure::Lost => true,
            // The local blocks do not confirm the trim, so a leader must.
            FetchFailure::Trimmed => is_accepted,
            FetchFailure::Silent | FetchFailure::Busy | FetchFailure::Invalid => false,
        };
        let (group, me) = (&self.replicas.groups[slot], self.cx.config.me);
        let has_lost = |peer| failures.contains(&(peer, FetchFailure::Lost));
        // If the members have ever changed, the gap may hide the quorum that applied.
        let may_be_committed = group.raft().membership().is_quorum_with_me(has_lost)
            || group.log().epoch > 0 && group.sources(me).any(has_lost);
        let is_settled = have_all_failed(group.sources(me), failures, has_answered)
            && (!may_be_committed || is_accepted);
        if !is_settled {
            return;
        }
        let mut has_given_up = false;
        self.replicas().notify_raft(slot, |raft, out| {
            has_given_up = raft.gave_up(out);
        });
        if has_given_up {
            self.replicas.groups[slot].take_gaps();
            self.replicas.is_reclaim_due = true;
        }
    }

    /// The operator accepts losing blocks that only unsure replicas may have had.
    pub(crate) fn accept_loss(&mut self, group: GroupId) {
        let Some(slot) = self.replicas.groups.find(group) else {
            return;
        };
        let mut has_changed = false;
        self.replicas().with_raft(slot, |raft, out| {
            has_changed = raft.accept_loss(out);
        });
        if has_changed {
            self.cx.effects.push(crate::shard::Effect::SetAside);
            let log = self.replicas.groups[slot].name();
            let text = format!(
                "log {log}: data loss accepted; records stored only on unsure replicas may be lost"
            );
            self.cx.notice(text);
        }
    }

    pub(super) fn unsure_alarms(&self) -> impl Iterator<Item = String> + '_ {
        let groups = self.replicas.groups.iter();
        let unsure = groups.filter(|group| group.raft().possible_loss().is_any());
        unsure.map(|group| {
            let possible_loss = group.raft().possible_loss();
            let mut text = format!("log {}: this replica is unsure", group.name());
            if possible_loss.vote {
                text.push_str(", its last votes are lost");
            }
            if possible_loss.log {
                text.push_str(", blocks at its end may be lost");
            }
            if let Some(gaps) = group.gaps() {
                let (first, last) = (gaps.first.first, gaps.first.last);
                let offset = group.tail().next_offset();
                let _ =
                    write!(text, ", blocks {first} to {last} are lost, from offset {offset} on");
                text += &describe_failures(&self.cx.topology, &gaps.failures);
            }
            let unsure_members: Vec<&str> =
                group.raft().unsure_members().map(|node| self.cx.topology.name_of(node)).collect();
            let is_unsure = |node| group.raft().unsure_members().any(|other| other == node);
            if group.raft().membership().is_quorum(is_unsure) {
                let _ = write!(text, "; no leader can be elected: {}", unsure_members.join(", "));
                text.push_str(" are unsure; see `ringwood accept-loss --help`");
            }
            text
        })
    }
}

/// The checkpoint and remaining blocks after skipping to a snapshot; `None` unless the local blocks
/// confirm it.
fn checkpoint_after_gap(group: &Group, from: &Snapshot) -> Option<(Checkpoint, Pieces)> {
    let gaps = group.gaps()?;
    let base = from.before;
    if base.index < gaps.first.last || base.index <= group.raft().commit() {
        return None;
    }
    let start = group.trims().start();
    let checkpoint = group.checkpoint_at(base, from.state.producers.clone(), start);
    // The start comes from a committed trim. The snapshot only names the segment that holds it.
    let left = gaps.pieces.behind(&checkpoint)?.prefix().ok()?;
    let start = left.trims.start();
    let checkpoint = Checkpoint { start, ..checkpoint };
    let pieces = gaps.pieces.behind(&checkpoint)?;
    (start >= base.next_offset).then_some((checkpoint, pieces))
}
