//! Copies a running cluster's new blocks to data objects, and then writes the manifest.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use futures_util::TryStreamExt;
use ringwood_core::catalog::Catalog;
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
use ringwood_core::client::Fragments;
use ringwood_core::frame::sum::Sum;
use ringwood_core::id::GroupId;
use ringwood_core::lease::BACKUP_LEASE;
use ringwood_core::log::block::Block;
use ringwood_core::topology::Log;
use ringwood_net::client::{Client, FetchError, ReadMode, ReadRequest};
use tokio::task::JoinHandle;

use super::cut::{Cut, Cuts, FETCH_SIZE, Part, cut_all, cut_one};
use super::exclude::{Excluded, read_failure};
use super::manifest::{self, LogCopy, Manifest, Piece};
use super::previous::{self, Previous};
use super::store::Store;
use crate::cli::exit::{Exit, Failure};
use crate::remote::connect;

/// An object is closed before it would exceed this size, unless it is empty. Small logs share one.
const OBJECT_SIZE: usize = 8 << 20;
const UPLOAD_COUNT_MAX: usize = 4;
/// Progress is saved whenever the number of objects has doubled, and at least after this many.
const PROGRESS_DISTANCE_MAX: u64 = 512;
/// How often a copy starts again because the cluster has changed under it.
const ATTEMPT_COUNT_MAX: usize = 20;
/// Compaction resumes this long after a run has failed.
const PAUSE_TTL: Duration = Duration::from_secs(10);

/// How a backup is taken.
pub(crate) struct Options {
    /// It does not continue the latest one.
    pub(crate) is_full: bool,
    pub(crate) excluded: Excluded,
    pub(crate) has_tls: bool,
}

/// A finished backup.
pub(crate) struct Created {
    pub(crate) manifest: Manifest,
    /// Bytes of blocks that this run has copied.
    pub(crate) copied_size: u64,
    pub(crate) warnings: Vec<String>,
}

enum Stop {
    Fetch(FetchError),
    Store(Failure),
}

struct Backup<'a> {
    client: &'a Client,
    store: &'a Store,
    /// Its pieces are those since its parent.
    manifest: Manifest,
    /// Unique to this run.
    folder: String,
    object: Vec<u8>,
    object_count: u64,
    /// The number of objects at which progress is saved next.
    progress_due: u64,
    uploads: VecDeque<JoinHandle<Result<(), Failure>>>,
    copied_size: u64,
    /// See [`Previous::lead`].
    lead: u64,
    warnings: Vec<String>,
}

