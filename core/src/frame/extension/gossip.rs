//! What a node tells its clients about gossip.

use rkyv::{Archive, Deserialize, Serialize};

/// Asks for [`Members`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembersRequest {
    /// Zero.
    pub reserved: u64,
}

/// A node's member table and packet counters.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Packets sent.
    pub sent: u64,
    /// Packets accepted.
    pub received: u64,
    /// Packets dropped as damaged.
    pub malformed: u64,
    /// Packets dropped as meant for another cluster or node.
    pub foreign: u64,
    /// Packets that failed authentication.
    pub wrong_key: u64,
    /// Packets dropped as duplicates or outdated.
    pub replayed: u64,
    /// All known members, including the node itself.
    pub members: Vec<MemberStatus>,
    /// What keeps gossip from working; empty if the node knows of nothing.
    pub problem: Vec<u8>,
    /// Lifeguard's local health score; 0 is healthy.
    pub health_score: u8,
    /// 1 if the node has a key.
    pub encrypted: u8,
}

/// One member. Lists of bytes are ASCII text.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its node id.
    pub node: u64,
    /// The id of its data directory.
    pub directory: u64,
    /// Its name.
    pub name: Vec<u8>,
    /// `IP:PORT`.
    pub address: Vec<u8>,
    /// Its rack; may be empty.
    pub rack: Vec<u8>,
    /// Its software version.
    pub version: Vec<u8>,
    /// The phi-accrual suspicion level in hundredths; `u32::MAX` if there is none.
    pub phi: u32,
    /// 0 alive, 1 suspect, 2 dead, 3 left.
    pub state: u8,
}

/// Nodes that gossip has found somewhere other than at their address in `Welcome`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// Addresses to try in addition.
    pub nodes: Vec<NodeAddress>,
}

/// A node's gossiped address.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node.
    pub node: u64,
    /// `IP:PORT`.
    pub address: Vec<u8>,
}
