//! Reads backups of format 1, which release 0.1.2 wrote.
//!
//! Such a manifest names the backup before it, and lists only the pieces that it adds. All logs' pieces share the objects in
//! one folder.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringwood_core::client::FetchedBlocks;
use ringwood_core::frame::sum::Sum;
use ringwood_core::id::{GroupId, Offset};
use serde::{Deserialize, Serialize};

use super::inventory::MANIFEST_COUNT_MAX;
use super::manifest::{LogCopy, Manifest};
use super::read::Backup;
use super::store::Store;
use crate::cli::exit::Failure;

pub(super) const FORMAT: u32 = 1;
/// The folder of the data objects.
pub(super) const FOLDER: &str = "data";

/// Consecutive blocks of one log in a data object of format 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) object: String,
    pub(super) position: u64,
    pub(super) size: u64,
    pub(super) sum: u32,
    pub(super) first: u64,
    pub(super) end: u64,
}

/// Adds the pieces of a format 1 manifest's ancestors, until all its logs are whole. `names` are all manifests.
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
    pub(super) async fn read_piece(&self, group: GroupId, piece: &Piece) -> Result<Bytes, Failure> {
        let range = piece.position..piece.position + piece.size;
        let bytes = self.store.get_range(&piece.object, range).await?;
        let fetched = FetchedBlocks::new(bytes.clone(), Offset(piece.first), Offset(piece.end));
        let (blocks, mut sum) =
            (fetched.checked(group, Offset(piece.first)).unwrap_or_default(), Sum::new());
        for block in &blocks {
            sum.update(&block.header().sum.to_le_bytes());
        }
        let end = blocks.last().map(|it| it.header().next_offset().0);
        if (end, sum.value()) == (Some(piece.end), piece.sum) {
            return Ok(bytes);
        }
        let is_whole = bytes.len() as u64 == piece.size;
        Err(self.lost(group, &piece.object, is_whole, piece.first..piece.end))
    }
}
