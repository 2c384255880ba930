//! Client errors, one enum per kind of request. Those of appends are in `ringwood_core`.

use ringwood_core::client::{AskError, BadBlocks, LinkFault};
use thiserror::Error;

/// Why connecting failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectError {
    /// The caller gave no endpoint.
    #[error("no endpoint given")]
    NoEndpoint,
    /// Too many endpoints were given.
    #[error("{count} endpoints given, but the limit is {count_max}")]
    TooManyEndpoints {
        /// How many were given.
        count: usize,
        /// The limit.
        count_max: usize,
    },
    /// Every endpoint failed.
    #[error("no node reached: {}", list_faults(.faults))]
    Unreachable {
        /// Address and fault of each endpoint.
        faults: Vec<(String, LinkFault)>,
    },
    /// No endpoint responded within the request timeout.
    #[error("no node answered in time")]
    TimedOut,
    /// An endpoint is not `host:port`.
    #[error("invalid endpoint '{endpoint}': {reason}")]
    InvalidEndpoint {
        /// The endpoint as given.
        endpoint: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The append timeout or the request timeout is zero.
    #[error("a timeout must be greater than zero")]
    ZeroTimeout,
    /// Nodes answered, but none belongs to the cluster that the caller named.
    #[error("wrong cluster: {}", list_faults(.faults))]
    #[non_exhaustive]
    WrongCluster {
        /// Address and fault of each endpoint.
        faults: Vec<(String, LinkFault)>,
    },
    /// The endpoints lead to several clusters, and none has a majority of them.
    #[error("the endpoints belong to different clusters: {clusters}")]
    #[non_exhaustive]
    SeveralClusters {
        /// The name, id and endpoints of each.
        clusters: String,
    },
}

fn list_faults(faults: &[(String, LinkFault)]) -> String {
    let each = faults.iter().map(|(address, fault)| format!("{address}: {fault}"));
    each.collect::<Vec<_>>().join("; ")
}

/// Why a fetch or trim failed.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum FetchError {
    /// The cluster has no log of that name.
    #[error("there is no such log")]
    UnknownLog,
    /// The offset is past the end of the log.
    #[error("the offset is past the end of the log ({end_offset})")]
    BeyondEnd {
        /// Offset after the last committed record.
        end_offset: u64,
    },
    /// The offset has been trimmed.
    #[error("the offset was trimmed: the log starts at offset {first_offset}")]
    Trimmed {
        /// Offset of the oldest record kept.
        first_offset: u64,
    },
    /// The responding node's copy is corrupt.
    #[error("the records are corrupt on the responding node, or in the archive")]
    Damaged,
    /// The response held invalid or unexpected blocks.
    #[error(transparent)]
    BadBlocks(BadBlocks),
    /// Nodes responded, but no leader was found before the timeout.
    #[error("no leader found for this log")]
    NoLeader,
    /// No node was reached in time.
    #[error("no node is reachable")]
    Unreachable,
    /// The leader did not answer in time.
    #[error("the leader did not answer in time")]
    TimedOut,
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
    /// Records that were committed are gone or replaced, for example after a restore from a backup.
    /// Continuing at the same offset would skip their replacements.
    #[error("the log has gone backwards: records before offset {offset} were removed or replaced")]
    Rewound {
        /// Offset that the reader had reached.
        offset: u64,
    },
    /// The user lacks the grant: `read` to fetch, `admin` to trim.
    #[error("not authorised")]
    Denied,
    /// No node of the cluster answers, and another cluster does at its address, as after a restore from
    /// a backup. Offsets may mean other records there.
    #[error("another cluster has taken this one's place")]
    OtherCluster,
    /// The records are in an archive that did not answer in time, or the log is being restored.
    #[error(
        "the records are unavailable: the archive does not answer, or the log is being restored"
    )]
    Unavailable,
    /// The trim carries a fencing token, and the log has committed a higher one.
    #[error("the log is fenced with a higher token")]
    StaleToken,
}

impl FetchError {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NoLeader | Self::Unreachable | Self::TimedOut | Self::Unavailable => true,
            Self::UnknownLog
            | Self::BeyondEnd { .. }
            | Self::Trimmed { .. }
            | Self::Damaged
            | Self::BadBlocks(_)
            | Self::Rewound { .. }
            | Self::OtherCluster
            | Self::Denied
            | Self::StaleToken
            | Self::Closed => false,
        }
    }
}

impl From<AskError> for FetchError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::UnknownLog => Self::UnknownLog,
            AskError::BeyondEnd { end_offset } => Self::BeyondEnd { end_offset: end_offset.0 },
            AskError::Trimmed { first_offset } => Self::Trimmed { first_offset: first_offset.0 },
            AskError::Damaged => Self::Damaged,
            AskError::Unavailable => Self::Unavailable,
            AskError::Denied => Self::Denied,
            AskError::StaleToken => Self::StaleToken,
            AskError::NoLeader => Self::NoLeader,
            AskError::Unreachable => Self::Unreachable,
            // The other variants occur only for transfers.
            AskError::TimedOut | AskError::NotVoter | AskError::Busy | AskError::NotTakenOver => {
                Self::TimedOut
            }
            AskError::Stopped => Self::Closed,
        }
    }
}

/// Why a leadership transfer failed.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferError {
    /// The cluster has no log of that name.
    #[error("there is no such log")]
    UnknownLog,
    /// The cluster has no node of that name.
    #[error("there is no such node")]
    UnknownNode,
    /// The node is not a voter of the log.
    #[error("the node is not a voter of this log")]
    NotVoter,
    /// Another transfer is in progress.
    #[error("another leadership transfer is in progress for this log")]
    Busy,
    /// The target did not become leader in time. The old leader continues.
    #[error("the target node did not become leader in time")]
    NotTakenOver,
    /// Nodes responded, but no leader was found before the timeout.
    #[error("no leader found for this log")]
    NoLeader,
    /// No node was reached in time.
    #[error("no node is reachable")]
    Unreachable,
    /// The leader did not respond in time. The transfer may still happen.
    #[error("the leader did not answer in time")]
    TimedOut,
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
    /// The user lacks `admin` on the log.
    #[error("not authorised")]
    Denied,
}

impl From<AskError> for TransferError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::UnknownLog => Self::UnknownLog,
            AskError::NotVoter => Self::NotVoter,
            AskError::Busy => Self::Busy,
            AskError::NotTakenOver => Self::NotTakenOver,
            AskError::NoLeader => Self::NoLeader,
            AskError::Unreachable => Self::Unreachable,
            // The other variants occur only for fetches and trims.
            AskError::Denied => Self::Denied,
            AskError::TimedOut
            | AskError::Unavailable
            | AskError::StaleToken
            | AskError::BeyondEnd { .. }
            | AskError::Trimmed { .. }
            | AskError::Damaged => Self::TimedOut,
            AskError::Stopped => Self::Closed,
        }
    }
}
