//! Readers that run concurrently with the append load: their throughput, and when records reach them.
//!
//! They have their own thread and clients, so their CPU time is not charged to the generator. Each
//! reads as fast as it can: it either follows its logs, or repeatedly scans all retained records.
//! A subscriber is a reader that follows all logs. Record contents are not verified.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringwood_core::id::Nanos;
use ringwood_net::client::{Client, FetchError, Record};
use ringwood_net::clock;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::control::Control;
use crate::delivery::Received;
use crate::ledger::Ledger;
pub use crate::reading::{ReadFrom, Reading};
use crate::schedule::Window;
use crate::workload::{STOP_DRAIN, thread_cpu};
use crate::{kafka, stamp};

/// Delay before retrying a failed read.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// How often the end of a run checks whether all records have arrived.
const CHECK_PAUSE: Duration = Duration::from_millis(5);

/// Some readers, and what they read.
#[derive(Clone, Copy, Debug)]
pub enum Group {
    /// So many readers take the logs round-robin, one each.
    Readers(usize, ReadFrom),
    /// So many readers each follow all logs.
    Subscribers(usize),
}

impl Group {
    /// The number of readers.
    #[must_use]
    pub fn count(self) -> usize {
        let (Self::Readers(count, _) | Self::Subscribers(count)) = self;
        count
    }

    fn start(self) -> ReadFrom {
        match self {
            Self::Readers(_, from) => from,
            Self::Subscribers(_) => ReadFrom::End,
        }
    }

    /// The logs of the reader `number`.
    fn logs(self, number: usize, log_count: usize) -> Vec<usize> {
        match self {
            Self::Readers(..) => Vec::from_iter(number.checked_rem(log_count)),
            Self::Subscribers(_) => (0..log_count).collect(),
        }
    }

