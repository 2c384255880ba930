//! Rewrites a stopped node's catalog so that it continues without the nodes that are lost.

use std::io::ErrorKind::{PermissionDenied, Unsupported};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_core::catalog::{Catalog, LiftedLimits, Recovery};
use ringwood_core::id::NodeId;
use ringwood_core::shard::Voter;
use ringwood_core::topology::Topology;
use tokio::task::JoinSet;

use crate::client::channel::Channel;
use crate::client::progress::Progress;
use crate::clock;
use crate::config::{self, ConfigError, Founding, Identity, catalog_file};
use crate::disk::set_aside::node::set_aside_catalogs;
use crate::disk::{Access, Directory, PINS_FILE, SetAsidePlace};
use crate::failure::StartError;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a recovery does with the node's present state.
#[derive(Debug)]
pub enum EarlierState {
    /// It is set aside in this directory.
    SetAside(PathBuf),
    /// The operator goes without it.
    Dropped,
    /// An earlier run has done one or the other, and has changed the catalog since.
    Settled,
}

/// A recovery that is planned and not yet written. It holds the directory's lock.
#[derive(Debug)]
pub struct PlannedRecovery {
    /// The cluster before the recovery.
    pub identity: Identity,
    /// What will happen.
    pub recovery: Recovery,
    /// The retention and compaction that the recovery turns off.
    pub lifted: Vec<LiftedLimits>,
    catalog: Catalog,
    dir: PathBuf,
    lock: Directory,
    /// An earlier run has set the same state aside.
    is_repeated: bool,
    place: SetAsidePlace,
}

impl PlannedRecovery {
    /// Plans to continue with this node and those named in `keep`. The plan replaces a recovery that has not started.
    pub fn new(dir: &Path, keep: &[String]) -> Result<Self, StartError> {
        let founding = Founding::read(dir)?;
        let lock = Directory::open(dir, Access::BufferedForDevelopmentOnly)?;
        // A second recovery of one cluster would create a second cluster with the same id.
        catalog_file::check_not_excluded(dir)?;
        if !lock.has_started()? {
            return Err(ConfigError::unusable(dir, "this node has never run, so it holds no data; recover from another node's directory".into()).into());
        }
        let mut catalog = founding.catalog(dir)?;
        let entries = if catalog.is_detached() { set_aside_catalogs(dir)? } else { Vec::new() };
        let earlier = catalog_before_recovery(dir, &entries);
        let is_repeated = earlier.is_some();
        catalog = earlier.unwrap_or(catalog);
        let (identity, _) = founding.current(&founding.addresses().apply(&catalog));
        let recovery = catalog.recover(clock::date(), identity.node, keep);
        let recovery =
            recovery.map_err(|refusal| ConfigError::unusable(dir, refusal.to_string()))?;
        Ok(Self {
            identity,
            recovery,
            lifted: catalog.lift_limits(),
            catalog,
            dir: dir.to_owned(),
            lock,
            is_repeated,
            place: SetAsidePlace::DataDirectory,
        })
    }

    /// The nodes and logs with which the cluster starts.
    #[must_use]
    pub fn topology(&self) -> &Topology {
        self.catalog.topology()
    }

    /// The names of the nodes that would be shut out although they are running.
    pub async fn running_nodes(&self) -> Vec<String> {
        self.running_among(|id| !self.catalog.topology().nodes.contains_key(&id)).await
    }

    /// Whether a process answers as this node. The directory is locked, so that process has another one.
    pub async fn is_copy_of_running_node(&self) -> bool {
        !self.running_among(|id| id == self.identity.node).await.is_empty()
    }

    async fn running_among(&self, is_wanted: impl Fn(NodeId) -> bool) -> Vec<String> {
        let cluster = self.identity.cluster;
        let probe = |voter: Voter| async move {
            let progress = Progress::default();
            let open = Channel::open(&voter.address, cluster, None, progress.clone());
            let is_running = match progress.watch(PROBE_TIMEOUT, open).await.ok()? {
                Ok(channel) => channel.node == voter.id,
                // A node of this cluster has answered: one of an older release, or one that requires TLS.
                Err(error) => {
                    matches!(error.kind(), Unsupported | PermissionDenied)
                        && error.raw_os_error().is_none()
                }
            };
            is_running.then_some(voter.name)
        };
        let probes: JoinSet<_> =
            self.identity.voters.iter().filter(|it| is_wanted(it.id)).cloned().map(probe).collect();
        let mut names: Vec<String> = probes.join_all().await.into_iter().flatten().collect();
        names.sort_unstable();
        names
    }

    /// Chooses where the directory's state is set aside.
    pub fn set_aside_in(&mut self, place: SetAsidePlace) {
        self.place = place;
    }

    /// Fails as [`commit`](Self::commit) would for lack of room.
    pub fn earlier_state(&self) -> Result<EarlierState, ConfigError> {
        if self.is_repeated {
            return Ok(EarlierState::Settled);
        }
        let home = self.lock.plan_set_aside(&self.place, &self.identity.node_name);
        let home = home.map_err(|error| self.unchanged(&error))?;
        Ok(home.map_or(EarlierState::Dropped, EarlierState::SetAside))
    }

    fn unchanged(&self, error: &dyn std::error::Error) -> ConfigError {
        ConfigError::unusable(&self.dir, format!("{error}; nothing was changed"))
    }

    /// Sets the directory's state aside, and writes the recovery. The logs change at the node's next start.
    pub fn commit(self) -> Result<(), ConfigError> {
        config::restore(&self.dir)?;
        if let EarlierState::SetAside(home) = self.earlier_state()? {
            catalog_file::set_aside(&self.lock, &home).map_err(|error| self.unchanged(&error))?;
        }
        if !self.is_repeated && self.place != SetAsidePlace::DataDirectory {
            // A disk without any room must not block the recovery. A further run then builds on this one.
            match catalog_file::set_aside_catalog(&self.lock) {
                Err(error) if !error.is_full() => return Err(self.unchanged(&error)),
                _ => {}
            }
        }
        catalog_file::write(&self.dir, &self.catalog)?;
        config::raise_format(&self.dir, self.catalog.topology().level).map(drop)
    }
}

/// The catalog that `recover` has set aside, unless the node has started since. Each start changes the pins.
fn catalog_before_recovery(dir: &Path, entries: &[PathBuf]) -> Option<Catalog> {
    let pins = |dir: &Path| std::fs::read(dir.join(PINS_FILE)).ok();
    let entry = entries.iter().rfind(|it| pins(it) == pins(dir))?;
    Founding::read(entry).ok()?.catalog(entry).ok()
}
