//! Adds the blocks of disk reads to the cache, once they are verified.

use bytes::Bytes;

use super::Reader;
use super::locate::is_within;
use crate::log::block::BlockHeader;
use crate::log::cache::Bounds;
use crate::log::segment::span::Segment;
use crate::shard::common::Slot;
use crate::shard::replicas::{Group, Point};
use crate::topology::CATALOG;

/// Consecutive blocks that a [joint read](crate::shared::JointRead) has verified.
#[derive(Debug)]
pub struct SpanPart {
    pub(crate) segment: Segment,
    pub(crate) blocks: Bytes,
    pub(crate) last: BlockHeader,
    /// If they end their span: the position after it.
    pub(crate) span_end: Option<u64>,
}

/// A node reads the catalog's older blocks once, at its start. They would only keep a slab in use.
pub(super) fn keeps_reads(group: &Group) -> bool {
    group.id() != CATALOG
}

impl Reader<'_> {
    /// Adds verified, committed blocks. They are copied if the host has not read them into the cache's memory.
    pub(super) fn index_read(&mut self, slot: Slot, blocks: &Bytes, is_unread: bool) {
        let (group, cache) = (&self.replicas.groups[slot], &mut self.replicas.journal.cache);
        let (log, bounds) = (group.id(), Bounds::of(blocks));
        if bounds.end > group.trims().start()
            && keeps_reads(group)
            && !cache.insert(log, bounds, blocks.clone(), is_unread)
            && let Some(mut copy) = cache.read_memory(blocks.len())
        {
            copy.extend_from_slice(blocks);
            self.cx.counters.read_copied_bytes += blocks.len() as u64;
            cache.insert(log, bounds, copy.freeze(), is_unread);
        }
    }

    pub(super) fn on_span_read(&mut self, part: &SpanPart) {
        let ((log, number), last) = (part.segment, &part.last);
        let Some(slot) = self.replicas.groups.find(log) else {
            return;
        };
        // The segment may be gone, or the span may still lack its checkpoint.
        let group = &mut self.replicas.groups[slot];
        let extent = group.segment_extent(number);
        let Some(extent) = extent.filter(|it| it.before.index < last.index && is_within(last, it))
        else {
            return;
        };
        // A rebuild moves blocks, and may have come after the read was planned.
        if let Some(position) = part.span_end.filter(|_| extent.file.layout == 0) {
            group.on_point_found(Point::after(number, position, last));
        }
        self.index_read(slot, &part.blocks, true);
    }
}
