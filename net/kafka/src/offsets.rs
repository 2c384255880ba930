//! Finds offsets in partitions, and deletes the records before one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{DeleteRecordsResponse, ListOffsetsResponse};
use ringwood_core::archive::ArchivedPart;
use ringwood_core::id::GroupId;
use ringwood_core::limits::GROUP_COUNT_MAX;
use ringwood_net::client::FetchError;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::access::{Kind, Operation, User};
use crate::names::log_name;
use crate::partition::Partition;
use crate::settings;
use crate::wire::request::ByPartition;
use crate::wire::{Code, code, code_of, text};
use crate::{Broker, lock};

/// The special times of ListOffsets.
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const HIGHEST_TIMESTAMP: i64 = -3;
pub(crate) const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
/// How long a start offset is reported to producers before it is read again.
const START_CACHE_TIME: Duration = Duration::from_secs(1);
/// How long that read may delay an acknowledgement, if an older start is known and if none is.
const START_TIMEOUT: Duration = Duration::from_millis(50);
const FIRST_START_TIMEOUT: Duration = Duration::from_millis(500);

/// The start offsets of the logs that were written recently, and when each was read.
pub(crate) type Starts = BTreeMap<GroupId, (Option<u64>, Instant)>;

/// An offset, and its record's timestamp if it was found by time.
type Found = Option<(u64, Option<i64>)>;

impl Broker {
    pub(crate) async fn list_offsets(
        &self,
        user: &User,
        topics: ByPartition<i64>,
        is_committed_only: bool,
        has_epochs: bool,
    ) -> ListOffsetsResponse {
        let mut response = ListOffsetsResponse::default();
        let archived = OnceCell::new();
        for (name, partitions) in topics {
            let find = async |log: &str, time| match time {
                ..LATEST_TIERED => Err(Code::UnsupportedVersion),
                EARLIEST_LOCAL | LATEST_TIERED => self
                    .find_boundary(log, time, &archived)
                    .await
                    .map_err(code_of),
                LATEST | HIGHEST_TIMESTAMP | 0.. if is_committed_only => {
                    self.find_stable(log, time).await.map_err(code_of)
                }
                _ => self.find_offset(log, time).await.map_err(code_of),
            };
            let allowed = user.check_offsets(&name);
            let results = self.on_partitions(allowed, &name, partitions, find).await;
            let partitions = results.into_iter().map(|(index, found)| {
                let mut it = ListOffsetsPartitionResponse::default().with_error_code(code(&found));
                if let Ok(Some((offset, time))) = found {
                    (it.offset, it.timestamp) = (offset.cast_signed(), time.unwrap_or(-1));
                    if has_epochs {
                        it.leader_epoch = self.record_epoch(&log_name(&name, index));
                    }
                }
                it.with_partition_index(index)
            });
            let topic = ListOffsetsTopicResponse::default().with_name(text(&name));
            response
                .topics
                .push(topic.with_partitions(partitions.collect()));
        }
        response
    }

    /// For `read_committed`, the log ends at its stable end.
    async fn find_stable(&self, log: &str, time: i64) -> Result<Found, FetchError> {
        let end = Partition::find(&self.client, log)?.ends().await?.stable_end;
        Ok(match time {
            LATEST => Some((end, None)),
            _ => self.find_offset(log, time).await?.filter(|it| it.0 < end),
        })
    }

    async fn find_offset(&self, log: &str, time: i64) -> Result<Found, FetchError> {
        let partition = Partition::find(&self.client, log)?;
        let offset = match time {
            0.. => return self.find_time(partition, time).await,
            HIGHEST_TIMESTAMP => return self.find_highest_time(partition).await,
            LATEST => Some(partition.end().await?),
            _ => Some(partition.start().await?),
        };
        Ok(offset.map(|offset| (offset, None)))
    }

    /// The first offset on the disks, or the last in the archive. A request asks once for all `parts`.
    async fn find_boundary(
        &self,
        log: &str,
        time: i64,
        parts: &OnceCell<BTreeMap<String, ArchivedPart>>,
    ) -> Result<Found, FetchError> {
        let (start, mut part) = (Partition::find(&self.client, log)?.start().await?, None);
        if self.topology().archive.is_some() {
            let parts = parts.get_or_try_init(|| self.client.archived_parts()).await;
            part = parts
                .or(Err(FetchError::TimedOut))?
                .get(log)
                .filter(|it| it.end > start);
        }
        let offset = match time {
            EARLIEST_LOCAL => Some(part.map_or(start, |it| it.local_start)),
            _ => part.map(|it| it.end - 1),
        };
        Ok(offset.map(|it| (it, None)))
    }

