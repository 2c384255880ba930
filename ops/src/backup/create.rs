//! Copies a running cluster's new blocks to data objects, and then writes the manifest.

use std::collections::VecDeque;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use ringwood_core::catalog::Catalog;
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
use ringwood_core::frame::sum::Sum;
use ringwood_core::id::{GroupId, Offset};
use ringwood_core::log::block::Block;
use ringwood_core::topology::Log;
use ringwood_net::client::{Client, FetchError};
use tokio::task::JoinHandle;

use super::cut::{Cut, TRANSACTION_WAIT, cut};
use super::manifest::{self, FORMAT, LogCopy, Manifest, Piece};
use super::store::Store;
use crate::cli::exit::{Exit, Failure};
use crate::cli::time;
use crate::command::admin;
use crate::remote::connect;

/// An object is closed before it would exceed this size. Small logs share one.
const OBJECT_SIZE: usize = 8 << 20;
const UPLOAD_COUNT_MAX: usize = 4;
const FETCH_SIZE: u32 = 1 << 20;
/// Logs that are cut at once.
const CUT_COUNT_MAX: usize = 256;
/// Progress is saved whenever the number of objects has doubled, and at least after this many.
const PROGRESS_DISTANCE_MAX: u64 = 512;
/// How often a copy starts again because the cluster has changed under it.
const ATTEMPT_COUNT_MAX: usize = 20;

/// A finished backup.
pub(crate) struct Created {
    pub(crate) manifest: Manifest,
    /// Bytes of blocks that this run has copied.
    pub(crate) copied_size: u64,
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
}

/// Takes a backup. Unless `is_full`, it continues the latest one, even if that was interrupted.
pub(crate) async fn create(
    client: &Client,
    store: &Store,
    is_full: bool,
) -> Result<Created, Failure> {
    let manifest = first_manifest(client, store, is_full).await?;
    let time = manifest::id_at(now().max(manifest.written_ms));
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
    };
    for _ in 0..ATTEMPT_COUNT_MAX {
        backup.manifest.cut_ms.0 = now();
        let catalog = client.catalog().await.map_err(admin::failure)?;
        backup.copy_all(&catalog).await?;
        let latest = client.catalog().await.map_err(admin::failure)?;
        // A topic that was deleted meanwhile would lack some of its partitions.
        let logs = &latest.topology().logs;
        backup.manifest.logs.retain(|it, _| logs.contains_key(it));
        if backup.is_complete(&catalog, &latest) {
            backup.manifest.catalog = Some(catalog);
            backup.save().await?;
            return Ok(Created {
                manifest: backup.manifest,
                copied_size: backup.copied_size,
            });
        }
    }
    let cause = "the cluster's logs kept changing during the backup";
    Err(Failure::new(Exit::Refused, cause).fix("try again"))
}

fn now() -> u64 {
    time::now().unsigned_abs()
}

/// A manifest without pieces, which continues the latest one unless `is_full`.
async fn first_manifest(
    client: &Client,
    store: &Store,
    is_full: bool,
) -> Result<Manifest, Failure> {
    let cluster = client.cluster();
    let mut manifest = Manifest {
        format: FORMAT,
        cluster: cluster.name,
        cluster_id: format!("{:032x}", cluster.id.0),
        ..Manifest::default()
    };
    let names = manifest::names(store).await?;
    let Some(name) = names.last() else {
        return Ok(manifest);
    };
    manifest.written_ms = manifest::time_of(name).unwrap_or_default();
    let parent = match Manifest::load(store, name).await {
        Err(failure) if is_full && failure.exit() == Exit::Unhealthy => return Ok(manifest),
        parent => parent?,
    };
    // Otherwise a restored copy could become the latest backup of the original.
    if parent.cluster_id != manifest.cluster_id {
        let (name, id) = (parent.cluster, parent.cluster_id);
        let cause = format!("{store} has the backups of another cluster: {name}, with id {id}");
        return Err(Failure::new(Exit::Refused, cause).fix("use one location for each cluster"));
    }
    // Old backups are deleted from the oldest on.
    if !is_full && parent.root.as_ref().is_none_or(|it| names.contains(it)) {
        manifest = Manifest {
            cluster: manifest.cluster,
            ..parent
        };
        manifest.make_child();
    }
    Ok(manifest)
}

