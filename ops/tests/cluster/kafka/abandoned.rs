//! A request whose producer has left is not stored behind that producer's later records.

use std::thread::sleep;
use std::time::Duration;

use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, produce, record, text};
use ringwood_testing::{eventually, unused_address};
use rustix::process::Signal;

use super::Brokers;

/// Longer than a listener assumes a producer to wait, and than the shortest pause that it notices.
const SILENCE: Duration = Duration::from_millis(1_500);

/// Three brokers with the partition `t-0`, and the address of the metrics of `n1`.
fn start(leader: &str) -> (Brokers, String) {
    let mut brokers = Brokers::start(3, "--no-balance");
    let http = unused_address();
    brokers.fleet.kill("n1");
    brokers.serve_args = format!("--no-balance --http {http}");
    brokers.serve("n1");
    brokers.connect("n2").create("t", 1, 3, &[]);
    lead(&brokers, leader);
    (brokers, http)
}

fn lead(brokers: &Brokers, leader: &str) {
    eventually("the leader is chosen", || {
        brokers.fleet.succeeds(&format!("leader transfer t-0 {leader} --yes"))
            && brokers.fleet.leader_of("t-0") == leader
    });
}

fn store(raw: &mut Raw, value: &'static str) {
    eventually("the record is stored", || raw.produce("t", 0, record(value)).error_code == 0);
}

/// The partition's values, without the repetitions of a retry.
fn stored(brokers: &Brokers) -> String {
    let text = brokers.fleet.run("read t-0");
    let mut values = Vec::from_iter(text.lines());
    values.dedup();
    values.join(" ")
}

#[test]
fn a_returning_broker_does_not_forward_the_request_of_a_closed_connection() {
    for leader in ["n1", "n2"] {
        let (brokers, http) = start(leader);
        let mut closed = brokers.connect("n1");
        let address = &brokers.addresses["n1"];
        let mut backlogged = Raw::try_connect(address, Duration::from_secs(2)).unwrap();
        let mut waiting = brokers.connect("n1");
        for raw in [&mut closed, &mut backlogged, &mut waiting] {
            store(raw, "first");
        }

        brokers.fleet.signal("n1", Signal::STOP);
        closed.send(9, &produce("t", 0, record("old")));
        // The end of this stream waits behind more than the sockets can buffer.
        backlogged.send(9, &produce("t", 0, record("old")));
        backlogged.send(9, &produce("t", 0, record(vec![0; 30 << 20])));
        drop((closed, backlogged));
        store(&mut brokers.connect("n3"), "new");
        sleep(SILENCE);
        brokers.fleet.signal("n1", Signal::CONT);

        eventually("both old batches are abandoned or stored", || {
            let abandoned_count = scrape(&http).remove("kafka_abandoned_batches_total");
            abandoned_count == Some(2.0) || stored(&brokers) != "first new"
        });
        store(&mut waiting, "last");
        assert_eq!(stored(&brokers), "first new last");
    }
}

#[test]
fn a_leader_stores_the_request_of_a_closed_connection_and_another_broker_serves_an_idle_producer() {
    let (brokers, http) = start("n2");
    let mut idle = brokers.connect("n1");
    store(&mut idle, "first");
    let probes = || scrape(&http)["kafka_producer_probes_total"];
    let probes_before = probes();
    sleep(SILENCE);
    assert_eq!(idle.produce("t", 0, record("idle")).error_code, 0);
    assert_eq!(probes(), probes_before + 1.0);

    // A producer that expects no reply may leave at once, at any broker.
    brokers.connect("n1").send(9, &produce("t", 0, record("unanswered")).with_acks(0));
    eventually("the record is stored", || stored(&brokers) == "first idle unanswered");

    // The listener's client has last sent to the former leader.
    let mut older_than_election = brokers.connect("n1");
    lead(&brokers, "n1");
    sleep(SILENCE);
    older_than_election.send(9, &produce("t", 0, record("closed")));
    drop(older_than_election);
    eventually("the record is stored", || stored(&brokers) == "first idle unanswered closed");
}

#[test]
fn a_producer_that_waits_through_a_pause_of_its_leader_notices_nothing() {
    let (brokers, _) = start("n1");
    let mut raw = brokers.connect("n1");
    store(&mut raw, "first");
    let values = Vec::from_iter((0..40).map(|number| number.to_string()));
    for (number, value) in values.iter().enumerate() {
        if number == 8 {
            brokers.fleet.signal("n1", Signal::STOP);
        }
        raw.send(9, &produce("t", 0, record(value.clone())));
    }
    sleep(SILENCE);
    brokers.fleet.signal("n1", Signal::CONT);
    let codes = Vec::from_iter(values.iter().map(|_| raw.produced().error_code));
    assert_eq!(codes, [0; 40]);
    assert!(brokers.fleet.run("read t-0").ends_with(&format!("first\n{}\n", values.join("\n"))));
}

/// On a slow link, old requests arrive without a silence, and the acknowledgements of the replies wait behind them.
/// Here, a full receive buffer holds back those acknowledgements.
#[test]
fn requests_that_keep_arriving_do_not_prove_that_their_producer_waits() {
    let (brokers, _) = start("n2");
    let mut slow = Raw::connect_with_small_buffers(&brokers.addresses["n1"]);
    store(&mut slow, "first");
    let names = (0..600).map(|number| text(&format!("{number:0240}")));
    let topics = names.map(|name| MetadataRequestTopic::default().with_name(Some(name)));
    let large = MetadataRequest::default().with_topics(Some(topics.collect()));
    slow.send(9, &large.with_allow_auto_topic_creation(false));
    for _ in 0..20 {
        sleep(SILENCE / 10);
        slow.send(9, &produce("t", 0, record("early")));
    }

    store(&mut brokers.connect("n3"), "new");
    slow.send(9, &produce("t", 0, record("old")));
    sleep(SILENCE / 5);
    drop(slow);
    store(&mut brokers.connect("n1"), "last");
    let stored = stored(&brokers);
    assert!(stored.ends_with(" new last"), "{stored}");
}
