//! An idempotent producer. Records that are offered while its requests are in flight form the next batches.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use futures_util::future::try_join_all;
use futures_util::task::AtomicWaker;
use ringwood_net::client::{Durability, NotCommittedReason, Outcome};
use tokio::io::BufReader;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::sleep;

use super::batch::{Builder, Sequence};
use super::cluster::{Cluster, RETRY_PAUSE};
use super::wire::{self, INIT_PRODUCER_ID, PRODUCE, Reply, Stream, put_string};

/// Requests in flight to one broker. Kafka recognises the retries of no more.
const REQUEST_COUNT_MAX: usize = 5;
/// A request takes no further partition once it has this many bytes.
const REQUEST_SIZE: usize = 1 << 20;
/// Bytes of unsent records, beyond which `offer` waits.
const QUEUE_SIZE: usize = 32 << 20;
/// The most that a record adds to its value.
const RECORD_OVERHEAD: usize = 16;
const REQUEST_TIMEOUT_MS: i32 = 30_000;
const MESSAGE_TOO_LARGE: i16 = 10;
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;

#[derive(Debug)]
pub(super) struct Producer {
    cluster: Cluster,
    /// The unsent batches of each partition.
    queues: Mutex<Vec<VecDeque<Batch>>>,
    room: Semaphore,
    offered: Notify,
    first_error: OnceLock<String>,
}

#[derive(Debug, Default)]
struct Batch {
    records: Arc<Builder>,
    /// What it has taken from `room`.
    cost: usize,
    resolver: Resolver,
}

/// The outcome of a batch's first record.
#[derive(Debug, Default)]
struct Resolution {
    outcome: OnceLock<Outcome>,
    waker: AtomicWaker,
}

/// Resolves its batch as unknown if it is dropped without an outcome.
#[derive(Debug, Default)]
struct Resolver(Arc<Resolution>);

/// A record in flight.
#[derive(Debug)]
pub struct Pending {
    batch: Arc<Resolution>,
    index: u32,
}

/// The batches of one request, by topic and index.
type Sent<'a> = BTreeMap<(&'a str, i32), Resolver>;

impl Drop for Resolver {
    fn drop(&mut self) {
        let _ = self.0.outcome.set(Outcome::Unknown);
        self.0.waker.wake();
    }
}

impl Future for Pending {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        if self.batch.outcome.get().is_none() {
            self.batch.waker.register(context.waker());
        }
        let Some(mut outcome) = self.batch.outcome.get().copied() else {
            return Poll::Pending;
        };
        if let Outcome::Committed { offset, .. } = &mut outcome {
            *offset = offset.saturating_add(self.index.into());
        }
        Poll::Ready(outcome)
    }
}

