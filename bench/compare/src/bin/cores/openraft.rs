//! `openraft` on one thread, with a store and network like those of its own benchmark.
//!
//! A batch is one `client_write_many`, its cheapest API. The counts include openraft, its tokio
//! tasks and channels, and a state machine that counts records. There is no encoding, checksumming
//! or timer.

mod network;
mod store;

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use openraft::{Config, EmptyNode, Raft, SnapshotPolicy};
use ringwood_compare::Record;
use tokio::runtime::Runtime;

use crate::cluster::{Cluster, NODE_COUNT};
use network::Network;
use store::{Log, Machine};

openraft::declare_raft_types!(
    /// Requests carry records, and responses are empty.
    Types: D = Records, R = (), Node = EmptyNode
);

type Node = Raft<Types, Machine>;

/// An entry's payload, shared by all nodes without copying.
#[derive(Clone, Debug)]
struct Records(Bytes);

impl Display for Records {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

pub(crate) struct OpenRaft {
    runtime: Runtime,
    nodes: Vec<Node>,
    machines: [Machine; NODE_COUNT],
}

impl OpenRaft {
    /// Starts the nodes, and has the first one elected.
    pub(crate) fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let runtime = runtime.expect("a runtime");
        let machines: [Machine; NODE_COUNT] = Default::default();
        let nodes = runtime.block_on(start_nodes(&machines));
        Self {
            runtime,
            nodes,
            machines,
        }
    }
}

async fn start_nodes(machines: &[Machine]) -> Vec<Node> {
    let config = Config {
        enable_tick: false,
        max_payload_entries: 1_024,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let config = Arc::new(config.validate().expect("a valid configuration"));
    let network = Network::default();
    let mut nodes = Vec::new();
    for (id, machine) in (0..).zip(machines) {
        let (log, network) = (Log::default(), network.clone());
        let node = Raft::new(id, config.clone(), network, log, machine.clone()).await;
        nodes.push(node.expect("an empty log"));
    }
    network.connect(&nodes);
    let voters: BTreeSet<u64> = (0..NODE_COUNT as u64).collect();
    let initialised = nodes[0].initialize(voters).await;
    initialised.expect("an empty log");
    let elected = nodes[0].wait(None).current_leader(0, "the first").await;
    elected.expect("the first node wins the election");
    nodes
}

impl Cluster for OpenRaft {
    fn append(&mut self, entries: &[&[Record]]) {
        let entry = |records: &&[Record]| Records(records.as_flattened().to_vec().into());
        let written = self.runtime.block_on(async {
            let written = self.nodes[0].client_write_many(entries.iter().map(entry));
            written.await?.try_collect::<Vec<_>>().await
        });
        for written in written.expect("the node is running") {
            written.expect("the first node is the leader");
        }
    }

    fn committed(&mut self) -> [u64; NODE_COUNT] {
        self.runtime.block_on(async {
            let last = self.machines[0].last_index();
            for node in &self.nodes {
                let applied = node.wait(None).applied_index_at_least(last, "all").await;
                applied.expect("the node is running");
            }
        });
        self.machines.each_ref().map(Machine::record_count)
    }
}
