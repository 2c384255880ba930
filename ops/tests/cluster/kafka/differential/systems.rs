//! The two brokers, and the topics that a seed keeps equal on both.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use fastrand::Rng;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{DeleteTopicsRequest, FetchRequest, ListOffsetsRequest};
use ringwood_testing::kafka::{Raw, text};
use ringwood_testing::wait_for_ok;

use super::response::{Batch, split_batches};

/// The topic with this number is never created.
pub(super) const UNKNOWN_TOPIC: usize = 2;
const UNKNOWN_TOPIC_ID: &str = "01234567-89ab-4def-8123-456789abcdef";

#[derive(Clone, Debug, Default)]
pub(super) struct Both<T> {
    pub(super) ringwood: T,
    pub(super) kafka: T,
}

impl<T> Both<T> {
    pub(super) fn map<U>(&self, mut convert: impl FnMut(&T) -> U) -> Both<U> {
        Both { ringwood: convert(&self.ringwood), kafka: convert(&self.kafka) }
    }

    pub(super) fn map_mut<U>(&mut self, mut convert: impl FnMut(&mut T) -> U) -> Both<U> {
        Both { ringwood: convert(&mut self.ringwood), kafka: convert(&mut self.kafka) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) topic: usize,
    pub(super) index: i32,
}

impl fmt::Debug for Partition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "t{}-{}", self.topic, self.index)
    }
}

/// The offsets of one transaction in one partition.
pub(super) struct AbortedSpan {
    pub(super) producer: usize,
    pub(super) first: i64,
    pub(super) marker: i64,
}

/// What a partition holds on both systems.
#[derive(Default)]
pub(super) struct Log {
    pub(super) start: i64,
    pub(super) end: i64,
    /// The first offset of each producer's open transaction.
    pub(super) open: BTreeMap<usize, i64>,
    pub(super) aborted: Vec<AbortedSpan>,
    /// As Kafka returns them, also those below the start.
    pub(super) batches: Vec<Batch>,
    /// The same, but those with zstd are decompressed.
    pub(super) batches_without_zstd: Vec<Batch>,
}

impl Log {
    /// If an open transaction begins below the start, Kafka takes the batch that holds the start for its first.
    pub(super) fn stable_end(&self) -> i64 {
        let Some(first_open) = self.open.values().copied().min() else { return self.end };
        let at_start = self.batches.iter().find(|it| it.last_offset >= self.start);
        first_open.max(at_start.map_or(self.start, |it| it.base_offset))
    }

    /// The indexes of the batches that a fetch without limits returns.
    pub(super) fn readable(&self, offset: i64, is_committed_only: bool) -> Range<usize> {
        let end = if is_committed_only { self.stable_end() } else { self.end };
        if offset < self.start || offset >= end {
            return 0..0;
        }
        let first = self.batches.partition_point(|it| it.last_offset < offset);
        first..self.batches.partition_point(|it| it.last_offset < end)
    }
}

/// A producer's identity on one broker.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

pub(super) struct Broker {
    /// The connection for everything but the compared fetches.
    pub(super) raw: Raw,
    /// The name and id of each topic, by its number.
    pub(super) topics: Vec<FetchTopic>,
    /// By the producer's number.
    pub(super) producers: Vec<Identity>,
}

impl Broker {
    fn create(address: &str, seed: usize, partition_counts: &[i32]) -> Self {
        let mut raw = Raw::connect(address);
        let mut topics = Vec::new();
        for (number, &count) in partition_counts.iter().enumerate() {
            let created = raw.create(&format!("s{seed}t{number}"), count, 1, &[]);
            let topic = FetchTopic::default().with_topic(created.name);
            topics.push(topic.with_topic_id(created.topic_id));
        }
        let unknown = FetchTopic::default().with_topic(text("unknown"));
        topics.push(unknown.with_topic_id(UNKNOWN_TOPIC_ID.parse().unwrap()));
        Self { raw, topics, producers: Vec::new() }
    }

    fn await_end(&mut self, partition: Partition, isolation: i8, end: i64) {
        let latest = ListOffsetsPartition::default()
            .with_partition_index(partition.index)
            .with_timestamp(-1);
        let topic = ListOffsetsTopic::default()
            .with_name(self.topics[partition.topic].topic.clone())
            .with_partitions(vec![latest]);
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(isolation)
            .with_topics(vec![topic]);
        wait_for_ok(&format!("{partition:?} ends at {end} with isolation {isolation}"), || {
            let listed = self.raw.call(6, &request).topics.remove(0).partitions.remove(0);
            if listed.error_code == 0 && listed.offset == end {
                Ok(())
            } else {
                Err(format!("{listed:?}"))
            }
        });
    }

    fn read_from(&mut self, partition: Partition, offset: i64) -> Vec<Batch> {
        let wanted = FetchPartition::default()
            .with_partition(partition.index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(i32::MAX);
        let topic = self.topics[partition.topic].clone().with_partitions(vec![wanted]);
        let mut response = self.raw.call(12, &FetchRequest::default().with_topics(vec![topic]));
        let data = response.responses[0].partitions.remove(0);
        assert_eq!(data.error_code, 0);
        split_batches(&mut data.records.unwrap_or_default(), self)
    }
}

pub(super) struct Systems {
    pub(super) brokers: Both<Broker>,
    pub(super) logs: BTreeMap<Partition, Log>,
}

impl Systems {
    pub(super) fn create(addresses: &Both<String>, seed: usize, rng: &mut Rng) -> Self {
        let partition_counts: [i32; UNKNOWN_TOPIC] = [rng.i32(2..=6), rng.i32(1..=2)];
        let brokers = addresses.map(|address| Broker::create(address, seed, &partition_counts));
        let mut systems = Self { brokers, logs: BTreeMap::new() };
        for (topic, count) in partition_counts.into_iter().enumerate() {
            for index in 0..count {
                let partition = Partition { topic, index };
                systems.logs.insert(partition, Log::default());
                systems.settle(partition);
            }
        }
        systems
    }

    pub(super) fn draw_partition(&self, rng: &mut Rng) -> Partition {
        *rng.choice(self.logs.keys()).unwrap()
    }

    pub(super) fn log(&mut self, partition: Partition) -> &mut Log {
        self.logs.get_mut(&partition).unwrap()
    }

    /// Waits until both brokers have reached the log's end, because markers are written after EndTxn is answered.
    /// Then it adds Kafka's new batches to the log.
    pub(super) fn settle(&mut self, partition: Partition) {
        let log = self.logs.get_mut(&partition).unwrap();
        self.brokers.map_mut(|broker| broker.await_end(partition, 0, log.end));
        let known_end = log.batches.last().map_or(0, |it| it.last_offset + 1);
        let batches = self.brokers.kafka.read_from(partition, known_end);
        log.batches.extend_from_slice(&batches);
        log.batches_without_zstd.extend(batches);
        self.brokers.kafka.await_end(partition, 1, log.stable_end());
    }

    pub(super) fn delete_topics(&mut self) {
        self.brokers.map_mut(|broker| {
            let names = broker.topics[..UNKNOWN_TOPIC].iter().map(|it| it.topic.clone());
            let request = DeleteTopicsRequest::default()
                .with_topic_names(names.collect())
                .with_timeout_ms(30_000);
            broker.raw.call(5, &request);
        });
    }
}
