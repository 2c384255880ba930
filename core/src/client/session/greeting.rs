//! The cluster metadata in a node's welcome, and connection errors.

use std::fmt;

use crate::frame::Kind;
use crate::frame::code::RefusedReason;
use crate::frame::greeting::DENIED_PREFIX;
use crate::frame::greeting::{Refused, Welcome};
use crate::frame::header::VERSION;
use crate::frame::refusal::Refusal;
use crate::id::{ClusterId, GroupId, NodeId};

/// Why a connection failed or closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// It could not be opened, or broke. Holds the error message.
    Unreachable(String),
    /// The other side closed it, possibly within a frame.
    Closed,
    /// The other side did not reply in time.
    Silent,
    /// The received bytes are not a valid frame.
    Garbled(Refusal),
    /// A valid frame of a kind that a client does not expect, at least at this point.
    Unexpected(Kind),
    /// A frame has invalid contents, or a code that this version does not know.
    Senseless(Kind),
    /// The node refused the connection.
    Refused {
        /// Why; `None` if this version does not know the code.
        reason: Option<RefusedReason>,
        /// The node's error message.
        detail: String,
    },
    /// The node belongs to another cluster than the one that the client has chosen.
    OtherCluster {
        /// The chosen one.
        expected: ClusterId,
        /// This one's.
        found: ClusterId,
    },
    /// The client was closed.
    Stopped,
}

impl LinkFault {
    /// The prefix of the error message for a failed TLS handshake.
    #[doc(hidden)]
    pub const TLS_PREFIX: &str = "TLS: ";

    /// Whether TLS or access control refused the connection. Retrying rarely helps.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Unreachable(cause) => cause.starts_with(Self::TLS_PREFIX),
            Self::Refused { reason: None, detail } => detail.starts_with(DENIED_PREFIX),
            _ => false,
        }
    }
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(words) => f.write_str(words),
            Self::Closed => f.write_str("connection closed by the remote host"),
            Self::Silent => f.write_str("connected, but timed out waiting for a response"),
            Self::Garbled(refusal) => write!(f, "protocol error: {refusal}"),
            Self::Unexpected(kind) => write!(f, "unexpected frame: {kind}"),
            Self::Senseless(kind) => write!(f, "invalid {kind} frame"),
            Self::Refused { reason, detail } => match reason {
                Some(reason) => write!(f, "refused ({reason}): {detail}"),
                None if self.is_denied() => f.write_str(detail),
                None => write!(f, "refused: {detail}"),
            },
            Self::OtherCluster { expected, found } => {
                write!(f, "belongs to cluster {:032x}, expected {:032x}", found.0, expected.0)
            }
            Self::Stopped => f.write_str("the client is closed"),
        }
    }
}

impl std::error::Error for LinkFault {}

/// The cluster, as described by the latest welcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Its id, never zero.
    pub id: ClusterId,
    /// Its name.
    pub name: String,
    /// Its nodes.
    pub nodes: Vec<NodeInfo>,
    /// Its logs.
    pub logs: Vec<LogInfo>,
}

impl Cluster {
    /// Whether a group id names different logs in the two. Ids are never reused, so their histories differ.
    pub(super) fn has_other_logs(&self, other: &Self) -> bool {
        self.logs.iter().any(|known| {
            let found = other.logs.binary_search_by_key(&known.group, |it| it.group);
            found.is_ok_and(|at| other.logs[at] != *known)
        })
    }
}

/// A node and how it is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// `host:port`.
    pub address: String,
}

/// A log and its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogInfo {
    /// The log's Raft group.
    pub group: GroupId,
    /// Its name.
    pub name: String,
}

/// Converts a `Refused` frame into a fault.
pub(in crate::client) fn read_refused(refused: &Refused) -> LinkFault {
    LinkFault::Refused {
        reason: RefusedReason::from_code(refused.reason),
        detail: String::from_utf8_lossy(&refused.detail).into_owned(),
    }
}

/// The fault of a node that the client itself rejects.
pub(super) fn wrong_cluster(detail: impl Into<String>) -> LinkFault {
    LinkFault::Refused { reason: Some(RefusedReason::WrongCluster), detail: detail.into() }
}

/// Decodes a welcome; `None` if it is invalid.
pub(super) fn read_welcome(welcome: Welcome) -> Option<Cluster> {
    let id = ClusterId(u128::from_le_bytes(welcome.cluster));
    if id == ClusterId(0) || welcome.node == 0 || welcome.version != VERSION {
        return None;
    }
    let mut nodes = Vec::with_capacity(welcome.nodes.len());
    for node in welcome.nodes {
        nodes.push(NodeInfo {
            id: NodeId(node.id),
            name: String::from_utf8(node.name).ok()?,
            address: String::from_utf8(node.address).ok()?,
        });
    }
    let mut logs = Vec::with_capacity(welcome.logs.len());
    for log in welcome.logs {
        logs.push(LogInfo { group: GroupId(log.group), name: String::from_utf8(log.name).ok()? });
    }

    Some(Cluster { id, name: String::from_utf8(welcome.cluster_name).ok()?, nodes, logs })
}
