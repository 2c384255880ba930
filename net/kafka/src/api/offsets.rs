//! Finds offsets in partitions, and deletes the records before one.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    DeleteRecordsResponse, ListOffsetsResponse, OffsetForLeaderEpochResponse,
};
use ringwood_core::archive::ArchivedPart;
use ringwood_net::client::FetchError;
use tokio::sync::{OnceCell, Semaphore};

use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::cluster::partition::Partition;
use crate::metrics::Counters;
use crate::security::access::{Kind, Operation, User};
use crate::topic::names::log_name;
use crate::topic::settings;
use crate::wire::request::ByPartition;
use crate::wire::{Code, code, code_of, text};

/// The special times of ListOffsets.
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const HIGHEST_TIMESTAMP: i64 = -3;
pub(crate) const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// An offset, and its record's timestamp if it was found by time.
type Found = Option<(u64, Option<i64>)>;

pub(crate) async fn list_offsets(
    cluster: &Cluster,
    budget: &Budget,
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
            EARLIEST_LOCAL | LATEST_TIERED => {
                find_boundary(cluster, log, time, &archived).await.map_err(code_of)
            }
            LATEST | HIGHEST_TIMESTAMP | 0.. if is_committed_only => {
                find_stable(cluster, budget, log, time).await.map_err(code_of)
            }
            _ => find_offset(cluster, budget, log, time).await.map_err(code_of),
        };
        let allowed = user.check_offsets(&name);
        let results = cluster.on_partitions(allowed, &name, partitions, find).await;
        let partitions = results.into_iter().map(|(index, found)| {
            let mut it = ListOffsetsPartitionResponse::default().with_error_code(code(&found));
            if let Ok(Some((offset, time))) = found {
                (it.offset, it.timestamp) = (offset.cast_signed(), time.unwrap_or(-1));
                if has_epochs {
                    it.leader_epoch = cluster.record_epoch(&log_name(&name, index));
                }
            }
            it.with_partition_index(index)
        });
        let topic = ListOffsetsTopicResponse::default().with_name(text(&name));
        response.topics.push(topic.with_partitions(partitions.collect()));
    }
    response
}

pub(crate) async fn epoch_ends(
    cluster: &Cluster,
    counters: &Counters,
    user: &User,
    topics: ByPartition<(i32, i32)>,
) -> OffsetForLeaderEpochResponse {
    let asked_at = Instant::now();
    let find = async |log: &str, (known, epoch)| {
        let partition = Partition::find(cluster.client(), log).map_err(code_of)?;
        let log = cluster.log_of_group(partition.id).await;
        let log = log.ok_or(Code::NotLeaderOrFollower)?;
        let cut = cluster.check_epochs((partition.id, &log), (known, epoch), asked_at).await?;
        let end = partition.end().await.map_err(code_of)?;
        let Some((epoch, offset)) = cut else {
            return Ok((epoch >= 0).then_some((epoch, end)));
        };
        counters.rewinds.fetch_add(1, Ordering::Relaxed);
        // Below the start, a consumer would reset its position, by default to the end.
        let start = partition.start().await.map_err(code_of)?;
        Ok(Some((epoch, offset.max(start))))
    };
    let mut response = OffsetForLeaderEpochResponse::default();
    for (name, partitions) in topics {
        let allowed = match user.on_cluster(Operation::ClusterAction) {
            true => Ok(()),
            false => user.check_offsets(&name),
        };
        let results = cluster.on_partitions(allowed, &name, partitions, find).await;
        let partitions = results.into_iter().map(|(index, found)| {
            let mut it = EpochEndOffset::default().with_error_code(code(&found));
            if let Ok(Some((epoch, end))) = found {
                (it.leader_epoch, it.end_offset) = (epoch, end.cast_signed());
            }
            it.with_partition(index)
        });
        let topic = OffsetForLeaderTopicResult::default().with_topic(text(&name));
        response.topics.push(topic.with_partitions(partitions.collect()));
    }
    response
}

/// For `read_committed`, the log ends at its stable end.
async fn find_stable(
    cluster: &Cluster,
    budget: &Budget,
    log: &str,
    time: i64,
) -> Result<Found, FetchError> {
    let end = Partition::find(cluster.client(), log)?.ends().await?.stable_end;
    Ok(match time {
        LATEST => Some((end, None)),
        _ => find_offset(cluster, budget, log, time).await?.filter(|it| it.0 < end),
    })
}

