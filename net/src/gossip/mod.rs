//! Cluster membership as seen by gossip: SWIM with Lifeguard, over UDP on the node's port.
//!
//! Every node gossips on a thread of its own. The result is advice: replication and elections do
//! not depend on it, and the node keeps running if gossip cannot.

pub(crate) mod board;
pub(crate) mod key;
mod learned;
mod seeds;
pub(crate) mod service;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::gossip::Record;
#[doc(inline)]
pub use ringwood_core::gossip::State as MemberState;
use ringwood_core::id::{Incarnation, NodeId};

use self::board::Board;

/// The thread that catches its own panics, so a panic hook need not abort for it.
#[doc(hidden)]
pub const THREAD_NAME: &str = "gossip";

/// What a node has heard about a member of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its node id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Whether its process responds.
    pub state: MemberState,
    /// Where it listens.
    pub address: SocketAddr,
    /// See [`NodeBuilder::rack`](crate::NodeBuilder::rack). Empty if not set.
    pub rack: String,
    /// Its Ringwood version.
    pub version: String,
    /// The id of its data directory, which changes if the node is wiped.
    pub directory: Incarnation,
}

impl Member {
    fn new(Record { claim, profile }: &Record) -> Self {
        Self {
            id: claim.id,
            name: profile.name.clone(),
            state: claim.state,
            address: profile.address,
            rack: profile.rack.clone(),
            version: profile.version.clone(),
            directory: profile.directory,
        }
    }
}

/// A subscription from [`Node::watch_members`](crate::Node::watch_members).
///
/// A slow subscriber never delays the node. It may skip intermediate states, but not the latest.
#[derive(Debug)]
pub struct MemberWatch {
    board: Arc<Board>,
    reported: BTreeMap<NodeId, Member>,
}

impl MemberWatch {
    pub(crate) fn new(board: Arc<Board>) -> Self {
        Self { board, reported: BTreeMap::new() }
    }

    /// Blocks until members are new or have changed since the previous call, and returns them.
    /// The first call returns all. Returns an empty list after `timeout`, and `None` once gossip
    /// has stopped and every change is reported.
    pub fn changes(&mut self, timeout: Duration) -> Option<Vec<Member>> {
        let is_new = |member: &Member| self.reported.get(&member.id) != Some(member);
        let members = self.board.wait_for(timeout, is_new)?;
        let changes = members.iter().filter(|it| is_new(it)).cloned().collect();
        self.reported = members.iter().map(|it| (it.id, it.clone())).collect();
        Some(changes)
    }
}
