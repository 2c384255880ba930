//! Answers the requests of transactional producers, within the user's grants.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnResponse, AddPartitionsToTxnResponse, EndTxnResponse, InitProducerIdResponse,
    TxnOffsetCommitResponse,
};
use ringwood_core::id::GroupId;

use super::new_producer_id;
use super::state::{Init, Renewal};
use super::table::LATE;
use crate::coordinator::Coordinator;
use crate::coordinator::requests::owner;
use crate::coordinator::table::Groups;
use crate::security::access::{Operation, User};
use crate::topic::names::log_name;
use crate::wire::group::{Caller, Commit};
use crate::wire::request::{ByPartition, Header};
use crate::wire::transaction::{Partitions, Producer, Request, Sender};
use crate::wire::{Code, Frame, code, encode, text};

/// From this version on, TxnOffsetCommit begins a transaction, and EndTxn starts a new epoch.
const KIP_890_VERSION: i16 = 5;

impl Coordinator {
    pub(crate) async fn answer_transaction(
        &self,
        header: &Header,
        request: Request,
        user: &User,
    ) -> Option<Frame> {
        let version = header.version;
        match request {
            Request::Init(sender, timeout) => {
                let result = self.init_transactional(user, &sender, timeout).await;
                let producer = result.unwrap_or(Producer::NONE);
                let response = InitProducerIdResponse::default()
                    .with_error_code(error_code(result.map(drop), version >= 4)?)
                    .with_producer_id(producer.id.into())
                    .with_producer_epoch(producer.epoch);
                encode(header, response)
            }
            Request::AddPartitions(sender, partitions) => {
                let response = self.add_partitions(user, version, &sender, &partitions);
                encode(header, response.await?)
            }
            Request::AddOffsets(sender, group) => {
                let add = async {
                    user.check_transactional_id(Operation::Write, &sender.id)?;
                    user.check_group(Operation::Read, &group)?;
                    self.add_logs(&sender, Some(user.connection), &BTreeSet::new()).await
                };
                let code = error_code(add.await, version >= 2)?;
                encode(header, AddOffsetsToTxnResponse::default().with_error_code(code))
            }
            Request::CommitOffsets(sender, caller, topics) => {
                let response = self.add_offsets(user, version, &sender, &caller, topics);
                encode(header, response.await)
            }
            Request::End { sender, commits } => {
                let result = self.end_transaction(user, version, &sender, commits).await;
                let next = result.unwrap_or(Producer::NONE);
                let response = EndTxnResponse::default()
                    .with_error_code(error_code(result.map(drop), version >= 2)?)
                    .with_producer_id(next.id.into())
                    .with_producer_epoch(next.epoch);
                encode(header, response)
            }
            Request::List(filter) => encode(header, self.list_transactions(user, &filter).await),
            Request::Describe(ids) => encode(header, self.describe_transactions(user, &ids).await),
            Request::DescribeProducers(partitions) => {
                encode(header, self.describe_producers(user, &partitions).await)
            }
            Request::WriteMarkers(markers) => {
                encode(header, self.write_markers(user, &markers).await)
            }
        }
    }

    async fn init_transactional(
        &self,
        user: &User,
        sender: &Sender,
        timeout: i32,
    ) -> Result<Producer, Code> {
        let Sender { id, producer } = sender;
        user.check_transactional_id(Operation::Write, id)?;
        if (producer.id == Producer::NONE.id) != (producer.epoch == Producer::NONE.epoch) {
            return Err(Code::InvalidRequest);
        }
        let init = Init {
            timeout,
            timeout_max: self.options.transaction_timeout_max.as_millis() as i32,
            // No producer is given the id 0, and @platformatic/kafka names it while it has none.
            expected: Some(*producer).filter(|it| *it != Producer::NONE && it.id != 0),
            new_id: new_producer_id(),
            origin: self.origin(),
            owner: owner(user),
        };
        let request = |it: &mut Groups| it.init_producer(id, &init, self.now());
        self.transact(id, request).await
    }

    pub(in crate::coordinator) async fn add_logs(
        &self,
        sender: &Sender,
        connection: Option<u64>,
        logs: &BTreeSet<GroupId>,
    ) -> Result<(), Code> {
        let mut attempts = 0;
        let add = |it: &mut Groups| {
            attempts += 1;
            it.add_to_transaction(sender, connection, logs, self.now())
        };
        let result = self.repeat(&sender.id, add).await;
        match result {
            Err(code) => self.confirm(Err(code)).await,
            // The topic may exist again, with other logs.
            Ok(()) if logs.iter().any(|log| self.cluster.topology().is_deleted(*log)) => {
                self.cluster.refresh().await;
                Err(Code::UnknownTopicOrPartition)
            }
            // It has not waited for the log or for a partition, which would have refused a former coordinator.
            Ok(()) if attempts == 1 => self.confirm(result).await,
            Ok(()) => Ok(()),
        }
    }

