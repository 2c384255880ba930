//! Counts the work of reads against a real node.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::client::admin::LogOptions;
use crate::client::{FetchError, ReadMode};
use crate::{Client, Cluster, ClusterOptions, Record};

const TIMEOUT: Duration = Duration::from_secs(60);

/// What the clients on this thread have done.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) requests: usize,
    pub(super) validated_size: usize,
    pub(super) decoded: usize,
}

thread_local!(static COUNTS: RefCell<Counts> = RefCell::default());

pub(super) fn count(add: impl FnOnce(&mut Counts)) {
    COUNTS.with_borrow_mut(add);
}

/// The directory is on the build's disk, because a node refuses a tmpfs.
async fn start() -> (Client, Cluster, TempDir) {
    let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let options = ClusterOptions {
        node_count: 1,
        logs: vec!["a".into()],
        ..Default::default()
    };
    let cluster = Cluster::start(dir.path(), options).unwrap();
    let builder = Client::builder().endpoints(cluster.endpoints());
    let client = builder.request_timeout(TIMEOUT).connect().await.unwrap();
    (client, cluster, dir)
}

#[tokio::test]
async fn a_range_read_validates_and_decodes_each_record_once() {
    let (client, _cluster, _dir) = start().await;
    let log = client.log("a");
    for _ in 0..8 {
        let record = Record::new(vec![0; 400_000]).with_key("k");
        log.append(record).await.unwrap();
    }
    COUNTS.take();
    let records = log.read(..).await.unwrap().collect().await.unwrap();
    let counts = COUNTS.take();
    assert_eq!((records.len(), counts.decoded), (8, 8));
    assert_eq!(counts.validated_size / 400_000, 8);
}

/// Appends a record for each key, and waits until only the last is left in the main log.
async fn append_and_compact(client: &Client, keys: &[&'static str]) {
    let (log, mut last) = (client.log("c"), 0);
    let options = LogOptions::default().compact(true);
    let options = options.max_compaction_lag(Some(Duration::from_millis(1)));
    log.create_if_missing_with(options).await.unwrap();
    for key in keys {
        last = log.append(Record::new("v").with_key(*key)).await.unwrap();
    }
    let (id, started) = (client.log_id("c").unwrap(), Instant::now());
    while client.stored_bounds(id).await.unwrap().start < last {
        assert!(started.elapsed() < TIMEOUT, "the log is not compacted");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_cached_manifest_needs_two_requests_and_is_never_used_when_outdated() {
    let (client, cluster, _dir) = start().await;
    let other = cluster.connect().await.unwrap();
    let fetch = async |from| {
        let fetch = client.fetch("c", from, 1 << 20, Duration::ZERO, ReadMode::Committed);
        let records = fetch.await?.records;
        Ok(Vec::from_iter(records.iter().map(|it| it.offset)))
    };
    append_and_compact(&client, &["a", "b", "c", "a", "d", "z"]).await;
    // The cleaner may still store a manifest with new ages, which one more fetch has to load.
    let mut request_counts = Vec::new();
    for _ in 0..10 {
        COUNTS.take();
        assert_eq!(fetch(0).await, Ok(vec![1, 2, 3, 4]));
        request_counts.push(COUNTS.take().requests);
    }
    assert!(request_counts[0] > 2, "{request_counts:?}");
    assert!(request_counts.contains(&2), "{request_counts:?}");

    // This trim changes only the manifest.
    other.refresh().await.unwrap();
    assert_eq!(other.trim("c", 2).await, Ok(2));
    assert_eq!(fetch(0).await, Err(FetchError::Trimmed { first_offset: 2 }));
    assert_eq!(fetch(2).await, Ok(vec![2, 3, 4]));

    append_and_compact(&other, &["c", "y"]).await;
    assert_eq!(fetch(2).await, Ok(vec![3, 4, 5, 6]));

    // Retention trims only the main log.
    let id = client.log_id("c").unwrap();
    assert_eq!(other.trim_group(id, 8).await, Ok(8));
    assert_eq!(fetch(3).await, Err(FetchError::Trimmed { first_offset: 8 }));

    client.delete_logs(["c"]).await.unwrap();
    append_and_compact(&client, &["x", "x", "y"]).await;
    assert_eq!(fetch(0).await, Ok(vec![1]));
}

#[tokio::test]
async fn a_range_of_a_compacted_log_grows_only_if_a_run_may_have_replaced_its_records() {
    let (client, _cluster, _dir) = start().await;
    let log = client.log("c");
    append_and_compact(&client, &["a", "b", "a", "z"]).await;
    let overtaken = log.read(..).await.unwrap();
    append_and_compact(&client, &["b", "y"]).await;
    let offsets = Vec::from_iter(
        overtaken
            .collect()
            .await
            .unwrap()
            .iter()
            .map(|it| it.offset),
    );
    assert_eq!(offsets, [2, 3, 4, 5]);

    // The cleaner runs now and then, so only most ranges keep their end.
    let mut extra_counts = Vec::new();
    for number in 0..10 {
        let range = log.read(..).await.unwrap();
        let record = Record::new("v").with_key(number.to_string());
        log.append(record).await.unwrap();
        extra_counts.push(range.collect().await.unwrap().len() - 4 - number);
    }
    assert!(extra_counts.contains(&0), "{extra_counts:?}");
}
