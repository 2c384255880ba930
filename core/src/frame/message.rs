//! The body type of each frame kind, with its size limits.
//!
//! A body is a plain struct of fixed-width integers, byte arrays and vectors of these, defined in `greeting`,
//! `peer` or `client`. It has no shared pointers, niches or `dyn`. It is encoded in rkyv's archived form:
//! little endian, aligned, with 32-bit relative pointers and the root at the end. Fields are ordered by
//! decreasing width, so padding occurs only at a struct's end; it is written as zeros and ignored. A
//! published type never changes: a new layout needs a new kind.

use rkyv::api::low::{LowDeserializer, LowSerializer, LowValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Failure;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::{Archive, Archived, Deserialize, Portable, Serialize};

use super::Kind;
use super::client::{
    AcceptLoss, Append, AppendReply, Fetch, FetchReply, GroupStatus, PeerStatus, ReplicaStatus,
    ScrubRequest, StageStatus, Status, StatusRequest, Transfer, TransferReply, TrimReply,
    TrimRequest,
};
use super::greeting::{Hello, LogName, NodeAddress, Refused, Welcome};
use super::peer::{
    AppendEntries, AppendEntriesAck, Beat, BeatAck, BlockReply, BlockRequest, BlockSum, BlockSums,
    Fragment, Heartbeat, HeartbeatAck, Referral, ReferralEnd, Restore, StateReport, TimeoutNow,
    VoteReply, VoteRequest,
};
use super::refusal::Refusal;
use super::writer::BodyOut;
use crate::limits::{
    ADDRESS_SIZE_MAX, FRAGMENT_COUNT_MAX, FRAME_ALIGN, FRAME_BODY_SIZE_MAX, GROUP_COUNT_MAX,
    LOG_LIST_ENTRY_SIZE, LOG_LIST_SIZE_MAX, NAME_SIZE_MAX, NODE_COUNT_MAX, START_COUNT_MAX,
    VOTER_COUNT_MAX,
};

/// A type that is the body of a kind of frames.
pub trait Body:
    Archive<
        Archived: Portable
                      + for<'a> CheckBytes<LowValidator<'a, Failure>>
                      + Deserialize<Self, LowDeserializer<Failure>>,
    > + for<'a> Serialize<LowSerializer<BodyOut<'a>, ArenaHandle<'a>, Failure>>
    + Sized
{
    /// The kind of frame that has this body.
    const KIND: Kind;

    /// The size in bytes of a body whose vectors are empty.
    const SIZE_MIN: usize = fixed::<Self>();

    /// The largest size in bytes. A type without vectors always has this size.
    const SIZE_MAX: usize;

    /// Copies a received body, so that it can outlive its frame.
    ///
    /// # Errors
    ///
    /// `Malformed`. This cannot happen for a body returned by a frame's `message`.
    fn owned(archived: &Archived<Self>) -> Result<Self, Refusal> {
        rkyv::api::low::deserialize::<Self, Failure>(archived)
            .map_err(|Failure| Refusal::Malformed { kind: Self::KIND })
    }
}

/// Size of a body without vectors.
const fn fixed<T: Archive>() -> usize {
    size_of::<Archived<T>>()
}

/// Largest size of a body with one vector, of `count_max` elements that hold no vectors.
const fn listed<T: Archive, Element: Archive>(count_max: usize) -> usize {
    fixed::<T>() + (count_max * fixed::<Element>()).next_multiple_of(align_of::<Archived<T>>())
}

/// The maximum size in bytes of a refusal's message.
pub const DETAIL_SIZE_MAX: usize = 1024;

/// All logs and the catalog.
const REPLICA_COUNT_MAX: usize = GROUP_COUNT_MAX + 1;

macro_rules! messages {
    ($($name:ident: $size_max:expr,)*) => {
        /// The body of a frame that was received, checked, in place.
        #[derive(Clone, Copy, Debug)]
        pub enum Message<'a> {
            $(
                #[doc = concat!("Of a frame of kind `", stringify!($name), "`.")]
                $name(&'a Archived<$name>),
            )*
        }

        impl<'a> Message<'a> {
            /// Checks the whole structure of `body`, which must be aligned to [`FRAME_ALIGN`].
            pub(crate) fn read(kind: Kind, body: &'a [u8]) -> Result<Self, Refusal> {
                assert!(body.as_ptr().addr().is_multiple_of(FRAME_ALIGN));
                assert!(body.len() >= body_size_min(kind) && body.len() <= body_size_max(kind));
                match kind {
                    $(Kind::$name => access::<$name>(body).map(Self::$name),)*
                }
            }
        }

        $(
            impl Body for $name {
                const KIND: Kind = Kind::$name;
                const SIZE_MAX: usize = $size_max;
            }
        )*

        /// Smallest body of a kind, in bytes; never zero.
        #[must_use]
        pub const fn body_size_min(kind: Kind) -> usize {
            match kind {
                $(Kind::$name => <$name as Body>::SIZE_MIN,)*
            }
        }

        /// Largest body of a kind, in bytes.
        #[must_use]
        pub const fn body_size_max(kind: Kind) -> usize {
            match kind {
                $(Kind::$name => <$name as Body>::SIZE_MAX,)*
            }
        }
    };
}

messages! {
    Hello: listed::<Hello, u64>(START_COUNT_MAX),
    Welcome: FRAME_BODY_SIZE_MAX,
    Refused: listed::<Refused, u8>(DETAIL_SIZE_MAX),
    Heartbeat: listed::<Heartbeat, Beat>(REPLICA_COUNT_MAX),
    HeartbeatAck: listed::<HeartbeatAck, BeatAck>(REPLICA_COUNT_MAX)
        + FRAGMENT_COUNT_MAX * fixed::<Fragment>(),
    AppendEntries: fixed::<AppendEntries>(),
    AppendEntriesAck: fixed::<AppendEntriesAck>(),
    VoteRequest: fixed::<VoteRequest>(),
    VoteReply: fixed::<VoteReply>(),
    TimeoutNow: fixed::<TimeoutNow>(),
    BlockRequest: fixed::<BlockRequest>(),
    BlockReply: fixed::<BlockReply>(),
    Restore: fixed::<Restore>(),
    StateReport: fixed::<StateReport>(),
    BlockSums: listed::<BlockSums, BlockSum>(REPLICA_COUNT_MAX),
    Referral: fixed::<Referral>(),
    ReferralEnd: fixed::<ReferralEnd>(),
    Append: fixed::<Append>(),
    AppendReply: fixed::<AppendReply>(),
    Fetch: fixed::<Fetch>(),
    FetchReply: fixed::<FetchReply>(),
    StatusRequest: fixed::<StatusRequest>(),
    Status: FRAME_BODY_SIZE_MAX,
    Transfer: fixed::<Transfer>(),
    TransferReply: fixed::<TransferReply>(),
    TrimRequest: fixed::<TrimRequest>(),
    TrimReply: fixed::<TrimReply>(),
    ScrubRequest: fixed::<ScrubRequest>(),
    AcceptLoss: fixed::<AcceptLoss>(),
}

/// The largest status of one log: the group's own, and the leader's view of each replica.
const LOG_STATUS_SIZE: usize = fixed::<GroupStatus>() + VOTER_COUNT_MAX * fixed::<ReplicaStatus>();

// One `Status` and one `Welcome` must each have room for all logs.
const _: () = assert!(GROUP_COUNT_MAX * LOG_STATUS_SIZE <= FRAME_BODY_SIZE_MAX / 4 * 3);
const _: () = {
    let nodes = NODE_COUNT_MAX * (fixed::<NodeAddress>() + NAME_SIZE_MAX + ADDRESS_SIZE_MAX);
    let rest = fixed::<Welcome>() + NAME_SIZE_MAX + 3 * FRAME_ALIGN;
    assert!(LOG_LIST_SIZE_MAX + nodes + rest <= FRAME_BODY_SIZE_MAX);
    assert!(fixed::<LogName>() == LOG_LIST_ENTRY_SIZE);
    // Release 0.1.1 does not check the list's size, so its names must not be able to reach the limit.
    assert!(GROUP_COUNT_MAX * (LOG_LIST_ENTRY_SIZE + NAME_SIZE_MAX) <= LOG_LIST_SIZE_MAX);
};

fn access<T: Body>(body: &[u8]) -> Result<&Archived<T>, Refusal> {
    // Checked access only: what came from a socket may be anything.
    rkyv::api::low::access::<Archived<T>, Failure>(body)
        .map_err(|Failure| Refusal::Malformed { kind: T::KIND })
}

// rkyv's features select the format, and Cargo unifies features across dependents. These lines fail to
// compile unless numbers are little endian and aligned, and pointers have 32 bits.
const _: fn(rkyv::primitive::ArchivedU16) -> rkyv::rend::u16_le = |number| number;
const _: fn(rkyv::primitive::ArchivedU32) -> rkyv::rend::u32_le = |number| number;
const _: fn(rkyv::primitive::ArchivedU64) -> rkyv::rend::u64_le = |number| number;
const _: fn(rkyv::primitive::FixedUsize) -> u32 = |size| size;
const _: fn(rkyv::primitive::FixedIsize) -> i32 = |distance| distance;

/// Asserts size and alignment of an archived type, and where its last field stands.
macro_rules! assert_layout {
    ($($type:ident: $size:literal bytes, align $align:literal, $last:ident at $at:literal;)*) => {$(
        const _: () = {
            assert!(size_of::<Archived<$type>>() == $size);
            assert!(align_of::<Archived<$type>>() == $align);
            assert!($align <= FRAME_ALIGN);
            assert!(std::mem::offset_of!(Archived<$type>, $last) == $at);
        };
    )*};
}

assert_layout! {
    Hello: 72 bytes, align 8, version_max at 68;
    Welcome: 56 bytes, align 8, version at 48;
    NodeAddress: 24 bytes, align 8, address at 16;
    LogName: 12 bytes, align 4, name at 4;
    Refused: 12 bytes, align 4, cause at 10;
    Heartbeat: 72 bytes, align 8, is_unsure at 64;
    Beat: 40 bytes, align 8, group at 32;
    HeartbeatAck: 32 bytes, align 8, fragments at 24;
    BeatAck: 40 bytes, align 8, group at 32;
    Fragment: 24 bytes, align 8, sum at 16;
    AppendEntries: 48 bytes, align 8, skip at 40;
    AppendEntriesAck: 48 bytes, align 8, matched at 44;
    VoteRequest: 32 bytes, align 8, transfer at 29;
    VoteReply: 32 bytes, align 8, granted at 29;
    TimeoutNow: 16 bytes, align 8, group at 8;
    BlockRequest: 40 bytes, align 8, fragment_sum at 36;
    BlockReply: 32 bytes, align 8, outcome at 28;
    Restore: 24 bytes, align 8, group at 16;
    StateReport: 48 bytes, align 8, is_reply at 46;
    BlockSums: 8 bytes, align 4, sums at 0;
    BlockSum: 24 bytes, align 8, is_asked at 17;
    Referral: 40 bytes, align 8, sum at 36;
    ReferralEnd: 24 bytes, align 8, group at 16;
    Append: 48 bytes, align 8, epoch at 40;
    AppendReply: 40 bytes, align 8, durability at 38;
    Fetch: 32 bytes, align 8, mode at 28;
    FetchReply: 48 bytes, align 8, outcome at 44;
    StatusRequest: 8 bytes, align 8, request at 0;
    Status: 136 bytes, align 8, timeout_reason at 128;
    PeerStatus: 24 bytes, align 8, connected at 16;
    StageStatus: 40 bytes, align 8, stage at 32;
    GroupStatus: 64 bytes, align 8, state at 60;
    ReplicaStatus: 32 bytes, align 8, state at 28;
    Transfer: 24 bytes, align 8, group at 16;
    TransferReply: 24 bytes, align 8, outcome at 16;
    TrimRequest: 24 bytes, align 8, group at 16;
    TrimReply: 40 bytes, align 8, outcome at 32;
    ScrubRequest: 8 bytes, align 8, request at 0;
    AcceptLoss: 16 bytes, align 8, group at 8;
}
