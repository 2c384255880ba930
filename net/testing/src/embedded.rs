//! Nodes that a test sets up through the library.

use std::path::Path;

use ringwood_net::{Cluster, ClusterOptions, Layout, VoterAddress};

use crate::journal::skip_journal_fill;

/// Like [`Cluster::start`], with sparse journals.
pub fn embed(dir: &Path, options: ClusterOptions) -> Cluster {
    embed_sharded(dir, options, 1)
}

/// Like [`Cluster::start_sharded`], with sparse journals.
pub fn embed_sharded(dir: &Path, options: ClusterOptions, shard_count: usize) -> Cluster {
    let started = Cluster::start_with(dir, options, shard_count, |position, builder| {
        skip_journal_fill(&dir.join(format!("node-{}", position + 1)));
        builder
    });
    started.unwrap()
}

pub fn cluster_options(node_count: usize, logs: &[impl ToString]) -> ClusterOptions {
    ClusterOptions {
        node_count,
        logs: logs.iter().map(ToString::to_string).collect(),
        ..ClusterOptions::default()
    }
}

/// For the node with this number among the voters `node-1`, `node-2`, ...
pub fn layout(number: usize, addresses: &[impl ToString], logs: &[&str]) -> Layout {
    let voters = (1..).zip(addresses).map(|(number, address)| VoterAddress {
        name: format!("node-{number}"),
        address: address.to_string(),
    });
    Layout {
        cluster: "c".into(),
        node: format!("node-{number}"),
        voters: voters.collect(),
        logs: logs.iter().map(ToString::to_string).collect(),
    }
}