async fn find_offset(
    cluster: &Cluster,
    budget: &Budget,
    log: &str,
    time: i64,
) -> Result<Found, FetchError> {
    let partition = Partition::find(cluster.client(), log)?;
    let offset = match time {
        0.. => return find_time(budget, partition, time).await,
        HIGHEST_TIMESTAMP => return find_highest_time(budget, partition).await,
        LATEST => Some(partition.end().await?),
        _ => Some(partition.start().await?),
    };
    Ok(offset.map(|offset| (offset, None)))
}

/// The first offset on the disks, or the last in the archive. A request asks once for all `parts`.
async fn find_boundary(
    cluster: &Cluster,
    log: &str,
    time: i64,
    parts: &OnceCell<BTreeMap<String, ArchivedPart>>,
) -> Result<Found, FetchError> {
    let (start, mut part) = (Partition::find(cluster.client(), log)?.start().await?, None);
    if cluster.topology().archive.is_some() {
        let parts = parts.get_or_try_init(|| cluster.client().archived_parts()).await;
        part = parts.or(Err(FetchError::TimedOut))?.get(log).filter(|it| it.end > start);
    }
    let offset = match time {
        EARLIEST_LOCAL => Some(part.map_or(start, |it| it.local_start)),
        _ => part.map(|it| it.end - 1),
    };
    Ok(offset.map(|it| (it, None)))
}

/// The first record with at least this timestamp.
async fn find_time(
    budget: &Budget,
    partition: Partition<'_>,
    time: i64,
) -> Result<Found, FetchError> {
    let search = async |slots: &Semaphore, waits_for_archive| {
        let _slot = slots.acquire().await;
        while let Some(offset) = partition.offset_at(time, waits_for_archive).await? {
            match partition.timestamp_at(offset).await {
                Err(FetchError::Trimmed { .. }) => {}
                time => return Ok(Some((offset, time?))),
            }
        }
        Ok(None)
    };
    match search(&budget.searches, false).await {
        Err(FetchError::Unavailable) => search(&budget.cold_searches, true).await,
        found => found,
    }
}

/// The first record with the highest timestamp. Starting from the last record's, it doubles its
/// step until no record is that much later, and then halves it.
async fn find_highest_time(budget: &Budget, partition: Partition<'_>) -> Result<Found, FetchError> {
    let end = partition.end().await?;
    let start = partition.timestamp_at(end.saturating_sub(1)).await.unwrap_or(None);
    let mut best = find_time(budget, partition, start.unwrap_or(0).max(0)).await?;
    let (mut step, mut is_growing) = (1_i64, true);
    while step > 0
        && let Some((_, Some(time))) = best
    {
        let later = match time.checked_add(step) {
            Some(time) => find_time(budget, partition, time).await?,
            None => None,
        };
        is_growing &= later.is_some();
        step = if is_growing { step.saturating_mul(2) } else { step / 2 };
        best = later.or(best);
    }
    Ok(best)
}

pub(crate) async fn delete_records(
    cluster: &Cluster,
    user: &User,
    topics: ByPartition<i64>,
) -> DeleteRecordsResponse {
    let trim = async |log: &str, offset: i64| {
        let partition = Partition::find(cluster.client(), log).map_err(code_of)?;
        // Any other negative offset becomes one past the end, and is refused.
        let before = match offset {
            LATEST => partition.end().await.map_err(code_of)?,
            _ => offset.cast_unsigned(),
        };
        user.report_change(format_args!("request to trim {log} before {before}"));
        let start = partition.trim(before).await.map_err(code_of);
        cluster.forget_start(partition.id);
        start
    };
    let mut response = DeleteRecordsResponse::default();
    for (name, partitions) in topics {
        let writable = cluster.check_writable(&name).map_err(|it| it.0);
        let mut allowed = user.check(Operation::Delete, Kind::Topic, &name).and(writable);
        if allowed.is_ok()
            && let Ok(first) = cluster.partition(&name, 0).await
            && settings::only_compacts(&settings::of(&first))
        {
            allowed = Err(Code::PolicyViolation);
        }
        let results = cluster.on_partitions(allowed, &name, partitions, trim).await;
        let partitions = results.into_iter().map(|(index, start)| {
            DeleteRecordsPartitionResult::default()
                .with_partition_index(index)
                .with_error_code(code(&start))
                .with_low_watermark(start.map_or(-1, u64::cast_signed))
        });
        let topic = DeleteRecordsTopicResult::default().with_name(text(&name));
        response.topics.push(topic.with_partitions(partitions.collect()));
    }
    response
}