/// Takes a backup, which continues the latest one even if that was interrupted.
pub(crate) async fn create(
    client: &Client,
    store: &Store,
    options: &Options,
) -> Result<Created, Failure> {
    let (mut warnings, excluded) = (Vec::new(), &options.excluded);
    let Previous {
        mut manifest,
        complete,
        lead,
    } = previous::check(client, store, options.is_full, &mut warnings).await?;
    manifest.has_tls = options.has_tls;
    let time = manifest::id_at((previous::now() - lead).max(manifest.written_ms));
    let mut backup = Backup {
        client,
        store,
        folder: format!("data/{time}-{:016x}", ringwood_net::clock::random_u64()),
        manifest,
        object: Vec::new(),
        object_count: 0,
        progress_due: 1,
        uploads: VecDeque::new(),
        copied_size: 0,
        lead,
        warnings,
    };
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
            cause = format!("{log} kept being trimmed before the transactions in it were copied");
            // Among many compacted logs, one is always being cleaned. Another run may hold the lease.
            if pause.is_none() {
                pause = (client
                    .acquire_lease(BACKUP_LEASE, "backup", PAUSE_TTL)
                    .await)
                    .ok();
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
                        false => "their coordinator runs release 0.1.2",
                    }
                ));
            }
            return backup.finish(catalog, complete, excluded).await;
        }
    }
    Err(Failure::new(Exit::Refused, cause).fix("try again"))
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
        let mut logs = logs.filter(|(_, log)| !log.is_kept() && !excluded.has(&log.name));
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
            if excluded.has(&log.name) {
                self.manifest.left_out.push(log.name.clone());
            } else if let Some(previous) = &previous {
                self.check_gap(*group, log, previous).await;
            }
        }
        let unused = excluded.unused(&self.manifest.left_out);
        let unused = unused.map(|name| format!("--exclude {name} matches no log or topic"));
        self.warnings.extend(unused);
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
                    (self.manifest.logs).retain(|it, _| *it != group && Some(*it) != log.kept);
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
        let (group, mut from) = (part.group, copy.end);
        while from < part.end {
            let request = ReadRequest::new(from, FETCH_SIZE);
            let page = self.client.read_stored(group, request).await;
            let page = page.map_err(Stop::Fetch)?;
            let blocks = page.blocks().map_err(Stop::Fetch)?;
            if blocks.is_empty() {
                return Err(Stop::Fetch(FetchError::Rewound { offset: from }));
            }
            for block in blocks {
                if from < part.end {
                    self.make_room(&block).await.map_err(Stop::Store)?;
                    self.push_fragments(&block).await.map_err(Stop::Fetch)?;
                    self.push(&block);
                    from = block.header().next_offset().0;
                }
            }
        }
        Ok(())
    }

    /// Whether the earlier copy reaches into the part, and still ends with one of its blocks. A forced
    /// recovery, or nodes that were put back to an earlier state, can have other records at those offsets.
    async fn is_continued(&mut self, part: &Part, log: &Log) -> Result<bool, FetchError> {
        let is_needed = |it: &&LogCopy| part.start < it.end;
        let Some(copy) = self.manifest.logs.get(&part.group).filter(is_needed) else {
            return Ok(false);
        };
        let last = copy.end - 1;
        // A start goes back only with a lost trim.
        if last < part.end && part.start >= copy.start {
            let request = ReadRequest::new(last, 1);
            let page = self.client.read_stored(part.group, request).await?;
            if page.blocks()?.first().map(|it| it.header().sum) == Some(copy.last_sum) {
                return Ok(true);
            }
        }
        if Some(part.group) != log.kept {
            let name = &log.name;
            self.warnings.push(format!(
                "{name} has lost records up to offset {last}, which only earlier backups hold"
            ));
        }
        Ok(false)
    }

    /// Closes the object unless the block fits. Fragments are in the object of their stub.
    async fn make_room(&mut self, block: &Block<'_>) -> Result<(), Failure> {
        let size = block.bytes().len() + Fragments::of(block).map_or(0, |it| it.body_size());
        if !self.object.is_empty() && self.object.len() + size > OBJECT_SIZE {
            self.upload(UPLOAD_COUNT_MAX).await?;
            if self.object_count >= self.progress_due {
                self.progress_due += self.object_count.min(PROGRESS_DISTANCE_MAX);
                self.save().await?;
                self.manifest.make_child();
            }
        }
        Ok(())
    }

    /// Adds all fragments of a stub, or none.
    async fn push_fragments(&mut self, stub: &Block<'_>) -> Result<(), FetchError> {
        let Some(mut fragments) = Fragments::of(stub) else {
            return Ok(());
        };
        let replies =
            (self.client).read_fragments(stub.header().group, &fragments, ReadMode::Committed);
        let replies: Vec<_> = replies.try_collect().await?;
        let blocks: Result<Vec<_>, _> = replies.iter().map(|it| fragments.check(it)).collect();
        for block in blocks.map_err(FetchError::BadBlocks)? {
            self.push(&block);
        }
        Ok(())
    }

    fn push(&mut self, block: &Block<'_>) {
        let (header, bytes) = (block.header(), block.bytes());
        let (object, position) = (self.object_name(), self.object.len() as u64);
        let copy = self.manifest.logs.entry(header.group).or_default();
        let is_adjacent = |it: &Piece| it.object == object && it.position + it.size == position;
        if !copy.pieces.last().is_some_and(is_adjacent) {
            copy.pieces.push(Piece {
                object,
                position,
                size: 0,
                sum: 0,
                first: header.first_offset.0,
                end: 0,
            });
        }
        let piece = copy.pieces.last_mut().expect("just added");
        let mut sum = Sum::resumed(piece.sum);
        sum.update(&header.sum.to_le_bytes());
        (piece.size, piece.sum) = (piece.size + bytes.len() as u64, sum.value());
        (copy.end, copy.last_sum) = (header.next_offset().0, header.sum);
        piece.end = copy.end;
        self.object
            .reserve_exact(OBJECT_SIZE.saturating_sub(self.object.len()));
        self.object.extend_from_slice(bytes);
        self.copied_size += bytes.len() as u64;
    }

    fn object_name(&self) -> String {
        format!("{}/{}", self.folder, self.object_count)
    }

    /// Starts to upload the open object, and waits until at most `pending_max` uploads are unfinished.
    async fn upload(&mut self, pending_max: usize) -> Result<(), Failure> {
        if !self.object.is_empty() {
            let (store, name) = (self.store.clone(), self.object_name());
            let bytes = std::mem::take(&mut self.object);
            let upload = tokio::spawn(async move { store.put(&name, bytes).await });
            self.uploads.push_back(upload);
            self.object_count += 1;
        }
        while self.uploads.len() > pending_max {
            let upload = self.uploads.pop_front().expect("there is one");
            upload.await.expect("a panic aborts the process")?;
        }
        Ok(())
    }

    /// Writes the manifest, once all objects that it names are durable.
    async fn save(&mut self) -> Result<(), Failure> {
        self.upload(0).await?;
        loop {
            // Another run may have taken the name.
            self.manifest.written_ms = self.now().max(self.manifest.written_ms + 1);
            let path = Manifest::path(&self.manifest.name());
            if self.store.put_new(&path, self.manifest.encode()).await? {
                return Ok(());
            }
        }
    }
}
