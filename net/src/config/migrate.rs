//! Prepares the directory of an earlier release, when a node starts on it.
//!
//! The directory gets a catalog if it has none, and the format of [`Level::OLDEST`]. Its other files stay as they are. The
//! running nodes then raise the cluster's level. That cannot be done here, because the nodes' stored catalogs end at
//! different offsets.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use ringwood_core::catalog::Catalog;
use ringwood_core::shard::Voter;
use ringwood_core::topology::Level;
use tokio::task::JoinSet;

use super::shards::format_for;
use super::{ConfigError, Founding, Identity, catalog_file, raise_format};
use crate::client::channel::Channel;
use crate::client::progress::Progress;
use crate::security::Tls;
use crate::threading::block_on_new_thread;

/// A peer that is silent for this long counts as stopped. The connection, TLS and the hello take three round trips, which is
/// 1.2 s at 400 ms.
const SILENCE_MAX: Duration = Duration::from_secs(2);

impl Founding {
    /// Whether releases before 0.1.7 may still open the directory.
    pub(crate) fn needs_migration(&self) -> bool {
        self.format < format_for(Level::OLDEST)
    }
}

/// The running peers whose release cannot work with this one. `identity` lists the current nodes.
pub(crate) fn older_peers(identity: &Identity, tls: Option<&Tls>) -> io::Result<Vec<String>> {
    let cluster = identity.cluster;
    let probe = |peer: Voter| {
        let tls = tls.cloned();
        async move {
            let progress = Progress::default();
            let open = Channel::open(&peer.address, cluster, tls, progress.clone());
            let error = progress.watch(SILENCE_MAX, open).await.ok()?.err()?;
            let is_older = error.kind() == ErrorKind::Unsupported && error.raw_os_error().is_none();
            is_older.then_some(peer.name)
        }
    };
    block_on_new_thread(async {
        let peers = identity.voters.iter().filter(|voter| voter.id != identity.node);
        let probes: JoinSet<_> = peers.cloned().map(probe).collect();
        let mut names = Vec::from_iter(probes.join_all().await.into_iter().flatten());
        names.sort_unstable();
        names
    })
}

/// Why a node does not start beside these peers.
pub(crate) fn refusal(dir: &Path, older_peers: &[String]) -> ConfigError {
    let why = format!(
        "a release before 0.1.7 runs on {}, so this directory was left as it is; stop all nodes and then start them with \
         this release, or first upgrade them to 0.1.7, one at a time",
        older_peers.join(", ")
    );
    ConfigError::unusable(dir, why)
}

/// Stores the catalog, and then marks the identity files. A directory with such a mark does not open without a catalog.
///
/// Each start repeats this, which completes an interrupted migration and repairs a damaged copy of the catalog.
pub(crate) fn store(dir: &Path, catalog: &Catalog) -> Result<(), ConfigError> {
    assert!(catalog.is_enabled(), "a marked directory has the catalog's log");
    catalog_file::write(dir, catalog)?;
    raise_format(dir, catalog.topology().level.max(Level::OLDEST)).map(drop)
}
