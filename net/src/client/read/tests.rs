//! Counts the work of reads against a real node.

use std::cell::RefCell;
use std::task::Poll;
use std::time::{Duration, Instant};

use ringwood_core::archive::Builder;
use ringwood_core::client::Isolation;
use tempfile::TempDir;

use crate::client::admin::LogOptions;
use crate::client::{FetchError, ReadMode};
use crate::{Client, Cluster, ClusterOptions, Log, Record};

const TIMEOUT: Duration = Duration::from_secs(60);

/// What the clients on this thread have done.
#[derive(Default)]
pub(super) struct Counts {
    requests: usize,
    replies: usize,
    in_flight_max: usize,
    fetched_size: usize,
    pub(super) polled_logs: usize,
    pub(super) validated_size: usize,
    pub(super) decoded: usize,
}

impl Counts {
    pub(super) fn on_request(&mut self) {
        self.requests += 1;
        let in_flight = self.requests.saturating_sub(self.replies);
        self.in_flight_max = self.in_flight_max.max(in_flight);
    }

    pub(super) fn on_reply(&mut self, size: usize) {
        self.replies += 1;
        self.fetched_size += size;
    }
}

thread_local!(static COUNTS: RefCell<Counts> = RefCell::default());

pub(super) fn count(add: impl FnOnce(&mut Counts)) {
    COUNTS.with_borrow_mut(add);
}

