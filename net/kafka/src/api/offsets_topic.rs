//! Serves `__consumer_offsets`, a read-only view of the log of groups with one partition.
//!
//! Each handler takes that topic out of its request, and leaves the others to the usual one. A user
//! sees the records of the groups and topics that it may read.

use std::collections::BTreeMap;

use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{ListOffsetsResponse, MetadataResponse};
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG as LOG;
use ringwood_core::client::{Isolation, Part};
use ringwood_core::id::GroupId;
use ringwood_core::log::block::batch::NO_TIMESTAMP;
use ringwood_core::log::transactions::{Marker, OpenTransaction, Ticket};
use ringwood_net::client::{FetchError, Message, StoredMessage};

use crate::api::metadata::{describe_partition, metadata};
use crate::api::offsets::{EARLIEST, EARLIEST_LOCAL, HIGHEST_TIMESTAMP, LATEST};
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::cluster::found::{Found, Offsets};
use crate::cluster::partition::{Partition, request};
use crate::coordinator::view::{self, STRIDE};
use crate::options::Options;
use crate::security::access::{Operation, User};
use crate::topic::names::OFFSETS_TOPIC;
use crate::wire::request::{ByPartition, Metadata, TopicRef};
use crate::wire::{Code, code, code_of, text};

/// The bytes of the log that are read at a time. Each key repeats its group, so the view's are more.
const READ_SIZE: usize = 128 << 10;
/// The records before the log's end in which the search for the last visible one starts.
const WINDOW_COUNT: u64 = 64;
/// Turns the clients' checks of epochs off.
pub(crate) const NO_EPOCH: i32 = -1;
/// About the size of an encoded record without its key and value.
const RECORD_SIZE_MIN: usize = 16;

/// The visible records of one read. All offsets are those of the view.
struct Scan {
    messages: Vec<StoredMessage>,
    next: u64,
    end: u64,
}

/// Like [`Cluster::viewed_log`], but first learns of a log that another listener has created. For a user
/// without the right it is an ordinary topic, which the handler then denies.
pub(crate) async fn find_viewed_log(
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

/// Reads the view from offset `from`. With `end`, it reads records again that an earlier page had up to there.
pub(crate) async fn read_view(
    cluster: &Cluster,
    budget: &Budget,
    user: &User,
    log: GroupId,
    from: u64,
    end: Option<u64>,
) -> Result<Found, Code> {
    let mut scan = read_visible(cluster, budget, user, log, from).await?;
    if let Some(end) = end {
        while scan.next < end {
            let further = read_visible(cluster, budget, user, log, scan.next).await?;
            if further.next == scan.next {
                return Err(Code::OffsetOutOfRange);
            }
            scan.messages.extend(further.messages);
            scan.next = further.next;
        }
        scan.messages.retain(|stored| stored.offset < end);
        scan.next = end;
    }
    let size: usize = scan.messages.iter().map(|it| RECORD_SIZE_MIN + it.message.size()).sum();
    let visible_end = scan.messages.last().map_or(from, |last| last.offset + 1);
    let mut parts = Vec::new();
    if !scan.messages.is_empty() {
        parts.push(Part::Messages(scan.messages));
    }
    if visible_end < scan.next {
        parts.push(skip(scan.next - 1));
    }
    let offsets = Offsets { first: Some(0), stable_end: scan.end, end: scan.end };
    Ok(Found::new(from, offsets, parts, RECORD_SIZE_MIN + size))
}

/// Moves a consumer past this offset with a commit marker, which it hides. librdkafka takes a response with
/// only an empty batch for one whose record did not fit.
fn skip(offset: u64) -> Part {
    let marker = Marker {
        offset,
        transaction: OpenTransaction { producer: 0, epoch: 0, first_offset: offset },
        is_commit: true,
        ticket: Ticket::default(),
        stable_end: offset,
        previous_abort: None,
        earlier_abort: None,
    };
    let stored = StoredMessage::new(offset, 0, Message::default());
    Part::Marker(Box::new((marker, stored)))
}