impl Producer {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            queues: Mutex::new(cluster.partitions().iter().map(|_| VecDeque::new()).collect()),
            cluster,
            room: Semaphore::new(QUEUE_SIZE),
            offered: Notify::new(),
            first_error: OnceLock::new(),
        }
    }

    fn queues(&self) -> MutexGuard<'_, Vec<VecDeque<Batch>>> {
        self.queues.lock().expect("no holder panics")
    }

    pub(super) fn first_error(&self) -> Option<&str> {
        self.first_error.get().map(String::as_str)
    }

    pub(super) async fn offer(
        &self,
        partition: usize,
        record: Bytes,
        batch_size: usize,
    ) -> Pending {
        let cost = record.len() + RECORD_OVERHEAD;
        self.take_room(cost).await;
        let queue = &mut self.queues()[partition];
        if queue.back().is_none_or(|it| it.records.size() + cost > batch_size) {
            queue.push_back(Batch::default());
            self.offered.notify_waiters();
        }
        let batch = queue.back_mut().expect("one was added");
        let index = batch.records.count();
        Arc::make_mut(&mut batch.records).push(&record);
        batch.cost += cost;
        Pending { batch: Arc::clone(&batch.resolver.0), index }
    }

    /// Offers a whole batch, whose outcome is that of its first record.
    pub(super) async fn offer_batch(&self, partition: usize, records: Arc<Builder>) -> Pending {
        let (cost, resolver) = (records.size(), Resolver::default());
        self.take_room(cost).await;
        let batch = Arc::clone(&resolver.0);
        self.queues()[partition].push_back(Batch { records, cost, resolver });
        self.offered.notify_waiters();
        Pending { batch, index: 0 }
    }

    async fn take_room(&self, cost: usize) {
        let permits = self.room.acquire_many(cost as u32).await;
        permits.expect("it is never closed").forget();
    }

    /// After any error, it starts again with new leaders and a new producer id.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            if let Err(error) = self.run_session().await {
                self.first_error.get_or_init(|| error.to_string());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn run_session(&self) -> io::Result<()> {
        let mut by_leader: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (partition, leader) in self.cluster.leaders().await?.into_iter().enumerate() {
            by_leader.entry(leader).or_default().push(partition);
        }
        let brokers = by_leader.iter().map(|(leader, partitions)| self.serve(leader, partitions));
        try_join_all(brokers).await.map(drop)
    }

    /// Sends the batches of these partitions to their leader.
    async fn serve(&self, leader: &str, partitions: &[usize]) -> io::Result<()> {
        let mut stream = self.cluster.connect(leader).await?;
        let (producer, epoch) = init_producer(&mut stream).await?;
        let mut turns = VecDeque::from_iter(
            partitions.iter().map(|it| (*it, Sequence { producer, epoch, next: 0 })),
        );

        let (reader, mut writer) = tokio::io::split(stream);
        // The receiver holds one more request while it waits for the reply.
        let (in_flight, mut awaited) = mpsc::channel(REQUEST_COUNT_MAX - 1);
        let send = async {
            while let Ok(slot) = in_flight.reserve().await {
                let offered = self.offered.notified();
                match self.take_request(&mut turns) {
                    None => offered.await,
                    Some((request, sent)) => {
                        slot.send(sent);
                        wire::send(&mut writer, &request).await?;
                    }
                }
            }
            Ok(())
        };
        let receive = async {
            let mut reader = BufReader::new(reader);
            while let Some(sent) = awaited.recv().await {
                resolve(wire::receive(&mut reader).await?, sent)?;
            }
            Ok(())
        };
        tokio::try_join!(send, receive).map(drop)
    }

    /// A request with the oldest batch of each partition, as far as they fit. The partitions take turns.
    fn take_request(&self, turns: &mut VecDeque<(usize, Sequence)>) -> Option<(Vec<u8>, Sent<'_>)> {
        let (mut request, mut sent) = (wire::request(PRODUCE), Sent::new());
        // No transactional id, and `acks=all`.
        request.put_i16(-1);
        request.put_i16(-1);
        request.put_i32(REQUEST_TIMEOUT_MS);
        let (mut by_topic, mut size): (BTreeMap<&str, Vec<_>>, _) = (BTreeMap::new(), 0);
        let (mut queues, mut visited) = (self.queues(), 0);
        for (partition, sequence) in turns.iter_mut() {
            if size >= REQUEST_SIZE {
                break;
            }
            visited += 1;
            if let Some(batch) = queues[*partition].pop_front() {
                size += batch.records.size();
                let it = &self.cluster.partitions()[*partition];
                by_topic.entry(&it.topic).or_default().push((it.index, sequence, batch));
            }
        }
        request.reserve(size + 1024);
        request.put_u32(by_topic.len() as u32);
        for (topic, batches) in by_topic {
            put_string(&mut request, topic);
            request.put_u32(batches.len() as u32);
            for (index, sequence, batch) in batches {
                request.put_i32(index);
                request.put_u32(batch.records.size() as u32);
                batch.records.write(sequence, &mut request);
                self.room.add_permits(batch.cost);
                sent.insert((topic, index), batch.resolver);
            }
        }
        turns.rotate_left(visited);
        (!sent.is_empty()).then(|| (wire::finish(request), sent))
    }
}

/// Gets a producer id and its epoch. A Kafka broker that has just started has none to give yet.
async fn init_producer(stream: &mut Stream) -> io::Result<(i64, i16)> {
    loop {
        let mut request = wire::request(INIT_PRODUCER_ID);
        // No transactional id.
        request.put_i16(-1);
        request.put_i32(REQUEST_TIMEOUT_MS);
        let mut reply = wire::call(stream, request).await?;
        let _throttle_time = reply.i32()?;
        if !reply.skip_code(COORDINATOR_LOAD_IN_PROGRESS) {
            reply.success("get a producer id")?;
            return Ok((reply.i64()?, reply.i16()?));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Resolves the batches of a reply. Fails if any has failed, since later sequences then have a gap.
fn resolve(mut reply: Reply, sent: Sent<'_>) -> io::Result<()> {
    let mut failure = None;
    reply.array(|it| {
        let topic = it.string()?;
        it.array(|it| {
            let (index, code, offset) = (it.i32()?, it.i16()?, it.i64()?);
            let (_append_time, _log_start) = (it.i64()?, it.i64()?);
            let outcome = match code {
                0 => Outcome::Committed {
                    offset: offset.cast_unsigned(),
                    term: 0,
                    durability: Durability::Quorum,
                },
                MESSAGE_TOO_LARGE => Outcome::NotCommitted(NotCommittedReason::RecordTooLarge),
                _ => Outcome::Unknown,
            };
            if code != 0 {
                failure = Some(format!("cannot produce to {topic}-{index}: Kafka error {code}"));
            }
            let resolver = sent.get(&(topic.as_str(), index)).ok_or_else(wire::malformed)?;
            let _ = resolver.0.outcome.set(outcome);
            Ok(())
        })
    })?;
    failure.map_or(Ok(()), |cause| Err(io::Error::other(cause)))
}
