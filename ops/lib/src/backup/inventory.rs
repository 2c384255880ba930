//! Finds the objects that backups need, and checks that the location has them. It reads no records.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_core::archive::{Chain, Error, Link, Objects};
use ringwood_core::id::GroupId;

use super::format_1;
use super::manifest::{self, LogCopy, Manifest, object_path};
use super::store::Store;
use crate::cli::exit::{Exit, Failure};

/// Manifests and footers that are read at a time.
pub(super) const MANIFEST_COUNT_MAX: usize = 8;
const FOOTER_COUNT_MAX: usize = 32;

pub struct Inventory<'a> {
    store: &'a Store,
    /// All manifests, oldest first.
    pub names: Vec<String>,
    /// The predecessor of each object that was found, by its id. Backups share most of them.
    previous: RefCell<BTreeMap<u64, Link>>,
}

/// The sizes of a location's data objects, by name.
pub struct Sizes(pub(super) BTreeMap<String, u64>);

pub(super) struct Folder<'a>(pub(super) &'a Store, pub(super) GroupId);

impl Objects for Folder<'_> {
    type Cause = Failure;

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, Failure> {
        self.0.get_range(&object_path(self.1, object), range).await
    }
}

impl Sizes {
    pub async fn list(store: &Store) -> Result<Self, Failure> {
        let mut sizes = store.sizes("logs").await?;
        sizes.extend(store.sizes("data").await?);
        Ok(Self(sizes))
    }

    /// Why a resolved log cannot be restored. An object that the listing lacks is looked up, because listings can lag.
    pub(super) async fn damage(
        &self,
        store: &Store,
        group: GroupId,
        copy: &LogCopy,
    ) -> Result<Option<String>, Failure> {
        if copy.damage.is_some() {
            return Ok(copy.damage.clone());
        }
        for (name, size) in copy.objects(group) {
            if self.0.get(&name) < Some(&size)
                && store.head(&name).await?.is_none_or(|it| it.size < size)
            {
                let failure = store.damaged(&name, "is missing or truncated");
                return Ok(Some(failure.cause().into()));
            }
        }
        Ok(None)
    }

    /// The same for the first damaged log of a backup.
    pub async fn first_damage(
        &self,
        store: &Store,
        manifest: &Manifest,
    ) -> Result<Option<String>, Failure> {
        for (group, copy) in &manifest.logs {
            if let Some(damage) = self.damage(store, *group, copy).await? {
                return Ok(Some(damage));
            }
        }
        Ok(None)
    }
}

impl<'a> Inventory<'a> {
    pub async fn list(store: &'a Store) -> Result<Self, Failure> {
        Ok(Self { store, names: manifest::names(store).await?, previous: RefCell::default() })
    }

    /// Loads and resolves a manifest.
    pub async fn load(&self, name: &str) -> Result<Manifest, Failure> {
        let mut manifest = Manifest::load(self.store, name).await?;
        self.resolve(&mut manifest).await?;
        Ok(manifest)
    }

    /// Gives each log all its links or pieces, or else its damage.
    pub(super) async fn resolve(&self, manifest: &mut Manifest) -> Result<(), Failure> {
        if manifest.format > 1 {
            let logs =
                stream::iter(&mut manifest.logs).map(|(group, it)| self.find_links(*group, it));
            return logs.buffer_unordered(FOOTER_COUNT_MAX).try_collect().await;
        }
        let damage = match format_1::add_earlier_pieces(self.store, &self.names, manifest).await {
            Err(failure) if failure.exit() != Exit::Unhealthy => return Err(failure),
            result => result.err().map(|it| it.cause().to_owned()),
        };
        for copy in manifest.logs.values_mut() {
            copy.damage = damage.clone().filter(|_| !copy.is_whole());
            copy.pieces.retain(|it| it.end > copy.start);
        }
        Ok(())
    }

    async fn find_links(&self, group: GroupId, copy: &mut LogCopy) -> Result<(), Failure> {
        let Some(head) = copy.head else {
            return Ok(());
        };
        let known = std::iter::successors(Some(head.last), |it| {
            self.previous.borrow().get(&it.id).copied()
        });
        copy.links = known.take_while(|it| it.end > copy.start).collect();
        copy.links.reverse();
        if copy.is_whole() {
            return Ok(());
        }
        match Chain::new(&Folder(self.store, group), head, copy.start).all().await {
            Ok(links) => copy.links = links,
            Err(Error::Request(failure)) => return Err(failure),
            Err(Error::Damaged(link)) => {
                let failure =
                    self.store.damaged(&object_path(group, &link), "is missing or corrupt");
                copy.damage = Some(failure.cause().into());
            }
        }
        self.previous.borrow_mut().extend(copy.links.windows(2).map(|it| (it[1].id, it[0])));
        Ok(())
    }
}
