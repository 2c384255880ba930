//! Trims a log on real disks while one node is down, past the records that this node needs to catch
//! up.

use std::path::Path;
use std::time::{Duration, Instant};

use ringwood_net::ClusterOptions;
use ringwood_net::client::{Client, FetchError, ReadMode};
use ringwood_testing::{HANG_TIMEOUT, embed, eventually, tempdir};

/// Enough to fill a little more than two 64 MiB segments.
const RECORD_COUNT: u64 = 140;
const RECORD_SIZE: usize = 1 << 20;
const LOG: &str = "log-0";

fn record(number: u64) -> Vec<u8> {
    let mut record = vec![number as u8; RECORD_SIZE];
    record[..8].copy_from_slice(&number.to_le_bytes());
    record
}

/// The numbers of the first log's segments on `node`, in order.
fn segments(dir: &Path, node: usize) -> Vec<u32> {
    let dir = dir.join(format!("node-{node}")).join("log-1");
    let Ok(names) = std::fs::read_dir(dir) else {
        return Vec::new();
    };
    let number = |name: &str| name.strip_prefix("segment-")?.parse().ok();
    let names = names.map(|entry| entry.unwrap().file_name());
    let mut numbers: Vec<u32> = names
        .filter_map(|name| number(name.to_str().unwrap()))
        .collect();
    numbers.sort_unstable();
    numbers
}

async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !condition().await {
        assert!(
            started.elapsed() < HANG_TIMEOUT,
            "timed out waiting until {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn append(client: &Client, from: u64, to: u64) {
    let mut pending = Vec::new();
    for number in from..to {
        pending.push(client.enqueue(LOG, record(number)).await);
    }
    for (number, pending) in (from..to).zip(pending) {
        let outcome = pending.await;
        assert_eq!(outcome.offset(), Some(number), "{outcome}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_down_catches_up_with_a_trimmed_log() {
    let dir = tempdir();
    let options = ClusterOptions::default();
    let mut cluster = embed(dir.path(), options);
    let endpoints = cluster.endpoints();
    let client = Client::builder().endpoints(endpoints.clone());
    let client = client.append_timeout(HANG_TIMEOUT);
    let client = client.connect().await.unwrap();
    append(&client, 0, 5).await;
    let (stopped, address) = (2, endpoints[2].clone());
    cluster.stop_node(stopped).unwrap();
    append(&client, 5, RECORD_COUNT).await;
    let start = RECORD_COUNT - 20;
    eventually("segments are written", || {
        segments(dir.path(), 1).len() >= 2
    });
    assert_eq!(client.trim(LOG, start).await.unwrap(), start);
    for node in [1, 2] {
        eventually("the first segment is deleted", || {
            !segments(dir.path(), node).contains(&0)
        });
    }
    let refused = client
        .fetch(LOG, 0, 1, Duration::ZERO, ReadMode::Linearizable)
        .await;
    let trimmed = FetchError::Trimmed {
        first_offset: start,
    };
    assert_eq!(refused.unwrap_err(), trimmed);
    // The stopped node has the first five records, and the next ones are trimmed everywhere.
    cluster.start_node(stopped).unwrap();
    let observer = Client::builder().endpoints([address]);
    let observer = observer.connect().await.unwrap();
    let report = async |client: &Client| {
        let reports = client.status().await;
        let status = reports.into_iter().find_map(|report| {
            report
                .result
                .ok()
                .filter(|_| report.name == format!("node-{}", stopped + 1))
        });
        status.and_then(|status| status.groups.into_iter().find(|group| group.group == 1))
    };
    wait_until("the node has the retained records", async || {
        report(&observer)
            .await
            .is_some_and(|group| group.first_offset == start && group.end_offset == RECORD_COUNT)
    })
    .await;
    append(&client, RECORD_COUNT, RECORD_COUNT + 3).await;
    // The restored node can become leader and serve the retained records.
    wait_until("the node leads", async || {
        client.transfer_leadership(LOG, "node-3").await.is_ok()
    })
    .await;
    for offset in [start, RECORD_COUNT + 2] {
        let fetched = client
            .fetch(LOG, offset, 1, Duration::ZERO, ReadMode::Linearizable)
            .await
            .unwrap();
        assert!(
            fetched.records[0].bytes == record(offset),
            "record {offset}"
        );
    }
    client.close().await;
    observer.close().await;
    cluster.stop().unwrap();
}
