//! ListTransactions, DescribeTransactions and DescribeProducers.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::describe_transactions_response::{
    TopicData, TransactionState as Described,
};
use kafka_protocol::messages::list_transactions_response::TransactionState as Listed;
use kafka_protocol::messages::{
    DescribeProducersResponse, DescribeTransactionsResponse, ListTransactionsResponse,
};
use ringwood_core::id::GroupId;
use ringwood_net::client::{FetchError, OpenTransaction};

use super::state::Transaction;
use super::table::check_id;
use crate::cluster::partition::Partition;
use crate::coordinator::Coordinator;
use crate::coordinator::table::Groups;
use crate::security::access::{Kind, Operation, User};
use crate::topic::names::{log_name, partition_of};
use crate::wire::transaction::{Filter, Partitions};
use crate::wire::{Code, code, code_of, text};

/// The states that Kafka knows. The last two never occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

impl Coordinator {
    pub(super) async fn list_transactions(
        &self,
        user: &User,
        filter: &Filter,
    ) -> ListTransactionsResponse {
        let now = self.now();
        let list = |id: &str, it: &Transaction| {
            let (state, age) = (format!("{:?}", it.state), now - it.started_at.unwrap_or(0));
            let is_listed = (filter.states.is_empty() || filter.states.contains(&state))
                && (filter.producers.is_empty() || filter.producers.contains(&it.current().id))
                && filter.older_than.is_none_or(|limit| age > limit)
                && user.may(Operation::Describe, Kind::TransactionalId, id);
            is_listed.then(|| {
                Listed::default()
                    .with_transactional_id(text(id))
                    .with_producer_id(it.current().id.into())
                    .with_transaction_state(state.into())
            })
        };
        let list_all = |it: &Groups| {
            let all = it.transactions.after(None);
            all.filter_map(|(id, it)| list(id, &it)).collect()
        };
        let listed = match self.peek(list_all).await {
            // Clients ask every broker for the ids that it coordinates.
            Err(Code::NotCoordinator) => Ok(Vec::new()),
            listed => listed,
        };
        let unknown = filter.states.iter().filter(|it| !STATES.contains(&it.as_str()));
        ListTransactionsResponse::default()
            .with_error_code(code(&listed))
            .with_unknown_state_filters(unknown.map(|it| text(it)).collect())
            .with_transaction_states(listed.unwrap_or_default())
    }

    pub(super) async fn describe_transactions(
        &self,
        user: &User,
        ids: &BTreeSet<String>,
    ) -> DescribeTransactionsResponse {
        let describe = |groups: Result<&Groups, Code>, id: &str| {
            user.check_transactional_id(Operation::Describe, id)?;
            check_id(id)?;
            let found = groups?.transactions.get(id);
            Ok(self.described(user, &*found.ok_or(Code::TransactionalIdNotFound)?))
        };
        let describe_all = |groups: Result<&Groups, Code>| {
            let all = ids.iter().map(|id| {
                let result: Result<Described, Code> = describe(groups, id);
                let error_code = code(&result);
                let described = result.unwrap_or_default().with_error_code(error_code);
                described.with_transactional_id(text(id))
            });
            DescribeTransactionsResponse::default().with_transaction_states(all.collect())
        };
        let response = self.peek(|groups| describe_all(Ok(groups)));
        response.await.unwrap_or_else(|code| describe_all(Err(code)))
    }

    fn described(&self, user: &User, transaction: &Transaction) -> Described {
        let (topology, mut partitions) = (self.cluster.topology(), Partitions::new());
        let logs = transaction.logs.iter().filter_map(|log| topology.logs.get(log));
        for (topic, index) in logs.filter_map(|log| partition_of(&log.name)) {
            if user.on_topic(Operation::Describe, topic) {
                partitions.entry(topic.into()).or_default().insert(index);
            }
        }
        let topics = partitions.into_iter().map(|(topic, indexes)| {
            TopicData::default().with_topic(text(&topic)).with_partitions(Vec::from_iter(indexes))
        });
        Described::default()
            .with_transaction_state(format!("{:?}", transaction.state).into())
            .with_transaction_timeout_ms(transaction.timeout)
            .with_transaction_start_time_ms(transaction.started_at.unwrap_or(-1))
            .with_producer_id(transaction.current().id.into())
            .with_producer_epoch(transaction.current().epoch)
            .with_topics(topics.collect())
    }

    /// A partition's log, and the transactions that are open in it.
    pub(super) async fn open_transactions(
        &self,
        topic: &str,
        index: i32,
    ) -> Result<(GroupId, Vec<OpenTransaction>), Code> {
        let name = log_name(topic, index);
        let partition = Partition::find(self.cluster.client(), &name).map_err(code_of)?;
        let log = partition.id;
        match self.cluster.unless_leaderless(&name, Box::pin(partition.ends())).await {
            Some(Ok(ends)) => Ok((log, ends.open.unwrap_or_default())),
            Some(Err(FetchError::UnknownLog)) => Err(Code::UnknownTopicOrPartition),
            _ => Err(Code::NotLeaderOrFollower),
        }
    }

    /// Lists only the producers that have an open transaction.
    pub(super) async fn describe_producers(
        &self,
        user: &User,
        partitions: &Partitions,
    ) -> DescribeProducersResponse {
        self.expect_partitions(partitions).await;
        let mut response = DescribeProducersResponse::default();
        for (name, indexes) in partitions {
            let mut topic = TopicResponse::default().with_name(text(name));
            for index in indexes {
                let found = match user.check_topic(Operation::Read, name) {
                    Ok(()) => self.open_transactions(name, *index).await,
                    Err(code) => Err(code),
                };
                let producers = found.iter().flat_map(|(_, open)| open).map(|it| {
                    ProducerState::default()
                        .with_producer_id(it.producer.cast_signed().into())
                        .with_producer_epoch(it.epoch.cast_signed())
                        .with_coordinator_epoch(-1)
                        .with_current_txn_start_offset(it.first_offset.cast_signed())
                });
                let partition = PartitionResponse::default()
                    .with_partition_index(*index)
                    .with_error_code(code(&found))
                    .with_active_producers(producers.collect());
                topic.partitions.push(partition);
            }
            response.topics.push(topic);
        }
        response
    }
}
