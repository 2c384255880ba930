//! Tailing logs, including more logs than fit in a node's reply queue for one client.

use ringwood_net::client::FetchError;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tail_can_start_at_the_end_but_not_beyond_it() {
    let dir = tempdir();
    let options = cluster_options(1, &[name(0)]);
    let cluster = embed(dir.path(), options);
    let log = name(0);
    let client = cluster.connect().await.unwrap();
    let appended = client.append(&log, b"first".to_vec()).await;
    assert_eq!(appended.offset(), Some(0));
    let beyond = client.tail(&log, 2).next().await;
    assert_eq!(beyond, Err(FetchError::BeyondEnd { end_offset: 1 }));
    let mut tail = client.tail(&log, 1);
    let (next, appended) = tokio::join!(tail.next(), client.append(&log, b"second".to_vec()));
    assert_eq!(appended.offset(), Some(1));
    assert_eq!(&next.unwrap().bytes[..], b"second");
    drop(cluster);
}
