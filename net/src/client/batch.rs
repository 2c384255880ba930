//! Fenced, conditional and atomic appends.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::client::relay::{PRODUCER_TIMEOUT_MIN, Relay, SenderEvent};
use ringwood_core::client::{Options, Sequencing};
use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::Nanos;

use super::queue::{Command, Content, LogQueue};
use super::{AppendError, Client, Message, Outcome, Pending};

/// Records that commit together, at adjacent offsets, or not at all. A batch holds up to 1 MiB. One with
/// a larger record holds up to the log's [limit](super::admin::LogOptions::max_record_size).
#[derive(Clone, Debug)]
#[must_use]
pub struct Batch {
    messages: Vec<Message>,
    /// In place of messages: the payload of a Kafka batch, and its number of records.
    kafka: Option<(Bytes, u32)>,
    options: Options,
    starts_anywhere: bool,
}

impl Batch {
    /// A batch of [`Record`](crate::Record)s, [`Message`]s or plain values.
    pub fn new(messages: impl IntoIterator<Item: Into<Message>>) -> Self {
        Self {
            messages: messages.into_iter().map(Into::into).collect(),
            kafka: None,
            options: Options::default(),
            starts_anywhere: false,
        }
    }

    /// Commits only if the first record gets this offset.
    pub fn if_end(mut self, offset: u64) -> Self {
        self.options.conditions.if_end = Some(offset);
        self
    }

    /// Appends under the caller's producer instead of the client's, so that any client can retry the
    /// batch and get its first offset. That works for the producer's last eight batches.
    ///
    /// `sequence` counts records from 0 in each epoch, and a higher epoch fences a lower one. The batches
    /// of one producer are stored in the order of their sequences.
    pub fn sequenced(mut self, producer: u64, epoch: u32, sequence: u64) -> Self {
        self.options.conditions.operation = Operation::Sequenced;
        self.options.sequencing = Sequencing { producer, epoch, sequence };
        self
    }

    /// With [`sequenced`](Self::sequenced): if the log does not know the producer, it accepts any
    /// sequence. Use it for one batch after [`AppendError::UnknownProducer`]. A batch that was stored
    /// before the producer's eviction is stored again.
    pub fn start_anywhere(mut self) -> Self {
        self.starts_anywhere = true;
        self
    }

    /// A sequenced batch gets no time, because its retry must have the same bytes.
    pub(super) fn stamp(&mut self, time: i64) {
        if self.options.conditions.operation != Operation::Sequenced {
            super::log::stamp(&mut self.messages, time);
        }
    }
}

#[doc(hidden)]
impl Batch {
    /// A Kafka batch, from `log::block::batch::Batch::to_payload`.
    pub fn encoded(payload: Bytes, record_count: u32) -> Self {
        Self { kafka: Some((payload, record_count)), ..Self::new(Vec::<Message>::new()) }
    }

    /// With [`encoded`](Self::encoded): whether it is stored as a large append, which needs feature level 3.
    pub fn large(mut self, is_large: bool) -> Self {
        self.options.conditions.is_large = is_large;
        self
    }

    /// Lengthens the client's append timeout for this batch.
    pub fn with_extra_time(mut self, time: Duration) -> Self {
        self.options.extra_time = super::nanos(time);
        self
    }

    /// The batch is appended for a Kafka producer.
    pub fn relayed(mut self, relay: Relay) -> Self {
        self.options.relay = Some(relay);
        self
    }

    /// With [`encoded`](Self::encoded): the batch is stored although its producer's newest one has the same
    /// sequence, if that one starts at or below this offset.
    pub fn reusing(mut self, offset: u64) -> Self {
        self.options.conditions.reuses = Some(offset);
        self
    }

    /// With [`sequenced`](Self::sequenced): the batch belongs to its producer's open transaction.
    pub fn transactional(mut self) -> Self {
        self.options.conditions.is_transactional = true;
        self
    }
}

/// Lower level: a batch that is durable on a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// The offset of its first record.
    pub offset: u64,
    /// The term of the leader that acknowledged it.
    pub term: u64,
}

/// Lower level: a future for a batch's result. Dropping it does not cancel the append.
#[derive(Debug)]
#[must_use = "the result says whether the batch is in the log"]
pub struct PendingBatch {
    pub(super) first: Pending,
    pub(super) count: u64,
}

impl PendingBatch {
    /// The outcome of its first record, which the others share.
    #[doc(hidden)]
    pub fn into_first(self) -> Pending {
        self.first
    }
}

impl Future for PendingBatch {
    type Output = Result<Committed, AppendError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(Pin::new(&mut self.first).poll(cx)) {
            Outcome::Committed { offset, term, .. } => Ok(Committed { offset, term }),
            _ => Err(self.first.error_for(self.count).expect("it has failed")),
        })
    }
}

