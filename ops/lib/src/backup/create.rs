//! Copies a running cluster's new blocks to objects, and then writes the manifest.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use ringwood_core::archive::{Builder, Writer};
use ringwood_core::catalog::Catalog;
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_core::lease::BACKUP_LEASE;
use ringwood_core::topology::{Log, Topology};
use ringwood_net::client::{Client, FetchError, ReadRequest};
use ringwood_net::clock::random_u64;
use ringwood_net::config::writable_base;
use tokio::task::JoinHandle;

use super::cut::{Cut, Cuts, Part, cut_all, cut_one};
use super::exclude::{Excluded, read_failure};
use super::manifest::{LogCopy, Manifest, object_path};
use super::previous::{self, Previous};
use super::store::{Store, bucket_path, directory};
use crate::cli::exit::{Exit, Failure};
use crate::cli::time::SKEW_MAX_MS;
use crate::remote::connect;

/// An object is closed before it would exceed this size, unless it is empty.
const OBJECT_SIZE: usize = 8 << 20;
/// The uploads in flight, and their bytes.
const UPLOAD_COUNT_MAX: usize = 32;
const UPLOADS_SIZE_MAX: usize = 4 * OBJECT_SIZE;
/// Progress is saved whenever the copied bytes have doubled, and at least after this many, or this time.
const PROGRESS_DISTANCE_MAX: u64 = 4 << 30;
const PROGRESS_PAUSE_MAX_MS: u64 = 3_600_000;
/// How often a copy starts again because the cluster has changed under it.
const ATTEMPT_COUNT_MAX: usize = 20;
/// Compaction resumes this long after a run has failed.
const PAUSE_TTL: Duration = Duration::from_secs(10);
/// How long a run waits for the archive only to compare a block. It does so once.
const ARCHIVE_WAIT: Duration = Duration::from_secs(3);

/// How a backup is taken.
pub struct Options {
    /// It does not continue the latest one.
    pub is_full: bool,
    pub excluded: Excluded,
    pub has_tls: bool,
}

/// A finished backup.
pub struct Created {
    pub manifest: Manifest,
    /// Bytes of blocks that this run has copied.
    pub copied_size: u64,
    pub warnings: Vec<String>,
}

enum Stop {
    Fetch(FetchError),
    Store(Failure),
}

struct Backup<'a> {
    client: &'a Client,
    store: &'a Store,
    manifest: Manifest,
    /// The copied bytes at which progress is saved next.
    progress_due: u64,
    uploads: VecDeque<(usize, JoinHandle<Result<(), Failure>>)>,
    copied_size: u64,
    /// See [`Previous::lead`] and [`Previous::lead_max`].
    lead: u64,
    lead_max: u64,
    /// The logs of the latest complete backup.
    known: Option<Topology>,
    archive_wait: Duration,
    warnings: Vec<String>,
}

/// Fails as [`create`] would up to its first write. It creates no directory.
pub async fn check(
    client: &Client,
    location: &str,
    is_full: bool,
    timeout: Duration,
) -> Result<(), Failure> {
    if bucket_path(location).is_none() {
        let dir = Path::new(directory(location)?);
        writable_base(dir)
            .map_err(|it| Failure::new(Exit::Refused, format!("{location}: {it}")))?;
        if !dir.exists() {
            return client.catalog().await.map(drop).map_err(connect::catalog_failure);
        }
    }
    let store = Store::open(location, false, timeout).await?;
    if bucket_path(location).is_some() {
        store.check_put(&Manifest::path("dry-run")).await?;
    }
    previous::check(client, &store, is_full, &mut Vec::new()).await.map(drop)
}

