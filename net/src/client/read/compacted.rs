//! The requests to a compacted log and its kept log. `ringwood_core::compaction` makes the decisions.

use std::sync::Mutex;

use ringwood_core::client::{Fragments, Isolation};
use ringwood_core::compaction::{self, Append, Error, Extent, Logs, Offsets};
use ringwood_core::id::GroupId;
use ringwood_core::log::block::Block;
use ringwood_core::topology::{era_of, kept_name, main_name};

use super::ReadRequest;
use super::bounds::PAST_END;
use crate::client::{AppendError, Batch, Client, FetchError, NotCommittedReason, ReadMode};
use crate::threading::lock;

/// The two logs of a log that is, or was, compacted.
#[derive(Debug)]
pub(crate) struct Compacted {
    pub(super) client: Client,
    pub(super) main: GroupId,
    kept: GroupId,
    kept_name: String,
    /// The kept log's end, according to the last read of it.
    kept_end: Mutex<Option<u64>>,
    /// See [`ReadRequest::borrows`]. It applies to the kept log, whose chunks then come from the nearest replica.
    /// No manifest may be loaded with it.
    pub(super) borrows: bool,
    /// See [`ReadRequest::reader`].
    pub(super) reader: u16,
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

impl Client {
    /// `None` unless the name still has this id, and compaction was ever turned on for the log.
    pub(crate) fn compacted(&self, log: &str, id: GroupId) -> Option<Compacted> {
        let kept_name = kept_name(log);
        Some(Compacted {
            kept: self.group(&kept_name)?,
            main: self.group(log).filter(|it| *it == id)?,
            client: self.clone(),
            kept_name,
            kept_end: Mutex::default(),
            borrows: false,
            reader: 0,
        })
    }
}

impl Compacted {
    /// The kept log's end at the last read of it. Without one, it asks.
    pub(super) async fn last_kept_end(&self) -> Outcome<u64> {
        let known = *lock(&self.kept_end);
        match known {
            Some(end) => Ok(end),
            None => self.kept_end().await,
        }
    }

    /// See [`compaction::find_time`].
    pub(super) async fn find_time(
        &self,
        first_offset: u64,
        time: i64,
    ) -> Result<Result<u64, u64>, FetchError> {
        self.finish(compaction::find_time(self, first_offset, time)).await
    }

    pub(in crate::client) async fn trim_both(&self, before: u64) -> Result<u64, FetchError> {
        let end_offset = self.client.stored_bounds(self.main).await?.end;
        if before > end_offset {
            return Err(FetchError::BeyondEnd { end_offset });
        }
        let trim = compaction::trim(self, before);
        let result = self.finish(trim).await;
        if result != Err(FetchError::TimedOut) {
            return result;
        }
        // A full disk refuses the manifest, which a trim beyond all kept records does not need.
        let first = self.client.stored_bounds(self.main).await?.start;
        let start = self.finish(compaction::start(self, first)).await?;
        if start >= before { Ok(start) } else { result }
    }

    /// See [`compaction::interrupt_trims`].
    pub(in crate::client) async fn interrupt_trims(&self) -> Result<(), AppendError> {
        match self.finish(compaction::interrupt_trims(self)).await {
            // A user who may not trim the log may still fence its appends, and so may one whose kept log is damaged.
            Ok(()) | Err(FetchError::Denied | FetchError::Damaged) => Ok(()),
            Err(_) => Err(AppendError::Unknown(None)),
        }
    }

    /// Limits a procedure, which starts again whenever the cleaner overtakes it.
    pub(super) async fn finish<T>(
        &self,
        work: impl Future<Output = Outcome<T>>,
    ) -> Result<T, FetchError> {
        let wait = 2 * self.client.shared().calls.timeout;
        let limited = self.client.unless_stalled(wait, Box::pin(work));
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

    fn era(&self) -> u64 {
        era_of(self.client.revision())
    }

    async fn offsets(&self, is_linearizable: bool) -> Outcome<Offsets> {
        let mode = match is_linearizable {
            true => ReadMode::Linearizable,
            false => ReadMode::Committed,
        };
        let bounds = self.client.bounds_at(self.main, mode, PAST_END);
        let bounds = bounds.await.map_err(failed)?;
        Ok(Offsets { stored: bounds.start..bounds.end, stable_end: bounds.stable_end })
    }

    async fn read(&self, from: u64, size: u32) -> Outcome<compaction::Page> {
        let request = ReadRequest {
            mode: ReadMode::Committed,
            isolation: Isolation::Committed,
            ..ReadRequest::new(from, size)
        };
        let page = self.client.read_isolated(self.main, request).await;
        let page = self.client.complete(page.map_err(failed)?).await;
        let (messages, next) = page.and_then(|it| it.decode()).map_err(failed)?;
        Ok(compaction::Page { messages, next })
    }

    async fn extents(&self, from: u64, size: u32) -> Outcome<Vec<Extent>> {
        let read = self.client.read_stored(self.main, ReadRequest::new(from, size));
        let page = read.await.map_err(failed)?;
        let extent = |block: &Block<'_>| {
            let (it, fragments) = (block.header(), Fragments::of(block));
            Extent {
                offsets: it.first_offset.0..it.next_offset().0,
                size: u64::from(it.size) + fragments.map_or(0, |it| it.body_size() as u64),
                sum: it.sum,
            }
        };
        Ok(page.blocks().map_err(failed)?.iter().map(extent).collect())
    }

    async fn trim(&self, before: u64) -> Outcome<()> {
        // This only frees what a manifest has replaced, which a fenced writer may do too.
        let trimmed = self.client.with_token(0).trim_group(self.main, before).await;
        trimmed.map(drop).map_err(failed)
    }

    async fn trim_fenced(&self, before: u64) -> Outcome<()> {
        let trimmed = self.client.trim_group(self.main, before).await;
        trimmed.map(drop).map_err(failed)
    }

    async fn check_token(&self) -> Outcome<()> {
        let log = main_name(&self.kept_name).expect("the name of a kept log");
        self.client.check_token(log).await.map_err(failed)
    }

    async fn kept_end(&self) -> Outcome<u64> {
        self.client.end_of(self.kept).await.map_err(failed)
    }

    async fn read_kept(&self, from: u64, size: u32) -> Outcome<Vec<Append>> {
        let request = ReadRequest {
            mode: match self.borrows {
                true => ReadMode::AnyReplica,
                false => ReadMode::Linearizable,
            },
            borrows: self.borrows,
            reader: self.reader,
            ..ReadRequest::new(from, size)
        };
        let page = self.client.read_stored(self.kept, request).await.map_err(failed)?;
        let page = self.client.complete(page).await.map_err(failed)?;
        *lock(&self.kept_end) = (!self.borrows).then_some(page.bounds.end);
        Append::of_parts(page.parts().map_err(failed)?.to_vec()).ok_or(Error::Malformed)
    }

    async fn append_kept(&self, at: u64, append: Append) -> Outcome<()> {
        let batch = match append {
            Append::Plain(records) => Batch::new(*records),
            Append::Batch(it) => {
                let totals = it.plain().and_then(|plain| it.visit(&plain, |_| {}));
                let payload = it.to_payload(it.attributes(), it.max_timestamp());
                Batch::encoded(payload, it.count())
                    .large(totals.map_err(|_| Error::Malformed)?.is_large)
            }
        };
        // A fencing token is for the main log.
        let client = self.client.with_token(0);
        let appended = match client.group(&self.kept_name) == Some(self.kept) {
            true => client.append_batch(&self.kept_name, batch.if_end(at)).await,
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
