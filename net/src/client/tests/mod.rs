//! Tests of the client over real sockets, against fake nodes.
//!
//! Core tests the protocol decisions. These tests cover I/O, wake-ups and shutdown.

mod addresses;
mod fake;
mod guarantees;

use std::time::Instant;

use ringwood_core::frame::refusal::Refusal;
use ringwood_core::limits::LARGE_RECORD_SIZE_MAX;
use ringwood_core::limits::RECORD_SIZE_MAX;

use super::*;
use fake::{Behaviour, Cluster, ms};

fn offset(outcome: Outcome) -> u64 {
    match outcome {
        Outcome::Committed { offset, term, .. } => {
            assert_eq!(term, 1);
            offset
        }
        other => panic!("{other:?}"),
    }
}

async fn connect(cluster: &Cluster, place: usize) -> Client {
    let builder = Client::builder().endpoints([cluster.endpoint(place)]);
    builder.connect().await.expect("a node is reachable")
}

#[tokio::test]
async fn records_are_appended_in_order_and_read_back() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    assert_eq!(client.cluster().name, "fake");
    assert_eq!(client.cluster().logs[0].name, "log-0");
    assert_eq!(offset(client.append("log-0", "zero").await), 0);
    let mut pending = Vec::new();
    for number in 1..1_000 {
        pending.push(client.enqueue("log-0", format!("record {number}")).await);
    }
    for (pending, number) in pending.into_iter().zip(1..) {
        assert_eq!(offset(pending.await), number);
    }
    let mode = ReadMode::Committed;
    let fetched = client.fetch("log-0", 3, 1 << 20, ms(0), mode).await.unwrap();
    assert_eq!(fetched.end_offset, 1_000);
    assert_eq!(fetched.records.len(), 997);
    let offsets: Vec<u64> = fetched.records.iter().map(|record| record.offset).collect();
    assert!(offsets.iter().copied().eq(3..1_000));
    assert_eq!(&fetched.records[0].bytes[..], b"record 3");
    assert_eq!(&fetched.records[996].bytes[..], b"record 999");
    assert_eq!(client.end_offset("log-0").await, Ok(1_000));
    client.close().await;
}

#[tokio::test]
async fn a_redirect_leads_to_the_leader() {
    let behaviours = [Behaviour::Follows(3), Behaviour::Follows(3), Behaviour::Leads];
    let cluster = Cluster::start(&behaviours).await;
    let client = connect(&cluster, 0).await;
    assert_eq!(offset(client.append("log-0", "a").await), 0);
    // Leadership moves in the same term here, which Raft never does: only the denial counts.
    cluster.behave(2, Behaviour::Follows(2));
    cluster.behave(1, Behaviour::Leads);
    assert_eq!(offset(client.append("log-0", "b").await), 1);
}

#[tokio::test]
async fn a_truncated_reply_is_retried_without_a_duplicate() {
    for behaviour in [Behaviour::TruncatesReply, Behaviour::DropsReply] {
        let cluster = Cluster::start(&[behaviour]).await;
        let client = connect(&cluster, 0).await;
        assert_eq!(offset(client.append("log-0", "once").await), 0);
        assert_eq!(offset(client.append("log-0", "twice").await), 1);
        assert_eq!(cluster.log.lock().unwrap().end, 2);
    }
}

#[tokio::test]
async fn requests_to_a_silent_node_time_out() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let builder = Client::builder().endpoints([cluster.endpoint(0)]);
    let builder = builder.append_timeout(ms(200)).request_timeout(ms(200));
    let client = builder.connect().await.unwrap();
    assert_eq!(offset(client.append("log-0", "a").await), 0);
    cluster.behave(0, Behaviour::Mute);
    let begin = Instant::now();
    assert_eq!(client.append("log-0", "b").await, Outcome::Unknown);
    let error = client.end_offset("log-0").await.unwrap_err();
    assert_eq!(error, FetchError::TimedOut);
    assert!(error.is_retryable());
    assert!(begin.elapsed() >= ms(400));
    let unconfirmed = client.append_batch("log-0", Batch::new(["c"])).await.unwrap_err();
    assert!(unconfirmed.may_be_stored());
    // After an abandoned append, the next one uses a new epoch.
    cluster.behave(0, Behaviour::Leads);
    assert_eq!(offset(client.append("log-0", "c").await), 1);
}

#[tokio::test]
async fn appends_fail_over_from_a_frozen_leader() {
    let behaviours = [Behaviour::Leads, Behaviour::Follows(1), Behaviour::Follows(1)];
    let cluster = Cluster::start(&behaviours).await;
    let client = connect(&cluster, 0).await;
    let mut tail = client.tail("log-0", 0);
    assert_eq!(offset(client.append("log-0", "a").await), 0);
    assert_eq!(tail.next().await.unwrap().offset, 0);
    // The connection stays open, and the kernel accepts the data, but no reply comes.
    cluster.behave(0, Behaviour::Mute);
    let pending = client.enqueue("log-0", "b").await;
    tokio::time::sleep(ms(60)).await;
    assert_eq!(pending.outcome(), None);
    cluster.behave(1, Behaviour::Leads);
    cluster.behave(2, Behaviour::Follows(2));
    assert_eq!(offset(pending.await), 1);
    assert_eq!(&tail.next().await.unwrap().bytes[..], b"b");
    assert_eq!(cluster.log.lock().unwrap().end, 2);
}

