//! The supported requests. Trailing fields that do not affect the answer are not read.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use super::reader::Reader;

/// Each API with its lowest and highest version. Later versions name topics by id.
pub(crate) const VERSIONS: &[(ApiKey, i16, i16)] = &[
    // Served from version 3. librdkafka turns compression off unless version 0 is listed.
    (ApiKey::Produce, 0, 9),
    (ApiKey::Fetch, 4, 12),
    (ApiKey::ListOffsets, 1, 6),
    (ApiKey::Metadata, 0, 9),
    (ApiKey::FindCoordinator, 0, 3),
    (ApiKey::ApiVersions, 0, 3),
    (ApiKey::CreateTopics, 2, 6),
    (ApiKey::DeleteTopics, 1, 5),
    (ApiKey::DeleteRecords, 0, 2),
    (ApiKey::InitProducerId, 0, 4),
    (ApiKey::DescribeConfigs, 1, 4),
    (ApiKey::AlterConfigs, 0, 2),
    (ApiKey::CreatePartitions, 0, 3),
    (ApiKey::IncrementalAlterConfigs, 0, 1),
    // Served from version 1. librdkafka does not log in unless version 0 is listed.
    (ApiKey::SaslHandshake, 0, 1),
    (ApiKey::SaslAuthenticate, 0, 2),
];

/// A value for each partition of each topic.
pub(crate) type ByPartition<T> = Vec<(String, Vec<(i32, T)>)>;
/// The name of a setting, an operation (0 sets, 1 resets) and a value.
pub(crate) type Setting = (String, i8, Option<String>);
/// The type and name of a resource, and a list.
pub(crate) type Resource<T> = (i8, String, Vec<T>);

#[derive(Debug)]
pub(crate) struct Header {
    pub(crate) key: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
    pub(crate) client: String,
}

#[derive(Debug)]
pub(crate) enum Request {
    Produce {
        acks: i16,
        topics: ByPartition<Bytes>,
    },
    Sasl(Sasl),
    Other(Query),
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
    ApiVersions {
        is_supported: bool,
    },
    /// `None` asks for all topics.
    Metadata {
        topics: Option<Vec<String>>,
        may_create: bool,
    },
    InitProducerId {
        is_transactional: bool,
    },
    Fetch(Fetch),
    ListOffsets(ByPartition<i64>),
    DeleteRecords(ByPartition<i64>),
    CreateTopics {
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    },
    CreatePartitions {
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    },
    DeleteTopics(Vec<String>),
    DescribeConfigs(Vec<Resource<String>>),
    AlterConfigs {
        resources: Vec<Resource<Setting>>,
        is_dry_run: bool,
    },
    FindCoordinator {
        is_for_group: bool,
    },
    Group(crate::group::wire::Request),
}

#[derive(Debug)]
pub(crate) struct Fetch {
    pub(crate) wait: Duration,
    pub(crate) size_min: usize,
    pub(crate) size_max: usize,
    pub(crate) session: i32,
    /// The offset and the size limit.
    pub(crate) topics: ByPartition<(i64, usize)>,
}

#[derive(Debug, Default)]
pub(crate) struct NewTopic {
    pub(crate) name: String,
    pub(crate) partitions: i32,
    pub(crate) replicas: i16,
    pub(crate) has_assignments: bool,
    pub(crate) settings: Vec<Setting>,
}

/// `None` if the request is malformed or not supported. The protocol has no reply for that.
pub(crate) fn decode(bytes: Bytes) -> Option<(Header, Request)> {
    let r = &mut Reader::new(bytes);
    let (key, version, correlation) = (r.i16()?, r.i16()?, r.i32()?);
    let &(key, min, max) = VERSIONS
        .iter()
        .chain(crate::group::wire::VERSIONS)
        .find(|(known, ..)| *known as i16 == key)?;
    if !(min..=max).contains(&version) {
        // The client picks another version from the reply, which has version 0.
        let header = Header {
            key,
            version: 0,
            correlation,
            client: String::new(),
        };
        return (key == ApiKey::ApiVersions).then_some((
            header,
            Request::Other(Query::ApiVersions {
                is_supported: false,
            }),
        ));
    }
    let header = Header {
        key,
        version,
        correlation,
        client: r.string()?,
    };
    (r.version, r.is_flexible) = (version, key.request_header_version(version) >= 2);
    r.skip_tags()?;
    if key == ApiKey::Produce && version >= 3 {
        let (_transaction, acks, _timeout) = (r.string()?, r.i16()?, r.i32()?);
        return Some((
            header,
            Request::Produce {
                acks,
                topics: by_partition(r, Reader::bytes)?,
            },
        ));
    }
    let request = match key {
        ApiKey::SaslHandshake => Request::Sasl(Sasl::Handshake(r.string()?)),
        ApiKey::SaslAuthenticate => Request::Sasl(Sasl::Authenticate(r.bytes()?)),
        _ => Request::Other(query(key, r)?),
    };
    Some((header, request))
}

