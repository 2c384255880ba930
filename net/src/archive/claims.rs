//! Writes and checks [claims](Claim), and deletes the objects of deleted logs.

use std::collections::BTreeSet;
use std::time::Duration;

use ringwood_core::catalog::Action;
use ringwood_core::id::GroupId;
use ringwood_core::topology::{Archive, Claim, GraceChange, Held, Topology};
use tokio::time::{Instant, sleep};

use super::health::Subject;
use super::{Folder, Service};
use crate::threading::lock;

const PAUSE: Duration = Duration::from_millis(500);
/// An idle node notices an outage within this time.
const CHECK_PAUSE: Duration = Duration::from_secs(5);
/// The catalog's leader writes a claim this often, so that an older snapshot of a running node lacks it.
const RENEW_PAUSE: Duration = Duration::from_secs(300);
/// An upload can arrive after its log is deleted. So the folders are listed again, at growing distances.
const PURGE_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The pause after a failed deletion doubles up to this.
const PURGE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(64);
/// The claim is checked again after this many deletions.
const DELETION_COUNT_MAX: usize = 1000;
/// Each report changes the topology, so a larger cluster makes fewer.
const REPORT_PAUSE_PER_LOG: Duration = Duration::from_millis(5);
const REPORTED_COUNT_MAX: usize = 1000;
const TAKE_OVER: &str = "run 'ringwood cluster set --take-over-archive'";

impl Service {
    /// Fails unless this process has written a claim, and the store's newest is this cluster's.
    pub(super) async fn check_claim(&self) -> Result<(), String> {
        let (folder, topology) = (self.folder().await?, self.topology());
        let last = topology.archive.as_ref().and_then(|it| it.claims.last());
        // A node deletes the older claims after it has written a new claim.
        if !folder.has(folder.claim(last.copied().unwrap_or_default())).await? {
            let (newest, _) = folder.claims().await?;
            if !topology.archive.iter().any(|it| it.claims.contains(&newest)) {
                self.check_own(&folder, &self.ask_catalog(None).await?.0, newest).await?;
            }
        }
        match self.claimed.get() == Some(folder.id) {
            true => Ok(()),
            false => Err("this node has not written its claim yet".into()),
        }
    }

    fn is_confirmed(&self, archive: &Archive) -> bool {
        archive.confirms(self.setup.me, lock(&self.setup.standing).home)
    }

    /// Disputes a foreign claim, unless this cluster is known to be the copy.
    async fn check_own(
        &self,
        folder: &Folder,
        archive: &Archive,
        newest: Claim,
    ) -> Result<(), String> {
        let location = &archive.location;
        if archive.claims.contains(&newest) {
            return Ok(());
        } else if archive.has_outgrown(newest) {
            return Err(format!(
                "{location} holds an older copy of the archive; to check it and continue there, run 'ringwood cluster set --archive {location}'"
            ));
        }
        if !archive.takes_over
            && self.is_confirmed(archive)
            && !folder.has(folder.dispute()).await?
        {
            // A copy may lack the right to write.
            let _ = folder.store.put(folder.dispute(), b"\n".to_vec()).await;
        }
        Err(format!(
            "another copy of this cluster has used {location}, so this one only reads there; if that copy has stopped for good, {TAKE_OVER}"
        ))
    }

    /// Deletes objects of records. The caller has checked the claim.
    pub(super) async fn delete(&self, folder: &Folder, names: Vec<String>) -> Result<(), String> {
        if folder.has(folder.dispute()).await? {
            return Err(format!(
                "another copy of this cluster also claims {}, so nothing is deleted there; stop that copy, then {TAKE_OVER}",
                folder.location
            ));
        }
        let count = names.len() as u64;
        folder.store.delete(names).await?;
        self.count(|it| it.deleted_objects += count);
        Ok(())
    }

    /// Never ends.
    pub(super) async fn keep_claim(&self) {
        let (mut renewed_at, mut checked_at, mut unwritten) =
            (Instant::now(), Instant::now(), None);
        loop {
            if self.topology_of_run().is_none() {
                sleep(PAUSE / 10).await;
                continue;
            }
            let difference = lock(&self.setup.standing).difference.clone();
            let error = match difference {
                Some((path, size)) => {
                    self.find_and_compare(&path, size, Some(Subject::Difference)).await.err()
                }
                None => None,
            };
            self.note(Subject::Difference, error);
            if renewed_at.elapsed() > RENEW_PAUSE {
                renewed_at = Instant::now();
                if self.ask_catalog(None).await.is_ok_and(|(_, leads)| leads) {
                    let _ = self.watch(self.claim(&mut unwritten)).await;
                }
            }
            let topology = self.topology();
            let is_new = topology
                .archive
                .iter()
                .any(|it| self.claimed.get() != Some(it.id) || it.takes_over);
            if is_new || checked_at.elapsed() > CHECK_PAUSE {
                let result = match is_new || unwritten.is_some() {
                    true => self.watch(self.claim(&mut unwritten)).await,
                    false => self.watch(self.check_claim()).await,
                };
                if result.is_ok() {
                    checked_at = Instant::now();
                }
                self.note(Subject::Claim, result.err().filter(|_| topology.has_tiered_log()));
            }
            sleep(PAUSE).await;
        }
    }

