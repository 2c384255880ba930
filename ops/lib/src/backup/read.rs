//! Reads and validates the records of a backup.

use std::ops::Range;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::Either;
use futures_util::stream::{self, LocalBoxStream};
use ringwood_core::archive::Link;
use ringwood_core::bugs::{self, Bug};
use ringwood_core::catalog::Catalog;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::GroupId;
use ringwood_core::log::block::{self, Block};
use ringwood_core::topology::main_name;

use super::exclude::topic_of;
use super::from_archive::SKIP_DAMAGE;
use super::inventory::Inventory;
use super::manifest::{self, Manifest, object_path};
use super::store::Store;
use crate::cli::exit::{Exit, Failure};

/// Objects that are read ahead. Each has up to 8 MiB, or one large append.
const READ_COUNT_MAX: usize = 3;

/// A complete backup. Its manifest's logs are resolved.
pub struct Backup {
    pub(super) store: Store,
    pub manifest: Manifest,
    /// Without the logs that were excluded, or deleted while the backup ran.
    pub catalog: Catalog,
    /// It is [made from an archive](super::from_archive), and so does not know its open transactions.
    pub is_archive: bool,
}

/// The blocks of what [`Backup::read`] has returned.
pub fn blocks(bytes: &[u8]) -> Vec<Block<'_>> {
    block::blocks(bytes).map(|it| it.expect("they are validated")).collect()
}

impl Backup {
    /// Opens the latest backup whose id starts with `id`.
    pub async fn open(store: Store, id: Option<&str>) -> Result<Self, Failure> {
        let prefix = id.unwrap_or_default().replace(['-', ':'], "");
        let inventory = Inventory::list(&store).await?;
        let ids = manifest::ids(&inventory.names);
        let Some(name) = ids.iter().rfind(|it| it.starts_with(prefix.trim())) else {
            return Err(match id.filter(|_| !ids.is_empty()) {
                Some(id) => Failure::new(Exit::Refused, format!("{store} has no backup {id}"))
                    .fix("see 'ringwood backup list'"),
                None => Failure::new(Exit::Refused, format!("{store} has no complete backup"))
                    .fix("give the location that 'ringwood backup create' was given"),
            });
        };
        let mut manifest = inventory.load(name).await?;
        if bugs::is_on(Bug::RestoreCommitsOpenTransactions) {
            let logs = manifest.logs.values_mut();
            logs.for_each(|log| log.committed = log.open.iter().map(|it| it.0).collect());
        }
        let mut catalog = manifest.catalog.clone().expect("the name is not partial");
        catalog.retain_logs(|group| manifest.logs.contains_key(&group));
        Ok(Self { store, manifest, catalog, is_archive: false })
    }

    /// What `--id` takes for it.
    pub fn id(&self) -> String {
        match self.is_archive {
            true => self.manifest.cluster_id.clone(),
            false => self.manifest.name(),
        }
    }

    pub fn title(&self) -> String {
        let kind = if self.is_archive { "archive" } else { "backup" };
        format!("{kind} {}", self.id())
    }

    /// The name of a log, or of a kept log's main log.
    fn name_of(&self, group: GroupId) -> &str {
        let name = &self.catalog.topology().logs[&group].name;
        main_name(name).unwrap_or(name)
    }

    pub fn has_log(&self, name: &str) -> bool {
        self.catalog.topology().logs.values().any(|it| it.name == name)
    }

    /// Marks the logs that are being restored from this backup. It is not 0. Those that keep their names share
    /// one, so that a topic's restore can continue by partition.
    pub fn source(&self, name: &str, new_name: &str) -> u64 {
        let renaming = if name == new_name { String::new() } else { format!("{name}/{new_name}") };
        let log = crc32c(format!("{}/{renaming}", self.manifest.cluster_id).as_bytes());
        self.manifest.written_ms << 32 | u64::from(log | 1)
    }

    /// Fails if not all of the log's objects are known.
    pub fn check(&self, group: GroupId) -> Result<(), Failure> {
        let damage = self.manifest.logs[&group].damage.as_ref();
        damage.map_or(Ok(()), |it| Err(self.damaged(group, &format!("{it}: it led to records"))))
    }

    /// The validated blocks of these logs, in order: one item for each of their objects that ends above `from`.
    pub fn read(
        &self,
        groups: Vec<GroupId>,
        from: u64,
    ) -> LocalBoxStream<'_, Result<Bytes, Failure>> {
        let reads = groups.into_iter().flat_map(move |group| {
            let copy = &self.manifest.logs[&group];
            let pieces = copy.pieces.iter().filter(move |it| it.end > from);
            let links = copy.links.iter().filter(move |it| it.end > from);
            let pieces = pieces.map(move |it| Either::Left(self.read_piece(group, it)));
            pieces.chain(links.map(move |it| Either::Right(self.read_object(group, it))))
        });
        stream::iter(reads).buffered(READ_COUNT_MAX).boxed_local()
    }

    async fn read_object(&self, group: GroupId, link: &Link) -> Result<Bytes, Failure> {
        let name = object_path(group, link);
        let bytes = self.store.get_range(&name, 0..link.stored_size()).await?;
        let is_whole = bytes.len() as u64 == link.stored_size();
        link.blocks_of(&bytes)
            .ok_or_else(|| self.lost(group, &name, is_whole, link.first..link.end))
    }

    pub(super) fn lost(
        &self,
        group: GroupId,
        object: &str,
        is_whole: bool,
        offsets: Range<u64>,
    ) -> Failure {
        let state = if is_whole { "corrupt" } else { "missing or truncated" };
        let what = format!("is {state}: it held offsets {} to {}", offsets.start, offsets.end - 1);
        self.damaged(group, self.store.damaged(object, &what).cause())
    }

    fn damaged(&self, group: GroupId, what: &str) -> Failure {
        let log = self.name_of(group);
        if self.is_archive {
            return Failure::new(Exit::Unhealthy, format!("{what} of {log}")).fix(SKIP_DAMAGE);
        }
        let name = topic_of(log, |it| self.has_log(it)).unwrap_or(log);
        Failure::new(Exit::Unhealthy, format!("{what} of {log}")).fix(format!(
            "choose an earlier backup with --id, restore the other logs with --exclude {name}, or take a new one: 'ringwood backup create --full'"
        ))
    }
}
