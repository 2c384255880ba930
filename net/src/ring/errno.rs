//! Maps a completion's errno to an `IoError`.
//!
//! One errno can mean different things for different operations: `ENOBUFS` is an empty buffer pool
//! for a receive, but a lack of kernel memory for a send.

use libc::c_int;
use ringwood_core::shard::Shortage;

/// The kind of an operation, which determines how its errno is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// Accepting connections.
    Accept,
    /// Connecting to a peer.
    Connect,
    /// Receiving into provided buffers.
    Receive,
    /// Sending.
    Send,
    /// Reading, writing or syncing a file.
    File,
}

/// Why an operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IoError {
    /// The operation was cancelled by its owner. A send or write may have been done in part.
    #[error("cancelled")]
    Cancelled,
    /// No provided buffer was free. Nothing was lost: the bytes wait in the socket; receive again
    /// once leases have been dropped.
    #[error("no receive buffer is free; receive again when leases have been dropped")]
    NoBuffers,
    /// The disk or its quota is full. None of the operation's data can be assumed durable.
    #[error("no space left: the disk or its quota is full")]
    DiskFull,
    /// The device failed. How much of the operation reached it is unknown, so a plain retry is
    /// unsafe.
    #[error("the device reports an input/output error")]
    Device,
    /// The file system is read-only, usually because it was remounted after an error.
    #[error("the file system is read-only")]
    ReadOnly,
    /// The kernel rejected a file operation: its size, offset or buffer is not aligned for direct
    /// I/O, or the file system does not support it.
    #[error("the file system refuses the operation as invalid (alignment for direct I/O?)")]
    Invalid,
    /// A write or send transferred no bytes and reported no error.
    #[error("the operation transferred no bytes and reported no error")]
    Stuck,
    /// Nothing is listening at the address.
    #[error("connection refused")]
    Refused,
    /// The peer is gone, or this side has shut the stream down. What it received is unknown.
    #[error("connection lost: reset by the peer, or closed")]
    Reset,
    /// The network or host is unreachable.
    #[error("unreachable: no route, or the network or host is down")]
    Unreachable,
    /// TCP timed out waiting for the peer.
    #[error("timed out: the peer does not answer")]
    TimedOut,
    /// The local address is taken, or no port is left to connect from.
    #[error("address in use, or no local port is left")]
    AddressInUse,
    /// The local address is not this machine's.
    #[error("the address is not assigned to this machine")]
    AddressUnknown,
    /// The process or the system has no file descriptor left. The connection stays in the
    /// listener's queue; accept again later.
    #[error("out of file descriptors: raise the limit on open files (ulimit -n, LimitNOFILE)")]
    NoDescriptors,
    /// The kernel is out of memory.
    #[error("the kernel is out of memory")]
    NoMemory,
    /// Permission was denied, for example for a privileged port, by a firewall rule or by a file's
    /// mode.
    #[error("permission denied")]
    Denied,
    /// Any other errno.
    #[error("{}", std::io::Error::from_raw_os_error(*.0))]
    Other(c_int),
}

impl IoError {
    /// The meaning of `errno` (positive) for an operation of `family`.
    #[must_use]
    pub fn of(family: Family, errno: c_int) -> Self {
        assert!(errno > 0, "an errno is positive");
        match (family, errno) {
            (_, libc::ECANCELED | libc::EINTR) => Self::Cancelled,
            (Family::Receive, libc::ENOBUFS) => Self::NoBuffers,
            // A listener that was shut down.
            (Family::Accept, libc::EINVAL) => Self::Cancelled,
            (Family::File, libc::EINVAL | libc::EOPNOTSUPP) => Self::Invalid,
            // For a connect, this errno means that no ephemeral port is left.
            (Family::Connect, libc::EADDRNOTAVAIL) => Self::AddressInUse,
            (_, libc::ENOSPC | libc::EDQUOT) => Self::DiskFull,
            (_, libc::EIO | libc::EREMOTEIO | libc::EILSEQ) => Self::Device,
            (_, libc::EROFS) => Self::ReadOnly,
            (_, libc::ECONNREFUSED) => Self::Refused,
            (
                _,
                libc::ECONNRESET
                | libc::EPIPE
                | libc::ECONNABORTED
                | libc::ENOTCONN
                | libc::ESHUTDOWN,
            ) => Self::Reset,
            (
                _,
                libc::EHOSTUNREACH
                | libc::ENETUNREACH
                | libc::ENETDOWN
                | libc::EHOSTDOWN
                | libc::ENONET,
            ) => Self::Unreachable,
            (_, libc::ETIMEDOUT) => Self::TimedOut,
            (_, libc::EADDRINUSE) => Self::AddressInUse,
            (_, libc::EADDRNOTAVAIL) => Self::AddressUnknown,
            (_, libc::EMFILE | libc::ENFILE) => Self::NoDescriptors,
            (_, libc::ENOMEM | libc::ENOBUFS) => Self::NoMemory,
            (_, libc::EACCES | libc::EPERM) => Self::Denied,
            (_, other) => Self::Other(other),
        }
    }

    /// The exhausted resource, if that caused the error. The operation then counts as not
    /// performed.
    #[must_use]
    pub fn shortage(self) -> Option<Shortage> {
        match self {
            Self::DiskFull => Some(Shortage::Space),
            Self::NoDescriptors => Some(Shortage::Descriptors),
            Self::NoMemory => Some(Shortage::Memory),
            _ => None,
        }
    }

    /// Whether the peer or the network caused the error. The connection is lost, but this node is
    /// healthy.
    #[must_use]
    pub fn is_peers(self) -> bool {
        matches!(self, Self::Refused | Self::Reset | Self::Unreachable | Self::TimedOut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_errno_is_interpreted_by_operation() {
        let table = [
            (Family::Receive, libc::ENOBUFS, IoError::NoBuffers),
            (Family::Send, libc::ENOBUFS, IoError::NoMemory),
            (Family::Accept, libc::EINVAL, IoError::Cancelled),
            (Family::File, libc::EINVAL, IoError::Invalid),
            (Family::Send, libc::EINVAL, IoError::Other(libc::EINVAL)),
            (Family::File, libc::EDQUOT, IoError::DiskFull),
            (Family::File, libc::EIO, IoError::Device),
            (Family::Connect, libc::ECONNREFUSED, IoError::Refused),
            (Family::Send, libc::EPIPE, IoError::Reset),
            (Family::Receive, libc::ECONNRESET, IoError::Reset),
            (Family::Accept, libc::EMFILE, IoError::NoDescriptors),
            (Family::Send, libc::ECANCELED, IoError::Cancelled),
        ];
        for (family, errno, meaning) in table {
            assert_eq!(IoError::of(family, errno), meaning, "{family:?} {errno}");
        }
    }

    #[test]
    fn every_error_has_a_message() {
        assert!(IoError::Other(libc::ELOOP).to_string().contains("os error"));
        assert!(IoError::DiskFull.to_string().contains("full"));
        assert!(IoError::Reset.is_peers() && !IoError::Device.is_peers());
    }
}
