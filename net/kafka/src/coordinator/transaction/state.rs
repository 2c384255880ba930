//! One transactional id, and what each request does to it.
//!
//! [`Code::ConcurrentTransactions`] means that the request has to be repeated once the partitions
//! have caught up.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_core::bugs::{self, Bug};
use ringwood_core::id::GroupId;
use ringwood_net::client::TransactionStep;
use serde::{Deserialize, Serialize};

use super::Millis;
use super::finished::ID_OVERHEAD;
use crate::coordinator::offsets::{self, Committed, Partition};
use crate::coordinator::quota::Owner;
use crate::coordinator::table::GROUP_OVERHEAD;
use crate::wire::Code;
use crate::wire::transaction::Producer;

/// A producer gets a new id in place of a higher epoch, as in Kafka.
pub(super) const EPOCH_MAX: i16 = i16::MAX - 1;
/// The memory of a transaction's progress, and of each partition with its step.
const PROGRESS_OVERHEAD: usize = 1408;
const LOG_OVERHEAD: usize = 1024;

/// The names are Kafka's. They appear in responses and in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    Empty,
    Ongoing,
    PrepareCommit,
    PrepareAbort,
    CompleteCommit,
    CompleteAbort,
}

/// What is stored for a transactional id: its producer, and its latest transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::coordinator) struct Transaction {
    pub(super) producer: Producer,
    /// The producer of the next transaction, once the latest has been decided under KIP-890.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<Producer>,
    pub(super) state: State,
    pub(super) timeout: i32,
    pub(super) started_at: Option<Millis>,
    pub(super) changed_at: Millis,
    /// The logs in which it may be open.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) logs: BTreeSet<GroupId>,
    /// What each group gets if it commits.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) offsets: BTreeMap<String, Vec<(Partition, Committed)>>,
    /// The coordinator has aborted it, and the producer needs a new epoch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_fenced: bool,
    /// It has had a second transaction or producer, so it is likely to be used again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_reused: bool,
    /// The producer that asked for this epoch, and may have missed the reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) previous: Option<Producer>,
    /// The latest replaced producer whose last transaction committed. It may have missed the reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) committed: Option<Producer>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Owner,
    /// See [`Init::origin`].
    #[serde(default)]
    pub(super) origin: u32,
    /// The newest connection to this coordinator on which the producer has begun or ended a transaction.
    #[serde(skip)]
    pub(super) connection: u64,
}

/// An InitProducerId request.
#[derive(Clone, Debug)]
pub(super) struct Init {
    pub(super) timeout: i32,
    pub(super) timeout_max: i32,
    /// The sender, if it continues after an error (KIP-360) and does not replace another producer.
    pub(super) expected: Option<Producer>,
    /// An unused producer id.
    pub(super) new_id: i64,
    /// Differs after a restore or a recovery, when the logs may know later epochs than the coordinator.
    pub(super) origin: u32,
    pub(super) owner: Owner,
}

/// What EndTxn needs in order to start a new epoch. The fields are those of [`Init`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Renewal {
    pub(super) new_id: i64,
    pub(super) origin: u32,
}

fn successor(Producer { id, epoch }: Producer, new_id: i64) -> Producer {
    let (id, epoch) = match epoch < EPOCH_MAX {
        true => (id, epoch + 1),
        false => (new_id, 0),
    };
    Producer { id, epoch }
}

impl Transaction {
    pub(super) fn new(init: &Init) -> Self {
        Self {
            producer: Producer { id: init.new_id, epoch: 0 },
            next: None,
            state: State::Empty,
            timeout: init.timeout,
            started_at: None,
            changed_at: 0,
            logs: BTreeSet::new(),
            offsets: BTreeMap::new(),
            is_fenced: false,
            is_reused: false,
            previous: init.expected,
            committed: None,
            owner: init.owner.clone(),
            origin: init.origin,
            connection: 0,
        }
    }

    /// Its memory. That includes what its offsets can add to their groups.
    pub(super) fn size(&self, id: &str) -> usize {
        let progress = self.step().map_or(0, |_| PROGRESS_OVERHEAD + id.len());
        let groups = self.offsets.iter().map(|(name, commits)| {
            let sizes = commits.iter().map(|(key, it)| offsets::size(key, it));
            GROUP_OVERHEAD + name.len() + sizes.sum::<usize>()
        });
        let names = id.len() + self.owner.as_ref().map_or(0, String::len);
        ID_OVERHEAD + names + progress + self.logs.len() * LOG_OVERHEAD + groups.sum::<usize>()
    }

    /// What its logs have to be told. `None` if no transaction is unfinished.
    pub(super) fn step(&self) -> Option<TransactionStep> {
        match self.state {
            State::Ongoing => Some(TransactionStep::Begin),
            State::PrepareCommit => Some(TransactionStep::Commit),
            State::PrepareAbort => Some(TransactionStep::Abort),
            State::Empty | State::CompleteCommit | State::CompleteAbort => None,
        }
    }

    pub(super) fn is_ending(&self) -> bool {
        matches!(self.state, State::PrepareCommit | State::PrepareAbort)
    }

    /// The only producer that may go on.
    pub(super) fn current(&self) -> Producer {
        self.next.unwrap_or(self.producer)
    }

    /// Replaces the latest transaction with a new one.
    fn begin(&mut self, state: State, now: Millis) {
        self.is_reused |= self.state != State::Empty;
        (self.producer, self.next) = (self.current(), None);
        (self.state, self.started_at) = (state, Some(now));
    }

