//! Readers that run concurrently with the append load, and their throughput.
//!
//! They have their own thread and clients, so their CPU time is not charged to the generator. Each
//! reads one log as fast as it can: it either tails the log, or repeatedly scans all retained
//! records. Record contents are not verified.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringwood_core::id::Nanos;
use ringwood_net::client::{Client, FetchError, Record};
use ringwood_net::clock;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::histogram::Latencies;
pub use crate::reading::{ReadFrom, Reading};
use crate::schedule::Window;
use crate::{kafka, stamp};

/// Delay before retrying a failed read.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// Why the readers could not start.
#[derive(Debug)]
pub enum StartError<E> {
    /// Their thread or runtime could not be created.
    Thread(io::Error),
    /// Their clients could not be opened.
    Open(E),
}

/// A handle to running readers.
#[derive(Debug)]
pub struct Readers {
    /// The measurement window, once `count_in` has set it.
    window: Arc<OnceLock<Window>>,
    /// Dropping this stops the readers.
    until: oneshot::Sender<()>,
    thread: JoinHandle<(Reading, Latencies)>,
}

impl Readers {
    /// Starts one reader for each client that `open` returns, and assigns `logs` round-robin. They
    /// read at once, but count nothing until [`Readers::count_in`] is called.
    ///
    /// # Errors
    /// [`StartError`]; no reader is running then.
    pub async fn start<E, F>(
        logs: Vec<String>,
        from: ReadFrom,
        open: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Self, StartError<E>>
    where
        E: Send + 'static,
        F: Future<Output = Result<Vec<Client>, E>>,
    {
        let sources = async move || {
            let logs = logs.into_iter().cycle();
            let clients = open().await?.into_iter().zip(logs);
            Ok(clients
                .map(|(client, log)| Source::Native(client, log))
                .collect())
        };
        Self::start_sources(from, sources).await
    }

    /// Like [`start`](Self::start), for `count` readers that use the Kafka protocol.
    ///
    /// # Errors
    /// [`StartError::Thread`].
    #[doc(hidden)]
    pub async fn start_kafka<E: Send + 'static>(
        cluster: &kafka::Cluster,
        count: usize,
        from: ReadFrom,
    ) -> Result<Self, StartError<E>> {
        let sources = (0..count).map(|number| Source::Kafka(kafka::Reader::new(cluster, number)));
        let sources = sources.collect();
        Self::start_sources(from, async move || Ok(sources)).await
    }

