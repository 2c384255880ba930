//! Passes each request to its handler, and encodes the response.

use std::net::IpAddr;

use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, CreateDelegationTokenResponse, DescribeDelegationTokenResponse,
    InitProducerIdResponse, RenewDelegationTokenResponse,
};
use ringwood_core::catalog::access::Principal;
use ringwood_core::topology::Level;

use super::Broker;
use crate::api::{configs, metadata, offsets, offsets_topic, replicas, topics, users};
use crate::coordinator::transaction::new_producer_id;
use crate::security::access::User;
use crate::wire::request::{Header, Query, versions};
use crate::wire::{Code, Frame, encode, legacy, text};

/// Whether a request is abandoned once its client has disconnected. Clients do that when a request
/// times out, and a node that was paused must not execute it after they have moved on.
pub(super) fn is_change(key: ApiKey) -> bool {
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
pub(super) fn api_versions(header: &Header, level: Level) -> Option<Frame> {
    let (mut response, mut header) = (features(level), header.clone());
    for (key, min, max) in versions() {
        let api = ApiVersion::default().with_api_key(key as i16);
        response.api_keys.push(api.with_min_version(min).with_max_version(max));
        if key == ApiKey::ApiVersions && !(min..=max).contains(&header.version) {
            (response.error_code, header.version) = (Code::UnsupportedVersion.code(), 0);
            response.api_keys.retain(|it| it.api_key == key as i16);
            return encode(&header, response);
        }
    }
    encode(&header, response)
}

/// Producers use KIP-890 once they see this feature.
fn features(level: Level) -> ApiVersionsResponse {
    let response = ApiVersionsResponse::default();
    let (name, version) = ("transaction.version", 2);
    let supported = SupportedFeatureKey::default().with_name(text(name));
    let finalized = FinalizedFeatureKey::default().with_name(text(name));
    let finalized = finalized.with_min_version_level(version);
    response
        .with_supported_features(vec![supported.with_min_version(1).with_max_version(version)])
        .with_finalized_features(vec![finalized.with_max_version_level(version)])
        .with_finalized_features_epoch(level.0.into())
}

impl Broker {
    pub(super) async fn answer(
        &self,
        header: &Header,
        peer: IpAddr,
        query: Query,
        user: &User,
    ) -> Option<Frame> {
        let (version, cluster, options) = (header.version, &*self.cluster, &self.options);
        let (budget, counters) = (&self.budget, &*self.counters);
        let needs_majority = match query {
            // Clients forget the brokers that a response leaves out.
            Query::Metadata(_) => !cluster.survey().has_listener(cluster.node()),
            Query::FindCoordinator { .. } if cluster.has_lost_groups().await => return None,
            // These depend only on the majorities of their logs.
            Query::ListOffsets { .. } | Query::EpochEnds(_) | Query::DeleteRecords(_) => false,
            Query::InitProducerId | Query::Group(_) | Query::Transaction(_) => false,
            _ => true,
        };
        if needs_majority && cluster.lacks_majority().await {
            return None;
        }
        match query {
            Query::Metadata(request) => encode(
                header,
                offsets_topic::metadata_with_view(cluster, options, user, version, request).await,
            ),
            Query::FindCoordinator { kind, keys } => {
                encode(header, self.coordinator.find_coordinator(user, version, kind, keys).await)
            }
            Query::InitProducerId => {
                let response = InitProducerIdResponse::default();
                let response = match user.check_idempotence() {
                    Ok(()) => response.with_producer_id(new_producer_id().into()),
                    Err(code) => response.with_error_code(code.code()).with_producer_epoch(-1),
                };
                encode(header, response)
            }
            Query::ListOffsets { topics, is_committed_only } => {
                let others = |it| {
                    offsets::list_offsets(
                        cluster,
                        budget,
                        user,
                        it,
                        is_committed_only,
                        version >= 4,
                    )
                };
                encode(
                    header,
                    offsets_topic::list_offsets_with_view(cluster, budget, user, topics, others)
                        .await,
                )
            }
            Query::EpochEnds(topics) => {
                encode(header, offsets::epoch_ends(cluster, counters, user, topics).await)
            }
            Query::DeleteRecords(topics) => {
                encode(header, offsets::delete_records(cluster, user, topics).await)
            }
            Query::CreateTopics { topics, is_dry_run } => {
                let response =
                    topics::create_topics(cluster, options, user, topics, is_dry_run).await;
                legacy::encode_unthrottled(header, 2, response)
            }
            Query::CreatePartitions { topics, is_dry_run } => {
                encode(header, topics::create_partitions(cluster, user, topics, is_dry_run).await)
            }
            Query::DeleteTopics(topics) => {
                let response = topics::delete_topics(cluster, user, topics).await;
                cluster.on_deletion();
                legacy::encode_unthrottled(header, 1, response)
            }
            Query::DescribeConfigs { resources, wants_synonyms } => {
                let response =
                    configs::describe_configs(cluster, options, user, resources, wants_synonyms)
                        .await;
                legacy::encode_configs(header, response)
            }
            Query::AlterConfigs { resources, is_dry_run } => {
                let replaces = header.key == ApiKey::AlterConfigs;
                let response =
                    configs::alter_configs(cluster, user, resources, replaces, is_dry_run).await;
                // The incremental API has the same response, and is flexible one version earlier.
                let version = if replaces { version } else { version + 1 };
                legacy::encode_as(header, version, response)
            }
            Query::DescribeCluster { wants_operations, is_for_brokers } => encode(
                header,
                metadata::describe_cluster(cluster, user, wants_operations, is_for_brokers).await,
            ),
            Query::DescribeLogDirs(partitions) => {
                let response = replicas::describe_log_dirs(cluster, user, partitions).await;
                legacy::encode_as(header, version.max(1), response)
            }
            Query::ElectLeaders { is_unclean, partitions } => {
                let mut response =
                    replicas::elect_leaders(cluster, user, is_unclean, partitions).await;
                response.error_code = if version == 0 { 0 } else { response.error_code };
                encode(header, response)
            }
            Query::Reassign { may_resize, topics } => {
                encode(header, replicas::reassign(cluster, user, may_resize, topics).await)
            }
            Query::ListReassignments(partitions) => {
                encode(header, replicas::list_reassignments(cluster, user, partitions).await)
            }
            Query::MoveToDirs(dirs) => encode(header, replicas::move_to_dirs(cluster, user, dirs)),
            Query::DelegationTokens => refuse_tokens(header, user),
            Query::Access(request) => users::answer_access(cluster, header, request, user).await,
            Query::Group(request) => {
                self.coordinator.answer_group(header, peer, request, user).await
            }
            Query::Transaction(request) => {
                self.coordinator.answer_transaction(header, request, user).await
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
        ApiKey::CreateDelegationToken => {
            encode(header, CreateDelegationTokenResponse::default().with_error_code(code))
        }
        ApiKey::DescribeDelegationToken => {
            encode(header, DescribeDelegationTokenResponse::default().with_error_code(code))
        }
        // The response to an expiry has the same fields.
        _ => encode(header, RenewDelegationTokenResponse::default().with_error_code(code)),
    }
}
