//! Reads from the log of groups which transactions have committed, and may still lack markers.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_core::id::GroupId;
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_net::client::{self, Client, FetchError, ReadRequest};
use serde::Deserialize;

use super::state::{State, Transaction};

/// The unfinished commits at one point of the log of groups.
#[derive(Debug, Default)]
pub struct Decided {
    /// The offset after the last record that was read.
    pub end: u64,
    /// By producer id.
    pub commits: BTreeMap<u64, Decision>,
}

/// A commit that the coordinator has not finished.
#[derive(Debug)]
pub struct Decision {
    /// The offset of the first record that has it.
    pub offset: u64,
    /// The logs in which the transaction may be open.
    pub logs: BTreeSet<GroupId>,
}

/// The only kind of record that matters here.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Transaction(String, Option<Transaction>),
}

/// Reads `log` from `start` up to the end that it has when the call begins.
pub async fn decided(client: &Client, log: GroupId, start: u64) -> Result<Decided, FetchError> {
    let end = client.ends(log).await?.end;
    let (mut next, mut by_id) = (start, BTreeMap::new());
    while next < end {
        let request = ReadRequest::new(next, FETCH_SIZE_MAX);
        let page = client.read_stored(log, request).await?;
        let (records, _) = page.decode::<client::Record>()?;
        let last = records.last().ok_or(FetchError::Rewound { offset: next })?;
        next = last.offset + 1;
        for record in records.iter().filter(|it| it.offset < end) {
            match serde_json::from_slice(&record.bytes) {
                Ok(Record::Transaction(id, Some(it))) if it.state == State::PrepareCommit => {
                    let (offset, logs) = (record.offset, it.logs);
                    let decision = (it.producer.in_log().0, Decision { offset, logs });
                    by_id.entry(id).or_insert(decision);
                }
                Ok(Record::Transaction(id, _)) => drop(by_id.remove(&id)),
                Err(_) => {}
            }
        }
    }
    let commits = by_id.into_values().collect();
    Ok(Decided { end, commits })
}
