//! The sequences of an idempotent producer in one partition, and what it is told about a batch.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringwood_core::client::relay::{RefusedReuse, ReplyOrder};
use ringwood_core::limits::PRODUCER_WINDOW;
use ringwood_core::log::block::batch as kafka;
use ringwood_net::client::{AppendError, NotCommittedReason};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::budget::Charge;
use crate::cluster::leaders::Hint;
use crate::cluster::partition::Partition;
use crate::wire::{Code, Error};

/// Kafka's sequences wrap here, and the log's do not.
const SEQUENCE_PERIOD: u64 = 1 << 31;
/// No producer advances half a period within this time.
const SEQUENCE_CACHE_TIME: Duration = Duration::from_secs(30);
/// After this time, a client has sent a failed batch again, perhaps to another listener.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// The memory of a [`Stream`], with its window and its entry in the map.
pub(super) const STREAM_SIZE: usize = 328;

/// The hash of a topic as requests name it, and a partition. Its log may not exist yet.
pub(super) type Destination = (u64, i32);
/// Adds a producer's id and epoch.
pub(crate) type StreamId = (Destination, u64, u32);

/// The batches that an idempotent producer sends to one partition.
pub(super) struct Stream {
    pub(super) id: StreamId,
    /// A recent full sequence, and when the log reported it.
    near: Cell<Option<(u64, Instant)>>,
    /// One permit per append whose reply is unsent. The log recognises a retry of only so many.
    window: Arc<Semaphore>,
    /// The lowest sequence that has failed and that the client will send again, and when it failed.
    failed: Cell<Option<(u64, Instant)>>,
    replies: Cell<ReplyOrder>,
    refused_reuse: Cell<Option<RefusedReuse>>,
    /// `None` if the stream lasts for only one batch.
    pub(super) hint: Option<Cell<Hint>>,
    _memory: Charge,
}

/// A batch's place in its stream.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) sequence: u64,
    /// All earlier batches that this connection has seen are committed.
    pub(super) is_oldest: bool,
}

/// The full sequence that is nearest to a known one.
fn widen(sequence: u32, near: u64) -> u64 {
    let periods =
        near.saturating_add(SEQUENCE_PERIOD / 2).saturating_sub(sequence.into()) / SEQUENCE_PERIOD;
    periods * SEQUENCE_PERIOD + u64::from(sequence)
}

impl Stream {
    /// One that follows an earlier epoch starts at sequence 0.
    pub(super) fn new(
        id: StreamId,
        follows_epoch: bool,
        hint: Option<Cell<Hint>>,
        memory: Charge,
    ) -> Self {
        Self {
            id,
            near: Cell::new(follows_epoch.then(|| (0, Instant::now()))),
            window: Arc::new(Semaphore::new(PRODUCER_WINDOW)),
            failed: Cell::new(None),
            replies: Cell::default(),
            refused_reuse: Cell::new(None),
            hint,
            _memory: memory,
        }
    }

    pub(super) fn on_held(&self, waited: Duration) {
        self.failed.update(|it| it.map(|(sequence, at)| (sequence, at + waited)));
    }

    /// Waits until the window has room, and adds its permit to `permits`.
    pub(super) async fn admit(
        &self,
        partition: Partition<'_>,
        producer: kafka::Producer,
        permits: &mut Vec<OwnedSemaphorePermit>,
    ) -> Result<Position, Error> {
        let sequence = self.full_sequence(partition, producer).await?;
        let is_oldest =
            self.window.available_permits() == PRODUCER_WINDOW && !self.follows_failure(sequence);
        permits.extend(Arc::clone(&self.window).acquire_owned().await);
        Ok(Position { sequence, is_oldest })
    }

    async fn full_sequence(
        &self,
        partition: Partition<'_>,
        producer: kafka::Producer,
    ) -> Result<u64, Error> {
        if let Some((near, at)) = self.near.get()
            && at.elapsed() < SEQUENCE_CACHE_TIME
        {
            return Ok(widen(producer.sequence, near));
        }
        let next = Box::pin(partition.next_sequence(producer)).await.map_err(error_of)?;
        let next = next.unwrap_or(producer.sequence.into());
        self.near.set(Some((next, Instant::now())));
        Ok(widen(producer.sequence, next))
    }

    fn follows_failure(&self, sequence: u64) -> bool {
        let failed = self.failed.get();
        failed.is_some_and(|(failed, at)| failed < sequence && at.elapsed() < RETRY_TIME_MAX)
    }

    /// Returns the batch's full sequence.
    pub(super) fn on_refusal(&self, producer: kafka::Producer) -> u64 {
        let sequence = widen(producer.sequence, self.near.get().map_or(0, |it| it.0));
        self.on_failure(sequence);
        sequence
    }

    pub(super) fn on_refused_reuse(&self, refused: RefusedReuse) {
        self.refused_reuse.set(Some(refused));
    }

    /// See [`RefusedReuse::reusable_offset_max`].
    pub(super) fn reusable_offset_max(&self, sequence: u64) -> Option<u64> {
        self.refused_reuse.get()?.reusable_offset_max(sequence)
    }

