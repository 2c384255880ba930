//! Errors for invalid incoming frames. Each ends its stream, because the next frame boundary is
//! unknown, and has no other effect.

use std::fmt;

use super::code::RefusedReason;
use super::header::{ClusterTag, VERSION};
use super::{Kind, Lane};

/// Why a stream of bytes is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The first four bytes are not the frame magic.
    NotAFrame {
        /// The bytes found.
        found: [u8; 4],
        /// The protocol that they resemble.
        stranger: Stranger,
    },
    /// Header checksum mismatch.
    HeaderSum {
        /// The stored checksum.
        named: u32,
        /// The computed checksum.
        found: u32,
    },
    /// Unsupported frame version.
    UnknownVersion {
        /// The version named.
        found: u8,
    },
    /// A reserved byte is not zero.
    ReservedBits {
        /// The reserved field.
        place: Reserved,
    },
    /// Unknown frame kind.
    UnknownKind {
        /// The kind named.
        found: u8,
    },
    /// The body is longer than its kind allows. Nothing was allocated for it.
    BodyOversized {
        /// The declared kind.
        kind: Kind,
        /// The declared size.
        size: u32,
        /// Bytes allowed.
        size_max: u32,
    },
    /// The payload is longer than its kind allows. Nothing was allocated for it.
    PayloadOversized {
        /// The declared kind.
        kind: Kind,
        /// The declared size.
        size: u32,
        /// Bytes allowed.
        size_max: u32,
    },
    /// The frame belongs to another cluster.
    WrongCluster {
        /// This cluster's tag; `UNKNOWN` if any other tag is accepted.
        expected: ClusterTag,
        /// Tag named.
        found: ClusterTag,
    },
    /// The kind is not allowed on this connection. The body was not read.
    Misplaced {
        /// The declared kind.
        kind: Kind,
        /// What the connection is for; none before its hello.
        lane: Option<Lane>,
    },
    /// Body checksum mismatch.
    BodySum {
        /// The declared kind.
        kind: Kind,
        /// The stored checksum.
        named: u32,
        /// The computed checksum.
        found: u32,
    },
    /// The body has a valid checksum but an invalid structure.
    Malformed {
        /// The declared kind.
        kind: Kind,
    },
    /// The stream ended within a frame.
    Truncated {
        /// Bytes of the frame that did arrive.
        held: usize,
        /// The frame's size, or a header's if the header is incomplete.
        needed: usize,
    },
}

/// A foreign protocol, recognised to improve the error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stranger {
    /// An HTTP request or answer.
    Http,
    /// The beginning of a TLS handshake.
    Tls,
    /// Not recognised.
    Unknown,
}

impl Stranger {
    /// Classifies the first four bytes of a connection.
    #[must_use]
    pub const fn of(first: [u8; 4]) -> Self {
        match &first {
            b"GET " | b"HEAD" | b"POST" | b"PUT " | b"DELE" | b"OPTI" | b"PATC" | b"CONN"
            | b"TRAC" | b"PRI " | b"HTTP" => Self::Http,
            // Record type 22 (handshake), version 3.0 to 3.4.
            [0x16, 0x03, 0x00..=0x04, _] => Self::Tls,
            _ => Self::Unknown,
        }
    }
}

/// Places whose bytes must be zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserved {
    /// The header's reserved field.
    Header,
    /// The payload's sum, in a kind that has none.
    PayloadSum,
    /// Between body and payload.
    BodyPadding,
    /// Between payload and the next frame.
    PayloadPadding,
}

impl Refusal {
    /// The reason to send before the connection is closed.
    #[must_use]
    pub const fn reason(&self) -> RefusedReason {
        match self {
            Self::NotAFrame { .. } => RefusedReason::NotAFrame,
            Self::UnknownVersion { .. } => RefusedReason::UnsupportedVersion,
            Self::UnknownKind { .. } => RefusedReason::UnexpectedKind,
            Self::Misplaced { lane: None, .. } | Self::Misplaced { kind: Kind::Hello, .. } => {
                RefusedReason::HelloMisplaced
            }
            Self::Misplaced { .. } => RefusedReason::UnexpectedKind,
            Self::WrongCluster { .. } => RefusedReason::WrongCluster,
            Self::HeaderSum { .. }
            | Self::ReservedBits { .. }
            | Self::BodyOversized { .. }
            | Self::PayloadOversized { .. }
            | Self::BodySum { .. }
            | Self::Malformed { .. }
            | Self::Truncated { .. } => RefusedReason::BadFrame,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NotAFrame { stranger: Stranger::Http, .. } => {
                f.write_str("received HTTP, expected the Ringwood protocol")
            }
            Self::NotAFrame { stranger: Stranger::Tls, .. } => {
                f.write_str("received a TLS handshake, expected the plaintext Ringwood protocol")
            }
            Self::NotAFrame { found, stranger: Stranger::Unknown } => {
                let [a, b, c, d] = found;
                write!(f, "invalid frame magic: {a:02x} {b:02x} {c:02x} {d:02x}")
            }
            Self::HeaderSum { named, found } => {
                write!(f, "invalid header checksum {found:08x}, expected {named:08x}")
            }
            Self::UnknownVersion { found } => {
                write!(f, "unsupported frame version {found}, expected {VERSION}")
            }
            Self::ReservedBits { place } => {
                let place = match place {
                    Reserved::Header => "the header's reserved field",
                    Reserved::PayloadSum => "the unused payload checksum",
                    Reserved::BodyPadding => "the padding after a body",
                    Reserved::PayloadPadding => "the padding after a payload",
                };
                write!(f, "{place} is not zero")
            }
            Self::UnknownKind { found } => write!(f, "unknown frame kind {found}"),
            Self::BodyOversized { kind, size, size_max } => {
                write!(f, "{kind} body of {size} bytes exceeds the limit of {size_max}")
            }
            Self::PayloadOversized { kind, size, size_max } => {
                write!(f, "{kind} payload of {size} bytes exceeds the limit of {size_max}")
            }
            Self::Misplaced { kind, lane: None } => {
                write!(f, "the first frame must be a hello, not {kind}")
            }
            Self::Misplaced { kind, lane: Some(lane) } => {
                write!(f, "{kind} is not allowed on a {lane} connection")
            }
            Self::WrongCluster { found: ClusterTag::UNKNOWN, .. } => {
                f.write_str("frame has no cluster tag")
            }
            Self::WrongCluster { expected, found } => {
                write!(f, "frame is from cluster {found}, expected {expected}")
            }
            Self::BodySum { kind, named, found } => {
                write!(f, "incorrect {kind} body checksum: {found:08x}, expected {named:08x}")
            }
            Self::Malformed { kind } => write!(f, "body of {kind} is malformed"),
            Self::Truncated { held, needed } => {
                write!(f, "stream ended after {held} of a frame's {needed} bytes")
            }
        }
    }
}

impl std::error::Error for Refusal {}
