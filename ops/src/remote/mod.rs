//! Access to a running cluster: connections and status.

pub(crate) mod connect;
pub(crate) mod gossip;
pub(crate) mod survey;
pub(crate) mod topic;
