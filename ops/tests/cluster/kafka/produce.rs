//! Producers lose and duplicate nothing.

use std::time::Duration;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::{DeleteTopicsRequest, MetadataRequest, ProduceRequest};
use kafka_protocol::records::{Record, TimestampType};
use ringwood_testing::kafka::batches::sequenced;
use ringwood_testing::kafka::{Raw, fetch, produce, record, records, text};
use ringwood_testing::{Fleet, eventually, tempdir, unused_address};
use rustix::process::Signal;

use super::Brokers;

#[test]
fn a_producer_that_the_log_does_not_know_starts_at_any_sequence() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    for start in [0, 3] {
        raw.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![text("t")]));
        raw.create("t", 1, 1, &[]);
        (start..start + 3).for_each(|sequence| raw.send(9, &produce("t", 0, sequenced(sequence))));
        for offset in 0..3 {
            let result = raw.produced();
            assert_eq!(
                (result.error_code, result.base_offset, result.log_start_offset),
                (0, offset, 0)
            );
        }
    }
    assert_eq!(raw.produce("t", 0, sequenced(4)).base_offset, 1);
    // Neither of these is stored, so neither may be called a duplicate.
    for sequence in [2, 9] {
        let result = raw.produce("t", 0, sequenced(sequence));
        assert_eq!(result.error_code, Code::OutOfOrderSequenceNumber.code());
    }
    assert_eq!(brokers.fleet.run("read t-0"), "3\n4\n5\n");
    brokers.fleet.run("log trim t-0 --before 2 --yes");
    eventually("the start offset is reported", || {
        raw.produce("t", 0, record("x")).log_start_offset == 2
    });
}

#[test]
fn topic_settings_limit_and_stamp_batches() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create(
        "small",
        2,
        1,
        &[("max.message.bytes", "200"), ("message.timestamp.after.max.ms", "0")],
    );
    let future = Record { timestamp: i64::MAX, ..record("x") };
    let codes = [record("x"), record(vec![0; 200]), future]
        .map(|it| raw.produce("small", 1, it).error_code);
    assert_eq!(codes, [0, Code::MessageTooLarge.code(), Code::InvalidTimestamp.code()]);

    raw.create("stamped", 1, 1, &[("message.timestamp.type", "LogAppendTime")]);
    let first = raw.produce("stamped", 0, sequenced(0)).log_append_time_ms;
    let mut times = vec![first];
    eventually("the broker's clock advances", || {
        times.push(raw.produce("stamped", 0, sequenced(times.len() as i32)).log_append_time_ms);
        times[times.len() - 1] > times[times.len() - 2]
    });
    // A retry gets a later time than its first copy, and is still recognised.
    assert_eq!(raw.produce("stamped", 0, sequenced(times.len() as i32 - 2)).error_code, 0);
    let stored =
        records(&raw.call(12, &fetch("stamped", &[0], 1 << 20)).responses[0].partitions[0]);
    assert!(
        first > 1_700_000_000_000
            && stored.iter().all(|it| it.timestamp_type == TimestampType::LogAppend)
    );
    let read = brokers.fleet.run("read stamped-0 -o json");
    let mut lines = read.lines().zip(&times);
    assert_eq!(stored.len(), times.len());
    assert!(lines.all(|(line, time)| line.contains(&time.to_string())));
}

/// The partitions of `scratch` that are reported without a leader.
fn leaderless(raw: &mut Raw) -> Vec<i32> {
    let topics = raw.call(12, &MetadataRequest::default().with_topics(None)).topics;
    let topic = topics.iter().find(|it| it.name == Some(text("scratch"))).unwrap();
    let partitions = topic.partitions.iter().filter(|it| it.leader_id == -1);
    partitions
        .inspect(|it| assert_eq!(it.error_code, Code::LeaderNotAvailable.code()))
        .map(|it| it.partition_index)
        .collect()
}

#[test]
fn a_batch_that_fails_for_lack_of_a_leader_is_not_sent_again() {
    let mut brokers = Brokers::start(3, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 6, 1, &[]);
    let logs = brokers.fleet.json("log list");
    let logs = logs["logs"].as_array().unwrap().iter();
    let on_n3 = logs
        .filter(|it| it["replicas"][0] == "n3")
        .filter_map(|it| it["name"].as_str()?.strip_prefix("t-")?.parse().ok());
    // A large batch waits in a task of its own.
    let batches: Vec<(i32, usize)> = Vec::from_iter(on_n3.zip([1, 100_000]));
    assert_eq!(batches.len(), 2);
    for (index, _) in &batches {
        assert_eq!(raw.produce("t", *index, record("first")).error_code, 0);
    }
    brokers.fleet.signal("n3", Signal::STOP);
    for (index, size) in &batches {
        raw.send(9, &produce("t", *index, record(vec![b'x'; *size])));
    }
    for _ in &batches {
        assert_ne!(raw.produced().error_code, 0);
    }
    brokers.fleet.kill("n3");
    brokers.serve("n3");
    for (index, _) in batches {
        eventually("the partition takes records again", || {
            raw.produce("t", index, record("next")).error_code == 0
        });
        let stored = brokers.fleet.run(&format!("read t-{index}"));
        assert!(!stored.contains("\nx"), "{stored:.100}");
    }
}

