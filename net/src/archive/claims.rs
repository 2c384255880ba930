//! Writes and checks [claims](Claim), and deletes the objects of deleted logs.

use std::collections::BTreeSet;
use std::time::Duration;

use ringwood_core::catalog::Action;
use ringwood_core::id::GroupId;
use ringwood_core::topology::{Archive, Claim};
use tokio::time::{Instant, sleep};

use super::Service;
use super::health::Subject;

const PAUSE: Duration = Duration::from_millis(500);
/// An idle node notices an outage within this time.
const CHECK_PAUSE: Duration = Duration::from_secs(5);
/// The catalog's leader writes a claim this often, so that an older snapshot of a running node lacks it.
const RENEW_PAUSE: Duration = Duration::from_secs(300);
/// An upload can arrive after its log is deleted. So the folders are listed again, at growing distances.
const PURGE_PAUSE_MAX: Duration = Duration::from_secs(3600);

fn check_own(archive: &Archive, newest: Claim) -> Result<(), String> {
    archive.claims.contains(&newest).then_some(()).ok_or_else(|| {
        format!(
            "another copy of this cluster has used {}, so this one only reads there; if that copy has stopped for good, run 'ringwood cluster set --take-over-archive'",
            archive.location
        )
    })
}

impl Service {
    /// Fails unless this process has written a claim, and the store's newest is this cluster's.
    pub(super) async fn check_claim(&self) -> Result<(), String> {
        let folder = self.folder().await?;
        let (newest, _) = folder.claims().await?;
        if !(self.topology().archive.iter()).any(|it| it.claims.contains(&newest)) {
            check_own(&self.ask_catalog(None).await?.0, newest)?;
        }
        match self.claimed.get() == Some(folder.id) {
            true => Ok(()),
            false => Err("this node has not written its claim yet".into()),
        }
    }

    /// Never ends.
    pub(super) async fn keep_claim(&self) {
        let (mut renewed_at, mut checked_at, mut unwritten) =
            (Instant::now(), Instant::now(), None);
        loop {
            if renewed_at.elapsed() > RENEW_PAUSE {
                renewed_at = Instant::now();
                if self.ask_catalog(None).await.is_ok_and(|(_, leads)| leads) {
                    let _ = self.watch(self.claim(&mut unwritten)).await;
                }
            }
            let topology = self.topology();
            let is_new = (topology.archive.iter())
                .any(|it| self.claimed.get() != Some(it.id) || it.takes_over);
            if is_new || checked_at.elapsed() > CHECK_PAUSE {
                let result = match is_new || unwritten.is_some() {
                    true => self.watch(self.claim(&mut unwritten)).await,
                    false => self.watch(self.check_claim()).await,
                };
                if result.is_ok() {
                    checked_at = Instant::now();
                }
                self.note(
                    Subject::Claim,
                    result.err().filter(|_| topology.has_tiered_log()),
                );
            }
            sleep(PAUSE).await;
        }
    }

    /// `unwritten` is a claim that this process has committed, and that the store may lack.
    async fn claim(&self, unwritten: &mut Option<Claim>) -> Result<(), String> {
        let folder = self.folder().await?;
        let (seen, older) = folder.claims().await?;
        let (mut archive, _) = self.ask_catalog(None).await?;
        if !archive.takes_over {
            check_own(&archive, seen)?;
        }
        if archive.takes_over || unwritten.is_none_or(|it| !archive.claims.contains(&it)) {
            (archive, _) = self
                .ask_catalog(Some(Action::ClaimArchive { seen }))
                .await?;
            *unwritten = archive.claims.last().copied();
        }
        folder
            .put_claim(unwritten.ok_or("the catalog has no claim")?)
            .await?;
        *unwritten = None;
        self.claimed.set(Some(folder.id));
        for claim in older {
            folder.store.delete(folder.claim(claim)).await?;
        }
        Ok(())
    }

    /// Never ends.
    pub(super) async fn purge(&self) {
        let (mut known, mut pause, mut due) = (BTreeSet::new(), PAUSE, Instant::now());
        loop {
            sleep(PAUSE).await;
            let topology = self.topology();
            let tiered = topology
                .logs
                .iter()
                .filter(|(_, it)| it.tiering.has_been_on());
            let earlier = std::mem::replace(&mut known, tiered.map(|(group, _)| *group).collect());
            if !earlier.is_subset(&known) {
                (pause, due) = (PAUSE, Instant::now());
            }
            if Instant::now() >= due && self.claimed.get().is_some() {
                let error = self.delete_folders().await.err();
                if error.is_none() {
                    pause = PURGE_PAUSE_MAX.min(4 * pause);
                }
                due = Instant::now() + if error.is_some() { CHECK_PAUSE } else { pause };
                self.note(Subject::Purge, error);
            }
        }
    }

    async fn delete_folders(&self) -> Result<(), String> {
        if !self.ask_catalog(None).await?.1 {
            return Ok(());
        }
        let (folder, topology) = (self.folder().await?, self.topology());
        let names = folder.store.list(folder.path("logs")).await?;
        let groups = names.iter().filter_map(|it| it.parse().ok().map(GroupId));
        for group in groups.filter(|it| topology.is_purged(*it)) {
            let names = folder.store.list(folder.log(group)).await?;
            self.check_claim().await?;
            for name in names {
                folder.store.delete(folder.object(group, &name)).await?;
                self.count(|it| it.deleted_objects += 1);
            }
            folder.store.delete(folder.log(group)).await?;
        }
        Ok(())
    }
}
