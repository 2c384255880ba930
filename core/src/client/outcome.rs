//! The result of an append.

use std::fmt;

use crate::frame::code::{Durability, NotCommittedReason};

/// The result of an append. Every accepted append gets exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the record may not be stored"]
pub enum Outcome {
    /// The record is durably stored, exactly once.
    Committed {
        /// The record's offset. Offsets are consecutive from 0.
        offset: u64,
        /// The acknowledging leader's term. After a retry it can exceed the term in which the
        /// record was written, so order records by offset, not by term.
        term: u64,
        /// The durability level reached.
        durability: Durability,
    },
    /// The record is not stored and never will be. The reason is also `NotLeader` if no leader was
    /// reached within the append timeout.
    NotCommitted(NotCommittedReason),
    /// The result could not be determined. The record is stored at most once.
    Unknown,
}

impl Outcome {
    /// The offset, if the append is committed.
    #[must_use]
    pub fn offset(&self) -> Option<u64> {
        match *self {
            Self::Committed { offset, .. } => Some(offset),
            Self::NotCommitted(_) | Self::Unknown => None,
        }
    }

    /// Whether appending the same record again later may succeed and cannot write it twice. Not
    /// so for [`Outcome::Unknown`]: the first copy may be in the log.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotCommitted(reason) => match reason {
                NotCommittedReason::NotLeader
                | NotCommittedReason::SequenceGap
                | NotCommittedReason::Overloaded
                | NotCommittedReason::DiskFull
                | NotCommittedReason::Stopping
                | NotCommittedReason::Transferring => true,
                NotCommittedReason::UnknownLog
                | NotCommittedReason::RecordTooLarge
                | NotCommittedReason::Fenced
                | NotCommittedReason::WindowPassed
                | NotCommittedReason::Forgotten
                | NotCommittedReason::Malformed => false,
            },
            Self::Committed { .. } | Self::Unknown => false,
        }
    }

    /// The outcome of the record `count` places further on in the same append.
    pub fn further(self, count: u64) -> Self {
        match self {
            Self::Committed { offset, term, durability } => {
                Self::Committed { offset: offset.saturating_add(count), term, durability }
            }
            Self::NotCommitted(_) | Self::Unknown => self,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed { offset, term, .. } => {
                write!(f, "committed at offset {offset} in term {term}")
            }
            Self::NotCommitted(reason) => write!(f, "not committed: {reason}"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_records_have_consecutive_offsets() {
        let outcome = Outcome::Committed { offset: 7, term: 2, durability: Durability::Quorum };
        assert_eq!(outcome.further(3).offset(), Some(10));
        assert_eq!(Outcome::Unknown.further(3), Outcome::Unknown);
        assert_eq!(Outcome::Unknown.offset(), None);
    }

    #[test]
    fn an_unknown_outcome_is_not_retryable() {
        assert!(!Outcome::Unknown.is_retryable());
        assert!(!Outcome::NotCommitted(NotCommittedReason::Fenced).is_retryable());
        assert!(Outcome::NotCommitted(NotCommittedReason::NotLeader).is_retryable());
    }
}
