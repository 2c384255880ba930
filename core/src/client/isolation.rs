//! What a reader of committed transactions must leave out: markers, and the records of aborted ones.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{BadBlocks, Fetched};
use crate::frame::v2::fetch::Isolation;
use crate::id::{GroupId, Offset};
use crate::log::block::{Block, BlockHeader};
use crate::log::transactions::{Marker, Stability};

#[doc(hidden)]
impl Fetched {
    /// Removes what precedes the blocks, and the blocks that `isolation` rules out. `None` if the log has
    /// never had a transaction.
    pub fn take_stability(&mut self, isolation: Isolation) -> Option<Stability> {
        let (stability, start) = Stability::decode(&self.blocks)?;
        self.blocks = self.blocks.slice(start..);
        let mut size = 0;
        // A transaction begins between two blocks.
        while isolation == Isolation::Committed
            && let Some(Ok(header)) = self.blocks.get(size..).map(BlockHeader::read)
        {
            if header.first_offset.0 >= stability.stable_end {
                self.blocks.truncate(size);
            }
            size += header.size as usize;
        }
        Some(stability)
    }

    /// Who wrote the records, and which of them are markers.
    pub fn outline(&self, group: GroupId, from: Offset) -> Result<Outline, BadBlocks> {
        let mut outline = Outline::default();
        for append in self.checked(group, from)?.iter().flat_map(Block::appends) {
            let first = append.first_offset.0;
            let offsets = first..first + u64::from(append.header.record_count);
            outline.appends.push((append.header.producer.0, offsets));
            outline.markers.extend(append.marker());
        }
        Ok(outline)
    }
}

/// The appends of a fetch, in order.
#[derive(Debug, Default)]
pub struct Outline {
    /// Each one's producer and offsets.
    appends: Vec<(u64, Range<u64>)>,
    markers: Vec<Marker>,
}

impl Outline {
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

/// Finds the aborted transactions that overlap a range of offsets, by following the links between
/// abort markers back from the last one.
#[derive(Debug)]
pub struct AbortSearch {
    offsets: Range<u64>,
    /// Where the search continues without a shortcut.
    previous: Option<u64>,
    /// A shortcut to try first.
    earlier: Option<u64>,
    found: Vec<Marker>,
}

impl AbortSearch {
    /// `offsets` must end at or before the stable end.
    #[must_use]
    pub fn new(offsets: Range<u64>, stability: &Stability) -> Self {
        Self {
            previous: stability.last_abort.filter(|_| !offsets.is_empty()),
            earlier: None,
            found: Vec::new(),
            offsets,
        }
    }

    /// The offset of the marker to read next; `None` at the end. It is never below the range.
    #[must_use]
    pub fn wanted(&self) -> Option<u64> {
        let previous = self.previous.filter(|it| *it >= self.offsets.start)?;
        Some(self.earlier.unwrap_or(previous))
    }

    /// Continues with the wanted marker.
    pub fn on_marker(&mut self, marker: Marker) {
        // A shortcut passes over the later aborts, which all begin at or after its stable end.
        if self.earlier.take().is_some() && marker.stable_end < self.offsets.end {
            return;
        }
        if marker.transaction.first_offset < self.offsets.end {
            self.found.push(marker);
        }
        self.previous = marker.previous_abort;
        self.earlier = marker.earlier_abort.filter(|it| {
            Some(*it) != self.previous
                && *it >= self.offsets.end
                && marker.stable_end >= self.offsets.end
        });
    }

    /// Their markers, by ascending first offset.
    #[must_use]
    pub fn finish(mut self) -> Vec<Marker> {
        self.found.sort_by_key(|it| it.transaction.first_offset);
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::test_rng::Rng;
    use crate::log::transactions::{OpenTransaction, Step, Ticket, Transactions};

    /// The markers of a log in which `producer_count` producers begin and end transactions at random.
    fn history(rng: &mut Rng, producer_count: u64) -> (BTreeMap<u64, Marker>, Stability) {
        let (mut state, mut markers) = (Transactions::default(), BTreeMap::new());
        let (ticket, mut end) = (Ticket::default(), 0);
        for _ in 0..20_000 {
            let producer = rng.below(producer_count);
            end += rng.below(3);
            let step = match state.of(producer) {
                Some(open) => {
                    let marker = state.marker(open, rng.chance(3), ticket, Offset(end));
                    markers.insert(end, marker);
                    end += 1;
                    Step::End(marker)
                }
                None => Step::Begin(
                    ticket,
                    OpenTransaction {
                        producer,
                        epoch: 0,
                        first_offset: end,
                    },
                ),
            };
            state.apply(&step);
        }
        let stability = Stability {
            stable_end: state.open.first().map_or(end, |it| it.first_offset),
            last_abort: state.last_abort(),
            open: Vec::new(),
        };
        (markers, stability)
    }

    #[test]
    fn the_search_finds_exactly_the_overlapping_aborts_in_few_reads() {
        for producer_count in [1, 3, 10] {
            let mut rng = Rng::new(producer_count);
            let (markers, stability) = history(&mut rng, producer_count);
            for _ in 0..100 {
                let from = rng.below(stability.stable_end);
                let to = stability.stable_end.min(from + 1 + rng.below(50));
                let (mut search, mut read_count) = (AbortSearch::new(from..to, &stability), 0);
                while let Some(offset) = search.wanted() {
                    assert!(offset >= from, "it may be trimmed");
                    search.on_marker(markers[&offset]);
                    read_count += 1;
                }
                let mut found = search.finish();
                found.sort_by_key(|it| it.offset);
                let overlaps = |it: &&Marker| !it.is_commit && it.transaction.first_offset < to;
                let later = markers.range(from..).map(|(_, it)| it);
                assert!(found.iter().eq(later.filter(overlaps)), "{from}..{to}");
                assert!(read_count < 250, "{read_count} reads of 6,000 aborts");
            }
        }
    }
}