#[test]
fn a_partition_without_a_quorum_fails_and_leaves_the_others_alone() {
    let mut brokers = Brokers::start(3, "");
    let mut raw = brokers.connect("n1");
    raw.create("scratch", 3, 1, &[]);
    assert_eq!(raw.create("orders", 3, 2, &[]).replication_factor, 2);
    let on_n3 = |index: &i32| {
        brokers.fleet.json(&format!("log describe scratch-{index}"))["leader"] == "n3"
    };
    let mut lost = None;
    eventually("n3 leads a partition", || {
        lost = (0..3).find(on_n3);
        lost.is_some()
    });
    let lost = lost.unwrap();

    for (round, signal) in [Signal::STOP, Signal::KILL].into_iter().enumerate() {
        brokers.fleet.signal("n3", signal);
        for index in 0..3 {
            raw.send(9, &produce("scratch", lost, record("x")));
            raw.send(9, &produce("orders", index, record("once")));
        }
        for _ in 0..3 {
            let refusal = Code::try_from_code(raw.produced().error_code).unwrap();
            assert!(
                matches!(refusal, Code::NotLeaderOrFollower | Code::NotEnoughReplicasAfterAppend),
                "{refusal}"
            );
            assert_eq!(raw.produced().base_offset, round as i64);
        }
        assert_eq!(leaderless(&mut raw), [lost]);
        let refused = raw.produce("scratch", lost, record("refused"));
        assert_eq!(refused.error_code, Code::NotLeaderOrFollower.code());
        brokers.fleet.kill("n3");
        brokers.serve("n3");
        eventually("the partition takes records again", || {
            leaderless(&mut raw).is_empty()
                && raw.produce("scratch", lost, record("x")).error_code == 0
        });
    }
    assert_eq!(brokers.fleet.run("read orders-2"), "once\nonce\n");
    assert!(!brokers.fleet.run(&format!("read scratch-{lost}")).contains("refused"));
}

#[test]
fn a_batch_that_overtakes_one_at_another_listener_can_be_sent_again() {
    let brokers = Brokers::start(2, "");
    let [mut old, mut new] = ["n1", "n2"].map(|it| brokers.connect(it));
    old.create("t", 1, 1, &[]);
    for raw in [&mut old, &mut new] {
        eventually("the first batch is stored", || {
            raw.produce("t", 0, sequenced(0)).error_code == 0
        });
    }
    let retry = Code::NotEnoughReplicas.code();
    assert_eq!(new.produce("t", 0, sequenced(2)).error_code, retry);
    assert_eq!(old.produce("t", 0, sequenced(1)).base_offset, 1);
    assert_eq!(new.produce("t", 0, sequenced(2)).base_offset, 2);
    // The retries also end for a client that reconnects before each.
    let gap = ["n2"; 2].map(|it| brokers.connect(it).produce("t", 0, sequenced(4)).error_code);
    assert_eq!(gap, [retry, Code::OutOfOrderSequenceNumber.code()]);
}

#[test]
fn a_partition_that_awaits_its_restore_refuses_batches_without_waiting() {
    let mut brokers = Brokers::start(1, "");
    brokers.connect("n1").create("t", 1, 1, &[]);
    let location = tempdir();
    let location = location.path().to_str().unwrap();
    brokers.fleet.run(&format!("backup create {location}"));
    brokers.fleet = Fleet::restore(location, &[unused_address()], "--shards 1 --defer t");
    brokers.serve("n1");
    let mut raw = brokers.connect("n1");
    let refusal = raw.produce("t", 0, sequenced(0));
    assert_eq!(refusal.error_code, Code::NotLeaderOrFollower.code());
    brokers.fleet.run(&format!("backup restore-log {location} t"));
    eventually("the batch is stored", || raw.produce("t", 0, sequenced(0)).base_offset == 0);
}

