//! One log: append, read, follow and trim it. Start with [`Client::log`].
//!
//! ```no_run
//! # async fn run(client: ringwood_net::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use ringwood_net::Record;
//!
//! let orders = client.log("orders");
//! orders.create_if_missing().await?;
//! orders.append(Record::new("paid").with_key("order-1")).await?;
//!
//! let mut records = orders.read(..).await?;
//! while let Some(record) = records.next().await? {
//!     println!("{}: {:?}", record.offset, record.text());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Reads leave out the records of open and aborted Kafka transactions, their markers, and the records that
//! compaction has removed. Offsets can therefore have gaps.

mod read;
mod record;

use std::ops::{Bound, RangeBounds};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use ringwood_core::topology::main_name;

pub use self::read::{Reader, Tail};
pub use self::record::Record;
pub(super) use self::record::stamp;
use super::NotCommittedReason::{NotLeader, UnknownLog};
use super::admin::{Check, LogOptions};
use super::queue::LogQueue;
use super::{
    AppendError, Batch, CatalogError, Client, FetchError, Message, Pending, PendingBatch, ReadMode,
    Start,
};
use crate::clock;
use crate::threading::lock;

/// A handle to the log of one name, cheap to clone. See the [module](self) for an example.
///
/// It shares its client's connections, settings and [fencing token](Client::with_token). Every call can be
/// [cancelled](super#cancellation).
#[derive(Clone, Debug)]
pub struct Log {
    client: Client,
    name: Arc<str>,
    /// Where the name last led.
    queue: Arc<Mutex<Option<Arc<LogQueue>>>>,
}

impl Client {
    /// A handle to the log of this name, which need not exist yet. Sends no request.
    #[must_use]
    pub fn log(&self, name: &str) -> Log {
        Log { client: self.clone(), name: name.into(), queue: Arc::default() }
    }
}

impl Log {
    /// The log's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Creates the log with the default settings, unless it exists. Returns whether this call created it.
    ///
    /// Any number of programs may call it at once: one creates the log, and all can use it when the call
    /// returns. An existing log needs no grant. It waits for as long as the catalog is busy with other changes.
    ///
    /// # Errors
    /// See [`CatalogError`]. The call can be repeated after any error.
    pub async fn create_if_missing(&self) -> Result<bool, CatalogError> {
        self.create_if_missing_with(LogOptions::default()).await
    }

    /// Like [`create_if_missing`](Self::create_if_missing), with settings for a new log. An existing log
    /// keeps its own.
    ///
    /// # Errors
    /// See [`CatalogError`]. The call can be repeated after any error.
    pub async fn create_if_missing_with(&self, options: LogOptions) -> Result<bool, CatalogError> {
        let (client, name) = (&self.client, self.name());
        loop {
            // Logs keep working while the catalog has no quorum, so a program must be able to start then.
            let _ = client.refresh().await;
            client.shared().calls.require_open().await?;
            let (revision, cluster) = (client.revision(), client.shared().cluster());
            if main_name(name).is_none() && cluster.logs.iter().any(|it| it.name == name) {
                return Ok(false);
            }
            match client.create_logs([name], options).await {
                Err(CatalogError::Refused(it)) if it.check == Check::Duplicate => {
                    return client.refresh().await.map(|()| false);
                }
                // The catalog works, but other changes came first.
                Err(CatalogError::Unavailable(_)) if client.revision() > revision => {}
                created => return created.map(|()| true),
            }
        }
    }

    /// Appends a [`Record`] or a plain value, and returns its offset once a majority of the replicas has
    /// it on disk. If the future is dropped, the record may still be stored.
    ///
    /// A record without a timestamp gets the present time.
    ///
    /// # Errors
    /// The record is not stored, unless [`AppendError::may_be_stored`]. Retries until the append timeout,
    /// without storing the record twice.
    pub async fn append(&self, record: impl Into<Record>) -> Result<u64, AppendError> {
        self.enqueue(record).await.await
    }

