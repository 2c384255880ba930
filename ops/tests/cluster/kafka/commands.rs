//! The `topic` commands, beside Kafka clients.

use std::io::BufReader;
use std::process::Stdio;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, MetadataRequest};
use ringwood_testing::kafka::{create_topic, text};
use ringwood_testing::{Fleet, Served, eventually, feed, next_line, stderr};
use serde_json::{Value, json};

use super::Brokers;
use super::python::{has_clients, kcat};
use super::topics::{alter, settings};

fn sorted(text: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(text.lines());
    lines.sort_unstable();
    lines
}

#[test]
fn a_recreated_or_altered_partition_gets_the_settings_of_its_topic() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    let settings = |log: &str| {
        let log = fleet.json(&format!("log describe {log} --timeout 60s"));
        ["retention", "compaction", "max_record_size_bytes", "wanted_replicas"]
            .map(|it| log[it].clone())
    };
    fleet.run("topic create t -p 3 -r 1 -c retention.ms=7d -c cleanup.policy=compact,delete -c max.message.bytes=2MiB");
    let wanted = settings("t-0");
    fleet.run("log delete t-1 --yes");
    fleet.fails(5, "log create t-1 b", "t-1 must get a topic's settings");
    fleet.run("log create t-1");
    assert_eq!(settings("t-1"), wanted);
    // This one is no partition.
    fleet.run("log create t-2024");
    assert!(settings("t-2024")[1].is_null());

    fleet.fails(5, "log alter t-1 --retain-size 1GB --yes", "'ringwood topic alter t -c");
    fleet.run("log delete t-1 --yes");
    fleet.run("log create t-1 --compact=off --retain-size 1GB");
    fleet.run("log alter t-2 --max-record-size 3MiB");
    let text = fleet.run("topic describe t");
    for part in ["retention of t-1 is", "compaction of t-1 is", "limit of t-2 is"] {
        assert!(text.contains(part), "{text}");
    }
    let own = settings("t-1");
    fleet.run("topic alter t -c max.message.bytes=2MiB");
    eventually("the named setting is the topic's", || settings("t-2") == wanted);
    assert_eq!(settings("t-1"), own);
    let align = "topic alter t -c cleanup.policy=compact,delete --reset retention.bytes";
    fleet.fails(5, align, "add --yes");
    fleet.change(align);
    assert_eq!(fleet.json("topic describe t")["warnings"], json!([]));
    fleet.run("log delete t-0 --yes");
    fleet.run("log create t-0");
    eventually("all are alike", || ["t-0", "t-1", "t-2"].iter().all(|it| settings(it) == wanted));
}

/// A log's retention, as the catalog has it.
fn retention(fleet: &Fleet, log: &str) -> Value {
    let logs = fleet.json("log list");
    let found = logs["logs"].as_array().unwrap().iter().find(|it| it["name"] == log);
    found.unwrap()["retention"].clone()
}

#[test]
fn a_recreated_log_gets_only_what_its_topic_was_given() {
    let fleet = Fleet::start(1, "--logs log-0,log-1 --shards 1");
    fleet.run("topic create t -p 3 -c retention.ms=7d -c flush.ms=5");
    let (unlimited, given) = (retention(&fleet, "log-0"), retention(&fleet, "t-0"));
    fleet.run("log alter log-1 --retain-for 1s --yes");
    fleet.run("log delete log-0 t-0 t-1 --yes");
    fleet.run("log create t-1 --retain-for 1s");
    fleet.run("log create log-0");
    fleet.run("log create t-0");
    assert_eq!(retention(&fleet, "log-0"), unlimited);
    assert_eq!(retention(&fleet, "t-0"), given);
    assert_eq!(fleet.json("topic describe t")["settings"]["flush.ms"], "5");

    fleet.run("backup create ./backups");
    fleet.run("backup restore-log ./backups t --as copy");
    fleet.run("log delete copy-0 --yes");
    fleet.run("log create copy-0");
    assert_eq!(retention(&fleet, "copy-0"), given);
}

