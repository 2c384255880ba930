//! Reads from the log of groups which transactions have committed, and may still lack markers.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_core::id::{GroupId, Offset};
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_net::client::{Client, FetchError};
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
    let (end, _) = client.stored_end(log).await?;
    let (mut next, mut by_id) = (start, BTreeMap::new());
    while next < end {
        let fetched = client.fetch_stored(log, next, FETCH_SIZE_MAX).await?;
        let records = fetched.records(log, Offset(next));
        let records = records.map_err(FetchError::BadBlocks)?;
        let last = records.last().ok_or(FetchError::Rewound { offset: next })?;
        next = last.offset.0 + 1;
        for record in records.iter().filter(|it| it.offset.0 < end) {
            match serde_json::from_slice(&record.bytes) {
                Ok(Record::Transaction(id, Some(it))) if it.state == State::PrepareCommit => {
                    let (offset, logs) = (record.offset.0, it.logs);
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
