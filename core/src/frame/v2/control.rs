//! Messages by which clients follow and change the catalog.

use rkyv::{Archive, Deserialize, Serialize};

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