fn query(key: ApiKey, r: &mut Reader) -> Option<Query> {
    Some(match key {
        ApiKey::ApiVersions => Query::ApiVersions { is_supported: true },
        ApiKey::Metadata => Query::Metadata {
            topics: r
                .nullable_structs(Reader::string)?
                .filter(|topics| r.version > 0 || !topics.is_empty()),
            may_create: r.version < 4 || r.bool()?,
        },
        ApiKey::InitProducerId => Query::InitProducerId {
            is_transactional: !r.string()?.is_empty(),
        },
        ApiKey::Fetch => {
            let (_replica, wait, size_min, size_max, _isolation) =
                (r.i32()?, millis(r)?, size(r)?, size(r)?, r.i8()?);
            let (session, _epoch) = r.since(7, |r| r.i32().zip(r.i32()))?;
            let topics = by_partition(r, |r| {
                let (_leader_epoch, offset) = (r.since(9, Reader::i32)?, r.i64()?);
                let (_fetched_epoch, _start) =
                    (r.since(12, Reader::i32)?, r.since(5, Reader::i64)?);
                Some((offset, size(r)?))
            })?;
            Query::Fetch(Fetch {
                wait,
                size_min,
                size_max,
                session,
                topics,
            })
        }
        ApiKey::ListOffsets => {
            let (_replica, _isolation) = (r.i32()?, r.since(2, Reader::i8)?);
            Query::ListOffsets(by_partition(r, |r| r.since(4, Reader::i32).and(r.i64()))?)
        }
        ApiKey::DeleteRecords => Query::DeleteRecords(by_partition(r, Reader::i64)?),
        ApiKey::CreateTopics => Query::CreateTopics {
            topics: r.structs(|r| {
                Some(NewTopic {
                    name: r.string()?,
                    partitions: r.i32()?,
                    replicas: r.i16()?,
                    has_assignments: !r.structs(|r| r.i32().and(r.array(Reader::i32)))?.is_empty(),
                    settings: r.structs(|r| Some((r.string()?, 0, r.nullable_string()?)))?,
                })
            })?,
            is_dry_run: r.i32().and(r.bool())?,
        },
        ApiKey::CreatePartitions => Query::CreatePartitions {
            topics: r.structs(|r| {
                let (name, partitions, assignments) =
                    (r.string()?, r.i32()?, r.structs(|r| r.array(Reader::i32))?);
                Some(NewTopic {
                    name,
                    partitions,
                    has_assignments: !assignments.is_empty(),
                    ..NewTopic::default()
                })
            })?,
            is_dry_run: r.i32().and(r.bool())?,
        },
        ApiKey::DeleteTopics => Query::DeleteTopics(r.array(Reader::string)?),
        ApiKey::DescribeConfigs => Query::DescribeConfigs(
            r.structs(|r| Some((r.i8()?, r.string()?, r.array(Reader::string)?)))?,
        ),
        ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => {
            let setting = |r: &mut Reader| {
                Some((
                    r.string()?,
                    if key == ApiKey::AlterConfigs {
                        0
                    } else {
                        r.i8()?
                    },
                    r.nullable_string()?,
                ))
            };
            Query::AlterConfigs {
                resources: r.structs(|r| Some((r.i8()?, r.string()?, r.structs(setting)?)))?,
                is_dry_run: r.bool()?,
            }
        }
        _ => group_query(key, r)?,
    })
}

fn group_query(key: ApiKey, r: &mut Reader) -> Option<Query> {
    Some(match key {
        ApiKey::FindCoordinator => Query::FindCoordinator {
            is_for_group: r.string().and(r.since(1, Reader::i8))? == 0,
        },
        _ => Query::Group(crate::group::wire::decode(key, r)?),
    })
}

pub(crate) fn by_partition<T>(
    r: &mut Reader,
    read: impl Fn(&mut Reader) -> Option<T>,
) -> Option<ByPartition<T>> {
    r.structs(|r| Some((r.string()?, r.structs(|r| Some((r.i32()?, read(r)?)))?)))
}

fn size(r: &mut Reader) -> Option<usize> {
    Some(r.i32()?.try_into().unwrap_or(0))
}

pub(crate) fn millis(r: &mut Reader) -> Option<Duration> {
    Some(Duration::from_millis(size(r)? as u64))
}
