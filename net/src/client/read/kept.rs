//! Shows a compacted log and its kept log as one. A read goes to the main log, and if that has trimmed the
//! offset, through the manifest to the kept log.
//!
//! The manifest is cached. A read with it asks for the main log's bounds and for the chunks at once, and
//! counts only if the two replies show that neither the main log's start nor the kept log's end has moved.
//! Every new manifest moves that end, unless the log has lost committed entries first. That takes a restart
//! of its leader, so a closed connection also discards the cache.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use futures_util::future::{Either, join, try_join};
use ringwood_core::compaction::{self, Kept, View};
use ringwood_core::id::GroupId;
use ringwood_core::topology::kept_name;

use super::compacted::Compacted;
use super::page::Cleaned;
use super::{Bounds, Page, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};
use crate::threading::lock;

/// The cache is emptied when its manifests take this many bytes.
const CACHE_SIZE_MAX: usize = 8 << 20;

/// The manifests that a client has read.
#[derive(Debug, Default)]
pub(in crate::client) struct Manifests(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    /// By the id of the main log, which no later log of the same name has.
    by_log: BTreeMap<GroupId, Cached>,
    size: usize,
}

#[derive(Clone, Debug)]
struct Cached {
    view: Arc<View>,
    /// The main log's end at the last read.
    end: u64,
    /// The connections that the client had closed before it loaded the manifest.
    closed_count: u64,
}

impl Manifests {
    /// The log's manifest, if it covers this offset.
    fn get(&self, log: GroupId, offset: u64) -> Option<Cached> {
        let cache = lock(&self.0);
        let cached = cache.by_log.get(&log);
        cached.filter(|it| offset < it.view.main_start()).cloned()
    }

    fn set(&self, log: GroupId, cached: Option<Cached>) {
        let mut cache = lock(&self.0);
        cache.size -= cache.by_log.remove(&log).map_or(0, |it| it.view.size());
        if let Some(cached) = cached {
            if cache.size > CACHE_SIZE_MAX {
                *cache = Cache::default();
            }
            cache.size += cached.view.size();
            cache.by_log.insert(log, cached);
        }
    }
}

