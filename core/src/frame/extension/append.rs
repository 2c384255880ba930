//! The extended append: an `Append` whose body ends with [`Conditions`].
//!
//! The assembler presents it as an `Append`, so it takes the same path as one, without a copy.
//! The answer is an `AppendReply`.

use bytes::{Buf, BufMut, BytesMut};

use crate::frame::client::ArchivedAppend;
use crate::frame::code::codes;
use crate::frame::header::{FrameHeader, HEADER_SIZE};
use crate::frame::sum::crc32c;
use crate::frame::{Frame, Kind};

pub(in crate::frame) const KIND: u8 = 81;
const CONDITIONS_SIZE: usize = 32;
const BODY_SIZE: usize = size_of::<ArchivedAppend>() + CONDITIONS_SIZE;

/// Whether an extended append may have these sizes.
pub(in crate::frame) fn is_valid(header: &FrameHeader) -> bool {
    header.body_size as usize == BODY_SIZE
        && header.payload_size as usize <= Kind::Append.payload_size_max()
}

/// Set in `Fetch::mode` by a client that reads record attributes.
pub const MODE_ATTRIBUTES: u8 = 0x80;

codes! {
    /// What an extended append does.
    Operation(u8) {
        /// Appends under the client's own producer.
        Append = 0 "append",
        /// Appends under the caller's producer, with more specific refusals.
        Sequenced = 1 "sequenced",
        /// The same, but an unknown producer may start at any sequence.
        Resumed = 2 "resumed",
        /// Raises the fencing token. The reply's offset is the log's token.
        Fence = 3 "fence",
        /// Ends the producer's epoch. The reply's offset is the log's end.
        EndEpoch = 4 "end_epoch",
        /// Opens the producer's transaction. The token and the sequence are the ticket.
        Begin = 5 "begin",
        /// Commits it, with a ticket.
        Commit = 6 "commit",
        /// Aborts it, with a ticket.
        Abort = 7 "abort",
        /// Aborts it without a ticket, if the sequence is its first offset.
        ForceAbort = 8 "force_abort",
        /// Stores the fragment of a large append whose number is in `offset_min`.
        Fragment = 9 "fragment",
    }
}

codes! {
    /// More values of `AppendReply::reason`, for version 2 clients only.
    Reason(u8) {
        /// The reply's offset is the log's committed token.
        StaleToken = 64 "stale_token",
        /// The reply's offset is the log's committed end.
        EndMismatch = 65 "end_mismatch",
        /// Other records are stored under this sequence.
        SequenceConflict = 67 "sequence_conflict",
        /// The producer is new or was evicted, and the sequence is not 0.
        UnknownProducer = 68 "unknown_producer",
        /// The user may not append to the log.
        Denied = 69 "denied",
        /// The log has a higher ticket. The reply's offset is its token.
        StaleTicket = 70 "stale_ticket",
        /// The log has as many open transactions as it may.
        TooManyTransactions = 71 "too_many_transactions",
        /// The producer has no open transaction in this epoch.
        NoTransaction = 72 "no_transaction",
        /// The producer has an open transaction, and the append is not part of it.
        InTransaction = 73 "in_transaction",
        /// A large append continues. The reply's offset is the number of the next fragment, counted from 1.
        /// Any other number asks for the stub.
        Continue = 74 "continue",
        /// Only beside the outcome `Committed`: the Kafka batch at the reply's offset has this sequence, but
        /// other bytes.
        OtherBytes = 75 "other_bytes",
    }
}

impl Operation {
    /// Whether it begins or ends a transaction.
    pub(crate) fn is_step(self) -> bool {
        matches!(self, Self::Begin | Self::Commit | Self::Abort | Self::ForceAbort)
    }
}

/// What an extended append adds to an `Append`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    /// The fencing token; 0 for none.
    pub token: u64,
    /// The only offset at which the append may start.
    pub if_end: Option<u64>,
    /// What to do.
    pub operation: Operation,
    /// Records may have attributes.
    pub has_attributes: bool,
    /// The payload is a Kafka batch.
    pub is_batch: bool,
    /// The records belong to the producer's open transaction.
    pub is_transactional: bool,
    /// The payload is the stub of a large append.
    pub is_large: bool,
    /// The batch uses the sequence of its producer's newest batch again, if that batch starts at or below this
    /// offset. It excludes `if_end`, and needs feature level 6.
    pub reuses: Option<u64>,
}

/// How long an append's records were in the client before this attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Waited {
    pub(crate) oldest_us: u32,
    pub(crate) newest_us: u32,
}

impl Waited {
    /// The last bytes of an extended append.
    const SIZE: usize = 8;

    pub(crate) fn of(frame: &Frame<'_>) -> Self {
        match frame.body.get(BODY_SIZE - Self::SIZE..) {
            Some(mut bytes) => {
                Self { oldest_us: bytes.get_u32_le(), newest_us: bytes.get_u32_le() }
            }
            None => Self::default(),
        }
    }
}

