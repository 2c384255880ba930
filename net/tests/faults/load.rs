//! Background producers that keep appending through faults, and the final check: nothing
//! acknowledged is lost, duplicated or reordered, and all replicas hold the same bytes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringwood_core::frame::code::ReadMode;
use ringwood_net::client::{Client, Outcome, Pending};
use ringwood_testing::wire::Wire;
use ringwood_testing::{HANG_TIMEOUT, eventually};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const PRODUCER_COUNT: usize = 3;
/// Appends in flight per producer, when the load is not paced.
const IN_FLIGHT: usize = 64;
const GROUP: u32 = 1;

/// State shared between the producers and the test.
#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    acknowledged: AtomicU64,
    /// One past the highest acknowledged offset.
    end: AtomicU64,
}

/// A load on the nodes at `endpoints`.
pub(crate) struct Load {
    endpoints: Vec<String>,
    runtime: Runtime,
    shared: Arc<Shared>,
    producers: Vec<JoinHandle<Vec<Outcome>>>,
    started: Instant,
}

impl Load {
    /// Starts producers that append as fast as the nodes allow.
    pub(crate) fn start(endpoints: Vec<String>) -> Self {
        Self::paced(endpoints, Duration::ZERO)
    }

    /// Starts producers that each keep one append in flight and sleep for `pause` after sending it.
    /// A zero `pause` means full speed.
    pub(crate) fn paced(endpoints: Vec<String>, pause: Duration) -> Self {
        let runtime = Runtime::new().unwrap();
        let shared = Arc::new(Shared::default());
        let producers = (0..PRODUCER_COUNT).map(|producer| {
            let (endpoints, shared) = (endpoints.clone(), Arc::clone(&shared));
            runtime.spawn(async move {
                let client = loop {
                    match Client::builder().endpoints(endpoints.clone()).connect().await {
                        Ok(client) => break client,
                        Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                    }
                };
                produce(client, producer, pause, shared).await
            })
        });
        Self { producers: producers.collect(), endpoints, runtime, shared, started: Instant::now() }
    }

    /// Waits for 200 more acknowledgements, so that the next fault hits a working cluster.
    pub(crate) fn wait_for_progress(&self) {
        let target = self.acknowledged_count() + 200;
        eventually("acknowledgements", || self.acknowledged_count() >= target);
    }

    /// Number of appends acknowledged so far.
    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// One past the highest acknowledged offset.
    pub(crate) fn acknowledged_end(&self) -> u64 {
        self.shared.end.load(Ordering::SeqCst)
    }

    /// Stops the producers and checks every replica against their outcomes. All nodes must be
    /// running. Returns a summary, whose rate includes the outages.
    pub(crate) fn check(self) -> String {
        let acknowledged_count = self.acknowledged_count();
        let rate = acknowledged_count as f64 / self.started.elapsed().as_secs_f64();
        self.shared.stop.store(true, Ordering::Relaxed);
        let end = |producer| self.runtime.block_on(producer);
        let outcomes: Vec<Vec<Outcome>> =
            self.producers.into_iter().map(|producer| end(producer).unwrap()).collect();

        let acknowledged: Vec<(usize, u64, u64)> = outcomes
            .iter()
            .enumerate()
            .flat_map(|(producer, outcomes)| {
                (0..).zip(outcomes).filter_map(move |(number, outcome)| match outcome {
                    Outcome::Committed { offset, .. } => Some((producer, number, *offset)),
                    _ => None,
                })
            })
            .collect();
        assert!(
            acknowledged.len() > 1_000,
            "only {} appends were acknowledged",
            acknowledged.len()
        );
        let end = acknowledged.iter().map(|(_, _, offset)| offset + 1).max().unwrap();
        let (first_bytes, records) = read_all(&self.endpoints[0], end);

        for (producer, number, offset) in &acknowledged {
            let found = String::from_utf8_lossy(&records[*offset as usize]);
            assert_eq!(found, record(*producer, *number), "acknowledged at {offset}");
        }
        let mut next: BTreeMap<String, u64> = BTreeMap::new();
        for record in &records {
            let text = String::from_utf8_lossy(record).into_owned();
            let (producer, number) = text.rsplit_once(" record ").unwrap();
            let number: u64 = number.parse().unwrap();
            let least = next.entry(producer.to_owned()).or_default();
            assert!(number >= *least, "{text}: duplicated or out of order");
            *least = number + 1;
        }
        for endpoint in &self.endpoints[1..] {
            let (bytes, others) = read_all(endpoint, end);
            let common = bytes.len().min(first_bytes.len());
            assert!(bytes[..common] == first_bytes[..common], "the replica at {endpoint} differs");
            assert!(others[..end as usize] == records[..end as usize]);
        }
        let (count, stored) = (acknowledged.len(), records.len());
        format!("{count} acknowledged, {stored} in the log, {rate:.0} a second")
    }
}

fn record(producer: usize, number: u64) -> String {
    format!("producer {producer} record {number}")
}

/// Appends numbered records until `stop` is set, and returns the outcome of each.
async fn produce(
    client: Client,
    producer: usize,
    pause: Duration,
    shared: Arc<Shared>,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut pending: VecDeque<Pending> = VecDeque::new();
    let mut number = 0;
    let in_flight = if pause.is_zero() { IN_FLIGHT } else { 1 };
    while !shared.stop.load(Ordering::Relaxed) {
        if pending.len() >= in_flight {
            let outcome = pending.pop_front().unwrap().await;
            if let Outcome::Committed { offset, .. } = outcome {
                shared.end.fetch_max(offset + 1, Ordering::SeqCst);
                shared.acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            outcomes.push(outcome);
        }
        pending.push_back(client.enqueue("log-0", record(producer, number).into_bytes()).await);
        number += 1;
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    for outcome in pending {
        outcomes.push(outcome.await);
    }
    outcomes
}

/// Reads one node's committed log up to at least `end`. Returns the raw blocks and the records.
fn read_all(endpoint: &str, end: u64) -> (Vec<u8>, Vec<Vec<u8>>) {
    let started = Instant::now();
    let mut wire = Wire::greet(endpoint);
    let (mut bytes, mut records) = (Vec::new(), Vec::new());
    while (records.len() as u64) < end {
        wire.fetch(GROUP, records.len() as u64, ReadMode::AnyReplica);
        let (reply, found) = wire.fetched();
        // On a lagging replica, the offset is briefly past the end.
        if reply.outcome != 1 || found.records.is_empty() {
            assert!(started.elapsed() < HANG_TIMEOUT, "{endpoint} lags: {reply:?}");
            std::thread::sleep(Duration::from_millis(20));
            continue;
        }
        assert_eq!(
            found.records[0].0,
            records.len() as u64,
            "the reply starts at the wrong offset"
        );
        records.extend(found.records.into_iter().map(|(_, record)| record));
        bytes.extend(found.bytes);
    }
    (bytes, records)
}
