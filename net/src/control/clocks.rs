//! Asks other nodes for the time, where the shards' reports do not suffice.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::clocks::{self, Clocks};
use ringwood_core::id::NodeId;
use tokio::time::sleep;

use super::Control;
use crate::clock;

/// An answer counts for 10 s.
const ASK_INTERVAL: Duration = Duration::from_secs(3);

impl Control {
    /// A node without replicas gets no reports of clocks, but checks certificates and dates catalog entries.
    pub(super) async fn ask_for_time(&self) {
        loop {
            self.setup.security.clocks().set_node_count(self.published().nodes.len());
            let sources = clocks::sources(&self.published(), self.me());
            tokio::join!(self.read_clocks(sources), sleep(ASK_INTERVAL));
        }
    }

    /// Returns once this node knows the time, or has asked its references in vain.
    pub(super) async fn await_time(&self) {
        let clocks = self.setup.security.clocks();
        if clocks.are_known() {
            return;
        }
        let references = clocks::references(&self.published(), self.me());
        let mut reading = pin!(self.read_clocks(references));
        poll_fn(|cx| {
            let is_done = reading.as_mut().poll(cx).is_ready() || clocks.are_known();
            if is_done { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    async fn read_clocks(&self, nodes: Vec<NodeId>) {
        let asked_at = clock::now();
        let keep = |node, answer: io::Result<(String, u64)>| {
            let mut clocks = Clocks::default();
            if let Ok((_, time)) = answer {
                clocks.add(clock::now(), node, time, asked_at);
            }
            self.setup.security.clocks().merge(clocks);
        };
        if !nodes.is_empty() {
            self.ask_each(nodes, Local::Clock, keep).await;
        }
    }
}
