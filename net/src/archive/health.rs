//! Reports outages of the store and damaged objects: as alarms, in the server log, and in the metrics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::archive::{Chain, Error, Link, Objects, Tier, Want};
use ringwood_core::id::{GroupId, ShardId};
use tokio::time::{Instant, sleep, timeout};

use super::{Folder, Service};
use crate::event_loop::Command;
use crate::threading::lock;

const PAUSE: Duration = Duration::from_millis(500);
/// A shorter run of failures is usual during an election.
const FAILING_TIME_MIN: Duration = Duration::from_secs(2);
/// A failure is forgotten if its request is not repeated for this long. Deletions wait longer, and always return.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(15);
const OVERDUE_TIME: Duration = Duration::from_secs(5);
/// A write to a directory gets one more second for this many bytes.
const WRITE_RATE_MIN: usize = 1 << 20;
const DAMAGE_CHECK_PAUSE: Duration = Duration::from_secs(2);

/// A node's use of the archive.
#[derive(Clone, Copy, Debug, Default)]
pub struct Metrics {
    pub uploaded_bytes: u64,
    pub downloaded_bytes: u64,
    pub downloads: u64,
    pub deleted_objects: u64,
    pub failures: u64,
    pub is_failing: bool,
    /// The last three are about the logs that it leads.
    pub damaged_logs: u64,
    pub archived_bytes: u64,
    pub pending_bytes: u64,
}

/// What has used the store. The first that fails names the cause in the alarm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Claim,
    Difference,
    Upload(GroupId),
    Read,
    Sweep(GroupId),
    Purge,
    OverdueClaim,
    OverdueWrite(GroupId),
}

#[derive(Default)]
pub(super) struct Health {
    /// The first and the last failure in a row, and the cause.
    failures: BTreeMap<Subject, (Instant, Instant, String)>,
    /// A read that has met damage, and the alarm once the log's leader has confirmed that.
    damage: BTreeMap<GroupId, (Want, Option<String>)>,
}

struct Uncached<'a>(&'a Rc<Service>, GroupId);

impl Objects for Uncached<'_> {
    type Cause = String;

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, String> {
        self.0.download(self.1, object.name(), range).await
    }

    async fn salvage(&self, before: &Link) -> Result<Option<Link>, Error<String>> {
        Ok(self.0.salvage(self.1, *before).await?)
    }
}

impl Service {
    pub(super) fn count(&self, change: impl FnOnce(&mut Metrics)) {
        change(&mut lock(&self.setup.metrics));
    }

    pub(super) fn note(&self, subject: Subject, error: Option<String>) {
        let (failures, now) = (&mut self.health.borrow_mut().failures, Instant::now());
        let since = failures.remove(&subject).map_or(now, |it| it.0);
        if let Some(cause) = error {
            failures.insert(subject, (since, now, cause));
            self.count(|it| it.failures += 1);
        }
    }

    /// A request that has failed is being repeated, and takes long. Its alarm stays meanwhile.
    pub(super) fn prolong_failure(&self, subject: Subject) {
        if let Some((_, last, _)) = self.health.borrow_mut().failures.get_mut(&subject) {
            *last = Instant::now();
        }
    }

    /// Drops the failed sweeps of logs that this node no longer sweeps.
    pub(super) fn forget_sweeps(&self, is_gone: impl Fn(GroupId) -> bool) {
        let failures = &mut self.health.borrow_mut().failures;
        failures.retain(|it, _| !matches!(it, Subject::Sweep(group) if is_gone(*group)));
    }

    /// Runs a check of the claim.
    pub(super) async fn watch<T>(&self, check: impl Future<Output = T>) -> T {
        self.note_delay(Subject::OverdueClaim, OVERDUE_TIME, check).await
    }

    /// Writes an object of a log. A slow write to a directory raises the alarm long before it times out.
    pub(super) async fn write(
        &self,
        folder: &Folder,
        group: GroupId,
        path: String,
        bytes: Vec<u8>,
    ) -> Result<(), String> {
        let threshold = OVERDUE_TIME + Duration::from_secs((bytes.len() / WRITE_RATE_MIN) as u64);
        let write = folder.store.put(path, bytes);
        match folder.location.to_ascii_lowercase().starts_with("s3://") {
            true => write.await,
            false => self.note_delay(Subject::OverdueWrite(group), threshold, write).await,
        }
    }