    async fn start_sources<E, F>(
        from: ReadFrom,
        open: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Self, StartError<E>>
    where
        E: Send + 'static,
        F: Future<Output = Result<Vec<Source>, E>>,
    {
        let (opened, is_open) = oneshot::channel();
        let (until, end) = oneshot::channel();
        let window = Arc::new(OnceLock::new());
        let counted = Arc::clone(&window);
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(StartError::Thread)?;
        let builder = thread::Builder::new().name("readers".into());
        let thread = builder.spawn(move || {
            let tasks = LocalSet::new();
            let sources = match tasks.block_on(&runtime, async { open().await }) {
                Ok(sources) => sources,
                Err(error) => {
                    let _ = opened.send(Err(error));
                    return Default::default();
                }
            };
            let _ = opened.send(Ok(()));
            run_readers(&runtime, &tasks, sources, from, counted, end)
        });
        let thread = thread.map_err(StartError::Thread)?;
        let opened = is_open.await.expect("the reader thread does not panic");
        opened
            .map(|()| Self {
                window,
                until,
                thread,
            })
            .map_err(StartError::Open)
    }

    /// Sets the measurement window, which should be that of the append load.
    ///
    /// # Panics
    /// If called twice.
    pub fn count_in(&self, window: Window) {
        self.window
            .set(window)
            .expect("the window is set only once");
    }

    /// Stops the readers and returns their totals.
    ///
    /// # Panics
    /// If the readers' thread panicked.
    #[must_use]
    pub fn end(self) -> Reading {
        self.end_timed().0
    }

    /// Like [`end`](Self::end). Also gives the delivery times of stamped records.
    #[doc(hidden)]
    #[must_use]
    pub fn end_timed(self) -> (Reading, Latencies) {
        drop(self.until);
        self.thread.join().expect("readers do not panic")
    }
}

/// What one reader reads.
enum Source {
    Native(Client, String),
    Kafka(kafka::Reader),
}

/// Neither generic nor async, so that this crate compiles the readers. The binary is not optimised.
fn run_readers(
    runtime: &Runtime,
    tasks: &LocalSet,
    sources: Vec<Source>,
    from: ReadFrom,
    window: Arc<OnceLock<Window>>,
    end: oneshot::Receiver<()>,
) -> (Reading, Latencies) {
    tasks.block_on(runtime, read_all(sources, from, window, end))
}

async fn read_all(
    sources: Vec<Source>,
    from: ReadFrom,
    window: Arc<OnceLock<Window>>,
    end: oneshot::Receiver<()>,
) -> (Reading, Latencies) {
    let count = Rc::new(RefCell::new(Counters {
        window,
        delivery: Latencies::default(),
        reading: Reading {
            readers: sources.len(),
            from: match from {
                ReadFrom::Start => "start".into(),
                ReadFrom::End => "end".into(),
            },
            ..Reading::default()
        },
    }));
    for source in sources {
        spawn_reader(source, from, count.clone());
    }
    // Completes when `Readers` drops the sender.
    let _ = end.await;
    let count = count.borrow();
    (count.totals(), count.delivery.clone())
}

/// Not async or generic, so that this crate compiles the read loop. The binary is less optimised.
fn spawn_reader(source: Source, from: ReadFrom, count: Rc<RefCell<Counters>>) {
    match source {
        Source::Native(client, log) => tokio::task::spawn_local(read(client, log, from, count)),
        Source::Kafka(reader) => tokio::task::spawn_local(read_kafka(reader, from, count)),
    };
}

async fn read_kafka(mut reader: kafka::Reader, from: ReadFrom, count: Rc<RefCell<Counters>>) {
    let add = |it: kafka::Fetched| count.borrow_mut().add(it.count, it.size, it.stamps);
    while let Err(error) = reader.read(from, add).await {
        count.borrow_mut().on_error(&error);
        sleep(ERROR_PAUSE).await;
    }
}

/// One reader's loop, which retries after errors and never returns.
async fn read(client: Client, log: String, from: ReadFrom, count: Rc<RefCell<Counters>>) {
    let mut next = None;
    loop {
        let ended = match read_from_next(&client, &log, from, &mut next, &count).await {
            Ok(()) => continue,
            Err(FetchError::Trimmed { first_offset }) => {
                next = Some(first_offset);
                continue;
            }
            Err(error) => error,
        };
        count.borrow_mut().on_error(&ended);
        sleep(ERROR_PAUSE).await;
    }
}

/// Reads from `next`, or else from the position that `from` names. Returns `Ok` only after a full
/// scan with `ReadFrom::Start`.
async fn read_from_next(
    client: &Client,
    log: &str,
    from: ReadFrom,
    next: &mut Option<u64>,
    count: &RefCell<Counters>,
) -> Result<(), FetchError> {
    let end = client.end_offset(log).await?;
    let begin = next.unwrap_or(match from {
        ReadFrom::Start => 0,
        ReadFrom::End => end,
    });
    let mut tail = client.tail(log, begin);
    loop {
        let records = tail.next_batch().await?;
        count.borrow_mut().on_records(&records);
        *next = Some(tail.offset());
        if from == ReadFrom::Start && tail.offset() >= end {
            *next = None;
            return Ok(());
        }
    }
}

struct Counters {
    window: Arc<OnceLock<Window>>,
    reading: Reading,
    /// From sending a stamped record until a reader had it.
    delivery: Latencies,
}

impl Counters {
    fn on_records(&mut self, records: &[Record]) {
        let size = records.iter().map(|it| it.bytes.len() as u64).sum();
        let stamps = records.iter().filter_map(|it| stamp::sent_at(&it.bytes));
        self.add(records.len() as u64, size, stamps);
    }

    fn add(&mut self, count: u64, size: u64, stamps: impl IntoIterator<Item = Nanos>) {
        let now = clock::now();
        let Some(window) = self.window.get() else {
            return;
        };
        for sent in stamps.into_iter().filter(|sent| window.measures(*sent)) {
            self.delivery.record(now.since(sent));
        }
        if window.measures(now) {
            self.reading.records += count;
            self.reading.bytes += size;
        }
    }

    fn on_error(&mut self, error: &impl fmt::Display) {
        self.reading.errors += 1;
        self.reading.first_error.get_or_insert(error.to_string());
    }

    fn totals(&self) -> Reading {
        // A run can end before its window does.
        let span_s = self.window.get().map_or(f64::INFINITY, |window| {
            let span = clock::now().min(window.until).since(window.measured_from);
            span.0.max(1) as f64 / 1e9
        });
        let rate = |count: u64| (count as f64 / span_s * 10.0).round() / 10.0;
        Reading {
            records_per_s: rate(self.reading.records),
            bytes_per_s: rate(self.reading.bytes),
            ..self.reading.clone()
        }
    }
}
