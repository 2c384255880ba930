//! A Fetch response, with the seed's numbers in place of a broker's topic ids and producer ids.

use std::fmt;

use bytes::{Buf, Bytes};
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::PartitionData;
use ringwood_core::log::block::batch::{CODEC_MASK, CONTROL, HEADER_SIZE, TRANSACTIONAL, seal};

use super::systems::{Broker, Partition};

/// A batch's length field counts the bytes after this many.
const LENGTH_END: usize = 12;

/// The fields of a batch that do not depend on the broker.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) base_offset: i64,
    pub(super) last_offset: i64,
    /// Only Kafka always starts at epoch 0. Ringwood starts higher after a log with a similar name was deleted.
    has_leader_epoch: bool,
    attributes: u16,
    /// The first and the highest. A marker has none, because its broker's clock sets them.
    timestamps: Option<[i64; 2]>,
    pub(super) producer: Option<usize>,
    sequence: i32,
    count: i32,
    records: Bytes,
}

impl Batch {
    fn parse(mut bytes: Bytes, broker: &Broker) -> Self {
        let mut sealed = bytes.to_vec();
        seal(0, &mut sealed);
        let base_offset = bytes.get_i64();
        let _length = bytes.get_i32();
        let leader_epoch = bytes.get_i32();
        assert_eq!(bytes[..5], sealed[16..21], "a batch has the right magic byte and checksum");
        bytes.advance(5);
        let attributes = bytes.get_u16();
        let last_offset = base_offset + i64::from(bytes.get_i32());
        let timestamps = [bytes.get_i64(), bytes.get_i64()];
        let producer = producer_number(bytes.get_i64(), broker);
        let _producer_epoch = bytes.get_i16();
        Self {
            base_offset,
            last_offset,
            has_leader_epoch: leader_epoch >= 0,
            attributes,
            timestamps: if attributes & CONTROL == 0 { Some(timestamps) } else { None },
            producer,
            sequence: bytes.get_i32(),
            count: bytes.get_i32(),
            records: bytes,
        }
    }

    pub(super) fn size(&self) -> usize {
        HEADER_SIZE + self.records.len()
    }

    /// False for a marker.
    pub(super) fn is_transactional(&self) -> bool {
        self.attributes & (TRANSACTIONAL | CONTROL) == TRANSACTIONAL
    }

    /// Takes the records as they were before their compression.
    pub(super) fn decompress(&mut self, records: Bytes) {
        self.attributes &= !CODEC_MASK;
        self.records = records;
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}..={} ({} B", self.base_offset, self.last_offset, self.size())?;
        if let Some(producer) = self.producer {
            write!(out, ", p{producer}")?;
        }
        write!(out, ", {:#x})", self.attributes)?;
        if out.alternate() {
            let Self { has_leader_epoch, timestamps, sequence, count, records, .. } = self;
            let head = records.slice(..records.len().min(32));
            write!(out, " has epoch: {has_leader_epoch}, sequence {sequence}, {count} records")?;
            write!(out, " at {timestamps:?}: {head:?}")?;
        }
        Ok(())
    }
}

fn producer_number(id: i64, broker: &Broker) -> Option<usize> {
    let number = broker.producers.iter().position(|it| it.id == id);
    assert!(number.is_some() || id == -1, "{id} is the id of one of the seed's producers");
    number
}

/// Leaves a partial batch in `records`.
pub(super) fn split_batches(records: &mut Bytes, broker: &Broker) -> Vec<Batch> {
    let mut batches = Vec::new();
    while records.len() >= LENGTH_END {
        let size = LENGTH_END + (&records[8..]).get_u32() as usize;
        if size > records.len() {
            break;
        }
        batches.push(Batch::parse(records.split_to(size), broker));
    }
    batches
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Aborted {
    pub(super) first: i64,
    pub(super) producer: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) log_start: i64,
    pub(super) last_stable: i64,
    pub(super) high_watermark: i64,
}

/// What a response says about one partition.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) partition: Partition,
    pub(super) error: i16,
    pub(super) bounds: Bounds,
    /// It names another replica, another leader or a diverging epoch.
    pub(super) redirects: bool,
    pub(super) aborted: Option<Vec<Aborted>>,
    pub(super) has_null_records: bool,
    pub(super) batches: Vec<Batch>,
    pub(super) partial_size: usize,
}

impl Answer {
    fn parse(topic: usize, data: PartitionData, broker: &Broker) -> Self {
        let aborted = data.aborted_transactions.map(|list| {
            Vec::from_iter(list.iter().map(|it| Aborted {
                first: it.first_offset,
                producer: producer_number(it.producer_id.0, broker),
            }))
        });
        let has_null_records = data.records.is_none();
        let mut records = data.records.unwrap_or_default();
        let batches = split_batches(&mut records, broker);
        Self {
            partition: Partition { topic, index: data.partition_index },
            error: data.error_code,
            bounds: Bounds {
                log_start: data.log_start_offset,
                last_stable: data.last_stable_offset,
                high_watermark: data.high_watermark,
            },
            redirects: data.preferred_read_replica.0 >= 0
                || data.current_leader.leader_id.0 >= 0
                || data.diverging_epoch.end_offset >= 0,
            aborted,
            has_null_records,
            batches,
            partial_size: records.len(),
        }
    }

    /// The size of the whole batches.
    pub(super) fn size(&self) -> usize {
        self.batches.iter().map(Batch::size).sum()
    }
}

pub(super) struct Response {
    pub(super) error: i16,
    pub(super) session_id: i32,
    pub(super) answers: Vec<Answer>,
}

impl Response {
    pub(super) fn parse(response: FetchResponse, broker: &Broker) -> Self {
        let mut answers = Vec::new();
        for topic in response.responses {
            let mut known = broker.topics.iter();
            let number =
                known.position(|it| it.topic == topic.topic || it.topic_id == topic.topic_id);
            let number = number.expect("a response lists only requested topics");
            answers
                .extend(topic.partitions.into_iter().map(|it| Answer::parse(number, it, broker)));
        }
        Self { error: response.error_code, session_id: response.session_id, answers }
    }

    pub(super) fn answer(&self, partition: Partition) -> Option<&Answer> {
        self.answers.iter().find(|it| it.partition == partition)
    }

    pub(super) fn batches(&self, partition: Partition) -> &[Batch] {
        self.answer(partition).map_or(&[], |it| &it.batches)
    }
}

impl fmt::Display for Response {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "error {}, session {}", self.error, self.session_id)?;
        for answer in &self.answers {
            let Answer { partition, error, aborted, batches, partial_size, .. } = answer;
            let Bounds { log_start, last_stable, high_watermark } = answer.bounds;
            writeln!(
                out,
                "    {partition:?}: error {error}, bounds {log_start}/{last_stable}/{high_watermark}, \
                 aborted {aborted:?}, {} B {batches:?} + {partial_size} B",
                answer.size()
            )?;
        }
        Ok(())
    }
}
