//! Startup errors and fatal runtime errors. Each message is one line, with a remedy if there is
//! one.

use std::net::SocketAddr;
use std::path::PathBuf;

use ringwood_core::shard::OpenError;

use crate::config::ConfigError;
use crate::disk::{DiskError, files};
use crate::ring::{IoError, RingError};

/// Why a node failed to start. Its logs are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The identity or configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory is unusable.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// io_uring is unavailable.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// Recovery failed.
    #[error("{0}")]
    Recovery(#[from] OpenError),
    /// The port is in use.
    #[error("{address} is in use by another process; choose another port or stop that process")]
    PortInUse {
        /// The listen address.
        address: SocketAddr,
    },
    /// The address cannot be listened on.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The cause.
        error: IoError,
    },
    /// A host name does not resolve.
    #[error("address {address:?} of node {node:?} cannot be resolved: {error}")]
    Resolve {
        /// The node's name.
        node: String,
        /// The address.
        address: String,
        /// The cause.
        error: std::io::Error,
    },
    /// A setting names a node that is not a voter.
    #[error("{name:?} is not a voter of cluster {cluster:?}; its voters are {voters}")]
    UnknownVoter {
        /// The unknown name.
        name: String,
        /// The directory's cluster.
        cluster: String,
        /// The voters' names.
        voters: String,
    },
    /// A setting names a log that does not exist. No setting names a log now.
    #[error("cluster {cluster:?} has no log {name:?}")]
    UnknownLog {
        /// The unknown name.
        name: String,
        /// The directory's cluster.
        cluster: String,
    },
    /// The directory belongs to another node.
    #[error("this directory belongs to node {found:?} of cluster {cluster:?}, not to {expected:?}")]
    WrongNode {
        /// The directory's node.
        found: String,
        /// The directory's cluster.
        cluster: String,
        /// The expected node.
        expected: String,
    },
    /// The shard's thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

impl From<files::OpenError> for StartError {
    fn from(error: files::OpenError) -> Self {
        match error {
            files::OpenError::Disk(error) => Self::Disk(error),
            files::OpenError::Thread(error) => Self::Thread(error),
        }
    }
}

/// A fatal error in a running node.
#[derive(Debug, thiserror::Error)]
pub enum NodeFailure {
    /// A write or sync failed. Unacknowledged records may be lost; acknowledged ones are on a
    /// majority.
    #[error(
        "{doing} {} failed: {error}; the node stops because the state of the disk is unknown",
        path.display()
    )]
    Disk {
        /// The operation.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The OS error.
        error: IoError,
    },
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] DiskError),
    /// io_uring itself failed.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// Shutdown timed out waiting for the disk. No acknowledged record is lost. The directory stays
    /// locked until the I/O completes or the process exits.
    #[error("shutdown timed out: the disk has not completed the last writes and syncs")]
    Stuck,
    /// A shard thread exited without reporting an error.
    #[error("a shard thread exited unexpectedly")]
    Vanished,
}
