//! An in-process network for openraft, in which RPCs are direct calls.

use std::sync::{Arc, OnceLock};

use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};

use super::{Node, Types};

/// All nodes, set once after they have been created.
#[derive(Clone, Default)]
pub(super) struct Network {
    nodes: Arc<OnceLock<Vec<Node>>>,
}

impl Network {
    /// Makes the nodes reachable. A node's id is its index.
    pub(super) fn connect(&self, nodes: &[Node]) {
        let is_first = self.nodes.set(nodes.to_vec()).is_ok();
        assert!(is_first, "nodes are connected once");
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Peer {
        let nodes = self
            .nodes
            .get()
            .expect("nodes are connected before the first election");
        Peer(nodes[target as usize].clone())
    }
}

/// A connection to one node.
pub(super) struct Peer(Node);

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let reply = self.0.append_entries(request).await;
        reply.map_err(|error| Unreachable::new(&error).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let reply = self.0.vote(request).await;
        reply.map_err(|error| Unreachable::new(&error).into())
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("no snapshot is made")
    }
}
