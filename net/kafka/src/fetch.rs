//! Fetch and ListOffsets. Readers see only committed records, so the high watermark is the log's end.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{FetchResponse, ListOffsetsResponse};
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_net::client::{Client, FetchError, FetchSet, Messages, ReadMode};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::Broker;
use crate::metadata::log_name;
use crate::wire::request::{ByPartition, Fetch};
use crate::wire::{Code, batch, code, text};

/// The records in one response, whatever the client allows.
const RESPONSE_SIZE_MAX: usize = 8 << 20;
/// Partitions that are read at a time. Each read returns up to 1 MiB.
const PARALLEL_COUNT_MAX: usize = 16;
/// What a long poll reads. More follows with the next request.
const POLL_SIZE: u32 = 64 << 10;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a partition without a leader may delay the others.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The state of one connection.
pub(crate) struct Fetcher {
    polls: FetchSet,
    /// Rotates the partition that is read first, so that a full response starves none.
    turn: usize,
}

#[derive(Default)]
struct Partition {
    next: u64,
    size_max: usize,
    records: Vec<u8>,
    first_offset: Option<u64>,
    end_offset: Option<u64>,
    error: Option<Code>,
}

/// A response in the making.
struct Gathered {
    partitions: BTreeMap<String, Partition>,
    size: usize,
    size_max: usize,
    /// A partition has an error or more records, so waiting would gain nothing.
    is_urgent: bool,
}

pub(crate) fn code_of(error: FetchError) -> Code {
    match error {
        FetchError::UnknownLog => Code::UnknownTopicOrPartition,
        FetchError::BeyondEnd { .. } | FetchError::Trimmed { .. } => Code::OffsetOutOfRange,
        FetchError::Damaged | FetchError::BadBlocks(_) => Code::KafkaStorageError,
        _ => Code::NotLeaderOrFollower,
    }
}

/// An offset past the end resets the consumer, so a majority must confirm it.
async fn read(
    client: &Client,
    log: &str,
    from: u64,
    size_max: usize,
) -> Result<Messages, FetchError> {
    let fetch = |mode| {
        client.fetch_messages(
            log,
            from,
            size_max.min(FETCH_SIZE_MAX as usize) as u32,
            Duration::ZERO,
            mode,
        )
    };
    match fetch(ReadMode::Committed).await {
        Err(FetchError::BeyondEnd { .. }) if from != u64::MAX => {
            fetch(ReadMode::Linearizable).await
        }
        result => result,
    }
}

impl Fetcher {
    pub(crate) fn new(broker: &Broker) -> Self {
        Self {
            polls: broker.client.fetch_set(POLL_SIZE),
            turn: 0,
        }
    }

    pub(crate) async fn fetch(&mut self, broker: &Broker, request: Fetch) -> FetchResponse {
        if request.session != 0 {
            return FetchResponse::default().with_error_code(Code::FetchSessionIdNotFound.code());
        }
        let deadline = Instant::now() + request.wait.min(WAIT_MAX);
        broker.expect_logs(&request.topics).await;
        let mut gathered = Gathered::new(&request);
        self.turn += 1;
        gathered.read_all(&broker.client, self.turn).await;
        self.polls.retain(|log| {
            gathered
                .partitions
                .get(log)
                .is_some_and(|it| it.records.is_empty())
        });
        while gathered.size < request.size_min && !gathered.is_urgent && Instant::now() < deadline {
            for (log, partition) in &gathered.partitions {
                self.polls.seek(log, partition.next);
            }
            for (log, result) in self.polls.fetch(deadline - Instant::now()).await {
                match result {
                    Ok(_) => gathered.add(&log, result),
                    // The poll may be older than this request. The next one finds out what holds.
                    Err(_) => gathered.is_urgent = true,
                }
            }
        }
        gathered.into_response(request.topics)
    }
}

impl Gathered {
    fn new(request: &Fetch) -> Self {
        let mut partitions = BTreeMap::new();
        for (topic, wanted) in &request.topics {
            for &(index, (offset, size_max)) in wanted {
                let next = u64::try_from(offset).unwrap_or(u64::MAX);
                partitions.insert(
                    log_name(topic, index),
                    Partition {
                        next,
                        size_max,
                        ..Partition::default()
                    },
                );
            }
        }
        Self {
            partitions,
            size: 0,
            size_max: request.size_max.min(RESPONSE_SIZE_MAX),
            is_urgent: false,
        }
    }

