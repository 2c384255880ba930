//! Records in Kafka's form, without I/O.
//!
//! A response's records are a list of pieces. Each knows where its bytes come from, so it can *release* them, and keep
//! only their size and checksum. Committed records do not change, and their encoding depends only on the records and on
//! the offsets of the piece. A later read therefore gives the same bytes, unless cleaning or a trim has removed some.

use std::io::IoSlice;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use ringwood_core::bugs::{self, Bug};
use ringwood_core::client::{Fragments, Part};
use ringwood_core::frame::sum::Sum;
use ringwood_core::limits::LARGE_FRAGMENT_SIZE;

use super::Target;
use crate::cluster::found::{Body, Found};
use crate::wire::batch::{self, Format, Limit, Split};
use crate::wire::slices::Slices;

/// A piece of this size takes no further batch.
const PIECE_SIZE: usize = 128 << 10;

/// Where a piece's bytes can be read again.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    /// The records at these offsets. Records without a stored batch form as few batches as the topic allows.
    Records(Range<u64>),
    /// These bytes of the fragment with this index.
    Fragment(Rc<Fragments>, u64, Range<usize>),
    /// The few bytes around a large append's body, which are never released.
    Framing,
}

#[derive(Debug)]
enum Content {
    Held(Slices),
    Released { size: usize, sum: u32 },
}

/// What remains of held bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// A copy, which pins nothing in the node's cache.
    Copy,
    /// A copy if the bytes are costly to read again.
    CopyIfCostly,
    Nothing,
}

#[derive(Debug)]
pub(super) struct Piece {
    pub(super) target: Rc<Target>,
    pub(super) origin: Origin,
    content: Content,
    /// It ends with a batch that the listener has formed.
    ends_with_encoded: bool,
}

fn checksum(slices: &Slices) -> u32 {
    let mut sum = Sum::new();
    slices.chunks().for_each(|chunk| sum.update(chunk));
    sum.value()
}

impl Piece {
    fn new(target: &Rc<Target>, origin: Origin, slices: Slices) -> Self {
        let content = Content::Held(slices);
        Self { target: Rc::clone(target), origin, content, ends_with_encoded: false }
    }

    pub(super) fn len(&self) -> usize {
        match &self.content {
            Content::Held(slices) => slices.len(),
            Content::Released { size, .. } => *size,
        }
    }

    /// `None` if it is released.
    pub(super) fn slices(&self) -> Option<&Slices> {
        match &self.content {
            Content::Held(slices) => Some(slices),
            Content::Released { .. } => None,
        }
    }

    pub(super) fn io_slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        self.slices().into_iter().flat_map(Slices::chunks).map(IoSlice::new)
    }

    /// The memory that a release would free.
    pub(super) fn memory_size(&self) -> usize {
        match self.origin {
            Origin::Framing => 0,
            _ => self.slices().map_or(0, Slices::memory_size),
        }
    }

    pub(super) fn keep(&mut self, keep: Keep) {
        let Content::Held(slices) = &mut self.content else { return };
        let is_kept = match keep {
            Keep::Copy => true,
            Keep::CopyIfCostly => self.target.is_costly,
            Keep::Nothing => false,
        };
        if is_kept || matches!(self.origin, Origin::Framing) {
            slices.unshare();
        } else {
            self.content = Content::Released { size: slices.len(), sum: checksum(slices) };
        }
    }

    /// Takes the bytes that were read again. Returns false if they differ from the released ones.
    #[must_use]
    pub(super) fn restore(&mut self, slices: Slices) -> bool {
        let Content::Released { size, sum } = self.content else {
            panic!("only a released piece is read again");
        };
        let is_same = slices.len() == size && checksum(&slices) == sum;
        if is_same {
            self.content = Content::Held(slices);
        }
        is_same
    }
}

/// One partition's records in a response.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    pub(super) list: Vec<Piece>,
    size: usize,
}

impl Pieces {
    pub(super) fn len(&self) -> usize {
        self.size
    }

    pub(super) fn memory_size(&self) -> usize {
        self.list.iter().map(Piece::memory_size).sum()
    }

    /// Adds a page's records from offset `from` on, as far as the limit allows. Returns the offset after them.
    pub(super) fn add(
        &mut self,
        target: &Rc<Target>,
        page: &Found,
        from: u64,
        limit: Limit,
    ) -> u64 {
        assert!((page.from..page.end).contains(&from), "the page continues the records");
        let format = target.format;
        let size_before = self.size;
        if !page.kept.is_empty() {
            return self.append(target, from, true, |out| {
                batch::append_kept(&page.kept, from, limit, format, out)
            });
        }
        let mut next = from;
        for part in page.parts.iter().filter(|part| part.end() > from) {
            if bugs::is_on(Bug::FetchSkipsBatch) && part.end() % 100 == 0 && next > from {
                next = part.end();
                continue;
            }
            let added_size = self.size - size_before;
            let limit = Limit {
                size: limit.size.saturating_sub(added_size),
                needs_one: limit.needs_one && added_size == 0,
            };
            let encode = |out: &mut Slices| batch::append(part, next, limit, format, out);
            next = match &page.body {
                Some(body) => self.append_large(target, part, body, next, encode),
                None => self.append(target, next, matches!(part, Part::Messages(_)), encode),
            };
            if next < part.end() {
                break;
            }
        }
        next
    }

