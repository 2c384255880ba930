//! The detailed result of an append that did not commit.

use std::fmt;

use super::{Message, Outcome, Receipt};
use crate::frame::code::NotCommittedReason;
use crate::frame::extension::append::Reason;
use crate::limits::{
    APPEND_PAYLOAD_SIZE_MAX, APPEND_RECORD_COUNT_MAX, HEADERS_SIZE_MAX, KEY_SIZE_MAX,
    LARGE_RECORD_SIZE_MAX, LOG_TRANSACTION_COUNT_MAX, RECORD_SIZE_MAX,
};
use crate::log::block::RECORD_PREFIX_SIZE;

/// Why an append is not known to be committed. Except after `Unknown`, it stored nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AppendError {
    /// The log has committed a higher fencing token.
    StaleToken {
        /// The log's token.
        current: u64,
    },
    /// The log does not end at the required offset.
    EndMismatch {
        /// The offset after the last committed record.
        end_offset: u64,
    },
    /// Earlier records of the producer are missing.
    SequenceGap {
        /// The sequence that would be accepted.
        expected: u64,
    },
    /// The producer has appended with a higher epoch.
    StaleEpoch {
        /// That epoch.
        newest: u32,
    },
    /// The sequence precedes the producer's last eight appends, or its epoch was ended.
    SequenceTooOld,
    /// Different records, or a batch with different boundaries, are stored under the sequence.
    SequenceConflict,
    /// The producer is new or was evicted, and the sequence is not 0.
    UnknownProducer,
    /// The cluster's feature level is too low for this append. No node of release 0.2.0 reports that.
    NotUpgraded,
    /// The user may not append to the log. As an [`Outcome`], this is `Fenced`.
    Denied,
    /// The producer has an open Kafka transaction, and the append is not part of it.
    InTransaction,
    /// The append is transactional, and its producer has no open transaction in that epoch.
    #[doc(hidden)]
    NoTransaction,
    /// The log has accepted a transaction step with a higher ticket.
    #[doc(hidden)]
    StaleTicket {
        /// That ticket's token.
        token: u64,
    },
    /// The log has as many open transactions as it may.
    #[doc(hidden)]
    TooManyTransactions,
    /// The Kafka batch is a retry: an attempt with other bytes is committed under its sequence.
    #[doc(hidden)]
    OtherBytes {
        /// The offset of that batch.
        offset: u64,
    },
    /// The append was relayed for a Kafka producer that no longer waits for it.
    #[doc(hidden)]
    Abandoned {
        /// An attempt has got no answer.
        may_be_stored: bool,
    },
    /// The batch has no record.
    EmptyBatch,
    /// The batch has too many bytes or records for one append.
    BatchTooLarge,
    /// A record's key is too large.
    KeyTooLarge,
    /// A record's headers are too large.
    HeadersTooLarge,
    /// Any reason that a plain append can have.
    NotCommitted(NotCommittedReason),
    /// It may have been stored, or still may be. There is no receipt for a request without records,
    /// which can simply be repeated.
    Unknown(Option<Receipt>),
}

impl AppendError {
    /// `None` if the append goes on.
    pub(super) fn of(reason: Reason, detail: u64) -> Option<Self> {
        Some(match reason {
            Reason::StaleToken => Self::StaleToken { current: detail },
            Reason::EndMismatch => Self::EndMismatch { end_offset: detail },
            Reason::SequenceConflict => Self::SequenceConflict,
            Reason::UnknownProducer => Self::UnknownProducer,
            Reason::Denied => Self::Denied,
            Reason::StaleTicket => Self::StaleTicket { token: detail },
            Reason::TooManyTransactions => Self::TooManyTransactions,
            Reason::NoTransaction => Self::NoTransaction,
            Reason::InTransaction => Self::InTransaction,
            Reason::OtherBytes => Self::OtherBytes { offset: detail },
            Reason::Continue => return None,
        })
    }

    /// Whether the refusal also rules out earlier attempts that got no answer.
    pub(super) fn is_final(&self, if_end: Option<u64>) -> bool {
        match *self {
            Self::StaleToken { .. } | Self::OtherBytes { .. } => true,
            Self::EndMismatch { end_offset } => Some(end_offset) > if_end,
            _ => false,
        }
    }

