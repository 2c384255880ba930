//! Reads only the records that are outside transactions or in committed ones.

use std::sync::Mutex;
use std::time::Duration;

use ringwood_core::client::{
    self as protocol, AbortCache, AbortSearch, Hidden, Isolation, Outline,
};
use ringwood_core::id::{GroupId, Offset};
use ringwood_core::log::transactions::Marker;

use super::{Client, FetchError, PendingFetch, ReadMode, StoredMessage};
use crate::threading::lock;

pub(super) type MarkerCache = Mutex<AbortCache>;

/// The result of [`Client::fetch_committed`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedMessages {
    /// Records from the requested offset on, with gaps. It can be empty although `next_offset` advances.
    pub messages: Vec<StoredMessage>,
    /// Where the next fetch continues.
    pub next_offset: u64,
    /// The first offset of the oldest open transaction, or else the log's end.
    pub stable_end: u64,
    /// Offset after the last record, according to the responding node.
    pub end_offset: u64,
    /// Offset of the oldest record kept.
    pub first_offset: u64,
}

impl PendingFetch {
    /// A trim can pass the start of an open transaction.
    pub(super) fn stable_end(&self, blocks: &protocol::Fetched) -> u64 {
        let stability = self.stability.as_ref();
        stability.map_or(blocks.end_offset.0, |it| {
            it.stable_end.max(blocks.first_offset.0)
        })
    }
}

impl Client {
    /// Like [`fetch_messages`](Self::fetch_messages), with Kafka's `read_committed` isolation: it leaves
    /// out aborted records and transaction markers, and stops and waits at the oldest open transaction.
    ///
    /// # Errors
    /// See [`FetchError`].
    #[doc(hidden)]
    pub fn fetch_committed(
        &self,
        log: &str,
        from: u64,
        size_max: u32,
        wait: Duration,
        mode: ReadMode,
    ) -> impl Future<Output = Result<CommittedMessages, FetchError>> + Send + use<> {
        self.joined(log, from, size_max, move |client, group, from| {
            client.committed_of(group, from, size_max, wait, mode)
        })
    }

    /// Like [`fetch_committed`](Self::fetch_committed), without a kept log.
    pub(super) fn committed_of(
        &self,
        group: Option<GroupId>,
        from: u64,
        size_max: u32,
        wait: Duration,
        mode: ReadMode,
    ) -> impl Future<Output = Result<CommittedMessages, FetchError>> + Send + use<> {
        let client = self.clone();
        let asked = self.start_isolated(group, from, size_max, wait, mode, Isolation::Committed);
        async move {
            let mut asked = asked?;
            let blocks = asked.blocks().await?;
            let hidden = client.hidden(&asked, &blocks).await?;
            let read = asked.messages(&blocks)?;
            let mut messages = read.messages;
            let next_offset = messages.last().map_or(from, |it| it.offset + 1);
            messages.retain(|it| !hidden.contains(it.offset));
            Ok(CommittedMessages {
                messages,
                next_offset,
                stable_end: asked.stable_end(&blocks),
                end_offset: read.end_offset,
                first_offset: read.first_offset,
            })
        }
    }

    /// What to leave out of a fetch's answer.
    pub(super) async fn hidden(
        &self,
        asked: &PendingFetch,
        blocks: &protocol::Fetched,
    ) -> Result<Hidden, FetchError> {
        let (outline, aborted) = self.aborted(asked, blocks).await?;
        Ok(outline.hidden(&aborted))
    }

    /// A fetch's appends, and the abort markers that are among them or own any of them. Both are empty
    /// unless the fetch has [`Isolation::Committed`] and the log has had a transaction.
    pub(super) async fn aborted(
        &self,
        asked: &PendingFetch,
        blocks: &protocol::Fetched,
    ) -> Result<(Outline, Vec<Marker>), FetchError> {
        let (Isolation::Committed, Some(stability)) = (asked.isolation, &asked.stability) else {
            return Ok(<_>::default());
        };
        let outline = blocks.outline(asked.group, asked.from);
        let outline = outline.map_err(FetchError::BadBlocks)?;
        let mut search = AbortSearch::new(asked.group, &outline, stability);
        loop {
            let Some(wanted) = search.wanted(&lock(&self.handle.markers)) else {
                return Ok((outline, search.finish()));
            };
            self.read_for(&mut search, asked.group, wanted).await?;
        }
    }

    async fn read_for(
        &self,
        search: &mut AbortSearch,
        group: GroupId,
        (offset, size_max): (u64, u32),
    ) -> Result<(), FetchError> {
        // A new leader may not know yet that the blocks are committed.
        for mode in [ReadMode::Committed, ReadMode::Linearizable] {
            let mut asked =
                self.start_fetch(Some(group), offset, size_max, Duration::ZERO, mode)?;
            let outline = match asked.blocks().await {
                Err(FetchError::BeyondEnd { .. }) => continue,
                blocks => blocks?.outline(group, Offset(offset)),
            };
            let outline = outline.map_err(FetchError::BadBlocks)?;
            if search.on_read(&outline, &mut lock(&self.handle.markers)) {
                return Ok(());
            }
        }
        Err(FetchError::Rewound { offset })
    }
}
