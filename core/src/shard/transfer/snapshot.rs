//! InstallSnapshot (`Restore` on the wire), for a follower that needs trimmed blocks.
//!
//! The snapshot is the head of the leader's first segment: the block before it, and the producers
//! at that block. The follower writes a checkpoint that replaces its log, and replies and deletes
//! its segments once that is durable. After an earlier crash, the old log returns and the leader
//! retries.

use bytes::Bytes;

use super::Transfer;
use crate::InlineVec;
use crate::frame::peer::{ArchivedRestore, Restore};
use crate::frame::{Frame, Lane};
use crate::id::{GroupId, Index, NodeId, Offset, Term};
use crate::log::Base;
use crate::log::checkpoint::Checkpoint;
use crate::log::segment::{SegmentHeader, SegmentState};
use crate::shard::Config;
use crate::shard::common::Slot;
use crate::shard::reader::{HeadLoad, RawPurpose, Recipient};
use crate::shard::replicas::configuration_of;

/// A log's state just before its first stored block.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) before: Base,
    pub(crate) state: SegmentState,
}

impl Snapshot {
    /// Parses one copy of a segment head; `None` if it is invalid, foreign or without state.
    pub(crate) fn check(config: &Config, group: GroupId, bytes: &[u8]) -> Option<Self> {
        let (header, state) = SegmentState::told(config.cluster, group, bytes)?;
        let before = Base::of_segment(&header);
        Some(Self { before, state })
    }

    /// Whether a file that starts here holds offset `start` and at least one block through `last`.
    pub(crate) fn is_below(&self, start: Offset, last: Index) -> bool {
        self.before.next_offset <= start && self.before.index < last
    }
}

impl Transfer<'_> {
    /// Reads the snapshot, or builds it if the log has no segment.
    pub(crate) fn load_head(&mut self, slot: Slot, recipient: Recipient) {
        let head = HeadLoad {
            recipient,
            number: self.replicas.groups[slot].segments().first_number(),
            first: self.replicas.groups[slot].first_kept(),
        };
        let group = &self.replicas.groups[slot];
        let Some(first) = group.segments().first() else {
            let (header, state) = self.storage().segment_head(slot);
            let bytes = [&header.encode()[..], &state].concat().into();
            self.on_head_loaded(slot, head, &bytes);
            return;
        };
        let header = first.header;
        if !header.state.is_known() {
            self.deliver_head(slot, head, None);
            return;
        }
        let (purpose, size) = (RawPurpose::Head(head), header.state.head_size as usize);
        self.reader().read_raw(slot, purpose, header.segment, 0, size);
    }

    pub(crate) fn on_head_loaded(&mut self, slot: Slot, head: HeadLoad, bytes: &Bytes) {
        let group = &self.replicas.groups[slot];
        // A misdirected head of a later segment would make the recipient skip live blocks.
        let is_first = |header: &SegmentHeader| {
            let is_first = (header.segment, header.first_index) == (head.number, head.first);
            header.group == group.id() && is_first
        };
        let header = SegmentHeader::check(bytes).ok().filter(is_first);
        let header = header.or_else(|| SegmentHeader::second(bytes).filter(is_first));
        let copy = header.and_then(|header| {
            let copy = SegmentState::sound_copy(&header, bytes)?;
            Some((Index(header.first_index.0 - 1), copy.into()))
        });
        self.deliver_head(slot, head, copy);
    }

    /// `copy` is the snapshot's index and bytes; `None` if its state is lost.
    fn deliver_head(&mut self, slot: Slot, head: HeadLoad, copy: Option<(Index, Bytes)>) {
        match head.recipient {
            Recipient::Follower(peer) => self.send_head(slot, peer, copy),
            Recipient::Origin(request) => {
                let copy = copy.map(|(_, copy)| copy);
                self.reply_trimmed(&request, copy);
            }
        }
    }

    fn send_head(&mut self, slot: Slot, peer: NodeId, copy: Option<(Index, Bytes)>) {
        let now = self.cx.now;
        let group = &self.replicas.groups[slot];
        if !group.raft().is_leader() {
            return;
        }
        let Some((base, copy)) = copy else {
            // Raft retries after a delay.
            self.replicas().notify_raft(slot, |raft, _| raft.catch_up_failed(peer));
            return;
        };
        let body = Restore {
            term: group.raft().term().0,
            start: group.trims().start().0,
            group: group.id().0,
        };
        let frame = self.cx.encoder.frame_with_blocks(&body, InlineVec::from_iter([copy]));
        self.cx.send(peer, Lane::Bulk, frame);
        self.replicas().notify_raft(slot, |raft, _| {
            raft.restore_sent(now, peer, base);
        });
    }

    /// The leader announces a trim to a follower that has no room for the blocks before it.
    fn on_start(&mut self, slot: Slot, from: NodeId, body: &ArchivedRestore) {
        let group = &mut self.replicas.groups[slot];
        let is_current = group.raft().leader() == Some(from) && group.raft().term().0 == body.term;
        // Filling a gap replays the trims.
        if is_current && group.gaps().is_none() {
            group.on_leader_trimmed(Offset(body.start.to_native()));
            self.replicas.journal.cache.drop_before(group.id(), group.trims().start());
        }
    }

    pub(crate) fn on_restore(&mut self, from: NodeId, body: &ArchivedRestore, frame: &Frame<'_>) {
        let now = self.cx.now;
        let id = GroupId(body.group.to_native());
        let Some(slot) = self.replicas.active_slot(id) else {
            return;
        };
        let payload = frame.payload().contiguous();
        if payload.is_empty() {
            return self.on_start(slot, from, body);
        }
        let Some(Snapshot { before, state }) = Snapshot::check(&self.cx.config, id, &payload)
        else {
            self.cx.peer_fault_count += 1;
            return;
        };
        let base = before;
        if before.next_offset > Offset(body.start.to_native()) {
            // The snapshot is after the log's start, so records would be missing.
            self.cx.peer_fault_count += 1;
            return;
        }
        // Segment I/O must finish first. The leader retries.
        if !self.storage.writer(slot).may_be_dropped() {
            return;
        }
        let term = Term(body.term.to_native());
        let mut is_wanted = false;
        self.replicas().pass_to_raft(slot, term, |raft, out| {
            is_wanted = raft.offer(now, from, term, &base, out);
        });
        if !is_wanted {
            return;
        }
        let group = &self.replicas.groups[slot];
        let start = Offset(body.start.to_native()).max(group.trims().start());
        let checkpoint =
            Checkpoint { restores: true, ..group.checkpoint_at(base, state.producers, start) };
        // If the journal is full, the leader retries.
        if let Some(lsn) = self.storage().install_snapshot(slot, checkpoint) {
            let group = &self.replicas.groups[slot];
            let members = configuration_of(group.log(), group.producers(), base.index);

            self.replicas().notify_raft(slot, |raft, out| {
                raft.let_go(out);
                raft.install(Some(from), base, members, lsn, out);
            });
            let group = &mut self.replicas.groups[slot];
            group.on_raft_reset(lsn);
        }
    }
}
