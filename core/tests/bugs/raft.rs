//! The Raft simulator, shared with the tests in `it/raft`.

#![allow(dead_code, reason = "Raft's own tests use the rest")]

#[path = "../it/raft/host.rs"]
mod host;
#[path = "../it/raft/operator.rs"]
pub(crate) mod operator;
#[path = "../it/raft/oracle.rs"]
mod oracle;
#[path = "../it/raft/payload.rs"]
mod payload;
#[path = "../it/raft/world.rs"]
pub(crate) mod world;
