//! Encodes a Fetch response around its records, which the protocol crate would copy.

use bytes::BufMut;
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::protocol::Encodable;

use super::request::Header;
use super::slices::Slices;
use super::{Code, frame};

/// From this version on, lengths are varints and structures end with tagged fields.
const FLEXIBLE: i16 = 12;
const DIVERGING_EPOCH_TAG: u8 = 0;
const CURRENT_LEADER_TAG: u8 = 1;
const NODE_ENDPOINTS_TAG: u8 = 0;
/// The first version with that tag.
const ENDPOINTS: i16 = 16;
/// About the size of a partition without records.
const PARTITION_SIZE: usize = 48;

/// A partition without news. A `PartitionData` for each would cost more than the rest of a wide response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quiet {
    /// The position of its topic in the response, and that of the topic's `PartitionData` which follows it.
    pub(crate) place: (usize, usize),
    pub(crate) index: i32,
    /// Its start, stable end and end. Without them, the consumer must ask again.
    pub(crate) offsets: Option<[i64; 3]>,
}

impl Quiet {
    fn fill(self, it: &mut PartitionData) {
        [it.log_start_offset, it.last_stable_offset, it.high_watermark] =
            self.offsets.unwrap_or([-1; 3]);
        it.error_code = self.offsets.map_or_else(|| Code::NotLeaderOrFollower.code(), |_| 0);
        it.partition_index = self.index;
    }
}

/// `records` has an element for each partition, in order. Of the tagged fields, it encodes the diverging
/// epoch, the current leader and the endpoints.
pub(crate) fn encode(
    header: &Header,
    response: &FetchResponse,
    records: Vec<Slices>,
    mut quiet: &[Quiet],
) -> Option<Slices> {
    header.error.note(response);
    let (version, mut records) = (header.version, records.into_iter());
    let size = PARTITION_SIZE * (records.len() + quiet.len());
    let (mut out, mut blank) = (Slices::from(frame(header, size, |_| Some(()))?), None);
    out.copied.put_i32(response.throttle_time_ms);
    if version >= 7 {
        out.copied.put_i16(response.error_code);
        out.copied.put_i32(response.session_id);
    }
    put_length(&mut out.copied, version, response.responses.len());
    for (topic_at, topic) in response.responses.iter().enumerate() {
        let (fields, name) = (&mut out.copied, topic.topic.as_bytes());
        match version {
            ..FLEXIBLE => fields.put_i16(name.len().try_into().ok()?),
            FLEXIBLE => put_length(fields, version, name.len()),
            _ => {}
        }
        fields.put_slice(match version {
            ..=FLEXIBLE => name,
            _ => topic.topic_id.as_bytes(),
        });
        let quiet_count = quiet.partition_point(|it| it.place.0 <= topic_at);
        put_length(fields, version, topic.partitions.len() + quiet_count);
        for at in 0..=topic.partitions.len() {
            let count = quiet.partition_point(|it| it.place <= (topic_at, at));
            for it in quiet.split_off(..count)? {
                let blank = blank.get_or_insert_with(PartitionData::default);
                it.fill(blank);
                put_partition(&mut out, version, blank, None)?;
            }
            if let Some(partition) = topic.partitions.get(at) {
                put_partition(&mut out, version, partition, Some(records.next()?))?;
            }
        }
        put_no_tags(&mut out.copied, version);
    }
    if version >= ENDPOINTS && !response.node_endpoints.is_empty() {
        let mut list = Vec::new();
        put_length(&mut list, version, response.node_endpoints.len());
        for endpoint in &response.node_endpoints {
            endpoint.encode(&mut list, version).ok()?;
        }
        out.copied.extend([1, NODE_ENDPOINTS_TAG]);
        put_varint(&mut out.copied, list.len());
        out.copied.extend(list);
    } else {
        put_no_tags(&mut out.copied, version);
    }
    let size = i32::try_from(out.len() - size_of::<i32>()).ok()?;
    (&mut out.copied[..]).put_i32(size);
    out.copied.shrink_to_fit();
    Some(out)
}

fn put_partition(
    out: &mut Slices,
    version: i16,
    it: &PartitionData,
    records: Option<Slices>,
) -> Option<()> {
    let fields = &mut out.copied;
    fields.put_i32(it.partition_index);
    fields.put_i16(it.error_code);
    fields.put_i64(it.high_watermark);
    fields.put_i64(it.last_stable_offset);
    if version >= 5 {
        fields.put_i64(it.log_start_offset);
    }
    let aborted = it.aborted_transactions.as_deref().unwrap_or_default();
    put_length(fields, version, aborted.len());
    for transaction in aborted {
        transaction.encode(fields, version).ok()?;
    }
    if version >= 11 {
        fields.put_i32(it.preferred_read_replica.0);
    }
    put_length(fields, version, records.as_ref().map_or(0, Slices::len));
    if let Some(records) = records.filter(|it| !it.is_empty()) {
        out.append(records);
    }
    let (cut, leader) = (&it.diverging_epoch, &it.current_leader);
    if (cut.epoch, cut.end_offset, leader.leader_id.0, leader.leader_epoch) == (-1, -1, -1, -1) {
        put_no_tags(&mut out.copied, version);
    } else if version >= FLEXIBLE {
        let (count_at, fields) = (out.copied.len(), &mut out.copied);
        fields.push(0);
        fields[count_at] = put_tag(fields, version, DIVERGING_EPOCH_TAG, &it.diverging_epoch)?
            + put_tag(fields, version, CURRENT_LEADER_TAG, &it.current_leader)?;
    }
    Some(())
}