#[tokio::test]
async fn one_endpoint_that_works_is_enough() {
    let cluster = Cluster::start(&[Behaviour::Mute, Behaviour::Leads]).await;
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let dead = free.local_addr().unwrap().to_string();
    drop(free);
    let endpoints = [dead, cluster.endpoint(1)];
    let client = Client::builder().endpoints(endpoints).connect().await;
    assert_eq!(offset(client.unwrap().append("log-0", "a").await), 0);
}

#[tokio::test]
async fn invalid_bytes_give_a_typed_error() {
    let garbage: [&'static [u8]; 4] = [
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        &[0xA5; 4096],
        b"RNGW but not really a frame at all, is it? No.",
        &[],
    ];
    for bytes in garbage {
        let cluster = Cluster::start(&[Behaviour::Garbage(bytes)]).await;
        let builder = Client::builder().endpoints([cluster.endpoint(0)]);
        let start = Instant::now();
        let error = builder.request_timeout(ms(1_500)).connect().await.unwrap_err();
        let ConnectError::Unreachable { faults } = error else {
            panic!("{error:?}");
        };
        assert_eq!(faults.len(), 1);
        let expected = match bytes {
            [] => faults[0].1 == LinkFault::Silent && start.elapsed() >= ms(1_500),
            [b'R', ..] => matches!(faults[0].1, LinkFault::Garbled(Refusal::HeaderSum { .. })),
            _ => matches!(faults[0].1, LinkFault::Garbled(Refusal::NotAFrame { .. })),
        };
        assert!(expected, "{faults:?}");
    }
}

#[tokio::test]
async fn invalid_bytes_close_the_connection_and_lose_no_record() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    assert_eq!(offset(client.append("log-0", "a").await), 0);
    cluster.behave(0, Behaviour::TruncatesReply);
    let pending = client.enqueue("log-0", "b").await;
    assert_eq!(offset(pending.await), 1);
    assert_eq!(offset(client.append("log-0", "c").await), 2);
}

#[tokio::test]
async fn connect_reports_each_unreachable_endpoint() {
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = free.local_addr().unwrap().to_string();
    drop(free);
    let endpoints = [address.clone(), "no such host:1".to_owned()];
    let error = Client::builder().endpoints(endpoints).connect().await;
    let Err(ConnectError::Unreachable { faults }) = error else {
        panic!("{error:?}");
    };
    assert_eq!(faults.len(), 2);
    assert_eq!(faults[0].0, address);
    assert!(matches!(&faults[0].1, LinkFault::Unreachable(words) if words.contains("refused")));
    let none = Client::builder().connect().await.unwrap_err();
    assert_eq!(none, ConnectError::NoEndpoint);
}

#[tokio::test]
async fn invalid_requests_are_refused_locally() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    let too_large = vec![0; LARGE_RECORD_SIZE_MAX + 1];
    let refused = |reason| Outcome::NotCommitted(reason);
    let outcome = client.append("log-0", too_large).await;
    assert_eq!(outcome, refused(NotCommittedReason::RecordTooLarge));
    let outcome = client.append("no-log", "a").await;
    assert_eq!(outcome, refused(NotCommittedReason::UnknownLog));
    assert_eq!(client.end_offset("no-log").await, Err(FetchError::UnknownLog));
    let error = client.transfer_leadership("log-0", "nobody").await;
    assert_eq!(error, Err(TransferError::UnknownNode));
    let largest = vec![7; RECORD_SIZE_MAX];
    assert_eq!(offset(client.append("log-0", largest).await), 0);
    assert_eq!(client.transfer_leadership("log-0", "node-1").await, Ok(()));
}

#[tokio::test]
async fn a_temporary_refusal_is_reported_at_the_timeout() {
    let reason = NotCommittedReason::DiskFull;
    let cluster = Cluster::start(&[Behaviour::Refuses(reason)]).await;
    let builder = Client::builder().endpoints([cluster.endpoint(0)]);
    let client = builder.append_timeout(ms(100)).connect().await.unwrap();
    let outcome = client.append("log-0", "a").await;
    assert_eq!(outcome, Outcome::NotCommitted(reason));
    assert!(outcome.is_retryable());
}

