//! The cluster's defaults for new topics.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
};
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, record, text};
use ringwood_testing::{eventually, unused_address};
use serde_json::json;

use super::Brokers;
use super::topics::{alter, settings};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// The source `DYNAMIC_DEFAULT_BROKER_CONFIG`.
const FOR_ALL_BROKERS: i8 = 3;

/// Sets values for all brokers, and returns the error code.
fn set_for_all(raw: &mut Raw, values: &[(&str, &str)]) -> i16 {
    let edits = values.iter().map(|(name, value)| {
        AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let resource =
        AlterConfigsResource::default().with_resource_type(BROKER).with_configs(edits.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    raw.call(1, &request).responses[0].error_code
}

/// The settings of a topic or a broker that come from the cluster's defaults.
fn from_defaults(raw: &mut Raw, kind: i8, name: &str) -> serde_json::Value {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let all = raw.call(4, &request).results.remove(0).configs;
    let shared = all.into_iter().filter(|it| it.config_source == FOR_ALL_BROKERS);
    shared.map(|it| (it.name.to_string(), it.value.unwrap().to_string())).collect()
}

#[test]
fn every_way_to_create_a_topic_takes_the_defaults_and_nothing_else_does() {
    let http = unused_address();
    let flags = format!("--kafka-auto-create --kafka-partitions 5 --http {http}");
    let mut brokers = Brokers::start(1, &flags);
    let raw = &mut brokers.connect("n1");
    raw.create("earlier", 1, -1, &[]);
    let values = [("message.max.bytes", "3000000"), ("log.retention.ms", "86400000")];
    assert_eq!(set_for_all(raw, &values), 0);
    brokers.fleet.run("cluster set --topic-partitions 2 --topic-retain-size 1GB");
    assert_eq!(set_for_all(raw, &[("num.partitions", "0")]), Code::InvalidConfig.code());
    brokers.fleet.fails(5, "cluster set --topic-replicas 3", "need 3 members");
    brokers.fleet.fails(2, "cluster set --topic-retain-for 0s", "keep no record");

    brokers.restart_all();
    brokers.fleet.await_health();
    let (fleet, raw) = (&brokers.fleet, &mut brokers.connect("n1"));
    let defaults = json!({
        "num.partitions": "2",
        "log.retention.ms": "86400000",
        "log.retention.bytes": "1000000000",
        "message.max.bytes": "3000000",
    });
    assert_eq!(fleet.json("cluster show")["topic_defaults"], defaults);
    assert!(fleet.run("cluster show").contains("topic-retain-for: 1day\n"));
    let broker = raw.call(9, &MetadataRequest::default()).brokers[0].node_id.0.to_string();
    for name in ["", &broker] {
        assert_eq!(from_defaults(raw, BROKER, name), defaults);
    }
    assert_eq!(scrape(&http)[r#"cluster_topic_default{setting="num.partitions"}"#], 2.0);

    assert_eq!(raw.create("by-client", -1, -1, &[]).num_partitions, 2);
    fleet.run("topic create by-command");
    let first_use = MetadataRequestTopic::default().with_name(Some(text("by-use")));
    let first_use = MetadataRequest::default().with_topics(Some(vec![first_use]));
    eventually("it is created", || raw.call(9, &first_use).topics[0].error_code == 0);
    let expected = json!({
        "retention.ms": "86400000",
        "retention.bytes": "1000000000",
        "max.message.bytes": "3000000",
    });
    for topic in ["by-client", "by-command", "by-use"] {
        let described = fleet.json(&format!("topic describe {topic}"));
        assert!(
            described["partition_count"] == 2 && described["settings"] == expected,
            "{described}"
        );
        assert_eq!(from_defaults(raw, TOPIC, topic), expected);
        assert_eq!(settings(raw, topic), BTreeMap::new());
        assert_eq!(raw.produce(topic, 1, record(vec![0; 2_000_000])).error_code, 0);
    }

    fleet.run("log create native-0");
    fleet.run("topic alter earlier -p 2 --yes");
    assert_eq!(alter(raw, "earlier", "retention.ms", ""), 0);
    for topic in ["earlier", "native"] {
        assert_eq!(fleet.json(&format!("topic describe {topic}"))["settings"], json!({}));
    }
    assert_eq!(fleet.json("topic describe earlier")["warnings"], json!([]));
}

#[test]
fn a_topic_keeps_the_defaults_of_its_creation_beneath_its_own_settings() {
    let brokers = Brokers::start(3, "");
    let (fleet, raw) = (&brokers.fleet, &mut brokers.connect("n1"));
    fleet.run("cluster set --topic-retain-for 1d --topic-replicas 2 --topic-partitions 4");
    let created = raw.create("t", 1, -1, &[("retention.ms", "-1")]);
    assert_eq!((created.num_partitions, created.replication_factor), (1, 2));
    assert_eq!(raw.create("single", 1, 1, &[]).replication_factor, 1);
    let retention = || fleet.json("topic describe t")["settings"]["retention.ms"].take();
    assert_eq!(retention(), "-1");

    fleet.run("cluster set --topic-retain-for off");
    assert_eq!(alter(raw, "t", "retention.ms", ""), 0);
    fleet.run("topic alter t -p 2 --yes");
    fleet.run("log delete t-0 --yes");
    fleet.run("log create t-0");
    assert_eq!(retention(), "86400000");
    assert_eq!(fleet.json("topic describe t")["warnings"], json!([]));
    assert_eq!(from_defaults(raw, TOPIC, "t"), json!({ "retention.ms": "86400000" }));
}

#[test]
fn the_synonyms_of_a_setting_show_what_a_reset_would_bring() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    assert_eq!(set_for_all(&mut raw, &[("log.retention.ms", "3600000")]), 0);
    raw.create("own", 1, 1, &[("retention.ms", "604800000")]);
    raw.create("plain", 1, 1, &[]);
    let request = MetadataRequest::default();
    let id = raw.call(9, &request).brokers[0].node_id.0.to_string();
    let mut synonyms = |kind: i8, name: &str, key: &str, is_wanted: bool| {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configuration_keys(Some(vec![text(key)]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = raw.call(4, &request.with_include_synonyms(is_wanted));
        let found = response.results[0].configs[0].synonyms.iter();
        let found =
            found.map(|it| format!("{}={} {}", it.name, it.value.as_ref().unwrap(), it.source));
        Vec::from_iter(found)
    };
    let all =
        ["retention.ms=604800000 1", "log.retention.ms=3600000 3", "log.retention.hours=-1 5"];
    assert_eq!(synonyms(TOPIC, "own", "retention.ms", true), all);
    assert_eq!(synonyms(TOPIC, "plain", "retention.ms", true), all[1..]);
    assert_eq!(synonyms(BROKER, &id, "log.retention.ms", true), all[1..]);
    assert_eq!(synonyms(TOPIC, "plain", "cleanup.policy", true), ["log.cleanup.policy=delete 5"]);
    assert_eq!(synonyms(TOPIC, "own", "retention.ms", false), [""; 0]);
}
