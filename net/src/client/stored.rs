//! Reads the catalog and the blocks of a log as they are stored, for backups.

use std::ops::Range;
use std::time::Duration;

use ringwood_core::catalog::Catalog;
use ringwood_core::catalog::call::{Local, Request};
use ringwood_core::client::{Fetched, Isolation};
use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::OpenTransaction;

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

    /// The offsets of a log's blocks, regardless of its kept log.
    pub async fn stored_offsets(&self, log: GroupId) -> Result<Range<u64>, FetchError> {
        Ok(self.offsets(log, ReadMode::Linearizable).await?.stored)
    }

    /// A log's end, and the transactions that are open there, unless it has never had one.
    pub async fn stored_end(
        &self,
        log: GroupId,
    ) -> Result<(u64, Option<Vec<OpenTransaction>>), FetchError> {
        let (mode, isolation) = (ReadMode::Linearizable, Isolation::Uncommitted);
        let mut asked =
            self.start_isolated(Some(log), u64::MAX, 0, Duration::ZERO, mode, isolation)?;
        let end = match asked.blocks().await {
            Ok(blocks) => blocks.end_offset.0,
            Err(FetchError::BeyondEnd { end_offset }) => end_offset,
            Err(error) => return Err(error),
        };
        Ok((end, asked.stability.map(|it| it.open)))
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
