//! Producers that are careless with their sequences and ids.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::records::Record;
use ringwood_testing::kafka::{Raw, produce, record, text};

use super::{LONG_TIMEOUT_MS, PARTITIONS, Producer, init_request, start};

#[test]
fn a_sequence_that_is_reused_after_an_abort_is_refused_also_after_a_restart() {
    let mut brokers = start();
    let mut producer = Producer::new(&brokers, "x", LONG_TIMEOUT_MS);
    producer.add(&brokers);
    // Within its transaction, the sequence marks a retry.
    for value in ["a", "a", "b"] {
        producer.sequence = 0;
        assert_eq!(producer.send(&brokers, value), Ok(()), "{value}");
    }
    producer.end(&brokers, false).unwrap();

    producer.add(&brokers);
    for restarts in [false, true] {
        if restarts {
            brokers.restart_all();
        }
        for value in ["a", "b"] {
            producer.sequence = 0;
            assert_eq!(producer.send(&brokers, value), Err(Code::UnknownProducerId), "{value}");
        }
    }
    // A producer that has kept count is not affected.
    producer.sequence = 1;
    producer.send(&brokers, "c").unwrap();
    producer.end(&brokers, true).unwrap();
    brokers.assert_committed("c");
}

/// kafkajs keeps its sequence after a failure, and never takes a new epoch.
#[test]
fn a_producer_that_repeats_a_refused_sequence_on_its_connection_continues() {
    let brokers = start();
    let mut producer = Producer::new(&brokers, "x", LONG_TIMEOUT_MS);
    let (id, epoch) = (producer.producer, producer.epoch);
    let send = |raw: &mut Raw, sequence, value: &'static str| {
        PARTITIONS.map(|partition| {
            let record = Record {
                transactional: true,
                producer_id: id,
                producer_epoch: epoch,
                sequence,
                ..record(value)
            };
            raw.send(9, &produce("t", partition, record).with_transactional_id(Some(text("x"))));
            Code::try_from_code(raw.produced().error_code)
        })
    };
    let refused = [Some(Code::UnknownProducerId); 3];
    let mut raw = brokers.connect("n1");
    for (sequence, value) in [(0, "other"), (1, "aborted")] {
        producer.add(&brokers);
        producer.sequence = sequence;
        producer.send(&brokers, "aborted").unwrap();
        producer.end(&brokers, false).unwrap();

        producer.add(&brokers);
        assert_eq!(send(&mut raw, sequence, value), refused);
        producer.end(&brokers, false).unwrap();

        producer.add(&brokers);
        // A request on another connection may be a late one.
        assert_eq!(send(&mut brokers.connect("n2"), sequence, value), refused);
        for _retry in 0..2 {
            assert_eq!(send(&mut raw, sequence, value), [None; 3]);
        }
        producer.end(&brokers, true).unwrap();
    }
    brokers.assert_committed("other aborted");
}

/// @platformatic/kafka does so at each start.
#[test]
fn a_producer_that_names_the_id_0_is_new() {
    let brokers = super::Brokers::start(1, "");
    let request =
        init_request("x", LONG_TIMEOUT_MS).with_producer_id(0.into()).with_producer_epoch(0);
    let epochs = [(); 2]
        .map(|()| brokers.ask(4, &request, |it| it.error_code).map(|it| it.1.producer_epoch));
    assert_eq!(epochs, [Ok(0), Ok(1)]);
    let forgotten = request.with_transactional_id(Some(text("y"))).with_producer_id(9.into());
    assert_eq!(brokers.ask(4, &forgotten, |it| it.error_code).err(), Some(Code::ProducerFenced));
}