    /// Only readers that follow are timed.
    fn ledger(self, log_count: usize) -> Option<Arc<Ledger>> {
        let mut counts = vec![0; log_count];
        let logs = (0..self.count()).flat_map(|number| self.logs(number, log_count));
        logs.for_each(|log| counts[log] += 1);
        (self.start() == ReadFrom::End).then(|| Ledger::new(counts).into())
    }
}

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
    ledger: Option<Arc<Ledger>>,
    thread: JoinHandle<Received>,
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
        // The clients tell the number of readers, which only a ledger needs earlier.
        Self::start_native(logs, Group::Readers(0, from), open).await
    }

    /// Like [`start`](Self::start). `open` returns a client for each member of `group`.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_native<E, F>(
        logs: Vec<String>,
        group: Group,
        open: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Self, StartError<E>>
    where
        E: Send + 'static,
        F: Future<Output = Result<Vec<Client>, E>>,
    {
        let ledger = group.ledger(logs.len());
        let sources = async move || {
            let clients = open().await?;
            let sources = clients.iter().enumerate().flat_map(|(number, client)| {
                let own = group.logs(number, logs.len()).into_iter();
                own.map(|log| Source::Native(client.clone(), logs[log].clone(), None))
            });
            Ok((sources.collect(), clients.len()))
        };
        Self::start_sources(group.start(), ledger, sources).await
    }

    /// Like [`start`](Self::start), for readers that use the Kafka protocol.
    ///
    /// # Errors
    /// [`StartError::Thread`].
    pub async fn start_kafka<E: Send + 'static>(
        cluster: &kafka::Cluster,
        group: Group,
    ) -> Result<Self, StartError<E>> {
        let (log_count, from) = (cluster.partitions().len(), group.start());
        let reader = |number| kafka::Reader::new(cluster, group.logs(number, log_count), from);
        let sources = (0..group.count()).map(reader).map(Source::Kafka).collect();
        let open = async move || Ok((sources, group.count()));
        Self::start_sources(from, group.ledger(log_count), open).await
    }

    /// `open` returns the sources, and the number of readers that they belong to.
    async fn start_sources<E, F>(
        from: ReadFrom,
        ledger: Option<Arc<Ledger>>,
        open: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Self, StartError<E>>
    where
        E: Send + 'static,
        F: Future<Output = Result<(Vec<Source>, usize), E>>,
    {
        let (opened, is_open) = oneshot::channel();
        let (until, end) = oneshot::channel();
        let window = Arc::new(OnceLock::new());
        let mut count = Counters {
            window: Arc::clone(&window),
            ledger: ledger.clone(),
            received: Received::default(),
        };
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(StartError::Thread)?;
        let builder = thread::Builder::new().name("readers".into());
        let thread = builder.spawn(move || {
            let tasks = LocalSet::new();
            let (sources, reader_count) = match tasks.block_on(&runtime, async { open().await }) {
                Ok(sources) => sources,
                Err(error) => {
                    let _ = opened.send(Err(error));
                    return Default::default();
                }
            };
            count.received.reading.readers = reader_count;
            let on_ready = Box::new(|| drop(opened.send(Ok(()))));
            run_readers(&runtime, &tasks, sources, from, count, on_ready, end)
        });
        let thread = thread.map_err(StartError::Thread)?;
        let opened = is_open.await.expect("the reader thread does not panic");
        opened.map(|()| Self { window, until, ledger, thread }).map_err(StartError::Open)
    }

    /// Sets the measurement window, which should be that of the append load.
    ///
    /// # Panics
    /// If called twice.
    pub fn count_in(&self, window: Window) {
        self.window.set(window).expect("the window is set only once");
    }

    /// Stops the readers and returns their totals.
    ///
    /// # Panics
    /// If the readers' thread panicked.
    #[must_use]
    pub fn end(self) -> Reading {
        self.join().reading
    }

    /// Where the load generator enters the records that these readers must get, if they follow.
    #[must_use]
    pub fn ledger(&self) -> Option<Arc<Ledger>> {
        self.ledger.clone()
    }

    /// Like [`end`](Self::end), but first waits for the missing records, until none has arrived for `timeout`.
    pub async fn finish(self, timeout: Duration, control: &Control) -> Received {
        let missing = || self.ledger.as_ref().map_or(0, |it| it.missing_count());
        let arrivals = async {
            let (mut count, mut since) = (missing(), Instant::now());
            while count > 0 && since.elapsed() < timeout {
                sleep(CHECK_PAUSE).await;
                if missing() < count {
                    (count, since) = (missing(), Instant::now());
                }
            }
        };
        tokio::select! {
            () = arrivals => {}
            () = async { control.stopped().await; sleep(STOP_DRAIN).await } => {}
        }
        self.join()
    }

    fn join(self) -> Received {
        drop(self.until);
        self.thread.join().expect("readers do not panic")
    }
}

/// What one task reads.
enum Source {
    /// One log, and the offset to begin at.
    Native(Client, String, Option<u64>),
    Kafka(kafka::Reader),
}

impl Source {
    /// Finds the end of its logs, so that it misses no record of a load that begins afterwards.
    async fn seek_end(&mut self, count: &RefCell<Counters>) {
        let on_error = |error: &dyn fmt::Display| count.borrow_mut().on_error(error);
        match self {
            Self::Native(client, log, next) => {
                *next = client.end_offset(log).await.map_err(|it| on_error(&it)).ok();
            }
            Self::Kafka(reader) => reader.seek().await.unwrap_or_else(|it| on_error(&it)),
        }
    }

