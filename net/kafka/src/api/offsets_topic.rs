//! Serves `__consumer_offsets`, a read-only view of the log of groups with one partition.
//!
//! Each handler takes that topic out of its request, and leaves the others to the usual one. A user
//! sees the records of the groups and topics that it may read.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{ListOffsetsResponse, MetadataResponse};
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG as LOG;
use ringwood_core::client::{Isolation, Part};
use ringwood_core::id::GroupId;
use ringwood_core::log::block::batch::NO_TIMESTAMP;
use ringwood_net::client::{FetchError, StoredMessage};
use tokio::time::{Instant, sleep};

use crate::RETRY_PAUSE;
use crate::api::fetch::{Fetched, Fetcher, MEMORY_DIVISOR, WAIT_MAX};
use crate::api::metadata::{describe_partition, metadata};
use crate::api::offsets::{EARLIEST, EARLIEST_LOCAL, HIGHEST_TIMESTAMP, LATEST};
use crate::budget::Budget;
use crate::budget::Charge;
use crate::cluster::Cluster;
use crate::cluster::partition::{Partition, request};
use crate::cluster::tails::Alarm;
use crate::coordinator::view::{self, STRIDE};
use crate::options::Options;
use crate::security::access::{Operation, User};
use crate::topic::names::OFFSETS_TOPIC;
use crate::wire::request::{ByPartition, Fetch, Metadata, TopicRef};
use crate::wire::slices::Slices;
use crate::wire::{Code, batch, code, code_of, text};

/// The bytes of the log that are read at a time. Each key repeats its group, so the view's are more.
const READ_SIZE: usize = 128 << 10;
/// The records before the log's end in which the search for the last visible one starts.
const WINDOW_COUNT: u64 = 64;
/// Turns the clients' checks of epochs off.
const NO_EPOCH: i32 = -1;

/// The visible records of one read. All offsets are those of the view.
struct Scan {
    messages: Vec<StoredMessage>,
    next: u64,
    end: u64,
}

/// Like [`Cluster::viewed_log`], but first learns of a log that another listener has created. For a user
/// without the right it is an ordinary topic, which the handler then denies.
async fn find_viewed_log(
    cluster: &Cluster,
    user: &User,
    operation: Operation,
    topic: &TopicRef,
) -> Option<GroupId> {
    let is_named = match topic {
        TopicRef::Name(name) => name == OFFSETS_TOPIC,
        TopicRef::Id(id) => {
            let (topology, group) = (cluster.topology(), GroupId(id.as_u128() as u32));
            topology.logs.get(&group).is_some_and(|it| it.name == LOG)
        }
    };
    (is_named && user.on_view(operation)).then_some(())?;
    cluster.expect_named([LOG].into_iter()).await;
    cluster.viewed_log(&cluster.resolve(topic).await.ok()?)
}

pub(crate) async fn metadata_with_view(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    version: i16,
    mut request: Metadata,
) -> MetadataResponse {
    let mut log = None;
    match request.topics.take() {
        None => {
            log = cluster.viewed_log(OFFSETS_TOPIC).filter(|_| user.on_view(Operation::Describe))
        }
        Some(topics) => {
            let others = request.topics.insert(Vec::new());
            for topic in topics {
                match find_viewed_log(cluster, user, Operation::Describe, &topic).await {
                    None => others.push(topic),
                    found => log = found,
                }
            }
        }
    }
    let wants_operations = request.wants_topic_operations;
    let mut response = metadata(cluster, options, user, version, request).await;
    if let Some(id) = log
        && let Some(log) = cluster.log_of_group(id).await
    {
        let view = cluster.view_from(&user.port).await;
        let partition = describe_partition(&view, cluster.node(), &cluster.topology(), (id, &log));
        let mut topic = MetadataResponseTopic::default()
            .with_name(Some(text(OFFSETS_TOPIC)))
            .with_topic_id(cluster.topic_id(OFFSETS_TOPIC))
            .with_is_internal(true)
            .with_partitions(vec![partition.with_leader_epoch(NO_EPOCH)]);
        if wants_operations {
            topic.topic_authorized_operations = user.view_operations();
        }
        response.topics.push(topic);
    }
    response
}

