//! `Requests`: adds batching and concurrency to clients that do not batch by themselves.
//!
//! A fixed number of tasks each keep one request in flight. Each request takes all queued records,
//! up to the batch limit.

use std::error::Error;
use std::fmt::Display;
use std::future::Future;
use std::sync::{Arc, Once};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::Map;
use ringwood_bench::target::Target;
use ringwood_net::client::{Durability, Outcome};
use tokio::sync::{Mutex, mpsc, oneshot};

/// A system that stores a batch of records with one request.
pub(crate) trait Store: Clone + Send + Sync + 'static {
    /// Completes when the system reports all records as durable.
    fn store(
        &self,
        records: Vec<Bytes>,
    ) -> impl Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send;
}

/// Limits on concurrency and batch size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    /// Requests in flight at a time.
    pub(crate) request_count_max: usize,
    /// Maximum records per request.
    pub(crate) record_count_max: usize,
}

/// The queue that feeds records to the sending tasks.
#[derive(Debug)]
pub(crate) struct Requests {
    queue: mpsc::UnboundedSender<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    record: Bytes,
    reply: oneshot::Sender<Outcome>,
}

impl Requests {
    /// Spawns the sending tasks on the current runtime. They end when this value is dropped.
    pub(crate) fn new<S: Store>(store: &S, shape: Shape) -> Self {
        let (queue, waiting) = mpsc::unbounded_channel();
        let waiting = Arc::new(Mutex::new(waiting));
        for _ in 0..shape.request_count_max {
            let (store, waiting) = (store.clone(), Arc::clone(&waiting));
            tokio::spawn(send(store, waiting, shape.record_count_max));
        }
        Self { queue }
    }
}

/// One task's loop: sends batches until the queue closes.
async fn send<S: Store>(
    store: S,
    waiting: Arc<Mutex<mpsc::UnboundedReceiver<Waiting>>>,
    record_count_max: usize,
) {
    let mut taken = Vec::new();
    while waiting.lock().await.recv_many(&mut taken, record_count_max).await > 0 {
        let (records, replies): (_, Vec<_>) =
            taken.drain(..).map(|one| (one.record, one.reply)).unzip();
        let outcome = outcome(store.store(records).await);
        for reply in replies {
            // The receiver is gone if the generator has given up and counted the append as unknown.
            let _ = reply.send(outcome);
        }
    }
}

impl Target for Requests {
    type Pending =
        Map<oneshot::Receiver<Outcome>, fn(Result<Outcome, oneshot::error::RecvError>) -> Outcome>;

    async fn offer(&self, _lane: usize, record: Bytes) -> Self::Pending {
        let (reply, pending) = oneshot::channel();
        self.queue.send(Waiting { record, reply }).expect("the sending tasks outlive the queue");
        pending.map(|reply| reply.unwrap_or(Outcome::Unknown))
    }
}

/// Converts a client's result to an `Outcome`. Only the first error is printed, because later ones
/// are usually the same.
pub(crate) fn outcome<T, E: Display>(reply: Result<T, E>) -> Outcome {
    static PRINTED: Once = Once::new();
    match reply {
        Ok(_) => Outcome::Committed { offset: 0, term: 1, durability: Durability::Quorum },
        Err(error) => {
            PRINTED.call_once(|| eprintln!("an append failed: {error}"));
            Outcome::Unknown
        }
    }
}