impl Backup<'_> {
    async fn copy_all(&mut self, catalog: &Catalog) -> Result<(), Failure> {
        let logs = &catalog.topology().logs;
        self.manifest.logs.retain(|it, _| logs.contains_key(it));
        let main = logs.range(GroupId(1)..).filter(|(_, log)| !log.is_kept());
        let main = main.map(|(group, log)| (*group, &**log));
        // Consumer groups come first, so that no committed offset is ahead of the records.
        let (groups, others): (Vec<_>, _) = main.partition(|(_, it)| it.name == KAFKA_GROUPS_LOG);
        for logs in [groups, others] {
            let (client, deadline) = (self.client, Instant::now() + TRANSACTION_WAIT);
            let cuts = stream::iter(&logs).map(|(group, log)| cut(client, *group, log, deadline));
            let mut cuts = cuts.buffered(CUT_COUNT_MAX);
            let mut all = Vec::new();
            for (group, log) in &logs {
                match cuts.next().await.expect("one for each log") {
                    Err(FetchError::UnknownLog) => self.forget(*group, log),
                    cuts => all.push((*group, log, cuts.map_err(|it| failure(log, it))?)),
                }
            }
            self.manifest.cut_ms.1 = now();
            for (group, log, cuts) in all {
                self.copy_log(group, log, cuts).await?;
            }
        }
        Ok(())
    }

    /// Whether every log that still exists was copied, with the kept log that it has now.
    fn is_complete(&self, copied: &Catalog, latest: &Catalog) -> bool {
        let mut logs = copied.topology().logs.range(GroupId(1)..);
        logs.all(|(group, log)| {
            let is_copied = self.manifest.logs.contains_key(group);
            let now = latest.topology().logs.get(group);
            now.is_none_or(|now| is_copied && now.kept == log.kept)
        })
    }

    /// Leaves out a log that has been deleted.
    fn forget(&mut self, group: GroupId, log: &Log) {
        (self.manifest.logs).retain(|it, _| *it != group && Some(*it) != log.kept);
    }

    async fn copy_log(&mut self, group: GroupId, log: &Log, cuts: Vec<Cut>) -> Result<(), Failure> {
        let mut cuts = Ok(cuts);
        for _ in 0..ATTEMPT_COUNT_MAX {
            let copy = async {
                for cut in cuts.map_err(Stop::Fetch)? {
                    self.copy(cut).await?;
                }
                Ok(())
            };
            match copy.await {
                Ok(()) => return Ok(()),
                Err(Stop::Store(failure)) => return Err(failure),
                Err(Stop::Fetch(FetchError::Trimmed { .. })) => {}
                Err(Stop::Fetch(FetchError::UnknownLog)) => {
                    self.forget(group, log);
                    return Ok(());
                }
                Err(Stop::Fetch(error)) => return Err(failure(log, error)),
            }
            cuts = cut(self.client, group, log, Instant::now() + TRANSACTION_WAIT).await;
            self.manifest.cut_ms.1 = now();
        }
        let cause = format!("{} is trimmed faster than it can be copied", log.name);
        Err(Failure::new(Exit::Refused, cause).fix("raise its retention limit, or try again"))
    }

    async fn copy(&mut self, cut: Cut) -> Result<(), Stop> {
        let is_continued = self.is_continued(&cut).await.map_err(Stop::Fetch)?;
        let copy = self.manifest.logs.entry(cut.group).or_default();
        if !is_continued {
            *copy = LogCopy::default();
            copy.end = cut.start;
        }
        let open = cut.open.iter();
        copy.open = Vec::from_iter(open.map(|it| (it.producer, it.epoch, it.first_offset)));
        (copy.start, copy.fence) = (cut.start, cut.fence);
        let mut from = copy.end;
        while from < cut.end {
            let fetched = self.client.fetch_stored(cut.group, from, FETCH_SIZE).await;
            let fetched = fetched.map_err(Stop::Fetch)?;
            let blocks = fetched.checked(cut.group, Offset(from));
            let blocks = blocks.map_err(|it| Stop::Fetch(FetchError::BadBlocks(it)))?;
            if blocks.is_empty() {
                return Err(Stop::Fetch(FetchError::Rewound { offset: from }));
            }
            for block in blocks {
                if from < cut.end {
                    self.push(&block).await.map_err(Stop::Store)?;
                    from = block.header().next_offset().0;
                }
            }
        }
        Ok(())
    }

    /// Whether the log's earlier copy reaches into the cut, and still ends with one of its blocks. A forced
    /// recovery or a new cluster of the same name can put other records at those offsets.
    async fn is_continued(&self, cut: &Cut) -> Result<bool, FetchError> {
        let overlaps = |it: &&LogCopy| (it.start..it.end).contains(&cut.start) && it.end <= cut.end;
        let Some(copy) = self.manifest.logs.get(&cut.group).filter(overlaps) else {
            return Ok(false);
        };
        let fetched = self.client.fetch_stored(cut.group, copy.end - 1, 1).await?;
        let blocks = fetched.checked(cut.group, Offset(copy.end - 1));
        let blocks = blocks.map_err(FetchError::BadBlocks)?;
        Ok(blocks.first().map(|it| it.header().sum) == Some(copy.last_sum))
    }

    async fn push(&mut self, block: &Block<'_>) -> Result<(), Failure> {
        let (header, bytes) = (block.header(), block.bytes());
        if self.object.len() + bytes.len() > OBJECT_SIZE {
            self.upload(UPLOAD_COUNT_MAX).await?;
            if self.object_count >= self.progress_due {
                self.progress_due += self.object_count.min(PROGRESS_DISTANCE_MAX);
                self.save().await?;
                self.manifest.make_child();
            }
        }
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
        self.object.reserve_exact(OBJECT_SIZE - self.object.len());
        self.object.extend_from_slice(bytes);
        self.copied_size += bytes.len() as u64;
        Ok(())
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
        self.manifest.written_ms = now().max(self.manifest.written_ms + 1);
        let path = Manifest::path(&self.manifest.name());
        self.store.put(&path, self.manifest.encode()).await
    }
}

fn failure(log: &Log, error: FetchError) -> Failure {
    connect::fetch_failure(&log.name, 0, error)
}
