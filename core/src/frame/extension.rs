//! The extension messages, which have the kinds from 64 on.
//!
//! Except for [`append`] and [`batch`], they are rare control
//! messages without a payload, and are decoded into owned values. The protocol pages in
//! `docs/reference` have the layouts.

pub mod append;
pub mod batch;
mod clock;
mod control;
pub mod fetch;
mod gossip;
mod report;
pub(crate) mod trim;

use bytes::{Bytes, BytesMut};
use rkyv::api::low::{from_bytes, to_bytes_in_with_alloc};
use rkyv::rancor::Failure;
use rkyv::ser::allocator::Arena;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

pub(crate) use self::clock::AGED_COUNT_MAX;
pub use self::clock::{Aged, ClockReport};
pub use self::control::{
    CALL_REPLY_SIZE_MAX, CALL_SIZE_MAX, Call, CallReply, Changed, ClusterState, MetadataRequest,
};
pub use self::gossip::{Addresses, MemberStatus, Members, MembersRequest, NodeAddress};
pub use self::report::{GroupMembers, MemberReport};
use super::header::{ClusterTag, FrameHeader};
use super::sum::crc32c;
use super::writer::padding;
use super::{Frame, Gate, Kind, Lane};
use crate::limits::{FRAME_ALIGN, FRAME_BODY_SIZE_MAX, GROUP_COUNT_MAX};

/// Errors name a [`Kind`]. A damaged extension message is reported as a damaged handshake.
pub(super) const REPORTED_KIND: Kind = Kind::Hello;

/// Follows a peer's `Hello`. Names the node that it expects, and the configuration that both must share.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expect {
    /// The node that the caller means to reach.
    pub node: u64,
    /// The incarnation that the caller has recorded for that node; 0 if none.
    pub incarnation: u64,
    /// The caller's topology revision.
    pub revision: u64,
    /// Nanoseconds for which the caller grants read leases; 0 if it grants none.
    pub read_lease: u64,
    /// Number of founding logs.
    pub log_count: u32,
    /// CRC-32C over the group, shard and name of every founding log.
    pub logs_checksum: u32,
    /// The founding shard count; 0 from a node that joined later.
    pub shard_count: u16,
}

/// Answers an `Expect` that matches.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accept {
    /// The node that accepts.
    pub node: u64,
}

/// Tells a caller how much of its connection has arrived.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The bytes since the start of the connection, without those of TLS.
    pub size: u64,
    /// The next receipt follows as soon as so many more bytes have arrived.
    pub step: u64,
}

/// Precedes the `Welcome` to a client: the node's shards and retention settings.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The node's topology revision.
    pub revision: u64,
    /// The shard of each log, in the order of `Welcome::logs`.
    pub log_shards: Vec<u16>,
    /// The logs for which this node has a retention limit.
    pub retention: Vec<LogRetention>,
    /// A missing group below this one was deleted.
    pub next_group: u32,
    /// Number of shards per node.
    pub shard_count: u16,
}

/// The retention limits of one log. `u64::MAX` means no limit.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRetention {
    /// Size limit.
    pub bytes: u64,
    /// Age limit.
    pub seconds: u64,
    /// The log's group.
    pub group: u32,
}

/// Tells the target of an explicit leadership transfer to exclude the log from leader balancing.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepLeader {
    /// The term in which the target will lead.
    pub term: u64,
    /// The log's group.
    pub group: u32,
}

/// Stands in for a heartbeat, or its reply, while the control lane waits for a retransmission.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The requester's clock, which the reply repeats.
    pub sent_at: u64,
    /// As in the sender's heartbeats.
    pub epoch: u64,
    /// The peers to which the sender's links are lossy or down. A full list stands for all peers.
    pub troubled: Vec<u64>,
    /// 1 in a reply.
    pub is_reply: u8,
}

/// The terms that the sender's groups have just entered. It has no effect on Raft: it only spares the
/// receiver a new quiescence epoch.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// One per change.
    pub terms: Vec<GroupTerm>,
}

/// An element of [`Terms`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupTerm {
    /// The group's term.
    pub term: u64,
    /// The group.
    pub group: u32,
}

/// Says that new clients cannot connect to the sender, so it should lead no log.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CertificateExpired {
    /// Zero.
    pub reserved: u64,
}

/// Asks a leader to slow its producers, because the sender's segment writes are behind.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntakeLimit {
    /// What the sender takes from each leader; 0 lifts the limit.
    pub bytes_per_second: u64,
}

