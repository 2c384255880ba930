//! The records in the log of groups. Each overwrites a part of the state; see
//! docs/reference/disk-format.md.
//!
//! Release 0.1.1 reads this log too. It ignores unknown fields, and skips what it cannot parse.

pub(crate) mod view;

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Read, Write};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use ringwood_core::id::UnixSeconds;
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_core::topology::CATALOG;
use serde::{Deserialize, Serialize};

use super::classic::member::{Member, Profile};
use super::classic::membership::{Membership, State};
use super::consumer::Stored;
use super::offsets::{Committed, Offsets, Partition};
use super::outdated::Horizon;
use super::quota::Owner;
use super::table::{Group, Groups};
use super::transaction::Transaction;
use crate::wire::group::Protocol;

/// Offsets in one record, which must fit even with the longest metadata. The view's offsets depend on it.
pub(super) const CHUNK_COUNT: usize = 32;
/// Starts each piece of a membership that does not fit in one record.
const PART_PREFIX: &[u8] = b"part:";
/// Stands for a deleted offset. No partition has this log, so release 0.1.1 ignores the offset too.
const TOMBSTONE: Committed = Committed {
    log: CATALOG,
    offset: -1,
    metadata: String::new(),
    leader_epoch: None,
    order: 0,
    time: 0,
    restore_epoch: 0,
};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Offsets(String, Vec<(Partition, Committed)>),
    Members(String, StoredGroup<Vec<u8>>),
    /// Changes to a group with the `consumer` protocol.
    Consumers(String, Stored),
    /// The offsets that the group's deletion, which follows, removes. Only the view needs them.
    Dropped(String, Vec<Partition>),
    Deleted(String),
    /// `None` deletes the transactional id.
    Transaction(String, Option<Transaction>),
}

/// `B` holds subscriptions and assignments.
#[derive(Default, Serialize, Deserialize)]
struct StoredGroup<B> {
    state: State,
    protocol_type: String,
    protocol: String,
    members: BTreeMap<String, StoredMember<B>>,
    generation: i32,
    leader: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Owner,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    idle_since: Option<UnixSeconds>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    horizon: Option<Horizon>,
    /// With this, `members` only shows earlier releases that the group is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    consumers: Option<Stored>,
    /// The group is in this many preceding records, and the other fields are empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    parts: Option<usize>,
}

#[derive(Serialize, Deserialize)]
struct StoredMember<B> {
    instance: Option<String>,
    client: String,
    host: String,
    assignment: B,
    protocols: Vec<(String, B)>,
    session_timeout: Duration,
    rebalance_timeout: Duration,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generation: Option<i32>,
}

/// A third of the size of an array of numbers, and much faster.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Base64(Bytes);

/// A buffer that fails when it would exceed a record.
struct RecordBuffer(Vec<u8>);

/// Applies the records of the log in order.
pub(super) struct Replay {
    pub(super) groups: Groups,
    now: Instant,
    /// The parts since the last other record.
    parts: Vec<Vec<u8>>,
}

fn encode(record: &Record) -> Vec<u8> {
    serde_json::to_vec(record).expect("plain data")
}

pub(super) fn deletion(name: &str) -> Vec<u8> {
    encode(&Record::Deleted(name.into()))
}

pub(super) fn dropped(name: &str, partitions: Vec<Partition>) -> Vec<u8> {
    encode(&Record::Dropped(name.into(), partitions))
}

pub(super) fn transaction(id: &str, transaction: Option<&Transaction>) -> Vec<u8> {
    encode(&Record::Transaction(id.into(), transaction.cloned()))
}

pub(super) fn offsets(name: &str, partitions: Vec<Partition>, offsets: &Offsets) -> Vec<u8> {
    let entries = partitions.into_iter().map(|partition| {
        let committed = offsets.all().get(&partition).cloned();
        (partition, committed.unwrap_or(TOMBSTONE))
    });
    encode(&Record::Offsets(name.into(), entries.collect()))
}

/// The changed members in one record, or else the whole group.
pub(super) fn consumers(name: &str, group: &Group) -> Vec<Vec<u8>> {
    let changes = group.membership.consumers.as_ref().and_then(|it| it.take_changes());
    let record = changes.map(|it| encode(&Record::Consumers(name.into(), it)));
    let record = record.filter(|it| it.len() <= RECORD_SIZE_MAX);
    record.map_or_else(|| members(name, group), |it| vec![it])
}

/// One record if the group fits. Otherwise its parts, and a record that applies them all at once.
pub(super) fn members(name: &str, group: &Group) -> Vec<Vec<u8>> {
    if group.size() - group.offsets.size() <= 8 * RECORD_SIZE_MAX {
        let mut buffer = RecordBuffer(Vec::new());
        let record = Record::Members(name.into(), StoredGroup::of(group));
        if serde_json::to_writer(&mut buffer, &record).is_ok() {
            return vec![buffer.0];
        }
    }
    let packed = pack(&StoredGroup::of(group)).expect("plain data");
    let parts = packed.chunks(RECORD_SIZE_MAX - PART_PREFIX.len());
    let last = StoredGroup { parts: Some(parts.len()), ..StoredGroup::default() };
    let parts = parts.map(|part| [PART_PREFIX, part].concat());
    parts.chain([encode(&Record::Members(name.into(), last))]).collect()
}

/// The subscriptions of a group's members are much alike, so they compress well.
fn pack(group: &StoredGroup<Base64>) -> io::Result<Vec<u8>> {
    let format = FrameInfo::new().content_checksum(true);
    let format = format.block_size(BlockSize::Max1MB);
    let mut writer = BufWriter::new(FrameEncoder::with_frame_info(format, Vec::new()));
    serde_json::to_writer(&mut writer, group)?;
    Ok(writer.into_inner()?.finish()?)
}

