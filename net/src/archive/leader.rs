//! The requests that the archiver and the sweeper of a log make to the store.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::archive::{Builder, Error, Host, Link, Objects, Offer, Tier};
use ringwood_core::client::Isolation;
use ringwood_core::topology::Log;
use serde::{Deserialize, Serialize};

use super::{Folder, Service};
use crate::client::{Client, FetchError};
use crate::clock;
use crate::event_loop::Command;

/// What the archive holds about a log besides its records, so that it can be restored without its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub log: Arc<Log>,
    /// The log's start is at least this.
    pub start: u64,
    /// The number of the writer's newest claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<u64>,
}

pub(super) struct Leader {
    pub(super) service: Rc<Service>,
    pub(super) client: Client,
    pub(super) tier: Tier,
}

pub(super) fn seconds_since_boot() -> u64 {
    clock::now().0 / 1_000_000_000
}

impl Leader {
    /// The shard and this thread learn of a new archive at different times.
    async fn folder(&self) -> Result<Rc<Folder>, String> {
        let folder = Some(self.service.folder().await?);
        let folder = folder.filter(|it| it.id == self.tier.archive);
        Ok(folder.ok_or("the archive has been replaced")?)
    }

    /// A new description can hide records from a restore, so it waits like a deletion.
    pub(super) async fn describe(&self, it: &Description) -> Result<(), String> {
        self.service.check_claim().await?;
        let (folder, json) = (self.folder().await?, serde_json::to_vec(it).expect("plain data"));
        let group = self.tier.group;
        if self.tier.permit.end < u64::MAX && folder.has(folder.description(group)).await? {
            return Ok(());
        }
        self.service.write(&folder, group, folder.description(group), json).await
    }
}

impl Objects for Leader {
    type Cause = String;

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, String> {
        self.service.download(self.tier.group, object.name(), range).await
    }

    async fn salvage(&self, before: &Link) -> Result<Option<Link>, Error<String>> {
        Ok(self.service.salvage(self.tier.group, *before).await?)
    }
}

impl Host for Leader {
    fn now(&self) -> u64 {
        seconds_since_boot()
    }

    fn random(&self) -> u64 {
        clock::random_u64()
    }

    async fn fill(&self, builder: &mut Builder, end: u64) -> Result<bool, String> {
        let filled = self.client.fill_object(self.tier.group, builder, end, Isolation::Archiver);
        match filled.await {
            Ok(()) => Ok(true),
            Err(FetchError::Trimmed { .. } | FetchError::UnknownLog) => Ok(false),
            Err(error) => Err(format!(
                "cannot read log {} at offset {}: {error}",
                self.tier.log.name,
                builder.end()
            )),
        }
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), String> {
        let (folder, size) = (self.folder().await?, bytes.len() as u64);
        let path = folder.object(self.tier.group, name);
        self.service.write(&folder, self.tier.group, path, bytes).await?;
        self.service.count(|it| it.uploaded_bytes += size);
        // A directory may have been unmounted, mounted or replaced meanwhile.
        self.service.check_claim().await
    }

    async fn confirm(&self, object: &Link, has_read: bool) -> Result<bool, String> {
        let folder = self.folder().await?;
        self.service.confirm(&folder, &self.tier, object, has_read).await
    }

    async fn list(&self) -> Result<BTreeMap<String, u64>, String> {
        let folder = self.folder().await?;
        folder.store.sizes(folder.log(self.tier.group)).await
    }

    async fn delete(&self, names: &[String]) -> Result<(), String> {
        let folder = self.folder().await?;
        let paths = names.iter().map(|it| folder.object(self.tier.group, it));
        self.service.delete(&folder, paths.collect()).await
    }

    async fn check_claim(&self) -> Result<(), String> {
        self.service.check_claim().await
    }

    fn offer(&self, offer: Offer) {
        let command = Command::Offer(self.tier.group, Box::new(offer));
        self.service.setup.shards.command(self.tier.log.shard, command);
    }
}
