//! Reads the log of groups, and appends to it.
//!
//! Every record overwrites a part of the state. A snapshot is therefore every group and every
//! transactional id written again, a few at a time between other changes, after which the log is
//! trimmed. An interrupted one does no harm.

use std::time::Instant;

use ringwood_core::client::Isolation;
use ringwood_net::client::{Client, FetchError, Record, Start};

use super::backlog::BATCH_SIZE;
use super::record::{self, Replay};
use super::table::Groups;

pub(super) const LOG: &str = ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
/// A snapshot is due after this many bytes, or twice the size of the last one.
const SNAPSHOT_DISTANCE_MIN: usize = 1 << 20;

/// Decides what is appended next, and when the log can be trimmed.
pub(super) struct Writer {
    /// Bytes since the last snapshot began.
    log_size: usize,
    snapshot_size: usize,
    /// The offset after the last record that was appended.
    pub(super) end_offset: u64,
    snapshot: Option<Snapshot>,
}

#[derive(Default)]
struct Snapshot {
    start_offset: u64,
    /// The groups up to this one have been added to the backlog.
    last_group: Option<String>,
    has_all_groups: bool,
    /// Likewise for the transactional ids, which follow the groups.
    last_id: Option<String>,
    has_all_ids: bool,
    /// The backlog's count when the last of them was added.
    added_count: u64,
}

/// The members in the records below `restored_end` are those of an earlier cluster, and are dropped.
pub(super) async fn load(
    client: &Client,
    restored_end: u64,
) -> Result<(Groups, Writer), FetchError> {
    let mut from = 0;
    loop {
        // A trim follows a snapshot, which may end after the end that was read before.
        match replay(client, from, restored_end).await {
            Err(FetchError::Trimmed { first_offset }) => from = first_offset,
            result => return result,
        }
    }
}

async fn replay(
    client: &Client,
    from: u64,
    restored_end: u64,
) -> Result<(Groups, Writer), FetchError> {
    let (mut replay, mut log_size) = (Replay::new(Instant::now()), 0);
    let opened = client.open_cursor(LOG, Start::Offset(from), Isolation::None);
    let (mut cursor, _) = opened.await?;
    cursor.check_grant().await?;
    while let Some(records) = cursor.read::<Record>().await? {
        for record in records {
            replay.apply(&record.bytes);
            log_size += record.bytes.len();
            if record.offset + 1 == restored_end {
                replay.groups.drop_members(Instant::now());
            }
        }
    }
    Ok((replay.groups, Writer::new(log_size, cursor.offset())))
}

/// `None` unless all are committed.
pub(super) async fn append(client: &Client, records: Vec<Vec<u8>>) -> Option<()> {
    let mut pending = Vec::new();
    for record in records {
        pending.push(client.enqueue(LOG, record).await);
    }
    for outcome in pending {
        outcome.await.offset()?;
    }
    Some(())
}

impl Writer {
    pub(super) fn new(log_size: usize, end_offset: u64) -> Self {
        Self {
            log_size,
            snapshot_size: 0,
            end_offset,
            snapshot: None,
        }
    }

    pub(super) fn is_idle(&self, groups: &Groups) -> bool {
        self.snapshot.is_none() && groups.backlog.is_empty()
    }

    /// The records to append. All earlier ones must be committed.
    pub(super) fn next_batch(&mut self, groups: &mut Groups) -> Vec<Vec<u8>> {
        if self.snapshot.is_none()
            && self.log_size
                >= self.snapshot_size + SNAPSHOT_DISTANCE_MIN.max(2 * self.snapshot_size)
        {
            self.log_size = 0;
            self.snapshot = Some(Snapshot {
                start_offset: self.end_offset,
                ..Snapshot::default()
            });
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.advance(groups);
        }
        let batch = groups.backlog.take_batch(&groups.by_name);
        self.log_size += batch.iter().map(Vec::len).sum::<usize>();
        self.end_offset += batch.len() as u64;
        batch
    }

    /// Where to trim the log, if the batches so far complete a snapshot. They must be committed.
    pub(super) fn take_trim_offset(&mut self, groups: &Groups) -> Option<u64> {
        let taken_count = groups.backlog.taken_count();
        let snapshot =
            (self.snapshot).take_if(|it| it.has_all_ids && it.added_count <= taken_count)?;
        self.snapshot_size = self.log_size;
        Some(snapshot.start_offset)
    }
}

impl Snapshot {
    /// Adds about one batch to the backlog once the previous one has left it, so that other changes
    /// wait for no more than that.
    fn advance(&mut self, groups: &mut Groups) {
        if self.has_all_ids || groups.backlog.taken_count() < self.added_count {
            return;
        }
        let mut size = 0;
        while size < BATCH_SIZE && !self.has_all_groups {
            let next = groups.after(self.last_group.as_deref()).next();
            self.last_group = next.map(|(name, _)| name.clone());
            self.has_all_groups = self.last_group.is_none();
            if let Some(name) = &self.last_group {
                let group = &groups.by_name[name];
                groups.backlog.add_offsets(name, group.offsets.all().keys());
                groups.backlog.add_members(name);
                size += group.size();
            }
        }
        while size < BATCH_SIZE && !self.has_all_ids {
            let next = groups.transactions.after(self.last_id.as_deref()).next();
            self.last_id = next.map(|(id, _)| id.clone());
            self.has_all_ids = next.is_none();
            if let Some((id, transaction)) = next {
                let record = record::transaction(id, Some(transaction));
                size += record.len();
                groups.backlog.add_record(record);
            }
        }
        self.added_count = groups.backlog.added_count();
    }
}
