//! Gives other threads the [time of a log's replicas](ringwood_core::clocks).

use std::sync::{Arc, Mutex};

use ringwood_core::clocks::{Clocks, Dates};
use ringwood_core::id::NodeId;

use crate::clock;
use crate::threading::lock;

/// The peers' clocks, as all shards of a node have read them.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct NodeClocks {
    me: NodeId,
    peers: Arc<Mutex<Clocks>>,
}

impl NodeClocks {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            me,
            peers: Arc::default(),
        }
    }

    pub(super) fn merge(&self, clocks: Clocks) {
        let mut peers = lock(&self.peers);
        peers.merge(clocks);
        clock::set_correction(peers.correction(clock::now(), clock::date_millis()));
    }

    /// `None` while too few of the voters have reported.
    #[must_use]
    pub fn dates(&self, voters: &[NodeId]) -> Option<Dates> {
        lock(&self.peers).dates(clock::now(), self.me, clock::date_millis(), voters)
    }
}
