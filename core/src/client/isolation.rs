//! What a reader of committed transactions must leave out: markers, and the records of aborted ones.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Buf;

use super::fetched::headers;
use super::{BadBlocks, FetchedBlocks};
use crate::frame::extension::fetch::Isolation;
use crate::id::{GroupId, Offset};
use crate::log::block::Block;
use crate::log::block::batch::TRANSACTIONAL;
use crate::log::transactions::{Marker, Stability};

impl FetchedBlocks {
    /// Removes what precedes the blocks, and the blocks that `isolation` rules out. `None` if the log has
    /// never had a transaction.
    pub fn take_stability(&mut self, isolation: Isolation) -> Option<Stability> {
        let first = self.slices.first_mut()?;
        let (stability, start) = Stability::decode(first)?;
        first.advance(start);
        // A transaction begins between two blocks.
        for slice in self.slices.iter_mut().filter(|_| isolation == Isolation::Committed) {
            let mut size = 0;
            let has_unstable = headers(slice).any(|header| {
                let is_unstable = header.first_offset.0 >= stability.stable_end;
                size += if is_unstable { 0 } else { header.size as usize };
                is_unstable
            });
            if has_unstable {
                slice.truncate(size);
            }
        }
        self.slices.retain(|slice| !slice.is_empty());
        Some(stability)
    }

    /// Who wrote the records, and which of them are markers.
    pub fn outline(&self, group: GroupId, from: Offset) -> Result<Outline, BadBlocks> {
        Ok(Outline::of(&self.checked(group, from)?))
    }
}

/// The appends of a fetch, in order.
#[derive(Debug, Default)]
pub struct Outline {
    /// Each one's producer and offsets.
    appends: Vec<(u64, Range<u64>)>,
    pub(super) markers: Vec<Marker>,
    /// By producer, the offset of its last record that may be in a transaction, unless a marker follows.
    pub(super) undecided: BTreeMap<u64, u64>,
}

impl Outline {
    pub(super) fn of<'a>(blocks: impl IntoIterator<Item = &'a Block<'a>>) -> Self {
        let mut outline = Self::default();
        for append in blocks.into_iter().flat_map(Block::appends) {
            let first = append.first_offset.0;
            let offsets = first..first + u64::from(append.header.record_count);
            // Only a Kafka batch without a stub says whether it is in a transaction.
            let may_abort = append.batch().is_none_or(|it| it.attributes() & TRANSACTIONAL != 0);
            outline.push(append.header.producer.0, offsets, may_abort, append.marker());
        }
        outline
    }

    pub(super) fn push(
        &mut self,
        producer: u64,
        offsets: Range<u64>,
        may_abort: bool,
        marker: Option<Marker>,
    ) {
        if let Some(marker) = marker {
            self.undecided.remove(&producer);
            self.markers.push(marker);
        } else if may_abort && !offsets.is_empty() {
            self.undecided.insert(producer, offsets.start);
        }
        self.appends.push((producer, offsets));
    }

    /// The offset after the last record.
    #[must_use]
    pub fn end(&self) -> Option<u64> {
        Some(self.appends.last()?.1.end)
    }

    /// The marker at this offset.
    #[must_use]
    pub fn marker(&self, offset: u64) -> Option<Marker> {
        let at = self.markers.binary_search_by_key(&offset, |it| it.offset);
        Some(self.markers[at.ok()?])
    }

    /// The markers, and the records that these aborted transactions own.
    #[must_use]
    pub fn hidden(mut self, aborted: &[Marker]) -> Hidden {
        let entry = |it: &Marker| {
            let transaction = it.transaction;
            ((transaction.producer, it.offset), transaction.first_offset)
        };
        let aborted: BTreeMap<_, _> = aborted.iter().map(entry).collect();
        let appends = std::mem::take(&mut self.appends).into_iter();
        let hidden = appends.filter(|(producer, offsets)| {
            let mut later = aborted.range((*producer, offsets.start)..=(*producer, u64::MAX));
            let is_aborted = later.next().is_some_and(|(_, it)| *it <= offsets.start);
            is_aborted || self.marker(offsets.start).is_some()
        });
        Hidden(hidden.map(|(_, offsets)| offsets).collect())
    }
}

/// The offsets that a reader of committed transactions skips.
#[derive(Debug, Default)]
pub struct Hidden(Vec<Range<u64>>);

impl Hidden {
    /// Whether it skips this one.
    #[must_use]
    pub fn contains(&self, offset: u64) -> bool {
        let at = self.0.partition_point(|it| it.end <= offset);
        self.0.get(at).is_some_and(|it| it.contains(&offset))
    }
}
