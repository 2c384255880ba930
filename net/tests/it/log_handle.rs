//! `Client::log`, against a real node. `kafka::isolation` in `ops` covers transactions.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt};
use ringwood_net::client::admin::{Check, LogOptions};
use ringwood_net::client::{AppendError, CatalogError, FetchError, NotCommittedReason, ReadMode};
use ringwood_net::{Batch, Client, Cluster, ClusterOptions, Log, Record, Start};
use ringwood_testing::{HANG_TIMEOUT, embed, tempdir};
use tempfile::TempDir;
use tokio::task::JoinSet;

pub(crate) fn start() -> (Cluster, TempDir) {
    let dir = tempdir();
    let options = ClusterOptions { node_count: 1, logs: vec!["a".into()], ..Default::default() };
    (embed(dir.path(), options), dir)
}

async fn offsets(
    log: &Log,
    range: impl std::ops::RangeBounds<u64>,
) -> Result<Vec<u64>, FetchError> {
    let records = log.read(range).await?.collect().await?;
    Ok(records.iter().map(|it| it.offset).collect())
}

#[tokio::test]
async fn records_get_the_present_time_unless_a_retry_must_repeat_their_bytes() {
    let (cluster, _dir) = start();
    let log = cluster.connect().await.unwrap().log("a");
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let began = now();
    log.append("plain").await.unwrap();
    log.append_batch(Batch::new(["batched"])).await.unwrap();
    let sequenced = Batch::new(["sequenced"]).sequenced(7, 0, 0);
    assert_eq!(log.append_batch(sequenced.clone()).await, Ok(2));
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(log.append_batch(sequenced).await, Ok(2));
    assert_eq!(log.append(vec![0; 1 << 20]).await, Ok(3));

    let records = log.read(..).await.unwrap().collect().await.unwrap();
    let is_present = |record: &Record| record.timestamp.map(|it| (began..=now()).contains(&it));
    assert_eq!(
        Vec::from_iter(records.iter().map(is_present)),
        [Some(true), Some(true), None, None]
    );
}

#[tokio::test]
async fn records_keep_their_fields_and_order_and_are_read_by_range() {
    let (cluster, _dir) = start();
    let log = cluster.connect().await.unwrap().log("a");
    assert_eq!(offsets(&log, ..).await, Ok(vec![]));
    let full = Record::new("v").with_key("k").with_header("h", "x");
    let mut written = vec![full.with_timestamp(-5), Record::tombstone("k"), "".into()];
    // More than one fetch returns.
    written.extend((3..600).map(|it| Record::new(vec![it as u8; 20_000])));
    written.iter_mut().for_each(|it| _ = it.timestamp.get_or_insert(1));
    let mut appends = Vec::new();
    for (offset, record) in (0..).zip(&mut written) {
        appends.push(log.enqueue(record.clone()).await);
        record.offset = offset;
    }
    for (offset, append) in (0..).zip(appends) {
        assert_eq!(append.await, Ok(offset));
    }

    let reader = log.read(..).await.unwrap();
    let mut tail = log.tail(log.end_offset().await.unwrap());
    let (followed, appended) = tokio::join!(tail.next(), log.append("later"));
    assert_eq!(followed.unwrap().text(), Some("later"));
    assert_eq!((appended, tail.offset()), (Ok(600), 601));
    assert!(reader.collect().await.unwrap() == written);

    assert_eq!(offsets(&log, 1..3).await, Ok(vec![1, 2]));
    assert_eq!(offsets(&log, 599..=u64::MAX).await, Ok(vec![599, 600]));
    assert_eq!(offsets(&log, 601..).await, Ok(vec![]));
    let beyond = FetchError::BeyondEnd { end_offset: 601 };
    assert_eq!(offsets(&log, 602..).await, Err(beyond));
    let mut reader = log.read(..=0).await.unwrap();
    assert!(reader.next().await.unwrap().is_some());
    assert_eq!((reader.next().await, reader.offset()), (Ok(None), 1));

    assert_eq!(log.trim(599).await, Ok(599));
    assert_eq!(offsets(&log, ..).await, Ok(vec![599, 600]));
    assert_eq!(offsets(&log, ..5).await, Ok(vec![]));
    let trimmed = FetchError::Trimmed { first_offset: 599 };
    assert_eq!(offsets(&log, 0..).await, Err(trimmed));
    assert_eq!(log.tail(0).next().await, Err(trimmed));
    let mut overtaken = log.read(..).await.unwrap();
    assert_eq!(log.trim(log.append("all").await.unwrap()).await, Ok(601));
    assert_eq!(overtaken.next().await.unwrap().unwrap().offset, 601);
}

