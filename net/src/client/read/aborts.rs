//! Finds what a reader of committed transactions must leave out of a page.

use std::time::Duration;

use ringwood_core::client::{AbortSearch, Isolation};
use ringwood_core::id::GroupId;

use super::{Page, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};
use crate::threading::lock;

impl Client {
    /// Like [`read_stored`](Self::read_stored), but with [`Isolation::Committed`] the page knows its aborted
    /// transactions, and hides their records and all markers.
    pub(super) fn read_isolated(
        &self,
        log: GroupId,
        request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + Send + use<> {
        let (client, read) = (self.clone(), self.read_stored(log, request));
        async move { client.isolate(read.await?, request).await }
    }

    /// Does that for a page whose records are all below its stable end.
    #[doc(hidden)]
    pub async fn isolate(&self, mut page: Page, request: ReadRequest) -> Result<Page, FetchError> {
        if request.isolation == Isolation::Committed
            && let Some(stability) = page.stability.clone()
        {
            let outline = page.outline()?;
            let wait = match request.fails_fast {
                true => Duration::ZERO,
                false => self.shared().calls.timeout,
            };
            let mut search = AbortSearch::new(page.log, &outline, &stability);
            Box::pin(self.find_aborts(page.log, request.reader, &mut search, wait)).await?;
            page.aborted = search.finish();
            page.hidden = outline.hidden(&page.aborted);
        }
        Ok(page)
    }

    /// Each read waits for the archive for up to `wait`.
    async fn find_aborts(
        &self,
        log: GroupId,
        reader: u16,
        search: &mut AbortSearch,
        wait: Duration,
    ) -> Result<(), FetchError> {
        let cache = &self.handle.aborts;
        'search: loop {
            let Some((offset, size_max)) = search.wanted(&lock(cache)) else {
                return Ok(());
            };
            // A new leader may not know yet that the blocks are committed.
            for mode in [ReadMode::Committed, ReadMode::Linearizable] {
                let request = ReadRequest { mode, reader, ..ReadRequest::new(offset, size_max) };
                let outline = match self.read_within(log, request, wait).await {
                    Err(FetchError::BeyondEnd { .. }) => continue,
                    Err(FetchError::Damaged) if search.on_damage() => continue 'search,
                    page => page?.outline()?,
                };
                if search.on_read(&outline, &mut lock(cache)) {
                    continue 'search;
                }
            }
            return Err(FetchError::Rewound { offset });
        }
    }
}
