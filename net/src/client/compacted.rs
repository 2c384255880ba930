//! Shows a compacted log and its kept log as one. `ringwood_core::compaction` makes the decisions.
//!
//! A read goes to the main log first. If that has trimmed the offset, the kept log answers.

use std::time::Duration;

use ringwood_core::catalog::Disk;
use ringwood_core::catalog::call::Local;
use ringwood_core::client::{Isolation, Part};
use ringwood_core::compaction::{self, Append, Error, Extent, Kept, Logs, Offsets, Page};
use ringwood_core::id::{GroupId, NodeId, Offset};
use ringwood_core::log::block::Block;
use ringwood_core::topology::kept_name;

use super::{
    AppendError, Batch, Client, CommittedMessages, FetchError, Fetched, Messages,
    NotCommittedReason, Parts, ReadMode, Record, StoredMessage,
};

/// The two logs of a log that is, or was, compacted.
#[derive(Debug)]
pub(crate) struct Compacted {
    client: Client,
    main: GroupId,
    kept: GroupId,
    kept_name: String,
}

/// Why a request to either log failed.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum Cause {
    #[error(transparent)]
    Fetch(FetchError),
    #[error(transparent)]
    Append(AppendError),
}

type Outcome<T> = Result<T, Error<Cause>>;

/// Records of the kept log, or where the main log continues.
pub(super) enum Below {
    Records(CommittedMessages),
    Resume(u64),
}

/// The result of a fetch.
pub(super) trait Read: Send {
    fn from_kept(read: CommittedMessages) -> Self;

    fn first_offset(&mut self) -> &mut u64;
}

impl Client {
    /// `None` unless compaction was ever turned on for the log.
    pub(crate) fn compacted(&self, log: &str) -> Option<Compacted> {
        let kept_name = kept_name(log);
        Some(Compacted {
            kept: self.group(&kept_name)?,
            main: self.group(log)?,
            client: self.clone(),
            kept_name,
        })
    }

    /// Whether a log can have gaps in its offsets, because compaction was ever turned on for it.
    #[doc(hidden)]
    #[must_use]
    pub fn has_kept_log(&self, log: &str) -> bool {
        self.group(&kept_name(log)).is_some()
    }

