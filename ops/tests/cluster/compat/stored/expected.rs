//! A fixture's `expected.json`. `generate.py` describes the fields.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Expected {
    pub(super) level: u64,
    pub(super) node_count: usize,
    pub(super) shard_count: u64,
    pub(super) written_ms: u64,
    pub(super) logs: BTreeMap<String, Log>,
    pub(super) settings: BTreeMap<String, Value>,
    pub(super) topics: BTreeMap<String, BTreeMap<String, Value>>,
    pub(super) users: BTreeMap<String, User>,
    pub(super) acl_user: Option<AclUser>,
    pub(super) leases: Option<Leases>,
    pub(super) producer_offset: Option<u64>,
    pub(super) group_offsets: BTreeMap<String, u64>,
    pub(super) member_epoch: Option<i32>,
    pub(super) batches: Vec<Vec<u8>>,
    pub(super) open_transaction: Option<Transaction>,
    pub(super) backups: Vec<Backup>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Log {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) records: Vec<Record>,
    pub(super) fence: Option<u64>,
    pub(super) retention_seconds: Option<u64>,
    pub(super) record_size_max: u64,
    pub(super) is_compacted: bool,
    pub(super) is_tiered: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Record {
    pub(super) offset: u64,
    label: Option<String>,
    pub(super) padding: usize,
    pub(super) key: Option<String>,
    headers: Vec<(String, String)>,
    timestamp_ms: Option<i64>,
}

#[derive(Clone, Deserialize)]
pub(super) struct User {
    pub(super) password: Option<String>,
    /// Each is a right, a kind of resource and a prefix.
    pub(super) grants: Vec<String>,
    pub(super) readable: Vec<String>,
    pub(super) unreadable: Vec<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct AclUser {
    pub(super) name: String,
    pub(super) producer_byte_rate: u64,
}

/// The tokens of the lease `held`, and of the lease `released`, which was acquired later.
#[derive(Clone, Deserialize)]
pub(super) struct Leases {
    pub(super) held: u64,
    pub(super) released: u64,
}

/// A transaction in [`TRANSACTION_LOG`], with the offsets of its records.
#[derive(Clone, Deserialize)]
pub(super) struct Transaction {
    pub(super) transactional_id: String,
    pub(super) id: i64,
    pub(super) epoch: i16,
    pub(super) first: u64,
    end: u64,
}

#[derive(Clone, Deserialize)]
pub(super) struct Backup {
    pub(super) id: String,
    pub(super) ends: BTreeMap<String, u64>,
}

pub(super) const TRANSACTION_LOG: &str = "txn-0";

impl Expected {
    /// Accounts for the marker that ends the open transaction, if there is one.
    pub(super) fn end_transaction(&mut self, commits: bool) {
        let Some(transaction) = self.open_transaction.take() else { return };
        let log = self.logs.get_mut(TRANSACTION_LOG).unwrap();
        log.end += 1;
        if !commits {
            log.records.retain(|record| !transaction.offsets().contains(&record.offset));
        }
    }

    /// What a restore of the latest backup gives: no open transaction, lease holder, producer or group member.
    pub(super) fn restored(&self) -> Self {
        let mut restored = self.clone();
        restored.end_transaction(false);
        Self { leases: None, producer_offset: None, member_epoch: None, ..restored }
    }
}

impl Transaction {
    fn offsets(&self) -> Range<u64> {
        self.first..self.end
    }
}

impl Record {
    pub(super) fn new(offset: u64, key: String) -> Self {
        Self {
            offset,
            label: Some(format!("<new {offset}>")),
            padding: 10,
            key: Some(key),
            headers: Vec::new(),
            timestamp_ms: Some(1_800_000_000_000),
        }
    }

    pub(super) fn value(&self) -> Option<Bytes> {
        let label = self.label.as_ref()?.as_bytes();
        Some([label, &vec![0; self.padding], label].concat().into())
    }

    /// The record as a client reads or appends it.
    pub(super) fn build(&self) -> ringwood_net::Record {
        let mut record = ringwood_net::Record::default();
        record.offset = self.offset;
        record.key = self.key.clone().map(Bytes::from);
        record.value = self.value();
        record.timestamp = self.timestamp_ms;
        for (name, value) in &self.headers {
            record = record.with_header(name.clone(), value.clone());
        }
        record
    }

    /// A record that was appended without a timestamp may have got one from the release's client.
    pub(super) fn matches(&self, read: &ringwood_net::Record) -> bool {
        let mut expected = self.build();
        expected.timestamp = expected.timestamp.or(read.timestamp);
        expected == *read
    }
}