fn unpack(packed: &[u8]) -> Option<StoredGroup<Base64>> {
    let mut json = Vec::new();
    FrameDecoder::new(packed).read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}

impl<B: From<Bytes> + Into<Bytes>> StoredGroup<B> {
    fn of(group: &Group) -> Self {
        let membership = &group.membership;
        let members = membership.members.iter();
        let members = members.map(|(id, it)| (id.clone(), StoredMember::of(it)));
        let consumers = membership.consumers.iter().flat_map(|it| &it.members);
        let consumers =
            consumers.map(|(id, it)| (id.clone(), StoredMember::of(&Member::new(it.profile()))));
        Self {
            state: membership.state,
            protocol_type: membership.protocol_type.clone(),
            protocol: membership.protocol.clone(),
            members: members.chain(consumers).collect(),
            generation: membership.generation,
            leader: membership.leader.clone(),
            owner: group.owner.clone(),
            idle_since: group.idle_since,
            horizon: membership.horizon,
            consumers: membership.consumers.as_ref().map(|it| it.take_all()),
            parts: None,
        }
    }

    fn restore(self, group: &mut Group, now: Instant) {
        let owes_sync = self.state == State::CompletingRebalance;
        let members = self.members.into_iter().map(|(id, stored)| {
            let mut member = stored.into_member();
            member.owes_sync = owes_sync;
            (id, Box::new(member))
        });
        let mut membership = Membership {
            state: self.state,
            protocol_type: self.protocol_type,
            protocol: self.protocol,
            generation: self.generation,
            leader: self.leader,
            horizon: self.horizon,
            members: members.collect(),
            ..Membership::default()
        };
        if let Some(stored) = self.consumers {
            membership.members.clear();
            membership.consumers = Some(Box::default());
            membership.restore_consumers(stored);
        }
        if !matches!(self.state, State::Empty | State::Stable) {
            membership.start_timer(now);
        }
        group.change_members(|it| *it = membership);
        (group.owner, group.idle_since) = (self.owner, self.idle_since);
    }
}

impl<B: From<Bytes> + Into<Bytes>> StoredMember<B> {
    fn of(member: &Member) -> Self {
        let profile = member.profile.clone();
        let protocols = profile.protocols.into_iter();
        Self {
            instance: profile.instance,
            client: profile.client,
            host: profile.host,
            assignment: member.assignment.clone().into(),
            protocols: protocols.map(|it| (it.name, it.metadata.into())).collect(),
            session_timeout: profile.session_timeout,
            rebalance_timeout: profile.rebalance_timeout,
            generation: member.generation,
        }
    }

    fn into_member(self) -> Member {
        // The parser's buffers have spare capacity, which would not be charged.
        let shrunk = |bytes: B| Bytes::copy_from_slice(&bytes.into());
        let protocols = self
            .protocols
            .into_iter()
            .map(|(name, metadata)| Protocol { name, metadata: shrunk(metadata) });
        let profile = Profile {
            instance: self.instance,
            client: self.client,
            host: self.host,
            protocols: protocols.collect(),
            session_timeout: self.session_timeout,
            rebalance_timeout: self.rebalance_timeout,
        };
        let mut member = Member::new(profile);
        (member.assignment, member.generation) = (shrunk(self.assignment), self.generation);
        member
    }
}

impl Replay {
    pub(super) fn new(now: Instant) -> Self {
        Self { groups: Groups::default(), now, parts: Vec::new() }
    }

    /// Skips what is not a record, and parts that a failed coordinator has left incomplete.
    pub(super) fn apply(&mut self, record: &[u8]) {
        if let Some(part) = record.strip_prefix(PART_PREFIX) {
            return self.parts.push(part.to_vec());
        }
        let (parts, now) = (std::mem::take(&mut self.parts), self.now);
        match serde_json::from_slice(record) {
            Ok(Record::Offsets(name, entries)) => {
                self.groups.raise_order(&entries);
                self.groups.restore(&name, now, |group| restore_offsets(group, entries));
            }
            Ok(Record::Members(name, stored)) => match stored.parts {
                None => self.groups.restore(&name, now, |group| stored.restore(group, now)),
                Some(count) => {
                    let packed = parts[parts.len().saturating_sub(count)..].concat();
                    if let Some(stored) = unpack(&packed) {
                        self.groups.restore(&name, now, |group| stored.restore(group, now));
                    }
                }
            },
            Ok(Record::Consumers(name, stored)) => self.groups.restore(&name, now, |group| {
                group.change_members(|it| it.restore_consumers(stored));
            }),
            Ok(Record::Deleted(name)) => self.groups.forget(&name),
            Ok(Record::Transaction(id, stored)) => self.groups.restore_transaction(&id, stored),
            Ok(Record::Dropped(..)) | Err(_) => {}
        }
    }
}

fn restore_offsets(group: &mut Group, entries: Vec<(Partition, Committed)>) {
    group.idle_since = None;
    for (partition, committed) in entries {
        match committed.log == TOMBSTONE.log {
            true => drop(group.offsets.remove(&partition)),
            false => group.offsets.insert(partition, committed),
        }
    }
}

impl Write for RecordBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.len() + bytes.len() <= RECORD_SIZE_MAX {
            true => self.0.write(bytes),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<Bytes> for Base64 {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<Base64> for Bytes {
    fn from(value: Base64) -> Self {
        value.0
    }
}

impl From<Base64> for String {
    fn from(value: Base64) -> Self {
        STANDARD.encode(value.0)
    }
}

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(STANDARD.decode(text)?.into()))
    }
}