    /// The lowest offset that can be read. In a compacted log, its record may have been removed.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn start_offset(&self, log: &str) -> Result<u64, FetchError> {
        let group = self.group(log).ok_or(FetchError::UnknownLog)?;
        let first = self
            .offsets(group, ReadMode::Linearizable)
            .await?
            .stored
            .start;
        match self.compacted_below(log, group, first).await? {
            Some(it) => it.finish(compaction::start(&it, first)).await,
            None => Ok(first),
        }
    }

    /// Like [`compacted`](Self::compacted), but also finds a kept log that was only just created, and
    /// has already taken the records below `first_offset`.
    pub(super) async fn compacted_below(
        &self,
        log: &str,
        group: GroupId,
        first_offset: u64,
    ) -> Result<Option<Compacted>, FetchError> {
        if first_offset > 0 && !self.has_kept_log(log) {
            // A client reports a trim only once it has the metadata that the nodes have announced.
            let mut asked =
                self.start_fetch(Some(group), 0, 0, Duration::ZERO, ReadMode::Linearizable)?;
            match asked.blocks().await {
                Ok(_) | Err(FetchError::Trimmed { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.compacted(log).filter(|it| it.is_of(Some(group))))
    }

    /// The free space of a node, if it answers. This needs a node's rights.
    pub(crate) async fn node_disk(&self, node: NodeId) -> Option<Disk> {
        let cluster = self.shared().cluster();
        let address = &cluster.nodes.iter().find(|it| it.id == node)?.address;
        self.shared().calls.call_local(address, Local::Disk).await?
    }

    pub(super) async fn offsets(
        &self,
        group: GroupId,
        mode: ReadMode,
    ) -> Result<Offsets, FetchError> {
        let mut from = u64::MAX;
        loop {
            let isolation = Isolation::Uncommitted;
            let mut asked =
                self.start_isolated(Some(group), from, 0, Duration::ZERO, mode, isolation)?;
            from = match asked.blocks().await {
                Err(FetchError::BeyondEnd { end_offset }) => end_offset,
                Err(FetchError::Trimmed { .. }) => u64::MAX,
                Err(error) => return Err(error),
                Ok(blocks) => {
                    return Ok(Offsets {
                        stored: blocks.first_offset.0..blocks.end_offset.0,
                        stable_end: asked.stable_end(&blocks),
                    });
                }
            };
        }
    }

    /// Starts a fetch that also finds the records of a kept log. `fetch` starts one on a single log.
    pub(super) fn joined<T, F, S>(
        &self,
        log: &str,
        from: u64,
        size_max: u32,
        fetch: S,
    ) -> impl Future<Output = Result<T, FetchError>> + Send + use<T, F, S>
    where
        T: Read,
        F: Future<Output = Result<T, FetchError>> + Send,
        S: Fn(&Self, Option<GroupId>, u64) -> F + Send + Sync,
    {
        let (client, log, group) = (self.clone(), log.to_owned(), self.group(log));
        let first = fetch(self, group, from);
        async move {
            let (mut result, mut from) = (first.await, from);
            // Compaction may have been turned on while the fetch was under way.
            let Some(it) = client.compacted(&log).filter(|it| it.is_of(group)) else {
                return result;
            };
            while let Err(FetchError::Trimmed { first_offset }) = result {
                from = match Box::pin(it.below(first_offset, from, size_max)).await? {
                    Below::Records(read) => return Ok(T::from_kept(read)),
                    Below::Resume(at) => at,
                };
                result = Box::pin(fetch(&it.client, Some(it.main), from)).await;
            }
            // The exact start would cost every fetch three more round trips.
            result
                .as_mut()
                .into_iter()
                .for_each(|it| *it.first_offset() = 0);
            result
        }
    }
}

impl Compacted {
    pub(crate) fn is_of(&self, group: Option<GroupId>) -> bool {
        group == Some(self.main)
    }

    /// Reads from an offset that the main log, which starts at `first_offset`, has trimmed.
    pub(super) async fn below(
        &self,
        first_offset: u64,
        from: u64,
        size_max: u32,
    ) -> Result<Below, FetchError> {
        let read = compaction::read(self, first_offset, from, size_max);
        let (messages, start) = match self.finish(read).await? {
            Kept::Records(messages, start) => (messages, start),
            Kept::Resume(at) => return Ok(Below::Resume(at)),
            Kept::Trimmed(first_offset) => return Err(FetchError::Trimmed { first_offset }),
        };
        let offsets = self.latest_offsets().await?;
        Ok(Below::Records(CommittedMessages {
            next_offset: messages.last().map_or(from, |it| it.offset + 1),
            messages,
            stable_end: offsets.stable_end,
            end_offset: offsets.stored.end,
            first_offset: start,
        }))
    }

    pub(super) async fn latest_offsets(&self) -> Result<Offsets, FetchError> {
        self.client.offsets(self.main, ReadMode::Linearizable).await
    }

    /// See [`compaction::find_time`].
    pub(super) async fn find_time(
        &self,
        first_offset: u64,
        time: i64,
    ) -> Result<Result<u64, u64>, FetchError> {
        self.finish(compaction::find_time(self, first_offset, time))
            .await
    }

    pub(super) async fn trim_both(&self, before: u64) -> Result<u64, FetchError> {
        let stored = self.latest_offsets().await?.stored;
        if before > stored.end {
            let end_offset = stored.end;
            return Err(FetchError::BeyondEnd { end_offset });
        }
        let trim = compaction::trim(self, before);
        let result = self.finish(trim).await;
        if result != Err(FetchError::TimedOut) {
            return result;
        }
        // A full disk refuses the manifest, which a trim beyond all kept records does not need.
        let first = self.latest_offsets().await?.stored.start;
        let start = self.finish(compaction::start(self, first)).await?;
        if start >= before { Ok(start) } else { result }
    }

    /// Limits a procedure, which starts again whenever the cleaner overtakes it.
    async fn finish<T>(&self, work: impl Future<Output = Outcome<T>>) -> Result<T, FetchError> {
        let limited = tokio::time::timeout(2 * self.client.shared().calls.timeout, work);
        let result = limited.await.map_err(|_| FetchError::TimedOut)?;
        result.map_err(|error| match error {
            Error::Request(Cause::Fetch(error)) => error,
            Error::Request(Cause::Append(AppendError::Denied)) => FetchError::Denied,
            Error::Malformed => FetchError::Damaged,
            Error::Request(Cause::Append(_)) | Error::Overtaken | Error::NoRoom(_) => {
                FetchError::TimedOut
            }
        })
    }
}

fn failed(error: FetchError) -> Error<Cause> {
    match error {
        FetchError::Trimmed { .. } => Error::Overtaken,
        error => Error::Request(Cause::Fetch(error)),
    }
}

impl Logs for Compacted {
    type Cause = Cause;

    async fn offsets(&self, is_linearizable: bool) -> Outcome<Offsets> {
        let mode = match is_linearizable {
            true => ReadMode::Linearizable,
            false => ReadMode::Committed,
        };
        self.client.offsets(self.main, mode).await.map_err(failed)
    }

    async fn read(&self, from: u64, size: u32) -> Outcome<Page> {
        let (log, mode) = (Some(self.main), ReadMode::Committed);
        let read = (self.client).committed_of(log, from, size, Duration::ZERO, mode);
        let read = read.await.map_err(failed)?;
        Ok(Page {
            messages: read.messages,
            next: read.next_offset,
        })
    }

    async fn extents(&self, from: u64, size: u32) -> Outcome<Vec<Extent>> {
        let read = self.client.fetch_stored(self.main, from, size);
        let read = read.await.map_err(failed)?;
        let blocks = read.checked(self.main, Offset(from));
        let extent = |block: &Block<'_>| {
            let it = block.header();
            Extent {
                offsets: it.first_offset.0..it.next_offset().0,
                size: it.size.into(),
                sum: it.sum,
            }
        };
        let blocks = blocks.map_err(FetchError::BadBlocks).map_err(failed)?;
        Ok(blocks.iter().map(extent).collect())
    }

    async fn trim(&self, before: u64) -> Outcome<()> {
        let trimmed = self.client.trim_group(self.main, before).await;
        trimmed.map(drop).map_err(failed)
    }

    async fn kept_end(&self) -> Outcome<u64> {
        let (log, mode) = (Some(self.kept), ReadMode::Linearizable);
        let asked = (self.client).start_fetch(log, u64::MAX, 0, Duration::ZERO, mode);
        match asked.map_err(failed)?.blocks().await {
            Err(FetchError::BeyondEnd { end_offset }) => Ok(end_offset),
            blocks => Ok(blocks.map_err(failed)?.end_offset.0),
        }
    }

    async fn read_kept(&self, from: u64, size: u32) -> Outcome<Vec<Append>> {
        let read = self.client.fetch_stored(self.kept, from, size);
        let parts = read.await.map_err(failed)?.parts(self.kept, Offset(from));
        let parts = parts.map_err(FetchError::BadBlocks).map_err(failed)?;
        Append::of_parts(parts).ok_or(Error::Malformed)
    }

    async fn append_kept(&self, at: u64, append: Append) -> Outcome<()> {
        let batch = match append {
            Append::Plain(records) => Batch::new(*records),
            Append::Compressed(it) => Batch::encoded(
                it.to_payload(it.attributes(), it.max_timestamp()),
                it.count(),
            ),
        };
        // A fencing token is for the main log.
        let client = self.client.with_token(0);
        let appended = match client.group(&self.kept_name) == Some(self.kept) {
            true => (client.append_batch(&self.kept_name, batch.if_end(at))).await,
            false => Err(AppendError::NotCommitted(NotCommittedReason::UnknownLog)),
        };
        appended.map(drop).map_err(|error| match error {
            AppendError::EndMismatch { .. } => Error::Overtaken,
            AppendError::NotCommitted(NotCommittedReason::UnknownLog) => {
                failed(FetchError::UnknownLog)
            }
            error => Error::Request(Cause::Append(error)),
        })
    }

    async fn trim_kept(&self, before: u64) -> Outcome<()> {
        let trimmed = self.client.trim_group(self.kept, before).await;
        trimmed.map(drop).map_err(failed)
    }
}

pub(super) fn record_of(it: &StoredMessage) -> Record {
    Record {
        offset: it.offset,
        bytes: it.message.value.clone().unwrap_or_default(),
    }
}

impl Read for CommittedMessages {
    fn from_kept(read: CommittedMessages) -> Self {
        read
    }

    fn first_offset(&mut self) -> &mut u64 {
        &mut self.first_offset
    }
}

impl Read for Messages {
    fn from_kept(read: CommittedMessages) -> Self {
        Self {
            messages: read.messages,
            end_offset: read.end_offset,
            first_offset: read.first_offset,
        }
    }

    fn first_offset(&mut self) -> &mut u64 {
        &mut self.first_offset
    }
}

impl Read for Fetched {
    fn from_kept(read: CommittedMessages) -> Self {
        Self {
            records: read.messages.iter().map(record_of).collect(),
            end_offset: read.end_offset,
            first_offset: read.first_offset,
        }
    }

    fn first_offset(&mut self) -> &mut u64 {
        &mut self.first_offset
    }
}

impl Read for Parts {
    fn from_kept(read: CommittedMessages) -> Self {
        Self {
            parts: vec![Part::Messages(read.messages)],
            aborted: Vec::new(),
            stable_end: read.stable_end,
            end_offset: read.end_offset,
            first_offset: read.first_offset,
        }
    }

    fn first_offset(&mut self) -> &mut u64 {
        &mut self.first_offset
    }
}