#[test]
fn a_kafka_client_sets_only_what_it_names() {
    let brokers = Brokers::start(1, "");
    let (fleet, raw) = (&brokers.fleet, &mut brokers.connect("n1"));
    raw.create("t", 2, 1, &[("retention.ms", "604800000")]);
    let given = retention(fleet, "t-1");
    fleet.run("log delete t-0 --yes");
    fleet.run("log create t-0 --retain-for 1h");
    assert_eq!(alter(raw, "t", "max.message.bytes", "2000000"), 0);
    assert_eq!(retention(fleet, "t-1"), given);
    // The topic already reports this value.
    assert_eq!(alter(raw, "t", "retention.ms", "3600000"), 0);
    assert_eq!(fleet.json("topic describe t")["warnings"], json!([]));

    fleet.run("log create log-0 log-1");
    let unlimited = retention(fleet, "log-1");
    fleet.run("log alter log-0 --retain-for 1s --yes");
    for value in ["1", "2", "2"] {
        assert_eq!(alter(raw, "log", "flush.ms", value), 0);
        assert_eq!(retention(fleet, "log-1"), unlimited);
    }
}

#[test]
fn a_setting_that_would_not_be_honoured_is_refused() {
    let brokers = Brokers::start(1, "");
    let (fleet, raw) = (&brokers.fleet, &mut brokers.connect("n1"));
    // Without a replication factor, the topic grows to three replicas with the cluster.
    fleet.fails(5, "topic create t -c min.insync.replicas=3", "at most 2");
    fleet.run("topic create t -c min.insync.replicas=2");
    fleet.run("topic create single -r 1 -c min.insync.replicas=3");
    assert!(!fleet.run("topic describe single").contains("honoured"));
    assert_eq!(alter(raw, "t", "min.insync.replicas", "3"), Code::PolicyViolation.code());
    assert_eq!(alter(raw, "t", "remote.log.delete.on.disable", "true"), Code::InvalidConfig.code());
}

#[test]
fn topics_are_administered_with_the_rules_of_the_listener() {
    let brokers = Brokers::start(1, "");
    let (fleet, raw) = (&brokers.fleet, &mut brokers.connect("n1"));
    let create = "topic create t -p 2 -c retention.ms=90.5s -c max.message.bytes=100B";
    let plan = fleet.run(&format!("{create} --dry-run"));
    assert!(plan.contains("set retention.ms to 90500"), "{plan}");
    fleet.fails(5, "topic describe t", "has no topic t");
    fleet.run(create);
    fleet.run("topic create t --if-not-exists");
    assert_eq!(settings(raw, "t")["retention.ms"], "90500");
    raw.create("u", 1, 1, &[("cleanup.policy", "compact")]);
    assert_eq!(fleet.column("topic list", "topics", "name"), ["t", "u"]);
    let compacted = json!({ "cleanup.policy": "compact" });
    assert_eq!(fleet.json("topic describe u")["settings"], compacted);

    fleet.run("topic alter t -p 3 --yes");
    let retention =
        |log: &str| fleet.json(&format!("log describe {log} --timeout 60s"))["retention"].take();
    eventually("the new partition has the topic's retention", || {
        !retention("t-2").is_null() && retention("t-2") == retention("t-0")
    });
    fleet.run("topic alter t --reset retention.ms -c segment.ms=1000");
    fleet.feed("topic produce t -p 2", "a\nb\n");
    let topic = fleet.json("topic describe t --all");
    let expected = json!({ "max.message.bytes": "100", "segment.ms": "1000" });
    assert_eq!(topic["settings"], expected);
    assert_eq!(topic["defaults"]["retention.ms"], "-1");
    assert_eq!(topic["partitions"][2]["end_offset"], "2");
    assert_ne!(topic["partitions"][2]["size_bytes"], "0");

    let long = format!("short\n{}\nlater\n", "x".repeat(200));
    for (topic, cause) in [("t", "record 2 is refused"), ("u", "with a key")] {
        let mut produce = fleet.command(&format!("topic produce {topic} -p 0"));
        let output = feed(&mut produce, long.as_bytes());
        assert!(output.status.code() == Some(5) && stderr(&output).contains(cause), "{output:?}");
    }
    assert_eq!(fleet.run("read t-0"), "short\n");
    for (code, args, cause) in [
        (5, "topic create t", "topic t exists"),
        (2, "topic create v -p 0", "partition count"),
        (2, "topic create v -c retention=1", "not a topic setting"),
        (2, "topic alter t -c retention.ms=1.5", "whole number"),
        (2, "topic alter t -c flush.ms=1 --reset flush.ms", "twice"),
        (5, "topic alter t -p 2 --yes", "can only be added"),
        (5, "topic produce t -p 3", "no partition 3"),
        (2, "topic consume t -f %x", "not a field"),
        (5, "topic delete t", "--yes"),
        (5, "topic delete t v --yes", "no topic v"),
        (5, "topic consume t-1", "partition 1 of topic t"),
        (5, "topic alter a -p 2 --yes", "a is a log, not a topic"),
    ] {
        fleet.fails(code, args, cause);
    }
    for args in [
        "read t",
        "tail t",
        "append t",
        "log describe t",
        "log alter t --retain-for 1d --yes",
        "log delete t --yes",
        "log trim t --before 0 --yes",
        "log fence t",
        "leader transfer t n1",
    ] {
        fleet.fails(5, args, "t-0 to t-2");
    }
    fleet.run("topic delete t u --yes");
    assert_eq!(fleet.column("log list", "logs", "name"), ["a"]);
}

