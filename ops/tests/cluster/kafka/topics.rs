//! Administration. The scenarios of `oracle` compare many more cases with Kafka's answers.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, DescribeConfigsRequest, DescribeLogDirsRequest,
    IncrementalAlterConfigsRequest,
};
use kafka_protocol::protocol::Encodable;
use ringwood_testing::kafka::{Raw, create_topic, fetch, record, records, text};
use ringwood_testing::{Fleet, unused_address};

use super::Brokers;

fn describe(topic: &str) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(topic))
        .with_configuration_keys(None);
    DescribeConfigsRequest::default().with_resources(vec![resource])
}

/// The settings that were set on the topic.
pub(super) fn settings(raw: &mut Raw, topic: &str) -> BTreeMap<String, String> {
    let all = raw.call(4, &describe(topic)).results.remove(0).configs;
    let set = all.into_iter().filter(|it| it.config_source == 1);
    set.map(|it| (it.name.to_string(), it.value.unwrap().to_string())).collect()
}

/// Sets a value, or resets it if it is empty. Returns the error code.
pub(super) fn alter(raw: &mut Raw, topic: &str, name: &str, value: &str) -> i16 {
    let edit = AlterableConfig::default()
        .with_name(text(name))
        .with_config_operation(value.is_empty().into())
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(topic))
        .with_configs(vec![edit]);
    raw.call(1, &IncrementalAlterConfigsRequest::default().with_resources(vec![resource])).responses
        [0]
    .error_code
}

#[test]
fn a_topic_of_the_longest_name_keeps_its_settings_and_records_over_a_restart() {
    let mut brokers = Brokers::start(1, "");
    let (mut raw, name) = (brokers.connect("n1"), "x".repeat(249));
    let refused = raw.call(7, &create_topic(&format!("{name}x"), 1, 1, &[]));
    assert_eq!(refused.topics[0].error_code, Code::InvalidTopicException.code());
    let created =
        raw.create(&name, 2, -1, &[("retention.ms", "86400500"), ("flush.messages", " 1 ")]);
    assert_eq!((created.num_partitions, created.replication_factor), (2, 1));
    assert!(
        created
            .configs
            .unwrap()
            .iter()
            .any(|it| &*it.name == "flush.messages" && it.config_source == 1)
    );
    raw.produce(&name, 0, record("x"));
    for (setting, value) in [("flush.messages", "0"), ("no.such", "1"), ("cleanup.policy", "shred")]
    {
        assert_eq!(alter(&mut raw, &name, setting, value), Code::InvalidConfig.code());
    }
    assert_eq!(alter(&mut raw, &name, "preallocate", "TRUE"), 0);
    assert_eq!(alter(&mut raw, &name, "flush.messages", ""), 0);
    brokers.fleet.run(&format!("topic alter {name} -c retention.bytes=5000 --yes"));

    brokers.restart_all();
    brokers.fleet.await_health();
    let mut raw = brokers.connect("n1");
    let expected =
        [("preallocate", "true"), ("retention.bytes", "5000"), ("retention.ms", "86400500")];
    assert_eq!(
        settings(&mut raw, &name),
        expected.map(|(name, value)| (name.into(), value.into())).into()
    );
    let response = raw.call(12, &fetch(&name, &[0], 100));
    assert_eq!(records(&response.responses[0].partitions[0]).len(), 1);
    let dirs = raw.call(4, &DescribeLogDirsRequest::default().with_topics(None)).results;
    assert!(dirs[0].log_dir.ends_with("n1") && dirs[0].usable_bytes > 0, "{dirs:?}");
    assert!(dirs[0].topics[0].partitions[0].partition_size > 0, "{dirs:?}");
}

#[test]
fn old_versions_are_served_and_other_requests_are_logged() {
    let (mut fleet, address) = (Fleet::init(1, "--logs a"), unused_address());
    crate::security::serve(&mut fleet, "n1", &format!("--kafka {address}"));
    fleet.await_health();
    let mut raw = Raw::connect(&address);
    // Each of these requests starts as the next version does.
    fn body(request: &impl Encodable, version: i16) -> Vec<u8> {
        let mut body = Vec::new();
        request.encode(&mut body, version).unwrap();
        body
    }
    raw.send_body::<CreateTopicsRequest>(1, &body(&create_topic("t", 1, 1, &[]), 2));
    assert_eq!(
        raw.receive_body::<CreateTopicsRequest>(1).unwrap(),
        &b"\0\0\0\x01\0\x01t\0\0\xff\xff"[..]
    );
    let mut request = describe("t");
    request.resources[0].configuration_keys = Some(vec![text("retention.ms")]);
    raw.send_body::<DescribeConfigsRequest>(0, &body(&request, 1));
    let reply = raw.receive_body::<DescribeConfigsRequest>(0).unwrap();
    assert_eq!(
        reply,
        &b"\0\0\0\0\0\0\0\x01\0\0\xff\xff\x02\0\x01t\0\0\0\x01\0\x0cretention.ms\0\x02-1\0\x01\0"[..]
    );
    let request = DeleteTopicsRequest::default().with_topic_names(vec![text("t")]);
    raw.send_body::<DeleteTopicsRequest>(0, &body(&request, 1));
    assert_eq!(raw.receive_body::<DeleteTopicsRequest>(0).unwrap(), &b"\0\0\0\x01\0\x01t\0\0"[..]);

    raw.send_body::<CreateTopicsRequest>(0, &[]);
    assert!(raw.receive_body::<CreateTopicsRequest>(0).is_err());
    crate::security::await_log(&fleet, "n1", "CreateTopics version 0 is not supported");
}
