//! The wire format: encodes messages as frames, and validates received ones.
//!
//! A frame has a fixed header, a body that rkyv reads in place, and an opaque payload. A [`Frame`] has passed
//! the checks of its header checksum, kind, sizes, cluster tag and body checksum; [`Frame::message`] also
//! validates the body's structure. The protocol pages in `docs/reference` specify the bytes.

pub mod assembler;
pub mod client;
pub mod code;
pub mod detour;
pub mod extension;
pub mod greeting;
pub mod header;
mod held;
pub mod link;
pub mod message;
pub mod payload;
pub mod peer;
pub mod receipt;
pub mod refusal;
pub(crate) mod status_request;
pub mod sum;
pub mod version;
pub mod writer;

use rkyv::util::AlignedVec;

use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, FRAME_ALIGN, FRAME_PAYLOAD_SIZE_MAX};
use code::codes;
use header::FrameHeader;
use message::Message;
use payload::Payload;
use refusal::Refusal;

codes! {
    /// The kind of a frame. Codes below 16 open and close connections, 16 to 31 pass between nodes, and codes
    /// from 32 pass between client and node. Clients may also send `BlockRequest`.
    Kind(u8) {
        /// First frame of a connection.
        Hello = 1 "hello",
        /// Answer to a client's hello.
        Welcome = 2 "welcome",
        /// Last frame of a connection closed for a reason.
        Refused = 3 "refused",
        /// One heartbeat for all groups that the sender leads.
        Heartbeat = 16 "heartbeat",
        /// Answer to a heartbeat.
        HeartbeatAck = 17 "heartbeat_ack",
        /// Blocks for a follower.
        AppendEntries = 18 "append_entries",
        /// Answer to `AppendEntries`.
        AppendEntriesAck = 19 "append_entries_ack",
        /// Asks for a vote.
        VoteRequest = 20 "vote_request",
        /// Answer to a vote request.
        VoteReply = 21 "vote_reply",
        /// Tells the target of a leadership transfer to start an election at once.
        TimeoutNow = 22 "timeout_now",
        /// Asks for blocks that a disk has lost.
        BlockRequest = 23 "block_request",
        /// Answer to a block request.
        BlockReply = 24 "block_reply",
        /// Raft's InstallSnapshot: tells a follower where the leader's log starts. The payload is a segment's
        /// head.
        Restore = 27 "restore",
        /// A voter's Raft state, for a replica that may have lost some of its own.
        StateReport = 28 "state_report",
        /// Block checksums, with which replicas compare their logs.
        BlockSums = 29 "block_sums",
        /// A leader tells a follower to catch up from another replica.
        Referral = 30 "referral",
        /// A follower cannot continue catching up from that replica.
        ReferralEnd = 31 "referral_end",
        /// Records for a log.
        Append = 32 "append",
        /// Answer to an append.
        AppendReply = 33 "append_reply",
        /// Asks for blocks.
        Fetch = 34 "fetch",
        /// Answer to a fetch.
        FetchReply = 35 "fetch_reply",
        /// Requests a node's status.
        StatusRequest = 36 "status_request",
        /// A node's status.
        Status = 37 "status",
        /// Asks a leader to transfer leadership.
        Transfer = 38 "transfer",
        /// Answer to a transfer.
        TransferReply = 39 "transfer_reply",
        /// Asks a leader to move a log's start.
        TrimRequest = 40 "trim_request",
        /// Answer to a trim.
        TrimReply = 41 "trim_reply",
        /// Asks a node to verify all its stored data.
        ScrubRequest = 42 "scrub_request",
        /// Asks a node to resume a log without records that only unsure replicas may hold.
        AcceptLoss = 43 "accept_loss",
    }
}

codes! {
    /// What a connection carries. One lane's backlog never delays another's frames.
    Lane(u8) {
        /// Between nodes: heartbeats, votes and acknowledgements, which must not queue behind blocks. It carries blocks
        /// only while both other lanes fail.
        Control = 1 "control",
        /// Between nodes: live replication of new blocks.
        Data = 2 "data",
        /// Between nodes: older blocks, for catch-up and repair.
        Bulk = 3 "bulk",
        /// Between a client and a node.
        Client = 4 "client",
    }
}

