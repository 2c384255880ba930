//! Client requests: appends, fetches and trims, and retention.
//!
//! An append is acknowledged only by the leadership that accepted it, once its block is committed.

mod absent;
mod admission;
mod append;
mod capacity;
mod cold;
mod conditions;
mod expiry;
mod fetch;
mod fragments;
mod import;
mod readmission;
mod repeats;
mod retries;
mod subscriptions;
mod throttle;
mod tier;
mod transactions;
mod trim;
mod upload;

pub(super) use absent::RequestKind;

use std::collections::{BTreeMap, VecDeque};

use super::common::{Context, Slot, SlotMap};
use super::reader::{FetchRequest, Reader, ReaderState};
use super::replicas::{Group, Replicas, ReplicasState};
use super::storage::{Storage, StorageState};
use crate::bugs::{self, Bug};
use crate::fitness::FAULT_AFTER;
use crate::id::Offset;
use crate::id::{ConnectionId, GroupId, Index, Nanos, NodeId, Term};
use crate::topology::Settings;
use admission::Admission;
pub use cold::{ColdRead, ColdResult};
use conditions::Confirmed;
use expiry::{Expiry, Votes};
pub use fetch::DeferredReply;
use readmission::Readmissions;
use retries::{Ack, Retries};
use tier::TierWork;
use trim::TrimWait;
use upload::Uploads;

/// The delay that a busy shard suggests before a retry.
const RETRY_AFTER_US: u32 = 5_000;

/// The pending requests of one log. The fields keep their order: a commit looks at those up to `uploads`.
#[derive(Debug, Default)]
#[repr(C)]
struct Waiters {
    /// Appends of this leadership that wait for their commit, by ascending index.
    acks: VecDeque<Ack>,
    /// The log's start when its trimmed blocks were last dropped from the read cache.
    cache_start: Offset,
    tier: Option<Box<TierWork>>,
    /// Long polls at the end of the log.
    waiting: Vec<FetchRequest>,
    trimming: Vec<TrimWait>,
    retried: Retries,
    delayed: throttle::DelayedAcks,
    uploads: Uploads,
    readmissions: Readmissions,
    /// Linearizable fetches that wait for a quorum, by read id.
    reading: BTreeMap<u64, FetchRequest>,
    /// Replies to appends that wait for a quorum, by read id.
    confirming: BTreeMap<u64, (Ack, Confirmed)>,
    expiry: Expiry,
    imported: import::Fragments,
    /// The last block without records that this leader wrote for a client.
    control: Index,
    /// The end offset at the last eviction of idle producers.
    swept_end: Offset,
}

#[derive(Debug, Default)]
pub(super) struct RequestsState {
    logs: SlotMap<Waiters>,
    throttle: throttle::Throttle,
    /// The log of the latest append.
    last_appended: Option<Slot>,
    /// The logs whose uploads may hold fragments.
    upload_holders: Vec<Slot>,
    next_read: u64,
    admission: Admission,
    pub(super) archive_alarms: Vec<String>,
    pub(super) outsider_alarms: Vec<String>,
    pub(super) certificate_alarm: Option<String>,
    /// Tiered logs that have committed a block in this turn, and so may propose their next change.
    committed_tiers: Vec<GroupId>,
    pub(super) votes: Votes,
    /// When retention is next checked.
    retention_at: Nanos,
    /// What the node has read of the catalog since its start.
    pub(super) settings: Settings,
    /// What retention waits for, and since when.
    outdated: Option<(Settings, Nanos)>,
    /// When idle producers are next evicted.
    sweep_at: Nanos,
    /// Appends refused because the journal was full.
    refused_full_count: u64,
    /// The node is shutting down, and refuses appends and trims.
    is_stopping: bool,
}

impl RequestsState {
    pub(super) fn add_group(&mut self, slot: Slot) {
        self.logs.insert(slot, Waiters::default());
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.last_appended.take_if(|it| *it == slot);
        if let Some(mut log) = self.logs.remove(slot) {
            self.throttle.forget(slot, &mut log.delayed, None);
        }
    }

