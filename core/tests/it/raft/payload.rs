//! Test blocks have no payload, so a configuration is packed into the record count: one byte each
//! for voters, outgoing voters and learners, with bit N for node N. Other blocks count 0 or 1.

use ringwood_core::id::{Index, NodeId};
use ringwood_core::log::Entry;
use ringwood_core::raft::{BlockId, Configuration, ConfigurationEntry};

pub(crate) fn encode(configuration: &Configuration) -> u32 {
    let bits = |nodes: &[NodeId]| nodes.iter().map(|node| 1 << node.0).sum::<u32>();
    let learners: Vec<_> = configuration.learners().collect();
    bits(configuration.voters()) | bits(configuration.outgoing()) << 8 | bits(&learners) << 16
}

pub(crate) fn decode(count: u32) -> Option<Configuration> {
    (count > 1).then(|| {
        Configuration::new(&nodes(count), &nodes(count >> 8), &nodes(count >> 16)).unwrap()
    })
}

/// Decodes the set of nodes in the lowest byte of `bits`.
pub(crate) fn nodes(bits: u32) -> Vec<NodeId> {
    (1..8).filter(|id| bits >> id & 1 == 1).map(NodeId).collect()
}

pub(crate) fn founding(voters: &[NodeId]) -> ConfigurationEntry {
    ConfigurationEntry::founding(Configuration::new(voters, &[], &[]).unwrap())
}

pub(crate) fn configuration_of((index, entry): (Index, &Entry)) -> Option<ConfigurationEntry> {
    let block = BlockId { index, term: entry.term };
    decode(entry.record_count).map(|configuration| ConfigurationEntry { block, configuration })
}

/// The configurations in the blocks that follow `previous`.
pub(crate) fn configurations_after(previous: Index, entries: &[Entry]) -> Vec<ConfigurationEntry> {
    (previous.0 + 1..).map(Index).zip(entries).filter_map(configuration_of).collect()
}

/// The quorum rule, implemented independently of Raft for the oracles.
pub(crate) fn is_quorum(configuration: &Configuration, selects: impl Fn(NodeId) -> bool) -> bool {
    [configuration.voters(), configuration.outgoing()].iter().all(|set| {
        set.is_empty() || 2 * set.iter().filter(|node| selects(**node)).count() > set.len()
    })
}