pub(crate) async fn list_offsets_with_view(
    cluster: &Cluster,
    budget: &Budget,
    user: &User,
    mut topics: ByPartition<i64>,
    others: impl AsyncFnOnce(ByPartition<i64>) -> ListOffsetsResponse,
) -> ListOffsetsResponse {
    let is_view = |it: &(String, _)| it.0 == OFFSETS_TOPIC;
    let log = match topics.iter().find(|it| is_view(it)) {
        Some((name, _)) => {
            find_viewed_log(cluster, user, Operation::Describe, &TopicRef::Name(name.clone())).await
        }
        None => None,
    };
    let Some(log) = log else {
        return others(topics).await;
    };
    let asked = topics.extract_if(.., |it| is_view(it)).flat_map(|it| it.1);
    let mut topic = ListOffsetsTopicResponse::default().with_name(text(OFFSETS_TOPIC));
    for (index, time) in BTreeMap::from_iter(asked) {
        let found = match index {
            0 => find_in_view(cluster, budget, user, log, time).await,
            _ => Err(Code::UnknownTopicOrPartition),
        };
        let mut it = ListOffsetsPartitionResponse::default().with_error_code(code(&found));
        if let Ok(Some((offset, time))) = found {
            (it.offset, it.timestamp) = (offset.cast_signed(), time);
        }
        topic.partitions.push(it.with_partition_index(index));
    }
    let mut response = others(topics).await;
    response.topics.push(topic);
    response
}

/// The view starts at 0, as a compacted topic does. It ends after the user's last record, because
/// monitors wait for the record before the end.
async fn find_in_view(
    cluster: &Cluster,
    budget: &Budget,
    user: &User,
    log: GroupId,
    time: i64,
) -> Result<Option<(u64, i64)>, Code> {
    let mut found = None;
    match time {
        EARLIEST | EARLIEST_LOCAL => found = Some((0, NO_TIMESTAMP)),
        LATEST => {
            let end = Partition::new(cluster.client(), LOG, log).end().await;
            let (end, mut count) = (end.map_err(code_of)?, WINDOW_COUNT);
            while found.is_none() {
                let from = end.saturating_sub(count) * STRIDE;
                found = (from == 0).then_some((0, NO_TIMESTAMP));
                let last = |offset, _| found = Some((offset + 1, NO_TIMESTAMP));
                visit(cluster, budget, user, log, from, last).await?;
                count *= 16;
            }
        }
        HIGHEST_TIMESTAMP | 0.. => {
            let better = |offset, at| match found {
                Some((_, best)) if time >= 0 || at <= best => {}
                _ if at < time.max(0) => {}
                _ => found = Some((offset, at)),
            };
            visit(cluster, budget, user, log, 0, better).await?;
        }
        _ => {}
    }
    Ok(found)
}

/// Passes on the offset and timestamp of each record from `from` to the present end.
async fn visit(
    cluster: &Cluster,
    budget: &Budget,
    user: &User,
    log: GroupId,
    mut from: u64,
    mut visit: impl FnMut(u64, i64),
) -> Result<(), Code> {
    let mut end = u64::MAX;
    while from < end {
        let scan = read_visible(cluster, budget, user, log, from).await?;
        for it in &scan.messages {
            visit(it.offset, it.message.timestamp.unwrap_or(NO_TIMESTAMP));
        }
        (from, end) = (scan.next, end.min(scan.end));
    }
    Ok(())
}

/// The log is trimmed only after a snapshot, so a reader continues at its start.
async fn read_visible(
    cluster: &Cluster,
    budget: &Budget,
    user: &User,
    log: GroupId,
    from: u64,
) -> Result<Scan, Code> {
    let _slot = budget.reads.acquire().await;
    let (partition, mut at) = (Partition::new(cluster.client(), LOG, log), from / STRIDE);
    let page = loop {
        let read = partition.read(request(at, READ_SIZE, Isolation::None));
        match cluster.unless_leaderless(LOG, Box::pin(read)).await {
            Some(Err(FetchError::Trimmed { first_offset })) => at = first_offset,
            page => break page.unwrap_or(Err(FetchError::TimedOut)).map_err(code_of)?,
        }
    };
    user.await_revocations().await?;
    let end = page.bounds.end * STRIDE;
    let (records, _) = page.decode::<StoredMessage>().map_err(code_of)?;
    let may_read = |group: &str, topic: Option<&str>| {
        user.on_group(Operation::Describe, group) && topic.is_none_or(|it| user.sees_offsets(it))
    };
    let messages = records.iter().flat_map(|record| {
        let value = record.message.value.as_deref().unwrap_or_default();
        let viewed = view::messages(record.offset, value, may_read).into_iter();
        viewed.map(|viewed| {
            let mut stored = record.clone();
            (stored.offset, stored.message) = viewed;
            stored
        })
    });
    let next = from.max(records.last().map_or(at, |it| it.offset + 1) * STRIDE);
    Ok(Scan {
        messages: messages.filter(|it| it.offset >= from).collect(),
        next,
        end: end.max(next),
    })
}

