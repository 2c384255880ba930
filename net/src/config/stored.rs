//! The identity file and the catalog together: what a directory says about its cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ringwood_core::catalog::Catalog;
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::placement::Placement;
use ringwood_core::shard::{LogName, Voter};
use ringwood_core::topology::{Level, Topology};

use super::catalog_file::{self, CATALOG_FILES};
use super::restore::{recover_text, replace_durably};
use super::shards::{FORMAT_CATALOG, format_for};
use super::{ConfigError, IDENTITY_COPY_FILE, IDENTITY_FILE, Identity, IdentityFile};

/// The contents of the identity file. A node that joined later has itself as the only voter, and no logs.
#[derive(Debug)]
pub(crate) struct Founding {
    pub(crate) identity: Identity,
    pub(crate) placement: Placement,
    pub(super) format: u32,
}

/// The addresses that this node uses. A flag overrides `member set-address`, which overrides the
/// identity file, which overrides what nodes have announced.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) flags: BTreeMap<NodeId, String>,
    file: BTreeMap<NodeId, String>,
}

impl Founding {
    /// Falls back to the copy, or to a merge of both files.
    pub(crate) fn read(dir: &Path) -> Result<Self, ConfigError> {
        Identity::load(dir, IDENTITY_FILE).or_else(|error| match recover_text(dir) {
            Some(text) => Identity::check(&dir.join(IDENTITY_COPY_FILE), text),
            None => Err(error),
        })
    }

    pub(super) fn initial_catalog(&self) -> Catalog {
        Catalog::founding(Topology::founding(
            &self.identity.voters,
            &self.identity.logs,
            &self.placement,
        ))
    }

    /// The stored catalog, or the founding state of a directory that has none yet.
    pub(crate) fn catalog(&self, dir: &Path) -> Result<Catalog, ConfigError> {
        match catalog_file::read(dir) {
            Some(catalog) => Ok(catalog),
            None if self.format < FORMAT_CATALOG => Ok(self.initial_catalog()),
            // Starting from the founding state would drop the logs that were created since.
            None => {
                let why = "both copies are missing, unreadable or damaged; copy this file from a running node";
                Err(ConfigError::unusable(&dir.join(CATALOG_FILES[0]), why.into()))
            }
        }
    }

    pub(crate) fn addresses(&self) -> Addresses {
        let file = self.identity.voters.iter().map(|voter| (voter.id, voter.address.clone()));
        Addresses { flags: BTreeMap::new(), file: file.collect() }
    }

    /// The identity with the nodes and logs of a topology. It lists this node even after its removal.
    pub(crate) fn current(&self, topology: &Topology) -> (Identity, Placement) {
        let mut identity = self.identity.clone();
        identity
            .voters
            .retain(|it| it.id == self.identity.node || topology.nodes.contains_key(&it.id));
        let founder_count = identity.voters.len();
        for (id, node) in &topology.nodes {
            match identity.voters[..founder_count].iter_mut().find(|it| it.id == *id) {
                Some(voter) => voter.address.clone_from(&node.address),
                None => identity.voters.push(Voter {
                    id: *id,
                    name: node.name.clone(),
                    address: node.address.clone(),
                }),
            }
        }
        let logs = topology.logs.range(GroupId(1)..);
        identity.logs = logs
            .clone()
            .map(|(group, log)| LogName { group: *group, name: log.name.clone() })
            .collect();
        let placement = Placement::new(
            topology.shard_count.into(),
            logs.map(|(group, log)| (*group, log.shard)),
        );
        (identity, placement.expect("the catalog validates shards"))
    }
}

impl Addresses {
    pub(crate) fn of(&self, catalog: &Catalog, node: NodeId) -> Option<String> {
        let stored = self.stored(catalog, node)?;
        Some(self.flags.get(&node).cloned().unwrap_or(stored))
    }

    /// The address in the directory's files, which every copy of the directory has too.
    pub(crate) fn stored(&self, catalog: &Catalog, node: NodeId) -> Option<String> {
        let member = catalog.topology().nodes.get(&node);
        let announced = &member.or(catalog.former_nodes().get(&node))?.address;
        let file = self.file.get(&node).filter(|_| !catalog.has_set_address(node));
        Some(file.unwrap_or(announced).clone())
    }

    /// The catalog's topology with these addresses.
    pub(crate) fn apply(&self, catalog: &Catalog) -> Topology {
        let mut topology = catalog.topology().clone();
        for (id, node) in &mut topology.nodes {
            if let Some(address) = self.of(catalog, *id).filter(|it| *it != node.address) {
                Arc::make_mut(node).address = address;
            }
        }
        topology
    }
}

/// The nodes and logs that a directory knows of.
pub fn read_topology(dir: &Path) -> Result<Topology, ConfigError> {
    let founding = Founding::read(dir)?;
    Ok(founding.addresses().apply(&founding.catalog(dir)?))
}

/// Marks both identity files with the format of a feature level, so that older releases refuse the
/// directory. The catalog must be stored first. Returns the highest level that the format allows.
pub(crate) fn raise_format(dir: &Path, level: Level) -> Result<Level, ConfigError> {
    let (format, mut marked) = (format_for(level), Level::LATEST);
    for name in [IDENTITY_FILE, IDENTITY_COPY_FILE] {
        let io = |error| ConfigError::Io { path: dir.join(name), error };
        let text = crate::text::read(&dir.join(name)).map_err(io)?;
        let found = Identity::check(&dir.join(name), text.clone().into_bytes())?.format;
        while format_for(marked) > found.max(format) {
            marked.0 -= 1;
        }
        if found < format {
            let file: IdentityFile = toml::from_str(&text).expect("it was just checked");
            let text = IdentityFile { format, ..file }.into_text();
            replace_durably(dir, name, text.as_bytes()).map_err(io)?;
        }
    }
    Ok(marked)
}