    /// `encode` appends the records from `from` on, and returns the offset after them.
    fn append(
        &mut self,
        target: &Rc<Target>,
        from: u64,
        is_encoded: bool,
        encode: impl FnOnce(&mut Slices) -> u64,
    ) -> u64 {
        // A later read would join two encoded batches that follow each other in one piece.
        if let Some(last) = self.list.last_mut()
            && let Origin::Records(offsets) = &mut last.origin
            && let Content::Held(slices) = &mut last.content
            && slices.len() < PIECE_SIZE
            && !(is_encoded && last.ends_with_encoded)
            && last.target == *target
        {
            let size_before = slices.len();
            offsets.end = encode(slices);
            if slices.len() > size_before {
                self.size += slices.len() - size_before;
                last.ends_with_encoded = is_encoded;
            }
            return offsets.end;
        }
        let mut slices = Slices::default();
        let next = encode(&mut slices);
        let piece = Piece::new(target, Origin::Records(from..next), slices);
        self.push(Piece { ends_with_encoded: is_encoded, ..piece });
        next
    }

    fn push(&mut self, piece: Piece) {
        if piece.len() > 0 {
            self.size += piece.len();
            self.list.push(piece);
        }
    }

    /// A large append gets one piece for each of its fragments, so that a slow consumer needs only one at a time.
    fn append_large(
        &mut self,
        target: &Rc<Target>,
        part: &Part,
        body: &Body,
        from: u64,
        encode: impl FnOnce(&mut Slices) -> u64,
    ) -> u64 {
        let mut slices = Slices::default();
        let next = encode(&mut slices);
        let whole = body.bytes.as_ptr_range();
        let split = batch::split_bulk(part, &slices);
        let Some(Split { head, bulk, tail }) = split.filter(|it| whole.contains(&it.bulk.as_ptr()))
        else {
            let piece = Piece::new(target, Origin::Records(from..next), slices);
            self.push(Piece { ends_with_encoded: true, ..piece });
            return next;
        };
        self.push(Piece::new(target, Origin::Framing, head.to_vec().into()));
        let mut start = bulk.as_ptr().addr() - whole.start.addr();
        let end = start + bulk.len();
        while start < end {
            let number = start / LARGE_FRAGMENT_SIZE;
            let base = number * LARGE_FRAGMENT_SIZE;
            let stop = end.min(base + LARGE_FRAGMENT_SIZE);
            let index = body.fragments.indexes.start + number as u64;
            let origin =
                Origin::Fragment(Rc::clone(&body.fragments), index, start - base..stop - base);
            self.push(Piece::new(target, origin, shared(body.bytes.slice(start..stop))));
            start = stop;
        }
        self.push(Piece::new(target, Origin::Framing, tail.to_vec().into()));
        next
    }
}

fn shared(bytes: Bytes) -> Slices {
    let mut slices = Slices::default();
    slices.push(bytes);
    slices
}

/// The pages that have been read again for consecutive pieces of one log.
#[derive(Default)]
pub(super) struct Pages {
    target: Option<Rc<Target>>,
    list: Vec<Found>,
}

impl Pages {
    /// Keeps only a page with which the next piece starts. That piece has the records of `target` from this offset on.
    pub(super) fn begin(&mut self, target: &Rc<Target>, from: u64) {
        let is_same_log = self.target.replace(Rc::clone(target)).is_some_and(|it| it == *target);
        let is_of_use = |page: &Found| (page.from..page.end).contains(&from);
        self.list.retain(|page| is_same_log && !target.is_view && is_of_use(page));
    }

    /// The offsets of the piece that have yet to be read.
    pub(super) fn missing(&self, offsets: &Range<u64>) -> Option<Range<u64>> {
        let from = self.list.last().map_or(offsets.start, |page| page.end);
        (from < offsets.end).then_some(from..offsets.end)
    }

    pub(super) fn add(&mut self, page: Found) {
        self.list.push(page);
    }

    pub(super) fn encode(&self, offsets: Range<u64>, format: Format) -> Slices {
        encode_again(&self.list, offsets, format)
    }
}

/// Encodes the records at these offsets as [`Pieces::add`] did, however the pages divide them.
fn encode_again(pages: &[Found], offsets: Range<u64>, format: Format) -> Slices {
    let mut parts: Vec<Part> = Vec::new();
    let mut next = offsets.start;
    for page in pages {
        let kept = Vec::from_iter(page.kept.iter().flat_map(|records| records.messages()));
        let kept = Part::Messages(kept);
        for part in page.parts.iter().chain([&kept]) {
            if part.end() <= next || next >= offsets.end {
                continue;
            }
            let wanted = next..offsets.end;
            next = part.end();
            let Part::Messages(messages) = part else {
                parts.push(part.clone());
                continue;
            };
            let messages = messages.iter().filter(|it| wanted.contains(&it.offset)).cloned();
            match parts.last_mut() {
                Some(Part::Messages(earlier)) => earlier.extend(messages),
                _ => parts.push(Part::Messages(messages.collect())),
            }
        }
    }
    let mut slices = Slices::default();
    for part in &parts {
        batch::append(part, offsets.start, Limit::NONE, format, &mut slices);
    }
    slices
}