impl Kind {
    /// Largest payload that a frame of this kind may have, in bytes.
    #[must_use]
    pub const fn payload_size_max(self) -> usize {
        match self {
            Self::Append => APPEND_PAYLOAD_SIZE_MAX,
            Self::AppendEntries | Self::BlockReply | Self::Restore | Self::FetchReply => {
                FRAME_PAYLOAD_SIZE_MAX
            }
            _ => 0,
        }
    }

    /// Whether the header has a payload checksum. Blocks have their own, so frames of blocks use 0.
    #[must_use]
    pub const fn has_payload_sum(self) -> bool {
        matches!(self, Self::Append)
    }

    /// Whether this kind is allowed on `lane`.
    #[must_use]
    pub const fn travels_on(self, lane: Lane) -> bool {
        match self {
            // Tools that repair a stopped node's files request blocks as clients.
            Self::Hello | Self::Refused | Self::BlockRequest | Self::BlockReply => true,
            // These belong on the data or bulk lane, but may take a detour.
            Self::AppendEntries | Self::Restore | Self::Referral => !matches!(lane, Lane::Client),
            Self::Heartbeat
            | Self::HeartbeatAck
            | Self::AppendEntriesAck
            | Self::VoteRequest
            | Self::VoteReply
            | Self::TimeoutNow
            | Self::StateReport
            | Self::BlockSums
            | Self::ReferralEnd => matches!(lane, Lane::Control),
            Self::Welcome
            | Self::Append
            | Self::AppendReply
            | Self::Fetch
            | Self::FetchReply
            | Self::StatusRequest
            | Self::Status
            | Self::Transfer
            | Self::TransferReply
            | Self::TrimRequest
            | Self::TrimReply
            | Self::ScrubRequest
            | Self::AcceptLoss => matches!(lane, Lane::Client),
        }
    }

    /// Whether the side that opened a connection on `lane` may send this kind after its hello.
    #[must_use]
    pub const fn enters_on(self, lane: Lane) -> bool {
        // A node replies to a peer on its own outgoing connection, so those replies are allowed.
        let is_answer = matches!((self, lane), (Self::BlockReply, Lane::Client))
            || matches!(
                self,
                Self::Hello
                    | Self::Welcome
                    | Self::Refused
                    | Self::AppendReply
                    | Self::FetchReply
                    | Self::Status
                    | Self::TransferReply
                    | Self::TrimReply
            );
        self.travels_on(lane) && !is_answer
    }
}

/// The frame kinds that a stream currently accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// Any kind. The side that dialled checks the replies itself.
    Any,
    /// Only a hello, because the caller has not identified itself yet.
    Hello,
    /// The kinds that a caller may send on this lane after its hello.
    Lane(Lane),
}

impl Gate {
    /// Checks a frame's kind, before its body is read.
    ///
    /// # Errors
    ///
    /// [`Refusal::Misplaced`].
    #[inline]
    pub const fn judge(self, kind: Kind) -> Result<(), Refusal> {
        let (passes, lane) = match self {
            Self::Any => (true, None),
            Self::Hello => (matches!(kind, Kind::Hello), None),
            Self::Lane(lane) => (kind.enters_on(lane), Some(lane)),
        };
        if passes { Ok(()) } else { Err(Refusal::Misplaced { kind, lane }) }
    }
}

/// A whole frame that was received; borrows the bytes it arrived in.
///
/// Frames come from an assembler, which has validated the header and the body's checksum. The code that
/// copies the payload verifies the payload's checksum, if there is one.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// The header.
    pub header: FrameHeader,
    /// Without padding; aligned to `FRAME_ALIGN`.
    body: &'a [u8],
    payload: Payload<'a>,
    is_batched: bool,
}

impl<'a> Frame<'a> {
    fn new(header: FrameHeader, body: &'a [u8], payload: Payload<'a>) -> Self {
        assert_eq!(body.len(), header.body_size as usize);
        assert_eq!(payload.size(), header.payload_size as usize);
        Self { header, body, payload, is_batched: false }
    }

    /// Whether the message has arrived in a batch frame.
    pub(crate) fn is_batched(&self) -> bool {
        self.is_batched
    }