    pub(super) fn outdated_alarm(&self, now: Nanos) -> Option<String> {
        let (awaited, since) = self.outdated?;
        (now.since(since) >= FAULT_AFTER).then(|| {
            let step = match awaited {
                Settings::Unconfirmed => "read the catalog, which needs a quorum".into(),
                Settings::Needs(revision) => format!("stored catalog revision {revision}"),
            };
            format!("outdated settings: retention and compaction wait until this node has {step}")
        })
    }

    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) fn end_turn(&mut self) {
        self.admission.end_turn();
    }

    pub(super) fn has_fetches_in_line(&self) -> bool {
        self.admission.is_waiting()
    }

    pub(super) fn set_reply_room(&mut self, connection: Option<ConnectionId>, room: usize) {
        self.admission.set_room(connection, room);
    }

    pub(super) fn line_deadline(&self) -> Option<Nanos> {
        self.admission.deadline()
    }

    pub(super) fn refused_full_count(&self) -> u64 {
        self.refused_full_count
    }

    pub(super) fn awaits_commit(&self) -> bool {
        self.last_appended.is_some_and(|slot| !self.logs[slot].acks.is_empty())
    }

    pub(super) fn has_pending_appends(&self) -> bool {
        let mut logs = self.logs.iter();
        logs.any(|(_, log)| {
            !log.acks.is_empty() || !log.retried.is_empty() || !log.delayed.is_empty()
        })
    }

    /// When the first long poll of a log expires.
    pub(super) fn group_deadline(&self, slot: Slot) -> Option<Nanos> {
        self.logs[slot].waiting.iter().map(|it| it.deadline).min()
    }

    /// Whether no long poll of a log could be answered with records.
    pub(super) fn is_idle(&self, slot: Slot, group: &Group) -> bool {
        let mut waiting = self.logs[slot].waiting.iter();
        waiting.all(|request| request.from >= fetch::readable_end(group, request))
    }

    pub(super) fn on_truncated(&self, slot: Slot) {
        let has_none = self.logs[slot].acks.is_empty() || bugs::is_on(Bug::AppendSurvivesStepDown);
        assert!(has_none, "appends wait in a truncated log");
    }

    /// Earlier age samples do not describe a log that a snapshot has replaced.
    pub(super) fn on_reset(&mut self, slot: Slot) {
        self.logs[slot].expiry = Expiry::default();
        self.logs[slot].tier = None;
    }

    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self) {
        use crate::limits::{FETCH_WAITING_MAX, READ_PENDING_MAX};

        for (_, log) in self.logs.iter() {
            assert!(
                log.waiting.len() <= FETCH_WAITING_MAX && log.reading.len() <= READ_PENDING_MAX,
                "pending fetches exceed their limit"
            );
        }
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Requests<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) requests: &'a mut RequestsState,
    pub(super) storage: &'a mut StorageState,
    pub(super) reader: &'a mut ReaderState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Requests<'_> {
    calls! { replicas: Replicas, reader: Reader, storage: Storage }

    pub(super) fn on_committed(&mut self, slot: Slot, index: Index, term: Term) {
        self.acknowledge(slot, index, term);
        self.continue_upload(slot);
        self.settle_trims(slot, index);
        if self.requests.logs[slot].tier.is_some() {
            self.requests.committed_tiers.push(self.replicas.groups[slot].id());
        }
        let start = self.replicas.groups[slot].trims().start();
        if std::mem::replace(&mut self.requests.logs[slot].cache_start, start) != start {
            // The log may have segments to delete.
            self.replicas.groups.wake(slot);
            if !bugs::is_on(Bug::CacheServesTrimmed) {
                let log = self.replicas.groups[slot].id();
                self.replicas.journal.cache.drop_before(log, start);
            }
        }
        self.wake_waiting(slot);
    }

    pub(super) fn on_stepped_down(&mut self, slot: Slot, leader: Option<NodeId>) {
        while self.release_first(slot) {}
        self.abandon_acks(slot, leader);
        self.abandon_upload(slot);
        self.requests.logs[slot].imported.clear();
        self.abandon_trims(slot);
        self.wake_waiting(slot);
    }

    pub(super) fn forget_connection(&mut self, connection: ConnectionId) {
        self.requests.admission.forget(connection);
        for (slot, log) in self.requests.logs.iter_mut() {
            if log.waiting.iter().any(|request| request.connection == connection) {
                // Its deadline may change.
                self.replicas.groups.wake(slot);
            }
            log.acks.retain(|ack| ack.connection != connection);
            self.requests.throttle.forget(slot, &mut log.delayed, Some(connection));
            log.retried.forget_connection(connection);
            log.uploads.forget_connection(connection);
            log.confirming.retain(|_, (ack, _)| ack.connection != connection);
            log.trimming.retain(|wait| !wait.is_of(connection));
            log.waiting.retain(|request| request.connection != connection);
            log.reading.retain(|_, request| request.connection != connection);
        }
    }
}
