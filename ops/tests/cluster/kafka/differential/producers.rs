//! Draws the changes to the logs: produces, ends of transactions and DeleteRecords.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, DeleteRecordsRequest, EndTxnRequest, FindCoordinatorRequest,
    InitProducerIdRequest,
};
use kafka_protocol::records::Record;
use ringwood_core::log::block::batch::HEADER_SIZE;
use ringwood_testing::kafka::{encode, produce, record, text};
use ringwood_testing::wait_for_ok;

use super::systems::{AbortedSpan, Broker, Identity, Partition, Systems};
use crate::model::data::compress;

/// The last of the codecs.
const ZSTD: u8 = 4;

/// Repeats a request while the coordinator is loading, or is still ending the previous transaction.
fn until_accepted<T>(what: &str, mut call: impl FnMut() -> T, error_code: fn(&T) -> i16) -> T {
    wait_for_ok(what, || {
        let response = call();
        match ResponseError::try_from_code(error_code(&response)) {
            None => Ok(response),
            Some(error) => Err(error.to_string()),
        }
    })
}

fn draw_records(rng: &mut Rng) -> Vec<Record> {
    let count = rng.choice([1, 1, 1, 2, 5, 40]).unwrap();
    let batch_size_max = rng.choice([10, 100, 100, 1000, 1000, 10_000, 300_000]).unwrap();
    let mut records = Vec::new();
    for _ in 0..count {
        let mut value = vec![0; rng.usize(..=batch_size_max / count)];
        let noise_size = rng.usize(..=value.len());
        rng.fill(&mut value[..noise_size]);
        let mut record = Record { timestamp: rng.i64(1000..2000), ..record(value) };
        if rng.bool() {
            record.key = Some(rng.u16(..).to_string().into());
        }
        if rng.u8(..10) == 0 {
            record.value = None;
        }
        if rng.u8(..10) == 0 {
            record.headers.insert(text("header"), Some("value".into()));
        }
        records.push(record);
    }
    records
}

#[derive(Default)]
struct Producer {
    number: usize,
    is_idempotent: bool,
    transactional_id: Option<String>,
    /// It follows KIP-890, and so does not send AddPartitionsToTxn.
    has_epoch_per_transaction: bool,
    sequences: BTreeMap<Partition, i32>,
}

impl Producer {
    fn init(&self, broker: &mut Broker) {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.transactional_id.as_deref().map(text))
            .with_transaction_timeout_ms(900_000);
        if let Some(id) = &self.transactional_id {
            // Kafka creates the coordinator's topic for the first such request.
            let find = FindCoordinatorRequest::default().with_key(text(id)).with_key_type(1);
            until_accepted("FindCoordinator", || broker.raw.call(3, &find), |it| it.error_code);
        }
        let given =
            until_accepted("InitProducerId", || broker.raw.call(4, &request), |it| it.error_code);
        broker.producers.push(Identity { id: given.producer_id.0, epoch: given.producer_epoch });
    }

    fn add_partition(&self, broker: &mut Broker, partition: Partition) {
        let identity = broker.producers[self.number];
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(broker.topics[partition.topic].topic.clone())
            .with_partitions(vec![partition.index]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(self.transactional_id.as_ref().unwrap()))
            .with_v3_and_below_producer_id(identity.id.into())
            .with_v3_and_below_producer_epoch(identity.epoch)
            .with_v3_and_below_topics(vec![topic]);
        until_accepted(
            "AddPartitionsToTxn",
            || broker.raw.call(3, &request).results_by_topic_v3_and_below,
            |it| it[0].results_by_partition[0].partition_error_code,
        );
    }

    fn encode(&self, identity: Identity, sequence: i32, records: &[Record]) -> Bytes {
        let mut records = records.to_vec();
        for (delta, record) in (0..).zip(&mut records) {
            record.offset = delta.into();
            // The encoder starts another batch unless the sequences rise with the offsets.
            record.sequence = delta - 1;
            if self.is_idempotent {
                record.producer_id = identity.id;
                record.producer_epoch = identity.epoch;
                record.sequence = sequence + delta;
                record.transactional = self.transactional_id.is_some();
            }
        }
        encode(&records)
    }

    fn send(&mut self, systems: &mut Systems, partition: Partition, records: &[Record], codec: u8) {
        let log = systems.log(partition);
        let offset = log.end;
        log.end += records.len() as i64;
        if self.transactional_id.is_some() && !log.open.contains_key(&self.number) {
            log.open.insert(self.number, offset);
            if !self.has_epoch_per_transaction {
                systems.brokers.map_mut(|broker| self.add_partition(broker, partition));
            }
        }
        let sequence = self.sequences.get(&partition).copied().unwrap_or(0);
        self.sequences.insert(partition, sequence + records.len() as i32);
        let version = if self.has_epoch_per_transaction { 12 } else { 9 };
        systems.brokers.map_mut(|broker| {
            let batch = self.encode(broker.producers[self.number], sequence, records);
            let name = &broker.topics[partition.topic].topic;
            let mut request = produce(name, partition.index, record(""));
            request.transactional_id = self.transactional_id.as_deref().map(text);
            request.topic_data[0].partition_data[0].records = Some(compress(&batch, codec));
            let produced = until_accepted(
                "Produce",
                || broker.raw.call(version, &request).responses[0].partition_responses.remove(0),
                |it| it.error_code,
            );
            assert_eq!(produced.base_offset, offset);
        });
        systems.settle(partition);
        if codec == ZSTD {
            let plain =
                self.encode(systems.brokers.kafka.producers[self.number], sequence, records);
            let batch = systems.log(partition).batches_without_zstd.last_mut().unwrap();
            batch.decompress(plain.slice(HEADER_SIZE..));
        }
    }

    /// Returns the partitions that get a marker.
    fn end_transaction(&mut self, systems: &mut Systems, commits: bool) -> Vec<Partition> {
        let mut partitions = Vec::new();
        for (&partition, log) in &mut systems.logs {
            let Some(first) = log.open.remove(&self.number) else { continue };
            if !commits {
                log.aborted.push(AbortedSpan { producer: self.number, first, marker: log.end });
            }
            log.end += 1;
            partitions.push(partition);
        }
        if partitions.is_empty() {
            return partitions;
        }
        let version = if self.has_epoch_per_transaction { 5 } else { 3 };
        systems.brokers.map_mut(|broker| {
            let identity = &mut broker.producers[self.number];
            let request = EndTxnRequest::default()
                .with_transactional_id(text(self.transactional_id.as_ref().unwrap()))
                .with_producer_id(identity.id.into())
                .with_producer_epoch(identity.epoch)
                .with_committed(commits);
            let ended =
                until_accepted("EndTxn", || broker.raw.call(version, &request), |it| it.error_code);
            if self.has_epoch_per_transaction {
                assert_eq!(ended.producer_id.0, identity.id);
                identity.epoch = ended.producer_epoch;
            }
        });
        if self.has_epoch_per_transaction {
            self.sequences.clear();
        }
        for &partition in &partitions {
            systems.settle(partition);
        }
        partitions
    }
}