    /// What the frame is.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.header.kind
    }

    /// The body, read in place. Checks its whole structure at each call: call once.
    ///
    /// # Errors
    ///
    /// [`Refusal::Malformed`] if the body's structure is invalid. The assembler does not see this error, so
    /// the caller must close the connection.
    pub fn message(&self) -> Result<Message<'a>, Refusal> {
        let body = match self.header.kind {
            // An extended append's conditions follow.
            Kind::Append => &self.body[..size_of::<client::ArchivedAppend>()],
            Kind::TrimRequest => &self.body[..extension::trim::TOKEN_AT],
            _ => self.body,
        };
        Message::read(self.header.kind, body)
    }

    /// The payload, in the slices it arrived in.
    #[must_use]
    pub fn payload(&self) -> Payload<'a> {
        self.payload
    }
}

/// A copy of a received frame, which can move to another thread.
#[derive(Debug)]
pub(crate) struct OwnedFrame {
    header: FrameHeader,
    /// The body, then the payload.
    bytes: AlignedVec<FRAME_ALIGN>,
}

impl OwnedFrame {
    pub(crate) fn copy(frame: &Frame<'_>) -> Self {
        let mut bytes = AlignedVec::with_capacity(frame.body.len() + frame.payload.size());
        bytes.extend_from_slice(frame.body);
        frame.payload.chunks().for_each(|chunk| bytes.extend_from_slice(chunk));
        Self { header: frame.header, bytes }
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn frame(&self) -> Frame<'_> {
        let (body, payload) = self.bytes.split_at(self.header.body_size as usize);
        Frame::new(self.header, body, payload.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_lane_and_only_blocks_use_the_data_lanes() {
        for kind in Kind::ALL {
            assert!(Lane::ALL.iter().any(|lane| kind.travels_on(*lane)), "{kind} has no lane");
        }
        let on = |lane| Kind::ALL.iter().filter(move |kind| kind.travels_on(lane));
        let blocks = [Kind::Hello, Kind::Refused, Kind::AppendEntries];
        let past = [Kind::BlockRequest, Kind::BlockReply, Kind::Restore, Kind::Referral];
        assert!(on(Lane::Data).eq(blocks.iter().chain(&past)));
        assert!(on(Lane::Bulk).eq(blocks.iter().chain(&past)));
    }

    #[test]
    fn a_gate_accepts_the_kinds_of_its_lane_except_replies() {
        let passing = |gate: Gate| {
            let kinds = Kind::ALL.iter().copied();
            kinds.filter(|kind| gate.judge(*kind).is_ok()).collect::<Vec<_>>()
        };
        assert_eq!(passing(Gate::Any), Kind::ALL);
        assert_eq!(passing(Gate::Hello), [Kind::Hello]);
        let client = [
            Kind::BlockRequest,
            Kind::Append,
            Kind::Fetch,
            Kind::StatusRequest,
            Kind::Transfer,
            Kind::TrimRequest,
            Kind::ScrubRequest,
            Kind::AcceptLoss,
        ];
        assert_eq!(passing(Gate::Lane(Lane::Client)), client);
        let bulk = [
            Kind::AppendEntries,
            Kind::BlockRequest,
            Kind::BlockReply,
            Kind::Restore,
            Kind::Referral,
        ];
        assert_eq!(passing(Gate::Lane(Lane::Data)), bulk);
        assert_eq!(passing(Gate::Lane(Lane::Bulk)), bulk);
        let control = [
            Kind::Heartbeat,
            Kind::HeartbeatAck,
            Kind::AppendEntries,
            Kind::AppendEntriesAck,
            Kind::VoteRequest,
            Kind::VoteReply,
            Kind::TimeoutNow,
            Kind::BlockRequest,
            Kind::BlockReply,
            Kind::Restore,
            Kind::StateReport,
            Kind::BlockSums,
            Kind::Referral,
            Kind::ReferralEnd,
        ];
        assert_eq!(passing(Gate::Lane(Lane::Control)), control);
    }

    #[test]
    fn a_kind_or_lane_reads_back_from_its_number() {
        for code in 0..=u8::MAX {
            assert!(Kind::from_code(code).is_none_or(|kind| kind.code() == code));
            assert!(Lane::from_code(code).is_none_or(|lane| lane.code() == code));
        }
        assert_eq!(Kind::ALL.len(), 29);
        assert_eq!(Kind::from_code(0), None);
    }
}
