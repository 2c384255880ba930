//! All transactional ids. Every change passes through here, so that it is charged, queued for the
//! log, and sent to the partitions once it is durable.
//!
//! An id has one change on its way to the log at a time. A request that has to wait for that, or for
//! the partitions, fails with [`Code::ConcurrentTransactions`], and is repeated after
//! [`Transactions::watch`]. Any other result may be reported only once the backlog is durable.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Instant;

use ringwood_core::clocks::TimeBounds;
use ringwood_core::id::GroupId;
use ringwood_core::limits::{RECORD_SIZE_MAX, TRANSACTION_COUNT_MAX};
use ringwood_net::client::{Ticket, TransactionStep};
use tokio::sync::watch;

use super::Millis;
use super::finished::Finished;
use super::state::{Init, Renewal, State, Transaction};
use crate::coordinator::offsets::{Committed, Offsets, Partition};
use crate::coordinator::quota::Usage;
use crate::coordinator::record;
use crate::coordinator::table::{Groups, NAME_SIZE_MAX, Refusal};
use crate::security::access::is_older;
use crate::wire::Code;
use crate::wire::group::Caller;
use crate::wire::transaction::{Producer, Sender};

const HOUR: Millis = 3_600_000;
/// Kafka's default.
pub(super) const IDLE_LIFETIME: Millis = 7 * 24 * HOUR;
/// Applies while memory is short, because some programs use a new id for each transaction.
pub(super) const IDLE_LIFETIME_MIN: Millis = HOUR;
/// The ids that one sweep visits.
const SWEEP_COUNT: usize = 8192;
/// The producers whose deferred commit is remembered.
const DEFERRED_COUNT_MAX: usize = 1024;
/// Leaves room for the fields that a decision adds.
const GROWN_RECORD_SIZE_MAX: usize = RECORD_SIZE_MAX - 1024;
/// What [`Groups::update`] fails with if a transaction cannot grow.
const NO_ROOM: Code = Code::PolicyViolation;
const WAIT: Code = Code::ConcurrentTransactions;
/// What [`Transactions::check_order`] fails with.
pub(super) const LATE: Code = Code::NetworkException;

#[derive(Debug, Default)]
pub(in crate::coordinator) struct Transactions {
    /// Each id is in one of these two.
    unfinished: BTreeMap<String, Transaction>,
    finished: Finished,
    /// The origins that any id has had, which saves a takeover from visiting all of them.
    origins: BTreeSet<u32>,
    pub(in crate::coordinator) usage: Usage,
    /// The last request that was refused for lack of memory.
    pub(in crate::coordinator) refusal: Option<Refusal>,
    /// The ids with an unfinished transaction, or with a change that is not durable.
    active: BTreeMap<String, Progress>,
    /// The latter, each with the count at which the backlog has taken its change.
    storing: VecDeque<(u64, String)>,
    /// The logs of all unfinished transactions.
    log_count: usize,
    /// Their memory.
    unfinished_size: usize,
    ticket_count: u64,
    /// The steps that are ready to be sent.
    pub(super) steps: Vec<Step>,
    /// See [`Self::defers_commit`].
    deferred: VecDeque<Producer>,
    /// The last id that the sweep has visited.
    swept: Option<String>,
}

#[derive(Debug, Default)]
struct Progress {
    is_storing: bool,
    /// When this coordinator first checked the timeout of the open transaction.
    watched_since: Option<Instant>,
    /// The logs that still need the step of the present state.
    unsent: BTreeSet<GroupId>,
    /// The logs to which it is on its way, with its ticket.
    sent: BTreeMap<GroupId, u64>,
    changed: watch::Sender<()>,
}

/// One attempt to open or end a transaction in a log. The log refuses it once it has seen a higher
/// ticket, so an attempt that has been given up cannot take effect after a later one.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) id: String,
    pub(super) log: GroupId,
    pub(super) producer: Producer,
    pub(super) kind: TransactionStep,
    pub(super) ticket: u64,
}

