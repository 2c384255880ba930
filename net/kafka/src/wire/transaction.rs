//! Decodes the requests about transactions.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::ApiKey;
use serde::{Deserialize, Serialize};

use super::group::{Caller, Commit, NO_GENERATION, topic_partitions};
use super::reader::Reader;
use super::request::{ByPartition, by_partition};

/// Each API with its lowest and highest version. Later versions are for brokers, or filter ids by a
/// regular expression.
pub(crate) const VERSIONS: &[(ApiKey, i16, i16)] = &[
    (ApiKey::AddPartitionsToTxn, 0, 3),
    (ApiKey::AddOffsetsToTxn, 0, 4),
    (ApiKey::TxnOffsetCommit, 0, 5),
    (ApiKey::EndTxn, 0, 5),
    (ApiKey::ListTransactions, 0, 1),
    (ApiKey::DescribeTransactions, 0, 0),
    (ApiKey::DescribeProducers, 0, 0),
    (ApiKey::WriteTxnMarkers, 1, 1),
];

/// Repeated names are merged, so they cannot multiply the response.
pub(crate) type Partitions = BTreeMap<String, BTreeSet<i32>>;

#[derive(Debug)]
pub(crate) enum Request {
    /// With the timeout of its transactions.
    Init(Sender, i32),
    AddPartitions(Sender, Partitions),
    AddOffsets(Sender, String),
    CommitOffsets(Sender, Caller, ByPartition<Commit>),
    End {
        sender: Sender,
        commits: bool,
    },
    List(Filter),
    Describe(BTreeSet<String>),
    DescribeProducers(Partitions),
    WriteMarkers(Vec<Marker>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Producer {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}

impl Producer {
    pub(crate) const NONE: Self = Self { id: -1, epoch: -1 };

    /// Its id and epoch as a log has them.
    pub(crate) fn in_log(self) -> (u64, u32) {
        (self.id.cast_unsigned(), self.epoch.cast_unsigned().into())
    }
}

/// The transactional producer that sends a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(crate) id: String,
    pub(crate) producer: Producer,
}

/// An empty set matches everything.
#[derive(Debug)]
pub(crate) struct Filter {
    pub(crate) states: BTreeSet<String>,
    pub(crate) producers: BTreeSet<i64>,
    /// In milliseconds.
    pub(crate) older_than: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct Marker {
    pub(crate) producer: Producer,
    pub(crate) commits: bool,
    pub(crate) partitions: Partitions,
}

/// The rest of an InitProducerId request that has a transactional id.
pub(crate) fn decode_init(id: String, r: &mut Reader) -> Option<Request> {
    let (timeout, producer) = (r.i32()?, r.since(3, |r| producer(r).map(Some))?);
    let producer = producer.unwrap_or(Producer::NONE);
    Some(Request::Init(Sender { id, producer }, timeout))
}

/// `None` if the request is malformed.
pub(crate) fn decode(key: ApiKey, r: &mut Reader) -> Option<Request> {
    Some(match key {
        ApiKey::AddPartitionsToTxn => Request::AddPartitions(sender(r)?, partitions(r)?),
        ApiKey::AddOffsetsToTxn => Request::AddOffsets(sender(r)?, r.string()?),
        ApiKey::TxnOffsetCommit => offset_commit(r)?,
        ApiKey::EndTxn => Request::End { sender: sender(r)?, commits: r.bool()? },
        ApiKey::ListTransactions => Request::List(Filter {
            states: BTreeSet::from_iter(r.array(Reader::string)?),
            producers: BTreeSet::from_iter(r.array(Reader::i64)?),
            older_than: r.since(1, |r| r.i64().map(Some))?.filter(|it| *it >= 0),
        }),
        ApiKey::DescribeTransactions => {
            Request::Describe(BTreeSet::from_iter(r.array(Reader::string)?))
        }
        ApiKey::DescribeProducers => Request::DescribeProducers(partitions(r)?),
        ApiKey::WriteTxnMarkers => Request::WriteMarkers(r.structs(|r| {
            let marker =
                Marker { producer: producer(r)?, commits: r.bool()?, partitions: partitions(r)? };
            r.i32().map(|_coordinator_epoch| marker)
        })?),
        _ => return None,
    })
}

fn producer(r: &mut Reader) -> Option<Producer> {
    let (id, epoch) = (r.i64()?, r.i16()?);
    Some(Producer { id, epoch })
}

fn sender(r: &mut Reader) -> Option<Sender> {
    let (id, producer) = (r.string()?, producer(r)?);
    Some(Sender { id, producer })
}

fn partitions(r: &mut Reader) -> Option<Partitions> {
    let mut merged = Partitions::new();
    for (topic, indexes) in r.structs(topic_partitions)? {
        merged.entry(topic).or_default().extend(indexes);
    }
    Some(merged)
}

fn offset_commit(r: &mut Reader) -> Option<Request> {
    let (id, group, producer) = (r.string()?, r.string()?, producer(r)?);
    let caller = Caller {
        group,
        generation: r.since(3, |r| r.i32().map(Some))?.unwrap_or(NO_GENERATION),
        member: r.since(3, Reader::string)?,
        instance: r.since(3, Reader::nullable_string)?,
    };
    let topics = by_partition(r, |r| {
        Some(Commit {
            offset: r.i64()?,
            leader_epoch: r.since(2, |r| r.i32().map(Some))?.filter(|epoch| *epoch >= 0),
            metadata: r.string()?,
        })
    })?;
    Some(Request::CommitOffsets(Sender { id, producer }, caller, topics))
}
