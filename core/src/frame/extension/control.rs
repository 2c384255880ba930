//! Messages by which clients follow and change the catalog.

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::header::KIND_AT;
use crate::limits::FRAME_BODY_SIZE_MAX;

/// Room in a frame's body for the fixed fields of a call or reply.
pub(super) const FIELDS_SIZE: usize = 32;
/// The largest [`Call::body`].
pub const CALL_SIZE_MAX: usize = 1 << 20;
/// An import may be this much larger, to hold a largest block.
pub(super) const IMPORT_EXTRA_SIZE: usize = 12 << 10;
/// The largest [`CallReply::body`].
pub const CALL_REPLY_SIZE_MAX: usize = FRAME_BODY_SIZE_MAX - FIELDS_SIZE;

/// Tells a client that the nodes, their addresses, the shard count or the set of logs have changed.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// The node's new topology revision.
    pub revision: u64,
}

/// What a node knows of its cluster, from feature level 4 on. It is part of every handshake, and is repeated
/// on every connection when it changes, ahead of any later record.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The cluster's random identity; 0 if the node has yet to learn it.
    pub identity: u64,
    /// The latest revision that may have taken a right away. The node need not have applied it yet.
    pub access_revision: u64,
}

impl ClusterState {
    /// Whether these bytes start a frame of this kind.
    #[must_use]
    pub fn starts(head: &[u8]) -> bool {
        head.get(KIND_AT) == Some(&90)
    }
}

/// Asks for `Settings` and `Welcome` again.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MetadataRequest {
    /// Zero.
    pub reserved: u64,
}

/// A request to the node's control thread.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// Repeated in each reply.
    pub request: u64,
    /// Opaque to shards.
    pub body: Vec<u8>,
}

/// One of the replies to a [`Call`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct CallReply {
    /// The `request` of the call that this answers.
    pub request: u64,
    /// Opaque to shards.
    pub body: Vec<u8>,
    /// 1 if no further reply follows.
    pub is_last: u8,
}
