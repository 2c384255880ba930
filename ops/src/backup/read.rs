//! Finds a backup's pieces in its ancestors, and reads and validates them.

use futures_util::{Stream, StreamExt, stream};
use ringwood_core::catalog::Catalog;
use ringwood_core::client::Fetched;
use ringwood_core::frame::sum::Sum;
use ringwood_core::id::{GroupId, Offset};
use ringwood_core::log::block::Block;

use super::manifest::{self, LogCopy, Manifest, Piece};
use super::store::Store;
use crate::cli::exit::{Exit, Failure};

/// Pieces that are read ahead. Each has up to 8 MiB, or one large append.
const READ_COUNT_MAX: usize = 3;
/// Manifests that are read ahead.
const MANIFEST_COUNT_MAX: usize = 8;

/// A complete backup. Its manifest's logs have all their pieces.
pub(crate) struct Backup {
    store: Store,
    pub(crate) manifest: Manifest,
    /// Without the logs that were excluded, or deleted while the backup ran.
    pub(crate) catalog: Catalog,
}

/// A piece that has been read and not validated.
pub(crate) struct Unchecked<'a> {
    store: &'a Store,
    group: GroupId,
    piece: &'a Piece,
    fetched: Fetched,
}

/// Adds the pieces of the manifest's ancestors, until all its logs are whole. `names` are all manifests.
pub(super) async fn add_earlier_pieces(
    store: &Store,
    names: &[String],
    manifest: &mut Manifest,
) -> Result<(), Failure> {
    let (mut child, mut parent) = (manifest.name(), manifest.parent.clone());
    let earlier = names[..names.partition_point(|it| *it < child)].iter();
    let load = |name| async move { (name, Manifest::load(store, name).await) };
    let earlier = stream::iter(earlier.rev().map(String::as_str)).map(load);
    let mut earlier = earlier.buffered(MANIFEST_COUNT_MAX);
    while !manifest.logs.values().all(LogCopy::is_whole) {
        let Some(wanted) = &parent else {
            return Err(store.damaged(&Manifest::path(&child), "lacks records"));
        };
        let loaded = match earlier.next().await {
            Some((name, _)) if name > wanted.as_str() => continue,
            Some((name, loaded)) if name == wanted => loaded?,
            _ => return Err(store.damaged(&Manifest::path(wanted), "is missing")),
        };
        (child, parent) = (loaded.name(), loaded.parent);
        for (group, earlier) in loaded.logs {
            let copy = manifest.logs.get_mut(&group);
            if let Some(copy) = copy.filter(|it| !it.is_whole() && it.first() == earlier.end) {
                copy.pieces.splice(..0, earlier.pieces);
            }
        }
    }
    Ok(())
}

impl Backup {
    /// Opens the latest backup whose id starts with `id`.
    pub(crate) async fn open(store: Store, id: Option<&str>) -> Result<Self, Failure> {
        let prefix = id.unwrap_or_default().replace(['-', ':'], "");
        let names = manifest::names(&store).await?;
        let ids = manifest::ids(&names);
        let Some(name) = ids.iter().rfind(|it| it.starts_with(prefix.trim())) else {
            return Err(match id.filter(|_| !ids.is_empty()) {
                Some(id) => Failure::new(Exit::Refused, format!("{store} has no backup {id}"))
                    .fix("see 'ringwood backup list'"),
                None => Failure::new(Exit::Refused, format!("{store} has no complete backup"))
                    .fix("give the location that 'ringwood backup create' was given"),
            });
        };
        let mut manifest = Manifest::load(&store, name).await?;
        add_earlier_pieces(&store, &names, &mut manifest).await?;
        for copy in manifest.logs.values_mut() {
            copy.pieces.retain(|it| it.end > copy.start);
        }
        let mut catalog = manifest.catalog.clone().expect("the name is not partial");
        catalog.retain_logs(|group| manifest.logs.contains_key(&group));
        Ok(Self {
            store,
            manifest,
            catalog,
        })
    }

    /// The pieces of these logs, in order.
    pub(crate) fn pieces<'a>(
        &'a self,
        groups: impl Iterator<Item = GroupId>,
    ) -> impl Stream<Item = Result<Unchecked<'a>, Failure>> {
        let pieces = groups.flat_map(|group| {
            let pieces = self.manifest.logs[&group].pieces.iter();
            pieces.map(move |piece| (group, piece))
        });
        let read = move |(group, piece): (GroupId, &'a Piece)| async move {
            let range = piece.position..piece.position + piece.size;
            let fetched = Fetched {
                blocks: self.store.get_range(&piece.object, range).await?,
                first_offset: Offset(piece.first),
                end_offset: Offset(piece.end),
            };
            Ok(Unchecked {
                store: &self.store,
                group,
                piece,
                fetched,
            })
        };
        stream::iter(pieces).map(read).buffered(READ_COUNT_MAX)
    }
}

impl Unchecked<'_> {
    /// The blocks, if they are intact and are those that the manifest lists.
    pub(crate) fn check(&self, log: &str) -> Result<Vec<Block<'_>>, Failure> {
        let (piece, mut sum) = (self.piece, Sum::new());
        let blocks = self.fetched.checked(self.group, Offset(piece.first));
        let blocks = blocks.unwrap_or_default();
        for block in &blocks {
            sum.update(&block.header().sum.to_le_bytes());
        }
        let end = blocks.last().map(|it| it.header().next_offset().0);
        if (end, sum.value()) == (Some(piece.end), piece.sum) {
            return Ok(blocks);
        }
        let (first, last) = (piece.first, piece.end - 1);
        let state = match self.fetched.blocks.len() as u64 == piece.size {
            true => "corrupt",
            false => "missing or truncated",
        };
        let what = format!("is {state}: it held offsets {first} to {last} of {log}");
        Err(self.store.damaged(&piece.object, &what))
    }
}
