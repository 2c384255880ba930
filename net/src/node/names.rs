//! Resolves the names of nodes in a node's settings.
//!
//! Settings outlive what they name, and all nodes may share them. An unknown name therefore only gets a
//! warning, unless the catalog has never changed: then it is a mistake.

use std::collections::BTreeMap;

use ringwood_core::catalog::Catalog;
use ringwood_core::id::NodeId;

use crate::config::Identity;
use crate::config::VoterAddress;
use crate::failure::StartError;

pub(super) struct Names<'a> {
    founding: &'a Identity,
    catalog: &'a Catalog,
    pub(super) warnings: Vec<String>,
}

impl<'a> Names<'a> {
    pub(super) fn new(founding: &'a Identity, catalog: &'a Catalog) -> Self {
        Self { founding, catalog, warnings: Vec::new() }
    }

    /// A founder's name stays valid after its removal.
    pub(super) fn addresses(
        &mut self,
        overrides: &[VoterAddress],
    ) -> Result<BTreeMap<NodeId, String>, StartError> {
        let founders = self.founding.voters.iter().map(|it| (it.id, it.name.as_str()));
        let members = self.catalog.topology().nodes.iter();
        let members = members.map(|(id, node)| (*id, node.name.as_str()));
        let mut addresses = BTreeMap::new();
        for moved in overrides {
            moved.check()?;
            let mut known = founders.clone().chain(members.clone());
            if let Some((id, _)) = known.find(|(_, name)| *name == moved.name) {
                addresses.insert(id, moved.address.clone());
                continue;
            }
            let mut names = Vec::from_iter(members.clone().map(|(_, name)| name));
            names.sort_unstable();
            let error = StartError::UnknownVoter {
                name: moved.name.clone(),
                cluster: self.founding.cluster_name.clone(),
                voters: names.join(", "),
            };
            if self.catalog.topology().revision == 0 {
                return Err(error);
            }
            self.warnings.push(format!("an address is ignored: {error}"));
        }
        Ok(addresses)
    }
}
