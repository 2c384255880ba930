//! Runs the cleaners of the compacted logs that this node leads.
//!
//! They share one thread and take turns, so the node holds one table of keys at most. The thread starts
//! with the cluster's first compacted log.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use ringwood_core::catalog::Catalog;
use ringwood_core::clocks::TimeBounds;
use ringwood_core::compaction::{Cleaner, Error, Host, Logs, Policy};
use ringwood_core::id::{GroupId, Nanos, NodeId};
use ringwood_core::lease::BACKUP_LEASE;
use ringwood_core::topology::{Log, Settings};
use tokio::time::{Instant, sleep};

use super::{Control, Shared, TIMEOUT};
use crate::client::progress::Links;
use crate::client::{Cause, Client, ClientBuilder, FetchError, loopback};
use crate::clock;
use crate::disk::disk_space;
use crate::notices::Notices;
use crate::security::Security;
use crate::threading::{TaskThread, lock};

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
/// A step ends within this time after the log's settings or its leader have changed.
const CANCEL_PAUSE: Duration = Duration::from_millis(100);
/// A run leaves this much of a disk free, for the headers of its blocks and for other logs.
const SPARE_SIZE: u64 = 16 << 20;
/// The replicas are asked for their free space this often, and get this long to answer.
const ROOM_AGE_MAX: Duration = Duration::from_secs(1);
const ROOM_WAIT_MAX: Duration = Duration::from_millis(300);
/// The backlog is measured once in this many pauses.
const BACKLOG_PAUSE_COUNT: u32 = 3;

/// The state of compaction in the logs that a node leads.
#[derive(Clone, Debug, Default)]
pub struct Compaction {
    /// The records of each log that no run has covered, the most first.
    pub backlogs: Arc<[(String, u64)]>,
    /// The steps that have failed since the node started.
    pub failure_count: u64,
    /// The logs whose last step failed.
    pub failing: BTreeSet<GroupId>,
}

/// What the cleaners share with the node's other threads.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// See [`BACKUP_LEASE`].
    is_paused: AtomicBool,
    settings: Mutex<Settings>,
    progress: Mutex<Compaction>,
}