    fn check(&self, producer: Producer) -> Result<(), Code> {
        if producer.id != self.current().id {
            Err(Code::InvalidProducerIdMapping)
        } else if producer.epoch != self.current().epoch || self.is_fenced {
            Err(Code::ProducerFenced)
        } else {
            Ok(())
        }
    }

    /// Starts the next epoch, after the transaction of this one has ended.
    pub(super) fn init(&mut self, init: &Init) -> Result<Producer, Code> {
        match init.expected {
            Some(it) if Some(it) == self.previous => return Ok(self.current()),
            Some(it) if it != self.current() => return Err(Code::ProducerFenced),
            _ => self.fence(),
        }
        if self.is_ending() {
            return Err(Code::ConcurrentTransactions);
        }
        let old = std::mem::replace(self, Self::new(init));
        if old.origin == init.origin {
            self.producer = successor(old.current(), init.new_id);
        }
        self.is_reused = true;
        self.committed = match old.state {
            State::CompleteCommit => Some(old.producer),
            _ => old.committed,
        };
        Ok(self.producer)
    }

    /// Starts a transaction unless one is open, and adds logs to it.
    pub(super) fn add(
        &mut self,
        producer: Producer,
        logs: &BTreeSet<GroupId>,
        now: Millis,
    ) -> Result<(), Code> {
        self.check(producer)?;
        if self.is_ending() {
            return Err(Code::ConcurrentTransactions);
        }
        if self.state != State::Ongoing {
            self.begin(State::Ongoing, now);
        }
        self.logs.extend(logs);
        Ok(())
    }

    pub(super) fn check_ongoing(&self, producer: Producer) -> Result<(), Code> {
        self.check(producer)?;
        let is_ongoing = self.state == State::Ongoing;
        is_ongoing.then_some(()).ok_or(Code::InvalidTxnState)
    }

    pub(super) fn add_offsets(
        &mut self,
        group: &str,
        commits: &BTreeMap<Partition, Committed>,
        order: u64,
    ) {
        let pending = self.offsets.entry(group.into()).or_default();
        pending.retain(|(partition, _)| !commits.contains_key(partition));
        let commits = commits.clone().into_iter();
        pending.extend(commits.map(|(partition, it)| (partition, Committed { order, ..it })));
    }

    /// Decides the outcome.
    pub(super) fn end(&mut self, producer: Producer, commits: bool) -> Result<(), Code> {
        if commits && self.committed == Some(producer) {
            return Ok(());
        }
        self.check(producer)?;
        match (self.state, commits) {
            (State::Ongoing, true) => self.state = State::PrepareCommit,
            (State::Ongoing, false) => self.abort(),
            (State::PrepareCommit | State::CompleteCommit, true)
            | (State::PrepareAbort | State::CompleteAbort, false) => {}
            _ => return Err(Code::InvalidTxnState),
        }
        Ok(())
    }

    /// Decides the outcome, and returns the producer of the next transaction (KIP-890). Its epoch
    /// tells that transaction from this one, so no late request can join it.
    pub(super) fn end_and_renew(
        &mut self,
        producer: Producer,
        commits: bool,
        renewal: Renewal,
        now: Millis,
    ) -> Result<Producer, Code> {
        let is_own = producer == self.producer;
        if let Some(next) = self.next.filter(|_| is_own) {
            let has_committed = matches!(self.state, State::PrepareCommit | State::CompleteCommit);
            return (commits == has_committed).then_some(next).ok_or(Code::InvalidTxnState);
        }
        if commits && self.committed == Some(producer) {
            // It has been replaced, and stays fenced.
            return Ok(producer);
        }
        if is_own && self.is_fenced && self.origin == renewal.origin {
            // Kafka 4.4 answers `INVALID_TXN_STATE`, which ends a Kafka Streams thread (KAFKA-20785).
            if commits {
                return Err(Code::ProducerFenced);
            }
            // It now knows that its transaction was aborted.
            self.is_fenced = false;
        } else {
            self.check(producer)?;
            match (self.state, commits) {
                (State::Ongoing, _) => self.end(producer, commits)?,
                _ if self.is_ending() => return Err(Code::ConcurrentTransactions),
                (_, true) => return Err(Code::InvalidTxnState),
                // A request that would have begun the transaction may still be on its way.
                (_, false) => self.begin(State::CompleteAbort, now),
            }
        }
        self.previous = Some(producer);
        Ok(*self.next.insert(successor(producer, renewal.new_id)))
    }

    fn abort(&mut self) {
        self.state = State::PrepareAbort;
        if !bugs::is_on(Bug::AbortedOffsetsCommitted) {
            self.offsets.clear();
        }
    }

    /// Aborts an open transaction behind its producer's back. The producer must not go on, or the
    /// rest of its transaction would commit as a new one.
    pub(super) fn fence(&mut self) {
        if self.state == State::Ongoing {
            self.abort();
            self.is_fenced = true;
        }
    }

    /// Stops a producer of another origin, whose latest steps may be lost.
    pub(super) fn retire(&mut self) {
        self.fence();
        (self.is_fenced, self.previous) = (true, None);
    }

    /// All logs have the outcome. Returns the offsets that take effect.
    pub(super) fn complete(&mut self) -> BTreeMap<String, Vec<(Partition, Committed)>> {
        self.state = match self.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };
        self.logs.clear();
        std::mem::take(&mut self.offsets)
    }
}
