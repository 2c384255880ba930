//! One client connection. Replies leave in the order of the requests, and only Produce requests are
//! processed while earlier ones wait.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse, ResponseHeader};
use kafka_protocol::protocol::Encodable;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;

use crate::Broker;
use crate::fetch::Fetcher;
use crate::produce::{self, Producer, Submitted};
use crate::wire::Code;
use crate::wire::request::{self, Header, Query, Request, VERSIONS};

const REQUEST_SIZE_MAX: usize = 32 << 20;
/// Requests up to this size need no share of the common budget, so that heartbeats always get through.
const SMALL_SIZE: usize = 4 << 10;
/// Requests that are read ahead of the replies.
const PIPELINE_COUNT_MAX: usize = 16;
/// How long a client may take to send the rest of a request, or to read a reply.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
/// Kafka's default.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

enum Work {
    Produce(Submitted),
    Query(Query),
}

/// Any protocol error closes the connection, as it does in Kafka.
pub(crate) async fn serve(broker: Rc<Broker>, mut stream: TcpStream, peer: IpAddr) {
    let _ = stream.set_nodelay(true);
    let (reader, mut writer) = stream.split();
    let (queue, mut queued) = mpsc::channel(PIPELINE_COUNT_MAX);
    let receive = async {
        let (queue, mut reader, mut producer) = (
            queue,
            BufReader::with_capacity(SMALL_SIZE, reader),
            Producer::default(),
        );
        while let Some((bytes, memory)) = read_request(&mut reader, &broker.request_memory).await
            && let Some((header, request)) = request::decode(bytes)
        {
            let work = match request {
                Request::Produce { acks, topics } => {
                    Work::Produce(Box::pin(producer.submit(&broker, acks, topics)).await)
                }
                Request::Other(query) => Work::Query(query),
            };
            let _ = queue.send(Box::new((header, work, memory))).await;
        }
        drop(queue);
        // The client may have closed only its own direction.
        tokio::time::sleep(TRANSFER_TIMEOUT).await;
    };
    let reply = async {
        let (mut fetcher, mut is_open) = (Fetcher::new(&broker), true);
        while is_open {
            let (header, work, _memory) = *timeout(IDLE_TIMEOUT, queued.recv()).await.ok()??;
            let frame = match work {
                Work::Query(query) => {
                    Box::pin(answer(&broker, &mut fetcher, peer, &header, query)).await?
                }
                Work::Produce(submitted) => {
                    let response;
                    (response, is_open) = submitted.finish().await;
                    let Some(response) = response else { continue };
                    encode(&header, response)?
                }
            };
            timeout(TRANSFER_TIMEOUT, writer.write_all(&frame))
                .await
                .ok()?
                .ok()?;
        }
        Some(())
    };
    tokio::select! {
        biased;
        () = receive => {}
        _ = reply => {}
    }
}

/// The buffer grows with the bytes that arrive, not with the size that is claimed.
async fn read_request<'a>(
    reader: &mut (impl AsyncRead + Unpin),
    budget: &'a Semaphore,
) -> Option<(Bytes, SemaphorePermit<'a>)> {
    let size =
        Some(reader.read_u32().await.ok()? as usize).filter(|size| *size <= REQUEST_SIZE_MAX)?;
    let (mut bytes, mut memory) = (
        Vec::with_capacity(size.min(SMALL_SIZE)),
        budget.try_acquire_many(0).ok()?,
    );
    let mut reader = reader.take(size as u64);
    let read = async {
        while bytes.len() < size {
            if bytes.len() == bytes.capacity() {
                let more = (size - bytes.len()).min(15 * bytes.len());
                memory.merge(budget.try_acquire_many(more as u32).ok()?);
                bytes.reserve_exact(more);
            }
            reader
                .read_buf(&mut bytes)
                .await
                .ok()
                .filter(|count| *count > 0)?;
        }
        Some((bytes.into(), memory))
    };
    timeout(TRANSFER_TIMEOUT, read).await.ok()?
}