    /// Retries after errors, and never returns.
    async fn read(self, from: ReadFrom, count: Rc<RefCell<Counters>>) {
        match self {
            Self::Native(client, log, next) => read(client, log, from, next, count).await,
            Self::Kafka(reader) => {
                let add = |it: kafka::Fetched| count.borrow_mut().add(it.count, it.size, it.stamps);
                while let Err(error) = reader.read(add).await {
                    count.borrow_mut().on_error(&error);
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }
}

/// Neither generic nor async, so that this crate compiles the readers. The binary is not optimised.
fn run_readers(
    runtime: &Runtime,
    tasks: &LocalSet,
    mut sources: Vec<Source>,
    from: ReadFrom,
    count: Counters,
    on_ready: Box<dyn FnOnce()>,
    end: oneshot::Receiver<()>,
) -> Received {
    let count = Rc::new(RefCell::new(count));
    let (started, cpu) = (Instant::now(), thread_cpu());
    tasks.block_on(runtime, async {
        if from == ReadFrom::End {
            join_all(sources.iter_mut().map(|it| it.seek_end(&count))).await;
        }
        for source in sources {
            tokio::task::spawn_local(source.read(from, count.clone()));
        }
        on_ready();
        // Completes when `Readers` drops the sender.
        let _ = end.await;
    });
    Received {
        busy_share: (thread_cpu() - cpu).div_duration_f64(started.elapsed()),
        ..count.take().totals(from, clock::now())
    }
}

async fn read(
    client: Client,
    log: String,
    from: ReadFrom,
    mut next: Option<u64>,
    count: Rc<RefCell<Counters>>,
) {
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
    let end = match (from, *next) {
        (ReadFrom::End, Some(next)) => next,
        _ => client.end_offset(log).await?,
    };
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

#[derive(Default)]
struct Counters {
    window: Arc<OnceLock<Window>>,
    ledger: Option<Arc<Ledger>>,
    received: Received,
}

impl Counters {
    fn on_records(&mut self, records: &[Record]) {
        let size = records.iter().map(|it| it.bytes.len() as u64).sum();
        let stamps = records.iter().filter_map(|it| stamp::planned_at(&it.bytes));
        self.add(records.len() as u64, size, stamps);
    }

    fn add(&mut self, count: u64, size: u64, stamps: impl IntoIterator<Item = Nanos>) {
        let (now, received) = (clock::now(), &mut self.received);
        for planned in stamps {
            if self.ledger.as_ref().is_some_and(|it| it.on_arrived(planned)) {
                received.latencies.record(now.since(planned));
            }
        }
        if self.window.get().is_some_and(|it| it.measures(now)) {
            received.reading.records += count;
            received.reading.bytes += size;
        }
    }

    fn on_error(&mut self, error: &dyn fmt::Display) {
        let reading = &mut self.received.reading;
        reading.errors += 1;
        reading.first_error.get_or_insert(error.to_string());
    }

    /// A missing record counts as if it arrived `now`.
    fn totals(self, from: ReadFrom, now: Nanos) -> Received {
        let mut received = self.received;
        for (planned, count) in self.ledger.iter().flat_map(|it| it.missing()) {
            received.latencies.record_many(now.since(planned), count);
            received.missing_count += count;
        }
        // A run can end before its window does.
        let span_s = self.window.get().map_or(f64::INFINITY, |window| {
            let span = now.min(window.until).since(window.measured_from);
            span.0.max(1) as f64 / 1e9
        });
        let rate = |count: u64| (count as f64 / span_s * 10.0).round() / 10.0;
        let reading = &mut received.reading;
        (reading.records_per_s, reading.bytes_per_s) = (rate(reading.records), rate(reading.bytes));
        reading.from = match from {
            ReadFrom::Start => "start".into(),
            ReadFrom::End => "end".into(),
        };
        received
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram::Share;

    #[test]
    fn a_record_that_never_arrived_counts_with_its_age() {
        let readers = Group::Readers(4, ReadFrom::End);
        for (group, owed_count) in [(readers, 1), (Group::Subscribers(4), 4)] {
            let ledger = group.ledger(3).unwrap();
            ledger.open(Window::new(Nanos(0), Duration::ZERO, Duration::from_secs(1)));
            ledger.on_acked(1, Nanos::from_millis(500));
            let (ledger, now) = (Some(ledger), Nanos::from_millis(3_000));
            let all = Counters { ledger, ..Counters::default() }.totals(ReadFrom::End, now);
            assert_eq!([all.missing_count, all.latencies.count()], [owed_count; 2]);
            assert_eq!(all.latencies.at(Share::P50).unwrap().0 / 10_000_000, 250);
        }
    }
}
