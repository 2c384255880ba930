//! Catch-up over slow links, and over links that break before one whole block gets through. The
//! follower must still catch up, with little data sent twice.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use ringwood_core::frame::code::ReadMode;
use ringwood_net::client::{Client, Outcome};
use ringwood_net::{Node, init};
use ringwood_testing::wire::Wire;
use ringwood_testing::{HANG_TIMEOUT, free_addresses, layout, proxy, skip_journal_fill, tempdir};

const RECORD_SIZE: usize = 1_000_000;
/// Enough records to exceed the leader's replication window.
const RECORD_COUNT: u64 = 10;

/// The simulated link to the third node.
#[derive(Debug)]
struct Link {
    /// Each connection is closed after this many bytes.
    break_size: usize,
    /// Transmission time per byte. All connections share this bandwidth.
    time_per_byte: Duration,
    traffic: Mutex<Traffic>,
}

#[derive(Debug)]
struct Traffic {
    forwarded_size: usize,
    free_at: Instant,
}

impl Link {
    fn new(break_size: usize, time_per_byte: Duration) -> Arc<Self> {
        let traffic = Mutex::new(Traffic { forwarded_size: 0, free_at: Instant::now() });
        Arc::new(Self { break_size, time_per_byte, traffic })
    }

    fn forwarded_size(&self) -> usize {
        self.traffic.lock().unwrap().forwarded_size
    }

    /// Sleeps for the time that `size` bytes take on the link, queued behind other connections'
    /// data.
    fn transmit(&self, size: usize) {
        let mut traffic = self.traffic.lock().unwrap();
        traffic.forwarded_size += size;
        let begin = traffic.free_at.max(Instant::now());
        traffic.free_at = begin + self.time_per_byte * size as u32;
        let end = traffic.free_at;
        drop(traffic);
        thread::sleep(end.saturating_duration_since(Instant::now()));
    }
}

fn record(number: u64) -> Vec<u8> {
    let byte = |at: usize| (number as usize + at * at / 7) as u8;
    (0..RECORD_SIZE).map(byte).collect()
}

/// Starts the third node with an empty log, and waits until it has caught up over `link`.
async fn catch_up_over(link: &Arc<Link>) {
    let dir = tempdir();
    let addresses = free_addresses(3);
    let (target, shared, mut left) = (addresses[2], link.clone(), link.break_size);
    let admit = move |size: usize| {
        let size = size.min(left);
        left -= size;
        shared.transmit(size);
        size
    };
    let link_to_third = proxy(move || target.to_string(), admit).parse().unwrap();
    let home = |number: usize| dir.path().join(format!("node-{number}"));
    for (number, third) in [(1, link_to_third), (2, link_to_third), (3, addresses[2])] {
        let voters = [addresses[0], addresses[1], third];
        init(&home(number), &layout(number, &voters, &["log-0"])).unwrap();
        skip_journal_fill(&home(number));
    }
    // The founders first meet, without the link.
    let direct = layout(1, &addresses, &["log-0"]).voters;
    let founders =
        [1, 2, 3].map(|it| Node::builder(home(it)).voters(direct.clone()).start().unwrap());
    for node in &founders {
        node.watch_topology().wait_for(|it| it.is_founded()).await.unwrap();
    }
    drop(founders);

    let start = |number| Node::builder(home(number)).start().unwrap();
    let others = [start(1), start(2)];
    let endpoints = addresses[..2].iter().map(ToString::to_string);
    let client = Client::builder().endpoints(endpoints).connect();
    let client = client.await.unwrap();
    for number in 0..RECORD_COUNT {
        let outcome = client.enqueue("log-0", record(number)).await.await;
        assert!(matches!(outcome, Outcome::Committed { .. }), "{outcome:?}");
    }

    let third = start(3);
    let mut wire = Wire::greet(&addresses[2].to_string());
    let started = Instant::now();
    let mut at = 0;
    while at < RECORD_COUNT {
        let forwarded_size = link.forwarded_size();
        assert!(
            started.elapsed() < HANG_TIMEOUT,
            "only {at} records arrived, after {forwarded_size} bytes"
        );
        wire.fetch(1, at, ReadMode::AnyReplica);
        let (_, found) = wire.fetched();
        for (offset, bytes) in found.records {
            assert!(offset == at && bytes == record(at), "record {at}");
            at += 1;
        }
        thread::sleep(Duration::from_millis(10));
    }
    eprintln!("caught up in {:?}, with {} bytes", started.elapsed(), link.forwarded_size());
    client.close().await;
    for node in others.into_iter().chain([third]) {
        node.stop().unwrap();
    }
}

#[tokio::test]
async fn a_block_is_replicated_over_connections_that_break_mid_block() {
    let link = Link::new(300_000, Duration::ZERO);
    catch_up_over(&link).await;
}

#[tokio::test]
async fn a_slow_link_causes_little_retransmission() {
    let link = Link::new(usize::MAX, Duration::from_nanos(500));
    catch_up_over(&link).await;
    let forwarded_size = link.forwarded_size();
    let record_size = RECORD_SIZE * RECORD_COUNT as usize;
    assert!(forwarded_size < record_size * 3 / 2, "{forwarded_size} bytes");
}