/// The directory is on the build's disk, because a node refuses a tmpfs.
async fn start() -> (Client, Cluster, TempDir) {
    let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let options = ClusterOptions { node_count: 1, logs: vec!["a".into()], ..Default::default() };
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
    let offsets = Vec::from_iter(overtaken.collect().await.unwrap().iter().map(|it| it.offset));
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

/// Appends a record of 100 kB for each timestamp.
async fn append_timed(log: &Log, times: impl Iterator<Item = i64>) {
    for time in times {
        let record = Record::new(vec![0; 100_000]).with_timestamp(time);
        drop(log.enqueue(record).await);
    }
    log.flush().await.unwrap();
}

#[tokio::test]
async fn a_search_by_time_is_exact_and_reads_little_after_a_future_record_was_trimmed() {
    const BASE: i64 = 1_700_000_000_000;
    let (client, _cluster, _dir) = start().await;
    let time = |offset| match offset {
        0 => BASE * 1000,
        // Only this record has the last wanted time.
        700 => BASE + 2_000_000,
        _ if offset % 7 == 3 => 0,
        // Neighbours are out of order.
        _ => BASE + 1000 * (offset ^ 1),
    };
    append_timed(&client.log("a"), (0..800).map(time)).await;
    client.trim("a", 1).await.unwrap();
    for wanted in [1, 50, 555, 2000, 3000].map(|it| BASE + 1000 * it) {
        COUNTS.take();
        let first = (1..800).find(|it| time(*it) >= wanted).map(|it| it as u64);
        assert_eq!(client.offset_at_time("a", wanted).await, Ok(first));
        let size = COUNTS.take().fetched_size;
        assert!(size < 30_000_000, "{size} bytes for {first:?}");
    }
}

#[tokio::test]
async fn a_short_range_fetches_little_more_than_its_records_and_a_long_one_needs_few_fetches() {
    let (client, _cluster, _dir) = start().await;
    let log = client.log("a");
    for _ in 0..200 {
        log.append(vec![0; 20_000]).await.unwrap();
    }
    for (count, reply_count_max) in [(1, 2), (10, 3), (150, 6)] {
        COUNTS.take();
        let records = log.read(20..20 + count).await.unwrap().collect().await.unwrap();
        let counts = COUNTS.take();
        assert_eq!(records.len() as u64, count);
        let size = counts.fetched_size as u64;
        assert!(size < 2 * count * 20_000, "{size} bytes for {count} records");
        assert!(counts.replies <= reply_count_max, "{} replies for {count}", counts.replies);
    }
}

/// A client whose requests take 100 ms to arrive.
async fn connect_far(cluster: &Cluster) -> Client {
    let node = cluster.endpoints()[0].clone();
    let delay = |size| {
        std::thread::sleep(Duration::from_millis(100));
        size
    };
    let far = Client::builder().endpoints([ringwood_testing::proxy(move || node.clone(), delay)]);
    far.request_timeout(TIMEOUT).connect().await.unwrap()
}

#[tokio::test]
async fn a_far_reader_has_several_fetches_in_flight_and_wastes_little() {
    let (near, cluster, _dir) = start().await;
    append_timed(&near.log("a"), 0..400).await;
    let far = connect_far(&cluster).await;
    COUNTS.take();
    let records = far.log("a").read(..).await.unwrap().collect().await;
    let times = records.unwrap().into_iter().map(|it| it.timestamp);
    assert!(times.eq((0..400).map(Some)));
    let counts = COUNTS.take();
    // A backup does this.
    let (mut pages, mut from) = (far.pages(far.log_id("a").unwrap(), Isolation::None), 0);
    while from < 400 {
        let mut object = Builder::new(from, 2_500_000);
        far.fill_from_pages(&mut pages, &mut object, 400).await.unwrap();
        from = object.end();
    }
    for counts in [counts, COUNTS.take()] {
        assert!(counts.in_flight_max > 2, "{}", counts.in_flight_max);
        assert!(counts.fetched_size < 44_000_000, "{}", counts.fetched_size);
    }
}

#[tokio::test]
async fn a_set_polls_only_the_logs_that_have_news() {
    let (client, _cluster, _dir) = start().await;
    let (names, mut set) = ((0..40).map(|it| format!("l{it}")), client.fetch_set(1000));
    let created = client.create_logs(names.clone(), LogOptions::default());
    created.await.unwrap();
    names.for_each(|name| set.seek(&name, 0));
    COUNTS.take();
    for _ in 0..50 {
        let (fetched, _) = tokio::join!(set.fetch(TIMEOUT), client.append("l7", "x"));
        assert!(matches!(&fetched[..], [(name, Ok(_))] if name == "l7"));
    }
    // Each request is polled when it is sent, and when it is answered.
    let counts = COUNTS.take();
    assert!(counts.polled_logs <= 2 * counts.requests);
}

#[tokio::test]
async fn a_trim_of_kept_records_has_no_effect_after_a_later_fence() {
    let (client, _cluster, _dir) = start().await;
    let keys = Vec::from_iter((0..40).map(|it| &*it.to_string().leak()));
    append_and_compact(&client, &keys).await;
    let log = client.log("c");
    for round in 1..30 {
        // The writer stalls after one more request in each round, while its successor takes over.
        let old = log.fence(2 * round).await.unwrap();
        let (mut trim, mut polls_left) = (std::pin::pin!(old.trim(round)), round);
        let early = std::future::poll_fn(|cx| match trim.as_mut().poll(cx) {
            Poll::Pending if polls_left > 1 => {
                polls_left -= 1;
                Poll::Pending
            }
            polled => Poll::Ready(polled),
        });
        let early = early.await;
        log.fence(2 * round + 1).await.unwrap();
        let start = log.start_offset().await.unwrap();
        let result = match early {
            Poll::Ready(result) => result,
            Poll::Pending => trim.await,
        };
        assert_eq!(log.start_offset().await, Ok(start), "round {round}");
        let expected = (start == round).then_some(round);
        assert_eq!(result, expected.ok_or(FetchError::StaleToken));
    }
}

#[tokio::test]
async fn a_far_tail_reads_records_of_any_size_until_a_trim_overtakes_it() {
    let (near, cluster, _dir) = start().await;
    let size = |offset| match offset % 200 {
        150 => 2_500_000,
        0..100 => 100_000,
        _ => 100 * offset as usize,
    };
    let (log, options) = (near.log("b"), LogOptions::default());
    let created = log.create_if_missing_with(options.max_record_size(Some(4 << 20)));
    created.await.unwrap();
    for offset in 0..1000 {
        drop(log.enqueue(vec![0; size(offset)]).await);
    }
    log.flush().await.unwrap();
    let mut tail = connect_far(&cluster).await.log("b").tail(0);
    for offset in 0.. {
        if offset == 450 {
            log.trim(999).await.unwrap();
        }
        match tail.next().await {
            Ok(it) => assert_eq!((it.offset, it.value.unwrap().len()), (offset, size(offset))),
            Err(error) => {
                assert_eq!(error, FetchError::Trimmed { first_offset: 999 });
                return assert!(offset >= 450 && tail.offset() == offset);
            }
        }
    }
}
