//! Decodes requests, except those about groups, transactions and access. Trailing fields that do not affect the answer
//! are not read.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use uuid::Uuid;

use super::reader::Reader;
use super::{access, group, transaction};

/// Each API with its lowest and highest version.
const VERSIONS: &[(ApiKey, i16, i16)] = &[
    // Served from version 3. librdkafka turns compression off unless version 0 is listed.
    (ApiKey::Produce, 0, 13),
    (ApiKey::Fetch, 4, 18),
    (ApiKey::ListOffsets, 1, 10),
    (ApiKey::OffsetForLeaderEpoch, 2, 4),
    (ApiKey::Metadata, 0, 13),
    (ApiKey::FindCoordinator, 0, 6),
    (ApiKey::ApiVersions, 0, 4),
    (ApiKey::InitProducerId, 0, 5),
    (ApiKey::CreateTopics, 1, 7),
    (ApiKey::DeleteTopics, 0, 6),
    (ApiKey::CreatePartitions, 0, 3),
    (ApiKey::DeleteRecords, 0, 2),
    (ApiKey::DescribeConfigs, 0, 4),
    (ApiKey::AlterConfigs, 0, 2),
    (ApiKey::IncrementalAlterConfigs, 0, 1),
    (ApiKey::DescribeCluster, 0, 2),
    (ApiKey::DescribeLogDirs, 0, 4),
    (ApiKey::AlterReplicaLogDirs, 1, 2),
    (ApiKey::ElectLeaders, 0, 2),
    (ApiKey::AlterPartitionReassignments, 0, 1),
    (ApiKey::ListPartitionReassignments, 0, 0),
    // Clients infer a broker's release from the APIs that it lists, and Kafka 1.1 has these.
    (ApiKey::CreateDelegationToken, 1, 3),
    (ApiKey::RenewDelegationToken, 1, 2),
    (ApiKey::ExpireDelegationToken, 1, 2),
    (ApiKey::DescribeDelegationToken, 1, 3),
    // Served from version 1. librdkafka does not log in unless version 0 is listed.
    (ApiKey::SaslHandshake, 0, 1),
    (ApiKey::SaslAuthenticate, 0, 2),
];

pub(crate) fn versions() -> impl Iterator<Item = (ApiKey, i16, i16)> {
    let all = [VERSIONS, access::VERSIONS, group::VERSIONS, transaction::VERSIONS];
    all.into_iter().flatten().copied()
}

/// A value for each partition of each topic.
pub(crate) type ByPartition<T, Topic = String> = Vec<(Topic, Vec<(i32, T)>)>;
/// Some partitions of some topics; `None` for all.
pub(crate) type Selection = Option<Vec<(String, Vec<i32>)>>;

#[derive(Clone, Debug)]
pub(crate) struct Header {
    pub(crate) key: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
    pub(crate) client: String,
    /// Set when the response is encoded.
    pub(crate) error: super::outcome::FirstError,
}

/// A topic as a request names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TopicRef {
    Name(String),
    Id(Uuid),
}

impl TopicRef {
    /// An id takes precedence, as in Kafka.
    pub(crate) fn new(name: String, id: Uuid) -> Self {
        match id.is_nil() {
            true => Self::Name(name),
            false => Self::Id(id),
        }
    }