/// How long a follower took for the blocks that it acknowledges from now on.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerTimes {
    /// In its turns, and in stalls of its thread.
    pub turn_ns: u64,
    /// Waiting for its disk.
    pub disk_ns: u64,
}

/// The longest [`Probe::troubled`].
pub(crate) const TROUBLED_COUNT_MAX: usize = 64;

/// `Fetch::mode` of a linearizable read that may use the leader's lease.
pub const LEASE_READ_MODE: u8 = 3;

/// The request is not authorised. The code is the same in `Refused::reason`, `AppendReply::reason`
/// and the `outcome` of a fetch, trim or transfer.
pub const DENIED: u8 = append::Reason::Denied.code();

macro_rules! messages {
    ($($name:ident = $code:literal, $gate:pat, $size_max:expr;)*) => {
        /// An extension message.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Message {
            $(#[doc = concat!("Kind ", $code, ".")] $name($name),)*
        }

        impl Message {
            /// The largest body of a kind; `None` if the kind is unknown or may not pass `gate`.
            pub(crate) fn body_size_max(code: u8, gate: Gate) -> Option<usize> {
                match code {
                    $($code if gate == Gate::Any || matches!(gate, $gate) => Some($size_max),)*
                    _ => None,
                }
            }

            /// Validates and decodes an aligned body.
            pub(super) fn decode(code: u8, body: &[u8]) -> Option<Self> {
                match code {
                    $($code => from_bytes::<$name, Failure>(body).ok().map(Self::$name),)*
                    _ => None,
                }
            }

            fn encode(&self) -> (u8, Result<AlignedVec<FRAME_ALIGN>, Failure>) {
                let (out, mut arena) = (AlignedVec::new(), Arena::new());
                match self {
                    $(Self::$name(body) => {
                        ($code, to_bytes_in_with_alloc(body, out, arena.acquire()))
                    })*
                }
            }
        }
    };
}

messages! {
    Expect = 64, Gate::Hello, size_of::<ArchivedExpect>();
    Settings = 65, Gate::Any, FRAME_BODY_SIZE_MAX;
    KeepLeader = 66, Gate::Lane(Lane::Control), size_of::<ArchivedKeepLeader>();
    Accept = 67, Gate::Any, size_of::<ArchivedAccept>();
    MembersRequest = 68, Gate::Lane(Lane::Client), size_of::<gossip::ArchivedMembersRequest>();
    Members = 69, Gate::Any, FRAME_BODY_SIZE_MAX;
    Addresses = 70, Gate::Any, FRAME_BODY_SIZE_MAX;
    MemberReport = 80, Gate::Lane(Lane::Control), 1024;
    ClusterState = 90, Gate::Hello | Gate::Lane(Lane::Control | Lane::Data | Lane::Bulk), size_of::<control::ArchivedClusterState>();
    Changed = 71, Gate::Any, size_of::<control::ArchivedChanged>();
    MetadataRequest = 72, Gate::Lane(Lane::Client), size_of::<control::ArchivedMetadataRequest>();
    Call = 73, Gate::Lane(Lane::Client), CALL_SIZE_MAX + control::IMPORT_EXTRA_SIZE + control::FIELDS_SIZE;
    CallReply = 74, Gate::Any, FRAME_BODY_SIZE_MAX;
    Probe = 75, Gate::Lane(Lane::Control | Lane::Data | Lane::Bulk), size_of::<ArchivedProbe>() + 8 * TROUBLED_COUNT_MAX;
    Terms = 76, Gate::Lane(Lane::Control), size_of::<ArchivedTerms>() + size_of::<ArchivedGroupTerm>() * GROUP_COUNT_MAX;
    ClockReport = 77, Gate::Lane(Lane::Control), size_of::<clock::ArchivedClockReport>() + size_of::<clock::ArchivedAged>() * AGED_COUNT_MAX;
    IntakeLimit = 78, Gate::Lane(Lane::Control), size_of::<ArchivedIntakeLimit>();
    FollowerTimes = 79, Gate::Lane(Lane::Control), size_of::<ArchivedFollowerTimes>();
    CertificateExpired = 91, Gate::Lane(Lane::Control), size_of::<ArchivedCertificateExpired>();
    Receipt = 92, Gate::Any, size_of::<ArchivedReceipt>();
}

