//! Reads the catalog and the blocks of a log as they are stored, for backups.

use std::time::Duration;

use ringwood_core::catalog::Catalog;
use ringwood_core::catalog::call::{Local, Request};
use ringwood_core::client::Fetched;
use ringwood_core::id::GroupId;

use super::{CatalogError, Client, FetchError, ReadMode};

#[doc(hidden)]
impl Client {
    /// The catalog, with every change that was acknowledged before this call. It needs `admin`.
    pub async fn catalog(&self) -> Result<Catalog, CatalogError> {
        let revision = self.query(Request::Revision).await?;
        self.await_revision(revision).await?;
        let catalog: Catalog = self.query(Request::Local(Local::Snapshot)).await?;
        if catalog.topology().revision < revision {
            let cause = "the node that answered has an outdated catalog";
            return Err(CatalogError::Unavailable(cause.into()));
        }
        self.await_revision(catalog.topology().revision).await?;
        Ok(catalog)
    }

    /// Where a log's blocks start, regardless of its kept log.
    pub async fn stored_start(&self, log: GroupId) -> Result<u64, FetchError> {
        Ok(self
            .offsets(log, ReadMode::Linearizable)
            .await?
            .stored
            .start)
    }

    /// The blocks from the one that holds `from`, not yet validated.
    pub async fn fetch_stored(
        &self,
        log: GroupId,
        from: u64,
        size_max: u32,
    ) -> Result<Fetched, FetchError> {
        let mode = ReadMode::Linearizable;
        let mut asked = self.start_fetch(Some(log), from, size_max, Duration::ZERO, mode)?;
        asked.blocks().await
    }
}
