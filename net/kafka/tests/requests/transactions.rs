//! Transactional producers, and what consumers see of them. Only one test writes to the topic `t`.

use std::io::ErrorKind;

use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, FetchRequest, InitProducerIdRequest, MetadataRequest,
    TxnOffsetCommitRequest,
};
use ringwood_testing::eventually;
use ringwood_testing::kafka::transaction::begin;
use ringwood_testing::kafka::{fetch, record, records, text};

use crate::Broker;

#[test]
fn the_high_watermark_rises_behind_an_open_transaction() {
    let broker = Broker::shared();
    let (mut reader, mut writer) = (broker.connect(), broker.connect());
    let request = fetch("t", &[0], 1 << 20).with_isolation_level(1);
    let brief = request.clone().with_max_wait_ms(300);
    reader.call(12, &brief);
    let commit = begin(broker.listener.advertised(), "open");
    for end in 2..5 {
        writer.produce("t", 0, record("plain"));
        let found = reader.call(12, &brief).responses[0].partitions.remove(0);
        assert_eq!((found.last_stable_offset, found.high_watermark), (0, end));
        assert!(records(&found).is_empty());
    }
    reader.send(12, &request);
    assert_eq!(broker.connect().call(3, &commit).error_code, 0);
    let found = &reader.receive::<FetchRequest>(12).unwrap().responses[0].partitions[0];
    assert_eq!((found.last_stable_offset, records(found).len()), (5, 5));
}

/// librdkafka looks for a new group coordinator only when a connection closes.
#[test]
fn a_producer_whose_offsets_do_not_arrive_is_disconnected_whatever_else_it_sends() {
    let broker = Broker::shared();
    let [mut prompt, mut stalled] = ["prompt", "stalled"].map(|id| {
        let (mut raw, mut producer) = (broker.connect(), None);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(id)))
            .with_transaction_timeout_ms(900_000);
        eventually("the producer has an id", || {
            producer.insert(raw.call(4, &init)).error_code == 0
        });
        let producer = producer.unwrap();
        let add = AddOffsetsToTxnRequest::default()
            .with_transactional_id(text(id))
            .with_producer_id(producer.producer_id)
            .with_producer_epoch(producer.producer_epoch)
            .with_group_id(text(id));
        let mut other = broker.connect();
        assert_eq!(raw.call(3, &add).error_code, 0);
        if id == "prompt" {
            let offsets = TxnOffsetCommitRequest::default().with_producer_id(add.producer_id);
            other.call(3, &offsets);
        }
        raw
    });
    stalled.call(9, &MetadataRequest::default());
    let closed = stalled.receive::<MetadataRequest>(9).unwrap_err();
    assert_eq!(closed.kind(), ErrorKind::UnexpectedEof);
    prompt.call(9, &MetadataRequest::default());
}