/// A request for further topics waits only for those, and only until the view is to be read again.
pub(crate) async fn fetch_with_view(
    fetcher: &mut Fetcher<'_>,
    user: &User,
    mut request: Fetch,
    alarm: Option<&Alarm>,
    memory: &mut Charge,
) -> Fetched {
    let (cluster, budget, mut found) = (fetcher.cluster, fetcher.budget, None);
    for (topic, _) in &request.topics {
        if found.is_none() {
            found = find_viewed_log(cluster, user, Operation::Read, topic)
                .await
                .map(|log| (topic.clone(), log));
        }
    }
    let Some((topic, log)) = found else {
        return fetcher.fetch(user, request, alarm, memory).await;
    };
    let positions = request.topics.extract_if(.., |it| it.0 == topic);
    let positions = BTreeMap::from_iter(positions.flat_map(|it| it.1));
    let is_alone = request.topics.is_empty() && alarm.is_none();
    let waits = is_alone && request.size_min > 0;
    let deadline = Instant::now() + request.wait.min(WAIT_MAX) * u32::from(waits);
    *memory = budget.admit_records(&user.owner).await;
    let (mut partitions, mut all_records) = (Vec::new(), Vec::new());
    for (index, position) in positions {
        let room = (memory.available() / MEMORY_DIVISOR).min(request.size_max);
        let size = room.min(position.size_max);
        let read = match u64::try_from(position.offset) {
            _ if index != 0 => Err(Code::UnknownTopicOrPartition),
            Ok(from) => read_view(cluster, budget, user, log, from, size, deadline).await,
            Err(_) => Err(Code::OffsetOutOfRange),
        };
        let data = PartitionData::default().with_error_code(code(&read));
        let (records, end) = read.unwrap_or((Slices::default(), -1));
        let data = data.with_high_watermark(end).with_last_stable_offset(end);
        partitions.push(data.with_log_start_offset(end.min(0)).with_partition_index(index));
        all_records.push(records);
    }
    let size: usize = all_records.iter().map(Slices::memory_size).sum();
    request.wait = match size > 0 || is_alone {
        true => Duration::ZERO,
        false => request.wait.min(RETRY_PAUSE),
    };
    request.size_max = request.size_max.saturating_sub(size);
    fetcher.counters.viewed.fetch_add(size as u64, Ordering::Relaxed);
    let mut fetched = fetcher.fetch(user, request, alarm, memory).await;
    fetched.records.append(&mut all_records);
    memory.set(fetched.records.iter().map(Slices::memory_size).sum());
    let (name, id) = topic.fields();
    let topic = FetchableTopicResponse::default().with_topic(text(name));
    fetched.response.responses.push(topic.with_topic_id(id).with_partitions(partitions));
    fetched
}

/// Returns the batches and the high watermark. It polls, so that a waiting reader holds no memory.
async fn read_view(
    cluster: &Cluster,
    budget: &Budget,
    user: &User,
    log: GroupId,
    from: u64,
    size: usize,
    deadline: Instant,
) -> Result<(Slices, i64), Code> {
    let mut scan = read_visible(cluster, budget, user, log, from).await?;
    while scan.next == from && Instant::now() < deadline {
        sleep(RETRY_PAUSE.min(deadline - Instant::now())).await;
        scan = read_visible(cluster, budget, user, log, from).await?;
    }
    let (mut records, needs_one) = (Slices::default(), true);
    let last_end = scan.messages.last().map_or(from, |it| it.offset + 1);
    let format = batch::Format { leader_epoch: NO_EPOCH, ..batch::Format::default() };
    let (part, limit) = (Part::Messages(scan.messages), batch::Limit { size, needs_one });
    if batch::append(&part, from, limit, format, &mut records) == last_end && last_end < scan.next {
        batch::skip(scan.next - 1, format, &mut records);
    }
    Ok((records, scan.end.cast_signed()))
}
