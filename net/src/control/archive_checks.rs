//! Checks the store before a change of the archive is committed, so that the change has its effect.

use std::collections::BTreeMap;

use ringwood_core::catalog::call::{CallError, Local};
use ringwood_core::catalog::{Change, Check, Refusal};
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::{Archive, Claim};

use super::Control;
use crate::archive::{self, Folder};
use crate::clock;

const IF_LOST: &str = "if the archive is lost for good, run 'ringwood cluster set --archive LOCATION --abandon-archive'";

impl Control {
    /// With `is_plan`, it changes nothing in the cluster's folder.
    pub(super) async fn check_archive(
        &self,
        change: &Change,
        is_plan: bool,
    ) -> Result<(), CallError> {
        let is_set = change.parts().iter().any(|it| matches!(it, Change::SetArchive(..)));
        for part in change.parts() {
            let old = self.catalog().topology().archive.clone();
            match (part, old) {
                (Change::SetArchive(location, new_id), old) => {
                    let id = self.catalog().archive_id(location, *new_id)?;
                    match old.filter(|it| it.id == id) {
                        Some(old) => self.check_kept(&old, location, is_plan).await?,
                        None => self.check_new(location, id, is_plan).await?,
                    }
                }
                (Change::AbandonArchive(location, id), Some(old)) if old.id != *id => {
                    self.catalog().abandoned_archive(location)?;
                    // The plan would miss records that leave the disks meanwhile.
                    let is_uploading = self.published().logs.values().any(|it| it.tiering.is_on());
                    if is_uploading && Folder::if_present(&old).await.is_some() {
                        let reason = format!(
                            "the archive at {} is not lost, and logs are uploading to it",
                            old.location
                        );
                        let fix = "to abandon it all the same, turn --tier off for all logs first";
                        return Err(Refusal::new(Check::Conflict, reason, fix).into());
                    }
                    self.check_new(location, *id, is_plan).await?;
                }
                (Change::TakeOverArchive, Some(old)) => {
                    // The grace period must begin before the change ends it.
                    self.join_run().await?;
                    // The present location need not work if the change sets another.
                    if !is_set {
                        let probed = archive::probe(&old.location, old.id, self.me()).await;
                        probed.map_err(|cause| self.cannot_use(self.me(), &cause, true))?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn cannot_use(&self, node: NodeId, cause: &str, may_be_lost: bool) -> Refusal {
        let reason =
            format!("node {} cannot use the archive: {cause}", self.published().name_of(node));
        let mut fix = "start all nodes, and give each the same directory, or the AWS_* variables for the bucket".to_owned();
        if may_be_lost {
            fix = format!("{fix}; {IF_LOST}");
        }
        Refusal::new(Check::Unreachable, reason, fix)
    }

    /// A plan probes a folder of its own, so that a late copy of it cannot disturb the change.
    async fn check_new(&self, location: &str, id: u64, is_plan: bool) -> Result<(), Refusal> {
        let id = if is_plan { clock::random_u64() } else { id };
        let folder = Folder::for_checks(location, id, true).await;
        let folder = folder.map_err(|cause| self.cannot_use(self.me(), &cause, false))?;
        let probed = self.probe_all(&folder, location, id, false).await;
        if is_plan {
            folder.remove_unused(&self.all_nodes()).await;
        }
        probed
    }

    /// The cluster keeps its folder, which is at the same location or has been copied to this one.
    async fn check_kept(
        &self,
        old: &Archive,
        location: &str,
        is_plan: bool,
    ) -> Result<(), CallError> {
        let (ends, is_moved) = (self.archived_ends().await, old.location != location);
        let failure = |cause: String| self.cannot_use(self.me(), &cause, !ends.is_empty());
        let folder =
            Folder::for_checks(location, old.id, ends.is_empty()).await.map_err(failure)?;
        let source = if is_moved { Folder::if_present(old).await } else { None };
        folder.check_objects(&ends, source.as_ref()).await.map_err(|reason| {
            let fix = format!("copy all contents of the archive there first; {IF_LOST}");
            Refusal::new(Check::Conflict, reason, fix)
        })?;
        let is_used = old.claims != [Claim::default()];
        match is_plan {
            true => self.check_new(location, old.id, true).await?,
            false => self.probe_all(&folder, location, old.id, is_used).await?,
        }
        let newest = folder.newest_claim(is_used).await.map_err(failure)?;
        self.catch_up().await?;
        let now = self.catalog().require_archive()?.clone();
        let is_original = now.nodes.is_empty() || now.nodes.values().any(|it| it.is_confirmed);
        let is_outgrown = now.has_outgrown(newest);
        if !is_moved
            && !now.takes_over
            && !(is_original && (is_outgrown || now.claims.contains(&newest)))
        {
            let reason = format!(
                "another copy of this cluster may own {location}, so this one only reads there"
            );
            let fix =
                "if no other copy will run again, run 'ringwood cluster set --take-over-archive'";
            return Err(Refusal::new(Check::Conflict, reason, fix).into());
        }
        if is_outgrown && !is_plan {
            folder.adopt(&now).await.map_err(failure)?;
        }
        Ok(())
    }

    /// The ends of the archived records of the logs that need any.
    async fn archived_ends(&self) -> BTreeMap<GroupId, u64> {
        let sizes = self.log_sizes().await.into_values();
        let ends =
            sizes.filter_map(|log| Some((log.group, log.archived.filter(|it| it.bytes > 0)?.end)));
        ends.collect()
    }

    /// Has every node write, read and delete in this folder.
    async fn probe_all(
        &self,
        folder: &Folder,
        location: &str,
        id: u64,
        is_used: bool,
    ) -> Result<(), Refusal> {
        let (nodes, request) = (self.all_nodes(), Local::ProbeArchive(location.into(), id));
        let failure = |cause: String| self.cannot_use(self.me(), &cause, false);
        folder.prepare_probes(&nodes, is_used).await.map_err(failure)?;
        for (node, answer) in self.ask_all::<Option<String>>(nodes, request).await {
            let cause = match answer {
                Ok((_, None)) if folder.is_probed_by(node).await.map_err(failure)? => continue,
                Ok((_, None)) => format!(
                    "it finds another store at {location} than node {}",
                    self.published().name_of(self.me())
                ),
                Ok((_, Some(cause))) => cause,
                Err(_) => "the node does not answer".into(),
            };
            return Err(self.cannot_use(node, &cause, false));
        }
        Ok(())
    }
}
