//! Producers that are careless with their sequences and ids.

use kafka_protocol::ResponseError as Code;

use super::{LONG_TIMEOUT_MS, Producer, init_request, start};

#[test]
fn a_sequence_that_is_reused_after_an_abort_is_refused_also_after_a_restart() {
    let mut brokers = start();
    let mut producer = Producer::new(&brokers, "x", LONG_TIMEOUT_MS);
    producer.add(&brokers);
    for (value, expected) in [("a", Ok(())), ("a", Ok(())), ("b", Err(Code::UnknownProducerId))] {
        producer.sequence = 0;
        assert_eq!(producer.send(&brokers, value), expected, "{value}");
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

/// @platformatic/kafka does so at each start.
#[test]
fn a_producer_that_names_the_id_0_is_new() {
    let brokers = super::Brokers::start(1, "");
    let request =
        init_request("x", LONG_TIMEOUT_MS).with_producer_id(0.into()).with_producer_epoch(0);
    let epochs = [(); 2]
        .map(|()| brokers.ask(4, &request, |it| it.error_code).map(|it| it.1.producer_epoch));
    assert_eq!(epochs, [Ok(0), Ok(1)]);
    let forgotten =
        request.with_transactional_id(Some(super::text("y"))).with_producer_id(9.into());
    assert_eq!(brokers.ask(4, &forgotten, |it| it.error_code).err(), Some(Code::ProducerFenced));
}
