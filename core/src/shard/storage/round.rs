//! A round: gives each log with large blocks a span of one complete journal file.
//!
//! Logs whose span does not fit in their segment first write a footer and the next segment's head. Then one
//! [`Share`] makes all spans durable, and each log writes a checkpoint as after any segment write. If the host
//! refuses, the blocks are copied.

use std::sync::Arc;

use super::sharing::SPAN_PART;
use super::write_queue::TURN_WRITE_COUNT_MAX;
use super::writer::{Content, Plan, Stage};
use super::{RepairStatus, Storage};
use crate::bugs::{self, Bug};
use crate::id::Index;
use crate::log::arena::Arenas;
use crate::log::segment::link::ExtentMap;
use crate::log::segment::span::Span;
use crate::shard::common::Slot;
use crate::shard::{Effect, SegmentWriteId};

/// A journal file that must become a shared file. It is reported like a segment write.
#[derive(Clone, Debug)]
pub struct Share {
    /// Reported when the file's name and its table are durable.
    pub write: SegmentWriteId,
    /// The journal file. It must never be overwritten afterwards.
    pub ring_position: u32,
    /// One for each log, and at least one. Their segments exist.
    pub spans: Vec<Span>,
}

#[derive(Debug)]
pub(super) struct Round {
    /// The journal must keep it until the round ends, even if its blocks are relocated.
    pub(super) file: u64,
    /// The logs that have no span yet.
    unplanned: Vec<Slot>,
    members: Vec<Slot>,
    /// Set once the host has the spans.
    write: Option<SegmentWriteId>,
}

impl Round {
    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.unplanned.retain(|it| *it != slot);
        self.members.retain(|it| *it != slot);
    }
}

