//! The identity and catalog of a node in a cluster that is restored from a backup.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ringwood_core::catalog::{Catalog, Spread};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::{GroupId, UnixSeconds};
use ringwood_core::limits::NODE_COUNT_MAX;
use ringwood_core::shard::Voter;

use super::shards::FORMAT_MAX;
use super::{ConfigError, Identity, IdentityFile, Layout, create_empty, digest, write_new};
use crate::clock;

/// Marks a directory whose restore has not finished.
const MARKER: &str = "restoring";
/// The starts of the names that a restore creates.
const PREFIXES: [&str; 6] = ["log-", "shard-", "journal", "catalog", "node.toml", "lock"];

/// Which backup is restored.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The backup's catalog.
    pub catalog: &'a Catalog,
    /// Its id, and its cluster's name and id.
    pub description: &'a str,
    /// The end of each log.
    pub ends: &'a BTreeMap<GroupId, u64>,
    /// What decides where its replicas go.
    pub spread: &'a Spread,
    /// When it was taken.
    pub time: UnixSeconds,
}

/// A restored node's files, before they are written.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) identity: Identity,
    pub(crate) catalog: Catalog,
    text: String,
}

impl Restored {
    /// The layout's logs are ignored.
    pub(crate) fn new(
        layout: &Layout,
        shard_count: u16,
        source: Source<'_>,
    ) -> Result<Self, ConfigError> {
        layout.check_nodes(NODE_COUNT_MAX)?;
        layout.check_new()?;
        let nodes = layout.voters.iter().map(|it| Voter {
            id: layout.node_id(&it.name),
            name: it.name.clone(),
            address: it.address.clone(),
        });
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let summary = format!("restore {}", source.description);
        let catalog = source.catalog.restored(
            &nodes,
            shard_count,
            source.spread,
            source.ends,
            source.time,
            summary,
        );
        // The id differs from the old cluster's. It also differs between nodes that were given different
        // backups or options, which then refuse each other.
        let sum = crc32c(&catalog.encode()).to_string();
        let [high, low] = [1, 2].map(|it| digest(&[&layout.cluster, source.description, &sum], it));
        // As for a node that joined, the ids are stored instead of derived from the names.
        let own = layout.voters.iter().filter(|it| it.name == layout.node);
        let file = IdentityFile {
            format: FORMAT_MAX,
            cluster: layout.cluster.clone(),
            cluster_id: format!("{high:016x}{low:016x}"),
            node: layout.node.clone(),
            node_id: format!("{:016x}", layout.node_id(&layout.node).0),
            incarnation: format!("{:016x}", clock::random_u64().max(1)),
            sum: String::new(),
            logs: Vec::new(),
            voters: own.cloned().collect(),
        };
        let text = file.into_text();
        Ok(Self {
            identity: Identity::check(Path::new(""), text.clone().into_bytes())?.identity,
            catalog,
            text,
        })
    }

    /// Whether the directory holds only what an unfinished restore has left.
    pub(crate) fn is_unfinished(dir: &Path) -> bool {
        let lacks_identity = matches!(dir.join(super::IDENTITY_FILE).try_exists(), Ok(false));
        dir.join(MARKER).exists() && lacks_identity
    }

    /// Creates and marks the directory, which must be empty.
    pub(crate) fn mark(dir: &Path) -> Result<(), ConfigError> {
        create_empty(dir)?;
        super::write_durably(dir, MARKER, b"").map_err(|error| io(dir, error))
    }

    /// Deletes what an unfinished restore has written.
    pub(crate) fn clear(dir: &Path) -> Result<(), ConfigError> {
        let clear = || {
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                let name = entry.file_name();
                match PREFIXES.iter().any(|it| name.to_string_lossy().starts_with(it)) {
                    true if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path())?,
                    true => fs::remove_file(entry.path())?,
                    false => {}
                }
            }
            fs::remove_file(dir.join(MARKER))
        };
        clear().map_err(|error| io(dir, error))
    }

    /// Makes the directory a node's. All its other files must be durable.
    pub(crate) fn commit(&self, dir: &Path) -> Result<(), ConfigError> {
        write_new(dir, &self.text, &self.catalog)?;
        fs::remove_file(dir.join(MARKER)).map_err(|error| io(dir, error))
    }
}

fn io(dir: &Path, error: std::io::Error) -> ConfigError {
    let path = dir.to_owned();
    ConfigError::Io { path, error }
}
