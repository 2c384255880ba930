//! Creates the data directory of a node that joins a running cluster.

use std::path::Path;

use ringwood_core::catalog::call::{Local, Request};
use ringwood_core::catalog::{Catalog, Change};
use ringwood_core::id::NodeId;

use super::shards::format_for;
use super::{ConfigError, IdentityFile, VoterAddress, create_empty, write_new};
use crate::client::{CatalogError, Client};
use crate::clock;

/// Why a node could not join. Trying again with the same name is safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The directory or the address is unusable.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The cluster refused the node, or could not be asked.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// Registers a node with the client's cluster, and creates its data directory. The node holds no data
/// until it runs and is added with [`Change::AddMembers`] or [`Change::ReplaceMember`].
///
/// It may have the name or address of a member that is down, in order to replace it.
///
/// If the future is dropped, the node may be registered without a directory. Call it again.
pub async fn join(
    dir: &Path,
    client: &Client,
    node: &VoterAddress,
    rack: Option<&str>,
) -> Result<(), JoinError> {
    node.check()?;
    create_empty(dir)?;
    // A node that lost its disk has forgotten its votes, so it must not get its old id.
    let id = NodeId(clock::random_u64().max(1));
    let (name, address, rack) =
        (node.name.clone(), node.address.clone(), rack.unwrap_or_default().to_owned());
    client.apply(&Change::Register { node: id, name, address, rack }).await?;
    client.refresh().await?;
    let catalog: Catalog = client.query(Request::Local(Local::Snapshot)).await?;
    let cluster = client.cluster();
    let file = IdentityFile {
        format: format_for(catalog.topology().level),
        cluster: cluster.name,
        cluster_id: format!("{:032x}", cluster.id.0),
        node: node.name.clone(),
        node_id: format!("{:016x}", id.0),
        incarnation: format!("{:016x}", clock::random_u64().max(1)),
        sum: String::new(),
        logs: Vec::new(),
        voters: vec![node.clone()],
    };
    Ok(write_new(dir, &file.into_text(), &catalog)?)
}
