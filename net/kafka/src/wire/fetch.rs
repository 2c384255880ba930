//! Encodes a Fetch response around its records, which the protocol crate would copy.

use std::rc::Rc;

use bytes::BufMut;
use kafka_protocol::messages::fetch_response::NodeEndpoint;
use kafka_protocol::protocol::Encodable;
use ringwood_core::id::NodeId;

use super::request::{Header, TopicRef};
use super::{Code, frame};

/// From this version on, lengths are varints and structures end with tagged fields.
const FLEXIBLE: i16 = 12;
const DIVERGING_EPOCH_TAG: u8 = 0;
const CURRENT_LEADER_TAG: u8 = 1;
const NODE_ENDPOINTS_TAG: u8 = 0;
/// The first version with that tag.
const ENDPOINTS: i16 = 16;
/// About the size of a partition without records.
const PARTITION_SIZE: usize = 42;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// `None` if it is unknown.
    pub(crate) start: Option<u64>,
    pub(crate) stable_end: u64,
    pub(crate) end: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Partition {
    pub(crate) index: i32,
    pub(crate) error: Option<Code>,
    pub(crate) bounds: Option<Bounds>,
    /// The first offset and the producer of each aborted transaction.
    pub(crate) aborted: Vec<(u64, u64)>,
    /// The broker from which the consumer should read.
    pub(crate) replica: Option<i32>,
    /// The epoch and the offset to which the consumer must go back.
    pub(crate) divergence: Option<(i32, u64)>,
    /// The leader's broker and its epoch.
    pub(crate) leader: Option<(i32, i32)>,
    /// The size of its records.
    pub(crate) size: usize,
}