#[tokio::test]
async fn one_of_many_racing_clients_creates_a_log_and_all_use_it() {
    let (cluster, _dir) = start();
    let (watcher, mut racers) = (cluster.connect().await.unwrap(), JoinSet::new());
    let mut logs = Vec::new();
    for number in 0..16 {
        let client = cluster.connect().await.unwrap();
        logs.push(client.log(["x", "y"][number % 2]));
    }
    for log in logs {
        racers.spawn(async move {
            let is_creator = log.create_if_missing().await.unwrap();
            log.append("here").await.unwrap();
            is_creator
        });
    }
    let creators = racers.join_all().await.into_iter().filter(|it| *it);
    assert_eq!(creators.count(), 2);
    let log = watcher.log("x");
    assert_eq!(offsets(&log, ..).await.unwrap().len(), 8);

    let other = cluster.connect().await.unwrap();
    assert_eq!(log.append("old").await, Ok(8));
    other.delete_logs(["x"]).await.unwrap();
    assert_eq!(log.create_if_missing().await, Ok(true));
    assert_eq!(log.append("new").await, Ok(0));
    let refused = watcher.log("no spaces").create_if_missing().await;
    assert!(matches!(refused, Err(CatalogError::Refused(it)) if it.check == Check::Invalid));
}

#[tokio::test]
async fn reads_of_a_compacted_log_return_the_latest_record_of_each_key() {
    let (cluster, _dir) = start();
    let log = cluster.connect().await.unwrap().log("c");
    let options = LogOptions::default().compact(true);
    let options = options.max_compaction_lag(Some(Duration::from_millis(1)));
    assert_eq!(log.create_if_missing_with(options).await, Ok(true));
    for key in ["a", "b", "a", "c", "c"] {
        log.append(Record::new("v").with_key(key)).await.unwrap();
    }
    let started = Instant::now();
    while offsets(&log, ..).await.unwrap() != [1, 2, 4] {
        assert!(started.elapsed() < HANG_TIMEOUT, "the log is not compacted");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(offsets(&log, 0..4).await, Ok(vec![1, 2]));
    let record = log.tail(3).next().await.unwrap();
    assert_eq!((record.offset, record.key), (4, Some("c".into())));
}

#[tokio::test]
async fn an_error_says_whether_the_record_may_be_stored() {
    let (cluster, _dir) = start();
    let client = cluster.connect().await.unwrap();
    let missing = client.log("missing");
    let unknown_log = AppendError::NotCommitted(NotCommittedReason::UnknownLog);
    assert_eq!(missing.append("x").await, Err(unknown_log));
    assert_eq!(offsets(&missing, ..).await, Err(FetchError::UnknownLog));
    assert_eq!(missing.tail(0).next().await, Err(FetchError::UnknownLog));
    client.with_token(2).log("a").append("x").await.unwrap();
    let stale = client.with_token(1).log("a").append("y").await.unwrap_err();
    assert_eq!(stale, AppendError::StaleToken { current: 2 });
    assert!(!stale.may_be_stored() && !unknown_log.may_be_stored());

    let builder = Client::builder().endpoints(cluster.endpoints());
    let strict = builder.clone().stop_on_failure().connect().await.unwrap();
    for _ in 0..2 {
        assert_eq!(strict.log("late").append("x").await, Err(unknown_log));
        strict.log("late").create_if_missing().await.unwrap();
    }

    // A reader gives up on a cluster that is gone.
    let builder = builder.request_timeout(Duration::from_secs(2));
    let log = builder.connect().await.unwrap().log("a");
    let mut reader = log.read(..).await.unwrap();
    cluster.stop().unwrap();
    assert!(reader.next().await.unwrap_err().is_retryable());
}

#[tokio::test]
async fn a_log_has_batches_fenced_trims_a_flush_and_streams() {
    let (cluster, _dir) = start();
    let client = cluster.connect().await.unwrap();
    for (name, compacts) in [("plain", false), ("compacted", true)] {
        let (log, options) = (client.log(name), LogOptions::default().compact(compacts));
        let missing = client.log(name).append("early").await.unwrap_err();
        log.create_if_missing_with(options).await.unwrap();
        assert_eq!(log.flush().await, Err(missing));
        let (old, new) = (log.fence(1).await.unwrap(), log.fence(2).await.unwrap());
        let batch = Batch::new(["a", "b", "c"].map(|it| Record::new(it).with_key(it))).if_end(0);
        let stored = new.enqueue_batch(batch.clone()).await;
        assert_eq!(log.flush().await, Ok(()));
        assert_eq!(stored.now_or_never(), Some(Ok(0)));
        drop(new.enqueue_batch(batch).await);
        let mismatch = AppendError::EndMismatch { end_offset: 3 };
        assert_eq!(log.flush().await, Err(mismatch));
        assert_eq!(old.trim(2).await, Err(FetchError::StaleToken));
        assert_eq!(new.trim(1).await, Ok(1));
        assert_eq!(log.start_offset().await, Ok(1));
        assert_eq!(log.tail(1).next_batch().await.unwrap().len(), 2);
        assert_eq!(log.read(..).await.unwrap().count().await, 2);
        assert_eq!(log.tail(0).count().await, 1, "an error ends the stream");
    }
}

#[tokio::test]
async fn neither_a_full_log_nor_a_paused_caller_holds_up_another() {
    let (cluster, _dir) = start();
    let client = cluster.connect().await.unwrap();
    client.log("b").create_if_missing().await.unwrap();
    // The client's task does not run meanwhile, so no record gets its outcome.
    let enqueue = |log| client.enqueue(log, vec![0; 100_000]).now_or_never();
    while enqueue("a").is_some() {}
    let mut paused = client.enqueue("a", vec![0; 100_000]).boxed();
    assert!((&mut paused).now_or_never().is_none());
    assert_eq!(enqueue("b").unwrap().await.offset(), Some(0));
    client.log("a").append("later").await.unwrap();
}

#[tokio::test]
async fn a_range_that_a_trim_has_passed_since_it_was_opened_says_so() {
    let (cluster, _dir) = start();
    let log = cluster.connect().await.unwrap().log("a");
    log.append_batch(Batch::new(["x"; 10])).await.unwrap();
    let mut reader = log.read(..5).await.unwrap();
    assert_eq!(log.trim(7).await, Ok(7));
    let trimmed = FetchError::Trimmed { first_offset: 7 };
    assert_eq!(reader.next().await, Err(trimmed));
}

#[tokio::test]
async fn readers_let_other_tasks_run() {
    let (cluster, _dir) = start();
    let client = cluster.connect().await.unwrap();
    let log = client.log("a");
    log.append_batch(Batch::new(["x"; 1000])).await.unwrap();
    let (mut tail, mut values) = (log.tail(0), client.tail("a", 0));
    let mut stream = log.read(..).await.unwrap();
    let mut yields = Vec::new();
    for kind in 0..3 {
        let mut other = None;
        for _ in 0..1000 {
            match kind {
                0 => drop(tail.next().await.unwrap()),
                1 => drop(values.next().await.unwrap()),
                _ => drop(StreamExt::next(&mut stream).await.unwrap()),
            }
            other.get_or_insert_with(|| tokio::spawn(async {}));
        }
        yields.push(other.unwrap().is_finished());
    }
    assert_eq!(yields, [true; 3]);
}

#[tokio::test]
async fn closing_ends_a_waiting_fetch_and_completes_the_release_of_a_dropped_lease() {
    let (cluster, _dir) = start();
    let (client, hour) = (cluster.connect().await.unwrap(), Duration::from_secs(3600));
    let fetch = client.fetch("a", 0, 1, hour, ReadMode::Committed);
    drop(client.campaign("l", "first", hour).await.unwrap());
    let closed = tokio::time::timeout(HANG_TIMEOUT, client.close()).await;
    closed.expect("it does not wait for the fetch");
    assert_eq!(fetch.await, Err(FetchError::Closed));
    assert_eq!(cluster.connect().await.unwrap().leases().await, Ok(vec![]));
}

#[tokio::test]
async fn hundreds_of_concurrent_calls_create_their_logs() {
    // With one client its own line matters, and with many the node's.
    for client_count in [1, 60] {
        let (cluster, _dir) = start();
        let mut calls = JoinSet::new();
        let clients = join_all((0..client_count).map(|_| cluster.connect())).await;
        for (number, client) in (0..300).zip(clients.iter().flatten().cycle()) {
            let log = client.log(&format!("log-{}", number % 250));
            calls.spawn(async move { log.create_if_missing().await });
        }
        let results = calls.join_all().await;
        let errors = Vec::from_iter(results.iter().filter_map(|it| it.as_ref().err()));
        assert_eq!((errors.len(), errors.first()), (0, None));
        assert_eq!(results.iter().filter(|it| **it == Ok(true)).count(), 250);
    }
}

#[tokio::test]
async fn a_reader_starts_at_the_oldest_record_the_end_or_a_time() {
    let (cluster, _dir) = start();
    let log = cluster.connect().await.unwrap().log("a");
    let record = |it: i64| Record::new("x").with_timestamp(1000 * it);
    log.append_batch(Batch::new((0..10).map(record))).await.unwrap();
    log.trim(2).await.unwrap();
    let times = [5500, 99_000].map(Start::Time);
    let mut tails = Vec::new();
    for (start, from) in [(Start::Oldest, 2), (Start::End, 10), (times[0], 6), (times[1], 10)] {
        let records = log.read_from(start).await.unwrap().collect().await.unwrap();
        assert!(records.iter().map(|it| it.offset).eq(from..10), "{start:?}");
        tails.push(log.tail_from(start).await.unwrap());
        assert_eq!(tails.last().unwrap().offset(), from);
    }
    log.append(record(10)).await.unwrap();
    log.trim(4).await.unwrap();
    for (mut tail, first) in tails.into_iter().zip([4, 10, 6, 10]) {
        assert_eq!(tail.next().await.unwrap().offset, first);
    }
}
