//! Produce and InitProducerId. A producer's id, epoch and sequence go to the log unchanged, so a retry
//! is recognised by any listener and under any leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{InitProducerIdResponse, ProduceResponse};
use ringwood_core::id::GroupId;
use ringwood_core::limits::{APPEND_PAYLOAD_SIZE_MAX, GROUP_COUNT_MAX};
use ringwood_net::client::{AppendError, Batch, Message, NotCommittedReason, PendingBatch};
use ringwood_net::clock;

use crate::Broker;
use crate::metadata::log_name;
use crate::wire::request::ByPartition;
use crate::wire::{Code, Error, batch, status, text};

/// Kafka's sequences wrap here, and the log's do not.
const SEQUENCE_PERIOD: u64 = 1 << 31;
/// No producer advances half a period within this time.
const SEQUENCE_CACHE_TIME: Duration = Duration::from_secs(30);
/// The length that precedes each record in an append.
const RECORD_PREFIX_SIZE: usize = 4;

/// The state of one connection.
#[derive(Default)]
pub(crate) struct Producer {
    /// A recent sequence for each log, producer and epoch.
    sequences: BTreeMap<(GroupId, u64, u32), (u64, Instant)>,
}

/// The appends of one batch, with their record counts.
type Parts = Vec<(PendingBatch, u64)>;

/// A request whose batches are on their way.
pub(crate) struct Submitted {
    wants_reply: bool,
    topics: ByPartition<Result<Parts, Error>>,
}

pub(crate) fn init_producer(is_transactional: bool) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    match is_transactional {
        true => response
            .with_error_code(Error::no_transactions().0.code())
            .with_producer_epoch(-1),
        false => response.with_producer_id((clock::random_u64() >> 1).max(1).cast_signed().into()),
    }
}

/// The full sequence that is nearest to a known one.
fn widen(sequence: u32, near: u64) -> u64 {
    let periods = near
        .saturating_add(SEQUENCE_PERIOD / 2)
        .saturating_sub(sequence.into())
        / SEQUENCE_PERIOD;
    periods * SEQUENCE_PERIOD + u64::from(sequence)
}

/// How many messages fit in one append. Stored records are a little larger than Kafka's, so a full
/// batch of small ones needs two appends. A retry is split at the same places.
fn fitting_count(messages: &[Message]) -> usize {
    let mut size = 0;
    let fits = |message: &&Message| {
        size += RECORD_PREFIX_SIZE + message.size();
        size <= APPEND_PAYLOAD_SIZE_MAX
    };
    messages.iter().take_while(fits).count().max(1)
}

impl Producer {
    pub(crate) async fn submit(
        &mut self,
        broker: &Broker,
        acks: i16,
        topics: ByPartition<Bytes>,
    ) -> Submitted {
        broker.expect_logs(&topics).await;
        let mut submitted = Submitted {
            wants_reply: acks != 0,
            topics: Vec::new(),
        };
        for (topic, partitions) in topics {
            let mut results = Vec::new();
            for (index, records) in partitions {
                results.push(match acks {
                    -1..=1 => (
                        index,
                        self.submit_batch(broker, &log_name(&topic, index), records)
                            .await,
                    ),
                    _ => (index, Err(Code::InvalidRequiredAcks.into())),
                });
                tokio::task::coop::consume_budget().await;
            }
            submitted.topics.push((topic, results));
        }
        submitted
    }