impl Partition {
    pub(crate) fn new(index: i32) -> Self {
        Self { index, ..Self::default() }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Response {
    pub(crate) throttle_time_ms: i32,
    pub(crate) error: Option<Code>,
    pub(crate) session_id: i32,
    /// Each with the number of its partitions.
    pub(crate) topics: Vec<(Rc<TopicRef>, usize)>,
    /// Those of all topics.
    pub(crate) partitions: Vec<Partition>,
    /// The leaders that the partitions name.
    pub(crate) leaders: Vec<NodeId>,
    pub(crate) endpoints: Vec<NodeEndpoint>,
}

impl Response {
    pub(crate) fn push(&mut self, topic: &Rc<TopicRef>, partition: Partition) {
        match self.topics.last_mut() {
            Some((last, count)) if Rc::ptr_eq(last, topic) => *count += 1,
            _ => self.topics.push((Rc::clone(topic), 1)),
        }
        self.partitions.push(partition);
    }
}

/// A frame without its records.
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    /// Where the records belong, for each partition that has some.
    pub(crate) positions: Vec<usize>,
}

fn number_of(error: Option<Code>) -> i16 {
    error.map_or(0, |code| code.code())
}

pub(crate) fn encode(header: &Header, response: &Response) -> Option<Encoded> {
    let version = header.version;
    let first_error = response.partitions.iter().find_map(|partition| partition.error);
    header.error.set(number_of(response.error.or(first_error)));
    let size = PARTITION_SIZE * (response.partitions.len() + response.topics.len());
    let mut out = Encoded { bytes: frame(header, size, |_| Some(()))?, positions: Vec::new() };
    out.bytes.put_i32(response.throttle_time_ms);
    if version >= 7 {
        out.bytes.put_i16(number_of(response.error));
        out.bytes.put_i32(response.session_id);
    }
    put_length(&mut out.bytes, version, response.topics.len());
    let mut partitions = response.partitions.iter();
    for (topic, count) in &response.topics {
        put_topic(&mut out.bytes, version, topic)?;
        put_length(&mut out.bytes, version, *count);
        for partition in partitions.by_ref().take(*count) {
            put_partition(&mut out, version, partition);
        }
        put_no_tags(&mut out.bytes, version);
    }
    if version >= ENDPOINTS && !response.endpoints.is_empty() {
        let mut list = Vec::new();
        put_length(&mut list, version, response.endpoints.len());
        for endpoint in &response.endpoints {
            endpoint.encode(&mut list, version).ok()?;
        }
        out.bytes.extend([1, NODE_ENDPOINTS_TAG]);
        put_varint(&mut out.bytes, list.len());
        out.bytes.extend(list);
    } else {
        put_no_tags(&mut out.bytes, version);
    }
    let records_size: usize = response.partitions.iter().map(|partition| partition.size).sum();
    let size = i32::try_from(out.bytes.len() + records_size - size_of::<i32>()).ok()?;
    (&mut out.bytes[..]).put_i32(size);
    Some(out)
}

fn put_topic(out: &mut Vec<u8>, version: i16, topic: &TopicRef) -> Option<()> {
    let (name, id) = topic.fields();
    if version > FLEXIBLE {
        out.put_slice(id.as_bytes());
        return Some(());
    }
    if version == FLEXIBLE {
        put_length(out, version, name.len());
    } else {
        out.put_i16(name.len().try_into().ok()?);
    }
    out.put_slice(name.as_bytes());
    Some(())
}

fn put_partition(frame: &mut Encoded, version: i16, partition: &Partition) {
    let out = &mut frame.bytes;
    let offset = |offset: Option<u64>| offset.map_or(-1, u64::cast_signed);
    out.put_i32(partition.index);
    out.put_i16(number_of(partition.error));
    out.put_i64(offset(partition.bounds.map(|bounds| bounds.end)));
    out.put_i64(offset(partition.bounds.map(|bounds| bounds.stable_end)));
    if version >= 5 {
        out.put_i64(offset(partition.bounds.and_then(|bounds| bounds.start)));
    }
    put_length(out, version, partition.aborted.len());
    for (first_offset, producer) in &partition.aborted {
        out.put_u64(*producer);
        out.put_u64(*first_offset);
        put_no_tags(out, version);
    }
    if version >= 11 {
        out.put_i32(partition.replica.unwrap_or(-1));
    }
    put_length(out, version, partition.size);
    if partition.size > 0 {
        frame.positions.push(out.len());
    }
    if version < FLEXIBLE {
        return;
    }
    // Each tagged field has its size, and ends with the number of its own tagged fields.
    out.push(u8::from(partition.divergence.is_some()) + u8::from(partition.leader.is_some()));
    if let Some((epoch, end)) = partition.divergence {
        out.extend([DIVERGING_EPOCH_TAG, 4 + 8 + 1]);
        out.put_i32(epoch);
        out.put_u64(end);
        out.push(0);
    }
    if let Some((broker, epoch)) = partition.leader {
        out.extend([CURRENT_LEADER_TAG, 4 + 4 + 1]);
        out.put_i32(broker);
        out.put_i32(epoch);
        out.push(0);
    }
}

/// The length of an array or of bytes.
fn put_length(out: &mut Vec<u8>, version: i16, length: usize) {
    if version < FLEXIBLE {
        return out.put_u32(length as u32);
    }
    put_varint(out, length + 1);
}

fn put_varint(out: &mut Vec<u8>, mut rest: usize) {
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_no_tags(out: &mut Vec<u8>, version: i16) {
    if version >= FLEXIBLE {
        out.push(0);
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_response::{
        AbortedTransaction, FetchableTopicResponse, PartitionData,
    };
    use kafka_protocol::messages::{ApiKey, FetchResponse};

    use super::*;
    use crate::wire::{request, text};

    fn draw_partition(random: &mut fastrand::Rng, version: i16) -> (Partition, PartitionData) {
        let mut offset = || random.u64(..1 << 63);
        let bounds = Bounds { start: Some(offset()), stable_end: offset(), end: offset() };
        let aborted = (offset(), offset());
        let has_tags = version >= FLEXIBLE;
        let own = Partition {
            index: random.i32(..),
            error: random.bool().then_some(Code::OffsetOutOfRange),
            bounds: random.bool().then_some(bounds),
            aborted: vec![aborted; random.usize(..3)],
            replica: (version >= 11 && random.bool()).then(|| random.i32(0..)),
            divergence: (has_tags && random.bool()).then(|| (random.i32(0..), bounds.end)),
            leader: (has_tags && random.bool()).then(|| (random.i32(0..), random.i32(0..))),
            size: random.usize(..300) * random.usize(..2),
        };
        let transaction = AbortedTransaction::default()
            .with_first_offset(aborted.0.cast_signed())
            .with_producer_id(aborted.1.cast_signed().into());
        let mut data = PartitionData::default()
            .with_partition_index(own.index)
            .with_error_code(number_of(own.error))
            .with_high_watermark(own.bounds.map_or(-1, |it| it.end.cast_signed()))
            .with_last_stable_offset(own.bounds.map_or(-1, |it| it.stable_end.cast_signed()))
            .with_log_start_offset(own.bounds.map_or(-1, |it| it.start.unwrap().cast_signed()))
            .with_aborted_transactions(Some(vec![transaction; own.aborted.len()]))
            .with_preferred_read_replica(own.replica.unwrap_or(-1).into())
            .with_records(Some(vec![7; own.size].into()));
        if let Some((epoch, end)) = own.divergence {
            data.diverging_epoch.epoch = epoch;
            data.diverging_epoch.end_offset = end.cast_signed();
        }
        if let Some((broker, epoch)) = own.leader {
            data.current_leader.leader_id = broker.into();
            data.current_leader.leader_epoch = epoch;
        }
        (own, data)
    }

    #[test]
    fn every_version_matches_the_protocol_crate() {
        let (_, min, max) = request::versions().find(|it| it.0 == ApiKey::Fetch).unwrap();
        for (version, seed) in (min..=max).flat_map(|it| (0..40).map(move |seed| (it, seed))) {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut own = Response { throttle_time_ms: random.i32(..), ..Response::default() };
            let mut expected = FetchResponse::default().with_throttle_time_ms(own.throttle_time_ms);
            if version >= 7 {
                own.error = Some(Code::InvalidFetchSessionEpoch);
                own.session_id = random.i32(..);
                expected.error_code = number_of(own.error);
                expected.session_id = own.session_id;
            }
            for _ in 0..random.usize(..3) {
                let name = if version > FLEXIBLE {
                    TopicRef::Id(uuid::Uuid::from_u128(random.u128(..)))
                } else {
                    TopicRef::Name("t".repeat(random.usize(..250)))
                };
                let mut topic = FetchableTopicResponse::default()
                    .with_topic(text(name.fields().0))
                    .with_topic_id(name.fields().1);
                let name = Rc::new(name);
                for _ in 0..random.u8(1..6) {
                    let (partition, data) = draw_partition(&mut random, version);
                    own.push(&name, partition);
                    topic.partitions.push(data);
                }
                expected.responses.push(topic);
            }
            if version >= ENDPOINTS {
                let endpoint = NodeEndpoint::default().with_host(text(&"h".repeat(70)));
                own.endpoints = vec![endpoint; random.usize(..3)];
                expected.node_endpoints.clone_from(&own.endpoints);
            }
            let header = Header {
                error: Default::default(),
                key: ApiKey::Fetch,
                version,
                correlation: random.i32(..),
                client: String::new(),
            };
            let Encoded { mut bytes, positions } = encode(&header, &own).unwrap();
            let sizes = own.partitions.iter().map(|it| it.size).filter(|size| *size > 0);
            for (position, size) in positions.into_iter().rev().zip(sizes.rev()) {
                bytes.splice(position..position, vec![7; size]);
            }
            let expected = crate::wire::encode(&header, expected).unwrap();
            assert!(bytes == expected, "version {version}, seed {seed}");
        }
    }
}
