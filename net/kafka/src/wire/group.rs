//! Decodes the requests about groups. Bytes that a group may keep are copied, so that they do not
//! hold on to the whole request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use super::Code;
use super::consumer::{self, Heartbeat};
use super::reader::Reader;
use super::request::{ByPartition, by_partition, millis};

/// Each API with its lowest and highest version. Later versions name topics by id.
pub(crate) const VERSIONS: &[(ApiKey, i16, i16)] = &[
    (ApiKey::OffsetCommit, 0, 9),
    (ApiKey::OffsetFetch, 0, 9),
    (ApiKey::JoinGroup, 0, 9),
    (ApiKey::Heartbeat, 0, 4),
    (ApiKey::LeaveGroup, 0, 5),
    (ApiKey::SyncGroup, 0, 5),
    (ApiKey::DescribeGroups, 0, 6),
    (ApiKey::ListGroups, 0, 5),
    (ApiKey::DeleteGroups, 0, 2),
    (ApiKey::OffsetDelete, 0, 0),
    (ApiKey::ConsumerGroupHeartbeat, 0, 1),
    (ApiKey::ConsumerGroupDescribe, 0, 1),
    // These are refused. A client sends only what is listed, and the server log could not name them otherwise.
    (ApiKey::ShareGroupHeartbeat, 1, 1),
    (ApiKey::StreamsGroupHeartbeat, 0, 0),
];

/// The generation of a client that is not a member.
pub(crate) const NO_GENERATION: i32 = -1;

#[derive(Debug)]
pub(crate) enum Request {
    JoinGroup(JoinRequest),
    SyncGroup(SyncRequest),
    Heartbeat(Caller),
    LeaveGroup {
        group: String,
        members: Vec<Identity>,
    },
    OffsetCommit(Caller, ByPartition<Commit>),
    OffsetFetch {
        /// The partitions for each group. Repeated names are merged, so they cannot multiply the response.
        groups: BTreeMap<String, Selection>,
        /// The id and epoch with which a member of each group asks.
        members: Members,
        /// An offset that an unfinished transaction may replace is refused.
        needs_stable: bool,
    },
    OffsetDelete {
        group: String,
        topics: ByPartition<()>,
    },
    ListGroups {
        states: Vec<String>,
        types: Vec<String>,
    },
    DescribeGroups {
        names: Vec<String>,
        wants_operations: bool,
    },
    DeleteGroups(Vec<String>),
    ConsumerHeartbeat(Box<Heartbeat>),
    DescribeConsumers {
        names: Vec<String>,
        wants_operations: bool,
    },
    /// The heartbeat of a share or streams group.
    OtherHeartbeat,
}

pub(crate) type Members = BTreeMap<String, (String, i32)>;

/// `None` asks for all partitions with an offset.
pub(crate) type Selection = Option<BTreeMap<String, BTreeSet<i32>>>;

/// The member of a group that sends a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) group: String,
    pub(crate) generation: i32,
    pub(crate) member: String,
    pub(crate) instance: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) member: String,
    pub(crate) instance: Option<String>,
}

#[derive(Debug)]
pub(crate) struct JoinRequest {
    pub(crate) group: String,
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance_timeout: Duration,
    pub(crate) identity: Identity,
    pub(crate) protocol_type: String,
    pub(crate) protocols: Vec<Protocol>,
}

/// An assignment strategy, and the member's subscription in its format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Protocol {
    pub(crate) name: String,
    pub(crate) metadata: Bytes,
}

#[derive(Debug)]
pub(crate) struct SyncRequest {
    pub(crate) caller: Caller,
    pub(crate) protocol_type: Option<String>,
    pub(crate) protocol: Option<String>,
    /// By member id. Only the leader sends them.
    pub(crate) assignments: BTreeMap<String, Bytes>,
}

#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) offset: i64,
    pub(crate) leader_epoch: Option<i32>,
    pub(crate) metadata: String,
}

/// `None` if the request is malformed.
pub(crate) fn decode(key: ApiKey, r: &mut Reader) -> Option<Request> {
    Some(match key {
        ApiKey::JoinGroup => Request::JoinGroup(join(r)?),
        ApiKey::SyncGroup => Request::SyncGroup(SyncRequest {
            caller: caller(r, 3)?,
            protocol_type: r.since(5, Reader::nullable_string)?,
            protocol: r.since(5, Reader::nullable_string)?,
            assignments: BTreeMap::from_iter(r.structs(|r| r.string().zip(copied(r)))?),
        }),
        ApiKey::Heartbeat => Request::Heartbeat(caller(r, 3)?),
        ApiKey::LeaveGroup => Request::LeaveGroup { group: r.string()?, members: leaving(r)? },
        ApiKey::OffsetCommit => offset_commit(r)?,
        ApiKey::OffsetFetch => offset_fetch(r)?,
        ApiKey::OffsetDelete => {
            Request::OffsetDelete { group: r.string()?, topics: by_partition(r, |_| Some(()))? }
        }
        ApiKey::ListGroups => Request::ListGroups {
            states: r.since(4, |r| r.array(Reader::string))?,
            types: r.since(5, |r| r.array(Reader::string))?,
        },
        ApiKey::DescribeGroups => Request::DescribeGroups {
            names: r.array(Reader::string)?,
            wants_operations: r.since(3, Reader::bool)?,
        },
        ApiKey::DeleteGroups => Request::DeleteGroups(r.array(Reader::string)?),
        ApiKey::ConsumerGroupHeartbeat => {
            Request::ConsumerHeartbeat(Box::new(consumer::heartbeat(r)?))
        }
        ApiKey::ConsumerGroupDescribe => Request::DescribeConsumers {
            names: r.array(Reader::string)?,
            wants_operations: r.bool()?,
        },
        ApiKey::ShareGroupHeartbeat | ApiKey::StreamsGroupHeartbeat => Request::OtherHeartbeat,
        _ => return None,
    })
}