fn delete_records(systems: &mut Systems, partition: Partition, offset: i64) {
    systems.brokers.map_mut(|broker| {
        let wanted = DeleteRecordsPartition::default()
            .with_partition_index(partition.index)
            .with_offset(offset);
        let topic = DeleteRecordsTopic::default()
            .with_name(broker.topics[partition.topic].topic.clone())
            .with_partitions(vec![wanted]);
        let request =
            DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let deleted = broker.raw.call(2, &request).topics[0].partitions.remove(0);
        assert_eq!((deleted.error_code, deleted.low_watermark), (0, offset));
    });
    systems.log(partition).start = offset;
    systems.settle(partition);
}

pub(super) struct Producers(Vec<Producer>);

impl Producers {
    /// Starts a plain producer, an idempotent one, and a transactional one of each protocol.
    pub(super) fn start(systems: &mut Systems, seed: usize) -> Self {
        let mut producers = Vec::new();
        for number in 0..4 {
            let mut producer = Producer { number, is_idempotent: number > 0, ..<_>::default() };
            if number >= 2 {
                producer.transactional_id = Some(format!("s{seed}p{number}"));
                producer.has_epoch_per_transaction = number == 3;
            }
            systems.brokers.map_mut(|broker| producer.init(broker));
            producers.push(producer);
        }
        Self(producers)
    }

    /// Writes more than Ringwood puts in one response.
    pub(super) fn exceed_a_response(&mut self, systems: &mut Systems, rng: &mut Rng) {
        for _ in 0..30 {
            let partition = systems.draw_partition(rng);
            let records = [record(vec![rng.u8(..); rng.usize(300_000..700_000)])];
            self.0[0].send(systems, partition, &records, 0);
        }
    }

    /// Makes one change on both systems, and describes it.
    pub(super) fn step(&mut self, systems: &mut Systems, rng: &mut Rng) -> String {
        let partition = systems.draw_partition(rng);
        match rng.u8(..20) {
            0 => {
                let log = systems.log(partition);
                let offset = rng.i64(log.start..=log.end);
                delete_records(systems, partition, offset);
                format!("delete {partition:?} below {offset}")
            }
            1..=4 => {
                let number = rng.usize(2..4);
                let commits = rng.bool();
                let partitions = self.0[number].end_transaction(systems, commits);
                let verb = if commits { "commits" } else { "aborts" };
                format!("producer {number} {verb} in {partitions:?}")
            }
            _ => {
                let producer = rng.choice(&mut self.0).unwrap();
                let codec = if rng.bool() { 0 } else { rng.u8(1..=ZSTD) };
                producer.send(systems, partition, &draw_records(rng), codec);
                let batch = systems.logs[&partition].batches.last().unwrap();
                format!("produce {batch:?} to {partition:?}")
            }
        }
    }
}
