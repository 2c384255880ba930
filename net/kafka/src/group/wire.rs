//! Decodes the requests about groups.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use crate::wire::reader::Reader;
use crate::wire::request::{ByPartition, by_partition, millis};

/// Each API with its lowest and highest version.
pub(crate) const VERSIONS: &[(ApiKey, i16, i16)] = &[
    (ApiKey::OffsetCommit, 2, 8),
    (ApiKey::OffsetFetch, 1, 7),
    (ApiKey::JoinGroup, 0, 7),
    (ApiKey::Heartbeat, 0, 4),
    (ApiKey::LeaveGroup, 0, 4),
    (ApiKey::SyncGroup, 0, 5),
    (ApiKey::DescribeGroups, 0, 5),
    (ApiKey::ListGroups, 0, 4),
    (ApiKey::DeleteGroups, 0, 2),
];

#[derive(Debug)]
pub(crate) enum Request {
    JoinGroup(Caller, Join),
    SyncGroup(Caller, Vec<(String, Bytes)>),
    Heartbeat(Caller),
    /// The group, and each member's id and instance id.
    LeaveGroup(String, Vec<(String, Option<String>)>),
    OffsetCommit(Caller, ByPartition<(i64, String)>),
    OffsetFetch(String, Option<Vec<(String, Vec<i32>)>>),
    ListGroups {
        states: Vec<String>,
    },
    DescribeGroups(Vec<String>),
    DeleteGroups(Vec<String>),
}

/// The member of a group that sends a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    pub(crate) group: String,
    pub(crate) generation: i32,
    pub(crate) member: String,
    pub(crate) instance: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Join {
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance_timeout: Duration,
    pub(crate) protocol_type: String,
    pub(crate) protocols: Vec<(String, Vec<u8>)>,
}

/// `None` if the request is malformed.
pub(crate) fn decode(key: ApiKey, r: &mut Reader) -> Option<Request> {
    Some(match key {
        ApiKey::JoinGroup => {
            let (group, session_timeout) = (r.string()?, millis(r)?);
            let rebalance_timeout = if r.version == 0 {
                session_timeout
            } else {
                millis(r)?
            };
            let caller = Caller {
                group,
                generation: -1,
                member: r.string()?,
                instance: r.since(5, Reader::nullable_string)?,
            };
            let (protocol_type, protocols) = (
                r.string()?,
                r.structs(|r| Some((r.string()?, r.bytes()?.to_vec())))?,
            );
            Request::JoinGroup(
                caller,
                Join {
                    session_timeout,
                    rebalance_timeout,
                    protocol_type,
                    protocols,
                },
            )
        }
        ApiKey::SyncGroup => {
            let (caller, _protocol) = (caller(r, 3)?, r.since(5, |r| r.string().zip(r.string()))?);
            Request::SyncGroup(caller, r.structs(|r| r.string().zip(r.bytes()))?)
        }
        ApiKey::Heartbeat => Request::Heartbeat(caller(r, 3)?),
        ApiKey::LeaveGroup if r.version < 3 => {
            Request::LeaveGroup(r.string()?, vec![(r.string()?, None)])
        }
        ApiKey::LeaveGroup => Request::LeaveGroup(
            r.string()?,
            r.structs(|r| r.string().zip(r.nullable_string()))?,
        ),
        ApiKey::OffsetCommit => {
            let (caller, _retention) = (caller(r, 7)?, if r.version <= 4 { r.i64()? } else { 0 });
            Request::OffsetCommit(
                caller,
                by_partition(r, |r| {
                    Some((r.i64()?, r.since(6, Reader::i32).and(r.string())?))
                })?,
            )
        }
        ApiKey::OffsetFetch => Request::OffsetFetch(
            r.string()?,
            r.nullable_structs(|r| r.string().zip(r.array(Reader::i32)))?,
        ),
        ApiKey::ListGroups => Request::ListGroups {
            states: r.since(4, |r| r.array(Reader::string))?,
        },
        ApiKey::DescribeGroups => Request::DescribeGroups(r.array(Reader::string)?),
        ApiKey::DeleteGroups => Request::DeleteGroups(r.array(Reader::string)?),
        _ => return None,
    })
}

fn caller(r: &mut Reader, instance_since: i16) -> Option<Caller> {
    Some(Caller {
        group: r.string()?,
        generation: r.i32()?,
        member: r.string()?,
        instance: r.since(instance_since, Reader::nullable_string)?,
    })
}

/// The topics and partitions in an assignment of the `consumer` protocol.
pub(crate) fn assigned_partitions(assignment: &[u8]) -> Option<Vec<(String, Vec<i32>)>> {
    let mut r = Reader::new(Bytes::copy_from_slice(assignment));
    let _version = r.i16()?;
    r.structs(|r| r.string().zip(r.array(Reader::i32)))
}
