//! Tailing more logs than fit in a node's reply queue for one client.

use ringwood_testing::{HANG_TIMEOUT, cluster_options, embed, tempdir};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// One reply per log adds up to three times the limit on bytes queued for a client.
const LOG_COUNT: usize = 24;
const RECORD_COUNT: u64 = 3;

fn name(number: usize) -> String {
    format!("log-{number}")
}

#[tokio::test(flavor = "multi_thread")]
async fn one_client_tails_many_logs_with_large_backlogs() {
    let dir = tempdir();
    let options = cluster_options(1, &Vec::from_iter((0..LOG_COUNT).map(name)));
    let cluster = embed(dir.path(), options);
    let client = cluster.connect().await.unwrap();
    let record = vec![7; 1 << 20];
    for log in (0..LOG_COUNT).map(name) {
        for number in 0..RECORD_COUNT {
            let outcome = client.append(&log, record.clone()).await;
            assert_eq!(outcome.offset(), Some(number), "{log}: {outcome}");
        }
    }
    let mut readers = JoinSet::new();
    for log in (0..LOG_COUNT).map(name) {
        let mut tail = client.tail(&log, 0);
        readers.spawn(async move {
            for number in 0..RECORD_COUNT {
                let record = tail.next().await.unwrap();
                assert_eq!((record.offset, record.bytes.len()), (number, 1 << 20));
            }
        });
    }
    let all = timeout(HANG_TIMEOUT, readers.join_all()).await;
    all.expect("every tail reaches the end");
    drop(cluster);
}
