//! A Kafka connection that moves to another broker after each failure.

use std::time::Instant;

use bytes::{Buf, Bytes};
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{FetchRequest, FetchResponse, OffsetFetchRequest};
use kafka_protocol::protocol::Request;
use kafka_protocol::records::RecordBatchDecoder;
use ringwood_core::log::block::batch::{ATTRIBUTES_AT, Batch, CODEC_MASK, HEADER_SIZE, seal};
use ringwood_testing::kafka::{Raw, text};

use super::coverage::Reader;
use super::reference::Read;
use super::{TIMEOUT, World};

pub(super) struct Connection<'a> {
    world: &'a World,
    raw: Option<Raw>,
    /// The next call uses a new connection with small buffers, and leaves its reply unread for this long.
    pub(super) stall: Option<std::time::Duration>,
    broker: usize,
    session: Option<Session>,
}

/// A fetch session with one partition.
struct Session {
    id: i32,
    epoch: i32,
    asked: FetchTopic,
    told: PartitionData,
}

/// The topic and the partition of a log.
pub(super) fn partition_of(log: &str) -> (&str, i32) {
    let (topic, partition) = log.rsplit_once('-').unwrap();
    (topic, partition.parse().unwrap())
}

impl<'a> Connection<'a> {
    pub(super) fn new(world: &'a World, broker: usize) -> Self {
        Self { world, raw: None, stall: None, broker, session: None }
    }

    /// Each node is in the rack of its name.
    pub(super) fn rack(&self) -> String {
        format!("n{}", self.broker % self.world.brokers.len() + 1)
    }

    /// Sends a request once. The outer error is one that clients retry.
    pub(super) fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> Result<Result<R::Response, Code>, String> {
        let address = &self.world.brokers[self.broker % self.world.brokers.len()];
        let stall = self.stall.take();
        let raw = match stall {
            Some(_) => Raw::try_connect_with_small_buffers(address, TIMEOUT),
            None => self.raw.take().map_or_else(|| Raw::try_connect(address, TIMEOUT), Ok),
        };
        let reply = raw.and_then(|mut raw| {
            raw.send(version, request);
            std::thread::sleep(stall.unwrap_or_default());
            Ok((raw.receive::<R>(version)?, raw))
        });
        let cause = match reply {
            Ok((response, raw)) => match Code::try_from_code(error_code(&response)) {
                Some(Code::ConcurrentTransactions) => {
                    self.raw = Some(raw);
                    return Err("the last transaction has not ended".into());
                }
                Some(code) if code.is_retriable() => code.to_string(),
                code => {
                    self.raw = Some(raw);
                    return Ok(code.map_or(Ok(response), Err));
                }
            },
            Err(error) => error.to_string(),
        };
        self.broker += 1;
        Err(format!("{address}: {cause}"))
    }

    /// Fetches one partition in a session, which forgets the partition before. A partition without news has the
    /// offsets of its last response.
    pub(super) fn fetch(
        &mut self,
        mut request: FetchRequest,
    ) -> Result<Result<PartitionData, Code>, String> {
        let (asked, mut known) = (request.topics[0].clone(), None);
        request.session_epoch = 0;
        if let Some(it) = self.session.take() {
            (request.session_id, request.session_epoch) = (it.id, it.epoch);
            let partition = it.asked.partitions[0].partition;
            request.topics.retain(|topic| *topic != it.asked);
            if (&it.asked.topic, partition) == (&asked.topic, asked.partitions[0].partition) {
                known = Some(it.told);
            } else {
                let topic = ForgottenTopic::default().with_topic(it.asked.topic);
                request.forgotten_topics_data = vec![topic.with_partitions(vec![partition])];
            }
        }
        let first = |it: &FetchResponse| Some(it.responses.first()?.partitions[0].clone());
        let error_code = |it: &FetchResponse| first(it).map_or(it.error_code, |it| it.error_code);
        Ok(self.call(12, &request, error_code)?.map(|response| {
            let data = first(&response).or(known).expect("a new partition is listed");
            let mut told = PartitionData::default().with_high_watermark(data.high_watermark);
            told.last_stable_offset = data.last_stable_offset;
            told.log_start_offset = data.log_start_offset;
            let (id, epoch) = (response.session_id, request.session_epoch + 1);
            self.session = (id != 0).then_some(Session { id, epoch, asked, told });
            data
        }))
    }

    /// A group's offset in a log, once no transaction can change it.
    pub(super) fn committed(&mut self, group: &str, log: &str) -> Result<i64, String> {
        let (topic, partition) = partition_of(log);
        let topic = OffsetFetchRequestTopic::default()
            .with_name(text(topic))
            .with_partition_indexes(vec![partition]);
        let request = OffsetFetchRequest::default()
            .with_group_id(text(group))
            .with_require_stable(true)
            .with_topics(Some(vec![topic]));
        let response = self.call(7, &request, |it| match it.error_code {
            0 => it.topics[0].partitions[0].error_code,
            code => code,
        })?;
        Ok(response.unwrap().topics[0].partitions[0].committed_offset)
    }
}

/// Checks a `read_committed` fetch as a consumer sees it. Returns the offset at which that continues.
pub(super) fn check_fetched(
    world: &World,
    reader: Reader,
    log: &str,
    from: u64,
    data: &PartitionData,
    began: Instant,
) -> u64 {
    let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
    let (mut rest, mut next, mut read) =
        (data.records.clone().unwrap_or_default(), from, Vec::new());
    while !rest.is_empty() {
        let size = 12 + (&rest[8..]).get_u32() as usize;
        let batch = decompress(rest.split_to(size));
        let end = (&batch[..]).get_u64() + u64::from((&batch[ATTRIBUTES_AT + 2..]).get_u32()) + 1;
        for it in RecordBatchDecoder::decode(&mut batch.clone()).unwrap().records {
            let began_at =
                |first: i64, producer: i64| producer == it.producer_id && first <= it.offset;
            let is_aborted = aborted.iter().any(|it| began_at(it.first_offset, it.producer_id.0));
            if it.control {
                aborted.retain(|it| !began_at(it.first_offset, it.producer_id.0));
            } else if it.offset as u64 >= from && !(it.transactional && is_aborted) {
                read.push(Read {
                    offset: it.offset as u64,
                    timestamp: it.timestamp,
                    key: it.key,
                    value: it.value,
                });
            }
        }
        next = next.max(end);
    }
    world.reference().check_read(reader, log, from..next, &read, began);
    next
}

fn decompress(batch: Bytes) -> Bytes {
    if u16::from(batch[ATTRIBUTES_AT + 1]) & CODEC_MASK == 0 {
        return batch;
    }
    let parsed = Batch::parse(batch.clone()).unwrap();
    assert!(parsed.is_intact());
    let mut plain = [&batch[..HEADER_SIZE], &parsed.plain().unwrap()].concat();
    plain[ATTRIBUTES_AT + 1] &= !(CODEC_MASK as u8);
    seal((&batch[..]).get_u64(), &mut plain);
    plain.into()
}