    /// Whether the records may be in the log, so that appending them again could store them twice. After any
    /// other error they are not stored and never will be.
    #[must_use]
    pub fn may_be_stored(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::Abandoned { may_be_stored: true })
    }

    /// The nearest outcome of a plain append.
    pub fn outcome(&self) -> Outcome {
        self.reason().map_or(Outcome::Unknown, Outcome::NotCommitted)
    }

    pub(super) fn reason(&self) -> Option<NotCommittedReason> {
        Some(match *self {
            Self::StaleToken { .. }
            | Self::EndMismatch { .. }
            | Self::StaleEpoch { .. }
            | Self::StaleTicket { .. }
            | Self::NoTransaction
            | Self::InTransaction
            | Self::Denied => NotCommittedReason::Fenced,
            Self::TooManyTransactions => NotCommittedReason::Overloaded,
            Self::SequenceGap { .. } | Self::UnknownProducer => NotCommittedReason::SequenceGap,
            Self::SequenceTooOld | Self::SequenceConflict | Self::OtherBytes { .. } => {
                NotCommittedReason::WindowPassed
            }
            Self::NotUpgraded | Self::EmptyBatch => NotCommittedReason::Malformed,
            Self::BatchTooLarge | Self::KeyTooLarge | Self::HeadersTooLarge => {
                NotCommittedReason::RecordTooLarge
            }
            Self::NotCommitted(reason) => reason,
            Self::Abandoned { may_be_stored: false } => NotCommittedReason::NotLeader,
            Self::Unknown(_) | Self::Abandoned { may_be_stored: true } => return None,
        })
    }
}

/// Checks that the messages fit in one append. Returns the size of its payload, and whether it is large:
/// only a log with a raised limit accepts it.
pub fn check_batch(messages: &[Message]) -> Result<(usize, bool), AppendError> {
    let (mut size, mut is_large) = (0, false);
    for message in messages {
        if message.key.as_ref().is_some_and(|key| key.len() > KEY_SIZE_MAX) {
            return Err(AppendError::KeyTooLarge);
        }
        if message.headers_size() > HEADERS_SIZE_MAX {
            return Err(AppendError::HeadersTooLarge);
        }
        is_large |= message.size() > RECORD_SIZE_MAX;
        size += RECORD_PREFIX_SIZE + message.size();
    }
    if is_large && size > RECORD_PREFIX_SIZE + LARGE_RECORD_SIZE_MAX {
        return Err(AppendError::NotCommitted(NotCommittedReason::RecordTooLarge));
    }
    match (is_large || size <= APPEND_PAYLOAD_SIZE_MAX) && messages.len() <= APPEND_RECORD_COUNT_MAX
    {
        true => Ok((size, is_large)),
        false => Err(AppendError::BatchTooLarge),
    }
}

impl fmt::Display for AppendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StaleToken { current } => write!(f, "the log is fenced with token {current}"),
            Self::EndMismatch { end_offset } => write!(f, "the log ends at offset {end_offset}"),
            Self::SequenceGap { expected } => {
                write!(f, "the producer's next sequence is {expected}")
            }
            Self::StaleEpoch { newest } => write!(f, "the producer has moved on to epoch {newest}"),
            Self::SequenceTooOld => {
                f.write_str("the sequence is too old to be recognised as a retry")
            }
            Self::SequenceConflict => {
                f.write_str("different records are stored under this sequence")
            }
            Self::UnknownProducer => {
                f.write_str("the log does not know this producer, so its sequence must be 0")
            }
            Self::NotUpgraded => f.write_str("the cluster's feature level is too low"),
            Self::Denied => f.write_str("not authorised to append to this log"),
            Self::InTransaction => f.write_str(
                "the producer has an open transaction, and the records are not part of it",
            ),
            Self::NoTransaction => {
                f.write_str("the producer has no open transaction in this epoch")
            }
            Self::StaleTicket { token } => write!(
                f,
                "the log has accepted a later step, from the coordinator with token {token}"
            ),
            Self::TooManyTransactions => {
                write!(f, "a log has at most {LOG_TRANSACTION_COUNT_MAX} open transactions")
            }
            Self::OtherBytes { offset } => {
                write!(f, "the batch at offset {offset} has this sequence, and other bytes")
            }
            Self::Abandoned { may_be_stored: false } => {
                f.write_str("the batch was not forwarded, because its producer may have given up")
            }
            Self::Abandoned { may_be_stored: true } => f.write_str(
                "the batch may be stored; it was not sent again, because its producer may have given up",
            ),
            Self::EmptyBatch => f.write_str("the batch has no record"),
            Self::BatchTooLarge => write!(
                f,
                "a batch holds at most {APPEND_PAYLOAD_SIZE_MAX} bytes and {APPEND_RECORD_COUNT_MAX} records"
            ),
            Self::KeyTooLarge => write!(f, "a key exceeds the limit of {KEY_SIZE_MAX} bytes"),
            Self::HeadersTooLarge => {
                write!(f, "a record's headers exceed the limit of {HEADERS_SIZE_MAX} bytes")
            }
            Self::NotCommitted(reason) => write!(f, "not committed: {reason}"),
            Self::Unknown(_) => {
                f.write_str("the request was not confirmed, and may have taken effect")
            }
        }
    }
}

impl std::error::Error for AppendError {}
