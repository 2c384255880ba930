//! Encodes the operation that a completion belongs to in its token.

use ringwood_core::id::ConnectionId;
use ringwood_core::limits::JOURNAL_FILE_COUNT;
use ringwood_core::log::journal::WriteId;
use ringwood_core::shard::{LoadId, SegmentWriteId};

use crate::ring::Token;
use crate::transport::peers::LaneId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    Accept,
    Receive(ConnectionId),
    Send(ConnectionId),
    Dial {
        lane: LaneId,
        generation: u32,
    },
    LinkReceive {
        lane: LaneId,
        generation: u32,
    },
    LinkSend {
        lane: LaneId,
        generation: u32,
    },
    Write(Write),
    Load(LoadId),
    /// A request of the joint read, by its place in the round.
    JointRead(usize),
}

/// A durable write. Failure stops the node, except for a segment write on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Journal { write: WriteId, slot: u32 },
    Segment(SegmentWriteId),
    Pins,
    Persist,
}

/// Bit position of the job kind in a token.
const KIND_SHIFT: u32 = 56;
const NUMBER_MASK: u64 = (1 << KIND_SHIFT) - 1;
/// Token bits that hold a journal write's file slot.
const SLOT_BITS: u32 = 8;
const _: () = assert!(JOURNAL_FILE_COUNT <= 1 << SLOT_BITS);

impl Job {
    pub(crate) fn token(self) -> Token {
        let (kind, number) = match self {
            Self::Accept => (1, 0),
            Self::Receive(id) => (2, id.0),
            Self::Send(id) => (3, id.0),
            Self::Dial { lane, generation } => (4, lane_number(lane, generation)),
            Self::LinkReceive { lane, generation } => (5, lane_number(lane, generation)),
            Self::LinkSend { lane, generation } => (6, lane_number(lane, generation)),
            Self::Write(Write::Journal { write, slot }) => {
                (7, write.0 << SLOT_BITS | u64::from(slot))
            }
            Self::Write(Write::Segment(id)) => (8, id.0),
            Self::Load(id) => (9, id.0),
            Self::Write(Write::Pins) => (10, 0),
            Self::Write(Write::Persist) => (11, 0),
            Self::JointRead(request) => (12, request as u64),
        };
        assert!(number <= NUMBER_MASK, "the id fits the token");
        Token(kind << KIND_SHIFT | number)
    }

    pub(super) fn of(token: Token) -> Self {
        let number = token.0 & NUMBER_MASK;
        let (lane, generation) = lane_of(number);
        match token.0 >> KIND_SHIFT {
            1 => Self::Accept,
            2 => Self::Receive(ConnectionId(number)),
            3 => Self::Send(ConnectionId(number)),
            4 => Self::Dial { lane, generation },
            5 => Self::LinkReceive { lane, generation },
            6 => Self::LinkSend { lane, generation },
            7 => Self::Write(Write::Journal {
                write: WriteId(number >> SLOT_BITS),
                slot: (number & ((1 << SLOT_BITS) - 1)) as u32,
            }),
            8 => Self::Write(Write::Segment(SegmentWriteId(number))),
            9 => Self::Load(LoadId(number)),
            10 => Self::Write(Write::Pins),
            11 => Self::Write(Write::Persist),
            12 => Self::JointRead(number as usize),
            kind => panic!("unknown token kind {kind}"),
        }
    }
}

fn lane_number(id: LaneId, generation: u32) -> u64 {
    u64::from(generation) << 24 | (id.peer as u64) << 8 | id.lane as u64
}

fn lane_of(number: u64) -> (LaneId, u32) {
    let lane = LaneId { peer: (number >> 8 & 0xffff) as usize, lane: (number & 0xff) as usize };
    (lane, (number >> 24) as u32)
}