    /// `unwritten` is a claim that this process has committed, and that the store may lack.
    async fn claim(&self, unwritten: &mut Option<Claim>) -> Result<(), String> {
        let folder = self.folder().await?;
        let (seen, older) = folder.claims().await?;
        let (mut archive, _) = self.ask_catalog(None).await?;
        let takes_over = archive.takes_over;
        if !takes_over {
            self.check_own(&folder, &archive, seen).await?;
        }
        if !self.is_confirmed(&archive) {
            return Err(format!(
                "this may be a copy of the cluster that owns {}, because no running node has kept its directory, host and address, so it only reads there; if no other copy will run again, {TAKE_OVER}",
                archive.location
            ));
        }
        // To follow a claim that only a copy of the store has would make the real store look outdated.
        self.find_and_compare(&folder.claim(seen), 1, None).await?;
        if takes_over && folder.has(folder.dispute()).await? {
            folder.store.delete(vec![folder.dispute()]).await?;
        }
        if archive.takes_over || unwritten.is_none_or(|it| !archive.claims.contains(&it)) {
            (archive, _) = self.ask_catalog(Some(Action::ClaimArchive { seen })).await?;
            *unwritten = archive.claims.last().copied();
        }
        let claim = unwritten.ok_or("the catalog has no claim")?;
        folder.put_claim(claim).await?;
        *unwritten = None;
        self.claimed.set(Some(folder.id));
        self.claim_number.set(claim.number);
        // Uploads do not depend on the right to delete.
        let older = older.into_iter().chain([seen]).filter(|it| *it < claim);
        let _ = folder.store.delete(older.map(|it| folder.claim(it)).collect()).await;
        Ok(())
    }

    /// Commits which deletions wait, so that the next start does not delay them again. Never ends.
    pub(super) async fn report_held(&self) {
        loop {
            sleep(PAUSE).await;
            let topology = self.topology();
            let is_new =
                |group, held| topology.archive.iter().any(|it| it.grace.needs_report(group, held));
            self.held.borrow_mut().retain(|group, held| is_new(*group, *held));
            let logs =
                Vec::from_iter(self.held.borrow().clone().into_iter().take(REPORTED_COUNT_MAX));
            let action = Action::Grace(GraceChange::Hold(logs.clone()));
            if !logs.is_empty() && self.ask_catalog(Some(action)).await.is_ok() {
                self.held.borrow_mut().retain(|group, held| !logs.contains(&(*group, *held)));
                let pause = PAUSE * topology.nodes.len() as u32;
                sleep(pause + REPORT_PAUSE_PER_LOG * topology.logs.len() as u32).await;
            }
        }
    }

    /// Never ends.
    pub(super) async fn purge(&self) {
        let (mut known, mut pause, mut due) = (BTreeSet::new(), PAUSE, Instant::now());
        let (mut retry_pause, mut ended) = (CHECK_PAUSE, None);
        loop {
            sleep(PAUSE).await;
            let Some(topology) = self.topology_of_run() else {
                continue;
            };
            let tiered = topology.logs.iter().filter(|(_, it)| it.tiering.has_been_on());
            let earlier = std::mem::replace(&mut known, tiered.map(|(group, _)| *group).collect());
            let period = topology.archive.as_ref().map(|it| it.grace.ended);
            if std::mem::replace(&mut ended, period) != period || !earlier.is_subset(&known) {
                (pause, due) = (PAUSE, Instant::now());
            }
            if Instant::now() >= due && self.claimed.get().is_some() {
                let error = self.delete_folders(&topology).await.err();
                if error.is_none() {
                    (pause, retry_pause) = (PURGE_PAUSE_MAX.min(16 * pause), CHECK_PAUSE);
                    due = Instant::now() + pause;
                } else {
                    due = Instant::now() + retry_pause;
                    retry_pause = PURGE_RETRY_PAUSE_MAX.min(2 * retry_pause);
                }
                self.note(Subject::Purge, error);
            }
        }
    }

    async fn delete_folders(&self, topology: &Topology) -> Result<(), String> {
        if !self.ask_catalog(None).await?.1 {
            return Ok(());
        }
        let folder = self.folder().await?;
        let mut names = folder.store.list(folder.path("logs")).await?;
        names.extend(folder.store.list(folder.path("names")).await?);
        let groups = names.iter().filter_map(|it| it.parse().ok().map(GroupId));
        let waiting = topology.archive.iter().flat_map(|it| it.grace.logs.keys());
        let groups = groups.chain(waiting.copied());
        for group in BTreeSet::from_iter(groups.filter(|it| topology.is_purged(*it))) {
            let (objects, end) = (folder.store.sizes(folder.log(group)).await?, u64::MAX);
            let mut held = Held { bytes: 0, end };
            let names = topology.permit(group).select(objects, end, &mut held);
            for names in names.chunks(DELETION_COUNT_MAX) {
                self.check_claim().await?;
                let paths = names.iter().map(|it| folder.object(group, it));
                self.delete(&folder, paths.collect()).await?;
            }
            self.held.borrow_mut().insert(group, held);
            if held.bytes > 0 {
                continue;
            }
            self.check_claim().await?;
            folder.store.delete(vec![folder.log(group), folder.description(group)]).await?;
        }
        Ok(())
    }
}