#[test]
fn logs_after_a_missing_partition_are_named_and_join_no_new_topic() {
    let brokers = Brokers::start(1, "--kafka-auto-create --kafka-partitions 2");
    let (fleet, raw) = (&brokers.fleet, &mut brokers.connect("n1"));
    fleet.run("topic create t -p 4");
    fleet.feed("topic produce t -p 2", "old\n");
    assert!(!fleet.run("log delete t-3 --dry-run").contains("outside"));
    for args in ["log delete t-1 --yes", "topic delete t --yes"] {
        let plan = fleet.run(args);
        assert!(plan.contains("2 logs from t-2 to t-3 stay"), "{plan}");
    }
    let refusal = Code::PolicyViolation.code();
    for count in [2, 4] {
        fleet.fails(5, &format!("topic create t -p {count}"), "log t-2 exists");
        let response = raw.call(7, &create_topic("t", count, 1, &[]));
        assert_eq!(response.topics[0].error_code, refusal);
    }
    let topic = MetadataRequestTopic::default().with_name(Some(text("t")));
    let response = raw.call(9, &MetadataRequest::default().with_topics(Some(vec![topic])));
    assert_eq!(response.topics[0].error_code, Code::UnknownTopicOrPartition.code());

    raw.create("t", 1, 1, &[]);
    fleet.fails(5, "topic alter t -p 2 --yes", "log t-2 exists");
    let topic = CreatePartitionsTopic::default().with_name(text("t")).with_count(2);
    let response = raw.call(3, &CreatePartitionsRequest::default().with_topics(vec![topic]));
    assert_eq!(response.results[0].error_code, refusal);
    fleet.run("log create t-1 --wait");
    assert_eq!(fleet.run("topic consume t -e"), "old\n");
}

