//! Resolves an unknown outcome.
//!
//! A committed block first ends the producer's epoch, so that no delayed attempt can be stored.
//! Every stored append names its producer, epoch and sequence, so reading the log up to that block
//! then gives the answer, even if the log has long evicted the producer.

use std::fmt;
use std::str::FromStr;

use super::{BadBlocks, FetchedBlocks, Options, Sequencing};
use crate::frame::extension::append::{Conditions, Operation};
use crate::frame::sum::crc32c;
use crate::id::{GroupId, Offset};

/// Identifies records whose outcome is unknown. It converts to and from text, so another process can
/// resolve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub(super) group: GroupId,
    pub(super) first: Sequencing,
    pub(super) count: u64,
    /// None of the records is stored below this offset.
    pub(super) from: u64,
}

/// What became of the records of a [`Receipt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the records may not be stored"]
pub enum Resolution {
    /// They are stored.
    Committed {
        /// The offset of the first.
        offset: u64,
        /// How many. It is fewer than all only if the receipt spans several appends.
        count: u64,
    },
    /// They are not stored, and never will be.
    NotCommitted,
}

/// The text is not a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidReceipt;

impl Receipt {
    /// The log's group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The number of records.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// One receipt for both, if `next` directly follows this one.
    #[must_use]
    pub fn join(self, next: Self) -> Option<Self> {
        let follows = (next.group, next.first) == (self.group, self.part(self.count, 0).first);
        follows.then_some(self.part(0, self.count.saturating_add(next.count)))
    }
}

#[doc(hidden)]
impl Receipt {
    /// The receipt for `count` records after the first `skip`.
    #[must_use]
    pub fn part(mut self, skip: u64, count: u64) -> Self {
        self.first.sequence = self.first.sequence.saturating_add(skip);
        Self { count, ..self }
    }

    /// The request that must commit before the search. Its offset is where the search ends.
    #[must_use]
    pub fn end_epoch(&self) -> Options {
        Options {
            conditions: Conditions { operation: Operation::EndEpoch, ..Conditions::NONE },
            sequencing: self.first,
            ..Options::default()
        }
    }

    /// Where the search continues.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.from
    }

    /// Continues the search after trimmed records.
    pub fn skip_to(&mut self, offset: u64) {
        self.from = offset;
    }

    /// Searches the blocks at `position`, and adds its records to `found`. Returns whether all are found.
    pub fn search(
        &mut self,
        fetched: &FetchedBlocks,
        found: &mut Resolution,
    ) -> Result<bool, BadBlocks> {
        for append in
            fetched.checked(self.group, Offset(self.from))?.iter().flat_map(|block| block.appends())
        {
            let (header, wanted) = (append.header, self.first);
            self.from = append.first_offset.0 + u64::from(header.record_count);
            let skip = wanted.sequence.wrapping_sub(header.sequence.0);
            if (header.producer.0, header.epoch.0) == (wanted.producer, wanted.epoch)
                && skip < header.record_count.into()
            {
                let more = self.count.min(u64::from(header.record_count) - skip);
                match found {
                    Resolution::Committed { count, .. } => *count += more,
                    Resolution::NotCommitted => {
                        *found = Resolution::Committed {
                            offset: append.first_offset.0 + skip,
                            count: more,
                        }
                    }
                }
                *self = self.part(more, self.count - more);
            }
        }
        Ok(self.count == 0)
    }
}

/// The text ends with a checksum, because a mistyped receipt would resolve to `NotCommitted`.
impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sequencing { producer, epoch, sequence } = self.first;
        let text = format!(
            "{:x}-{producer:x}-{epoch:x}-{sequence:x}-{:x}-{:x}",
            self.group.0, self.count, self.from
        );
        write!(f, "{text}-{:08x}", crc32c(text.as_bytes()))
    }
}

impl FromStr for Receipt {
    type Err = InvalidReceipt;

    fn from_str(text: &str) -> Result<Self, InvalidReceipt> {
        let mut fields = text.split('-').map_while(|field| u64::from_str_radix(field, 16).ok());
        let mut next = || fields.next().ok_or(InvalidReceipt);
        let receipt = Self {
            group: GroupId(next()? as u32),
            first: Sequencing { producer: next()?, epoch: next()? as u32, sequence: next()? },
            count: next()?,
            from: next()?,
        };
        (receipt.to_string() == text).then_some(receipt).ok_or(InvalidReceipt)
    }
}

impl fmt::Display for InvalidReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the receipt is incomplete or mistyped")
    }
}

impl std::error::Error for InvalidReceipt {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_typo_in_a_receipt_is_refused() {
        let receipt = Receipt {
            group: GroupId(3),
            first: Sequencing { producer: u64::MAX, epoch: 2, sequence: 40 },
            count: 5,
            from: 900,
        };
        let text = receipt.to_string();
        assert_eq!(text.parse(), Ok(receipt));
        for at in 0..text.len() {
            for other in ["", "0", "7", "-", "é"] {
                let changed = [&text[..at], other, &text[at + 1..]].concat();
                assert_eq!(changed.parse::<Receipt>().is_ok(), changed == text, "{changed}");
            }
        }
    }
}
