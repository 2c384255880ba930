//! The enforcement of quotas. Unit tests check the rates on a virtual clock.

use std::time::{Duration, Instant};

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::{FetchRequest, MetadataRequest, ProduceRequest};
use ringwood_core::catalog::Change;
use ringwood_core::catalog::access::{AccessChange, Direction, Entity, Selector};
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{fetch, produce, record, records, text};
use ringwood_testing::{eventually, unused_address};

use super::Brokers;

#[tokio::test]
async fn a_client_in_debt_is_answered_and_then_held_until_its_quota_is_raised_or_removed() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let metric = |name: &str| scrape(&http)[&format!("kafka_{name}")];
    let admin = brokers.fleet.client().await;
    let set = async |id: &str, direction, rate| {
        let entity = Entity { user: Selector::Absent, client: Selector::Named(id.into()) };
        let change = AccessChange::SetQuota { entity, direction, rate };
        admin.apply(&Change::Access(vec![change])).await.unwrap();
    };
    // They are on different threads.
    let [mut first, mut second] = [(); 2].map(|()| brokers.connect("n1"));
    first.create("t", 1, 1, &[]);
    let write = produce("t", 0, record(vec![0; 100_000]));
    set("other", Direction::Produce, Some(1)).await;
    assert_eq!(first.call(9, &write).throttle_time_ms, 0);

    // A client that reconnects does not avoid short pauses.
    set("test", Direction::Produce, Some(500_000)).await;
    let start = Instant::now();
    (0..11).for_each(|_| drop(brokers.connect("n1").call(9, &write)));
    assert!(start.elapsed() >= Duration::from_secs(1));

    // A lower quota applies only to new bytes, in this pause and in the next.
    let large = produce("t", 0, record(vec![0; 1_000_000]));
    assert!((1000..5000).contains(&first.call(9, &large).throttle_time_ms));
    set("test", Direction::Produce, Some(20)).await;
    assert!((4_900_000..5_100_000).contains(&first.call(9, &write).throttle_time_ms));

    for release in [Some(1 << 30), None] {
        set("test", Direction::Produce, Some(1 << 30)).await;
        first.call(9, &write);
        second.call(9, &write);
        // Each adds a debt of 5,000 s.
        set("test", Direction::Produce, Some(20)).await;
        assert!(first.call(9, &write).throttle_time_ms > 4_900_000);
        assert!(second.call(9, &write).throttle_time_ms > 9_900_000);
        first.call(9, &MetadataRequest::default());
        for raw in [&mut first, &mut second] {
            raw.send(9, &produce("t", 0, record(vec![0; 10_000])));
        }
        eventually("both wait, and hold no memory", || {
            metric("throttled_connections") == 2.0
                && metric("memory_bytes{for=\"requests\"}") == 0.0
        });
        set("test", Direction::Produce, release).await;
        assert_eq!([first.produced(), second.produced()].map(|it| it.error_code), [0, 0]);
    }
    assert!(metric("throttle_seconds_total{direction=\"produce\"}") >= 10.0);

    // These requests are held beyond their timeouts, during the fetches below.
    set("test", Direction::Produce, Some(1 << 30)).await;
    first.call(9, &write);
    set("test", Direction::Produce, Some(20)).await;
    let end = first.produce("t", 0, record(vec![0; 100_000])).base_offset + 1;
    let [mut mixed, mut gone] = [(); 2].map(|()| brokers.connect("n1"));
    let numbered = |sequence, is_transactional| {
        let mut it = record("numbered");
        (it.producer_id, it.producer_epoch, it.sequence) = (7, 0, sequence);
        it.transactional = is_transactional;
        produce("t", 0, it).with_timeout_ms(1)
    };
    let unanswered = produce("t", 0, record("x")).with_acks(0).with_timeout_ms(1);
    let failing = numbered(0, true).with_transactional_id(Some(text("unknown")));
    mixed.send(12, &failing);
    mixed.send(9, &numbered(1, false));
    gone.send(9, &unanswered);
    gone.send(9, &unanswered);
    drop(gone);

    set("test", Direction::Fetch, Some(20)).await;
    let read = fetch("t", &[0], 1 << 20);
    let response = first.call(12, &read);
    assert_eq!(records(&response.responses[0].partitions[0]).len(), 1);
    assert_eq!(response.throttle_time_ms, 5000);
    let response = second.call(12, &read);
    assert!(response.responses.is_empty() && response.throttle_time_ms == 5000);
    assert_eq!(metric("throttled_requests_total{direction=\"fetch\"}"), 2.0);
    first.send(12, &read);
    eventually("it waits", || metric("throttled_connections") == 3.0);
    set("test", Direction::Fetch, None).await;
    let response = first.receive::<FetchRequest>(12).unwrap();
    assert!(!response.responses.is_empty() && response.throttle_time_ms == 0);

    assert!(mixed.receive::<ProduceRequest>(12).unwrap().throttle_time_ms > 4_900_000);
    // However long it was held, a batch must not overtake one that has failed.
    set("test", Direction::Produce, None).await;
    assert_eq!(mixed.produced().error_code, Code::NotEnoughReplicas.code());
    eventually("both records with acks=0 are stored", || {
        first.call(12, &read).responses[0].partitions[0].high_watermark == end + 2
    });
    mixed.send(9, &numbered(0, false));
    assert_eq!(mixed.produced().base_offset, end + 2);
}

#[tokio::test]
async fn a_held_request_is_dropped_once_its_client_has_left() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let admin = brokers.fleet.client().await;
    let set = async |rate| {
        let (user, client) = (Selector::Absent, Selector::Default);
        let (entity, direction) = (Entity { user, client }, Direction::Produce);
        let change = AccessChange::SetQuota { entity, direction, rate };
        admin.apply(&Change::Access(vec![change])).await.unwrap();
    };
    let await_held = |count| {
        eventually("so many are held", || scrape(&http)["kafka_throttled_connections"] == count)
    };
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    set(Some(20)).await;
    raw.produce("t", 0, record(vec![0; 100_000]));
    (0..2).for_each(|_| raw.send(9, &produce("t", 0, record(vec![0; 5000]))));
    await_held(1.0);
    drop(raw);
    set(None).await;
    await_held(0.0);
    let retried = brokers.connect("n1").produce("t", 0, record("again"));
    assert_eq!(retried.base_offset, 1);
}