    /// Adds all partitions or none, as Kafka does.
    async fn add_partitions(
        &self,
        user: &User,
        version: i16,
        sender: &Sender,
        partitions: &Partitions,
    ) -> Option<AddPartitionsToTxnResponse> {
        let authorized = user.check_transactional_id(Operation::Write, &sender.id);
        if authorized.is_ok() {
            self.expect_partitions(partitions).await;
        }
        let find = |topic: &str, index: i32| {
            authorized.and_then(|()| user.check_topic(Operation::Write, topic))?;
            let log = self.cluster.client().log_id(&log_name(topic, index));
            log.ok_or(Code::UnknownTopicOrPartition)
        };
        let found = Vec::from_iter(partitions.iter().map(|(topic, indexes)| {
            Vec::from_iter(indexes.iter().map(|index| (*index, find(topic, *index))))
        }));
        let logs = found.iter().flatten().map(|(_, log)| *log).collect();
        let added = match authorized.and(logs) {
            Ok(logs) => self.add_logs(sender, Some(user.connection), &logs).await,
            Err(_) => Err(Code::OperationNotAttempted),
        };
        let added = error_code(added, version >= 2)?;
        let topics = partitions.keys().zip(found).map(|(topic, found)| {
            let results = found.into_iter().map(|(index, log)| {
                AddPartitionsToTxnPartitionResult::default()
                    .with_partition_index(index)
                    .with_partition_error_code(log.err().map_or(added, |it| it.code()))
            });
            AddPartitionsToTxnTopicResult::default()
                .with_name(text(topic))
                .with_results_by_partition(results.collect())
        });
        let response = AddPartitionsToTxnResponse::default();
        Some(response.with_results_by_topic_v3_and_below(topics.collect()))
    }

    pub(super) async fn expect_partitions(&self, partitions: &Partitions) {
        let all = partitions.iter();
        let logs = all.flat_map(|(topic, all)| all.iter().map(|index| log_name(topic, *index)));
        self.cluster.expect_named(logs).await;
    }

    async fn add_offsets(
        &self,
        user: &User,
        version: i16,
        sender: &Sender,
        caller: &Caller,
        topics: ByPartition<Commit>,
    ) -> TxnOffsetCommitResponse {
        let authorized = user
            .check_transactional_id(Operation::Write, &sender.id)
            .and_then(|()| user.check_group(Operation::Read, &caller.group));
        let commit = async |commits| {
            let add = |it: &mut Groups| {
                if version >= KIP_890_VERSION {
                    it.add_to_transaction(sender, None, &BTreeSet::new(), self.now())?;
                }
                let commits = BTreeMap::clone(&commits);
                self.rewind_outdated(it, user, caller, commits, |it, count, commits| match count {
                    0 => it.add_transaction_offsets(sender, caller, &commits, self.now()),
                    // After this code, a producer aborts and can continue.
                    _ => Err(Code::IllegalGeneration),
                })
            };
            match self.transact(&sender.id, add).await {
                Err(Code::ProducerFenced) => Err(Code::InvalidProducerEpoch),
                // Old clients treat these as fatal.
                Err(Code::CoordinatorLoadInProgress | Code::ConcurrentTransactions)
                    if version < 4 =>
                {
                    Err(Code::CoordinatorNotAvailable)
                }
                result => result,
            }
        };
        let results = self.commit_with(user, authorized, topics, commit).await;
        let topics = results.into_iter().map(|(name, results)| {
            let partitions = results.into_iter().map(|(index, result)| {
                TxnOffsetCommitResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(code(&result))
            });
            TxnOffsetCommitResponseTopic::default()
                .with_name(text(&name))
                .with_partitions(partitions.collect())
        });
        TxnOffsetCommitResponse::default().with_topics(topics.collect())
    }

    /// Returns the producer of the next transaction, or [`Producer::NONE`] if it stays the same.
    async fn end_transaction(
        &self,
        user: &User,
        version: i16,
        sender: &Sender,
        commits: bool,
    ) -> Result<Producer, Code> {
        user.check_transactional_id(Operation::Write, &sender.id)?;
        let renews = version >= KIP_890_VERSION;
        let renewal = renews.then(|| Renewal { new_id: new_producer_id(), origin: self.origin() });
        let end = |it: &mut Groups| match renewal {
            Some(renewal) => it.end_and_renew(sender, commits, renewal, self.now()),
            None => it
                .end_transaction(sender, user.connection, commits, self.now())
                .and(Ok(Producer::NONE)),
        };
        let next = self.transact(&sender.id, end).await;
        if renews && commits && next == Err(Code::InvalidTxnState) {
            let transactions = &mut self.groups.borrow_mut().transactions;
            if transactions.defers_commit(sender.producer) {
                return Err(Code::ConcurrentTransactions);
            }
        }
        let next = next?;
        // The outcome is final. Waiting lets the producer read what it has committed, and its next
        // transaction would have to wait as long.
        let ended = |it: &mut Groups| it.transactions.check_ended(&sender.id);
        let _ = self.repeat(&sender.id, ended).await;
        Ok(next)
    }
}

/// `None` closes the connection of a late request. If its client still waits, it sends it again on
/// a new one.
fn error_code(result: Result<(), Code>, knows_fenced: bool) -> Option<i16> {
    match result {
        Err(LATE) => None,
        Err(Code::ProducerFenced) if !knows_fenced => Some(Code::InvalidProducerEpoch.code()),
        result => Some(code(&result)),
    }
}