impl Client {
    /// The lowest offset that can be read. In a compacted log, its record may have been removed.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn start_offset(&self, log: &str) -> Result<u64, FetchError> {
        let id = self.known_id(log)?;
        let first = self.stored_bounds(id).await?.start;
        match self.compacted_below(log, id, first).await? {
            Some(it) => it.finish(compaction::start(&it, first)).await,
            None => Ok(first),
        }
    }

    /// Like [`compacted`](Self::compacted), but also finds a kept log that was only just created, and
    /// has already taken the records below `first_offset`.
    pub(in crate::client) async fn compacted_below(
        &self,
        log: &str,
        id: GroupId,
        first_offset: u64,
    ) -> Result<Option<Compacted>, FetchError> {
        if first_offset > 0 && !self.has_kept_log(log) {
            // A client reports a trim only once it has the metadata that the nodes have announced.
            match self.read_stored(id, ReadRequest::new(0, 0)).await {
                Ok(_) | Err(FetchError::Trimmed { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.compacted(log, id))
    }

    fn closed_count(&self) -> u64 {
        self.shared().closed_count.load(Ordering::Relaxed)
    }
}

#[doc(hidden)]
impl Client {
    /// Reads from the log that has this name and id, or from its kept log. The first request starts at once.
    pub fn read_page(
        &self,
        log: &str,
        id: GroupId,
        request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + Send + use<> {
        let (client, read) = (self.clone(), self.read_incomplete(log, id, request));
        async move { client.complete(read.await?).await }
    }

    /// The same, but it reads no fragments of the main log.
    pub fn read_incomplete(
        &self,
        log: &str,
        id: GroupId,
        mut request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + Send + use<> {
        let (client, log) = (self.clone(), log.to_owned());
        let first = match self.handle.manifests.get(id, request.from) {
            Some(it) => Either::Left((self.bounds_at(id, ReadMode::Linearizable, it.end), it)),
            None => Either::Right(self.read_isolated(id, request)),
        };
        // Each future that wraps this large one would copy it, and hold it twice.
        Box::pin(async move {
            let (mut main, mut kept, mut cleaned) = (None, None, None);
            match first {
                Either::Right(read) => main = Some(read),
                Either::Left((bounds, cached)) => {
                    if let Some(mut logs) = client.compacted(&log, id) {
                        (logs.borrows, logs.reader) = (request.borrows, request.reader);
                        kept = Box::pin(logs.read_cached(cached, bounds, request)).await?;
                    }
                }
            }
            loop {
                if let Some(page) = kept.take() {
                    if !page.kept_records().is_empty() || page.from == request.from {
                        return Ok(page);
                    }
                    (request.from, cleaned) = (page.from, page.cleaned);
                }
                let read = main.take();
                let result = read.unwrap_or_else(|| client.read_isolated(id, request)).await;
                let result = result.map(|mut page| {
                    page.origin = page.fragments().map(|_| Box::new((log.clone(), request)));
                    page
                });
                // Compaction may have been turned on while the request was under way.
                let Some(mut logs) = client.compacted(&log, id) else {
                    return result;
                };
                let Err(FetchError::Trimmed { first_offset }) = result else {
                    let mut page = result?;
                    // The exact start would cost every read the manifest.
                    (page.bounds.start, page.cleaned) = (0, cleaned);
                    return Ok(page);
                };
                logs.reader = request.reader;
                kept = Some(Box::pin(logs.read_below(first_offset, request)).await?);
            }
        })
    }

    /// Like [`read_page`](Self::read_page), but a majority confirms that an offset is past the end. A new
    /// leader may not know the committed end yet. The caller decides whether to [complete](Self::complete) the page.
    pub fn read_confirmed(
        &self,
        log: &str,
        id: GroupId,
        mut request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + Send + use<> {
        let first = self.read_incomplete(log, id, request);
        let (client, log) = (self.clone(), log.to_owned());
        async move {
            match first.await {
                Err(FetchError::BeyondEnd { .. }) => request.mode = ReadMode::Linearizable,
                result => return result,
            }
            client.read_incomplete(&log, id, request).await
        }
    }

    /// Whether a log can have gaps in its offsets, because compaction was ever turned on for it.
    #[must_use]
    pub fn has_kept_log(&self, log: &str) -> bool {
        self.group(&kept_name(log)).is_some()
    }
}

/// Only a strict request may get no records.
fn kept_size(request: ReadRequest) -> u32 {
    request.size_max.max(u32::from(!request.is_strict))
}

impl Compacted {
    /// Reads from an offset that the main log, which starts at `first_offset`, has trimmed.
    async fn read_below(&self, first_offset: u64, it: ReadRequest) -> Result<Page, FetchError> {
        let closed_count = self.client.closed_count();
        let read = compaction::read(self, first_offset, it.from, kept_size(it));
        let (kept, view) = self.finish(read).await?;
        let bounds = self.client.stored_bounds(self.main).await?;
        let page = self.page(kept, it.from, bounds, &view);
        // Each chunk of a run moves the kept log's end, so the manifest could not be used again.
        let cached = (!view.has_unfinished_run()).then(|| Cached {
            view: Arc::new(view),
            end: bounds.end,
            closed_count,
        });
        self.client.handle.manifests.set(self.main, cached);
        page
    }

    /// `None` if the manifest is outdated.
    async fn read_cached(
        &self,
        cached: Cached,
        bounds: impl Future<Output = Result<Bounds, FetchError>>,
        it: ReadRequest,
    ) -> Result<Option<Page>, FetchError> {
        let (view, manifests) = (&cached.view, &self.client.handle.manifests);
        let read = async {
            let kept = view.read(self, it.from, kept_size(it));
            match self.borrows {
                // Committed chunks are the same on every replica, but only the leader knows the end.
                true => try_join(kept, self.last_kept_end()).await,
                false => Ok((kept.await?, self.last_kept_end().await?)),
            }
        };
        // The chunks of an outdated manifest may be trimmed, or hold anything.
        let read = async { self.finish(async { Ok(read.await) }).await };
        let (bounds, read) = join(bounds, read).await;
        match (bounds, read?) {
            (Ok(bounds), Ok((kept, kept_end)))
                if (bounds.start, kept_end) == (view.main_start(), view.kept_end())
                    && cached.closed_count == self.client.closed_count() =>
            {
                let (end, page) = (bounds.end, self.page(kept, it.from, bounds, view));
                manifests.set(self.main, Some(Cached { end, ..cached }));
                page.map(Some)
            }
            (Err(error), _) | (_, Err(compaction::Error::Request(super::Cause::Fetch(error))))
                if error.is_retryable() =>
            {
                manifests.set(self.main, None);
                Err(error)
            }
            _ => {
                manifests.set(self.main, None);
                Ok(None)
            }
        }
    }

    /// A page at a later offset than `from` says where the main log continues. The bounds must be newer than the view.
    fn page(&self, kept: Kept, from: u64, bounds: Bounds, view: &View) -> Result<Page, FetchError> {
        let mut page = match kept {
            Kept::Records(records, start) => {
                Page::kept(self.main, from, Bounds { start, ..bounds }, records)
            }
            Kept::Resume(at) => Page::kept(self.main, at, bounds, Vec::new()),
            Kept::Trimmed(first_offset) => return Err(FetchError::Trimmed { first_offset }),
        };
        page.cleaned = Some(Cleaned { kept_end: view.kept_end(), stable_end: bounds.stable_end });
        Ok(page)
    }
}