/// Leaves out a field that has its default value. Returns how many it has added.
fn put_tag<T>(out: &mut Vec<u8>, version: i16, tag: u8, value: &T) -> Option<u8>
where
    T: Encodable + Default + PartialEq,
{
    if *value == T::default() {
        return Some(0);
    }
    out.push(tag);
    put_varint(out, value.compute_size(version).ok()?);
    value.encode(out, version).ok().map(|()| 1)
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
    use bytes::Bytes;
    use kafka_protocol::messages::ApiKey;
    use kafka_protocol::messages::fetch_response::{
        AbortedTransaction, FetchableTopicResponse, NodeEndpoint,
    };

    use super::*;
    use crate::wire::{request, text};

    fn concat(slices: &Slices) -> Vec<u8> {
        Vec::from_iter(slices.io_slices().iter().map(|it| &**it)).concat()
    }

    #[test]
    fn every_version_matches_the_protocol_crate_and_large_slices_are_not_copied() {
        let (_, min, max) = request::versions().find(|it| it.0 == ApiKey::Fetch).unwrap();
        for (version, seed) in (min..=max).flat_map(|it| (0..40).map(move |seed| (it, seed))) {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut all, mut large) = (Vec::new(), Vec::new());
            let mut response = FetchResponse::default().with_error_code(random.i16(..));
            let (mut listed, mut quiet) = (response.clone(), Vec::new());
            for topic_at in 0..random.usize(..3) {
                let mut topic = FetchableTopicResponse::default()
                    .with_topic(text(&"t".repeat(random.usize(..250))))
                    .with_topic_id(uuid::Uuid::from_u128(random.u128(..)));
                let mut with_news = topic.clone();
                for _ in 0..random.u8(..6) {
                    if random.bool() {
                        let (index, end) = (random.i32(..), random.i64(..));
                        let it = PartitionData::default().with_partition_index(index);
                        let it = it.with_log_start_offset(1).with_last_stable_offset(2);
                        topic.partitions.push(it.with_high_watermark(end));
                        quiet.push(Quiet {
                            place: (topic_at, with_news.partitions.len()),
                            index,
                            offsets: Some([1, 2, end]),
                        });
                        continue;
                    }
                    let (mut records, mut expected) = (Slices::default(), Vec::new());
                    for _ in 0..random.u8(..5) {
                        let bytes = Bytes::from(vec![random.u8(..); random.usize(..6000)]);
                        expected.extend_from_slice(&bytes);
                        if random.bool() {
                            records.copied.extend_from_slice(&bytes);
                        } else {
                            large.extend((!bytes.is_empty()).then(|| bytes.clone()));
                            records.push(bytes);
                        }
                    }
                    let aborted = AbortedTransaction::default().with_first_offset(random.i64(..));
                    let mut it = PartitionData::default()
                        .with_partition_index(random.i32(..))
                        .with_error_code(random.i16(..))
                        .with_high_watermark(random.i64(..))
                        .with_last_stable_offset(random.i64(..))
                        .with_log_start_offset(random.i64(..))
                        .with_aborted_transactions(Some(vec![aborted; random.usize(..3)]))
                        .with_records(Some(expected.into()));
                    if random.bool() {
                        it.diverging_epoch.epoch = random.i32(..);
                    }
                    if random.bool() && version >= FLEXIBLE {
                        it.current_leader.leader_epoch = random.i32(..);
                    }
                    with_news.partitions.push(it.clone());
                    topic.partitions.push(it);
                    all.push(records);
                }
                response.responses.push(topic);
                listed.responses.push(with_news);
            }
            if version >= ENDPOINTS {
                let endpoint = NodeEndpoint::default().with_host(text(&"h".repeat(70)));
                response.node_endpoints = vec![endpoint; random.usize(..3)];
                listed.node_endpoints.clone_from(&response.node_endpoints);
            }
            let header = Header {
                error: Default::default(),
                key: ApiKey::Fetch,
                version,
                correlation: random.i32(..),
                client: String::new(),
            };
            let frame = encode(&header, &listed, all, &quiet).unwrap();
            let expected = crate::wire::encode(&header, response).unwrap();
            assert!(concat(&frame) == expected, "version {version}, seed {seed}");
            let written = frame.io_slices();
            let is_written = |it: &Bytes| written.iter().any(|out| out.as_ptr() == it.as_ptr());
            assert!(large.iter().all(is_written), "version {version}, seed {seed}");
        }
    }
}
