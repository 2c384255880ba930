//! Builds a leader's blocks in the journal and proposes them.

use super::Replicas;
use crate::bugs::{self, Bug};
use crate::log::Entry;
use crate::log::block::BlockKind;
use crate::log::block::opaque_append;
use crate::log::builder::BlockStart;
use crate::log::state::log_state::Change;
use crate::shard::common::Slot;

impl Replicas<'_> {
    /// Begins a block with space for a first append of `size` bytes; `None` if the journal is full.
    pub(crate) fn open_block(&mut self, slot: Slot, kind: BlockKind, size: usize) -> Option<()> {
        assert!(self.replicas.open_block.is_none());
        let group = &self.replicas.groups[slot];
        let tail = group.tail();
        let start = BlockStart {
            group: group.id(),
            kind,
            index: tail.last_index().next(),
            term: group.raft().term(),
            first_offset: tail.next_offset(),
            previous_sum: tail.last_sum(),
            commit: group.raft().commit(),
        };
        self.replicas.journal.begin_block(start, size)?;
        self.replicas.open_block = Some(slot);
        Some(())
    }

    /// Proposes the open block, if any. Its Raft has not run since it was opened, so it still
    /// leads.
    #[inline]
    pub(crate) fn close_block(&mut self) {
        if let Some(slot) = self.replicas.open_block.take() {
            self.propose_block(slot);
        }
    }

    fn propose_block(&mut self, slot: Slot) {
        let mark = self.replicas.journal.open_block().map_or(0, |it| it.own_time_mark);
        // A block is empty if its only append was malformed.
        let Some(entry) = self.replicas.journal.finish_block() else {
            return;
        };
        self.replicas.sizes.uncommitted += u64::from(entry.size);
        self.replicas.intake.on_block(self.cx.config.me, entry.size);
        let group = &mut self.replicas.groups[slot];
        group.time_index.on_block(&entry, mark);
        group.propose(entry);
        group.on_journaled(entry.place.lsn);
        self.cx.stages.on_proposed(entry.place.lsn, entry.record_count);
    }

    /// Proposes an [index block](crate::log::time_index), if one is due. No block may be open. A search does
    /// without one that finds the journal full.
    pub(crate) fn put_time_index(&mut self, slot: Slot) {
        let (group, size) = (&mut self.replicas.groups[slot], self.cx.shape.catch_up_size);
        let (term, end) = (group.raft().term(), group.tail().next_offset().0);
        if group.time_index.is_due(size, term, end)
            && let mark = group.producers().state().time
            && let Some(payload) = group.time_index.close_interval(mark)
            && self.open_block(slot, BlockKind::Configuration, payload.len()).is_some()
        {
            let journal = &mut self.replicas.journal;
            let pushed = journal.push_opaque(&opaque_append(&payload), [&payload[..]].into_iter());
            pushed.expect("the payload matches its header");
            self.close_block();
            self.cx.counters.time_index_blocks += 1;
        }
    }

    /// Journals a configuration block, which the caller passes to Raft; `None` if the journal is full.
    pub(crate) fn put_change(&mut self, slot: Slot, change: Change) -> Option<Entry> {
        let payload = change.payload();
        self.open_block(slot, BlockKind::Configuration, payload.len())?;
        self.replicas.open_block = None;
        let journal = &mut self.replicas.journal;
        let pushed = journal.push_opaque(&opaque_append(&payload), [&payload[..]].into_iter());
        pushed.expect("the payload matches its header");
        let entry = journal.finish_block().expect("the block has an append");
        self.replicas.sizes.uncommitted += u64::from(entry.size);
        let group = &mut self.replicas.groups[slot];
        group.on_state_changed(group.raft().last().next(), change);
        group.on_journaled(entry.place.lsn);
        Some(entry)
    }

    /// A new leader's first block (thesis 3.6.2): older terms' blocks are committed through it.
    pub(crate) fn put_no_op(&mut self, slot: Slot) {
        self.close_block();
        if self.open_block(slot, BlockKind::NoOp, 0).is_some() {
            self.close_block();
        }
    }

    /// Retries a no-op that found the journal full. Without it, the leader can commit nothing.
    pub(crate) fn maybe_put_no_op(&mut self, slot: Slot) {
        let raft = self.replicas.groups[slot].raft();
        let may_propose = !self.replicas.groups[slot].is_transferring();
        let is_missing = raft.is_leader() && raft.tail().last_term() < raft.term();
        if is_missing && may_propose && !bugs::is_on(Bug::NoOpNotRetried) {
            self.put_no_op(slot);
        }
    }
}
