//! The links to the followers, which a leader shares with the other groups of its shard.

use crate::id::NodeId;

/// Decides how much a group may send now. Its own window limits it as well.
pub(crate) trait Links {
    /// The bytes that the link takes now. Unless that is 0, a message has at least one block.
    fn room(&self, to: NodeId) -> u64;

    fn on_sent(&mut self, to: NodeId, size: u64);

    /// The group needs another flush once the link has room. Its next block has `size` bytes.
    fn wait(&mut self, to: NodeId, size: u64);
}

/// Links that always have room.
pub(super) struct Unlimited;

impl Links for Unlimited {
    fn room(&self, _: NodeId) -> u64 {
        u64::MAX
    }

    fn on_sent(&mut self, _: NodeId, _: u64) {}

    fn wait(&mut self, _: NodeId, _: u64) {
        unreachable!("an unlimited link has room")
    }
}