    /// The two fields of a response, of which each version has one.
    pub(crate) fn fields(&self) -> (&str, Uuid) {
        match self {
            Self::Name(name) => (name, Uuid::nil()),
            Self::Id(id) => ("", *id),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Request {
    Produce(Produce),
    Sasl(Sasl),
    Query(Query),
}

#[derive(Debug)]
pub(crate) struct Produce {
    pub(crate) transactional_id: Option<String>,
    pub(crate) acks: i16,
    pub(crate) timeout: Duration,
    pub(crate) allows_zstd: bool,
    /// Its producer does not add the partitions to the transaction itself.
    pub(crate) adds_partitions: bool,
    /// The reply can name another leader.
    pub(crate) follows_leaders: bool,
    pub(crate) topics: ByPartition<Bytes, TopicRef>,
}

#[derive(Debug)]
pub(crate) enum Sasl {
    /// Names a mechanism.
    Handshake(String),
    Authenticate(Bytes),
}

/// A request that is answered only after all earlier ones.
#[derive(Debug)]
pub(crate) enum Query {
    Metadata(Metadata),
    FindCoordinator {
        /// 0 for groups, and 1 for transactional ids.
        kind: i8,
        keys: Vec<String>,
    },
    /// Without a transactional id.
    InitProducerId,
    Fetch(Fetch),
    ListOffsets {
        topics: ByPartition<i64>,
        is_committed_only: bool,
    },
    /// The epoch that the client takes for current, and the one whose end it wants.
    EpochEnds(ByPartition<(i32, i32)>),
    DeleteRecords(ByPartition<i64>),
    CreateTopics {
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    },
    CreatePartitions {
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    },
    DeleteTopics(Vec<TopicRef>),
    DescribeConfigs {
        resources: Vec<Resource<String>>,
        wants_synonyms: bool,
    },
    AlterConfigs {
        resources: Vec<Resource<Edit>>,
        is_dry_run: bool,
    },
    DescribeCluster {
        wants_operations: bool,
        is_for_brokers: bool,
    },
    DescribeLogDirs(Selection),
    /// Directories, each with the partitions that it is to hold.
    MoveToDirs(Vec<(String, Selection)>),
    ElectLeaders {
        is_unclean: bool,
        partitions: Selection,
    },
    Reassign {
        may_resize: bool,
        /// `None` cancels.
        topics: ByPartition<Option<Vec<i32>>>,
    },
    ListReassignments(Selection),
    /// Any request about them.
    DelegationTokens,
    Access(access::Request),
    Group(group::Request),
    Transaction(transaction::Request),
}

#[derive(Debug)]
pub(crate) struct Metadata {
    /// `None` asks for all topics.
    pub(crate) topics: Option<Vec<TopicRef>>,
    pub(crate) may_create: bool,
    pub(crate) wants_cluster_operations: bool,
    pub(crate) wants_topic_operations: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Fetch {
    pub(crate) wait: Duration,
    pub(crate) size_min: usize,
    pub(crate) size_max: usize,
    pub(crate) is_committed_only: bool,
    pub(crate) session_id: i32,
    /// 0 opens a session, and -1 does without one. With any other, `topics` has only what has changed.
    pub(crate) session_epoch: i32,
    /// The partitions that leave the session.
    pub(crate) forgotten: Vec<(TopicRef, Vec<i32>)>,
    pub(crate) has_topic_ids: bool,
    pub(crate) reads_zstd: bool,
    /// The reply can name another leader.
    pub(crate) follows_leaders: bool,
    /// Empty if the consumer has none.
    pub(crate) rack: String,
    pub(crate) topics: ByPartition<Position, TopicRef>,
}

/// Where a fetch reads a partition. An epoch is -1 if the client does not know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The leader epoch that the client takes for current.
    pub(crate) leader_epoch: i32,
    pub(crate) offset: i64,
    /// The epoch of the record before that offset.
    pub(crate) fetched_epoch: i32,
    pub(crate) size_max: usize,
}

#[derive(Debug, Default)]
pub(crate) struct NewTopic {
    pub(crate) name: String,
    pub(crate) partitions: i32,
    pub(crate) replicas: i16,
    /// The brokers of each new partition, numbered from 0, if the client places them.
    pub(crate) assignments: Vec<(i32, Vec<i32>)>,
    pub(crate) settings: Vec<Edit>,
}

/// A topic or broker, and some of its settings.
#[derive(Debug)]
pub(crate) struct Resource<T> {
    pub(crate) kind: i8,
    pub(crate) name: String,
    pub(crate) settings: Vec<T>,
}

/// A change to one setting.
#[derive(Clone, Debug)]
pub struct Edit {
    /// The setting.
    pub name: String,
    /// 0 sets, 1 resets, 2 appends to a list and 3 removes from one.
    pub(crate) operation: i8,
    pub(crate) value: Option<String>,
}

impl Edit {
    /// Sets a value, or with `None` resets it.
    #[must_use]
    pub fn new(name: &str, value: Option<&str>) -> Self {
        Self { name: name.into(), operation: 0, value: value.map(String::from) }
    }
}

/// Returns a reader of the body, or says why the request is not served. An ApiVersions request that
/// is too new keeps its version, because the protocol has a reply for that.
pub(crate) fn decode_header(bytes: Bytes) -> Result<(Header, Reader), String> {
    let mut r = Reader::new(bytes);
    let mut fields = || Some((r.i16()?, r.i16()?, r.i32()?, r.string()?));
    let (key, version, correlation, client) = fields().ok_or("it is not a Kafka request")?;
    let key = ApiKey::try_from(key).map_err(|()| format!("API {key} is not supported"))?;
    let Some((_, min, max)) = versions().find(|(known, ..)| *known == key) else {
        return Err(format!("{key:?} is not supported"));
    };
    let min = if key == ApiKey::Produce { 3 } else { min };
    if key != ApiKey::ApiVersions {
        if !(min..=max).contains(&version) {
            return Err(format!("{key:?} version {version} is not supported, only {min} to {max}"));
        }
        (r.version, r.is_flexible) = (version, key.request_header_version(version) >= 2);
        r.skip_tags().ok_or("its header is malformed")?;
    }
    let header = Header { key, version, correlation, client, error: Default::default() };
    Ok((header, r))
}

/// `None` if the body is malformed or has too many elements.
pub(crate) fn decode(key: ApiKey, r: &mut Reader) -> Option<Request> {
    Some(match key {
        ApiKey::Produce => {
            // A real partition has a batch, which is far larger than its decoded element.
            r.limit_elements(64 + r.bytes.len() / 32);
            let (transactional_id, acks, timeout) = (r.nullable_string()?, r.i16()?, r.i32()?);
            let topics = by_topic(r, |r| topic(r, 13), Reader::bytes)?;
            Request::Produce(Produce {
                transactional_id,
                acks,
                timeout: Duration::from_millis(timeout.max(0) as u64),
                allows_zstd: r.version >= 7,
                adds_partitions: r.version >= 12,
                follows_leaders: r.version >= 10 && acks != 0,
                topics,
            })
        }
        ApiKey::SaslHandshake => Request::Sasl(Sasl::Handshake(r.string()?)),
        ApiKey::SaslAuthenticate => Request::Sasl(Sasl::Authenticate(r.bytes()?)),
        _ => Request::Query(query(key, r)?),
    })
}

fn query(key: ApiKey, r: &mut Reader) -> Option<Query> {
    Some(match key {
        ApiKey::Metadata => Query::Metadata(metadata(r)?),
        ApiKey::FindCoordinator if r.version < 4 => {
            Query::FindCoordinator { keys: vec![r.string()?], kind: r.since(1, Reader::i8)? }
        }
        ApiKey::FindCoordinator => {
            Query::FindCoordinator { kind: r.i8()?, keys: r.array(Reader::string)? }
        }
        ApiKey::InitProducerId => match r.nullable_string()? {
            None => Query::InitProducerId,
            Some(id) => Query::Transaction(transaction::decode_init(id, r)?),
        },
        ApiKey::Fetch => Query::Fetch(fetch(r)?),
        ApiKey::ListOffsets => Query::ListOffsets {
            is_committed_only: r.i32().and(r.since(2, Reader::bool))?,
            topics: by_partition(r, |r| r.since(4, Reader::i32).and(r.i64()))?,
        },
        ApiKey::OffsetForLeaderEpoch => {
            let _replica = r.since(3, Reader::i32)?;
            Query::EpochEnds(by_partition(r, |r| r.i32().zip(r.i32()))?)
        }
        ApiKey::DeleteRecords => Query::DeleteRecords(by_partition(r, Reader::i64)?),
        ApiKey::CreateTopics => Query::CreateTopics {
            topics: r.structs(|r| {
                Some(NewTopic {
                    name: r.string()?,
                    partitions: r.i32()?,
                    replicas: r.i16()?,
                    assignments: r.structs(|r| r.i32().zip(r.array(Reader::i32)))?,
                    settings: r.structs(|r| edit(r, false))?,
                })
            })?,
            is_dry_run: r.i32().and(r.bool())?,
        },
        ApiKey::CreatePartitions => Query::CreatePartitions {
            topics: r.structs(|r| {
                Some(NewTopic {
                    name: r.string()?,
                    partitions: r.i32()?,
                    assignments: (0..).zip(r.structs(|r| r.array(Reader::i32))?).collect(),
                    ..NewTopic::default()
                })
            })?,
            is_dry_run: r.i32().and(r.bool())?,
        },
        ApiKey::DeleteTopics if r.version < 6 => {
            Query::DeleteTopics(r.array(|r| r.string().map(TopicRef::Name))?)
        }
        ApiKey::DeleteTopics => {
            Query::DeleteTopics(r.structs(|r| Some(TopicRef::new(r.string()?, r.uuid()?)))?)
        }
        ApiKey::DescribeConfigs => Query::DescribeConfigs {
            resources: resources(r, |r| r.array(Reader::string))?,
            wants_synonyms: r.since(1, Reader::bool)?,
        },
        ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => Query::AlterConfigs {
            resources: resources(r, |r| r.structs(|r| edit(r, key != ApiKey::AlterConfigs)))?,
            is_dry_run: r.bool()?,
        },
        ApiKey::DescribeCluster => Query::DescribeCluster {
            wants_operations: r.bool()?,
            is_for_brokers: r.version == 0 || r.i8()? == 1,
        },
        ApiKey::DescribeLogDirs => Query::DescribeLogDirs(selection(r)?),
        ApiKey::AlterReplicaLogDirs => {
            Query::MoveToDirs(r.structs(|r| r.string().zip(selection(r)))?)
        }
        ApiKey::ElectLeaders => Query::ElectLeaders {
            is_unclean: r.since(1, Reader::i8)? == 1,
            partitions: selection(r)?,
        },
        ApiKey::AlterPartitionReassignments => Query::Reassign {
            may_resize: r.i32().map(|_timeout| r.version == 0)? || r.bool()?,
            topics: by_partition(r, |r| r.nullable_array(Reader::i32))?,
        },
        ApiKey::ListPartitionReassignments => Query::ListReassignments(r.i32().and(selection(r))?),
        ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken => Query::DelegationTokens,
        _ if access::VERSIONS.iter().any(|it| it.0 == key) => {
            Query::Access(access::decode(key, r)?)
        }
        _ if transaction::VERSIONS.iter().any(|it| it.0 == key) => {
            Query::Transaction(transaction::decode(key, r)?)
        }
        _ => Query::Group(group::decode(key, r)?),
    })
}

fn metadata(r: &mut Reader) -> Option<Metadata> {
    let topics = r.nullable_structs(|r| {
        let id = r.since(10, Reader::uuid)?;
        Some(TopicRef::new(r.string()?, id))
    })?;
    Some(Metadata {
        topics: topics.filter(|topics| r.version > 0 || !topics.is_empty()),
        may_create: r.version < 4 || r.bool()?,
        wants_cluster_operations: (8..=10).contains(&r.version) && r.bool()?,
        wants_topic_operations: r.since(8, Reader::bool)?,
    })
}

fn fetch(r: &mut Reader) -> Option<Fetch> {
    let _replica = if r.version < 15 { r.i32()? } else { 0 };
    let (wait, size_min, size_max, is_committed_only) = (millis(r)?, size(r)?, size(r)?, r.bool()?);
    let (session_id, session_epoch) = if r.version < 7 { (0, -1) } else { (r.i32()?, r.i32()?) };
    let position = |r: &mut Reader| {
        let (leader_epoch, offset) = (if r.version < 9 { -1 } else { r.i32()? }, r.i64()?);
        let fetched_epoch = if r.version < 12 { -1 } else { r.i32()? };
        let _start = r.since(5, Reader::i64)?;
        Some(Position { leader_epoch, offset, fetched_epoch, size_max: size(r)? })
    };
    let topics = by_topic(r, |r| topic(r, 13), position)?;
    let forgotten = r.since(7, |r| r.structs(|r| topic(r, 13).zip(r.array(Reader::i32))))?;
    Some(Fetch {
        wait,
        size_min,
        size_max,
        is_committed_only,
        session_id,
        session_epoch,
        forgotten,
        has_topic_ids: r.version >= 13,
        reads_zstd: r.version >= 10,
        follows_leaders: r.version >= 16,
        rack: r.since(11, Reader::string)?,
        topics,
    })
}

fn topic(r: &mut Reader, id_since: i16) -> Option<TopicRef> {
    match r.version >= id_since {
        true => r.uuid().map(TopicRef::Id),
        false => r.string().map(TopicRef::Name),
    }
}

fn by_topic<T, Topic>(
    r: &mut Reader,
    topic: impl Fn(&mut Reader) -> Option<Topic>,
    read: impl Fn(&mut Reader) -> Option<T>,
) -> Option<ByPartition<T, Topic>> {
    r.structs(|r| Some((topic(r)?, r.structs(|r| Some((r.i32()?, read(r)?)))?)))
}

pub(crate) fn by_partition<T>(
    r: &mut Reader,
    read: impl Fn(&mut Reader) -> Option<T>,
) -> Option<ByPartition<T>> {
    by_topic(r, Reader::string, read)
}

fn selection(r: &mut Reader) -> Option<Selection> {
    r.nullable_structs(|r| r.string().zip(r.array(Reader::i32)))
}

fn resources<T>(
    r: &mut Reader,
    settings: impl Fn(&mut Reader) -> Option<Vec<T>>,
) -> Option<Vec<Resource<T>>> {
    r.structs(|r| Some(Resource { kind: r.i8()?, name: r.string()?, settings: settings(r)? }))
}

fn edit(r: &mut Reader, has_operation: bool) -> Option<Edit> {
    Some(Edit {
        name: r.string()?,
        operation: if has_operation { r.i8()? } else { 0 },
        value: r.nullable_string()?,
    })
}

fn size(r: &mut Reader) -> Option<usize> {
    Some(r.i32()?.try_into().unwrap_or(0))
}

pub(crate) fn millis(r: &mut Reader) -> Option<Duration> {
    Some(Duration::from_millis(size(r)? as u64))
}