impl Identity {
    /// The id of the member that it names. A tool names a static member by its instance id alone.
    pub(crate) fn resolve<'a>(
        &'a self,
        ids_by_instance: &'a BTreeMap<String, String>,
    ) -> Result<&'a String, Code> {
        let id = match &self.instance {
            None => &self.member,
            Some(instance) => ids_by_instance.get(instance).ok_or(Code::UnknownMemberId)?,
        };
        let is_same = self.member.is_empty() || *id == self.member;
        is_same.then_some(id).ok_or(Code::FencedInstanceId)
    }
}

fn copied(r: &mut Reader) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(&r.bytes()?))
}

fn identity(r: &mut Reader, instance_since: i16) -> Option<Identity> {
    Some(Identity {
        member: r.string()?,
        instance: r.since(instance_since, Reader::nullable_string)?,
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

fn join(r: &mut Reader) -> Option<JoinRequest> {
    let (group, session_timeout) = (r.string()?, millis(r)?);
    Some(JoinRequest {
        group,
        session_timeout,
        rebalance_timeout: r.since(1, |r| millis(r).map(Some))?.unwrap_or(session_timeout),
        identity: identity(r, 5)?,
        protocol_type: r.string()?,
        protocols: r.structs(|r| {
            let (name, metadata) = (r.string()?, copied(r)?);
            Some(Protocol { name, metadata })
        })?,
    })
}

fn leaving(r: &mut Reader) -> Option<Vec<Identity>> {
    let member = |r: &mut Reader| {
        let (identity, _reason) = (identity(r, 3)?, r.since(5, Reader::string)?);
        Some(identity)
    };
    match r.version {
        ..3 => Some(vec![member(r)?]),
        _ => r.structs(member),
    }
}

/// The times that old versions carry are ignored, because retention is a setting of the broker.
fn offset_commit(r: &mut Reader) -> Option<Request> {
    let caller = match r.version {
        0 => Caller {
            group: r.string()?,
            generation: NO_GENERATION,
            member: String::new(),
            instance: None,
        },
        _ => caller(r, 7)?,
    };
    if (2..=4).contains(&r.version) {
        let _retention = r.i64()?;
    }
    let topics = by_partition(r, |r| {
        let (offset, leader_epoch) = (r.i64()?, r.since(6, |r| r.i32().map(Some))?);
        if r.version == 1 {
            let _timestamp = r.i64()?;
        }
        Some(Commit {
            offset,
            leader_epoch: leader_epoch.filter(|epoch| *epoch >= 0),
            metadata: r.string()?,
        })
    })?;
    Some(Request::OffsetCommit(caller, topics))
}

fn offset_fetch(r: &mut Reader) -> Option<Request> {
    let group = |r: &mut Reader| {
        let (name, member) = (r.string()?, r.since(9, |r| r.string().zip(r.i32()))?);
        Some((name, member, r.nullable_structs(topic_partitions)?))
    };
    let groups = match r.version {
        ..8 => vec![group(r)?],
        _ => r.structs(group)?,
    };
    let mut merged: BTreeMap<String, Selection> = BTreeMap::new();
    let mut members = Members::new();
    for (name, member, topics) in groups {
        if !member.0.is_empty() && member.1 >= 0 {
            members.insert(name.clone(), member);
        }
        match (merged.entry(name).or_insert(Some(BTreeMap::new())), topics) {
            (Some(selected), Some(topics)) => {
                for (topic, indexes) in topics {
                    selected.entry(topic).or_default().extend(indexes);
                }
            }
            (selection, _) => *selection = None,
        }
    }
    Some(Request::OffsetFetch { groups: merged, members, needs_stable: r.since(7, Reader::bool)? })
}

pub(super) fn topic_partitions(r: &mut Reader) -> Option<(String, Vec<i32>)> {
    r.string().zip(r.array(Reader::i32))
}

/// The topics in a subscription of the `consumer` protocol.
pub(crate) fn subscribed_topics(subscription: &Bytes) -> Option<Vec<String>> {
    let mut r = Reader::new(subscription.clone());
    let _version = r.i16()?;
    r.array(Reader::string)
}

/// The partitions of each topic in an assignment of the `consumer` protocol.
pub(crate) fn assigned_partitions(assignment: &Bytes) -> Option<Vec<(String, Vec<i32>)>> {
    let mut r = Reader::new(assignment.clone());
    let _version = r.i16()?;
    r.structs(topic_partitions)
}
