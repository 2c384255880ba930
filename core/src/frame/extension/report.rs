//! The state report of a group whose members can change.

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::peer::StateReport;

/// A `StateReport` with the sender's configurations.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MemberReport {
    /// The sender's state.
    pub report: StateReport,
    /// The newest configuration that it knows to be committed.
    pub committed: GroupMembers,
    /// The last configuration in its log.
    pub latest: GroupMembers,
}

/// A configuration and its block.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct GroupMembers {
    /// The block's index; 0 for the founders.
    pub index: u64,
    /// The block's term.
    pub term: u64,
    /// The voters; in a joint configuration, the new ones.
    pub voters: Vec<u64>,
    /// The old voters of a joint configuration.
    pub outgoing: Vec<u64>,
    /// The learners.
    pub learners: Vec<u64>,
}
