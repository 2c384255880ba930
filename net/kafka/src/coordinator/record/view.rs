//! The records of the log of groups, in the format of Kafka's `__consumer_offsets`.
//!
//! One record can become several, so each has [`STRIDE`] offsets in the view. They are the same for all
//! readers, and the unused ones look like the gaps of a compacted topic.

use bytes::{BufMut, Bytes};
use ringwood_net::client::Message;

use super::{CHUNK_COUNT, Record, StoredGroup, TOMBSTONE};
use crate::coordinator::classic::membership::State;
use crate::coordinator::offsets::{Committed, Partition};

pub(crate) const STRIDE: u64 = CHUNK_COUNT as u64;
/// A key's version is its type.
const OFFSET_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
/// For both types, the last version without tagged fields, which all monitors read.
const VALUE_VERSION: i16 = 3;
const UNKNOWN_TIME: i64 = -1;

/// What the record at offset `at` says about groups, with offsets in the view. `may_read` gets each
/// group, and the topic if it is about an offset.
pub(crate) fn messages(
    at: u64,
    record: &[u8],
    may_read: impl Fn(&str, Option<&str>) -> bool,
) -> Vec<(u64, Message)> {
    let offset = |group: &str, partition: &Partition, committed: &Committed| {
        may_read(group, Some(&partition.topic)).then(|| offset_message(group, partition, committed))
    };
    let group = |name: &str, stored| may_read(name, None).then(|| group_message(name, stored));
    let parsed = serde_json::from_slice(record);
    let messages = match &parsed {
        Ok(Record::Offsets(name, entries)) => {
            Vec::from_iter(entries.iter().map(|it| offset(name, &it.0, &it.1)))
        }
        Ok(Record::Dropped(name, partitions)) => {
            Vec::from_iter(partitions.iter().map(|it| offset(name, it, &TOMBSTONE)))
        }
        // Kafka writes a group only when a rebalance has ended.
        Ok(Record::Members(name, it))
            if it.parts.is_none()
                && it.consumers.is_none()
                && matches!(it.state, State::Empty | State::Stable) =>
        {
            vec![group(name, Some(it))]
        }
        Ok(Record::Deleted(name)) => vec![group(name, None)],
        _ => Vec::new(),
    };
    let numbered = (at * STRIDE..(at + 1) * STRIDE).zip(messages);
    Vec::from_iter(numbered.filter_map(|(offset, it)| Some((offset, it?))))
}

fn offset_message(group: &str, partition: &Partition, committed: &Committed) -> Message {
    let mut key = start(OFFSET_KEY);
    put_string(&mut key, Some(group));
    put_string(&mut key, Some(&partition.topic));
    key.put_i32(partition.index);
    let time = Some(committed.time).filter(|it| *it > 0);
    let value = (committed.log != TOMBSTONE.log).then(|| {
        let mut value = start(VALUE_VERSION);
        value.put_i64(committed.offset);
        value.put_i32(committed.leader_epoch.unwrap_or(-1));
        put_string(&mut value, Some(&committed.metadata));
        value.put_i64(time.unwrap_or(UNKNOWN_TIME));
        value
    });
    message(key, value, time)
}

fn group_message(name: &str, group: Option<&StoredGroup<Vec<u8>>>) -> Message {
    let mut key = start(GROUP_KEY);
    put_string(&mut key, Some(name));
    let value = group.map(|group| {
        let (mut value, has_members) = (start(VALUE_VERSION), !group.members.is_empty());
        put_string(&mut value, Some(&group.protocol_type));
        value.put_i32(group.generation);
        put_string(&mut value, has_members.then_some(&group.protocol));
        put_string(&mut value, has_members.then_some(&group.leader));
        value.put_i64(UNKNOWN_TIME);
        value.put_u32(group.members.len() as u32);
        for (id, member) in &group.members {
            put_string(&mut value, Some(id));
            put_string(&mut value, member.instance.as_deref());
            put_string(&mut value, Some(&member.client));
            put_string(&mut value, Some(&member.host));
            value.put_u32(member.rebalance_timeout.as_millis() as u32);
            value.put_u32(member.session_timeout.as_millis() as u32);
            let chosen = member.protocols.iter().find(|it| it.0 == group.protocol);
            for bytes in [chosen.map_or(&[][..], |it| &it.1), &member.assignment] {
                value.put_u32(bytes.len() as u32);
                value.put_slice(bytes);
            }
        }
        value
    });
    message(key, value, None)
}

fn message(key: Vec<u8>, value: Option<Vec<u8>>, timestamp: Option<i64>) -> Message {
    let mut message = Message::default().with_key(key);
    (message.value, message.timestamp) = (value.map(Bytes::from), timestamp);
    message
}

fn start(version: i16) -> Vec<u8> {
    version.to_be_bytes().into()
}

/// A member's id starts with its client's, and so can be too long for the format.
fn put_string(out: &mut Vec<u8>, text: Option<&str>) {
    let bytes = text.map(|it| &it.as_bytes()[..it.len().min(i16::MAX as usize)]);
    out.put_i16(bytes.map_or(-1, |it| it.len() as i16));
    out.put_slice(bytes.unwrap_or_default());
}