    /// Takes each result in the order of the replies, and returns what the producer is told.
    pub(super) fn order_reply<T>(
        &self,
        sequences: Range<u64>,
        mut result: Result<T, Error>,
    ) -> Result<T, Error> {
        let mut replies = self.replies.get();
        match &result {
            Ok(_) => {
                if !replies.on_stored(sequences) {
                    let cause =
                        "the batch is stored, but an earlier one has to be sent again first";
                    result = Err(Error::new(Code::NotEnoughReplicasAfterAppend, cause));
                }
            }
            Err(error) if error.0.is_retriable() => replies.on_failure(sequences),
            Err(_) => {}
        }
        self.replies.set(replies);
        result
    }

    fn on_failure(&self, sequence: u64) {
        if !self.follows_failure(sequence) {
            self.failed.set(Some((sequence, Instant::now())));
        }
    }

    pub(super) fn on_success(&self, sequence: u64) {
        self.failed.update(|it| it.filter(|(failed, _)| *failed > sequence));
    }

    /// A gap behind a failed batch closes when the client retries both. Clients treat a gap as fatal
    /// or start a new epoch, so it is reported as a failure that they retry. `may_close` says whether
    /// another listener may still store the batch before this one.
    pub(super) fn settle(
        &self,
        sequence: u64,
        error: Error,
        may_close: impl FnOnce() -> bool,
        is_restored: bool,
    ) -> Error {
        let error = match error.0 {
            Code::OutOfOrderSequenceNumber if !self.follows_failure(sequence) && !may_close() => {
                // The log has not let the producer skip its lost batches. With this code, clients start a new epoch.
                let cause =
                    "the partition was restored or recovered without the producer's last batches";
                return if is_restored {
                    Error::new(Code::UnknownProducerId, cause)
                } else {
                    error
                };
            }
            Code::OutOfOrderSequenceNumber | Code::UnknownProducerId => {
                Error::new(Code::NotEnoughReplicas, "an earlier batch has to be sent again first")
            }
            _ => error,
        };
        if error.0.is_retriable() {
            self.on_failure(sequence);
        }
        error
    }
}

pub(super) fn error_of(error: AppendError) -> Error {
    let code = match error {
        // A batch that is too old may never have been stored, so it is not reported as a duplicate.
        AppendError::SequenceGap { .. }
        | AppendError::SequenceConflict
        | AppendError::SequenceTooOld => Code::OutOfOrderSequenceNumber,
        AppendError::BatchTooLarge => {
            let cause =
                "until `ringwood cluster upgrade`, a batch holds at most 1 MiB after decompression";
            return Error::new(Code::MessageTooLarge, cause);
        }
        AppendError::KeyTooLarge
        | AppendError::HeadersTooLarge
        | AppendError::NotCommitted(NotCommittedReason::RecordTooLarge) => Code::MessageTooLarge,
        // The log cannot tell a fenced producer from one that has not added the partition.
        AppendError::StaleEpoch { .. } | AppendError::NoTransaction => Code::InvalidProducerEpoch,
        AppendError::InTransaction => Code::InvalidTxnState,
        AppendError::UnknownProducer => Code::UnknownProducerId,
        AppendError::StaleToken { .. } | AppendError::NotUpgraded => Code::PolicyViolation,
        AppendError::NotCommitted(NotCommittedReason::UnknownLog) => Code::UnknownTopicOrPartition,
        AppendError::NotCommitted(NotCommittedReason::Malformed) => Code::InvalidRecord,
        AppendError::NotCommitted(NotCommittedReason::DiskFull) => Code::KafkaStorageError,
        AppendError::Abandoned { may_be_stored: false } => Code::NotLeaderOrFollower,
        _ => Code::RequestTimedOut,
    };
    Error::new(code, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::{Owner, Pool};

    #[test]
    fn sequences_are_widened_across_the_wrap_in_both_directions() {
        for near in [0, 5, SEQUENCE_PERIOD - 1, SEQUENCE_PERIOD, 7 * SEQUENCE_PERIOD + 3] {
            for full in [near.saturating_sub(50_000), near, near + 50_000] {
                assert_eq!(widen((full % SEQUENCE_PERIOD) as u32, near), full);
            }
        }
    }

    #[test]
    fn a_gap_is_final_only_if_no_retry_can_close_it() {
        use Code::{NotEnoughReplicas, OutOfOrderSequenceNumber, UnknownProducerId};
        let gap = || AppendError::SequenceGap { expected: 0 };
        // The sequence of an earlier failure, the log's error for sequence 5, whether another listener may
        // have the batch before it, and whether the log was restored.
        for (failed, error, may_close, is_restored, expected) in [
            (None, gap(), false, false, OutOfOrderSequenceNumber),
            (None, gap(), true, false, NotEnoughReplicas),
            (Some(4), gap(), false, false, NotEnoughReplicas),
            (Some(5), gap(), false, false, OutOfOrderSequenceNumber),
            (None, gap(), false, true, UnknownProducerId),
            (Some(4), gap(), false, true, NotEnoughReplicas),
            (None, AppendError::SequenceTooOld, false, false, OutOfOrderSequenceNumber),
            (None, AppendError::UnknownProducer, false, false, NotEnoughReplicas),
            (Some(4), AppendError::NoTransaction, true, true, Code::InvalidProducerEpoch),
        ] {
            let memory = Pool::new(1, 1).charge(&Owner::Anonymous, 0);
            let stream = Stream::new(((0, 0), 1, 0), false, None, memory);
            failed.into_iter().for_each(|it| stream.on_failure(it));
            let case = format!("{failed:?} {error:?} {may_close} {is_restored}");
            let told = stream.settle(5, error_of(error), || may_close, is_restored);
            assert_eq!(told.0, expected, "{case}");
        }
    }
}
