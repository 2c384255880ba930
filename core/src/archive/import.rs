//! Restores a log into a running cluster. Its leader appends a backup's records at their own offsets.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{GroupId, Offset};
use crate::log::Base;
use crate::log::block::batch::TRANSACTIONAL;
use crate::log::block::message::Message;
use crate::log::block::{Block, BlockKind};
use crate::log::offline::image::{append_of, unchained_block};
use crate::log::transactions::{OpenTransaction, Step, Ticket, Transactions};

/// A request to a log's leader, with consecutive blocks. It skips the records that the log has, so it may
/// be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    pub group: GroupId,
    /// Must equal [`Log::restoring`](crate::topology::Log::restoring).
    pub source: u64,
    /// The offset of the backup's first block.
    pub first: u64,
    /// The log's start and fencing token. Only a request without blocks applies them.
    pub start: u64,
    pub fence: u64,
}

/// How far a log has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imported {
    /// The request's blocks that it now has.
    pub block_count: usize,
    /// Its end, once all records, the token and the trim up to there are committed.
    pub settled_end: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportError {
    /// The node does not lead such a log that is being restored from this source.
    NotLeader,
    /// Earlier records or fragments are missing, and must be sent again.
    Gap,
    Malformed,
}

/// Finds the transactions that a log's blocks leave without a marker. Objects do not hold the beginnings of
/// transactions, but each of their records is in a Kafka batch that says so.
#[derive(Debug, Default)]
pub struct Undecided {
    open: BTreeMap<u64, OpenTransaction>,
    /// The fragments since the last block with records.
    body: Vec<u8>,
}

impl Undecided {
    pub fn push(&mut self, block: &Block<'_>) {
        if let Some(fragment) = block.fragment() {
            return self.body.extend_from_slice(fragment);
        }
        for append in block.appends() {
            let batch = match append.stub() {
                Some(_) => {
                    let body = Bytes::copy_from_slice(append.inline_body().unwrap_or(&self.body));
                    append.batch_in(&body).map(|it| it.attributes())
                }
                None => append.batch().map(|it| it.attributes()),
            };
            let producer = append.header.producer.0;
            if let Some(marker) = append.marker() {
                self.open.remove(&marker.transaction.producer);
            } else if batch.is_some_and(|it| it & TRANSACTIONAL != 0) {
                self.open.entry(producer).or_insert(OpenTransaction {
                    producer,
                    epoch: append.header.epoch.0,
                    first_offset: append.first_offset.0,
                });
            }
        }
        self.body.clear();
    }

    #[must_use]
    pub fn finish(self) -> Vec<OpenTransaction> {
        self.open.into_values().collect()
    }
}

/// The blocks that follow a backup's `end`: a kept log's new manifest, or the markers of the `open`
/// transactions, of which those of the `committed` producers commit.
#[must_use]
pub fn closing_blocks(
    end: u64,
    manifest: Option<[Message; 2]>,
    open: &[OpenTransaction],
    committed: &[u64],
) -> Vec<Bytes> {
    let mut transactions = Transactions::default();
    transactions.open = open.to_vec();
    transactions.open.sort_by_key(|it| it.first_offset);
    let mut appends = Vec::from_iter(manifest.map(|it| (end, append_of(&it, Offset(end)))));
    for (offset, it) in (end..).zip(transactions.open.clone()) {
        let commits = committed.contains(&it.producer);
        let marker = transactions.marker(it, commits, Ticket::LEAST, Offset(offset));
        transactions.apply(&Step::End(marker));
        appends.push((offset, marker.append()));
    }
    let blocks = appends.iter().map(|(offset, (header, payload))| {
        let last = Base { next_offset: Offset(*offset), ..Base::default() };
        unchained_block(GroupId(0), BlockKind::Records, last, 0, (header, payload)).freeze()
    });
    blocks.collect()
}
