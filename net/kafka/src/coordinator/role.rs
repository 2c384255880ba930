//! The coordinator's loop, which applies timeouts and writes changes to the log.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ringwood_core::clocks::TimeBounds;
use ringwood_core::id::Nanos;
use ringwood_core::topology::era_of;
use ringwood_net::LeadershipWatch;
use ringwood_net::client::AppendError;
use ringwood_net::client::admin::LogOptions;
use ringwood_net::clock;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, watch};
use tokio::time::{sleep, timeout, timeout_at};

use super::consumer::Topics;
use super::edit::EDIT_LEASE;
use super::election::{COORDINATOR_TTL, STAND_IN_DELAY, await_lease};
use super::outdated::Horizon;
use super::store::{self, LOG, Origin, Reader, Writer};
use super::table::{Groups, Sweep};
use super::transaction;
use crate::cluster::Cluster;
use crate::metrics::Counters;
use crate::options::Options;
use crate::server_log::ServerLog;
use crate::wire::Code;

/// How often the timeouts of members and transactions are checked.
const TICK: Duration = Duration::from_millis(100);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A lack of memory, and the timeouts of transactions, are logged at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Bytes of offsets that have been read, and wait until they are durable.
const READ_SIZE_MAX: usize = 8 << 20;
/// How long a request waits for its transaction. Then the client has to send it again.
const TRANSACTION_WAIT: Duration = Duration::from_secs(2);
/// A node that has just started waits this long for its peers' clocks, and looks this often.
const CLOCKS_WAIT: Duration = Duration::from_secs(2);
const CLOCKS_PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Standby,
    Loading,
    Active {
        token: u64,
        /// The entries of the backlog that are committed.
        durable_count: u64,
    },
}

/// Only that of the first thread runs.
pub(crate) struct Coordinator {
    pub(super) cluster: Rc<Cluster>,
    pub(super) options: Options,
    pub(super) counters: Arc<Counters>,
    pub(super) log: Arc<ServerLog>,
    pub(super) leadership: LeadershipWatch,
    pub(super) topics: RefCell<Topics>,
    role: watch::Sender<Role>,
    /// When it began to take the role over.
    began_at: Cell<Option<Instant>>,
    /// The last known time of the log's replicas, and when that was.
    dates: Cell<Option<(TimeBounds, Nanos)>>,
    pub(super) groups: RefCell<Groups>,
    /// Signalled when a request waits for the loop.
    work: Notify,
    /// Signalled when transactions may have steps to send.
    pub(super) stepping: Notify,
    read_memory: Semaphore,
}

/// Something that is done at most once in an interval.
struct Periodic {
    interval: Duration,
    done_at: Option<Instant>,
}

impl Periodic {
    fn every(interval: Duration) -> Self {
        let done_at = None;
        Self { interval, done_at }
    }

    fn is_due(&mut self, now: Instant) -> bool {
        self.done_at.take_if(|at| now - *at >= self.interval);
        let is_due = self.done_at.is_none();
        self.done_at.get_or_insert(now);
        is_due
    }
}

impl Coordinator {
    pub(crate) fn new(
        cluster: Rc<Cluster>,
        options: Options,
        counters: Arc<Counters>,
        log: Arc<ServerLog>,
        leadership: LeadershipWatch,
    ) -> Self {
        Self {
            cluster,
            options,
            counters,
            log,
            leadership,
            topics: RefCell::default(),
            role: watch::Sender::default(),
            began_at: Cell::default(),
            dates: Cell::default(),
            groups: RefCell::default(),
            work: Notify::new(),
            stepping: Notify::new(),
            read_memory: Semaphore::new(READ_SIZE_MAX),
        }
    }

    /// Ends at the first failure, after which the state in memory may differ from the log. Returns whether
    /// a later token has fenced the log.
    pub(super) async fn run_coordinator(&self, token: u64, reader: Option<Reader>) -> bool {
        self.expect_role();
        let write = async {
            let writer = self.load_groups(token, reader).await?;
            Some(self.write_groups(token, writer).await)
        };
        tokio::select! {
            biased;
            error = write => matches!(error, Some(Err(AppendError::StaleToken { .. }))),
            () = self.send_steps(token) => false,
            () = self.serve_aborts() => false,
            () = self.report_losses() => false,
        }
    }

