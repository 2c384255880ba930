//! Calls a group's Raft and handles its outputs.

use super::group::Stopped;
use super::held::{Content, Message};
use super::wire::encode_message;
use super::{RaftEvent, Replicas};
use crate::frame::Lane;
use crate::id::{Index, Lsn, NodeId, Term};
use crate::raft::{self, After, Outbox, Output, Progress, Raft};
use crate::shard::Outgoing;
use crate::shard::common::{Context, Cursor, Slot};

/// Held messages are deduplicated beyond this many, plus two per group.
const HELD_DEDUP_THRESHOLD: usize = 64;

/// The LSN passed to Raft calls that must not persist anything.
const NO_RUN: Lsn = Lsn(u64::MAX);

/// An AppendEntries that Raft has asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replicate {
    pub(crate) slot: Slot,
    pub(crate) to: NodeId,
    pub(crate) term: Term,
    pub(crate) prev_index: Index,
    pub(crate) prev_term: Term,
    /// First and last index to send; an empty probe has `last < first`.
    pub(crate) first: Index,
    pub(crate) last: Index,
}

#[inline]
fn send(cx: &mut Context, to: NodeId, content: Content) {
    match content {
        Content::Ack(ack) => cx.send_batched(to, Lane::Control, &ack, &[]),
        Content::Frame(lane, frame) => cx.send(to, lane, *frame),
    }
}

