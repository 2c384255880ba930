//! Bodies of the frames that open and close every connection.
//!
//! Every connection starts with a hello. A client gets a welcome in reply; a peer does not. See `message` for
//! the layout and `code` for the enum codes.

use rkyv::{Archive, Deserialize, Serialize};

/// Starts the text of every denial by access control.
pub const DENIED_PREFIX: &str = "not authorised: ";

/// First frame of every connection: who calls, and what the connection is for.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Hello {
    /// Cluster, 128 bits little endian; zero from a client that does not know it yet.
    pub cluster: [u8; 16],
    /// Node that calls; zero from a client.
    pub node: u64,
    /// The incarnation of the caller's data directory; zero from a client.
    pub incarnation: u64,
    /// The caller's journal generation; zero from a client.
    pub generation: u64,
    /// The random ids of the caller's recent starts, one per generation, newest first; 0 where unknown. Empty
    /// from a client.
    pub starts: Vec<u64>,
    /// The durable LSN that the called node last reported to the caller; zero from a client.
    pub heard_through: u64,
    /// The called node's journal generation at that report.
    pub heard_generation: u64,
    /// Shard that the connection is for, on the node that is called.
    pub shard: u16,
    /// The connection's `Lane`.
    pub lane: u8,
    /// Oldest frame version that the caller reads.
    pub version_min: u8,
    /// Newest frame version that the caller reads.
    pub version_max: u8,
}

/// Answer to a client's hello: the cluster as this node knows it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Welcome {
    /// Cluster, 128 bits little endian; never zero.
    pub cluster: [u8; 16],
    /// Node that answers.
    pub node: u64,
    /// Name of the cluster, UTF-8.
    pub cluster_name: Vec<u8>,
    /// All nodes of the cluster, the answering one included.
    pub nodes: Vec<NodeAddress>,
    /// All logs of the cluster.
    pub logs: Vec<LogName>,
    /// The frame version used from here on.
    pub version: u8,
}

/// A node and how to reach it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct NodeAddress {
    /// Node.
    pub id: u64,
    /// Its name, UTF-8.
    pub name: Vec<u8>,
    /// `host:port`, UTF-8.
    pub address: Vec<u8>,
}

/// A log's name and its group.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct LogName {
    /// The log's group.
    pub group: u32,
    /// Its name, UTF-8.
    pub name: Vec<u8>,
}

/// Last frame of a connection that is closed for a reason.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct Refused {
    /// A human-readable message, UTF-8, at most `DETAIL_SIZE_MAX` bytes.
    pub detail: Vec<u8>,
    /// Why: a `RefusedReason`.
    pub reason: u16,
    /// [`Self::REMOVED_CALLER`], or 0.
    pub cause: u16,
}

impl Refused {
    /// The cause of a denial if the caller is a node that the cluster has removed.
    pub const REMOVED_CALLER: u16 = 1;
}
