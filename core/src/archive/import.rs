//! Restores a log into a running cluster. Its leader appends a backup's records at their own offsets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{GroupId, Offset};
use crate::log::Base;
use crate::log::block::BlockKind;
use crate::log::block::message::Message;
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
        let last = Base {
            next_offset: Offset(*offset),
            ..Base::default()
        };
        unchained_block(GroupId(0), BlockKind::Records, last, 0, (header, payload)).freeze()
    });
    blocks.collect()
}