    /// Drops the groups, which fails the requests that wait.
    pub(super) fn stop_coordinating(&self) {
        self.counters.is_coordinator.store(0, Ordering::Relaxed);
        self.role.send_replace(Role::Standby);
        self.began_at.take();
        self.groups.take();
        self.publish_sizes(&Groups::default());
    }

    async fn write_groups(&self, token: u64, mut writer: Writer) -> Result<(), AppendError> {
        let Coordinator { role, groups, work, stepping, .. } = self;
        let client = self.cluster.client().with_token(token);
        let [mut tick, mut sweep, mut notice] =
            [TICK, SWEEP_INTERVAL, WARNING_INTERVAL].map(Periodic::every);
        let mut warnings = [WARNING_INTERVAL; 2].map(Periodic::every);
        let mut durable_count = 0;
        groups.borrow_mut().transactions.set_position(writer.end_offset);
        groups.borrow_mut().resume_transactions(Instant::now());
        loop {
            groups.borrow_mut().time = transaction::now();
            groups.borrow_mut().on_durable(durable_count, Instant::now());
            stepping.notify_one();
            role.send_replace(Role::Active { token, durable_count });
            if writer.is_idle(&groups.borrow()) {
                let _ = timeout(TICK, work.notified()).await;
            }
            let now = Instant::now();
            if tick.is_due(now) {
                groups.borrow_mut().expire_members(now);
                self.read_clocks();
                let expired = groups.borrow_mut().expire_transactions(self.dates(), now);
                if let Some(id) = expired.first().filter(|_| notice.is_due(now)) {
                    self.log.warn(format_args!(
                        "transactional id {id:?} exceeded its transaction.timeout.ms; \
                         its transaction is aborted"
                    ));
                }
            }
            if sweep.is_due(now) {
                self.sweep_groups(now);
            }
            self.report_refusals(&mut warnings, now);
            let batch = writer.next_batch(&mut groups.borrow_mut());
            let taken_count = groups.borrow().backlog.taken_count();
            if taken_count > durable_count || !batch.is_empty() {
                store::append(&client, token, batch).await?;
            }
            durable_count = taken_count;
            groups.borrow_mut().transactions.set_position(writer.end_offset);
            let trim_offset = writer.take_trim_offset(&groups.borrow());
            if let Some(offset) = trim_offset
                // With a token, it could wait for the catalog.
                && client.with_token(0).trim(LOG, offset).await.is_err()
            {
                return Ok(());
            }
        }
    }

    /// Continues from what `reader` has read before the takeover.
    async fn load_groups(&self, token: u64, reader: Option<Reader>) -> Option<Writer> {
        let (client, counters) = (self.cluster.client(), &self.counters);
        if client.log_id(LOG).is_none() {
            // A cluster without groups does not get the log.
            self.work.notified().await;
            let _ = client.create_logs([LOG], LogOptions::default()).await;
            client.refresh().await.ok()?;
            // If another node becomes its leader, that takes over before a client has settled here.
            let _ = timeout(STAND_IN_DELAY, self.leadership.until_leads(LOG, true)).await;
            self.began_at.set(Some(Instant::now()));
        }
        await_lease(client, EDIT_LEASE, |editor| editor.is_none()).await;
        client.fence(LOG, token).await.ok()?;
        let origin = self.log_origin();
        let reader = reader.filter(|it| it.origin == origin);
        let reader = reader.unwrap_or_else(|| Reader::new(origin));
        let (mut groups, writer) = reader.finish(client, &counters.takeover_bytes).await.ok()?;
        // Otherwise the offsets of a new topic would look like those of a deleted one.
        client.refresh().await.ok()?;
        let began = Instant::now();
        while self.read_clocks().is_none() && began.elapsed() < client.with_distance(CLOCKS_WAIT) {
            sleep(CLOCKS_PAUSE).await;
        }
        groups.usage.limit = self.options.group_memory;
        groups.transactions.usage.limit = self.options.transaction_memory;
        groups.retire_producers(self.origin());
        groups.take_over(Instant::now(), COORDINATOR_TTL);
        self.groups.replace(groups);
        let time = self.began_at.get()?.elapsed();
        self.log.inform(format_args!(
            "this node coordinates groups and transactions; the takeover took {} ms",
            time.as_millis()
        ));
        counters.takeovers.fetch_add(1, Ordering::Relaxed);
        counters.is_coordinator.store(1, Ordering::Relaxed);
        Some(writer)
    }

