//! Tests of the core from outside, in one binary.

mod access;
mod crash;
mod environment;
mod frame;
mod golden;
mod graphs;
mod log;
mod raft;
mod scenarios;
mod seeds;
mod shard;
mod storage_faults;
mod structure;
#[path = "../support/mod.rs"]
mod support;
mod topology;