    /// Reads what each partition has now. Once the response is nearly full, it asks only for their ends.
    async fn read_all(&mut self, client: &Client, turn: usize) {
        let mut logs: Vec<String> = self.partitions.keys().cloned().collect();
        logs.rotate_left(turn % self.partitions.len().max(1));
        let mut reads = JoinSet::new();
        loop {
            while reads.len() < PARALLEL_COUNT_MAX
                && let Some(log) = logs.pop()
            {
                let (client, is_skipped) = (client.clone(), self.size > self.size_max / 2);
                let Partition { next, size_max, .. } = self.partitions[&log];
                reads.spawn_local(async move {
                    let read = read(
                        &client,
                        &log,
                        if is_skipped { u64::MAX } else { next },
                        size_max,
                    );
                    (
                        timeout(READ_TIMEOUT, read)
                            .await
                            .unwrap_or(Err(FetchError::TimedOut)),
                        is_skipped,
                        log,
                    )
                });
            }
            match reads.join_next().await.and_then(Result::ok) {
                None => return,
                Some((Err(FetchError::BeyondEnd { end_offset }), true, log)) => {
                    self.partitions.entry(log).or_default().end_offset = Some(end_offset)
                }
                Some((result, _, log)) => self.add(&log, result),
            }
        }
    }

    fn add(&mut self, log: &str, result: Result<Messages, FetchError>) {
        let Some(partition) = self.partitions.get_mut(log) else {
            return;
        };
        match result {
            Ok(read) => {
                let before = partition.records.len();
                let size_max = partition
                    .size_max
                    .min(before + self.size_max.saturating_sub(self.size));
                let count = batch::encode(
                    &read.messages,
                    size_max,
                    self.size == 0,
                    &mut partition.records,
                );
                partition.next += count as u64;
                (partition.first_offset, partition.end_offset) =
                    (Some(read.first_offset), Some(read.end_offset));
                self.size += partition.records.len() - before;
                self.is_urgent |= partition.next < read.end_offset;
            }
            Err(error) => (partition.error, self.is_urgent) = (Some(code_of(error)), true),
        }
    }

    fn into_response<T>(mut self, topics: ByPartition<T>) -> FetchResponse {
        let offset = |offset: Option<u64>| offset.map_or(-1, u64::cast_signed);
        let topics = topics.into_iter().map(|(name, wanted)| {
            let partitions = wanted.into_iter().map(|(index, _)| {
                let it = self.partitions.entry(log_name(&name, index)).or_default();
                PartitionData::default()
                    .with_partition_index(index)
                    .with_error_code(it.error.map_or(0, |it| it.code()))
                    .with_high_watermark(offset(it.end_offset))
                    .with_last_stable_offset(offset(it.end_offset))
                    .with_log_start_offset(offset(it.first_offset))
                    .with_records(Some(std::mem::take(&mut it.records).into()))
            });
            FetchableTopicResponse::default()
                .with_topic(text(&name))
                .with_partitions(partitions.collect())
        });
        FetchResponse::default().with_responses(topics.collect())
    }
}

impl Broker {
    pub(crate) async fn list_offsets(&self, topics: ByPartition<i64>) -> ListOffsetsResponse {
        self.expect_logs(&topics).await;
        let mut response = ListOffsetsResponse::default();
        for (name, partitions) in topics {
            let mut topic = ListOffsetsTopicResponse::default().with_name(text(&name));
            for (index, time) in partitions {
                let found = match time {
                    ..EARLIEST => Err(Code::UnsupportedVersion),
                    _ => self
                        .find_offset(&log_name(&name, index), time)
                        .await
                        .map_err(code_of),
                };
                let mut partition = ListOffsetsPartitionResponse::default()
                    .with_partition_index(index)
                    .with_error_code(code(&found));
                if let Ok(Some((offset, time))) = found {
                    (partition.offset, partition.timestamp) =
                        (offset.cast_signed(), time.unwrap_or(-1));
                }
                topic.partitions.push(partition);
            }
            response.topics.push(topic);
        }
        response
    }

    /// The offset, and its record's timestamp if it was found by time.
    async fn find_offset(
        &self,
        log: &str,
        time: i64,
    ) -> Result<Option<(u64, Option<i64>)>, FetchError> {
        let offset = match time {
            LATEST => return Ok(Some((self.client.end_offset(log).await?, None))),
            EARLIEST => Some(self.client.end_offset(log).await?),
            _ => self.client.offset_at_time(log, time).await?,
        };
        let Some(offset) = offset else {
            return Ok(None);
        };
        Ok(Some(match read(&self.client, log, offset, 1).await {
            Err(FetchError::Trimmed { first_offset }) => (first_offset, None),
            read if time == EARLIEST => (read?.first_offset, None),
            read => (
                offset,
                read?.messages.first().and_then(|it| it.message.timestamp),
            ),
        }))
    }
}