    /// Updates [`Coordinator::dates`], unless the clocks are unknown.
    fn read_clocks(&self) -> Option<()> {
        let (topology, now) = (self.cluster.topology(), clock::now());
        let log = topology.logs.get(&self.cluster.client().log_id(LOG)?)?;
        self.dates.set(Some((self.cluster.clocks().log_bounds(&log.voters)?, now)));
        Some(())
    }

    pub(super) fn log_origin(&self) -> Origin {
        Origin {
            log: self.cluster.client().log_id(LOG),
            restored_end: self.cluster.restores(LOG).last().map_or(0, |it| it.offset),
        }
    }

    /// Identifies the cluster, and the number of its recoveries.
    pub(super) fn origin(&self) -> u32 {
        self.cluster.id().0 as u32 ^ era_of(self.cluster.topology().revision) as u32
    }

    fn sweep_groups(&self, now: Instant) {
        let topology = self.cluster.topology();
        let mut groups = self.groups.borrow_mut();
        let dates = self.dates();
        let count = groups.sweep_transactions(dates);
        self.counters.forgotten_ids.fetch_add(count as u64, Ordering::Relaxed);
        self.publish_sizes(&groups);
        groups.sweep(&Sweep {
            now,
            dates,
            retention: self.options.offset_retention,
            is_deleted: &|log| topology.is_deleted(log),
        });
    }

    fn publish_sizes(&self, groups: &Groups) {
        let (counters, ids) = (&self.counters, &groups.transactions);
        let ages = ids.ages(self.now());
        let (open_count, age_max) = (ages.len(), ages.max().unwrap_or(0) / 1000);
        for (counter, value) in [
            (&counters.group_memory, groups.size()),
            (&counters.group_memory_max, self.options.group_memory),
            (&counters.id_memory, ids.usage.total()),
            (&counters.id_memory_max, self.options.transaction_memory),
            (&counters.ids, ids.count()),
            (&counters.open_transactions, open_count),
            (&counters.oldest_transaction_age, age_max as usize),
        ] {
            counter.store(value as u64, Ordering::Relaxed);
        }
    }

    fn report_refusals(&self, warnings: &mut [Periodic; 2], now: Instant) {
        let groups = &mut *self.groups.borrow_mut();
        let (group_fix, id_fix) = (
            "delete unused groups, set --kafka-offset-retention, or raise --kafka-group-memory",
            "raise --kafka-transaction-memory",
        );
        let ids = &mut groups.transactions;
        let rooms = [
            (groups.refusal.take(), &groups.usage, "groups", group_fix),
            (ids.refusal.take(), &ids.usage, "transactional ids", id_fix),
        ];
        for ((refusal, usage, what, fix), warning) in rooms.into_iter().zip(warnings) {
            let Some(refusal) = refusal.filter(|_| warning.is_due(now)) else {
                continue;
            };
            let user = refusal.owner.map(|name| format!(" for user {name}"));
            self.log.warn(format_args!(
                "{} cannot grow{}: {what} use {} of {} MiB of memory; {fix}",
                refusal.subject,
                user.unwrap_or_default(),
                usage.total().div_ceil(1 << 20),
                usage.limit >> 20,
            ));
        }
    }

    /// Nothing expires by its date until the clocks are known.
    fn dates(&self) -> TimeBounds {
        match self.dates.get() {
            Some((dates, at)) => dates.after(clock::now().since(at)),
            None => TimeBounds::unknown(transaction::now().cast_unsigned()),
        }
    }

    /// The date of a change to a transaction.
    pub(super) fn now(&self) -> i64 {
        self.dates().latest().cast_signed()
    }