    async fn submit_batch(
        &mut self,
        broker: &Broker,
        log: &str,
        records: Bytes,
    ) -> Result<Parts, Error> {
        let group = broker
            .client
            .log_id(log)
            .ok_or(Code::UnknownTopicOrPartition)?;
        let batch::Produced {
            producer,
            mut messages,
        } = batch::decode(records)?;
        let mut sequence = 0;
        if let Some((id, epoch, short)) = producer {
            let key = (group, id, epoch);
            if self
                .sequences
                .get(&key)
                .is_none_or(|(_, at)| at.elapsed() > SEQUENCE_CACHE_TIME)
            {
                let next = match broker.client.next_sequence(log, id, epoch).await {
                    Err(AppendError::UnknownProducer) => 0,
                    result => result.map_err(error_of)?,
                };
                if self.sequences.len() > GROUP_COUNT_MAX {
                    self.sequences.clear();
                }
                self.sequences.insert(key, (next, Instant::now()));
            }
            sequence = widen(short, self.sequences[&key].0);
        }
        let mut parts = Vec::new();
        while !messages.is_empty() {
            let rest = messages.split_off(fitting_count(&messages));
            let count = messages.len() as u64;
            let mut batch = Batch::new(std::mem::replace(&mut messages, rest));
            if let Some((id, epoch, _)) = producer {
                batch = batch.sequenced(id, epoch, sequence);
            }
            sequence = sequence.saturating_add(count);
            parts.push((broker.client.enqueue_batch(log, batch).await, count));
        }
        Ok(parts)
    }
}

impl Submitted {
    /// The reply, if one is wanted, and whether the connection may stay open. After a timeout it may
    /// not: the following batches would be out of order, which clients treat as fatal.
    pub(crate) async fn finish(self) -> (Option<ProduceResponse>, bool) {
        let (mut response, mut stays_open) = (ProduceResponse::default(), true);
        for (name, partitions) in self.topics {
            let mut topic = TopicProduceResponse::default().with_name(text(&name));
            for (index, parts) in partitions {
                let result = async { first_offset(parts?).await }.await;
                stays_open &= !result
                    .as_ref()
                    .is_err_and(|it| !self.wants_reply || it.0 == Code::RequestTimedOut);
                let mut partition = PartitionProduceResponse::default().with_index(index);
                (partition.error_code, partition.error_message) = status(&result);
                topic
                    .partition_responses
                    .push(partition.with_base_offset(result.unwrap_or(-1)));
            }
            response.responses.push(topic);
        }
        (self.wants_reply.then_some(response), stays_open)
    }
}

/// The offset of the batch's first record, or -1 if its parts are not known to be adjacent.
async fn first_offset(parts: Parts) -> Result<i64, Error> {
    let (mut starts, mut before) = (Vec::new(), 0);
    for (pending, count) in parts {
        starts.push(match pending.await {
            Ok(committed) => committed.offset.checked_sub(before),
            // It is stored, but the log no longer remembers where.
            Err(AppendError::SequenceTooOld) => None,
            Err(error) => return Err(error_of(error)),
        });
        before += count;
    }
    starts.dedup();
    match starts[..] {
        [Some(offset)] => Ok(offset.cast_signed()),
        [None] => Err(Code::DuplicateSequenceNumber.into()),
        _ => Ok(-1),
    }
}

fn error_of(error: AppendError) -> Error {
    let code = match error {
        AppendError::SequenceGap { .. }
        | AppendError::SequenceConflict
        | AppendError::SequenceTooOld => Code::OutOfOrderSequenceNumber,
        AppendError::StaleEpoch { .. } => Code::InvalidProducerEpoch,
        AppendError::UnknownProducer => Code::UnknownProducerId,
        AppendError::StaleToken { .. } | AppendError::NotUpgraded => Code::PolicyViolation,
        AppendError::NotCommitted(NotCommittedReason::UnknownLog) => Code::UnknownTopicOrPartition,
        AppendError::NotCommitted(NotCommittedReason::Malformed) => Code::InvalidRecord,
        _ => Code::RequestTimedOut,
    };
    Error::new(code, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_widened_across_the_wrap_in_both_directions() {
        for near in [
            0,
            5,
            SEQUENCE_PERIOD - 1,
            SEQUENCE_PERIOD,
            7 * SEQUENCE_PERIOD + 3,
        ] {
            for full in [near.saturating_sub(50_000), near, near + 50_000] {
                assert_eq!(widen((full % SEQUENCE_PERIOD) as u32, near), full);
            }
        }
    }
}