/// Takes a backup, which continues the latest one even if that was interrupted.
pub fn create<'a>(
    client: &'a Client,
    store: &'a Store,
    options: &'a Options,
) -> LocalBoxFuture<'a, Result<Created, Failure>> {
    Box::pin(async move {
        let (mut warnings, excluded) = (Vec::new(), &options.excluded);
        let Previous { mut manifest, parent, complete, lead, lead_max } =
            previous::check(client, store, options.is_full, &mut warnings).await?;
        manifest.has_tls = options.has_tls;
        let mut backup = Backup {
            client,
            store,
            manifest,
            progress_due: OBJECT_SIZE as u64 / 2,
            uploads: VecDeque::new(),
            copied_size: 0,
            lead,
            lead_max,
            known: complete
                .iter()
                .flat_map(|it| &it.catalog)
                .next()
                .map(|it| it.topology().clone()),
            archive_wait: ARCHIVE_WAIT,
            warnings,
        };
        backup.announce(parent).await?;
        let mut cause = "the cluster's logs kept changing during the backup".to_owned();
        let mut pause = None;
        for _ in 0..ATTEMPT_COUNT_MAX {
            backup.manifest.cut_ms.0 = backup.now();
            let Some(Cuts { catalog, logs }) = cut_all(client, excluded).await? else {
                continue;
            };
            backup.manifest.cut_ms.1 = backup.now();
            let is_uncertain = logs.iter().flat_map(|it| &it.1).any(|it| it.is_uncertain);
            if let Some(log) = backup.copy_all(&catalog, logs, excluded).await? {
                cause =
                    format!("{log} kept being trimmed before the transactions in it were copied");
                // Among many compacted logs, one is always being cleaned. Another run may hold the lease.
                if pause.is_none() {
                    pause = client.acquire_lease(BACKUP_LEASE, "backup", PAUSE_TTL).await.ok();
                }
                continue;
            }
            let latest = client.catalog().await.map_err(connect::catalog_failure)?;
            // A topic that was deleted meanwhile would lack some of its partitions.
            let logs = &latest.topology().logs;
            backup.manifest.logs.retain(|it, _| logs.contains_key(it));
            if backup.is_complete(&catalog, &latest, excluded) {
                if let Some(lease) = pause {
                    let _ = lease.release().await;
                }
                if is_uncertain {
                    backup.warnings.push(format!(
                        "transactions may be in only some of their logs, because {}",
                        match excluded.has(KAFKA_GROUPS_LOG) {
                            true => "the log of groups is left out",
                            false => "a commit of release 0.1.2 cannot be placed",
                        }
                    ));
                }
                return backup.finish(catalog, complete, excluded).await;
            }
        }
        Err(Failure::new(Exit::Refused, cause).fix("try again"))
    })
}

