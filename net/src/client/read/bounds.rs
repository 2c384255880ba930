//! Where a log starts and ends.
//!
//! The protocol has no request for that. A fetch past the end is refused with the end offset, or, if the log
//! has had a transaction and the request has an isolation level, answered with the open transactions.

use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::OpenTransaction;

use super::ReadRequest;
use crate::client::{Client, FetchError, ReadMode};

/// No log reaches this offset, so a fetch of it reads no block and needs no grant.
pub(super) const PAST_END: u64 = u64::MAX;

/// The offsets of a log at one moment.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// No record is below this offset.
    pub start: u64,
    /// The first offset of the oldest open transaction, but not below `start`; or else `end`.
    pub stable_end: u64,
    /// Offset after the last record.
    pub end: u64,
}

/// The end of a log, and the transactions that are open there.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ends {
    /// As in [`Bounds`].
    pub stable_end: u64,
    pub end: u64,
    /// `None` if the log has never had a transaction.
    pub open: Option<Vec<OpenTransaction>>,
}

impl Client {
    /// The offset after the last record. Includes every append acknowledged before this call.
    ///
    /// # Errors
    /// See [`FetchError`]. Retries until the request timeout.
    pub async fn end_offset(&self, log: &str) -> Result<u64, FetchError> {
        self.end_of(self.known_id(log)?).await
    }

    pub(super) async fn end_of(&self, log: GroupId) -> Result<u64, FetchError> {
        let ends = self.probe(log, ReadMode::Linearizable, Isolation::None);
        Ok(ends.await?.end)
    }

    fn probe(
        &self,
        log: GroupId,
        mode: ReadMode,
        isolation: Isolation,
    ) -> impl Future<Output = Result<Ends, FetchError>> + Send + use<> {
        let read = self.read_stored(log, empty_request(PAST_END, mode, isolation));
        async move {
            match read.await {
                Ok(page) => Ok(Ends {
                    stable_end: page.bounds.stable_end,
                    end: page.bounds.end,
                    open: page.stability.map(|it| it.open),
                }),
                Err(FetchError::BeyondEnd { end_offset: end }) => {
                    Ok(Ends { stable_end: end, end, open: None })
                }
                Err(error) => Err(error),
            }
        }
    }

    /// Only a fetch within the log reports all bounds. This one starts at once, and takes a single request if
    /// `guess` is within the log. It reads a block unless `guess` is the end.
    pub(super) fn bounds_at(
        &self,
        log: GroupId,
        mode: ReadMode,
        guess: u64,
    ) -> impl Future<Output = Result<Bounds, FetchError>> + Send + use<> {
        let client = self.clone();
        let read =
            move |from| client.read_stored(log, empty_request(from, mode, Isolation::Uncommitted));
        let mut pending = read(guess);
        async move {
            loop {
                pending = match pending.await {
                    Err(FetchError::BeyondEnd { end_offset }) => read(end_offset),
                    Err(FetchError::Trimmed { .. }) => read(PAST_END),
                    page => return Ok(page?.bounds),
                };
            }
        }
    }
}

#[doc(hidden)]
impl Client {
    /// Includes every append and transaction step acknowledged before this call.
    pub async fn ends(&self, log: GroupId) -> Result<Ends, FetchError> {
        self.probe(log, ReadMode::Linearizable, Isolation::Uncommitted).await
    }

    /// The ends that the leader knows of, without asking its followers. The request starts at once.
    pub fn recent_ends(
        &self,
        log: GroupId,
    ) -> impl Future<Output = Result<Ends, FetchError>> + Send + use<> {
        self.probe(log, ReadMode::Committed, Isolation::Uncommitted)
    }

    /// The bounds of a log's blocks, regardless of its kept log.
    pub async fn stored_bounds(&self, log: GroupId) -> Result<Bounds, FetchError> {
        self.bounds_at(log, ReadMode::Linearizable, PAST_END).await
    }
}

fn empty_request(from: u64, mode: ReadMode, isolation: Isolation) -> ReadRequest {
    ReadRequest { mode, isolation, ..ReadRequest::new(from, 0) }
}
