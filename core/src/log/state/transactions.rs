//! A log's open transactions, and the blocks that begin and end them.
//!
//! A transaction owns its producer's records from its first offset to its marker. A coordinator
//! decides the outcome; the log only orders the steps. `docs/reference/disk-format.md` has the layouts.

use bytes::{Buf, BufMut};

pub use super::marker::Marker;
use crate::id::Offset;

/// Orders a log's transaction steps. A log refuses a ticket below its highest, so a delayed step and
/// a deposed coordinator have no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The fencing token of the coordinator's lease.
    pub token: u64,
    /// Increases with each step of that coordinator.
    pub counter: u64,
}

/// A transaction's part in one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The producer's id.
    pub producer: u64,
    /// The only epoch in which it may append.
    pub epoch: u32,
    /// The log's end when it began.
    pub first_offset: u64,
}

/// One block's effect on [`Transactions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The step had no other effect.
    Ticket(Ticket),
    Begin(Ticket, OpenTransaction),
    End(Marker),
}

/// A log's transactions as of one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transactions {
    pub(crate) ticket: Ticket,
    /// By ascending first offset, and at most one per producer.
    pub(crate) open: Vec<OpenTransaction>,
    pub(super) abort_count: u64,
    /// For each set bit of the count, from the highest: the offset of the abort marker whose number is
    /// the count without the lower bits. Later markers link to these.
    pub(super) aborts: Vec<u64>,
}

/// Set in a counter that has a position. The coordinator of 0.1.2 counts from 1.
const POSITION_FLAG: u64 = 1 << 62;
/// The bits below the position, which count the steps.
const POSITION_SHIFT: u32 = 20;

impl Ticket {
    /// The lowest ticket of a step. The default means that the log has never had a transaction.
    pub(crate) const LEAST: Self = Self { token: 0, counter: 1 };

    /// The counter from which a coordinator continues once `position` records of its own log are committed.
    #[must_use]
    pub fn counter_at(position: u64) -> u64 {
        POSITION_FLAG | position << POSITION_SHIFT
    }

    /// The end of the coordinator's log when it sent the step. This orders the markers of all logs.
    #[must_use]
    pub fn position(self) -> Option<u64> {
        Some(self.counter.checked_sub(POSITION_FLAG)? >> POSITION_SHIFT)
    }

    pub(super) fn encode(self, out: &mut impl BufMut) {
        out.put_u64_le(self.token);
        out.put_u64_le(self.counter);
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { token: bytes.try_get_u64_le().ok()?, counter: bytes.try_get_u64_le().ok()? })
    }
}

impl OpenTransaction {
    pub(crate) const SIZE: usize = 20;

    pub(super) fn encode(self, out: &mut impl BufMut) {
        out.put_u64_le(self.producer);
        out.put_u32_le(self.epoch);
        out.put_u64_le(self.first_offset);
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            producer: bytes.try_get_u64_le().ok()?,
            epoch: bytes.try_get_u32_le().ok()?,
            first_offset: bytes.try_get_u64_le().ok()?,
        })
    }
}

impl Transactions {
    /// Whether the log has never had a transaction.
    pub(crate) fn is_unused(&self) -> bool {
        self.ticket == Ticket::default()
    }

    pub(crate) fn of(&self, producer: u64) -> Option<OpenTransaction> {
        self.open.iter().copied().find(|it| it.producer == producer)
    }

    pub(crate) fn last_abort(&self) -> Option<u64> {
        self.aborts.last().copied()
    }

    /// The marker that ends `transaction` at `offset`.
    pub(crate) fn marker(
        &self,
        transaction: OpenTransaction,
        is_commit: bool,
        ticket: Ticket,
        offset: Offset,
    ) -> Marker {
        let oldest = self.open.iter().find(|it| **it != transaction);
        Marker {
            offset: offset.0,
            transaction,
            is_commit,
            ticket,
            stable_end: oldest.map_or(offset.0 + 1, |it| it.first_offset),
            previous_abort: self.last_abort(),
            earlier_abort: self.aborts[..self.kept_abort_count()].last().copied(),
        }
    }

    /// The entries of `aborts` that outlast the next abort.
    fn kept_abort_count(&self) -> usize {
        self.aborts.len() - self.abort_count.trailing_ones() as usize
    }

    pub(crate) fn apply(&mut self, step: &Step) {
        let ticket = match *step {
            Step::Ticket(ticket) => ticket,
            Step::Begin(ticket, transaction) => {
                self.open.push(transaction);
                ticket
            }
            Step::End(marker) => {
                self.open.retain(|it| *it != marker.transaction);
                if !marker.is_commit {
                    self.aborts.truncate(self.kept_abort_count());
                    self.aborts.push(marker.offset);
                    self.abort_count += 1;
                }
                marker.ticket
            }
        };
        self.ticket = self.ticket.max(ticket);
    }
}

/// What a reader needs to know about a log's transactions, as of the commit index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stability {
    /// Every transaction with a record below this offset has ended.
    pub stable_end: u64,
    /// The offset of the last abort marker.
    pub last_abort: Option<u64>,
    /// Listed only in the reply to a fetch of offset `u64::MAX`.
    pub open: Vec<OpenTransaction>,
}

impl Stability {
    /// Its size without open transactions, which is less than any block's.
    pub(crate) const SIZE: usize = 32;

    /// It precedes the blocks of a fetch reply, and starts with a size that no block has.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(Self::SIZE);
        out.put_u32_le(0);
        out.put_u32_le(self.open.len() as u32);
        out.put_u64_le(self.stable_end);
        put_offset(&mut out, self.last_abort);
        self.open.iter().for_each(|it| it.encode(&mut out));
        out.resize(out.len().next_multiple_of(Self::SIZE), 0);
        out
    }

    /// Reads the start of a fetch reply's payload. Also returns the bytes consumed.
    pub(crate) fn decode(payload: &[u8]) -> Option<(Self, usize)> {
        let bytes = &mut payload.strip_prefix(&[0; 4])?;
        let count = bytes.try_get_u32_le().ok()?;
        let stability = Self {
            stable_end: bytes.try_get_u64_le().ok()?,
            last_abort: take_offset(bytes)?,
            open: (0..count).map(|_| OpenTransaction::decode(bytes)).collect::<Option<_>>()?,
        };
        let size = (payload.len() - bytes.len()).next_multiple_of(Self::SIZE);
        (size <= payload.len()).then_some((stability, size))
    }
}

pub(super) fn put_offset(out: &mut impl BufMut, offset: Option<u64>) {
    out.put_u64_le(offset.unwrap_or(u64::MAX));
}

/// The outer `None` means that the field is truncated.
pub(super) fn take_offset(bytes: &mut &[u8]) -> Option<Option<u64>> {
    let offset = bytes.try_get_u64_le().ok()?;
    Some((offset != u64::MAX).then_some(offset))
}
