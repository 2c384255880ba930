//! Adds the partitions of a Produce request to its transaction, as producers expect from version 12 on
//! (KIP-890). Each of their transactions has its own epoch, so the coordinator refuses a late request.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_core::log::block::batch::{Batch, TRANSACTIONAL};
use serde_json::Value;

use crate::coordinator::calls::{Call, decode_answer};
use crate::security::access::{Kind, Operation, User};
use crate::server::Broker;
use crate::topic::names::log_name;
use crate::wire::Code;
use crate::wire::request::Produce;
use crate::wire::transaction::{Producer, Sender};

/// Longer than the coordinator waits for the partitions. Then the producer has to send the batches again.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The logs that a connection has added to its latest transaction.
#[derive(Default)]
pub(super) struct Enlisted {
    producer: Option<Producer>,
    logs: BTreeSet<GroupId>,
}

impl Enlisted {
    /// The result applies to the request's transactional batches. It leaves out those that Produce will refuse.
    pub(super) async fn add(
        &mut self,
        broker: &Broker,
        user: &User,
        request: &Produce,
    ) -> Result<(), Code> {
        let id = request.transactional_id.as_ref().filter(|id| {
            request.adds_partitions && user.may(Operation::Write, Kind::TransactionalId, id)
        });
        let Some(id) = id.cloned() else {
            return Ok(());
        };
        let (mut producer, mut logs) = (None, BTreeSet::new());
        for (topic, partitions) in &request.topics {
            let name = broker.cluster.resolve(topic).await.ok();
            let Some(name) = name.filter(|it| user.on_topic(Operation::Write, it)) else {
                continue;
            };
            let names = partitions.iter().map(|it| log_name(&name, it.0));
            broker.cluster.expect_named(names.clone()).await;
            for (name, (_, records)) in names.zip(partitions) {
                let Some((own, log)) =
                    producer_of(records).zip(broker.cluster.client().log_id(&name))
                else {
                    continue;
                };
                if *producer.get_or_insert(own) != own {
                    return Err(Code::InvalidProducerIdMapping);
                }
                logs.insert(log);
            }
        }
        if std::mem::replace(&mut self.producer, producer) != producer {
            self.logs.clear();
        }
        logs.retain(|it| !self.logs.contains(it));
        let Some(producer) = producer.filter(|_| !logs.is_empty()) else {
            return Ok(());
        };
        let call = Call::AddLogs(Sender { id, producer }, logs.clone()).encode();
        let result = broker.cluster.within(CALL_TIMEOUT, broker.call_coordinator(call)).await;
        result.unwrap_or(Err(Code::RequestTimedOut)).map_err(|code| {
            broker.cluster.survey().refresh();
            match code {
                Code::ProducerFenced => Code::InvalidProducerEpoch,
                // Every producer retries after this one.
                Code::ConcurrentTransactions => Code::NotEnoughReplicas,
                code if code.is_retriable() => Code::NotEnoughReplicas,
                code => code,
            }
        })?;
        broker.counters.added_partitions.fetch_add(logs.len() as u64, Ordering::Relaxed);
        self.logs.extend(logs);
        Ok(())
    }
}

/// `None` unless the batch is transactional.
fn producer_of(records: &[u8]) -> Option<Producer> {
    let batch = Batch::parse(records).filter(|it| it.attributes() & TRANSACTIONAL != 0)?;
    let producer = batch.producer()?;
    let (id, epoch) = (producer.id.cast_signed(), producer.epoch as i16);
    Some(Producer { id, epoch })
}

impl Broker {
    /// Repeats the call until a coordinator answers.
    async fn call_coordinator(&self, call: Value) -> Result<(), Code> {
        let mut node = self.cluster.survey().coordinator();
        loop {
            let answer = match node {
                Some(node) if node == self.cluster.node() => self.route_call(call.clone()).await,
                Some(node) => self.cluster.client().call_listener(node, call.clone()).await.ok(),
                None => None,
            };
            match answer.as_ref().map(decode_answer) {
                None | Some(Err(Code::NotCoordinator)) => {
                    node = self.cluster.view().await.coordinator
                }
                Some(result) => return result,
            }
        }
    }
}