#[tokio::test]
async fn enqueue_waits_while_the_queue_is_full() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let builder = Client::builder().endpoints([cluster.endpoint(0)]);
    let builder = builder.queue_bytes(10_000).append_timeout(ms(300));
    let client = builder.connect().await.unwrap();
    let record = vec![0; 3_000];
    assert_eq!(offset(client.append("log-0", record.clone()).await), 0);
    cluster.behave(0, Behaviour::Mute);
    let mut pending = Vec::new();
    for _ in 0..3 {
        pending.push(client.enqueue("log-0", record.clone()).await);
    }
    let fourth = client.enqueue("log-0", record.clone());
    let fourth = tokio::time::timeout(ms(100), fourth).await;
    assert!(fourth.is_err(), "three of 3,064 bytes fill it");
    cluster.behave(0, Behaviour::Leads);
    for pending in pending {
        assert_eq!(pending.await, Outcome::Unknown);
    }
    assert_eq!(offset(client.append("log-0", record).await), 1);
}

#[tokio::test]
async fn a_client_polls_only_if_asked_and_only_while_a_reply_is_due() {
    for polls in [false, true] {
        let cluster = Cluster::start(&[Behaviour::Mute]).await;
        let builder = Client::builder().endpoints([cluster.endpoint(0)]);
        let client = builder.busy_poll(polls).connect().await.unwrap();
        // On a busy machine, one yield can outlast the polling.
        for sequence in 0..if polls { 5_000 } else { 5 } {
            if client.polled_time().is_zero() {
                let batch = Batch::new(["a"]).sequenced(1, 0, sequence);
                drop(client.enqueue_batch("log-0", batch).await);
                tokio::task::yield_now().await;
                tokio::time::sleep(ms(2)).await;
            }
        }
        tokio::time::sleep(ms(20)).await;
        assert_eq!(client.polled_time() > ms(0), polls);
        assert!(client.polled_time() <= ms(1));
    }
}

#[tokio::test]
async fn status_reports_every_node_including_silent_ones() {
    let behaviours = [Behaviour::Leads, Behaviour::Follows(1), Behaviour::Mute];
    let cluster = Cluster::start(&behaviours).await;
    let client = connect(&cluster, 0).await;
    let reports = client.status().await;
    let names: Vec<&str> = reports.iter().map(|report| &report.name[..]).collect();
    assert_eq!(names, ["node-1", "node-2", "node-3"]);
    for (report, number) in reports[..2].iter().zip(1..) {
        assert_eq!(report.result.as_ref().unwrap().node, number);
    }
    assert_eq!(reports[2].result.as_ref().unwrap_err(), &LinkFault::Silent);
}

#[tokio::test]
async fn a_tail_returns_stored_records_and_then_new_ones() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    for number in 0..3 {
        let outcome = client.append("log-0", format!("{number}")).await;
        assert_eq!(outcome.offset(), Some(number));
    }
    let mut tail = client.tail("log-0", 1);
    assert_eq!(tail.next().await.unwrap().offset, 1);
    assert_eq!(&tail.next().await.unwrap().bytes[..], b"2");
    assert_eq!(tail.offset(), 3);
    let (next, _) = tokio::join!(tail.next_batch(), client.append("log-0", "3"));
    assert_eq!(next.unwrap()[0].offset, 3);
    let error = client.tail("log-0", 99).next().await.unwrap_err();
    assert_eq!(error, FetchError::BeyondEnd { end_offset: 4 });
}

#[tokio::test]
async fn queued_appends_finish_after_a_close_or_a_drop() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    let other = client.clone();
    let pending = client.enqueue("log-0", "a").await;
    client.close().await;
    assert_eq!(pending.outcome().map(offset), Some(0));
    let stopping = Outcome::NotCommitted(NotCommittedReason::Stopping);
    assert_eq!(other.append("log-0", "b").await, stopping);
    assert_eq!(other.end_offset("log-0").await, Err(FetchError::Closed));
    let client = connect(&cluster, 0).await;
    let pending = client.enqueue("log-0", "c").await;
    drop(client);
    assert_eq!(offset(pending.await), 1);
}

/// A program that has read enough drops its last fetch and exits.
#[tokio::test]
async fn close_does_not_wait_for_abandoned_requests() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let client = connect(&cluster, 0).await;
    cluster.behave(0, Behaviour::Mute);
    let wait = Duration::from_secs(3_600);
    drop(client.fetch("log-0", 0, 1 << 20, wait, ReadMode::Committed));
    let wanted = client.fetch("log-0", 0, 1 << 20, ms(0), ReadMode::Committed);
    let closed = tokio::spawn(client.close());
    tokio::time::sleep(ms(50)).await;
    assert!(!closed.is_finished(), "the other request is still awaited");
    drop(wanted);
    let closed = tokio::time::timeout(Duration::from_secs(20), closed).await;
    closed.expect("it ends").expect("no panic");
}

#[test]
fn a_runtime_shutdown_resolves_pending_appends() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    let [pending] = runtime.block_on(async {
        let cluster = Cluster::start(&[Behaviour::Leads]).await;
        let client = connect(&cluster, 0).await;
        cluster.behave(0, Behaviour::Mute);
        let pending = client.enqueue("log-0", "a").await;
        tokio::time::sleep(ms(20)).await;
        [pending]
    });
    drop(runtime);
    assert!(pending.outcome().is_some());
}
