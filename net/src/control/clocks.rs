//! Gives other threads the [time of a log's replicas](ringwood_core::clocks).

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::clocks::{self, Clocks, Dates};
use ringwood_core::id::NodeId;
use tokio::time::sleep;

use super::Control;
use crate::clock;
use crate::threading::lock;

/// An answer counts for 10 s.
const ASK_INTERVAL: Duration = Duration::from_secs(3);

/// The peers' clocks, as all shards of a node have read them.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct NodeClocks {
    me: NodeId,
    peers: Arc<Mutex<Clocks>>,
}

impl NodeClocks {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, peers: Arc::default() }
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

impl Control {
    /// A node without replicas gets no reports of clocks, but checks certificates and dates catalog entries.
    pub(super) async fn ask_for_time(&self) {
        loop {
            let sources = clocks::sources(&self.published(), self.me());
            let asked_at = clock::now();
            let keep = |node, answer: io::Result<(String, u64)>| {
                let mut clocks = Clocks::default();
                if let Ok((_, time)) = answer {
                    clocks.add(clock::now(), node, time, asked_at);
                }
                self.shared.clocks.merge(clocks);
            };
            let asking = async {
                if !sources.is_empty() {
                    self.ask_each(sources, Local::Clock, keep).await;
                }
            };
            tokio::join!(asking, sleep(ASK_INTERVAL));
        }
    }
}
