//! Access to a running cluster: connections and status.

pub mod connect;
pub mod election;
pub mod gossip;
pub mod survey;
pub mod topic;
