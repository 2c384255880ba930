//! A transaction of one record.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest};
use kafka_protocol::records::Record;

use super::{Raw, produce, record, text};
use crate::wait::{eventually, wait_for};

/// Opens a transaction with one record in `t-0`, and returns the request that commits it.
pub fn begin(broker: &str, value: &'static str) -> EndTxnRequest {
    let mut raw = Raw::connect(broker);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(value)))
        .with_transaction_timeout_ms(900_000);
    let (id, epoch) = wait_for("the producer has an id", || {
        let it = raw.call(4, &init);
        (it.error_code == 0).then_some((it.producer_id, it.producer_epoch))
    });
    let topic = AddPartitionsToTxnTopic::default().with_name(text("t")).with_partitions(vec![0]);
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(text(value))
        .with_v3_and_below_producer_id(id)
        .with_v3_and_below_producer_epoch(epoch)
        .with_v3_and_below_topics(vec![topic]);
    eventually("the partition is added", || {
        let results = raw.call(3, &add).results_by_topic_v3_and_below;
        results[0].results_by_partition[0].partition_error_code == 0
    });
    let record = Record {
        transactional: true,
        producer_id: id.0,
        producer_epoch: epoch,
        sequence: 0,
        ..record(value)
    };
    raw.send(9, &produce("t", 0, record).with_transactional_id(Some(text(value))));
    assert_eq!(raw.produced().error_code, 0);
    EndTxnRequest::default()
        .with_transactional_id(text(value))
        .with_producer_id(id)
        .with_producer_epoch(epoch)
        .with_committed(true)
}