    /// The first record with at least this timestamp.
    async fn find_time(&self, partition: Partition<'_>, time: i64) -> Result<Found, FetchError> {
        let mut _slot = self.memory.searches.acquire().await;
        let mut is_cold = false;
        loop {
            let offset = match partition.offset_at(time, is_cold).await {
                Err(FetchError::Unavailable) if !is_cold => {
                    drop(_slot);
                    (_slot, is_cold) = (self.memory.cold_searches.acquire().await, true);
                    continue;
                }
                offset => offset?,
            };
            let Some(offset) = offset else {
                return Ok(None);
            };
            match partition.timestamp_at(offset).await {
                Err(FetchError::Trimmed { .. }) => {}
                time => return Ok(Some((offset, time?))),
            }
        }
    }

    /// The first record with the highest timestamp. Starting from the last record's, it doubles its
    /// step until no record is that much later, and then halves it.
    async fn find_highest_time(&self, partition: Partition<'_>) -> Result<Found, FetchError> {
        let end = partition.end().await?;
        let start = partition
            .timestamp_at(end.saturating_sub(1))
            .await
            .unwrap_or(None);
        let mut best = self.find_time(partition, start.unwrap_or(0).max(0)).await?;
        let (mut step, mut is_growing) = (1_i64, true);
        while step > 0
            && let Some((_, Some(time))) = best
        {
            let later = match time.checked_add(step) {
                Some(time) => self.find_time(partition, time).await?,
                None => None,
            };
            is_growing &= later.is_some();
            step = if is_growing {
                step.saturating_mul(2)
            } else {
                step / 2
            };
            best = later.or(best);
        }
        Ok(best)
    }

    /// The start offset for a Produce response, from a cache. `end` is a recent end of the log.
    pub(crate) async fn start_offset(&self, log: &str, end: u64) -> Option<u64> {
        let partition = Partition::find(&self.client, log).ok()?;
        let group = partition.id;
        let cached = lock(&self.starts).get(&group).copied();
        if let Some((start, _)) = cached.filter(|(_, at)| at.elapsed() < START_CACHE_TIME) {
            return start;
        }
        let limit = cached.map_or(FIRST_START_TIMEOUT, |_| START_TIMEOUT);
        let start = timeout(limit, partition.recent_start(end))
            .await
            .ok()
            .and_then(Result::ok);
        let (start, mut starts) = (start.or(cached.and_then(|it| it.0)), lock(&self.starts));
        if starts.len() > GROUP_COUNT_MAX {
            starts.clear();
        }
        starts.insert(group, (start, Instant::now()));
        start
    }

    pub(crate) async fn delete_records(
        &self,
        user: &User,
        topics: ByPartition<i64>,
    ) -> DeleteRecordsResponse {
        let trim = async |log: &str, offset: i64| {
            let partition = Partition::find(&self.client, log).map_err(code_of)?;
            // Any other negative offset becomes one past the end, and is refused.
            let before = match offset {
                LATEST => partition.end().await.map_err(code_of)?,
                _ => offset.cast_unsigned(),
            };
            user.report_change(format_args!("request to trim {log} before {before}"));
            let start = partition.trim(before).await.map_err(code_of);
            lock(&self.starts).remove(&partition.id);
            start
        };
        let mut response = DeleteRecordsResponse::default();
        for (name, partitions) in topics {
            let writable = self.check_writable(&name).map_err(|it| it.0);
            let mut allowed = user
                .check(Operation::Delete, Kind::Topic, &name)
                .and(writable);
            if allowed.is_ok()
                && let Ok(first) = self.partition(&name, 0).await
                && settings::only_compacts(&settings::of(&first))
            {
                allowed = Err(Code::PolicyViolation);
            }
            let results = self.on_partitions(allowed, &name, partitions, trim).await;
            let partitions = results.into_iter().map(|(index, start)| {
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(index)
                    .with_error_code(code(&start))
                    .with_low_watermark(start.map_or(-1, u64::cast_signed))
            });
            let topic = DeleteRecordsTopicResult::default().with_name(text(&name));
            response
                .topics
                .push(topic.with_partitions(partitions.collect()));
        }
        response
    }
}
