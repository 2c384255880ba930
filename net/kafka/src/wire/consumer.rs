//! Decodes the requests of the `consumer` group protocol (KIP-848), and converts what classic
//! consumers embed in theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use ringwood_core::id::GroupId;

use super::group::topic_partitions;
use super::reader::Reader;

/// The epochs by which a member joins, leaves, or leaves until its instance restarts.
pub(crate) const JOIN: i32 = 0;
pub(crate) const LEAVE: i32 = -1;
pub(crate) const PARK: i32 = -2;

/// A partition: the first log of its topic, which is also in the topic's id, and its index.
pub(crate) type Part = (GroupId, i32);
/// Partitions as classic consumers name them.
pub(crate) type Named = Vec<(String, Vec<i32>)>;

/// ConsumerGroupHeartbeat. `None` means unchanged.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heartbeat {
    pub(crate) group: String,
    pub(crate) member: String,
    pub(crate) epoch: i32,
    pub(crate) instance: Option<String>,
    pub(crate) rack: Option<String>,
    pub(crate) rebalance_timeout: Option<Duration>,
    pub(crate) names: Option<BTreeSet<String>>,
    /// An empty one ends the subscription by pattern.
    pub(crate) pattern: Option<String>,
    pub(crate) assignor: Option<String>,
    pub(crate) owned: Option<BTreeSet<Part>>,
}

pub(super) fn heartbeat(r: &mut Reader) -> Option<Heartbeat> {
    let topic = |r: &mut Reader| {
        let topic = GroupId(r.uuid()?.as_u128() as u32);
        r.array(|r| Some((topic, r.i32()?)))
    };
    Some(Heartbeat {
        group: r.string()?,
        member: r.string()?,
        epoch: r.i32()?,
        instance: r.nullable_string()?,
        rack: r.nullable_string()?,
        rebalance_timeout: r.i32()?.try_into().ok().map(Duration::from_millis),
        names: r.nullable_array(Reader::string)?.map(BTreeSet::from_iter),
        pattern: r.since(1, Reader::nullable_string)?,
        assignor: r.nullable_string()?,
        owned: r.nullable_structs(topic)?.map(|it| it.into_iter().flatten().collect()),
    })
}

/// The topics in a classic subscription, and the partitions that its member keeps while it rejoins.
pub(crate) fn subscription(bytes: &Bytes) -> Option<(BTreeSet<String>, Named)> {
    let mut r = Reader::new(bytes.clone());
    r.version = r.i16()?;
    let (topics, _user_data) = (r.array(Reader::string)?, r.bytes()?);
    // Some clients claim a version whose fields they do not write.
    let owned = match r.bytes.is_empty() {
        true => Named::new(),
        false => r.since(1, |r| r.structs(topic_partitions))?,
    };
    Some((BTreeSet::from_iter(topics), owned))
}

/// The partitions in a classic assignment, and whether it has further data from the assignor.
pub(crate) fn decode_assignment(bytes: &Bytes) -> Option<(Named, bool)> {
    if bytes.is_empty() {
        return Some((Named::new(), false));
    }
    let mut r = Reader::new(bytes.clone());
    let (_version, partitions) = (r.i16()?, r.structs(topic_partitions)?);
    Some((partitions, !r.bytes()?.is_empty()))
}

/// A classic assignment of version 0, which every client reads.
pub(crate) fn encode_assignment(topics: &BTreeMap<&str, Vec<i32>>) -> Bytes {
    let mut out = vec![0, 0];
    out.put_u32(topics.len() as u32);
    for (name, indexes) in topics {
        out.put_u16(name.len() as u16);
        out.put_slice(name.as_bytes());
        out.put_u32(indexes.len() as u32);
        indexes.iter().for_each(|index| out.put_i32(*index));
    }
    out.put_i32(-1);
    out.into()
}
