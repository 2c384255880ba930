//! Copies a log's blocks into objects, and from a backup into a log.

use std::time::Duration;

use futures_util::TryStreamExt;
use ringwood_core::archive::{Builder, Import, ImportError, Imported};
use ringwood_core::catalog::call::{CallError, Local};
use ringwood_core::catalog::{Check, Refusal};
use ringwood_core::client::{Fragments, Isolation};
use ringwood_core::frame::extension::CALL_SIZE_MAX;
use ringwood_core::id::GroupId;
use tokio::time::{Instant, sleep};

use super::{CatalogError, Client, FetchError, Pages};

/// The pause while a leader commits, and while it has no room or is not found.
const COMMIT_PAUSE: Duration = Duration::from_millis(1);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

#[doc(hidden)]
impl Client {
    /// Like [`fill_from_pages`](Self::fill_from_pages), with a reader that serves only this object.
    pub async fn fill_object(
        &self,
        log: GroupId,
        object: &mut Builder,
        end: u64,
        isolation: Isolation,
    ) -> Result<(), FetchError> {
        let mut pages = self.pages(log, isolation);
        self.fill_from_pages(&mut pages, object, end).await
    }

    /// Adds a log's blocks until the object is full or reaches `end`. After an error, discard the object.
    pub async fn fill_from_pages(
        &self,
        pages: &mut Pages,
        object: &mut Builder,
        end: u64,
    ) -> Result<(), FetchError> {
        while object.end() < end {
            let offset = object.end();
            let page = pages.read(offset, end).await?;
            let blocks = page.blocks()?;
            blocks.first().ok_or(FetchError::Rewound { offset })?;
            for block in &blocks {
                if object.end() >= end || !object.reserve(block) {
                    pages.rest = Some(page);
                    return Ok(());
                }
                if let Some(mut fragments) = Fragments::of(block) {
                    let mut replies =
                        std::pin::pin!(self.read_fragments(pages.log, &fragments, pages.request));
                    while let Some(reply) = replies.try_next().await? {
                        object.push(&fragments.check(&reply).map_err(FetchError::BadBlocks)?);
                    }
                }
                object.push(block);
            }
        }
        Ok(())
    }

    /// Sends blocks to a log that is being restored, until it has committed the offsets below `end`. Returns
    /// its end. `node` is where the search for its leader starts, and is updated.
    pub async fn import(
        &self,
        request: Import,
        blocks: &[&[u8]],
        end: u64,
        node: &mut usize,
    ) -> Result<u64, CatalogError> {
        let (calls, mut progress_at) = (&self.shared().calls, Instant::now());
        let (mut sent_count, mut most_count) = (0, 0);
        let mut cause = "";
        while progress_at.elapsed() < calls.timeout {
            let mut body = Vec::new();
            for block in &blocks[sent_count..] {
                if !body.is_empty() && body.len() + block.len() > CALL_SIZE_MAX {
                    break;
                }
                body.extend_from_slice(block);
            }
            let nodes = &self.shared().cluster().nodes;
            let address = &nodes[*node % nodes.len()].address;
            let call = calls.call_with::<Result<Imported, ImportError>>(
                address,
                Local::Import(request),
                &body,
            );
            cause = "the log's leader has no room for more records";
            match call.await {
                Some(Ok(Ok(it))) => match it.settled_end {
                    Some(settled) if settled >= end => return Ok(settled),
                    // A new leader lacks what its predecessor had not committed.
                    Some(_) if body.is_empty() => sent_count = 0,
                    _ if body.is_empty() => sleep(COMMIT_PAUSE).await,
                    _ if it.block_count == 0 => sleep(RETRY_PAUSE).await,
                    _ => sent_count = blocks.len().min(sent_count + it.block_count),
                },
                Some(Ok(Err(ImportError::Gap))) => sent_count = 0,
                Some(Ok(Err(ImportError::Malformed))) => {
                    let refusal = Refusal::new(
                        Check::Invalid,
                        "the log's leader refuses a block",
                        "run 'ringwood backup verify'",
                    );
                    return Err(refusal.into());
                }
                Some(Err(CallError::Refused(refusal))) => return Err(refusal.into()),
                _ => {
                    (*node, sent_count, cause) =
                        (*node + 1, 0, "the log has no leader, or was deleted");
                    sleep(RETRY_PAUSE).await;
                }
            }
            if sent_count > most_count {
                (most_count, progress_at) = (sent_count, Instant::now());
            }
        }
        Err(CatalogError::Unavailable(cause.into()))
    }
}