impl Message {
    /// The whole frame.
    #[must_use]
    pub fn frame(&self, cluster_tag: ClusterTag) -> Bytes {
        let (code, body) = self.encode();
        let body = body.expect("writing to memory does not fail");
        let header = FrameHeader {
            kind: REPORTED_KIND,
            body_size: u32::try_from(body.len()).expect("bounded by the log count"),
            payload_size: 0,
            payload_sum: 0,
            body_sum: crc32c(&body),
            cluster_tag,
        };
        let mut frame = BytesMut::with_capacity(header.frame_size());
        frame.extend_from_slice(&header.write_as(code));
        frame.extend_from_slice(&body);
        frame.extend_from_slice(padding(body.len()));
        frame.freeze()
    }
}

/// A received frame.
#[derive(Debug)]
pub enum Received<'a> {
    /// A frame of a [`Kind`], read in place.
    Frame(Frame<'a>),
    /// An extension message.
    Extension(Message),
}

#[cfg(test)]
mod tests {
    use super::super::assembler::{Assembler, TagPolicy};
    use super::super::header::HEADER_SIZE;
    use super::super::refusal::Refusal;
    use super::*;
    use crate::id::ClusterId;

    fn tag() -> ClusterTag {
        ClusterTag::of(ClusterId(7))
    }

    /// Each message with its body in hexadecimal, as the protocol pages specify it.
    fn samples() -> Vec<(Message, &'static str)> {
        let expect = Expect {
            node: 1,
            incarnation: 2,
            revision: 6,
            read_lease: 7,
            log_count: 3,
            logs_checksum: 4,
            shard_count: 5,
        };
        let member = MemberStatus {
            node: 7,
            directory: 8,
            name: "a".into(),
            address: "b".into(),
            rack: "c".into(),
            version: "d".into(),
            phi: 9,
            state: 2,
        };
        let members = Members {
            sent: 1,
            received: 2,
            malformed: 3,
            foreign: 4,
            wrong_key: 5,
            replayed: 6,
            members: vec![member],
            problem: Vec::new(),
            health_score: 3,
            encrypted: 1,
        };
        let settings = Settings {
            revision: 9,
            next_group: 3,
            log_shards: vec![0, 1],
            retention: vec![LogRetention { bytes: 6, seconds: u64::MAX, group: 2 }],
            shard_count: 2,
        };
        let terms = vec![GroupTerm { term: 1, group: 2 }];
        vec![
            (
                Message::Terms(Terms { terms }),
                "0100000000000000 02000000 00000000 f0ffffff 01000000 0000000000000000",
            ),
            (
                Message::IntakeLimit(IntakeLimit { bytes_per_second: 7 }),
                "0700000000000000 0000000000000000",
            ),
            (
                Message::CertificateExpired(CertificateExpired::default()),
                "0000000000000000 0000000000000000",
            ),
            (
                Message::FollowerTimes(FollowerTimes { turn_ns: 1, disk_ns: 2 }),
                "0100000000000000 0200000000000000",
            ),
            (
                Message::ClockReport(ClockReport {
                    time: 4,
                    sent_at: 5,
                    echo: 6,
                    aged: vec![Aged { end: 1, seconds: 2, group: 3 }],
                }),
                "0100000000000000 0200000000000000 03000000 00000000 0400000000000000 \
                 0500000000000000 0600000000000000 d0ffffff 01000000 0000000000000000",
            ),
            (
                Message::Probe(Probe { sent_at: 1, epoch: 2, troubled: vec![3], is_reply: 1 }),
                "0300000000000000 0100000000000000 0200000000000000 e8ffffff 01000000 \
                 01 00000000000000 0000000000000000",
            ),
            (
                Message::ClusterState(ClusterState { identity: 1, access_revision: 2 }),
                "0100000000000000 0200000000000000",
            ),
            (Message::Changed(Changed { revision: 1 }), "0100000000000000 0000000000000000"),
            (
                Message::MetadataRequest(MetadataRequest::default()),
                "0000000000000000 0000000000000000",
            ),
            (
                Message::Call(Call { request: 1, body: "a".into() }),
                "6100000000000000 0100000000000000 f0ffffff 01000000 0000000000000000",
            ),
            (
                Message::CallReply(CallReply { request: 2, body: "a".into(), is_last: 1 }),
                "6100000000000000 0200000000000000 f0ffffff 01000000 01 00000000000000",
            ),
            (Message::Receipt(Receipt { size: 1, step: 2 }), "0100000000000000 0200000000000000"),
            (Message::Accept(Accept { node: 1 }), "0100000000000000 0000000000000000"),
            (
                Message::Expect(expect),
                "0100000000000000 0200000000000000 0600000000000000 0700000000000000 \
                 03000000 04000000 0500 000000000000",
            ),
            (
                Message::Settings(settings),
                "0000 0100 00000000 0600000000000000 ffffffffffffffff 02000000 00000000 \
                 0900000000000000 d8ffffff 02000000 d8ffffff 01000000 03000000 0200 0000",
            ),
            (
                Message::MembersRequest(MembersRequest::default()),
                "0000000000000000 0000000000000000",
            ),
            (
                Message::Members(members),
                "61626364 00000000 0700000000000000 0800000000000000 e8ffffff 01000000 \
                 e1ffffff 01000000 daffffff 01000000 d3ffffff 01000000 09000000 02 000000 \
                 0100000000000000 0200000000000000 0300000000000000 0400000000000000 \
                 0500000000000000 0600000000000000 98ffffff 01000000 c8ffffff 00000000 \
                 03 01 000000000000 0000000000000000",
            ),
            (
                Message::Addresses(Addresses {
                    nodes: vec![NodeAddress { node: 7, address: "a".into() }],
                }),
                "6100000000000000 0700000000000000 f0ffffff 01000000 f0ffffff 01000000",
            ),
            (
                Message::KeepLeader(KeepLeader { term: 8, group: 9 }),
                "0800000000000000 09000000 00000000",
            ),
        ]
    }