impl Storage<'_> {
    /// Starts a round, unless the spans would have too little of the file.
    pub(super) fn begin_round(&mut self, file: u64, repairs: &impl RepairStatus) {
        let (mut unplanned, mut size) = (self.replicas.groups.slots(), 0);
        unplanned.retain(|slot| {
            let span_size = self.span_size(*slot, file, repairs);
            span_size.inspect(|it| size += it).is_some()
        });
        let (sharing, file_size) = (&mut self.storage.sharing, self.cx.shape.ring.file_size);
        if sharing.share.is_none_or(|it| 100 * size < it * file_size) {
            return self.end_wait(file);
        }
        sharing.round = Some(Round { file, unplanned, members: Vec::new(), write: None });
    }

    /// The bytes of a log's span, if the log can have one now.
    fn span_size(&self, slot: Slot, file: u64, repairs: &impl RepairStatus) -> Option<u64> {
        let last = self.replicas.groups[slot].segments().last();
        let is_frozen = last.is_some_and(|last| repairs.is_frozen(slot, last.header.segment));
        let is_idle = matches!(self.storage.writers[slot].stage, Stage::Idle);
        self.wait_limit(slot, repairs).filter(|_| is_idle && !is_frozen)?;
        Some(self.map_file(slot, file)?.0.size())
    }

    /// The first waiting blocks, as far as they are in `file`, and the last of them; `None` if they are too few.
    fn map_file(&self, slot: Slot, file: u64) -> Option<(ExtentMap, Index)> {
        let (group, ring) = (&self.replicas.groups[slot], self.cx.shape.ring);
        let committed = group.raft().commit().min(group.raft().durable());
        let (mut map, mut through) = (ExtentMap::default(), group.segmented());
        while through < committed
            && let Some(entry) = group.tail().entry(through.next())
            && ring.file_of(entry.place.lsn) == file
            && !entry.place.is_lost()
            && map.push(
                ring.locate(entry.place.lsn).1 + u64::from(entry.place.offset),
                entry.size.into(),
            )
        {
            through = through.next();
        }
        (map.size() >= ring.file_size / SPAN_PART).then_some((map, through))
    }

    /// Plans further spans, and hands them to the host once all their segments exist.
    pub(super) fn advance_round(&mut self, repairs: &impl RepairStatus) {
        let round = self.storage.sharing.round.take_if(|it| it.write.is_none());
        let Some(mut round) = round else {
            return;
        };
        if self.storage.shortage.is_some() {
            // Refused writes may fill the queue, and the members cannot be trimmed while they wait.
            round.unplanned.clear();
        }
        let mut begun_count = 0;
        while begun_count < TURN_WRITE_COUNT_MAX
            && self.storage.queue.has_room()
            && let Some(slot) = round.unplanned.pop()
        {
            let Some(size) = self.span_size(slot, round.file, repairs) else {
                continue;
            };
            round.members.push(slot);
            let has_segment = self.replicas.groups[slot].segments().last().is_some();
            let fits = self.fits_active_segment(slot, size);
            begun_count += usize::from(!fits);
            match has_segment && !fits {
                true => self.seal_segment(slot, Content::Span(round.file)),
                false => self.plan_span(slot, round.file, fits),
            }
        }
        if begun_count == TURN_WRITE_COUNT_MAX {
            self.storage.sharing.review_at = Some(self.cx.now);
        }
        let stages = || round.members.iter().map(|slot| &self.storage.writers[*slot].stage);
        if round.unplanned.is_empty() && !stages().any(Stage::is_preparing_span) {
            let spans: Vec<Span> = stages().filter_map(Stage::ready_span).cloned().collect();
            self.end_wait(round.file);
            if spans.is_empty() {
                return;
            }
            let write = *round.write.insert(self.storage.next_write_id());
            let slot = self.cx.shape.ring.slot_of(round.file);
            self.cx.effects.push(Effect::Share(Share { write, ring_position: slot, spans }));
            if bugs::is_on(Bug::CheckpointBeforeTableSync) {
                self.end_spans(&round.members, true);
            }
        }
        self.storage.sharing.round = Some(round);
    }

    /// Plans a log's span at the end of its active segment, or else writes the head of the next segment.
    pub(super) fn plan_span(&mut self, slot: Slot, file: u64, grows: bool) {
        let Some((map, through)) = self.map_file(slot, file) else {
            return;
        };
        let last = self.replicas.groups[slot].segments().last().copied();
        let (mut segment, mut growing, head) = self.next_part(slot, last.filter(|_| grows));
        let position = segment.size + head.len() as u64;
        self.index_blocks(slot, &mut growing, position, through, None);
        let span = Span {
            segment: (segment.header.group, segment.header.segment),
            file,
            map: Arc::new(map.moved_to(position)),
        };
        segment.size = span.range().end;
        let plan = Plan { file: segment, growing, through, corrupt_at: None, span: Some(span) };
        if head.is_empty() {
            self.storage.writers[slot].stage = Stage::Sharing(plan);
        } else {
            let mut memory = Arenas::new(head.len(), 1);
            memory.make_room(head.len());
            memory.current().extend_from_slice(&head);
            self.start_write(slot, 0, memory.cut(), plan);
        }
    }

    /// Returns false if the write was not the round's.
    pub(crate) fn end_round(&mut self, write: SegmentWriteId, is_stored: bool) -> bool {
        let sharing = &mut self.storage.sharing;
        let Some(round) = sharing.round.take_if(|it| it.write == Some(write)) else {
            return false;
        };
        sharing.review_at = Some(self.cx.now);
        self.end_spans(&round.members, is_stored);
        self.replicas.is_reclaim_due = true;
        true
    }

    fn end_spans(&mut self, members: &[Slot], is_stored: bool) {
        for slot in members {
            let stage = &mut self.storage.writers[*slot].stage;
            *stage = match std::mem::take(stage) {
                Stage::Sharing(plan) if is_stored => Stage::Stored(plan),
                Stage::Sharing(_) => Stage::Idle,
                other => other,
            };
            self.replicas.groups.wake(*slot);
        }
    }
}