impl Backup<'_> {
    fn now(&self) -> u64 {
        previous::now().saturating_sub(self.lead)
    }

    /// Returns the name of a log that had to be cut again, and so may disagree with the others on a transaction.
    async fn copy_all(
        &mut self,
        catalog: &Catalog,
        cuts: Vec<(GroupId, Option<Cut>)>,
        excluded: &Excluded,
    ) -> Result<Option<String>, Failure> {
        let logs = &catalog.topology().logs;
        let wanted = cuts.iter().flat_map(|(it, _)| [Some(*it), logs[it].kept]);
        let wanted = BTreeSet::from_iter(wanted.flatten());
        self.manifest.logs.retain(|it, _| wanted.contains(it));
        let mut overtaken = None;
        for (group, cut) in cuts {
            let log = &logs[&group];
            if !self.copy_log(group, log, cut).await? && !excluded.has(KAFKA_GROUPS_LOG) {
                overtaken = Some(log.name.clone());
            }
        }
        Ok(overtaken)
    }

    /// Whether every log that still exists was copied, with the kept log that it has now.
    fn is_complete(&self, copied: &Catalog, latest: &Catalog, excluded: &Excluded) -> bool {
        let logs = copied.topology().logs.range(GroupId(1)..);
        let mut logs = logs.filter(|(_, log)| excluded.admits(log));
        logs.all(|(group, log)| {
            let is_copied = self.manifest.logs.contains_key(group);
            let now = latest.topology().logs.get(group);
            now.is_none_or(|now| is_copied && now.kept == log.kept)
        })
    }

    async fn finish(
        mut self,
        catalog: Catalog,
        previous: Option<Manifest>,
        excluded: &Excluded,
    ) -> Result<Created, Failure> {
        let logs = catalog.topology().logs.range(GroupId(1)..);
        for (group, log) in logs.filter(|(_, log)| !log.is_kept()) {
            if !excluded.admits(log) {
                self.manifest.left_out.push(log.name.clone());
            } else if let Some(previous) = &previous {
                self.check_gap(*group, log, previous).await;
            }
        }
        let unused = excluded.unused(&self.manifest.left_out);
        let unused = unused.map(|name| format!("--exclude {name} matches no log or topic"));
        self.warnings.extend(unused);
        let logs = self.manifest.logs.iter().filter(|(_, it)| it.unchecked.is_some());
        let names = Vec::from_iter(logs.map(|(group, _)| &*catalog.topology().logs[group].name));
        if !names.is_empty() {
            self.warnings.push(format!(
                "the archive could not be read, so a later run checks that the earlier backups match {}",
                names.join(", ")
            ));
        }
        self.manifest.catalog = Some(catalog);
        self.save().await?;
        Ok(Created {
            manifest: self.manifest,
            copied_size: self.copied_size,
            warnings: self.warnings,
        })
    }

    /// Warns of records that were written and trimmed since the `previous` backup.
    async fn check_gap(&mut self, group: GroupId, log: &Log, previous: &Manifest) {
        let first = previous.logs.get(&group).map_or(0, |it| it.end);
        let mut end = self.manifest.logs.get(&group).map_or(0, |it| it.start);
        // Compaction and the coordinator trim what they have replaced.
        if first < end && log.kept.is_some() {
            end = end.min(self.client.start_offset(&log.name).await.unwrap_or(0));
        }
        if first < end && log.name != KAFKA_GROUPS_LOG && !previous.left_out.contains(&log.name) {
            self.warnings.push(format!(
                "offsets {first} to {} of {} were trimmed before a backup held them",
                end - 1,
                log.name
            ));
        }
    }

    /// Returns false if the log matters to transactions, and was cut again.
    async fn copy_log(
        &mut self,
        group: GroupId,
        log: &Log,
        mut cut: Option<Cut>,
    ) -> Result<bool, Failure> {
        let mut agrees = true;
        for _ in 0..ATTEMPT_COUNT_MAX {
            let copy = async {
                let cut = match cut.take() {
                    Some(cut) => cut,
                    None => {
                        let cut = cut_one(self.client, group, log).await;
                        let cut = cut.map_err(Stop::Fetch)?;
                        self.manifest.cut_ms.1 = self.now();
                        agrees = !cut.has_transactions && log.name != KAFKA_GROUPS_LOG;
                        cut
                    }
                };
                for part in cut.parts {
                    self.copy(part, log).await?;
                }
                Ok(())
            };
            match copy.await {
                Ok(()) => return Ok(agrees),
                Err(Stop::Store(failure)) => return Err(failure),
                Err(Stop::Fetch(FetchError::Trimmed { .. })) => {}
                Err(Stop::Fetch(FetchError::UnknownLog)) => {
                    self.manifest.logs.retain(|it, _| *it != group && Some(*it) != log.kept);
                    return Ok(true);
                }
                Err(Stop::Fetch(error)) => {
                    return Err(read_failure(self.client, &log.name, error).await);
                }
            }
        }
        let cause = format!("{} is trimmed faster than it can be copied", log.name);
        Err(Failure::new(Exit::Refused, cause).fix("raise its retention limit, or try again"))
    }

    async fn copy(&mut self, part: Part, log: &Log) -> Result<(), Stop> {
        let is_continued = self.is_continued(&part, log).await.map_err(Stop::Fetch)?;
        let copy = self.manifest.logs.entry(part.group).or_default();
        if !is_continued {
            *copy = LogCopy::default();
            copy.end = part.start;
        }
        let open = part.open.iter();
        copy.open = Vec::from_iter(open.map(|it| (it.producer, it.epoch, it.first_offset)));
        (copy.start, copy.fence, copy.committed) = (part.start, part.fence, part.committed);
        copy.links.retain(|it| it.end > part.start);
        let (group, mut from, mut writer) =
            (part.group, copy.end, Writer::after(copy.links.clone()));
        let mut pages = self.client.pages(group, Isolation::None);
        while from < part.end {
            let mut object = Builder::new(from, OBJECT_SIZE);
            let filled = self.client.fill_from_pages(&mut pages, &mut object, part.end);
            filled.await.map_err(Stop::Fetch)?;
            let (run, time) = (self.manifest.run, self.now() / 1000);
            let copy = self.manifest.logs.entry(group).or_default();
            (from, copy.last_sum) = (object.end(), object.last_sum);
            let (bytes, head) = writer.finish(object, run, random_u64(), time);
            (copy.end, copy.head) = (from, Some(head));
            copy.links.push(head.last);
            self.copied_size += u64::from(head.last.size);
            let upload = self.upload(object_path(group, &head.last), bytes);
            upload.await.map_err(Stop::Store)?;
        }
        Ok(())
    }

    /// Whether the earlier copy reaches into the part, and still ends with one of its blocks. A forced
    /// recovery, or nodes that were put back to an earlier state, can have other records at those offsets.
    /// Unless the catalog shows a recovery, a block that the archive does not supply is left to a later run.
    async fn is_continued(&mut self, part: &Part, log: &Log) -> Result<bool, FetchError> {
        let is_needed = |it: &&mut LogCopy| part.start < it.end;
        let Some(copy) = self.manifest.logs.get_mut(&part.group).filter(is_needed) else {
            return Ok(false);
        };
        let (last, name) = (copy.end - 1, &log.name);
        // A start goes back only with a lost trim.
        let mut is_same = last < part.end && part.start >= copy.start;
        let known = self.known.as_ref().and_then(|it| it.logs.get(&part.group));
        let may_trust =
            log.tiering.has_been_on() && known.is_none_or(|it| it.restores == log.restores);
        let earlier = copy.unchecked.filter(|it| (part.start..last).contains(&it.0));
        let mut unchecked = None;
        for (offset, sum) in earlier.into_iter().chain([(last, copy.last_sum)]) {
            if !is_same {
                break;
            }
            let request = ReadRequest::new(offset, 1);
            let page = match may_trust {
                true => self.client.read_within(part.group, request, self.archive_wait).await,
                false => self.client.read_stored(part.group, request).await,
            };
            match page {
                Err(error @ (FetchError::Unavailable | FetchError::Damaged)) if may_trust => {
                    if error == FetchError::Unavailable {
                        self.archive_wait = Duration::ZERO;
                    }
                    unchecked.get_or_insert((offset, sum));
                }
                page => is_same = page?.blocks()?.first().map(|it| it.header().sum) == Some(sum),
            }
        }
        copy.unchecked = unchecked;
        if !is_same && Some(part.group) != log.kept {
            self.warnings.push(format!(
                "{name} has lost records up to offset {last}, which only earlier backups hold"
            ));
        }
        Ok(is_same)
    }

    /// Starts an upload, and saves the progress if that is due.
    async fn upload(&mut self, name: String, bytes: Vec<u8>) -> Result<(), Failure> {
        let (store, size) = (self.store.clone(), bytes.len());
        self.uploads.push_back((size, tokio::spawn(async move { store.put(&name, bytes).await })));
        if self.copied_size >= self.progress_due
            || self.now() > self.manifest.written_ms + PROGRESS_PAUSE_MAX_MS
        {
            self.progress_due = self.copied_size + self.copied_size.min(PROGRESS_DISTANCE_MAX);
            return self.save().await;
        }
        self.await_uploads(UPLOAD_COUNT_MAX).await
    }

    async fn await_uploads(&mut self, count_max: usize) -> Result<(), Failure> {
        while self.uploads.len() > count_max
            || self.uploads.iter().map(|it| it.0).sum::<usize>() > UPLOADS_SIZE_MAX
        {
            let (_, upload) = self.uploads.pop_front().expect("there is one");
            upload.await.expect("a panic aborts the process")?;
        }
        Ok(())
    }

    /// Writes the first manifest, which keeps [`prune`](super::prune) from deleting what this run needs.
    async fn announce(&mut self, parent: Option<String>) -> Result<(), Failure> {
        self.write_manifest(true).await?;
        if let Some(parent) = parent
            && self.store.head(&Manifest::path(&parent)).await?.is_none()
        {
            // Its objects may be gone too.
            self.manifest.logs.clear();
        }
        Ok(())
    }

    /// Writes the manifest, once all objects that it names are durable.
    async fn save(&mut self) -> Result<(), Failure> {
        self.await_uploads(0).await?;
        let announcement = Manifest::path(&self.manifest.announcement());
        if self.store.head(&announcement).await?.is_none() {
            let cause =
                "this run has made no progress for a day, and 'backup prune' has deleted it";
            return Err(Failure::new(Exit::Refused, cause).fix("try again"));
        }
        self.write_manifest(false).await
    }

    async fn write_manifest(&mut self, is_first: bool) -> Result<(), Failure> {
        loop {
            // Another run may have taken the name.
            self.manifest.written_ms = self.now().max(self.manifest.written_ms + 1);
            self.manifest.earliest_ms = Some(previous::now().saturating_sub(self.lead_max))
                .filter(|it| it + SKEW_MAX_MS < self.manifest.written_ms);
            if is_first {
                // Without a difference, two runs would each take the other's announcement for their own.
                (self.manifest.run, self.manifest.nonce) =
                    (self.manifest.written_ms, random_u64() as u32);
            }
            let path = Manifest::path(&self.manifest.name());
            if self.store.put_new(&path, self.manifest.encode()).await? {
                return Ok(());
            }
        }
    }
}
