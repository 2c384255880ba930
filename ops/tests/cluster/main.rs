//! End-to-end tests: the `ringwood` binary against clusters of real processes.
//!
//! Starting a cluster is slow, so most tests check several things on one.

mod appends;
mod backup;
mod bench;
mod catalog_limits;
mod clients;
mod clocks;
mod compaction;
mod compat;
mod corruption;
mod dev;
mod disk_failure;
mod diverged;
mod full_disk;
mod gossip;
mod growth;
mod harness;
mod host;
mod identity;
mod input;
mod kafka;
mod leases;
mod logs;
mod members;
mod misconfigured;
mod model;
mod offline;
mod overload;
mod polled;
mod raw_clients;
mod rebuild;
mod recovery;
mod released_api;
mod requests;
mod retention;
mod security;
mod service;
mod settings;
mod settings_check;
mod shards;
mod status;
mod tiering;
mod unsure;
mod web;
mod write_paths;
