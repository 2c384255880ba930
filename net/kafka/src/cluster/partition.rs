//! What the listener asks of a partition's log: its bounds, a read, an append and a transaction step.

use std::time::Duration;

use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_core::log::block::batch::Producer;
use ringwood_net::client::{
    AppendError, Batch, Client, Ends, FetchError, Page, PendingBatch, ReadMode, ReadRequest,
    StoredMessage, Ticket, TransactionStep,
};

/// The log that a partition's name had when it was looked up.
#[derive(Clone, Copy)]
pub(crate) struct Partition<'a> {
    client: &'a Client,
    pub(crate) log: &'a str,
    pub(crate) id: GroupId,
}

impl<'a> Partition<'a> {
    pub(crate) fn new(client: &'a Client, log: &'a str, id: GroupId) -> Self {
        Self { client, log, id }
    }

    pub(crate) fn find(client: &'a Client, log: &'a str) -> Result<Self, FetchError> {
        let id = client.log_id(log).ok_or(FetchError::UnknownLog)?;
        Ok(Self { client, log, id })
    }

    /// False once its topic is deleted, also if that is created again.
    pub(crate) fn is_current(self) -> bool {
        self.client.log_id(self.log) == Some(self.id)
    }

    pub(crate) async fn start(self) -> Result<u64, FetchError> {
        self.client.start_offset(self.log).await
    }

    pub(crate) async fn end(self) -> Result<u64, FetchError> {
        self.client.end_offset(self.log).await
    }

    /// The end, the stable end and the open transactions.
    pub(crate) async fn ends(self) -> Result<Ends, FetchError> {
        self.client.ends(self.id).await
    }

    /// The same without a quorum round. The request starts at once.
    pub(crate) fn recent_ends(self) -> impl Future<Output = Result<Ends, FetchError>> + use<> {
        self.client.recent_ends(self.id)
    }

    /// A lower bound of the start, in one request. `end` is a recent end, where a read finds few records.
    pub(crate) async fn recent_start(self, end: u64) -> Result<u64, FetchError> {
        match self.read(request(end, 1, Isolation::None)).await {
            Err(FetchError::Trimmed { first_offset }) => Ok(first_offset),
            page => Ok(page?.bounds.start),
        }
    }

    /// Starts a read at once. An offset past the end resets the consumer, so a majority must confirm it.
    /// The page's parts are valid, unless it lacks [fragments](Page::fragments).
    pub(crate) fn read(
        self,
        request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + use<> {
        validated(self.client.read_confirmed(self.log, self.id, request))
    }

    /// The same from this node's replica, however old that is.
    pub(crate) fn read_replica(
        self,
        mut request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + use<> {
        request.mode = ReadMode::AnyReplica;
        validated(self.client.read_incomplete(self.log, self.id, request))
    }

    /// Reads the fragments that a page lacks. Its parts are then valid.
    pub(crate) async fn complete(self, page: Page) -> Result<Page, FetchError> {
        validated(self.client.complete(page)).await
    }

    /// The first offset whose record has at least this timestamp.
    pub(crate) async fn offset_at(
        self,
        time: i64,
        waits_for_archive: bool,
    ) -> Result<Option<u64>, FetchError> {
        match waits_for_archive {
            true => self.client.offset_at_time(self.log, time).await,
            false => self.client.offset_at_time_within(self.log, time, Duration::ZERO).await,
        }
    }

    pub(crate) async fn timestamp_at(self, offset: u64) -> Result<Option<i64>, FetchError> {
        let read = self.client.read_page(self.log, self.id, ReadRequest::new(offset, 1));
        let (records, _) = read.await?.decode::<StoredMessage>()?;
        Ok(records.first().and_then(|it| it.message.timestamp))
    }

    /// Returns the new start.
    pub(crate) async fn trim(self, before: u64) -> Result<u64, FetchError> {
        self.client.trim(self.log, before).await
    }

    pub(crate) async fn append(self, batch: Batch) -> PendingBatch {
        self.client.enqueue_batch(self.log, batch).await
    }

    /// The sequence that the log expects of a producer; `None` if it does not know the producer.
    pub(crate) async fn next_sequence(self, it: Producer) -> Result<Option<u64>, AppendError> {
        match self.client.next_sequence(self.log, it.id, it.epoch).await {
            Err(AppendError::UnknownProducer) => Ok(None),
            next => next.map(Some),
        }
    }
}

/// A read from the leader that waits neither for records nor for the archive. Its page must not be kept.
pub(crate) fn request(from: u64, size_max: usize, isolation: Isolation) -> ReadRequest {
    ReadRequest {
        from,
        size_max: size_max.min(FETCH_SIZE_MAX as usize) as u32,
        wait: Duration::ZERO,
        mode: ReadMode::Committed,
        isolation,
        fails_fast: true,
        is_strict: false,
        borrows: true,
        reader: 0,
    }
}

async fn validated(
    read: impl Future<Output = Result<Page, FetchError>>,
) -> Result<Page, FetchError> {
    let page = read.await?;
    if page.fragments().is_none() && page.kept_records().is_empty() {
        page.parts()?;
    }
    Ok(page)
}

/// Takes a step of a producer's transaction. The coordinator stores logs by id, so this needs no name.
/// Returns false if the step of another transaction has overtaken it, so that it needs a new ticket.
pub(crate) async fn transact(
    client: &Client,
    log: GroupId,
    step: TransactionStep,
    (producer, epoch): (u64, u32),
    ticket: Ticket,
) -> Result<bool, AppendError> {
    match client.transact(log, step, producer, epoch, ticket).await {
        Err(AppendError::StaleTicket { token }) if token == ticket.token => Ok(false),
        // Another epoch is open, so this one is not.
        Err(AppendError::StaleEpoch { .. }) if step != TransactionStep::Begin => Ok(true),
        result => result.map(|()| true),
    }
}