#[test]
fn kcat_and_the_commands_agree_on_partitions_nulls_and_headers() {
    if !has_clients() {
        return;
    }
    let brokers = Brokers::start(1, "");
    let (fleet, list) = (&brokers.fleet, brokers.list());
    fleet.run("topic create ours theirs copy -p 7");
    let mut random = fastrand::Rng::with_seed(1);
    let lines = (0..300).map(|number| {
        let key = (0..=number % 13).filter_map(|_| random.choice(['a', 'Z', '7', 'é', '€']));
        let value = if number % 9 == 0 { "" } else { "x:y" };
        format!("{}:{value}\n", String::from_iter(key))
    });
    let lines = String::from_iter(lines);
    let flags = "-K: -Z -H a=1 -H b=";
    fleet.feed(&format!("topic produce ours {flags}"), &lines);
    let theirs = format!("-P -t theirs -X partitioner=murmur2_random -z lz4 {flags}");
    kcat(&list, &theirs, &lines);
    let dump = fleet.run("topic consume theirs -e -o json");
    fleet.feed("topic produce copy --input json", &dump);
    let last: Value = serde_json::from_str(dump.lines().last().unwrap()).unwrap();
    assert!(last["topic"] == "theirs" && last["partition"] == 6, "{last}");
    assert_eq!(
        fleet.run("topic consume copy -e -f %T,"),
        fleet.run("topic consume theirs -e -f %T,")
    );

    // A null key and an empty value.
    fleet.feed("topic produce ours -p 3 -K:", "no key\nk:\n");
    kcat(&list, "-P -t theirs -p 3 -K:", "no key\nk:\n");
    let format = r"-e -Z -f %p,%o,%K,%k,%S,%h\t%%\n";
    let expected = kcat(&list, &format!("-C -t theirs {format}"), "");
    assert_eq!(expected.lines().count(), 302);
    for read in [
        kcat(&list, &format!("-C -t ours {format}"), ""),
        fleet.run(&format!("topic consume ours {format}")),
        fleet.run(&format!("topic consume theirs {format}")),
    ] {
        assert_eq!(sorted(&read), sorted(&expected));
    }
}

#[test]
fn readers_start_anywhere_stop_after_a_count_and_follow_new_partitions() {
    let fleet = Fleet::start(1, "--logs t-0,t-1");
    fleet.await_health();
    let timed =
        (0..6).map(|it| format!("{{\"text\":\"{it}\",\"timestamp_ms\":{}}}\n", it * 10u64.pow(12)));
    fleet.feed("topic produce t -p 0 --input json", &String::from_iter(timed));
    fleet.feed("topic produce t -p 1", "a\nb\n");
    fleet.run("log trim t-0 --before 1 --yes");
    for (args, expected) in [
        ("topic consume t -e", "1 2 3 4 5 a b"),
        ("topic consume t -n 6", "1 2 3 4 5 a"),
        ("topic consume t -e --from end", ""),
        ("topic consume t -e --from 4", "4 5"),
        ("topic consume t -e --from -1", "5 b"),
        ("topic consume t -e -p 0 --since @3000000000", "3 4 5"),
        ("read t-0 --last 2", "4 5"),
        ("read t-0 --last 1k --count 2", "1 2"),
        ("read t-0 --last 0", ""),
        ("tail t-0 --last 3 --count 2", "3 4"),
        ("tail t-0 --from start --count 1", "1"),
        ("tail t-0 --count 0", ""),
    ] {
        assert_eq!(Vec::from_iter(fleet.run(args).lines()).join(" "), expected, "{args}");
    }
    fleet.fails(5, "topic consume t -p 1 --from 4", "past the end");

    let mut follower = fleet.command(r"topic consume t --last 1 -n 4 -f %p:%s\n");
    let mut follower = Served(follower.stdout(Stdio::piped()).spawn().unwrap());
    let lines = &mut BufReader::new(follower.0.stdout.take().unwrap());
    assert_eq!([next_line(lines), next_line(lines)], ["0:5", "1:b"]);
    fleet.run("topic alter t -p 3 --yes");
    for partition in [2, 0] {
        fleet.feed(&format!("topic produce t -p {partition}"), "new\n");
        assert_eq!(next_line(lines), format!("{partition}:new"));
    }
    assert_eq!(follower.await_exit(), Some(0));

    let unkeyed = format!("{}\n", "x".repeat(1000)).repeat(100);
    let produced = fleet.feed("topic produce t -o json", &unkeyed);
    let produced: Value = serde_json::from_str(&produced).unwrap();
    assert!(produced["count"] == "100" && produced["partitions"][2].is_object(), "{produced}");
}
