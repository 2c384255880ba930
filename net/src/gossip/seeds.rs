//! Resolves the nodes' configured addresses. Lookups have their own thread, because a slow name
//! server would otherwise make this node miss probes.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use crossbeam::channel::{Receiver, Sender, bounded};
use ringwood_core::id::NodeId;
use ringwood_core::topology::Topology;

/// Finished lookups that may wait for the gossip thread.
const RESULT_COUNT_MAX: usize = 256;

pub(super) struct Seeds {
    /// A host name appears after its first lookup, and keeps its addresses if a later one fails.
    pub(super) addresses: BTreeMap<NodeId, Vec<SocketAddr>>,
    pub(super) configured: BTreeMap<NodeId, String>,
    requests: Sender<Vec<(NodeId, String)>>,
    results: Receiver<(NodeId, String, Vec<SocketAddr>)>,
}

impl Seeds {
    pub(super) fn start() -> std::io::Result<Self> {
        let (requests, requested) = bounded::<Vec<(NodeId, String)>>(1);
        let (report, results) = bounded(RESULT_COUNT_MAX);
        // Never joined, so that a hanging lookup cannot delay a shutdown.
        std::thread::Builder::new().name("gossip names".into()).spawn(move || {
            requested.iter().flatten().try_for_each(|(id, name)| {
                let found = name.to_socket_addrs().unwrap_or_default();
                report.send((id, name, found.collect()))
            })
        })?;
        Ok(Self { addresses: BTreeMap::new(), configured: BTreeMap::new(), requests, results })
    }

    /// Takes the nodes of a topology, and returns them in ascending order.
    pub(super) fn follow(&mut self, topology: &Topology) -> Vec<NodeId> {
        let nodes = topology.nodes.iter().map(|(id, node)| (*id, node.address.clone()));
        let old = std::mem::replace(&mut self.configured, nodes.collect());
        self.addresses.retain(|id, _| self.configured.get(id) == old.get(id));
        self.addresses.extend(
            self.configured
                .iter()
                .filter_map(|(id, address)| Some((*id, vec![address.parse().ok()?]))),
        );
        self.configured.keys().copied().collect()
    }

    /// Starts lookups for the nodes that are new or absent, unless earlier ones are still queued.
    pub(super) fn refresh(&self, is_absent: impl Fn(NodeId) -> bool) {
        let due = self.configured.iter().filter(|(id, address)| {
            (is_absent(**id) || !self.addresses.contains_key(id))
                && address.parse::<SocketAddr>().is_err()
        });
        let due: Vec<_> = due.map(|(id, name)| (*id, name.clone())).collect();
        if !due.is_empty() {
            let _ = self.requests.try_send(due);
        }
    }

    /// Applies finished lookups.
    pub(super) fn collect(&mut self) {
        for (id, name, mut found) in self.results.try_iter() {
            if self.configured.get(&id) != Some(&name) {
                continue;
            }
            let addresses = self.addresses.entry(id).or_default();
            if !found.is_empty() {
                found.sort_unstable();
                *addresses = found;
            }
        }
    }
}
