//! Finds a response's first error code, for the metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicI16, Ordering};

use kafka_protocol::messages;
use kafka_protocol::protocol::Encodable;

pub(crate) trait Response: Encodable {
    fn first_error(&self) -> Option<i16>;
}

/// The error of one request, or 0. Clones share it, because another thread may encode the response.
#[derive(Clone, Debug, Default)]
pub(crate) struct FirstError(Arc<AtomicI16>);

impl FirstError {
    pub(crate) fn note(&self, response: &impl Response) {
        self.set(response.first_error().unwrap_or(0));
    }

    pub(crate) fn set(&self, code: i16) {
        self.0.store(code, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> i16 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Takes the paths of each response's error codes. All fields of a path but the last are lists.
macro_rules! responses {
    (@find $it:ident, $code:ident) => { ($it.$code != 0).then_some($it.$code) };
    (@find $it:ident, $list:ident $($rest:ident)+) => {
        $it.$list.iter().find_map(|it| responses!(@find it, $($rest)+))
    };
    ($($name:ident: $($($field:ident).+),+;)+) => {$(
        impl Response for messages::$name {
            fn first_error(&self) -> Option<i16> {
                None$(.or(responses!(@find self, $($field)+)))+
            }
        }
    )+};
}

responses! {
    AddOffsetsToTxnResponse: error_code;
    AddPartitionsToTxnResponse: error_code, results_by_topic_v3_and_below.results_by_partition.partition_error_code;
    AlterClientQuotasResponse: entries.error_code;
    AlterConfigsResponse: responses.error_code;
    AlterPartitionReassignmentsResponse: error_code, responses.partitions.error_code;
    AlterReplicaLogDirsResponse: results.partitions.error_code;
    AlterUserScramCredentialsResponse: results.error_code;
    ApiVersionsResponse: error_code;
    ConsumerGroupDescribeResponse: groups.error_code;
    ConsumerGroupHeartbeatResponse: error_code;
    CreateAclsResponse: results.error_code;
    CreateDelegationTokenResponse: error_code;
    CreatePartitionsResponse: results.error_code;
    CreateTopicsResponse: topics.error_code;
    DeleteAclsResponse: filter_results.error_code, filter_results.matching_acls.error_code;
    DeleteGroupsResponse: results.error_code;
    DeleteRecordsResponse: topics.partitions.error_code;
    DeleteTopicsResponse: responses.error_code;
    DescribeAclsResponse: error_code;
    DescribeClientQuotasResponse: error_code;
    DescribeClusterResponse: error_code;
    DescribeConfigsResponse: results.error_code;
    DescribeDelegationTokenResponse: error_code;
    DescribeGroupsResponse: groups.error_code;
    DescribeLogDirsResponse: error_code, results.error_code;
    DescribeProducersResponse: topics.partitions.error_code;
    DescribeTransactionsResponse: transaction_states.error_code;
    DescribeUserScramCredentialsResponse: error_code, results.error_code;
    ElectLeadersResponse: error_code, replica_election_results.partition_result.error_code;
    EndTxnResponse: error_code;
    FetchResponse: error_code, responses.partitions.error_code;
    FindCoordinatorResponse: error_code, coordinators.error_code;
    HeartbeatResponse: error_code;
    InitProducerIdResponse: error_code;
    JoinGroupResponse: error_code;
    LeaveGroupResponse: error_code, members.error_code;
    ListGroupsResponse: error_code;
    ListOffsetsResponse: topics.partitions.error_code;
    ListPartitionReassignmentsResponse: error_code;
    ListTransactionsResponse: error_code;
    MetadataResponse: topics.error_code, topics.partitions.error_code, error_code;
    OffsetCommitResponse: topics.partitions.error_code;
    OffsetDeleteResponse: error_code, topics.partitions.error_code;
    OffsetFetchResponse: topics.partitions.error_code, error_code, groups.topics.partitions.error_code, groups.error_code;
    OffsetForLeaderEpochResponse: topics.partitions.error_code;
    ProduceResponse: responses.partition_responses.error_code;
    RenewDelegationTokenResponse: error_code;
    SaslAuthenticateResponse: error_code;
    SaslHandshakeResponse: error_code;
    ShareGroupHeartbeatResponse: error_code;
    StreamsGroupHeartbeatResponse: error_code;
    SyncGroupResponse: error_code;
    TxnOffsetCommitResponse: topics.partitions.error_code;
    WriteTxnMarkersResponse: markers.topics.partitions.error_code;
}