impl State {
    pub(super) fn follow(&self, catalog: &Catalog) {
        let is_paused = catalog.leases().get(BACKUP_LEASE).is_some();
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    pub(super) fn confirm_settings(&self, revision: u64) {
        *lock(&self.settings) = Settings::Needs(revision);
    }

    pub(crate) fn progress(&self) -> Compaction {
        lock(&self.progress).clone()
    }
}

struct Cleaners {
    shared: Arc<Shared>,
    builder: ClientBuilder,
    dir: PathBuf,
    notices: Notices,
    security: Security,
    links: Links,
}

struct Turn {
    cleaner: Cleaner,
    policy: Policy,
    failure_count: u32,
    /// Steps in a row that lacked disk space.
    shortage_count: u32,
    retry_at: Instant,
}

struct Node<'a> {
    dir: &'a Path,
    client: &'a Client,
    links: &'a Links,
    voters: &'a [NodeId],
    /// The time when the step began, also on the monotonic clock.
    began: (TimeBounds, Nanos),
    /// The free bytes that a majority of them has, and when they said so.
    quorum_room: Cell<Option<(u64, Instant)>>,
    working_since: Cell<Instant>,
}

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
                security: self.setup.security.clone(),
                links: self.links.clone(),
            };
            match TaskThread::start("cleaner", || cleaners.run()) {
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

impl Cleaners {
    async fn run(self) {
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS);
        let client = loop {
            match self.builder.clone().connect().await {
                Ok(client) => break client,
                Err(_) => sleep(PAUSE_MIN).await,
            }
        };
        tokio::join!(self.take_turns(&client), self.measure(&client));
    }

    /// It runs beside the turns, because the backlog grows most while they are slow or paused.
    async fn measure(&self, client: &Client) {
        loop {
            let mut backlogs = Vec::new();
            for group in self.shared.leaderships.groups() {
                let log = self.shared.published.borrow().logs.get(&group).cloned();
                if let Some(log) = log.filter(|it| it.compaction.is_on() && it.restoring.is_none())
                    && let Some(logs) = client.compacted(&log.name, group)
                    && let Ok(Ok(offsets)) = self.links.wait(TIMEOUT, logs.offsets(false)).await
                {
                    // The last record always stays in the main log.
                    let count = offsets.stored.end.saturating_sub(offsets.stored.start + 1);
                    backlogs.push((log.name.clone(), count));
                }
            }
            backlogs.sort_by_key(|it| Reverse(it.1));
            let pause = PAUSE_MIN.max(PAUSE_PER_LOG * backlogs.len() as u32);
            lock(&self.shared.cleaning.progress).backlogs = backlogs.into();
            sleep(BACKLOG_PAUSE_COUNT * pause).await;
        }
    }

    async fn take_turns(&self, client: &Client) {
        let mut turns: BTreeMap<GroupId, Turn> = BTreeMap::new();
        loop {
            sleep(PAUSE_MIN.max(PAUSE_PER_LOG * turns.len() as u32)).await;
            let led = self.shared.leaderships.groups();
            turns.retain(|group, _| led.contains(group));
            lock(&self.shared.cleaning.progress).failing.retain(|it| turns.contains_key(it));
            for group in led
                .into_iter()
                .take_while(|_| !self.shared.cleaning.is_paused.load(Ordering::Relaxed))
            {
                let log = self.current_log(group);
                let Some(log) = log.filter(|it| it.kept.is_some() && it.restoring.is_none()) else {
                    continue;
                };
                let Some(logs) = client.compacted(&log.name, group) else {
                    continue;
                };
                let policy = Policy::of(&log);
                let turn = turns.entry(group).or_insert_with(|| Turn {
                    cleaner: Cleaner::new(clock::random_u64()),
                    policy,
                    failure_count: 0,
                    shortage_count: 0,
                    retry_at: Instant::now(),
                });
                if std::mem::replace(&mut turn.policy, policy) == policy
                    && turn.retry_at > Instant::now()
                {
                    continue;
                }
                let now = clock::now();
                let Some(dates) = self.security.clocks().log_bounds(&log.voters) else {
                    continue;
                };
                let node = Node {
                    began: (dates, now),
                    dir: &self.dir,
                    client,
                    links: &self.links,
                    voters: &log.voters,
                    quorum_room: Cell::new(None),
                    working_since: Cell::new(Instant::now()),
                };
                let result = tokio::select! {
                    result = turn.cleaner.step(&logs, &node, &policy) => result,
                    () = self.await_change(group, policy) => continue,
                };
                if let Some(cause) = turn.on_result(result) {
                    let text = format!("cannot compact log {}: {cause}; retrying", log.name);
                    self.notices.report(text);
                }
                let mut state = lock(&self.shared.cleaning.progress);
                if turn.failure_count + turn.shortage_count > 0 {
                    state.failure_count += 1;
                    state.failing.insert(group);
                } else {
                    state.failing.remove(&group);
                }
            }
        }
    }

    /// `None` also while the node lacks a revision that may have changed the log's settings.
    fn current_log(&self, group: GroupId) -> Option<Arc<Log>> {
        let announced = self.security.freshness().state().access_revision;
        let settings = lock(&self.shared.cleaning.settings).with_announced(announced);
        let topology = self.shared.published.borrow();
        topology.logs.get(&group).cloned().filter(|_| settings.may_delete(topology.revision))
    }

    /// Ends once this node does not lead the log, or the log may have another policy.
    async fn await_change(&self, group: GroupId, policy: Policy) {
        let current = || self.current_log(group).map(|it| Policy::of(&it));
        loop {
            sleep(CANCEL_PAUSE).await;
            if current() != Some(policy) || !self.shared.leaderships.leads(group) {
                return;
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
                (self.failure_count, self.shortage_count) = (0, 0);
                return None;
            }
            Err(Error::Malformed) => "its kept log holds foreign records".into(),
            Err(Error::NoRoom(size)) => {
                // Retention goes on, so there is no pause, and the report is repeated only rarely.
                self.shortage_count += 1;
                let count = self.shortage_count;
                let mib = (size + SPARE_SIZE).div_ceil(1 << 20);
                return (count % (1 << BACKOFF_COUNT_MAX) == REPORTED_FAILURE_COUNT).then(|| {
                    format!("it needs {mib} MiB of free disk space on a majority of its replicas, including the leader")
                });
            }
            Err(Error::Request(cause)) => cause.to_string(),
        };
        self.retry_at =
            Instant::now() + PAUSE_MIN * (1 << self.failure_count.min(BACKOFF_COUNT_MAX));
        self.failure_count += 1;
        (self.failure_count >= REPORTED_FAILURE_COUNT).then_some(cause)
    }
}

impl Node<'_> {
    /// The free bytes that a majority of the voters has. One that does not answer sets no limit.
    async fn ask_voters(&self) -> u64 {
        let ask = async |node: &NodeId| {
            let disk = self.links.wait(ROOM_WAIT_MAX, self.client.node_disk(*node)).await;
            disk.ok().flatten().map_or(u64::MAX, |it| it.available)
        };
        let mut rooms = join_all(self.voters.iter().map(ask)).await;
        rooms.sort_unstable();
        rooms.iter().rev().nth(rooms.len() / 2).map_or(u64::MAX, |it| *it)
    }
}

impl Host for Node<'_> {
    fn dates(&self) -> TimeBounds {
        let (dates, at) = self.began;
        dates.after(clock::now().since(at))
    }

    async fn room(&self) -> u64 {
        let recent = self.quorum_room.get().filter(|(_, at)| at.elapsed() < ROOM_AGE_MAX);
        let (of_quorum, at) = match recent {
            Some(known) => known,
            None => (self.ask_voters().await, Instant::now()),
        };
        self.quorum_room.set(Some((of_quorum, at)));
        let own = disk_space(self.dir).map_or(u64::MAX, |(available, _)| available);
        own.min(of_quorum).saturating_sub(SPARE_SIZE)
    }

    async fn pause(&self) {
        let worked = self.working_since.get().elapsed();
        if worked >= WORK_MIN {
            sleep(worked.min(REST_MAX)).await;
            self.working_since.set(Instant::now());
        }
    }
}
