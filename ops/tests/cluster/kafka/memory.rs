//! The listener's memory budget.

use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{FetchRequest, JoinGroupRequest};
use ringwood_testing::kafka::{Raw, fetch, produce, record, records, text};
use ringwood_testing::{eventually, pid_of};
use rustix::process::{Resource, Rlimit, prlimit};

use super::Brokers;

/// The budget in docs/use/kafka.md, without the share for transactions.
const BUDGET: u64 = 384 << 20;

/// Makes the node abort if its data grows by more than the budget.
fn cap_memory(brokers: &Brokers) {
    let node = &brokers.fleet.running["n1"];
    let limit = Some((node.memory_kib("VmData:") << 10) + BUDGET);
    let limit = Rlimit { current: limit, maximum: limit };
    prlimit(Some(pid_of(&node.0)), Resource::Data, limit).unwrap();
}

fn join(raw: &mut Raw, group: &str) -> i16 {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let request = JoinGroupRequest::default()
        .with_group_id(text(group))
        .with_session_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol.with_metadata(vec![0; 2000].into())]);
    raw.call(3, &request).error_code
}

#[test]
fn slow_consumers_large_requests_and_many_groups_fit_the_budget_and_are_all_served() {
    ringwood_net::node::raise_descriptor_limit();
    let brokers = Brokers::start(1, "--kafka-initial-rebalance-delay 0");
    let mut raw = brokers.connect("n1");
    raw.create("t", 12, 1, &[]);
    raw.create("idle", 1000, 1, &[]);
    for index in 0..12 {
        raw.produce("t", index, record(vec![0; 900_000]));
    }
    eventually("there is a coordinator", || join(&mut raw, "first") == 0);
    cap_memory(&brokers);

    let open = |count, request: FetchRequest| {
        let mut all = Vec::from_iter((0..count).map(|_| brokers.connect("n1")));
        all.iter_mut().for_each(|it| it.send(12, &request));
        all
    };
    let waiting = open(20, fetch("idle", &[0; 1000], 1 << 20).with_max_wait_ms(600_000));
    let slow = open(100, fetch("t", &[0; 12], 1 << 20));
    std::thread::scope(|scope| {
        // Together, these requests exceed the budget.
        let request = produce("unknown", 0, record(vec![0; 16 << 20]));
        for mut producer in (0..30).map(|_| brokers.connect("n1")) {
            let request = request.clone();
            scope.spawn(move || producer.call(9, &request));
        }
        (0..1000).for_each(|number| assert_eq!(join(&mut raw, &format!("g{number}")), 0));
    });
    assert_eq!(raw.produce("idle", 999, record("x")).error_code, 0);
    std::thread::scope(|scope| {
        for mut consumer in slow.into_iter().chain(waiting) {
            scope.spawn(move || {
                let response = consumer.receive::<FetchRequest>(12).unwrap();
                let partitions = &response.responses[0].partitions;
                assert!(partitions.iter().all(|it| it.error_code == 0));
            });
        }
    });
    let response = raw.call(12, &fetch("t", &[0; 12], 1 << 20));
    let count: usize = response.responses[0].partitions.iter().map(|it| records(it).len()).sum();
    assert!(count > 4, "the memory is free again, but the response has {count} records");
}

#[test]
fn waiting_fetches_leave_memory_to_other_clients() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    raw.create("signal", 1, 1, &[]);
    raw.produce("t", 0, record(vec![0; 900_000]));
    let open = |request: &FetchRequest| {
        let mut raw = brokers.connect("n1");
        raw.send(12, request);
        raw
    };
    // Its wait is the first to run out, so it gets a record only if nothing below has waited for another's end.
    let mut witness = open(&fetch("signal", &[0], 1).with_max_wait_ms(28_000));
    // These could fill the shares for records and for replies.
    let batching = fetch("t", &[0], 1 << 20).with_min_bytes(1 << 20);
    let mut padded = fetch("t", &[1], 1);
    padded.unknown_tagged_fields.insert(99, vec![0; 4 << 20].into());
    let mut waiting = Vec::from_iter((0..100).map(|_| open(&batching)));
    waiting.extend((0..8).map(|_| open(&padded)));
    let mut last = open(&fetch("t", &[0], 1));
    assert!(last.receive::<FetchRequest>(12).is_ok());
    raw.produce("signal", 0, record("x"));
    let response = witness.receive::<FetchRequest>(12).unwrap();
    assert_eq!(records(&response.responses[0].partitions[0]).len(), 1);

    // A large request is not read while a fetch waits on its connection.
    raw.send(12, &fetch("signal", &[1], 1).with_max_wait_ms(500));
    raw.send(9, &produce("signal", 0, record(vec![0; 5000])));
    let response = raw.receive::<FetchRequest>(12).unwrap();
    assert!(records(&response.responses[0].partitions[0]).is_empty());
    assert_eq!(raw.produced().error_code, 0);
}

#[test]
fn consumers_that_read_a_large_record_together_fit_the_budget() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[("max.message.bytes", "25000000")]);
    let value = Bytes::from(vec![7; 23 << 20]);
    assert_eq!(raw.produce("t", 0, record(value.clone())).error_code, 0);
    cap_memory(&brokers);

    let request = fetch("t", &[0], 1 << 20).with_max_wait_ms(600_000);
    let mut consumers = Vec::from_iter((0..28).map(|_| brokers.connect("n1")));
    consumers.iter_mut().for_each(|it| it.send(12, &request));
    std::thread::scope(|scope| {
        for mut consumer in consumers {
            let (value, request) = (&value, &request);
            scope.spawn(move || {
                eventually("the record arrives", || {
                    let response = consumer.receive::<FetchRequest>(12).unwrap();
                    let found = records(&response.responses[0].partitions[0]);
                    if found.is_empty() {
                        consumer.send(12, request);
                    }
                    found.iter().any(|it| it.value.as_ref() == Some(value))
                });
            });
        }
    });
}
