//! Finds the smallest range that no replica has.
//!
//! Peers refuse a range if they lack any block of it. So the range is requested from the front as
//! far as a peer supplies it, then from the back in steps. What remains in between is lost.

use bytes::Bytes;

use super::chain::{LostRange, Span};
use crate::id::Index;
use crate::shard::common::{BlockRange, BlockRef, valid_blocks};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    /// The block before the range, which was found locally and may be an imitation.
    Below,
    Front,
    Back,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Narrowed {
    /// More requests are needed.
    Open,
    LostRange(LostRange),
    /// No peer confirms the block before the range.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Narrowing {
    /// The original range.
    pub(super) original: LostRange,
    /// The part that no peer has supplied yet.
    lost: LostRange,
    side: Side,
    /// Blocks per request from the back. Doubles until the first refusal, and halves with each.
    step: u64,
    is_refused: bool,
    pub(super) is_narrower: bool,
}

impl Narrowing {
    /// `is_sure` says whether the block before the range is trusted.
    pub(super) fn new(original: LostRange, is_sure: bool) -> Self {
        Self {
            original,
            lost: original,
            side: if is_sure { Side::Front } else { Side::Below },
            step: 1,
            is_refused: false,
            is_narrower: false,
        }
    }

    /// Whether the peers together supplied everything, and both sides link up.
    pub(super) fn is_closed(&self) -> bool {
        self.lost.before == self.lost.last.link()
    }

    /// The next range to request.
    pub(super) fn range(&self) -> Option<BlockRange> {
        let LostRange { before, last } = self.lost;
        let range = match self.side {
            Side::Below => BlockRange::through(before, before.index, None),
            Side::Front => self.lost.range(),
            Side::Back => {
                let first = (last.index.0 + 1).saturating_sub(self.step);
                let first = first.max(before.index.0 + 1);
                BlockRange::through(last.link(), Index(first), None)
            }
        };
        (before.index < last.index).then_some(range)
    }

    pub(super) fn take(&mut self, given: &[Bytes]) {
        let spans = valid_blocks(given).map(|block| Span::of(0, block.header()));
        let ends = spans.fold(None, |ends: Option<(Span, BlockRef)>, next| {
            let first = ends.map_or(next, |(first, _)| first);
            Some((first, next.last))
        });
        let (first, last) = ends.expect("at least one block");
        self.on_supplied(&first, last);
    }

    fn on_supplied(&mut self, first: &Span, last: BlockRef) {
        match self.side {
            Side::Below => self.side = Side::Front,
            Side::Front => {
                self.lost.before = last;
                self.is_narrower = true;
            }
            Side::Back if last == self.lost.last.link() => {
                self.lost.last = first.base();
                self.is_narrower = true;
                self.step *= if self.is_refused { 1 } else { 2 };
            }
            // The step exceeded one fetch, so the blocks do not link to the known end.
            Side::Back => self.shorten(),
        }
    }

    fn shorten(&mut self) {
        self.is_refused = true;
        self.step = (self.step / 2).max(1);
    }

    /// No peer supplied the last request.
    pub(super) fn refuse(&mut self) -> Narrowed {
        match self.side {
            Side::Below => Narrowed::Unknown,
            Side::Front => {
                self.side = Side::Back;
                Narrowed::Open
            }
            Side::Back if self.step > 1 => {
                self.shorten();
                Narrowed::Open
            }
            Side::Back => Narrowed::LostRange(self.lost),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::chain::tests::{before, link};
    use super::*;
    use crate::id::Offset;

    fn narrowed(original: (u64, u64), is_sure: bool, range: &[u64]) -> (Option<(u64, u64)>, usize) {
        let original = LostRange { before: link(original.0 - 1), last: before(original.1) };
        let mut narrowing = Narrowing::new(original, is_sure);
        for count in 0..1_000 {
            let Some(wanted) = narrowing.range() else {
                assert!(narrowing.is_closed());
                return (None, count);
            };
            let (first, last) = (wanted.first.0, wanted.last.0);
            assert!(first <= last && first > 0);
            let is_lost = |index: &u64| range.contains(index);
            let given = match wanted.previous_sum {
                Some(_) => (first..=last).find(is_lost).unwrap_or(last + 1),
                None if (first..=last).any(|index| is_lost(&index)) => first,
                None => last + 1,
            };
            if given > first {
                let span = Span {
                    position: 0,
                    before: link(first - 1),
                    first_offset: Offset(10 * first),
                    last: link(given - 1),
                };
                narrowing.on_supplied(&span, link(given - 1));
            } else if let Narrowed::LostRange(lost) = narrowing.refuse() {
                assert_eq!(lost.last, before(lost.last.index.0));
                let first = lost.before.index.0 + 1;
                return (Some((first, lost.last.index.0)), count + 1);
            }
        }
        panic!("narrowing does not terminate");
    }

    #[test]
    fn the_range_between_both_sides_is_lost() {
        for last in 1..=40 {
            for first in 1..=last {
                for is_sure in [first == 1, true] {
                    for one in first..=last {
                        for other in one..=last {
                            let (lost, count) = narrowed((first, last), is_sure, &[one, other]);
                            assert_eq!(lost, Some((one, other)));
                            assert!(count < 20, "{count}");
                        }
                    }
                    assert_eq!(narrowed((first, last), is_sure, &[]).0, None);
                }
            }
        }
    }
}
