//! No holes, no false acknowledgements, no skipped records.

use ringwood_core::client::Isolation;

use super::*;

#[tokio::test]
async fn nothing_is_stored_behind_an_oversized_record_when_stopping_on_failure() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let builder = Client::builder().endpoints([cluster.endpoint(0)]);
    let client = builder.stop_on_failure().connect().await.unwrap();
    let before = client.enqueue("log-0", "before").await;
    let refused = Outcome::NotCommitted(NotCommittedReason::RecordTooLarge);
    assert_eq!(client.append("log-0", vec![0; LARGE_RECORD_SIZE_MAX + 1]).await, refused);
    assert_eq!(client.append("log-0", "after").await, refused);
    assert_eq!(offset(before.await), 0);
    assert_eq!(client.end_offset("log-0").await, Ok(1));
}

/// Replaces the log with `count` records of a new producer.
async fn restore(cluster: &Cluster, count: u64, has_election: bool) {
    *cluster.log.lock().unwrap() = fake::Log::default();
    if has_election {
        cluster.log.lock().unwrap().skip_block();
    }
    let client = connect(cluster, 0).await;
    for number in 0..count {
        assert_eq!(offset(client.append("log-0", "record").await), number);
    }
}

#[tokio::test]
async fn a_tail_reports_a_restored_log_whether_it_is_shorter_or_longer() {
    for (count, has_election) in [(0, false), (2, false), (5, false), (5, true)] {
        let cluster = Cluster::start(&[Behaviour::Leads]).await;
        restore(&cluster, 3, false).await;
        let client = connect(&cluster, 0).await;
        let mut from_start = client.tail("log-0", 0);
        assert_eq!(from_start.next_batch().await.unwrap().len(), 3);
        let mut from_end = client.cursor("log-0", 3, Isolation::None);
        for _ in 0..2 {
            assert_eq!(from_end.step::<Record>().await, Ok(Vec::new()));
        }
        restore(&cluster, count, has_election).await;
        for _ in 0..2 {
            let rewound = Err(FetchError::Rewound { offset: 3 });
            assert_eq!(from_start.next().await, rewound, "{count} records");
            assert_eq!(from_end.follow::<Record>().await.err(), rewound.err(), "{count} records");
        }
    }
}

#[tokio::test]
async fn a_tail_continues_across_blocks_without_records() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    let mut tail = client.tail("log-0", 0);
    for number in 0..3 {
        assert_eq!(offset(client.append("log-0", "record").await), number);
        assert_eq!(tail.next().await.unwrap().offset, number);
        cluster.log.lock().unwrap().skip_block();
    }
}

#[tokio::test]
async fn a_flush_reports_no_failure_of_another_name() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    let hash = |name: &str| ringwood_core::frame::sum::crc32c(name.as_bytes()) >> 12;
    let (mut names, own) = ((0..).map(|it| format!("other-{it}")), hash("log-0"));
    let similar = names.find(|it| hash(it) == own).unwrap();
    assert_eq!(client.append(&similar, "lost").await.offset(), None);
    drop(client.enqueue("log-0", "stored").await);
    assert_eq!(client.log("log-0").flush().await, Ok(()));
}
