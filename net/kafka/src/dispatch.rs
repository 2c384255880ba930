//! Passes each request to its handler, and encodes the response.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, CreateDelegationTokenResponse, DescribeDelegationTokenResponse,
    InitProducerIdResponse, RenewDelegationTokenResponse,
};
use ringwood_core::catalog::access::Principal;
use ringwood_core::topology::Level;

use crate::access::User;
use crate::wire::request::{Header, Query, STREAMS_HEARTBEAT, versions};
use crate::wire::{Code, Frame, encode, legacy, text};
use crate::{Broker, produce};

/// Whether a request is abandoned once its client has disconnected. Clients do that when a request
/// times out, and a node that was paused must not execute it after they have moved on.
pub(crate) fn is_change(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::CreateTopics
            | ApiKey::CreatePartitions
            | ApiKey::DeleteTopics
            | ApiKey::AlterConfigs
            | ApiKey::IncrementalAlterConfigs
            | ApiKey::AlterPartitionReassignments
            | ApiKey::CreateAcls
            | ApiKey::DeleteAcls
            | ApiKey::AlterClientQuotas
            | ApiKey::AlterUserScramCredentials
            | ApiKey::DeleteRecords
            | ApiKey::DeleteGroups
            | ApiKey::OffsetDelete
            | ApiKey::InitProducerId
            | ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn
            | ApiKey::TxnOffsetCommit
            | ApiKey::EndTxn
            | ApiKey::WriteTxnMarkers
    )
}

/// A version that is too new gets an error in version 0, and the client picks another. It gets no
/// other API then, or franz-go would not ask again, and so miss the features.
pub(crate) fn api_versions(header: &Header, level: Level) -> Option<Frame> {
    let (mut response, mut header) = (features(level), header.clone());
    for (key, min, max) in versions() {
        let api = ApiVersion::default().with_api_key(key as i16);
        response
            .api_keys
            .push(api.with_min_version(min).with_max_version(max));
        if key == ApiKey::ApiVersions && !(min..=max).contains(&header.version) {
            (response.error_code, header.version) = (Code::UnsupportedVersion.code(), 0);
            response.api_keys.retain(|it| it.api_key == key as i16);
            return encode(&header, response);
        }
    }
    (response.api_keys).push(ApiVersion::default().with_api_key(STREAMS_HEARTBEAT));
    encode(&header, response)
}

/// Producers use KIP-890 once they see this feature. Release 0.1.2 could not continue their transactions.
fn features(level: Level) -> ApiVersionsResponse {
    let response = ApiVersionsResponse::default();
    if level < Level::V3 {
        return response;
    }
    let (name, version) = ("transaction.version", 2);
    let supported = SupportedFeatureKey::default().with_name(text(name));
    let finalized = FinalizedFeatureKey::default().with_name(text(name));
    let finalized = finalized.with_min_version_level(version);
    response
        .with_supported_features(vec![
            supported.with_min_version(1).with_max_version(version),
        ])
        .with_finalized_features(vec![finalized.with_max_version_level(version)])
        .with_finalized_features_epoch(level.0.into())
}

impl Broker {
    pub(crate) async fn answer(
        &self,
        header: &Header,
        peer: IpAddr,
        query: Query,
        user: &User,
    ) -> Option<Frame> {
        let version = header.version;
        match query {
            Query::Metadata(request) => encode(
                header,
                self.metadata_with_view(user, version, request).await,
            ),
            Query::FindCoordinator { kind, keys } => encode(
                header,
                self.find_coordinator(peer, user, version, kind, keys).await,
            ),
            Query::InitProducerId => {
                let response = InitProducerIdResponse::default();
                let response = match user.check_idempotence() {
                    Ok(()) => response.with_producer_id(produce::new_producer_id().into()),
                    Err(code) => response
                        .with_error_code(code.code())
                        .with_producer_epoch(-1),
                };
                encode(header, response)
            }
            Query::ListOffsets {
                topics,
                is_committed_only,
            } => {
                let others = |it| self.list_offsets(user, it, is_committed_only, version >= 4);
                encode(
                    header,
                    self.list_offsets_with_view(user, topics, others).await,
                )
            }
            Query::EpochEnds(topics) => encode(header, self.epoch_ends(user, topics).await),
            Query::DeleteRecords(topics) => encode(header, self.delete_records(user, topics).await),
            Query::CreateTopics { topics, is_dry_run } => {
                let response = self.create_topics(user, topics, is_dry_run).await;
                legacy::encode_unthrottled(header, 2, response)
            }
            Query::CreatePartitions { topics, is_dry_run } => encode(
                header,
                self.create_partitions(user, topics, is_dry_run).await,
            ),
            Query::DeleteTopics(topics) => {
                let response = self.delete_topics(user, topics).await;
                self.deletions.fetch_add(1, Ordering::Relaxed);
                legacy::encode_unthrottled(header, 1, response)
            }
            Query::DescribeConfigs {
                resources,
                wants_synonyms,
            } => {
                let response = self.describe_configs(user, resources, wants_synonyms).await;
                legacy::encode_configs(header, response)
            }
            Query::AlterConfigs {
                resources,
                is_dry_run,
            } => {
                let replaces = header.key == ApiKey::AlterConfigs;
                let response = self
                    .alter_configs(user, resources, replaces, is_dry_run)
                    .await;
                // The incremental API has the same response, and is flexible one version earlier.
                let version = if replaces { version } else { version + 1 };
                legacy::encode_as(header, version, response)
            }
            Query::DescribeCluster {
                wants_operations,
                is_for_brokers,
            } => encode(
                header,
                self.describe_cluster(user, wants_operations, is_for_brokers)
                    .await,
            ),
            Query::DescribeLogDirs(partitions) => {
                let response = self.describe_log_dirs(user, partitions).await;
                legacy::encode_as(header, version.max(1), response)
            }
            Query::ElectLeaders {
                is_unclean,
                partitions,
            } => {
                let mut response = self.elect_leaders(user, is_unclean, partitions).await;
                response.error_code = if version == 0 { 0 } else { response.error_code };
                encode(header, response)
            }
            Query::Reassign { may_resize, topics } => {
                encode(header, self.reassign(user, may_resize, topics).await)
            }
            Query::ListReassignments(partitions) => {
                encode(header, self.list_reassignments(user, partitions).await)
            }
            Query::MoveToDirs(dirs) => encode(header, self.move_to_dirs(user, dirs)),
            Query::DelegationTokens => refuse_tokens(header, user),
            Query::Access(request) => self.answer_access(header, request, user).await,
            Query::Group(request) => self.answer_group(header, peer, request, user).await,
            Query::Transaction(request) => {
                self.answer_transaction(header, peer, request, user).await
            }
            Query::Fetch(_) => unreachable!("the connection answers it"),
        }
    }
}

/// Answers as a Kafka broker without a secret for delegation tokens does.
fn refuse_tokens(header: &Header, user: &User) -> Option<Frame> {
    let code = match *user.principal {
        Principal::Anonymous => Code::DelegationTokenRequestNotAllowed.code(),
        _ => Code::DelegationTokenAuthDisabled.code(),
    };
    match header.key {
        ApiKey::CreateDelegationToken => encode(
            header,
            CreateDelegationTokenResponse::default().with_error_code(code),
        ),
        ApiKey::DescribeDelegationToken => encode(
            header,
            DescribeDelegationTokenResponse::default().with_error_code(code),
        ),
        // The response to an expiry has the same fields.
        _ => encode(
            header,
            RenewDelegationTokenResponse::default().with_error_code(code),
        ),
    }
}
