//! Runs the cleaners of the compacted logs that this node leads.
//!
//! They share one thread and take turns, so the node holds one table of keys at most. The thread starts
//! with the cluster's first compacted log.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use ringwood_core::compaction::{Cleaner, Error, Host, Policy};
use ringwood_core::id::GroupId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{Control, Shared, TIMEOUT};
use crate::client::compacted::Cause;
use crate::client::{ClientBuilder, FetchError, loopback};
use crate::clock;
use crate::disk::disk_space;
use crate::notices::Notices;
use crate::threading::AbortOnPanic;

/// The pause between two looks at a log, or [`PAUSE_PER_LOG`] for each log if that is longer.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_PER_LOG: Duration = Duration::from_millis(10);
/// The pause after a failure doubles this often.
const BACKOFF_COUNT_MAX: u32 = 8;
/// Fewer failures in a row are usual during an election, and are not reported.
const REPORTED_FAILURE_COUNT: u32 = 3;
/// The thread yields its core to those of the shards.
const NICENESS: i32 = 10;
/// A run rests once it has worked this long, for as long again.
const WORK_MIN: Duration = Duration::from_millis(2);
/// Time spent waiting for an election needs no rest.
const REST_MAX: Duration = Duration::from_millis(100);

struct Cleaners {
    shared: Arc<Shared>,
    builder: ClientBuilder,
    dir: PathBuf,
    notices: Notices,
}

struct Turn {
    cleaner: Cleaner,
    failure_count: u32,
    retry_at: Instant,
}

struct Node<'a> {
    dir: &'a Path,
    working_since: Cell<Instant>,
}

/// Dropping it stops the thread.
struct Running(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Control {
    /// Never ends.
    pub(super) async fn clean(&self) {
        let mut published = self.shared.published.subscribe();
        let has_kept = published.wait_for(|it| it.logs.values().any(|log| log.kept.is_some()));
        let _ = has_kept.await.map(drop);
        loop {
            let cleaners = Cleaners {
                shared: Arc::clone(&self.shared),
                builder: loopback::own_client(self.setup.listening, &self.setup.security),
                dir: self.setup.dir.clone(),
                notices: self.setup.notices.clone(),
            };
            match cleaners.start() {
                Ok(_running) => std::future::pending().await,
                Err(error) => {
                    let text = format!("cannot start the thread that compacts logs: {error}");
                    self.setup.notices.report(text);
                    sleep(10 * TIMEOUT).await;
                }
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Cleaners {
    fn start(self) -> std::io::Result<Running> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let (stop, stopped) = oneshot::channel();
        let (started, result) = std::sync::mpsc::channel();
        let thread = std::thread::Builder::new().name("cleaner".into());
        let thread = thread.spawn(move || {
            let _abort = AbortOnPanic;
            // A runtime cannot be dropped on the caller's thread, so it is built here.
            let runtime = match runtime.enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(error)),
            };
            drop(started);
            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS);
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = self.run() => {}
                }
            });
            runtime.shutdown_background();
        })?;
        let running = Running(Some((stop, thread)));
        result.recv().map_or(Ok(running), Err)
    }

    async fn run(&self) {
        let client = loop {
            match self.builder.clone().connect().await {
                Ok(client) => break client,
                Err(_) => sleep(PAUSE_MIN).await,
            }
        };
        let mut turns: BTreeMap<GroupId, Turn> = BTreeMap::new();
        loop {
            sleep(PAUSE_MIN.max(PAUSE_PER_LOG * turns.len() as u32)).await;
            let led = self.shared.leaderships.groups();
            turns.retain(|group, _| led.contains(group));
            for group in led {
                let log = self.shared.published.borrow().logs.get(&group).cloned();
                let Some(log) = log.filter(|it| it.kept.is_some()) else {
                    continue;
                };
                let logs = client.compacted(&log.name);
                let Some(logs) = logs.filter(|it| it.is_of(Some(group))) else {
                    continue;
                };
                let turn = turns.entry(group).or_insert_with(|| Turn {
                    cleaner: Cleaner::new(clock::random_u64()),
                    failure_count: 0,
                    retry_at: Instant::now(),
                });
                if turn.retry_at > Instant::now() {
                    continue;
                }
                let node = Node {
                    dir: &self.dir,
                    working_since: Cell::new(Instant::now()),
                };
                let result = turn.cleaner.step(&logs, &node, &Policy::of(&log)).await;
                if let Some(cause) = turn.on_result(result) {
                    let text = format!("cannot compact log {}: {cause}; retrying", log.name);
                    self.notices.report(text);
                }
            }
        }
    }
}

impl Turn {
    /// Returns a cause that the operator should know.
    fn on_result(&mut self, result: Result<(), Error<Cause>>) -> Option<String> {
        let cause = match result {
            Ok(())
            | Err(Error::Overtaken | Error::Request(Cause::Fetch(FetchError::UnknownLog))) => {
                self.failure_count = 0;
                return None;
            }
            Err(Error::Malformed) => "its kept log holds foreign records".into(),
            Err(Error::NoRoom(size)) => {
                format!(
                    "it needs about {} MiB of free disk space",
                    size.div_ceil(1 << 20)
                )
            }
            Err(Error::Request(cause)) => cause.to_string(),
        };
        self.retry_at =
            Instant::now() + PAUSE_MIN * (1 << self.failure_count.min(BACKOFF_COUNT_MAX));
        self.failure_count += 1;
        (self.failure_count >= REPORTED_FAILURE_COUNT).then_some(cause)
    }
}

impl Host for Node<'_> {
    fn now(&self) -> u64 {
        let since_1970 = SystemTime::UNIX_EPOCH.elapsed();
        since_1970.map_or(0, |it| it.as_millis() as u64)
    }

    fn room(&self) -> u64 {
        disk_space(self.dir).map_or(u64::MAX, |(available, _)| available)
    }

    async fn pause(&self) {
        let worked = self.working_since.get().elapsed();
        if worked >= WORK_MIN {
            sleep(worked.min(REST_MAX)).await;
            self.working_since.set(Instant::now());
        }
    }
}
