//! The progress of one log's segment write.

use bytes::Bytes;

use crate::id::{Index, Lsn, Nanos, Offset};
use crate::log::Base;
use crate::log::footer::FooterBuilder;
use crate::log::segment::span::Span;
use crate::shard::replicas::{Group, SegmentFile};
use crate::shard::{SegmentWriteId, Shape};

/// The stages of a write, in order.
#[derive(Debug, Default)]
pub(super) enum Stage {
    #[default]
    Idle,
    Queued,
    /// Collecting blocks from the cache or the journal.
    Batching(Batch),
    /// Writing the footer of the active segment, if the blocks start a new one.
    Sealing {
        footer: PendingWrite,
        /// `None` after the footer was refused. The blocks are collected again once it is stored.
        next: Option<Content>,
    },
    Writing {
        write: PendingWrite,
        plan: Plan,
    },
    /// The span waits for the other logs' spans, and then for their table.
    Sharing(Plan),
    /// Durable. The checkpoint waits for journal space.
    Stored(Plan),
    /// The checkpoint is in the flush at this LSN.
    Checkpointing {
        lsn: Lsn,
        through: Index,
    },
}

/// What a new segment starts with.
#[derive(Debug)]
pub(super) enum Content {
    Batch(Batch),
    /// The log's blocks in this journal file.
    Span(u64),
}

#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) slices: Vec<Bytes>,
    pub(super) size: usize,
    pub(super) size_max: usize,
    pub(super) through: Index,
    /// The first block that was replaced by filler.
    pub(super) lost: Option<Index>,
}

#[derive(Debug)]
pub(super) struct PendingWrite {
    pub(super) id: SegmentWriteId,
    pub(super) number: u32,
    pub(super) position: u64,
    pub(super) buffer: Bytes,
    /// Set after a failed attempt.
    pub(super) retry_at: Option<Nanos>,
}

/// The state of the segment once a write is durable.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) file: SegmentFile,
    pub(super) growing: FooterBuilder,
    pub(super) through: Index,
    /// The byte position of the first filler.
    pub(super) corrupt_at: Option<u64>,
    /// Where the blocks stay, if they are not copied. The write then has only the segment's head.
    pub(super) span: Option<Span>,
}

#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// This log's share of the relocation budget.
    pub(super) relocated_size: u64,

    pub(super) stage: Stage,
    /// When to retry after a batch met a corrupt block.
    pub(super) lost_until: Option<Nanos>,
    /// Retention by age wants the waiting blocks in a new segment, however few they are.
    pub(super) is_roll_due: bool,
    /// While fewer bytes than this wait, they wait for the decision to share their journal file.
    pub(super) waits_below: u64,
}

impl Writer {
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.stage.write()?.retry_at
    }

    /// Whether no read or write is in flight.
    pub(crate) fn may_be_dropped(&self) -> bool {
        match &self.stage {
            Stage::Batching(_) | Stage::Sharing(_) => false,
            stage => stage.write().is_none_or(|write| write.retry_at.is_some()),
        }
    }

    /// The oldest LSN of committed blocks that a new segment write could evict.
    pub(crate) fn evictable_from(&self, group: &Group) -> Option<Lsn> {
        let is_open = matches!(self.stage, Stage::Idle) && self.relocated_size == 0;
        (is_open && group.unsegmented_size() > self.waits_below).then(|| group.journal_floor())
    }

    /// Whether a segment has a write that no durable checkpoint covers. It must not be rebuilt
    /// then: after a crash, the previous checkpoint needs its blocks at their old positions.
    pub(crate) fn is_writing_segment(&self, group: &Group, number: u32, covered: Index) -> bool {
        let stage = &self.stage;
        let is_idle = matches!(stage, Stage::Idle | Stage::Queued | Stage::Checkpointing { .. });
        let is_busy = !is_idle || group.segmented() > covered;
        let last = group.segments().last();
        is_busy && last.is_some_and(|last| last.header.segment == number)
    }

    /// The waiting bytes from which a write is considered.
    fn write_size(&self, shape: &Shape) -> u64 {
        match self.waits_below {
            0 => shape.segment_write_size as u64,
            size => size,
        }
    }

    /// The unsegmented size below which commits change neither [`is_idle`](Self::is_idle) nor
    /// [`evictable_from`](Self::evictable_from), unless they move the log's start.
    pub(crate) fn size_limit(&self, group: &Group, shape: &Shape) -> u64 {
        let start = group.trims().start();
        if start > Offset(0) && group.end_offset() <= start {
            // The next blocks may be trimmed already, and are then discarded.
            return 0;
        }
        if !matches!(self.stage, Stage::Idle) {
            return u64::MAX;
        }
        if group.unsegmented_size() == 0 && self.waits_below == 0 {
            // The first block that commits is the first that the journal can evict.
            return 1;
        }
        self.write_size(shape)
    }

    /// Whether there is no work until the log grows or `evict_below` passes its blocks.
    pub(crate) fn is_idle(&self, group: &Group, shape: &Shape, evict_below: Lsn) -> bool {
        if group.has_trimmed_segment() || self.discardable(group).is_some() {
            return false;
        }
        let is_small = group.unsegmented_size() < self.write_size(shape) && !self.is_roll_due;
        let must_evict =
            evict_below > Lsn(0) && self.evictable_from(group).is_some_and(|lsn| lsn < evict_below);
        match &self.stage {
            Stage::Queued | Stage::Sharing(_) => true,
            Stage::Writing { write, .. } => write.retry_at.is_none(),
            Stage::Idle => self.lost_until.is_none() && is_small && !must_evict,
            _ => false,
        }
    }

    /// The last block that can be dropped together with all segments, if they can be dropped now.
    pub(super) fn discardable(&self, group: &Group) -> Option<Base> {
        let (start, tail) = (group.stored_start()?, group.tail());
        if start == Offset(0) || !self.may_be_dropped() {
            return None;
        }
        let has_files = group.segments().last().is_some();
        match self.stage {
            Stage::Stored(_) | Stage::Checkpointing { .. } => return None,
            Stage::Idle if !has_files => return None,
            _ => {}
        }
        if start < tail.base_at(group.segmented())?.next_offset {
            return None;
        }
        let committed = group.raft().commit().min(group.raft().durable());
        let first_live = tail.index_of_offset(start);
        let through = first_live.map_or(committed, |live| committed.min(Index(live.0 - 1)));
        let base = tail.base_at(through.max(group.segmented()))?;
        (has_files || through > group.segmented()).then_some(base)
    }
}

impl Stage {
    /// Whether a footer or a head is being written for a span.
    pub(super) fn is_preparing_span(&self) -> bool {
        match self {
            Self::Sealing { next, .. } => matches!(next, Some(Content::Span(_))),
            Self::Writing { plan, .. } => plan.span.is_some(),
            _ => false,
        }
    }

    pub(super) fn ready_span(&self) -> Option<&Span> {
        match self {
            Self::Sharing(plan) => plan.span.as_ref(),
            _ => None,
        }
    }

    pub(super) fn write(&self) -> Option<&PendingWrite> {
        match self {
            Self::Sealing { footer: write, .. } | Self::Writing { write, .. } => Some(write),
            _ => None,
        }
    }

    pub(super) fn write_mut(&mut self) -> Option<&mut PendingWrite> {
        match self {
            Self::Sealing { footer: write, .. } | Self::Writing { write, .. } => Some(write),
            _ => None,
        }
    }
}