    /// Queues a record, waiting only for [queue space](super::ClientBuilder::queue_bytes), so that many can
    /// be in flight. Cancel safe: nothing is appended if this future is dropped.
    ///
    /// Records are stored in the order in which they were queued. One can fail while later ones succeed,
    /// unless the client has [`stop_on_failure`](super::ClientBuilder::stop_on_failure).
    ///
    /// ```no_run
    /// # async fn run(orders: ringwood_net::Log) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut appends = Vec::new();
    /// for number in 0..10_000 {
    ///     appends.push(orders.enqueue(format!("order {number}")).await);
    /// }
    /// for append in appends {
    ///     println!("stored at offset {}", append.await?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn enqueue(&self, record: impl Into<Record>) -> PendingAppend {
        let mut messages = [Message::from(record.into())];
        stamp(&mut messages, clock::date_millis().cast_signed());
        let first = match self.find_queue().await {
            Ok(queue) => self.client.enqueue_in(Some(queue), &mut messages).await,
            Err(error) => Pending::refused(error),
        };
        PendingAppend(PendingBatch { first, count: 1 })
    }

    /// Appends all records of a [`Batch`] or none, and returns the offset of the first. If the future is
    /// dropped, they may still be stored.
    ///
    /// Records without a timestamp get the present time, unless the batch is [sequenced](Batch::sequenced).
    ///
    /// # Errors
    /// As for [`append`](Self::append), and [`AppendError::EndMismatch`] for a [condition](Batch::if_end).
    pub async fn append_batch(&self, batch: Batch) -> Result<u64, AppendError> {
        self.enqueue_batch(batch).await.await
    }

    /// Like [`enqueue`](Self::enqueue), for a batch.
    pub async fn enqueue_batch(&self, mut batch: Batch) -> PendingAppend {
        batch.stamp(clock::date_millis().cast_signed());
        PendingAppend(match self.find_queue().await.map_err(Pending::refused) {
            Ok(queue) => self.client.enqueue_batch_in(Some(queue), batch).await,
            Err(first) => PendingBatch { first, count: 1 },
        })
    }

    /// Waits until every record that the client has queued for this log has its outcome. Cancel safe.
    ///
    /// # Errors
    /// The first failure of the client's appends to this log since the previous flush. Only one flush reports it,
    /// so tasks that share a log should await their own appends. A log that is created again starts afresh.
    /// Failures from before the log existed count too, for up to a million such names.
    pub async fn flush(&self) -> Result<(), AppendError> {
        self.discover().await.or(Err(AppendError::NotCommitted(NotLeader)))?;
        self.client.shared().flush(&self.name).await
    }

    /// Locks out the writers with a lower token, and returns a handle whose appends and trims carry this one.
    /// A new leader calls it before it reads the log. If the future is dropped, the token may still be raised.
    ///
    /// # Errors
    /// [`AppendError::StaleToken`] if the log's token is higher. The call can be repeated after any error.
    pub async fn fence(&self, token: u64) -> Result<Self, AppendError> {
        self.discover().await.or(Err(AppendError::NotCommitted(NotLeader)))?;
        self.client.fence(&self.name, token).await?;
        Ok(self.client.with_token(token).log(&self.name))
    }

    async fn find_queue(&self) -> Result<Arc<LogQueue>, AppendError> {
        if let Some(queue) = self.queue() {
            return Ok(queue);
        }
        let reason = self.discover().await.map_or(NotLeader, |()| UnknownLog);
        self.client.shared().log_or_fail(&self.name, reason)
    }

    fn queue(&self) -> Option<Arc<LogQueue>> {
        let mut queue = lock(&self.queue);
        if queue.as_ref().is_none_or(|it| it.is_retired.load(Ordering::Relaxed)) {
            *queue = self.client.shared().log(&self.name);
        }
        queue.clone()
    }

    /// Reads the records in a range of offsets, such as `5..10`, `5..` or `..`. A range without a start
    /// begins at the oldest record kept, and includes every append acknowledged before the trim that made it the oldest.
    /// If a later trim removes the whole range, or a record after the first that was read, the reader fails with
    /// [`FetchError::Trimmed`].
    ///
    /// The reader includes every append acknowledged before this call, and does not wait for later ones. It
    /// stops before the oldest open Kafka transaction.
    ///
    /// # Errors
    /// [`FetchError::BeyondEnd`] if the range starts past the log's end. Retries until the request timeout.
    pub async fn read(&self, offsets: impl RangeBounds<u64>) -> Result<Reader, FetchError> {
        let start = match offsets.start_bound() {
            Bound::Included(offset) => Start::Offset(*offset),
            Bound::Excluded(offset) => Start::Offset(offset.saturating_add(1)),
            Bound::Unbounded => Start::Oldest,
        };
        let end = offsets.end_bound().cloned();
        Reader::open(self.clone(), start, end).await
    }

    /// Like [`read`](Self::read), from a place such as a time to the log's end.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn read_from(&self, start: Start) -> Result<Reader, FetchError> {
        Reader::open(self.clone(), start, Bound::Unbounded).await
    }

    /// Follows the log from its oldest record, its end or a time. This call finds the place, so a tail from the
    /// end gets every record that is appended afterwards.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn tail_from(&self, start: Start) -> Result<Tail, FetchError> {
        Tail::open(self.clone(), start).await
    }

    /// Follows the log from an offset on. See also [`tail_from`](Self::tail_from).
    pub fn tail(&self, from: u64) -> Tail {
        Tail::new(self.clone(), from, ReadMode::Committed)
    }

    /// Like [`tail`](Self::tail), but reads the replica of the client's [own node](crate::Node::client_builder),
    /// or else any replica. It returns only committed records, but can lag without bound.
    ///
    /// For a read barrier, get the [`end_offset`](Self::end_offset), and call [`Tail::next_batch`] until
    /// [`Tail::offset`] has reached it.
    pub fn tail_local(&self, from: u64) -> Tail {
        Tail::new(self.clone(), from, ReadMode::AnyReplica)
    }

    /// The lowest offset that can be read.
    ///
    /// # Errors
    /// See [`FetchError`]. Retries until the request timeout.
    pub async fn start_offset(&self) -> Result<u64, FetchError> {
        self.discover().await?;
        self.client.start_offset(&self.name).await
    }

    /// The offset after the last record. Includes every append acknowledged before this call.
    ///
    /// # Errors
    /// See [`FetchError`]. Retries until the request timeout.
    pub async fn end_offset(&self) -> Result<u64, FetchError> {
        self.discover().await?;
        self.client.end_offset(&self.name).await
    }

    /// Discards the records before an offset, and returns the log's start offset. Idempotent. It carries the
    /// handle's [fencing token](Self::fence), if there is one. If the future is dropped, it may still take effect.
    ///
    /// # Errors
    /// As for [`Client::trim`].
    pub async fn trim(&self, before: u64) -> Result<u64, FetchError> {
        self.discover().await?;
        self.client.trim(&self.name, before).await
    }
}

#[doc(hidden)]
impl Log {
    /// Like [`Client::enqueue_message`], without looking up the name.
    pub async fn enqueue_message(&self, message: Message) -> Pending {
        self.client.enqueue_in(self.queue(), &mut [message]).await
    }

    /// Asks the catalog about an unknown name, because another client may just have created the log.
    /// Fails if no majority says whether it exists.
    pub async fn discover(&self) -> Result<(), FetchError> {
        if self.client.group(&self.name).is_some() {
            return Ok(());
        }
        match Box::pin(self.client.refresh()).await {
            Err(CatalogError::Unavailable(_)) => Err(FetchError::NoLeader),
            Err(CatalogError::Unreachable(_)) => Err(FetchError::Unreachable),
            _ => Ok(()),
        }
    }
}

/// A future for a queued record's offset. See [`Log::enqueue`]. Dropping it does not cancel the append.
#[derive(Debug)]
#[must_use = "the append may fail; await this to find out"]
pub struct PendingAppend(PendingBatch);

impl Future for PendingAppend {
    type Output = Result<u64, AppendError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map_ok(|it| it.offset)
    }
}