impl Client {
    /// A clone whose appends and [trims](Self::trim) carry a fencing token; 0 means none. Once a log has committed a token, it
    /// always refuses lower ones, with `Fenced` or [`AppendError::StaleToken`].
    #[must_use]
    pub fn with_token(&self, token: u64) -> Self {
        Self { token, ..self.clone() }
    }

    /// Raises a log's fencing token without a record. On success, no append with a lower token can
    /// commit after the log's present end, and no such [trim](Self::trim) can take effect.
    ///
    /// # Errors
    /// [`AppendError::StaleToken`] if the log's token is higher. Token 0 changes nothing, and so reads
    /// the current one.
    pub async fn fence(&self, log: &str, token: u64) -> Result<(), AppendError> {
        self.raise_token(log, token).await?;
        match self.group(log).and_then(|id| self.compacted(log, id)) {
            Some(compacted) if token > 0 => Box::pin(compacted.interrupt_trims()).await,
            _ => Ok(()),
        }
    }

    pub(super) async fn raise_token(&self, log: &str, token: u64) -> Result<(), AppendError> {
        let mut options = Options::default();
        (options.conditions.operation, options.conditions.token) = (Operation::Fence, token);
        let first =
            self.shared().submit(self.shared().log(log), Content::Messages(&mut []), options).await;
        let current = PendingBatch { first, count: 0 }.await?.offset;
        if current > token { Err(AppendError::StaleToken { current }) } else { Ok(()) }
    }

    /// Like [`enqueue`](Self::enqueue), for a record with attributes.
    pub async fn enqueue_message(&self, log: &str, message: Message) -> Pending {
        self.enqueue_in(self.shared().log_to_append(log), &mut [message]).await
    }

    /// Queues records under this handle's token.
    pub(super) fn enqueue_in(
        &self,
        queue: Option<Arc<LogQueue>>,
        messages: &mut [Message],
    ) -> impl Future<Output = Pending> {
        let mut options = Options::default();
        options.conditions.token = self.token;
        self.shared().submit(queue, Content::Messages(messages), options)
    }

    /// Appends a batch and waits for its result.
    ///
    /// # Errors
    /// See [`AppendError`]. Retries until the append timeout.
    pub async fn append_batch(&self, log: &str, batch: Batch) -> Result<Committed, AppendError> {
        self.enqueue_batch(log, batch).await.await
    }

    /// Queues a batch, waiting only for queue space, so that several can be in flight. Cancel safe.
    pub async fn enqueue_batch(&self, log: &str, batch: Batch) -> PendingBatch {
        self.enqueue_batch_in(self.shared().log_to_append(log), batch).await
    }

    pub(super) async fn enqueue_batch_in(
        &self,
        queue: Option<Arc<LogQueue>>,
        batch: Batch,
    ) -> PendingBatch {
        let Batch { mut messages, kafka, mut options, starts_anywhere } = batch;
        options.conditions.token = self.token;
        if starts_anywhere && options.conditions.operation == Operation::Sequenced {
            options.conditions.operation = Operation::Resumed;
        }
        let content = match kafka {
            Some((payload, count)) => Content::Kafka(payload, count),
            None => Content::Messages(&mut messages),
        };
        let (shared, count) = (self.shared(), content.count() as u64);
        let first = match count {
            0 => Pending::refused(AppendError::EmptyBatch),
            _ => shared.submit(queue, content, options).await,
        };
        PendingBatch { first, count }
    }

    /// The sequence that the log's leader expects next from a producer in this epoch.
    ///
    /// # Errors
    /// [`AppendError::UnknownProducer`], [`AppendError::StaleEpoch`], or a timeout.
    pub async fn next_sequence(
        &self,
        log: &str,
        producer: u64,
        epoch: u32,
    ) -> Result<u64, AppendError> {
        // No producer reaches this sequence, so it is always refused. The repetition is for a lost reply.
        let ask = || self.append_batch(log, Batch::new([""]).sequenced(producer, epoch, u64::MAX));
        let result = match ask().await {
            Err(AppendError::Unknown(_)) => ask().await,
            result => result,
        };
        match result.err().unwrap_or(AppendError::SequenceConflict) {
            AppendError::SequenceGap { expected } => Ok(expected),
            error => Err(error),
        }
    }
}

#[doc(hidden)]
impl Client {
    /// The shortest time in which a Kafka producer is assumed to give up, with the nodes' distance.
    #[must_use]
    pub fn producer_timeout(&self) -> Nanos {
        super::nanos(self.with_distance(Duration::from_nanos(PRODUCER_TIMEOUT_MIN.0)))
    }

    /// When the latest pause of the process ended, as far as the client has noticed; 0 if there was none.
    #[must_use]
    pub fn resumed_at(&self) -> Nanos {
        Nanos(self.shared().resumed_at.load(Ordering::Relaxed))
    }

    /// Changes the reach of the [relayed](Batch::relayed) batches that one sender has queued so far.
    pub fn on_sender_event(&self, event: SenderEvent) {
        self.shared().command(Command::Sender { event, silence_max: self.producer_timeout() });
    }
}