impl Default for Conditions {
    fn default() -> Self {
        Self::NONE
    }
}

impl Conditions {
    /// Those of a version 1 append.
    pub const NONE: Self = Self {
        token: 0,
        if_end: None,
        operation: Operation::Append,
        has_attributes: false,
        is_batch: false,
        is_transactional: false,
        is_large: false,
        reuses: None,
    };

    /// Whether the records of several submissions with these conditions may share an append.
    #[must_use]
    pub fn is_mergeable(&self) -> bool {
        self.if_end.is_none() && !self.is_batch && !self.is_large
    }

    /// Whether only nodes may send it. A shard trusts their listeners to have checked a batch.
    pub(crate) fn needs_node(&self) -> bool {
        self.is_batch || self.is_transactional || self.operation.is_step()
    }

    /// Turns the header and body of an `Append` frame into those of an extended one.
    pub fn extend(&self, head: &mut BytesMut) {
        self.extend_with(Waited::default(), head);
    }

    pub(crate) fn extend_with(&self, waited: Waited, head: &mut BytesMut) {
        let mut header =
            FrameHeader::read_as(Kind::Append, head.first_chunk().expect("a frame has a header"));
        head.put_u64_le(self.token);
        assert!(self.if_end.is_none() || self.reuses.is_none(), "they share a field");
        head.put_u64_le(self.if_end.or(self.reuses).unwrap_or(0));
        head.put_u8(self.operation.code());
        let flags = [
            self.if_end.is_some(),
            self.has_attributes,
            self.is_batch,
            self.is_transactional,
            self.is_large,
            self.reuses.is_some(),
        ];
        head.put_u8((0..).zip(flags).map(|(bit, it)| u8::from(it) << bit).sum());
        head.put_bytes(0, 6);
        head.put_u32_le(waited.oldest_us);
        head.put_u32_le(waited.newest_us);
        (header.body_size, header.body_sum) = (BODY_SIZE as u32, crc32c(&head[HEADER_SIZE..]));
        head[..HEADER_SIZE].copy_from_slice(&header.write_as(KIND));
    }

    /// The conditions of an `Append` frame; `None` if they are invalid.
    pub(crate) fn of(frame: &Frame<'_>) -> Option<Self> {
        let mut bytes = &frame.body[size_of::<ArchivedAppend>()..];
        if bytes.is_empty() {
            return Some(Self::NONE);
        }
        let (token, end) = (bytes.get_u64_le(), bytes.get_u64_le());
        let (operation, flags) = (Operation::from_code(bytes.get_u8())?, bytes.get_u8());
        let conditions = Self {
            token,
            if_end: (flags & 1 != 0).then_some(end),
            operation,
            has_attributes: flags & 2 != 0,
            is_batch: flags & 4 != 0,
            is_transactional: flags & 8 != 0,
            is_large: flags & 16 != 0,
            reuses: (flags & 32 != 0).then_some(end),
        };
        let may_reuse = conditions.is_batch && conditions.if_end.is_none();
        let is_valid = flags < 64 && (conditions.reuses.is_none() || may_reuse);
        (is_valid && bytes[..6] == [0; 6]).then_some(conditions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Gate;
    use crate::frame::assembler::{Assembler, TagPolicy};
    use crate::frame::client::Append;
    use crate::frame::extension::Received;
    use crate::frame::header::ClusterTag;
    use crate::frame::message::Message;
    use crate::frame::writer::FrameWriter;
    use crate::id::ClusterId;

    #[test]
    fn conditions_follow_the_body_and_survive_any_split() {
        let tag = ClusterTag::of(ClusterId(1));
        let conditions = Conditions {
            token: 35,
            if_end: Some(9),
            operation: Operation::Sequenced,
            has_attributes: true,
            is_batch: false,
            is_transactional: false,
            is_large: false,
            reuses: None,
        };
        let mut bytes = BytesMut::new();
        FrameWriter::new(tag).write(&Append { group: 7, ..Append::default() }, &mut bytes);
        conditions.extend(&mut bytes);
        assert_eq!(
            (bytes[9], &bytes[80..]),
            (81, &[35, 9, 0x0301, 0].map(u64::to_le_bytes).concat()[..])
        );
        for at in 1..bytes.len() {
            let mut assembler = Assembler::new(TagPolicy::Exact(tag));
            assembler.push(&bytes[..at]);
            assert!(matches!(assembler.next(), Ok(None)));
            assembler.push(&bytes[at..]);
            let Ok(Some(Received::Frame(frame))) = assembler.next() else { panic!("no frame") };
            assert!(matches!(frame.message(), Ok(Message::Append(body)) if body.group == 7));
            assert_eq!(Conditions::of(&frame), Some(conditions));
            assembler.set_gate(Gate::Hello);
            assembler.push(&bytes[..]);
            assert!(assembler.next().is_err());
        }
    }
}