fn encode(header: &Header, response: impl Encodable) -> Option<Vec<u8>> {
    let mut frame = vec![0; 4];
    let prefix = ResponseHeader::default().with_correlation_id(header.correlation);
    prefix
        .encode(
            &mut frame,
            header.key.response_header_version(header.version),
        )
        .ok()?;
    response.encode(&mut frame, header.version).ok()?;
    let size = i32::try_from(frame.len() - 4).ok()?;
    frame[..4].copy_from_slice(&size.to_be_bytes());
    Some(frame)
}

async fn answer(
    broker: &Broker,
    fetcher: &mut Fetcher,
    peer: IpAddr,
    header: &Header,
    query: Query,
) -> Option<Vec<u8>> {
    match query {
        Query::ApiVersions { is_supported } => encode(header, api_versions(is_supported)),
        Query::Metadata { topics, may_create } => {
            encode(header, broker.metadata(topics, may_create).await)
        }
        Query::InitProducerId { is_transactional } => {
            encode(header, produce::init_producer(is_transactional))
        }
        Query::Fetch(request) => encode(header, fetcher.fetch(broker, request).await),
        Query::ListOffsets(topics) => encode(header, broker.list_offsets(topics).await),
        Query::DeleteRecords(topics) => encode(header, broker.delete_records(topics).await),
        Query::CreateTopics { topics, is_dry_run } => {
            encode(header, broker.create_topics(topics, is_dry_run).await)
        }
        Query::CreatePartitions { topics, is_dry_run } => {
            encode(header, broker.create_partitions(topics, is_dry_run).await)
        }
        Query::DeleteTopics(names) => encode(header, broker.delete_topics(names).await),
        Query::DescribeConfigs(resources) => {
            encode(header, broker.describe_configs(resources).await)
        }
        Query::AlterConfigs {
            resources,
            is_dry_run,
        } if header.key == ApiKey::AlterConfigs => {
            encode(header, broker.replace_configs(resources, is_dry_run).await)
        }
        Query::AlterConfigs {
            resources,
            is_dry_run,
        } => encode(header, broker.alter_configs(resources, is_dry_run).await),
        Query::FindCoordinator { is_for_group } => {
            encode(header, broker.find_coordinator(is_for_group).await)
        }
        Query::JoinGroup(caller, join) => {
            encode(header, broker.join_group(header, peer, caller, join).await)
        }
        Query::SyncGroup(caller, assignments) => {
            encode(header, broker.sync_group(&caller, assignments).await)
        }
        Query::Heartbeat(caller) => encode(header, broker.heartbeat(&caller).await),
        Query::LeaveGroup(group, members) => encode(
            header,
            broker.leave_group(header.version, &group, members).await,
        ),
        Query::OffsetCommit(caller, topics) => {
            encode(header, broker.commit_offsets(&caller, topics).await)
        }
        Query::OffsetFetch(group, topics) => encode(
            header,
            broker.fetch_offsets(header.version, &group, topics).await,
        ),
        Query::ListGroups { states } => encode(header, broker.list_groups(&states).await),
        Query::DescribeGroups(names) => encode(header, broker.describe_groups(names).await),
        Query::DeleteGroups(names) => encode(header, broker.delete_groups(names).await),
    }
}

fn api_versions(is_supported: bool) -> ApiVersionsResponse {
    let range = |&(key, min, max): &(ApiKey, i16, i16)| {
        ApiVersion::default()
            .with_api_key(key as i16)
            .with_min_version(min)
            .with_max_version(max)
    };
    let code = if is_supported {
        0
    } else {
        Code::UnsupportedVersion.code()
    };
    ApiVersionsResponse::default()
        .with_error_code(code)
        .with_api_keys(VERSIONS.iter().map(range).collect())
}
