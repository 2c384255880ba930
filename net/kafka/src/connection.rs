//! One client connection. Replies leave in the order of the requests, and only Produce requests are
//! processed while earlier ones wait.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse,
    OffsetCommitResponse, OffsetFetchResponse, ResponseHeader, SyncGroupResponse,
};
use kafka_protocol::protocol::Encodable;
use ringwood_net::security::Right;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::time::timeout;

use crate::Broker;
use crate::access::{Denied, User};
use crate::fetch::Fetcher;
use crate::login::{Login, Reply};
use crate::produce::{self, Producer, Submitted};
use crate::wire::request::{self, Header, Query, Request, VERSIONS};
use crate::wire::{Code, encode};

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
    Produce(Submitted, Denied),
    Query(Query, User, Denied),
    Sasl(Reply),
    /// An API that needs no login.
    Versions(bool),
}

/// Any protocol error closes the connection, as it does in Kafka.
pub(crate) async fn serve(
    broker: &Broker,
    reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    mut login: Login,
) {
    let ((queue, mut queued), peer) = (mpsc::channel(PIPELINE_COUNT_MAX), login.peer);
    let (connected, mut disconnected) = oneshot::channel::<()>();
    let receive = async {
        let (queue, mut reader, mut producer) = (
            queue,
            BufReader::with_capacity(SMALL_SIZE, reader),
            Producer::default(),
        );
        while let size_max = login
            .principal
            .as_ref()
            .map_or(SMALL_SIZE, |_| REQUEST_SIZE_MAX)
            && let Some((bytes, memory)) =
                read_request(&mut reader, size_max, &broker.request_memory).await
            && let Some((header, mut request)) = request::decode(bytes)
        {
            let user = login.principal.clone().map(|principal| User {
                principal,
                policy: broker.security.policy(),
            });
            let denied = user.as_ref().map(|user| user.restrict(&mut request));
            let work = match (request, user.zip(denied)) {
                (Request::Sasl(request), _) => {
                    Work::Sasl(login.on_sasl(broker, header.version, request))
                }
                (Request::Other(Query::ApiVersions { is_supported }), None) => {
                    Work::Versions(is_supported)
                }
                (_, None) => {
                    login.report(broker, "it did not authenticate; give it a certificate, or use SASL_SSL with SCRAM");
                    break;
                }
                (Request::Produce { acks, topics }, Some((_, denied))) => Work::Produce(
                    Box::pin(producer.submit(broker, acks, topics)).await,
                    denied,
                ),
                (Request::Other(query), Some((user, denied))) => Work::Query(query, user, denied),
            };
            let _ = queue.send(Box::new((header, work, memory))).await;
        }
        drop((queue, connected));
        // The client may have closed only its own direction.
        tokio::time::sleep(TRANSFER_TIMEOUT).await;
    };
    let reply = async {
        let (mut fetcher, mut is_open) = (Fetcher::new(broker), true);
        while is_open {
            let (header, work, _memory) = *timeout(IDLE_TIMEOUT, queued.recv()).await.ok()??;
            let frame = match work {
                Work::Query(query, user, denied) => {
                    let is_change = is_change(&query);
                    let frame = Box::pin(answer(
                        broker,
                        &mut fetcher,
                        peer,
                        &header,
                        query,
                        &user,
                        denied,
                    ));
                    tokio::select! {
                        biased;
                        _ = &mut disconnected, if is_change => return None,
                        frame = frame => frame?,
                    }
                }
                Work::Versions(is_supported) => encode(&header, api_versions(is_supported))?,
                Work::Sasl(reply) => {
                    is_open = !reply.is_failure();
                    match reply {
                        Reply::Handshake(response) => encode(&header, response)?,
                        Reply::Authenticate(response) => encode(&header, response)?,
                    }
                }
                Work::Produce(submitted, denied) => {
                    let response;
                    (response, is_open) = submitted.finish().await;
                    // Closing is the only way to tell a producer that wants no reply.
                    is_open &= response.is_some() || denied.is_empty();
                    let Some(response) = response else { continue };
                    encode(&header, denied.add_to(response))?
                }
            };
            let write = async {
                writer.write_all(&frame).await?;
                writer.flush().await
            };
            timeout(TRANSFER_TIMEOUT, write).await.ok()?.ok()?;
        }
        Some(())
    };
    tokio::select! {
        biased;
        () = receive => {}
        _ = reply => {}
    }
}

/// Whether a request is abandoned once its client has disconnected. Clients do that when a request
/// times out, and a node that was paused must not execute it after they have moved on.
fn is_change(query: &Query) -> bool {
    matches!(
        query,
        Query::CreateTopics { .. }
            | Query::CreatePartitions { .. }
            | Query::DeleteTopics(_)
            | Query::AlterConfigs { .. }
            | Query::DeleteRecords(_)
            | Query::Group(crate::group::wire::Request::DeleteGroups(_))
    )
}

/// The buffer grows with the bytes that arrive, not with the size that is claimed.
async fn read_request<'a>(
    reader: &mut (impl AsyncRead + Unpin),
    size_max: usize,
    budget: &'a Semaphore,
) -> Option<(Bytes, SemaphorePermit<'a>)> {
    let size = Some(reader.read_u32().await.ok()? as usize).filter(|size| *size <= size_max)?;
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

async fn answer(
    broker: &Broker,
    fetcher: &mut Fetcher,
    peer: IpAddr,
    header: &Header,
    query: Query,
    user: &User,
    denied: Denied,
) -> Option<Vec<u8>> {
    match query {
        Query::ApiVersions { is_supported } => encode(header, api_versions(is_supported)),
        Query::Metadata { topics, may_create } => encode(
            header,
            denied.add_to(broker.metadata(user, topics, may_create).await),
        ),
        Query::InitProducerId { is_transactional } => {
            encode(header, produce::init_producer(is_transactional))
        }
        Query::Fetch(request) => {
            encode(header, denied.add_to(fetcher.fetch(broker, request).await))
        }
        Query::ListOffsets(topics) => {
            encode(header, denied.add_to(broker.list_offsets(topics).await))
        }
        Query::DeleteRecords(topics) => {
            encode(header, denied.add_to(broker.delete_records(topics).await))
        }
        Query::CreateTopics { topics, is_dry_run } => encode(
            header,
            denied.add_to(broker.create_topics(user, topics, is_dry_run).await),
        ),
        Query::CreatePartitions { topics, is_dry_run } => encode(
            header,
            denied.add_to(broker.create_partitions(user, topics, is_dry_run).await),
        ),
        Query::DeleteTopics(names) => encode(
            header,
            denied.add_to(broker.delete_topics(user, names).await),
        ),
        Query::DescribeConfigs(resources) => encode(
            header,
            denied.add_to(broker.describe_configs(resources).await),
        ),
        Query::AlterConfigs {
            resources,
            is_dry_run,
        } if header.key == ApiKey::AlterConfigs => encode(
            header,
            denied.add_to(broker.replace_configs(user, resources, is_dry_run).await),
        ),
        Query::AlterConfigs {
            resources,
            is_dry_run,
        } => encode(
            header,
            denied.add_to(broker.alter_configs(user, resources, is_dry_run).await),
        ),
        Query::FindCoordinator { is_for_group } => {
            encode(header, broker.find_coordinator(is_for_group).await)
        }
        Query::Group(request) => broker.answer_group(header, peer, request, user).await,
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
        .with_api_keys(
            VERSIONS
                .iter()
                .chain(crate::group::wire::VERSIONS)
                .map(range)
                .collect(),
        )
}
