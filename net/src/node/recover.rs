//! Rewrites a stopped node's catalog so that it continues without the nodes that are lost.

use std::io::ErrorKind::{PermissionDenied, Unsupported};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_core::catalog::{Catalog, Recovery, Refusal};
use ringwood_core::id::NodeId;
use ringwood_core::shard::Voter;
use ringwood_core::topology::Topology;
use tokio::task::JoinSet;

use crate::client::channel::Channel;
use crate::clock;
use crate::config::{self, ConfigError, Founding, Identity, catalog_file};
use crate::disk::{Access, Directory};
use crate::failure::StartError;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A recovery that is planned and not yet written. It holds the directory's lock.
#[derive(Debug)]
pub struct PlannedRecovery {
    /// The cluster before the recovery.
    pub identity: Identity,
    /// What will happen.
    pub recovery: Recovery,
    catalog: Catalog,
    dir: PathBuf,
    _lock: Directory,
}

impl PlannedRecovery {
    /// Plans to continue with this node and those named in `keep`.
    pub fn new(dir: &Path, keep: &[String]) -> Result<Self, StartError> {
        let founding = Founding::read(dir)?;
        let lock = Directory::open(dir, Access::BufferedForDevelopmentOnly)?;
        // A second recovery of one cluster would create a second cluster with the same id.
        catalog_file::check_not_excluded(dir)?;
        if !lock.has_started()? {
            return Err(ConfigError::unusable(dir, "this node has never run, so it holds no data; recover from another node's directory".into()).into());
        }
        let mut catalog = founding.catalog(dir)?;
        let (identity, _) = founding.current(&founding.addresses().apply(&catalog));
        let recovery = catalog.recover(clock::date(), identity.node, keep);
        let recovery =
            recovery.map_err(|refusal| ConfigError::unusable(dir, refusal.to_string()))?;
        Ok(Self {
            identity,
            recovery,
            catalog,
            dir: dir.to_owned(),
            _lock: lock,
        })
    }

    /// The nodes and logs with which the cluster starts.
    #[doc(hidden)]
    #[must_use]
    pub fn topology(&self) -> &Topology {
        self.catalog.topology()
    }

    /// Turns off a log's retention and compaction.
    #[doc(hidden)]
    pub fn lift_limits(&mut self, log: &str) -> Result<(), Refusal> {
        self.catalog.lift_limits(log)
    }

    /// The names of the nodes that would be shut out although they are running.
    pub async fn running_nodes(&self) -> Vec<String> {
        let is_removed = |id: NodeId| !self.catalog.topology().nodes.contains_key(&id);
        let cluster = self.identity.cluster;
        let probe = |voter: Voter| async move {
            let is_running = match tokio::time::timeout(
                PROBE_TIMEOUT,
                Channel::open(&voter.address, cluster, None),
            )
            .await
            .ok()?
            {
                Ok(channel) => channel.node == voter.id,
                // A node of this cluster has answered: one of release 0.1.0, or one that requires TLS.
                Err(error) => {
                    matches!(error.kind(), Unsupported | PermissionDenied)
                        && error.raw_os_error().is_none()
                }
            };
            is_running.then_some(voter.name)
        };
        let probes: JoinSet<_> = self
            .identity
            .voters
            .iter()
            .filter(|it| is_removed(it.id))
            .cloned()
            .map(probe)
            .collect();
        let mut names: Vec<String> = probes.join_all().await.into_iter().flatten().collect();
        names.sort_unstable();
        names
    }

    /// Writes it. The logs change at the node's next start.
    pub fn commit(self) -> Result<(), ConfigError> {
        config::restore(&self.dir)?;
        catalog_file::write(&self.dir, &self.catalog)?;
        config::raise_format(&self.dir, self.catalog.topology().level).map(drop)
    }
}
