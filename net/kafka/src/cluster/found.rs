//! What a read or a subscription has found in a log.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::client::{Fragments, Isolation, Part};
use ringwood_core::compaction::Records;
use ringwood_core::log::transactions::Marker;
use ringwood_net::client::{Ends, FetchError, Page};

use crate::budget::{Charge, Owner, Pool};

/// What a response reports about a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Offsets {
    /// `None` if only the ends are known.
    pub(crate) first: Option<u64>,
    pub(crate) stable_end: u64,
    pub(crate) end: u64,
}

impl Offsets {
    pub(crate) fn of(page: &Page) -> Self {
        let bounds = page.bounds;
        Self { first: Some(bounds.start), stable_end: bounds.stable_end, end: bounds.end }
    }

    pub(crate) fn of_ends(ends: &Ends) -> Self {
        Self { first: None, stable_end: ends.stable_end, end: ends.end }
    }

    /// Where a consumer has to wait.
    pub(crate) fn readable_end(self, isolation: Isolation) -> u64 {
        if isolation == Isolation::Committed { self.stable_end } else { self.end }
    }
}

/// The body of a large append, which is stored in fragments.
#[derive(Debug)]
pub(crate) struct Body {
    pub(crate) fragments: Rc<Fragments>,
    pub(crate) bytes: Bytes,
}

/// A page of records. It has either parts or kept records.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// It has every record from this offset up to `end`.
    pub(crate) from: u64,
    pub(crate) end: u64,
    pub(crate) offsets: Offsets,
    pub(crate) parts: Vec<Part>,
    pub(crate) kept: Vec<Records>,
    /// The markers of the aborted transactions that overlap the records.
    pub(crate) aborted: Vec<Marker>,
    /// The size of the records as they are stored.
    pub(crate) stored_size: usize,
    /// The size of the large append at `from`, whose fragments have not been read.
    pub(crate) large_size: Option<usize>,
    /// The large append to which the parts refer.
    pub(crate) body: Option<Body>,
    /// Set while the page may wait for a later response. All its consumers share this charge.
    charge: OnceCell<Charge>,
}

impl Found {
    /// Validates the page that answers a read at `from`.
    pub(crate) fn of(from: u64, mut page: Page) -> Result<Self, FetchError> {
        let offsets = Offsets::of(&page);
        if let Some(fragments) = page.fragments() {
            let large_size = Some(fragments.body_size());
            return Ok(Self { large_size, ..Self::new(from, offsets, Vec::new(), 0) });
        }
        let (parts, kept) = page.take_contents()?;
        let kept_size: usize = kept.iter().map(Records::size).sum();
        let mut found = Self::new(from, offsets, parts, page.reply_size() + kept_size);
        if let Some(last) = kept.last() {
            found.end = last.offsets().end;
        }
        found.kept = kept;
        found.aborted = page.aborted;
        Ok(found)
    }

    pub(crate) fn new(from: u64, offsets: Offsets, parts: Vec<Part>, stored_size: usize) -> Self {
        let end = parts.last().map_or(from, Part::end);
        Self { from, end, offsets, parts, stored_size, ..Self::default() }
    }

    pub(crate) fn has_records(&self) -> bool {
        self.end > self.from
    }

    /// Whether this offset lies within a stored batch, after its first record.
    pub(crate) fn is_within_batch(&self, offset: u64) -> bool {
        let part = self.parts.iter().find(|part| part.end() > offset);
        matches!(part, Some(Part::Batch { offset: first, .. }) if *first < offset)
    }

    /// Whether it has a transaction's marker at this offset.
    pub(crate) fn has_marker(&self, offset: u64) -> bool {
        let position = self.parts.partition_point(|part| part.end() <= offset);
        matches!(self.parts.get(position), Some(Part::Marker(it)) if it.0.offset == offset)
    }

    /// The memory that it holds, with its decoded records.
    pub(crate) fn memory_size(&self) -> usize {
        let decoded_size = |part: &Part| match part {
            Part::Messages(messages) => size_of_val(&messages[..]),
            Part::Batch { .. } | Part::Marker(_) => 0,
        };
        let decoded_size: usize = self.parts.iter().map(decoded_size).sum();
        size_of::<Self>() + size_of_val(&self.parts[..]) + decoded_size + self.stored_size
    }

    pub(crate) fn is_charged(&self) -> bool {
        self.charge.get().is_some()
    }

    /// Charges the page to `pool` for the rest of its life. Returns false if the pool has no room.
    pub(crate) fn charge(&self, pool: &Arc<Pool>, owner: &Owner) -> bool {
        if !self.is_charged()
            && let Some(charge) = pool.try_charge(owner, self.memory_size())
        {
            self.charge.get_or_init(|| charge);
        }
        self.is_charged()
    }
}