    fn receive(bytes: &[u8], chunk_size: usize, gate: Gate) -> Result<Vec<Message>, Refusal> {
        let mut assembler = Assembler::new(TagPolicy::Exact(tag()));
        assembler.set_gate(gate);
        let mut messages = Vec::new();
        for chunk in bytes.chunks(chunk_size) {
            assembler.push(chunk);
            while let Some(Received::Extension(message)) = assembler.next()? {
                messages.push(message);
            }
        }
        Ok(messages)
    }

    #[test]
    fn bodies_have_the_published_layout() {
        for (message, expected) in samples() {
            let frame = message.frame(tag());
            let hex = frame[HEADER_SIZE..].iter().map(|byte| format!("{byte:02x}"));
            assert_eq!(hex.collect::<String>(), expected.replace(' ', ""));
            assert_eq!(ClusterState::starts(&frame), matches!(message, Message::ClusterState(_)));
        }
    }

    #[test]
    fn messages_survive_any_fragmentation() {
        let messages: Vec<_> = samples().into_iter().map(|(message, _)| message).collect();
        let stream: Vec<u8> = messages.iter().flat_map(|it| it.frame(tag())).collect();
        for size in 1..=stream.len() {
            assert_eq!(receive(&stream, size, Gate::Any), Ok(messages.clone()));
        }
    }

    #[test]
    fn every_flipped_bit_is_refused() {
        for (message, _) in samples() {
            let frame = message.frame(tag());
            for bit in 0..8 * frame.len() {
                let mut damaged = frame.to_vec();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(receive(&damaged, 7, Gate::Any).is_err(), "bit {bit}");
            }
        }
    }

    #[test]
    fn a_mutated_body_is_refused_or_decodes_to_a_message_that_round_trips() {
        for seed in 0..3_000_u32 {
            let (code, body) = samples()[seed as usize % samples().len()].0.encode();
            let mut body = body.unwrap();
            let [at, value, ..] = crc32c(&seed.to_le_bytes()).to_le_bytes();
            let at = usize::from(at) % body.len();
            body[at] = value;
            if let Some(message) = Message::decode(code, &body) {
                assert_eq!(receive(&message.frame(tag()), 64, Gate::Any), Ok(vec![message]));
            }
        }
    }

    #[test]
    fn a_client_may_send_only_requests_and_is_refused_by_the_header_alone() {
        for (message, _) in samples() {
            let header = &message.frame(tag())[..HEADER_SIZE];
            let refused = receive(header, 64, Gate::Lane(Lane::Client));
            assert_eq!(
                matches!(refused, Err(Refusal::UnknownKind { .. })),
                !matches!(
                    message,
                    Message::MembersRequest(_) | Message::MetadataRequest(_) | Message::Call(_)
                )
            );
        }
    }
}