#[test]
fn a_batch_with_a_stored_sequence_gets_the_answer_of_its_first_attempt() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    raw.create("stamped", 1, 1, &[("message.timestamp.type", "LogAppendTime")]);
    let mut send = |topic: &str, record: Record| {
        // Each attempt is stamped with another millisecond.
        std::thread::sleep(Duration::from_millis(2));
        let reply = raw.produce(topic, 0, record);
        assert_eq!(reply.error_code, 0);
        (reply.base_offset, reply.log_append_time_ms)
    };
    let encrypted = |sequence| Record { value: Some("new nonce".into()), ..sequenced(sequence) };
    for topic in ["t", "stamped"] {
        let first = [0, 1].map(|sequence| send(topic, sequenced(sequence)));
        assert_eq!(first[1].1 > 0, topic == "stamped");
        assert_eq!(send(topic, sequenced(1)), first[1]);
        assert_eq!(send(topic, Record { timestamp: 2000, ..sequenced(1) }), first[1]);
        assert_eq!([0, 1].map(|sequence| send(topic, encrypted(sequence))), first);
        assert_eq!(brokers.fleet.run(&format!("read {topic}-0")), "0\n1\n");

        brokers.fleet.run(&format!("log trim {topic}-0 --before 2 --yes"));
        assert_eq!(send(topic, encrypted(1)).0, 1);
        assert_eq!(send(topic, sequenced(2)).0, 2);
    }
}

#[test]
fn a_node_that_is_asked_to_stop_answers_every_batch_that_it_stores() {
    let mut brokers = Brokers::start(1, "");
    brokers.connect("n1").create("t", 1, 1, &[]);
    let mut acknowledged_count = 0;
    for _ in 0..3 {
        // These wait for records, and for their next request.
        let mut consumer = brokers.connect("n1");
        let _idle = brokers.connect("n1");
        consumer.send(
            12,
            &fetch("t", &[acknowledged_count], 100)
                .with_min_bytes(1 << 30)
                .with_max_wait_ms(600_000),
        );

        let mut raw = brokers.connect("n1");
        let request = produce("t", 0, record("x"));
        (0..12).for_each(|_| raw.send(9, &request));
        let stop_at = acknowledged_count + 50;
        while let Ok(response) = raw.receive::<ProduceRequest>(9) {
            assert_eq!(
                response.responses[0].partition_responses[0].base_offset,
                acknowledged_count
            );
            acknowledged_count += 1;
            raw.send(9, &request);
            if acknowledged_count == stop_at {
                brokers.fleet.signal("n1", Signal::TERM);
            }
        }
        assert!(brokers.fleet.running.remove("n1").unwrap().0.wait().unwrap().success());
        brokers.serve("n1");
        brokers.fleet.await_health();
        assert_eq!(brokers.fleet.run("read t-0").lines().count() as i64, acknowledged_count);
    }
}

#[test]
fn a_node_that_stops_leads_no_partition_once_its_port_is_closed() {
    let mut brokers = Brokers::start(3, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 3, &[]);
    eventually("n1 leads", || brokers.fleet.succeeds("leader transfer t-0 n1 --yes"));
    // The node owes a reply that waits behind a fetch, and so stops only after seconds.
    raw.send(12, &fetch("t", &[0], 100).with_min_bytes(1 << 30).with_max_wait_ms(600_000));
    raw.send(9, &produce("t", 0, record("first")));
    brokers.fleet.await_records("t-0", "first\n");

    brokers.fleet.signal("n1", Signal::TERM);
    let address = &brokers.addresses["n1"];
    eventually("the port is closed", || std::net::TcpStream::connect(address).is_err());
    assert_ne!(brokers.fleet.leader_of("t-0"), "n1");
    assert!(brokers.fleet.running.remove("n1").unwrap().0.wait().unwrap().success());
}

#[test]
fn a_stop_waits_for_a_producer_whose_reply_is_behind_a_slow_transfer() {
    let mut brokers = Brokers::start(1, "");
    let mut raw = Raw::connect_with_small_buffers(&brokers.addresses["n1"]);
    raw.create("t", 8, 1, &[]);
    for partition in 0..8 {
        assert_eq!(raw.produce("t", partition, record(vec![0; 900 << 10])).error_code, 0);
    }
    raw.send(12, &fetch("t", &[0; 8], 1 << 20));
    raw.send(9, &produce("t", 0, record("last")));
    eventually("the record is stored", || brokers.fleet.run("read t-0").ends_with("last\n"));
    let mut unread_size = raw.read_size();

    brokers.fleet.signal("n1", Signal::TERM);
    // About 1 Mbit/s, for longer than a stop waits without progress. The producer goes on sending.
    for _ in 0..28 {
        std::thread::sleep(Duration::from_millis(250));
        raw.send(9, &produce("t", 0, record("unread")));
        raw.skip(32 << 10);
        unread_size -= 32 << 10;
    }
    raw.skip(unread_size);
    assert_eq!(raw.produced().base_offset, 1);
    assert!(brokers.fleet.running.remove("n1").unwrap().0.wait().unwrap().success());
}