impl Replicas<'_> {
    /// For calls that may persist hard state. If the journal is full, the call is dropped like a
    /// lost message.
    pub(crate) fn with_raft(&mut self, slot: Slot, call: impl FnOnce(&mut Raft, &mut Outbox)) {
        // Raft must see the last block, and its hard state must follow that block.
        self.close_block();
        let Some(lsn) = self.replicas.journal.open_lsn() else {
            return;
        };
        self.call_raft(slot, lsn, call);
    }

    /// For calls that persist nothing. These are never dropped.
    pub(crate) fn notify_raft(&mut self, slot: Slot, call: impl FnOnce(&mut Raft, &mut Outbox)) {
        self.close_block();
        self.call_raft(slot, NO_RUN, call);
    }

    /// For a message that persists only if its term is new. A follower with a full journal thus
    /// still learns of commits, which let it free space.
    pub(crate) fn pass_to_raft(
        &mut self,
        slot: Slot,
        term: Term,
        call: impl FnOnce(&mut Raft, &mut Outbox),
    ) {
        if term <= self.replicas.groups[slot].raft().term() {
            self.notify_raft(slot, call);
        } else {
            self.with_raft(slot, call);
        }
    }

    fn call_raft(&mut self, slot: Slot, lsn: Lsn, call: impl FnOnce(&mut Raft, &mut Outbox)) {
        // Only timers, votes and transfers depend on the peers' liveness, and waking is not deferred for those.
        let needs_liveness = !self.replicas.groups.defers_waking();
        let group = &mut self.replicas.groups[slot];
        group.on_raft_called();
        let raft = group.raft_mut();
        if needs_liveness {
            self.replicas.quiescence.apply_to(slot, raft);
        }
        self.replicas.outbox.lsn = lsn;
        let before = (raft.term(), raft.leader());
        let members = raft.configuration_block();
        call(raft, &mut self.replicas.outbox);
        let have_members_changed = raft.configuration_block() != members;
        if (raft.term(), raft.leader()) != before {
            let role = (raft.term(), raft.is_leader());
            if role.0 != before.0 {
                self.replicas.term_changed_at = self.cx.now;
            }
            if role.1 || before.1 == Some(self.cx.config.me) {
                self.replicas.leadership.insert(self.replicas.groups[slot].id(), role);
            }
            self.replicas.groups.wake(slot);
            self.on_leader_changed(slot, before);
        }
        if have_members_changed {
            self.replicas.groups.wake(slot);
            self.replicas.groups.refresh_members(slot);
            self.replicas.quiescence.on_members_changed(slot);
            self.emit(slot, RaftEvent::MembersChanged);
        }
        if !self.replicas.outbox.list.is_empty() {
            self.handle_outputs(slot, lsn);
        }
    }

    fn handle_outputs(&mut self, slot: Slot, lsn: Lsn) {
        let mut outputs = std::mem::take(&mut self.replicas.outbox.list);
        for output in outputs.drain(..) {
            if !matches!(
                output,
                Output::Send { .. } | Output::Replicate { .. } | Output::Committed { .. }
            ) {
                self.replicas.groups.wake(slot);
            }
            self.handle_output(slot, lsn, output);
        }
        self.replicas.outbox.list = outputs;
    }

    fn handle_output(&mut self, slot: Slot, lsn: Lsn, output: Output) {
        match output {
            Output::Persist(hard) => {
                // Dependent messages wait for the flush that Raft was given.
                assert_eq!(
                    self.replicas.journal.run_lsn(),
                    Some(lsn),
                    "the open flush changed during a Raft call"
                );
                self.replicas.journal.put_hard_state(self.replicas.groups[slot].id(), hard);
                self.replicas.groups[slot].on_hard_state_written();
            }
            Output::PossibleLoss(possible_loss) => {
                let group = &mut self.replicas.groups[slot];
                if group.gaps().is_some() && !possible_loss.holes {
                    group.abandon_gaps();
                }
                self.replicas.journal.set_possible_loss(group.id(), possible_loss.or(group.lost()));
                group.on_loss_flags_changed();
            }
            Output::Send { to, message, after } => {
                if let raft::Message::TimeoutNow { term } = message {
                    self.replicas.groups[slot].on_transfer_started(term);
                }
                let durable = match after {
                    After::Stored(lsn) => self.replicas.journal.durable().max(Lsn(lsn.0 + 1)),
                    After::Now => self.replicas.journal.durable(),
                };
                let durable = self.reportable_lsn(durable);
                let group = &self.replicas.groups[slot];
                let content = encode_message(
                    &mut self.cx.encoder,
                    group.id(),
                    group.raft(),
                    message,
                    durable,
                );
                match after {
                    After::Stored(lsn) if lsn >= self.replicas.journal.durable() => {
                        self.hold(Message { lsn, to, content })
                    }
                    After::Stored(_) | After::Now => send(self.cx, to, content),
                }
            }
            Output::Replicate { to, term, prev_index, prev_term, first, last, .. } => {
                self.replicas.groups.on_sent(self.cx.now, slot, to, last);
                let replicate = Replicate { slot, to, term, prev_index, prev_term, first, last };
                self.replicas.replicates.push(replicate);
            }
            Output::CatchUp { to, next } => self.emit(slot, RaftEvent::CatchUp { to, next }),
            Output::BecameLeader { .. } => {
                self.replicas.groups.apply_tuning(slot);
                self.put_no_op(slot);
                let group = &self.replicas.groups[slot];
                let (term, loss) = (group.raft().term(), group.raft().loss());
                if !group.log().is_kept() {
                    self.cx.elections.on_won(self.cx.now, group.id(), term, loss);
                }
                self.cx.stages.elected_at = self.cx.now;
                if let Some(before) = loss {
                    self.emit(slot, RaftEvent::TookOver(before));
                }
            }
            Output::SteppedDown { leader, .. } => {
                self.emit(slot, RaftEvent::SteppedDown { leader })
            }
            Output::Truncated { from } => {
                self.replicas.groups[slot].on_truncated(from);
                self.replicas.is_reclaim_due = true;
                self.emit(slot, RaftEvent::Truncated);
            }
            Output::Committed { index } => {
                let group = &mut self.replicas.groups[slot];
                group.on_committed(index);
                let term = group.raft().term();
                self.emit(slot, RaftEvent::Committed { index, term });
            }
            Output::BeatNow => {
                self.replicas.groups.set_beat_urgent(slot);
                self.emit(slot, RaftEvent::HeartbeatDue);
            }
            Output::ReadReady { id, index } => self.emit(slot, RaftEvent::ReadReady { id, index }),
            Output::ReadFailed { id } => self.emit(slot, RaftEvent::ReadFailed { id }),
        }
    }

    /// Holds a message until its flush is durable. Deduplication bounds the list while peers retry against a stalled disk.
    fn hold(&mut self, message: Message) {
        let limit = HELD_DEDUP_THRESHOLD + 2 * self.replicas.groups.len();
        self.replicas.held.push(message, limit);
    }

    /// Sends a frame once the flush at `lsn` is durable.
    pub(crate) fn send_after(&mut self, lsn: Lsn, to: NodeId, lane: Lane, frame: Outgoing) {
        self.hold(Message { lsn, to, content: Content::Frame(lane, Box::new(frame)) });
    }

    /// Passes a follower's reply to Raft. A reply ends a backoff, so the timer of a group that has one must be set again.
    #[inline]
    pub(crate) fn pass_reply(
        &mut self,
        slot: Slot,
        from: NodeId,
        term: Term,
        call: impl FnOnce(&mut Raft, &mut Outbox),
    ) {
        if self.replicas.groups[slot].raft().progress(from).is_some_and(Progress::is_backed_off) {
            self.replicas.groups.wake(slot);
        }
        self.replicas.groups.on_reply();
        self.pass_to_raft(slot, term, call);
    }

    /// Writes the hard state with its loss flags, and returns the LSN; `None` if the journal is
    /// full.
    pub(crate) fn put_loss_flags(&mut self, slot: Slot) -> Option<Lsn> {
        self.close_block();
        let lsn = self.replicas.journal.open_lsn()?;
        let group = &mut self.replicas.groups[slot];
        let hard = self.replicas.journal.hard_state(group.id());
        self.replicas.journal.put_hard_state(group.id(), hard);
        group.on_hard_state_written();
        Some(lsn)
    }

    pub(super) fn emit(&mut self, slot: Slot, event: RaftEvent) {
        self.replicas.events.push_back((slot, event));
    }

    /// Tells the groups that the journal is durable below `durable`.
    pub(crate) fn on_journal_durable(&mut self, durable: Lsn) {
        let now = self.cx.now;
        self.replicas.note_write(now);
        self.close_block();
        self.replicas.groups.set_durable(durable);
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_active(&mut cursor) {
            let raft = self.replicas.groups[slot].raft_mut();
            if raft.needs_stored() {
                self.notify_raft(slot, |raft, out| raft.stored(now, durable, out));
            } else {
                raft.passed_over(durable);
            }
        }
    }

    /// Sends the held messages whose flush is durable.
    pub(crate) fn release_held(&mut self, durable: Lsn) {
        if !self.replicas.held.list.is_empty() {
            for message in self.replicas.held.release(durable) {
                send(self.cx, message.to, message.content);
            }
        }
    }

    /// Starts a leadership transfer, unless one is running or the target is unreachable.
    pub(crate) fn try_transfer(&mut self, slot: Slot, to: NodeId) {
        let now = self.cx.now;
        self.notify_raft(slot, |raft, out| _ = raft.transfer(now, to, out));
    }

    pub(crate) fn resign(&mut self, slot: Slot) {
        let now = self.cx.now;
        if self.replicas.groups[slot].raft().is_leader() {
            self.notify_raft(slot, |raft, out| raft.resign(now, out));
        }
    }

    /// Takes a diverged replica out of its group.
    pub(crate) fn stop_diverged(&mut self, slot: Slot, stopped: Stopped) {
        self.end_epoch();
        self.replicas.groups[slot].on_diverged(stopped);
        self.resign(slot);
        self.replicas.replicates.retain(|it| it.slot != slot);
        self.emit(slot, RaftEvent::Diverged);
    }
}
