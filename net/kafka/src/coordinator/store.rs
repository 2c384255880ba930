//! Reads the log of groups, and appends to it.
//!
//! Every record overwrites a part of the state. A snapshot is therefore every group and every
//! transactional id written again, a few at a time between other changes, after which the log is
//! trimmed. An interrupted one does no harm.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_core::log::block::RECORD_PREFIX_SIZE;
use ringwood_net::client::{AppendError, Batch, Client, Cursor, FetchError, Record, Start};
use tokio::time::sleep;

use super::backlog::BATCH_SIZE;
use super::record::{self, Replay};
use super::table::Groups;
use crate::RETRY_PAUSE;

pub(super) const LOG: &str = ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
/// A snapshot is due after this many bytes, or twice the size of the last one.
const SNAPSHOT_DISTANCE_MIN: usize = 1 << 20;
/// A successor that is up to date reads this often, and not after every commit.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(20);
/// A page of this size is followed by more.
const LARGE_PAGE_SIZE: usize = 64 << 10;

/// Which log of groups is read. If it changes, what has been read is void.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) log: Option<GroupId>,
    /// The members in the records below this offset are those of an earlier cluster, and are dropped.
    pub(super) restored_end: u64,
}

/// The groups as of some offset of their log.
pub(super) struct Reader {
    pub(super) origin: Origin,
    replay: Replay,
    offset: u64,
    /// The bytes that it has read.
    size: usize,
    following: Option<Cursor>,
}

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

/// Reads the whole log.
pub(super) async fn load(client: &Client) -> Result<Groups, FetchError> {
    let reader = Reader::new(Origin::default());
    Ok(reader.finish(client, &AtomicU64::new(0)).await?.0)
}

impl Reader {
    pub(super) fn new(origin: Origin) -> Self {
        Self { origin, replay: Replay::new(Instant::now()), offset: 0, size: 0, following: None }
    }

    /// Returns the bytes of the records, and adds them to a metric.
    fn apply(&mut self, records: &[Record], cursor: &Cursor, counter: &AtomicU64) -> usize {
        for record in records {
            self.replay.apply(&record.bytes);
            if record.offset + 1 == self.origin.restored_end {
                self.replay.groups.drop_members(Instant::now());
            }
        }
        let size = records.iter().map(|it| it.bytes.len()).sum();
        (self.offset, self.size) = (cursor.offset(), self.size + size);
        counter.fetch_add(size as u64, Ordering::Relaxed);
        size
    }

    /// Starts again if the log does not continue what has been read. Trimmed records may have deleted something.
    fn recover(&mut self, error: FetchError) -> Result<(), FetchError> {
        let offset = match error {
            FetchError::Trimmed { first_offset } => first_offset,
            FetchError::BeyondEnd { .. } | FetchError::Rewound { .. } if self.offset > 0 => 0,
            error => return Err(error),
        };
        *self = Self::new(self.origin);
        self.offset = offset;
        Ok(())
    }

    /// Waits a while for further records. Cancel safe.
    pub(super) async fn follow(&mut self, client: &Client, counter: &AtomicU64) {
        let cursor = self.following.take();
        let mut cursor = cursor.unwrap_or_else(|| client.cursor(LOG, self.offset, Isolation::None));
        let result = cursor.step::<Record>().await;
        let result = result.map(|records| self.apply(&records, &cursor, counter));
        self.following = Some(cursor);
        match result {
            Ok(LARGE_PAGE_SIZE..) => tokio::task::yield_now().await,
            Ok(_) => sleep(FOLLOW_INTERVAL).await,
            Err(error) => {
                if self.recover(error).is_err() {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Reads up to the log's present end.
    pub(super) async fn finish(
        mut self,
        client: &Client,
        counter: &AtomicU64,
    ) -> Result<(Groups, Writer), FetchError> {
        // A trim follows a snapshot, which may end after the end that was read before.
        while let Err(error) = self.read_to_end(client, counter).await {
            self.recover(error)?;
        }
        Ok((self.replay.groups, Writer::new(self.size, self.offset)))
    }

    async fn read_to_end(
        &mut self,
        client: &Client,
        counter: &AtomicU64,
    ) -> Result<(), FetchError> {
        let opened = client.open_cursor(LOG, Start::Offset(self.offset), Isolation::None);
        let (mut cursor, _) = opened.await?;
        if self.size == 0 {
            cursor.check_grant().await?;
        }
        while let Some(records) = cursor.read::<Record>().await? {
            self.apply(&records, &cursor, counter);
        }
        Ok(())
    }
}

/// Succeeds only if `token` still fences the log after the call has begun. The first 1 MiB of the
/// records is stored atomically. Without records, it writes nothing.
pub(super) async fn append(
    client: &Client,
    token: u64,
    records: Vec<Vec<u8>>,
) -> Result<(), AppendError> {
    if records.is_empty() {
        return match client.fence(LOG, 0).await {
            Err(AppendError::StaleToken { current }) if current == token => Ok(()),
            result => result.and(Err(AppendError::StaleToken { current: 0 })),
        };
    }
    let (client, mut pending) = (client.with_token(token), Vec::new());
    let mut records = records.into_iter().peekable();
    while records.peek().is_some() {
        let mut size = 0;
        let fitting = std::iter::from_fn(|| {
            records.next_if(|it| {
                let is_first = size == 0;
                size += RECORD_PREFIX_SIZE + it.len();
                is_first || size <= RECORD_SIZE_MAX
            })
        });
        let batch = Batch::new(fitting);
        pending.push(client.enqueue_batch(LOG, batch).await);
    }
    for batch in pending {
        batch.await?;
    }
    Ok(())
}

impl Writer {
    pub(super) fn new(log_size: usize, end_offset: u64) -> Self {
        Self { log_size, snapshot_size: 0, end_offset, snapshot: None }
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
            self.snapshot = Some(Snapshot { start_offset: self.end_offset, ..Snapshot::default() });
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
            self.snapshot.take_if(|it| it.has_all_ids && it.added_count <= taken_count)?;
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
            let next = next.map(|(id, it)| (id.to_owned(), record::transaction(id, Some(&it))));
            let (id, record) = next.unzip();
            (self.has_all_ids, self.last_id) = (id.is_none(), id);
            if let Some(record) = record {
                size += record.len();
                groups.backlog.add_record(record);
            }
        }
        self.added_count = groups.backlog.added_count();
    }
}