impl Transactions {
    /// The log is committed up to `end`. Later tickets say so, which lets a backup cut all logs at one point.
    pub(in crate::coordinator) fn set_position(&mut self, end: u64) {
        self.ticket_count = self.ticket_count.max(Ticket::counter_at(end));
    }

    pub(in crate::coordinator) fn count(&self) -> usize {
        self.unfinished.len() + self.finished.len()
    }

    /// The age of each unfinished transaction.
    pub(in crate::coordinator) fn ages(
        &self,
        now: Millis,
    ) -> impl ExactSizeIterator<Item = Millis> {
        self.unfinished.values().map(move |it| (now - it.started_at.unwrap_or(now)).max(0))
    }

    pub(super) fn get(&self, id: &str) -> Option<Cow<'_, Transaction>> {
        let unfinished = self.unfinished.get(id).map(Cow::Borrowed);
        unfinished.or_else(|| self.finished.get(id).map(Cow::Owned))
    }

    fn put(&mut self, id: &str, transaction: Transaction) {
        match transaction.step() {
            Some(_) => drop(self.unfinished.insert(id.into(), transaction)),
            None => self.finished.insert(id, &transaction),
        }
    }

    /// The ids that follow `id`, or all of them, in order.
    pub(in crate::coordinator) fn after(
        &self,
        id: Option<&str>,
    ) -> impl Iterator<Item = (&str, Cow<'_, Transaction>)> {
        let start = id.map_or(Bound::Unbounded, Bound::Excluded);
        let unfinished = self.unfinished.range::<str, _>((start, Bound::Unbounded));
        let (mut unfinished, mut finished) =
            (unfinished.peekable(), self.finished.after(id).peekable());
        std::iter::from_fn(move || {
            let other = finished.peek().map(|it| it.0);
            match unfinished.next_if(|it| other.is_none_or(|other| it.0.as_str() < other)) {
                Some((id, it)) => Some((id.as_str(), Cow::Borrowed(it))),
                None => finished.next().map(|(id, it)| (id, Cow::Owned(it))),
            }
        })
    }

    /// Signals when a request that had to wait may succeed. `None` if it waits for other ids.
    pub(in crate::coordinator) fn watch(&self, id: &str) -> Option<watch::Receiver<()>> {
        Some(self.active.get(id)?.changed.subscribe())
    }

    pub(in crate::coordinator) fn is_storing(&self, id: &str) -> bool {
        self.active.get(id).is_some_and(|it| it.is_storing)
    }

    /// The groups and partitions whose offsets depend on the outcome of a transaction.
    pub(in crate::coordinator) fn pending_offsets(
        &self,
    ) -> impl Iterator<Item = (&str, &Partition)> {
        let groups = self.unfinished.values().flat_map(|it| &it.offsets);
        groups.flat_map(|(name, all)| all.iter().map(move |(it, _)| (name.as_str(), it)))
    }

    /// The id whose transaction a log has open for a producer, if the coordinator knows it.
    pub(super) fn find(&self, log: GroupId, producer: Producer) -> Option<String> {
        let mut all = self.unfinished.iter();
        let found = all.find(|(_, it)| it.producer == producer && it.logs.contains(&log));
        found.map(|(id, _)| id.clone())
    }

    /// Refuses a request that its producer has given up on, by continuing on a newer connection.
    /// Before KIP-890, requests do not name their transaction, so it could otherwise end the next one.
    fn check_order(&mut self, sender: &Sender, connection: u64) -> Result<(), Code> {
        let found = self.get(&sender.id);
        match found.filter(|it| it.current() == sender.producer) {
            Some(it) if is_older(connection, it.connection) => return Err(LATE),
            Some(it) if it.connection != connection => {
                let mut it = it.into_owned();
                it.connection = connection;
                self.put(&sender.id, it);
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether a producer has to repeat a commit for which it has no transaction; it does once.
    ///
    /// The Java client looks for unsent batches before it takes its lock, so a commit can overtake all batches
    /// of its transaction. It sends them before it repeats the commit.
    pub(super) fn defers_commit(&mut self, producer: Producer) -> bool {
        let is_new = !self.deferred.contains(&producer);
        if is_new {
            self.deferred.truncate(DEFERRED_COUNT_MAX - 1);
            self.deferred.push_front(producer);
        }
        is_new
    }

    /// Waits while a decided transaction is open in some log.
    pub(super) fn check_ended(&self, id: &str) -> Result<(), Code> {
        match self.unfinished.get(id).is_some_and(Transaction::is_ending) {
            true => Err(WAIT),
            false => Ok(()),
        }
    }
}

impl Groups {
    /// Replaces what is known of an id, and accounts for it. It is neither limited nor queued.
    pub(in crate::coordinator) fn restore_transaction(
        &mut self,
        id: &str,
        new: Option<Transaction>,
    ) {
        for offsets in new.iter().flat_map(|it| it.offsets.values()) {
            self.raise_order(offsets);
        }
        let table = &mut self.transactions;
        let old = table.unfinished.remove(id).or_else(|| table.finished.remove(id));
        if let Some(old) = &old {
            table.usage.adjust(&old.owner, old.size(id), 0);
            table.log_count -= old.logs.len();
            table.unfinished_size -= old.step().map_or(0, |_| old.size(id));
        }
        match new.as_ref().filter(|it| it.step().is_some()) {
            None => drop(table.active.remove(id)),
            Some(new) => {
                let progress = table.active.entry(id.into()).or_default();
                match old.filter(|it| it.state == new.state) {
                    Some(old) => progress.unsent.extend(new.logs.difference(&old.logs)),
                    None => {
                        (progress.unsent, progress.sent) = (new.logs.clone(), BTreeMap::new());
                        progress.watched_since = None;
                    }
                }
            }
        }
        if let Some(new) = new {
            table.usage.adjust(&new.owner, 0, new.size(id));
            table.log_count += new.logs.len();
            table.unfinished_size += new.step().map_or(0, |_| new.size(id));
            table.origins.insert(new.origin);
            table.put(id, new);
        }
    }

    /// Queues a change that has to be durable before anything depends on it.
    fn store(&mut self, id: &str, mut new: Transaction, now: Millis) -> Result<(), Code> {
        new.changed_at = now;
        let (table, record) = (&self.transactions, record::transaction(id, Some(&new)));
        let old = table.get(id).map(|it| (it.size(id), it.logs.len()));
        let (old_size, old_log_count) = old.unwrap_or_default();
        let growth = new.size(id).saturating_sub(old_size);
        // Transactions keep the eighth that new ids leave them, also after the limit has been lowered.
        let is_reserved = old.is_some() && table.unfinished_size + growth <= table.usage.limit / 8;
        if growth > 0 && !is_reserved && !table.usage.allows(&new.owner, 0, growth, old.is_none()) {
            let (subject, owner) = (format!("transactional id {id:?}"), new.owner);
            self.transactions.refusal = Some(Refusal { subject, owner });
            return Err(NO_ROOM);
        }
        if new.state == State::Ongoing && record.len() > GROWN_RECORD_SIZE_MAX {
            return Err(NO_ROOM);
        }
        let added_logs = new.logs.len().saturating_sub(old_log_count);
        if added_logs > 0 && table.log_count + added_logs > TRANSACTION_COUNT_MAX {
            return Err(WAIT);
        }
        self.restore_transaction(id, Some(new));
        self.backlog.add_record(record);
        let table = &mut self.transactions;
        table.active.entry(id.into()).or_default().is_storing = true;
        table.storing.push_back((self.backlog.added_count(), id.into()));
        Ok(())
    }

    /// Runs a request on an id, and stores what it has changed.
    fn update<T>(
        &mut self,
        id: &str,
        now: Millis,
        request: impl FnOnce(&mut Transaction) -> Result<T, Code>,
    ) -> Result<T, Code> {
        check_id(id)?;
        if self.transactions.is_storing(id) {
            return Err(WAIT);
        }
        let old = self.transactions.get(id).ok_or(Code::InvalidProducerIdMapping)?;
        let mut new = Transaction::clone(&old);
        let result = request(&mut new);
        if *old != new {
            self.store(id, new, now)?;
        }
        result
    }

    pub(super) fn init_producer(
        &mut self,
        id: &str,
        init: &Init,
        now: Millis,
    ) -> Result<Producer, Code> {
        check_id(id)?;
        if !(1..=init.timeout_max).contains(&init.timeout) {
            return Err(Code::InvalidTransactionTimeout);
        }
        if self.transactions.get(id).is_some() {
            return self.update(id, now, |it| it.init(init));
        }
        // The id has been forgotten, and with it whether another producer had replaced this one.
        if init.expected.is_some() {
            return Err(Code::ProducerFenced);
        }
        let new = Transaction::new(init);
        let producer = new.producer;
        self.store(id, new, now).map(|()| producer)
    }

    /// Succeeds once the transaction is durable and open in these logs. That result may be reported
    /// at once. A request without a `connection` belongs to KIP-890.
    pub(super) fn add_to_transaction(
        &mut self,
        sender: &Sender,
        connection: Option<u64>,
        logs: &BTreeSet<GroupId>,
        now: Millis,
    ) -> Result<(), Code> {
        if let Some(connection) = connection {
            self.transactions.check_order(sender, connection)?;
        }
        self.update(&sender.id, now, |it| it.add(sender.producer, logs, now))?;
        let progress = &self.transactions.active[&sender.id];
        let is_waiting = |log| progress.unsent.contains(log) || progress.sent.contains_key(log);
        match progress.is_storing || logs.iter().any(is_waiting) {
            true => Err(WAIT),
            false => Ok(()),
        }
    }

    pub(super) fn add_transaction_offsets(
        &mut self,
        sender: &Sender,
        caller: &Caller,
        commits: &BTreeMap<Partition, Committed>,
        now: Millis,
    ) -> Result<(), Code> {
        let is_member = match self.by_name.get(&caller.group) {
            Some(group) => group.membership.check_transactional_commit(caller, commits.keys()),
            None if caller.group.len() > NAME_SIZE_MAX => Err(Code::InvalidGroupId),
            None if caller.generation >= 0 => Err(Code::IllegalGeneration),
            None => Ok(()),
        };
        // The end of the transaction cannot be refused, so the group must have room now.
        let owner = self.transactions.get(&sender.id).and_then(|it| it.owner.clone());
        let none = Offsets::default();
        let growth = self.offsets(&caller.group).unwrap_or(&none).growth(commits);
        let is_member = is_member.and_then(|()| {
            let has_room = self.has_room(&caller.group, &owner, growth);
            has_room.then_some(()).ok_or(NO_ROOM)
        });
        let order = self.order + 1;
        let result = self.update(&sender.id, now, |it| {
            it.check_ongoing(sender.producer).and(is_member)?;
            it.add_offsets(&caller.group, commits, order);
            Ok(())
        });
        result.map_err(|code| match code {
            NO_ROOM => Code::InvalidCommitOffsetSize,
            code => code,
        })
    }

    /// Deleted offsets do not return when a transaction that had sent them commits.
    pub(in crate::coordinator) fn drop_pending_offsets(
        &mut self,
        group: &str,
        is_deleted: impl Fn(&Partition) -> bool,
    ) {
        let changed = self.transactions.unfinished.iter().filter_map(|(id, old)| {
            let mut pending = old.offsets.get(group)?.clone();
            pending.retain(|(partition, _)| !is_deleted(partition));
            let mut new = old.clone();
            match pending.is_empty() {
                true => new.offsets.remove(group),
                false => new.offsets.insert(group.into(), pending),
            };
            (new != *old).then(|| (id.clone(), new))
        });
        for (id, new) in Vec::from_iter(changed) {
            self.backlog.add_record(record::transaction(&id, Some(&new)));
            self.restore_transaction(&id, Some(new));
        }
    }

    pub(super) fn end_transaction(
        &mut self,
        sender: &Sender,
        connection: u64,
        commits: bool,
        now: Millis,
    ) -> Result<(), Code> {
        self.transactions.check_order(sender, connection)?;
        self.update(&sender.id, now, |it| it.end(sender.producer, commits))
    }

    pub(super) fn end_and_renew(
        &mut self,
        sender: &Sender,
        commits: bool,
        renewal: Renewal,
        now: Millis,
    ) -> Result<Producer, Code> {
        let end = |it: &mut Transaction| it.end_and_renew(sender.producer, commits, renewal, now);
        self.update(&sender.id, now, end)
    }

    /// Aborts the open transaction of this producer, if it has one.
    pub(super) fn fence_producer(
        &mut self,
        id: &str,
        producer: Producer,
        now: Millis,
    ) -> Result<(), Code> {
        self.update(id, now, |it| {
            if it.producer == producer {
                it.fence();
            }
            Ok(())
        })
    }

    /// Fences the loaded producers of other origins. Every coordinator does this, so it need not be stored.
    pub(in crate::coordinator) fn retire_producers(&mut self, origin: u32) {
        if self.transactions.origins.iter().all(|it| *it == origin) {
            return;
        }
        let others = self.transactions.after(None).filter(|(_, it)| it.origin != origin);
        for id in Vec::from_iter(others.map(|(id, _)| id.to_owned())) {
            let mut it = self.transactions.get(&id).expect("it is listed").into_owned();
            it.retire();
            self.restore_transaction(&id, Some(it));
        }
    }

    /// Continues the transactions that were loaded from the log.
    pub(in crate::coordinator) fn resume_transactions(&mut self, now: Instant) {
        for id in Vec::from_iter(self.transactions.active.keys().cloned()) {
            self.advance(&id, now);
        }
    }

    /// This many entries of the backlog are committed.
    pub(in crate::coordinator) fn on_durable(&mut self, count: u64, now: Instant) {
        while let Some((at, _)) = self.transactions.storing.front()
            && *at <= count
            && let Some((_, id)) = self.transactions.storing.pop_front()
        {
            let progress = self.transactions.active.get_mut(&id);
            progress.expect("it is storing").is_storing = false;
            self.advance(&id, now);
        }
    }

    /// A step that is not known to be done is sent again. One for a deleted log counts as done.
    pub(super) fn on_step(&mut self, step: &Step, is_done: bool, now: Instant) {
        let progress = self.transactions.active.get_mut(&step.id);
        if let Some(progress) = progress.filter(|it| it.sent.get(&step.log) == Some(&step.ticket)) {
            progress.sent.remove(&step.log);
            if !is_done {
                progress.unsent.insert(step.log);
            }
            self.advance(&step.id, now);
        }
    }

    /// Sends the steps that are due, and completes a transaction that needs no more.
    fn advance(&mut self, id: &str, now: Instant) {
        let table = &mut self.transactions;
        let Some(progress) = table.active.get_mut(id).filter(|it| !it.is_storing) else {
            return;
        };
        let Some(transaction) = table.unfinished.get(id) else {
            return drop(table.active.remove(id));
        };
        let kind = transaction.step().expect("it is unfinished");
        for log in std::mem::take(&mut progress.unsent) {
            table.ticket_count += 1;
            progress.sent.insert(log, table.ticket_count);
            table.steps.push(Step {
                id: id.into(),
                log,
                producer: transaction.producer,
                kind,
                ticket: table.ticket_count,
            });
        }
        if progress.sent.is_empty() {
            progress.changed.send_replace(());
            if transaction.is_ending() {
                self.complete(id, now);
            }
        }
    }

    /// Nothing waits for these records: without them, the next coordinator repeats the steps. The
    /// offsets go first, so the transaction keeps them until the group has them.
    fn complete(&mut self, id: &str, now: Instant) {
        let mut transaction = self.transactions.unfinished[id].clone();
        for (group, mut commits) in transaction.complete() {
            let current = |partition: &Partition| self.offsets(&group)?.all().get(partition);
            commits.retain(|(partition, it)| current(partition).is_none_or(|old| it.follows(old)));
            self.set_offsets(&group, &transaction.owner, commits, now);
        }
        self.backlog.add_record(record::transaction(id, Some(&transaction)));
        self.restore_transaction(id, Some(transaction));
    }

    /// Aborts the transactions that have exceeded their timeout, and returns their ids.
    pub(in crate::coordinator) fn expire_transactions(
        &mut self,
        dates: TimeBounds,
        now: Instant,
    ) -> Vec<String> {
        let (mut due, latest) = (Vec::new(), dates.latest().cast_signed());
        for (id, it) in &mut self.transactions.unfinished {
            if it.started_at.is_some_and(|at| dates.is_future(at.cast_unsigned())) {
                it.started_at = Some(latest);
            }
            // Readers wait for the transaction, so it also ends while the clocks disagree.
            let progress = self.transactions.active.get_mut(id).expect("it is unfinished");
            let watched = now - *progress.watched_since.get_or_insert(now);
            let deadline = it.started_at.map(|at| at + Millis::from(it.timeout));
            let is_late = deadline <= Some(dates.earliest().cast_signed())
                || watched.as_millis() as Millis >= it.timeout.into();
            if it.state == State::Ongoing && is_late {
                due.push((id.clone(), it.producer));
            }
        }
        due.retain(|(id, producer)| self.fence_producer(id, *producer, latest).is_ok());
        due.into_iter().map(|(id, _)| id).collect()
    }

    /// Visits the next few ids, and forgets those that have been idle for long. Returns how many.
    pub(in crate::coordinator) fn sweep_transactions(&mut self, dates: TimeBounds) -> usize {
        let (now, mut misdated) = (dates.earliest().cast_signed(), Vec::new());
        let table = &mut self.transactions;
        let (start, mut expired) = (table.swept.take(), Vec::new());
        for (count, (id, it)) in (1..=SWEEP_COUNT).zip(table.finished.after(start.as_deref())) {
            // An id that was used only once goes first.
            let eighths = if it.is_reused { 7 } else { 6 };
            let lifetime = match table.usage.exceeds(&it.owner, eighths) {
                true => IDLE_LIFETIME_MIN,
                false => IDLE_LIFETIME,
            };
            if now - it.changed_at >= lifetime && !table.active.contains_key(id) {
                expired.push(id.to_owned());
            } else if dates.is_future(it.changed_at.cast_unsigned()) {
                misdated.push(id.to_owned());
            }
            if count == SWEEP_COUNT {
                table.swept = Some(id.into());
            }
        }
        let latest = dates.latest().cast_signed();
        for id in misdated {
            // If the id is busy, a later sweep corrects it.
            _ = self.update(&id, latest, |it| {
                it.changed_at = latest;
                Ok(())
            });
        }
        for id in &expired {
            self.restore_transaction(id, None);
            self.backlog.add_record(record::transaction(id, None));
        }
        expired.len()
    }
}

pub(super) fn check_id(id: &str) -> Result<(), Code> {
    let is_valid = (1..=NAME_SIZE_MAX).contains(&id.len());
    is_valid.then_some(()).ok_or(Code::InvalidRequest)
}
