//! Gives other threads the [time of a log's replicas](ringwood_core::clocks).

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::clocks::{self, Agreement, Clocks, Dates};
use ringwood_core::id::NodeId;
use tokio::time::sleep;

use super::Control;
use crate::clock;
use crate::threading::lock;

/// An answer counts for 10 s.
const ASK_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
struct State {
    peers: Clocks,
    agreement: Agreement,
    /// The cluster has no other node.
    is_only_node: bool,
}

/// The peers' clocks, as all shards of a node have read them.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct NodeClocks {
    me: NodeId,
    state: Arc<Mutex<State>>,
}

impl NodeClocks {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, state: Arc::default() }
    }

    pub(super) fn merge(&self, clocks: Clocks) {
        let State { peers, agreement, .. } = &mut *lock(&self.state);
        peers.merge(clocks);
        let renewed = peers.renew(clock::now(), clock::date_millis(), *agreement);
        if std::mem::replace(agreement, renewed) != renewed {
            clock::set_agreement(renewed);
        }
    }

    fn set_only_node(&self, is_only_node: bool) {
        let state = &mut *lock(&self.state);
        // No peer will renew the agreement of a cluster's last node.
        if is_only_node && std::mem::take(state).agreement != Agreement::default() {
            clock::set_agreement(Agreement::default());
        }
        state.is_only_node = is_only_node;
    }

    fn has_agreement(&self) -> bool {
        lock(&self.state).agreement.agreed.is_some()
    }

    /// The dates by which data may expire. `None` while too few of the voters have reported, or no other node has.
    #[must_use]
    pub fn dates(&self, voters: &[NodeId]) -> Option<Dates> {
        let dates = self.unconfirmed_dates(voters)?;
        (dates.is_confirmed || lock(&self.state).is_only_node).then_some(dates)
    }

    /// The same, but a sole voter that has heard no peer gets its own time.
    pub(super) fn unconfirmed_dates(&self, voters: &[NodeId]) -> Option<Dates> {
        let State { peers, agreement, .. } = &*lock(&self.state);
        let (now, own) = (clock::now(), clock::date_millis());
        Some(peers.dates(now, self.me, own, voters)?.including(agreement.peers_time(now, own)))
    }
}

impl Control {
    /// A node without replicas gets no reports of clocks, but checks certificates and dates catalog entries.
    pub(super) async fn ask_for_time(&self) {
        loop {
            self.shared.clocks.set_only_node(self.published().nodes.len() == 1);
            let sources = clocks::sources(&self.published(), self.me());
            tokio::join!(self.read_clocks(sources), sleep(ASK_INTERVAL));
        }
    }

    /// Returns once this node has an agreement on the time, or has asked its references in vain.
    pub(super) async fn await_agreement(&self) {
        let clocks = &self.shared.clocks;
        if clocks.has_agreement() {
            return;
        }
        let references = clocks::references(&self.published(), self.me());
        let mut reading = pin!(self.read_clocks(references));
        poll_fn(|cx| {
            let is_done = reading.as_mut().poll(cx).is_ready() || clocks.has_agreement();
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
            self.shared.clocks.merge(clocks);
        };
        if !nodes.is_empty() {
            self.ask_each(nodes, Local::Clock, keep).await;
        }
    }
}