    /// From now on, requests wait for the groups.
    pub(super) fn expect_role(&self) {
        if self.role.send_replace(Role::Loading) == Role::Standby {
            self.began_at.set(Some(Instant::now()));
        }
    }

    /// Waits while the groups are loading. Returns the token under which this listener coordinates.
    pub(super) async fn await_groups(&self) -> Result<u64, Code> {
        let mut roles = self.role.subscribe();
        if *roles.borrow() == Role::Loading {
            self.work.notify_one();
            let loaded = roles.wait_for(|role| *role != Role::Loading);
            let _ = timeout(COORDINATOR_TTL, loaded).await;
        }
        match *roles.borrow() {
            Role::Standby => Err(Code::NotCoordinator),
            Role::Loading => Err(Code::CoordinatorLoadInProgress),
            Role::Active { token, .. } => Ok(token),
        }
    }

    /// Like [`Self::with`], for a request that changes nothing.
    pub(super) async fn peek<T>(&self, read: impl FnOnce(&Groups) -> T) -> Result<T, Code> {
        self.with(|groups| Ok(read(groups))).await
    }

    /// Waits until a request may hold a copy of this many bytes during [`Self::with`].
    pub(super) async fn reserve(&self, size: usize) -> SemaphorePermit<'_> {
        let permit = self.read_memory.acquire_many(size.min(READ_SIZE_MAX) as u32);
        permit.await.expect("it is never closed")
    }

    /// Reads or changes the groups. Then waits until the state that it saw is durable, and the log has
    /// confirmed that no other coordinator had taken over.
    pub(super) async fn with<T>(
        &self,
        access: impl FnOnce(&mut Groups) -> Result<T, Code>,
    ) -> Result<T, Code> {
        let own_token = self.await_groups().await?;
        self.groups.borrow_mut().time = transaction::now();
        self.update_horizon();
        let result = access(&mut self.groups.borrow_mut());
        self.groups.borrow_mut().backlog.add_probe();
        let needed = self.groups.borrow().backlog.added_count();
        let mut roles = self.role.subscribe();
        loop {
            match *roles.borrow_and_update() {
                Role::Active { token, durable_count } if token == own_token => {
                    if durable_count >= needed {
                        return result;
                    }
                }
                _ => return Err(Code::NotCoordinator),
            }
            self.work.notify_one();
            let _ = roles.changed().await;
        }
    }

    fn update_horizon(&self) {
        let (topology, known) = (self.cluster.topology(), &mut self.groups.borrow_mut().horizon);
        known.take_if(|it| it.0 != topology.revision);
        known.get_or_insert_with(|| (topology.revision, Horizon::of(&topology)));
    }

    /// Repeats a request for a transactional id while it has to wait. The result may depend on
    /// changes that are not durable.
    pub(super) async fn repeat<T>(
        &self,
        id: &str,
        mut request: impl FnMut(&mut Groups) -> Result<T, Code>,
    ) -> Result<T, Code> {
        let deadline =
            tokio::time::Instant::now() + self.cluster.client().with_distance(TRANSACTION_WAIT);
        loop {
            self.await_groups().await?;
            let result = request(&mut self.groups.borrow_mut());
            let (changes, is_storing) = {
                let transactions = &self.groups.borrow().transactions;
                (transactions.watch(id), transactions.is_storing(id))
            };
            let (Err(Code::ConcurrentTransactions), Some(mut changes)) = (&result, changes) else {
                return result;
            };
            if is_storing {
                self.work.notify_one();
            }
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return result;
            }
        }
    }

    /// Holds back a result that has just been derived from the groups, until they are durable and
    /// known to have been up to date.
    pub(super) async fn confirm<T>(&self, result: Result<T, Code>) -> Result<T, Code> {
        if let Err(code) = result
            && (code.is_retriable() || code == Code::ConcurrentTransactions)
        {
            return result;
        }
        self.with(|_| result).await
    }

    /// Runs a request for a transactional id to its end.
    pub(super) async fn transact<T>(
        &self,
        id: &str,
        request: impl FnMut(&mut Groups) -> Result<T, Code>,
    ) -> Result<T, Code> {
        let result = self.repeat(id, request).await;
        self.confirm(result).await
    }
}