    /// Runs a request to its end, and notes a failure for each second that it takes beyond `threshold`.
    async fn note_delay<T>(
        &self,
        subject: Subject,
        threshold: Duration,
        request: impl Future<Output = T>,
    ) -> T {
        let (mut request, mut limit) = (std::pin::pin!(request), threshold);
        loop {
            if let Ok(result) = timeout(limit, &mut request).await {
                if limit == threshold {
                    self.note(subject, None);
                }
                return result;
            }
            let topology = self.topology();
            let archive = topology.archive.as_ref().filter(|_| topology.has_tiered_log());
            self.note(
                subject,
                archive.map(|it| format!("{} is slow or does not answer", it.location)),
            );
            limit = Duration::from_secs(1);
        }
    }

    /// The object may just have expired, so this alone raises no alarm.
    pub(super) fn suspect(&self, group: GroupId, want: Want) {
        self.health.borrow_mut().damage.entry(group).or_insert((want, None));
    }

    /// Repeats each read that has met damage, until it succeeds or its records are trimmed. Never ends.
    pub(super) async fn confirm_damage(self: &Rc<Self>) {
        loop {
            sleep(DAMAGE_CHECK_PAUSE).await;
            let suspects = self.health.borrow().damage.clone();
            if suspects.is_empty() {
                continue;
            }
            let tiers = self.setup.shards.tiers().await;
            for (group, (want, _)) in suspects {
                let alarm = match tiers.iter().find(|it| it.group == group) {
                    Some(tier) => self.damage_alarm(tier, want).await,
                    None => Ok(None),
                };
                let damage = &mut self.health.borrow_mut().damage;
                match alarm {
                    Ok(None) => drop(damage.remove(&group)),
                    Ok(alarm) => drop(damage.insert(group, (want, alarm))),
                    Err(_) => {}
                }
            }
        }
    }

    async fn damage_alarm(
        self: &Rc<Self>,
        tier: &Tier,
        want: Want,
    ) -> Result<Option<String>, String> {
        let Some(it) = tier.archived.filter(|it| !want.is_reached(it.start, 0)) else {
            return Ok(None);
        };
        let link =
            match Chain::new(&Uncached(self, tier.group), it.head, it.start).read(want, 1).await {
                Ok(_) => return Ok(None),
                Err(Error::Request(cause)) => return Err(cause),
                Err(Error::Damaged(link)) => link,
            };
        let folder = self.folder().await?;
        Ok(Some(format!(
            "archive damaged: {}/{} is missing or corrupt, and holds offsets {} to {} of log {}; put it back, or trim the log",
            folder.location,
            folder.object(tier.group, &link.name()),
            link.first,
            link.end - 1,
            tier.log.name
        )))
    }

    /// Never ends.
    pub(super) async fn raise_alarms(&self) {
        let (mut raised, mut was_failing) = (Vec::new(), false);
        loop {
            sleep(PAUSE).await;
            let Health { failures, damage } = &mut *self.health.borrow_mut();
            failures.retain(|it, (_, last, _)| {
                matches!(it, Subject::Sweep(_) | Subject::Purge) || last.elapsed() < FAILURE_AGE_MAX
            });
            let outage =
                failures.values().find(|(first, last, _)| *last - *first >= FAILING_TIME_MIN);
            let outage = outage.map(|(.., cause)| format!("archive unavailable: {cause}"));
            let mut alarms = Vec::from_iter(damage.values().filter_map(|it| it.1.clone()));
            self.count(|it| {
                (it.is_failing, it.damaged_logs) = (outage.is_some(), alarms.len() as u64)
            });
            for alarm in alarms.iter().filter(|it| !raised.contains(*it)) {
                self.setup.notices.report(alarm.clone());
            }
            if std::mem::replace(&mut was_failing, outage.is_some()) != outage.is_some() {
                let text = outage.as_deref().unwrap_or("the archive is available again");
                self.setup.notices.report(text.to_owned());
            }
            alarms.splice(..0, outage);
            if alarms != raised {
                raised.clone_from(&alarms);
                self.setup.shards.command(ShardId(0), Command::ArchiveAlarms(alarms));
            }
        }
    }
}
